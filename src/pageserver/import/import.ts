/**
 * Imports a cleanly stopped vanilla Postgres data directory as the first state of a timeline. Every key is stored as an
 * image at the LSN where the shutdown checkpoint ends.
 *
 * Keys are emitted in order, so they can be streamed into an image layer. Memory use is bounded by the file list plus
 * one read buffer. The import yields to the event loop every few pages, so that the pageserver keeps serving other
 * requests.
 *
 * If the cluster has data checksums, each page is verified and its checksum is then cleared, to match pages produced by
 * redo. See import-check.ts for the other requirements on the directory.
 */

import { closeSync, existsSync, openSync, readFileSync, readSync, readdirSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { setImmediate as turn } from 'node:timers/promises';

import type { SavedFork } from '../../api/files/saved-unlogged.ts';
import { encodeControlFile } from '../../postgres/control-file.ts';
import type { ControlFile } from '../../postgres/control-file.ts';
import { writeLsn } from '../../postgres/lsn.ts';
import { setPageChecksum } from '../../postgres/page.ts';
import { verifyPageChecksum } from '../../postgres/page-checksum.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import {
  BLOCKS_PER_SEGMENT,
  DEFAULT_TABLESPACE,
  FORK_INIT,
  GLOBAL_TABLESPACE,
  databasePath,
  parseRelationPath,
  relationSegmentPath,
} from '../../postgres/relation.ts';
import { decodeOriginsFile, ORIGINS_FILE_PATH } from '../../postgres/replication-origin.ts';
import { assertStillStopped, ImportError, inspectDataDirectory } from './import-check.ts';
import type { StoppedCluster } from './import-check.ts';
import { encodeCheckpointState, fullXid } from '../ingest/checkpoint-state.ts';
import { SLRUS, parseSlruFileName, slruSegmentPath } from '../ingest/slru.ts';
import { type ClockState, encodeChunk, walIndexBucket, walIndexChunkKey } from '../timeline/wal-index.ts';
import {
  CHECKPOINT_STATE_KEY,
  CONTROL_FILE_KEY,
  compareKeys,
  databaseKey,
  originKey,
  relationBlockKey,
  relationSizeKey,
  slruPageKey,
  slruSizeKey,
  twoPhaseKey,
} from '../key.ts';
import type { Key, RelationFork } from '../key.ts';

/** Receives keys in ascending order. `put` must copy the image, because its memory is reused. */
export interface ImportSink {
  put(key: Key, image: Uint8Array): void;
  /** Awaited periodically during an import, so that the receiver of the imported keys can flush them. */
  drain(): Promise<void>;
}

export interface ImportOptions {
  /**
   * Reports the import's progress every few pages. `doneBytes` is the number of bytes read from relation files so far.
   */
  readonly onProgress?: (doneBytes: number) => void;
  readonly signal?: AbortSignal;
  /** Called in key order for each relation file. If it resolves to true, the file's pages are in the sink already. */
  readonly putFile?: (path: string) => Promise<boolean>;
  /**
   * Set only when importing the result of a major upgrade (upgrade.ts). Describes the timeline from before the upgrade,
   * which becomes the new timeline's ancestor.
   */
  readonly ancestor?: {
    readonly clock: ClockState;
    /** Returns true if, in a major upgrade, this relation file's pages are inherited from the ancestor timeline. */
    readonly hasFile: (path: string) => boolean;
    /** Returns true if this fork of an unlogged relation keeps its data. `path` is its first file. */
    readonly keepsUnlogged: (fork: SavedFork, path: string) => boolean;
  };
}

type ImportedCluster = Pick<StoppedCluster, 'lsn' | 'recordStartLsn' | 'pgVersion' | 'controlFile'>;

const READ_BYTES = 1024 * 1024;
const PAGES_BETWEEN_DRAINS = 64;
const UNIX_TO_POSTGRES_EPOCH_SECONDS = 946_684_800;

