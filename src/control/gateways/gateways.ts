/**
 * The control plane's part in routing clients into a cluster (api/gateway/routes.ts). It pushes routes to the proxies
 * and admission rules to the agents, and wakes endpoints for the proxies. While it changes a compute, it pauses
 * admission at the agent's gateway.
 */
import type { CertificateSource } from '../../api/certificates.ts';
import type {
  AgentContact,
  Destination,
  GatewayAddress,
  AdmissionRuleUpdate,
  Peer,
  ProxyAddress,
  RouteUpdate,
} from '../../api/gateway/routes.ts';
import type { EndpointRequest, PersonalRequest, WakeService } from '../../api/wake.ts';
import { allow, type RpcMethod } from '../../base/net/rpc.ts';
import type { Issuer } from '../../base/trust/issuer.ts';
import type { Holder } from '../../base/trust/revocations.ts';
import type { ControlContext } from '../core/context.ts';
import type { HeldGateway, RemoteGateways } from '../endpoints/endpoint-lifecycle.ts';
import { type RouteChange, RouteChanges } from './route-changes.ts';

export interface GatewaysOptions {
  /** The name of the agent that runs the endpoint's compute. */
  readonly agentOf: (endpointId: string) => string | undefined;
  readonly issuer: Pick<Issuer, 'token'>;
  /** Issues the certificates that clients see. */
  readonly certificates: Pick<CertificateSource, 'for'>;
  /**
   * Whether a proxy may relay a client's TLS session to the compute. False if computes have no certificate that clients
   * accept.
   */
  readonly maySplice: boolean;
}

/** Timeout for calls to agents and proxies. A link that is silent for this long is considered lost anyway. */
const CALL_TIMEOUT_MS = 6000;
const RETRY_MS = 1000;
const RENEWAL_MS = 12 * 3600 * 1000;

type NamedGateway = Omit<AgentContact, 'token'>;
type ProxyUpdate = Omit<RouteUpdate, 'agents'> & { readonly agents?: readonly NamedGateway[] };

interface LinkedAgent {
  readonly peer: Peer;
  readonly address: NamedGateway;
  /** Resolves when the agent has received the latest admission rules. */
  updated: Promise<unknown>;
}

interface LinkedProxy {
  readonly peer: Peer;
  readonly address: ProxyAddress;
  readonly holder: Holder | undefined;
  /** The proxy's token for each agent. Each proxy has its own, so that its removal from the cluster revokes them. */
  contacts: WeakMap<NamedGateway, Promise<AgentContact>>;
  /** Resolves when all route updates so far have been sent. They must stay in order while tokens are being signed. */
  sent: Promise<unknown>;
}

export class Gateways implements RemoteGateways {
  /** The RPC methods that proxies call on the control plane. */
  readonly methods: Readonly<Record<string, RpcMethod>>;
  readonly #context: ControlContext;
  readonly #options: GatewaysOptions;
  readonly #routes: RouteChanges;
  readonly #agents = new Map<string, LinkedAgent>();
  readonly #proxies = new Map<string, LinkedProxy>();
  /** Route and admission rule updates that were sent to proxies or agents and have not been acknowledged yet. */
  readonly #pending = new Set<Promise<unknown>>();
  readonly #unwatch: () => void;
  readonly #renewal = setInterval(() => this.renew(), RENEWAL_MS).unref();
  #publishing: NodeJS.Timeout | undefined;
  #isClosed = false;

