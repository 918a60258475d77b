/**
 * Saves the state that a clean shutdown leaves in the data directory but not in WAL: free space maps, the exact values
 * of sequences (WAL is up to 32 values ahead), cumulative statistics, the logical replication slots as of the last
 * checkpoint, unlogged relations (unlogged-pages.ts), and the list of pages in use. A restarted stock Postgres keeps
 * this state, but a compute that starts without a cache would lose it.
 *
 * The state is therefore appended to the branch's WAL, after Postgres' last record, in records that any Postgres can
 * replay: page images, the statistics (api/files/saved-statistics.ts), the slots and the page list
 * (api/files/decoding-files.ts), and a shutdown checkpoint, which becomes the end of the branch. The data directory is
 * updated as if Postgres had written these records.
 */
import { readdirSync, readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { type DecodingFile, encodeFileMessage } from '../../api/files/decoding-files.ts';
import { encodeStatisticsMessage, STATISTICS_BYTES_MAX, STATISTICS_PATH } from '../../api/files/saved-statistics.ts';
import { nameOf } from '../../api/files/saved-unlogged.ts';
import { sharedTurn } from '../../base/concurrency/own-turn.ts';
import { type ControlFile, DB_SHUTDOWNED, decodeControlFile } from '../../postgres/control-file.ts';
import { type ForgedCheckpoint, forgeShutdownCheckpoint } from '../../postgres/forge-checkpoint.ts';
import { formatLsn, type Lsn } from '../../postgres/lsn.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { BLOCKS_PER_SEGMENT, FORK_FSM, FORK_INIT, FORK_MAIN, parseRelationPath } from '../../postgres/relation.ts';
import type { RelationFile } from '../../postgres/relation.ts';
import { RM_LOGICALMSG, RM_XLOG } from '../../postgres/rmgr.ts';
import { encodeRecordAt, IMAGES_PER_RECORD, type PageImage } from '../../postgres/wal/writer.ts';
import { controlFileOf } from '../pgdata/data-directory.ts';
import { slotsOf } from './earlier-wal.ts';
import { pageVerifier } from '../pgdata/page-checksums.ts';
import { LocalPages, unloggedRelationsOf } from '../pgdata/page-map.ts';
import { readRelationCaches } from '../pgdata/relation-caches.ts';
import { UncheckedFiles } from '../pgdata/relation-sizes.ts';
import { warmPagesOf } from '../pgdata/warm-pages.ts';
import { type FoundFile, UnloggedPages } from './unlogged-pages.ts';

const XLOG_FPI = 0xb0;
const XLOG_LOGICAL_MESSAGE = 0x00;
/** The magic number at the end of a sequence's page (commands/sequence.c). */
const SEQUENCE_MAGIC = 0x1717;
const SEQUENCE_MAGIC_OFFSET = BLOCK_SIZE - 8;
const TURN_MS = 5;

export interface ShutdownState {
  readonly pages: readonly PageImage[];
  /** The contents of Postgres' statistics file. */
  readonly statistics: Buffer | undefined;
  /** The state files of the replication slots, the saved list of hot pages, and the relation caches. */
  readonly files: readonly DecodingFile[];
  /** Returns the files that are valid only at `endLsn`, where the appended WAL ends. Their lengths are fixed. */
  readonly stampsAt: (endLsn: Lsn) => readonly DecodingFile[];
  /** Undefined without unlogged relations. `isStored` is true if storage had their state at the compute's start. */
  readonly unlogged: ((isStored: boolean) => UnloggedPages) | undefined;
}

/**
 * Reads the state that a cleanly stopped Postgres has outside WAL. Skips files that were not written since `sinceMs`
 * (milliseconds since 1970), because storage already has their pages. Yields to the event loop, because reading the
 * files of thousands of tables takes many seconds.
 */
export async function readShutdownState(
  instanceDir: string,
  timelineId: string,
  sinceMs: number,
  fullVersion: string,
): Promise<ShutdownState> {
  const dataDir = join(instanceDir, 'data');
  const files = await relationFiles(dataDir, new UncheckedFiles(instanceDir));
  const written = await inTurns(files, (found) => (mayHaveState(found, sinceMs) ? [found] : []));
  const pageMap = join(instanceDir, 'pages.map');
  const local = new LocalPages(pageMap, new Set(written.map(({ file }) => file.rel)));
  const unlogged = unloggedAmong(files, pageMap);
  const pages = await inTurns(written, ({ file, path }) =>
    unlogged.has(nameOf(file)) ? [] : pagesOf(file, path, pageMap, local),
  );
  const caches = readRelationCaches(dataDir, fullVersion, sinceMs);
  const kept = [...slotsOf(dataDir), ...warmPagesOf(dataDir), ...caches.changed];
  return {
    pages,
    statistics: readIfThere(join(dataDir, STATISTICS_PATH)),
    files: kept.map((file) => ({ timelineId, ...file })),
    stampsAt: (endLsn) => [{ timelineId, ...caches.stampAt(endLsn) }],
    unlogged: unlogged.size === 0 ? undefined : (isStored) => new UnloggedPages(instanceDir, unlogged, files, isStored),
  };
}

/** Reads only the unlogged relations of `readShutdownState`. */
export async function readUnloggedPages(instanceDir: string, isStored: boolean): Promise<UnloggedPages | undefined> {
  const files = await relationFiles(join(instanceDir, 'data'), new UncheckedFiles(instanceDir));
  const names = unloggedAmong(files, join(instanceDir, 'pages.map'));
  return names.size === 0 ? undefined : new UnloggedPages(instanceDir, names, files, isStored);
}

/** Returns the end of Postgres' shutdown checkpoint, or undefined if Postgres has not completed one. */
export function shutdownLsnOf(instanceDir: string): Lsn | undefined {
  const controlFile = decodeControlFile(readFileSync(controlFileOf(instanceDir)));
  return controlFile.state === DB_SHUTDOWNED ? checkpointAt(controlFile, controlFile.checkPoint, 0).endLsn : undefined;
}

/** The WAL records that Strata appends after Postgres' own shutdown checkpoint. */
export interface ShutdownWal {
  readonly bytes: Buffer;
  /** The appended shutdown checkpoint, which is the last record. The data directory's next start must begin at it. */
  readonly checkpoint: ForgedCheckpoint;
}

/** Encodes the state that a stopped Postgres has outside its WAL, such as statistics, as consecutive WAL records. */
export class ShutdownEncoder {
  readonly #controlFile: ControlFile;
  /** The last record. */
  #end: { readonly startLsn: Lsn; readonly endLsn: Lsn };

  /**
   * The records start at `lsn`. Throws unless the checkpoint in the control file ends exactly there, because any WAL
   * after that checkpoint would be unknown.
   */
  constructor(instanceDir: string, lsn: Lsn) {
    this.#controlFile = decodeControlFile(readFileSync(controlFileOf(instanceDir)));
    this.#end = checkpointAt(this.#controlFile, this.#controlFile.checkPoint, 0);
    if (this.#end.endLsn !== lsn) {
      throw new Error(
        `the WAL ends at ${formatLsn(lsn)}, but the last Postgres checkpoint ends at ${formatLsn(this.#end.endLsn)}`,
      );
    }
  }

  /** Encodes one record, with at most IMAGES_PER_RECORD pages. */
  pages(images: readonly PageImage[]): Buffer {
    return this.#add(RM_XLOG, XLOG_FPI, { mainData: Buffer.alloc(0), images });
  }

  /** Encodes the last records. */
  finish({ pages, statistics, files, stampsAt }: Omit<ShutdownState, 'unlogged'>): ShutdownWal {
    const message = (mainData: Buffer): Buffer => this.#add(RM_LOGICALMSG, XLOG_LOGICAL_MESSAGE, { mainData });
    const messages = (list: readonly DecodingFile[]): Buffer[] => list.map((file) => message(encodeFileMessage(file)));
    const checkpointNow = () => checkpointAt(this.#controlFile, this.#end.endLsn, this.#end.startLsn);
    const parts: Buffer[] = [];
    for (let at = 0; at < pages.length; at += IMAGES_PER_RECORD)
      parts.push(this.pages(pages.slice(at, at + IMAGES_PER_RECORD)));
    if (statistics !== undefined && statistics.length <= STATISTICS_BYTES_MAX)
      parts.push(message(encodeStatisticsMessage(statistics)));
    parts.push(...messages(files));
    // The stamps contain the LSN at which the final checkpoint ends. Encode them with a dummy LSN first to find it.
    const beforeStamps = this.#end;
    messages(stampsAt(0));
    const { endLsn } = checkpointNow();
    this.#end = beforeStamps;
    parts.push(...messages(stampsAt(endLsn)));
    const checkpoint = checkpointNow();
    return { bytes: Buffer.concat([...parts, checkpoint.wal]), checkpoint };
  }

  #add(rmid: number, info: number, content: { mainData: Buffer; images?: readonly PageImage[] }): Buffer {
    const { version, systemId } = this.#controlFile;
    const position = { lsn: this.#end.endLsn, prevLsn: this.#end.startLsn };
    const record = encodeRecordAt({ ...content, ...position, rmid, info, xid: 0, version, systemId });
    this.#end = record;
    return record.bytes;
  }
}

function checkpointAt(controlFile: ControlFile, lsn: Lsn, prevLsn: Lsn): ForgedCheckpoint {
  const time = Math.floor(Date.now() / 1000);
  return forgeShutdownCheckpoint({ controlFile, state: controlFile.checkPointCopy, lsn, prevLsn, time });
}

function unloggedAmong(files: readonly FoundFile[], pageMap: string): Set<string> {
  const names = unloggedRelationsOf(pageMap);
  for (const { file } of files) if (file.fork === FORK_INIT) names.add(nameOf(file));
  return names;
}

/** Lists the relation files, except for those in `unused`, which Postgres has not opened since its start. */
function relationFiles(dataDir: string, unused: UncheckedFiles): Promise<FoundFile[]> {
  const directories = ['global', ...readdirSync(join(dataDir, 'base')).map((name) => `base/${name}`)];
  const paths = directories.flatMap((directory) =>
    readdirSync(join(dataDir, directory)).map((name) => `${directory}/${name}`),
  );
  return inTurns(paths, (path) => {
    const file = parseRelationPath(path);
    return file === undefined || unused.has(file) ? [] : [{ file, path: `${dataDir}/${path}` }];
  });
}

/** Like `flatMap`, but yields to the event loop after each TURN_MS. */
async function inTurns<T, R>(items: readonly T[], visit: (item: T) => readonly R[]): Promise<R[]> {
  const results: R[] = [];
  let turnEndMs = performance.now() + TURN_MS;
  for (const item of items) {
    for (const result of visit(item)) results.push(result);
    if (performance.now() < turnEndMs) continue;
    await sharedTurn('shutdown states');
    turnEndMs = performance.now() + TURN_MS;
  }
  return results;
}

/** Returns true for a free space map, or a file of a sequence's size, that was written since `sinceMs`. */
function mayHaveState({ file: { fork, segment }, path }: FoundFile, sinceMs: number): boolean {
  if (fork !== FORK_FSM && (fork !== FORK_MAIN || segment !== 0)) return false;
  const { size, mtimeMs } = statSync(path);
  return mtimeMs >= sinceMs && (fork === FORK_FSM || size === BLOCK_SIZE);
}

/**
 * Returns the pages of a relation file that must be appended to the WAL after a shutdown: those of a free space map, or
 * the page of a sequence. A corrupt page is skipped, and storage then retains its earlier version.
 */
function pagesOf(file: RelationFile, path: string, pageMap: string, local: LocalPages): PageImage[] {
  const { spc, db, rel, fork, segment } = file;
  const bytes = readFileSync(path);
  if (fork === FORK_MAIN && bytes.readUInt32LE(SEQUENCE_MAGIC_OFFSET) !== SEQUENCE_MAGIC) return [];
  const isIntact = pageVerifier(pageMap, file);
  const pages: PageImage[] = [];
  for (let block = 0; (block + 1) * BLOCK_SIZE <= bytes.length; block++) {
    const page = bytes.subarray(block * BLOCK_SIZE, (block + 1) * BLOCK_SIZE);
    if (local.isAbsent(file, block) || !isIntact(block, page)) continue;
    pages.push({ spc, db, rel, fork, blk: segment * BLOCKS_PER_SEGMENT + block, page });
  }
  return pages;
}

function readIfThere(path: string): Buffer | undefined {
  try {
    return readFileSync(path);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return undefined;
    throw error;
  }
}