/**
 * Imports a stopped Postgres cluster: converts its data directory to storage keys and values, and passes them to
 * `sink`. Throws ImportError if the directory cannot be imported.
 */
export async function importDataDirectory(
  dataDir: string,
  sink: ImportSink,
  options: ImportOptions = {},
): Promise<StoppedCluster> {
  const cluster = inspectDataDirectory(dataDir);
  await importFiles(dataDir, cluster, sink, options);
  assertStillStopped(dataDir, cluster);
  return cluster;
}

/** Like `importDataDirectory`, for a directory that the caller has checked. */
export async function importFiles(
  dataDir: string,
  cluster: ImportedCluster,
  sink: ImportSink,
  options: ImportOptions,
): Promise<void> {
  const { controlFile } = cluster;
  sink.put(CHECKPOINT_STATE_KEY, initialState(controlFile, cluster));
  sink.put(CONTROL_FILE_KEY, encodeControlFile({ ...controlFile, dataChecksumVersion: 0 }));
  const databases = listDatabases(dataDir);
  for (const { spc, db } of databases) {
    const map = join(dataDir, databasePath(spc, db, cluster.pgVersion), 'pg_filenode.map');
    sink.put(databaseKey(spc, db), readFileSync(map));
  }
  await putRelations(dataDir, databases, cluster, sink, options);
  putSlrus(dataDir, cluster, sink);
  putTwoPhase(dataDir, controlFile.checkPointCopy.nextXid, sink);
  sink.put(walIndexChunkKey(walIndexBucket(cluster.recordStartLsn)), firstChunk(cluster, options.ancestor?.clock));
  putOrigins(dataDir, sink);
}

/**
 * Builds the first chunk of the WAL index, which maps commit times to LSNs. For an import, it records the checkpoint's
 * time as the earliest time that can be looked up. For a major upgrade, it records a commit at the current time, so
 * that lookups of earlier times resolve to the ancestor timeline.
 */
function firstChunk({ controlFile, recordStartLsn, lsn }: ImportedCluster, clock: ClockState | undefined): Buffer {
  const record = { starts: [recordStartLsn], ends: [lsn] };
  if (clock === undefined) {
    const timeBefore = (controlFile.checkPointCopy.time - UNIX_TO_POSTGRES_EPOCH_SECONDS) * 1e6;
    return encodeChunk({ ...record, timeBefore, setBackLsn: 0, commits: [] });
  }
  const commits = [{ record: 0, timeUs: (Date.now() - UNIX_TO_POSTGRES_EPOCH_SECONDS * 1000) * 1000 }];
  return encodeChunk({ ...record, timeBefore: clock.latestUs, setBackLsn: clock.setBackLsn, commits });
}

function initialState(controlFile: ControlFile, cluster: ImportedCluster): Buffer {
  return encodeCheckpointState({
    checkPoint: controlFile.checkPointCopy,
    parameters: controlFile,
    checkpointLsn: cluster.recordStartLsn,
    shutdownLsn: cluster.lsn,
    unseenXid: 0,
  });
}

function listDatabases(dataDir: string): { spc: number; db: number }[] {
  const databases = readdirSync(join(dataDir, 'base'))
    .filter((name) => /^\d+$/.test(name))
    .map((name) => ({ spc: DEFAULT_TABLESPACE, db: Number(name) }))
    .sort((a, b) => a.db - b.db);
  return [...databases, { spc: GLOBAL_TABLESPACE, db: 0 }];
}

interface ForkFiles extends RelationFork {
  blocks: number;
  /** The number of blocks in each of the fork's files, by segment number. */
  readonly segments: Map<number, number>;
}

