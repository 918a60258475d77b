/**
 * The page map, which tells a compute's shim which pages its local files lack. This module also creates the local
 * files, which are sparse and of full length, and whose pages are fetched on first read. The agent creates both before
 * it starts Postgres.
 *
 * There is one page map per compute, outside its data directory. Every process of the compute maps it shared. Integers
 * are little-endian.
 *
 *   offset  size  field
 *        0     8  magic "STRPGMAP"
 *        8     4  version, 1
 *       12     4  CRC-32 (zlib's) of bytes [0, table end), with this field taken as zero
 *       16     8  start LSN: the LSN at which absent pages are fetched
 *       24     8  length of the file in bytes
 *       32     4  entry count n
 *       36     4  index slot count m: a power of two, larger than the entry count
 *       40     4  blocks per segment of a relation fork (131072)
 *       44     4  block size in bytes (8192)
 *       48     8  offset of the name words
 *       56     8  offset of the page states
 *       64    16  cache epoch, a boot ID: the local files are invalid in any other (pgdata/cache-epoch.ts)
 *       80    16  timeline ID
 *       96     4  flags: 1 = files are created on first use, 2 = the map grows, 4 = system catalogs do not grow
 *      100     4  entry capacity with flag 2; otherwise zero
 *      104     8  offset of the usage block (128 bytes)
 *      112    16  ID of the base (base-files.ts); zero if there is no base
 *      128   48n  entries, one per segment file that had blocks at the start (with flag 1, also per empty file):
 *                   0 spc, 4 db, 8 rel, 12 fork, 16 segment: the key, u32 each
 *                  20 rel, 24 fork: the fork to fetch pages from (differs only for unlogged tables), u32 each
 *                  28 blocks in this segment at the start, or when the map last grew, u32
 *                  32 offset in this file of the entry's page states, u64
 *                  40 the page of the base that holds block 0, u32
 *                  44 number of blocks for which the base has a page, u32
 *                 with flag 2, zeros follow as space for later entries
 *        ·    4m  index: open addressing with linear probing, starting at hash(key) & (m - 1); each slot holds
 *                 the entry number + 1, or 0 if empty
 *                 table end; zeros up to the name words, which begin at a multiple of 64
 *        ·    4n  name words, one per entry (with flag 2: per entry of the capacity); each says which file has
 *                 the entry's path:
 *                   0 the original file; with flag 1 it does not exist yet, and its first user creates it
 *                   1 no file, or a new and entirely local file, created after the original was dropped
 *                   2 the original file, created on first use (flag 1 only)
 *                   3 a process is creating the file (flag 1 only); other processes wait on a futex
 *        ·   128  usage block, at a multiple of 64; u64 each:
 *                   0 cache limit in pages (0: unlimited; the shim sets it from its environment)
 *                   8 pages evicted
 *                  16 the LSN at which absent pages are now fetched (0: the start LSN)
 *                  24 the LSN at which the kept cache was restarted (0: a new cache)
 *                  40 the first LSN of the stamps (stamps.ts; 0: the compute lends no pages), 48 pages borrowed
 *                  56 CRC-32 of the stamps at the last suspend, u32; 60 1 if the compute has a lender, u32
 *                  64 cached pages, 72 page reads, 80 cache misses
 *                 112 pages written outside the map since it last grew; the rest is private to the shim
 *        ·     ·  marks, only in a map with many entries; one byte per entry of the capacity, up to the page states:
 *                   1 if the entry had a page state other than 0 when the map was created, or at the last suspend
 *        ·     ·  page states, one byte per block, each entry's at a multiple of 64 (see shim/format.h):
 *                   0 absent, 4 absent and not to be read from the base, 1 claimed, 2 present,
 *                   3 claimed with a waiter, 10 settling, 6 clean, 14 clean and unused, 18 truncated away
 *
 * Blocks past an entry's count are always local. Without flag 2, the bytes before the table end never change. With flag
 * 2, entries are added and their block counts increase (shim/pages/grow.c). Entries of logged main forks then have
 * space for the states of a whole segment. So do all later entries, whose states are stored in entry order at the
 * sparse end of the file.
 *
 * A wake reads the states of marked entries only. All other states are 0, and no corruption of them can serve a wrong
 * page: a page that wrongly counts as present fails its checksum.
 *
 * A map may be reused only with the local files that it describes, and only after a clean shutdown. An interrupted
 * claim has then changed nothing.
 */
import {
  closeSync,
  fchownSync,
  fstatSync,
  ftruncateSync,
  mkdirSync,
  openSync,
  readdirSync,
  readSync,
  renameSync,
  statSync,
  writeSync,
} from 'node:fs';
import { dirname, join } from 'node:path';
import { crc32 } from 'node:zlib';
import { type Lsn, readLsn, writeLsn } from '../../postgres/lsn.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import {
  BLOCKS_PER_SEGMENT,
  databasePath,
  DEFAULT_TABLESPACE,
  FORK_INIT,
  FORK_MAIN,
  type Forks,
  type RelationFile,
  type RelationForkKey,
  relationSegmentPath,
} from '../../postgres/relation.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { createChecksumDirectory } from './page-checksums.ts';
import { cacheEpoch } from './cache-epoch.ts';

