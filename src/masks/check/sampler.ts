/**
 * Reads samples of a source's tables through `maskedRows`. A sample is a list of row positions, so it can be read again
 * with other columns. The work for one table does not grow with its size.
 */
import type { Client } from 'pg';
import type { Cells } from '../../api/row-comparison.ts';
import { type Range, splitRanges } from '../../base/ranges.ts';
import { isInBlocks } from '../../merge/diff/scans.ts';
import { arrayLiteral } from '../../postgres/sql-text.ts';
import { type Open, type Sessions, withoutValues } from '../core/sessions.ts';
import { nameOf, type Table } from '../plan/catalog.ts';
import { type ColumnPlan, originalOf, type TablePlan } from '../plan/mask-plan.ts';
import { cellsOf, maskedRows, type RowSet } from '../rows/masked-rows.ts';

/** Returns the blocks of a file that were written since the last refresh. */
export type ChangedBlocks = (file: number) => readonly Range[];

export const STATEMENT_TIMEOUT = `SET statement_timeout = '5s'`;

/** A sample comes from this many ranges of blocks, which are spread evenly over the table and its partitions. */
const RANGE_COUNT = 32;
const RANGE_BLOCKS = 4;
/** The end of a table has the newest rows, which a filter often selects. A bulk load leaves up to 64 empty blocks. */
const LAST_BLOCKS = 80;
const SIZES = `SELECT oid, (pg_relation_size(oid) / current_setting('block_size')::int)::float8 AS blocks
  FROM unnest($1::oid[]) AS oid`;
const SAMPLE_BYTES_MAX = 16 * 1024 * 1024;

export class Sampler {
  readonly #connect: () => Promise<Client>;
  readonly #sessions: Sessions;
  readonly #secret: string;
  #client: Client | undefined;

  constructor(sessions: Sessions, open: Open, database: string, secret: string, timeout = STATEMENT_TIMEOUT) {
    [this.#sessions, this.#secret] = [sessions, secret];
    this.#connect = async () => {
      const client = await sessions.source(open, database);
      await client.query(`${timeout}; SAVEPOINT unlocked`);
      return client;
    };
  }

  /** Chooses about `rowCount` rows that pass the filter. A small table, or a small change, is chosen whole. */
  choose(table: Table, rowCount: number, changed?: ChangedBlocks): Promise<RowSet[]> {
    return this.#use(table, async (client) => {
      const { rows } = await client.query<{ oid: number; blocks: number }>(SIZES, [table.parts.map(({ oid }) => oid)]);
      const blockCounts = new Map(rows.map(({ oid, blocks }) => [oid, blocks]));
      const filled = table.parts.filter(({ oid, file }) => blockCounts.get(oid)! > 0 && changed?.(file).length !== 0);
      const parts = spread(filled, RANGE_COUNT);
      const position = { ...originalOf(table.columns[0]!, 0), select: 'ctid' };
      const sets: RowSet[] = [];
      for (const relation of parts) {
        const blocks = changed?.(relation.file);
        const ranges = blocks
          ? rangesAmong(blocks, parts.length)
          : rangesOf(blockCounts.get(relation.oid)!, parts.length);
        const conditions = ranges.map(isInBlocks);
        const batches = await Array.fromAsync(
          maskedRows(client, table, [position], { relation, conditions }, this.#secret),
        );
        const positions = spread(batches.flatMap(cellsOf).flat(), Math.ceil(rowCount / parts.length));
        if (positions.length > 0) sets.push({ relation, conditions: [`ctid = ANY (${arrayLiteral(positions)})`] });
      }
      return sets;
    });
  }

  /** Returns fewer rows if they are very large. */
  read({ table }: TablePlan, columns: readonly ColumnPlan[], sets: readonly RowSet[]): Promise<Cells[]> {
    return this.#use(table, async (client) => {
      const batches: Buffer[] = [];
      let byteCount = 0;
      for (const set of sets) {
        for await (const batch of maskedRows(client, table, columns, { ...set, isSample: true }, this.#secret)) {
          batches.push(batch);
          if ((byteCount += batch.length) < SAMPLE_BYTES_MAX) continue;
          await this.close();
          return batches.flatMap(cellsOf);
        }
      }
      return batches.flatMap(cellsOf);
    });
  }

  async fileOf(catalog: string): Promise<number> {
    this.#client ??= await this.#connect();
    const { rows } = await this.#client.query<{ file: number }>('SELECT pg_relation_filenode($1) AS file', [catalog]);
    return rows[0]!.file;
  }

  /** The next call opens a new session. */
  async close(): Promise<void> {
    if (this.#client !== undefined) await this.#sessions.close(this.#client);
    this.#client = undefined;
  }

  async #use<T>(table: Table, work: (client: Client) => Promise<T>): Promise<T> {
    try {
      const result = await work((this.#client ??= await this.#connect()));
      // One transaction cannot hold the locks of a large schema.
      await this.#client?.query('ROLLBACK TO unlocked');
      return result;
    } catch (error) {
      // The session may be in the middle of a COPY.
      await this.close();
      throw withoutValues(error, `table ${nameOf(table)}`, 'check its privileges');
    }
  }
}

/** Returns up to `count` items, at even distances. */
export function spread<T>(items: readonly T[], count: number): readonly T[] {
  if (items.length <= count) return items;
  return Array.from({ length: count }, (_, at) => items[Math.round((at * (items.length - 1)) / (count - 1 || 1))]!);
}

/** Returns the disjoint ranges of blocks to read in one of `partCount` parts. */
function rangesOf(blockCount: number, partCount: number): Range[] {
  const count = Math.floor(RANGE_COUNT / partCount);
  const lastStart = blockCount - Math.ceil(LAST_BLOCKS / partCount);
  if (lastStart <= count * RANGE_BLOCKS) return [[0, blockCount]];
  const starts = Array.from({ length: count }, (_, at) => Math.floor((at * lastStart) / count));
  return [...starts.map((start): Range => [start, start + RANGE_BLOCKS]), [lastStart, blockCount]];
}

/** Like `rangesOf`, among the given blocks. */
function rangesAmong(blocks: readonly Range[], partCount: number): Range[] {
  const count = Math.ceil((RANGE_COUNT + LAST_BLOCKS / RANGE_BLOCKS) / partCount);
  return spread([...splitRanges(blocks, RANGE_BLOCKS)], count).flat();
}
