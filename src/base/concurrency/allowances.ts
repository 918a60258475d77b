/**
 * Limits how much of a resource each owner, identified by a string, may hold at a time. Each owner has a separate limit
 * and queue, so one owner's requests never wait for another's.
 */
interface Account {
  used: number;
  /** One owner's queued requests for more of the limited resource, in order of arrival. */
  readonly waiting: Set<{ readonly amount: number; readonly grant: () => void }>;
}

export class Allowances {
  readonly #limit: number;
  readonly #accounts = new Map<string, Account>();

  constructor(limit: number) {
    this.#limit = limit;
  }

  /**
   * Reserves `amount` of the resource for `owner`, first waiting until that fits within the owner's limit. Aborting the
   * signal `until` releases the reservation, or rejects this call if it is still waiting. `amount` must not exceed the
   * limit.
   */
  take(owner: string, amount: number, until: AbortSignal): Promise<void> {
    return new Promise((resolve, reject) => {
      until.throwIfAborted();
      const account: Account = this.#accounts.get(owner) ?? { used: 0, waiting: new Set() };
      this.#accounts.set(owner, account);
      const waiter = { amount, grant: resolve };
      account.waiting.add(waiter);
      const end = (): void => {
        if (account.waiting.delete(waiter)) reject(until.reason as Error);
        else account.used -= amount;
        this.#grant(owner, account);
      };
      until.addEventListener('abort', end, { once: true });
      this.#grant(owner, account);
    });
  }

  #grant(owner: string, account: Account): void {
    for (const waiter of account.waiting) {
      if (account.used + waiter.amount > this.#limit) return;
      account.waiting.delete(waiter);
      account.used += waiter.amount;
      waiter.grant();
    }
    if (account.used === 0) this.#accounts.delete(owner);
  }
}
