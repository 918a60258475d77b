/**
 * The position that an engine may confirm to its slot. It trails the branch's durable position until the object store
 * has the branch's WAL, so that a platform that is recovered from the store can continue from the slot.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { FollowObserver } from '../../api/follow/follower.ts';
import type { Lsn } from '../../postgres/lsn.ts';

const PAUSE_MS = 250;

export class RecoverablePosition {
  /** Until this `performance.now` time, nothing is confirmed. */
  heldUntilMs = 0;
  readonly #uploaded: FollowObserver['uploaded'];
  #lsn: Lsn = 0;
  #isWaiting = false;

  constructor(uploaded: FollowObserver['uploaded']) {
    this.#uploaded = uploaded;
  }

  get isHeld(): boolean {
    return performance.now() < this.heldUntilMs;
  }

  /**
   * Returns the flush position for a status message. Postgres ignores 0. Only these calls advance the position.
   *
   * A source that shuts down asks for replies until the flush position has caught up or, if that is 0, the write
   * position (WalSndDone in walsender.c). A reply therefore omits a position that trails.
   */
  flushLsn(durableLsn: Lsn, isReply = false): Lsn {
    if (this.isHeld) return 0;
    if (this.#uploaded === undefined || this.#lsn >= durableLsn) return durableLsn;
    if (!this.#isWaiting) void this.#advance(durableLsn);
    return isReply ? 0 : this.#lsn;
  }

  async #advance(lsn: Lsn): Promise<void> {
    this.#isWaiting = true;
    // After a failure, the next status message tries again.
    if (await this.#uploaded!(lsn).catch(() => false)) this.#lsn = lsn;
    await sleep(PAUSE_MS, undefined, { ref: false });
    this.#isWaiting = false;
  }
}
