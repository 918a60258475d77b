/**
 * Retries with exponential backoff and jitter, for one call (`retry`) or a whole store (`RetryingStore`).
 *
 * - The delay before attempt n + 1 is random, between 50% and 100% of `min(maxDelayMs, firstDelayMs * 2^(n - 1))`. The
 *   jitter prevents clients that failed together from retrying together.
 * - `transient` errors are retried, up to `attempts` attempts in total. `damaged` errors are retried once, because a
 *   retry fixes corruption in transit but not at rest. Other errors are never retried.
 * - The caller's signal and deadline take effect at any time, including during a delay. The timeout error names the
 *   last failure.
 * - Every store operation may be repeated (see object-store.ts). A retried put with `ifAbsent` may find the object that
 *   its first attempt wrote.
 *
 * The clock, sleep and randomness are injected, so tests are reproducible from a seed and do not wait.
 */
import { setTimeout as sleepMs } from 'node:timers/promises';
import { isObjectError, ObjectStoreError, withDeadline } from './object-store.ts';
import type {
  CallOptions,
  Downloaded,
  FileOptions,
  ListOptions,
  ListPage,
  ObjectInfo,
  ObjectStore,
  PutOptions,
} from './object-store.ts';
import { measured } from './store-metrics.ts';

export interface RetryPolicy {
  /** The maximum number of attempts, including the first. May be Infinity if there is a deadline or a signal. */
  readonly attempts: number;
  readonly firstDelayMs: number;
  readonly maxDelayMs: number;
  /** The timeout of one attempt at an object store call. */
  readonly attemptTimeoutMs: number;
  /** The timeout of all attempts together, unless the call specifies its own. */
  readonly totalTimeoutMs: number;
}

export interface RetryEnvironment {
  /** Returns a monotonic time in milliseconds. */
  now(): number;
  /** Waits for `ms`, or rejects with the signal's reason if the signal fires first. */
  sleep(ms: number, signal: AbortSignal): Promise<void>;
  /** Returns a random number in [0, 1). */
  random(): number;
  /** Called for each failure that will be retried, for logging and metrics. */
  onRetry?(failure: RetriedFailure): void;
}

export interface RetriedFailure {
  readonly what: string;
  /** The number of the failed attempt, starting at 1. */
  readonly attempt: number;
  readonly delayMs: number;
  readonly error: unknown;
}

/** A retry policy for object store calls that lasts up to five minutes, longer than a typical outage. */
export const DEFAULT_RETRY: RetryPolicy = {
  attempts: 12,
  firstDelayMs: 100,
  maxDelayMs: 20_000,
  attemptTimeoutMs: 120_000,
  totalTimeoutMs: 300_000,
};

/**
 * A retry policy for object store calls that gives up after about ten seconds. It suits callers that have their own
 * retry loop, and reads, for which a prompt error is better than a long wait.
 */
export const BRIEF_RETRY: RetryPolicy = {
  attempts: 8,
  firstDelayMs: 100,
  maxDelayMs: 5_000,
  attemptTimeoutMs: 120_000,
  totalTimeoutMs: 300_000,
};

export const REAL_ENVIRONMENT: RetryEnvironment = {
  now: () => performance.now(),
  sleep: (ms, signal) => sleepMs(ms, undefined, { signal }),
  random: Math.random,
};

const CORRUPT_ATTEMPTS = 2;

/**
 * Runs `operation` until it succeeds, fails permanently or runs out of time. Each attempt receives its own timeout and
 * the abort signal.
 */
export async function retry<T>(
  what: string,
  policy: RetryPolicy,
  environment: RetryEnvironment,
  options: CallOptions,
  operation: (attempt: Required<CallOptions>) => Promise<T>,
): Promise<T> {
  const startMs = environment.now();
  const totalMs = options.timeoutMs ?? policy.totalTimeoutMs;
  let last: unknown;
  const run = async (signal: AbortSignal): Promise<T> => {
    for (let attempt = 1, damaged = 0; ; attempt++) {
      const leftMs = totalMs - (environment.now() - startMs);
      if (leftMs <= 0) throw outOfTime(what, totalMs, last);
      try {
        // If the caller set an infinite timeout, do not limit the individual attempts either. Such a caller monitors
        // the progress itself, and aborts the call through its signal.
        const timeoutMs = options.timeoutMs === Infinity ? Infinity : Math.min(policy.attemptTimeoutMs, leftMs);
        const attempted = { signal, timeoutMs };
        return await measured(
          what,
          () => environment.now(),
          () => operation(attempted),
        );
      } catch (error) {
        if (signal.aborted) throw error;
        last = error;
        if (isObjectError(error, 'damaged')) damaged += 1;
        else if (!isObjectError(error, 'transient')) throw error;
        if (attempt >= policy.attempts || damaged >= CORRUPT_ATTEMPTS) throw error;
        const delayMs = backoffMs(policy, attempt, environment.random());
        if (environment.now() - startMs + delayMs >= totalMs) throw outOfTime(what, totalMs, error);
        environment.onRetry?.({ what, attempt, delayMs, error });
        await environment.sleep(delayMs, signal);
      }
    }
  };
  // Enforce the total timeout with the real clock too (`withDeadline`), in case an attempt never returns. The retry
  // loop checks its injected clock only between attempts.
  try {
    return await withDeadline(what, options, totalMs, run);
  } catch (error) {
    const isDeadline = isObjectError(error, 'transient') && error.code === 'timeout' && error.cause === undefined;
    if (isDeadline && last !== undefined && last !== error) throw outOfTime(what, totalMs, last);
    throw error;
  }
}

