/**
 * Puts every commit into the object store within the upload interval, with one batch for all timelines.
 *
 * A batch is due when the oldest commit that the store lacks has waited for most of the interval. Safekeepers take
 * turns: each waits longer than its predecessor, and first looks at the batches of the others. WAL that arrives fast
 * enough to fill segments in time is left to the offloader. Large pieces get batches of their own, for which the small
 * commits of other timelines do not wait.
 *
 * A *sweep* deletes the batches whose WAL is in segments. If many remain, or one has WAL of a deleted timeline, the
 * sweep first *merges* them: it uploads all WAL that is not in segments again, from the disk.
 *
 * Invariant: a batch is deleted only in favour of segments, or of batches that were begun after it was seen. Two
 * safekeepers therefore cannot each delete the copy on which the other relies.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { WalUpload } from '../../api/safekeeper-protocol.ts';
import { toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { NO_CONFIGURATION } from '../../consensus/configuration.ts';
import type { CallOptions, ObjectStore } from '../../object-store/object-store.ts';
import { type Lsn, WAL_SEGMENT_SIZE } from '../../postgres/lsn.ts';
import type { OffloadedHead } from '../offloaded-segment.ts';
import type { Timeline } from '../timeline.ts';
import type { ContinuousUpload } from '../timelines.ts';
import { type Batch, type Completeness, isAbandoned, isOfGroup, type Piece } from './batch-format.ts';
import { ComputeClocks } from './compute-clocks.ts';
import { StoredBatches } from './stored-batches.ts';
import { UnstoredWal } from './unstored-wal.ts';

export interface BatchUploaderOptions {
  readonly store: ObjectStore;
  /** The upload interval, which can change in a running cluster. */
  readonly intervalMs: () => number;
  readonly nodeId: number;
  readonly safekeeperCount: number;
  /** In a cluster, computes keep committing when a safekeeper stops. */
  readonly isInCluster: boolean;
  readonly log: Logger;
}

/** A batch is ended at this size. A timeline that is further behind is left to the offloader. */
const BATCH_BYTES = 2 * WAL_SEGMENT_SIZE;
const SMALL_BYTES_MAX = 2 * 1024 * 1024;
/** Less WAL than this says too little about the rate at which a timeline writes. */
const FAST_BYTES_MIN = 1024 * 1024;
/** The time that a commit can normally take to reach the safekeeper (docs/internals/recovery/wal.md). */
const TRANSIT_MS = 600;
/** A sweep merges the batches if there are this many small ones, because a recovery must read them all. */
const MERGE_COUNT = 100;
const SWEEP_INTERVALS = 12;
const SWEEP_MS_MAX = 60_000;
/** If a caller waits for an upload, the last safekeeper takes its turn after this time. */
const HURRIED_TURN_MS = 600;
const LOOK_MS = 100;
const POLL_MS = 20;
const RETRY_MS = 1_000;
const REQUEST_TIMEOUT_MS = 60_000;
const CLOSE_TIMEOUT_MS = 3_000;

export class BatchUploader implements ContinuousUpload {
  readonly #options: BatchUploaderOptions;
  readonly #batches: StoredBatches;
  readonly #timelines = new Map<string, UnstoredWal>();
  /** Includes every timeline with WAL that the store lacks. */
  readonly #waiting = new Set<UnstoredWal>();
  readonly #deleted = new Set<string>();
  readonly #clocks = new ComputeClocks();
  readonly #closing = new AbortController();
  readonly #cancelling = new AbortController();
  readonly #call: CallOptions = { signal: this.#cancelling.signal, timeoutMs: REQUEST_TIMEOUT_MS };
  /** The newest configuration of this safekeeper's group that a timeline has shown. */
  #configuration = NO_CONFIGURATION;
  /**
   * Set from a commit until a batch says that the store is complete beyond it. `sinceMs` is the `performance.now` time
   * of the first such commit or of the last batch, and `lastMs` that of the newest commit.
   */
  #unmarked: { sinceMs: number; lastMs: number } | undefined;
  #isStarted = false;
  #hasListed = false;
  #isFailing = false;
  /** The calls of `replace` that no merge has served. A merge serves only those from before its listing. */
  #mergeRequestCount = 0;
  #uploading: Promise<void> | undefined;
  /** The upload of large pieces that is in progress. */
  #large: Promise<void> | undefined;
  #sweeping: Promise<void> | undefined;

