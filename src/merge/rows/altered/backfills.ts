/**
 * Finds the backfills of one side that have missed the other side's writes. The merge cannot repeat the statement, so
 * new rows would lack their value, and updated rows could keep one that was computed from their old cells.
 *
 * A new column counts as backfilled if most old rows got a value. Fewer values are taken for an application's writes,
 * unless a recorded migration has written them (missed-rows.ts).
 */
import type { Client } from 'pg';
import type { Cells, MergedTable, MergeSide, RowChange } from '../../../api/row-comparison.ts';
import { arrayLiteral, ownRows, quoteName } from '../../../postgres/sql-text.ts';
import { constantDefaultOf, oldCellOf } from '../../core/added-column-values.ts';
import type { Conflicts, Doubt } from '../../core/conflicts.ts';
import type { MergedSides } from '../../core/open-merge.ts';
import { lineOf } from '../../core/row-statements.ts';
import { readCells, type Table } from '../../core/tables.ts';
import { compareRows } from '../../diff/compare-rows.ts';
import { pairTables, type TablePair, WHOLE } from '../../diff/table-pairs.ts';
import type { ComparedColumns } from '../ambiguous-changes.ts';

/** The number of target rows that show whether a new column was backfilled. The table is not read in full. */
const SAMPLED_ROWS = 1000;

/** Tracks the source's updates of a column that it has added. */
interface SourceColumn {
  readonly at: number;
  /** The value of the rows that were not filled. */
  initial?: Cells[number];
  filledCount: number;
  first?: Cells[number];
  /** True if the rows got different values, which may therefore depend on their other cells. */
  isComputed?: true;
  /** True if the target has updated one of the filled rows. */
  isOutdated?: true;
}

export class Backfills {
  readonly #sides: MergedSides;
  readonly #pair: TablePair;
  readonly #target: Table;
  readonly #ofSource: SourceColumn[] = [];
  /** For each column that the target added, by position, what its sample shows. Undefined until it is sampled. */
  readonly #ofTarget = new Map<number, 'unfilled' | 'constant' | 'computed' | undefined>();
  /** The default of each of those columns that has it in all rows. The source's new rows get it too. */
  readonly #defaults = new Map<number, Cells[number]>();
  readonly #missed = new Map<number, MergeSide>();

  constructor(sides: MergedSides, pair: TablePair, target: Table, { onlyIn, inTarget }: ComparedColumns) {
    this.#sides = sides;
    this.#pair = pair;
    this.#target = target;
    const { beforeTable, afterTable, table } = pair;
    for (const [at, side] of beforeTable === undefined ? [] : onlyIn.entries()) {
      if (inTarget[at] === undefined) continue;
      if (side === 'ours' && !beforeTable!.generated.includes(table.columns[at]!)) this.#ofTarget.set(at, undefined);
      const column = afterTable.columns.find(({ name }) => name === table.columns[at]);
      if (column === undefined || column.isBack === true) continue;
      // A default that computes a value for each row also does so for the target's rows.
      if (side === 'theirs' && oldCellOf(beforeTable, afterTable, column) !== undefined)
        this.#ofSource.push({ at, filledCount: 0 });
    }
  }

