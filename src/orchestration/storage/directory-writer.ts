/**
 * Writes the files of a stopped Postgres data directory from a timeline's state at an LSN, for exports and upgrades.
 */
import { chownSync, closeSync, fsync, fsyncSync, ftruncateSync, mkdirSync, openSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import pRetry from 'p-retry';
import type { Basebackup, BasebackupRelation } from '../../api/basebackup.ts';
import type { PageserverClient } from '../../api/pageserver.ts';
import { EVERYTHING, GIT_IGNORE_FILE_NAME } from '../../base/disk/git-ignore.ts';
import { errorTable, StrataError, toStrataError } from '../../base/errors.ts';
import { DATA_SUBDIRECTORIES } from '../../compute/pgdata/data-directory.ts';
import type { UnixUser } from '../../compute/process/installation.ts';
import { CONTROL_FILE_PATH, decodeControlFile } from '../../postgres/control-file.ts';
import { forgeShutdownCheckpoint } from '../../postgres/forge-checkpoint.ts';
import { type Lsn, WAL_SEGMENT_SIZE } from '../../postgres/lsn.ts';
import { stampPageChecksum } from '../../postgres/page-checksum.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { BLOCKS_PER_SEGMENT } from '../../postgres/relation.ts';

export interface DirectoryJob {
  readonly pageserver: PageserverClient;
  readonly timelineId: string;
  /** The LSN to read at. The caller must hold a lease on it. */
  readonly lsn: Lsn;
  /** The empty directory to fill. */
  readonly staging: string;
  readonly user: UnixUser | undefined;
  readonly dataChecksums: boolean;
  readonly signal: AbortSignal;
}

/** Pages per request: enough to amortize the cost of a request, but too few to delay the pageserver's other clients. */
export const PAGES_PER_REQUEST = 128;
/** Number of files written concurrently. */
export const FILES_AT_ONCE = 8;
/**
 * Page requests in flight per exported file. Together with the request size and the number of concurrent files, this
 * bounds memory use to 64 MiB.
 */
const REQUESTS_AHEAD = 8;
const fsyncFile = promisify(fsync);
const RETRY_DELAYS_MS = [100, 500, 1_000, 2_000, 5_000, 10_000];

/** Writes all files of the Postgres data directory except relations and configuration. */
export function writeSmallFiles(job: DirectoryJob, basebackup: Basebackup, files: FileWriter): void {
  const { staging, user, dataChecksums } = job;
  if (user !== undefined) chownSync(staging, user.uid, user.gid);
  files.write(join(staging, GIT_IGNORE_FILE_NAME), Buffer.from(`${EVERYTHING}\n`));
  for (const directory of DATA_SUBDIRECTORIES) files.folder(join(staging, directory));
  for (const { db } of basebackup.databases) if (db !== 0) files.folder(join(staging, 'base', String(db)));
  for (const { path, bytes } of basebackup.files) files.write(join(staging, path), bytes);
  const forged = forgeShutdownCheckpoint({
    controlFile: { ...decodeControlFile(basebackup.controlFile), dataChecksumVersion: dataChecksums ? 1 : 0 },
    state: basebackup.checkPoint,
    lsn: basebackup.lsn,
    prevLsn: basebackup.prevRecordLsn,
    time: Math.floor(Date.now() / 1000),
    parameters: basebackup.parameters,
  });
  for (const { name, writes } of forged.segments) {
    files.writeSparse(join(staging, 'pg_wal', name), WAL_SEGMENT_SIZE, writes);
  }
  files.write(join(staging, CONTROL_FILE_PATH), forged.controlFile);
}

/** Yields one entry per relation segment file. An empty fork yields one empty file. */
export function* relationFiles(
  relations: readonly BasebackupRelation[],
): Generator<{ relation: BasebackupRelation; segment: number; blocks: number }> {
  for (const relation of relations) {
    let segment = 0;
    do {
      const blocks = Math.min(BLOCKS_PER_SEGMENT, relation.blocks - segment * BLOCKS_PER_SEGMENT);
      yield { relation, segment, blocks };
      segment++;
    } while (segment * BLOCKS_PER_SEGMENT < relation.blocks);
  }
}

export async function writeRelationFile(
  job: DirectoryJob,
  path: string,
  relation: BasebackupRelation,
  firstBlk: number,
  blocks: number,
  files: FileWriter,
  onWritten: (bytes: number) => void,
): Promise<void> {
  const file = files.create(path);
  const request = (at: number): Promise<Buffer> => {
    const pages = readPages(job, relation, firstBlk + at, Math.min(PAGES_PER_REQUEST, blocks - at));
    // Avoid an unhandled rejection: page requests are awaited in order, so this request is never awaited if an earlier
    // one fails.
    pages.catch(() => {});
    return pages;
  };
  try {
    const ahead: Promise<Buffer>[] = [];
    for (let at = 0, asked = 0; at < blocks; at += PAGES_PER_REQUEST) {
      for (; asked < blocks && ahead.length < REQUESTS_AHEAD; asked += PAGES_PER_REQUEST) ahead.push(request(asked));
      const pages = await ahead.shift()!;
      job.signal.throwIfAborted();
      if (job.dataChecksums) {
        for (let page = 0; page * BLOCK_SIZE < pages.length; page++) {
          stampPageChecksum(pages.subarray(page * BLOCK_SIZE, (page + 1) * BLOCK_SIZE), firstBlk + at + page);
        }
      }
      writeFully(file, pages, at * BLOCK_SIZE);
      onWritten(pages.length);
    }
    if (files.isDurable) await fsyncFile(file);
  } finally {
    closeSync(file);
  }
}

/** Reads pages with retries, because the pageserver may restart during a long job. */
export async function readPages(
  job: DirectoryJob,
  relation: BasebackupRelation,
  blk: number,
  count: number,
): Promise<Buffer> {
  const { spc, db, rel, sourceFork } = relation;
  const fork = { spc, db, rel, fork: sourceFork };
  const read = async (): Promise<Buffer> => {
    const pages = await job.pageserver.getPages(job.timelineId, fork, blk, count, job.lsn);
    if (pages.length === count * BLOCK_SIZE) return pages;
    throw new StrataError('internal', `requested ${count} pages, but received ${pages.length} bytes`);
  };
  return pRetry(read, {
    retries: RETRY_DELAYS_MS.length,
    minTimeout: 0,
    shouldRetry: ({ error, retriesConsumed }) =>
      errorTable[toStrataError(error).code].retry &&
      sleep(RETRY_DELAYS_MS[retriesConsumed], true, { signal: job.signal }),
  });
}

function writeFully(file: number, bytes: Buffer, position: number): void {
  for (let at = 0; at < bytes.length;) at += writeSync(file, bytes, at, bytes.length - at, position + at);
}

/** Creates files (0600) and directories (0700) owned by the Postgres user. The caller must fsync the directories. */
export class FileWriter {
  readonly #user: UnixUser | undefined;
  readonly isDurable: boolean;
  count = 0;

  constructor(user: UnixUser | undefined, { isDurable }: { readonly isDurable: boolean }) {
    this.isDurable = isDurable;
    this.#user = user;
  }

  folder(path: string): void {
    mkdirSync(path, { mode: 0o700 });
    if (this.#user !== undefined) chownSync(path, this.#user.uid, this.#user.gid);
  }

  /** Creates an empty file and returns its descriptor. The caller must fsync and close it. */
  create(path: string): number {
    const file = openSync(path, 'wx', 0o600);
    this.count++;
    if (this.#user !== undefined) chownSync(path, this.#user.uid, this.#user.gid);
    return file;
  }

  write(path: string, bytes: Buffer): void {
    this.writeSparse(path, bytes.length, [{ offset: 0, bytes }]);
  }

  writeSparse(
    path: string,
    length: number,
    writes: readonly { readonly offset: number; readonly bytes: Buffer }[],
  ): void {
    const file = this.create(path);
    try {
      ftruncateSync(file, length);
      for (const { offset, bytes } of writes) writeFully(file, bytes, offset);
      if (this.isDurable) fsyncSync(file);
    } finally {
      closeSync(file);
    }
  }
}
