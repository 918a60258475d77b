/**
 * The pool of compute pods. A Deployment maintains spares, which have joined the cluster and have no project.
 *
 * A wake claims a spare by writing its project into the table `nodes`, without any request to Kubernetes. Afterwards,
 * the reconciler takes the pod out of the Deployment, which creates another spare. The reconciler also resizes claimed
 * pods, and deletes them when they are no longer used.
 */
import type { ComputeSpec } from '../../api/control.ts';
import type { SizeInForce } from '../../api/settings/compute-sizes.ts';
import { toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { gauge, type Metric } from '../../base/metrics.ts';
import { db } from '../../control/metadata/query.ts';
import type { Metadata } from '../../control/metadata/metadata.ts';
import type { LocalComputeSizes } from '../../agent/compute-sizes.ts';
import { type AgentPool, type ComputeTable, isUnsound } from '../agents/compute-table.ts';
import { freeBytes } from '../agents/placement.ts';
import type { ClusterNode } from '../link/cluster-node.ts';
import type { LinkServer } from '../link/link-server.ts';
import type { KubernetesApi } from './kubernetes-api.ts';
import { type MemoryKill, MemoryKills } from './memory-kills.ts';
import {
  conditionOf,
  CONTAINER,
  type DataObject,
  isClaimed,
  LABELS,
  type Pod,
  type Resources,
  resourcesInForce,
  resourcesOf,
  REVISION,
} from './objects.ts';
import {
  choosePod,
  type ComputePod,
  cpusOf,
  describeResources,
  isInUse,
  isSpare,
  podsToDelete,
  resourcesFor,
} from './pod-decisions.ts';
import type { PodListing, PodMonitor } from './pod-monitor.ts';
import { SPARE_WAIT_MS, SpareQueue } from './spare-queue.ts';

export interface ComputePodsOptions {
  readonly api: KubernetesApi;
  readonly monitor: PodMonitor;
  /** Name prefix of the Helm chart's objects. */
  readonly name: string;
  readonly lingerSeconds: number;
  readonly link: LinkServer;
  readonly metadata: Metadata;
  readonly table: ComputeTable;
  readonly log: Logger;
}

export interface PoolStatus {
  readonly spareCount: number;
  readonly waitingCount: number;
  readonly lastRejectedAtMs: number | undefined;
  readonly rejectedResizes: readonly { readonly endpointId: string; readonly pod: string; readonly reason: string }[];
  readonly memoryKills: readonly MemoryKill[];
}

interface Memo {
  usedAtMs: number;
  isRetired?: boolean;
  /** The endpoint that the pod runs, or last ran. */
  endpointId?: string;
  /** The time of the last out-of-memory kill that the pod's status has shown. */
  killedAtMs?: number | undefined;
  /**
   * The reconciler delays its changes to the pod until this time, so that they do not slow down the connection of the
   * client that caused the wake. Infinity while the compute is starting.
   */
  busyUntilMs?: number;
  /** The API server's rejection of the last resize, for example because of a quota. */
  refusal?: { readonly of: string; readonly reason: string; readonly atMs: number } | undefined;
}

interface KnownPod extends ComputePod {
  readonly node: ClusterNode;
  readonly pod: Pod | undefined;
  readonly endpointId: string | undefined;
}

const FIRST_CLIENT_MS = 1_000;
const RESIZE_RETRY_MS = 30_000;

export class ComputePods implements AgentPool {
  readonly #options: ComputePodsOptions;
  readonly #memos = new WeakMap<ClusterNode, Memo>();
  readonly #queue = new SpareQueue();
  readonly #kills: MemoryKills;
  #restartedAtMs = -Infinity;

  constructor(options: ComputePodsOptions) {
    this.#options = options;
    this.#kills = new MemoryKills(options.log);
    // Ignore a failure. The agent may be down, or run a release that cannot answer.
    options.table.onExit((endpointId) => void this.#examineExit(endpointId).catch(() => {}));
  }

  /**
   * Starts reconciling pods. Call it only after every agent has reported its computes. Otherwise, a pod whose compute
   * is not yet known would be deleted as unused.
   */
  manage(): void {
    this.#options.monitor.add((listing) => this.#reconcile(listing));
  }

  get status(): PoolStatus {
    const pods = this.#pods();
    const rejectedResizes = pods.flatMap(({ node, name, pod, endpointId }) => {
      const reason = this.#whyNotResized(node, pod);
      return endpointId === undefined || reason === undefined ? [] : { endpointId, pod: name, reason };
    });
    const { waitingCount, lastRejectedAtMs } = this.#queue;
    const memoryKills = this.#kills.recent();
    return { spareCount: pods.filter(isSpare).length, waitingCount, lastRejectedAtMs, rejectedResizes, memoryKills };
  }

  sizeInForce(node: ClusterNode): SizeInForce | undefined {
    const pod = this.#options.monitor.listing?.pods.get(node.name);
    const { cpu, memory } = (pod && resourcesInForce(pod)?.limits) ?? {};
    if (cpu === undefined) return undefined;
    const reason = this.#whyNotResized(node, pod);
    return { sizeCu: cpusOf(cpu), refusal: reason && `its pod keeps the limits ${cpu} CPU and ${memory} (${reason})` };
  }

  metrics(): Metric[] {
    const { spareCount, waitingCount } = this.status;
    return [
      gauge('strata_spare_pods', 'Compute pods that a wake can claim', spareCount),
      gauge('strata_pod_wakes_waiting', 'Wakes that are waiting for a spare pod', waitingCount),
    ];
  }

  async place<T>(
    spec: ComputeSpec,
    primary: ClusterNode | undefined,
    start: (node: ClusterNode) => Promise<T>,
  ): Promise<T> {
    const { table, monitor } = this.#options;
    const { endpointId, projectId, hasNoClients = false } = spec;
    const hostOf = ({ name }: ClusterNode) => monitor.listing?.pods.get(name)?.spec.nodeName;
    const avoidedHost = primary && hostOf(primary);
    const wishes = { projectId, isHidden: hasNoClients, preferred: table.lastAgentOf(endpointId)?.name, avoidedHost };
    const choose = (): KnownPod | undefined => {
      const shardHosts = table.otherShardAgents(spec).flatMap((node) => hostOf(node) ?? []);
      const chosen = choosePod(this.#pods(), { ...wishes, shardHosts, failedOn: table.failedOn(endpointId) });
      return chosen?.projectId === null && !this.#queue.mayClaim(projectId) ? undefined : chosen;
    };
    const deadlineMs = performance.now() + SPARE_WAIT_MS;
    for (;;) {
      // There must be no `await` between choosing the pod and starting the compute, which marks the pod as used.
      const node = choose()?.node;
      if (node === undefined) {
        await this.#wait(projectId, `wake endpoint ${endpointId}`, () => choose() !== undefined, deadlineMs);
        continue;
      }
      const { session } = node;
      const memo = this.#memoOf(node);
      this.#claim(node, spec);
      if (this.#isLow(this.#pods())) monitor.refresh();
      memo.busyUntilMs = Infinity;
      if (!hasNoClients) memo.endpointId = endpointId;
      try {
        return await start(node);
      } catch (error) {
        const isPodLost = node.state !== 'up' || node.session !== session;
        if (!isPodLost || performance.now() > deadlineMs) throw error;
      } finally {
        memo.usedAtMs = performance.now();
        memo.busyUntilMs = memo.usedAtMs + FIRST_CLIENT_MS;
      }
    }
  }

  async spare(): Promise<ClusterNode> {
    const find = (): KnownPod | undefined => this.#pods().find(isSpare);
    const deadlineMs = performance.now() + SPARE_WAIT_MS;
    for (;;) {
      const node = find()?.node;
      if (node !== undefined) return node;
      await this.#wait(undefined, 'ask Postgres', () => find() !== undefined, deadlineMs);
    }
  }

  #wait(projectId: string | undefined, purpose: string, isOver: () => boolean, deadlineMs: number): Promise<void> {
    const { link, monitor, log } = this.#options;
    log.info({ purpose }, 'waiting for a spare compute pod');
    monitor.refresh();
    const timeout = AbortSignal.timeout(Math.max(0, Math.ceil(deadlineMs - performance.now())));
    return this.#queue.wait(projectId, purpose, () => link.until(isOver, timeout));
  }

  /** Returns true if fewer than half of the configured spare compute pods are left. */
  #isLow(pods: readonly ComputePod[]): boolean {
    return pods.filter(isSpare).length < (this.#options.monitor.listing?.spares?.spec.replicas ?? 0) / 2;
  }

  /**
   * Assigns a spare compute pod to a project. The assignment is durable before the pod receives any of the project's
   * data. The endpoint's placement is in the same transaction, which saves the wake a round trip.
   */
  #claim(node: ClusterNode, { projectId, endpointId }: ComputeSpec): void {
    if (node.row.project_id !== null) return;
    const { metadata, table, log } = this.#options;
    this.#queue.noteClaim(projectId);
    // Mark the pod as claimed in memory first. The database update may commit even if it reports an error, so the pod
    // must never be offered to another project.
    node.row = { ...node.row, project_id: projectId };
    try {
      metadata.transaction(() => {
        metadata.run(db.updateTable('nodes').set({ project_id: projectId }).where('id', '=', node.name));
        table.recordPlacement(endpointId, node);
      });
    } catch (error) {
      this.#memoOf(node).isRetired = true;
      throw error;
    }
    log.info({ node: node.name, projectId }, 'claimed a spare compute pod');
  }

  #pods(): KnownPod[] {
    const { link, table, monitor } = this.#options;
    const { listing } = monitor;
    const revision = listing?.spares?.spec.template.metadata.annotations?.[REVISION];
    const given = table.givenByAgent();
    const held = table.holders.branchesByAgent();
    const nowMs = performance.now();
    return link.nodes('agent').flatMap((node) => {
      const { name, row, state } = node;
      if (row.pod_uid === null) return [];
      const pod = listing?.pods.get(name);
      const computes = given.get(node) ?? [];
      const memo = this.#memoOf(node);
      const { isEvacuated } = node.health;
      if (row.project_id === null ? state !== 'down' && !isEvacuated : computes.length > 0) memo.usedAtMs = nowMs;
      // Retire the pod if its project label disagrees with its row in the metadata table `nodes`. That happens when the
      // metadata database is restored to a time before the pod was assigned to a project.
      if (pod && isClaimed(pod) && pod.metadata.labels![LABELS.project] !== row.project_id) memo.isRetired = true;
      const endpoints = computes.filter(({ isHidden }) => !isHidden);
      if (endpoints[0] !== undefined) memo.endpointId = endpoints[0].endpointId;
      const memory = table.memoryOf(node);
      return {
        ...{ node, pod, name, state, host: pod?.spec.nodeName, projectId: row.project_id },
        isUnsound: (node.silentTicks > 1 && !node.wasHeard) || node.lapseCount > 0 || isUnsound(node),
        isEvacuated,
        isRetired: memo.isRetired === true || pod?.metadata.deletionTimestamp !== undefined,
        isOutdated: pod !== undefined && revision !== undefined && pod.metadata.annotations?.[REVISION] !== revision,
        endpointId: endpoints[0]?.endpointId,
        endpointCount: endpoints.length,
        hiddenCount: computes.length - endpoints.length,
        holdsUnlogged: held.has(name),
        hasRoom: memory !== undefined && freeBytes(memory) >= memory.wakeBytes,
        unusedMs: nowMs - memo.usedAtMs,
      };
    });
  }

  #reconcile({ spares }: PodListing): Promise<unknown>[] {
    if (spares === undefined) return [];
    const { api, lingerSeconds, name, log } = this.#options;
    const pods = this.#pods();
    const nowMs = performance.now();
    const isStarved = this.#queue.waitingCount > 0 && !pods.some(isSpare);
    const facts = { lingerMs: lingerSeconds * 1000, isStarved, sinceRestartMs: nowMs - this.#restartedAtMs };
    for (const each of podsToDelete(pods, facts)) {
      log.info({ node: each.name, isInUse: isInUse(each), isOutdated: each.isOutdated }, 'deleting a compute pod');
      this.#memoOf(each.node).isRetired = true;
      if (isInUse(each)) this.#restartedAtMs = nowMs;
    }
    const isLow = this.#isLow(pods);
    let owner: Promise<DataObject> | undefined;
    return pods.flatMap(({ node, pod, projectId, endpointId, isOutdated }) => {
      const memo = this.#memoOf(node);
      if (pod !== undefined) memo.killedAtMs = this.#kills.noteStatus(pod, memo.endpointId, memo.killedAtMs);
      if (pod === undefined || pod.metadata.deletionTimestamp !== undefined) return [];
      if (memo.isRetired === true) return api.delete(`pods/${pod.metadata.name}`, pod.metadata.uid);
      if (projectId === null) return [];
      // While the pod is serving a wake, leave it in the Deployment of spare pods. Removing it would start a
      // replacement pod, which would compete with the wake for CPU. Remove it at once, however, if few spares are left.
      // Also remove an outdated pod at once, because a rollout deletes the outdated pods that the Deployment still
      // owns.
      if (nowMs < (memo.busyUntilMs ?? 0) && !isLow && !isOutdated) return [];
      const wanted = this.#resourcesOf(node, endpointId) ?? resourcesOf(spares.spec.template);
      if (isClaimed(pod)) return this.#resize(memo, pod, wanted);
      owner ??= api.get(`configmaps/${name}-computes`);
      return owner.then((found) => this.#takeOver(pod, projectId, found)).then(() => this.#resize(memo, pod, wanted));
    });
  }

  /**
   * Takes a pod out of the Deployment. The pod gets a new controlling owner, so that `kubectl drain` evicts it and
   * `helm uninstall` deletes it.
   */
  #takeOver(pod: Pod, projectId: string, { metadata: { name, uid } }: DataObject): Promise<unknown> {
    const labels = { [LABELS.state]: 'claimed', [LABELS.project]: projectId };
    const ownerReferences = [{ apiVersion: 'v1', kind: 'ConfigMap', name, uid, controller: true }];
    return this.#options.api.patch(`pods/${pod.metadata.name}`, { metadata: { labels, ownerReferences } });
  }

  #resourcesOf(node: ClusterNode, endpointId: string | undefined): Resources | undefined {
    const row = endpointId === undefined ? undefined : this.#options.metadata.byId('endpoints', endpointId);
    if (!row?.size_cu) return undefined;
    const compute = this.#options.table.memoryOf(node)?.computes.find((each) => each.endpointId === endpointId);
    return resourcesFor(row.size_cu, row.autoscaling_limit_max_cu, compute?.buffersBytes);
  }

  async #resize(memo: Memo, pod: Pod, { requests, limits }: Resources): Promise<void> {
    const { api, log } = this.#options;
    const resources = {
      requests: { cpu: requests?.cpu, memory: requests?.memory },
      limits: { cpu: limits?.cpu, memory: limits?.memory },
    };
    const wanted = describeResources({ ...(requests && { requests }), ...(limits && { limits }) });
    if (memo.refusal?.of === wanted && performance.now() - memo.refusal.atMs < RESIZE_RETRY_MS) return;
    try {
      const change = { spec: { containers: [{ name: CONTAINER, resources }] } };
      if (describeResources(resourcesOf(pod)) !== wanted)
        await api.patch(`pods/${pod.metadata.name}/resize`, change, 'strategic-merge');
      memo.refusal = undefined;
    } catch (error) {
      const { code, message } = toStrataError(error);
      if (code !== 'forbidden' && code !== 'bad-request') throw error;
      log.warn({ node: pod.metadata.name, reason: message }, 'could not resize a compute pod');
      memo.refusal = { of: wanted, reason: message, atMs: performance.now() };
    }
  }

  #whyNotResized(node: ClusterNode, pod: Pod | undefined): string | undefined {
    const pending = pod && conditionOf(pod, 'PodResizePending');
    return this.#memoOf(node).refusal?.reason ?? (pending && `${pending.reason}: ${pending.message}`);
  }

  async #examineExit(endpointId: string): Promise<void> {
    const { link, monitor } = this.#options;
    const nodes = link.nodes('agent').filter((node) => this.#memos.get(node)?.endpointId === endpointId);
    for (const node of nodes.filter(({ state }) => state === 'up')) {
      if (await node.invocations.service<LocalComputeSizes>('sizes').wasKilledForMemory(endpointId)) {
        this.#kills.note(endpointId, monitor.listing?.pods.get(node.name), Date.now());
      }
    }
  }

  #memoOf(node: ClusterNode): Memo {
    let memo = this.#memos.get(node);
    if (memo === undefined) this.#memos.set(node, (memo = { usedAtMs: performance.now() }));
    return memo;
  }
}
