/**
 * Reads samples of a source's tables through `maskedRows`. A sample is a list of row positions, so it can be read again
 * with other columns. The work for one table does not grow with its size.
 */
import type { Client } from 'pg';
import type { Cells } from '../../api/row-comparison.ts';
import { arrayLiteral } from '../../postgres/sql-text.ts';
import { type Open, type Sessions, withoutValues } from '../core/sessions.ts';
import { nameOf, type Table } from '../plan/catalog.ts';
import { type ColumnPlan, originalOf, type TablePlan } from '../plan/mask-plan.ts';
import { cellsOf, maskedRows, type RowSet } from '../rows/masked-rows.ts';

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

  constructor(sessions: Sessions, open: Open, database: string, secret: string) {
    [this.#sessions, this.#secret] = [sessions, secret];
    this.#connect = async () => {
      const client = await sessions.source(open, database);
      await client.query(`${STATEMENT_TIMEOUT}; SAVEPOINT unlocked`);
      return client;
    };
  }

  /** Chooses about `rowCount` rows that pass the filter. A small table is chosen whole. */
  choose(table: Table, rowCount: number): Promise<RowSet[]> {
    return this.#use(table, async (client) => {
      const { rows } = await client.query<{ oid: number; blocks: number }>(SIZES, [table.parts.map(({ oid }) => oid)]);
      const blockCounts = new Map(rows.map(({ oid, blocks }) => [oid, blocks]));
      const filled = table.parts.filter(({ oid }) => blockCounts.get(oid)! > 0);
      const parts = spread(filled, RANGE_COUNT);
      const position = { ...originalOf(table.columns[0]!, 0), select: 'ctid' };
      const sets: RowSet[] = [];
      for (const relation of parts) {
        const conditions = rangesOf(blockCounts.get(relation.oid)!, parts.length);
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
        for await (const batch of maskedRows(client, table, columns, set, this.#secret)) {
          batches.push(batch);
          if ((byteCount += batch.length) < SAMPLE_BYTES_MAX) continue;
          await this.close();
          return batches.flatMap(cellsOf);
        }
      }
      return batches.flatMap(cellsOf);
    });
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

/** Returns disjoint conditions for the blocks to read in one of `partCount` parts. */
function rangesOf(blockCount: number, partCount: number): string[] {
  const range = (start: number, end: number): string => `ctid >= '(${start},0)' AND ctid < '(${end},0)'`;
  const count = Math.floor(RANGE_COUNT / partCount);
  const lastStart = blockCount - Math.ceil(LAST_BLOCKS / partCount);
  if (lastStart <= count * RANGE_BLOCKS) return [range(0, blockCount)];
  const starts = Array.from({ length: count }, (_, at) => Math.floor((at * lastStart) / count));
  return [...starts.map((start) => range(start, start + RANGE_BLOCKS)), range(lastStart, blockCount)];
}
