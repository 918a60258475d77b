/**
 * Measures how long flushed WAL takes from Postgres to the safekeeper. With one safekeeper, that WAL has acknowledged
 * commits, so its time counts towards the object store's delay. Postgres reports its flushed WAL for each batch.
 */
import type { Lsn } from '../../postgres/lsn.ts';

const PRECISION_MS = 50;
const ARRIVALS_MAX = 1_000;

export class WalTransit {
  readonly #now: () => number;
  /** Consecutive ranges of WAL that the safekeeper lacks, and the last ones that it has received. */
  readonly #unsent: { endLsn: Lsn; readonly flushedAtMs: number }[] = [];
  readonly #arrivals: { readonly endLsn: Lsn; readonly transitMs: number }[] = [];

  constructor(now = () => performance.now()) {
    this.#now = now;
  }

  /** The age of the oldest WAL that the safekeeper lacks. */
  get unsentMs(): number {
    return this.#unsent.length === 0 ? 0 : this.#now() - this.#unsent[0]!.flushedAtMs;
  }

  flushed(endLsn: Lsn): void {
    const [last, flushedAtMs] = [this.#unsent.at(-1), this.#now()];
    if (last === undefined) this.#unsent.push({ endLsn, flushedAtMs });
    else if (flushedAtMs - last.flushedAtMs < PRECISION_MS) last.endLsn = endLsn;
    else if (endLsn > last.endLsn) this.#unsent.push({ endLsn, flushedAtMs });
  }

  taken(lsn: Lsn): void {
    while (this.#unsent.length > 0 && this.#unsent[0]!.endLsn <= lsn) {
      const transitMs = this.unsentMs;
      this.#arrivals.push({ endLsn: this.#unsent.shift()!.endLsn, transitMs });
      if (this.#arrivals.length > ARRIVALS_MAX) this.#arrivals.shift();
    }
  }

  /** Returns the age of the oldest commit that the object store lacks, given the safekeeper's view of it. */
  ageMs({ storedLsn, delayMs }: { readonly storedLsn: Lsn; readonly delayMs: number }): number {
    const arrival = delayMs === 0 ? undefined : this.#arrivals.find(({ endLsn }) => endLsn > storedLsn);
    return Math.max(this.unsentMs, delayMs + (arrival?.transitMs ?? 0));
  }
}
