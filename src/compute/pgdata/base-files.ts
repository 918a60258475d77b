/**
 * The files of one base. The shim reads and fills a base (shim/pages/base.c). Integers are little-endian. A base is
 * used only in its cache epoch (cache-epoch.ts). A copy of a base is never used, because it may have been made while
 * the base was being filled.
 *
 *   base.json  version (2), projectId, point (api/bases.ts), forksCrc, bootId, pagesInode (the inode of `pages`),
 *              and crc, the CRC-32 of the JSON of these fields. It is written last. Its modification time is the
 *              time of the base's last use.
 *   forks      20 bytes per relation fork, in ascending order: tablespace, database, relation, fork and blocks,
 *              u32 each. The forks follow each other in `pages` in this order.
 *   pages      A sparse file of 8192-byte pages, each as the pageserver returns it at the base's LSN.
 *   states     Mapped by all computes that use the base:
 *
 *     offset  size  field
 *          0     8  magic "STRPBASE"
 *          8     4  version, 2
 *         12     4  number of pages, n
 *         16     8  LSN
 *         24    16  id, which is the name of the directory. Page maps refer to the base by this id.
 *         40     4  maximum number of filled pages; 0: no limit
 *         44     4  1: the base is closed, and gets no more pages
 *         48     8  incremented by each eviction
 *         56     4  CRC-32 of bytes [0, 40)
 *         64     4  number of filled pages
 *         68     4  the page at which eviction continues; all other bytes of the header are zero
 *        128     n  one byte per page: 0 empty, 1 filled and not read since eviction last passed it, 2 filled
 *          ·    4n  at the next multiple of 4, per filled page: its checksum (shim/pages/page-checksum.c), XOR the
 *                   sum of the header's CRC and the page's number. An empty page has 0 until its first read
 *                   (shim/pages/pass-through.c).
 *
 * The forks have the sizes that the base's first compute saw, which may differ from their sizes at the base's LSN. That
 * is safe, because a block that was added after that LSN counts as changed.
 */
import { closeSync, fchownSync, fstatSync, ftruncateSync, mkdirSync, openSync, readFileSync, statSync } from 'node:fs';
import { readSync, writeFileSync, writeSync } from 'node:fs';
import { basename, join } from 'node:path';
import { crc32 } from 'node:zlib';
import { type BasePoint, CHANGED_RANGE_WORDS } from '../../api/bases.ts';
import { writeLsn } from '../../postgres/lsn.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import type { Forks, RelationForkKey } from '../../postgres/relation.ts';
import { cacheEpochHex, type FileOwner, type RelationFork } from './page-map.ts';

export interface BaseDescription {
  readonly projectId: string;
  readonly point: BasePoint;
  readonly forksCrc: number;
}

interface Place {
  readonly bootId: string;
  readonly pagesInode: number;
}

export const DESCRIPTION_FILE = 'base.json';
export const BASE_HEADER_BYTES = 128;
const VERSION = 2;
const LIMIT_OFFSET = 40;
const CLOSED_OFFSET = 44;
const CRC_OFFSET = 56;
const FORK_WORDS = 5;
/** Limits a base to 8 TB, because ext4 does not support files of 16 TB. */
const PAGES_MAX = 2 ** 30;
const STAT_BLOCK_BYTES = 512;

/**
 * Creates the files of a base. `relations` must be in ascending order. The directory must not exist yet, and its name
 * must be 32 hex digits.
 */
export function createBaseFiles(
  directory: string,
  { projectId, point }: Omit<BaseDescription, 'forksCrc'>,
  relations: Forks<RelationFork>,
  owner?: FileOwner,
): BaseDescription {
  let forkCount = 0;
  relations.forEach(() => forkCount++);
  const words = new Uint32Array(forkCount * FORK_WORDS);
  let at = 0;
  let pageCount = 0;
  relations.forEach(({ spc, db, rel, fork, blocks, source }) => {
    if (source !== undefined || blocks === 0 || pageCount + blocks > PAGES_MAX) return;
    words[at++] = spc;
    words[at++] = db;
    words[at++] = rel;
    words[at++] = fork;
    words[at++] = blocks;
    pageCount += blocks;
  });
  const forks = words.subarray(0, at);
  const header = Buffer.alloc(BASE_HEADER_BYTES);
  header.write('STRPBASE', 0, 'latin1');
  header.writeUInt32LE(VERSION, 8);
  header.writeUInt32LE(pageCount, 12);
  writeLsn(header, point.lsn, 16);
  header.write(basename(directory), 24, 'hex');
  header.writeUInt32LE(headerCrc(header), CRC_OFFSET);
  mkdirSync(directory, { recursive: true, mode: 0o711 });
  writeFileSync(join(directory, 'forks'), forks, { mode: 0o600 });
  createSparseFile(join(directory, 'states'), header, statesBytes(pageCount), owner);
  createSparseFile(join(directory, 'pages'), Buffer.alloc(0), pageCount * BLOCK_SIZE, owner);
  const description = { projectId, point, forksCrc: crc32(forks) };
  const fields = { version: VERSION, ...description, ...placeOf(directory) };
  const text = JSON.stringify({ ...fields, crc: crc32(JSON.stringify(fields)) });
  writeFileSync(join(directory, DESCRIPTION_FILE), `${text}\n`, { mode: 0o600 });
  return description;
}

/**
 * Reads a base's base.json. Returns undefined if the base is incomplete or corrupt, was copied from elsewhere, has
 * another format version, or is from another cache epoch.
 */
