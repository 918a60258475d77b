/**
 * Decides whether one side of a merge wrote new values into a column that the other side dropped. Such values would be
 * lost.
 *
 * A value in an inserted row is not new if it is NULL or the column's constant default. It is not new either if the row
 * replaces a deleted row that had the same value. In a table with a key, a row replaces another if only their keys
 * differ. In a table without a key, every update appears as a delete and an insert, so only the dropped column is
 * compared.
 */
import type { Client } from 'pg';
import type { Cells, ComparedTable, RowChange } from '../../api/row-comparison.ts';
import { isNewValue } from './column-changes.ts';
import { constantDefaultOf } from './added-column-values.ts';
import { type Column, readCells } from './tables.ts';

/**
 * Bounds the memory for deleted and inserted rows that are not yet paired as replacements of each other. Beyond this
 * limit, inserted values count as new data that dropping the column would lose.
 */
const UNMATCHED_CHARACTERS_MAX = 4 * 1024 * 1024;

export class DroppedValues {
  /**
   * True once one side is known to have written a new value into the column that the other side dropped. Row changes
   * that are examined later cannot reverse this.
   */
  isCertain = false;
  /** True if an inserted row has a value other than the default in the dropped column. */
  isAnyInserted = false;
  readonly #at: number;
  readonly #matchedAt: readonly number[];
  readonly #defaults: Cells;
  /**
   * Detects inserted rows that do not merely replace a deleted row. Rows are grouped by the cells on which an insert
   * and a delete must agree, and each group's value is its inserts minus its deletes. A positive value means that the
   * group has a new row.
   */
  readonly #surplus = new Map<string, number>();
  #characterCount = 0;

  private constructor({ columns, key }: ComparedTable, column: string, defaults: Cells) {
    this.#at = columns.indexOf(column);
    this.#matchedAt = columns.flatMap((name, at) =>
      name === column || (key.length > 0 && !key.includes(name)) ? at : [],
    );
    this.#defaults = defaults;
  }

  /**
   * Creates the check of whether a merge would lose values written to a dropped column. `column` is its definition in
   * the merge base, or undefined if the table is new.
   */
  static async of(base: Client, table: ComparedTable, name: string, column?: Column): Promise<DroppedValues> {
    const constant = column && constantDefaultOf(column);
    const value = constant === undefined ? null : (await readCells(base, `SELECT ${constant}`))[0]![0]!;
    return new DroppedValues(table, name, [null, value, column?.missing ?? null]);
  }

  get isAnyNew(): boolean {
    return this.isCertain || [...this.#surplus.values()].some((count) => count > 0);
  }

  see(changes: readonly RowChange[]): void {
    for (const change of changes) {
      if (this.isCertain) return;
      if (change.kind === 'update') this.isCertain = isNewValue(change, this.#at);
      else if (change.kind === 'insert') this.#count(change.after, 1);
      else this.#count(change.before, -1);
    }
  }

  #count(row: Cells, step: number): void {
    if (this.#defaults.includes(row[this.#at]!)) return;
    this.isAnyInserted ||= step > 0;
    const cells = JSON.stringify(this.#matchedAt.map((at) => row[at]));
    const count = this.#surplus.get(cells);
    if (count === undefined) this.#characterCount += cells.length;
    if (count !== undefined || this.#characterCount <= UNMATCHED_CHARACTERS_MAX)
      this.#surplus.set(cells, (count ?? 0) + step);
    else if (step > 0) this.isCertain = true;
  }
}
