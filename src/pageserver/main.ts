/**
 * The pageserver process. It streams WAL from the safekeepers, stores the history of each page, and serves pages at any
 * LSN.
 */

import type { TenantService } from '../api/cluster/attachments.ts';
import type { PageserverProcessConfig } from '../api/process-config.ts';
import { lockDirectory } from '../base/disk/directory-lock.ts';
import { trimHeap } from '../base/heap/trim.ts';
import { createLog, type Logger } from '../base/log.ts';
import type { Metric } from '../base/metrics.ts';
import { currentRequestId } from '../base/request-id.ts';
import type { IdleHooks } from '../base/process/idle-memory.ts';
import { serveRpc } from '../base/net/rpc.ts';
import type { Identity } from '../base/trust/identity.ts';
import type { SafekeeperAddress } from '../api/safekeeper.ts';
import { runServiceProcess } from '../base/process/service-process.ts';
import { enableBackgroundReads } from './disk/kernel-cache.ts';
import { ThreadCompactor } from './upkeep/compactor.ts';
import { ThreadFlusher } from './upkeep/flusher.ts';
import { Indexed, retentionStartLsn } from './timeline/indexed-timeline.ts';
import { slotLsnsAt } from './ingest/decoding-files.ts';
import { pageserverMethods } from './serve/methods/methods.ts';
import { PageService } from './serve/page-service.ts';
import { PageThreads } from './serve/page-threads.ts';
import { Repairs } from './serve/repair.ts';
import { stateMetrics } from './serve/state-metrics.ts';
import { replayValue } from './timeline/replay.ts';
import { Eviction } from './store/eviction.ts';
import type { ObjectStore } from '../object-store/object-store.ts';
import { MovableStore } from '../object-store/moving/movable-store.ts';
import { BRIEF_RETRY } from '../object-store/retry.ts';
import { type Generations, GenerationsClient } from '../api/generations.ts';
import { replaceCorruptIndexes, takeGeneration } from './remote/reconcile.ts';
import { Remote } from './remote/remote.ts';
import { removeUnfinished, restoreAtStart, restoreTimeline } from './remote/restore.ts';
import { type StoreLimits, Timelines, type TimelinesOptions } from './store/timelines.ts';
import { TenantRemotes } from './tenants/tenant-remotes.ts';
import { Tenants } from './tenants/tenants.ts';
import { threadCount } from './thread-count.ts';
import { readWalOfAny, WalReceiver } from './ingest/wal-receiver.ts';

export interface PageserverConfig {
  readonly dataDir: string;
  readonly host: string;
  /** The RPC port, or 0 for any free port. */
  readonly rpcPort: number;
  /** The page service port, or 0 for any free port. */
  readonly pagePort: number;
  readonly safekeepers: readonly SafekeeperAddress[];
  readonly identity: Identity;
  readonly limits?: Partial<StoreLimits>;
  /** The object store that holds timelines durably. If absent, they exist only on the local disk. */
  readonly remote?: RemoteConfig;
  /**
   * Present only if the pageserver runs in a Strata cluster. It then serves only the projects that the control plane
   * attaches to it. Requires `remote`.
   */
  readonly cluster?: { readonly safekeeperGroupSize: number };
  /** The directories to search for native libraries. */
  readonly libraryDirs?: readonly string[];
  readonly log: Logger;
}

export interface RemoteConfig {
  readonly store: ObjectStore;
  readonly generations: Generations;
  /** The size limit of the local layer cache. Beyond it, uploaded layers are evicted. */
  readonly cacheBytes?: number;
}

export interface Pageserver extends Pick<WalReceiver, 'setSafekeepers'> {
  readonly rpcPort: number;
  readonly pagePort: number;
  /** The service that attaches and detaches projects. Defined only in a cluster. */
  readonly tenants: TenantService | undefined;
  metrics(): readonly Metric[];
  readonly positionsBehind: WalReceiver['positionsBehind'];
  /** Frees the memory of caches and large in-memory layers when the pageserver is idle. */
  readonly resting: IdleHooks;
  /** Stops serving and ingesting, flushes what is in memory and closes. */
  close(): Promise<void>;
}

/**
 * How long to wait for the data directory lock. The previous pageserver may still hold it, because it exits only
 * after it has noticed the death of its supervisor.
 */
