/**
 * With one safekeeper, a commit does not wait for it, so a bulk load can get far ahead. The safekeeper cannot see that
 * part of the object store's delay. This measures it, by timing a request to each writing compute to send its WAL.
 */
import type { Lsn } from '../../postgres/lsn.ts';

export interface WalSender {
  readonly commitLsn: Lsn;
  /** Resolves when the safekeepers have all commits so far. */
  headLsn(): Promise<Lsn>;
}

/** A compute that has sent less than this since the last look is not in a bulk load. */
const BUSY_BYTES = 256 * 1024;

export class UnsentWal {
  readonly #seenLsns = new WeakMap<WalSender, Lsn>();
  /** The times of the unanswered requests, oldest first. */
  readonly #askedAtMs = new Map<WalSender, number>();

  /** A lower bound of the age of the oldest commit that the safekeeper lacks. */
  get delayMs(): number {
    const [oldestMs] = this.#askedAtMs.values();
    return oldestMs === undefined ? 0 : performance.now() - oldestMs;
  }

  /** Call for each primary once per upload interval. */
  look(sender: WalSender): void {
    const sentBytes = sender.commitLsn - (this.#seenLsns.get(sender) ?? sender.commitLsn);
    this.#seenLsns.set(sender, sender.commitLsn);
    if (sentBytes < BUSY_BYTES || this.#askedAtMs.has(sender)) return;
    this.#askedAtMs.set(sender, performance.now());
    const answered = (): void => void this.#askedAtMs.delete(sender);
    sender.headLsn().then(answered, answered);
  }
}
