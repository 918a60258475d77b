/**
 * Time limits for steps that a user may be waiting for. The timeout error names the step and the limit, and says
 * whether the operation continues. A step that is making progress does not time out.
 *
 * Elapsed time is measured by counting the ticks of a periodic timer, not by reading the clock. The timer fires only
 * once after a pause of this process or machine, so a pause of any length counts as at most one tick.
 */
import timers from 'node:timers';
import { StrataError } from './errors.ts';

export interface TimeLimit {
  /**
   * The name of the time-limited step, with which the timeout error's message begins. For example `starting Postgres`.
   */
  readonly step: string;
  readonly limitMs: number;
  /**
   * Text to append to the timeout error's message. It says whether the operation continues, and what the user should
   * do.
   */
  readonly outcome: string;
  /**
   * Called periodically to check whether the step is making progress. A result of true restarts the time limit. If it
   * returns a promise, it is not called again until that promise settles.
   */
  readonly isProgressing?: () => boolean | Promise<boolean>;
}

const CHECKS_MIN = 4;
const PROGRESS_CHECK_MS = 2_000;
/** Capture the real timers, because the library runs in users' tests, which may install fake timers later. */
const { setInterval, clearInterval } = timers;

/**
 * Starts a time limit, and returns a function that cancels it. If the limit expires first, calls `onExpired` once with
 * a `timeout` error.
 */
export function startTimeLimit(limit: TimeLimit, onExpired: (error: StrataError) => void): () => void {
  const timer = startChecks(limit, onExpired);
  return () => clearInterval(timer);
}

/**
 * Runs `work` under a time limit. When the limit expires, the signal passed to `work` is aborted, and `work` must end.
 * If `work` fails after that, this rejects with the `timeout` error instead of the error of `work`.
 */
export async function withTimeLimit<T>(limit: TimeLimit, work: (signal: AbortSignal) => Promise<T>): Promise<T> {
  const expiry = new AbortController();
  const end = startTimeLimit(limit, (error) => expiry.abort(error));
  try {
    return await work(expiry.signal);
  } catch (error) {
    throw expiry.signal.aborted ? expiry.signal.reason : error;
  } finally {
    end();
  }
}

/** Returns a signal that aborts when the time limit expires. The abort reason is a `timeout` error. */
export function timeLimitSignal(limit: TimeLimit): AbortSignal {
  const expiry = new AbortController();
  startChecks(limit, (error) => expiry.abort(error)).unref();
  return expiry.signal;
}

/**
 * Builds a progress check for a time limit's `isProgressing` option. The check reports progress if `read` returns a
 * different value than at the previous check.
 */
export function hasChanged(read: () => unknown): () => boolean {
  let last = read();
  return () => last !== (last = read());
}

/**
 * Waits at most `timeoutMs` for `work`, and then rejects with `unavailable`. The work is not cancelled, so use this
 * only for results that the caller can do without.
 */
export async function within<T>(timeoutMs: number, work: Promise<T>, step = 'the request'): Promise<T> {
  const late = Promise.withResolvers<never>();
  const timer = setTimeout(
    () =>
      late.reject(
        new StrataError('unavailable', `${step} timed out after ${timeoutMs / 1000} s: it may still complete`),
      ),
    timeoutMs,
  );
  try {
    return await Promise.race([work, late.promise]);
  } finally {
    clearTimeout(timer);
  }
}

/** Waits for `work`, but rejects as soon as `signal` aborts. Does not cancel `work`. */
export function unlessAborted<T>(work: Promise<T>, signal: AbortSignal): Promise<T> {
  signal.throwIfAborted();
  return new Promise((resolve, reject) => {
    const onAbort = () => reject(signal.reason as Error);
    signal.addEventListener('abort', onAbort, { once: true });
    work.then(resolve, reject).finally(() => signal.removeEventListener('abort', onAbort));
  });
}

function startChecks(limit: TimeLimit, onExpired: (error: StrataError) => void): NodeJS.Timeout {
  const { step, limitMs, outcome, isProgressing } = limit;
  const checkCount = Math.max(CHECKS_MIN, isProgressing === undefined ? 0 : Math.ceil(limitMs / PROGRESS_CHECK_MS));
  let idleCount = 0;
  let isAsking = false;
  const note = (hasProgressed: boolean): void => {
    isAsking = false;
    if (hasProgressed) idleCount = 0;
  };
  const check = (): void => {
    idleCount++;
    if (isProgressing !== undefined && !isAsking) {
      isAsking = true;
      const answer = isProgressing();
      if (typeof answer === 'boolean') note(answer);
      else answer.then(note, () => note(false));
    }
    if (idleCount < checkCount) return;
    clearInterval(timer);
    const what = isProgressing === undefined ? 'timed out after' : 'made no progress for';
    onExpired(new StrataError('timeout', `${step} ${what} ${limitMs / 1000} s: ${outcome}`));
  };
  const timer = setInterval(check, Math.ceil(limitMs / checkCount));
  return timer;
}
