/** Pure functions that decide which pod runs a compute, which pods are deleted, and how large a pod is. */
import { BYTES_PER_CU } from '../../api/settings/compute-sizes.ts';
import { memoryBytesOf } from '../../api/settings/shared-buffers.ts';
import { narrow, withFewestShards } from '../agents/placement.ts';
import type { Resources } from './objects.ts';

/** A Kubernetes pod that runs a compute agent, as the placement decisions see it. */
export interface ComputePod {
  readonly name: string;
  /** The Kubernetes node, or undefined if the control plane has not listed the pod yet. */
  readonly host: string | undefined;
  /** The project that claimed the pod, or null for a spare. */
  readonly projectId: string | null;
  readonly state: 'up' | 'starting' | 'unreachable' | 'down';
  /** True if the pod's disk is full, its probes have begun to fail, or it has recently missed heartbeats. */
  readonly isUnsound: boolean;
  readonly isEvacuated?: boolean;
  /** True if the pod is being deleted. */
  readonly isRetired: boolean;
  /** True if an upgrade has changed the pod template since the pod was created. */
  readonly isOutdated: boolean;
  /**
   * Counts of the pod's computes that are starting, running or stopping. `endpointCount` counts those that serve
   * clients, and `hiddenCount` the internal ones for diffs and merges.
   */
  readonly endpointCount: number;
  readonly hiddenCount: number;
  /** True if the pod has the only copy of a branch's unlogged rows. It is then reserved for that branch. */
  readonly holdsUnlogged?: boolean;
  /** True if the pod has enough memory for one more compute. */
  readonly hasRoom: boolean;
  /** Time since the pod last had a compute or, for a spare, since it was last up and not evacuated. */
  readonly unusedMs: number;
}

export interface PodPreferences {
  readonly projectId: string;
  readonly isHidden: boolean;
  /** The pod that last ran the endpoint's compute. */
  readonly preferred?: string | undefined;
  /** The pod in which the endpoint's last start failed. */
  readonly failedOn?: string | undefined;
  /** For a read replica, the host that runs its primary. */
  readonly avoidedHost?: string | undefined;
  /** For a shard's compute, the hosts that run the branch's other shards. */
  readonly shardHosts?: readonly string[];
}

export interface DeletionFacts {
  readonly lingerMs: number;
  /** True if wakes are waiting for a spare pod, which may need the resources that unused pods hold. */
  readonly isStarved: boolean;
  /**
   * Time since the control plane last deleted a compute pod that was still in use. It is used to space out such
   * deletions during an upgrade.
   */
  readonly sinceRestartMs: number;
}

/** During an upgrade, the pause between stopping two outdated pods, which lets the first pod's endpoint wake again. */
const RESTART_PAUSE_MS = 10_000;
/**
 * A spare compute pod is deleted after being down or evacuated for this long. Its Deployment would wait minutes before
 * replacing a pod on a lost host, and would never replace a sick one.
 */
const SPARE_DOWN_TIMEOUT_MS = 10_000;

/**
 * Memory added to a pod's limit for the agent process. It also keeps the limit above the request at every size. Equal
 * values would change the pod's QoS class, and Kubernetes rejects a resize that does that.
 */
const AGENT_MEMORY_MB = 128;

/**
 * Chooses the pod for a compute, never one of another project. Returns undefined if the compute must wait for a spare.
 */
