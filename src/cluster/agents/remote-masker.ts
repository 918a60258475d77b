/** Fills and refreshes masked branches on a remote agent. The computes of one call are first placed on one host. */
import type { maskerService } from '../../agent/masking/sent-refresh.ts';
import { sent } from '../../agent/merging/sent-comparison.ts';
import type { ComputeMasker } from '../../api/masker/masker.ts';
import type { ClusterNode } from '../link/cluster-node.ts';
import { type ComputeTable, notRunning } from './compute-table.ts';

/** The control plane's client for `maskerService`. */
export function remoteMasker(table: ComputeTable): ComputeMasker {
  const maskerOf = (node: ClusterNode) => node.invocations.service<ReturnType<typeof maskerService>>('masker');
  const agentOf = (endpointId: string): ClusterNode => {
    const node = table.agentOf(endpointId);
    if (node === undefined) throw notRunning(endpointId);
    return node;
  };
  return {
    inspect: async (endpointId, request) => maskerOf(agentOf(endpointId)).inspect(endpointId, request),
    takeSeeds: async (endpointId, request) => maskerOf(agentOf(endpointId)).takeSeeds(endpointId, request),
    fill: async (from, to, job, watcher) => {
      await table.start(from);
      const node = agentOf(from.endpointId);
      await table.start(to, node);
      return table.stopBy(to.endpointId, () => maskerOf(node).fill(from, to, job, watcher));
    },
    refresh: async (endpointId, job, watcher) => {
      const node = agentOf(endpointId);
      await Promise.all([...new Set([job.baseEndpointId, job.theirEndpointId])].map((id) => table.move(id, node)));
      return maskerOf(node).refresh(endpointId, { ...job, comparison: sent(job.comparison) }, watcher);
    },
  };
}