const MAGIC = 'STRPGMAP';
const VERSION = 1;
const HEADER_BYTES = 128;
const ENTRY_BYTES = 48;
const KEY_WORDS = 5;
const CRC_OFFSET = 12;
const MIN_SLOTS = 16;

const FLAG_FILES_ON_FIRST_USE = 1;
const FLAG_GROWS = 2;
const FLAG_FIXED_CATALOGS = 4;
const FLAGS_OFFSET = 96;
const ENTRY_ROOM_OFFSET = 100;
/** The number of entries that a growable page map reserves for relation files that are created later. */
const FURTHER_ENTRIES = 16_384;
const COMPACT_FURTHER_ENTRIES = 1024;
/** A page map with fewer entries has no marks, because reading all its page states is fast. */
const MARKS_ENTRIES_MIN = 4096;
const FIRST_USER_RELATION = 16_384;
const LARGE_OBJECT_RELATION = 2613;
const NAME_AT_START = 0;
const NAME_GONE = 1;
const NAME_BEING_MADE = 3;
const CLAIMED_STATES = [1, 3];
const ABSENT = 0;
const UNSHARED = 4;
const CUT = 18;
const PRESENT_STATES = [2, 10, 6, 14, CUT];
const BASE_ID_OFFSET = 112;
const NO_BASE = '0'.repeat(32);
const USE_OFFSET = 104;
const USE_BYTES = 128;
const FETCH_LSN_OFFSET = 16;
const KEPT_LSN_OFFSET = 24;
const BORROWED_OFFSET = 48;
const LENDING_OFFSETS = { stampsLsn: 40, stampsCrc: 56, isBorrowing: 60 } as const;
const WRITTEN_BEYOND_OFFSET = 112;
const SCAN_CHUNK_BYTES = 1 << 20;

/** A relation fork as it is at the LSN where the compute starts. */
export interface RelationFork extends RelationForkKey {
  readonly blocks: number;
  /**
   * Set for the data of an unlogged relation, which no base has. It names the fork from which pages are fetched. That
   * is the init fork if the relation starts empty.
   */
  readonly source?: { readonly rel: number; readonly fork: number };
  readonly shared?: SharedBlocks;
}

/**
 * Where a relation fork's pages are in the base. The fork's first `blocks` blocks are stored there consecutively,
 * starting at page `firstPage`.
 */
export interface SharedBlocks {
  readonly firstPage: number;
  readonly blocks: number;
  /** Ranges `[start, end)` of blocks that differ from the base, in ascending order. */
  readonly changed: readonly (readonly [start: number, end: number])[];
}

/** The user that Postgres runs as. */
export interface FileOwner {
  readonly uid: number;
  readonly gid: number;
}

export interface PageMapOptions {
  readonly startLsn: Lsn;
  readonly timelineId: string;
  readonly relations: Forks<RelationFork>;
  /** The base's ID, 32 hex digits. Required if any fork in `relations` has blocks in the base. */
  readonly baseId?: string | undefined;
  /**
   * If true, the shim creates each relation file on first use, and only the directories must exist
   * (`createRelationDirectories`). Otherwise, all files must exist before Postgres starts
   * (`createSparseRelationFiles`).
   */
  readonly filesOnFirstUse?: boolean;
  /**
   * If true, the page map reserves space for blocks and files that Postgres creates while it runs. Only pages in the
   * page map can be evicted from a size-limited cache.
   */
  readonly grows?: boolean;
  /**
   * If true, the page map reserves less space for growth, which keeps compute starts fast. It then has room for fewer
   * new relation files, and no room for new blocks of system catalogs.
   */
  readonly isCompact?: boolean;
  readonly owner?: FileOwner | undefined;
}

export interface PageMapEntry extends RelationForkKey {
  /** The entry's position in the page map. */
  readonly number: number;
  readonly segment: number;
  readonly sourceRel: number;
  readonly sourceFork: number;
  readonly blocks: number;
  readonly statesOffset: number;
  /** The index, within the base, of the page that holds block 0 of this relation file. */
  readonly basePage: number;
  readonly gone: boolean;
}

export interface PageMapHeader {
  /** The LSN at which absent pages are fetched. */
  readonly startLsn: Lsn;
  readonly timelineId: string;
  /** The cache epoch in which the map was written, as 32 hex digits. */
  readonly bootId: string;
  readonly baseId: string | undefined;
  readonly filesOnFirstUse: boolean;
  /** The number of relation files that can still be added to the page map. */
  readonly furtherEntries: number;
  readonly namesOffset: number;
  /** The offset in the page map of the cache's limit and counters. */
  readonly useOffset: number;
  readonly entryCount: number;
  /** Undefined if the page map has no marks. */
  readonly marksOffset: number | undefined;
}

export interface PageMap extends PageMapHeader {
  readonly entries: readonly PageMapEntry[];
}

