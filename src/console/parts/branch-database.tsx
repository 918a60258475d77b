/** Selects the branch and database that a page works on, and fetches their connection string. */
import { useLocation } from 'wouter-preact';
import type { Action } from '../../api/access/policy.ts';
import type { Branch } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import type { Database } from '../../api/v2/databases.ts';
import type { Project } from '../../api/v2/projects.ts';
import { useAccess } from '../access.ts';
import { useApi } from '../api.ts';
import { usePlace } from '../navigation.ts';
import { formatPlace } from '../place.ts';
import { Choice } from './field.tsx';
import { useShards } from './sharding.ts';

export interface BranchDatabase {
  readonly branches: readonly Branch[];
  readonly branch: Branch | undefined;
  readonly databases: readonly Database[];
  readonly database: Database | undefined;
  readonly role: string;
  /** Name of the sharded database, or undefined if the branch is not sharded. */
  readonly shardedDatabase: string | undefined;
  /** True if the selected database is sharded. */
  readonly isSharded: boolean;
  /** The connection string, or undefined while it is loading or if the caller may not connect. */
  readonly uri: string | undefined;
  readonly error: Error | null;
}

interface BranchDatabaseOptions {
  /** The database to select. Defaults to the branch's first one. */
  readonly databaseName?: string | undefined;
  /** Replaces the database's default role. */
  readonly chooseRole?: (database: Database) => string | undefined;
  readonly isPooled?: boolean;
  readonly endpointId?: string | undefined;
  /** If set, only a branch on which the caller may perform this action is selected. */
  readonly needs?: Action;
  /** False for a page that runs no SQL. It then gets no connection string. */
  readonly connects?: boolean;
  /** True for a page that opens a SqlSession. */
  readonly opensSessions?: boolean;
}

/**
 * The query for the connection string of a SqlSession. The pool keeps session state, serves sharded branches, and lets
 * an idle page block nothing. With a host, the string selects the pool in its options: a WebSocket cannot name a port.
 */
export const SESSION_QUERY = { pooled: true, host: 'localhost' } as const;

/** Loads a branch's databases and connection string. Never substitutes another branch or database. */
export function useBranchDatabase(
  project: Project,
  branchId: string | undefined,
  options: BranchDatabaseOptions = {},
): BranchDatabase {
  const { databaseName, isPooled = false, endpointId, needs = 'branch.connect', connects = true } = options;
  const list = useApi('GET /projects/:project/branches', { project: project.id, query: { limit: 10000 } });
  const { canOnBranch } = useAccess();
  const branches = list.data?.branches.filter((each) => canOnBranch(needs, each)) ?? [];
  const branch = branches.find(({ id }) => id === branchId);
  const mayConnect = connects && branch !== undefined && canOnBranch('branch.connect', branch);
  const catalog = useApi('GET /projects/:project/branches/:branch/databases', branch && branchParams(branch));
  const databases = catalog.data?.databases ?? [];
  const database = databases.find(({ name }) => name === (databaseName ?? name));
  const isMissing = catalog.data !== undefined && databaseName !== undefined && database === undefined;
  const missing = isMissing ? new Error(`${branch?.name} has no database ${databaseName}. Select another one.`) : null;
  const shards = useShards(project.id, branch?.id);
  const shardedDatabase = shards.data?.database;
  const isSharded = database !== undefined && database.name === shardedDatabase;
  const role = (database && options.chooseRole?.(database)) ?? database?.login_role ?? database?.owner_name ?? '';
  const connection = useApi(
    'GET /projects/:project/connection_uri',
    database === undefined || !mayConnect
      ? undefined
      : {
          project: project.id,
          query: {
            branch_id: branch.id,
            database_name: database.name,
            role_name: role,
            pooled: isPooled,
            endpoint_id: endpointId,
            ...(options.opensSessions && SESSION_QUERY),
          },
        },
  );
  const error = list.error ?? catalog.error ?? shards.error ?? connection.error ?? missing;
  // Wait for the shard list. Otherwise a page could briefly show one shard's statistics as those of the whole database.
  const uri = shards.data === undefined ? undefined : connection.data?.uri;
  return { branches, branch, databases, database, role, shardedDatabase, isSharded, uri, error };
}

/** Returns options for a branch selector: the default branch first, then the others by name. */
export function branchOptions(branches: readonly Branch[]): (readonly [id: string, name: string])[] {
  return branches
    .toSorted((a, b) => Number(b.default) - Number(a.default) || names.compare(a.name, b.name))
    .map(({ id, name }) => [id, name]);
}

const names = new Intl.Collator(undefined, { numeric: true });

export function DatabaseChoice({ target: { databases, database } }: { readonly target: BranchDatabase }) {
  const [, navigate] = useLocation();
  const place = usePlace();
  return (
    <Choice
      label="Database"
      value={database?.name ?? ''}
      options={databases.map(({ name }) => [name, name] as const)}
      onChange={(name) => navigate(formatPlace({ ...place, database: name }))}
    />
  );
}
