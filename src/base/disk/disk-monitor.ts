/**
 * Watches the file systems of a platform: tells whether they are full, logs changes, and reserves emergency disk space
 * again after it was used.
 */
import { StrataError } from '../errors.ts';
import { formatBytes } from '../format.ts';
import type { Logger } from '../log.ts';
import type { DiskReserve } from './disk-reserve.ts';
import { type DiskLevel, type DiskSpace, readDiskSpace } from './disk-space.ts';

export const FREE_SPACE_ADVICE = 'free some space, or delete unused branches with "strata branches delete --now"';

const CHECK_INTERVAL_MS = 1_000;

export class DiskMonitor {
  readonly reserve: DiskReserve;
  readonly #paths: readonly string[];
  readonly #log: Logger;
  #timer: NodeJS.Timeout | undefined;
  #refilling: Promise<void> | undefined;
  #wasFull = false;

  constructor(paths: readonly string[], reserve: DiskReserve, log: Logger) {
    this.#paths = paths;
    this.reserve = reserve;
    this.#log = log;
  }

  get level(): DiskLevel {
    return this.shortage()?.level ?? 'ok';
  }

  /** Measures the file systems, and returns the fullest. Returns undefined if all have enough space. */
  shortage(): (DiskSpace & { readonly path: string }) | undefined {
    const all = this.#paths.map((path) => ({ ...readDiskSpace(path), path }));
    return all.find(({ level }) => level === 'exhausted') ?? all.find(({ level }) => level === 'low');
  }

  /**
   * Builds the `disk-full` error for a request that needs disk space. The message names no path, because
   * unauthenticated clients can see it.
   */
  error(cause?: unknown): StrataError {
    const shortage = this.shortage();
    // A write can fail although no monitored disk is short of space: it hit a quota (EDQUOT), or an unmonitored disk is
    // full (ENOSPC). Put the error code in the message, so that the user can tell these cases apart.
    const code = /\b(?:ENOSPC|EDQUOT)\b/.exec(String(cause))?.[0];
    const failure = code === undefined ? 'the disk is full' : `the disk is full (${code})`;
    const problem = shortage === undefined ? failure : describeShortage(shortage);
    return new StrataError('disk-full', `${problem}: ${FREE_SPACE_ADVICE}`, { cause });
  }

  start(): void {
    this.#timer = setInterval(() => this.#check(), CHECK_INTERVAL_MS).unref();
    this.#check();
  }

  async close(): Promise<void> {
    clearInterval(this.#timer);
    await this.#refilling;
  }

  #check(): void {
    const shortage = this.shortage();
    if (shortage !== undefined && !this.#wasFull) this.#log.error({ path: shortage.path }, describeShortage(shortage));
    if (shortage === undefined && this.#wasFull) this.#log.info('the disk has free space again');
    this.#wasFull = shortage !== undefined;
    this.#refilling ??= this.reserve
      .refill()
      .catch((error: unknown) => this.#log.debug({ err: error }, 'could not refill the disk reserve'))
      .finally(() => (this.#refilling = undefined));
  }
}

export function describeShortage({ freeBytes, requiredBytes, freeInodes, requiredInodes }: DiskSpace): string {
  return freeBytes < requiredBytes
    ? `the disk is full (${formatBytes(freeBytes)} free, ${formatBytes(requiredBytes)} required)`
    : `the disk is full (${freeInodes} inodes free, ${requiredInodes} required)`;
}