export type PageMapReuse =
  | { readonly kind: 'ready'; readonly map: PageMapHeader }
  | { readonly kind: 'unusable'; readonly reason: string };

/** Creates the page map of a compute whose cache is empty. Any existing page map and page checksums are replaced. */
export function createPageMap(path: string, options: PageMapOptions): void {
  const table = encodeTable(options);
  const temporary = `${path}.partial`;
  const file = openSync(temporary, 'w', 0o600);
  try {
    if (options.owner !== undefined) fchownSync(file, options.owner.uid, options.owner.gid);
    writeAt(file, table.bytes, 0);
    writeAt(file, table.marks, table.marksOffset);
    for (const { shared, statesOffset } of table.changed) markChanged(file, shared, statesOffset);
    ftruncateSync(file, table.length);
  } finally {
    closeSync(file);
  }
  createChecksumDirectory(path, options.owner);
  renameSync(temporary, path);
}

/**
 * Reads the page map's header and entries, including whether each entry's file still exists. With `rels`, reads only
 * the entries of those relations. Throws an Error that describes any corruption.
 */
export function readPageMap(path: string, rels?: ReadonlySet<number>): PageMap {
  const file = openSync(path, 'r');
  try {
    return readOpenPageMap(file, ({ rel }) => rels?.has(rel) !== false);
  } finally {
    closeSync(file);
  }
}

/** Returns the unlogged relations that the compute started with, as `database/relation`. */
export function unloggedRelationsOf(path: string): Set<string> {
  const file = openSync(path, 'r');
  try {
    return new Set(readOpenPageMap(file, ({ fork }) => fork === FORK_INIT).entries.map((at) => `${at.db}/${at.rel}`));
  } finally {
    closeSync(file);
  }
}

/** Returns the ID with which the shim has marked the pages that changed since the last start (page-checksums.ts). */
export function currentRunOf(path: string): number {
  const file = openSync(path, 'r');
  try {
    const useOffset = readLsn(readAt(file, USE_OFFSET, 8), 0);
    return ((readLsn(readAt(file, useOffset + KEPT_LSN_OFFSET, 8), 0) / 4) | 1) >>> 0;
  } finally {
    closeSync(file);
  }
}

/** Updates the marks of a cleanly stopped compute's page map. Must precede `pageMapCrc` and `reusePageMap`. */
export function sealPageMap(path: string): void {
  const file = openSync(path, 'r+');
  try {
    // The shim creates an entry's file before it changes any of the entry's states.
    const { marksOffset, entryCount, entries } = readOpenPageMap(
      file,
      (at) => at.isMarked || at.name !== NAME_AT_START,
    );
    if (marksOffset === undefined) return;
    const marks = Buffer.alloc(entryCount);
    for (const entry of entries) {
      scanStates(file, entry, (states) => {
        if (states.some((state) => state !== ABSENT)) marks[entry.number] = 1;
      });
    }
    writeAt(file, marks, marksOffset);
  } finally {
    closeSync(file);
  }
}

/**
 * Prepares the page map of a cleanly stopped compute for the next start with the same local files, by resetting
 * interrupted claims to absent. The map is unusable if it is corrupt, belongs to another timeline, is of another cache
 * epoch, or has too little space to grow. The caller must then discard the cache.
 *
 * `lsn` is where the next run starts. Storage has all logged pages at that LSN, so the shim can fetch corrupt ones
 * again.
 */
export function reusePageMap(
  path: string,
  expected: Pick<PageMapOptions, 'timelineId' | 'grows'> & { readonly lsn?: Lsn },
): PageMapReuse {
  let file: number;
  try {
    file = openSync(path, 'r+');
  } catch (error) {
    return { kind: 'unusable', reason: (error as Error).message };
  }
  try {
    const map = readOpenPageMap(file, ({ isMarked }) => isMarked);
    if (map.timelineId !== expected.timelineId)
      return { kind: 'unusable', reason: `it belongs to timeline ${map.timelineId}` };
    if (map.bootId !== cacheEpochHex())
      return { kind: 'unusable', reason: 'the machine has restarted since it was written' };
    if (expected.grows && map.furtherEntries < FURTHER_ENTRIES / 2)
      return { kind: 'unusable', reason: 'it has too little room to grow' };
    resetNames(file, map);
    const pages = resetClaims(file, map);
    writeUse(file, map.useOffset, pages, expected.lsn);
    return { kind: 'ready', map };
  } catch (error) {
    return { kind: 'unusable', reason: (error as Error).message };
  } finally {
    closeSync(file);
  }
}

/**
 * Returns the CRC-32 of a stopped compute's page map. Unlike the CRC in the header, it covers the page states and other
 * parts that change while the compute runs. Throws if the map is corrupt.
 */
