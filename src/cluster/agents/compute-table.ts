/**
 * The control plane's table of which agent runs each endpoint. Starts and stops update the table, and the agents'
 * reports correct it.
 *
 * The table is in memory. Only the agent on which each endpoint was last started is stored, in `placements`, before
 * that start. A reported compute that the table lacks is adopted if it is on that agent and still matches its endpoint.
 * Any other such compute is killed. The table therefore never holds a primary that a later start has fenced.
 */
import assert from 'node:assert/strict';
import type { LocalAgent } from '../../agent/main.ts';
import type { ComputeRole, WalSealer } from '../../agent/wal-sealer.ts';
import type { ComputeExitListener, ComputeSpec, StartedCompute } from '../../api/control.ts';
import type { SizeInForce } from '../../api/settings/compute-sizes.ts';
import type { HostMemory } from '../../api/settings/host-resources.ts';
import type { RunningCompute } from '../../api/wake.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { within } from '../../base/time-limit.ts';
import { KeyedMutex } from '../../base/concurrency/keyed-mutex.ts';
import { db } from '../../control/metadata/query.ts';
import type { Metadata } from '../../control/metadata/metadata.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { ClusterNode, NodeSession } from '../link/cluster-node.ts';
import type { LinkServer } from '../link/link-server.ts';
import { agentsWithBuild } from './agent-builds.ts';
import {
  type AgentReport,
  type AgentService,
  type Changed,
  type ReportedCompute,
  reportedCompute,
} from './agent-service.ts';
import { sendAllowedExtensions } from './allowed-extensions.ts';
import { ExtensionPlacement } from './extension-placement.ts';
import { chooseAgent, type PlacementWishes } from './placement.ts';
import { UnloggedHolders, type UnloggedHoldersOptions } from './unlogged-holders.ts';
import { UnloggedUpgrade, type UnloggedUpgradeOptions } from './unlogged-upgrade.ts';

export interface ComputeTableOptions
  extends Pick<UnloggedUpgradeOptions, 'headOf'>, Pick<UnloggedHoldersOptions, 'isRemoved'> {
  readonly link: LinkServer;
  readonly metadata: Metadata;
  readonly sealer: WalSealer;
  /** Returns `spec` with the additional fields that an agent on another host needs to start the compute. */
  readonly complete: (spec: ComputeSpec, agent: ClusterNode) => Promise<ComputeSpec>;
  readonly log: Logger;
}

/** A pool of short-lived agents that each serve one project: the compute pods on Kubernetes. */
export interface AgentPool {
  /**
   * Chooses the agent that will run a compute, and calls `start` with that agent in the same event loop turn as the
   * choice. The agent serves only the compute's project. If the compute is a read replica, `primary` is the agent that
   * runs the branch's primary.
   */
  place<T>(spec: ComputeSpec, primary: ClusterNode | undefined, start: (node: ClusterNode) => Promise<T>): Promise<T>;
  /** Returns a spare agent: one that has not yet been assigned to any project. */
  spare(): Promise<ClusterNode>;
  sizeInForce(node: ClusterNode): SizeInForce | undefined;
}

/** A compute that the control plane has assigned to an agent, including one that is starting or stopping. */
export interface AssignedCompute extends Pick<ComputeSpec, 'endpointId' | 'projectId' | 'tenantId' | 'timelineId'> {
  /** True for a compute that has no clients and serves a diff or merge. */
  readonly isHidden: boolean;
}

/**
 * Decides whether a running compute that an agent has reported may keep running. If so, records its endpoint as active
 * and returns true.
 */
export type Adopter = (endpointId: string, timelineId: string) => boolean;

interface Entry extends ReportedCompute {
  readonly node: ClusterNode;
  /**
   * The specification that the compute was started with. Undefined if this control plane did not start the compute, and
   * only learned of it from the agent's report.
   */
  readonly spec?: ComputeSpec;
}

