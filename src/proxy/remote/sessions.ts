/**
 * Tracks the proxy's open connections to gateways. The proxy uses this to close the sessions of a replaced compute, and
 * to find the compute for a cancel request.
 */
import type { ComputeHandle } from '../session/compute-access.ts';
import type { GatewayClient } from './gateway-client.ts';

export interface GatewaySession {
  readonly door: GatewayClient;
  readonly compute: ComputeHandle;
  readonly cut: () => void;
}

export class GatewaySessions {
  /** The sessions of each endpoint, each with its cancel key. */
  readonly #sessions = new Map<string, Map<GatewaySession, string | undefined>>();
  /** Sessions by process ID and secret, in hex. The process ID alone is not unique across hosts. */
  readonly #byKey = new Map<string, GatewaySession>();

  add(session: GatewaySession): void {
    const { endpointId } = session.compute;
    const sessions = this.#sessions.get(endpointId) ?? new Map<GatewaySession, string | undefined>();
    this.#sessions.set(endpointId, sessions.set(session, undefined));
  }

  noteCancelKey(session: GatewaySession, key: string): void {
    const sessions = this.#sessions.get(session.compute.endpointId);
    if (sessions?.has(session) !== true || sessions.get(session) !== undefined || this.#byKey.has(key)) return;
    sessions.set(session, key);
    this.#byKey.set(key, session);
  }

  remove(session: GatewaySession): void {
    const { endpointId } = session.compute;
    const sessions = this.#sessions.get(endpointId);
    this.#byKey.delete(sessions?.get(session) ?? '');
    sessions?.delete(session);
    if (sessions?.size === 0) this.#sessions.delete(endpointId);
  }

  /** Forwards a cancel request to its session. Returns false if no session has the request's key. */
  cancel(request: Buffer): false | Promise<void> {
    return this.#byKey.get(request.toString('hex', 8))?.compute.cancel(request) ?? false;
  }

  *all(): Generator<GatewaySession> {
    for (const sessions of this.#sessions.values()) yield* sessions.keys();
  }

  /**
   * Closes the sessions that are still connected to an old compute of the endpoint, after the endpoint has moved to
   * `agent`. The old compute may still be running, unaware that it has been replaced.
   */
  cutOthers(endpointId: string, agent: string): void {
    for (const { door: gateway, cut } of this.#sessions.get(endpointId)?.keys() ?? [])
      if (gateway.contact.name !== agent) cut();
  }
}
