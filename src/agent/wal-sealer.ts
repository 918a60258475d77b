/**
 * Decides when to seal a timeline's WAL. Sealing appends records that tell replicas which transactions ended with the
 * last primary (compute/wal/seal.ts). It is needed when the timeline has replicas but no primary, and only once after
 * each primary has stopped. Sealing elects its own proposer, so it must never run while this host has a primary of the
 * timeline.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { Logger } from '../base/log.ts';
import { within } from '../base/time-limit.ts';

/**
 * How long a compute's start waits for its timeline's WAL to be sealed, which appends the records that end the last
 * primary's transactions. A replica that starts earlier receives those records later.
 */
const START_WAIT_MS = 5_000;
const RETRY_MIN_MS = 20;
const RETRY_MAX_MS = 2_000;
const SEALED_MAX = 10_000;

export type ComputeRole = 'primary' | 'replica';

interface Timeline extends Record<ComputeRole, number> {
  sealing?: { readonly stop: AbortController; readonly done: Promise<void> } | undefined;
}

export class WalSealer {
  readonly #seal: (timelineId: string, signal: AbortSignal) => Promise<void>;
  readonly #closing: AbortSignal;
  readonly #log: Logger;
  /** The timelines that have computes, with their numbers of primaries and replicas. */
  readonly #timelines = new Map<string, Timeline>();
  /**
   * Timelines whose WAL is known to be sealed: it has the records that end the last primary's open transactions.
   * Sealing requires a proposer election, so this set avoids repeating it at each replica start.
   */
  readonly #sealed = new Set<string>();

  constructor(seal: (timelineId: string, signal: AbortSignal) => Promise<void>, closing: AbortSignal, log: Logger) {
    this.#seal = seal;
    this.#closing = closing;
    this.#log = log;
  }

  /**
   * Registers a compute of the timeline, and resolves when it may start. If the records that end the last primary's
   * transactions are being appended to the WAL (sealing), waits for that first. Pass `isRunning` for a compute that has
   * already started, to skip that wait. Call `leave` when the compute has exited or failed to start.
   */
  async enter(timelineId: string, role: ComputeRole, isRunning = false): Promise<void> {
    const timeline = this.#timelines.get(timelineId) ?? { primary: 0, replica: 0 };
    this.#timelines.set(timelineId, timeline);
    timeline[role]++;
    this.#update(timelineId, timeline);
    const { sealing } = timeline;
    if (sealing !== undefined && !isRunning) await within(START_WAIT_MS, sealing.done).catch(() => {});
    if (role === 'replica') return;
    sealing?.stop.abort();
    await sealing?.done;
    this.unseal(timelineId);
  }

  leave(timelineId: string, role: ComputeRole): void {
    const timeline = this.#timelines.get(timelineId)!;
    timeline[role]--;
    this.#update(timelineId, timeline);
  }

  /**
   * Marks the timeline's WAL as unsealed, so that it is sealed again when replicas run without a primary. Call when the
   * end of that WAL has changed.
   */
  unseal(timelineId: string): void {
    this.#sealed.delete(timelineId);
  }

  #update(timelineId: string, timeline: Timeline): void {
    if (timeline.replica === 0) timeline.sealing?.stop.abort();
    if (timeline.sealing !== undefined) return;
    if (timeline.replica + timeline.primary === 0) return void this.#timelines.delete(timelineId);
    if (timeline.primary > 0 || this.#sealed.has(timelineId) || this.#closing.aborted) return;
    const stop = new AbortController();
    const done = this.#sealUntil(timelineId, AbortSignal.any([stop.signal, this.#closing])).then(() => {
      timeline.sealing = undefined;
      this.#update(timelineId, timeline);
    });
    timeline.sealing = { stop, done };
  }

  async #sealUntil(timelineId: string, signal: AbortSignal): Promise<void> {
    for (let delayMs = RETRY_MIN_MS; !signal.aborted; delayMs *= 2) {
      try {
        await this.#seal(timelineId, signal);
        if (this.#sealed.size >= SEALED_MAX) this.#sealed.clear();
        this.#sealed.add(timelineId);
        return;
      } catch (error) {
        if (delayMs >= RETRY_MAX_MS && delayMs < 2 * RETRY_MAX_MS) {
          this.#log.warn(
            { timelineId, err: error },
            'could not release the locks of a stopped primary on its replicas',
          );
        }
        await sleep(Math.min(delayMs, RETRY_MAX_MS), undefined, { signal }).catch(() => {});
      }
    }
  }
}
