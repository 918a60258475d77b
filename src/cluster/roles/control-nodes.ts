/** Lists, checks and removes the nodes of a cluster, for the API. */
import { LINK_VERSIONS } from '../../api/cluster/versions.ts';
import type { NodeAdmin } from '../../api/cluster/node-admin.ts';
import { NODE_ROLES } from '../../api/cluster-options.ts';
import type { Finding } from '../../api/v2/monitoring.ts';
import type { ClusterNodeStatus } from '../../api/v2/nodes.ts';
import { StrataError } from '../../base/errors.ts';
import { formatCount } from '../../base/format.ts';
import type { Metric } from '../../base/metrics.ts';
import type { Token } from '../../base/trust/credentials.ts';
import { requireAccepted } from '../../control/core/consent.ts';
import type { Metadata } from '../../control/metadata/metadata.ts';
import type { ComputeTable } from '../agents/compute-table.ts';
import { freeBytes } from '../agents/placement.ts';
import type { ClusterNode } from '../link/cluster-node.ts';
import { clusterVersion, finalize } from '../link/cluster-version.ts';
import type { LinkServer } from '../link/link-server.ts';
import { formatAddress } from '../link/protocol.ts';
import type { AttachmentTable } from '../pageservers/attachment-table.ts';
import type { ClusterPageservers } from '../pageservers/cluster-pageservers.ts';
import type { ClusterSafekeepers } from '../safekeepers/cluster-safekeepers.ts';
import { countMissingVotes } from '../safekeepers/voters.ts';
import { controlProblems, examineHealth, problemsOf } from './control-health.ts';
import { findRisks } from './redundancy.ts';

export interface NodeAdminOptions {
  readonly link: LinkServer;
  readonly metadata: Metadata;
  readonly table: ComputeTable;
  readonly attachments: AttachmentTable;
  readonly pageservers: ClusterPageservers;
  readonly safekeepers: ClusterSafekeepers;
  readonly identity: Token;
  /** Returns false for the timeline of a deleted branch. */
  readonly isInUse: (timelineId: string) => boolean;
  /** Provides the `strata doctor` findings and the metrics for pods. Present only on Kubernetes. */
  readonly pods?: { examine(): readonly Finding[]; metrics(): readonly Metric[] } | undefined;
}

export function nodeAdmin(options: NodeAdminOptions): NodeAdmin {
  return {
    list: async () => {
      const risks = await currentRisks(options);
      return {
        nodes: listNodes(options),
        cluster_version: { current: clusterVersion(options.metadata), newest: LINK_VERSIONS.newest },
        control_problems: controlProblems(options.link),
        redundancy: { survives_next_failure: risks.length === 0, risks },
      };
    },
    risks: () => currentRisks(options),
    finalize: () => finalize(options.metadata, options.link.nodes()),
    remove: (name) => removeNode(options, name),
    moveProject: (tenantId, to) => options.pageservers.move(tenantId, to),
    examine: () => [
      ...(options.pods?.examine() ?? []),
      ...examineNodes(options),
      ...examineHealth(options.link),
      ...examineGroups(options),
      ...examineProjects(options),
    ],
  };
}

export async function currentRisks({ link, safekeepers, identity, isInUse }: NodeAdminOptions): Promise<string[]> {
  const sets = safekeepers.groups.map(({ current }) => current);
  const upIds = link.nodes('safekeeper').flatMap(({ state, row }) => (state === 'up' ? row.number : []));
  const ask = (set: (typeof sets)[number]) =>
    countMissingVotes(
      set,
      upIds.filter((id) => set.addresses.has(id)),
      { token: identity, isInUse },
    );
  const missingVotes = new Map((await Promise.all(sets.map(ask))).flatMap((counts) => [...counts]));
  const defectOf = ({ row, state, health }: ClusterNode): string | undefined => {
    if (state !== 'up') return `is ${state}`;
    if (health.isUnfit) return 'is sick';
    const count = row.role === 'safekeeper' ? missingVotes.get(row.number) : 0;
    if (count === undefined) return 'does not respond';
    return count === 0 ? undefined : `cannot vote for ${formatCount(count, 'branch', 'branches')} yet`;
  };
  // A safekeeper group can list a member that has just been removed from the cluster. It is missing from `nodes`, and
  // so counts as not working.
  const nodes = link.nodes().map((node) => ({ ...node.row, name: node.name, defect: defectOf(node) }));
  const groups = sets.map(({ configuration }) => configuration);
  return findRisks({ nodes, groups, hasStandby: link.leader.hasStandby });
}

