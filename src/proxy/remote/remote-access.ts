/**
 * Reaches the computes of a cluster through their agents' gateways. The control plane is needed only for wakes and
 * personal logins.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { AgentContact, Destination, Peer, RouteUpdate } from '../../api/gateway/routes.ts';
import type { EndpointRequest, PersonalLogin, PersonalRequest } from '../../api/wake.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Identity } from '../../base/trust/identity.ts';
import type { Joiner } from '../native/joiner.ts';
import type { ComputeAccess, Passage } from '../session/compute-access.ts';
import { GatewayClient } from './gateway-client.ts';
import { GatewayPassage } from './gateway-passage.ts';
import { OtherProxies } from './other-proxies.ts';
import { Reach } from './reach.ts';
import { RouteTable } from './route-table.ts';
import { GatewaySessions } from './sessions.ts';

/** How long a client waits while the control plane or the compute's agent is unreachable. */
const UNREACHABLE_FOR_MS = 30_000;
const RETRY_DELAY_MAX_MS = 250;
const ROUTE_CHECK_MS = 100;
const GATEWAY_IDLE_MS = 60_000;

export class RemoteAccess implements ComputeAccess {
  readonly handsOver = 'tls';
  readonly sessions = new GatewaySessions();
  /** The current or last link to the control plane. */
  control: Peer | undefined;
  lastAdmissionAtMs = 0;
  readonly #identity: Identity;
  readonly #joiner: Joiner;
  readonly #routes = new RouteTable();
  readonly #others: OtherProxies;
  /** Gateway clients, by agent name and address. */
  readonly #gateways = new Map<string, GatewayClient>();
  readonly #tending = setInterval(() => this.#closeIdleGateways(), GATEWAY_IDLE_MS).unref();
  readonly reach = new Reach(
    () => this.#routes.agents,
    (contact) => this.#gatewayOf(contact),
  );
  #maySplice = false;

  constructor(identity: Identity, joiner: Joiner) {
    this.#identity = identity;
    this.#joiner = joiner;
    this.#others = new OtherProxies(identity);
  }

  update(update: RouteUpdate): void {
    this.#routes.update(update);
    this.#maySplice = update.tls?.maySplice ?? this.#maySplice;
    if (update.proxies !== undefined) this.#others.update(update.proxies);
    for (const contact of update.agents ?? []) {
      const gateway = this.#gateways.get(keyOf(contact));
      if (gateway !== undefined) gateway.contact = contact;
    }
    // Close an endpoint's sessions only if it is now routed to another agent. A missing route proves nothing, because a
    // control plane that has just started does not know all computes yet.
    for (const { endpointId, agent } of update.routes ?? []) {
      if (agent !== undefined) this.sessions.cutOthers(endpointId, agent);
    }
  }

  async admit(request: EndpointRequest, signal: AbortSignal): Promise<Passage> {
    this.lastAdmissionAtMs = performance.now();
    let deadlineMs: number | undefined;
    for (let attempt = 0; ; attempt++) {
      const control = this.control?.signal.aborted === false ? this.control : undefined;
      const known =
        attempt === 0 || control === undefined ? this.#routes.find(request, control !== undefined) : undefined;
      const destination = known ?? (control && (await wake(control, request, signal)));
      let cause: StrataError | undefined;
      try {
        if (destination !== undefined) return await this.#enter(destination, request);
      } catch (error) {
        cause = toStrataError(error);
        if (cause.code !== 'unavailable' && cause.code !== 'timeout') throw error;
      }
      signal.throwIfAborted();
      deadlineMs ??= performance.now() + UNREACHABLE_FOR_MS;
      if (performance.now() > deadlineMs) throw unreachable(request, control !== undefined, cause);
      if (attempt > 0) await sleep(Math.min(20 * attempt, RETRY_DELAY_MAX_MS));
    }
  }

  async personalLogin(request: PersonalRequest): Promise<PersonalLogin | undefined> {
    if (this.control?.signal.aborted !== false)
      throw new StrataError('unavailable', 'could not check a personal login because the control plane is unreachable');
    return ((await this.control.call('personalLogin', request)).result as PersonalLogin | null) ?? undefined;
  }

  cancel(request: Buffer): Promise<void> {
    return this.sessions.cancel(request) || this.#others.cancel(request);
  }

  async close(): Promise<void> {
    clearInterval(this.#tending);
    this.reach.close();
    for (const { cut } of this.sessions.all()) cut();
    for (const gateway of this.#gateways.values()) gateway.close();
    await this.#others.close();
  }

  async #enter(destination: Destination, { clientAddress }: EndpointRequest): Promise<Passage> {
    const gateway = this.#gatewayOf(destination.agent);
    const { ticket, tlsClients } = await this.#unlessMoved(
      destination,
      gateway.enter(destination.endpointId, clientAddress),
    );
    const parts = { door: gateway, sessions: this.sessions, joiner: this.#joiner };
    return new GatewayPassage(parts, destination, { ticket, tlsClients: this.#maySplice ? tlsClients : 'none' });
  }

  /**
   * Waits for `work`, but throws as soon as the endpoint is no longer routed to this agent. This keeps a client from
   * waiting for an unresponsive host that the control plane has already given up on.
   */
  async #unlessMoved<T>({ endpointId, agent }: Destination, work: Promise<T>): Promise<T> {
    if (!this.#routes.isAt(endpointId, agent.name)) return work;
    const moved = Promise.withResolvers<never>();
    const timer = setInterval(() => {
      if (this.#routes.isAt(endpointId, agent.name)) return;
      moved.reject(new StrataError('unavailable', `endpoint "${endpointId}" has left ${agent.name}`));
    }, ROUTE_CHECK_MS);
    return Promise.race([work, moved.promise]).finally(() => clearInterval(timer));
  }

  #gatewayOf(contact: AgentContact): GatewayClient {
    const known = this.#gateways.get(keyOf(contact));
    if (known !== undefined) return known;
    const gateway: GatewayClient = new GatewayClient(contact, this.#identity, () => {
      for (const session of this.sessions.all()) if (session.door === gateway) session.cut();
    });
    this.#gateways.set(keyOf(contact), gateway);
    return gateway;
  }

  #closeIdleGateways(): void {
    const used = new Set(Array.from(this.sessions.all(), ({ door: gateway }) => gateway));
    for (const [key, gateway] of this.#gateways) {
      if (used.has(gateway) || performance.now() - gateway.lastCallMs < GATEWAY_IDLE_MS) continue;
      gateway.close();
      this.#gateways.delete(key);
    }
  }
}

/**
 * Asks the control plane to wake the endpoint. Returns undefined if the connection to the control plane, or the
 * compute's agent, was lost during the wake.
 */
async function wake(control: Peer, request: EndpointRequest, signal: AbortSignal): Promise<Destination | undefined> {
  try {
    const { result } = await control.call('wake', request, { signal, hasOwnLimit: true });
    return (result as Destination | null) ?? undefined;
  } catch (error) {
    if (control.signal.aborted) return undefined;
    throw error;
  }
}

function unreachable({ endpointId }: EndpointRequest, hasControl: boolean, cause: unknown): StrataError {
  const endpoint = endpointId === undefined ? 'the default endpoint' : `endpoint "${endpointId}"`;
  const reason = hasControl ? 'its host is unreachable' : 'the control plane is unreachable';
  return new StrataError('unavailable', `could not connect to ${endpoint} because ${reason}: try again`, { cause });
}

function keyOf({ name, host, port, rpcPort }: AgentContact): string {
  return [name, host, port, rpcPort].join(' ');
}
