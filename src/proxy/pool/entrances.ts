/**
 * Where clients of the pool are let in, and as whom: the control plane and the endpoint's Postgres are asked. What they say is believed for a moment, as clients of a pool come in
 * crowds, and those of HTTP again with each request.
 */
import type { ClientRequest, RoleLogin } from '../../api/wake.ts';
import type { ComputeAccess, ComputeHandle } from '../session/compute-access.ts';
import { enterCompute } from '../session/upstream.ts';
import { KEPT_MS, type Logins } from '../../api/door/logins.ts';

export interface Entrance {
  readonly endpointId: string;
  readonly isStandIn: boolean;
  readonly defaultEndpointId: string | undefined;
  readonly login: RoleLogin;
}

interface Kept {
  readonly entrance: Entrance;
  readonly compute: ComputeHandle;
  readonly untilMs: number;
}

export class Entrances {
  readonly #access: ComputeAccess;
  readonly #entrances = new Map<string, Kept>();
  readonly #logins: Logins;

  constructor(access: ComputeAccess, logins: Logins) {
    this.#access = access;
    this.#logins = logins;
  }

  /** What is known already, if that is believed. The endpoint may be suspended meanwhile: who connects to its Postgres wakes it. */
  known(request: ClientRequest): Entrance | undefined {
    const kept = this.#entrances.get(keyOf(request));
    if (kept === undefined || kept.untilMs <= Date.now()) return undefined;
    const login = this.#logins.known(kept.compute, request);
    return login && { ...kept.entrance, login };
  }

  /** Wakes the endpoint if need be, again when its Postgres dies before it has answered. Throws what ComputeAccess throws. */
  ask(request: ClientRequest, signal: AbortSignal): Promise<Entrance> {
    return enterCompute(this.#access, request, signal, async (passage) => {
      const { compute, isStandIn, defaultEndpointId } = passage;
      const { endpointId } = compute;
      const entrance = { endpointId, isStandIn, defaultEndpointId, login: await this.#logins.ask(compute, request) };
      passage.settled();
      if (defaultEndpointId !== undefined) return entrance; // The default branch can change before the next client.
      this.#entrances.set(keyOf(request), { entrance, compute, untilMs: Date.now() + KEPT_MS });
      return entrance;
    });
  }

  /** Forgets what is not believed any more. */
  tend(): void {
    for (const [key, { untilMs }] of this.#entrances) if (untilMs < Date.now()) this.#entrances.delete(key);
  }
}

function keyOf(request: ClientRequest): string {
  const { endpointId, at, isToWrite, serverAddress, clientAddress, user, database } = request;
  return JSON.stringify([endpointId, at, isToWrite, serverAddress, clientAddress, user, database]);
}
