/** API calls that compare a branch with another branch, or with its own past state. */
import {
  type FileChange,
  goneFiles,
  readChangedFiles,
  type TableChange,
  tablesOf,
  uriAtLsn,
  uriOfDatabase,
  withOldNames,
} from '../../api/client/changed-tables.ts';
import type { Branch } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import type { BranchChangesOptions } from '../../api/v2/diffs.ts';
import { type CatalogNames, readCatalogNames } from '../../postgres/relation-names.ts';
import { api } from '../api.ts';
import { runSql } from '../sql/run-sql.ts';

/** The base of a comparison: another branch, or a past time of the same branch. */
export type Base =
  | { readonly kind: 'branch'; readonly branch: Branch }
  | { readonly kind: 'moment'; readonly momentMs: number };

/**
 * Returns a cache key for what a branch is compared with: the other branch's ID, or the past time. Using only the ID
 * keeps the key stable when the other branch's metadata changes.
 */
export function keyOf(base: Base): string | number {
  return base.kind === 'branch' ? base.branch.id : base.momentMs;
}

export interface ChangedSide {
  readonly branch: Branch;
  readonly tables: readonly TableChange[];
  /** The error that prevented reading table names. Tables are then shown by file number. */
  readonly namesError?: unknown;
}

/** Returns the schema differences as a unified diff, which is empty if the schemas are equal. */
export async function compareSchemas(
  projectId: string,
  branch: Branch,
  base: Base,
  database: string,
  signal: AbortSignal,
): Promise<string> {
  const query = {
    db_name: database,
    base_branch_id: base.kind === 'branch' ? base.branch.id : branch.id,
    ...(base.kind === 'moment' ? { base_timestamp: new Date(base.momentMs).toISOString() } : {}),
  };
  const { diff } = await api.request('GET /projects/:project/branches/:branch/compare_schema', {
    project: projectId,
    branch: branch.id,
    query,
    signal,
  });
  return diff;
}

/**
 * Returns the tables changed in the branch since the base time, or in both branches since they diverged. Omits a branch
 * unless `mayConnect` accepts it, because table names are read with SQL.
 */
export async function compareTables(
  projectId: string,
  branch: Branch,
  base: Base,
  mayConnect: (branch: Branch) => boolean,
  signal: AbortSignal,
): Promise<readonly ChangedSide[]> {
  const changesOf = async (
    each: Branch,
    query: Pick<BranchChangesOptions, 'from_timestamp' | 'compare_to'>,
  ): Promise<ChangedSide> => {
    const { files, fromLsn } = await readChangedFiles((cursor) =>
      api.request('GET /projects/:project/branches/:branch/changes', {
        ...branchParams(each),
        query: { ...query, cursor },
        signal,
      }),
    );
    if (files.length === 0) return { branch: each, tables: [] };
    try {
      const names = await namesOf(projectId, each, files, signal);
      const gone = goneFiles(files, names);
      // Dropped relations get their names from the branch's past state. If that state cannot be read, they are shown by
      // file number.
      const past =
        gone.length === 0 ? undefined : await namesOf(projectId, each, gone, signal, fromLsn).catch(() => undefined);
      const known = past === undefined ? names : withOldNames(names, past, gone);
      return { branch: each, tables: tablesOf(files, known) };
    } catch (namesError) {
      signal.throwIfAborted();
      return { branch: each, tables: tablesOf(files, undefined), namesError };
    }
  };
  if (base.kind === 'moment') {
    if (!mayConnect(branch)) return [];
    return [await changesOf(branch, { from_timestamp: new Date(base.momentMs).toISOString() })];
  }
  const pairs = [
    [branch, base.branch],
    [base.branch, branch],
  ] as const;
  const allowed = pairs.filter(([each]) => mayConnect(each));
  return Promise.all(allowed.map(([each, other]) => changesOf(each, { compare_to: other.id })));
}

async function namesOf(
  projectId: string,
  branch: Branch,
  files: readonly FileChange[],
  signal: AbortSignal,
  lsn?: string,
): Promise<CatalogNames<FileChange>> {
  const { databases } = await api.request('GET /projects/:project/branches/:branch/databases', {
    ...branchParams(branch),
    signal,
  });
  const [first] = databases;
  if (first === undefined) throw new Error(`${branch.name} has no database that accepts connections.`);
  const uriOf = async (database: string) => {
    const query = {
      branch_id: branch.id,
      database_name: database,
      role_name: first.login_role ?? first.owner_name,
    };
    return (await api.request('GET /projects/:project/connection_uri', { project: projectId, query, signal })).uri;
  };
  return readCatalogNames(async (database = first.name, statements) => {
    const uri = await uriOfDatabase(database, databases, uriOf);
    return (await runSql(uriAtLsn(uri, lsn), statements, { signal, isReadOnly: true })).map(({ rows }) => rows);
  }, files);
}
