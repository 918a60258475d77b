/** The definition of one route. Each resource's file has a table of them, keyed by method and path below /api/v2. */
import type { TSchema } from 'typebox';
import type { BranchOperation } from '../access/branch-rules.ts';
import type { Action } from '../access/policy.ts';

export interface Route {
  /** What the caller must be allowed to do with the object in the route's path (control/routes/access.ts). */
  readonly action: Action;
  /**
   * What the branch in the route's path, or that of its endpoint, must allow. Null if traits do not matter, or if the
   * operation depends on the request, so that the handler checks it.
   */
  readonly operation?: BranchOperation | null;
  /**
   * The route's summary in the OpenAPI document. Routes that Neon's API also has get no summary, and are omitted from
   * that document.
   */
  readonly summary?: string;
  readonly query?: TSchema;
  readonly body?: TSchema;
  /** Rejects an unknown field of the body that looks like a misspelt or misplaced field of its schema. */
  readonly checksSpelling?: true;
  /** The body is `application/octet-stream` instead of JSON. */
  readonly hasBinaryBody?: true;
  /** The HTTP status code of the route's successful response; 200 by default. */
  readonly status?: number;
  /** The content type of the response; `application/json` by default. */
  readonly contentType?: string;
  /**
   * The schema of the route's response, used only for TypeScript types and documentation. The server does not validate
   * or serialize responses with it.
   */
  readonly response: TSchema;
}

/** A route of a branch or an endpoint must name its operation, unless it only reads metadata. */
type BranchRoute = Required<Pick<Route, 'operation'>> | { readonly action: 'branch.read' };

export type RouteTable = Readonly<Record<`${'GET' | 'POST' | 'PUT' | 'PATCH' | 'DELETE'} /${string}`, Route>> &
  Readonly<Record<`${string}/:${'branch' | 'endpoint'}${string}`, Route & BranchRoute>>;
