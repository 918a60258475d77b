/** The start of a compute, shared by all clients that wait for it. */
import type { RunningCompute } from '../../api/wake.ts';

export class PendingStart {
  readonly operationId: string;
  readonly #done: Promise<RunningCompute>;
  #waiterCount = 0;

  constructor(operationId: string, done: Promise<RunningCompute>) {
    this.operationId = operationId;
    this.#done = done;
  }

  /**
   * Whether the compute start is still wanted. False once all waiting clients have left, unless `keep()` was called.
   */
  get isWanted(): boolean {
    return this.#waiterCount > 0;
  }

  /** Makes the compute start continue even if all waiting clients leave. By default, it is then cancelled. */
  keep(): void {
    this.#waiterCount++;
  }

  async wait(signal: AbortSignal | undefined): Promise<RunningCompute> {
    this.#waiterCount++;
    try {
      return await (signal === undefined ? this.#done : abortable(this.#done, signal));
    } finally {
      this.#waiterCount--;
    }
  }
}

/** Waits for the compute start, but rejects when the signal aborts. The start itself continues. */
function abortable<T>(work: Promise<T>, signal: AbortSignal): Promise<T> {
  if (signal.aborted) return Promise.reject(signal.reason as Error);
  return new Promise((resolve, reject) => {
    const onAbort = () => reject(signal.reason as Error);
    signal.addEventListener('abort', onAbort, { once: true });
    const settled = () => signal.removeEventListener('abort', onAbort);
    work.then(resolve, reject).finally(settled);
  });
}
