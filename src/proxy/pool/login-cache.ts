/**
 * Resolves a pooled client's endpoint and login, by asking the control plane and the endpoint's Postgres. Results are
 * cached briefly, because pooled clients connect in bursts, and HTTP clients reconnect for each request.
 */
import type { ClientRequest, RoleLogin } from '../../api/wake.ts';
import type { ComputeAccess, ComputeHandle } from '../session/compute-access.ts';
import { enterCompute } from '../session/upstream.ts';
import { CACHE_TTL_MS, type Logins } from '../../api/gateway/logins.ts';

export interface ResolvedLogin {
  readonly endpointId: string;
  readonly isStandIn: boolean;
  readonly defaultEndpointId: string | undefined;
  readonly login: RoleLogin;
}

interface CacheEntry {
  readonly entrance: ResolvedLogin;
  readonly compute: ComputeHandle;
  readonly untilMs: number;
}

export class LoginCache {
  readonly #access: ComputeAccess;
  readonly #entrances = new Map<string, CacheEntry>();
  readonly #logins: Logins;

  constructor(access: ComputeAccess, logins: Logins) {
    this.#access = access;
    this.#logins = logins;
  }

  /**
   * Returns the endpoint and login that were cached for this connection request, unless they have expired. The endpoint
   * may have been suspended since, in which case opening a server connection wakes it.
   */
  known(request: ClientRequest): ResolvedLogin | undefined {
    const retained = this.#entrances.get(keyOf(request));
    if (retained === undefined || retained.untilMs <= Date.now()) return undefined;
    const login = this.#logins.known(retained.compute, request);
    return login && { ...retained.entrance, login };
  }

  /**
   * Looks up the endpoint and the login. Wakes the endpoint if necessary, and retries if its Postgres dies before
   * responding. Throws the errors of ComputeAccess.
   */
  ask(request: ClientRequest, signal: AbortSignal): Promise<ResolvedLogin> {
    return enterCompute(this.#access, request, signal, async (passage) => {
      const { compute, isStandIn, defaultEndpointId } = passage;
      const { endpointId } = compute;
      const entrance = { endpointId, isStandIn, defaultEndpointId, login: await this.#logins.ask(compute, request) };
      passage.settled();
      // If the client named no endpoint and got the default branch's, do not cache the result. The default branch can
      // change before the next client connects.
      if (defaultEndpointId !== undefined) return entrance;
      this.#entrances.set(keyOf(request), { entrance, compute, untilMs: Date.now() + CACHE_TTL_MS });
      return entrance;
    });
  }

  /** Removes the expired entries from the cache of endpoint and login lookups. */
  tend(): void {
    for (const [key, { untilMs }] of this.#entrances) if (untilMs < Date.now()) this.#entrances.delete(key);
  }
}

function keyOf(request: ClientRequest): string {
  const { endpointId, at, isToWrite, serverAddress, clientAddress, user, database } = request;
  return JSON.stringify([endpointId, at, isToWrite, serverAddress, clientAddress, user, database]);
}
