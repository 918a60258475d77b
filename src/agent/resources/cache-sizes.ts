/**
 * Tracks the disk space of each endpoint's directory. A directory is measured when its compute stops, and at the
 * platform's start unless its mark has the size. While a compute runs, its size is estimated from the last measurement
 * and the counters in its page map. Those counters miss WAL and temporary files, so running computes are also measured
 * again, for a small share of the time.
 */
import { lstatSync } from 'node:fs';
import { join } from 'node:path';
import { setImmediate as yieldToOthers } from 'node:timers/promises';
import { sharedTurn } from '../../base/concurrency/own-turn.ts';
import { ASIDE_SUFFIX, listIfExists, noteCacheSize, readCacheMark } from '../../compute/pgdata/cache.ts';
import type { CacheUse } from '../../compute/pgdata/page-map.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import type { CacheState } from './cache-decision.ts';

export interface SizedComputes {
  readonly all: ReadonlyMap<string, { cacheUse(): CacheUse | undefined }>;
  /** Whether the endpoint's compute is starting, running or stopping. */
  isInUse(endpointId: string): boolean;
}

export interface EndpointCache extends CacheState {
  readonly endpointId: string;
}

interface Measurement {
  readonly bytes: number;
  readonly atMs: number;
  /**
   * The compute's page counts, from its page map, at the time when the directory's size was measured. Comparing them
   * with the current counts gives an estimate of the directory's growth since then. Undefined if no compute was
   * running.
   */
  readonly counted: CacheUse | undefined;
  /**
   * The time at which the directory became a kept cache, in milliseconds. Undefined if no future compute start can
   * reuse the directory.
   */
  readonly keptAtMs: number | undefined;
}

const STAT_BLOCK_BYTES = 512;
const MEASURE_AGAIN_MS = 5_000;
/** The fraction of time that may be spent measuring the disk usage of running computes. */
const MEASURING_SHARE = 0.02;

export class CacheSizes {
  readonly #computesDir: string;
  readonly #computes: SizedComputes;
  readonly #measurements = new Map<string, Measurement>();
  #measuredBytes = 0;
  readonly #changed: Set<string>;
  /** The endpoints whose directories are as the previous process left them. */
  readonly #untouched: Set<string>;
  /** For each running endpoint: its cache counters, and when they last changed. */
  readonly #activity = new Map<string, { readonly count: number; readonly atMs: number }>();
  #pausedUntilMs = 0;

  constructor(computesDir: string, computes: SizedComputes) {
    this.#computesDir = computesDir;
    this.#computes = computes;
    this.#changed = new Set(listIfExists(computesDir).filter((name) => name.startsWith('ep-')));
    this.#untouched = new Set(this.#changed);
  }

  /**
   * Marks the disk usage of the endpoint's directory as outdated, so that it is measured again. Call when the
   * endpoint's compute has started or stopped, or some of its files were removed.
   */
  noteChange(endpointId: string): void {
    this.#changed.add(endpointId);
    this.#untouched.delete(endpointId);
    this.#activity.delete(endpointId);
  }

