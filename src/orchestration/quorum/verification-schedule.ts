/**
 * Decides when each timeline's WAL on one safekeeper is verified. A timeline is due once an hour. Those without new WAL
 * take turns, a few in each pass, so that thousands of suspended branches cost little. Each gets a turn within a day.
 */
import type { TimelineProgress } from '../../api/safekeeper.ts';

export const PASS_INTERVAL_MS = 30_000;
const VERIFY_INTERVAL_MS = 3_600_000;
const PASSES_PER_DAY = (24 * 3_600_000) / PASS_INTERVAL_MS;
const TURNS_PER_PASS_MIN = 8;

interface Entry {
  timeline: TimelineProgress;
  readonly verifiedAtMs: number;
  /** The commit LSN at the last verification, or else when the timeline was first listed. */
  readonly commitLsn: number;
  listedInPass: number;
}

export class VerificationSchedule {
  /** By timeline ID, in the order of their turns. */
  readonly #entries = new Map<string, Entry>();
  #pass = 0;

  /** Takes all timelines of the safekeeper, and returns those to verify in this pass. */
  due(timelines: readonly TimelineProgress[], nowMs: number): TimelineProgress[] {
    this.#pass++;
    for (const timeline of timelines) {
      const entry = this.#entries.get(timeline.timelineId);
      if (entry === undefined) {
        this.noteVerified(timeline, -Infinity);
        continue;
      }
      entry.listedInPass = this.#pass;
      if (entry.timeline.commitLsn !== timeline.commitLsn) entry.timeline = timeline;
    }
    let turns = Math.max(TURNS_PER_PASS_MIN, Math.ceil(timelines.length / PASSES_PER_DAY));
    const due: TimelineProgress[] = [];
    for (const { timeline, verifiedAtMs, commitLsn, listedInPass } of this.#entries.values()) {
      if (listedInPass !== this.#pass) this.#entries.delete(timeline.timelineId);
      else if (nowMs - verifiedAtMs < VERIFY_INTERVAL_MS) continue;
      else if (timeline.commitLsn !== commitLsn || turns-- > 0) due.push(timeline);
    }
    return due;
  }

  noteVerified(timeline: TimelineProgress, verifiedAtMs: number): void {
    const { timelineId, commitLsn } = timeline;
    this.#entries.delete(timelineId);
    this.#entries.set(timelineId, { timeline, verifiedAtMs, commitLsn, listedInPass: this.#pass });
  }
}
