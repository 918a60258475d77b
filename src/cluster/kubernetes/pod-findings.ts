/** Pure functions that compute the `strata doctor` findings for a cluster's pods and volumes. */
import type { Finding } from '../../api/v2/monitoring.ts';
import { formatCount } from '../../base/format.ts';
import type { PoolStatus } from './compute-pods.ts';
import { type MemoryKill, RECENT_MS } from './memory-kills.ts';
import {
  componentOf,
  conditionOf,
  isClaimed,
  lacksPods,
  lastMemoryKillOf,
  type Pod,
  resourcesOf,
  unreadyStartOf,
  type Workload,
} from './objects.ts';
import type { PodListing } from './pod-monitor.ts';

export interface PodFacts {
  readonly namespace: string;
  readonly listing: PodListing | undefined;
  /** Error from the control plane's latest Kubernetes requests, if any. */
  readonly failure: string | undefined;
  readonly pool: PoolStatus;
  /** The names of the pods whose node is up or down. Other findings describe their problems. */
  readonly joinedPods: ReadonlySet<string>;
  readonly nowMs: number;
}

/** A pod is reported after being pending for this long. Scheduling and volume binding normally take less. */
const PENDING_MS = 10_000;
const CREATING_MS = 60_000;
const JOINING_MS = 60_000;

export function examinePods(facts: PodFacts): Finding[] {
  const { listing, failure } = facts;
  const effect = 'awake endpoints keep working, but control creates no spares and resizes no pods';
  return [
    ...(failure === undefined
      ? []
      : [finding('Kubernetes API', failure, `check the API server and the chart's Role; ${effect}`)]),
    ...examinePool(facts),
    ...(listing === undefined ? [] : examineWorkloads(listing)),
    ...[...(listing?.pods.values() ?? [])].flatMap(
      (pod) =>
        examineVolume(pod, facts) ??
        examineMemory(pod, facts) ??
        examinePod(pod, facts) ??
        examineJoin(pod, facts) ??
        [],
    ),
    ...facts.pool.memoryKills.map(describeKill),
    ...facts.pool.rejectedResizes.map(({ endpointId, pod, reason }) =>
      finding(
        `endpoint ${endpointId}`,
        `the resize of its pod ${pod} was rejected, so it keeps its previous size (${reason})`,
        'choose a smaller size, or make room on the node or in the quota',
      ),
    ),
  ];
}

function examinePool({ listing, pool, nowMs }: PodFacts): Finding[] {
  const { spareCount, waitingCount, lastRejectedAtMs = -Infinity } = pool;
  const refusal = listing?.spares && conditionOf(listing.spares, 'ReplicaFailure')?.message;
  const problems = [
    ...(listing?.spares?.spec.replicas === 0 ? ['the Deployment of the spares has no replicas'] : []),
    ...(refusal === undefined ? [] : [`Kubernetes creates no spare (${refusal})`]),
    ...(spareCount === 0 && waitingCount > 0
      ? [`${formatCount(waitingCount, 'wake is', 'wakes are')} waiting for a spare`]
      : []),
    ...(nowMs - lastRejectedAtMs < RECENT_MS
      ? [`a wake failed for lack of a spare at ${new Date(lastRejectedAtMs).toISOString()}`]
      : []),
  ];
  const next = 'add nodes or quota if pods are pending; otherwise raise compute.spares';
  return problems.length === 0 ? [] : [finding('compute pods', problems.join('; '), next)];
}

/** Reports the roles whose pods Kubernetes refuses to create, for example because of a quota or an admission policy. */
function examineWorkloads({ deployments, statefulSets, spares, failedCreations }: PodListing): Finding[] {
  const report = (workload: Workload, refusal: string | undefined): Finding[] => {
    if (refusal === undefined) return [];
    const { metadata, spec, status } = workload;
    const count = `${metadata.name} has ${status.replicas ?? 0} of ${spec.replicas} pods`;
    const role = componentOf(workload);
    const next = `change the quota or policy that rejects it, or the chart's values, such as ${role}.resources`;
    return [finding(`${role} pods`, `${count}, and Kubernetes creates no other (${refusal})`, next)];
  };
  // Take the reason from the latest event for a StatefulSet. Unlike a Deployment, it has no status condition for a
  // failure to create a pod.
  const events = failedCreations.toSorted((a, b) => Date.parse(b.lastTimestamp) - Date.parse(a.lastTimestamp));
  const eventOf = ({ metadata }: Workload) => events.find(({ involvedObject }) => involvedObject.uid === metadata.uid);
  return [
    ...deployments.flatMap((each) =>
      each === spares ? [] : report(each, conditionOf(each, 'ReplicaFailure')?.message),
    ),
    ...statefulSets.filter(lacksPods).flatMap((each) => report(each, eventOf(each)?.message)),
  ];
}

function describeKill({ endpointId, limit, atMs }: MemoryKill): Finding {
  return finding(
    `endpoint ${endpointId}`,
    `the kernel killed its compute ${outOfMemory(atMs, limit)}`,
    `lower work_mem, process less data at once, or raise the size ` +
      `with "strata endpoints update ${endpointId} --cu SIZE"`,
  );
}

