/**
 * Publishes the list of a project's computes to each running compute, where SQL can query it
 * (compute/pgdata/compute-nodes.ts).
 */
import type { ComputeNode } from '../../api/control.ts';
import type { ControlContext } from '../core/context.ts';
import { IS_LISTED_ENDPOINT, IS_VISIBLE_ENDPOINT } from '../metadata/conditions.ts';
import { db, lit, type Parameter, prepared } from '../metadata/query.ts';
import type { EndpointRow } from '../metadata/metadata.ts';

interface NodeRow extends EndpointRow {
  readonly branch_name: string;
}

interface Known {
  readonly nodes: readonly ComputeNode[];
  /**
   * The IDs of the endpoints to which `nodes` is sent. These include point-in-time endpoints, although `nodes` does not
   * list them.
   */
  readonly ids: readonly string[];
  readonly readAtMs: number;
}

/**
 * A project with more computes than this avoids rereading the list of its computes at every compute start. A starting
 * compute gets a cached list, up to `REUSE_MS` old, in which only its own entry is refreshed.
 */
const LARGE_NODE_COUNT = 100;
const REUSE_MS = 2_000;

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
    eb.case().when(IS_LISTED_ENDPOINT).then(lit(1)).else(lit(0)).end().as('is_listed'),
  ])
  .where(IS_VISIBLE_ENDPOINT);
const nodesOfProject = prepared((projectId: Parameter<string>) =>
  visibleNodes.where('project_id', '=', projectId).orderBy('created_at').orderBy('id'),
);
const nodeOfEndpoint = prepared((id: Parameter<string>) => visibleNodes.where('id', '=', id));

export class ComputeNodes {
  readonly #context: ControlContext;
  /** The last observed LSN of each endpoint, by endpoint ID. */
  readonly #lsns = new Map<string, string>();
  /**
   * Each project's list of computes, cached until the metadata changes. A project may have 10,000 branches, and its
   * list is published every few seconds.
   */
  readonly #known = new Map<string, Known>();
  /**
   * For each large project, by project ID, a recent list of its computes. Unlike `#known`, it is not cleared when the
   * metadata changes, so it may be stale.
   */
  readonly #recent = new Map<string, Known>();

  constructor(context: ControlContext) {
    this.#context = context;
    context.metadata.watch(() => this.#known.clear());
  }

  saw(endpointId: string, lsn: string | undefined): void {
    if (lsn !== undefined) this.#lsns.set(endpointId, lsn);
  }

  /** Sends the list of the project's computes to each of its running computes. */
  show(projectId: string): void {
    const { nodes, ids } = this.#current(projectId);
    this.#send(
      ids.filter((id) => this.#context.computes.running(id) !== undefined),
      nodes,
    );
  }

  /**
   * Sends the list of the project's computes to a compute that has just started. The project's other computes get the
   * updated list at the next call of `show`.
   */
  showTo(projectId: string, endpointId: string): void {
    const { metadata, now } = this.#context;
    const recent = this.#recent.get(projectId);
    if (recent === undefined || now() - recent.readAtMs > REUSE_MS) {
      // Invalidate the cached list of computes explicitly. The compute's start is not committed to the metadata yet, so
      // the metadata watcher has not seen it.
      this.#known.delete(projectId);
      return this.#send([endpointId], this.#current(projectId).nodes);
    }
    const own = metadata.all(nodeOfEndpoint(endpointId)).filter((row) => row.is_listed === 1);
    this.#send([endpointId], [...recent.nodes.filter(({ endpoint }) => endpoint !== endpointId), ...own.map(toNode)]);
  }

  #send(endpointIds: readonly string[], nodes: readonly ComputeNode[]): void {
    const withLsn = (node: ComputeNode): ComputeNode => ({ ...node, lsn: this.#lsns.get(node.endpoint) ?? null });
    this.#context.computes.showNodes(endpointIds, nodes.map(withLsn));
  }

  #current(projectId: string): Known {
    const cached = this.#known.get(projectId);
    if (cached !== undefined) return cached;
    const { metadata, now } = this.#context;
    const rows = metadata.all(nodesOfProject(projectId));
    const nodes = rows.filter((row) => row.is_listed === 1).map(toNode);
    const known = { nodes, ids: rows.map(({ id }) => id), readAtMs: now() };
    this.#known.set(projectId, known);
    for (const [id, { readAtMs }] of this.#recent) if (now() - readAtMs > REUSE_MS) this.#recent.delete(id);
    if (nodes.length > LARGE_NODE_COUNT) this.#recent.set(projectId, known);
    return known;
  }
}

function toNode(row: NodeRow): ComputeNode {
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
    lsn: null,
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
