/** The definition of one route. Each resource's file has a table of them, keyed by method and path below /api/v2. */
import type { TSchema } from 'typebox';

/** The API key scopes, from least to most privileged. Each scope includes the permissions of those before it. */
export const API_KEY_SCOPES = ['metrics', 'read', 'all'] as const;
export type ApiKeyScope = (typeof API_KEY_SCOPES)[number];

/** Overrides which API keys may use a route. The defaults are in control/routes/access.ts. */
export interface RouteAccess {
  readonly scope?: ApiKeyScope;
  readonly reach?: 'platform' | 'own';
}

export interface Route {
  /**
   * The route's summary in the OpenAPI document. Routes that Neon's API also has get no summary, and are omitted from
   * that document.
   */
  readonly summary?: string;
  readonly access?: RouteAccess;
  readonly query?: TSchema;
  readonly body?: TSchema;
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

export type RouteTable = Readonly<Record<`${'GET' | 'POST' | 'PUT' | 'PATCH' | 'DELETE'} /${string}`, Route>>;
