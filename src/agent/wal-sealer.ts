/**
 * Decides when to seal a timeline's WAL. Sealing appends records that tell replicas which transactions ended with the
 * last primary (compute/wal/seal.ts). It is needed when the timeline has replicas but no primary, and only once after
 * each primary has stopped. Sealing elects its own proposer, so it must never run while this host has a primary of the
 * timeline.
 */
import { LRUCache } from 'lru-cache';
import pRetry from 'p-retry';
import { toStrataError } from '../base/errors.ts';
import type { Logger } from '../base/log.ts';
import { within } from '../base/time-limit.ts';

/**
 * The longest time that a starting compute waits for sealing, which appends the WAL records that end the previous
 * primary's open transactions. A replica that stops waiting receives those records after its start.
 */
const START_WAIT_MS = 5_000;
const RETRY_MIN_MS = 20;
const RETRY_MAX_MS = 2_000;
/** The first attempt that is followed by the longest delay. */
const WARNED_ATTEMPT = 1 + Math.ceil(Math.log2(RETRY_MAX_MS / RETRY_MIN_MS));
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
   * The timelines that need no sealing, because their WAL already has the records that end the last primary's open
   * transactions. Sealing requires a proposer election, so it should not be repeated each time a replica starts.
   */
  readonly #sealed = new LRUCache<string, true>({ max: SEALED_MAX });

  constructor(seal: (timelineId: string, signal: AbortSignal) => Promise<void>, closing: AbortSignal, log: Logger) {
    this.#seal = seal;
    this.#closing = closing;
    this.#log = log;
  }

  /**
   * Registers a compute of the timeline, and resolves when the compute is allowed to start. It first waits for any
   * sealing in progress. Sealing appends the WAL records that end the previous primary's open transactions. Pass
   * `isRunning` to skip that wait for a compute that has already started. Call `leave` when the compute has exited or
   * failed to start.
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
   * Forgets that the timeline's WAL was sealed, that is, given the records that end the last primary's open
   * transactions. The WAL is then sealed again when replicas next run without a primary. Call this when the end of the
   * WAL has changed.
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
    const seal = async (attempt: number): Promise<void> => {
      try {
        await this.#seal(timelineId, signal);
        this.#sealed.set(timelineId, true);
      } catch (error) {
        if (attempt === WARNED_ATTEMPT)
          this.#log.warn(
            { timelineId, err: error },
            'could not release the locks of a stopped primary on its replicas',
          );
        // p-retry would give up after a TypeError.
        throw toStrataError(error);
      }
    };
    // Only the signal ends the retries.
    await pRetry(seal, { retries: Infinity, minTimeout: RETRY_MIN_MS, maxTimeout: RETRY_MAX_MS, signal }).catch(
      () => {},
    );
  }
}
