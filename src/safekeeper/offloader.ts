/**
 * Uploads committed WAL to the object store. Deletes it from this disk once it is not needed locally, and from the
 * store once no retained history needs it.
 *
 * A segment is uploaded when it is complete. The last, partial segment is uploaded when its timeline has been idle for
 * `quietMs`, or busy for `busyMs`. If batches hold the recent WAL, small partial segments wait longer the more
 * timelines have one, so that the number of requests does not grow with the number of slowly writing timelines.
 *
 * Every safekeeper offloads all its timelines, but they take turns, in an order that differs per timeline. Each waits
 * longer than its predecessor, and first checks whether the object exists. Normally one safekeeper does the work, and
 * the next takes over if it is down. A slow or stale safekeeper can only rewrite an existing object.
 *
 * The wait applies to one segment only. Later segments that exist already are skipped at once, and a safekeeper that
 * has taken over continues without waiting until it sees its predecessor's uploads again. A late turn therefore cannot
 * fill a disk, however fast WAL arrives.
 *
 * Every record is verified before upload (segment-check.ts, `Timeline.sums`). Only timelines with pending work
 * are checked, so idle timelines cost nothing. A failure is logged once and retried.
 */
import type { OffloadLimits } from '../api/process-config.ts';
import type { Logger } from '../base/log.ts';
import { toStrataError } from '../base/errors.ts';
import { tunable } from '../base/process/tunable.ts';
import { SpareBuffers } from '../base/spare-buffers.ts';
import { historyUpTo } from '../consensus/term-history.ts';
import { formatLsn, type Lsn, segmentOffset, segmentStart, WAL_SEGMENT_SIZE } from '../postgres/lsn.ts';
import { removalHorizon } from './retained-wal.ts';
import type { OffloadedWal } from './offloaded-wal.ts';
import { SegmentCheck } from './segment-check.ts';
import type { Timeline } from './timeline.ts';
import { WalFileReader } from './wal-store.ts';

export interface OffloaderOptions {
  readonly wal: OffloadedWal;
  readonly nodeId: number;
  /**
   * The number of safekeepers, whose node IDs normally run from 1 to this value. It determines the order in which they
   * take turns to offload WAL.
   */
  readonly safekeeperCount: number;
  /** True if recent WAL is also uploaded in batches (batches/batch-uploader.ts). */
  readonly hasBatches?: boolean;
  readonly log: Logger;
  readonly limits?: Partial<OffloadLimits>;
}

const QUIET_MS = tunable('OFFLOAD_SECONDS', 15) * 1000;

export const DEFAULT_OFFLOAD_LIMITS: OffloadLimits = {
  quietMs: QUIET_MS,
  busyMs: 300_000,
  turnMs: (QUIET_MS * 2) / 3,
  keptSegments: 2,
  readerBytesMax: 1024 * 1024 * 1024,
  lookMs: 1_000,
};

const CONCURRENCY = 2;
const RETRY_MS = 10_000;
/** With batches, a partial segment with less new WAL than this waits for `SPACING_MS` per other pending timeline. */
const SMALL_BYTES = 1024 * 1024;
const SPACING_MS = 30_000;
const SPACING_MS_MAX = 3_600_000;

const segments = new SpareBuffers(WAL_SEGMENT_SIZE);

/** The offload state of a timeline that has WAL to upload. */
interface Pending {
  commitLsn: Lsn;
  /**
   * The time at which the commit LSN last advanced, as far as the offloader has seen.
   *
   * `dueLsn` is the end of the WAL that is ready for upload, and `dueAtMs` is the time since which it has been waiting.
   */
  movedAtMs: number;
  dueLsn: Lsn;
  dueAtMs: number;
  partialAtMs: number;
  notBeforeMs: number;
  isFailing: boolean;
  /**
   * True if this safekeeper has taken over offloading from a peer that is presumably down. It is set when this
   * safekeeper uploads a WAL object that the peer should have uploaded first.
   */
  isStandIn: boolean;
  readonly check: SegmentCheck;
}

/** The next range to offload. It lies within one segment. */
interface Due {
  readonly endLsn: Lsn;
  /**
   * True if it is this safekeeper's turn to upload the WAL range. Otherwise, it only checks whether another safekeeper
   * has uploaded the range.
   */
  readonly isOurTurn: boolean;
}

export class Offloader {
  readonly #options: OffloaderOptions;
  readonly #limits: OffloadLimits;
  readonly #pending = new Map<Timeline, Pending>();
  /** Timelines to check for deletable WAL, because they have advanced or received pageserver feedback. */
  readonly #toTrim = new Set<Timeline>();
  /** The timelines of which a partial segment was offloaded. The first one is not put off, as it is often the last. */
  readonly #partlyOffloaded = new WeakSet<Timeline>();
  readonly #trimmedTo = new Map<string, Lsn>();
  readonly #closing = new AbortController();
  #timer: NodeJS.Timeout | undefined;
  #looking: Promise<void> | undefined;
  /** True if the last pass has left WAL that is due. */
  #isBehind = false;