async function putRelations(
  dataDir: string,
  databases: readonly { spc: number; db: number }[],
  cluster: ImportedCluster,
  sink: ImportSink,
  { onProgress, signal, putFile, ancestor }: ImportOptions,
): Promise<void> {
  const { pgVersion, controlFile } = cluster;
  const hasChecksums = controlFile.dataChecksumVersion !== 0;
  const forks: ForkFiles[] = [];
  const keepsUnlogged = (fork: ForkFiles): boolean =>
    ancestor?.keepsUnlogged(fork, relationSegmentPath({ ...fork, segment: 0 }, pgVersion)) === true;
  for (const { spc, db } of databases)
    forks.push(...listForks(dataDir, databasePath(spc, db, pgVersion), keepsUnlogged));
  for (const { spc, db, rel, fork, blocks } of forks) {
    sink.put(relationSizeKey(spc, db, rel, fork), u32(blocks));
  }
  let pagesRead = 0;
  for (const fork of forks) {
    for (let blk = 0; blk < fork.blocks; blk += BLOCKS_PER_SEGMENT) {
      const path = relationSegmentPath({ ...fork, segment: blk / BLOCKS_PER_SEGMENT }, pgVersion);
      if (ancestor?.hasFile(path) === true || (await putFile?.(path)) === true) continue;
      for (const [index, page] of readPages(join(dataDir, path))) {
        if (++pagesRead % PAGES_BETWEEN_DRAINS === 0) {
          signal?.throwIfAborted();
          onProgress?.(pagesRead * BLOCK_SIZE);
          await sink.drain();
          await turn();
        }
        // In a plain import, skip all-zero pages, because a block that is not stored reads as zeros. A major upgrade
        // must store them, because a read would otherwise find the ancestor timeline's version of the block.
        if (ancestor === undefined && isZero(page)) continue;
        if (hasChecksums) {
          if (!verifyPageChecksum(page, blk + index)) {
            throw new ImportError(`${join(dataDir, path)} is corrupt: checksum mismatch in block ${index}`);
          }
          setPageChecksum(page, 0);
        }
        sink.put(relationBlockKey(fork.spc, fork.db, fork.rel, fork.fork, blk + index), page);
      }
    }
  }
}

/** Returns the relation forks in a directory, sorted. Unlogged relations have their init fork, and those to keep. */
function listForks(dataDir: string, directory: string, keepsUnlogged: (fork: ForkFiles) => boolean): ForkFiles[] {
  const forks = new Map<string, ForkFiles>();
  const unlogged = new Set<number>();
  for (const name of readdirSync(join(dataDir, directory))) {
    const file = parseRelationPath(`${directory}/${name}`);
    if (file === undefined) continue;
    const { spc, db, rel, fork, segment } = file;
    if (fork === FORK_INIT) unlogged.add(rel);
    const blocks = statSync(join(dataDir, directory, name)).size / BLOCK_SIZE;
    if (!Number.isInteger(blocks))
      throw new ImportError(`the size of ${directory}/${name} is not a multiple of the page size`);
    const id = `${rel}/${fork}`;
    const known = forks.get(id) ?? { spc, db, rel, fork, blocks: 0, segments: new Map<number, number>() };
    known.segments.set(segment, blocks);
    if (blocks > 0) known.blocks = Math.max(known.blocks, segment * BLOCKS_PER_SEGMENT + blocks);
    forks.set(id, known);
  }
  for (const fork of forks.values()) assertWhole(directory, fork);
  return [...forks.values()]
    .filter((each) => each.fork === FORK_INIT || !unlogged.has(each.rel) || keepsUnlogged(each))
    .sort((a, b) => compareKeys(sizeKey(a), sizeKey(b)));
}

/**
 * Throws if a relation fork is incomplete: each of its segment files, except the last, must exist and have the full
 * size.
 */
function assertWhole(directory: string, { rel, fork, blocks, segments }: ForkFiles): void {
  for (let segment = 0; (segment + 1) * BLOCKS_PER_SEGMENT < blocks; segment++) {
    const found = segments.get(segment);
    if (found === BLOCKS_PER_SEGMENT) continue;
    const what = found === undefined ? 'is missing' : `has ${found} blocks`;
    throw new ImportError(
      `segment ${segment} of ${directory}/${rel} (fork ${fork}) ${what}, but a later segment exists`,
    );
  }
}

