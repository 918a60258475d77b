/** Decides when a failing engine runs again, and when its slot has become a danger to the source. */
import type { SlotState } from '../../follow/source/source-objects.ts';

const DELAY_MS_MIN = 250;
const DELAY_MS_MAX = 15_000;
/** The longest delay between attempts at a first copy. It is long, because each attempt can read the whole source. */
const COPY_DELAY_MS_MAX = 300_000;
/** After an attempt that lasted this long, the next one starts without the delay of earlier failures. */
const STABLE_MS = 60_000;

/** Following is abandoned when all of these limits are reached without a successful recovery in between. */
const LIMITS = { failureCount: 5, failingMs: 600_000, retainedBytes: 10 * 1024 ** 3 };

export class Retries {
  delayMs = 0;
  readonly #limits: typeof LIMITS;
  #failureCount = 0;
  #sinceMs: number | undefined;

  constructor(limits = LIMITS) {
    this.#limits = limits;
  }

  /**
   * Resets the failure count and the retry delay. Do not call this when a first copy makes progress, because the next
   * attempt may have to copy the same data again.
   */
  recovered(): void {
    [this.delayMs, this.#failureCount, this.#sinceMs] = [0, 0, undefined];
  }

  failed(startedMs: number, nowMs: number, isCopying: boolean): void {
    this.#failureCount++;
    this.#sinceMs ??= nowMs;
    if (!isCopying && nowMs - startedMs > STABLE_MS) this.delayMs = 0;
    this.delayMs = Math.min(Math.max(this.delayMs * 2, DELAY_MS_MIN), isCopying ? COPY_DELAY_MS_MAX : DELAY_MS_MAX);
  }

  /**
   * Returns true if the slot must be dropped to protect the source's disk. That is never needed if the source limits
   * the slot's WAL, because it then invalidates the slot itself.
   */
  mustRelease(slot: SlotState, nowMs: number): boolean {
    const { failureCount, failingMs, retainedBytes } = this.#limits;
    const isLasting = this.#failureCount >= failureCount && nowMs - (this.#sinceMs ?? nowMs) >= failingMs;
    return isLasting && slot.safeBytes === undefined && slot.retainedBytes > retainedBytes;
  }
}
