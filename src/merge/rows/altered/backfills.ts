/**
 * Builds notes on a column that one side added and backfilled. The merge cannot repeat the backfill statement, so the
 * other side's new rows have the column's initial value.
 */
import type { Client } from 'pg';
import type { Cells, RowChange } from '../../../api/row-comparison.ts';
import { ownRows, quoteName } from '../../../postgres/sql-text.ts';
import { lineOf } from '../../core/row-statements.ts';
import { readCells, type Table } from '../../core/tables.ts';
import type { TablePair } from '../../diff/table-pairs.ts';
import type { ComparedColumns } from '../ambiguous-changes.ts';

/**
 * The number of target rows to sample to see whether a new column was backfilled, because the merge does not read the
 * target's table in full.
 */
const SAMPLED_ROWS = 1000;

/**
 * Tracks the backfill of a column that the merge's source added. `filledCount` is the number of existing rows in which
 * the source set a value.
 */
interface SourceColumn {
  readonly at: number;
  initial?: Cells[number];
  filledCount: number;
}

export class Backfills {
  readonly #sides: { readonly base: Client; readonly ours: Client };
  readonly #pair: TablePair;
  readonly #target: Table;
  readonly #ofSource: SourceColumn[] = [];
  /**
   * The positions of the columns that the target added and that still have to be checked for a backfill, by sampling
   * their values.
   */
  readonly #ofTarget: number[] = [];
  readonly #notes: string[] = [];
  #deletedCount = 0;

  constructor(
    sides: { readonly base: Client; readonly ours: Client },
    pair: TablePair,
    target: Table,
    { onlyIn, inTarget }: ComparedColumns,
  ) {
    this.#sides = sides;
    this.#pair = pair;
    this.#target = target;
    for (const [at, side] of pair.beforeTable === undefined ? [] : onlyIn.entries()) {
      if (inTarget[at] === undefined) continue;
      if (side === 'theirs') this.#ofSource.push({ at, filledCount: 0 });
      if (side === 'ours') this.#ofTarget.push(at);
    }
  }

  /**
   * Counts the rows in which the source filled a new column. Must be called with all of the source's changes, before
   * they are written.
   */
  async see(changes: readonly RowChange[]): Promise<void> {
    this.#deletedCount += changes.filter(({ kind }) => kind === 'delete').length;
    for (const column of this.#ofSource) {
      const { at } = column;
      for (const change of changes) {
        if (change.kind !== 'update' || change.before[at] === change.after[at]) continue;
        column.initial = change.before[at]!;
        column.filledCount++;
      }
    }
    const insert = changes.find((change) => change.kind === 'insert');
    for (const at of insert === undefined ? [] : this.#ofTarget.splice(0)) {
      const text = `SELECT
        FROM (SELECT ${this.#lineOf(at)} AS line FROM ${ownRows(this.#target)} LIMIT ${SAMPLED_ROWS}) AS sample
        HAVING bool_and(line <> $1)`;
      if (await exists(this.#sides.ours, text, [JSON.stringify([insert!.after[at]])]))
        this.#add(at, 'target', 'source');
    }
  }

  /**
   * Returns notes on new columns whose backfill missed the other side's rows. Call it after all changes are written.
   * `inserted` returns the rows that the merge inserted.
   */
  async notes(inserted: () => Iterable<Cells>): Promise<string[]> {
    for (const { at, initial = null, filledCount } of this.#ofSource) {
      if (filledCount === 0) continue;
      const unfilled = `SELECT FROM ${ownRows(this.#pair.beforeTable!)}
        OFFSET ${filledCount + this.#deletedCount} LIMIT 1`;
      if (await exists(this.#sides.base, unfilled)) continue;
      let own = 0;
      for (const row of inserted()) if (row[at] === initial) own++;
      const text = `SELECT FROM ${ownRows(this.#target)} WHERE ${this.#lineOf(at)} = $1 OFFSET ${own} LIMIT 1`;
      if (await exists(this.#sides.ours, text, [JSON.stringify([initial])])) this.#add(at, 'source', 'target');
    }
    return this.#notes;
  }

  #lineOf(at: number): string {
    return lineOf([quoteName(this.#pair.table.columns[at]!)]);
  }

  #add(at: number, filling: string, inserting: string): void {
    const { schema, name } = this.#target;
    this.#notes.push(
      `${schema}.${name}.${this.#pair.table.columns[at]}: the ${filling} branch added and filled this column, ` +
        `but new rows of the ${inserting} branch have only its initial value: fill them after the merge if needed`,
    );
  }
}

async function exists(client: Client, text: string, values?: readonly string[]): Promise<boolean> {
  return (await readCells(client, text, values)).length > 0;
}
