/** Collects the first rows that a merge writes to a table, so that a preview can show them. */
import { startOf } from '../../api/merge/long-values.ts';
import type { Cells, MergedRow } from '../../api/row-comparison.ts';
import type { MergedCell } from './three-way.ts';

const VALUE_CHARACTERS_MAX = 1000;

export class ListedRows {
  readonly rows: MergedRow[] = [];
  readonly #columns: readonly string[];
  readonly #keyAt: readonly number[];
  readonly #max: number;

  /**
   * `columns` has the column names, in the order of each row's cells. `keyAt` has the positions of the key columns, and
   * `max` is the maximum number of rows to list.
   */
  constructor(columns: readonly string[], keyAt: readonly number[], max: number) {
    this.#columns = columns;
    this.#keyAt = keyAt;
    this.#max = max;
  }

  /**
   * Adds a row that the merge writes to the preview's list. `before` is undefined for an insert. `written` is undefined
   * for a delete, and returns undefined for an unchanged cell.
   */
  add(before: Cells | undefined, written: ((at: number) => MergedCell | undefined) | undefined): void {
    if (this.rows.length >= this.#max) return;
    if (before === undefined) {
      this.rows.push({ change: 'insert', after: this.#named(written!) });
    } else if (written === undefined) {
      this.rows.push({ change: 'delete', before: this.#named((at) => before[at]) });
    } else {
      const isKey = (at: number) => this.#keyAt.includes(at);
      this.rows.push({
        change: 'update',
        before: this.#named((at) => (isKey(at) || written(at) !== undefined ? before[at] : undefined)),
        after: this.#named((at) => (isKey(at) ? before[at] : written(at))),
      });
    }
  }

  /**
   * Returns a row's values by column name, for the merge's list of written rows. Omits any value that Postgres has yet
   * to compute for a merge rule.
   */
  #named(cellAt: (at: number) => MergedCell | undefined): Record<string, string | null> {
    const cells = this.#columns.flatMap((name, at): [string, string | null][] => {
      const cell = cellAt(at);
      if (typeof cell !== 'string') return cell === null ? [[name, null]] : [];
      return [[name, cell.length > VALUE_CHARACTERS_MAX ? `${startOf(cell, VALUE_CHARACTERS_MAX)}…` : cell]];
    });
    return Object.fromEntries(cells);
  }
}
