/** Cluster-specific parts of the API: nodes, their logs and metrics, safekeepers and backups. */
import { PassThrough } from 'node:stream';
import { once } from 'node:events';
import { logDirectory, type LogSource } from '../../base/disk/log-directory.ts';
import { StrataError } from '../../base/errors.ts';
import { gauge } from '../../base/metrics.ts';
import { within } from '../../base/time-limit.ts';
import type { PlatformAdmin } from '../../control/http/server.ts';
import { processMetrics } from '../../orchestration/metrics.ts';
import type { ClusterNode } from '../link/cluster-node.ts';
import { healthMetrics, problemKinds } from './control-health.ts';
import { currentRisks, nodeAdmin, type NodeAdminOptions } from './control-nodes.ts';
import type { NodeService } from './node.ts';
import { OWN_LOG } from './role.ts';

export interface ClusterAdminOptions extends NodeAdminOptions {
  readonly backups: PlatformAdmin['backups'];
  readonly logsDir: string;
  readonly version: string;
}

const NODE_TIMEOUT_MS = 5_000;

export function clusterAdmin(options: ClusterAdminOptions): Omit<PlatformAdmin, 'databaseImports'> {
  const { link, safekeepers, version } = options;
  return {
    nodes: nodeAdmin(options),
    problems: () => problemKinds(link),
    logs: clusterLogs(options),
    readMetrics: async () => {
      const read = async (node: ClusterNode) => [node.name, await askIfUp(node, (each) => each.metrics())] as const;
      const [ofNodes, risks] = await Promise.all([Promise.all(link.nodes().map(read)), currentRisks(options)]);
      return [
        ...processMetrics(version, ofNodes),
        gauge('strata_cluster_redundant', '1 if the cluster survives the loss of any host', risks.length > 0 ? 0 : 1),
        ...healthMetrics(link),
        ...(options.pods?.metrics() ?? []),
      ];
    },
    safekeepers: {
      list: () => safekeepers.list(),
      change: (change) => safekeepers.change(change),
      cancel: () => safekeepers.cancel(),
      rebuild: noRebuild,
    },
    backups: options.backups,
  };
}

/**
 * Rejects `strata safekeepers rebuild`, which is unsafe in a cluster. The safekeepers that it abandons might only be
 * partitioned, and could still form a quorum with an old primary.
 */
function noRebuild(): never {
  const next = 'start two of the three members with their own disks, or create a new cluster from a backup';
  throw new StrataError('not-implemented', `"strata safekeepers rebuild" is not supported in a cluster: ${next}`);
}

/**
 * Serves the control plane's log, each node's log under the node's name, and each endpoint's log from the agent that
 * last ran it.
 */
function clusterLogs({ link, table, logsDir }: ClusterAdminOptions): LogSource {
  const own = logDirectory(logsDir);
  return {
    names: async () => {
      const ofAgents = await Promise.all(link.nodes('agent').map((node) => askIfUp(node, (each) => each.logNames())));
      const ofNodes = link.nodes().map(({ name }) => name);
      return [...new Set([OWN_LOG, ...ofNodes, ...ofAgents.flatMap((names) => names ?? [])])].sort();
    },
    lines: (name, count, until) => {
      if (name === OWN_LOG) return own.lines(name, count, until);
      const named = link.nodes().find((node) => node.name === name);
      const node = named ?? table.lastAgentOf(name);
      if (node === undefined) throw new StrataError('not-found', `log ${JSON.stringify(name)} does not exist`);
      if (node.state !== 'up') {
        throw new StrataError('unavailable', `${node.name} is ${node.state}: read the log in its data directory`);
      }
      return streamLog(node, named === undefined ? name : OWN_LOG, count, until);
    },
  };
}

async function* streamLog(node: ClusterNode, name: string, count: number, until?: AbortSignal): AsyncGenerator<string> {
  const batches = new PassThrough({ objectMode: true, highWaterMark: 1 });
  const ended = new AbortController();
  const send = async (lines: string[]): Promise<void> => {
    ended.signal.throwIfAborted();
    if (!batches.write(lines)) await once(batches, 'drain', { signal: ended.signal });
  };
  serviceOf(node)
    .readLog(name, count, send, until)
    .then(
      () => batches.end(),
      (error: unknown) => (until?.aborted === true ? batches.end() : batches.destroy(error as Error)),
    );
  try {
    for await (const lines of batches as AsyncIterable<string[]>) yield* lines;
  } finally {
    ended.abort();
  }
}

function serviceOf(node: ClusterNode) {
  return node.invocations.service<NodeService>('node');
}

/** Calls a node's service. Returns undefined if the node does not respond. */
async function askIfUp<T>(node: ClusterNode, ask: (service: NodeService) => Promise<T>): Promise<T | undefined> {
  return node.state === 'up' ? within(NODE_TIMEOUT_MS, ask(serviceOf(node))).catch(() => undefined) : undefined;
}
