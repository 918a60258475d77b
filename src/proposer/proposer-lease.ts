/**
 * Renews the lease that permits a primary to serve clients (consensus/lease.ts). Each change of its expiry time is
 * passed to a `LeaseHolder`, which enforces it.
 */
import { LEASE_MS, LeaseGrants, type LeaseRequest, RENEWALS_PER_LEASE } from '../consensus/lease.ts';
import type { ProposerState } from '../consensus/proposer.ts';

/**
 * Enforces a primary's lease: the primary may serve clients only while the lease lasts. `hold` and `revoke` must have
 * taken effect when they return.
 */
export interface LeaseHolder {
  /**
   * The election term of an earlier primary of this timeline, if that primary is known to have permanently stopped
   * serving clients. Its lease can be released without waiting for it to expire.
   */
  readonly revokedTerm: number | undefined;
  /**
   * Lets the primary serve clients until `untilMs`, a CLOCK_MONOTONIC time. A call can shorten the lease as well as
   * extend it.
   */
  hold(term: number, untilMs: number): void;
  /** Permanently stops the primary from serving clients. */
  revoke(): void;
}

export class ProposerLease {
  readonly #holder: LeaseHolder;
  readonly #state: ProposerState;
  readonly #ask: (request: LeaseRequest) => void;
  readonly #grants = new LeaseGrants(LEASE_MS);
  readonly #timer = setInterval(() => this.renew(), LEASE_MS / RENEWALS_PER_LEASE).unref();
  #untilMs = 0;
  #hasEnded = false;

  /**
   * Starts renewing a primary's lease, which `holder` enforces. `ask` sends a lease request to the safekeepers that
   * follow this proposer.
   */
  constructor(holder: LeaseHolder, state: ProposerState, ask: (request: LeaseRequest) => void) {
    this.#holder = holder;
    this.#state = state;
    this.#ask = ask;
  }

  /** True if a quorum has granted the lease, but has not renewed it in time. */
  get hasLapsed(): boolean {
    return this.#untilMs > 0 && this.#untilMs < monotonicMs();
  }

  renew(): void {
    if (this.#hasEnded || this.#state.phase !== 'established') return;
    this.#ask({ term: this.#state.term, askedAtMs: monotonicMs() });
  }

  granted(nodeId: number, request: LeaseRequest): void {
    this.#grants.granted(nodeId, request);
    this.update();
  }

  /**
   * Recomputes when the primary's lease expires. Call after the set of safekeepers has changed, and before acting on
   * the new set.
   */
  update(): void {
    const untilMs = this.#grants.untilMs(this.#state.configuration);
    if (this.#hasEnded || untilMs === this.#untilMs) return;
    this.#untilMs = untilMs;
    this.#holder.hold(this.#state.term, untilMs);
  }

  /**
   * Revokes the lease, so that the primary stops serving clients. Returns true if the caller should now tell the
   * safekeepers to release the lease. At most one call returns true.
   */
  end(): boolean {
    if (this.#hasEnded) return false;
    this.#hasEnded = true;
    clearInterval(this.#timer);
    this.#holder.revoke();
    // Release the lease only if this proposer was established as the leader. Otherwise another proposer may have won
    // the same term, and the lease for that term would be the other proposer's.
    return this.#state.phase === 'established' || this.#state.phase === 'fenced';
  }
}

function monotonicMs(): number {
  return Number(process.hrtime.bigint() / 1_000_000n);
}