  constructor(options: BatchUploaderOptions) {
    this.#options = options;
    this.#batches = new StoredBatches(options.store);
  }

  /** Call when all timelines are loaded. */
  start(): void {
    this.#isStarted = true;
    if (!this.#options.isInCluster) this.markEnd();
    this.#uploading ??= this.#keepUploading();
    this.#sweeping = this.#keepSweeping();
  }

  /**
   * Marks the end of the commits with a batch, because a crash of all safekeepers may have prevented that. In a
   * cluster, call it when this safekeeper has caught up. Until then, its peers may have commits that it cannot see.
   */
  markEnd(): void {
    if (this.#timelines.size > 0) this.#scheduleMark(performance.now());
  }

  notice(timeline: Timeline): void {
    if (timeline.isFailed) return;
    const { timelineId } = timeline.identity;
    let wal = this.#timelines.get(timelineId);
    if (wal === undefined || this.#waiting.size === 0) this.#noteGroup(timeline);
    if (wal === undefined) this.#timelines.set(timelineId, (wal = new UnstoredWal(timeline)));
    const nowMs = performance.now();
    if (!wal.advance(nowMs)) return;
    this.#waiting.add(wal);
    if (this.#isStarted) this.#scheduleMark(nowMs);
  }

  noteClock({ identity }: Timeline, clockMs: number): void {
    this.#clocks.note(identity.timelineId, clockMs);
  }

  forget(timelineId: string, isDeleted: boolean): void {
    const wal = this.#timelines.get(timelineId);
    if (wal !== undefined) this.#waiting.delete(wal);
    this.#timelines.delete(timelineId);
    if (isDeleted) this.#deleted.add(timelineId);
  }

  status(timeline: Timeline): WalUpload {
    const wal = this.#timelines.get(timeline.identity.timelineId) ?? new UnstoredWal(timeline);
    const { storedLsn, sinceMs = wal.undecidedSinceMs, isUnreadable } = wal;
    if (sinceMs === undefined) return { storedLsn, delayMs: 0, isFailing: false };
    return { storedLsn, delayMs: Math.ceil(performance.now() - sinceMs), isFailing: this.#isFailing || isUnreadable };
  }

  async store(signal: AbortSignal): Promise<void> {
    // A leader may have acknowledged flushed WAL, and not yet have told this safekeeper that it is committed.
    const endOf = ({ timeline }: UnstoredWal): Lsn => (timeline.hasLeader ? timeline.flushLsn : timeline.commitLsn);
    const turnAtMs = performance.now() + this.#turn * HURRIED_TURN_MS;
    let wanted = Array.from(this.#timelines.values(), (wal) => ({ wal, lsn: endOf(wal) }));
    for (;;) {
      wanted = wanted.filter(({ wal, lsn }) => !wal.timeline.isFailed && wal.storedLsn < Math.min(lsn, endOf(wal)));
      if (wanted.length === 0) return;
      if (performance.now() >= turnAtMs)
        for (const { wal, lsn } of wanted) wal.wantedLsn = Math.max(wal.wantedLsn, lsn);
      await sleep(POLL_MS, undefined, { signal });
    }
  }

  hasAny(timelineId: string): boolean {
    return this.#batches.known.some(({ pieces }) => pieces.some(({ head }) => head.timelineId === timelineId));
  }

  replace(): void {
    this.#mergeRequestCount++;
  }

  /** Uploads a last batch, and gives up after `CLOSE_TIMEOUT_MS`. All proposers must have disconnected. */
  async close(): Promise<void> {
    this.#closing.abort();
    const timer = setTimeout(() => this.#cancelling.abort(), CLOSE_TIMEOUT_MS);
    await this.#uploading;
    await this.#large;
    await this.#uploadDue();
    this.#cancelling.abort();
    await this.#sweeping;
    clearTimeout(timer);
  }

  #scheduleMark(nowMs: number): void {
    this.#unmarked ??= { sinceMs: nowMs, lastMs: nowMs };
    this.#unmarked.lastMs = nowMs;
    this.#uploading ??= this.#keepUploading();
  }

  #noteGroup({ status: { configuration } }: Timeline): void {
    if (configuration.version >= this.#configuration.version) this.#configuration = configuration;
  }

  /** This safekeeper's turn, from 0 for the first to 1 for the last. */
  get #turn(): number {
    const { nodeId, safekeeperCount } = this.#options;
    const { members } = this.#configuration;
    if (members.length === 0) return ((nodeId - 1) % safekeeperCount) / Math.max(1, safekeeperCount - 1);
    return members.includes(nodeId) ? members.indexOf(nodeId) / Math.max(1, members.length - 1) : 1;
  }

  /** How long a commit waits for a batch. The rest of the interval is for its way here, and for the upload. */
  get #waitMs(): number {
    const intervalMs = this.#options.intervalMs();
    if (this.#closing.signal.aborted) return 0;
    return Math.max(0.1 * intervalMs, 0.65 * intervalMs - TRANSIT_MS) + 0.3 * intervalMs * this.#turn;
  }

  get #transitMs(): number {
    return this.#closing.signal.aborted && !this.#options.isInCluster ? 0 : TRANSIT_MS;
  }

  async #keepUploading(): Promise<void> {
    for (let pauseMs = 0; await this.#pause(pauseMs);) {
      pauseMs = (await this.#uploadDue()) ? LOOK_MS : RETRY_MS;
      for (const wal of this.#waiting) if (wal.sinceMs === undefined) this.#waiting.delete(wal);
      if (this.#waiting.size === 0 && this.#unmarked === undefined) break;
    }
    this.#uploading = undefined;
  }

  /** Returns false if the store or the disk has failed. */
  async #uploadDue(): Promise<boolean> {
    try {
      const isFirst = !this.#hasListed && !this.#closing.signal.aborted;
      if (isFirst || (this.#turn > 0 && this.#due() !== undefined)) await this.#refresh();
      const due = this.#due();
      if (due !== undefined) {
        for (const { timeline } of this.#waiting) this.#noteGroup(timeline);
        const large = this.#closing.signal.aborted ? [] : due.filter(({ sizeBytes }) => sizeBytes > SMALL_BYTES_MAX);
        if (large.length > 0) this.#large = this.#uploadLarge(large);
        const small = due.filter((wal) => !large.includes(wal));
        await this.#upload(small, (wal) => wal.storedLsn, this.#isMarkDue);
      }
      this.#isFailing = false;
      return due?.some((wal) => wal.isUnreadable) !== true;
    } catch (error) {
      const reason = toStrataError(error).message;
      if (!this.#isFailing) this.#options.log.warn({ reason }, 'could not upload recent WAL');
      this.#isFailing = true;
      return false;
    }
  }

  /** An outage is reported by the next ordinary batch, which is due for the sake of its time. */
  async #uploadLarge(timelines: readonly UnstoredWal[]): Promise<void> {
    await this.#upload(timelines, (wal) => wal.storedLsn, false).catch(() => this.#pause(RETRY_MS));
    this.#large = undefined;
  }

  /** True if a batch is due only for the sake of its time: writes have ended, or segments carry them all. */
  get #isMarkDue(): boolean {
    if (this.#unmarked === undefined) return false;
    return this.#closing.signal.aborted || performance.now() - this.#unmarked.sinceMs >= this.#waitMs + TRANSIT_MS;
  }

  /** Returns the timelines for the next batch, or undefined if no batch is due. */
  #due(): UnstoredWal[] | undefined {
    const [nowMs, waitMs] = [performance.now(), this.#waitMs];
    const ageMs = (wal: UnstoredWal): number => nowMs - (wal.sinceMs ?? nowMs);
    const bytesMax = this.#large === undefined ? BATCH_BYTES : SMALL_BYTES_MAX;
    const waiting = [...this.#waiting].filter(({ sizeBytes }) => sizeBytes > 0 && sizeBytes <= bytesMax);
    const isDue = (wal: UnstoredWal): boolean => ageMs(wal) >= waitMs || wal.storedLsn < wal.wantedLsn;
    if (!waiting.some(isDue) && !this.#isMarkDue) return undefined;
    const fillsSegment = (wal: UnstoredWal): boolean =>
      wal.sizeBytes >= FAST_BYTES_MIN && wal.sizeBytes * waitMs >= WAL_SEGMENT_SIZE * ageMs(wal);
    return waiting.filter((wal) => isDue(wal) || !fillsSegment(wal));
  }

  /** Uploads each timeline's WAL from `fromLsnOf`, normally as one batch. Returns the end LSNs by timeline ID. */
  async #upload(
    timelines: readonly UnstoredWal[],
    fromLsnOf: (wal: UnstoredWal) => Lsn,
    mayBeEmpty: boolean,
  ): Promise<Map<string, Lsn>> {
    const startedAtMs = performance.now();
    const endLsns = new Map<string, Lsn>();
    let pieces: Piece[] = [];
    let sizeBytes = 0;
    const put = async (): Promise<void> => {
      this.#learn(await this.#batches.put(pieces, this.#completeness(startedAtMs, endLsns), this.#call));
      [pieces, sizeBytes] = [[], 0];
    };
    for (const wal of timelines) {
      if (sizeBytes >= BATCH_BYTES) await put();
      const piece = await this.#read(wal, fromLsnOf(wal));
      if (piece === undefined) continue;
      pieces.push(piece);
      sizeBytes += piece.bytes.length;
      endLsns.set(piece.head.timelineId, piece.head.endLsn);
    }
    if (pieces.length > 0 || mayBeEmpty) await put();
    return endLsns;
  }

  async #read(wal: UnstoredWal, fromLsn: Lsn): Promise<Piece | undefined> {
    const { timeline } = wal;
    if (timeline.commitLsn <= fromLsn || timeline.commitLsn - fromLsn > BATCH_BYTES) return undefined;
    try {
      const piece = await wal.read(fromLsn);
      wal.isUnreadable = false;
      return piece;
    } catch (error) {
      const details = { timelineId: timeline.identity.timelineId, reason: toStrataError(error).message };
      if (!wal.isUnreadable && !timeline.isFailed) this.#options.log.error(details, 'could not offload WAL');
      wal.isUnreadable = true;
      return undefined;
    }
  }

  #completeness(atMs: number, included: ReadonlyMap<string, Lsn>): Completeness {
    const behind: Record<string, number> = {};
    for (const { timeline, sinceMs = Infinity } of this.#waiting) {
      const { timelineId } = timeline.identity;
      if (sinceMs < atMs && !included.has(timelineId)) behind[timelineId] = clockTimeMs(sinceMs - TRANSIT_MS);
    }
    const { nodeId, isInCluster } = this.#options;
    const members = [...new Set([...this.#configuration.members, nodeId])];
    const clocks = isInCluster ? { clocks: { nodeId, offsetsMs: this.#clocks.offsetsMs() } } : {};
    return { members, completeAtMs: clockTimeMs(atMs - this.#transitMs), behind, ...clocks };
  }

  async #refresh(): Promise<void> {
    await this.#batches.refresh(this.#call);
    if (!this.#hasListed) this.#clocks.resume(this.#batches.known.filter((batch) => this.#hasWritten(batch)));
    this.#hasListed = true;
    for (const batch of this.#batches.known) this.#learn(batch);
  }

  #learn(batch: Batch): void {
    const { pieces, behind } = batch;
    for (const { head } of pieces) {
      const wal = this.#timelines.get(head.timelineId);
      if (wal !== undefined && !isAbandoned(head, wal.timeline.history)) wal.batched(head.endLsn);
    }
    const unmarked = this.#unmarked;
    if (unmarked === undefined || !this.#isOwn(batch)) return;
    const completeAtMs = this.#hasWritten(batch) ? batch.completeAtMs : this.#clocks.timeOf(batch);
    unmarked.sinceMs += Math.max(0, completeAtMs + TRANSIT_MS - clockTimeMs(unmarked.sinceMs));
    if (Object.keys(behind).length === 0 && completeAtMs >= clockTimeMs(unmarked.lastMs)) this.#unmarked = undefined;
  }

  #hasWritten({ clocks }: Batch): boolean {
    return clocks?.nodeId === this.#options.nodeId;
  }

  /** Returns false for a batch of another group of safekeepers. */
  #isOwn(batch: Batch): boolean {
    if (!this.#options.isInCluster || isOfGroup(batch, [this.#options.nodeId, ...this.#configuration.members]))
      return true;
    return batch.pieces.some(({ head }) => this.#timelines.has(head.timelineId));
  }

  get #ownBatches(): Batch[] {
    return this.#batches.known.filter((batch) => this.#isOwn(batch));
  }

  async #keepSweeping(): Promise<void> {
    const { intervalMs, log } = this.#options;
    const periodMs = Math.min(SWEEP_MS_MAX, SWEEP_INTERVALS * intervalMs());
    for (let isFailing = false; await this.#pause(periodMs * (1 + this.#turn / 2));) {
      try {
        await this.#sweep();
        isFailing = false;
      } catch (error) {
        const reason = toStrataError(error).message;
        if (!isFailing && !this.#closing.signal.aborted) log.warn({ reason }, 'could not remove old WAL');
        isFailing = true;
      }
    }
  }

  async #sweep(): Promise<void> {
    const batches = this.#batches;
    // Make no request unless there seems to be work. Another safekeeper may have done it already.
    if (this.#hasListed && !this.#isMergeDue() && this.#removable(this.#ownBatches).length === 0) return;
    const servedCount = this.#mergeRequestCount;
    await this.#refresh();
    const [known, damaged] = [this.#ownBatches, batches.damaged];
    if (!this.#isMergeDue()) return batches.delete(this.#removable(known), this.#call);
    if (damaged.length > 0) this.#options.log.error({ names: damaged }, 'replacing corrupt batches of WAL');
    const merged = await this.#upload([...this.#timelines.values()], (wal) => wal.timeline.kept.offloadedLsn, true);
    await batches.delete([...this.#removable(known, merged), ...damaged], this.#call);
    this.#mergeRequestCount -= servedCount;
  }

  /** Returns the names of the unneeded batches. The latest one by each clock stays, for the sake of its time. */
  #removable(candidates: readonly Batch[], merged?: ReadonlyMap<string, Lsn>): string[] {
    const sorted = candidates.toSorted((a, b) => a.completeAtMs - b.completeAtMs || (a.name < b.name ? -1 : 1));
    const newest = new Map(sorted.map((batch) => [batch.clocks?.nodeId, batch]));
    const lsnOf = ({ kept, identity }: Timeline): Lsn =>
      Math.max(kept.offloadedLsn, merged?.get(identity.timelineId) ?? 0);
    const removable = candidates.filter(
      (batch) => (merged !== undefined || batch !== newest.get(batch.clocks?.nodeId)) && this.#isCovered(batch, lsnOf),
    );
    return [...this.#batches.obsolete, ...removable.map(({ name }) => name)];
  }

  #isMergeDue(): boolean {
    const [known, damaged] = [this.#ownBatches, this.#batches.damaged];
    const removable = new Set(this.#removable(known));
    const readableLsn = ({ kept, commitLsn, isFailed }: Timeline): Lsn => (isFailed ? kept.offloadedLsn : commitLsn);
    const mergeable = known.filter((batch) => !removable.has(batch.name) && this.#isCovered(batch, readableLsn));
    return (
      this.#mergeRequestCount > 0 ||
      damaged.length > 0 ||
      mergeable.filter((batch) => walBytes(batch) < BATCH_BYTES).length >= MERGE_COUNT ||
      mergeable.some(({ pieces }) => pieces.some(({ head }) => this.#deleted.has(head.timelineId)))
    );
  }

  /** Returns true if the batch has no needed WAL beyond `lsnOf` its timelines. Unknown timelines count as needed. */
  #isCovered({ pieces }: Batch, lsnOf: (timeline: Timeline) => Lsn): boolean {
    const isCovered = ({ timelineId, endLsn }: OffloadedHead): boolean => {
      const timeline = this.#timelines.get(timelineId)?.timeline;
      return this.#deleted.has(timelineId) || (timeline !== undefined && endLsn <= lsnOf(timeline));
    };
    return pieces.every(({ head }) => isCovered(head));
  }

  /** Resolves to false if the safekeeper is stopping. */
  #pause(durationMs: number): Promise<boolean> {
    return sleep(durationMs, true, { signal: this.#closing.signal, ref: false }).catch(() => false);
  }
}

function walBytes({ pieces }: Batch): number {
  return pieces.reduce((sum, { head }) => sum + head.endLsn - head.fromLsn, 0);
}

/** Converts a `performance.now` time to milliseconds since 1970. */
function clockTimeMs(monotonicMs: number): number {
  return Math.ceil(Date.now() - (performance.now() - monotonicMs));
}
