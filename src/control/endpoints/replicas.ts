/**
 * Scales a read-only endpoint over several computes (`strata.replicas`, such as "1-3"). Each extra compute belongs to a
 * further read-only endpoint, a replica, which shares the endpoint's connections.
 *
 * The replicas are ordered. The first ones, up to the minimum count, always receive connections. A further replica
 * receives connections while it is active and not draining. A draining replica is suspended when its last client
 * leaves.
 */
import { readReplicaLimits, type ReplicaLimits, REPLICAS } from '../../api/settings/read-only-settings.ts';
import { pgSettingsOf } from './pg-settings.ts';
import { IS_VISIBLE_ENDPOINT } from '../metadata/conditions.ts';
import { db, type Parameter, prepared } from '../metadata/query.ts';
import type { EndpointRow, Metadata } from '../metadata/metadata.ts';

const MADE_BY = 'replicas of ';
const ONE: ReplicaLimits = { least: 1, greatest: 1 };

const bySource = prepared((branchId: Parameter<string>, source: Parameter<string>) =>
  db
    .selectFrom('endpoints')
    .selectAll()
    .where('branch_id', '=', branchId)
    .where('creation_source', '=', source)
    .where(IS_VISIBLE_ENDPOINT)
    .orderBy('created_at')
    .orderBy('id'),
);

/** Returns the ID of the endpoint for which this replica was created, or undefined for an ordinary endpoint. */
export function replicaOf({ creation_source: source }: EndpointRow): string | undefined {
  return source.startsWith(MADE_BY) ? source.slice(MADE_BY.length) : undefined;
}

export function madeBy(endpointId: string): Pick<EndpointRow, 'creation_source'> {
  return { creation_source: `${MADE_BY}${endpointId}` };
}

export function replicaLimits(metadata: Metadata, endpoint: EndpointRow): ReplicaLimits {
  if (endpoint.type !== 'read_only' || replicaOf(endpoint) !== undefined) return ONE;
  const project = metadata.byId('projects', endpoint.project_id)!;
  return readReplicaLimits(pgSettingsOf(project, endpoint)[REPLICAS] ?? '') ?? ONE;
}

export function replicasOf(metadata: Metadata, endpoint: EndpointRow): EndpointRow[] {
  return metadata.all(bySource(endpoint.branch_id, madeBy(endpoint.id).creation_source));
}

export function acceptsNewClients({
  state,
  pending_state: pending,
  suspended_by_user: isToLeave,
}: EndpointRow): boolean {
  return state === 'active' && pending === null && isToLeave === 0;
}

let turn = 0;

/**
 * Chooses which of a read-only endpoint's replicas serves a connection. `lastId` is the replica that a pooled client
 * used last. It is preferred, because another replica could show older data than the client has already seen.
 */
export function chooseReplica(metadata: Metadata, endpoint: EndpointRow, lastId: string | undefined): EndpointRow {
  const all = [endpoint, ...replicasOf(metadata, endpoint)];
  if (all.length === 1) return endpoint;
  if (lastId !== undefined) return stickyReplicas(metadata, all).find(({ id }) => id === lastId) ?? endpoint;
  const there = balancedReplicas(metadata, all);
  return there[turn++ % there.length]!;
}

/** Returns the endpoints that receive new connections. `all` is an endpoint followed by its replicas, in order. */
export function balancedReplicas(metadata: Metadata, all: readonly EndpointRow[]): EndpointRow[] {
  const { least } = replicaLimits(metadata, all[0]!);
  return all.filter((each, at) => at < least || acceptsNewClients(each));
}

/**
 * Returns the read replicas on which a pooled client is allowed to stay. `all` is a read-only endpoint followed by its
 * extra replicas. The first entries of `all`, up to the minimum replica count, always qualify. A later entry qualifies
 * only while it is active.
 */
export function stickyReplicas(metadata: Metadata, all: readonly EndpointRow[]): EndpointRow[] {
  const { least } = replicaLimits(metadata, all[0]!);
  return all.filter((each, at) => at < least || each.state === 'active');
}
