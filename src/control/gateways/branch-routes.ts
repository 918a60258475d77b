/**
 * Reads the routes and admission rules (api/gateway/routes.ts) of branches with an active endpoint from the metadata
 * database.
 */
import type { AdmissionRule, Route } from '../../api/gateway/routes.ts';
import type { AllowedIps } from '../../api/settings/allowed-ips.ts';
import { balancedReplicas, stickyReplicas, replicaOf } from '../endpoints/replicas.ts';
import { IS_VISIBLE_ENDPOINT } from '../metadata/conditions.ts';
import { db, lit } from '../metadata/query.ts';
import type { EndpointRow, Metadata } from '../metadata/metadata.ts';

/**
 * An endpoint for which the control plane publishes routing data. It is enabled, and at least one endpoint of its
 * branch is active.
 */
export interface RoutedEndpoint {
  readonly branchId: string;
  /** The agent that runs the endpoint's compute. Undefined while the endpoint is suspended. */
  readonly agent: string | undefined;
  /** The route that proxies use. Undefined for a point-in-time endpoint, which clients cannot address by name. */
  readonly route: Route | undefined;
  readonly gate: AdmissionRule;
}

/** Returns the routed endpoints of the given branches, or of all branches, by endpoint ID. */
export function readRoutes(
  metadata: Metadata,
  branchIds: readonly string[] | undefined,
  agentOf: (endpointId: string) => string | undefined,
): Map<string, RoutedEndpoint> {
  const awake = db.selectFrom('endpoints').select('branch_id').where('state', '=', lit('active'));
  const rows = metadata.all(
    db
      .selectFrom('endpoints')
      .innerJoin('branches as branch', 'branch.id', 'endpoints.branch_id')
      .innerJoin('projects as project', 'project.id', 'endpoints.project_id')
      .selectAll('endpoints')
      .select(['branch.protected as is_protected', 'branch.kind', 'project.settings as project_settings'])
      .where(IS_VISIBLE_ENDPOINT)
      .where('endpoints.branch_id', 'in', branchIds === undefined ? awake : awake.where('branch_id', 'in', branchIds))
      .orderBy('endpoints.created_at')
      .orderBy('endpoints.id'),
  );
  const branches = Map.groupBy(rows, (row) => row.branch_id);
  const found = new Map<string, RoutedEndpoint>();
  for (const row of rows) {
    if (row.disabled) continue;
    const { id: endpointId, branch_id: branchId } = row;
    const agent = row.state === 'active' ? agentOf(endpointId) : undefined;
    const settings = JSON.parse(row.project_settings) as { allowed_ips?: AllowedIps | null };
    const access = { allowedIps: settings.allowed_ips ?? null, isProtected: row.is_protected === 1 };
    const admissionRule = { endpointId, projectId: row.project_id, ...access };
    const route =
      row.kind === 'temporary'
        ? undefined
        : { endpointId, agent, ...replicasOf(metadata, row, branches.get(branchId)!) };
    found.set(endpointId, { branchId, agent, route, gate: admissionRule });
  }
  return found;
}

function replicasOf(metadata: Metadata, row: EndpointRow, ofBranch: readonly EndpointRow[]): Pick<Route, 'readOnly'> {
  if (row.type === 'read_write') return {};
  const all = [row, ...ofBranch.filter((other) => replicaOf(other) === row.id)];
  return {
    readOnly: {
      writerId: ofBranch.find(({ type }) => type === 'read_write')?.id,
      balancedIds: balancedReplicas(metadata, all).map(({ id }) => id),
      keptIds: stickyReplicas(metadata, all).map(({ id }) => id),
    },
  };
}
