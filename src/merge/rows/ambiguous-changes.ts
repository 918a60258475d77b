/** Finds changes that merge without a row conflict but may give a wrong result. Equal ones are in equal-changes.ts. */
import { isDeepStrictEqual } from 'node:util';
import type { Client } from 'pg';
import { SHOWN_LENGTH_MIN } from '../../api/merge/long-values.ts';
import type { Cells, MergeSide, RowChange } from '../../api/row-comparison.ts';
import type { Conflicts } from '../core/conflicts.ts';
import { sequenceOf } from '../core/key-sequence.ts';
import type { KeyedTable } from '../core/row-statements.ts';
import type { Column } from '../core/tables.ts';
import type { ResolutionPolicy } from '../core/three-way.ts';
import { abbreviatedChange } from '../core/wide-rows.ts';
import type { TablePair } from '../diff/table-pairs.ts';
import { findMoves } from './moved-rows.ts';

/** Describes the columns that a merge compares in one table. Each array has one entry per column, in order. */
export interface ComparedColumns {
  /** For each compared column, the target's column, if the target has it. */
  readonly inTarget: readonly (Column | undefined)[];
  /**
   * For each compared column that only the merge's source or only its target has, which of the two has it. Undefined
   * for the other columns.
   */
  readonly onlyIn: readonly (MergeSide | undefined)[];
  readonly rules: ResolutionPolicy['rules'];
}

/** Counts the source's updates of a column that both sides added. */
interface SharedColumn {
  readonly at: number;
  /** The cells that still have the initial default in the target. */
  unfilledCount: number;
  /** True if both sides gave a cell the same value, as a backfill does. */
  isAnyEqual: boolean;
}

type Deletion = Extract<RowChange, { kind: 'delete' }>;

const DELETIONS_MAX = 1000;
const MAY_BE_RESET = {
  problem:
    'both branches added and filled this column, and the target branch may have reset cells to the initial default',
  advice: 'give those cells the same value in both branches, or resolve with theirs to take the values of the source',
};

export class AmbiguousChanges {
  readonly #sides: { readonly base: Client; readonly ours: Client };
  readonly #pair: TablePair;
  readonly #keyed: KeyedTable;
  readonly #columns: ComparedColumns;
  readonly #addedByBoth: readonly SharedColumn[];
  readonly #deletions: Deletion[] = [];
  /** The first of the different rows that both sides inserted with one key, and their number. */
  #collision: { readonly row: Cells; count: number } | undefined;

  constructor(
    sides: { readonly base: Client; readonly ours: Client },
    pair: TablePair,
    keyed: KeyedTable,
    columns: ComparedColumns,
  ) {
    this.#sides = sides;
    this.#pair = pair;
    this.#keyed = keyed;
    this.#columns = columns;
    this.#addedByBoth = columns.inTarget.flatMap((column, at) => {
      const isNew = pair.beforeTable?.columns.every(({ name }) => name !== column?.name) === true;
      const isShared = column !== undefined && isNew && columns.onlyIn[at] === undefined;
      return isShared ? { at, unfilledCount: 0, isAnyEqual: false } : [];
    });
  }

  /** Must be called with every row change of the source. */
  seeChanges(changes: readonly RowChange[]): void {
    for (const column of this.#addedByBoth) {
      const { at } = column;
      for (const each of changes)
        if (each.kind === 'update' && each.before[at] !== each.after[at]) column.unfilledCount++;
    }
  }

  /** `ours` is the target's current row. `change.source` is the change before its IDs were renumbered. */
  seeRow(change: RowChange & { readonly source?: RowChange }, ours: Cells | undefined): void {
    if (change.kind === 'delete') {
      if (ours === undefined && this.#deletions.length < DELETIONS_MAX)
        this.#deletions.push(abbreviatedChange({ kind: 'delete', before: change.before }, SHOWN_LENGTH_MIN));
    } else if (change.kind === 'update') {
      for (const column of this.#addedByBoth) {
        const [was, theirs, is] = [change.before, change.after, ours].map((row) => row?.[column.at]);
        if (theirs === was || is === was) continue;
        column.unfilledCount--;
        column.isAnyEqual ||= is === theirs;
      }
    } else if (ours !== undefined) {
      const own = change.source?.kind === 'insert' ? change.source.after : change.after;
      const isEqual = change.after.every((cell, at) => cell === ours[at] || this.#columns.onlyIn[at] !== undefined);
      if (!isEqual && isDeepStrictEqual(this.#keyOf(own), this.#keyOf(change.after)))
        (this.#collision ??= { row: own, count: 0 }).count++;
    }
  }

  /** Call it after all changes are written. `inserted` returns the rows that the merge inserted. */
  async report(inserted: () => Iterable<Cells>, conflicts: Conflicts): Promise<void> {
    const { table, key } = this.#keyed;
    const subject = { schema: table.schema, table: table.name };
    const shown = (row: Cells) => `(${key.map(({ name }) => name).join(', ')}) = (${this.#keyOf(row).join(', ')})`;
    for (const { at, unfilledCount, isAnyEqual } of this.#addedByBoth) {
      if (isAnyEqual && unfilledCount > 0)
        conflicts.doubt({ ...subject, column: this.#pair.table.columns[at]!, ...MAY_BE_RESET });
    }
    if (this.#deletions.length > 0) {
      const moves = await findMoves(this.#sides, { pair: this.#pair, target: table }, this.#deletions, inserted());
      for (const { before } of this.#deletions.filter((_, at) => moves[at] !== undefined)) {
        conflicts.doubt({
          ...subject,
          problem:
            `the source branch changed the key of the row with ${shown(before)}, ` +
            `which the target branch deleted or gave another key`,
          advice: 'make the same change in both branches, or resolve with theirs to insert the row under its new key',
        });
      }
    }
    if (this.#collision === undefined || key.length > 1) return;
    if ((await sequenceOf(this.#sides.ours, table, key[0]!)) === undefined) return;
    const { row, count } = this.#collision;
    conflicts.notes.push(
      `${table.schema}.${table.name}: both branches inserted a different row with ${shown(row)}` +
        `${count === 1 ? '' : `, and ${count - 1} more`}: choosing a side keeps one row, which the rows of both ` +
        'branches then reference; the key comes from a sequence, so use the renumber rule to keep both',
    );
  }

  #keyOf(row: Cells): Cells {
    const { columns, key } = this.#pair.table;
    return key.map((name) => row[columns.indexOf(name)]!);
  }
}
