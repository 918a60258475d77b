/**
 * Writes the platform's heartbeat, and watches for a recovery that replaces the platform. The setting `replaced-at`
 * remembers such a recovery, in case the store is unreachable at the next start.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { Cleanup } from '../../base/process/cleanup.ts';
import type { StoreAccess } from '../../base/store-access.ts';
import type { StoreOwnership } from '../../control/core/store-ownership.ts';
import { leaveSources } from '../../control/metadata/metadata-copy.ts';
import type { Metadata } from '../../control/metadata/metadata.ts';
import { db } from '../../control/metadata/query.ts';
import { Settings } from '../../control/metadata/settings.ts';
import type { ObjectSeries } from '../../object-store/object-series.ts';
import type { ObjectStore } from '../../object-store/object-store.ts';
import { openObjectStore } from '../../object-store/open-object-store.ts';
import {
  HEARTBEAT_INTERVAL_MS,
  heartbeatsOf,
  replacedAtMs,
  restoreClaims,
  writeHeartbeat,
} from '../../object-store/ownership.ts';

export interface OwnershipOptions {
  readonly url: string;
  readonly access?: StoreAccess;
  /** The store at `url`, opened without an epoch and a key. By default, the watch opens it. */
  readonly store?: ObjectStore;
  readonly metadata: Metadata;
  /** A cluster keeps working while its control plane is stopped, and while the store is unreachable. */
  readonly isCluster?: boolean;
  readonly progress: (text: string) => void;
  readonly log: Logger;
}

const CHECK_INTERVAL_MS = 2_000;
const CLAIMS_INTERVAL_MS = 600_000;
const TIMEOUT_MS = 5_000;
/** How long an unreachable store may delay a shutdown, or the failover of a cluster's control plane. */
const BRIEF_TIMEOUT_MS = 1_000;

/** Resolves after the first check. Returns undefined if the platform does not upload continuously. */
export async function watchOwnership(options: OwnershipOptions, cleanup: Cleanup): Promise<StoreOwnership | undefined> {
  const { url, access = {}, metadata } = options;
  if (access.ownerEpoch === undefined) {
    becomeIndependent(metadata);
    return undefined;
  }
  // The heartbeat is not encrypted, because a recovery reads it before it has a key.
  const store = options.store ?? (await openObjectStore(url));
  const watch = new OwnershipWatch(options, store, access.ownerEpoch);
  await watch.start();
  cleanup.add(() => watch.close());
  return watch;
}

class OwnershipWatch implements StoreOwnership {
  replaced: StrataError | undefined;
  isStoreDown = false;
  lastMetadata?: string;
  readonly epoch: number;
  readonly uploadIntervalMs: number;
  readonly #options: OwnershipOptions;
  readonly #store: ObjectStore;
  readonly #heartbeats: ObjectSeries;
  readonly #settings: Settings;
  readonly #closing = new AbortController();
  #claimsCheckedAtMs = -Infinity;
  #loops: Promise<unknown> | undefined;
  #stopWork = (): void => {};

  constructor(options: OwnershipOptions, store: ObjectStore, epoch: number) {
    this.#options = options;
    this.#store = store;
    this.#heartbeats = heartbeatsOf(store, epoch);
    this.epoch = epoch;
    this.#settings = new Settings(options.metadata);
    this.uploadIntervalMs = options.access!.uploadIntervalMs!;
  }

  async start(): Promise<void> {
    const { isCluster, metadata } = this.#options;
    if (isCluster) {
      const recorded = this.#settings.get('replaced-at');
      if (recorded !== undefined) this.#noteReplaced(Number(recorded));
      await this.#check(BRIEF_TIMEOUT_MS).catch(() => {});
    } else {
      await this.#check();
      if (this.replaced === undefined) becomeIndependent(metadata);
    }
    this.#loops = Promise.all([
      this.#repeat(CHECK_INTERVAL_MS, async () => (this.replaced ? this.#stopWork() : this.#check())),
      this.#repeat(HEARTBEAT_INTERVAL_MS, async () => {
        const limits = { timeoutMs: TIMEOUT_MS, signal: this.#closing.signal };
        if (this.replaced !== undefined) return;
        await writeHeartbeat(this.#heartbeats, 'running', { ...limits, lastMetadata: this.lastMetadata });
        if (performance.now() - this.#claimsCheckedAtMs < CLAIMS_INTERVAL_MS) return;
        await restoreClaims(this.#store, this.epoch, limits);
        this.#claimsCheckedAtMs = performance.now();
      }),
    ]);
  }

  async verify(): Promise<void> {
    await this.#check();
    if (this.replaced !== undefined) throw this.replaced;
  }

  whileReplaced(stopWork: () => void): void {
    this.#stopWork = stopWork;
    if (this.replaced !== undefined) stopWork();
  }

  async close(): Promise<void> {
    this.#closing.abort();
    await this.#loops;
    if (this.replaced !== undefined || this.#options.isCluster) return;
    const call = { timeoutMs: BRIEF_TIMEOUT_MS, lastMetadata: this.lastMetadata };
    await writeHeartbeat(this.#heartbeats, 'stopped', call).catch(() => {});
  }

  async #check(timeoutMs = TIMEOUT_MS): Promise<void> {
    if (this.replaced !== undefined) return;
    const limits = { timeoutMs, signal: this.#closing.signal };
    const ask = () => replacedAtMs(this.#store, this.epoch, limits);
    let atMs: number | undefined;
    try {
      // One timeout proves no outage, because this process may have been paused.
      atMs = await ask().catch((error: unknown) => (timeoutMs < TIMEOUT_MS ? Promise.reject(error) : ask()));
    } catch (error) {
      this.isStoreDown ||= timeoutMs === TIMEOUT_MS;
      const { message } = toStrataError(error);
      throw new StrataError('unavailable', `cannot check that this platform still owns its object store: ${message}`);
    }
    this.isStoreDown = false;
    if (atMs !== undefined) this.#noteReplaced(atMs);
  }

  #noteReplaced(atMs: number): void {
    if (this.replaced !== undefined) return;
    const { log, progress } = this.#options;
    const message =
      `this platform was replaced by a recovery from its object store at ${new Date(atMs).toISOString()}: ` +
      'use the recovered platform; to save the last commits of a branch, run "strata export" here';
    this.replaced = new StrataError('forbidden', message);
    log.error(message);
    progress(message);
    this.#stopWork();
    this.#settings.set('replaced-at', String(atMs));
  }

  async #repeat(intervalMs: number, work: () => Promise<void>): Promise<void> {
    const { signal } = this.#closing;
    while (!signal.aborted) {
      // The uploads report an unreachable store.
      await work().catch((error: unknown) => this.#options.log.debug({ err: error }, 'could not watch the store'));
      await sleep(intervalMs, undefined, { signal }).catch(() => {});
    }
  }
}

/** A replaced platform that is given another store may work again, but its sources belong to its successor. */
function becomeIndependent(metadata: Metadata): void {
  if (new Settings(metadata).get('replaced-at') === undefined) return;
  metadata.transaction(() => {
    leaveSources(metadata, 'the platform was replaced by a recovery');
    metadata.run(db.deleteFrom('settings').where('name', '=', 'replaced-at'));
  });
}
