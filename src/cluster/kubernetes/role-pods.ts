/**
 * Reconcilers (pod-monitor.ts) that point the Kubernetes Services at working pods, and remove a Strata node from the
 * cluster when its pod is gone.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { KubernetesOptions } from '../../api/cluster-options.ts';
import type { ClusterNode } from '../link/cluster-node.ts';
import type { LinkServer } from '../link/link-server.ts';
import type { KubernetesApi } from './kubernetes-api.ts';
import { componentOf, conditionOf, isClaimed, LABELS, type Pod } from './objects.ts';
import type { Reconciler } from './pod-monitor.ts';

const REPLACEMENT_MS = 30_000;
const REPLACEMENT_POLL_MS = 500;

/** Labels this pod before it removes the label of the previous leader, because an empty Service refuses connections. */
export function labelLeader(api: KubernetesApi, podName: string): Reconciler {
  return ({ pods }) => {
    const own = pods.get(podName);
    if (own === undefined) return [];
    if (own.metadata.labels?.[LABELS.leader] !== 'true') return setLabel(api, own, LABELS.leader, 'true');
    const others = [...pods.values()].filter((pod) => componentOf(pod) === 'control' && pod !== own);
    return others.flatMap((pod) => setLabel(api, pod, LABELS.leader, undefined));
  };
}

/** Waits, for a limited time, until the next leader has removed this pod's label, or none is left to do so. */
export async function untilReplaced(
  api: KubernetesApi,
  { name, podName }: Pick<KubernetesOptions, 'name' | 'podName'>,
): Promise<void> {
  const selector = encodeURIComponent(`${LABELS.cluster}=${name},${LABELS.component}=control`);
  const deadlineMs = performance.now() + REPLACEMENT_MS;
  for (; performance.now() < deadlineMs; await sleep(REPLACEMENT_POLL_MS)) {
    const listed = await api.get<{ items: Pod[] }>(`pods?labelSelector=${selector}`).catch(() => undefined);
    const pods = listed?.items.map(({ metadata }) => metadata) ?? [];
    if (!pods.some((pod) => pod.name === podName && pod.labels?.[LABELS.leader] === 'true')) return;
    if (!pods.some((pod) => pod.name !== podName && pod.deletionTimestamp === undefined)) return;
  }
}

/**
 * Removes unresponsive proxies from their Kubernetes Service, which would otherwise keep sending clients to a lost host
 * for about a minute. They stay unless the Service has another working proxy: one that is only slow to find a new
 * leader still serves clients.
 */
export function labelProxies(api: KubernetesApi, link: LinkServer): Reconciler {
  const isInService = (pod: Pod | undefined): boolean =>
    pod?.metadata.labels?.[LABELS.serving] === 'true' &&
    pod.metadata.deletionTimestamp === undefined &&
    conditionOf(pod, 'Ready')?.status === 'True';
  return ({ pods }) => {
    const proxies = link.nodes('proxy');
    const hasSubstitute = proxies.some(({ name, state }) => state === 'up' && isInService(pods.get(name)));
    return proxies.flatMap(({ name, state }) => {
      const pod = pods.get(name);
      if (pod === undefined || state === 'unreachable') return [];
      return setLabel(api, pod, LABELS.serving, String(state !== 'down' || !hasSubstitute));
    });
  };
}

/**
 * Returns a reconciler that removes a Strata node from the cluster once its pod has been deleted. `isNeeded` returns
 * true for a node that must stay, because no other node has taken over its work yet.
 */
export function forgetDeletedPods(
  api: KubernetesApi,
  link: LinkServer,
  isNeeded: (node: ClusterNode) => boolean,
): Reconciler {
  const mayForget = (node: ClusterNode): boolean =>
    node.row.pod_uid !== null && node.state === 'down' && !isNeeded(node);
  // A pod that is being deleted counts as gone, because it cannot enroll again. Kubernetes keeps listing such a pod if
  // its host is unreachable.
  const isGone = ({ row }: ClusterNode, pod: Pod | undefined): boolean =>
    pod?.metadata.uid !== row.pod_uid || pod.metadata.deletionTimestamp !== undefined || pod.status.phase === 'Failed';
  const forget = async (suspects: readonly ClusterNode[]): Promise<void> => {
    // Ask the API server, because the watch may not have reported a new pod yet.
    const pods = await Promise.all(suspects.map(({ name }) => api.find<Pod>(`pods/${name}`)));
    const known = new Set(link.nodes());
    const gone = suspects.filter((node, index) => known.has(node) && mayForget(node) && isGone(node, pods[index]));
    if (gone.length > 0) link.remove(gone);
  };
  return ({ pods }) => {
    const suspects = link.nodes().filter((node) => isGone(node, pods.get(node.name)) && mayForget(node));
    return suspects.length === 0 ? [] : [forget(suspects)];
  };
}

/**
 * Deletes pods that the cluster does not know and that can never join again: they were removed from the cluster, or the
 * metadata database was restored to before their start.
 */
export function deleteUnknownPods(api: KubernetesApi, link: LinkServer): Reconciler {
  return ({ pods }) => {
    const names = new Set(link.nodes().map(({ name }) => name));
    const hasJoined = (pod: Pod): boolean => isClaimed(pod) || conditionOf(pod, 'Ready')?.status === 'True';
    return [...pods.values()]
      .filter((pod) => ['compute', 'pageserver', 'proxy'].includes(componentOf(pod) ?? '') && hasJoined(pod))
      .filter(({ metadata }) => !names.has(metadata.name) && metadata.deletionTimestamp === undefined)
      .map(({ metadata }) => api.delete(`pods/${metadata.name}`, metadata.uid));
  };
}

function setLabel(api: KubernetesApi, { metadata }: Pod, label: string, value: string | undefined): Promise<unknown>[] {
  if (metadata.labels?.[label] === value) return [];
  return [api.patch(`pods/${metadata.name}`, { metadata: { labels: { [label]: value ?? null } } })];
}
