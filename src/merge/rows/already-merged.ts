/**
 * In a table without a key, detects the source's rows that an earlier merge has already copied to the target. They can
 * be recognized only by counting equal rows.
 *
 * This is needed if the earlier merge did not become the merge base: it was a cherry-pick, or it included changes that
 * were undone later. It also implements the `once` rule, under which any identical change in the target counts as
 * already applied.
 */
import type { Client } from 'pg';
import { abbreviated, SHOWN_LENGTH_MIN } from '../../api/merge/long-values.ts';
import type { RowChange } from '../../api/row-comparison.ts';
import { arrayLiteral, ownRows, quoteName } from '../../postgres/sql-text.ts';
import { lineOf } from '../core/row-statements.ts';
import type { TablePair } from '../diff/table-pairs.ts';
import type { Table } from '../core/tables.ts';

/**
 * Detecting already merged rows in a table without a key needs a full scan. If the result is needed only for a note,
 * the scan is skipped for tables above this size.
 */
const NOTED_BYTES_MAX = 2 * 1024 * 1024;
const SIZE = `SELECT COALESCE(sum(pg_relation_size(relid)), pg_relation_size($1::oid))
    <= ${NOTED_BYTES_MAX} AS "isSmall"
  FROM pg_partition_tree($1::oid)`;

export async function isSmall(client: Client, table: Table): Promise<boolean> {
  return (await client.query<{ isSmall: boolean }>(SIZE, [table.oid])).rows[0]!.isSmall;
}

export class AlreadyMerged {
  readonly #base: Client;
  readonly #ours: Client;
  readonly #pair: TablePair;
  readonly #target: Table;
  readonly #translate: (change: RowChange) => RowChange;
  /**
   * For each compared column, whether both the source and the target have it. The other columns are ignored when equal
   * rows are counted.
   */
  readonly #isShared: readonly boolean[];
  /**
   * Maps a row's values, as abbreviated JSON, to the number of such rows in the merge's target minus the number in the
   * merge base.
   */
  readonly #more = new Map<string, number>();

  /** `translate` converts a source row change to the IDs that its rows have in the merge's target. */
  constructor(
    { base, ours }: { readonly base: Client; readonly ours: Client },
    pair: TablePair,
    target: Table,
    translate: (change: RowChange) => RowChange,
  ) {
    this.#translate = translate;
    this.#base = base;
    this.#ours = ours;
    this.#pair = pair;
    this.#target = target;
    this.#isShared = pair.table.columns.map(
      (name) => target.columns.some((column) => column.name === name) && !pair.ownColumns.includes(name),
    );
  }

  async without(changes: readonly RowChange[]): Promise<RowChange[]> {
    const { beforeTable, before, table } = this.#pair;
    const isHere = this.#isShared;
    if (!isHere.includes(true)) return [...changes];
    // Equal rows arrive in the same batch, unless they differ in a column that is not counted.
    if (!isHere.includes(false)) this.#more.clear();
    const here = <T>(all: readonly T[]): T[] => all.filter((_, at) => isHere[at]);
    const textOf = (change: RowChange): string =>
      JSON.stringify(here(change.kind === 'insert' ? change.after : change.before));
    const inOurs = new Map<string, string>();
    for (const change of changes) inOurs.set(textOf(change), textOf(this.#translate(change)));
    const rows = [...inOurs.keys()].filter((row) => !this.#more.has(idOf(row)));
    const columns = here(before.columns).map((name) => before.read?.get(name) ?? name);
    const [was, is] = await Promise.all([
      beforeTable === undefined ? new Map<string, number>() : countRows(this.#base, beforeTable, columns, rows),
      countRows(
        this.#ours,
        this.#target,
        here(table.columns).map((name) => quoteName(name)),
        rows.map((row) => inOurs.get(row)!),
      ),
    ]);
    for (const row of rows) this.#more.set(idOf(row), (is.get(inOurs.get(row)!) ?? 0) - (was.get(row) ?? 0));
    return changes.filter((change) => {
      const row = idOf(textOf(change));
      const more = this.#more.get(row)!;
      const by = change.kind === 'insert' ? 1 : -1;
      if (more * by <= 0) return true;
      this.#more.set(row, more - by);
      return false;
    });
  }
}

function idOf(row: string): string {
  return abbreviated(row, SHOWN_LENGTH_MIN);
}

/**
 * Counts how many times each of `rows` occurs in the table. `columns` are the SQL expressions for the values that are
 * compared.
 */
async function countRows(
  client: Client,
  table: Table,
  columns: readonly string[],
  rows: readonly string[],
): Promise<Map<string, number>> {
  if (rows.length === 0) return new Map();
  const found = await client.query<{ line: string; count: number }>(
    `SELECT line, count(*)::int AS count FROM (SELECT ${lineOf(columns)} AS line FROM ${ownRows(table)}) AS lines
     WHERE line = ANY (${arrayLiteral(rows)}) GROUP BY line`,
  );
  return new Map(found.rows.map(({ line, count }) => [line, count]));
}
