/**
 * A lease on the LSN at which a compute fetches absent pages or an export reads. It keeps garbage collection from
 * removing pages that the holder may still request. A compute takes its lease before any client learns of its Postgres,
 * and renews it as long as it runs. A restarted pageserver learns of the lease from the next renewal, and collects no
 * garbage until every holder has had time to renew.
 */
import { randomUUID } from 'node:crypto';
import type { PageserverClient } from '../../api/pageserver.ts';
import { toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { formatLsn, type Lsn } from '../../postgres/lsn.ts';

export type LeaseClient = Pick<PageserverClient, 'leaseLsn' | 'releaseLsn'>;

/** A lease on an LSN is renewed after this fraction of its duration, which leaves time for several retries. */
const RENEW_FRACTION = 1 / 5;
/** The longest delay before a failed renewal of an LSN lease is retried. */
const RETRY_MS = 10_000;

export class LsnLease {
  readonly #pageserver: LeaseClient;
  readonly #timelineId: string;
  readonly #lsn: Lsn;
  readonly #holder: string;
  readonly #log: Logger;
  #timer: NodeJS.Timeout | undefined;
  #renewMs = 0;
  #isReleased = false;
  #resolveLost: (reason: string) => void = () => {};
  /** Resolves, with a description of the cause, if the pageserver can no longer serve pages at the leased LSN. */
  readonly lost = new Promise<string>((resolve) => (this.#resolveLost = resolve));

  private constructor(pageserver: LeaseClient, timelineId: string, lsn: Lsn, kind: string, log: Logger) {
    this.#holder = `${kind} ${randomUUID()}`;
    this.#pageserver = pageserver;
    this.#timelineId = timelineId;
    this.#lsn = lsn;
    this.#log = log;
  }

  /**
   * Takes a lease that keeps the timeline's pages at `lsn` readable. `kind` describes the holder. Throws `history-gone`
   * if the LSN can no longer be read.
   */
  static async take(
    pageserver: LeaseClient,
    timelineId: string,
    lsn: Lsn,
    options: { readonly signal?: AbortSignal; readonly log: Logger; readonly kind?: string },
  ): Promise<LsnLease> {
    const lease = new LsnLease(pageserver, timelineId, lsn, options.kind ?? 'compute', options.log);
    const { durationMs } = await pageserver.leaseLsn(timelineId, lsn, lease.#holder, options.signal);
    lease.#granted(durationMs);
    return lease;
  }

  release(): void {
    if (this.#isReleased) return;
    this.#isReleased = true;
    clearTimeout(this.#timer);
    // Ignore a failure to release the LSN lease, because it then expires by itself.
    this.#pageserver.releaseLsn(this.#timelineId, this.#holder).catch(() => {});
  }

  #granted(durationMs: number): void {
    this.#renewMs = durationMs * RENEW_FRACTION;
    this.#renewIn(this.#renewMs);
  }

  #renewIn(delayMs: number): void {
    if (this.#isReleased) return;
    this.#timer = setTimeout(() => void this.#renew(), delayMs);
    this.#timer.unref();
  }

  async #renew(): Promise<void> {
    try {
      const { durationMs } = await this.#pageserver.leaseLsn(this.#timelineId, this.#lsn, this.#holder);
      this.#granted(durationMs);
    } catch (error) {
      const { code, message } = toStrataError(error);
      if (code === 'history-gone' || code === 'not-found') {
        this.#resolveLost(message);
        return;
      }
      this.#log.warn({ lsn: formatLsn(this.#lsn), reason: message }, 'could not renew the lease on the start LSN');
      this.#renewIn(Math.min(RETRY_MS, this.#renewMs));
    }
  }
}
