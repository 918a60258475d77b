/**
 * A timeline is one line of history, which ingest writes and all other code reads.
 *
 * Changes go into the open memory layer. When that is large or old enough, it is frozen and flushed to a delta layer.
 * The timeline's index then lists the new layer, and diskConsistentLsn advances to its end. After a crash, the timeline
 * resumes at diskConsistentLsn, and fetches later WAL from the safekeepers.
 *
 * Invariants:
 * - A value becomes visible when `lastRecordLsn` reaches its LSN, and never changes afterwards. The only exception is
 *   the last chunk of the WAL index, which is put again, extended, at lastRecordLsn before a flush.
 * - A memory layer is dropped only once the index that lists its layer file is durable.
 * - Reads are synchronous, so a completing flush never changes what a read sees.
 */

import assert from 'node:assert/strict';
import { readFile, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { StrataError } from '../../base/errors.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import type { PgVersion } from '../../postgres/version.ts';
import type { WalBlock, WalRecord } from '../../postgres/wal/record.ts';
import { writeBulkLayers } from './bulk-layers.ts';
import type { flushMemoryLayer } from './flush.ts';
import { FlushQueue } from './flush-queue.ts';
import type { FrozenLayer } from './flush-queue.ts';
import { putImages } from './hot-images.ts';
import { Indexed } from './indexed-timeline.ts';
import type { WalIndexChunk } from './wal-index.ts';
import { chunkAt } from './wal-search.ts';
import { type Key, type KeyRange, relationBlockKey, type RelationFork, slruPageKey } from '../key.ts';
import { replaceFile } from '../../base/disk/durable-file.ts';
import type { Collector } from '../layers/chain.ts';
import { LayerFile } from '../layers/layer-file.ts';
import type { LayerCache } from '../layers/layer-file.ts';
import { layerFileName, layerPath } from '../layers/layer-format.ts';
import type { LayerDescription } from '../layers/layer-format.ts';
import { LayerMap } from '../layers/layer-map.ts';
import { MemoryLayer } from '../layers/memory-layer.ts';
import { makeLineage } from './lineage.ts';
import { LsnWaiters } from './lsn-waiters.ts';
import { candidateKeys } from './read.ts';
import type { History, HistoryReader, KeyImage, Lineage, PageCollector } from './read.ts';
import { historyGone } from './retention.ts';
import type { Horizon } from './retention.ts';
import type { OnStep } from '../step.ts';
import type { KeyValue, TimelineReader, TimelineWriter } from './timeline-access.ts';
import { removeTimelineDirectory } from './timeline-directory.ts';
import {
  branchLsnOf,
  decodeTimelineIndex,
  encodeTimelineIndex,
  oldestWalLsnOf,
  TIMELINE_INDEX_NAME,
} from './timeline-index.ts';
import type { TimelineIndex } from './timeline-index.ts';
import { type WalVersions, walVersionsOf } from './wal-versions.ts';

export interface TimelineOptions {
  readonly reader: HistoryReader;
  readonly layerCache: LayerCache;
  readonly limits: TimelineLimits;
  readonly now: () => number;
  /** Writes a frozen in-memory layer to layer files. */
  readonly flush: typeof flushMemoryLayer;
  /** The total size of all timelines' memory layers. Each timeline updates it. */
  readonly memory: { bytes: number };
  /** Called after each flush, with the error if it failed. A failed flush is retried. */
  readonly onFlush: (timeline: Timeline, error: unknown) => void;
  /** Returns the LSNs below a timeline's garbage collection horizon that must stay readable. */
  readonly retainedLsns: (timeline: Timeline) => readonly Lsn[];
  /** Called after each change of the timeline's index file, which lists its layers. */
  readonly onIndex?: (timeline: Timeline) => void;
  /**
   * Called when the timeline's `remoteConsistentLsn` or `remoteOldestLsn` changes. These LSNs describe its confirmed
   * copy in the object store.
   */
  readonly onRemote?: (timeline: Timeline) => void;
  /** Called when the timeline's garbage collection horizon has moved. */
  readonly onHorizon?: (timeline: Timeline) => void;
  /**
   * Called from within a read, each time that reads have replayed `count` more of the timeline's records in long
   * chains. `inheritedLsn` is the LSN of that read if the reader is a descendant.
   */
  readonly onReplay?: (timeline: Timeline, count: number, inheritedLsn: Lsn | undefined) => void;
  readonly onStep?: OnStep;
}

export interface TimelineLimits {
  /** The in-memory layer that receives new WAL is flushed when it holds this many bytes. */
  readonly flushBytes: number;
  /**
   * The in-memory layer is also flushed after this much WAL, however few values it produced, because safekeepers retain
   * WAL until it is flushed.
   */
  readonly flushWalBytes: number;
  /** The most full in-memory layers that may await their flush before ingest pauses. */
  readonly frozenLayersMax: number;
  /** The fewest records that reads must replay in long chains before they can cause a compaction. */
  readonly replayCountMin: number;
}

/** An LSN above all others. A read at this LSN includes the values that ingest has stored but not yet made visible. */
const UNCOMMITTED_LSN = Number.MAX_SAFE_INTEGER;
let timelineCount = 0;

export class Timeline implements TimelineWriter, TimelineReader, History {
  readonly number = ++timelineCount;
  readonly directory: string;
  readonly ancestor: Timeline | undefined;
  readonly branchLsn: Lsn;
  readonly versions: WalVersions;
  readonly layerMap = new LayerMap();
  beforeFlush?: () => void;
  indexTail?: () => WalIndexChunk | undefined;
  readonly #options: TimelineOptions;
  #index: TimelineIndex;
  #lastRecordLsn: Lsn;
  #lastRecordStartLsn: Lsn;
  #open: MemoryLayer;
  readonly #frozen: FlushQueue;
  /** The in-memory layers, newest first: the one that receives new WAL, then those that await their flush. */
  #memoryLayers: MemoryLayer[];
  /**
   * The layer files that hold the pages of a WAL record that is too large for memory. They are written before that
   * record is ingested.
   */
  #bulk: { readonly endLsn: Lsn; readonly layers: readonly LayerDescription[] } | undefined;
  #bulkWriting: Promise<void> | undefined;
  #lineage: Lineage | undefined;
  #areAncestorsVisible = false;
  #replayCount = 0;
  /** The requests that are waiting for ingest to reach an LSN. */
  readonly waiters: LsnWaiters;
  #indexWritten: Promise<void> = Promise.resolve();
  #ingestError: Error | undefined;
  #background: { readonly done: Promise<void>; readonly cancel: () => void } | undefined;
  #stopped: 'closed' | 'detached' | 'deleted' | undefined;
  /**
   * The current garbage collection horizon. It applies immediately, and is written to the timeline's index shortly
   * afterwards.
   */
  #horizon: Horizon | undefined;
  #remoteConsistentLsn: Lsn;
  #remoteOldestLsn: Lsn;

  /**
   * `localFiles` lists the files in the timeline's directory, which shows which layers are on the local disk. If it is
   * omitted, all layers are assumed to be on the local disk.
   */
  constructor(
    directory: string,
    index: TimelineIndex,
    ancestor: Timeline | undefined,
    options: TimelineOptions,
    localFiles?: ReadonlySet<string>,
  ) {
    this.directory = directory;
    this.ancestor = ancestor;
    this.branchLsn = branchLsnOf(index);
    this.versions = walVersionsOf(index, ancestor?.versions);
    this.#options = options;
    this.#index = index;
    this.#horizon = index.horizon;
    this.waiters = new LsnWaiters(`timeline ${index.timelineId}`);
    this.#remoteConsistentLsn = index.startLsn;
    this.#remoteOldestLsn = oldestWalLsnOf(index);
    this.#lastRecordLsn = index.diskConsistentLsn;
    this.#lastRecordStartLsn = index.diskConsistentRecordLsn;
    this.#open = new MemoryLayer(this.#lastRecordLsn + 1, options.now());
    this.#memoryLayers = [this.#open];
    this.#frozen = new FlushQueue({
      write: (frozen) => this.#flush(frozen),
      onFlush: (error) => options.onFlush(this, error),
      layersMax: options.limits.frozenLayersMax,
    });
    for (const layer of index.layers) {
      const file = this.#layerFile(layer);
      file.isLocal = localFiles?.has(layerFileName(layer)) ?? true;
      this.layerMap.insert(file);
    }
  }

  get tenantId(): string {
    return this.#index.tenantId;
  }

  get timelineId(): string {
    return this.#index.timelineId;
  }

  get pgVersion(): PgVersion {
    return this.#index.pgVersion;
  }

  /** The contents of the timeline's index file: its metadata and its list of layers, as they are on disk. */
  get index(): TimelineIndex {
    return this.#index;
  }

  get lastRecordLsn(): Lsn {
    return this.#lastRecordLsn;
  }

  get lastRecordStartLsn(): Lsn {
    return this.#lastRecordStartLsn;
  }

  get diskConsistentLsn(): Lsn {
    return this.#index.diskConsistentLsn;
  }

  /**
   * The LSN up to which the timeline is confirmed durable in the object store. No pageserver will need to ingest
   * earlier WAL again.
   */
  get remoteConsistentLsn(): Lsn {
    return this.#remoteConsistentLsn;
  }

  /**
   * The LSN of the oldest WAL that safekeepers must retain, according to the timeline's index file in the object store.
   * It is updated when the control plane confirms that this pageserver's generation is the latest.
   *
   * Until the first confirmation, the value comes from the local index file. That is safe: `remoteConsistentLsn` is
   * then still the timeline's start, so safekeepers delete no WAL.
   */
  get remoteOldestLsn(): Lsn {
    return this.#remoteOldestLsn;
  }

  setRemoteLsns(consistentLsn: Lsn, oldestLsn: Lsn): void {
    if (consistentLsn <= this.#remoteConsistentLsn && oldestLsn === this.#remoteOldestLsn) return;
    this.#remoteConsistentLsn = Math.max(this.#remoteConsistentLsn, consistentLsn);
    this.#remoteOldestLsn = oldestLsn;
    this.#options.onRemote?.(this);
  }

  get memoryLayers(): readonly MemoryLayer[] {
    return this.#memoryLayers;
  }

  /** The size of all unflushed memory layers. */
  get memoryBytes(): number {
    return this.#memoryLayers.reduce((sum, layer) => sum + layer.sizeBytes, 0);
  }

  /** The size of the open memory layer. */
  get openBytes(): number {
    return this.#open.sizeBytes;
  }

  /** The creation time of the in-memory layer that receives new WAL, or undefined if it is empty. */
  get openSinceMs(): number | undefined {
    return this.#open.isEmpty ? undefined : this.#open.createdAtMs;
  }

  /** Returns the timeline's ancestors, nearest first. */
  ancestors(): Timeline[] {
    const found: Timeline[] = [];
    for (let { ancestor } = this; ancestor !== undefined; { ancestor } = ancestor) found.push(ancestor);
    return found;
  }

  /** Returns the ancestors, nearest first, each with the LSN up to which this timeline inherits from it. */
  ancestry(): { timeline: Timeline; endLsn: Lsn }[] {
    let endLsn = this.branchLsn;
    return this.ancestors().map((timeline) => {
      const step = { timeline, endLsn };
      endLsn = Math.min(endLsn, timeline.branchLsn);
      return step;
    });
  }

  get horizon(): Horizon | undefined {
    return this.#horizon;
  }

  /** The oldest LSN from which all history is readable, including inherited history. */
  get oldestLsn(): Lsn {
    if (this.#horizon !== undefined) return this.#horizon.lsn;
    let oldestLsn = this.branchLsn;
    for (const ancestor of this.ancestors()) {
      // History is readable from the ancestor's garbage collection horizon on. If that horizon is after the branch
      // point, use the branch point, which garbage collection always retains.
      if (ancestor.#horizon !== undefined) return Math.min(oldestLsn, ancestor.#horizon.lsn);
      oldestLsn = ancestor.branchLsn;
    }
    return oldestLsn;
  }

  /**
   * The garbage collection horizon that limits how far back this timeline can be read (`oldestLsn`). It belongs to this
   * timeline or to an ancestor. Undefined if no horizon sets that limit.
   */
  get oldestHorizon(): Horizon | undefined {
    const { oldestLsn } = this;
    return [this, ...this.ancestors()].find((timeline) => timeline.horizon?.lsn === oldestLsn)?.horizon;
  }

  /**
   * Returns the LSNs that stay readable although they are below the garbage collection horizon: the branch points of
   * child timelines, and leased LSNs.
   */
  retainedLsns(): readonly Lsn[] {
    return this.#options.retainedLsns(this);
  }

  /** Throws `history-gone` if the state at `lsn` may have been garbage-collected. */
  assertReadable(lsn: Lsn): void {
    // Reject reads of a timeline that was deleted or detached from this pageserver, because that has dropped its
    // in-memory layers.
    if (this.#stopped === 'detached' || this.#stopped === 'deleted') throw this.#stoppedError();
    if (lsn >= (this.#horizon?.lsn ?? this.#index.startLsn)) return;
    const timeline = this.ownerOf(lsn);
    if (lsn >= timeline.#index.startLsn) {
      if (lsn >= (timeline.#horizon?.lsn ?? 0) || timeline.retainedLsns().includes(lsn)) return;
    }
    throw historyGone(this.timelineId, lsn, this.oldestLsn, this.oldestHorizon);
  }

  /**
   * Returns the timeline that stores the state at `lsn`: this one, or an ancestor if `lsn` is before this timeline's
   * start.
   */
  ownerOf(lsn: Lsn): Timeline {
    if (lsn >= this.#index.startLsn) return this;
    const ancestors = this.ancestors();
    return ancestors.find((ancestor) => lsn >= ancestor.#index.startLsn) ?? ancestors.at(-1) ?? this;
  }

  /** Advances the garbage collection horizon. It takes effect immediately, and is durable when the promise resolves. */
  async setHorizon(horizon: Horizon): Promise<void> {
    assert(horizon.lsn >= (this.#horizon?.lsn ?? 0), 'the horizon never goes back');
    assert(horizon.lsn <= this.diskConsistentLsn, 'the horizon is in layers');
    this.#horizon = horizon;
    this.#options.onHorizon?.(this);
    await this.#writeIndex((index) => {
      if (this.#stopped !== undefined) throw this.#stoppedError();
      return { ...index, horizon };
    });
    this.#options.onStep?.('horizon written');
  }

  /** Throws if the timeline has been closed or deleted. */
  assertRunning(): void {
    if (this.#stopped !== undefined) throw this.#stoppedError();
  }

  /** True when the timeline is closed or deleted. */
  get isStopped(): boolean {
    return this.#stopped !== undefined;
  }

  get isDetached(): boolean {
    return this.#stopped === 'detached';
  }

  /** The error that stopped ingest, if any. */
  get ingestError(): Error | undefined {
    return this.#ingestError;
  }

  /** The error of the last flush, if it failed. */
  get flushError(): Error | undefined {
    return this.#frozen.error;
  }

  // ---- Writing values

  put(key: Key, lsn: Lsn, value: Buffer): void {
    assert(lsn >= this.#lastRecordLsn, 'a put is above what is visible');
    this.#options.memory.bytes += this.#open.put(key, lsn, value);
  }

  putRecord(record: WalRecord, block: WalBlock, needsNoPrior: boolean): void {
    assert(record.endLsn >= this.#lastRecordLsn, 'a put is above what is visible');
    this.#options.memory.bytes += this.#open.putRecord(record, block, needsNoPrior);
  }

  /**
   * Writes the pages of a WAL record that is too large for memory directly to layer files. The timeline's index file
   * lists these layers only once the record's remaining values have been flushed from memory. A crash before then
   * leaves only unreferenced files.
   */
  putBulk(pieces: AsyncIterable<readonly KeyValue[]>, endLsn: Lsn, signal?: AbortSignal): Promise<void> {
    const done = this.#writeBulk(pieces, endLsn, signal);
    this.#bulkWriting = done.catch(() => {});
    return done;
  }

  get(key: Key): Buffer | undefined {
    return this.#options.reader.read(this.lineage, key, UNCOMMITTED_LSN, this.versions);
  }

  inheritedIndex(): WalIndexChunk | undefined {
    if (this.ancestor === undefined || this.#lastRecordLsn > this.branchLsn) return undefined;
    // A timeline with the same ID as its ancestor is a temporary one, used to rebuild a corrupt layer. It need not
    // continue its ancestor's last chunk of the WAL record index. It begins where a flush ended, and that flush stored
    // the complete chunk.
    if (this.ancestor.timelineId === this.timelineId) return undefined;
    return chunkAt(new Indexed(this.ancestor), this.branchLsn);
  }

  advance(endLsn: Lsn, recordStartLsn: Lsn): void {
    assert(endLsn > this.#lastRecordLsn, 'the last record LSN rises');
    this.#lastRecordLsn = endLsn;
    this.#lastRecordStartLsn = recordStartLsn;
    const hot = this.#open.takeHot();
    if (hot.length > 0) putImages(this, hot);
    if (this.#bulk !== undefined) this.#takeBulk(this.#bulk.endLsn, this.#bulk.layers);
    this.waiters.reached(endLsn);
  }

  /** Queues the current in-memory layer for flushing if it has reached its size or WAL limit. Call between records. */
  freezeIfFull(): void {
    const { flushBytes, flushWalBytes } = this.#options.limits;
    const isMuchWal = this.#lastRecordLsn - this.#open.lsnStart >= flushWalBytes;
    if (isMuchWal || this.#open.sizeBytes >= flushBytes) this.freeze();
  }

  discard(): void {
    const before = this.#open.sizeBytes;
    this.#open.discardAbove(this.#lastRecordLsn);
    this.#options.memory.bytes += this.#open.sizeBytes - before;
  }

  /**
   * Returns undefined if ingest may continue. If too many in-memory layers await their flush, returns a promise that
   * resolves when there is room or the timeline stops. Ingest thus pauses while flushes fail, which bounds memory use.
   */
  writable(): Promise<void> | undefined {
    return this.#frozen.isFull ? this.#frozen.room() : undefined;
  }

  // ---- Reading values

  getImage(key: Key, lsn: Lsn): Buffer | undefined {
    this.assertReadable(lsn);
    return this.#options.reader.read(this.lineage, key, lsn, this.versions);
  }

  getPages(fork: RelationFork, firstBlk: number, count: number, lsn: Lsn): Buffer {
    const pages = Buffer.allocUnsafe(count * BLOCK_SIZE);
    this.readPages(fork, firstBlk, count, lsn, pages, 0);
    return pages;
  }

  /** Like `getPages`, but writes the pages into `out` at `offset`. */
  readPages(fork: RelationFork, firstBlk: number, count: number, lsn: Lsn, out: Buffer, offset: number): void {
    this.assertReadable(lsn);
    if (fork.spc === 0) return this.#readSlruPages(fork, firstBlk, count, lsn, out, offset);
    this.#options.reader.readPages(this.lineage, fork, firstBlk, count, lsn, this.versions, out, offset);
  }

  /** Returns true if a read of `count` pages counts as part of a sequential scan of a large relation. */
  isScan(fork: RelationFork, count: number, lsn: Lsn): boolean {
    this.assertReadable(lsn);
    return fork.spc !== 0 && this.#options.reader.isScan(this.lineage, fork, count, lsn, this.versions);
  }

  /** Passes the values from which `readPages` would build each page to `collector`. */
  collectPages(fork: RelationFork, firstBlk: number, count: number, lsn: Lsn, collector: PageCollector): void {
    this.assertReadable(lsn);
    this.#options.reader.collectPages(this.lineage, fork, firstBlk, count, lsn, this.versions, collector);
  }

  /** Passes the stored values of a key with `floor < LSN <= lsn` to `collector`, newest first. */
  collectChanges(key: Key, floor: Lsn, lsn: Lsn, collector: Collector): void {
    this.assertReadable(lsn);
    this.#options.reader.collectChanges(this.lineage, key, floor, lsn, collector);
  }

  /** Starts to load the layer blocks that `readPages` will need for these pages. */
  readAhead({ spc, db, rel, fork }: RelationFork, firstBlk: number, count: number, lsn: Lsn): void {
    if (!this.isVisible(lsn)) return;
    this.assertReadable(lsn);
    const keys = Array.from({ length: count }, (_, page) =>
      spc === 0 ? slruPageKey(db, rel, firstBlk + page) : relationBlockKey(spc, db, rel, fork, firstBlk + page),
    );
    this.#options.reader.readAhead(this.lineage, keys, lsn);
  }

  noteReplay(count: number, inheritedLsn: Lsn | undefined): void {
    const total = (this.#replayCount += count);
    if (total < this.#options.limits.replayCountMin) return;
    this.#replayCount = 0;
    this.#options.onReplay?.(this, total, inheritedLsn);
  }

  #readSlruPages({ db, rel }: RelationFork, first: number, count: number, lsn: Lsn, out: Buffer, offset: number): void {
    for (let page = 0; page < count; page++) {
      const at = offset + page * BLOCK_SIZE;
      out.fill(0, at, at + BLOCK_SIZE);
      this.getImage(slruPageKey(db, rel, first + page), lsn)?.copy(out, at);
    }
  }

  scan(range: KeyRange, lsn: Lsn = UNCOMMITTED_LSN): KeyImage[] {
    this.assertReadable(lsn);
    return this.#options.reader.scan(this.lineage, range, lsn, this.versions);
  }

  /** The keys of the range that may exist at `lsn`, in order. */
  keys(range: KeyRange, lsn: Lsn): Key[] {
    this.assertReadable(lsn);
    return candidateKeys(this.lineage, range, lsn);
  }

  /** Returns true if this timeline and its ancestors have ingested everything up to `lsn`. */
  isVisible(lsn: Lsn): boolean {
    return lsn <= this.#lastRecordLsn && this.#invisibleAncestor(lsn) === undefined && this.#stopped === undefined;
  }

  async waitLsn(lsn: Lsn, timeoutMs: number, signal?: AbortSignal): Promise<void> {
    for (;;) {
      const ancestor = this.#invisibleAncestor(lsn);
      if (ancestor === undefined) break;
      await ancestor.timeline.#waitOwn(ancestor.lsn, timeoutMs, signal);
    }
    await this.#waitOwn(lsn, timeoutMs, signal);
  }

  /** The timelines that a read searches: this one, followed by its ancestors. */
  get lineage(): Lineage {
    this.#lineage ??= makeLineage(
      this,
      this.ancestry().map(({ timeline, endLsn }) => ({ history: timeline, endLsn })),
    );
    return this.#lineage;
  }

  // ---- Flushing, stopping and deleting the timeline

  /**
   * Stops ingesting WAL into this timeline, and rejects the requests that are waiting for an LSN. `error` is the cause.
   * Passing undefined lets ingest resume.
   */
  setIngestError(error: Error | undefined): void {
    this.#ingestError = error;
    if (error !== undefined) this.waiters.fail(this.#stoppedError());
  }

  /** Starts a new in-memory layer, and queues the old one for flushing. Call between records. */
  freeze(): void {
    this.#freeze([]);
  }

  #freeze(bulk: readonly LayerDescription[]): void {
    this.discard();
    if (this.#lastRecordLsn >= this.#open.lsnStart) this.beforeFlush?.();
    if (this.#open.isEmpty && this.#lastRecordLsn === this.#lastFrozenLsn()) return;
    const layer = this.#open;
    this.#open = new MemoryLayer(this.#lastRecordLsn + 1, this.#options.now(), layer);
    this.#memoryLayers = [this.#open, ...this.#memoryLayers];
    const { lastRecordLsn, lastRecordStartLsn } = this;
    this.#frozen.push({ layer, bulk, lastRecordLsn, lastRecordStartLsn });
  }

  /**
   * Makes everything that is visible now durable in layers. Rejects if the flush fails, which is then retried in the
   * background.
   */
  async flush(): Promise<void> {
    this.freeze();
    await this.#frozen.flushed();
  }

  /**
   * Replaces the `removed` layers in the index with the durable `added` layers, and then deletes the old files. A read
   * sees either set, so both must give the same results at every readable LSN. On failure, the `added` files are
   * deleted unless the index on disk may reference them.
   */
  async replaceLayers(removed: readonly LayerDescription[], added: readonly LayerDescription[]): Promise<void> {
    const names = new Set(removed.map((layer) => layerPath(this.directory, layer)));
    const isRemoved = (layer: LayerDescription): boolean => names.has(layerPath(this.directory, layer));
    try {
      await this.#writeIndex((index) => {
        if (this.#stopped !== undefined) throw this.#stoppedError();
        return { ...index, layers: [...index.layers.filter((layer) => !isRemoved(layer)), ...added] };
      });
    } catch (error) {
      if (!(await this.#mayNameOnDisk(added))) {
        for (const layer of added) await rm(layerPath(this.directory, layer), { force: true });
      }
      throw error;
    }
    this.#options.onStep?.('compacted index written');
    const old = [...this.layerMap.all()].filter((file) => isRemoved(file.description));
    for (const file of old) this.layerMap.remove(file);
    for (const layer of added) this.layerMap.insert(this.#layerFile(layer));
    for (const file of old) {
      file.close();
      file.partial?.remove();
      await rm(file.path, { force: true });
      this.#options.onStep?.('compacted layer removed');
    }
  }

  /** Returns this timeline's own layer with the given path. */
  findLayer(path: string): LayerFile | undefined {
    for (const layer of this.layerMap.all()) if (layer.path === path) return layer;
    return undefined;
  }

  /** Runs background work for this timeline. `close` and `delete` call `cancel`, and then wait for the work to end. */
  inBackground(work: () => Promise<void>, cancel: () => void): Promise<void> {
    if (this.#stopped !== undefined) return Promise.resolve();
    const done = work().finally(() => (this.#background = undefined));
    this.#background = { done: done.catch(() => {}), cancel };
    return done;
  }

  /** Flushes and closes the timeline. If the flush fails, its WAL is ingested again at the next start. */
  async close(): Promise<void> {
    if (this.#stopped !== undefined) return;
    try {
      await this.flush();
    } finally {
      await this.#stop('closed');
    }
  }

  /**
   * Stops the timeline without flushing its in-memory layers. This is used when its project is about to be loaded again
   * from the object store, by this pageserver or by another. Afterwards the timeline writes nothing to its directory.
   */
  async detach(): Promise<void> {
    if (this.#stopped === undefined) await this.#stop('detached');
    await this.#indexWritten;
  }

  /** Deletes the timeline: first writes a durable tombstone, then removes the files. */
  async delete(): Promise<void> {
    await this.#stop('deleted');
    if (!this.#index.isDeleted) await this.#writeIndex((index) => ({ ...index, isDeleted: true, layers: [] }));
    this.#options.onStep?.('timeline deleted');
    await removeTimelineDirectory(this.directory);
    this.#options.onStep?.('timeline folder removed');
  }

  async #stop(how: 'closed' | 'detached' | 'deleted'): Promise<void> {
    this.#stopped = how;
    const flushed = this.#frozen.stop(how !== 'closed');
    this.waiters.fail(this.#stoppedError());
    this.#background?.cancel();
    await this.#background?.done;
    await this.#bulkWriting;
    await flushed;
    for (const layer of this.layerMap.all()) layer.close();
    for (const layer of this.#memoryLayers) this.#options.memory.bytes -= layer.sizeBytes;
    this.#memoryLayers = [];
  }

  // ---- Private methods

  async #writeBulk(
    pieces: AsyncIterable<readonly KeyValue[]>,
    endLsn: Lsn,
    signal: AbortSignal | undefined,
  ): Promise<void> {
    this.assertRunning();
    // Flush first. Reads search memory before layer files, so older values in memory would hide the values that are
    // about to be written directly to files.
    await this.flush();
    const layers = await writeBulkLayers(pieces, {
      directory: this.directory,
      timelineId: this.timelineId,
      lsnStart: this.#lastRecordLsn + 1,
      lsnEnd: endLsn + 1,
      check: () => {
        this.assertRunning();
        signal?.throwIfAborted();
      },
    });
    this.#options.onStep?.('bulk layers written');
    this.#bulk = { endLsn, layers };
  }

  /**
   * Adds a very large WAL record's layer files to the timeline, once that record is ingested. The files were written in
   * advance, because the record's pages do not fit in memory. They become readable together with the record, and are
   * listed in the timeline's index file together with it.
   */
  #takeBulk(endLsn: Lsn, layers: readonly LayerDescription[]): void {
    assert(endLsn === this.#lastRecordLsn, 'what was put in bulk belongs to the record that comes next');
    assert(this.#frozen.layers.length === 0, 'nothing older is in memory');
    for (const layer of layers) {
      assert(layer.lsnStart === this.#open.lsnStart, 'all that belongs to the record is one run');
      this.layerMap.insert(this.#layerFile(layer));
    }
    this.#bulk = undefined;
    this.#freeze(layers);
  }

  #lastFrozenLsn(): Lsn {
    return this.#frozen.layers.at(-1)?.lastRecordLsn ?? this.diskConsistentLsn;
  }

  async #flush(frozen: FrozenLayer): Promise<void> {
    const { layer, bulk, lastRecordLsn, lastRecordStartLsn } = frozen;
    let written: readonly LayerDescription[] = [];
    if (!layer.isEmpty) {
      this.#options.onStep?.('flush begins');
      written = await this.#options.flush(layer, {
        directory: this.directory,
        timelineId: this.timelineId,
        lsnEnd: lastRecordLsn + 1,
        bulk,
      });
      this.#options.onStep?.('layer written');
    }
    await this.#writeIndex((index) => ({
      ...index,
      diskConsistentLsn: lastRecordLsn,
      diskConsistentRecordLsn: lastRecordStartLsn,
      layers: [...index.layers, ...bulk, ...written],
    }));
    this.#options.onStep?.('index written');
    if (this.#stopped === 'deleted') return;
    for (const each of written) this.layerMap.insert(this.#layerFile(each));
    this.#frozen.shift();
    this.#memoryLayers = this.#memoryLayers.filter((other) => other !== layer);
    this.#options.memory.bytes -= layer.sizeBytes;
    layer.release();
  }

  /** Durably replaces the timeline's index file with the result of `change`. These writes run one at a time. */
  #writeIndex(change: (index: TimelineIndex) => TimelineIndex): Promise<void> {
    const written = this.#indexWritten.then(async () => {
      const index = change(this.#index);
      await replaceFile(join(this.directory, TIMELINE_INDEX_NAME), encodeTimelineIndex(index));
      this.#index = index;
      this.#options.onIndex?.(this);
    });
    this.#indexWritten = written.catch(() => {});
    return written;
  }

  /** Returns true if the index on disk references any of the layers, or cannot be read. */
  async #mayNameOnDisk(layers: readonly LayerDescription[]): Promise<boolean> {
    const path = join(this.directory, TIMELINE_INDEX_NAME);
    const names = new Set(layers.map((layer) => layerFileName(layer)));
    try {
      const onDisk = decodeTimelineIndex(await readFile(path), path);
      return onDisk.layers.some((layer) => names.has(layerFileName(layer)));
    } catch {
      return true;
    }
  }

  #layerFile(description: LayerDescription): LayerFile {
    return new LayerFile(layerPath(this.directory, description), description, this.#options.layerCache);
  }

  /**
   * Returns the nearest ancestor that has not yet ingested all the WAL that a read of this timeline at `lsn` depends
   * on, with the LSN that it must reach.
   */
  #invisibleAncestor(lsn: Lsn): { timeline: Timeline; lsn: Lsn } | undefined {
    if (this.#areAncestorsVisible) return undefined;
    let endLsn = Math.min(lsn, this.branchLsn);
    for (const ancestor of this.ancestors()) {
      if (ancestor.#lastRecordLsn < endLsn) return { timeline: ancestor, lsn: endLsn };
      endLsn = Math.min(endLsn, ancestor.branchLsn);
    }
    this.#areAncestorsVisible = lsn >= this.branchLsn;
    return undefined;
  }

  #waitOwn(lsn: Lsn, timeoutMs: number, signal: AbortSignal | undefined): Promise<void> {
    if (this.#stopped !== undefined) return Promise.reject(this.#stoppedError());
    if (lsn <= this.#lastRecordLsn) return Promise.resolve();
    if (this.#ingestError !== undefined) return Promise.reject(this.#stoppedError());
    return this.waiters.wait(lsn, timeoutMs, signal);
  }

  #stoppedError(): StrataError {
    const what = `timeline ${this.timelineId}`;
    if (this.#stopped === 'deleted') return new StrataError('not-found', `${what} is deleted`);
    if (this.#stopped !== undefined) return new StrataError('unavailable', `${what} is ${this.#stopped}`);
    return new StrataError('unavailable', `${what} cannot be ingested: ${this.#ingestError?.message}`);
  }
}
