/**
 * Deletes rows from a table without a key. Rows are matched as text, because not every type has equality. No index can
 * find them, so one scan looks for all of them and stops when it has found them.
 */
import type { Client } from 'pg';
import type { Cells } from '../../api/row-comparison.ts';
import { tunable } from '../../base/process/tunable.ts';
import { arrayText, ownRows, quoteName } from '../../postgres/sql-text.ts';
import { withoutSeqScan, hasCtidIn } from '../core/by-ctid.ts';
import type { WithPath } from '../core/owners-path.ts';
import { readCells, type Table } from '../core/tables.ts';
import { BATCH_BYTES } from '../core/wide-rows.ts';

const FETCHED_ROWS = 5000;
/** Limits on the number and total size of the rows that one scan looks for. */
const WANTED_ROWS_MAX = tunable('MERGE_WANTED_COUNT', 200_000);
const WANTED_CHARACTERS_MAX = 32 * 1024 * 1024;

/** Collects the rows to delete from a table without a key. `T` is the caller's data for each row. */
export class KeylessDeletes<T> {
  readonly #relations: readonly string[];
  readonly #columns: readonly string[];
  /** The rows still to delete, keyed by their cells as JSON. */
  readonly #wanted = new Map<string, T[]>();
  #wantedCount = 0;
  #characters = 0;
  /** For each column, the text values of the rows to delete. NULL is an empty string, as `format()` prints it. */
  readonly #texts: readonly string[][];

  /** The table has no key, so the rows to delete are identified by their values in `columns`. */
  constructor(table: Table, columns: readonly string[]) {
    // A scan of the parent would read a foreign partition, and could delete rows on its server.
    const parts = table.parts.map(({ schema, name }) => `ONLY ${quoteName(schema, name)}`);
    this.#relations = table.has_foreign_parts ? parts : [ownRows(table)];
    this.#columns = columns.map((name) => quoteName(name));
    this.#texts = columns.map(() => []);
  }

  /** Requests the deletion of one row that has these cells. */
  add(cells: Cells, row: T): void {
    const line = JSON.stringify(cells);
    this.#wantedCount++;
    this.#characters += line.length;
    if (this.#wanted.getOrInsertComputed(line, () => []).push(row) > 1) return;
    cells.forEach((cell, at) => this.#texts[at]!.push(cell ?? ''));
  }

  get isFull(): boolean {
    return this.#wantedCount >= WANTED_ROWS_MAX || this.#characters >= WANTED_CHARACTERS_MAX;
  }

  /** Deletes the rows that were added since the last call. */
  async run(
    client: Client,
    withPath: WithPath,
  ): Promise<{ readonly deleted: readonly T[]; readonly missing: readonly T[] }> {
    const deleted: T[] = [];
    for (const relation of this.#relations) {
      if (this.#wantedCount > 0) await this.#scan(client, withPath, relation, deleted);
    }
    const missing = [...this.#wanted.values()].flat();
    this.#wanted.clear();
    for (const texts of this.#texts) texts.length = 0;
    [this.#wantedCount, this.#characters] = [0, 0];
    return { deleted, missing };
  }

  async #scan(client: Client, withPath: WithPath, relation: string, deleted: T[]): Promise<void> {
    const mayBeOne = this.#columns.map((name, at) => `pg_catalog.format('%s', ${name}) COLLATE "C" = ANY ($${at + 1})`);
    await client.query(
      `DECLARE keyless NO SCROLL CURSOR FOR SELECT ${['tableoid', 'ctid', ...this.#columns].join(', ')}
       FROM ${relation} WHERE ${['true', ...mayBeOne].join(' AND ')}`,
      this.#texts.map(arrayText),
    );
    // No fetched row is wider than the longest wanted values of all columns together.
    const width = this.#texts.reduce(
      (sum, texts) => sum + texts.reduce((max, { length }) => Math.max(max, length), 0),
      1,
    );
    const countMax = Math.min(FETCHED_ROWS, Math.ceil(BATCH_BYTES / width));
    // The fetched rows can safely be deleted by `ctid`, because the open cursor keeps vacuum from reusing their
    // positions.
    for (let count = 1; this.#wantedCount > 0; count *= 2) {
      const rows = await readCells(
        client,
        `FETCH ${Math.min(Math.max(count, this.#wantedCount), countMax)} FROM keyless`,
      );
      if (rows.length === 0) break;
      for (const [part, inPart] of Map.groupBy(rows, ([oid]) => oid!)) {
        deleted.push(...(await this.#deleteWanted(client, withPath, relation, part, inPart)));
      }
    }
    await client.query('CLOSE keyless');
  }

  /**
   * Deletes those of the scanned `rows` that the merge has to delete. `part` is the OID of their table or partition. If
   * a row was changed concurrently, a later identical row may be deleted instead.
   */
  async #deleteWanted(
    client: Client,
    withPath: WithPath,
    relation: string,
    part: string,
    rows: readonly Cells[],
  ): Promise<T[]> {
    const taken = [] as (readonly [place: string, alike: T[], row: T])[];
    for (const [, place, ...cells] of rows) {
      const alike = this.#wanted.get(JSON.stringify(cells)) ?? [];
      if (alike.length > 0) taken.push([place!, alike, alike.pop()!]);
    }
    if (taken.length === 0) return [];
    const text = `DELETE FROM ${relation}
      WHERE tableoid = ${part}::oid AND ${hasCtidIn(taken.map(([place]) => place))} RETURNING ctid`;
    const returned = await withoutSeqScan(client, () => withPath(() => readCells(client, text)));
    const gone = returned.length === taken.length ? undefined : new Set(returned.flat());
    const deleted: T[] = [];
    for (const [place, alike, row] of taken) (gone?.has(place) === false ? alike : deleted).push(row);
    this.#wantedCount -= deleted.length;
    return deleted;
  }
}
