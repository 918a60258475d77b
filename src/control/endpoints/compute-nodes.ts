/** Lists a project's computes for the view `compute_nodes` (compute/pgdata/compute-nodes.ts). */
import type { ComputeNode, SqlAnswer } from '../../api/control.ts';
import { sharedTurn } from '../../base/concurrency/own-turn.ts';
import type { ControlContext } from '../core/context.ts';
import { IS_LISTED_ENDPOINT, IS_VISIBLE_ENDPOINT } from '../metadata/conditions.ts';
import { db, type Parameter, prepared } from '../metadata/query.ts';
import type { EndpointRow } from '../metadata/metadata.ts';
import { clusterVersionObstacle } from '../metadata/settings.ts';

interface NodeRow extends EndpointRow {
  readonly branch_name: string;
}

/** From this cluster version on, agents request the list when a query reads the view. */
const ON_DEMAND_CLUSTER_VERSION = 11;

const visibleNodes = db
  .selectFrom('endpoints')
  .selectAll('endpoints')
  .select((eb) => [
    eb
      .selectFrom('branches')
      .select('branches.name')
      .whereRef('branches.id', '=', 'endpoints.branch_id')
      .$asScalar()
      .$notNull()
      .as('branch_name'),
  ])
  .where(IS_VISIBLE_ENDPOINT);
const nodesOfProject = prepared((projectId: Parameter<string>) =>
  visibleNodes.where('project_id', '=', projectId).where(IS_LISTED_ENDPOINT).orderBy('created_at').orderBy('id'),
);
const nodeOfEndpoint = prepared((id: Parameter<string>) => visibleNodes.where('id', '=', id));

export class ComputeNodes {
  readonly #context: ControlContext;
  /** The last observed LSN of each endpoint, by endpoint ID. */
  readonly #lsns = new Map<string, string>();

  constructor(context: ControlContext) {
    this.#context = context;
  }

  saw(endpointId: string, lsn: string | undefined): void {
    if (lsn !== undefined) this.#lsns.set(endpointId, lsn);
  }

  /** Returns the list for a query on this endpoint. The list is empty for an endpoint that users cannot reach. */
  async answer(endpointId: string): Promise<SqlAnswer> {
    await sharedTurn('compute_nodes');
    const own = this.#context.metadata.get(nodeOfEndpoint(endpointId));
    return { rows: own === undefined ? [] : this.#list(own.project_id), notes: [] };
  }

  /** Sends the list to these running endpoints, if the cluster may have agents that do not request it. */
  push(endpoints: readonly EndpointRow[]): void {
    const { metadata, computes } = this.#context;
    if (endpoints.length === 0 || clusterVersionObstacle(metadata, ON_DEMAND_CLUSTER_VERSION) === undefined) return;
    for (const [projectId, rows] of Map.groupBy(endpoints, (row) => row.project_id)) {
      const ids = rows.map(({ id }) => id).filter((id) => metadata.has(nodeOfEndpoint(id)));
      computes.showNodes(ids, this.#list(projectId));
    }
  }

  #list(projectId: string): ComputeNode[] {
    return this.#context.metadata.all(nodesOfProject(projectId)).map((row) => toNode(row, this.#lsns.get(row.id)));
  }
}

function toNode(row: NodeRow, lsn: string | undefined): ComputeNode {
  const time = (ms: number | null): string | null => (ms === null ? null : new Date(ms).toISOString());
  return {
    endpoint: row.id,
    branch: row.branch_name,
    kind: row.type,
    state: row.state,
    size: sizeOf(row),
    address: row.address,
    started: time(row.started_at),
    last_active: time(row.last_active),
    lsn: lsn ?? null,
  };
}

/** Formats the current size and, with autoscaling, its limits: "1 CU (0.5-2)". */
function sizeOf({
  size_cu: size,
  autoscaling_limit_min_cu: least,
  autoscaling_limit_max_cu: greatest,
}: NodeRow): string {
  if (size === null) return 'unlimited';
  return least === greatest ? `${size} CU` : `${size} CU (${least}-${greatest})`;
}