function sizeKey({ spc, db, rel, fork }: RelationFork): Key {
  return relationSizeKey(spc, db, rel, fork);
}

function putSlrus(dataDir: string, { pgVersion }: ImportedCluster, sink: ImportSink): void {
  const segments: { slru: number; segment: number }[] = [];
  for (const { slru, directory } of SLRUS) {
    const numbers = readdirSync(join(dataDir, directory)).map(parseSlruFileName);
    for (const segment of numbers.filter((number) => number !== undefined).sort((a, b) => a - b)) {
      segments.push({ slru, segment });
    }
  }
  for (const { slru, segment } of segments) {
    const pages = Math.ceil(statSync(join(dataDir, slruSegmentPath(slru, segment, pgVersion))).size / BLOCK_SIZE);
    sink.put(slruSizeKey(slru, segment), u32(pages));
  }
  for (const { slru, segment } of segments) {
    for (const [page, bytes] of readPages(join(dataDir, slruSegmentPath(slru, segment, pgVersion)))) {
      sink.put(slruPageKey(slru, segment, page), bytes);
    }
  }
}

function putTwoPhase(dataDir: string, nextXid: number, sink: ImportSink): void {
  const directory = join(dataDir, 'pg_twophase');
  const files = readdirSync(directory)
    .filter((name) => /^(?:[0-9A-F]{8}){1,2}$/.test(name))
    .map((name) => {
      const low = parseInt(name.slice(-8), 16);
      // Up to Postgres 16, the name of a pg_twophase file does not include the xid epoch.
      const full = name.length === 16 ? parseInt(name.slice(0, 8), 16) * 2 ** 32 + low : fullXid(low, nextXid);
      return { name, full };
    })
    .sort((a, b) => a.full - b.full);
  for (const { name, full } of files) {
    sink.put(twoPhaseKey(Math.floor(full / 2 ** 32), full % 2 ** 32), readFileSync(join(directory, name)));
  }
}

function putOrigins(dataDir: string, sink: ImportSink): void {
  const path = join(dataDir, ORIGINS_FILE_PATH);
  // The replication origins file is absent if the cluster never ran a checkpoint with max_replication_slots above 0.
  if (!existsSync(path)) return;
  const progress = decodeOriginsFile(readFileSync(path));
  if (progress === undefined) throw new ImportError(`${path} is corrupt: checksum mismatch`);
  for (const [origin, remoteLsn] of [...progress].sort(([a], [b]) => a - b)) {
    const bytes = Buffer.alloc(8);
    writeLsn(bytes, remoteLsn, 0);
    sink.put(originKey(origin), bytes);
  }
}

/** Yields a file's pages with their numbers. Each page is a view of a buffer that is reused. */
function* readPages(path: string): Generator<[number: number, page: Buffer]> {
  const file = openSync(path, 'r');
  try {
    const buffer = Buffer.alloc(READ_BYTES);
    for (let first = 0; ; first += READ_BYTES / BLOCK_SIZE) {
      const length = readSync(file, buffer, 0, READ_BYTES, first * BLOCK_SIZE);
      if (length === 0) return;
      // The last page of an SLRU segment may be incomplete, so pad it with zeros.
      buffer.fill(0, length, Math.ceil(length / BLOCK_SIZE) * BLOCK_SIZE);
      for (let at = 0; at < length; at += BLOCK_SIZE) {
        yield [first + at / BLOCK_SIZE, buffer.subarray(at, at + BLOCK_SIZE)];
      }
      if (length < READ_BYTES) return;
    }
  } finally {
    closeSync(file);
  }
}

function u32(value: number): Buffer {
  const bytes = Buffer.allocUnsafe(4);
  bytes.writeUInt32LE(value);
  return bytes;
}

const ZERO_PAGE = Buffer.alloc(BLOCK_SIZE);

export function isZero(page: Buffer): boolean {
  return ZERO_PAGE.equals(page);
}
