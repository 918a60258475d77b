/**
 * Manages the size limit of a running compute's own page cache. Pages in the shared base do not count. The limit is the
 * configured one, or less while the host's disk budget is tight. A compute that is far below its limit does no work to
 * enforce it.
 */
import type { Client } from 'pg';
import type { Logger } from '../../base/log.ts';

export interface CacheLimitOptions {
  /** The configured size limit of the compute's page cache. The shim gets this limit when Postgres starts. */
  readonly configuredBytes: number | undefined;
  /** Returns a session of the platform's superuser. */
  readonly session: () => Promise<Client>;
  /** A signal that is aborted when the compute stops. */
  readonly signal: AbortSignal;
  readonly log: Logger;
}

/** A new cache size limit is not sent to Postgres if it differs from the current one by at most this fraction. */
const TOLERANCE = 0.03;

export class CacheLimit {
  readonly #options: CacheLimitOptions;
  readonly #needed = Promise.withResolvers<void>();
  #bytes: number | undefined;
  #isTrimming = false;
  #isTrimDue = false;

  constructor(options: CacheLimitOptions) {
    this.#options = options;
    this.#bytes = options.configuredBytes;
    if (this.#bytes !== undefined) this.#needed.resolve();
  }

  /** Resolves when the compute's page cache first gets a size limit. */
  get needed(): Promise<void> {
    return this.#needed.promise;
  }

  /** The current size limit of the compute's page cache, or undefined while the cache is unlimited. */
  get bytes(): number | undefined {
    return this.#bytes;
  }

  /**
   * Sets the compute's share of the host's disk budget, which limits the size of its page cache. `usedBytes` is the
   * current size of the compute's directory.
   */
  set(budgetedBytes: number, usedBytes: number): void {
    const bytes = Math.min(budgetedBytes, this.#options.configuredBytes ?? Infinity);
    const previous = this.#bytes;
    const isSame = previous === undefined ? usedBytes < bytes / 2 : Math.abs(bytes - previous) <= previous * TOLERANCE;
    if (!isSame) {
      this.#bytes = bytes;
      this.#needed.resolve();
    }
    if (!isSame || this.#isTrimDue) this.trim();
  }

  /**
   * Sends the cache size limit to the shim (shim/pages/clean.c). The shim then evicts pages until both the compute's
   * cache and its base are within their limits.
   */
  trim(): void {
    const { session, signal, log } = this.#options;
    this.#isTrimDue = this.#isTrimming;
    if (this.#isTrimming || signal.aborted) return;
    this.#isTrimming = true;
    void session()
      .then((client) => client.query(`SELECT pg_read_file('strata-pages/trim/${this.#bytes ?? 0}')`))
      .catch((error: unknown) => {
        this.#isTrimDue = true;
        log.debug({ err: error }, 'could not apply the cache limit yet');
      })
      .finally(() => (this.#isTrimming = false));
  }
}
