/**
 * Tracks the rows that earlier cherry-picks copied. A cherry-pick does not advance the merge base, so a later merge
 * must compare those rows with their cherry-picked values instead. Otherwise it would miss an edit that reverts a row
 * to its state in the merge base. The values are therefore recorded: numbers in full, because the `sum` rule needs
 * them, and other cells as hashes.
 */
import { hash } from 'node:crypto';
import type { Client } from 'pg';
import type { Cells, EarlierTable, CherryPickedCells, RowChange } from '../../api/row-comparison.ts';
import { ownRows } from '../../postgres/sql-text.ts';
import { hasKeyIn, keyColumns } from '../core/by-keys.ts';
import { columnsOf } from '../diff/compare-rows.ts';
import type { TablePair } from '../diff/table-pairs.ts';
import type { Column, Table } from '../core/tables.ts';
import { AS_PICKED, SUMMED_AS } from '../core/three-way.ts';
import { readInGroups } from '../core/wide-rows.ts';

/** Maximum number of rows that one cherry-pick records per table. */
const REMEMBERED_ROWS_MAX = 10_000;
const HAS_ZONE = /:\d\d(?:\.\d+)?[+-]\d\d/;
/** The prefix of a cell whose value is unknown or known only by its hash. No Postgres text contains a NUL character. */
const UNKNOWN = '\0';
const HASH_CHARACTERS = 11;

/**
 * The cells that a cherry-pick recorded for a row (see `CherryPickedCells`), keyed by their position among the compared
 * columns. Null if the cherry-pick deleted the row.
 */
type PickedRow = ReadonlyMap<number, string | null> | null;

/** The key, as JSON, of the row that the change affects. */
export function keyOfChange({ table: { key, columns } }: TablePair, change: RowChange): string {
  const row = change.kind === 'insert' ? change.after : change.before;
  return JSON.stringify(key.map((name) => row[columns.indexOf(name)]));
}

/**
 * Recovers the old cell values of a change to a row that was cherry-picked earlier. The cherry-pick recorded some cells
 * only as hashes. If the target's current value has the recorded hash, it replaces the hash in the change. Otherwise
 * the cell is marked as unknown.
 */
export function withKnownCells<T extends RowChange>(change: T, ours: Cells | undefined): T {
  if (change.kind === 'insert') return change;
  const known = (cell: string | null, at: number): string | null => {
    if (cell?.startsWith(UNKNOWN) !== true) return cell;
    return cell === hashOf(ours?.[at] ?? null) ? ours![at]! : AS_PICKED;
  };
  return { ...change, before: change.before.map(known) };
}

/**
 * The rows of a table that earlier cherry-picks copied, in either direction. They are unknown for a table without a
 * key.
 */
export class EarlierCherryPicks {
  /** True if the merge cannot tell which of the table's rows earlier cherry-picks copied. */
  readonly isUnsure: boolean = false;
  readonly #pair: TablePair;
  readonly #target: Table;
  /** The cherry-picked rows, keyed by `keyOfChange()`. */
  readonly #rows = new Map<string, PickedRow>();

  /**
   * `isKeyTranslated` says that a row of this table can have different keys in the two branches, as in a migration
   * tool's bookkeeping table (tool-tables.ts). An earlier cherry-pick may then have recorded the row under the other
   * branch's key.
   */
  constructor(
    pair: TablePair,
    target: Table,
    earlier: readonly EarlierTable[],
    timeZone: string,
    isKeyTranslated: boolean,
  ) {
    this.#pair = pair;
    this.#target = target;
    const { key, columns } = pair.table;
    for (const { side, oid, picked } of earlier) {
      const table = side === 'ours' ? target : pair.afterTable;
      if (oid !== table.oid || picked === undefined) continue;
      const nameOf = (number: number): string => table.columns.find((column) => column.number === number)?.name ?? '';
      const order = key.map((name) => picked.key.map(nameOf).indexOf(name));
      const { cells: rows = null } = picked;
      const isWrittenOtherwise =
        picked.timeZone !== timeZone &&
        rows?.some(([values]) => values.some((value) => HAS_ZONE.test(value!))) === true;
      const isRetyped = picked.keyTypes?.some(
        (type, at) =>
          writtenAs(type) !== writtenAs(table.columns.find(({ number }) => number === picked.key[at])?.type ?? ''),
      );
      if (
        rows === null ||
        isKeyTranslated ||
        isWrittenOtherwise ||
        isRetyped === true ||
        order.includes(-1) ||
        order.length !== picked.key.length
      ) {
        this.isUnsure = true;
        continue;
      }
      const places = picked.columns!.map((number) => columns.indexOf(nameOf(number)));
      for (const [values, cells] of rows) {
        const row = JSON.stringify(order.map((at) => values[at]));
        const come = cells?.flatMap((cell, at) => (cell === 0 ? [] : [[places[at]!, cell] as const]));
        this.#rows.set(row, come === undefined ? null : new Map([...(this.#rows.get(row) ?? []), ...come]));
      }
    }
  }

  get isEmpty(): boolean {
    return this.#rows.size === 0;
  }

  has(change: RowChange): boolean {
    return !this.isEmpty && this.#rows.has(keyOfChange(this.#pair, change));
  }