export function pageMapCrc(path: string): number {
  const file = openSync(path, 'r');
  try {
    const { namesOffset, useOffset, marksOffset, entryCount, entries } = readOpenPageMap(file, (at) => at.isMarked);
    // The entries need not be checksummed here, because the header contains their CRC.
    let crc = crc32(readAt(file, 0, HEADER_BYTES));
    crc = crc32(readAt(file, namesOffset, entryCount * 4), crc);
    if (marksOffset !== undefined) crc = crc32(readAt(file, marksOffset, entryCount), crc);
    crc = crc32(readAt(file, useOffset, USE_BYTES), crc);
    for (const run of runsOfStates(entries)) scanStates(file, run, (states) => (crc = crc32(states, crc)));
    return crc;
  } finally {
    closeSync(file);
  }
}

/**
 * In a new page map, marks the ranges `[start, end)` of blocks as already present in the compute's files. These
 * pages are never evicted, and do not count towards the cache limit.
 */
export function markLocalPages(
  path: string,
  rels: ReadonlySet<number>,
  rangesOf: (file: RelationFile) => readonly (readonly [start: number, end: number])[],
): void {
  const file = openSync(path, 'r+');
  try {
    const { entries, marksOffset } = readOpenPageMap(file, ({ rel }) => rels.has(rel));
    for (const entry of entries) {
      if (marksOffset !== undefined) writeAt(file, Buffer.of(1), marksOffset + entry.number);
      const states = readAt(file, entry.statesOffset, entry.blocks);
      for (const [start, end] of rangesOf(entry)) states.subarray(start, end).fill(CUT);
      writeAt(file, states, entry.statesOffset);
    }
  } finally {
    closeSync(file);
  }
}

/** Tells which pages of a stopped compute's files are local, and which are absent. */
export class LocalPages {
  readonly #path: string;
  readonly #entries: ReadonlyMap<string, PageMapEntry>;
  readonly #states = new Map<PageMapEntry, Buffer>();

  /**
   * Opens the page map at `path`. If `rels` is given, only those relation file numbers are loaded, and no others may be
   * queried.
   */
  constructor(path: string, rels?: ReadonlySet<number>) {
    this.#path = path;
    this.#entries = new Map(readPageMap(path, rels).entries.map((entry) => [fileKey(entry), entry]));
  }

  get entries(): Iterable<PageMapEntry> {
    return this.#entries.values();
  }

  entryOf(file: RelationFile): PageMapEntry | undefined {
    return this.#entries.get(fileKey(file));
  }

  /**
   * Returns true if the block is not in the compute's local file. `block` is relative to the start of the segment file.
   */
  isAbsent(file: RelationFile, block: number): boolean {
    const entry = this.#entries.get(fileKey(file));
    if (entry === undefined || entry.gone || block >= entry.blocks) return false;
    let states = this.#states.get(entry);
    if (states === undefined) this.#states.set(entry, (states = this.#read(entry)));
    return !PRESENT_STATES.includes(states[block]!);
  }

  #read(entry: PageMapEntry): Buffer {
    const file = openSync(this.#path, 'r');
    try {
      return readAt(file, entry.statesOffset, entry.blocks);
    } finally {
      closeSync(file);
    }
  }
}

function fileKey({ spc, db, rel, fork, segment }: RelationFile): string {
  return `${spc}/${db}/${rel}/${fork}/${segment}`;
}

/**
 * Returns how many blocks of the page map's files are present locally, and how many blocks those files have in total.
 * Dropped files are not counted.
 */
export function countPresentPages(path: string): { readonly present: number; readonly total: number } {
  const file = openSync(path, 'r');
  try {
    let present = 0;
    let total = 0;
    for (const entry of readOpenPageMap(file, () => true).entries) {
      if (entry.gone) continue;
      total += entry.blocks;
      scanStates(file, entry, (states) => {
        for (const state of states) if (PRESENT_STATES.includes(state)) present++;
      });
    }
    return { present, total };
  } finally {
    closeSync(file);
  }
}

/** A compute's cache counters since its start, in pages. */
export interface CacheUse {
  readonly pages: number;
  readonly hits: number;
  readonly misses: number;
  readonly evictions: number;
  /** The number of `hits` that were read from the files of another compute. */
  readonly borrowed: number;
  /**
   * The number of writes to pages that the page map does not cover yet. `pages` does not count those pages until the
   * page map has grown.
   */
  readonly writtenBeyond: number;
}

/** Reads the cache counters. Returns undefined if the page map is missing. */
export function readCacheUse(path: string): CacheUse | undefined {
  let file: number;
  try {
    file = openSync(path, 'r');
  } catch {
    return undefined;
  }
  try {
    const offset = readLsn(readAt(file, USE_OFFSET, 8), 0);
    const bytes = readAt(file, offset, USE_BYTES);
    const misses = readLsn(bytes, 80);
    return {
      pages: readLsn(bytes, 64),
      hits: readLsn(bytes, 72) - misses,
      misses,
      evictions: readLsn(bytes, 8),
      borrowed: readLsn(bytes, BORROWED_OFFSET),
      writtenBeyond: readLsn(bytes, WRITTEN_BEYOND_OFFSET),
    };
  } finally {
    closeSync(file);
  }
}

