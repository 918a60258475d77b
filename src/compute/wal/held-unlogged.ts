/**
 * Holds the unlogged relations that a clean shutdown could not store, because the disk was too full or storage was
 * unreachable. They wait on this host for the timeline's next primary, whose suspend stores them. Unlike a cache, they
 * are durable, belong to the timeline, and are never evicted. Files are moved, so holding them takes no further space.
 *
 * `<computes>/unlogged/<timeline>.<endpoint>/` has these files, under the paths that they had in the compute:
 *
 *   data/base/…            the relation files, which are sparse
 *   pages.map.checksums/…  their page checksums (pgdata/page-checksums.ts)
 *   data/pg_wal/…          the segments with WAL that no quorum had; a commit to an unlogged table waits for none
 *   record                 8 hex digits with the CRC-32 of the rest, which is a `HeldRecord` as JSON; written last
 *
 * The rows match the timeline only if it has all WAL of their compute, and no other primary has run since. The record
 * therefore follows the rules of a mark in consensus/own-copy.ts.
 */
import { existsSync, mkdirSync, readFileSync, renameSync, statSync } from 'node:fs';
import { copyFile, lchown, link, rename, rm } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { crc32 } from 'node:zlib';
import { replaceFile, syncDirectory } from '../../base/disk/durable-file.ts';
import { toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { nextStep } from '../../consensus/own-copy.ts';
import { type Lsn, segmentStart, WAL_SEGMENT_SIZE, walFileName } from '../../postgres/lsn.ts';
import { type RelationFile, relationSegmentPath } from '../../postgres/relation.ts';
import type { PgVersion } from '../../postgres/version.ts';
import type { Proposer } from '../../proposer/proposer.ts';
import { listIfExists } from '../pgdata/cache.ts';
import { PAGE_MAP_FILE } from '../pgdata/cache-manifest.ts';
import { checksumFileOf } from '../pgdata/page-checksums.ts';
import { markLocalPages } from '../pgdata/page-map.ts';
import type { UnixUser } from '../process/installation.ts';
import { appendLocalWal } from './own-wal.ts';
import type { UnstoredFiles } from './unlogged-pages.ts';

export interface HeldOrigin {
  readonly timelineId: string;
  readonly endpointId: string;
}

/** A compute whose Postgres has completed its shutdown checkpoint. */
export interface StoppedCompute extends HeldOrigin {
  readonly instanceDir: string;
}

/** Where a stopped compute's WAL ends. */
export interface WalEnd {
  readonly pgVersion: PgVersion;
  /** The latest term in which the timeline's WAL continues that of the compute. */
  readonly term: number;
  /** The WAL from this LSN on is held too. */
  readonly sentLsn: Lsn;
  /** The end of Postgres' shutdown checkpoint. */
  readonly endLsn: Lsn;
}

export interface HeldRecord extends WalEnd, UnstoredFiles {
  readonly version: number;
}

export interface HeldRelations extends HeldRecord {
  readonly directory: string;
}

const VERSION = 1;
const RECORD_FILE = 'record';
const CRC_DIGITS = 8;

export class HeldUnlogged {
  readonly #directory: string;
  readonly #log: Logger;
  #listed: readonly HeldOrigin[] | undefined;

  constructor(computesDir: string, log: Logger) {
    this.#directory = join(computesDir, 'unlogged');
    this.#log = log;
  }

  has(timelineId: string): boolean {
    return this.#find(timelineId) !== undefined;
  }

  /** Lists the completely held relations. Returns the same array until they change, and reads no disk for it. */
  list(): readonly HeldOrigin[] {
    return (this.#listed ??= listIfExists(this.#directory)
      .filter((name) => existsSync(join(this.#directory, name, RECORD_FILE)))
      .map((name) => name.split('.') as [string, string])
      .map(([timelineId, endpointId]) => ({ timelineId, endpointId })));
  }

  /**
   * Moves the files out of the compute's directory, which cannot be reused afterwards. With `isRepeatable`, that
   * directory keeps links to them, so the call can be repeated after a crash.
   */
  async hold(compute: StoppedCompute, held: WalEnd & UnstoredFiles, isRepeatable = false): Promise<void> {
    const { timelineId, endpointId, instanceDir } = compute;
    await this.discard(timelineId);
    const directory = join(this.#directory, `${timelineId}.${endpointId}`);
    mkdirSync(directory, { recursive: true, mode: 0o700 });
    const paths = [...held.files.flatMap((file) => pathsOf(file, held.pgVersion)), ...walPathsOf(held)];
    const flushed = new Set([directory, this.#directory, dirname(this.#directory)]);
    for (const path of paths.filter((each) => existsSync(join(instanceDir, each)))) {
      mkdirSync(dirname(join(directory, path)), { recursive: true, mode: 0o700 });
      const [from, to] = [join(instanceDir, path), join(directory, path)];
      // Some file systems do not support hard links.
      await (isRepeatable ? link(from, to).catch(() => copyFile(from, to)) : rename(from, to));
      for (let part = path; part !== '.'; part = dirname(part)) flushed.add(join(directory, part));
    }
    for (const path of flushed) await syncDirectory(path);
    await writeRecord(directory, { ...held, version: VERSION });
    this.#listed = undefined;
  }

  /**
   * Call before a new leader writes to the timeline. Sends the held WAL that the safekeepers lack, so the timeline ends
   * at `proposer.endLsn` afterwards. Discards relations that are corrupt or no longer match the timeline.
   */
  async claim(timelineId: string, proposer: Proposer, signal: AbortSignal): Promise<HeldRelations | undefined> {
    const directory = this.#find(timelineId);
    if (directory === undefined) return undefined;
    const record = readRecord(directory);
    if (record !== undefined && matches(record, proposer)) {
      await writeRecord(directory, { ...record, term: proposer.term });
      if (proposer.endLsn < record.endLsn) {
        await appendLocalWal(proposer, directory, signal).catch((error: unknown) => {
          if (proposer.fenced || toStrataError(error).code !== 'conflict') throw error;
        });
      }
      if (proposer.endLsn >= record.endLsn) return { ...record, directory };
    }
    this.#log.warn({ timelineId }, 'the unlogged tables that a suspend could not store are outdated or corrupt');
    await this.discard(timelineId);
    return undefined;
  }

  /** Durably removes the timeline's relations. */
  async discard(timelineId: string): Promise<void> {
    const directory = this.#find(timelineId);
    if (directory === undefined) return;
    await rm(directory, { recursive: true, force: true });
    this.#listed = undefined;
    await syncDirectory(this.#directory);
  }

  /** Returns the timelines whose relations came from a compute of this endpoint. */
  timelinesOf(endpointId: string): string[] {
    const names = listIfExists(this.#directory).map((name) => name.split('.'));
    return names.flatMap(([timelineId, owner]) => (owner === endpointId ? timelineId! : []));
  }

  #find(timelineId: string): string | undefined {
    const name = listIfExists(this.#directory).find((each) => each.startsWith(`${timelineId}.`));
    return name && join(this.#directory, name);
  }
}

/** Gives a new compute's directory the held pages. The files are linked, so that a failed start loses nothing. */
export async function placeHeld(held: HeldRelations, instanceDir: string, user: UnixUser | undefined): Promise<void> {
  const { directory, files, pgVersion } = held;
  for (const path of files.flatMap((file) => pathsOf(file, pgVersion))) {
    const [from, to] = [join(directory, path), join(instanceDir, path)];
    if (!existsSync(from)) continue;
    // Some file systems do not support hard links.
    await link(from, to).catch(() => renameSync(from, to));
    // A copy of the data directory may have given the file another owner.
    if (user !== undefined) await lchown(to, user.uid, user.gid);
  }
  const rangesByPath = new Map(files.map((file) => [relationSegmentPath(file, pgVersion), file.ranges]));
  const rangesOf = (file: RelationFile) => rangesByPath.get(relationSegmentPath(file, pgVersion)) ?? [];
  markLocalPages(join(instanceDir, PAGE_MAP_FILE), new Set(files.map(({ rel }) => rel)), rangesOf);
}

function matches({ term, sentLsn, endLsn }: WalEnd, leader: Proposer): boolean {
  return leader.startLsn === endLsn || (leader.startLsn >= sentLsn && nextStep(term, leader) === 'claim');
}

/** Returns the relative paths of a relation file and of its checksums. */
function pathsOf(file: RelationFile, pgVersion: PgVersion): [string, string] {
  return [join('data', relationSegmentPath(file, pgVersion)), checksumFileOf(PAGE_MAP_FILE, file)];
}

function* walPathsOf({ sentLsn, endLsn }: WalEnd): Generator<string> {
  if (sentLsn >= endLsn) return;
  for (let lsn = segmentStart(sentLsn); lsn < endLsn; lsn += WAL_SEGMENT_SIZE)
    yield join('data', 'pg_wal', walFileName(1, lsn));
}

function writeRecord(directory: string, record: HeldRecord): Promise<void> {
  const json = JSON.stringify(record);
  return replaceFile(join(directory, RECORD_FILE), Buffer.from(crcOf(json) + json));
}

/** Returns undefined if the record is missing or corrupt, or a relation file has another size. */
function readRecord(directory: string): HeldRecord | undefined {
  const path = join(directory, RECORD_FILE);
  const text = existsSync(path) ? readFileSync(path, 'utf8') : '';
  const json = text.slice(CRC_DIGITS);
  if (!text.startsWith(crcOf(json))) return undefined;
  const record = JSON.parse(json) as HeldRecord;
  const sizeOf = (file: RelationFile) =>
    statSync(join(directory, pathsOf(file, record.pgVersion)[0]), { throwIfNoEntry: false })?.size;
  const isIntact = record.version === VERSION && record.files.every((file) => sizeOf(file) === file.sizeBytes);
  return isIntact ? record : undefined;
}

function crcOf(text: string): string {
  return crc32(text).toString(16).padStart(CRC_DIGITS, '0');
}
