/**
 * Builds a basebackup from a timeline's keys. It has everything that a compute needs to start at an LSN, except
 * relation data.
 *
 * Unlogged relations are empty, as after a crash: the main fork is a copy of the init fork, and the other forks are
 * omitted. Temporary relations have no keys.
 */

import type { AbsentFile, Basebackup, BasebackupFile, BasebackupRelation } from '../../api/basebackup.ts';
import { DEFLATED_STATISTICS_PATH, inflateStatistics, STATISTICS_PATH } from '../../api/files/saved-statistics.ts';
import type { CheckPoint } from '../../postgres/checkpoint.ts';
import { formatLsn, readLsn } from '../../postgres/lsn.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { FORK_INIT, FORK_MAIN, GLOBAL_TABLESPACE, databasePath } from '../../postgres/relation.ts';
import { encodeOriginsFile, ORIGINS_FILE_PATH } from '../../postgres/replication-origin.ts';
import { toPgVersion, twoPhaseFileName } from '../../postgres/version.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { decodeCheckpointState } from '../ingest/checkpoint-state.ts';
import type { CheckpointState } from '../ingest/checkpoint-state.ts';
import { decodingFilesAt } from '../ingest/decoding-files.ts';
import { slruSegmentPath } from '../ingest/slru.ts';
import { resolveLsn } from '../timeline/wal-search.ts';
import type { IndexedTimeline } from '../timeline/wal-search.ts';
import { CHECKPOINT_STATE_KEY, CONTROL_FILE_KEY, KEY_KIND, STATISTICS_KEY, prefixRange, slruPageKey } from '../key.ts';
import type { TimelineReader } from '../timeline/timeline-access.ts';
import { startupSegments, withStartupPages } from './startup-pages.ts';

/** Transaction IDs wrap around from `LAST_XID` to this value. */
const FIRST_NORMAL_XID = 3;
const LAST_XID = 2 ** 32 - 1;

export interface BasebackupOptions {
  readonly timelineId?: string;
  readonly isWhole?: boolean;
  /** If true, the statistics file stays deflated. */
  readonly takesDeflated?: boolean | undefined;
  /** The result of `storedForks` at the basebackup's LSN, if the caller has it. */
  readonly forks?: readonly BasebackupRelation[];
}

export class BasebackupError extends Error {
  override name = 'BasebackupError';
}

/**
 * Builds the basebackup at `lsn`, which must be visible and the end of a record (see `resolveLsn`). Throws
 * BasebackupError if no record ends there, or if the control file or checkpoint state is missing.
 */
export function takeBasebackup(timeline: IndexedTimeline, lsn: Lsn, options: BasebackupOptions = {}): Basebackup {
  const { reader } = timeline;
  const { timelineId, isWhole = true } = options;
  const position = resolveLsn(timeline, lsn);
  if (position.endLsn !== lsn) {
    throw new BasebackupError(
      `no record ends at ${formatLsn(lsn)}; the previous record ends at ${formatLsn(position.endLsn)}`,
    );
  }
  const controlFile = reader.getImage(CONTROL_FILE_KEY, lsn);
  const stateBytes = reader.getImage(CHECKPOINT_STATE_KEY, lsn);
  if (controlFile === undefined || stateBytes === undefined) {
    throw new BasebackupError(`the timeline has no control file or checkpoint state at ${formatLsn(lsn)}`);
  }
  const version = toPgVersion(reader.pgVersion);
  const { unseenXid: _, ...state } = decodeCheckpointState(stateBytes);
  const started = isWhole ? undefined : startupSegments(state.checkPoint, version);
  const { files, ...rest } = filesAt(reader, lsn, started, options);
  return {
    ...state,
    checkPoint: withNewestCommitTimestamp(state),
    lsn,
    prevRecordLsn: position.startLsn,
    pgVersion: version,
    controlFile,
    files: withStartupPages(files, state.checkPoint, version),
    decodingFiles: timelineId === undefined ? [] : decodingFilesAt(reader, timelineId, lsn),
    ...rest,
  };
}

/**
 * Returns a basebackup's files and the forks of all relations. If `wanted` is given, only the SLRU segments that it
 * names are read.
 */
export function filesAt(
  reader: Pick<TimelineReader, 'pgVersion' | 'getImage' | 'scan'>,
  lsn: Lsn,
  wanted?: ReadonlySet<string>,
  { forks = storedForks(reader, lsn), takesDeflated = false }: BasebackupOptions = {},
): Pick<Basebackup, 'databases' | 'files' | 'absentFiles' | 'relations'> {
  const version = toPgVersion(reader.pgVersion);
  const maps = reader.scan(prefixRange(KEY_KIND.database), lsn);
  const slrus = slruFiles(reader, lsn, version, wanted);
  return {
    databases: maps.map(([{ spc, db }]) => ({ spc, db })),
    files: [
      { path: 'PG_VERSION', bytes: versionFile(version) },
      ...maps.flatMap(([{ spc, db }, map]) => databaseFiles(spc, db, map, version)),
      ...slrus.files,
      ...statisticsFile(reader, lsn, takesDeflated),
      ...reader.scan(prefixRange(KEY_KIND.twoPhase), lsn).map(([key, bytes]) => ({
        path: `pg_twophase/${twoPhaseFileName(version, key.db, key.rel)}`,
        bytes,
      })),
      ...originFiles(reader, lsn),
    ],
    absentFiles: slrus.absentFiles,
    relations: withEmptyUnlogged(forks),
  };
}

