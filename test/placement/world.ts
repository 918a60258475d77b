/**
 * Simulates a cluster to test the control plane's real code for placement, failover and heartbeats. Simulated time
 * advances in ticks, one per heartbeat interval. Each tick has four rounds of message delivery. RPC calls and replies
 * are delayed and reordered. A node can still execute a call after the connection has closed, or after the control
 * plane that sent the call has died.
 */
import assert from 'node:assert/strict';
import { setImmediate as turn } from 'node:timers/promises';
import { pino } from 'pino';
import { LINK_VERSIONS } from '../../src/api/cluster/versions.ts';
import type { Attachment, StorageRoute } from '../../src/api/cluster/attachments.ts';
import type { RpcConnection } from '../../src/base/net/rpc-connection.ts';
import { ClusterNode } from '../../src/cluster/link/cluster-node.ts';
import { updateHealth } from '../../src/cluster/link/node-health.ts';
import type { ProbeFailure } from '../../src/cluster/link/protocol.ts';
import { AttachmentTable } from '../../src/cluster/pageservers/attachment-table.ts';
import {
  Attachments,
  type AttachmentsOptions,
  type PageserverNode,
} from '../../src/cluster/pageservers/attachments.ts';
import { PageserverRoutes } from '../../src/cluster/pageservers/routes.ts';
import { decideLeadership } from '../../src/cluster/roles/control-leadership.ts';
import { db } from '../../src/control/metadata/query.ts';
import type { NodeRow, Metadata } from '../../src/control/metadata/metadata.ts';
import { Random } from '../simulation/random.ts';

export interface Host {
  readonly row: NodeRow;
  /**
   * The tenants that are attached to this simulated pageserver, each with its generation. A restart replaces the map.
   */
  held: Map<string, number>;
  /**
   * The tick of the simulation's clock at which this host starts to respond again. Until then, the host is dead, paused
   * or partitioned.
   */
  silentUntil: number;
  /** Until this tick, the host cannot reach the object store. */
  failingUntil: number;
  /** The number of ticks for which the host has not reached the object store. */
  failingTicks: number;
  /** True if the simulated host's health probes detect that it cannot reach the object store. */
  isProbing: boolean;
  connection?: Pick<RpcConnection, 'close'> & { readonly calls: Set<(error: Error) => void> };
}

/** The components from which each simulated control plane leader is built. A test plants a bug by replacing one. */
export interface LeaderParts {
  readonly table: AttachmentTable;
  readonly routes: PageserverRoutes;
  readonly members: Map<Host, ClusterNode>;
  nodes: AttachmentsOptions['nodes'];
  awake: AttachmentsOptions['awake'];
  announce: AttachmentsOptions['announce'];
  decide: typeof decideLeadership;
}

export interface WorldOptions {
  readonly seed: number;
  readonly pageserverCount: number;
  readonly projectCount: number;
  readonly alter?: ((parts: LeaderParts) => void) | undefined;
}

const log = pino({ level: 'silent' });

export class World {
  readonly random: Random;
  readonly pageservers: Host[];
  readonly tenantIds: string[] = [];
  leader: LeaderParts & { readonly attachments: Attachments; hadMajority: boolean };
  /**
   * The current network partition of the leading control plane, if any. During it, the control plane can reach only the
   * host `reached`. `healthy` lists the hosts that the control plane heard from just before the partition.
   */
  isolation: { until: number; hasStandby: boolean; reached: Host | undefined; healthy: Host[] } | undefined;
  now = 0;
  /**
   * Records every request of the control plane to attach a project to a pageserver. Maps the attachment's generation
   * number to the project's tenant ID.
   */
  readonly issued = new Map<number, string>();
  readonly #metadata: Metadata;
  readonly #options: WorldOptions;
  readonly #safekeepers: Host[];
  /** For each tenant: the highest pageserver generation number that has been written to the simulated object store. */
  readonly #stored = new Map<string, number>();
  /**
   * Invariant violations are collected instead of thrown, because the control plane catches the errors of its calls.
   */
  readonly #violations: string[] = [];
  #messages: { readonly host: Host; readonly deliver: () => void }[] = [];

