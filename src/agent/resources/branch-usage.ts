/**
 * Counts the disk space that each timeline has consumed since its computes were first measured: its WAL, and the growth
 * of its computes' directories and logs. The directories hold changed pages, temporary files, unlogged tables, and the
 * WAL that replication slots retain. Pages that can be evicted do not count, because the disk budget limits them. A
 * count outlives the computes, so a suspend or a deletion does not reset it.
 */
import { statSync } from 'node:fs';
import type { ComputeSpec } from '../../api/control.ts';
import { OLD_LINES } from '../../base/log-file.ts';
import { within } from '../../base/time-limit.ts';
import type { CacheUse } from '../../compute/pgdata/page-map.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import type { CacheSizes } from './cache-sizes.ts';

export interface MeasuredCompute {
  readonly spec: ComputeSpec;
  readonly logFile: string;
  readonly isStopping: boolean;
  cacheUse(): CacheUse | undefined;
  /** A replica has neither of these, because it writes no WAL. */
  readonly commitLsn?: Lsn;
  flushLsn?(): Promise<Lsn>;
}

export interface Usage {
  readonly timelineId: string;
  readonly branchId: string;
  walBytes: number;
  cacheBytes: number;
  logBytes: number;
}

/** The values at a compute's last measurement. */
interface Reading {
  readonly usage: Usage;
  atMs: number;
  /** True while a requested measurement of the directory has yet to begin. */
  isDue: boolean;
  /** No measurement of the directory begins before this time. It is infinite while one is in progress. */
  pausedUntilMs: number;
  lsn: Lsn;
  cacheBytes?: number;
  logBytes?: number;
}

/** How long one round of measurements may take. The computes that have waited longest go first. */
const ROUND_MS = 50;
/** The pause after a slow measurement of a directory is at most this long. */
const PAUSE_MS_MAX = 1_000;
/** Consumption counts half after this time, because it then says little about who is filling the disk. */
const HALF_LIFE_MS = 3600_000;
const FORGOTTEN_BYTES = 64 * 1024;

export class BranchUsage {
  readonly #sizes: Pick<CacheSizes, 'bytesOf'>;
  readonly #usages = new Map<string, Usage>();
  readonly #readings = new Map<MeasuredCompute, Reading>();
  #agedAtMs = performance.now();

  constructor(sizes: Pick<CacheSizes, 'bytesOf'>) {
    this.#sizes = sizes;
  }

  get all(): Usage[] {
    return [...this.#usages.values()];
  }

  /** Sets the computes that are counted from now on. */
  follow(computes: readonly MeasuredCompute[]): void {
    const running = new Set(computes);
    for (const [compute, reading] of this.#readings) {
      advance(reading, compute.commitLsn);
      if (!running.has(compute)) this.#readings.delete(compute);
    }
    for (const compute of computes.filter((each) => !this.#readings.has(each))) {
      const { timelineId, branchId } = compute.spec;
      const usage = this.#usages.get(timelineId) ?? { timelineId, branchId, walBytes: 0, cacheBytes: 0, logBytes: 0 };
      this.#usages.set(timelineId, usage);
      this.#readings.set(compute, { usage, atMs: 0, isDue: true, pausedUntilMs: 0, lsn: compute.commitLsn ?? 0 });
    }
  }

  /** Measures the computes whose last measurement is older than `ageMs`. */
  async measure(ageMs: number): Promise<void> {
    const startMs = performance.now();
    for (const reading of this.#readings.values()) reading.isDue ||= startMs - reading.atMs >= ageMs;
    const due = [...this.#readings].filter(([, { isDue }]) => isDue);
    for (const [compute, reading] of due.sort(([, a], [, b]) => a.atMs - b.atMs)) {
      if (performance.now() - startMs > ROUND_MS) break;
      if (compute.isStopping) continue;
      reading.atMs = performance.now();
      // The commit LSN can be hundreds of megabytes behind. Late results count when they arrive.
      const asked = compute.flushLsn?.().then((lsn) => advance(reading, lsn));
      const measured = reading.pausedUntilMs <= reading.atMs && this.#measureFiles(compute, reading);
      await within(ROUND_MS, Promise.allSettled([asked, measured])).catch(() => {});
    }
  }

  /** A directory with many files is measured at most half of the time, and delays no other compute's measurement. */
  async #measureFiles(compute: MeasuredCompute, reading: Reading): Promise<void> {
    const startMs = performance.now();
    Object.assign(reading, { isDue: false, pausedUntilMs: Infinity });
    const directoryBytes = await this.#sizes.bytesOf(compute.spec.endpointId).finally(() => {
      reading.pausedUntilMs = performance.now() + Math.min(PAUSE_MS_MAX, performance.now() - startMs);
    });
    if (compute.isStopping) return;
    const cacheBytes = directoryBytes - (compute.cacheUse()?.pages ?? 0) * BLOCK_SIZE;
    const logBytes = sizeOf(compute.logFile) + sizeOf(compute.logFile + OLD_LINES);
    const { usage } = reading;
    usage.cacheBytes = Math.max(0, usage.cacheBytes + cacheBytes - (reading.cacheBytes ?? cacheBytes));
    usage.logBytes = Math.max(0, usage.logBytes + logBytes - (reading.logBytes ?? logBytes));
    Object.assign(reading, { cacheBytes, logBytes });
  }

  /** Reduces the counts by the time that has passed, except for the timelines in `kept`. */
  age(kept: Pick<ReadonlySet<string>, 'has'>): void {
    const nowMs = performance.now();
    const factor = 0.5 ** ((nowMs - this.#agedAtMs) / HALF_LIFE_MS);
    this.#agedAtMs = nowMs;
    const running = new Set(Array.from(this.#readings.values(), ({ usage }) => usage));
    for (const usage of this.#usages.values()) {
      if (kept.has(usage.timelineId)) continue;
      usage.walBytes *= factor;
      usage.cacheBytes *= factor;
      usage.logBytes *= factor;
      const isNegligible = usage.walBytes + usage.cacheBytes + usage.logBytes < FORGOTTEN_BYTES;
      if (isNegligible && !running.has(usage)) this.#usages.delete(usage.timelineId);
    }
  }

  forget(timelineId: string): void {
    const usage = this.#usages.get(timelineId);
    this.#usages.delete(timelineId);
    for (const [compute, reading] of this.#readings) if (reading.usage === usage) this.#readings.delete(compute);
  }

  clear(): void {
    this.#usages.clear();
    this.#readings.clear();
  }
}

function advance(reading: Reading, lsn: Lsn = 0): void {
  reading.usage.walBytes += Math.max(0, lsn - reading.lsn);
  reading.lsn = Math.max(reading.lsn, lsn);
}

function sizeOf(path: string): number {
  return statSync(path, { throwIfNoEntry: false })?.size ?? 0;
}