/** The fields of a page map that control the lending and borrowing of pages (stamps.ts). */
export type Lending = Readonly<Record<keyof typeof LENDING_OFFSETS, number>> & Pick<PageMap, 'baseId'>;

export function readLending(path: string): Lending {
  const file = openSync(path, 'r');
  try {
    const header = readAt(file, 0, HEADER_BYTES);
    const use = readAt(file, readLsn(header, USE_OFFSET), USE_BYTES);
    const baseId = header.toString('hex', BASE_ID_OFFSET, BASE_ID_OFFSET + 16);
    return {
      stampsLsn: readLsn(use, LENDING_OFFSETS.stampsLsn),
      stampsCrc: use.readUInt32LE(LENDING_OFFSETS.stampsCrc),
      isBorrowing: use.readUInt32LE(LENDING_OFFSETS.isBorrowing),
      baseId: baseId === NO_BASE ? undefined : baseId,
    };
  } finally {
    closeSync(file);
  }
}

/** Sets one of the `Lending` fields. Running processes that have mapped the page map see the change at once. */
export function writeLending(path: string, field: keyof typeof LENDING_OFFSETS, value: number): void {
  const bytes = Buffer.alloc(8);
  writeU64(bytes, value, 0);
  const file = openSync(path, 'r+');
  try {
    const useOffset = readLsn(readAt(file, USE_OFFSET, 8), 0);
    writeAt(file, field === 'stampsLsn' ? bytes : bytes.subarray(0, 4), useOffset + LENDING_OFFSETS[field]);
  } finally {
    closeSync(file);
  }
}

/** Returns the disk space allocated to the relation files of a data directory. */
export function relationBytes(dataDir: string): number {
  const files = readdirSync(join(dataDir, 'base'), { recursive: true, encoding: 'utf8' });
  return files.reduce((sum, name) => sum + statSync(join(dataDir, 'base', name)).blocks * 512, 0);
}

/**
 * Creates a sparse file for each segment of the relation forks, and the directories for those files. Each file gets the
 * length that it has at the compute's start LSN. Use only for an empty cache, because existing files are truncated.
 */
export function createSparseRelationFiles(
  dataDir: string,
  pgVersion: PgVersion,
  relations: Forks<RelationFork>,
  owner?: FileOwner,
): void {
  const directories = new Set<string>();
  relations.forEach((relation) => {
    const segmentCount = Math.max(1, Math.ceil(relation.blocks / BLOCKS_PER_SEGMENT));
    for (let segment = 0; segment < segmentCount; segment++) {
      const path = join(dataDir, relationSegmentPath({ ...relation, segment }, pgVersion));
      const directory = dirname(path);
      if (!directories.has(directory)) {
        makeDirectory(directory, owner);
        directories.add(directory);
      }
      const blocks = Math.min(relation.blocks - segment * BLOCKS_PER_SEGMENT, BLOCKS_PER_SEGMENT);
      const file = openSync(path, 'w', 0o600);
      try {
        if (owner !== undefined) fchownSync(file, owner.uid, owner.gid);
        if (blocks > 0) ftruncateSync(file, blocks * BLOCK_SIZE);
      } finally {
        closeSync(file);
      }
    }
  });
}

/** Creates the directories for the forks' files, which is all that a page map with `filesOnFirstUse` needs. */
export function createRelationDirectories(
  dataDir: string,
  pgVersion: PgVersion,
  relations: Forks<RelationFork>,
  owner?: FileOwner,
): void {
  const directories = new Set<string>();
  let [lastSpc, lastDb] = [-1, -1];
  relations.forEach(({ spc, db }) => {
    if (spc !== lastSpc || db !== lastDb) directories.add(databasePath(spc, db, pgVersion));
    lastSpc = spc;
    lastDb = db;
  });
  for (const directory of directories) makeDirectory(join(dataDir, directory), owner);
}

function makeDirectory(directory: string, owner: FileOwner | undefined): void {
  if (mkdirSync(directory, { recursive: true, mode: 0o700 }) === undefined || owner === undefined) return;
  const file = openSync(directory, 'r');
  try {
    fchownSync(file, owner.uid, owner.gid);
  } finally {
    closeSync(file);
  }
}

// --- writing the page map ---

/**
 * Narrows `shared`, a fork's blocks in the base, to the segment file that starts at block `first`. Block numbers in the
 * result are relative to that segment.
 */
function sharedFrom(shared: SharedBlocks | undefined, first: number): SharedBlocks | undefined {
  if (shared === undefined || shared.blocks <= first) return undefined;
  if (shared.blocks <= BLOCKS_PER_SEGMENT && shared.changed.length === 0) return shared;
  const blocks = Math.min(shared.blocks - first, BLOCKS_PER_SEGMENT);
  const changed = shared.changed
    .filter(([start, end]) => start < first + blocks && end > first)
    .map(([start, end]) => [Math.max(start - first, 0), Math.min(end - first, blocks)] as const);
  return { firstPage: shared.firstPage + first, blocks, changed };
}

