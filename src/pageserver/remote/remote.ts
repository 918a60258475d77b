/**
 * The pageserver's interface to the object store: uploads of all timelines, generation confirmation, deletions and
 * downloads. The rules and their rationale are in docs/internals/decisions/object-store.md.
 *
 * When a timeline changes, an upload pass runs (timeline-upload.ts). The control plane then confirms the generation.
 * Only after that does remoteConsistentLsn advance, and are unreferenced objects deleted.
 *
 * Concurrent passes and layer uploads are limited. Passes that a caller is waiting for have separate slots. A timeline
 * is queued only once, however often it changes. Failed requests to the store or the control plane are retried, and
 * serving continues meanwhile.
 *
 * Once a later generation has been issued, another pageserver has taken over, and this one writes nothing more.
 */

import { rm, stat } from 'node:fs/promises';
import { setTimeout as sleep } from 'node:timers/promises';
import pLimit from 'p-limit';
import type { Generations } from '../../api/generations.ts';
import type { ObjectStoreStatus } from '../../api/pageserver.ts';
import { renameDurably } from '../../base/disk/durable-file.ts';
import { StrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { SingleRun } from '../../base/concurrency/single-run.ts';
import { isObjectError, ObjectStoreError } from '../../object-store/object-store.ts';
import type { ObjectStore } from '../../object-store/object-store.ts';
import { LayerAbsentError } from '../layers/block.ts';
import type { LayerCorruptError } from '../layers/block.ts';
import { layerPath } from '../layers/layer-format.ts';
import type { LayerDescription } from '../layers/layer-format.ts';
import type { OnStep } from '../step.ts';
import { downloadLayer } from './layer-download.ts';
import { DeletionQueue } from './deletion-queue.ts';
import type { Deletion } from './deletion-queue.ts';
import { GenerationCheck } from './generation.ts';
import { indexesOf, indexObjectName, layersOf } from './object-names.ts';
import { objectNameOf } from './remote-index.ts';
import { indexesInStore, newestIndex, readIndex } from './timeline-objects.ts';
import { GenerationTakenError, TimelineUpload } from './timeline-upload.ts';
import type { Loss, Pass, UploadedTimeline } from './timeline-upload.ts';

export interface RemoteOptions {
  readonly store: ObjectStore;
  readonly generations: Pick<Generations, 'isLatest'>;
  readonly generation: number;
  /**
   * Every pageserver from this generation on has used this data directory. No other disk can therefore have data that
   * is newer than this generation (generation.ts).
   */
  readonly since: number;
  readonly log: Logger;
  /** The initial delay before a failed request to the object store or the control plane is retried. */
  readonly retryDelayMs?: number;
  /**
   * The time after which a call of `stored`, which waits for a timeline's upload, is rejected if the upload keeps
   * failing.
   */
  readonly storedWaitMs?: number;
  /** The limits on concurrent layer uploads and downloads, which all projects of a pageserver share. */
  readonly transfers?: Transfers;
  /**
   * The pageserver deletes nothing from the object store until this promise resolves, because the previous pageserver
   * may still be reading those objects.
   */
  readonly mayDelete?: Promise<unknown> | undefined;
  readonly onStep?: OnStep;
}

/**
 * Finds the `Remote` (the pageserver's interface to the object store) for a timeline. On one machine, all projects
 * share one. In a cluster, each attached project has its own.
 */
export interface Remotes {
  readonly status: ObjectStoreStatus;
  /** Throws `unavailable` if the timeline or its project is detached. */
  of(timeline: { readonly tenantId: string; readonly isDetached?: boolean }): Remote;
}

/** Limits the layers that are uploaded and downloaded at a time. */
export class Transfers {
  readonly uploads = pLimit(LAYER_UPLOADS_MAX);
  readonly fetches = pLimit(FETCHES_MAX);
  /** Reads wait for byte ranges, so these do not queue behind the downloads of whole layers. */
  readonly ranges = pLimit(RANGES_MAX);
  /** Limits the layers whose remaining byte ranges are downloaded in the background, to leave room for reads. */
  readonly completions = pLimit(COMPLETIONS_MAX);
}

const PASSES_MAX = 4;
/**
 * The limit on concurrent timeline uploads that a caller is waiting for, such as when many branches are created at
 * once.
 */
const URGENT_PASSES_MAX = 16;
const LAYER_UPLOADS_MAX = 4;
const FETCHES_MAX = 16;
const RANGES_MAX = 32;
const COMPLETIONS_MAX = 8;
const RETRY_DELAY_MS = 1_000;
const RETRY_DELAY_MAX_MS = 15_000;
const STORED_WAIT_MS = 25_000;
const RANGE_TIMEOUT_MS = 120_000;
/** The most object deletions per timeline that may wait for the control plane to confirm the generation. */
const UNCONFIRMED_DELETIONS_MAX = 10_000;

interface Waiter {
  readonly sinceMs: number;
  readonly resolve: () => void;
  readonly reject: (error: Error) => void;
}

interface Confirmable {
  lsn: number;
  oldestLsn: number;
  deletions: Deletion[];
}

export class Remote implements Remotes {
  readonly #options: RemoteOptions;
  readonly #check: GenerationCheck;
  readonly #stop = new AbortController();
  readonly #transfers: Transfers;
  readonly #deletions: DeletionQueue;
  readonly #uploads = new WeakMap<UploadedTimeline, TimelineUpload>();
  /** The changed timelines that need to be uploaded, in FIFO order. */
  readonly #waiting = new Set<TimelineUpload>();
  /** The timelines whose upload a caller is waiting for. These uploads have their own concurrency limit. */
  readonly #urgent = new Set<TimelineUpload>();
  readonly #running = new Map<TimelineUpload, { readonly done: Promise<void>; readonly isUrgent: boolean }>();
  readonly #deleting = new Set<TimelineUpload>();
  readonly #waiters = new Map<TimelineUpload, Waiter[]>();
  readonly #unconfirmed = new Map<TimelineUpload, Confirmable>();
  readonly #fetches = new Map<string, Promise<void>>();
  readonly #confirming = new SingleRun(
    () =>
      this.#confirmAll().catch((error: unknown) =>
        this.#options.log.error({ err: error }, 'generation confirmation failed'),
      ),
    () => this.#isConfirmationWanted,
  );
  #failure: { readonly message: string; readonly sinceMs: number } | undefined;
  #failureCount = 0;
  #isStale = false;
  /** Called to rebuild a layer that is corrupt on disk and has no intact copy in the store. */
  onDamage: ((damage: LayerCorruptError) => void) | undefined;

  constructor(options: RemoteOptions) {
    this.#options = options;
    this.#check = new GenerationCheck(options.generations, options.generation);
    this.#transfers = options.transfers ?? new Transfers();
    const { store, log, retryDelayMs = RETRY_DELAY_MS, mayDelete, onStep } = options;
    this.#deletions = new DeletionQueue(
      { store, log, retryDelayMs, mayDelete, ...(onStep === undefined ? {} : { onStep }) },
      this.#stop.signal,
    );
  }

  of(): Remote {
    return this;
  }

  get generation(): number {
    return this.#options.generation;
  }

  get status(): ObjectStoreStatus {
    const pending = new Set([...this.#waiting, ...this.#urgent, ...this.#running.keys()]);
    let pendingBytes = 0;
    for (const upload of pending) pendingBytes += upload.pendingBytes;
    const failure = this.#failure;
    return {
      store: this.#options.store.description,
      generation: this.generation,
      since: this.#options.since,
      isStale: this.#isStale,
      pendingTimelines: pending.size,
      pendingBytes,
      pendingDeletions: this.#deletions.length,
      ...(failure === undefined ? {} : { failure: failure.message, failingSinceMs: failure.sinceMs }),
    };
  }

  /** True if no newer pageserver has taken over and the last upload succeeded. */
  get isWorking(): boolean {
    return !this.#isStale && this.#failure === undefined;
  }

  /** Queues an upload. Call when a timeline's index has changed, and for every timeline at startup. */
  changed(timeline: UploadedTimeline): void {
    const upload = this.#of(timeline);
    if (this.#deleting.has(upload) || this.#urgent.has(upload)) return;
    this.#waiting.add(upload);
    this.#pump();
  }

  /**
   * Tells the uploader that the timeline was just created, so that no earlier index of it is looked for in the object
   * store. Call this before any other method for that timeline.
   */
  created(timeline: UploadedTimeline): void {
    this.#of(timeline).markNew();
  }

  /**
   * Resolves when the timeline's current state, or a later one, is in the store. Rejects with `unavailable` if the
   * upload keeps failing.
   */
  stored(timeline: UploadedTimeline): Promise<void> {
    const upload = this.#of(timeline);
    if (upload.isUpToDate) return Promise.resolve();
    // Refuse to upload a timeline that is being deleted. Its new index would be newer than the tombstone that marks it
    // as deleted in the object store.
    if (this.#deleting.has(upload)) return Promise.reject(beingDeleted(timeline));
    if (this.#isStale) return Promise.reject(this.#staleError());
    if (this.#stop.signal.aborted) return Promise.reject(this.#stop.signal.reason as Error);
    const { promise, resolve, reject } = Promise.withResolvers<void>();
    const waiters = this.#waiters.get(upload) ?? [];
    waiters.push({ sinceMs: performance.now(), resolve, reject });
    this.#waiters.set(upload, waiters);
    this.#waiting.delete(upload);
    this.#urgent.add(upload);
    this.#pump();
    return promise;
  }

  /**
   * Ensures that a later pageserver will continue from this disk's version of the timeline. If the timeline's newest
   * index in the object store came from a pageserver with another disk, uploads a new index. Rejects if that upload
   * keeps failing.
   */
  async owned(timeline: UploadedTimeline): Promise<void> {
    const upload = this.#of(timeline);
    await upload.load();
    if (!upload.isOwn) await this.stored(timeline);
  }

  /**
   * Durably writes the timeline's tombstone to the store. Uploads of the timeline stop even if this fails, and the call
   * can be retried.
   */
  async delete(timeline: UploadedTimeline): Promise<void> {
    if (this.#isStale) throw this.#staleError();
    const upload = this.#of(timeline);
    this.#deleting.add(upload);
    this.#waiting.delete(upload);
    this.#urgent.delete(upload);
    this.#settleWaiters(upload, beingDeleted(timeline));
    await this.#running.get(upload)?.done;
    const name = await upload.putTombstone(this.#stop.signal).catch((error: unknown) => {
      throw this.#unavailable(error);
    });
    const { tenantId, timelineId } = timeline;
    this.#confirmLater(upload, {
      lsn: 0,
      oldestLsn: 0,
      deletions: [
        { kind: 'prefix', prefix: layersOf(tenantId, timelineId), except: undefined },
        { kind: 'prefix', prefix: indexesOf(tenantId, timelineId), except: indexObjectName(name) },
      ],
    });
  }

  /**
   * Like `delete`, for a timeline that is not on the local disk. Does nothing if the object store does not have the
   * timeline either.
   */
  async deleteUnknown(timeline: Pick<UploadedTimeline, 'tenantId' | 'timelineId' | 'directory'>): Promise<void> {
    const { store, generation } = this.#options;
    const { tenantId, timelineId } = timeline;
    const indexes = await indexesInStore(store, tenantId, timelineId).catch((error: unknown) => {
      throw this.#unavailable(error);
    });
    const newest = newestIndex(indexes, generation);
    if (newest === undefined || newest.isDeleted) return;
    const { timeline: index } = await readIndex(store, newest);
    await this.delete({ ...timeline, index, setRemoteLsns: () => {} });
  }

  /**
   * Finds the timeline's objects that the store has lost (timeline-upload.ts), and queues an upload of those with an
   * intact local copy. Propagates the store's errors.
   */
  async findLoss(timeline: UploadedTimeline, damaged: ReadonlySet<string>): Promise<Loss> {
    if (this.#isStale) throw this.#staleError();
    const upload = this.#of(timeline);
    const loss = await upload.findLoss(damaged);
    if (!upload.isUpToDate) this.changed(timeline);
    return loss;
  }

  /** Returns the object name of the timeline's newest index that is known to be in the object store. */
  async storedIndexName(timeline: UploadedTimeline): Promise<string | undefined> {
    const upload = this.#of(timeline);
    await upload.load();
    return upload.storedIndexName;
  }

  /**
   * True once this pageserver has been superseded by a newer generation or closed, and so writes nothing more to the
   * object store.
   */
  get isOver(): boolean {
    return this.#isStale || this.#stop.signal.aborted;
  }

  /** Returns true if the object store has the layer, with the expected length. Propagates object store errors. */
  async isThere(timeline: UploadedTimeline, layer: LayerDescription): Promise<boolean> {
    const stored = await this.#of(timeline).storedLayer(layer);
    if (stored === undefined) return false;
    try {
      const { sizeBytes } = await this.#options.store.head(objectNameOf(timeline.index, stored), {
        signal: this.#stop.signal,
      });
      return sizeBytes === layer.sizeBytes;
    } catch (error) {
      if (isObjectError(error, 'not-found')) return false;
      throw error;
    }
  }

  /** Returns true if an uploaded index references the layer, so that its local file can be evicted. */
  isStored(timeline: UploadedTimeline, layer: LayerDescription): boolean {
    return this.#uploads.get(timeline)?.isStored(layer) ?? false;
  }

  /**
   * Downloads the layer to its local path. Returns false if no uploaded index references it. Propagates the store's
   * errors: `damaged` for wrong contents, or a transient error if the store is unreachable.
   */
  async fetch(timeline: UploadedTimeline, layer: LayerDescription): Promise<boolean> {
    const upload = this.#of(timeline);
    const stored = await upload.storedLayer(layer);
    if (stored === undefined) return false;
    const path = layerPath(timeline.directory, layer);
    let fetching = this.#fetches.get(path);
    if (fetching === undefined) {
      const name = objectNameOf(timeline.index, stored);
      fetching = this.#transfers
        .fetches(() => this.#download(name, path, layer.sizeBytes, stored.crc32))
        .finally(() => this.#fetches.delete(path));
      this.#fetches.set(path, fetching);
    }
    await fetching;
    return true;
  }

  /** Downloads a byte range of a layer. Propagates object store errors. */
  async fetchRange(timeline: UploadedTimeline, layer: LayerDescription, start: number, end: number): Promise<Buffer> {
    const stored = await this.#of(timeline).storedLayer(layer);
    if (stored === undefined) throw new ObjectStoreError('not-found', 'no uploaded index references the layer');
    const name = objectNameOf(timeline.index, stored);
    const options = { signal: this.#stop.signal, timeoutMs: RANGE_TIMEOUT_MS, objectSizeBytes: layer.sizeBytes };
    return this.#transfers.ranges(() => this.#options.store.getRange(name, start, end, options));
  }

  /** Runs a download of a layer's remaining byte ranges, once few enough others are running. */
  inBackground<T>(download: () => Promise<T>): Promise<T> {
    return this.#transfers.completions(download);
  }

  /** Returns the CRC32 of the layer's object, or undefined if no uploaded index references the layer. */
  async crc32Of(timeline: UploadedTimeline, layer: LayerDescription): Promise<number | undefined> {
    return (await this.#of(timeline).storedLayer(layer))?.crc32;
  }

  /** True if the download of a whole layer may be just a hard link. */
  get canShareFiles(): boolean {
    return this.#options.store.canShareFiles === true;
  }

  /**
   * Waits until all uploads, confirmations and deletions have finished. Returns false if work remains after
   * `timeoutMs`.
   */
  async settled(timeoutMs = 60_000): Promise<boolean> {
    const deadline = performance.now() + timeoutMs;
    const isBusy = (): boolean =>
      !this.#isStale &&
      this.#waiting.size + this.#urgent.size + this.#running.size + this.#unconfirmed.size + this.#deletions.length > 0;
    while (isBusy() && performance.now() < deadline) await sleep(5);
    return !isBusy();
  }

  /** Cancels all work in progress. Anything not yet in the store is uploaded after the next start. */
  async close(): Promise<void> {
    this.#stop.abort(new StrataError('unavailable', 'the pageserver is stopping'));
    this.#waiting.clear();
    this.#urgent.clear();
    for (const upload of this.#waiters.keys()) {
      this.#settleWaiters(upload, new StrataError('unavailable', 'the pageserver is stopping'));
    }
    await Promise.allSettled([...this.#running.values()].map(({ done }) => done));
    await this.#confirming.current;
    await this.#deletions.settled();
    await Promise.allSettled(this.#fetches.values());
  }

  #of(timeline: UploadedTimeline): TimelineUpload {
    let upload = this.#uploads.get(timeline);
    if (upload === undefined) {
      const { store, generation, since, onStep } = this.#options;
      upload = new TimelineUpload(timeline, {
        store,
        generation,
        since,
        inTurn: (work) => this.#transfers.uploads(work),
        onDamage: (damage) => this.onDamage?.(damage),
        ...(onStep === undefined ? {} : { onStep }),
      });
      this.#uploads.set(timeline, upload);
    }
    return upload;
  }

  // ---- uploads to the object store

  #pump(): void {
    if (this.#isStale || this.#stop.signal.aborted) return;
    for (const [queue, isUrgent] of [
      [this.#urgent, true],
      [this.#waiting, false],
    ] as const) {
      // prettier-ignore
      let runningCount = [...this.#running.values()].filter((each) => each.isUrgent === isUrgent).length;
      for (const upload of queue) {
        if (runningCount >= (isUrgent ? URGENT_PASSES_MAX : PASSES_MAX)) break;
        if (this.#running.has(upload)) continue;
        queue.delete(upload);
        runningCount++;
        const done = this.#run(upload, isUrgent).finally(() => {
          this.#running.delete(upload);
          this.#pump();
        });
        this.#running.set(upload, { done, isUrgent });
      }
    }
  }

  async #run(upload: TimelineUpload, isUrgent: boolean): Promise<void> {
    const waiters = this.#waiters.get(upload) ?? [];
    this.#waiters.delete(upload);
    const succeeded = (): void => {
      this.#succeeded();
      for (const { resolve } of waiters) resolve();
    };
    try {
      const isKnown = upload.isUpToDate;
      const pass = (await upload.pass(this.#stop.signal, succeeded)) ?? (isKnown ? undefined : upload.storedPass);
      succeeded();
      if (pass !== undefined) this.#confirmLater(upload, confirmable(pass));
      if (!upload.isUpToDate && !this.#deleting.has(upload)) this.#waiting.add(upload);
    } catch (error) {
      if (this.#stop.signal.aborted || this.#deleting.has(upload)) {
        for (const { reject } of waiters) reject(this.#unavailable(error));
        return;
      }
      if (error instanceof GenerationTakenError) this.#becomeStale(error.message);
      if (error instanceof LayerAbsentError) this.onDamage?.(error);
      this.#failed(upload, error);
      const now = performance.now();
      const left = waiters.filter(({ sinceMs, reject }) => {
        const isOver = this.#isStale || now - sinceMs > (this.#options.storedWaitMs ?? STORED_WAIT_MS);
        if (isOver) reject(this.#unavailable(error));
        return !isOver;
      });
      if (this.#isStale) return;
      // Wait before retrying this timeline's failed upload. Uploads of other timelines can still succeed meanwhile.
      await this.#pause(Math.min(RETRY_DELAY_MAX_MS, this.#retryDelayMs * 2 ** Math.min(4, this.#failureCount - 1)));
      if (this.#stop.signal.aborted || this.#deleting.has(upload)) {
        for (const { reject } of left) reject(this.#unavailable(error));
        return;
      }
      if (left.length > 0) this.#waiters.set(upload, [...left, ...(this.#waiters.get(upload) ?? [])]);
      (isUrgent && left.length > 0 ? this.#urgent : this.#waiting).add(upload);
    }
  }

  get #retryDelayMs(): number {
    return this.#options.retryDelayMs ?? RETRY_DELAY_MS;
  }

  #succeeded(): void {
    this.#failureCount = 0;
    if (this.#failure === undefined) return;
    const { sinceMs } = this.#failure;
    this.#failure = undefined;
    this.#options.log.info(
      { store: this.#options.store.description, failedMs: Date.now() - sinceMs },
      'uploads have recovered',
    );
  }

  #failed(upload: TimelineUpload, error: unknown): void {
    this.#failureCount++;
    const message = error instanceof Error ? error.message : String(error);
    if (this.#failure === undefined) {
      this.#options.log.error({ timelineId: upload.timeline.timelineId, err: error }, 'an upload failed; retrying');
    }
    this.#failure = { message, sinceMs: this.#failure?.sinceMs ?? Date.now() };
  }

  #settleWaiters(upload: TimelineUpload, error: Error): void {
    for (const { reject } of this.#waiters.get(upload) ?? []) reject(error);
    this.#waiters.delete(upload);
  }

  // ---- confirming the generation with the control plane

  #confirmLater(upload: TimelineUpload, more: Confirmable): void {
    const known = this.#unconfirmed.get(upload);
    if (known === undefined) this.#unconfirmed.set(upload, more);
    else {
      known.lsn = Math.max(known.lsn, more.lsn);
      known.oldestLsn = Math.max(known.oldestLsn, more.oldestLsn);
      // Limit the object deletions that wait for the control plane to confirm the generation, and drop any beyond the
      // limit. The undeleted objects become orphans, which scrub finds.
      known.deletions.push(...more.deletions.slice(0, Math.max(0, UNCONFIRMED_DELETIONS_MAX - known.deletions.length)));
    }
    if (this.#isConfirmationWanted) this.#confirming.start();
  }

  get #isConfirmationWanted(): boolean {
    return this.#unconfirmed.size > 0 && !this.#stop.signal.aborted;
  }

  async #confirmAll(): Promise<void> {
    const { log } = this.#options;
    let isFailing = false;
    while (this.#unconfirmed.size > 0 && !this.#stop.signal.aborted) {
      const asked = [...this.#unconfirmed];
      this.#unconfirmed.clear();
      let isLatest: boolean;
      try {
        isLatest = await this.#check.isLatest();
      } catch (error) {
        if (!isFailing) log.warn({ err: error }, 'could not confirm that this is the latest pageserver; retrying');
        isFailing = true;
        for (const [upload, { lsn, oldestLsn, deletions }] of asked) {
          const newer = this.#unconfirmed.get(upload);
          this.#unconfirmed.set(upload, {
            lsn: Math.max(lsn, newer?.lsn ?? 0),
            oldestLsn: Math.max(oldestLsn, newer?.oldestLsn ?? 0),
            deletions: [...deletions, ...(newer?.deletions ?? [])],
          });
        }
        await this.#pause(this.#retryDelayMs);
        continue;
      }
      if (!isLatest) {
        this.#becomeStale('a newer pageserver was started');
        return;
      }
      if (isFailing) log.info('confirmed that this is the latest pageserver');
      isFailing = false;
      this.#options.onStep?.('generation confirmed');
      for (const [upload, { lsn, oldestLsn, deletions }] of asked) {
        if (lsn > 0) upload.timeline.setRemoteLsns(lsn, oldestLsn);
        if (deletions.length === 0) continue;
        // Do not delete an object that was unreferenced when its deletion was queued, but that a timeline index now
        // references again.
        const needed = upload.neededObjects();
        this.#deletions.add(deletions.filter((each) => each.kind === 'prefix' || !needed.has(each.name)));
      }
    }
  }

  #becomeStale(reason: string): void {
    if (this.#isStale) return;
    this.#isStale = true;
    this.#unconfirmed.clear();
    this.#waiting.clear();
    this.#urgent.clear();
    for (const upload of this.#waiters.keys()) this.#settleWaiters(upload, this.#staleError());
    this.#options.log.error(
      { generation: this.generation, reason },
      'this pageserver no longer writes to the object store',
    );
  }

  #staleError(): StrataError {
    return new StrataError('unavailable', 'a newer pageserver has taken over');
  }

  #unavailable(error: unknown): StrataError {
    if (this.#isStale) return this.#staleError();
    const { description } = this.#options.store;
    const reason = error instanceof Error ? error.message : String(error);
    return new StrataError('unavailable', `could not write to the object store ${description}: ${reason}`, {
      cause: error,
    });
  }

  // ---- layer downloads

  async #download(name: string, path: string, sizeBytes: number, crc32: number): Promise<void> {
    const { store, onStep } = this.#options;
    const { signal } = this.#stop;
    const partial = `${path}.fetched`;
    try {
      const received = await downloadLayer(store, name, partial, signal);
      const { size } = await stat(partial);
      if (size !== sizeBytes || received.crc32 !== crc32) {
        const found = `${size} bytes with CRC32 ${received.crc32.toString(16)}`;
        const message = `object ${name} has ${found}, but the index specifies ${sizeBytes} with ${crc32.toString(16)}`;
        throw new ObjectStoreError('damaged', message);
      }
      await renameDurably(partial, path);
      onStep?.('layer fetched');
    } finally {
      await rm(partial, { force: true });
    }
  }

  #pause(ms: number): Promise<void> {
    return sleep(ms, undefined, { signal: this.#stop.signal }).catch(() => {});
  }
}

function beingDeleted({ timelineId }: UploadedTimeline): StrataError {
  return new StrataError('not-found', `timeline ${timelineId} is being deleted`);
}

function confirmable({ lsn, oldestLsn, deleted }: Pass): Confirmable {
  return { lsn, oldestLsn, deletions: deleted.map((name) => ({ kind: 'object', name })) };
}