/**
 * Reports a pod that the kernel recently killed for lack of memory. Skips compute pods that a project has claimed,
 * because their kills are reported under the endpoint.
 */
function examineMemory(pod: Pod, { nowMs }: PodFacts): Finding | undefined {
  const [atMs, role] = [lastMemoryKillOf(pod), componentOf(pod)];
  if (atMs === undefined || nowMs - atMs > RECENT_MS || (role === 'compute' && isClaimed(pod))) return undefined;
  const problem = `the kernel killed it ${outOfMemory(atMs, resourcesOf(pod).limits?.memory)}`;
  return finding(`pod ${pod.metadata.name}`, problem, `raise the memory in ${role}.resources`);
}

function outOfMemory(atMs: number, limit: string | undefined): string {
  const cause = limit === undefined ? 'on its node' : `with a memory limit of ${limit}`;
  return `at ${new Date(atMs).toISOString()}, because it ran out of memory ${cause}`;
}

function examineVolume(pod: Pod, { namespace, listing, nowMs }: PodFacts): Finding | undefined {
  const { name, deletionTimestamp } = pod.metadata;
  const claim = pod.spec.volumes?.find((volume) => volume.persistentVolumeClaim)?.persistentVolumeClaim?.claimName;
  if (componentOf(pod) !== 'safekeeper' || claim === undefined) return undefined;
  const phase = listing?.claims.find(({ metadata }) => metadata.name === claim)?.status.phase;
  const unscheduled = whyUnscheduled(pod, nowMs);
  let problem: string;
  if (phase === 'Lost') problem = `it has lost its persistent volume, so ${name} has no disk`;
  else if (phase === 'Bound' && unscheduled !== undefined)
    problem = `no node that has this volume can run ${name} (${unscheduled})`;
  // `deletionTimestamp` is the end of the pod's termination grace period, so a pod that still exists after it is stuck.
  else if (deletionTimestamp !== undefined && nowMs > Date.parse(deletionTimestamp))
    problem = `${name} does not stop, because the node ${pod.spec.nodeName} does not respond`;
  else return undefined;
  const replace =
    `kubectl -n ${namespace} delete --wait=false pvc/${claim} && ` +
    `kubectl -n ${namespace} delete --force pod/${name}`;
  const next =
    'bring the volume back, or, if the other two safekeepers of its group are up, ' +
    `replace it with an empty one: ${replace}`;
  return finding(`volume ${claim}`, problem, next);
}

function examinePod(pod: Pod, { namespace, nowMs }: PodFacts): Finding | undefined {
  const { name, creationTimestamp, deletionTimestamp } = pod.metadata;
  if (deletionTimestamp !== undefined) return undefined;
  const unscheduled = whyUnscheduled(pod, nowMs);
  if (unscheduled !== undefined) {
    return finding(
      `pod ${name}`,
      `it is pending: ${unscheduled}`,
      'add a node or a volume that fits it, or lower its requests',
    );
  }
  const waiting = pod.status.containerStatuses?.find(({ state }) => state?.waiting)?.state?.waiting;
  if (waiting === undefined) return undefined;
  if (waiting.reason === 'ContainerCreating' && nowMs - Date.parse(creationTimestamp) < CREATING_MS) return undefined;
  const command = waiting.reason === 'CrashLoopBackOff' ? 'logs --previous' : 'describe pod';
  const reason = [waiting.reason, waiting.message].filter(Boolean).join(': ');
  return finding(
    `pod ${name}`,
    `it does not start (${reason})`,
    `"kubectl -n ${namespace} ${command} ${name}" shows why`,
  );
}

function examineJoin(pod: Pod, { namespace, joinedPods, nowMs }: PodFacts): Finding | undefined {
  const { name, deletionTimestamp } = pod.metadata;
  const runningMs = nowMs - (unreadyStartOf(pod) ?? nowMs);
  if (runningMs < JOINING_MS || joinedPods.has(name) || deletionTimestamp !== undefined) return undefined;
  const dns = componentOf(pod) === 'compute' ? '; if it cannot resolve names, set networkPolicy.dns' : '';
  const next = `"kubectl -n ${namespace} logs ${name}" shows why${dns}`;
  return finding(`pod ${name}`, 'it is running, but has not joined the cluster', next);
}

function whyUnscheduled(pod: Pod, nowMs: number): string | undefined {
  const scheduled = conditionOf(pod, 'PodScheduled');
  if (scheduled?.status !== 'False' || nowMs - Date.parse(pod.metadata.creationTimestamp) < PENDING_MS)
    return undefined;
  return (scheduled.message ?? scheduled.reason ?? 'no node fits').replace(
    /\.? (no new claims to deallocate, )?preemption: .*/s,
    '',
  );
}

function finding(about: string, problem: string, next: string): Finding {
  return { about, problem, next_step: next, is_mended: false };
}
