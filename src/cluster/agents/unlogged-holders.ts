/**
 * Knows which agent has a timeline's unlogged rows while storage lacks them. A primary on any other agent would start
 * with empty tables, and a seal there would outdate the rows (compute/wal/held-unlogged.ts). Heartbeats name two cases:
 *
 * - The agent *holds* the rows of a clean shutdown. That is stored in `unlogged_holders`, so it outlasts the agent and
 *   this control plane. Only a later heartbeat, or the agent's removal, ends it.
 * - The agent is stopping, and the primary's shutdown has not ended. That is not stored. If the agent goes down first,
 *   the primary has crashed, and may start elsewhere at once.
 */
import type { ComputeFiles } from '../../api/agent.ts';
import { StrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { Metadata } from '../../control/metadata/metadata.ts';
import { db } from '../../control/metadata/query.ts';
import type { ClusterNode } from '../link/cluster-node.ts';
import type { LinkServer } from '../link/link-server.ts';
import type { UnloggedReport } from '../link/protocol.ts';

export interface UnloggedHoldersOptions {
  readonly link: LinkServer;
  readonly metadata: Metadata;
  /** Returns the agent that runs the timeline's primary. */
  readonly agentOfPrimary: (timelineId: string) => ClusterNode | undefined;
  readonly lastAgentOf: (endpointId: string) => ClusterNode | undefined;
  /** Returns true if no branch has the timeline any longer. */
  readonly isRemoved?: (timelineId: string) => boolean;
  readonly log: Logger;
}

/** How long a start waits for an agent that is stopping or starting. */
const WAIT_MS = 20_000;
/** An agent of the previous release sends no report (unlogged-upgrade.ts). */
const NOTHING: UnloggedReport = { held: [], stopping: [] };

export class UnloggedHolders {
  readonly #options: UnloggedHoldersOptions;
  readonly #reports = new WeakMap<ClusterNode, UnloggedReport>();
  /** The agents whose last report could not be stored. */
  readonly #unstored = new Set<ClusterNode>();

  constructor(options: UnloggedHoldersOptions) {
    this.#options = options;
    options.link.on('report', (node) => this.#read(node));
    for (const node of options.link.nodes('agent')) this.#read(node);
  }

  /** Returns the agent that holds the timeline's rows, or is still shutting its primary down. */
  agentOf(timelineId: string): ClusterNode | undefined {
    const { link, metadata } = this.#options;
    for (const node of this.#unstored) this.#store(node);
    const row = metadata.get(db.selectFrom('unlogged_holders').select('node_id').where('timeline_id', '=', timelineId));
    return row ? link.nodes('agent').find(({ name }) => name === row.node_id) : this.#stoppingAgentOf(timelineId);
  }

  /**
   * Returns the agent that must start the timeline's primary or seal its WAL, or undefined if any will do. Rejects if
   * that agent is unavailable.
   */
  async requiredAgentOf(timelineId: string): Promise<ClusterNode | undefined> {
    await untilSettled(this.#options.link, () => this.agentOf(timelineId));
    const node = this.agentOf(timelineId);
    return node && availableHolder(node);
  }

  /** Returns the IDs of the branches whose rows are held, by the agent's name. */
  branchesByAgent(): ReadonlyMap<string, readonly string[]> {
    const rows = this.#options.metadata.all(
      db
        .selectFrom('unlogged_holders')
        .innerJoin('branches', 'branches.timeline_id', 'unlogged_holders.timeline_id')
        .select(['node_id', 'branches.id'])
        .where('branches.deleted_at', 'is', null),
    );
    const groups = Map.groupBy(rows, (row) => row.node_id);
    return new Map([...groups].map(([name, group]) => [name, group.map(({ id }) => id)]));
  }

  #stoppingAgentOf(timelineId: string): ClusterNode | undefined {
    const isStopping = (node: ClusterNode): boolean =>
      node.state !== 'down' &&
      !node.health.isEvacuated &&
      this.#reports.get(node)?.stopping.includes(timelineId) === true;
    return this.#options.link.nodes('agent').find(isStopping);
  }

  #read(node: ClusterNode): void {
    const { agentOfPrimary, isRemoved, log } = this.#options;
    const heartbeat = node.session?.heartbeat;
    if (node.row.role !== 'agent' || heartbeat === undefined) return;
    const report = heartbeat.unlogged ?? NOTHING;
    const heldNothing = this.#reports.get(node)?.held.length === 0;
    this.#reports.set(node, report);
    if (heldNothing && report.held.length === 0 && !this.#unstored.has(node)) return;
    this.#unstored.add(node);
    try {
      this.#store(node);
    } catch (error) {
      log.warn({ node: node.name, err: error }, 'could not record the unlogged tables that an agent holds');
    }
    // Free the space of outdated rows, and of deleted branches. After a failure, the next heartbeat triggers a retry.
    for (const { timelineId } of report.held) {
      if ((agentOfPrimary(timelineId) ?? node) === node && isRemoved?.(timelineId) !== true) continue;
      const files = node.invocations.service<ComputeFiles>('computeFiles');
      files.discardWal(timelineId).catch(() => {});
    }
  }

  #store(node: ClusterNode): void {
    const { link, metadata, agentOfPrimary, lastAgentOf } = this.#options;
    // Rows are outdated if their endpoint has since been started elsewhere. They can outlive their endpoint.
    const current = (link.nodes('agent').includes(node) ? this.#reports.get(node)! : NOTHING).held
      .filter(({ timelineId, endpointId }) => (agentOfPrimary(timelineId) ?? lastAgentOf(endpointId) ?? node) === node)
      .map(({ timelineId }) => timelineId);
    const stored = metadata
      .all(db.selectFrom('unlogged_holders').select('timeline_id').where('node_id', '=', node.name))
      .map((row) => row.timeline_id);
    for (const id of stored.filter((each) => !current.includes(each)))
      metadata.run(db.deleteFrom('unlogged_holders').where('timeline_id', '=', id));
    for (const id of current.filter((each) => !stored.includes(each))) {
      const isTaken = metadata.has(db.selectFrom('unlogged_holders').select('node_id').where('timeline_id', '=', id));
      if (!isTaken) metadata.insert('unlogged_holders', { timeline_id: id, node_id: node.name });
    }
    this.#unstored.delete(node);
  }
}

/** Returns false for an agent that is stopping, starting or unreachable. */
export function isSettled(node: ClusterNode | undefined): boolean {
  return ['up', 'down', undefined].includes(node?.state);
}

/** Waits until the agent is up or down, for at most `WAIT_MS`. */
export async function untilSettled(link: LinkServer, agent: () => ClusterNode | undefined): Promise<void> {
  if (!isSettled(agent())) await link.until(() => isSettled(agent()), AbortSignal.timeout(WAIT_MS)).catch(() => {});
}

/** Returns the agent that has a branch's rows. Throws, with the way out, if it cannot start a compute. */
export function availableHolder(node: ClusterNode): ClusterNode {
  if (node.state === 'up' && !node.health.isEvacuated) return node;
  const { name, row, state } = node;
  const problem = `only ${name} on ${row.host} has the rows of this branch's unlogged tables`;
  if (state !== 'up' && state !== 'down')
    throw new StrataError('unavailable', `${problem}, and it is stopping or starting: try again`);
  const removal = row.pod_uid === null ? `strata cluster remove ${name}` : `kubectl delete pod ${name}`;
  const next = state === 'up' ? 'repair that host, or stop the agent and' : 'start that agent, or';
  throw new StrataError(
    'unavailable',
    `${problem}, and it is ${state === 'up' ? 'sick' : 'down'}: ${next} abandon the rows with "${removal}"`,
  );
}