/** A start or stop of a compute that is in progress. */
interface Change extends Pick<ReportedCompute, 'projectId' | 'tenantId' | 'timelineId' | 'readOnly'> {
  readonly node: ClusterNode;
  readonly spec?: ComputeSpec | undefined;
  readonly done: Promise<unknown>;
}

/** How long a compute start waits for an agent while no agent is up. */
const AGENT_WAIT_MS = 10_000;
/** How long an endpoint's next start waits for its old compute to exit. A compute on a hung disk never exits. */
const STRAY_WAIT_MS = 2_000;

export class ComputeTable {
  /** The pool of single-project agents (compute pods). Undefined if agents are shared between projects. */
  pool: AgentPool | undefined;
  readonly holders: UnloggedHolders;
  readonly upgrade: UnloggedUpgrade;
  readonly #options: ComputeTableOptions;
  /** Running computes, by endpoint ID. */
  readonly #entries = new WatchedMap<Entry>(() => this.#forgetViews());
  readonly #changes = new WatchedMap<Change>(() => this.#forgetViews());
  #agentsByTenant: Map<string, Set<ClusterNode>> | undefined;
  #givenByAgent: Map<ClusterNode, AssignedCompute[]> | undefined;
  readonly #locks = new KeyedMutex();
  /**
   * Each agent's latest response to a compute start or stop, kept to detect stale heartbeat reports. A report is
   * ignored unless its sequence number is higher than that of the response.
   */
  readonly #lastChanges = new WeakMap<NodeSession, Changed<unknown>>();
  /**
   * The name of the agent on whose host an endpoint's last start failed, by endpoint ID. The next start avoids that
   * agent.
   */
  readonly #failedOn = new Map<string, string>();
  readonly #extensions: ExtensionPlacement;
  readonly #exitListeners: ComputeExitListener[] = [];

  constructor(options: ComputeTableOptions) {
    this.#options = options;
    this.#extensions = new ExtensionPlacement(options.metadata);
    this.holders = new UnloggedHolders({
      ...options,
      agentOfPrimary: (timelineId) => this.#primaryOf(timelineId)?.node,
      lastAgentOf: (endpointId) => this.lastAgentOf(endpointId),
    });
    this.upgrade = new UnloggedUpgrade({ ...options, lastAgentOf: (endpointId) => this.lastAgentOf(endpointId) });
  }

  /** Starts processing the agents' reports, beginning with those already received. */
  follow(adopt: Adopter): void {
    const { link } = this.#options;
    const clear = (node: ClusterNode, reason: string): void => {
      for (const endpointId of this.endpointsOf(node)) this.#exit(endpointId, `${node.name} ${reason}`);
    };
    const read = (node: ClusterNode): void => {
      if (node.row.role === 'agent' && node.state === 'up') this.#readReport(node, adopt);
      else if (node.state === 'starting') clear(node, 'is restarting');
    };
    link.on('report', read);
    link.on('health', () => {
      // Treat the computes of an evacuated agent as exited. Its next report still lists them, and they are then killed
      // because this table no longer has them.
      for (const node of link.nodes('agent')) if (node.health.isEvacuated) clear(node, 'is sick');
    });
    link.on('down', (node) => clear(node, 'is down'));
    for (const node of link.nodes('agent')) read(node);
  }

  onExit(listener: ComputeExitListener): void {
    this.#exitListeners.push(listener);
  }

  running(endpointId: string): RunningCompute | undefined {
    return this.#entries.get(endpointId)?.running;
  }

  /** The agent that runs the endpoint's compute. */
  agentOf(endpointId: string): ClusterNode | undefined {
    return this.#entries.get(endpointId)?.node;
  }

  endpointsOf(node: ClusterNode): string[] {
    const endpointIds: string[] = [];
    this.#entries.forEach((entry, endpointId) => entry.node === node && endpointIds.push(endpointId));
    return endpointIds;
  }

