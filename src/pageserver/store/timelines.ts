/**
 * The set of timelines on a pageserver. Each has a directory with its index and layers:
 *
 *   <data dir>/timelines/<timeline id>/index                 the timeline's index (timeline-index.ts)
 *   <data dir>/timelines/<timeline id>/<key>-<key>__<lsn>…   layers (layers/layer-format.ts), unless evicted
 *   <data dir>/timelines/<timeline id>/remote                the last uploaded index (remote/cached-index.ts)
 *
 * A directory without an index is left from an unfinished creation or import. Startup removes such directories, and any
 * files that an index does not reference. Creating a branch writes only its index, however much data it inherits.
 */

import assert from 'node:assert/strict';
import { mkdir, rm } from 'node:fs/promises';
import { totalmem } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { BASE_LEASE_KIND } from '../../api/bases.ts';
import { allDone } from '../../base/concurrency/all-done.ts';
import { StrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { tunable } from '../../base/process/tunable.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { Compaction } from '../upkeep/compaction.ts';
import { inlineCompactor } from '../upkeep/compactor.ts';
import type { Compactor } from '../upkeep/compactor.ts';
import { GarbageCollection } from '../upkeep/garbage-collection.ts';
import { ImportTarget } from './import-target.ts';
import { replaceFile, syncDirectory } from '../../base/disk/durable-file.ts';
import type { LayerCorruptError } from '../layers/block.ts';
import { LayerCache } from '../layers/layer-file.ts';
import { freeArenas } from '../layers/arena.ts';
import { flushMemoryLayer } from '../timeline/flush.ts';
import { PageCache } from '../timeline/page-cache.ts';
import { HistoryReader } from '../timeline/read.ts';
import type { Replay } from '../timeline/read.ts';
import { LEASE_MS, Leases } from '../timeline/retention.ts';
import { RetentionPeriods } from '../upkeep/retention-periods.ts';
import type { OnStep } from '../step.ts';
import { Timeline } from '../timeline/timeline.ts';
import type { TimelineOptions } from '../timeline/timeline.ts';
import { removeTimelineDirectory } from '../timeline/timeline-directory.ts';
import { findTimelineDirectories, isTimelineId, SHADOW_SUFFIX } from './timeline-directories.ts';
import type { FoundTimeline, TimelineDirectories } from './timeline-directories.ts';
import { encodeTimelineIndex, TIMELINE_INDEX_NAME } from '../timeline/timeline-index.ts';
import type { TimelineIndex } from '../timeline/timeline-index.ts';
import type { Remote, Remotes } from '../remote/remote.ts';
import type { Repair } from '../timeline/repairing-reads.ts';

export interface StoreLimits {
  /** The in-memory layer that receives new WAL is flushed at this size. */
  readonly flushBytes: number;
  /**
   * An in-memory layer is also flushed after this much WAL, so that unflushed WAL does not cause backpressure
   * (api/settings/backpressure-limits.ts).
   */
  readonly flushWalBytes: number;
  /** An in-memory layer is flushed at this age, even if it is not full. */
  readonly flushAgeMs: number;
  /**
   * The size limit on all in-memory layers together. Beyond it, the largest one that still receives WAL is flushed,
   * whatever its size.
   */
  readonly memoryBytesMax: number;
  /** The most full in-memory layers of one timeline that may await their flush before its ingest pauses. */
  readonly frozenLayersMax: number;
  /** The fewest records that reads must replay in long chains before they can cause a compaction. */
  readonly replayCountMin: number;
  readonly blockCacheBytes: number;
  readonly pageCacheBytes: number;
  readonly openFilesMax: number;
  /**
   * Garbage collection rewrites the layers below its horizon once they contain at least this many bytes that it has not
   * processed yet.
   */
  readonly collectBytesMin: number;
  /**
   * A compaction whose input exceeds this many bytes counts as large. Small compactions may run while a large one does,
   * instead of waiting for it.
   */
  readonly largeMergeBytes: number;
  /**
   * A compaction that was deferred because of heavy ingest starts once the timeline has received little WAL for at
   * least this long.
   */
  readonly mergePauseMs: number;
  /** How long a lease on an LSN lasts without renewal. */
  readonly leaseMs: number;
}

const hostBytes = Math.min(totalmem(), process.constrainedMemory() || Infinity);

export const DEFAULT_LIMITS: StoreLimits = {
  // Larger layers make fewer sorted runs, so more WAL arrives before a compaction is due.
  flushBytes: Math.min(Math.max(hostBytes / 64, 64 * 1024 * 1024), 192 * 1024 * 1024),
  // A failover or recovery ingests up to this much WAL again.
  flushWalBytes: 96 * 1024 * 1024,
  flushAgeMs: 5 * 60_000,
  memoryBytesMax: 384 * 1024 * 1024,
  frozenLayersMax: 1,
  replayCountMin: 100_000,
  blockCacheBytes: 180 * 1024 * 1024,
  pageCacheBytes: 128 * 1024 * 1024,
  openFilesMax: 512,
  collectBytesMin: 16 * 1024 * 1024,
  largeMergeBytes: 256 * 1024 * 1024,
  mergePauseMs: 5_000,
  leaseMs: tunable('LEASE_SECONDS', LEASE_MS / 1000) * 1000,
};

export interface TimelinesOptions {
  readonly replay: Replay;
  readonly log: Logger;
  readonly limits?: Partial<StoreLimits>;
  /**
   * Runs compactions. The default compactor runs them on this thread. Closing `Timelines` also closes the compactor.
   */
  readonly compactor?: Compactor;
  /** Writes a frozen in-memory layer to layer files. By default, this thread does. */
  readonly flush?: TimelineOptions['flush'];
  /**
   * Returns the LSN at which a retention period begins, for times in milliseconds since 1970. If this option is
   * omitted, garbage collection is disabled.
   */
  readonly lsnAt?: (timeline: Timeline, sinceMs: number, untilMs: number) => Lsn | undefined;
  /** The restart LSNs of a timeline's replication slots, for garbage collection. */
  readonly slotLsnsOf?: (timeline: Timeline) => readonly Lsn[];
  readonly now?: () => number;
  /** The object store that holds timelines durably. If absent, they exist only on the local disk. */
  readonly remote?: Remotes;
  /** The timelines whose newest index in the object store is unusable, with the reason. */
  readonly brokenInStore?: ReadonlyMap<string, string>;
  /**
   * Replaces the corrupt local index files of the given timelines with their copies in the object store, where
   * possible.
   */
  readonly takeDamaged?: (timelineIds: readonly string[]) => Promise<void>;
  /** Called when a compaction finds a corrupt layer. Must resolve once the layer is repaired. */
  readonly repair?: (damage: LayerCorruptError) => Promise<void>;
  readonly onStep?: OnStep;
}

export interface NewTimeline {
  readonly tenantId: string;
  readonly timelineId: string;
  readonly ancestorTimelineId: string;
  /** The branch point, which must be the end of one of the ancestor's records. */
  readonly ancestorLsn: Lsn;
  /** The start of the record that ends at `ancestorLsn`. */
  readonly ancestorRecordLsn: Lsn;
}

export interface NewImport {
  readonly tenantId: string;
  readonly timelineId: string;
  readonly pgVersion: PgVersion;
  /**
   * The end LSN of the last WAL record of the Postgres cluster being imported. The imported state has this LSN, and the
   * new timeline's WAL begins here.
   */
  readonly lsn: Lsn;
  /** The start LSN of the imported Postgres cluster's last WAL record, which ends at `lsn`. */
  readonly recordLsn: Lsn;
  /**
   * Set only for a major upgrade: the ancestor timeline, and an LSN in it that is below `lsn`. For every key that the
   * import does not write, the new timeline inherits the ancestor's value at that LSN.
   */
  readonly ancestor?: TimelineIndex['ancestor'];
}

const CLOSE_CONCURRENCY = 8;
const MEMORY_CHECK_MS = 50;
const RESTING_OPEN_BYTES_MAX = 4 * 1024 * 1024;

export class Timelines {
  readonly #directory: string;
  readonly #options: TimelineOptions;
  readonly #limits: StoreLimits;
  readonly #log: Logger;
  readonly #pageCache: PageCache;
  readonly #timelines = new Map<string, Timeline>();
  /** The timelines that could not be loaded, with the reason. */
  readonly #broken = new Map<string, string>();
  /** Timelines being created, imported or deleted, by id. */
  readonly #busy = new Map<string, { readonly tenantId: string; readonly done: Promise<void> }>();
  /**
   * The timelines deleted since startup. Their IDs must not be reused, because the deletion marker in the object store
   * and the queued object deletions would destroy the new timeline.
   */
  readonly #deleted = new Set<string>();
  /** The branch points of each timeline's children, by parent ID and then child ID. */
  readonly #children = new Map<string, Map<string, Lsn>>();
  readonly leases: Leases;
  /**
   * The timelines whose progress, such as their ingested or uploaded LSN, has not been reported to the safekeepers yet.
   */
  #moved = new Set<Timeline>();
  /** The timelines that were loaded since the last `resumeCompaction`. */
  readonly #loaded = new Set<Timeline>();
  readonly #flushFailing = new Set<Timeline>();
  readonly #compactor: Compactor;
  readonly compaction: Compaction;
  readonly garbage: GarbageCollection;
  readonly retention: RetentionPeriods;
  readonly #remote: Remotes | undefined;
  /**
   * Restores a corrupt or missing layer. It always fails until the pageserver's startup code assigns the real
   * implementation.
   */
  repair: Repair = (damage) => Promise.reject(damage);
  /** Restores a corrupt or missing layer from the object store only, never by rebuilding it from WAL. */
  fetch: Repair = (damage) => Promise.reject(damage);

  /** Creates an empty set of timelines. Call `load` to read those on disk. */
  constructor(dataDir: string, options: TimelinesOptions) {
    const limits = { ...DEFAULT_LIMITS, ...options.limits };
    this.#directory = join(dataDir, 'timelines');
    this.#limits = limits;
    this.#log = options.log;
    this.#remote = options.remote;
    this.#pageCache = new PageCache(limits.pageCacheBytes);
    const layerCache = new LayerCache({ blockBytesMax: limits.blockCacheBytes, openFilesMax: limits.openFilesMax });
    this.#options = {
      reader: new HistoryReader(this.#pageCache, layerCache.blocks, options.replay),
      layerCache,
      limits,
      now: options.now ?? Date.now,
      flush: options.flush ?? flushMemoryLayer,
      memory: { bytes: 0 },
      retainedLsns: ({ timelineId }) => [
        ...(this.#children.get(timelineId)?.values() ?? []),
        ...this.leases.lsnsOf(timelineId),
      ],
      onFlush: (timeline, error) => this.#flushed(timeline, error),
      onIndex: (timeline) => {
        if (timeline.isDetached) return;
        this.moved(timeline);
        this.#remote?.of(timeline).changed(timeline);
      },
      onRemote: (timeline) => this.moved(timeline),
      onReplay: (timeline, count, inheritedLsn) => this.compaction.noteReplay(timeline, count, inheritedLsn),
      onHorizon: (timeline) => this.#horizonMoved(timeline),
      ...(options.onStep === undefined ? {} : { onStep: options.onStep }),
    };
    const steadyNow = options.now ?? ((): number => performance.now());
    this.leases = new Leases(steadyNow, limits.leaseMs);
    this.#compactor = options.compactor ?? inlineCompactor(options.replay);
    this.compaction = new Compaction({
      compactor: this.#compactor,
      log: options.log,
      largeBytes: limits.largeMergeBytes,
      pauseMs: limits.mergePauseMs,
      retentionOf: (timeline) => this.garbage.retentionOf(timeline),
      fetch: (damage) => this.fetch(damage),
      ...(options.repair === undefined ? {} : { repair: options.repair }),
      ...(options.onStep === undefined ? {} : { onStep: options.onStep }),
    });
    this.garbage = new GarbageCollection({
      compaction: this.compaction,
      log: options.log,
      now: this.#options.now,
      steadyNow,
      leaseMs: limits.leaseMs,
      retentionMsOf: ({ tenantId }) => this.retention.of(tenantId),
      lsnAt: options.lsnAt ?? (() => undefined),
      slotLsnsOf: options.slotLsnsOf ?? (() => []),
      repair: (damage) => this.repair(damage),
      collectBytesMin: limits.collectBytesMin,
    });
    this.retention = new RetentionPeriods(join(dataDir, 'retention'), options.log);
  }

  /**
   * Loads the timelines on disk, and removes the leftovers of creations, flushes and deletions. Layers are opened on
   * their first read.
   */
  static async open(dataDir: string, options: TimelinesOptions): Promise<Timelines> {
    const timelines = new Timelines(dataDir, options);
    let directories = findTimelineDirectories(timelines.#directory);
    const wanted = new Set([...directories.broken.keys(), ...missingAncestors(directories)]);
    if (options.takeDamaged !== undefined && wanted.size > 0) {
      await options.takeDamaged([...wanted]);
      directories = findTimelineDirectories(timelines.#directory);
    }
    for (const directory of directories.deleted) await removeTimelineDirectory(directory);
    timelines.load(directories, options.brokenInStore);
    return timelines;
  }

  /**
   * Loads timelines from their indexes. Each one's ancestor must be in the same call, or already be loaded. Returns the
   * timelines that are intact.
   */
  load({ indexes, broken }: TimelineDirectories, brokenInStore: ReadonlyMap<string, string> = new Map()): Timeline[] {
    for (const timelineId of indexes.keys()) this.#broken.delete(timelineId);
    for (const [timelineId, reason] of [...broken, ...brokenInStore]) this.#markBroken(timelineId, reason);
    // If a timeline's ancestor is missing, mark the ancestor's ID as broken. Otherwise a new timeline could be created
    // with that ID, and be mistaken for the ancestor. This can happen because templates have fixed IDs.
    for (const timelineId of missingAncestors({ indexes, broken })) {
      if (this.#timelines.has(timelineId)) continue;
      this.#markBroken(
        timelineId,
        `timeline ${timelineId} is missing from both the local disk and the object store, ` +
          'but other timelines branch from it',
      );
    }
    for (const timelineId of indexes.keys()) {
      if (!this.#broken.has(timelineId)) this.#loadWithAncestors(timelineId, indexes);
    }
    const loaded = [...indexes.keys()].flatMap((timelineId) => this.#timelines.get(timelineId) ?? []);
    for (const timeline of loaded) {
      this.#remote?.of(timeline).changed(timeline);
      this.#loaded.add(timeline);
    }
    return loaded;
  }

  /**
   * Stops and unloads a project's timelines, but leaves their files on disk. `knownIds` lists timelines that the caller
   * knows the project to have, including any that failed to load. Returns those IDs and the IDs of the unloaded
   * timelines.
   */
  async unload(tenantId: string, knownIds: readonly string[]): Promise<string[]> {
    const ids = new Set(knownIds);
    for (const timelineId of ids) this.#broken.delete(timelineId);
    // Loop, because a timeline creation in progress can still add a timeline to the project being unloaded.
    for (;;) {
      const own = this.ofTenant(tenantId);
      const changes = [...this.#busy.values()].filter((change) => change.tenantId === tenantId);
      if (own.length + changes.length === 0) return [...ids];
      for (const timeline of own) {
        const { timelineId, ancestor } = timeline;
        ids.add(timelineId);
        this.#timelines.delete(timelineId);
        this.#children.delete(timelineId);
        this.#flushFailing.delete(timeline);
        if (ancestor !== undefined) this.#removeChild(ancestor.timelineId, timelineId);
      }
      await Promise.all([...own.map((timeline) => timeline.detach()), ...changes.map(({ done }) => done)]);
    }
  }

  /** Returns the timeline. Throws `not-found`, or `internal` if its files are corrupt. */
  get(timelineId: string): Timeline {
    const timeline = this.#timelines.get(timelineId);
    if (timeline !== undefined) return timeline;
    const reason = this.#broken.get(timelineId);
    if (reason !== undefined) throw new StrataError('internal', reason);
    throw new StrataError('not-found', `timeline ${timelineId} does not exist on this pageserver`);
  }

  find(timelineId: string): Timeline | undefined {
    return this.#timelines.get(timelineId);
  }

  /**
   * Takes a lease that protects the timeline's state at `lsn` from garbage collection. Throws `history-gone` if that
   * state is no longer readable.
   *
   * There is one exception. A lease for a base (the page cache that computes share) is granted at the timeline's branch
   * point even if that is below its garbage collection horizon. The ancestor still retains that LSN.
   */
  lease(timeline: Timeline, holder: string, lsn: Lsn): void {
    const owner = timeline.ownerOf(lsn);
    const isBranchPoint = owner.ancestor !== undefined && lsn === owner.branchLsn;
    if (!isBranchPoint || !holder.startsWith(`${BASE_LEASE_KIND} `)) timeline.assertReadable(lsn);
    this.leases.take(owner.timelineId, holder, lsn);
  }

  all(): IterableIterator<Timeline> {
    return this.#timelines.values();
  }

  ofTenant(tenantId: string): Timeline[] {
    return [...this.all()].filter((timeline) => timeline.tenantId === tenantId);
  }

  /** Call after ingesting WAL into the timeline, so that its progress is reported. */
  moved(timeline: Timeline): void {
    this.#moved.add(timeline);
  }

  /**
   * Returns the timelines whose progress, which the pageserver reports to the safekeepers, has changed since the last
   * call.
   */
  takeMoved(): ReadonlySet<Timeline> {
    const moved = this.#moved;
    if (moved.size > 0) this.#moved = new Set();
    return moved;
  }

  childCount(timelineId: string): number {
    return this.#children.get(timelineId)?.size ?? 0;
  }

  get broken(): ReadonlyMap<string, string> {
    return this.#broken;
  }

  get layerCache(): LayerCache {
    return this.#options.layerCache;
  }

  /** The total size of all timelines' unflushed memory layers. */
  get memoryBytes(): number {
    return this.#options.memory.bytes;
  }

  /**
   * Creates a branch durably, on disk and in the object store. Idempotent for equal parameters; throws `conflict` for
   * different ones.
   */
  async create(request: NewTimeline): Promise<Timeline> {
    const { timeline, stored } = await this.#create(request);
    await stored;
    return timeline;
  }

  /**
   * Resolves when the object store has the timeline's current state. Rejects with `unavailable` if the upload fails.
   */
  async stored(timeline: Timeline): Promise<void> {
    await this.#remote?.of(timeline).stored(timeline);
  }

  /**
   * Resolves when the new timeline is in the object store, and this pageserver has also uploaded an index file for the
   * timeline's ancestor.
   */
  async #storedWith(timeline: Timeline, ancestor: Timeline): Promise<void> {
    if (this.#remote === undefined) return;
    const [own, ofAncestor] = [this.#remote.of(timeline), this.#remote.of(ancestor)];
    await allDone([own.stored(timeline), ofAncestor.owned(ancestor)]);
  }

  async #create(request: NewTimeline): Promise<{ timeline: Timeline; stored: Promise<void> }> {
    const { tenantId, timelineId, ancestorTimelineId, ancestorLsn, ancestorRecordLsn } = request;
    const existing = this.#existing(timelineId);
    if (existing !== undefined) {
      const { ancestor } = existing.index;
      if (
        existing.tenantId === tenantId &&
        ancestor?.timelineId === ancestorTimelineId &&
        ancestor.lsn === ancestorLsn
      ) {
        return { timeline: existing, stored: this.#storedWith(existing, existing.ancestor!) };
      }
      throw new StrataError('conflict', `timeline ${timelineId} already exists with another tenant, ancestor or LSN`);
    }
    this.#assertIdIsUnused(timelineId);
    const ancestor = this.#ancestorAt(ancestorTimelineId, ancestorLsn);
    return this.#exclusively(request, async (remote) => {
      // Register the child before the first await, so that the ancestor and the branch point cannot be deleted
      // meanwhile.
      this.#addChild(ancestorTimelineId, timelineId, ancestorLsn);
      const index: TimelineIndex = {
        tenantId,
        timelineId,
        pgVersion: ancestor.pgVersion,
        ancestor: { timelineId: ancestorTimelineId, lsn: ancestorLsn },
        startLsn: ancestorLsn,
        startRecordLsn: ancestorRecordLsn,
        diskConsistentLsn: ancestorLsn,
        diskConsistentRecordLsn: ancestorRecordLsn,
        isDeleted: false,
        layers: [],
      };
      const timeline = this.#make(index, ancestor);
      // Write the new timeline to the local disk and to the object store concurrently, to reduce latency. A crash may
      // leave the timeline only in the object store. That is harmless, because the caller then repeats the request.
      remote?.created(timeline);
      const stored = this.#storedWith(timeline, ancestor);
      // Avoid an unhandled rejection if the upload fails. The caller gets the error when it awaits `stored`.
      stored.catch(() => {});
      try {
        await this.#install(timeline);
        return { timeline, stored };
      } catch (error) {
        this.#removeChild(ancestorTimelineId, timelineId);
        await this.#undoCreation(timeline, remote);
        throw error;
      }
    });
  }

  #ancestorAt(ancestorTimelineId: string, ancestorLsn: Lsn): Timeline {
    const ancestor = this.get(ancestorTimelineId);
    if (ancestorLsn < ancestor.index.startLsn || ancestorLsn > ancestor.lastRecordLsn) {
      const { startLsn } = ancestor.index;
      throw new StrataError(
        'bad-request',
        `${formatLsn(ancestorLsn)} is not in timeline ${ancestorTimelineId}, which covers ${formatLsn(startLsn)} ` +
          `to ${formatLsn(ancestor.lastRecordLsn)}`,
      );
    }
    ancestor.assertReadable(ancestorLsn);
    return ancestor;
  }

  /**
   * Removes a timeline whose creation on the local disk failed. Its leftover files would otherwise prevent garbage
   * collection of its branch point forever.
   */
  async #undoCreation(timeline: Timeline, remote: Remote | undefined): Promise<void> {
    const { timelineId, directory } = timeline;
    const warn = (failure: unknown): void =>
      this.#log.error({ timelineId, err: failure }, 'could not clean up after a failed timeline creation');
    if (remote !== undefined) {
      this.#deleted.add(timelineId);
      await remote.delete(timeline).catch(warn);
    }
    await removeTimelineDirectory(directory).catch(warn);
  }

  /**
   * Creates a timeline by import. The callback `write` supplies its initial contents. If `write` fails, nothing of the
   * timeline remains. Resolves when the timeline is durable on disk and in the object store. If only the upload fails,
   * the timeline exists locally and is uploaded later.
   */
  async import(request: NewImport, write: (target: ImportTarget) => Promise<void>): Promise<Timeline> {
    const timeline = await this.#import(request, write);
    await (timeline.ancestor === undefined ? this.stored(timeline) : this.#storedWith(timeline, timeline.ancestor));
    return timeline;
  }

  async #import(request: NewImport, write: (target: ImportTarget) => Promise<void>): Promise<Timeline> {
    const { tenantId, timelineId, pgVersion, lsn, recordLsn, ancestor: point } = request;
    const existing = this.#existing(timelineId);
    if (existing !== undefined) {
      throw new StrataError('conflict', `timeline ${timelineId} already exists`);
    }
    this.#assertIdIsUnused(timelineId);
    const ancestor = point && this.#ancestorAt(point.timelineId, point.lsn);
    return this.#exclusively(request, async (remote) => {
      if (point !== undefined) this.#addChild(point.timelineId, timelineId, point.lsn);
      const directory = join(this.#directory, timelineId);
      let target: ImportTarget | undefined;
      try {
        await mkdir(directory, { mode: 0o700 });
        this.#options.onStep?.('import folder made');
        target = await ImportTarget.create(directory, { timelineId, startLsn: lsn, ancestor: point });
        await write(target);
        const layers = await target.finish();
        this.#options.onStep?.('imported layers written');
        const index: TimelineIndex = {
          tenantId,
          timelineId,
          pgVersion,
          ancestor: point,
          startLsn: lsn,
          startRecordLsn: recordLsn,
          diskConsistentLsn: lsn,
          diskConsistentRecordLsn: recordLsn,
          isDeleted: false,
          layers,
        };
        const timeline = this.#make(index, ancestor);
        await this.#install(timeline);
        remote?.created(timeline);
        remote?.changed(timeline);
        return timeline;
      } catch (error) {
        if (point !== undefined) this.#removeChild(point.timelineId, timelineId);
        if (target === undefined) throw error;
        await target.abort();
        await rm(directory, { recursive: true, force: true });
        throw error;
      }
    });
  }

  /**
   * Deletes a timeline durably. Idempotent: deleting a missing timeline succeeds. Throws `conflict` if it has children.
   * `tenantId` locates a timeline that exists only in the object store, as after a crash during its creation.
   */
  async delete(timelineId: string, tenantId?: string): Promise<void> {
    const timeline = this.#existing(timelineId);
    if (timeline === undefined) {
      if (tenantId === undefined || this.#deleted.has(timelineId)) return;
      const unknown = { tenantId, timelineId, directory: join(this.#directory, timelineId) };
      await this.#exclusively(unknown, async (remote) => remote?.deleteUnknown(unknown));
      this.#deleted.add(timelineId);
      return;
    }
    const childCount = this.childCount(timelineId);
    if (childCount > 0) throw new StrataError('conflict', `timeline ${timelineId} has ${childCount} children`);
    await this.#exclusively(timeline, async (remote) => {
      await remote?.delete(timeline);
      await timeline.delete();
      this.#timelines.delete(timelineId);
      this.#deleted.add(timelineId);
      this.leases.forget(timelineId);
      if (timeline.ancestor === undefined) return;
      this.#removeChild(timeline.ancestor.timelineId, timelineId);
      this.garbage.released(timeline.ancestor);
    });
  }

  /**
   * Creates a temporary timeline in which a repair rebuilds layers from WAL. It branches from the timeline `of` at
   * `lsn`, has its own directory, and is not added to the pageserver's list of timelines.
   */
  async makeShadow(of: Timeline, lsn: Lsn): Promise<Timeline> {
    const directory = `${of.directory}${SHADOW_SUFFIX}`;
    await rm(directory, { recursive: true, force: true });
    await mkdir(directory, { mode: 0o700 });
    const index: TimelineIndex = {
      tenantId: of.tenantId,
      timelineId: of.timelineId,
      pgVersion: of.pgVersion,
      ancestor: { timelineId: of.timelineId, lsn },
      startLsn: lsn,
      startRecordLsn: lsn,
      diskConsistentLsn: lsn,
      diskConsistentRecordLsn: lsn,
      isDeleted: false,
      layers: [],
    };
    const hooks = { onFlush: () => {}, onIndex: () => {}, retainedLsns: () => [] };
    return new Timeline(directory, index, of, { ...this.#options, ...hooks });
  }

  /**
   * Schedules the compactions that were pending before their timelines were loaded, unless that could download layers.
   * An idle timeline has no flush that would do so. Call periodically.
   */
  resumeCompaction(): void {
    for (const timeline of this.#loaded)
      if (!timeline.isStopped && timeline.layerMap.all().every(({ isLocal }) => isLocal))
        this.compaction.request(timeline);
    this.#loaded.clear();
  }

  /** Flushes in-memory layers that are older than `flushAgeMs`. Call periodically. */
  flushAged(): void {
    const now = this.#options.now();
    for (const timeline of this.#timelines.values()) {
      if (timeline.openSinceMs !== undefined && now - timeline.openSinceMs >= this.#limits.flushAgeMs)
        timeline.freeze();
    }
  }

  /**
   * Frees memory while the pageserver is idle: flushes the large in-memory layers and clears the caches. A failed flush
   * does not make this method reject.
   */
  async rest(): Promise<void> {
    const large = [...this.#timelines.values()].filter(({ openBytes }) => openBytes >= RESTING_OPEN_BYTES_MAX);
    await Promise.allSettled(large.map((timeline) => timeline.flush()));
    freeArenas();
    this.#pageCache.clear();
    this.layerCache.clear();
  }

  /**
   * Flushes the largest in-memory layer that still receives WAL, if all in-memory layers together exceed the limit.
   * Call between WAL records, after storing many values.
   */
  relieveMemory(): void {
    const { memoryBytesMax } = this.#limits;
    if (this.memoryBytes <= memoryBytesMax) return;
    let largest: Timeline | undefined;
    let openBytes = 0;
    for (const timeline of this.#timelines.values()) {
      openBytes += timeline.openBytes;
      if (timeline.openBytes > (largest?.openBytes ?? 0)) largest = timeline;
    }
    // Count only the in-memory layers that still receive WAL, because the others are already being flushed.
    if (openBytes > memoryBytesMax / 2) largest?.freeze();
  }

  /**
   * Returns undefined if there is room in memory, or else a promise that resolves when there is. The wait is long only
   * while flushes fail, such as on a full disk.
   */
  memoryRoom(signal: AbortSignal): Promise<void> | undefined {
    const isFull = (): boolean => this.memoryBytes > 2 * this.#limits.memoryBytesMax;
    if (!isFull()) return undefined;
    const wait = async (): Promise<void> => {
      while (isFull() && !signal.aborted) await sleep(MEMORY_CHECK_MS);
    };
    return wait();
  }

  /** Flushes and closes all timelines. A failed flush is logged, and its WAL is ingested again at the next start. */
  async close(): Promise<void> {
    this.compaction.close();
    const left = [...this.#timelines.values()];
    const closeOneAfterTheOther = async (): Promise<void> => {
      for (let timeline = left.pop(); timeline !== undefined; timeline = left.pop()) {
        const { timelineId } = timeline;
        await timeline.close().catch((error: unknown) => {
          this.#log.error({ timelineId, err: error }, 'timeline was closed without its last flush');
        });
      }
    };
    await Promise.all(Array.from({ length: CLOSE_CONCURRENCY }, closeOneAfterTheOther));
    await this.compaction.settled();
    await this.#compactor.close();
  }

  #existing(timelineId: string): Timeline | undefined {
    if (!isTimelineId(timelineId)) throw new StrataError('bad-request', `"${timelineId}" is not a timeline id`);
    if (this.#busy.has(timelineId)) throw new StrataError('locked', `timeline ${timelineId} is being changed`);
    if (this.#broken.has(timelineId)) return this.get(timelineId);
    return this.#timelines.get(timelineId);
  }

  #assertIdIsUnused(timelineId: string): void {
    if (!this.#deleted.has(timelineId)) return;
    throw new StrataError('conflict', `timeline ${timelineId} was deleted: a new timeline needs a new id`);
  }

  async #exclusively<T>(
    { tenantId, timelineId }: Pick<Timeline, 'tenantId' | 'timelineId'>,
    action: (remote: Remote | undefined) => Promise<T>,
  ): Promise<T> {
    assert(!this.#busy.has(timelineId), 'one change of a timeline at a time');
    const { promise: done, resolve } = Promise.withResolvers<void>();
    this.#busy.set(timelineId, { tenantId, done });
    try {
      return await action(this.#remote?.of({ tenantId }));
    } finally {
      this.#busy.delete(timelineId);
      resolve();
    }
  }

  #make(index: TimelineIndex, ancestor: Timeline | undefined): Timeline {
    return new Timeline(join(this.#directory, index.timelineId), index, ancestor, this.#options);
  }

  /** Makes a new timeline durable on the local disk, and registers it. */
  async #install(timeline: Timeline): Promise<void> {
    const { directory, index, timelineId } = timeline;
    await mkdir(directory, { recursive: true, mode: 0o700 });
    this.#options.onStep?.('timeline folder made');
    // It is safe to fsync the parent directory and write the timeline's index file concurrently. After a power failure,
    // the timeline exists only if both its directory and its index file survived.
    await allDone([
      syncDirectory(this.#directory),
      replaceFile(join(directory, TIMELINE_INDEX_NAME), encodeTimelineIndex(index)),
    ]);
    this.#options.onStep?.('timeline created');
    this.#timelines.set(timelineId, timeline);
  }

  /**
   * Called when a timeline's garbage collection horizon has moved. Marks the timeline's progress as changed, so that it
   * is reported to the safekeepers. Does the same for descendants that have no horizon of their own, and so inherit
   * this one.
   */
  #horizonMoved(timeline: Timeline): void {
    const left = [timeline];
    for (let next = left.pop(); next !== undefined; next = left.pop()) {
      this.moved(next);
      for (const childId of this.#children.get(next.timelineId)?.keys() ?? []) {
        const child = this.#timelines.get(childId);
        if (child !== undefined && child.horizon === undefined) left.push(child);
      }
    }
  }

  #addChild(timelineId: string, childId: string, lsn: Lsn): void {
    const children = this.#children.get(timelineId);
    if (children === undefined) this.#children.set(timelineId, new Map([[childId, lsn]]));
    else children.set(childId, lsn);
  }

  #removeChild(timelineId: string, childId: string): void {
    this.#children.get(timelineId)?.delete(childId);
  }

  #flushed(timeline: Timeline, error: unknown): void {
    const { timelineId } = timeline;
    if (error === undefined) {
      this.compaction.request(timeline);
      if (this.#flushFailing.delete(timeline)) this.#log.info({ timelineId }, 'flush has recovered');
    } else if (!this.#flushFailing.has(timeline)) {
      this.#flushFailing.add(timeline);
      this.#log.error({ timelineId, err: error }, 'flush failed; retrying every second');
    }
  }

  /** Loads a timeline after its ancestors. It is iterative, because there can be thousands of ancestors. */
  #loadWithAncestors(timelineId: string, indexes: ReadonlyMap<string, FoundTimeline>): void {
    const path: FoundTimeline[] = [];
    for (let id: string | undefined = timelineId; id !== undefined && !this.#timelines.has(id);) {
      const found: FoundTimeline | undefined = indexes.get(id);
      if (found === undefined || this.#broken.has(id)) {
        const missing = id;
        for (const { index } of path) {
          const child = index.timelineId;
          this.#markBroken(child, `timeline ${child} cannot be read: its ancestor ${missing} is corrupt or missing`);
        }
        return;
      }
      path.push(found);
      id = found.index.ancestor?.timelineId;
    }
    for (const { index, files } of path.reverse()) {
      const ancestor = index.ancestor === undefined ? undefined : this.#timelines.get(index.ancestor.timelineId);
      const directory = join(this.#directory, index.timelineId);
      this.#timelines.set(index.timelineId, new Timeline(directory, index, ancestor, this.#options, files));
      if (index.ancestor !== undefined) this.#addChild(index.ancestor.timelineId, index.timelineId, index.ancestor.lsn);
    }
  }

  #markBroken(timelineId: string, reason: string): void {
    if (this.#broken.has(timelineId)) return;
    this.#broken.set(timelineId, reason);
    this.#log.error({ timelineId, reason }, 'could not load timeline');
  }
}

export function missingAncestors({ indexes, broken }: Pick<TimelineDirectories, 'indexes' | 'broken'>): Set<string> {
  const ancestors = Array.from(indexes.values(), ({ index }) => index.ancestor?.timelineId);
  return new Set(ancestors.filter((id) => id !== undefined && !indexes.has(id) && !broken.has(id)) as string[]);
}
