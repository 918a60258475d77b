/**
 * The verification pass for rows: before the commit, reads the rows that the merge wrote and compares them with their
 * expected values. The rows are locked, so any difference comes from the merge itself or from an ENABLE ALWAYS trigger.
 */
import type { Client } from 'pg';
import type { Cells } from '../../api/row-comparison.ts';
import { ownRows, quoteName } from '../../postgres/sql-text.ts';
import { hasKeyIn } from '../core/by-keys.ts';
import { withoutSeqScan, hasCtidIn } from '../core/by-ctid.ts';
import type { KeyedTable, PlacedCells } from '../core/row-statements.ts';
import { readCells } from '../core/tables.ts';
import { BATCH_BYTES } from '../core/wide-rows.ts';

export interface ExpectedRow {
  readonly key: Cells;
  /** For each value in `cells`, the index of its column in the table. Undefined if the row is expected not to exist. */
  readonly places: readonly number[] | undefined;
  readonly cells: Cells;
}

const BATCH_ROWS = 5000;
/**
 * If the expected rows held in memory exceed this size, the merge reads them back and verifies them at once, instead of
 * after all tables are written.
 */
const BUFFERED_CHARACTERS_MAX = 2 * BATCH_BYTES;
/** What a buffered row counts besides its cells, so that small rows fill the buffer too. */
const ROW_CHARACTERS = 100;

/**
 * Builds the values that a merged row must have when it is read back. Cells that a merge rule computes in SQL are
 * omitted, because only Postgres knows their values.
 */
export function expectedRow(key: Cells, cells: PlacedCells | undefined): ExpectedRow {
  const known = [...(cells ?? [])].filter(([, cell]) => cell === null || typeof cell === 'string');
  return { key, places: cells && known.map(([place]) => place), cells: known.map(([, cell]) => cell as string | null) };
}

export class RowVerifier {
  /** The number of merged rows that differ from their expected values, and the key of one of them. */
  remaining = 0;
  example: Cells = [];
  readonly #client: Client;
  readonly #keyed: KeyedTable;
  /** The values that merged rows must have when they are read back, grouped by their list of columns. */
  readonly #rows = new Map<string | undefined, ExpectedRow[]>();
  #characters = 0;
  /** The `ctid`s of the rows inserted into a table without a key. */
  readonly #ctids: string[] = [];

  constructor(client: Client, keyed: KeyedTable) {
    this.#client = client;
    this.#keyed = keyed;
  }

  /**
   * Records the values that rows should have after the merge has written them. The rows are read back and compared
   * later, or now if the buffer is full.
   */
  async expect(rows: readonly ExpectedRow[]): Promise<void> {
    let alike: ExpectedRow[] = [];
    for (const row of rows) {
      if (alike.length === 0 || row.places !== alike.at(-1)!.places) {
        const places = row.places?.join();
        alike = this.#rows.get(places) ?? [];
        this.#rows.set(places, alike);
      }
      alike.push(row);
      this.#characters += ROW_CHARACTERS;
      for (const cell of row.key) this.#characters += cell?.length ?? 0;
      for (const cell of row.cells) this.#characters += cell?.length ?? 0;
    }
    if (this.#characters > BUFFERED_CHARACTERS_MAX) await this.compare();
  }

  /** The approximate size of the rows that are not verified yet. */
  get bufferedCharacters(): number {
    return this.#characters;
  }

  isAt(ctid: string): void {
    this.#ctids.push(ctid);
  }

  /**
   * Reads back the rows that the merge has written, and compares them with the expected values held in memory. Must run
   * as the table's owner.
   */
  async compare(): Promise<void> {
    const { key } = this.#keyed;
    const size = key.length === 0 ? Infinity : BATCH_ROWS;
    for (const alike of this.#rows.values()) {
      for (let at = 0; at < alike.length; at += size) {
        const rows = alike.slice(at, at + size);
        const keys = rows.map((row) => row.key);
        const differing = await (key.length === 0
          ? withoutSeqScan(this.#client, () => this.#differing(rows, hasCtidIn(this.#ctids)))
          : this.#differing(rows, hasKeyIn(key, keys)));
        if (this.remaining === 0) this.example = differing[0]?.key ?? [];
        this.remaining += differing.length;
      }
    }
    this.#rows.clear();
    this.#ctids.length = 0;
    this.#characters = 0;
  }

  /**
   * Verifies merged rows: reads them back from the table, and returns the entries of `rows` whose expected values were
   * not found. All entries must list the same columns in `places`.
   */
  async #differing(rows: readonly ExpectedRow[], isWanted: string): Promise<readonly ExpectedRow[]> {
    const { table, key } = this.#keyed;
    const { places } = rows[0]!;
    const columns = [...key, ...(places ?? []).map((place) => table.columns[place]!)];
    const text = `SELECT ${columns.map(({ name }) => quoteName(name)).join(', ')}
      FROM ${ownRows(table)} WHERE ${isWanted}`;
    const found = await readCells(this.#client, text);
    if (found.length === 0 && places === undefined) return [];
    // Fast path: compare the rows by position, because Postgres usually returns them in the order in which the merge
    // wrote them.
    const isAsFound = ({ key: values, cells }: ExpectedRow, at: number): boolean =>
      found[at]?.every((cell, place) => cell === (place < key.length ? values[place] : cells[place - key.length])) ===
      true;
    if (places !== undefined && rows.every(isAsFound)) return [];
    const counts = new Map<string, number>();
    for (const row of found) {
      const line = JSON.stringify(row);
      counts.set(line, (counts.get(line) ?? 0) + 1);
    }
    const take = (row: Cells): boolean => {
      const line = JSON.stringify(row);
      const count = counts.get(line) ?? 0;
      if (count > 0) counts.set(line, count - 1);
      return count > 0;
    };
    if (places === undefined) return rows.filter((row) => take(row.key));
    const others = rows.filter((row) => !take([...row.key, ...row.cells]));
    if (others.length === 0) return [];
    // Cast the expected values, because a type may print a value differently than it was given, such as 7 as 7.00.
    const names = columns.map((_, at) => `c${at}`);
    const typed = await readCells(
      this.#client,
      `SELECT ${columns.map(({ type }, at) => `c${at}::${type}`).join(', ')}
       FROM unnest(${names.map((_, at) => `$${at + 1}::text[]`).join(', ')})
         WITH ORDINALITY AS given (${names.join(', ')}, number)
       ORDER BY number`,
      columns.map((_, at) => others.map((row) => (at < key.length ? row.key[at]! : row.cells[at - key.length]!))),
    );
    return others.filter((_, at) => !take(typed[at]!));
  }
}
