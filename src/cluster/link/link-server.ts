/**
 * The control plane's end of the link (protocol.ts): admits nodes, records them in the table `nodes`, and counts
 * heartbeats.
 */
import { createHash } from 'node:crypto';
import { EventEmitter, once } from 'node:events';
import type { StorageRoute } from '../../api/cluster/attachments.ts';
import { NODE_ROLES, type NodeRole } from '../../api/cluster-options.ts';
import type { ServiceAddress } from '../../api/process-config.ts';
import { StrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { allow, type RpcContext, type RpcMethod, type RpcServer, serveRpc } from '../../base/net/rpc.ts';
import type { Identity } from '../../base/trust/identity.ts';
import type { Issuer } from '../../base/trust/issuer.ts';
import type { Roster } from '../../base/trust/revocations.ts';
import { type Configuration, nodesOf } from '../../consensus/configuration.ts';
import { db } from '../../control/metadata/query.ts';
import { Settings } from '../../control/metadata/settings.ts';
import type { Metadata } from '../../control/metadata/metadata.ts';
import { isSkewed } from './clocks.ts';
import { ClusterNode } from './cluster-node.ts';
import { clusterVersion } from './cluster-version.ts';
import type { CallbackRequest } from '../../base/net/invocations.ts';
import { type Applicant, checkCompatible, decideEnrollment, unknownNode } from './membership.ts';
import {
  type Enrollment,
  type EnrollRequest,
  type Heartbeat,
  HEARTBEAT_MS,
  type HeartbeatReply,
  type JoinRequest,
  type Orders,
  type GroupOrders,
  type Welcome,
} from './protocol.ts';

export interface LinkServerOptions extends ServiceAddress {
  readonly metadata: Metadata;
  readonly issuer: Issuer;
  readonly identity: Identity;
  /**
   * Returns the configuration to send to a joining node. Throws `unavailable` while other nodes that this type of node
   * depends on are missing.
   */
  readonly ordersFor: (role: NodeRole) => Orders;
  readonly log: Logger;
}

interface LinkEvents {
  report: [node: ClusterNode];
  /** Emitted once per connection, at the first heartbeat that reports the node as ready. */
  up: [node: ClusterNode];
  down: [node: ClusterNode];
  change: [];
  /** Emitted once per heartbeat interval. */
  tick: [];
  /** Emitted when the nodes' `health` has been updated. */
  health: [];
}

const RENEWAL_MS = 24 * 3600 * 1000;
const ROSTER_TIMEOUT_MS = 2_000;

export class LinkServer extends EventEmitter<LinkEvents> {
  /** Agents and pageservers receive these safekeeper groups with the reply to each heartbeat. */
  readonly safekeeperGroups: GroupOrders[] = [];
  /** All nodes receive these addresses of the control planes with the reply to each heartbeat. */
  controlAddresses: readonly ServiceAddress[] = [];
  routesOf: (agent: ClusterNode) => readonly StorageRoute[] = () => [];
  /**
   * Whether a standby control plane exists, the error of the leader's clock if that is wrong, and why the metadata
   * cannot be written. All come from the leader's last heartbeat (roles/control-leadership.ts).
   */
  leader: {
    readonly hasStandby: boolean;
    readonly clockErrorMs?: number | undefined;
    readonly metadataProblem?: string | undefined;
  } = { hasStandby: false };
  readonly #options: LinkServerOptions;
  readonly #nodes = new Map<string, ClusterNode>();
  readonly #methods: Record<string, RpcMethod>;
  #server: RpcServer | undefined;
  #timer: NodeJS.Timeout | undefined;
  /** The highest timestamp of any roster (the list of nodes whose tokens are valid) that this server has built. */
  #rosterAtMs = 0;
  #rosterSent: Promise<unknown> = Promise.resolve();

  /**
   * Loads the cluster's nodes from the metadata database. Each starts in the state `unreachable` rather than `down`,
   * which gives it five heartbeat intervals to reconnect.
   */
  constructor(options: LinkServerOptions) {
    super();
    this.setMaxListeners(0);
    this.#options = options;
    const rows = options.metadata.all(db.selectFrom('nodes').selectAll().orderBy('number'));
    for (const row of rows) this.#nodes.set(row.id, new ClusterNode(row));
    this.#methods = {
      enroll: allow(['join'], async (request: EnrollRequest, context) => ({
        result: await this.#enroll(request, context),
      })),
      join: allow(NODE_ROLES, async (request: JoinRequest, context) => ({
        result: await this.#join(request, context),
      })),
      heartbeat: allow(NODE_ROLES, async (heartbeat: Heartbeat, context) => ({
        result: await this.#hear(this.nodeOf(context), heartbeat),
      })),
      leave: allow(NODE_ROLES, (_request: object, context) => {
        this.#declareDown(this.nodeOf(context), 'it has stopped');
        return { result: null };
      }),
      callback: allow(NODE_ROLES, async (request: CallbackRequest, context) => ({
        result: await this.nodeOf(context).invocations.callback(request),
      })),
    };
  }

  async listen(): Promise<void> {
    const { host, port, identity } = this.#options;
    this.#server = await serveRpc({ host, port, identity, methods: this.#methods });
    this.#timer = setInterval(() => this.#tick(), HEARTBEAT_MS);
  }

  /**
   * Closes the connections to all nodes and fails pending calls, without emitting `down` events. The nodes keep
   * working.
   */
  async close(): Promise<void> {
    clearInterval(this.#timer);
    this.removeAllListeners();
    await this.#server?.close();
    for (const node of this.#nodes.values()) node.declareDown();
  }

  /** Registers RPC methods that joined nodes may call. */
  serve(methods: Readonly<Record<string, RpcMethod>>): void {
    for (const [name, method] of Object.entries(methods)) {
      const handle: RpcMethod['handle'] = (params, context) => {
        this.nodeOf(context);
        return method.handle(params, context);
      };
      this.#methods[name] = { ...method, handle };
    }
  }

  /** Registers an RPC method for callers that are not nodes. Only the method's scopes protect it. */
  serveUnjoined(name: string, method: RpcMethod): void {
    this.#methods[name] = method;
  }

  /** Returns the nodes in enrollment order. */
  nodes(role?: NodeRole): ClusterNode[] {
    return [...this.#nodes.values()].filter(({ row }) => role === undefined || row.role === role);
  }

  /** Publishes a safekeeper group's configuration to the nodes, and returns it with the members' addresses. */
  announceGroup(group: number, configuration: Configuration): GroupOrders {
    const nodes = this.nodes('safekeeper').filter(({ row }) => nodesOf(configuration).includes(row.number));
    const addresses = nodes.map(({ row: { number, host, port } }) => [number, { host, port }] as const);
    return (this.safekeeperGroups[group - 1] = { configuration, addresses });
  }

  /**
   * Returns the node that made an RPC call. The node's token is not enough proof, because other Strata processes can
   * see it. The call must arrive on the connection on which the node joined with its secret.
   */
  nodeOf({ claims, connection }: RpcContext): ClusterNode {
    const node = 'node' in claims ? this.#nodes.get(claims.node ?? '') : undefined;
    if (node?.session?.connection === connection) return node;
    throw new StrataError('forbidden', 'this connection has not joined the cluster');
  }

  /** Removes the nodes from the cluster in the same transaction as `change`. Does nothing if `change` returns false. */
  remove(nodes: readonly ClusterNode[], change: () => boolean = () => true): boolean {
    const { metadata } = this.#options;
    const isChanged = metadata.transaction(() => {
      if (!change()) return false;
      for (const { name, holder } of nodes) {
        if (holder.sinceMs > this.#revokedUntilMs) new Settings(metadata).set('revoked-until', String(holder.sinceMs));
        metadata.run(db.deleteFrom('placements').where('node_id', '=', name));
        metadata.run(db.deleteFrom('nodes').where('id', '=', name));
      }
      return true;
    });
    for (const node of isChanged ? nodes : []) {
      this.#nodes.delete(node.name);
      this.#declareDown(node, 'it was removed from the cluster');
    }
    if (!isChanged || nodes.length === 0) return isChanged;
    // Send a new roster, which revokes the removed nodes' tokens. Compute pods are removed very often, and their tokens
    // give access only to storage. If only such pods were removed, tell only the safekeepers and pageservers, which
    // then do not wait to write the roster to disk.
    if (nodes.some(({ row }) => row.role !== 'agent' || row.pod_uid === null)) this.#sendRoster();
    else this.#sendRoster('podRoster', [...this.nodes('safekeeper'), ...this.nodes('pageserver')]);
    return true;
  }

  /**
   * Waits until the connected nodes confirm that they reject the tokens of all removed nodes. Also resolves if a
   * confirmation times out.
   */
  async revoked(): Promise<void> {
    await this.#rosterSent;
  }

  async until(condition: () => boolean, signal: AbortSignal): Promise<void> {
    while (!condition()) await once(this, 'change', { signal });
  }

  async #enroll(request: EnrollRequest, { claims }: RpcContext): Promise<Enrollment> {
    if (claims.scope !== 'join' || claims.role !== request.role || !NODE_ROLES.includes(request.role)) {
      throw new StrataError('forbidden', `the join token is not for the role ${request.role}`);
    }
    return this.#enrollmentOf(this.#record(request, claims.pod));
  }

  async #join(request: JoinRequest, { claims, connection }: RpcContext): Promise<Welcome> {
    const node = 'node' in claims ? this.#nodes.get(claims.node ?? '') : undefined;
    if (node?.row.secret_hash !== hashOf(request.secret) || node.row.role !== request.role) {
      throw unknownNode(request.role);
    }
    if (node.session !== undefined && node.session.incarnation !== request.incarnation) {
      throw new StrataError('unavailable', `another process is still connected as ${node.name}`);
    }
    node.noteClock(request.nowMs);
    this.#record(request);
    const orders = this.#options.ordersFor(request.role);
    node.attach({
      connection,
      incarnation: request.incarnation,
      versions: request.linkVersions,
      group: request.group,
      issuedAtMs: Date.now(),
    });
    this.#options.log.info({ node: node.name, version: request.version }, 'node has joined');
    return { ...(await this.#enrollmentOf(node)), orders, roster: this.#roster() };
  }

  /** The latest enrollment of a removed node. Another leader may have dated it, with a clock that was ahead. */
  get #revokedUntilMs(): number {
    return Number(new Settings(this.#options.metadata).get('revoked-until') ?? 0);
  }

  #roster(): Roster {
    const atMs = Math.max(Date.now(), this.#revokedUntilMs);
    this.#rosterAtMs = Math.max(this.#rosterAtMs, atMs);
    return { atMs, nodes: Object.fromEntries(this.nodes().map(({ holder }) => [holder.name, holder.sinceMs])) };
  }

  #sendRoster(method: 'roster' | 'podRoster' = 'roster', nodes = this.nodes()): void {
    const roster = this.#roster();
    const options = { timeoutMs: ROSTER_TIMEOUT_MS };
    const calls = nodes.flatMap(({ session }) => session?.connection.call(method, roster, options) ?? []);
    this.#rosterSent = Promise.allSettled(calls);
  }

  #record(request: EnrollRequest, pod?: Applicant['pod']): ClusterNode {
    const { metadata, host, log } = this.#options;
    const hasWrongClock = this.leader.clockErrorMs !== undefined;
    checkCompatible(request, { host, clusterVersion: clusterVersion(metadata), nowMs: Date.now(), hasWrongClock });
    const rows = this.nodes().map(({ row }) => row);
    const isConnected = (name: string): boolean => this.#nodes.get(name)!.session !== undefined;
    metadata.assertHeld(); // A deposed leader must not accept a node.
    const [unusedSafekeeperId] = new Settings(metadata).newSafekeeperIds(1);
    const applicant = { ...request, pod, secretHash: hashOf(request.secret) };
    const row = decideEnrollment(rows, applicant, {
      isConnected,
      unusedSafekeeperId: unusedSafekeeperId!,
      nowMs: Date.now(),
    });
    const known = this.#nodes.get(row.id);
    if (known !== undefined && JSON.stringify(known.row) === JSON.stringify(row)) return known;
    if (known === undefined) metadata.insert('nodes', row);
    else metadata.run(db.updateTable('nodes').set(row).where('id', '=', row.id));
    const node = known ?? new ClusterNode(row);
    node.row = row;
    this.#nodes.set(row.id, node);
    // Send a new roster (the list of nodes whose tokens are valid) if the clock was set back. The new node would
    // otherwise seem to have enrolled before the last roster, so other nodes would reject it as removed.
    if (known === undefined && row.created_at <= this.#rosterAtMs) this.#sendRoster();
    log.info({ node: row.id, host: row.host, port: row.port }, 'node was recorded');
    this.emit('change');
    return node;
  }

  async #enrollmentOf({ row: { id, role, number }, holder }: ClusterNode): Promise<Enrollment> {
    return { name: id, number, credentials: await this.#options.issuer.credentials(role, id, holder) };
  }

  async #hear(node: ClusterNode, heartbeat: Heartbeat): Promise<HeartbeatReply> {
    const session = node.session!;
    const wasUp = node.state === 'up';
    node.hear(heartbeat);
    this.emit('report', node);
    if (heartbeat.isReady && !wasUp) this.emit('up', node);
    this.emit('change');
    const { role } = node.row;
    const orders = {
      controlAddresses: this.controlAddresses,
      ...(role === 'agent' || role === 'pageserver' ? { safekeeperGroups: this.safekeeperGroups } : {}),
      // A pageserver of the previous release reads it.
      ...(role === 'pageserver' ? { clusterVersion: clusterVersion(this.#options.metadata) } : {}),
      ...(role === 'agent' ? { routes: this.routesOf(node) } : {}),
      ...(role === 'proxy' && node.health.isEvacuated ? { isEvacuated: true } : {}),
      ...(session.isCaughtUp === true ? { isCaughtUp: true } : {}),
    };
    // Renew the node's credentials when they are due, but not while its clock and the control plane's disagree. If the
    // control plane's clock has jumped, other nodes could reject a new token as not yet valid, or as expired.
    if (Math.abs(Date.now() - session.issuedAtMs) < RENEWAL_MS || isSkewed(node.clockOffsetMs ?? 0)) return orders;
    session.issuedAtMs = Date.now();
    return { ...orders, ...(await this.#enrollmentOf(node)) };
  }

  #tick(): void {
    const nodes = this.nodes();
    const wasAnyHeard = nodes.some((node) => node.wasHeard);
    for (const node of nodes) if (node.tick(wasAnyHeard)) this.#declareDown(node, 'it has missed its heartbeats');
    this.emit('tick');
  }

  #declareDown(node: ClusterNode, reason: string): void {
    this.#options.log.warn({ node: node.name, reason }, 'node is down');
    node.declareDown();
    this.emit('down', node);
    this.emit('change');
  }
}

function hashOf(secret: string): string {
  return createHash('sha256').update(secret).digest('hex');
}
