/**
 * Keeps the caches of this host within one disk budget: the private directories of running and suspended computes, and
 * the bases that computes share. Once a second, it applies the decision of cache-decision.ts.
 */
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { HostCaches } from '../../api/settings/host-resources.ts';
import type { DiskMonitor } from '../../base/disk/disk-monitor.ts';
import { readDiskSpace } from '../../base/disk/disk-space.ts';
import type { Logger } from '../../base/log.ts';
import { counters } from '../../base/metrics.ts';
import type { BaseCompute } from '../../compute/base-compute.ts';
import type { Bases } from '../../compute/pgdata/bases.ts';
import { removeKeptCache } from '../../compute/pgdata/cache.ts';
import type { OwnWal } from '../../compute/wal/own-wal.ts';
import { type CacheState, decideCaches, hasRoomFor } from './cache-decision.ts';
import { CacheSizes, type EndpointCache, type SizedComputes } from './cache-sizes.ts';

export interface DiskBudgetOptions {
  readonly computesDir: string;
  /**
   * The disk space that all caches of the host's computes may use together. Undefined means half of the file system.
   */
  readonly limitBytes: number | undefined;
  readonly computes: BudgetedComputes;
  readonly ownWal: OwnWal;
  readonly disk: DiskMonitor;
  readonly log: Logger;
}

interface BudgetedComputes extends SizedComputes {
  readonly all: ReadonlyMap<string, BaseCompute>;
  readonly bases: Bases;
}

interface SharedCache extends CacheState {
  readonly baseId: string;
}

const DEFAULT_SHARE = 0.5;
/** The disk budget for compute caches if the file system does not report its size. */
const FALLBACK_BYTES = 64 * 1024 ** 3;
const INTERVAL_MS = 1_000;

const removals = counters('strata_cache_removals_total', 'Unused caches removed to free disk space', ['kind']);
const [privateRemovals, sharedRemovals] = [removals.of('private'), removals.of('shared')];

export class DiskBudget {
  readonly sizes: CacheSizes;
  readonly #options: DiskBudgetOptions;
  readonly #closing = new AbortController();
  /** Resolves when the compute directories that existed at this process's start have had their disk usage measured. */
  readonly #measured: Promise<void>;
  readonly #enforcing: Promise<void>;

  constructor(options: DiskBudgetOptions) {
    this.#options = options;
    this.sizes = new CacheSizes(options.computesDir, options.computes);
    this.#measured = this.#logFailure(this.sizes.refresh(this.#closing.signal));
    this.#enforcing = this.#keepEnforcing();
  }

  async use(): Promise<HostCaches> {
    await this.#measured;
    const sum = (caches: readonly CacheState[]): number => caches.reduce((total, { bytes }) => total + bytes, 0);
    const limitBytes = this.#limitOf(readDiskSpace(this.#options.computesDir).totalBytes);
    const { bases, all } = this.#options.computes;
    return {
      limitBytes,
      sharedBytes: sum(this.#bases(bases.listInUse())) + bases.unusedBytes,
      privateBytes: sum(this.sizes.list(all.keys())) + this.sizes.stoppedBytes,
    };
  }

  async close(): Promise<void> {
    this.#closing.abort();
    await this.#enforcing;
  }

  #limitOf(totalBytes: number): number {
    return this.#options.limitBytes ?? (Math.floor(totalBytes * DEFAULT_SHARE) || FALLBACK_BYTES);
  }

  #bases(bases = this.#options.computes.bases.list()): SharedCache[] {
    return bases.map(({ id, bytes, usedAtMs, isInUse }) => ({
      ...{ baseId: id, bytes, pageBytes: bytes, usedAtMs },
      isBase: true,
      state: isInUse ? 'in use' : 'unused',
    }));
  }

  async #keepEnforcing(): Promise<void> {
    const { signal } = this.#closing;
    await this.#measured;
    while (await sleep(INTERVAL_MS, true, { signal, ref: false }).catch(() => false)) {
      await this.#logFailure(this.#enforce());
    }
  }

  async #enforce(): Promise<void> {
    const { computesDir, computes, disk } = this.#options;
    await computes.bases.removeSuperseded(Date.now());
    await this.sizes.refresh(this.#closing.signal);
    const space = readDiskSpace(computesDir);
    const budgetBytes = this.#limitOf(space.totalBytes);
    const state = { ...space, budgetBytes, isFull: disk.level !== 'ok' };
    const inUse = [...this.sizes.list(computes.all.keys()), ...this.#bases(computes.bases.listInUse())];
    const otherBytes = this.sizes.stoppedBytes + computes.bases.unusedBytes;
    // Thousands of caches can be unused, so list them only if some may have to be removed.
    const { removed, limits } = hasRoomFor(inUse, otherBytes, state)
      ? decideCaches(inUse, state, Date.now(), otherBytes)
      : decideCaches([...this.sizes.list(), ...this.#bases()], state, Date.now());
    computes.bases.setDefaultLimit(budgetBytes);
    for (const [cache, limitBytes] of limits) {
      if ('baseId' in cache) this.#limitBase(cache, limitBytes);
      else computes.all.get(cache.endpointId)?.cacheLimit.set(limitBytes, cache.bytes);
    }
    // Stop removing caches once this pass has run for INTERVAL_MS. Removing gigabytes takes long, and must not delay
    // the next pass, which updates the cache limits.
    const deadlineMs = performance.now() + INTERVAL_MS;
    for (const cache of removed) {
      if (performance.now() > deadlineMs || this.#closing.signal.aborted) break;
      await this.#logFailure('baseId' in cache ? this.#removeBase(cache) : this.#removePrivate(cache));
    }
  }

  #limitBase({ baseId, bytes }: SharedCache, limitBytes: number): void {
    const { bases, all } = this.#options.computes;
    bases.setLimit(baseId, limitBytes);
    if (bytes <= limitBytes) return;
    const user = [...all.values()].find((compute) => compute.baseId === baseId && !compute.isStopping);
    user?.cacheLimit.trim();
  }

  async #removeBase({ baseId, bytes }: SharedCache): Promise<void> {
    if (!(await this.#options.computes.bases.remove(baseId))) return;
    sharedRemovals.value++;
    this.#options.log.info({ baseId, bytes }, 'removed an unused shared cache to free disk space');
  }

  async #removePrivate({ endpointId, bytes }: EndpointCache): Promise<void> {
    const { computesDir, computes, ownWal, log } = this.#options;
    const cacheDir = join(computesDir, endpointId);
    if (computes.isInUse(endpointId) || ownWal.isAheadIn(cacheDir)) return;
    if (!(await removeKeptCache(cacheDir).finally(() => this.sizes.noteChange(endpointId)))) return;
    privateRemovals.value++;
    log.info({ endpoint: endpointId, bytes }, 'removed the cache of a suspended endpoint to free disk space');
  }

  #logFailure(work: Promise<void>): Promise<void> {
    return work.catch((error: unknown) =>
      this.#options.log.warn({ err: error }, 'could not keep the compute caches within their disk budget'),
    );
  }
}
