/**
 * How many computes a read-only endpoint has (`strata.replicas`, "1-3"). Those beside its own are read-only endpoints themselves, which it has made, and which its connections go to as well. They are ordered: the least
 * number of them is always there for whoever connects; another one takes part while it is awake, until it is to leave. Then it sleeps when its last client has gone.
 */
import { readReplicaLimits, type ReplicaLimits, REPLICAS } from '../../api/settings/read-only-settings.ts';
import { pgSettingsOf } from './pg-settings.ts';
import { IS_VISIBLE_ENDPOINT } from '../state/conditions.ts';
import { db, type Parameter, prepared } from '../state/query.ts';
import type { EndpointRow, State } from '../state/state.ts';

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

/** The endpoint whose replica it is. */
export function replicaOf({ creation_source: source }: EndpointRow): string | undefined {
  return source.startsWith(MADE_BY) ? source.slice(MADE_BY.length) : undefined;
}

export function madeBy(endpointId: string): Pick<EndpointRow, 'creation_source'> {
  return { creation_source: `${MADE_BY}${endpointId}` };
}

export function replicaLimits(state: State, endpoint: EndpointRow): ReplicaLimits {
  if (endpoint.type !== 'read_only' || replicaOf(endpoint) !== undefined) return ONE;
  const project = state.byId('projects', endpoint.project_id)!;
  return readReplicaLimits(pgSettingsOf(project, endpoint)[REPLICAS] ?? '') ?? ONE;
}

export function replicasOf(state: State, endpoint: EndpointRow): EndpointRow[] {
  return state.all(bySource(endpoint.branch_id, madeBy(endpoint.id).creation_source));
}

export function takesPart({ state, pending_state: pending, suspended_by_user: isToLeave }: EndpointRow): boolean {
  return state === 'active' && pending === null && isToLeave === 0;
}

let turn = 0;

/** Which of its computes a read-only endpoint gives to a connection. `lastId`: the one that the client had before, which shows nothing older than what it has seen. */
export function chooseReplica(state: State, endpoint: EndpointRow, lastId: string | undefined): EndpointRow {
  const all = [endpoint, ...replicasOf(state, endpoint)];
  if (all.length === 1) return endpoint;
  if (lastId !== undefined) return keptReplicas(state, all).find(({ id }) => id === lastId) ?? endpoint;
  const there = balancedReplicas(state, all);
  return there[turn++ % there.length]!;
}

/** Those that get new connections. `all`: an endpoint, followed by its replicas in order. */
export function balancedReplicas(state: State, all: readonly EndpointRow[]): EndpointRow[] {
  const { least } = replicaLimits(state, all[0]!);
  return all.filter((each, at) => at < least || takesPart(each));
}

/** Those to which a pooled client may return. */
export function keptReplicas(state: State, all: readonly EndpointRow[]): EndpointRow[] {
  const { least } = replicaLimits(state, all[0]!);
  return all.filter((each, at) => at < least || each.state === 'active');
}