export function readBaseDescription(directory: string): BaseDescription | undefined {
  try {
    const text = readFileSync(join(directory, DESCRIPTION_FILE), 'utf8');
    const { crc, ...found } = JSON.parse(text) as BaseDescription & Place & { version: number; crc: number };
    if (crc !== crc32(JSON.stringify(found))) return undefined;
    const { bootId, pagesInode } = placeOf(directory);
    return found.version === VERSION && found.bootId === bootId && found.pagesInode === pagesInode ? found : undefined;
  } catch {
    return undefined;
  }
}

/**
 * Annotates each relation fork with the position of its pages in the base, and with the blocks that have changed since
 * the base's LSN. `relations` and `changed` are in ascending order. Throws if the base's list of forks is corrupt.
 */
export function shareForks(
  directory: string,
  { forksCrc }: BaseDescription,
  relations: Forks<RelationFork>,
  changed: Uint32Array,
): Forks<RelationFork> {
  const bytes = readFileSync(join(directory, 'forks'));
  if (crc32(bytes) !== forksCrc) throw new Error(`the list of forks in ${directory} has a wrong checksum`);
  const forks = new Uint32Array(new Uint8Array(bytes).buffer);
  return {
    forEach(visit) {
      const share = sharerOf(forks, changed);
      relations.forEach((relation) => visit(share(relation)));
    },
  };
}

/** Returns the function that annotates one fork for `shareForks`. It must get the forks in ascending order. */
function sharerOf(forks: Uint32Array, changed: Uint32Array): (relation: RelationFork) => RelationFork {
  let at = 0;
  let firstPage = 0;
  let changedAt = 0;
  return (relation) => {
    // Never read an unlogged relation's data from the base, because its changes are not in the WAL.
    if (relation.source !== undefined) return relation;
    for (; at < forks.length && compare(forks, at, relation) < 0; at += FORK_WORDS) firstPage += forks[at + 4]!;
    if (at === forks.length || compare(forks, at, relation) > 0) return relation;
    const ranges: [number, number][] = [];
    for (; changedAt < changed.length; changedAt += CHANGED_RANGE_WORDS) {
      const order = compare(changed, changedAt, relation);
      if (order > 0) break;
      if (order === 0) ranges.push([changed[changedAt + 4]!, changed[changedAt + 5]!]);
    }
    const { spc, db, rel, fork, blocks } = relation;
    return {
      spc,
      db,
      rel,
      fork,
      blocks,
      shared: { firstPage, blocks: Math.min(blocks, forks[at + 4]!), changed: ranges },
    };
  };
}

/**
 * Returns false if the base is closed, if its header is corrupt, or if one of its files has been deleted or truncated.
 */
export function isBaseOpen(directory: string): boolean {
  try {
    return withStates(directory, (file) => {
      const header = Buffer.alloc(BASE_HEADER_BYTES);
      readSync(file, header, 0, header.length, 0);
      const pageCount = header.readUInt32LE(12);
      return (
        header.readUInt32LE(CLOSED_OFFSET) === 0 &&
        header.readUInt32LE(CRC_OFFSET) === headerCrc(header) &&
        header.toString('hex', 24, 40) === basename(directory) &&
        fstatSync(file).size === statesBytes(pageCount) &&
        statSync(join(directory, 'pages')).size === pageCount * BLOCK_SIZE
      );
    });
  } catch {
    return false;
  }
}

/**
 * Closes the base to new pages. Running computes still read the pages that it has, and fetch all others into their own
 * files.
 */
export function closeBase(directory: string): void {
  writeWord(directory, CLOSED_OFFSET, 1);
}

export function limitBase(directory: string, pages: number | undefined): void {
  writeWord(directory, LIMIT_OFFSET, Math.min(pages ?? 0, PAGES_MAX));
}

export function allocatedBaseBytes(directory: string): number {
  const blocksOf = (name: string): number => statSync(join(directory, name), { throwIfNoEntry: false })?.blocks ?? 0;
  return (blocksOf('pages') + blocksOf('states')) * STAT_BLOCK_BYTES;
}

function headerCrc(header: Buffer): number {
  return crc32(header.subarray(0, LIMIT_OFFSET));
}

function statesBytes(pageCount: number): number {
  return BASE_HEADER_BYTES + Math.ceil(pageCount / 4) * 4 + pageCount * 4;
}

function placeOf(directory: string): Place {
  return { bootId: cacheEpochHex(), pagesInode: statSync(join(directory, 'pages')).ino };
}

function compare(words: Uint32Array, at: number, { spc, db, rel, fork }: RelationForkKey): number {
  return words[at]! - spc || words[at + 1]! - db || words[at + 2]! - rel || words[at + 3]! - fork;
}

/** Creates a file of `length` bytes that begins with `start`. Throws if the file exists. */
export function createSparseFile(path: string, start: Buffer, length: number, owner: FileOwner | undefined): void {
  const file = openSync(path, 'wx', 0o600);
  try {
    if (owner !== undefined) fchownSync(file, owner.uid, owner.gid);
    writeFileSync(file, start);
    ftruncateSync(file, length);
  } finally {
    closeSync(file);
  }
}

/**
 * Writes a 32-bit field in the header of the base's `states` file. Does nothing if the base's files have been deleted.
 */
function writeWord(directory: string, offset: number, value: number): void {
  try {
    withStates(directory, (file) => writeSync(file, Uint32Array.of(value), 0, 4, offset));
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ENOENT') throw error;
  }
}

function withStates<T>(directory: string, use: (file: number) => T): T {
  const file = openSync(join(directory, 'states'), 'r+');
  try {
    return use(file);
  } finally {
    closeSync(file);
  }
}
