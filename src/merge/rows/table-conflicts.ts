/** Describes the row conflicts of one table, and explains their causes. */
import type { Client, DatabaseError } from 'pg';
import type { Cells, MergeConflictKind, RowChange } from '../../api/row-comparison.ts';
import { StrataError } from '../../base/errors.ts';
import { literal } from '../../postgres/sql-text.ts';
import type { ConflictMessage } from '../core/conflict-messages.ts';
import type { Conflicts, FoundConflict } from '../core/conflicts.ts';
import { findMoves } from './moved-rows.ts';
import { IS_DATA_EXCEPTION } from './cherry-picked-keys.ts';
import { type KeyedTable, type PlacedCells, sqlOf } from '../core/row-statements.ts';
import { findCollidingRows, type RefusedRow } from './unique-collisions.ts';
import type { TablePair } from '../diff/table-pairs.ts';
import type { Column } from '../core/tables.ts';
import { BATCH_BYTES, charactersOf, shownCell } from '../core/wide-rows.ts';

/**
 * The maximum number of conflicts of each kind for which the merge runs extra queries to explain the cause, such as
 * finding the colliding row.
 */
const EXPLAINED_MAX = 1000;

/**
 * The start of the message for each kind of merge conflict that shows whole rows. The merge appends the names of the
 * columns that differ.
 */
const DIFFERENCES: Partial<Record<MergeConflictKind, string>> = {
  insert_exists: 'the rows differ in',
  update_missing: 'the target branch deleted the row, and the source branch changed',
  delete_update: 'the source branch deleted the row, and the target branch changed',
};

export class TableConflicts {
  readonly #sides: { readonly base: Client; readonly ours: Client };
  readonly #pair: TablePair;
  readonly #keyed: KeyedTable;
  readonly #conflicts: Conflicts;
  /** The merge conflicts whose cause is still to be looked up and added to their message, keyed by conflict index. */
  readonly #gone = new Map<number, Exclude<RowChange, { kind: 'insert' }>>();
  readonly #notUnique = new Map<number, RefusedRow>();
  /** The size of the rows in each of the two. Rows beyond one batch get no explanation. */
  readonly #characters = { gone: 0, notUnique: 0 };
  readonly #advice: string | undefined;
  readonly #resolvedValues: { readonly id: string; readonly column: Column; readonly value: string | null }[] = [];

  constructor(
    sides: { readonly base: Client; readonly ours: Client },
    pair: TablePair,
    keyed: KeyedTable,
    conflicts: Conflicts,
    advice: string | undefined,
  ) {
    this.#sides = sides;
    this.#pair = pair;
    this.#keyed = keyed;
    this.#conflicts = conflicts;
    this.#advice = advice;
  }

  /**
   * Builds the conflict for a row change. `change` must have the source's own IDs, because renumbered IDs differ in
   * each attempt and the conflict's ID must be stable.
   */
  describe(
    kind: MergeConflictKind,
    change: RowChange,
    ours: Cells | undefined,
    column?: number,
    why?: ConflictMessage,
  ): FoundConflict {
    const { table, ownColumns } = this.#pair;
    const before = 'before' in change ? change.before : undefined;
    const after = 'after' in change ? change.after : undefined;
    const row = (before ?? after)!;
    const shown = (cells: Cells | undefined, lacking: readonly string[] = []): string | null | undefined => {
      if (cells === undefined) return undefined;
      if (column !== undefined) return cells[column]!;
      const named = table.columns.map((name, at) => [name, shownCell(cells[at] ?? null)] as const);
      return JSON.stringify(Object.fromEntries(named.filter(([name]) => !lacking.includes(name))));
    };
    const cells = { base: shown(before), ours: shown(ours), theirs: shown(after, ownColumns) };
    return {
      kind,
      schema: table.schema,
      table: table.name,
      ...(table.key.length === 0
        ? {}
        : { key: Object.fromEntries(table.key.map((name) => [name, row[table.columns.indexOf(name)]!])) }),
      ...(column === undefined ? {} : { column: table.columns[column]! }),
      ...Object.fromEntries(Object.entries(cells).filter(([, value]) => value !== undefined)),
      ...why,
    };
  }

