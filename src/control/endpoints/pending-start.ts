/** The start of a compute, shared by all clients that wait for it. */
import type { RunningCompute } from '../../api/wake.ts';
import { unlessAborted } from '../../base/time-limit.ts';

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
      return await (signal === undefined ? this.#done : unlessAborted(this.#done, signal));
    } finally {
      this.#waiterCount--;
    }
  }
}
