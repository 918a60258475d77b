/** Compares the rows of two branches, and restores rows from one to the other. */
import type { Branch } from '../../api/v2/branches.ts';
import type { NamedCells, TableDifference } from '../../api/v2/diffs.ts';
import { api } from '../api.ts';
import { runSql, type SqlResult } from '../sql/run-sql.ts';
import type { Base } from './comparison.ts';
import { chooseStatements, type Wanted } from './patch-statements.ts';

const SHOWN_ROWS = 100;
const TEXT_OID = 25;

export async function compareRows(
  projectId: string,
  branch: Branch,
  base: Base,
  database: string,
  signal: AbortSignal,
): Promise<readonly TableDifference[]> {
  const query = {
    db_name: database,
    rows: SHOWN_ROWS,
    base_branch_id: base.kind === 'branch' ? base.branch.id : branch.id,
    ...(base.kind === 'moment' ? { base_timestamp: new Date(base.momentMs).toISOString() } : {}),
  };
  const { databases } = await api.request('GET /projects/:project/branches/:branch/compare_rows', {
    project: projectId,
    branch: branch.id,
    query,
    signal,
  });
  return databases.flatMap(({ tables }) => tables);
}

/** Converts a table's differing rows to a result grid, with a first column that names each row's branch. */
export function rowsOf({ rows }: TableDifference, branchName: string, baseName: string): SqlResult {
  const names = Object.keys(rows[0]?.after ?? rows[0]?.before ?? {});
  const lineOf = (row: NamedCells | undefined, whose: string) =>
    row === undefined ? [] : [[whose, ...names.map((name) => row[name] ?? null)]];
  return {
    statement: '',
    columns: ['version', ...names].map((name) => ({ name, dataTypeID: TEXT_OID })),
    rows: rows.flatMap(({ before, after }) => [...lineOf(before, baseName), ...lineOf(after, branchName)]),
    command: null,
    rowCount: null,
  };
}

/**
 * Restores a table's rows from the compared branch or past state, in one transaction. Nothing is applied if the same
 * rows were changed concurrently.
 */
export async function restoreRows(
  projectId: string,
  branch: Branch,
  base: Base,
  database: string,
  { schema_name: schema, name }: TableDifference,
  wanted: Wanted,
  connectionString: string,
): Promise<void> {
  const query = {
    db_name: database,
    table: `${schema}.${name}`,
    format: 'sql' as const,
    base_branch_id: branch.id,
    ...(base.kind === 'moment' ? { timestamp: new Date(base.momentMs).toISOString() } : {}),
  };
  const source = base.kind === 'branch' ? base.branch : branch;
  const answer = await api.open('GET /projects/:project/branches/:branch/compare_rows', {
    project: projectId,
    branch: source.id,
    query,
  });
  const statements = chooseStatements(await answer.text(), wanted);
  await runSql(
    connectionString,
    statements.map((statement) => ({ query: statement })),
  );
}
