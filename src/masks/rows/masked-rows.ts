/** Reads masked rows from the source, in COPY's text format. This is the only way by which rows reach the target. */
import type { Client } from 'pg';
import { ROW_BYTES_MAX } from '../../api/merge/long-values.ts';
import type { Cells } from '../../api/row-comparison.ts';
import { OWN_PATH } from '../../merge/core/owners-path.ts';
import { copyLines } from '../../pg-tools/copy-out.ts';
import { ownRows, quoteName } from '../../postgres/sql-text.ts';
import { USERS_PATH, withoutValues } from '../core/sessions.ts';
import { readsRow } from '../plan/cases.ts';
import { nameOf, type Relation, type Table } from '../plan/catalog.ts';
import type { ColumnPlan } from '../plan/mask-plan.ts';
import { NULL, unescaped } from './batch-masks.ts';
import { largestRowError } from './largest-row.ts';
import { withSeedValues } from './seed-rows.ts';
import { type MaskThreads, TableMask } from './table-mask.ts';

/** Some rows of a table or partition. */
export interface RowSet {
  readonly relation: Relation;
  /** Disjoint SQL conditions that select the rows. If absent, the set has all rows. */
  readonly conditions?: readonly string[];
  readonly limit?: number;
  /** An SQL condition that takes the place of the table's filter. */
  readonly filter?: string;
  /** If true, a row above the size limit is left out. Otherwise it is an error. */
  readonly isSample?: boolean;
  readonly threads?: MaskThreads | undefined;
}

/** The masks of each session's last read. Masks cache their results, and the next range of a table reuses them. */
const lastMasks = new WeakMap<Client, { columns: readonly ColumnPlan[]; secret: string; mask: TableMask }>();

/** Yields batches of whole lines. `table` is the table of the plan, with its filter. */
export function maskedRows(
  source: Client,
  table: Table,
  columns: readonly ColumnPlan[],
  rows: RowSet,
  secret: string,
): AsyncGenerator<Buffer> {
  return withSeedValues(columns, secret, (all) => rowsByRules(source, table, all, rows, secret));
}

async function* rowsByRules(
  source: Client,
  table: Table,
  columns: readonly ColumnPlan[],
  { relation, conditions, limit, threads, isSample = false, filter = table.filter?.condition }: RowSet,
  secret: string,
): AsyncGenerator<Buffer> {
  const mask = maskOf(source, table, columns, secret);
  const cells = columns.map(({ select }) => select).join(', ');
  const from = `FROM ${ownRows(relation)} AS ${quoteName(table.name)}`;
  // IS TRUE keeps the planner from using an index for the filter instead of the rows' positions.
  const passes = filter === undefined ? '' : ` AND (${filter}\n) IS TRUE`;
  const queryOf = (list: string): string =>
    conditions?.map((condition) => `SELECT ${list} ${from} WHERE (${condition})${passes}`).join(' UNION ALL ') ??
    `SELECT ${list} ${from}${filter === undefined ? '' : ` WHERE (${filter}\n)`}`;
  const query = queryOf(cells);
  let isTooLarge = false;
  const sizeLimit = { rowBytesMax: ROW_BYTES_MAX, onLeftOut: () => void (isTooLarge = !isSample) };
  try {
    // Disable sequential scans for a list of rows. Given tens of thousands of them, the planner would scan the whole
    // table.
    await source.query(`${USERS_PATH}; SET enable_seqscan = ${conditions === undefined}`);
    for await (const batch of copyLines(source, limit === undefined ? query : `${query} LIMIT ${limit}`, sizeLimit)) {
      if (!isTooLarge) yield await mask.apply(batch, threads);
    }
    if (isTooLarge) throw await largestRowError(source, relation, columns, queryOf);
    await source.query(`${OWN_PATH}; RESET enable_seqscan`);
  } catch (error) {
    const names = columns.filter(({ rule }) => readsRow(rule)).map(({ column }) => column.name);
    if (filter !== undefined) names.push("the table's filter");
    const hint = names.length === 0 ? 'check its privileges' : `check the SQL expression of ${names.join(', ')}`;
    throw withoutValues(error, `table ${nameOf(relation)}`, hint);
  }
}

export function cellsOf(batch: Buffer): Cells[] {
  const lines = batch.toString().split('\n').slice(0, -1);
  return lines.map((line) => line.split('\t').map((field) => (field === NULL ? null : unescaped(field))));
}

export function lineCountOf(batch: Buffer): number {
  let count = 0;
  for (let at = batch.indexOf(0x0a); at >= 0; at = batch.indexOf(0x0a, at + 1)) count++;
  return count;
}

function maskOf(source: Client, table: Table, columns: readonly ColumnPlan[], secret: string): TableMask {
  const last = lastMasks.get(source);
  if (last?.columns === columns && last.secret === secret) return last.mask;
  const listed = columns.map(({ rule, shape, column }) => ({ rule, shape, name: `${nameOf(table)}.${column.name}` }));
  const mask = new TableMask({ columns: listed, secret });
  lastMasks.set(source, { columns, secret, mask });
  return mask;
}