/** Returns the delay after the given failed attempt, counted from 1. `random` is in [0, 1). */
export function backoffMs(policy: RetryPolicy, attempt: number, random: number): number {
  const ceilingMs = Math.min(policy.maxDelayMs, policy.firstDelayMs * 2 ** (attempt - 1));
  return ceilingMs * (0.5 + random / 2);
}

function outOfTime(what: string, totalMs: number, last: unknown): ObjectStoreError {
  const reason = last instanceof Error ? last.message : String(last);
  return new ObjectStoreError('transient', `${what}: timed out after ${totalMs} ms; the last failure was: ${reason}`, {
    code: 'timeout',
    cause: last,
  });
}

/** A wrapper that retries every call to a store according to a policy. */
export class RetryingStore implements ObjectStore {
  readonly #inner: ObjectStore;
  readonly #policy: RetryPolicy;
  readonly #environment: RetryEnvironment;

  constructor(
    inner: ObjectStore,
    policy: RetryPolicy = DEFAULT_RETRY,
    environment: RetryEnvironment = REAL_ENVIRONMENT,
  ) {
    this.#inner = inner;
    this.#policy = policy;
    this.#environment = environment;
  }

  get description(): string {
    return this.#inner.description;
  }

  get supportsIfAbsent(): boolean {
    return this.#inner.supportsIfAbsent;
  }

  get canShareFiles(): boolean {
    return this.#inner.canShareFiles === true;
  }

  put(name: string, bytes: Uint8Array, options: PutOptions = {}): Promise<void> {
    return this.#retry(`put ${name}`, options, (attempt) => this.#inner.put(name, bytes, { ...options, ...attempt }));
  }

  putFile(name: string, path: string, options: PutOptions & FileOptions = {}): Promise<void> {
    return this.#retry(`put ${name}`, options, (attempt) =>
      this.#inner.putFile(name, path, { ...options, ...attempt }),
    );
  }

  get(name: string, options: CallOptions = {}): Promise<Buffer> {
    return this.#retry(`get ${name}`, options, (attempt) => this.#inner.get(name, attempt));
  }

  getRange(name: string, start: number, end: number, options: CallOptions = {}): Promise<Buffer> {
    const what = `get ${name} [${start}, ${end})`;
    return this.#retry(what, options, (attempt) => this.#inner.getRange(name, start, end, attempt));
  }

  getToFile(name: string, path: string, options: FileOptions = {}): Promise<Downloaded> {
    return this.#retry(`get ${name}`, options, (attempt) =>
      this.#inner.getToFile(name, path, { ...options, ...attempt }),
    );
  }

  head(name: string, options: CallOptions = {}): Promise<ObjectInfo> {
    return this.#retry(`head ${name}`, options, (attempt) => this.#inner.head(name, attempt));
  }

  list(prefix: string, options: ListOptions = {}): Promise<ListPage> {
    return this.#retry(`list ${prefix}`, options, (attempt) => this.#inner.list(prefix, { ...options, ...attempt }));
  }

  delete(name: string, options: CallOptions = {}): Promise<void> {
    return this.#retry(`delete ${name}`, options, (attempt) => this.#inner.delete(name, attempt));
  }

  deleteMany(names: readonly string[], options: CallOptions = {}): Promise<void> {
    const what = `delete ${names.length} objects`;
    return this.#retry(what, options, (attempt) => this.#inner.deleteMany(names, attempt));
  }

  removeUnfinished(olderThanMs: number, options: CallOptions = {}): Promise<number> {
    return this.#retry('remove unfinished uploads', options, (attempt) =>
      this.#inner.removeUnfinished(olderThanMs, attempt),
    );
  }

  #retry<T>(what: string, options: CallOptions, operation: (attempt: Required<CallOptions>) => Promise<T>): Promise<T> {
    return retry(`${what} (${this.description})`, this.#policy, this.#environment, options, operation);
  }
}
