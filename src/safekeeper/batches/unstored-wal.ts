/** Tracks which committed WAL of one timeline the object store lacks, and since when. */
import { historyUpTo } from '../../consensus/term-history.ts';
import { type Lsn, segmentOffset } from '../../postgres/lsn.ts';
import { SegmentCheck } from '../segment-check.ts';
import type { Timeline } from '../timeline.ts';
import { WalFileReader } from '../wal-store.ts';
import type { Piece } from './batch-format.ts';

/** Arrival times are rounded down by up to this time, or by this share of the delay, which bounds their number. */
const PRECISION_MS = 50;
const PRECISION_SHARE = 0.02;

export class UnstoredWal {
  readonly timeline: Timeline;
  /** True if the last attempt to read the WAL from the disk failed. */
  isUnreadable = false;
  /** A caller waits for the WAL before this LSN. */
  wantedLsn: Lsn = 0;
  #batchedLsn: Lsn = 0;
  #advancedAtMs: number | undefined;
  /** Consecutive ranges of WAL, each with the `performance.now` time at which its first byte was committed. */
  readonly #arrivals: { endLsn: Lsn; readonly atMs: number }[] = [];

  constructor(timeline: Timeline) {
    this.timeline = timeline;
  }

  get storedLsn(): Lsn {
    return Math.max(this.#batchedLsn, this.timeline.kept.offloadedLsn);
  }

  get sizeBytes(): number {
    return Math.max(0, this.timeline.commitLsn - this.storedLsn);
  }

  /** The `performance.now` time of the oldest commit that the store lacks, or undefined if there is none. */
  get sinceMs(): number | undefined {
    const { storedLsn } = this;
    while (this.#arrivals.length > 0 && this.#arrivals[0]!.endLsn <= storedLsn) this.#arrivals.shift();
    return this.#arrivals[0]?.atMs;
  }

  /** Like `sinceMs`, for WAL that a crashed leader has left uncommitted, and may have acknowledged. */
  get undecidedSinceMs(): number | undefined {
    const { hasLeader, flushLsn, commitLsn } = this.timeline;
    return !hasLeader && flushLsn > Math.max(commitLsn, this.storedLsn) ? this.#advancedAtMs : undefined;
  }

  /** Notes the timeline's commit LSN. Returns true if there is new WAL to store. */
  advance(nowMs: number): boolean {
    this.#advancedAtMs = nowMs;
    const { commitLsn } = this.timeline;
    const delayMs = nowMs - (this.sinceMs ?? nowMs);
    const last = this.#arrivals.at(-1);
    if (commitLsn <= (last?.endLsn ?? this.storedLsn)) return false;
    const isClose = last !== undefined && nowMs - last.atMs < Math.max(PRECISION_MS, delayMs * PRECISION_SHARE);
    if (isClose) last.endLsn = commitLsn;
    else this.#arrivals.push({ endLsn: commitLsn, atMs: nowMs });
    return true;
  }

  batched(endLsn: Lsn): void {
    this.#batchedLsn = Math.max(this.#batchedLsn, endLsn);
  }

  /** Reads and verifies the committed WAL from `fromLsn`, which must be the end of a record or of a segment. */
  async read(fromLsn: Lsn): Promise<Piece> {
    const { timeline } = this;
    timeline.throwIfFailed();
    const endLsn = timeline.commitLsn;
    const head = { ...timeline.identity, fromLsn, endLsn, history: historyUpTo(timeline.history, endLsn - 1) };
    const files = new WalFileReader(timeline.directory);
    const bytes = await files.readAll(fromLsn, endLsn).finally(() => files.close());
    await new SegmentCheck(segmentOffset(fromLsn) === 0 ? undefined : fromLsn).check(timeline, fromLsn, bytes);
    return { head, bytes };
  }
}
