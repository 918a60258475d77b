/**
 * Runs a few tasks at a time, so that the first ones finish early. Groups take turns, each in the order of arrival.
 *
 * A slow task continues without its slot. A task that hangs, or that waits for a queued task, therefore cannot block
 * the queue. While no task finishes at all, each slow task also adds a slot, so that the queue gets past any number of
 * hung tasks in logarithmic time.
 */
import { RoundRobin } from '../../base/concurrency/round-robin.ts';

export const SLOW_TASK_MS = 1_000;
/**
 * While the event loop is this busy, a slow task keeps its slot for several periods. Its slowness is then due to the
 * load, and further tasks would only add to that.
 */
const BUSY_UTILIZATION = 0.8;
const BUSY_PERIODS_MAX = 5;

export class Slots {
  readonly #waiting = new RoundRobin<() => void>();
  /** The timers that detect slow tasks, one for each occupied slot. */
  readonly #occupied = new Set<NodeJS.Timeout>();
  #count: number;
  #addedCount = 0;
  #finishedCount = 0;

  constructor(count: number) {
    this.#count = count;
  }

  get isFull(): boolean {
    return this.#occupied.size >= this.#count + this.#addedCount;
  }

  get isIdle(): boolean {
    return this.#occupied.size === 0;
  }

  resize(count: number): void {
    this.#count = count;
    this.#fill();
  }

  /** Rejects with the signal's reason if the signal aborts before the task has begun. */
  async run<T>(group: string, task: () => Promise<T>, signal: AbortSignal): Promise<T> {
    signal.throwIfAborted();
    const slot = this.isFull ? await this.#wait(group, signal) : this.#occupy();
    try {
      return await task();
    } finally {
      this.#finishedCount++;
      this.#addedCount = 0;
      this.#vacate(slot);
    }
  }

  #wait(group: string, signal: AbortSignal): Promise<NodeJS.Timeout> {
    return new Promise((resolve, reject) => {
      const leave = (): void => {
        this.#waiting.delete(group, begin);
        reject(signal.reason as Error);
      };
      const begin = (): void => {
        signal.removeEventListener('abort', leave);
        resolve(this.#occupy());
      };
      signal.addEventListener('abort', leave, { once: true });
      this.#waiting.add(group, begin);
    });
  }

  #occupy(): NodeJS.Timeout {
    const finishedCount = this.#finishedCount;
    let before = performance.eventLoopUtilization();
    let periodCount = 0;
    const slot = setInterval(() => {
      const { utilization } = performance.eventLoopUtilization(before);
      before = performance.eventLoopUtilization();
      if (++periodCount < BUSY_PERIODS_MAX && utilization > BUSY_UTILIZATION) return;
      if (this.#finishedCount === finishedCount && this.#waiting.size > 0) this.#addedCount++;
      this.#vacate(slot);
    }, SLOW_TASK_MS);
    this.#occupied.add(slot);
    return slot;
  }

  #vacate(slot: NodeJS.Timeout): void {
    clearInterval(slot);
    this.#occupied.delete(slot);
    this.#fill();
  }

  #fill(): void {
    while (this.#waiting.size > 0 && !this.isFull) this.#waiting.take()!();
  }
}