  /**
   * Avoids merging again what an earlier cherry-pick has copied. `changes` are the source's row changes since the merge
   * base. For a cherry-picked row, this yields the change since that cherry-pick instead. That includes a row which is
   * not in `changes` because the source has reverted it to its state in the merge base.
   */
  async *since(changes: AsyncIterable<readonly RowChange[]>, theirs: Client): AsyncGenerator<readonly RowChange[]> {
    const left = new Set(this.#rows.keys());
    for await (const some of changes) {
      yield some.flatMap((change) => {
        const key = keyOfChange(this.#pair, change);
        if (!left.delete(key)) return [change];
        return this.#changeOf(
          key,
          'before' in change ? change.before : undefined,
          'after' in change ? change.after : undefined,
        );
      });
    }
    if (left.size === 0) return;
    const { after, afterTable, table } = this.#pair;
    const cells = after.columns.map((name) => `${after.read?.get(name) ?? name} AS ${name}`).join(', ');
    const fromOf = (keys: readonly string[]): string => {
      const values = keys.map((key) => JSON.parse(key) as Cells);
      const isWanted = hasKeyIn(keyColumns(afterTable, table.key), values);
      return `(SELECT ${cells} FROM ${ownRows(afterTable)} WHERE ${isWanted}) AS picked`;
    };
    for await (const [keys, rows] of readInGroups(theirs, columnsOf(after, afterTable), [...left], fromOf)) {
      const byKey = new Map(rows.map((row) => [keyOfChange(this.#pair, { kind: 'insert', after: row }), row]));
      yield keys.flatMap((key) => this.#changeOf(key, byKey.get(key), byKey.get(key)));
    }
  }

  /**
   * Returns how the source has changed one row since that row was cherry-picked. `base` is the row in the merge base.
   * It supplies the old values of cells that no cherry-pick recorded, such as those of a column that was added later.
   */
  #changeOf(row: string, base: Cells | undefined, after: Cells | undefined): RowChange[] {
    const picked = this.#rows.get(row)!;
    if (picked === null) return after === undefined ? [] : [{ kind: 'insert', after }];
    const { key, columns } = this.#pair.table;
    const values = JSON.parse(row) as Cells;
    const before = columns.map((name, at): string | null => {
      if (key.includes(name)) return values[key.indexOf(name)]!;
      const cell = picked.get(at);
      if (cell !== undefined) return cell === hashOf(after?.[at] ?? null) ? after![at]! : cell;
      if (base !== undefined) return base[at]!;
      return this.#target.columns.some((column) => column.name === name) ? UNKNOWN : (after?.[at] ?? null);
    });
    if (after === undefined) return [{ kind: 'delete', before }];
    return before.every((cell, at) => cell === after[at]) ? [] : [{ kind: 'update', before, after }];
  }
}

/** Collects the rows that the current cherry-pick copies, so that they can be recorded for later merges. */
export class CherryPickRecorder {
  readonly #keyAt: readonly number[];
  readonly #key: readonly Column[];
  /**
   * The non-key columns that the cherry-pick copies, each with its index among the compared columns and its attribute
   * number in the target.
   */
  readonly #columns: readonly { readonly at: number; readonly number: number; readonly isSummed: boolean }[];
  #rows: NonNullable<CherryPickedCells['cells']>[number][] | null = [];

  constructor({ table: { key, columns } }: TablePair, target: Table) {
    if (key.length === 0) this.#rows = null;
    this.#keyAt = key.map((name) => columns.indexOf(name));
    this.#key = key.map((name) => target.columns.find((column) => column.name === name)!);
    this.#columns = target.columns
      .filter(({ name }) => columns.includes(name) && !key.includes(name))
      .map(({ name, number, bareType }) => ({ at: columns.indexOf(name), number, isSummed: SUMMED_AS.has(bareType) }));
  }

  add(changes: readonly RowChange[]): void {
    for (const change of changes) {
      if (this.#rows === null) return;
      const row = change.kind === 'delete' ? change.before : change.after;
      const cells = this.#columns.map(({ at, isSummed }) => {
        if (change.kind === 'update' && change.before[at] === row[at]) return 0;
        return isSummed ? row[at]! : (hashOf(row[at]!) ?? null);
      });
      this.#rows.push([this.#keyAt.map((at) => row[at]!), change.kind === 'delete' ? null : cells]);
      if (this.#rows.length > REMEMBERED_ROWS_MAX) this.#rows = null;
    }
  }

  remembered(timeZone: string): CherryPickedCells {
    return {
      key: this.#key.map(({ number }) => number),
      keyTypes: this.#key.map(({ type }) => type),
      timeZone,
      columns: this.#columns.map(({ number }) => number),
      cells: this.#rows,
    };
  }
}

function hashOf(cell: string | null): string | undefined {
  return cell === null ? undefined : UNKNOWN + hash('sha256', cell, 'base64').slice(0, HASH_CHARACTERS);
}

/**
 * Normalizes a type name, so that types whose values print alike compare as equal. For example, `bigint` becomes
 * `integer`.
 */
function writtenAs(type: string): string {
  return type.replace(/^(?:smallint|bigint)$/, 'integer').replace(/^character varying(?:\(\d+\))?$/, 'text');
}
