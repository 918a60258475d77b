/** Creates, copies and drops database directories. A directory is represented by a key that holds its filenode map. */

import type { Lsn } from '../../postgres/lsn.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { KEY_KIND, databaseKey, prefixRange, relationBlockKey } from '../key.ts';
import type { KeyValue, TimelineWriter } from '../timeline/timeline-access.ts';
import { encodeImage, encodeTombstone } from '../value.ts';
import type { KeyImage } from '../timeline/read.ts';
import { readWithRepair } from '../timeline/repairing-reads.ts';
import type { Repair } from '../timeline/repairing-reads.ts';
import type { Change } from './change.ts';
import type { ForkSizes } from './fork-sizes.ts';

const PAGES_AT_ONCE = 16;
const ZERO_PAGE = Buffer.alloc(BLOCK_SIZE);

export interface PrepareOptions {
  readonly signal?: AbortSignal;
  /** Restores a layer that is evicted or corrupt. */
  readonly repair?: Repair;
}

/** Creates a database with an empty filenode map. The real map follows in a separate record. */
export function createDatabase(writer: TimelineWriter, spc: number, db: number, lsn: Lsn): void {
  if (writer.get(databaseKey(spc, db)) === undefined) putRelationMap(writer, spc, db, Buffer.alloc(0), lsn);
}

export function putRelationMap(writer: TimelineWriter, spc: number, db: number, map: Buffer, lsn: Lsn): void {
  writer.put(databaseKey(spc, db), lsn, encodeImage(map));
}

export type DatabaseCopy = Extract<Change, { kind: 'copy-database' }>;

interface CopiedFork {
  readonly rel: number;
  readonly fork: number;
  readonly blocks: number;
}

/**
 * The result of `prepareCopy`: the pages of a copied database are written, but its CREATE DATABASE record, which ends
 * at `endLsn`, is not ingested yet.
 */
export interface PreparedCopy {
  readonly endLsn: Lsn;
  readonly map: Buffer;
  readonly forks: readonly CopiedFork[];
}

/**
 * Copies the pages for CREATE DATABASE … STRATEGY FILE_COPY, which logs the copy but not the data. The source pages are
 * read as of just before the record. A database can have any size, so they are copied in small batches before the
 * record is ingested.
 */
export async function prepareCopy(
  writer: TimelineWriter,
  change: DatabaseCopy,
  endLsn: Lsn,
  { signal, repair = (damage) => Promise.reject(damage) }: PrepareOptions,
): Promise<PreparedCopy> {
  const { fromSpc, fromDb } = change;
  const [map, forks] = await readWithRepair(() => {
    const sizes = writer.scan(prefixRange(KEY_KIND.relationSize, fromSpc, fromDb));
    const found = sizes.map(([{ rel, fork }, image]): CopiedFork => ({ rel, fork, blocks: image.readUInt32LE(0) }));
    return [writer.get(databaseKey(fromSpc, fromDb)) ?? Buffer.alloc(0), found] as const;
  }, repair);
  await writer.putBulk(copiedPages(writer, change, forks, repair), endLsn, signal);
  // Read the new database's keys now, to download any layers that were evicted during the copy. Ingesting the CREATE
  // DATABASE record reads the same keys, and a missing layer at that point would make it repeat the whole copy.
  await readWithRepair(() => void directoryOf(writer, change.spc, change.db), repair);
  return { endLsn, map, forks };
}

async function* copiedPages(
  writer: TimelineWriter,
  { spc, db, fromSpc, fromDb }: DatabaseCopy,
  forks: readonly CopiedFork[],
  repair: Repair,
): AsyncGenerator<KeyValue[]> {
  const lsn = writer.lastRecordLsn;
  for (const { rel, fork, blocks } of forks) {
    for (let first = 0; first < blocks; first += PAGES_AT_ONCE) {
      const count = Math.min(PAGES_AT_ONCE, blocks - first);
      const pages = await readWithRepair(
        () => writer.getPages({ spc: fromSpc, db: fromDb, rel, fork }, first, count, lsn),
        repair,
      );
      yield Array.from({ length: count }, (_, i): KeyValue => {
        const page = pages.subarray(i * BLOCK_SIZE, (i + 1) * BLOCK_SIZE);
        // Store an all-zero page as a tombstone, which is smaller and also reads as zeros.
        const value = ZERO_PAGE.equals(page) ? encodeTombstone() : encodeImage(page);
        return [relationBlockKey(spc, db, rel, fork, first + i), value];
      });
    }
  }
}

/**
 * Ingests the WAL record of CREATE DATABASE with STRATEGY FILE_COPY. `prepareCopy` has already written the new
 * database's pages. This stores the sizes of its relation forks, which makes those pages visible.
 */
export function copyDatabase(
  writer: TimelineWriter,
  sizes: ForkSizes,
  { spc, db }: DatabaseCopy,
  { map, forks, endLsn }: PreparedCopy,
): void {
  dropDatabase(writer, sizes, spc, db, endLsn);
  putRelationMap(writer, spc, db, map, endLsn);
  for (const { rel, fork, blocks } of forks) sizes.set(spc, db, rel, fork, blocks, endLsn);
}

/** Drops a database's directory in one tablespace. */
export function dropDatabase(writer: TimelineWriter, sizes: ForkSizes, spc: number, db: number, lsn: Lsn): void {
  const { isThere, forks } = directoryOf(writer, spc, db);
  for (const [{ rel, fork }] of forks) sizes.remove(spc, db, rel, fork, lsn);
  if (isThere) writer.put(databaseKey(spc, db), lsn, encodeTombstone());
}

function directoryOf(writer: TimelineWriter, spc: number, db: number): { isThere: boolean; forks: KeyImage[] } {
  const forks = writer.scan(prefixRange(KEY_KIND.relationSize, spc, db));
  return { isThere: writer.get(databaseKey(spc, db)) !== undefined, forks };
}