  /** The agent on which the endpoint was last started. It has the endpoint's cache and log. */
  lastAgentOf(endpointId: string): ClusterNode | undefined {
    const { metadata, link } = this.#options;
    const name = metadata.get(
      db.selectFrom('placements').select('node_id').where('endpoint_id', '=', endpointId),
    )?.node_id;
    return link.nodes('agent').find((node) => node.name === name);
  }

  /** Records the agent on which the endpoint is about to start, in the open metadata transaction if there is one. */
  recordPlacement(endpointId: string, node: ClusterNode): void {
    if (this.lastAgentOf(endpointId) === node) return;
    const row = { endpoint_id: endpointId, node_id: node.name };
    this.#options.metadata.run(
      db
        .insertInto('placements')
        .values(row)
        .onConflict((conflict) => conflict.column('endpoint_id').doUpdateSet(row)),
    );
  }

  /** The name of the agent on which the endpoint's last start failed, if the cause was on that host. */
  failedOn(endpointId: string): string | undefined {
    return this.#failedOn.get(endpointId);
  }

  givenTo(node: ClusterNode): readonly AssignedCompute[] {
    return this.givenByAgent().get(node) ?? [];
  }

  givenByAgent(): ReadonlyMap<ClusterNode, readonly AssignedCompute[]> {
    if (this.#givenByAgent !== undefined) return this.#givenByAgent;
    const given = new Map<ClusterNode, AssignedCompute[]>();
    const add = ({ node, projectId, tenantId, timelineId, spec }: Entry | Change, endpointId: string): void => {
      if (!given.has(node)) given.set(node, []);
      given.get(node)!.push({ endpointId, projectId, tenantId, timelineId, isHidden: spec?.hasNoClients === true });
    };
    this.#entries.forEach(add);
    this.#changes.forEach(add);
    return (this.#givenByAgent = given);
  }

  /** Maps each tenant to the agents that have one of its computes. The result is cached and must not be modified. */
  agentsByTenant(): Map<string, Set<ClusterNode>> {
    if (this.#agentsByTenant !== undefined) return this.#agentsByTenant;
    const agents = new Map<string, Set<ClusterNode>>();
    for (const { tenantId, node } of this.#all())
      agents.set(tenantId, (agents.get(tenantId) ?? new Set<ClusterNode>()).add(node));
    return (this.#agentsByTenant = agents);
  }

  /** Returns the latest known memory usage of an agent, or undefined if the agent is not up. */
  memoryOf(node: ClusterNode): HostMemory | undefined {
    const report = reportOf(node);
    if (report === undefined) return undefined;
    const changed = this.#lastChanges.get(node.session!);
    return changed !== undefined && changed.sequence >= report.sequence ? changed.memory : report.memory;
  }

  /** Returns the agents that are up and not evacuated. If there are none, waits up to `AGENT_WAIT_MS` for one. */
  async agents(): Promise<ClusterNode[]> {
    const { link } = this.#options;
    const up = (): ClusterNode[] => link.nodes('agent').filter(takesComputes);
    if (up().length === 0) await link.until(() => up().length > 0, AbortSignal.timeout(AGENT_WAIT_MS)).catch(() => {});
    if (up().length > 0) return up();
    throw noAgent();
  }

  sendAllowedExtensions(node: ClusterNode): Promise<void> {
    return sendAllowedExtensions(this.#options.metadata, node);
  }

  /** Starts a compute. `on` selects the agent, bypassing placement. */
  start(spec: ComputeSpec, on?: ClusterNode): Promise<StartedCompute> {
    return this.#locks.run(spec.endpointId, async () => {
      const known = this.running(spec.endpointId);
      if (known !== undefined) return known;
      // A replica needs that agent too, because it seals the WAL.
      const holder = spec.isPointInTime ? undefined : await this.holders.requiredAgentOf(spec.timelineId);
      const isExempt = holder !== undefined || spec.readOnly || this.pool !== undefined;
      const able = isExempt ? undefined : await this.upgrade.agentsFor(spec);
      if (on !== undefined && able?.includes(on) === false) throw onlyOn(able);
      await this.#enterSealer(spec);
      try {
        if (spec.readOnly && !spec.isPointInTime) await this.#prepareForReplica(spec.timelineId);
        const launch = (node: ClusterNode) => this.#launch(spec, node);
        const chosen = on ?? (spec.readOnly ? undefined : holder);
        if (chosen !== undefined || this.pool === undefined)
          return await launch(chosen ?? this.#place(spec, await this.#agentsFor(spec, able)));
        return await this.pool.place(spec, spec.readOnly && this.#primaryOf(spec.timelineId)?.node, launch);
      } catch (error) {
        this.#leaveSealer(spec);
        throw error;
      }
    });
  }

  /** For a shard's primary, returns the agents that run the primaries of the branch's other shards. */
  otherShardAgents({ readOnly, otherShardTimelineIds: timelineIds }: ComputeSpec): ClusterNode[] {
    if (readOnly || timelineIds === undefined) return [];
    return this.#all().flatMap((each) => (!each.readOnly && timelineIds.includes(each.timelineId) ? each.node : []));
  }

  suspend(endpointId: string): Promise<void> {
    return this.#locks.run(endpointId, () => this.#stop(endpointId, (host) => host.suspend(endpointId)));
  }

  /** Kills a compute. An unreachable agent kills it after reconnecting, and removes its files in a later cleanup. */
  kill(endpointId: string, forget: boolean, keepsUnlogged = false): Promise<void> {
    const { link, metadata, log } = this.#options;
    return this.#locks.run(endpointId, async () => {
      this.#failedOn.delete(endpointId);
      if (forget) metadata.run(db.deleteFrom('placements').where('endpoint_id', '=', endpointId));
      const owner = this.agentOf(endpointId);
      await this.#stop(endpointId, (host) => host.kill(endpointId, forget, keepsUnlogged));
      const isAsked = (node: ClusterNode): boolean =>
        node !== owner && node.state === 'up' && node.row.pod_uid === null;
      // Remove the endpoint's files from the other agents too. Pods are skipped, because their files are deleted with
      // the pod.
      const others = forget ? link.nodes('agent').filter(isAsked) : [];
      for (const node of others) {
        hostOf(node)
          .kill(endpointId, true)
          .catch((error: unknown) => log.warn({ endpointId, node: node.name, err: error }, 'could not remove a cache'));
      }
    });
  }

  /** Moves a compute to another agent. The compute must have no clients and write nothing, like one side of a diff. */
  move(endpointId: string, to: ClusterNode): Promise<void> {
    return this.#locks.run(endpointId, async () => {
      const entry = this.#entries.get(endpointId);
      if (entry === undefined) throw notRunning(endpointId);
      if (entry.node === to) return;
      if (entry.spec?.hasNoClients !== true) {
        throw new StrataError('conflict', `endpoint "${endpointId}" has clients, and cannot move to ${to.name}`);
      }
      // Omit the one-time setup steps, such as role changes, when restarting the compute on the new agent. Its first
      // start has run them, and they must not be repeated.
      const {
        catalog: _c,
        adoption: _a,
        disableSubscriptions: _d,
        ownSlots: _o,
        sequenceSteps: _s,
        ...spec
      } = entry.spec;
      this.#options.log.info({ endpointId, from: entry.node.name, to: to.name }, 'moving a compute');
      try {
        await this.#change(endpointId, entry, hostOf(entry.node).suspend(endpointId));
        if (this.#entries.get(endpointId) !== entry) throw notRunning(endpointId);
        await this.#launch(spec, to);
      } catch (error) {
        if (this.#entries.has(endpointId)) this.#exit(endpointId, `could not move the compute to ${to.name}`);
        throw error;
      }
    });
  }

  /**
   * Runs `call`, an operation that makes the agent stop the compute. Afterwards, records the compute as stopped, even
   * if `call` failed.
   */
  stopBy<Result>(endpointId: string, call: () => Promise<Result>): Promise<Result> {
    return this.#locks.run(endpointId, () =>
      call().finally(() => this.#stop(endpointId, (host) => host.suspend(endpointId))),
    );
  }

  /**
   * Like `LocalComputes.commitLsnOf`. Also returns undefined if the agent does not respond, because the safekeepers
   * know the commit LSN too.
   */
  async commitLsnOf(timelineId: string): Promise<Lsn | undefined> {
    const changes = [...this.#changes.values()].filter((each) => each.timelineId === timelineId && !each.readOnly);
    await Promise.allSettled(changes.map(({ done }) => done));
    const primary = this.#primaryOf(timelineId);
    return primary && computesOf(primary.node).commitLsnOf(timelineId).catch(unlessUnreachable);
  }

  async #launch(spec: ComputeSpec, node: ClusterNode): Promise<StartedCompute> {
    const { complete } = this.#options;
    const { endpointId } = spec;
    assert(node.row.pod_uid === null || node.row.project_id === spec.projectId, 'a pod serves only its own project');
    const holder = spec.readOnly ? undefined : this.holders.agentOf(spec.timelineId);
    if (holder !== undefined && holder !== node) throw onlyOn([holder]);
    this.recordPlacement(endpointId, node);
    const prepared = Promise.all([complete(spec, node), this.sendAllowedExtensions(node)]);
    const start = prepared.then(([completed]) => hostOf(node).start(completed));
    this.#failedOn.delete(endpointId);
    start.catch((error: unknown) => isHostFailure(error) && this.#failedOn.set(endpointId, node.name));
    return this.#change(endpointId, { ...spec, node, spec }, start, (started) => {
      if (node.state === 'down') throw new StrataError('unavailable', `${node.name} is down`);
      this.#entries.set(endpointId, { ...reportedCompute(spec, started), node, spec });
    });
  }

  async #stop(endpointId: string, stop: (host: ReturnType<typeof hostOf>) => Promise<Changed<void>>): Promise<void> {
    const entry = this.#entries.get(endpointId);
    if (entry === undefined) return;
    this.#entries.delete(endpointId);
    try {
      await this.#change(endpointId, entry, stop(hostOf(entry.node)));
    } catch (error) {
      // Ignore the error if the agent is down, because the control plane then no longer uses that agent's compute.
      if (entry.node.state === 'up') throw error;
    } finally {
      this.#leaveSealer(entry);
    }
  }

  #change<Result>(
    endpointId: string,
    compute: Omit<Change, 'done'>,
    call: Promise<Changed<Result>>,
    onDone?: (result: Result) => void,
  ): Promise<Result> {
    const done = call
      .then((changed) => {
        this.#noteChange(compute.node, changed);
        onDone?.(changed.result);
        return changed.result;
      })
      .finally(() => this.#changes.delete(endpointId));
    this.#changes.set(endpointId, { ...compute, done });
    return done;
  }

  /** Returns the agents that have the compute's build and extensions. `among` restricts them. */
  async #agentsFor(spec: ComputeSpec, among: readonly ClusterNode[] | undefined): Promise<readonly ClusterNode[]> {
    const up = (await this.agents()).filter((node) => among?.includes(node) ?? true);
    if (up.length === 0) throw onlyOn(among!);
    const able = agentsWithBuild(up, (node) => reportOf(node)?.builds, spec.pgVersion, spec.pgBuild);
    const absent = this.#options.link.nodes('agent').filter((node) => !up.includes(node));
    return this.#extensions.narrow(spec, able, absent);
  }

  #place(spec: ComputeSpec, agents: readonly ClusterNode[]): ClusterNode {
    const changes = [...this.#changes.values()];
    const candidates = agents.flatMap((node) => {
      const memory = this.memoryOf(node);
      if (memory === undefined) return [];
      const startCount = changes.filter((change) => change.node === node).length;
      const health = { isUnsound: isUnsound(node), hasLapsed: node.lapseCount > 0 };
      return { node, name: node.name, host: node.row.host, memory, startCount, ...health };
    });
    const chosen = chooseAgent(candidates, { ...this.#wishesOf(spec), failedOn: this.failedOn(spec.endpointId) });
    if (chosen === undefined) throw noAgent();
    return chosen.node;
  }

  #wishesOf(spec: ComputeSpec): PlacementWishes {
    const { endpointId, projectId, timelineId, readOnly, hasNoClients } = spec;
    if (readOnly) return { avoidedHost: this.#primaryOf(timelineId)?.node.row.host };
    const shardHosts = this.otherShardAgents(spec).map(({ row }) => row.host);
    if (!hasNoClients)
      return { preferred: (this.lastAgentOf(endpointId) ?? this.#parentsAgentOf(spec))?.name, shardHosts };
    // This compute has no clients, so it is being started for a diff or merge. All computes of a diff or merge must run
    // on one agent. To avoid moving them later, prefer an agent that already runs such a compute for the project, or
    // else one of the project's other primaries.
    const ofProject = this.#all().filter((each) => each.projectId === projectId && !each.readOnly);
    return { preferred: (ofProject.find((each) => each.spec?.hasNoClients) ?? ofProject[0])?.node.name };
  }

  /** Returns the agent that runs the primary of the branch's parent. A branch there can borrow the parent's pages. */
  #parentsAgentOf({ branchId }: ComputeSpec): ClusterNode | undefined {
    const { metadata } = this.#options;
    const parentId = metadata.byId('branches', branchId)?.parent_id;
    const parent = parentId ? metadata.byId('branches', parentId) : undefined;
    return parent && this.#primaryOf(parent.timeline_id)?.node;
  }

  async #prepareForReplica(timelineId: string): Promise<void> {
    const primary = this.#primaryOf(timelineId);
    if (primary !== undefined) await computesOf(primary.node).prepareForReplica(timelineId).catch(unlessUnreachable);
  }

  #readReport(node: ClusterNode, adopt: Adopter): void {
    const report = reportOf(node)!;
    // The agent may have missed a change. After a failure, its next report triggers a retry.
    if (report.computes.length > 0) this.sendAllowedExtensions(node).catch(() => {});
    this.#noteExtensions(report);
    if (report.sequence <= (this.#lastChanges.get(node.session!)?.sequence ?? 0)) return;
    const reported = new Map(report.computes.map((compute) => [compute.running.endpointId, compute]));
    for (const endpointId of this.endpointsOf(node)) {
      if (reported.has(endpointId) || this.#locks.isBusy(endpointId)) continue;
      this.#exit(endpointId, report.exits[endpointId] ?? `${node.name} no longer runs it`);
    }
    for (const [endpointId, compute] of reported) {
      if (this.agentOf(endpointId) === node || this.#locks.isBusy(endpointId)) continue;
      const isLatest = !this.#entries.has(endpointId) && this.lastAgentOf(endpointId) === node;
      if (isLatest && takesComputes(node) && adopt(endpointId, compute.timelineId))
        this.#adopt(endpointId, { ...compute, node });
      else this.#killStray(endpointId, node);
    }
  }

  #adopt(endpointId: string, entry: Entry): void {
    this.#entries.set(endpointId, entry);
    void this.#enterSealer(entry, true);
    this.#options.log.info({ endpointId, node: entry.node.name }, 'adopted a running compute');
  }

  /** Kills a compute that should not be running. If that fails, the agent's next report triggers a retry. */
  #killStray(endpointId: string, node: ClusterNode): void {
    const { log } = this.#options;
    log.warn({ endpointId, node: node.name }, 'stopping a compute that should no longer run');
    const kill = async (): Promise<void> => this.#noteChange(node, await hostOf(node).kill(endpointId, false));
    this.#locks
      .run(endpointId, () => (node.health.isEvacuated ? within(STRAY_WAIT_MS, kill()) : kill()))
      .catch((error: unknown) => log.warn({ endpointId, node: node.name, err: error }, 'could not stop a compute'));
  }

  #noteChange({ session }: ClusterNode, changed: Changed<unknown>): void {
    if (session !== undefined) this.#lastChanges.set(session, changed);
    this.#noteExtensions(changed);
  }

  #noteExtensions({ usedExtensions }: Pick<AgentReport, 'usedExtensions'>): void {
    try {
      if (this.pool === undefined) this.#extensions.record(usedExtensions);
    } catch (error) {
      this.#options.log.warn({ err: error }, 'could not record the extensions of a project');
    }
  }

  #exit(endpointId: string, reason: string): void {
    this.#leaveSealer(this.#entries.get(endpointId)!);
    this.#entries.delete(endpointId);
    for (const listener of this.#exitListeners) listener(endpointId, reason);
  }

  #forgetViews(): void {
    [this.#agentsByTenant, this.#givenByAgent] = [undefined, undefined];
  }

  #all(): (Entry | Change)[] {
    return [...this.#entries.values(), ...this.#changes.values()];
  }

  #primaryOf(timelineId: string): Entry | undefined {
    return [...this.#entries.values()].find((entry) => entry.timelineId === timelineId && !entry.readOnly);
  }

  async #enterSealer(compute: Omit<ReportedCompute, 'running'>, isRunning = false): Promise<void> {
    if (!compute.isPointInTime) await this.#options.sealer.enter(compute.timelineId, roleOf(compute), isRunning);
  }

  #leaveSealer(compute: Omit<ReportedCompute, 'running'>): void {
    if (!compute.isPointInTime) this.#options.sealer.leave(compute.timelineId, roleOf(compute));
  }
}

