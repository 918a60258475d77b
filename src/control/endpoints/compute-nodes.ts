/** Lists a project's computes for the view `compute_nodes` (compute/pgdata/compute-nodes.ts). */
import type { ComputeNode, SqlAnswer } from '../../api/control.ts';
import { sharedTurn } from '../../base/concurrency/own-turn.ts';
import type { ControlContext } from '../core/context.ts';
import { IS_LISTED_ENDPOINT, IS_VISIBLE_ENDPOINT } from '../metadata/conditions.ts';
import { db, lit, type Parameter, prepared } from '../metadata/query.ts';
import type { EndpointRow } from '../metadata/metadata.ts';

interface NodeRow extends EndpointRow {
  readonly branch_name: string;
}

/** In a project with more endpoints than this, the computes that start between two polls share one list. */
export const SMALL_PROJECT_ENDPOINTS = 100;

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
const beyondSmallProject = prepared((projectId: Parameter<string>) =>
  db
    .selectFrom('endpoints')
    .select('id')
    .where('project_id', '=', projectId)
    .limit(lit(1))
    .offset(lit(SMALL_PROJECT_ENDPOINTS)),
);

export class ComputeNodes {
  readonly #context: ControlContext;
  /** The last observed LSN of each endpoint, by endpoint ID. */
  readonly #lsns = new Map<string, string>();
  /** The endpoints whose computes have been sent a list. */
  #servedIds = new Set<string>();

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

  /** In a cluster, each compute gets a first list, which the view shows while there is no control plane. */
  noteStart(endpoint: EndpointRow): void {
    const { metadata, config } = this.#context;
    if (config.hasStandbys !== true) return;
    this.#servedIds.delete(endpoint.id);
    if (!metadata.has(beyondSmallProject(endpoint.project_id))) this.#send([endpoint]);
  }

  /** Sends the list to the active endpoints of a cluster that have none. */
  push(active: readonly EndpointRow[]): void {
    if (this.#context.config.hasStandbys !== true || active.length === 0) return;
    this.#send(active.filter(({ id }) => !this.#servedIds.has(id)));
    this.#servedIds = new Set(active.map(({ id }) => id));
  }

  #send(endpoints: readonly EndpointRow[]): void {
    const { metadata, computes } = this.#context;
    for (const [projectId, rows] of Map.groupBy(endpoints, (row) => row.project_id)) {
      const ids = rows.map(({ id }) => id).filter((id) => metadata.has(nodeOfEndpoint(id)));
      if (ids.length > 0) computes.showNodes(ids, this.#list(projectId));
      for (const id of ids) this.#servedIds.add(id);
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