function markChanged(file: number, shared: SharedBlocks, statesOffset: number): void {
  const first = shared.changed[0]![0];
  const states = Buffer.alloc(shared.changed.at(-1)![1] - first);
  for (const [start, end] of shared.changed) states.fill(UNSHARED, start - first, end - first);
  writeAt(file, states, statesOffset + first);
}

function writeAt(file: number, bytes: Buffer, offset: number): void {
  for (let done = 0; done < bytes.length;) done += writeSync(file, bytes, done, bytes.length - done, offset + done);
}

interface EncodedTable {
  /** The page map's header, entries and index. */
  readonly bytes: Buffer;
  /** The length of the page map's file. */
  readonly length: number;
  /** Empty if the page map has no marks. */
  readonly marks: Buffer;
  readonly marksOffset: number;
  /** The entries with blocks that differ from the base. */
  readonly changed: readonly { readonly shared: SharedBlocks; readonly statesOffset: number }[];
}

/** Keeps no object per entry, because a start waits for this and can have hundreds of thousands of entries. */
function encodeTable(options: PageMapOptions): EncodedTable {
  const segmentsMin = options.filesOnFirstUse ? 1 : 0;
  const segmentsFor = (blocks: number): number => Math.max(segmentsMin, Math.ceil(blocks / BLOCKS_PER_SEGMENT));
  let entryCount = 0;
  options.relations.forEach(({ blocks }) => (entryCount += segmentsFor(blocks)));
  const furtherEntries = options.grows ? (options.isCompact ? COMPACT_FURTHER_ENTRIES : FURTHER_ENTRIES) : 0;
  const entryRoom = entryCount + furtherEntries;
  const slotCount = slotsFor(entryRoom);
  const indexOffset = HEADER_BYTES + entryRoom * ENTRY_BYTES;
  const tableEnd = indexOffset + slotCount * 4;
  const namesOffset = align64(tableEnd);
  const useOffset = align64(namesOffset + entryRoom * 4);
  const marksOffset = useOffset + USE_BYTES;
  const marks = Buffer.alloc(options.filesOnFirstUse && entryCount >= MARKS_ENTRIES_MIN ? entryRoom : 0);
  const statesOffset = align64(marksOffset + marks.length);
  const bytes = Buffer.alloc(tableEnd);
  const words = new Uint32Array(bytes.buffer, bytes.byteOffset, tableEnd / 4);

  let nextStates = statesOffset;
  let number = 0;
  const changed: { shared: SharedBlocks; statesOffset: number }[] = [];
  options.relations.forEach((relation) => {
    const { spc, db, rel, fork, source } = relation;
    const isLogged = spc === DEFAULT_TABLESPACE && fork === FORK_MAIN && (source?.fork ?? fork) === FORK_MAIN;
    const isFixed = options.isCompact === true && rel < FIRST_USER_RELATION && rel !== LARGE_OBJECT_RELATION;
    for (let segment = 0; segment < segmentsFor(relation.blocks); segment++, number++) {
      const blocks = Math.min(relation.blocks - segment * BLOCKS_PER_SEGMENT, BLOCKS_PER_SEGMENT);
      const shared = sharedFrom(relation.shared, segment * BLOCKS_PER_SEGMENT);
      const at = (HEADER_BYTES + number * ENTRY_BYTES) / 4;
      words[at] = spc;
      words[at + 1] = db;
      words[at + 2] = rel;
      words[at + 3] = fork;
      words[at + 4] = segment;
      words[at + 5] = source?.rel ?? rel;
      words[at + 6] = source?.fork ?? fork;
      words[at + 7] = blocks;
      words[at + 8] = nextStates >>> 0;
      words[at + 9] = Math.floor(nextStates / 2 ** 32);
      words[at + 10] = shared?.firstPage ?? 0;
      words[at + 11] = shared?.blocks ?? 0;
      if (shared !== undefined && shared.changed.length > 0) {
        changed.push({ shared, statesOffset: nextStates });
        if (marks.length > 0) marks[number] = 1;
      }
      nextStates = align64(nextStates + (options.grows && isLogged && !isFixed ? BLOCKS_PER_SEGMENT : blocks));
      let slot = hashKey(words, at) & (slotCount - 1);
      while (words[indexOffset / 4 + slot] !== 0) slot = (slot + 1) & (slotCount - 1);
      words[indexOffset / 4 + slot] = number + 1;
    }
  });

  const length = nextStates + furtherEntries * BLOCKS_PER_SEGMENT;
  bytes.write(MAGIC, 0, 'latin1');
  bytes.writeUInt32LE(VERSION, 8);
  writeLsn(bytes, options.startLsn, 16);
  writeU64(bytes, length, 24);
  bytes.writeUInt32LE(entryCount, 32);
  bytes.writeUInt32LE(slotCount, 36);
  bytes.writeUInt32LE(BLOCKS_PER_SEGMENT, 40);
  bytes.writeUInt32LE(BLOCK_SIZE, 44);
  writeU64(bytes, namesOffset, 48);
  writeU64(bytes, statesOffset, 56);
  bytes.write(cacheEpochHex(), 64, 'hex');
  bytes.write(options.timelineId, 80, 'hex');
  bytes.write(options.baseId ?? NO_BASE, BASE_ID_OFFSET, 'hex');
  const growth = options.grows ? FLAG_GROWS | (options.isCompact ? FLAG_FIXED_CATALOGS : 0) : 0;
  const flags = (options.filesOnFirstUse ? FLAG_FILES_ON_FIRST_USE : 0) | growth;
  bytes.writeUInt32LE(flags, FLAGS_OFFSET);
  if (options.grows) bytes.writeUInt32LE(entryRoom, ENTRY_ROOM_OFFSET);
  writeU64(bytes, useOffset, USE_OFFSET);
  bytes.writeUInt32LE(crc32(bytes), CRC_OFFSET); // The CRC field is still zero at this point, as the format requires.
  return { bytes, length, marks, marksOffset, changed };
}

