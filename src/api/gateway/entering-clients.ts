/**
 * Tracks *entering* clients: those that were sent to a compute and whose session is not ready yet. A suspend first
 * waits for these clients, so that Postgres does not stop in the middle of their authentication. Clients that arrive
 * later wait for the suspend and for the next start.
 *
 * A compute can also relay a client's TLS connection to another compute. The relaying Postgres has no session for such
 * a client and would look idle. This module therefore counts those clients too, and they keep the endpoint awake.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { Admission } from '../wake.ts';

/**
 * How long a suspend waits for clients that are still logging in. A client that never sends its password must not keep
 * an endpoint awake.
 */
const ENTERING_TIMEOUT_MS = 2_000;

interface Entering {
  readonly gone: Promise<void>;
  keepsAwake: boolean;
}

export class EnteringClients {
  /** The clients that were sent to a compute and have not finished logging in, by endpoint ID. */
  readonly #entering = new Map<string, Set<Entering>>();
  /** Endpoints that are being suspended. */
  readonly #leaving = new Set<string>();

  mayEnter(endpointId: string): boolean {
    return !this.#leaving.has(endpointId);
  }

  hasAny(endpointId: string): boolean {
    return this.#entering.has(endpointId);
  }

  isKeptAwake(endpointId: string): boolean {
    return [...(this.#entering.get(endpointId) ?? [])].some(({ keepsAwake }) => keepsAwake);
  }

  /** Registers a client that is about to connect to the endpoint's compute. */
  enter(endpointId: string): Required<Pick<Admission, 'settled' | 'keepAwake'>> {
    let left: () => void = () => {};
    const entering: Entering = { gone: new Promise((resolve) => (left = resolve)), keepsAwake: false };
    const all = this.#entering.get(endpointId) ?? new Set<Entering>();
    this.#entering.set(endpointId, all.add(entering));
    const settled = (): void => {
      all.delete(entering);
      if (all.size === 0 && this.#entering.get(endpointId) === all) this.#entering.delete(endpointId);
      left();
    };
    const keepAwake = (): void => {
      entering.keepsAwake = true;
      // The compute now only relays this client's connection, so the client no longer counts as logging in. Resume any
      // suspend that is waiting for the login to finish.
      left();
    };
    return { settled, keepAwake };
  }

  /** Waits until the clients that are now logging in to the endpoint have finished doing so, or until a timeout. */
  async waitFor(endpointId: string): Promise<void> {
    const entering = [...(this.#entering.get(endpointId) ?? [])];
    if (entering.length === 0) return;
    const timeout = new AbortController();
    await Promise.race([
      Promise.all(entering.map(({ gone }) => gone)),
      sleep(ENTERING_TIMEOUT_MS, undefined, { signal: timeout.signal }).catch(() => {}),
    ]);
    timeout.abort();
  }

  /**
   * Runs `work` while no client is logging in to the endpoint. First blocks new clients, and waits for logins in
   * progress. Admits clients again when `work` has ended.
   */
  async withGatewayClosed<T>(endpointId: string, work: () => Promise<T>): Promise<T> {
    this.#leaving.add(endpointId);
    try {
      await this.waitFor(endpointId);
      return await work();
    } finally {
      this.#leaving.delete(endpointId);
    }
  }
}
