/** Time that fake timers do not affect. With `connectStrata`, the broker runs in the process of the user's tests. */
import { uptime } from 'node:os';
import { setTimeout } from 'node:timers/promises';

/** Captures the real `setTimeout`, because `mock.timers` of node:test replaces the module's export. */
export const sleep = setTimeout;

/** An estimate of the platform's clock, which decides when branches expire. It lags by up to a second. */
export class PlatformClock {
  /** The platform's time minus this machine's uptime. */
  #offsetMs: number | undefined;

  /**
   * Updates the estimate from a response's Date header. A response can be read late, so the largest offset is the most
   * accurate.
   */
  observe(header: string | undefined): void {
    const offsetMs = Date.parse(header ?? '') - uptime() * 1000;
    if (offsetMs > (this.#offsetMs ?? -Infinity)) this.#offsetMs = offsetMs;
  }

  nowMs(): number {
    return this.#offsetMs === undefined ? Date.now() : this.#offsetMs + uptime() * 1000;
  }
}
