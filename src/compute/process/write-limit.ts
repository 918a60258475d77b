/**
 * The files through which the agent restricts a compute's writes. The shim enforces them (shim/wal/disk.c), so SQL
 * cannot lift a limit. Writes then fail with SQLSTATE 53100, while reads, DROP and TRUNCATE work.
 *
 *   <socket directory>/write-limit   three lines for each limit: the condition, the error's message, and its hint
 *   <socket directory>/file-copy     empty; without it, CREATE DATABASE uses STRATEGY WAL_LOG instead of FILE_COPY
 *
 * The first limit that applies counts, and no file means no limit. The files are beside the compute's socket, because
 * that is usually not on the disk that is filling up.
 */
import { chmodSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { WriteRefusal } from '../../api/settings/quotas.ts';
import type { Logger } from '../../base/log.ts';

export interface WriteLimit extends WriteRefusal {
  /**
   * `short` applies only while a disk has less than `SHORT_FACTOR` times its required space free. `quota` always
   * applies, but allows temporary files and log messages.
   */
  readonly when: 'always' | 'short' | 'quota';
}

/** A quota's limit ends after this time, unless the control plane repeats it. */
const QUOTA_LEASE_MS = 300_000;

/** The limits of one running compute. After a failure to write the file, the next call tries again. */
export class WriteLimits {
  readonly #socketDir: string;
  readonly #isStopping: () => boolean;
  readonly #log: Logger;
  #disk: WriteLimit | undefined;
  #quota: WriteLimit | undefined;
  #lease: NodeJS.Timeout | undefined;
  #written = '';
  #hasFailed = false;

  constructor(socketDir: string, isStopping: () => boolean, log: Logger) {
    this.#socketDir = socketDir;
    this.#isStopping = isStopping;
    this.#log = log;
  }

  setDisk(limit: WriteLimit | undefined): void {
    this.#disk = limit;
    this.#write();
  }

  setQuota(refusal: WriteRefusal | undefined): void {
    clearTimeout(this.#lease);
    this.#quota = refusal && { ...refusal, when: 'quota' };
    this.#lease = refusal && setTimeout(() => this.setQuota(undefined), QUOTA_LEASE_MS).unref();
    this.#write();
  }

  /** Only production may copy files, because the limits cannot count a copy that is not in the WAL. */
  setProduction(isProduction: boolean): void {
    const path = fileCopyFileOf(this.#socketDir);
    try {
      rmSync(path, { force: true });
      if (isProduction) writeFileSync(path, '', { flag: 'wx' });
    } catch (error) {
      this.#log.warn({ err: error }, 'could not change whether STRATEGY FILE_COPY is allowed');
    }
  }

  #write(): void {
    const limits = [this.#disk, this.#quota].filter((limit) => limit !== undefined);
    const text = textOf(limits);
    if (text === this.#written || this.#isStopping()) return;
    try {
      setWriteLimits(this.#socketDir, limits);
      this.#written = text;
    } catch (error) {
      if (!this.#hasFailed) this.#log.warn({ err: error }, 'could not change the limit on writes');
    }
    this.#hasFailed = text !== this.#written;
  }
}

export function writeLimitFileOf(socketDir: string): string {
  return join(socketDir, 'write-limit');
}

export function fileCopyFileOf(socketDir: string): string {
  return join(socketDir, 'file-copy');
}

/** Replaces the limits. They take effect within 10 ms. */
export function setWriteLimits(socketDir: string, limits: readonly WriteLimit[]): void {
  const path = writeLimitFileOf(socketDir);
  if (limits.length === 0) return rmSync(path, { force: true });
  // The directory belongs to the Postgres user, so the write must not follow a link that is already there.
  rmSync(`${path}.new`, { force: true });
  writeFileSync(`${path}.new`, textOf(limits), { flag: 'wx' });
  chmodSync(`${path}.new`, 0o644); // Postgres can run as another user, and must read the file under any umask.
  renameSync(`${path}.new`, path);
}

function textOf(limits: readonly WriteLimit[]): string {
  return limits.map(({ when, message, hint }) => `${when}\n${message}\n${hint}\n`).join('');
}