const LOCK_WAIT_MS = 20_000;
const FLUSH_CHECK_MS = 10_000;
const GARBAGE_PERIOD_MS = 10 * 60_000;
const CACHE_BYTES = 64 * 1024 ** 3;
/** RPC calls that a client is waiting for are logged as slow above this duration. */
const SLOW_CALL_MS = 50;
/** How long shutdown waits for uploads. The remaining uploads happen after the next start. */
const CLOSE_UPLOADS_MS = 5_000;

/** The entry point of the pageserver process. */
export function runPageserverProcess(): Promise<void> {
  return runServiceProcess(async (config: PageserverProcessConfig, identity, followStore) => {
    const log = createLog({ name: 'pageserver' });
    const { supervisor, cacheBytes } = config.objectStore;
    const generations = new GenerationsClient({ ...supervisor, token: identity });
    const store = await MovableStore.open(config.objectStore, { retry: BRIEF_RETRY });
    followStore((place) => store.follow(place));
    const remote = { store, generations, ...(cacheBytes === undefined ? {} : { cacheBytes }) };
    const service = await runPageserver({ ...config, identity, remote, log });
    return { service, ready: { rpcPort: service.rpcPort, pagePort: service.pagePort } };
  });
}

/**
 * Resolves when the pageserver accepts connections. Throws `conflict` if another process has locked the data directory.
 */
export async function runPageserver(config: PageserverConfig): Promise<Pageserver> {
  const { dataDir, host, identity, safekeepers, log } = config;
  const startMs = performance.now();
  const threads = threadCount();
  const lock = await lockDirectory(dataDir, LOCK_WAIT_MS);
  try {
    const limits = config.limits ?? {};
    const compactor = new ThreadCompactor();
    const flusher = new ThreadFlusher(log, threads);
    const readsEnabled = enableBackgroundReads(config.libraryDirs ?? []).catch((error: unknown) =>
      log.warn({ err: error }, 'could not load the addon for background disk reads; a slow read delays all projects'),
    );
    const { timelines, remote } = await openTimelines(config, {
      replay: replayValue,
      log,
      limits,
      compactor,
      flush: (layer, options) => flusher.flush(layer, options),
      lsnAt: (timeline, sinceMs, untilMs) => retentionStartLsn(new Indexed(timeline), sinceMs, untilMs),
      slotLsnsOf: (timeline) => slotLsnsAt(timeline, timeline.timelineId, timeline.lastRecordLsn),
      repair: (damage) => repairs.repair(damage),
    });
    await readsEnabled;
    const receiver = new WalReceiver({
      safekeepers,
      groupSize: config.cluster?.safekeeperGroupSize,
      token: identity,
      timelines,
      log,
      repair: (damage) => repairs.repair(damage),
    });
    const repairs: Repairs = new Repairs({
      timelines,
      ...(remote === undefined ? {} : { remote }),
      walOf: ({ tenantId, timelineId }, fromLsn, signal) =>
        readWalOfAny(receiver.safekeepersOf(timelineId), { token: identity, tenantId, timelineId, fromLsn, signal }),
      log,
    });
    timelines.repair = (damage) => repairs.repair(damage);
    timelines.layerCache.onAbsent = (absent) => repairs.prefetch(absent);
    timelines.fetch = (damage) => repairs.fetch(damage);
    if (remote !== undefined) remote.onDamage = (damage) => void repairs.repair(damage).catch(() => {});
    const restoring = { repair: timelines.repair, log };
    const eviction =
      remote === undefined
        ? undefined
        : new Eviction({
            timelines,
            remote,
            limitBytes: config.remote?.cacheBytes ?? CACHE_BYTES,
            restore: (timeline) => restoreTimeline({ ...restoring, remote: remote.of(timeline) }, timeline),
            log,
          });
    const tenants =
      remote instanceof TenantRemotes
        ? new Tenants({ dataDir, store: config.remote!.store, remotes: remote, timelines, receiver, repairs, log })
        : undefined;
    const methods = pageserverMethods({ dataDir, timelines, receiver, log, ...(remote && { remote }) });
    const rpc = await serveRpc({
      host,
      port: config.rpcPort,
      identity,
      methods: tenants?.guard(methods) ?? methods,
      onError: (method, error) => {
        if (error.code === 'internal') log.error({ method, err: error }, 'call failed');
      },
      onAnswered: (method, tookMs) => {
        if (currentRequestId() === undefined) return;
        log[tookMs > SLOW_CALL_MS ? 'info' : 'debug']({ method, tookMs: Math.round(tookMs) }, 'call completed');
      },
    });
    const pages = await PageService.start({
      host,
      port: config.pagePort,
      identity,
      timelines,
      log,
      repair: timelines.repair,
      threads: new PageThreads(log, threads),
      isInCluster: tenants !== undefined,
    });
    receiver.start();
    const looked = checkStore(config, timelines, remote);
    // Start evicting layers only after checking that the object store has lost nothing, because the local disk may have
    // the only copy of a layer.
    let isClosing = false;
    void looked.then((isDone) => (isDone && !isClosing ? eviction?.start() : undefined));
    const flushTimer = setInterval(() => {
      timelines.flushAged();
      timelines.resumeCompaction();
    }, FLUSH_CHECK_MS);
    const garbageTimer = setInterval(() => void timelines.garbage.run(timelines.all()), GARBAGE_PERIOD_MS);
    const timelineCount = [...timelines.all()].length;
    const tookMs = Math.round(performance.now() - startMs);
    log.info({ rpcPort: rpc.port, pagePort: pages.port, timelineCount, tookMs }, 'pageserver is ready');
    return {
      rpcPort: rpc.port,
      pagePort: pages.port,
      tenants,
      setSafekeepers: (addresses) => receiver.setSafekeepers(addresses),
      metrics: () => stateMetrics({ timelines, receiver, remote }),
      positionsBehind: () => receiver.positionsBehind(),
      resting: {
        dropCaches: async () => {
          await timelines.rest();
          await compactor.rest();
          await flusher.rest();
          await pages.rest();
        },
        // The caches consist of many small allocations, so trim the heap to return their memory to the system.
        collected: () =>
          trimHeap(config.libraryDirs ?? []).catch((error: unknown) =>
            log.debug({ err: error }, 'could not return free memory to the system'),
          ),
      },
      close: async () => {
        isClosing = true;
        tenants?.close();
        clearInterval(flushTimer);
        clearInterval(garbageTimer);
        await Promise.all([rpc.close(), pages.close()]);
        await receiver.stop();
        await eviction?.stop();
        await timelines.close();
        await flusher.rest();
        await Promise.all((remote instanceof TenantRemotes ? remote.all() : [remote]).map(closeRemote));
        await looked;
        lock.release();
      },
    };
  } catch (error) {
    lock.release();
    throw error;
  }
}

