/**
 * A node's end of the link to the control plane (protocol.ts). It reconnects until it is closed, and a lost link never
 * stops the node's work.
 */
import { randomBytes, randomUUID } from 'node:crypto';
import { EventEmitter, once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import { LINK_VERSIONS } from '../../api/cluster/versions.ts';
import type { StorageRoute } from '../../api/cluster/attachments.ts';
import type { NodeRunOptions } from '../../api/cluster-options.ts';
import type { ServiceAddress } from '../../api/process-config.ts';
import { ChangingSafekeepers, type SafekeeperDirectory } from '../../api/safekeeper-set.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { invocationHandlers } from '../../base/net/invocations.ts';
import { allow } from '../../base/net/rpc.ts';
import type { CallOptions, RpcConnection, RpcMethod, RpcReply } from '../../base/net/rpc-connection.ts';
import { unlessAborted } from '../../base/time-limit.ts';
import type { TokenHolder } from '../../base/trust/credentials.ts';
import { Identity } from '../../base/trust/identity.ts';
import type { Roster } from '../../base/trust/revocations.ts';
import { dialLeader, isRejection, type Leader, resolveAll } from './dial-leader.ts';
import { type MemberFile, writeNodeFile } from './node-file.ts';
import {
  type Enrollment,
  type EnrollRequest,
  formatAddress,
  type Heartbeat,
  HEARTBEAT_MS,
  type HeartbeatReply,
  type GroupOrders,
  type ProbeFailure,
  toSafekeeperSet,
  type UnloggedReport,
  type Welcome,
} from './protocol.ts';

export interface ControlLinkOptions extends Pick<
  NodeRunOptions,
  'role' | 'host' | 'port' | 'control' | 'group' | 'podIdentityDir'
> {
  /** The node's data directory, which the caller has locked. */
  readonly directory: string;
  /** Contents of `node.json`, or undefined for a new directory. */
  readonly file: MemberFile | undefined;
  readonly joinToken: TokenHolder | undefined;
  readonly version: string;
  readonly progress: (text: string) => void;
  readonly log: Logger;
}

/** The RPC services and the status report that a node offers to the control plane once it has started. */
export interface NodeServices {
  /** The node's RPC services, by name. The control plane calls them through invocations.ts. */
  readonly services?: Readonly<Record<string, object>>;
  readonly methods?: Readonly<Record<string, RpcMethod>>;
  /** Returns the node's current status, which is sent to the control plane with each heartbeat. */
  readonly report?: () => Promise<unknown>;
}

const RETRY_MS = 500;
const CALL_TIMEOUT_MS = 60_000;
const LEAVE_TIMEOUT_MS = 2_000;
/** How often a node whose heartbeat is unanswered looks for another leader. */
const PROBE_MS = 500;

interface LinkEvents {
  join: [welcome: Welcome];
  /** Emitted when a safekeeper group is added or changed. */
  safekeepers: [];
  route: [route: StorageRoute];
  /** Emitted when `isCaughtUp` becomes true. */
  caughtUp: [];
}

export class ControlLink extends EventEmitter<LinkEvents> {
  /**
   * Resolves with the control plane's reply when this node first joins the cluster. Rejects if the control plane
   * rejects the node, although the node keeps retrying.
   */
  readonly welcome: Promise<Welcome>;
  probeFailures: () => readonly ProbeFailure[] = () => [];
  unlogged: (() => UnloggedReport) | undefined;
  readonly #options: ControlLinkOptions;
  readonly #first = Promise.withResolvers<Welcome>();
  readonly #incarnation = randomUUID();
  readonly #closing = new AbortController();
  readonly #services: Record<string, object> = {};
  readonly #methods = Object.fromEntries(
    Object.entries(invocationHandlers(this.#services)).map(([name, handle]) => [name, allow(['control'], handle)]),
  );
  #file: MemberFile;
  #identity: Identity | undefined;
  #connection: RpcConnection | undefined;
  #offer: NodeServices | undefined;
  readonly #safekeeperGroups: ChangingSafekeepers[] = [];
  #answeredAtMs = 0;
  #lastFailure: string | undefined;
  #isAnnounced = false;
  #isCaughtUp = false;
  #isEvacuated = false;

  constructor(options: ControlLinkOptions) {
    super();
    this.setMaxListeners(0);
    this.#options = options;
    this.#file = options.file ?? { role: options.role, secret: randomBytes(32).toString('hex') };
    // Persist the node's secret before sending it, so that a crash cannot lose the name assigned to it.
    if (options.file === undefined) writeNodeFile(options.directory, this.#file);
    if (this.#file.member !== undefined) this.#identity = new Identity(this.#file.member.credentials);
    this.#identity?.revocations.follow(this.#file.roster);
    this.#methods['roster'] = allow(['control'], (roster: Roster) => {
      this.#accept({ ...this.#file.member!, roster });
      return { result: null };
    });
    this.#methods['podRoster'] = allow(['control'], (roster: Roster) => {
      this.#file = { ...this.#file, roster };
      this.identity.revocations.follow(roster);
      return { result: null };
    });
    this.welcome = this.#first.promise;
    // Avoid an unhandled rejection: a safekeeper that has joined before never awaits `welcome`.
    this.welcome.catch(() => {});
    void this.#run();
  }

  get file(): MemberFile {
    return this.#file;
  }

  /** The node's credentials, which are renewed in place. Available once this data directory has enrolled. */
  get identity(): Identity {
    return this.#identity!;
  }

  /** The safekeeper groups, starting with group 1. Available to agents and pageservers after the first join. */
  get safekeeperGroups(): readonly SafekeeperDirectory[] {
    return this.#safekeeperGroups;
  }

  /** The connection to the control plane, or undefined while the node is not joined. */
  get connection(): RpcConnection | undefined {
    return this.#connection;
  }

  /**
   * True if the control plane has answered a recent heartbeat. This detects a network partition much sooner than the
   * closing of `connection` does.
   */
  get isAnswered(): boolean {
    return this.#connection !== undefined && performance.now() - this.#answeredAtMs < 3 * HEARTBEAT_MS;
  }

  /**
   * For a proxy, true while the control plane wants new clients to go to other proxies. It becomes false if the control
   * plane stops answering heartbeats, because the other proxies may have failed since.
   */
  get isEvacuated(): boolean {
    return this.#isEvacuated && this.isAnswered;
  }

  /** True once a control plane has learned that this node offers its services, and so can give it work. */
  get isAnnounced(): boolean {
    return this.#isAnnounced;
  }

  /** For a safekeeper, true if it has caught up with its group's WAL at some point since it started. */
  get isCaughtUp(): boolean {
    return this.#isCaughtUp;
  }

  store(change: Partial<MemberFile>): void {
    this.#file = { ...this.#file, ...change };
    writeNodeFile(this.#options.directory, this.#file);
  }

  /** Registers the role's services, and tells the control plane that the node is ready. */
  offer(offer: NodeServices): void {
    Object.assign(this.#services, offer.services);
    Object.assign(this.#methods, offer.methods);
    this.#offer = offer;
    // Repeated failures to join the cluster are printed only once, and a rejection during this node's startup is not
    // printed at all. Forget the last failure, so that the next one is printed. This matters for a safekeeper, which
    // can finish starting before it has joined.
    this.#lastFailure = undefined;
    this.sendHeartbeat();
  }

  /** Tells the control plane that the node is stopping. Calls to the control plane still work. */
  withdraw(): void {
    this.#offer = undefined;
    this.sendHeartbeat();
  }

  sendHeartbeat(): void {
    const connection = this.#connection;
    if (connection === undefined) return;
    this.#beat(connection).catch((error: unknown) => {
      if (connection.signal.aborted) return;
      this.#options.log.warn({ err: error }, 'could not send a heartbeat');
      connection.close();
    });
  }

  /** Resolves to true once the control plane has processed a new heartbeat, or to false after `timeoutMs`. */
  async confirmHeartbeat(timeoutMs: number): Promise<boolean> {
    const signal = AbortSignal.any([AbortSignal.timeout(timeoutMs), this.#closing.signal]);
    while (!signal.aborted) {
      const connection = this.#connection;
      if (connection && (await unlessAborted(this.#beat(connection), signal).catch(() => false))) return true;
      await sleep(RETRY_MS, undefined, { signal }).catch(() => {});
    }
    return false;
  }

  /**
   * Calls the control plane, waiting for a connection until the timeout. Rejects with `unavailable` if the connection
   * is lost during the call.
   */
  async call(method: string, params: unknown, options: CallOptions = {}): Promise<RpcReply> {
    if (this.#connection === undefined) {
      const timeout = AbortSignal.timeout(options.timeoutMs ?? CALL_TIMEOUT_MS);
      const signal = AbortSignal.any([timeout, this.#closing.signal, ...(options.signal ? [options.signal] : [])]);
      await once(this, 'join', { signal }).catch(() => {});
    }
    if (this.#connection !== undefined) return this.#connection.call(method, params, options);
    throw new StrataError('unavailable', 'the control plane is unreachable');
  }

  async close(): Promise<void> {
    this.#closing.abort();
    const connection = this.#connection;
    // The control plane responds to `leave` by closing the connection.
    await connection?.call('leave', {}, { timeoutMs: LEAVE_TIMEOUT_MS }).catch(() => {});
    connection?.close();
  }

  async #run(): Promise<void> {
    const { signal } = this.#closing;
    while (!signal.aborted) {
      try {
        const startMs = performance.now();
        await this.#stayJoined(await this.#connect());
        // Reconnect at once, because a new leading control plane may be waiting.
        if (performance.now() - startMs > RETRY_MS) continue;
      } catch (error) {
        if (!signal.aborted) this.#fail(toStrataError(error));
      }
      await sleep(RETRY_MS, undefined, { signal }).catch(() => {});
    }
  }

  async #connect(): Promise<Leader> {
    const { joinToken } = this.#options;
    const connect = () => this.#dial(this.identity);
    if (this.#identity !== undefined) {
      try {
        return await connect();
      } catch (error) {
        // Enroll again if the node's own token has expired, which happens after a week offline.
        if (toStrataError(error).code !== 'unauthorized' || joinToken === undefined) throw error;
      }
    }
    const { connection } = await this.#dial(joinToken!);
    try {
      this.#accept((await connection.call('enroll', this.#request())).result as Enrollment);
    } finally {
      connection.close();
    }
    return connect();
  }

  async #dial(token: TokenHolder, addresses?: readonly ServiceAddress[]): Promise<Leader> {
    return dialLeader(addresses ?? (await this.#resolveControl()), token, this.#methods);
  }

  #resolveControl(): Promise<ServiceAddress[]> {
    return resolveAll([...this.#options.control, ...(this.#file.controlAddresses ?? [])]);
  }

  #learn(controlAddresses: readonly ServiceAddress[] = []): void {
    if (controlAddresses.length === 0 || isDeepStrictEqual(controlAddresses, this.#file.controlAddresses)) return;
    try {
      this.store({ controlAddresses });
    } catch (error) {
      // Only log the failure, so that a node with a full disk stays in the cluster.
      this.#options.log.error({ err: error }, 'could not store the addresses of the control planes');
    }
  }

  /**
   * Probes for a new leader while heartbeats go unanswered, because a hung or partitioned leader does not close its
   * connections. The connection to a slow leader is closed only if a successor is found.
   */
  async #leaveForSuccessor({ address, connection }: Leader): Promise<void> {
    const isSilent = (): boolean => performance.now() - this.#answeredAtMs >= 2 * HEARTBEAT_MS;
    while (await sleep(PROBE_MS, true, { signal: connection.signal }).catch(() => false)) {
      if (!isSilent()) continue;
      const all = await this.#resolveControl();
      const others = all.filter((each) => formatAddress(each) !== formatAddress(address));
      const successor = await this.#dial(this.identity, others).catch(() => undefined);
      successor?.connection.close();
      // Disconnect from the leading control plane only if it still does not answer heartbeats. The apparent successor
      // could be the same control plane, which has recovered and was reached at another of its addresses.
      if (successor !== undefined && isSilent()) connection.close();
    }
  }

  async #stayJoined(leader: Leader): Promise<void> {
    const { connection } = leader;
    this.#answeredAtMs = performance.now();
    void this.#leaveForSuccessor(leader);
    const { progress, log } = this.#options;
    let timer: NodeJS.Timeout | undefined;
    try {
      const { result } = await connection.call('join', { ...this.#request(), incarnation: this.#incarnation });
      const welcome = result as Welcome;
      if (this.#closing.signal.aborted) return;
      this.#accept(welcome);
      this.#follow(welcome.orders.safekeeperGroups);
      this.#connection = connection;
      this.#lastFailure = undefined;
      progress(`joined the cluster as ${welcome.name}`);
      log.info({ node: welcome.name }, 'joined the cluster');
      this.#first.resolve(welcome);
      this.emit('join', welcome);
      this.sendHeartbeat();
      timer = setInterval(() => this.sendHeartbeat(), HEARTBEAT_MS);
      const { message } = await connection.closed;
      if (this.#closing.signal.aborted) return;
      log.warn({ reason: message }, 'lost the link to control');
      progress(`${message}; reconnecting`);
    } finally {
      clearInterval(timer);
      this.#connection = undefined;
      connection.close();
    }
  }

  /** Resolves to false if the heartbeat was dropped. */
  async #beat(connection: RpcConnection): Promise<boolean> {
    const offer = this.#offer;
    const report = await offer?.report?.();
    // Drop this heartbeat if the node started or stopped offering its services while the status report was being built.
    // A newer heartbeat was sent when that happened.
    if (offer !== this.#offer) return false;
    const settled = this.#safekeeperGroups.flatMap(({ settledVersions }) => [...settledVersions]);
    const [failures, unlogged, isReady] = [this.probeFailures(), this.unlogged?.(), offer !== undefined];
    const heartbeat: Heartbeat = { isReady, report, settled, failures, unlogged, nowMs: Date.now() };
    const reply = (await connection.call('heartbeat', heartbeat)).result as HeartbeatReply;
    this.#answeredAtMs = performance.now();
    this.#isAnnounced ||= heartbeat.isReady;
    if (reply.credentials !== undefined) this.#accept(reply as Enrollment);
    if (reply.isCaughtUp === true && !this.#isCaughtUp) this.emit('caughtUp');
    this.#isCaughtUp ||= reply.isCaughtUp === true;
    this.#isEvacuated = reply.isEvacuated === true;
    this.#follow(reply.safekeeperGroups);
    this.#learn(reply.controlAddresses);
    for (const route of reply.routes ?? []) this.emit('route', route);
    return true;
  }

  #follow(groups: readonly GroupOrders[] = []): void {
    for (const [at, group] of groups.entries()) {
      const known = this.#safekeeperGroups[at];
      if (group.configuration.version <= (known?.current.configuration.version ?? 0)) continue;
      if (known === undefined) this.#safekeeperGroups[at] = new ChangingSafekeepers(toSafekeeperSet(group));
      else known.publish(toSafekeeperSet(group));
      this.emit('safekeepers');
    }
  }

  #request(): EnrollRequest {
    const { role, host, port, version, group } = this.#options;
    const { secret, member } = this.#file;
    const nowMs = Date.now();
    return { role, host, port, version, group, secret, name: member?.name, linkVersions: LINK_VERSIONS, nowMs };
  }

  #accept({ name, number, credentials, roster = this.#file.roster }: Enrollment & Pick<Welcome, 'roster'>): void {
    const { host, port, log } = this.#options;
    if (this.#identity === undefined) this.#identity = new Identity(credentials);
    else this.#identity.update(credentials);
    this.#identity.revocations.follow(roster);
    try {
      this.store({ member: { name, number, credentials, address: { host, port } }, roster });
    } catch (error) {
      // Only log the failure, so that a node with a full disk stays in the cluster. If it restarts without these
      // credentials, it can enroll again with the secret that it stored earlier.
      log.error({ err: error }, 'could not store the credentials of the node');
    }
  }

  #fail(error: StrataError): void {
    const { role, control, podIdentityDir, progress, log } = this.#options;
    const hint =
      error.code === 'unauthorized' && podIdentityDir === undefined
        ? `; create a new join token with "strata cluster token ${role}"`
        : '';
    const text = `could not join the cluster at ${control.map(formatAddress).join(' or ')}: ${error.message}${hint}`;
    const isRejected = isRejection(error);
    if (isRejected) this.#first.reject(new StrataError(error.code, text, { cause: error }));
    if (text === this.#lastFailure) return;
    this.#lastFailure = text;
    log.warn(text);
    // Do not print the control plane's rejection while this node is still starting, because its startup then fails with
    // the same error.
    if (!isRejected || this.#offer !== undefined) progress(`${text}; retrying`);
  }
}