  /** Must be called with all of the source's changes, before they are written. */
  async see(changes: readonly RowChange[]): Promise<void> {
    for (const column of this.#ofSource) {
      for (const change of changes) {
        if (change.kind === 'insert') continue;
        column.initial = change.before[column.at]!;
        if (change.kind === 'delete' || change.after[column.at] === column.initial) continue;
        if (column.filledCount++ === 0) column.first = change.after[column.at]!;
        else if (column.first !== change.after[column.at]) column.isComputed = true;
      }
    }
    const writes = this.#ofTarget.size === 0 ? [] : changes.filter((change) => change.kind !== 'delete');
    for (const [at, known] of writes.length === 0 ? [] : this.#ofTarget) {
      const fill = known ?? (await this.#sample(at, writes[0]!.after[at]!));
      this.#ofTarget.set(at, fill);
      const lacksValue = !this.#defaults.has(at) && writes.some(({ kind }) => kind === 'insert');
      if (fill === 'computed' || (fill === 'constant' && lacksValue)) this.#missed.set(at, 'ours');
    }
  }

  /** Call it after `see()`. */
  withDefaults<T extends RowChange>(changes: readonly T[]): readonly T[] {
    if (this.#defaults.size === 0) return changes;
    const filled = (row: Cells): Cells =>
      row.map((cell, at) => (this.#defaults.has(at) ? this.#defaults.get(at)! : cell));
    return changes.map((change) => (change.kind === 'insert' ? { ...change, after: filled(change.after) } : change));
  }

  /** `ours` is the target's current row. */
  seeRow(change: RowChange, ours: Cells | undefined): void {
    if (change.kind !== 'update' || ours === undefined || this.#ofSource.length === 0) return;
    const { before, after } = change;
    const isOwn = (at: number): boolean => this.#ofTarget.has(at);
    if (ours.every((cell, at) => cell === before[at] || cell === after[at] || isOwn(at))) return;
    for (const column of this.#ofSource) if (before[column.at] !== after[column.at]) column.isOutdated = true;
  }

  /** Call it after all changes are written. `inserted` returns the rows that the merge inserted. */
  async report(inserted: () => Iterable<Cells>, counts: MergedTable, conflicts: Conflicts): Promise<void> {
    for (const column of this.#ofSource)
      if (await this.#hasMissed(column, inserted, counts)) this.#missed.set(column.at, 'theirs');
    for (const [at, side] of this.#missed)
      conflicts.doubt(missedBackfill(side, this.#target, this.#pair.table.columns[at]));
  }

  async #hasMissed(column: SourceColumn, inserted: () => Iterable<Cells>, counts: MergedTable): Promise<boolean> {
    const { base, ours } = this.#sides;
    const { beforeTable, table } = this.#pair;
    const { at, initial } = column;
    if (initial === undefined) return false;
    let ownCount = 0;
    for (const row of inserted()) if (row[at] === initial) ownCount++;
    // Without a key, an update appears as a delete and an insert.
    const replacedCount = table.key.length === 0 ? Math.min(counts.deleted, counts.inserted - ownCount) : 0;
    const filledCount = column.filledCount + replacedCount;
    if (filledCount === 0) return false;
    const deletedCount = counts.deleted - replacedCount;
    const keptCount = (await countOf(base, beforeTable!, 'true', 2 * filledCount + deletedCount)) - deletedCount;
    if (keptCount >= 2 * filledCount) return false;
    // A constant that only some rows got, such as a flag, depends on their other cells too.
    if (column.isOutdated && (column.isComputed || filledCount < keptCount)) return true;
    const isInitial = `${this.#lineOf(at)} = ANY (${arrayLiteral([JSON.stringify([initial])])})`;
    const unfilledCount = ownCount + keptCount - filledCount;
    const count = await countOf(ours, this.#target, isInitial, unfilledCount + 1);
    // The target may have deleted as many unfilled rows as it has inserted.
    return count > unfilledCount || (count > ownCount && table.key.length > 0 && this.#hasNewRows(counts.inserted));
  }

  /** Returns true if the target has more new keys than the merge has inserted. */
  async #hasNewRows(mergedCount: number): Promise<boolean> {
    const { beforeTable, table } = this.#pair;
    const narrow = (each: Table): Table[] => [
      { ...each, columns: each.columns.filter(({ name }) => table.key.includes(name)) },
    ];
    const keys = pairTables(narrow(beforeTable!), narrow(this.#target), WHOLE).pairs[0]!;
    let count = 0;
    for await (const changes of compareRows(this.#sides.base, this.#sides.ours, keys)) {
      count += changes.filter(({ kind }) => kind === 'insert').length;
      if (count > mergedCount) return true;
    }
    return false;
  }

  async #sample(at: number, initial: string | null): Promise<'unfilled' | 'constant' | 'computed'> {
    if ((await countOf(this.#sides.base, this.#pair.beforeTable!, 'true', 1)) === 0) return 'unfilled';
    const { columns, key } = this.#pair.table;
    const column = this.#target.columns.find(({ name }) => name === columns[at])!;
    const constant = (key.length > 0 && constantDefaultOf(column)) || 'NULL';
    const text = `SELECT count(DISTINCT line) FILTER (WHERE line <> $1),
        every(line = ${lineOf([constant])}), ${constant}
      FROM (SELECT ${this.#lineOf(at)} AS line FROM ${ownRows(this.#target)} LIMIT ${SAMPLED_ROWS}) AS sample
      HAVING 2 * count(*) FILTER (WHERE line <> $1) > count(*)`;
    const [found] = await readCells(this.#sides.ours, text, [JSON.stringify([initial])]);
    if (found?.[1] === 't' && constant !== 'NULL') this.#defaults.set(at, found[2]!);
    return found === undefined ? 'unfilled' : found[0] === '1' ? 'constant' : 'computed';
  }

  #lineOf(at: number): string {
    return lineOf([quoteName(this.#pair.table.columns[at]!)]);
  }
}

/** `side` has filled the column or, without `column`, unknown columns of the table. */
export function missedBackfill(side: MergeSide, table: Pick<Table, 'schema' | 'name'>, column?: string): Doubt {
  const [filling, other] = side === 'theirs' ? ['source', 'target'] : ['target', 'source'];
  const fill =
    column === undefined
      ? `a migration of the ${filling} branch changed this table`
      : `the ${filling} branch filled this column`;
  return {
    ...{ schema: table.schema, table: table.name, ...(column !== undefined && { column }) },
    problem: `${fill} without the rows that the ${other} branch has since written`,
    advice: `run the migration on the ${other} branch too, or resolve with theirs and fill those rows afterwards`,
  };
}

/** Counts the rows that satisfy `condition`, up to `limit`. */
export async function countOf(client: Client, table: Table, condition: string, limit: number): Promise<number> {
  const text = `SELECT count(*) FROM (SELECT FROM ${ownRows(table)} WHERE ${condition} LIMIT ${limit}) AS found`;
  return Number((await readCells(client, text))[0]![0]);
}