  constructor(options: OffloaderOptions) {
    this.#options = options;
    this.#limits = { ...DEFAULT_OFFLOAD_LIMITS, ...options.limits };
  }

  /**
   * Schedules a check of the timeline for WAL to offload or delete. Call when it is loaded, advances, or receives a
   * progress report from the pageserver.
   */
  notice(timeline: Timeline): void {
    if (timeline.commitLsn > timeline.kept.offloadedLsn && !this.#pending.has(timeline)) {
      const nowMs = performance.now();
      this.#pending.set(timeline, {
        commitLsn: timeline.commitLsn,
        movedAtMs: nowMs,
        dueLsn: 0,
        dueAtMs: nowMs,
        partialAtMs: nowMs,
        notBeforeMs: 0,
        isFailing: false,
        isStandIn: false,
        check: new SegmentCheck(),
      });
    }
    this.#toTrim.add(timeline);
    this.#schedule();
  }

  forget(timeline: Timeline): void {
    this.#pending.delete(timeline);
    this.#toTrim.delete(timeline);
    this.#trimmedTo.delete(timeline.identity.timelineId);
  }

  /** Returns true if uploads of the timeline's WAL are currently failing. Used for status reports. */
  isFailing(timeline: Timeline): boolean {
    return this.#pending.get(timeline)?.isFailing ?? false;
  }

  async close(): Promise<void> {
    this.#closing.abort();
    clearTimeout(this.#timer);
    await this.#looking;
  }

  #schedule(): void {
    if (this.#timer !== undefined || this.#closing.signal.aborted) return;
    this.#timer = setTimeout(
      () => {
        this.#looking = this.#runPass().finally(() => {
          this.#timer = undefined;
          if (this.#pending.size > 0 || this.#toTrim.size > 0) this.#schedule();
        });
      },
      this.#isBehind ? 0 : this.#limits.lookMs,
    );
    this.#timer.unref();
  }

  /** Runs one pass over the timelines that have WAL to offload or delete. Never rejects. */
  async #runPass(): Promise<void> {
    const queue = [...this.#pending];
    this.#isBehind = false;
    const work = async (): Promise<void> => {
      for (let next = queue.pop(); next !== undefined; next = queue.pop()) {
        const [timeline, pending] = next;
        if (this.#closing.signal.aborted) return;
        await this.#offloadDue(timeline, pending).catch((error: unknown) => this.#failed(timeline, pending, error));
      }
    };
    await Promise.all(Array.from({ length: CONCURRENCY }, work));
    for (const timeline of this.#toTrim) {
      this.#toTrim.delete(timeline);
      if (this.#closing.signal.aborted) return;
      await this.#trim(timeline).catch((error: unknown) => {
        const { timelineId } = timeline.identity;
        this.#options.log.warn({ timelineId, err: error }, 'could not remove old WAL');
      });
    }
  }

  #failed(timeline: Timeline, pending: Pending, error: unknown): void {
    pending.notBeforeMs = performance.now() + RETRY_MS;
    const level = pending.isFailing ? 'debug' : 'error';
    pending.isFailing = true;
    const { timelineId } = timeline.identity;
    this.#options.log[level]({ timelineId, reason: toStrataError(error).message }, 'could not offload WAL');
  }

  async #offloadDue(timeline: Timeline, pending: Pending): Promise<void> {
    const { kept: retained } = timeline;
    const endMs = performance.now() + this.#limits.lookMs;
    for (let hasMoved = false; ; hasMoved = true) {
      const due = this.#due(timeline, pending);
      if (due === undefined || this.#closing.signal.aborted) return;
      // With batches, learn early that a peer has uploaded a whole segment, so that no batch repeats it.
      const isWhole = segmentOffset(due.endLsn) === 0;
      if (!due.isOurTurn && !hasMoved && !(isWhole && this.#options.hasBatches === true)) return;
      // A bulk load must not prolong the pass, because the other timelines wait for the next one.
      if (hasMoved && due.isOurTurn && performance.now() > endMs) {
        this.#isBehind = true;
        return;
      }
      if (!(await this.#offload(timeline, due, pending))) return;
      pending.isFailing = false;
      pending.partialAtMs = performance.now();
      if (!isWhole) this.#partlyOffloaded.add(timeline);
      if (!isWhole || due.endLsn === timeline.commitLsn) await retained.save();
      if (retained.offloadedLsn >= timeline.commitLsn) this.#pending.delete(timeline);
      this.#toTrim.add(timeline);
    }
  }

  #due(timeline: Timeline, pending: Pending): Due | undefined {
    const nowMs = performance.now();
    const { commitLsn, kept: retained } = timeline;
    const { quietMs, busyMs, turnMs } = this.#limits;
    if (commitLsn > pending.commitLsn) {
      pending.commitLsn = commitLsn;
      pending.movedAtMs = nowMs;
    }
    if (timeline.isFailed || nowMs < pending.notBeforeMs || retained.offloadedLsn >= commitLsn) return undefined;
    const segmentEnd = segmentStart(retained.offloadedLsn) + WAL_SEGMENT_SIZE;
    const isWhole = commitLsn >= segmentEnd;
    const isPartialDue = nowMs - pending.movedAtMs >= quietMs || nowMs - pending.partialAtMs >= busyMs;
    const spacedForMs = isWhole ? Infinity : nowMs - pending.partialAtMs - this.#spacingMs(timeline);
    if (!isWhole && (!isPartialDue || spacedForMs < 0)) return undefined;
    const endLsn = isWhole ? segmentEnd : commitLsn;
    if (pending.dueLsn !== segmentEnd) {
      pending.dueLsn = segmentEnd;
      pending.dueAtMs = nowMs;
    }
    const sinceMs = isWhole ? nowMs - pending.dueAtMs : nowMs - pending.movedAtMs - quietMs;
    const busyForMs = nowMs - pending.partialAtMs - busyMs;
    const waitedMs = Math.min(spacedForMs, Math.max(sinceMs, isWhole ? 0 : busyForMs));
    return { endLsn, isOurTurn: pending.isStandIn || waitedMs >= this.#turn(timeline) * turnMs };
  }

  #spacingMs(timeline: Timeline): number {
    const isSmall = timeline.commitLsn - timeline.kept.offloadedLsn < SMALL_BYTES;
    if (this.#options.hasBatches !== true || !isSmall || !this.#partlyOffloaded.has(timeline)) return -Infinity;
    return Math.min(SPACING_MS_MAX, (this.#pending.size - 1) * SPACING_MS);
  }

  #turn(timeline: Timeline): number {
    const { nodeId, safekeeperCount } = this.#options;
    return (nodeId + parseInt(timeline.identity.timelineId.slice(-6), 16)) % safekeeperCount;
  }

  /**
   * Ensures that the next WAL range to offload is in the object store. Returns false if it is missing and it is not yet
   * this safekeeper's turn to upload.
   */
  async #offload(timeline: Timeline, { endLsn, isOurTurn }: Due, pending: Pending): Promise<boolean> {
    const { identity, kept: retained } = timeline;
    const { wal, log } = this.#options;
    const fromLsn = Math.max(segmentStart(retained.offloadedLsn), retained.logStartLsn);
    const segment = { ...identity, fromLsn, endLsn };
    const isThere = await wal.covers(identity, fromLsn, endLsn);
    if (!isThere && !isOurTurn) return false;
    pending.isStandIn = !isThere && this.#turn(timeline) > 0;
    if (!isThere) {
      const memory = segments.take();
      const bytes = await readSegment(timeline, fromLsn, endLsn, memory);
      if (!timeline.sums.matches(fromLsn, bytes)) await pending.check.check(timeline, fromLsn, bytes);
      const history = historyUpTo(timeline.history, endLsn - 1);
      await wal.put({ ...segment, history, bytes });
      segments.give(memory);
      if (timeline.isDeleted) await wal.removeBefore(identity, Infinity);
      const range = `${formatLsn(fromLsn)} to ${formatLsn(endLsn)}`;
      log.debug({ timelineId: identity.timelineId, range }, 'WAL offloaded');
    }
    retained.offloaded(fromLsn, endLsn);
    return true;
  }

  async #trim(timeline: Timeline): Promise<void> {
    const { kept: retained, identity } = timeline;
    const { feedback } = retained;
    if (feedback === undefined || timeline.isFailed) return;
    const { keptSegments: retainedSegments, readerBytesMax } = this.#limits;
    const horizonLsn = removalHorizon({
      localStartLsn: retained.localStartLsn,
      offloadedLsn: retained.offloadedLsn,
      remoteLsn: feedback.remoteLsn,
      savedCommitLsn: timeline.savedCommitLsn,
      readerLsns: retained.readerLsns,
      keptSegments: retainedSegments,
      readerBytesMax,
    });
    const { timelineId } = identity;
    const count = await retained.remove(horizonLsn);
    if (count > 0) this.#options.log.info({ timelineId, count, before: formatLsn(horizonLsn) }, 'WAL removed');

    const uselessLsn = segmentStart(Math.min(feedback.oldestLsn, feedback.remoteLsn, retained.localStartLsn));
    if (uselessLsn <= (this.#trimmedTo.get(timelineId) ?? retained.logStartLsn)) return;
    const removed = await this.#options.wal.removeBefore(identity, uselessLsn);
    this.#trimmedTo.set(timelineId, uselessLsn);
    if (removed > 0) {
      const before = formatLsn(uselessLsn);
      this.#options.log.info({ timelineId, count: removed, before }, 'WAL that no history needs was removed');
    }
  }
}

async function readSegment(timeline: Timeline, fromLsn: Lsn, endLsn: Lsn, memory: Buffer): Promise<Buffer> {
  const files = new WalFileReader(timeline.directory);
  try {
    return await files.readAll(fromLsn, endLsn, memory);
  } finally {
    await files.close();
  }
}