/**
 * Resets the cache counters in the page map file. Preserves the LSNs and the CRC stored next to them, and the count of
 * written pages that have not been added to the page map yet.
 */
function writeUse(file: number, offset: number, pages: number, keptLsn: Lsn | undefined): void {
  const bytes = Buffer.alloc(USE_BYTES);
  for (const kept of [FETCH_LSN_OFFSET, KEPT_LSN_OFFSET, LENDING_OFFSETS.stampsLsn, WRITTEN_BEYOND_OFFSET])
    readAt(file, offset + kept, 8).copy(bytes, kept);
  readAt(file, offset + LENDING_OFFSETS.stampsCrc, 4).copy(bytes, LENDING_OFFSETS.stampsCrc);
  if (keptLsn !== undefined) writeLsn(bytes, keptLsn, KEPT_LSN_OFFSET);
  writeU64(bytes, pages, 64);
  writeSync(file, bytes, 0, bytes.length, offset);
}

function slotsFor(entryCount: number): number {
  let slots = MIN_SLOTS;
  while (slots < entryCount * 2) slots *= 2;
  return slots;
}

/**
 * Hashes the key of the entry that begins at word `at`, for the page map's index. Must give the same result as
 * `hash_key` in shim/pages/map.c.
 */
function hashKey(words: Uint32Array, at: number): number {
  let hash = 0;
  for (let field = 0; field < KEY_WORDS; field++) {
    hash = Math.imul(hash ^ words[at + field]!, 0x9e3779b1);
    hash ^= hash >>> 15;
  }
  return hash >>> 0;
}

function align64(offset: number): number {
  return Math.ceil(offset / 64) * 64;
}

function writeU64(bytes: Buffer, value: number, offset: number): void {
  writeLsn(bytes, value, offset);
}

export function cacheEpochHex(): string {
  return cacheEpoch().replaceAll('-', '');
}

// --- reading the page map ---

/** What decides whether an entry is read. In a page map without marks, every entry counts as marked. */
interface EntrySummary {
  readonly rel: number;
  readonly fork: number;
  readonly name: number;
  readonly isMarked: boolean;
}

function readOpenPageMap(file: number, isWanted: (entry: EntrySummary) => boolean): PageMap {
  const header = readAt(file, 0, HEADER_BYTES);
  if (header.toString('latin1', 0, 8) !== MAGIC) throw new Error('it is not a page map');
  const version = header.readUInt32LE(8);
  if (version !== VERSION) throw new Error(`it has page map version ${version}, expected ${VERSION}`);
  const length = readLsn(header, 24);
  const size = fstatSync(file).size;
  if (length !== size) throw new Error(`it has ${size} bytes, but its header specifies ${length}`);
  const entryCount = header.readUInt32LE(32);
  const slotCount = header.readUInt32LE(36);
  const namesOffset = readLsn(header, 48);
  const useOffset = readLsn(header, USE_OFFSET);
  const entryRoom = Math.max(entryCount, header.readUInt32LE(ENTRY_ROOM_OFFSET));
  const tableEnd = HEADER_BYTES + entryRoom * ENTRY_BYTES + slotCount * 4;
  if (tableEnd > namesOffset || namesOffset + entryCount * 4 > length || useOffset + USE_BYTES > length)
    throw new Error('its parts overlap');
  const table = readAt(file, 0, tableEnd);
  const stored = table.readUInt32LE(CRC_OFFSET);
  table.writeUInt32LE(0, CRC_OFFSET);
  const computed = crc32(table);
  if (stored !== computed)
    throw new Error(`its stored checksum is ${stored}, but the computed checksum is ${computed}`);

  const names = wordsOf(readAt(file, namesOffset, entryCount * 4));
  const marksOffset = readLsn(header, 56) > useOffset + USE_BYTES ? useOffset + USE_BYTES : undefined;
  const marks = marksOffset === undefined ? undefined : readAt(file, marksOffset, entryCount);
  const words = wordsOf(table);
  let at = HEADER_BYTES;
  const field = (index: number): number => words[at / 4 + index]!;
  const entries: PageMapEntry[] = [];
  for (let number = 0; number < entryCount; number++, at += ENTRY_BYTES) {
    if (!isWanted({ rel: field(2), fork: field(3), name: names[number]!, isMarked: marks?.[number] !== 0 })) continue;
    const statesOffset = readLsn(table, at + 32);
    const blocks = field(7);
    if (statesOffset + blocks > length) throw new Error(`its entry ${number} is out of bounds`);
    entries.push({
      number,
      spc: field(0),
      db: field(1),
      rel: field(2),
      fork: field(3),
      segment: field(4),
      sourceRel: field(5),
      sourceFork: field(6),
      blocks,
      statesOffset,
      basePage: field(10),
      gone: names[number] === NAME_GONE,
    });
  }
  const timelineId = table.toString('hex', 80, 96);
  const baseId = table.toString('hex', BASE_ID_OFFSET, BASE_ID_OFFSET + 16);
  return {
    startLsn: readLsn(readAt(file, useOffset + FETCH_LSN_OFFSET, 8), 0) || readLsn(table, 16),
    timelineId,
    bootId: table.toString('hex', 64, 80),
    baseId: baseId === NO_BASE ? undefined : baseId,
    filesOnFirstUse: (table.readUInt32LE(FLAGS_OFFSET) & FLAG_FILES_ON_FIRST_USE) !== 0,
    furtherEntries: entryRoom - entryCount,
    namesOffset,
    useOffset,
    entryCount,
    marksOffset,
    entries,
  };
}