  constructor(metadata: Metadata, options: WorldOptions) {
    this.#metadata = metadata;
    this.#options = options;
    this.random = new Random(options.seed);
    for (const table of ['attachments', 'projects', 'nodes'] as const) metadata.run(db.deleteFrom(table));
    this.pageservers = Array.from({ length: options.pageserverCount }, (_, at) => this.#addHost('pageserver', at));
    this.#safekeepers = [1, 2, 3].map((number) => this.#addHost('safekeeper', number));
    while (this.tenantIds.length < options.projectCount) this.addProject();
    this.leader = this.#lead();
  }

  addProject(): string {
    const id = `tenant-${this.tenantIds.length}`;
    this.#metadata.insert('projects', {
      ...{
        id,
        tenant_id: id,
        name: id,
        pg_version: 17,
        pg_build: null,
        settings: '{}',
        default_endpoint_settings: '{}',
      },
      ...{ store_passwords: 0, history_retention_seconds: 0, created_at: 0, updated_at: 0 },
      ...{ deleted_at: null, recoverable_until: null, is_incomplete: 0, ids_taken: 0 },
      restricted_branching: 'maintainers',
      strict_restriction: 1,
    });
    this.tenantIds.push(id);
    return id;
  }

  /**
   * Sets up a project as already attached to a simulated pageserver, without an RPC. The next control plane leader
   * finds the attachment and keeps it.
   */
  preload(tenantId: string, host: Host): void {
    const generation = this.leader.table.assign(tenantId, host.row.id, 0);
    host.held.set(tenantId, generation);
    this.#stored.set(tenantId, generation);
  }

  kill(host: Host, ticks: number): void {
    host.held = new Map(Array.from(host.held.keys(), (tenantId) => [tenantId, 0]));
    host.silentUntil = this.now + ticks;
    host.connection?.close();
  }

  changeLeader(): void {
    this.leader.attachments.close();
    for (const node of this.leader.members.values()) node.declareDown();
    this.isolation = undefined;
    this.leader = this.#lead();
  }

  async tick(): Promise<void> {
    if (++this.now === this.isolation?.until) this.isolation = undefined;
    this.#heartbeats();
    this.leader.attachments.tick();
    for (let step = 0; step < 4; step++) {
      for (const message of this.#messages.splice(0)) {
        if (this.#reaches(message.host) && this.random.chance(0.7)) message.deliver();
        else this.#messages.push(message);
      }
      await turn();
    }
    assert.equal(this.#violations[0], undefined, this.#violations[0]);
  }

  async run(ticks: number): Promise<void> {
    for (let left = ticks; left > 0; left--) await this.tick();
  }

  isServed(tenantId: string): boolean {
    const route = this.leader.routes.get(tenantId);
    return route !== undefined && this.pageservers[route.pageserver.port]!.held.get(tenantId) === route.generation;
  }

  #heartbeats(): void {
    const { leader, isolation } = this;
    for (const [host, node] of leader.members) {
      host.failingTicks = host.isProbing && this.now < host.failingUntil ? host.failingTicks + 1 : 0;
      if (!this.#reaches(host)) continue;
      if (node.session === undefined) connect(host, node);
      const failure: ProbeFailure = { kind: 'object-store', target: '', seconds: host.failingTicks, reason: '' };
      node.hear({ isReady: true, settled: [], failures: failure.seconds === 0 ? [] : [failure] });
    }
    const wasAnyHeard = [...leader.members.values()].some((node) => node.wasHeard);
    for (const [host, node] of leader.members) {
      if (!node.tick(wasAnyHeard)) continue;
      this.#check(!isolation?.healthy.includes(host), 'an isolated leader declared a node down');
      node.declareDown();
    }
    updateHealth([...leader.members.values()], [], log);
    const silentTicks = this.#safekeepers.map((host) => leader.members.get(host)!.silentTicks);
    const { hadMajority } = leader;
    const decision = leader.decide({ silentTicks, hadMajority, hasStandby: isolation?.hasStandby ?? true });
    leader.hadMajority = decision.hadMajority;
    if (decision.resigns) this.changeLeader();
  }

  #lead(): World['leader'] {
    const members = new Map(
      [...this.pageservers, ...this.#safekeepers].map((host) => [host, new ClusterNode(host.row)]),
    );
    const services = this.pageservers.map((host) => this.#serviceOf(host, members.get(host)!));
    const parts: LeaderParts = {
      members,
      table: new AttachmentTable(this.#metadata),
      routes: new PageserverRoutes(''),
      nodes: () =>
        this.pageservers.map((host, at) => {
          const { name, state, health, session } = members.get(host)!;
          return { name, state, health, session, address: host.row, service: services[at]! };
        }),
      awake: () => new Set(this.tenantIds.slice(0, 3)),
      announce: async (route) => this.#checkRoute(route),
      decide: decideLeadership,
    };
    this.#options.alter?.(parts);
    return { ...parts, attachments: new Attachments({ ...parts, log }), hadMajority: false };
  }

  /** Simulates a pageserver's service, following src/pageserver/tenants/tenants.ts. */
  #serviceOf(host: Host, node: ClusterNode): PageserverNode['service'] {
    const call = <T>(work: () => T): Promise<T> => this.#call(host, node, work);
    const useStore = (): void => {
      if (this.now < host.failingUntil) throw new Error('the object store is down');
    };
    const onAttached =
      <T>(result: T) =>
      ({ tenantId, generation }: Attachment) =>
        call(() => {
          useStore();
          if (host.held.get(tenantId) !== generation) throw new Error('not attached');
          return result;
        });
    return {
      list: () => call(() => Array.from(host.held, ([tenantId, generation]) => ({ tenantId, generation }))),
      handOver: onAttached({ leases: [], layers: [] }),
      warmUp: onAttached(undefined),
      isSettled: onAttached(true),
      attach: ({ tenantId, generation }) => {
        this.#check(!this.issued.has(generation), 'a generation was used twice');
        this.issued.set(generation, tenantId);
        const previous = this.#stored.get(tenantId);
        this.#check(
          previous === undefined || !this.leader.table.isLatest(previous),
          'a fenced attachment is confirmed',
        );
        this.#checkRoute(this.leader.routes.get(tenantId));
        return call(() => {
          useStore();
          const storedGeneration = this.#stored.get(tenantId) ?? 0;
          if (storedGeneration >= generation) return { storedGeneration };
          host.held.set(tenantId, generation);
          this.#stored.set(tenantId, generation);
          return undefined;
        });
      },
      detach: ({ tenantId, generation }) =>
        call(() => {
          const held = host.held.get(tenantId) ?? 0;
          if (held > generation) return;
          this.#check(held < this.#stored.get(tenantId)!, 'detached before a successor was attached');
          host.held.delete(tenantId);
        }),
    };
  }

  #call<T>(host: Host, node: ClusterNode, work: () => T): Promise<T> {
    if (node.state !== 'up') return Promise.reject(new Error(`${node.name} is ${node.state}`));
    const { promise, resolve, reject } = Promise.withResolvers<T>();
    const { held, connection } = host;
    const send = (deliver: () => void): void => void this.#messages.push({ host, deliver });
    connection!.calls.add(reject);
    send(() => {
      if (host.held !== held) return;
      try {
        const result = work();
        send(() => resolve(result));
      } catch (error) {
        send(() => reject(error));
      }
    });
    return promise.finally(() => connection!.calls.delete(reject));
  }

  #checkRoute(route: StorageRoute | undefined): void {
    if (route === undefined) return;
    const { generation, node_id: name } = this.leader.table.rows.get(route.tenantId)!;
    this.#check(
      route.generation === generation && route.pageserver.host === name,
      'a route leads to a fenced attachment',
    );
  }

  #check(holds: boolean, violation: string): void {
    if (!holds) this.#violations.push(violation);
  }

  #reaches(host: Host): boolean {
    return this.now >= host.silentUntil && (this.isolation === undefined || this.isolation.reached === host);
  }

  #addHost(role: NodeRow['role'], number: number): Host {
    const id = `${role}-${number}`;
    const noPod = { pod_name: null, pod_uid: null, project_id: null };
    const row = { id, role, number, secret_hash: id, host: id, port: number, version: '', created_at: 0, ...noPod };
    this.#metadata.insert('nodes', row);
    return { row, held: new Map(), silentUntil: 0, failingUntil: 0, failingTicks: 0, isProbing: true };
  }
}

function connect(host: Host, node: ClusterNode): void {
  const { promise: closed, resolve } = Promise.withResolvers<void>();
  const calls = new Set<(error: Error) => void>();
  void closed.then(() => calls.forEach((reject) => reject(new Error('the connection is closed'))));
  host.connection = { calls, close: () => resolve() };
  node.attach({
    connection: { closed, close: resolve } as unknown as RpcConnection,
    incarnation: '',
    versions: LINK_VERSIONS,
    issuedAtMs: 0,
  });
}
