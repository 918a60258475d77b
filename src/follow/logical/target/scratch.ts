/**
 * Durable working storage in the branch, for what the engine has read from the source but has not applied yet. It has
 * its own session, so it commits independently of the transaction that applies changes. It uses these rows of the
 * state table (branch-state.ts):
 *
 *   scratch PATH           a record, as JSON. A path is a list of words, each followed by a space
 *   scratch PATH#ID N      part N of a blob: a Zstandard frame with a checksum, in Base64
 *
 * A blob counts only once a record names it. Only the latest run of the engine can write.
 */
import { randomUUID } from 'node:crypto';
import { promisify } from 'node:util';
import { constants, zstdCompress, zstdDecompress } from 'node:zlib';
import pLimit from 'p-limit';
import type { Client } from 'pg';
import { StrataError } from '../../../base/errors.ts';
import { FOLLOW_STATE } from '../../../api/follow/state-table.ts';
import type { Chunks } from '../../../pg-tools/raw-query.ts';

export const SCRATCH = 'scratch ';

export interface Blob {
  readonly name: string;
  readonly partCount: number;
}

const PART_BYTES = 2 * 1024 * 1024;
const COMPRESSION = { params: { [constants.ZSTD_c_compressionLevel]: 1, [constants.ZSTD_c_checksumFlag]: 1 } };
const [compress, decompress] = [promisify(zstdCompress), promisify(zstdDecompress)];
const FENCE = `SELECT FROM ${FOLLOW_STATE} WHERE key = 'position' AND starts_with(value, $1) FOR SHARE`;
const PUT = `INSERT INTO ${FOLLOW_STATE} SELECT $2, $3 WHERE EXISTS (${FENCE})
  ON CONFLICT (key) DO UPDATE SET value = excluded.value RETURNING true`;

export function takenOver(): StrataError {
  return new StrataError('unavailable', 'another process has taken over following the source');
}

export class Scratch {
  readonly #client: Client;
  readonly #runId: string;
  readonly #turns = pLimit(1);

  constructor(client: Client, runId: string) {
    this.#client = client;
    this.#runId = runId;
  }

  /** Stores a record durably, or in the open transaction of `client`, which must commit next. */
  put(path: string, record: unknown, client?: Client): Promise<void> {
    return this.#put(path, JSON.stringify(record), client);
  }

  async get<T>(path: string): Promise<T | undefined> {
    const value = await this.#get(path);
    return value === undefined ? undefined : (JSON.parse(value) as T);
  }

  /** Returns the records below a path, in any order. */
  async list<T>(path: string): Promise<T[]> {
    const sql = `SELECT value FROM ${FOLLOW_STATE} WHERE key ^@ $1 AND key <> $1 AND strpos(key, '#') = 0`;
    return (await this.query<{ value: string }>(sql, [SCRATCH + path])).map(({ value }) => JSON.parse(value) as T);
  }

  /** Deletes the records and blobs at and below the paths, atomically. */
  async delete(paths: readonly string[]): Promise<void> {
    if (paths.length === 0) return;
    const keys = paths.map((path) => SCRATCH + path);
    await this.query(`DELETE FROM ${FOLLOW_STATE} WHERE key ^@ ANY ($2) AND EXISTS (${FENCE})`, [this.#runId, keys]);
  }

  async write(path: string, chunks: Chunks): Promise<Blob> {
    const blob = { name: `${path}#${randomUUID()}`, partCount: 0 };
    for await (const part of partsOf(chunks)) {
      await this.#put(`${blob.name} ${blob.partCount++}`, (await compress(part, COMPRESSION)).toString('base64'));
    }
    return blob;
  }

  async *read({ name, partCount }: Blob): AsyncGenerator<Buffer> {
    for (let i = 0; i < partCount; i++) {
      const value = await this.#get(`${name} ${i}`);
      if (value === undefined) throw takenOver();
      yield await decompress(Buffer.from(value, 'base64'));
    }
  }

  /** Runs a statement as the superuser. It must not evaluate any of the source's code. */
  query<Row>(sql: string, values: unknown[]): Promise<Row[]> {
    return this.#turns(async () => (await this.#client.query(sql, values)).rows as Row[]);
  }

  async #put(key: string, value: string, client?: Client): Promise<void> {
    const values = [this.#runId, SCRATCH + key, value];
    const rows = client === undefined ? await this.query(PUT, values) : (await client.query(PUT, values)).rows;
    if (rows.length === 0) throw takenOver();
  }

  async #get(key: string): Promise<string | undefined> {
    const sql = `SELECT value FROM ${FOLLOW_STATE} WHERE key = $1`;
    return (await this.query<{ value: string }>(sql, [SCRATCH + key]))[0]?.value;
  }
}

async function* partsOf(chunks: Chunks): AsyncGenerator<Buffer> {
  let [gathered, sizeBytes] = [[] as Buffer[], 0];
  for await (const chunk of chunks) {
    for (let at = 0; at < chunk.length; at += PART_BYTES) {
      gathered.push(chunk.subarray(at, at + PART_BYTES));
      sizeBytes += gathered.at(-1)!.length;
      if (sizeBytes < PART_BYTES) continue;
      yield Buffer.concat(gathered);
      [gathered, sizeBytes] = [[], 0];
    }
  }
  if (sizeBytes > 0) yield Buffer.concat(gathered);
}