function listNodes({ link, table, attachments, safekeepers }: NodeAdminOptions): ClusterNodeStatus[] {
  const projects = Map.groupBy(attachments.projectIds(), ([tenantId]) => attachments.rows.get(tenantId)?.node_id);
  return NODE_ROLES.flatMap((role) => link.nodes(role)).map((node) => {
    const { row, name, state } = node;
    const memory = table.memoryOf(node);
    const problems = problemsOf(node, link);
    return {
      ...{ name, role: row.role, address: formatAddress(row), state, version: row.version },
      created_at: new Date(row.created_at).toISOString(),
      ...(row.role === 'agent' ? { endpoint_ids: table.endpointsOf(node) } : {}),
      ...(row.role === 'pageserver' ? { project_ids: (projects.get(name) ?? []).map(([, id]) => id) } : {}),
      ...(safekeepers.isSpare(node) ? { is_spare: true } : {}),
      ...(row.role === 'agent' && row.pod_uid !== null && row.project_id === null ? { is_spare: true } : {}),
      ...(problems.length === 0 ? {} : { problems }),
      ...(row.pod_name === null ? {} : { pod: row.pod_name }),
      ...(memory === undefined ? {} : { free_memory_bytes: Math.max(0, freeBytes(memory)) }),
    };
  });
}

/**
 * Returns true if the node is a pageserver that is still needed: it still has projects, or no other pageserver is up.
 */
export function isNeededPageserver(
  { name, row }: ClusterNode,
  { link, attachments }: Pick<NodeAdminOptions, 'link' | 'attachments'>,
): boolean {
  if (row.role !== 'pageserver') return false;
  const hasPeer = link.nodes('pageserver').some((other) => other.name !== name && other.state === 'up');
  return !hasPeer || [...attachments.rows.values()].some(({ node_id: owner }) => owner === name);
}

async function removeNode({ link, table, attachments }: NodeAdminOptions, name: string): Promise<void> {
  const node = link.nodes().find((each) => each.name === name);
  if (node === undefined) {
    throw new StrataError(
      'not-found',
      `there is no node ${JSON.stringify(name)}: "strata cluster status" lists the nodes`,
    );
  }
  const { role, number } = node.row;
  if (role === 'safekeeper') {
    const next =
      `use "strata safekeepers replace ${number}" for a member, ` +
      `or "strata safekeepers remove ${number}" for a spare`;
    throw new StrataError('bad-request', `${name} is a safekeeper: ${next}`);
  }
  if (node.row.pod_uid !== null) throw new StrataError('bad-request', `${name} is a pod: delete it with kubectl`);
  const cached = node.state === 'down' ? await table.upgrade.branchesOf(node) : [];
  if (node.state !== 'down') throw new StrataError('conflict', `${name} is ${node.state}, not down: stop it first`);
  if (isNeededPageserver(node, { link, attachments })) {
    throw new StrataError('conflict', `no other pageserver has taken over from ${name} yet: start one first`);
  }
  const held = [...new Set([...(table.holders.branchesByAgent().get(name) ?? []), ...cached])];
  if (held.length > 0) {
    const message =
      `only ${name} has the rows of the unlogged tables of ${held.join(', ')}, so its removal empties them; ` +
      'to keep them, start that agent, and restart the endpoints of those branches';
    requireAccepted([{ name: 'accept_loss', message }]);
  }
  link.remove([node]);
  await link.revoked();
}

function examineNodes({ link, safekeepers }: NodeAdminOptions): Finding[] {
  return link.nodes().flatMap((node) => {
    const { name, row, state } = node;
    const wait = state === 'starting' ? node.failures.find(({ kind }) => kind === 'object-store') : undefined;
    if (wait !== undefined) {
      const next = "restore this node's access to the object store; it then starts by itself";
      return { about: name, problem: wait.reason, next_step: next, is_mended: false };
    }
    const removal =
      row.role === 'safekeeper'
        ? `safekeepers ${safekeepers.isSpare(node) ? 'remove' : 'replace'} ${row.number}`
        : `cluster remove ${name}`;
    const next =
      row.pod_name === null
        ? `start it on ${row.host}, or check that host's network; if the host is lost, run "strata ${removal}"`
        : `"kubectl describe pod ${row.pod_name}" shows the state of its pod`;
    return state === 'down' ? { about: name, problem: 'it is down', next_step: next, is_mended: false } : [];
  });
}

function examineGroups({ safekeepers }: NodeAdminOptions): Finding[] {
  return safekeepers.groups.flatMap(({ number, current: { configuration, addresses } }) => {
    const byHost = Map.groupBy(configuration.members, (id) => addresses.get(id)?.host);
    return [...byHost]
      .filter(([, ids]) => ids.length > 1)
      .map(([host, ids]) => ({
        about: `safekeeper group ${number}`,
        problem: `safekeepers ${ids.join(', ')} share the host ${host}, so its loss can lose commits`,
        next_step: `start a spare on another host, and run "strata safekeepers replace ${ids.at(-1)}"`,
        is_mended: false,
      }));
  });
}

function examineProjects({ attachments, pageservers }: NodeAdminOptions): Finding[] {
  return [...attachments.projectIds()].flatMap(([tenantId, projectId]) => {
    const failure = pageservers.attachments.failureOf(tenantId);
    if (failure === undefined || pageservers.routes.get(tenantId) !== undefined) return [];
    const next = "check that pageserver's disk and its access to the object store; control keeps trying";
    return {
      about: `project ${projectId}`,
      problem: `it could not be attached to ${failure}`,
      next_step: next,
      is_mended: false,
    };
  });
}