  constructor(context: ControlContext, control: Pick<WakeService, 'wake' | 'personalLogin'>, options: GatewaysOptions) {
    this.#context = context;
    this.#options = options;
    this.#routes = new RouteChanges(context.metadata, options.agentOf);
    this.#unwatch = context.metadata.watch((changes) => {
      for (const change of changes) this.#routes.note(change);
      this.#publishLater(0);
    });
    const wake = allow(['proxy'], async (request: EndpointRequest, { signal, connection }) => ({
      result: await this.#wake(control, request, signal, connection),
    }));
    const personalLogin = allow(['proxy'], async (request: PersonalRequest) => ({
      result: (await control.personalLogin(request)) ?? null,
    }));
    this.methods = { wake, personalLogin };
  }

  /**
   * Registers an agent's connection to the control plane. Call it for each new connection. The caller must first decide
   * which of the agent's computes keep running, because this sends their routes and admission rules, based on
   * `agentOf`.
   */
  addAgent(name: string, { host, port, rpcPort }: GatewayAddress, peer: Peer): void {
    const address = { name, host, port, rpcPort };
    const add = (): void => {
      if (peer.signal.aborted) return;
      this.#routes.noteAll();
      this.#publish();
      const admissionRules = [...this.#routes.current.values()].flatMap(({ agent, gate: admissionRule }) =>
        agent === name ? [admissionRule] : [],
      );
      const agent: LinkedAgent = { peer, address, updated: Promise.resolve() };
      this.#agents.set(name, agent);
      this.#sendAdmissionRules(agent, { isComplete: true, gates: admissionRules, removedEndpointIds: [] });
      this.#broadcast({ agents: [address] });
      // Handle the loss of the agent's connection to the control plane. The proxies might still be able to reach the
      // agent, so they are told to forget its address only if no route refers to it.
      peer.signal.addEventListener('abort', () => {
        if (this.#agents.get(name) !== agent) return;
        this.#agents.delete(name);
        this.#forgetIfUnused(name);
      });
    };
    this.#track(Promise.resolve().then(add));
  }

  /** Registers a proxy's connection to the control plane. Call it for each new connection. */
  addProxy(name: string, address: ProxyAddress, peer: Peer, holder?: Holder): void {
    const add = async (): Promise<void> => {
      const tls = await this.#tlsOf(address);
      if (peer.signal.aborted) return;
      this.#publish();
      const proxy: LinkedProxy = { peer, address, holder, contacts: new WeakMap(), sent: Promise.resolve() };
      this.#proxies.set(name, proxy);
      const { current, defaultEndpointId } = this.#routes;
      const routes = [...current.values()].flatMap(({ route }) => route ?? []);
      const agents = Array.from(this.#agents.values(), (agent) => agent.address);
      this.#sendRoutes(proxy, { isComplete: true, tls, routes, agents, defaultEndpointId });
      this.#sendProxies();
      peer.signal.addEventListener('abort', () => {
        if (this.#proxies.get(name) !== proxy) return;
        this.#proxies.delete(name);
        this.#sendProxies();
      });
    };
    this.#track(add());
  }

  /** Issues new access tokens and TLS certificates for the proxies, and sends them in the background. */
  renew(): void {
    this.#track(this.#renew());
  }

  /**
   * Resolves when every proxy and agent has received all route and admission rule changes so far, or is unreachable.
   */
  async settled(): Promise<void> {
    this.#publish();
    await Promise.all(this.#pending);
  }

  async hold(endpointId: string, waitsForClients: boolean): Promise<HeldGateway> {
    const peer = this.#agents.get(this.#options.agentOf(endpointId) ?? '')?.peer;
    if (peer === undefined) return { isKeptAwake: false, release: () => Promise.resolve() };
    const holding = this.#call(peer, 'holdDoor', { endpointId, waitsForClients });
    if (!waitsForClients) this.#track(holding);
    const result = (await holding) as { isKeptAwake?: unknown } | undefined;
    const release = async (): Promise<void> => {
      // Send the current admission rules before clients are admitted again, because the rules may have changed during
      // the pause.
      this.#publish();
      await this.#call(peer, 'releaseDoor', { endpointId });
    };
    return { isKeptAwake: result?.isKeptAwake === true, release };
  }

  close(): void {
    this.#isClosed = true;
    this.#unwatch();
    clearTimeout(this.#publishing);
    clearInterval(this.#renewal);
  }

  async #wake(
    control: Pick<WakeService, 'wake'>,
    request: EndpointRequest,
    signal: AbortSignal,
    caller: Peer,
  ): Promise<Destination | null> {
    const admission = await control.wake(request, signal);
    const { endpointId, isStandIn = false, defaultEndpointId } = admission;
    try {
      const name = this.#options.agentOf(endpointId);
      if (this.#routes.current.get(endpointId)?.agent !== name)
        this.#routes.note({ table: 'endpoints', id: endpointId });
      this.#publish();
      const agent = this.#agents.get(name ?? '');
      await agent?.updated;
      const proxy = [...this.#proxies.values()].find(({ peer }) => peer === caller);
      if (agent === undefined || proxy === undefined) return null;
      await proxy.sent;
      return { endpointId, agent: await this.#contactOf(agent.address, proxy), isStandIn, defaultEndpointId };
    } finally {
      // Release the client's hold on the compute now, without waiting for the client to connect. The compute could then
      // be suspended before the proxy reaches it. In that case the proxy requests another wake.
      admission.settled();
    }
  }

  #publishLater(delayMs: number): void {
    if (this.#routes.isStale) this.#publishing ??= setTimeout(() => this.#publish(), delayMs).unref();
  }

  #publish(): void {
    clearTimeout(this.#publishing);
    this.#publishing = undefined;
    if (this.#isClosed || !this.#routes.isStale) return;
    const formerDefaultId = this.#routes.defaultEndpointId;
    let changes: readonly RouteChange[];
    try {
      changes = this.#routes.take();
    } catch (error) {
      this.#context.log.warn({ err: error }, 'could not read the routes of endpoints');
      return this.#publishLater(RETRY_MS);
    }
    const { defaultEndpointId } = this.#routes;
    if (changes.length === 0 && defaultEndpointId === formerDefaultId) return;
    for (const name of new Set(
      changes.flatMap(({ before, after }) => [before?.agent ?? [], after?.agent ?? []].flat()),
    )) {
      const agent = this.#agents.get(name);
      if (agent === undefined) this.#forgetIfUnused(name);
      else this.#sendAdmissionRules(agent, admissionRuleUpdateFor(name, changes));
    }
    const routes = changes.flatMap(({ after }) => after?.route ?? []);
    const removedEndpointIds = changes.flatMap(({ endpointId, after }) =>
      after?.route === undefined ? endpointId : [],
    );
    this.#broadcast({ routes, removedEndpointIds, defaultEndpointId });
  }

  #forgetIfUnused(name: string): void {
    if (![...this.#routes.current.values()].some(({ agent }) => agent === name))
      this.#broadcast({ removedAgents: [name] });
  }

  async #renew(): Promise<void> {
    for (const proxy of this.#proxies.values()) proxy.contacts = new WeakMap();
    this.#broadcast({ agents: Array.from(this.#agents.values(), ({ address }) => address) });
    for (const proxy of this.#proxies.values()) this.#sendRoutes(proxy, { tls: await this.#tlsOf(proxy.address) });
  }

  #contactOf(address: NamedGateway, { holder, contacts }: LinkedProxy): Promise<AgentContact> {
    const sign = async () => ({
      ...address,
      token: await this.#options.issuer.token({ scope: 'door', node: address.name, holder }),
    });
    if (!contacts.has(address)) contacts.set(address, sign());
    return contacts.get(address)!;
  }

  async #tlsOf({ host }: ProxyAddress): Promise<NonNullable<RouteUpdate['tls']>> {
    const { certificates, maySplice } = this.#options;
    const { domain, proxyHost } = this.#context.config;
    return { certificate: await certificates.for([...new Set([`*.${domain}`, domain, proxyHost, host])]), maySplice };
  }

  #sendProxies(): void {
    const all = [...this.#proxies.values()];
    for (const proxy of all)
      this.#sendRoutes(proxy, { proxies: all.flatMap((each) => (each === proxy ? [] : each.address)) });
  }

  #broadcast(update: ProxyUpdate): void {
    for (const proxy of this.#proxies.values()) this.#sendRoutes(proxy, update);
  }

  #sendRoutes(proxy: LinkedProxy, update: ProxyUpdate): void {
    // Send no route updates while the control plane shuts down: its connections to the nodes close one by one, and the
    // proxies must keep their current routes.
    if (this.#isClosed) return;
    const agents = update.agents && Promise.all(update.agents.map((address) => this.#contactOf(address, proxy)));
    const ready = proxy.sent.then(() => agents);
    this.#track(ready.then((contacts) => this.#call(proxy.peer, 'updateRoutes', { ...update, agents: contacts })));
    proxy.sent = ready.catch(() => {});
  }

  #sendAdmissionRules(agent: LinkedAgent, update: AdmissionRuleUpdate): void {
    this.#track((agent.updated = this.#call(agent.peer, 'updateGates', update)));
  }

  /**
   * Calls an RPC method of an agent or proxy. On failure, resolves to undefined instead of rejecting. A timeout ends
   * only the wait for the response: the node still receives the call, in order, unless its connection is lost.
   */
  async #call(peer: Peer, method: string, params: unknown): Promise<unknown> {
    try {
      return (await peer.call(method, params, { timeoutMs: CALL_TIMEOUT_MS })).result;
    } catch (error) {
      if (!peer.signal.aborted)
        this.#context.log.warn({ err: error, method }, 'a proxy or agent did not confirm a call');
      return undefined;
    }
  }

  #track(work: Promise<unknown>): void {
    const tracked: Promise<unknown> = work
      .catch((error: unknown) => this.#context.log.error({ err: error }, 'could not update the proxies and agents'))
      .finally(() => this.#pending.delete(tracked));
    this.#pending.add(tracked);
  }
}

function admissionRuleUpdateFor(name: string, changes: readonly RouteChange[]): AdmissionRuleUpdate {
  return {
    isComplete: false,
    gates: changes.flatMap(({ after }) => (after?.agent === name ? after.gate : [])),
    removedEndpointIds: changes.flatMap(({ endpointId, before, after }) =>
      before?.agent === name && after?.agent !== name ? endpointId : [],
    ),
  };
}
