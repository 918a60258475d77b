/**
 * Matches the changes of one table with its columns and its key.
 *
 * The stream does not say which replica identity a table had. An update without an old row either kept its key, or was
 * written without an identity. It is applied only if the key's unique index existed all the time: if such an update
 * changed the key, no row has the new key yet, and the statement is found to match none.
 */
import type { Column, Table } from '../../../pg-tools/schema/catalog.ts';
import type { TargetTable } from '../target/written-tables.ts';
import { mapColumns } from './column-mapping.ts';
import { type Cell, type Change, readLabel, type Tuple } from './decoding.ts';
import { type RowStatement, RowWriter } from './row-writer.ts';

/** Why a change cannot be applied. */
export type Refusal = string;
type OnKey = (key: readonly Cell[] | undefined) => void;

const NO_IDENTITY: Refusal = 'its replica identity is missing or has changed';
const OTHER_COLUMNS: Refusal = 'its columns have changed';
const MISSING_VALUE: Refusal = 'the stream lacks a value of a new row';

export class TableWriter {
  /** The table's key columns. Set only if the target has no index on them. */
  readonly unindexedKey: readonly string[] | undefined;
  /** The columns of the keys that `write` reports. */
  readonly keyColumns: readonly string[] | undefined;
  readonly #before: Table;
  readonly #after: Table;
  readonly #target: TargetTable;
  readonly #key: readonly Column[] | undefined;
  /** The `name[type]` labels of the columns of the most recently streamed row. */
  #labels: readonly string[] | undefined;
  #mapping!: readonly (Column | null)[];
  #keyAt: readonly number[] | undefined;
  #writer!: RowWriter;

  constructor(before: Table, after: Table, target: TargetTable) {
    [this.#before, this.#after, this.#target] = [before, after, target];
    const { key, columns } = after;
    if (key !== null && key.oid === before.key?.oid) {
      const names = (this.#key = columns.filter(({ number }) => key.columns.includes(number))).map(({ name }) => name);
      this.keyColumns = names;
      if (!target.uniqueKeys.some((unique) => unique?.every((name) => names.includes(name)))) this.unindexedKey = names;
    }
    this.#adopt(columns);
  }

  /**
   * Returns the statement for a change, or undefined if it was merged into an unsent one. `onKey` gets the keys of the
   * changed rows, or undefined if they have none.
   */
  write(change: Exclude<Change, { kind: 'truncate' }>, onKey?: OnKey): RowStatement | Refusal | undefined {
    if (change.kind !== 'insert' && !this.#after.hasIdentity) return NO_IDENTITY;
    if (change.kind === 'insert' && change.row.cells.includes(undefined)) return MISSING_VALUE;
    if (change.kind !== 'delete' && !this.#follow(change.row.labels)) return OTHER_COLUMNS;
    let old: readonly Cell[] | undefined;
    if (change.old !== undefined) {
      const { labels, cells } = change.old;
      old = change.kind === 'delete' ? this.#byName(change.old) : this.#labels!.map((l) => cells[labels.indexOf(l)]);
      if (old === undefined) return OTHER_COLUMNS;
      old = old.map((cell) => cell ?? null);
      if (this.#keyOf(old)?.includes(null)) return NO_IDENTITY;
      onKey?.(this.#keyOf(old));
    } else if (change.kind === 'delete' || (change.kind === 'update' && this.#key === undefined)) {
      return NO_IDENTITY;
    }
    if (change.kind === 'delete') return this.#writer.delete(old!);
    const row = change.row.cells;
    onKey?.(this.#keyOf(row));
    return change.kind === 'insert' ? this.#writer.insert(row) : this.#writer.update(row, old);
  }

  forgetUnsent(): void {
    this.#writer.forgetUnsent();
  }

  #keyOf(cells: readonly Cell[]): Cell[] | undefined {
    return this.#keyAt?.map((at) => cells[at]);
  }

  /**
   * Matches the old values of a deleted row to columns by name, because such a row has only some columns. Returns
   * undefined if columns may have been renamed since, unless the row has exactly the key columns.
   */
  #byName({ labels, cells }: Tuple): Cell[] | undefined {
    const [was, is] = [this.#before, this.#after].map((table) =>
      this.#key === undefined ? table.columnsVersion : table.key!.columnsVersion,
    );
    const names = labels.map((label) => readLabel(label).name);
    const isKey = names.length === this.#key?.length && this.#key.every(({ name }, i) => name === names[i]);
    if (was !== is && !isKey) return undefined;
    return this.#mapping.map((column) => (column === null ? null : cells[names.indexOf(column.name)]));
  }

  #follow(labels: readonly string[]): boolean {
    if (labels.length === this.#labels?.length && labels.every((label, i) => label === this.#labels![i])) return true;
    const mapping = mapColumns(labels.map(readLabel), this.#before, this.#after);
    if (mapping === undefined || this.#key?.some((column) => !mapping.includes(column))) return false;
    this.#labels = labels;
    this.#adopt(mapping);
    return true;
  }

  #adopt(mapping: readonly (Column | null)[]): void {
    this.#mapping = mapping;
    this.#keyAt = this.#key?.map((column) => mapping.indexOf(column));
    this.#writer = new RowWriter(this.#key, mapping, this.#after.columns, this.#target);
  }
}
