/** Tracks the requests that are waiting for a timeline to reach an LSN. */

import { StrataError } from '../../base/errors.ts';
import { hasChanged, startTimeLimit } from '../../base/time-limit.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import type { Lsn } from '../../postgres/lsn.ts';

interface Waiter {
  readonly lsn: Lsn;
  resolve(): void;
  reject(error: StrataError): void;
}

export class LsnWaiters {
  /** The timeline's name in error messages. */
  readonly #name: string;
  readonly #waiters = new Set<Waiter>();
  #lowestLsn: Lsn = Infinity;
  #reachedLsn: Lsn = 0;
  /** Called with the awaited LSN whenever a request begins to wait for ingest. */
  onWait: ((lsn: Lsn) => void) | undefined;

  constructor(name: string) {
    this.#name = name;
  }

  /**
   * Resolves when `reached` is called with `lsn` or later. Rejects with `timeout` if ingest stalls, `unavailable` on
   * abort, or the error passed to `fail`.
   */
  wait(lsn: Lsn, timeoutMs: number, signal: AbortSignal | undefined): Promise<void> {
    return new Promise((resolve, reject) => {
      const finish = (): void => {
        endLimit();
        signal?.removeEventListener('abort', onAbort);
        this.#waiters.delete(waiter);
      };
      const waiter: Waiter = {
        lsn,
        resolve: () => {
          finish();
          resolve();
        },
        reject: (error) => {
          finish();
          reject(error);
        },
      };
      const what = `${formatLsn(lsn)} of ${this.#name}`;
      const onAbort = (): void => waiter.reject(new StrataError('unavailable', `the wait for ${what} was cancelled`));
      const limit = {
        step: `ingesting WAL up to ${what}`,
        limitMs: timeoutMs,
        outcome: 'the request was cancelled, and the pageserver keeps trying; run "strata doctor"',
        isProgressing: hasChanged(() => this.#reachedLsn),
      };
      const endLimit = startTimeLimit(limit, (error) => waiter.reject(error));
      this.#waiters.add(waiter);
      this.#lowestLsn = Math.min(this.#lowestLsn, lsn);
      this.onWait?.(lsn);
      signal?.addEventListener('abort', onAbort, { once: true });
      if (signal?.aborted) onAbort();
    });
  }

  /** The highest awaited LSN, or 0 if there are no waiters. */
  get highestLsn(): Lsn {
    let highest = 0;
    for (const { lsn } of this.#waiters) highest = Math.max(highest, lsn);
    return highest;
  }

  /**
   * Wakes the requests that wait for this LSN or an earlier one. Call whenever ingest advances; it is cheap if there
   * are none.
   */
  reached(lsn: Lsn): void {
    this.#reachedLsn = lsn;
    if (lsn < this.#lowestLsn) return;
    this.#lowestLsn = Infinity;
    for (const waiter of this.#waiters) {
      if (waiter.lsn <= lsn) waiter.resolve();
      else this.#lowestLsn = Math.min(this.#lowestLsn, waiter.lsn);
    }
  }

  fail(error: StrataError): void {
    for (const waiter of this.#waiters) waiter.reject(error);
    this.#lowestLsn = Infinity;
  }
}
