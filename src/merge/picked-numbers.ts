/**
 * A pick does not move the base, and the rule `sum` would add once more what it has brought. So the numbers that came are remembered, as the source had them: of those
 * cells they are the base.
 */
import type { Client } from 'pg';
import type { Cells, EarlierTable, PickedNumbers, RowChange } from '../api/row-comparison.ts';
import { ownRows } from '../postgres/sql-text.ts';
import { hasKeyIn, keyColumns } from './by-keys.ts';
import type { TablePair } from './table-pairs.ts';
import { readCells, type Table } from './tables.ts';
import { SUMMED_AS } from './three-way.ts';

/** Of a table, by one pick. */
const REMEMBERED_ROWS_MAX = 10_000;
const UTC = 'UTC';
/** Picks that name no time zone may have remembered none of these. */
const KEPT_LATER: ReadonlySet<string> = new Set(['money', 'interval']);
const HAS_ZONE = /:\d\d(?:\.\d+)?[+-]\d\d/;

/** The key of the row that changed, as JSON. */
export function keyOfChange({ table: { key, columns } }: TablePair, change: RowChange): string {
  const row = change.kind === 'insert' ? change.after : change.before;
  return JSON.stringify(key.map((name) => row[columns.indexOf(name)]));
}

/** What earlier picks, in either direction, have brought of a table with a key. */
export class PickedBefore {
  /** Nobody knows. */
  readonly isUnsure: boolean = false;
  readonly #pair: TablePair;
  /** By keyOfChange(), and by place in the compared columns. */
  readonly #rows = new Map<string, Map<number, string | null>>();

  constructor(pair: TablePair, target: Table, earlier: readonly EarlierTable[], timeZone: string) {
    this.#pair = pair;
    const { key, columns } = pair.table;
    for (const { side, oid, picked } of earlier) {
      const table = side === 'ours' ? target : pair.afterTable;
      if (oid !== table.oid || picked === undefined) continue;
      const nameOf = (number: number): string => table.columns.find((column) => column.number === number)?.name ?? '';
      const order = key.map((name) => picked.key.map(nameOf).indexOf(name));
      const isWrittenOtherwise =
        (picked.timeZone ?? UTC) !== timeZone &&
        picked.rows?.some(([values]) => values.some((value) => HAS_ZONE.test(value!))) === true;
      const lacksNumbers =
        picked.timeZone === undefined && table.columns.some(({ bareType }) => KEPT_LATER.has(bareType));
      if (
        picked.rows === null ||
        isWrittenOtherwise ||
        lacksNumbers ||
        order.includes(-1) ||
        order.length !== picked.key.length
      ) {
        this.isUnsure = true;
        continue;
      }
      for (const [values, numbers] of picked.rows) {
        const row = JSON.stringify(order.map((at) => values[at]));
        const cells = this.#rows.get(row) ?? new Map<number, string | null>();
        for (const [number, value] of numbers) cells.set(columns.indexOf(nameOf(number)), value);
        this.#rows.set(row, cells);
      }
    }
  }

  /** Undefined: the row was not picked. */
  of(change: RowChange): ReadonlyMap<number, string | null> | undefined {
    return this.#rows.size === 0 ? undefined : this.#rows.get(keyOfChange(this.#pair, change));
  }

  /** `changes`, and then the picked rows that are not among them: what is in theirs as in the base again has changed since the pick. */
  async *with(changes: AsyncIterable<readonly RowChange[]>, theirs: Client): AsyncGenerator<readonly RowChange[]> {
    const left = new Set(this.#rows.keys());
    for await (const some of changes) {
      if (left.size > 0) for (const change of some) left.delete(keyOfChange(this.#pair, change));
      yield some;
    }
    if (left.size === 0) return;
    const { after, afterTable, table } = this.#pair;
    const keys = Array.from(left, (key) => JSON.parse(key) as Cells);
    const text = `SELECT ${after.columns.map((name) => after.read?.get(name) ?? name).join(', ')} FROM ${ownRows(afterTable)}
      WHERE ${hasKeyIn(keyColumns(afterTable, table.key), keys)}`;
    const rows = await readCells(theirs, text);
    yield rows.map((row) => ({ kind: 'update', before: row, after: row }));
  }
}

/** What is to be remembered of this pick. */
export class PickedNow {
  readonly #keyAt: readonly number[];
  readonly #key: readonly number[];
  /** Of the columns with numbers: place among the compared ones, and number in the target. */
  readonly #numbers: readonly (readonly [at: number, number: number])[];
  readonly #summed: ReadonlySet<number>;
  #rows: [Cells, [number, string | null][]][] | null = [];

  /** `summed`: places of the columns with that rule. */
  constructor({ table: { key, columns } }: TablePair, target: Table, summed: ReadonlySet<number>) {
    this.#summed = summed;
    this.#keyAt = key.map((name) => columns.indexOf(name));
    this.#key = key.map((name) => target.columns.find((column) => column.name === name)!.number);
    this.#numbers = target.columns.flatMap(({ name, number, bareType }) =>
      SUMMED_AS.has(bareType) && columns.includes(name) && !key.includes(name) ? [[columns.indexOf(name), number]] : [],
    );
  }

  add(changes: readonly RowChange[]): void {
    for (const change of changes) {
      if (change.kind === 'delete' || this.#rows === null) continue;
      const come = this.#numbers.filter(
        ([at]) => change.kind === 'insert' || change.after[at] !== change.before[at] || this.#summed.has(at),
      );
      if (change.kind === 'update' && come.length === 0) continue;
      const key = this.#keyAt.map((at) => change.after[at]!);
      this.#rows.push([key, come.map(([at, number]) => [number, change.after[at]!])]);
      if (this.#rows.length > REMEMBERED_ROWS_MAX) this.#rows = null;
    }
  }

  remembered(timeZone: string): PickedNumbers {
    return { key: this.#key, rows: this.#rows, timeZone };
  }
}
