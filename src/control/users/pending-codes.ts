/**
 * Holds the short-lived codes of sign-in links and CLI logins in memory. The number of codes is limited, both in total
 * and for each holder. When a limit is reached, the oldest code is dropped.
 */
import { LRUCache } from 'lru-cache';

const TOTAL_MAX = 2000;
const PER_HOLDER_MAX = 50;

export class PendingCodes<Value> {
  readonly #lifetimeMs: number;
  readonly #now: () => number;
  /** The pending codes with their values. Reading a code does not make it newer. */
  readonly #entries = new LRUCache<
    string,
    { readonly holder: string; readonly untilMs: number; readonly value: Value }
  >({ max: TOTAL_MAX });

  constructor(lifetimeMs: number, now: () => number) {
    this.#lifetimeMs = lifetimeMs;
    this.#now = now;
  }

  add(code: string, holder: string, value: Value): void {
    const held = [...this.#entries].filter(([, entry]) => entry.holder === holder);
    if (held.length >= PER_HOLDER_MAX) this.#entries.delete(held.at(-1)![0]);
    this.#entries.set(code, { holder, untilMs: this.#now() + this.#lifetimeMs, value });
  }

  get(code: string): Value | undefined {
    const entry = this.#entries.peek(code);
    return entry !== undefined && entry.untilMs >= this.#now() ? entry.value : undefined;
  }

  delete(code: string): void {
    this.#entries.delete(code);
  }
}
