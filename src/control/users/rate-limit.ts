/** Limits the rate of requests that need no API key, with a token bucket for each client network. */
import { LRUCache } from 'lru-cache';
import { StrataError } from '../../base/errors.ts';
import { networkOf, plainAddress } from '../../base/net/addresses.ts';

/**
 * The number of requests that one client network can send in a burst. The rate limit is generous, because all people
 * behind one load balancer share an address.
 */
const BURST = 200;
const REFILL_MS = 100;
const NETWORKS_MAX = 10_000;

export class RateLimit {
  readonly #now: () => number;
  /**
   * For each client network, the time at which its full allowance of requests (a token bucket) is available again. The
   * network whose last accepted request is oldest is forgotten first.
   */
  readonly #fullAtMs = new LRUCache<string, number>({ max: NETWORKS_MAX });

  constructor(now: () => number) {
    this.#now = now;
  }

  /**
   * Counts one sign-in request from `address`. Throws `too-many-requests` if that address's network has exceeded the
   * rate limit.
   */
  admit(address: string): void {
    const network = networkOf(plainAddress(address));
    const nowMs = this.#now();
    const fullAtMs = Math.max(this.#fullAtMs.peek(network) ?? 0, nowMs) + REFILL_MS;
    if (fullAtMs - nowMs > BURST * REFILL_MS) {
      throw new StrataError('too-many-requests', `too many sign-in requests from ${address}: try again in a moment`);
    }
    this.#fullAtMs.set(network, fullAtMs);
  }
}