  /**
   * Remembers that conflict number `index` is about a row that one side deleted, so that its cause can be explained
   * later.
   */
  isGone(index: number, change: Exclude<RowChange, { kind: 'insert' }>): void {
    if (this.#gone.size >= EXPLAINED_MAX || this.#characters.gone >= BATCH_BYTES) return;
    this.#gone.set(index, change);
    this.#characters.gone += charactersOf(change);
  }

  /**
   * Remembers that conflict number `index` is about a row that a unique index rejected, so that its cause can be
   * explained later.
   */
  isNotUnique(index: number, cells: PlacedCells): void {
    const message = this.#conflicts.all[index]!.message!;
    if (this.#notUnique.size >= EXPLAINED_MAX || this.#characters.notUnique >= BATCH_BYTES) return;
    this.#notUnique.set(index, { cells, message });
    for (const cell of cells.values()) this.#characters.notUnique += sqlOf(cell).length;
  }

  recordResolvedValue(conflict: FoundConflict, column: Column, value: string | null): void {
    this.#resolvedValues.push({ id: this.#conflicts.idOf(conflict), column, value });
  }

  /**
   * Checks that each value which the user supplied to resolve a conflict is valid for its column's type. Checking
   * before the write lets the error name the conflict, which Postgres' own error would not do.
   */
  async checkResolvedValues(): Promise<void> {
    for (const { id, column, value } of this.#resolvedValues.splice(0)) {
      await this.#sides.ours.query(`SELECT ${literal(value)}::${column.bareType}`).catch((error: DatabaseError) => {
        if (!IS_DATA_EXCEPTION.test(error.code ?? '')) throw error;
        const message =
          `conflict ${id} was resolved with ${JSON.stringify(value)}, which is not a valid ${column.type} for ` +
          `${this.#keyed.table.name}.${column.name}`;
        throw new StrataError('bad-request', `${message} (${error.message}): resolve it again`);
      });
    }
  }

  /**
   * Makes a row conflict's message show how the two sides differ. It adds the names of the differing columns. For each
   * ID that the merge renumbered, it also adds the new value. The conflict shows the source's row with its original
   * IDs, so without this the two rows could look equal.
   */
  explainRow(index: number, change: RowChange & { readonly source?: RowChange }, ours: Cells | undefined): void {
    const { columns, key } = this.#pair.table;
    const { kind, column, message } = this.#conflicts.all[index]!;
    const rowOf = (each: RowChange): Cells => (each.kind === 'delete' ? each.before : each.after);
    const [row, own] = [rowOf(change), rowOf(change.source ?? change)];
    const followed = columns.flatMap((name, at) =>
      row[at] === own[at] || key.includes(name) || name !== (column ?? name)
        ? []
        : [`${name} ${own[at]} of the source branch is ${row[at]} in the target branch`],
    );
    const other = ours ?? ('before' in change ? change.before : row);
    const differing = columns.filter((_, at) => row[at] !== other[at]).join(', ');
    const parts = [
      ...(followed.length > 0 ? [`after renumbering, ${followed.join(', and ')}`] : []),
      ...(followed.length === 0 && kind in DIFFERENCES && differing !== ''
        ? [`${DIFFERENCES[kind]} ${differing}`]
        : []),
      ...[message, this.#advice].filter((part) => part !== undefined),
    ];
    const { base, theirs } = this.describe(
      kind,
      change,
      ours,
      column === undefined ? undefined : columns.indexOf(column),
    );
    this.#conflicts.explain(index, {
      kind,
      ...(base === undefined ? {} : { base }),
      ...(theirs === undefined ? {} : { theirs }),
      ...(parts.length === 0 ? {} : { message: parts.join('; ') }),
    });
  }

  /** Explains the conflicts of deleted rows whose key has changed. Call it before the source's new rows are written. */
  async explainGone(inserted: () => Iterable<Cells>): Promise<void> {
    if (this.#gone.size === 0) return;
    const tables = { pair: this.#pair, target: this.#keyed.table };
    const moves = await findMoves(this.#sides, tables, [...this.#gone.values()], inserted());
    [...this.#gone.keys()].forEach((index, at) => this.#conflicts.explain(index, moves[at]));
    this.#gone.clear();
  }

  /**
   * Adds the colliding rows to the messages of conflicts that a unique index caused. Call it after all rows are
   * written.
   */
  async explainNotUnique(): Promise<void> {
    if (this.#notUnique.size === 0) return;
    const others = await findCollidingRows(this.#sides.ours, this.#keyed, [...this.#notUnique.values()]);
    [...this.#notUnique.keys()].forEach((index, at) => this.#conflicts.explain(index, others[at]));
    this.#notUnique.clear();
  }
}