export function choosePod<T extends ComputePod>(pods: readonly T[], wishes: PodPreferences): T | undefined {
  const { projectId, isHidden, preferred, failedOn, avoidedHost, shardHosts = [] } = wishes;
  const isFree = (pod: T): boolean => pod.endpointCount === 0 && (pod.hiddenCount === 0 || (isHidden && pod.hasRoom));
  let chosen: readonly T[] = pods.filter(
    (pod) => pod.state === 'up' && !pod.isRetired && isFree(pod) && (pod.projectId ?? projectId) === projectId,
  );
  chosen = chosen.filter((pod) => pod.isEvacuated !== true && pod.holdsUnlogged !== true);
  chosen = narrow(chosen, (pod) => !pod.isUnsound);
  // Avoid the pod of a failed start, and its node. The pod is not deleted, because the cause may be the endpoint's own
  // settings, and each retry would then use up a spare.
  const failedHost = pods.find(({ name }) => name === failedOn)?.host;
  chosen = narrow(chosen, (pod) => pod.name !== failedOn);
  chosen = narrow(chosen, (pod) => failedHost === undefined || pod.host !== failedHost);
  chosen = narrow(chosen, (pod) => !pod.isOutdated);
  chosen = narrow(chosen, (pod) => avoidedHost === undefined || pod.host !== avoidedHost);
  // Prefer a pod that already has internal computes, because a diff needs all its computes in one pod.
  chosen = narrow(chosen, (pod) => pod.hiddenCount > 0);
  chosen = withFewestShards(chosen, shardHosts);
  chosen = narrow(chosen, (pod) => pod.name === preferred);
  // Prefer a pod that the project has already claimed over a spare, because it has the project's pages cached.
  chosen = narrow(chosen, (pod) => pod.projectId !== null);
  const busy = Map.groupBy(pods.filter(isInUse), ({ host }) => host);
  const loadOf = ({ host }: T): number => busy.get(host)?.length ?? 0;
  return chosen.toSorted((a, b) => loadOf(a) - loadOf(b) || b.unusedMs - a.unusedMs)[0];
}

/**
 * Returns the compute pods to delete now: those that are no longer needed, and at most one outdated pod that still runs
 * a compute.
 */
export function podsToDelete<T extends ComputePod>(pods: readonly T[], facts: DeletionFacts): T[] {
  const live = pods.filter(({ isRetired }) => !isRetired);
  const unused = live.filter((pod) => {
    if (pod.projectId === null)
      return (pod.state === 'down' || pod.isEvacuated === true) && pod.unusedMs >= SPARE_DOWN_TIMEOUT_MS;
    if (pod.holdsUnlogged === true) return false;
    return !isInUse(pod) && (pod.isOutdated || facts.isStarved || pod.unusedMs >= facts.lingerMs);
  });
  const hasNewSpare = live.some((pod) => isSpare(pod) && !pod.isOutdated);
  if (!hasNewSpare || facts.sinceRestartMs < RESTART_PAUSE_MS) return unused;
  // Do not stop a pod that has internal computes, because it is in the middle of a diff or merge.
  const outdated = live.find((pod) => pod.isOutdated && pod.endpointCount > 0 && pod.hiddenCount === 0);
  return outdated === undefined ? unused : [...unused, outdated];
}

export function isSpare({ projectId, state, isRetired, isEvacuated }: ComputePod): boolean {
  return projectId === null && state === 'up' && !isRetired && isEvacuated !== true;
}

export function isInUse({ endpointCount, hiddenCount }: ComputePod): boolean {
  return endpointCount + hiddenCount > 0;
}

/**
 * Returns a pod's resources in Kubernetes' canonical form. The memory limit fits the compute's maximum size, because
 * exceeding the limit kills the container.
 */
export function resourcesFor(sizeCu: number, greatestCu: number, buffersBytes = 0): Resources {
  const cpu = Number.isInteger(sizeCu) ? String(sizeCu) : `${sizeCu * 1000}m`;
  const limitMb = memoryBytesOf(Math.max(sizeCu, greatestCu), buffersBytes) / 2 ** 20 + AGENT_MEMORY_MB;
  return {
    requests: { cpu, memory: `${(sizeCu * BYTES_PER_CU) / 2 ** 30}Gi` },
    limits: { cpu, memory: `${limitMb}Mi` },
  };
}

/** Converts a CPU quantity in Kubernetes' canonical form. */
export function cpusOf(quantity: string): number {
  return parseFloat(quantity) / (quantity.endsWith('m') ? 1000 : 1);
}

/** Describes the fields of a pod's resources that an in-place resize can change. */
export function describeResources({ requests, limits }: Resources): string {
  return `requests ${requests?.cpu} CPU and ${requests?.memory}, limits ${limits?.cpu} CPU and ${limits?.memory}`;
}