/** Views a result of `readAt`, which is aligned, as 32-bit words. */
function wordsOf(bytes: Buffer): Uint32Array {
  return new Uint32Array(bytes.buffer, bytes.byteOffset, bytes.length / 4);
}

/**
 * Cleans up after a shutdown that interrupted the creation of relation files. Each file that the page map marks as
 * "being created" is marked as not yet created, so that the shim creates it again on first use.
 */
function resetNames(file: number, map: PageMapHeader): void {
  const bytes = readAt(file, map.namesOffset, map.entryCount * 4);
  const names = wordsOf(bytes);
  let changed = false;
  for (let number = 0; number < names.length; number++) {
    if (names[number]! > NAME_BEING_MADE) throw new Error(`it has a name in state ${names[number]}`);
    if (names[number] !== NAME_BEING_MADE) continue;
    names[number] = NAME_AT_START;
    changed = true;
  }
  if (changed) writeAt(file, bytes, map.namesOffset);
}

/**
 * Resets pages that a stopped process was fetching, writing or evicting to absent, and returns the number of cached
 * pages. Throws on an unknown page state.
 */
function resetClaims(file: number, map: PageMap): number {
  const counts = new Float64Array(256);
  const reset = (states: Buffer, offset: number): void => {
    let changed = false;
    for (const claimed of CLAIMED_STATES) {
      for (let at = states.indexOf(claimed); at >= 0; at = states.indexOf(claimed, at)) {
        // If the compute has a base, forbid reading this page from the base. The compute may have modified the page
        // before evicting it, which would make the base's copy outdated.
        states[at] = map.baseId === undefined ? ABSENT : UNSHARED;
        changed = true;
      }
    }
    for (let at = 0; at < states.length; at++) counts[states[at]!]!++;
    if (changed) writeSync(file, states, 0, states.length, offset);
  };
  for (const run of runsOfStates(map.entries)) scanStates(file, run, reset);
  const known = [ABSENT, UNSHARED, ...PRESENT_STATES];
  const unknown = counts.findIndex((count, state) => count > 0 && !known.includes(state));
  if (unknown >= 0) throw new Error(`it has a page in state ${unknown}`);
  return PRESENT_STATES.reduce((sum, state) => sum + (state === CUT ? 0 : counts[state]!), 0);
}

type States = Pick<PageMapEntry, 'statesOffset' | 'blocks'>;

/**
 * Merges the byte ranges that hold the page states of adjacent page map entries, including the padding between them, so
 * that they can be read in one call.
 */
function runsOfStates(entries: readonly States[]): States[] {
  const runs: { statesOffset: number; blocks: number }[] = [];
  for (const { statesOffset, blocks } of entries) {
    const last = runs.at(-1);
    if (last !== undefined && statesOffset === align64(last.statesOffset + last.blocks))
      last.blocks = statesOffset + blocks - last.statesOffset;
    else runs.push({ statesOffset, blocks });
  }
  return runs;
}

function scanStates(file: number, entry: States, visit: (states: Buffer, fileOffset: number) => void): void {
  for (let done = 0; done < entry.blocks; done += SCAN_CHUNK_BYTES) {
    const offset = entry.statesOffset + done;
    visit(readAt(file, offset, Math.min(SCAN_CHUNK_BYTES, entry.blocks - done)), offset);
  }
}

function readAt(file: number, offset: number, length: number): Buffer {
  const bytes = Buffer.allocUnsafe(length);
  for (let done = 0; done < length;) {
    const count = readSync(file, bytes, done, length - done, offset + done);
    if (count === 0) throw new Error(`it ends at byte ${offset + done}`);
    done += count;
  }
  return bytes;
}