/**
 * Sets newestCommitTsXid to the last assigned xid, because ingest does not track it per commit. This is safe: an xid
 * without a timestamp just has an empty entry.
 */
function withNewestCommitTimestamp({ checkPoint, parameters }: Omit<CheckpointState, 'unseenXid'>): CheckPoint {
  if (!parameters.trackCommitTimestamp || checkPoint.oldestCommitTsXid === 0) return checkPoint;
  const lastXid = (checkPoint.nextXid - 1) % 2 ** 32;
  return { ...checkPoint, newestCommitTsXid: lastXid < FIRST_NORMAL_XID ? LAST_XID : lastXid };
}

function versionFile(version: PgVersion): Buffer {
  return Buffer.from(`${version}\n`);
}

function databaseFiles(spc: number, db: number, map: Buffer, version: PgVersion): BasebackupFile[] {
  const directory = databasePath(spc, db, version);
  const files: BasebackupFile[] = [];
  if (spc !== GLOBAL_TABLESPACE) files.push({ path: `${directory}/PG_VERSION`, bytes: versionFile(version) });
  if (map.length > 0) files.push({ path: `${directory}/pg_filenode.map`, bytes: map });
  return files;
}

/**
 * Returns the statistics file of the last clean shutdown. Unlike Postgres, Strata also uses it after a crash, because
 * stale statistics are better than none.
 */
function statisticsFile(reader: Pick<TimelineReader, 'getImage'>, lsn: Lsn, takesDeflated: boolean): BasebackupFile[] {
  const deflated = reader.getImage(STATISTICS_KEY, lsn);
  if (deflated === undefined) return [];
  if (takesDeflated) return [{ path: DEFLATED_STATISTICS_PATH, bytes: deflated }];
  return [{ path: STATISTICS_PATH, bytes: inflateStatistics(deflated) }];
}

function slruFiles(
  reader: Pick<TimelineReader, 'getImage' | 'scan'>,
  lsn: Lsn,
  version: PgVersion,
  wanted: ReadonlySet<string> | undefined,
): Pick<Basebackup, 'files' | 'absentFiles'> {
  const files: BasebackupFile[] = [];
  const absentFiles: AbsentFile[] = [];
  for (const [{ db: slru, rel: segment }, size] of reader.scan(prefixRange(KEY_KIND.slruSize), lsn)) {
    const path = slruSegmentPath(slru, segment, version);
    const pages = size.readUInt32LE(0);
    if (wanted?.has(path) === false) {
      absentFiles.push({ path, length: pages * BLOCK_SIZE });
      continue;
    }
    const bytes = Buffer.alloc(pages * BLOCK_SIZE);
    for (let page = 0; page < pages; page++) {
      reader.getImage(slruPageKey(slru, segment, page), lsn)?.copy(bytes, page * BLOCK_SIZE);
    }
    files.push({ path, bytes });
  }
  return { files, absentFiles };
}

function originFiles(reader: Pick<TimelineReader, 'scan'>, lsn: Lsn): BasebackupFile[] {
  const origins = reader.scan(prefixRange(KEY_KIND.origin), lsn);
  if (origins.length === 0) return [];
  const progress = new Map(origins.map(([{ rel: origin }, remoteLsn]) => [origin, readLsn(remoteLsn, 0)]));
  return [{ path: ORIGINS_FILE_PATH, bytes: encodeOriginsFile(progress) }];
}

/** Returns the relation forks that storage has at `lsn`, in ascending order. */
export function storedForks(reader: Pick<TimelineReader, 'scan'>, lsn: Lsn): BasebackupRelation[] {
  return reader.scan(prefixRange(KEY_KIND.relationSize), lsn).map(([{ spc, db, rel, fork }, size]) => ({
    spc,
    db,
    rel,
    fork,
    sourceFork: fork,
    blocks: size.readUInt32LE(0),
  }));
}

function withEmptyUnlogged(found: readonly BasebackupRelation[]): readonly BasebackupRelation[] {
  if (!found.some(({ fork }) => fork === FORK_INIT)) return found;
  // For an unlogged relation, replace the other forks with a main fork that is copied from the init fork. Keys are
  // sorted, so the relation's other forks come directly before its init fork.
  const relations: BasebackupRelation[] = [];
  for (const fork of found) {
    if (fork.fork === FORK_INIT) {
      while (isSameRelation(relations.at(-1), fork)) relations.pop();
      relations.push({ ...fork, fork: FORK_MAIN, sourceFork: FORK_INIT });
    }
    relations.push(fork);
  }
  return relations;
}

function isSameRelation(a: BasebackupRelation | undefined, b: BasebackupRelation): boolean {
  return a !== undefined && a.spc === b.spc && a.db === b.db && a.rel === b.rel;
}