  /** Measures the exact disk space of the endpoint's directory. */
  async bytesOf(endpointId: string): Promise<number> {
    if (this.#changed.has(endpointId) || this.#computes.isInUse(endpointId)) await this.#measure(endpointId);
    return this.#measurements.get(endpointId)?.bytes ?? 0;
  }

  /** Measures the disk usage of the endpoint directories that have changed, and of some running computes. */
  async refresh(signal: AbortSignal): Promise<void> {
    for (const endpointId of Array.from(this.#changed)) {
      if (signal.aborted) return;
      if (this.#computes.all.has(endpointId)) {
        this.#changed.delete(endpointId);
        // Discard the endpoint's last disk usage measurement. It might describe an earlier data directory, not the one
        // that the running compute uses.
        this.#record(endpointId, undefined);
      } else {
        await this.#measure(endpointId);
      }
    }
    const startMs = performance.now();
    const measuredAtMs = (endpointId: string): number => this.#measurements.get(endpointId)?.atMs ?? -Infinity;
    const due = [...this.#computes.all.keys()].filter((id) => startMs - measuredAtMs(id) >= MEASURE_AGAIN_MS);
    for (const endpointId of due.sort((a, b) => measuredAtMs(a) - measuredAtMs(b) || 0)) {
      if (this.#pausedUntilMs > startMs || signal.aborted) break;
      const busyMs = await this.#measure(endpointId);
      this.#pausedUntilMs = Math.max(this.#pausedUntilMs, startMs - 1_000) + busyMs / MEASURING_SHARE;
    }
  }

  /** The disk space of all endpoints that have no running compute. */
  get stoppedBytes(): number {
    const running = [...this.#computes.all.keys()];
    return running.reduce((rest, id) => rest - (this.#measurements.get(id)?.bytes ?? 0), this.#measuredBytes);
  }

  /** Describes the caches of the given endpoints, or else of all endpoints. */
  list(ids: Iterable<string> = new Set([...this.#measurements.keys(), ...this.#computes.all.keys()])): EndpointCache[] {
    return Array.from(ids, (endpointId): EndpointCache => {
      const { bytes = 0, counted, keptAtMs } = this.#measurements.get(endpointId) ?? {};
      const use = this.#computes.all.get(endpointId)?.cacheUse();
      if (use === undefined) {
        const isKept = keptAtMs !== undefined && !this.#changed.has(endpointId) && !this.#computes.isInUse(endpointId);
        return { endpointId, bytes, pageBytes: 0, usedAtMs: keptAtMs ?? 0, state: isKept ? 'unused' : 'pinned' };
      }
      const pageBytes = use.pages * BLOCK_SIZE;
      const isMeasured = counted !== undefined && !this.#changed.has(endpointId);
      const knownBytes = Math.max(pageBytes, isMeasured ? bytes + (use.pages - counted.pages) * BLOCK_SIZE : 0);
      // Estimate the cache's growth from blocks that are too new to have an entry in the page map. The shim cannot
      // count such blocks, and counts the writes to them instead. One block can be written several times, so the
      // estimate is only an upper bound.
      const unconfirmedBytes = isMeasured ? Math.max(0, use.writtenBeyond - counted.writtenBeyond) * BLOCK_SIZE : 0;
      const usedAtMs = this.#usedAtMs(endpointId, use);
      return {
        endpointId,
        bytes: knownBytes + unconfirmedBytes,
        pageBytes,
        unconfirmedBytes,
        usedAtMs,
        state: 'in use',
      };
    });
  }

  #record(endpointId: string, measurement: Measurement | undefined): void {
    this.#measuredBytes += (measurement?.bytes ?? 0) - (this.#measurements.get(endpointId)?.bytes ?? 0);
    if (measurement === undefined) this.#measurements.delete(endpointId);
    else this.#measurements.set(endpointId, measurement);
  }

  #usedAtMs(endpointId: string, { hits, misses, writtenBeyond }: CacheUse): number {
    const count = hits + misses + writtenBeyond;
    if (this.#activity.get(endpointId)?.count !== count) this.#activity.set(endpointId, { count, atMs: Date.now() });
    return this.#activity.get(endpointId)!.atMs;
  }

  /**
   * Measures the disk usage of the endpoint's directory. Resolves to the milliseconds of work that the measurement
   * took.
   */
  async #measure(endpointId: string): Promise<number> {
    this.#changed.delete(endpointId);
    const directory = join(this.#computesDir, endpointId);
    const use = this.#computes.all.get(endpointId)?.cacheUse();
    const { keptAtMs, sizeBytes } = readCacheMark(directory) ?? {};
    if (this.#untouched.delete(endpointId) && sizeBytes !== undefined) {
      this.#record(endpointId, { bytes: sizeBytes, atMs: performance.now(), counted: use, keptAtMs });
      return yieldToOthers(0);
    }
    const { bytes, busyMs } = await allocatedBytes(directory);
    this.#record(endpointId, bytes === 0 ? undefined : { bytes, atMs: performance.now(), counted: use, keptAtMs });
    if (keptAtMs !== undefined && !this.#computes.isInUse(endpointId)) noteCacheSize(directory, keptAtMs, bytes);
    return busyMs;
  }
}

/**
 * Returns the disk space that a directory uses. Counts allocated blocks rather than file sizes, because relation files
 * are sparse. Skips data directories that are being removed.
 */
async function allocatedBytes(directory: string): Promise<{ bytes: number; busyMs: number }> {
  const pending = listIfExists(directory).flatMap((name) =>
    name.endsWith(ASIDE_SUFFIX) ? [] : `${directory}/${name}`,
  );
  let [bytes, busyMs] = [0, 0];
  while (pending.length > 0) {
    await sharedTurn('cache sizes');
    const startMs = performance.now();
    do {
      const path = pending.pop()!;
      const status = lstatSync(path, { throwIfNoEntry: false });
      bytes += (status?.blocks ?? 0) * STAT_BLOCK_BYTES;
      if (status?.isDirectory() === true) for (const name of listIfExists(path)) pending.push(`${path}/${name}`);
    } while (pending.length > 0 && performance.now() - startMs < 1);
    busyMs += performance.now() - startMs;
  }
  return { bytes, busyMs };
}
