/**
 * Keeps unlogged rows while nodes of release 0.19.0 may run, that is, until the cluster's upgrade is finalized. An
 * agent of that release has the rows only in its compute cache, reports nothing about them, and ignores stored ones.
 * Its pageserver does not return stored ones. Storage is therefore asked before each start of a primary:
 *
 * - Rows that a clean shutdown has stored need an agent of this release.
 * - After any other clean shutdown, only the endpoint's last agent has the rows. It holds them once it has this release
 *   (compute/migrations/kept-caches.ts).
 * - Without a clean shutdown, the start waits for an agent that is stopping. Otherwise the primary has crashed.
 *
 * An agent of 0.19.0 that vanishes while it is up has crashed, and binds no endpoint. That is not stored. To a later
 * control plane, it looks like an agent that was stopped for its upgrade. Pods are exempt, because their caches end
 * with their release.
 */
import type { Basebackup } from '../../api/basebackup.ts';
import type { ComputeSpec } from '../../api/control.ts';
import { savedUnloggedOf } from '../../api/files/saved-unlogged.ts';
import { StrataError } from '../../base/errors.ts';
import type { Metadata } from '../../control/metadata/metadata.ts';
import { db } from '../../control/metadata/query.ts';
import { clusterVersionObstacle } from '../../control/metadata/settings.ts';
import { FORK_INIT } from '../../postgres/relation.ts';
import type { ClusterNode } from '../link/cluster-node.ts';
import type { LinkServer } from '../link/link-server.ts';
import { availableHolder, isSettled, untilSettled } from './unlogged-holders.ts';

export type HeadState = Pick<Basebackup, 'lsn' | 'shutdownLsn' | 'relations' | 'decodingFiles'>;

export interface UnloggedUpgradeOptions {
  readonly link: LinkServer;
  readonly metadata: Metadata;
  /** Reads the state at the end of the timeline's committed WAL. */
  readonly headOf: (timelineId: string) => Promise<HeadState>;
  readonly lastAgentOf: (endpointId: string) => ClusterNode | undefined;
}

export class UnloggedUpgrade {
  readonly #options: UnloggedUpgradeOptions;
  /** The agents whose last heartbeat came from release 0.19.0, and said that they were up. */
  readonly #serving = new WeakSet<ClusterNode>();

  constructor(options: UnloggedUpgradeOptions) {
    this.#options = options;
    const read = (node: ClusterNode): void =>
      void (node.state === 'up' && !readsStoredRows(node) ? this.#serving.add(node) : this.#serving.delete(node));
    options.link.on('report', read);
    options.link.nodes('agent').forEach(read);
  }

  /** Returns the agents on which the primary finds its rows, or undefined if any will do. Rejects if none is up. */
  async agentsFor({ endpointId, timelineId }: ComputeSpec): Promise<readonly ClusterNode[] | undefined> {
    const { link, metadata, lastAgentOf } = this.#options;
    if (clusterVersionObstacle(metadata) === undefined) return undefined;
    const last = lastAgentOf(endpointId);
    // Read the agent's state first, because its shutdown can end while storage responds.
    const wasSettled = isSettled(last);
    let rows = await this.#rowsOf(timelineId);
    if (rows === 'none') return undefined;
    if (rows !== 'stored' && !wasSettled) {
      await untilSettled(link, () => last);
      if (!isSettled(last)) return [availableHolder(last!)];
      rows = await this.#rowsOf(timelineId);
    }
    if (rows === 'cached' && last !== undefined && !this.#hasCrashed(last)) return [availableHolder(last)];
    if (rows !== 'stored') return undefined;
    const able = link.nodes('agent').filter((node) => node.state === 'up' && readsStoredRows(node));
    if (able.length > 0) return able;
    const problem = "only an upgraded agent can read the rows of this branch's unlogged tables, and none is up";
    throw new StrataError('unavailable', `${problem}: start or upgrade one`);
  }

  /** Returns the IDs of the branches whose rows are only in the caches of this agent, which is down. */
  async branchesOf(node: ClusterNode): Promise<string[]> {
    const { metadata } = this.#options;
    if (clusterVersionObstacle(metadata) === undefined || this.#hasCrashed(node)) return [];
    const branches = metadata.all(
      db
        .selectFrom('placements')
        .innerJoin('endpoints', 'endpoints.id', 'placements.endpoint_id')
        .innerJoin('branches', 'branches.id', 'endpoints.branch_id')
        .select(['branches.id', 'branches.timeline_id'])
        .where('placements.node_id', '=', node.name)
        .where('endpoints.type', '=', 'read_write')
        .where('branches.deleted_at', 'is', null),
    );
    const cached: string[] = [];
    for (const { id, timeline_id } of branches) if ((await this.#rowsOf(timeline_id)) === 'cached') cached.push(id);
    return cached;
  }

  #hasCrashed(node: ClusterNode): boolean {
    return node.state === 'down' && this.#serving.has(node);
  }

  async #rowsOf(timelineId: string): Promise<'none' | 'stored' | 'cached' | 'not-shut-down'> {
    const head = await this.#options.headOf(timelineId);
    if (!head.relations.some(({ fork }) => fork === FORK_INIT)) return 'none';
    if (savedUnloggedOf(head, { timelineId, isRequired: false }) !== undefined) return 'stored';
    return head.shutdownLsn === head.lsn ? 'cached' : 'not-shut-down';
  }
}

function readsStoredRows({ session }: ClusterNode): boolean {
  return session?.heartbeat?.unlogged !== undefined;
}