/** Returns the agent's latest report, or undefined if the agent is not up. */
export function reportOf(node: ClusterNode): AgentReport | undefined {
  return node.session?.heartbeat?.report as AgentReport | undefined;
}

export function takesComputes({ state, health }: ClusterNode): boolean {
  return state === 'up' && !health.isEvacuated;
}

/** Whether the agent's disk is full, or its probes have begun to fail. */
export function isUnsound(node: ClusterNode): boolean {
  return node.health.isDoubtful || reportOf(node)?.isDiskFull === true;
}

export function hostOf(node: ClusterNode) {
  return node.invocations.service<AgentService>('host');
}

export function computesOf(node: ClusterNode) {
  return node.invocations.service<LocalAgent['computes']>('computes');
}

export function notRunning(endpointId: string): StrataError {
  return new StrataError('unavailable', `endpoint "${endpointId}" is not running`);
}

/** A map that calls `onChange` on each `set` and `delete`. */
class WatchedMap<Value> extends Map<string, Value> {
  readonly #onChange: () => void;

  constructor(onChange: () => void) {
    super();
    this.#onChange = onChange;
  }

  override set(key: string, value: Value): this {
    this.#onChange();
    return super.set(key, value);
  }

  override delete(key: string): boolean {
    this.#onChange();
    return super.delete(key);
  }
}

/**
 * Returns whether a compute's start failed because of its host, so that another agent might succeed. A storage failure
 * does not count: it is then better to retry on the same agent, which has the endpoint's cache.
 */
function isHostFailure(error: unknown): boolean {
  const { code, message } = toStrataError(error);
  return code === 'internal' || /Postgres did not start|starting Postgres/.test(message);
}

function onlyOn(agents: readonly ClusterNode[]): StrataError {
  const names = agents.map(({ name }) => name).join(' or ');
  return new StrataError('unavailable', `only ${names} has the rows of this branch's unlogged tables: try again`);
}

function noAgent(): StrataError {
  return new StrataError('unavailable', 'no agent is up: "strata cluster status" lists the nodes');
}

function roleOf({ readOnly }: Pick<ReportedCompute, 'readOnly'>): ComputeRole {
  return readOnly ? 'replica' : 'primary';
}

function unlessUnreachable(error: unknown): undefined {
  if (!(error instanceof StrataError) || error.code !== 'unavailable') throw error;
}
