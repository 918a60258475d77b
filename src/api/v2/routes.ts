/** Every route of the API under /api/v2, and the types of its parameters, query, body and response. */
import type { Static, TSchema } from 'typebox';
import { accountRoutes } from './accounts.ts';
import { backupRoutes } from './backups.ts';
import { branchRoutes } from './branches.ts';
import { consumptionRoutes } from './consumption.ts';
import { databaseRoutes } from './databases.ts';
import { diffRoutes } from './diffs.ts';
import { endpointRoutes } from './endpoints.ts';
import { followRoutes } from './follow/follows.ts';
import { commitRoutes } from './history/commits.ts';
import { importRoutes } from './imports.ts';
import { maskRoutes } from './masks/masks.ts';
import { mergeRoutes } from './merges.ts';
import { monitoringRoutes } from './monitoring.ts';
import { nodeRoutes } from './nodes.ts';
import { operationRoutes } from './operations.ts';
import { projectRoutes } from './projects.ts';
import { recordingRoutes } from './rehearsal/recordings.ts';
import { requestPreviewRoutes } from './rehearsal/request-previews.ts';
import { roleRoutes } from './roles.ts';
import type { Route, RouteTable } from './route.ts';
import { safekeeperRoutes } from './safekeepers.ts';
import { shardRoutes } from './shards.ts';
import { snapshotRoutes } from './snapshots.ts';
import { storageRoutes } from './storage.ts';
import { quotaRoutes } from './team/quotas.ts';
import { userRoutes } from './team/users.ts';
import { toolRoutes } from './tools.ts';
import { anyObject } from './values.ts';

export const ROUTES = {
  'GET /openapi.json': { action: 'account.read', summary: 'Get this OpenAPI document', response: anyObject },
  ...accountRoutes,
  ...backupRoutes,
  ...branchRoutes,
  ...commitRoutes,
  ...consumptionRoutes,
  ...databaseRoutes,
  ...diffRoutes,
  ...endpointRoutes,
  ...followRoutes,
  ...importRoutes,
  ...maskRoutes,
  ...mergeRoutes,
  ...monitoringRoutes,
  ...nodeRoutes,
  ...operationRoutes,
  ...projectRoutes,
  ...quotaRoutes,
  ...recordingRoutes,
  ...requestPreviewRoutes,
  ...roleRoutes,
  ...safekeeperRoutes,
  ...shardRoutes,
  ...snapshotRoutes,
  ...storageRoutes,
  ...toolRoutes,
  ...userRoutes,
} satisfies RouteTable;

type Routes = typeof ROUTES;

/** A route's method and path, for example `GET /projects/:project`. */
export type RouteName = keyof Routes;

/** The names of the API routes that define the field `Part`, such as `query` or `body`. */
export type RoutesWith<Part extends keyof Route> = {
  [Name in RouteName]: Part extends keyof Routes[Name] ? Name : never;
}[RouteName];

export type ParamsOf<Name extends RouteName> = Readonly<Record<ParameterNames<Name>, string>>;
export type QueryOf<Name extends RouteName> = PartOf<Name, 'query'>;
export type BodyOf<Name extends RouteName> = PartOf<Name, 'body'>;
export type ResponseOf<Name extends RouteName> = PartOf<Name, 'response'>;

export function findRoute(name: string): Route | undefined {
  return Object.hasOwn(ROUTES, name) ? ROUTES[name as RouteName] : undefined;
}

type PartOf<Name extends RouteName, Part extends keyof Route> =
  Routes[Name] extends Record<Part, infer Schema extends TSchema> ? Static<Schema> : unknown;

type ParameterNames<Path> = Path extends `${string}/:${infer Rest}`
  ? Rest extends `${infer Name}/${infer Tail}`
    ? Name | ParameterNames<`/${Tail}`>
    : Rest
  : never;
