/**
 * Reads samples of a source's tables through `maskedRows`. A sample is a list of row positions, so it can be read again
 * with other columns. The work for one table does not grow with its size.
 */
import type { Client } from 'pg';
import type { Cells } from '../../api/row-comparison.ts';
import { arrayLiteral, ownRows, quoteName } from '../../postgres/sql-text.ts';
import { type Open, type Sessions, withoutValues } from '../core/sessions.ts';
import { type Column, nameOf, type Part, type Table } from '../plan/catalog.ts';
import type { ColumnPlan, TablePlan } from '../plan/mask-plan.ts';
import { cellsOf, maskedRows, type RowSet } from '../rows/masked-rows.ts';

export const STATEMENT_TIMEOUT = `SET statement_timeout = '5s'`;

/** A sample comes from this many ranges of blocks, which are spread evenly over the table and its partitions. */
const RANGE_COUNT = 32;
const RANGE_BLOCKS = 4;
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
      await client.query(`${STATEMENT_TIMEOUT}; SET enable_seqscan = off; SAVEPOINT unlocked`);
      return client;
    };
  }

  /** Chooses up to `rowCount` rows. A small table is chosen whole. */
  choose(table: Table, rowCount: number): Promise<RowSet[]> {
    return this.#use(table, async (client) => {
      const parts = spread(table.isPartitioned ? await filledParts(client, table) : table.parts, RANGE_COUNT);
      const sets: RowSet[] = [];
      for (const relation of parts) {
        const text = positionsQuery(relation, Math.floor(RANGE_COUNT / parts.length));
        const { rows } = await client.query<{ ctid: string }>(text);
        const positions = spread(rows, Math.ceil(rowCount / parts.length)).map(({ ctid }) => ctid);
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

/** Plans to read the original values of a column, cut to `lengthMax` characters. */
export function originalOf(column: Column, lengthMax: number): ColumnPlan {
  const select = `pg_catalog.left(${quoteName(column.name)}::pg_catalog.text, ${lengthMax})`;
  return { column, rule: { kind: 'keep' }, line: undefined, shape: column, select };
}

/** Returns up to `count` items, at even distances. */
export function spread<T>(items: readonly T[], count: number): readonly T[] {
  if (items.length <= count) return items;
  return Array.from({ length: count }, (_, at) => items[Math.round((at * (items.length - 1)) / (count - 1 || 1))]!);
}

async function filledParts(client: Client, { parts }: Table): Promise<Part[]> {
  const text = 'SELECT oid FROM unnest($1::oid[]) AS oid WHERE pg_relation_size(oid) > 0';
  const { rows } = await client.query<{ oid: number }>(text, [parts.map(({ oid }) => oid)]);
  const filled = new Set(rows.map(({ oid }) => oid));
  return parts.filter(({ oid }) => filled.has(oid));
}

function positionsQuery(part: Part, rangeCount: number): string {
  const blocks = `pg_relation_size(${part.oid}::oid) / current_setting('block_size')::int`;
  const startOf = (range: string): string => `(${range}) * blocks / ${rangeCount}`;
  const end = `least(${startOf('n + 1')}, ${startOf('n')} + ${RANGE_BLOCKS})`;
  return `SELECT found.ctid::text FROM (SELECT ${blocks} AS blocks OFFSET 0) AS size,
    generate_series(0, ${rangeCount - 1}) AS n,
    LATERAL (SELECT format('(%s,0)', ${startOf('n')})::tid, format('(%s,0)', ${end})::tid OFFSET 0)
      AS range (low, high),
    LATERAL (SELECT own.ctid FROM ${ownRows(part)} AS own
      WHERE own.ctid >= range.low AND own.ctid < range.high OFFSET 0) AS found`;
}
