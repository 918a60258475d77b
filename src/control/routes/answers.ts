/** Request defaults and parts of responses that the routes of several features share. */
import { once } from 'node:events';
import { PassThrough } from 'node:stream';
import type { FastifyReply, FastifyRequest } from 'fastify';
import { risksOf } from '../../api/access/risks.ts';
import type { ConnectionDetails } from '../../api/v2/endpoints.ts';
import type { PageQuery } from '../../api/v2/request-values.ts';
import { errorTable, publicCode, StrataError } from '../../base/errors.ts';
import { isLocalUrl, isLoopback } from '../../base/net/addresses.ts';
import type { Access } from '../access/access.ts';
import type { Control } from '../control.ts';
import * as shapes from './shapes.ts';
import type { BranchRow, EndpointRow, RoleRow } from '../metadata/metadata.ts';
import { applicationRoleOf } from '../endpoints/catalog.ts';

/**
 * Returns the ID of the branch to use if a request names none. That is the project's default branch or, for a sandbox
 * key, the branch that the sandbox is based on.
 */
export function defaultBranchId({ branches }: Control, access: Access, projectId: string): string {
  return access.key.sandbox_branch_id ?? branches.defaultBranch(projectId).id;
}

/** Throws `not-found` if a request names another organization than the only one. */
export function assertOrganization(id: string | undefined): void {
  const only = shapes.ORGANIZATION_ID;
  if (id === undefined || id === only) return;
  throw new StrataError('not-found', `organization ${id} does not exist: the only organization is ${only}`);
}

export function pageOf(query: PageQuery, limits: { default: number; max: number }): { limit: number; cursor?: string } {
  const limit = query.limit === undefined ? limits.default : Number(query.limit);
  if (limit < 1 || limit > limits.max) {
    throw new StrataError('bad-request', `limit must be from 1 to ${limits.max}, not ${limit}`);
  }
  return { limit, cursor: query.cursor };
}

export type PasswordOf = (role: RoleRow) => string | undefined;
export type Answers = ReturnType<typeof answersOf>;

/** Returns the conversions to API entities that need more than a row. */
export function answersOf({ context, catalog }: Control) {
  const branch = (row: BranchRow) => shapes.branch(context.metadata, row);
  const operations = (ids: readonly string[]) => context.operations.byIds(ids).map(shapes.operation);
  return {
    branch,
    operations,
    endpoints: (rows: readonly EndpointRow[]) => rows.map((row) => shapes.endpoint(row, context.config)),
    /** The common part of the responses to changes of a branch. */
    change: (change: { readonly branch: BranchRow; readonly operationIds?: readonly string[] }) => ({
      branch: branch(change.branch),
      operations: operations(change.operationIds ?? []),
    }),
    catalog: (branchId: string, passwordOf: PasswordOf) => ({
      roles: catalog.roles(branchId).map((row) => shapes.role(row, passwordOf(row))),
      databases: catalog.databases(branchId).map(shapes.database),
    }),
  };
}

/**
 * Returns the host name by which a request's client reaches this machine, or undefined if the client is on it. Through
 * a container's published port, that name is `localhost` or 127.0.0.1.
 */
export function remoteHostOf({ ip, host }: FastifyRequest): string | undefined {
  const url = URL.parse(`http://${host}`);
  return url === null || (isLoopback(ip) && isLocalUrl(url)) ? undefined : url.hostname.replace(/^\[|\]$/g, '');
}

/** Responds with Neon's error body, to which `details` adds fields. */
export function sendError(reply: FastifyReply, error: StrataError, details?: object): FastifyReply {
  const { code, message } = error;
  const body = { request_id: reply.request.id, code: publicCode(code), message, risks: risksOf(error), ...details };
  return reply.code(errorTable[code].httpStatus).send(body);
}

/** Returns a signal that aborts with `reason` when the client disconnects. */
export function whileConnected({ raw }: FastifyReply, reason?: StrataError): AbortSignal {
  const left = new AbortController();
  raw.once('close', () => left.abort(reason ?? new StrataError('unavailable', 'the client disconnected')));
  return left.signal;
}

/**
 * Returns the body of a streamed response, and a function that writes to it at the client's pace. Its `error` event is
 * ignored, because an error before streaming begins is sent as a normal error response.
 */
export function streamedText(): { readonly text: PassThrough; readonly write: (piece: string) => Promise<void> } {
  const text = new PassThrough().on('error', () => {});
  const write = async (piece: string): Promise<void> => {
    if (text.destroyed) throw new StrataError('unavailable', 'the client disconnected');
    if (text.write(piece)) return;
    const waited = new AbortController();
    const events = ['drain', 'close'].map((name) => once(text, name, { signal: waited.signal }));
    await Promise.race(events).finally(() => waited.abort());
  };
  return { text, write };
}

/** Returns `passwordOf`, unless the caller gets personal logins to the branch, and so no password of a role. */
export function unlessPersonal(
  control: Control,
  { access }: FastifyRequest,
  branch: BranchRow,
  passwordOf: PasswordOf,
): PasswordOf {
  return control.personalLogins.holderOf(access, branch) === undefined ? passwordOf : () => undefined;
}

/** Returns the connection details for each database whose login role has a known password. */
export function connectionDetails(
  control: Control,
  request: FastifyRequest,
  endpoint: EndpointRow,
  passwordOf: PasswordOf = (role) => control.catalog.password(role),
): ConnectionDetails[] {
  const { catalog, context } = control;
  const remoteHost = remoteHostOf(request);
  const roles = new Map(catalog.roles(endpoint.branch_id).map((row) => [row.name, row]));
  return catalog.databases(endpoint.branch_id).flatMap((database) => {
    const owner = roles.get(applicationRoleOf(database) ?? '');
    if (owner === undefined) return [];
    const options = { passwordOf, remoteHost, access: request.access };
    const { user, password } = control.loginOf(endpoint, owner, options);
    if (password === undefined) return [];
    return {
      connection_uri: control.connectionUri(endpoint, owner.name, database.name, options),
      connection_parameters: {
        database: database.name,
        password,
        role: user,
        host: shapes.endpointHost(endpoint, false, context.config),
        pooler_host: shapes.endpointHost(endpoint, true, context.config),
      },
    };
  });
}
