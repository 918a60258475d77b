/**
 * Decides where an MCP tool's SQL runs. No SQL is ever inspected. On the caller's own branch, it runs directly. For any
 * other branch, it runs on a hot standby of a temporary copy: Postgres rejects writes there whatever the settings, and
 * the branch's own locks and sessions are on another server.
 */
import { verifiedUri } from '../api/client/verified-uri.ts';
import { withChild } from '../api/client/temporary-branch.ts';
import { assertAllowedAddress } from '../api/settings/allowed-ips.ts';
import { POINT_IN_TIME_SETTINGS } from '../api/settings/read-only-settings.ts';
import type { Branch } from '../api/v2/branches.ts';
import { allows, branchParams } from '../api/v2/client-helpers.ts';
import type { Database } from '../api/v2/databases.ts';
import { isLocalUrl } from '../base/net/addresses.ts';
import { assertCopyable, Caller, type Target } from './caller.ts';
import { Refusal } from './replies.ts';
import { SqlSession } from './sql-session.ts';

export interface SessionArguments {
  readonly databaseName?: string | undefined;
  readonly timeoutSeconds?: number | undefined;
  readonly maxRows?: number | undefined;
}

export const DEFAULT_TIMEOUT_SECONDS = 30;
export const DEFAULT_MAX_ROWS = 100;
const COPY_LIFETIME_MS = 60 * 60_000;

type Use<T> = (session: SqlSession) => Promise<T>;

/** Calls `use` with a session for SQL that the MCP client supplied. */
export function withSession<T>(caller: Caller, target: Target, asked: SessionArguments, use: Use<T>): Promise<T> {
  if (caller.owns(target.branch) && allows(target.branch, 'connect'))
    return withDirectSession(caller, target, asked, use);
  assertCopyable(target);
  return withCopy(caller, target.branch, { hasStandby: true }, (copy, standbyId) =>
    withDirectSession(caller, target, asked, use, { copy, standbyId }),
  );
}

/** Calls `use` with a session for the MCP server's own queries of the system catalogs. */
export function withCatalog<T>(caller: Caller, target: Target, asked: SessionArguments, use: Use<T>): Promise<T> {
  const { branch } = target;
  if (caller.may('branch.connect', branch) && allows(branch, 'connect'))
    return withOwnQueries(caller, target, asked, use);
  return withCopy(caller, branch, { isSchemaOnly: branch.restricted === true }, (copy) =>
    withDirectSession(caller, target, asked, use, { copy }),
  );
}

/**
 * Like `withDirectSession`, for a session that runs none of the client's SQL. Inside the platform, the caller then does
 * not count as knowing the branch's password, which therefore outlasts the caller's access.
 */
export function withOwnQueries<T>(caller: Caller, target: Target, asked: SessionArguments, use: Use<T>): Promise<T> {
  const { platform, principal, signal } = caller;
  const unseen = new Caller({ ...platform, api: platform.unseenApi ?? platform.api }, principal, signal);
  return withDirectSession(unseen, target, asked, use);
}

/** Calls `use` with a session on the requested branch, or on its temporary copy if `copy` is given. */
export async function withDirectSession<T>(
  caller: Caller,
  { project, branch }: Target,
  { databaseName, timeoutSeconds = DEFAULT_TIMEOUT_SECONDS, maxRows = DEFAULT_MAX_ROWS }: SessionArguments,
  use: Use<T>,
  { copy = branch, standbyId }: { readonly copy?: Branch; readonly standbyId?: string | undefined } = {},
): Promise<T> {
  const { api, clientAddress, remoteHost, environment = {} } = caller.platform;
  // Check the MCP client's address against the IP allowlist here. When the MCP server runs inside the platform, the
  // proxy sees only the control plane's address.
  if (clientAddress !== undefined) {
    const allowedIps = project.settings.allowed_ips;
    assertAllowedAddress({ projectId: project.id, allowedIps, isProtected: branch.protected }, clientAddress);
  }
  const host = clientAddress === undefined ? remoteHost : undefined;
  const plainUri = await connectionUri(caller, copy, { databaseName, endpointId: standbyId, host });
  const uri = await verifiedUri(api, plainUri, environment);
  // Override the default isolation level on a hot standby, which rejects SERIALIZABLE.
  const settings = standbyId === undefined ? undefined : { default_transaction_isolation: 'repeatable read' };
  const { signal } = caller;
  using session = await SqlSession.open(uri, { timeoutMs: timeoutSeconds * 1000, maxRows, signal, settings });
  return await use(session);
}

/** Calls `use` with a temporary child of `parent`. */
export function withCopy<T>(
  { api, principal, signal }: Caller,
  parent: Branch,
  { isSchemaOnly = false, hasStandby = false },
  use: (copy: Branch, standbyId: string | undefined) => Promise<T>,
): Promise<T> {
  signal.throwIfAborted();
  const expiresMs = Date.now() + Math.min(COPY_LIFETIME_MS, (principal.branch_ttl_seconds ?? Infinity) * 1000);
  const standbys = hasStandby ? [{ type: 'read_only', settings: POINT_IN_TIME_SETTINGS } as const] : [];
  const request = {
    branch: isSchemaOnly ? { init_source: 'schema-only' } : {},
    endpoints: [{ type: 'read_write' } as const, ...standbys],
  };
  return withChild(api, parent, expiresMs, request, ({ branch, endpoints }) =>
    use(branch, endpoints.find(({ type }) => type === 'read_only')?.id),
  );
}

/** Returns a connection string for the branch. `host`, if given, replaces a loopback address in it. */
export async function connectionUri(
  caller: Caller,
  branch: Branch,
  options: Partial<Record<'databaseName' | 'roleName' | 'endpointId' | 'host', string | undefined>>,
): Promise<string> {
  const database = await findDatabase(caller, branch, options.databaseName);
  const query = {
    ...{ branch_id: branch.id, endpoint_id: options.endpointId },
    ...{ database_name: database.name, role_name: options.roleName ?? database.login_role },
  };
  const ask = async (host?: string): Promise<string> =>
    (
      await caller.api.request('GET /projects/:project/connection_uri', {
        project: branch.project_id,
        // A personal login would be recorded, although the caller never sees it.
        query: { ...query, host, shared: caller.api === caller.platform.unseenApi },
      })
    ).uri;
  const uri = await ask();
  return options.host !== undefined && isLocalUrl(new URL(uri)) ? ask(options.host) : uri;
}

/** Finds a database by name, or else the branch's first database. */
export async function findDatabase({ api }: Caller, branch: Branch, wanted: string | undefined): Promise<Database> {
  const { databases } = await api.request('GET /projects/:project/branches/:branch/databases', branchParams(branch));
  const found = databases.find(({ name }) => wanted === undefined || name === wanted);
  if (found !== undefined) return found;
  throw new Refusal('The database does not exist: pass one of data.databases as databaseName.', {
    databaseName: wanted,
    databases: databases.map(({ name }) => name),
  });
}