async function openTimelines(
  config: PageserverConfig,
  options: TimelinesOptions,
): Promise<{ readonly timelines: Timelines; readonly remote?: Remote | TenantRemotes }> {
  const { dataDir, log } = config;
  if (config.remote === undefined) return { timelines: await Timelines.open(dataDir, options) };
  const storage = { ...config.remote, dataDir, log };
  if (config.cluster !== undefined) {
    const remote = new TenantRemotes({ ...storage, generation: await storage.generations.next(0) });
    return { timelines: new Timelines(dataDir, { ...options, remote }), remote };
  }
  const first = await takeGeneration(storage);
  const remote = new Remote({ ...storage, ...first });
  const takeDamaged = (timelineIds: readonly string[]) => replaceCorruptIndexes(storage, first.generation, timelineIds);
  const timelines = await Timelines.open(dataDir, { ...options, remote, takeDamaged, brokenInStore: first.broken });
  return { timelines, remote };
}

/**
 * Checks at startup whether the object store has lost objects, and resolves to true if local layers may now be evicted.
 * In a Strata cluster, this function skips the check, because each project is checked when it is attached.
 */
async function checkStore(
  config: PageserverConfig,
  timelines: Timelines,
  remote?: Remote | TenantRemotes,
): Promise<boolean> {
  if (config.remote === undefined) return false;
  const options = { store: config.remote.store, repair: timelines.repair, log: config.log };
  if (remote instanceof Remote) return restoreAtStart({ ...options, remote, timelines: () => timelines.all() });
  await removeUnfinished(options);
  return true;
}

async function closeRemote(remote: Remote | undefined): Promise<void> {
  if (remote?.isWorking === true) await remote.settled(CLOSE_UPLOADS_MS);
  await remote?.close();
}
