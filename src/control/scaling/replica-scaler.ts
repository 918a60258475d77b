/**
 * Creates the replicas of read-only endpoints that may have several computes (replicas.ts). Keeps as many of them
 * active as the load requires (replica-decision.ts).
 */
import { REPLICAS, type ReplicaLimits } from '../../api/settings/read-only-settings.ts';
import type { EndpointOptions } from '../../api/v2/endpoints.ts';
import { counters } from '../../base/metrics.ts';
import type { ControlContext } from '../core/context.ts';
import type { Endpoints } from '../endpoints/endpoints.ts';
import { pgSettingsOf } from '../endpoints/pg-settings.ts';
import { withLoad } from './recent-loads.ts';
import { decideReplicas, type ReadersLoad } from './replica-decision.ts';
import { madeBy, replicaLimits, replicaOf, replicasOf, acceptsNewClients } from '../endpoints/replicas.ts';
import { IS_VISIBLE_ENDPOINT } from '../metadata/conditions.ts';
import { db, lit } from '../metadata/query.ts';
import type { EndpointRow } from '../metadata/metadata.ts';

/**
 * A compute's default `max_connections`. Replica scaling assumes at least this limit, because a hot standby's limit is
 * never below its primary's.
 */
const MAX_CONNECTIONS = 100;

const changes = counters('strata_replica_changes_total', 'Computes added to or removed from read replicas, by cause', [
  'cause',
]);

interface Seen {
  readonly count: number;
  readonly loads: readonly ReadersLoad[];
}

export class ReplicaScaler {
  readonly #context: ControlContext;
  readonly #endpoints: Endpoints;
  /** The load samples since the number of computes last changed, by endpoint ID. */
  readonly #seen = new Map<string, Seen>();

  constructor(context: ControlContext, endpoints: Endpoints) {
    this.#context = context;
    this.#endpoints = endpoints;
  }

  /**
   * Returns the read-only endpoints that have several computes, or whose limits allow several. Also deletes the
   * replicas of endpoints that no longer exist.
   */
  endpoints(): EndpointRow[] {
    const { metadata } = this.#context;
    const rows = metadata.all(
      db.selectFrom('endpoints').selectAll().where('type', '=', lit('read_only')).where(IS_VISIBLE_ENDPOINT),
    );
    const ids = new Set(rows.map(({ id }) => id));
    for (const id of this.#seen.keys()) if (!ids.has(id)) this.#seen.delete(id);
    for (const row of rows) {
      const of = replicaOf(row);
      if (of !== undefined && !ids.has(of)) this.#endpoints.lifecycle.remove(row);
    }
    return rows.filter((row) => replicaLimits(metadata, row).greatest > 1 || replicasOf(metadata, row).length > 0);
  }

  async check(endpoint: EndpointRow): Promise<void> {
    const { metadata } = this.#context;
    const limits = replicaLimits(metadata, endpoint);
    const replicas = replicasOf(metadata, endpoint);
    for (let count = replicas.length + 1; count < limits.greatest; count++) this.#make(endpoint);
    const [retained, surplus] = [replicas.slice(0, limits.greatest - 1), replicas.slice(limits.greatest - 1)];
    await Promise.all([
      ...retained.map((replica) => this.#follow(endpoint, replica)),
      ...retained.filter((replica) => replica.suspended_by_user === 1).map((replica) => this.#sleep(replica)),
      ...surplus.map((replica) => this.#remove(replica)),
    ]);
    await this.#scale(endpoint, retained, limits);
  }

  #make(endpoint: EndpointRow): void {
    const { metadata } = this.#context;
    const project = metadata.byId('projects', endpoint.project_id)!;
    metadata.transaction(() => {
      const { id } = this.#endpoints.records.insert(project, endpoint.branch_id, {
        type: 'read_only',
        ...inheritedOptionsOf(endpoint),
      });
      metadata.update('endpoints', id, madeBy(endpoint.id));
    });
  }

  /** Copies the endpoint's settings and size limits to one of its replicas. */
  async #follow(endpoint: EndpointRow, replica: EndpointRow): Promise<void> {
    const wishes = inheritedOptionsOf(endpoint);
    if (JSON.stringify(wishes) === JSON.stringify(inheritedOptionsOf(replica))) return;
    this.#endpoints.lifecycle.update(replica.project_id, replica.id, wishes);
    await this.#endpoints.lifecycle.resize(replica.id);
    await this.#endpoints.lifecycle.configure(replica.id);
  }

  async #remove(replica: EndpointRow): Promise<void> {
    this.#drain(replica, 'the maximum number of computes of its endpoint was lowered');
    await this.#sleep(replica);
    const current = this.#endpoints.records.get(replica.project_id, replica.id);
    if (this.#endpoints.lifecycle.isAsleep(current)) this.#endpoints.lifecycle.remove(current);
  }

  /** Starts draining a replica: it receives no new clients. */
  #drain({ id, suspended_by_user: isToLeave }: EndpointRow, reason: string): void {
    if (isToLeave === 0) this.#context.metadata.update('endpoints', id, { suspended_by_user: 1, size_reason: reason });
  }

  /** Suspends a replica if it has no clients left. */
  async #sleep({ id, state }: EndpointRow): Promise<void> {
    const isFree = async (): Promise<boolean> =>
      (await this.#clientCount(id)) === 0 && !this.#endpoints.lifecycle.isKeptAwake(id);
    if (state === 'active' && (await isFree())) await this.#endpoints.lifecycle.suspendIf(id, isFree);
  }

  async #clientCount(endpointId: string): Promise<number | undefined> {
    return this.#context.computes.activity(endpointId).then(
      ({ clientCount }) => clientCount,
      () => undefined,
    );
  }

  async #scale(endpoint: EndpointRow, replicas: readonly EndpointRow[], limits: ReplicaLimits): Promise<void> {
    const { metadata, log } = this.#context;
    const running = [endpoint, ...replicas].filter(acceptsNewClients);
    const load = await this.#load(running);
    if (load === undefined) return void this.#seen.delete(endpoint.id);
    const known = this.#seen.get(endpoint.id);
    const earlier = known?.count === running.length ? known.loads : [];
    const loads = withLoad(earlier, load);
    this.#seen.set(endpoint.id, { count: running.length, loads });
    const project = metadata.byId('projects', endpoint.project_id)!;
    const maxConnections = Math.max(Number(pgSettingsOf(project, endpoint)['max_connections'] ?? 0), MAX_CONNECTIONS);
    const decision = decideReplicas(loads, limits, running.length, maxConnections);
    if (decision === undefined) return;
    const isMore = decision.count > running.length;
    const replica = isMore ? replicas.find((each) => !acceptsNewClients(each)) : replicas.findLast(acceptsNewClients);
    if (replica === undefined) return;
    changes.of(decision.cause).value++;
    log.info(
      { endpointId: endpoint.id, replicaId: replica.id, ...decision },
      'changing the number of computes of a read replica',
    );
    if (!isMore) return this.#drain(replica, decision.reason);
    metadata.update('endpoints', replica.id, { suspended_by_user: 0, size_reason: decision.reason });
    this.#endpoints.lifecycle.start(replica.project_id, replica.id);
  }

  /** Returns the combined load of the computes, or undefined if none is running or one does not respond. */
  async #load(running: readonly EndpointRow[]): Promise<ReadersLoad | undefined> {
    if (running.length === 0) return undefined;
    const counts = await Promise.all(running.map(({ id }) => this.#clientCount(id)));
    const waits = await Promise.all(running.map((row) => this.#waitSeconds(row)));
    if (counts.includes(undefined)) return undefined;
    const sum = (values: readonly (number | undefined)[]): number =>
      values.reduce<number>((all, value) => all + (value ?? 0), 0);
    return {
      atMs: this.#context.now(),
      sessionCount: sum(counts),
      waitSeconds: waits.includes(undefined) ? undefined : sum(waits) / waits.length,
    };
  }

  /**
   * Returns the time that the compute has waited for CPU, as input to the decision to add a replica. Returns undefined
   * if the compute is below its maximum size, because autoscaler.ts should enlarge it first.
   */
  async #waitSeconds({
    id,
    size_cu: size,
    autoscaling_limit_max_cu: greatest,
  }: EndpointRow): Promise<number | undefined> {
    return size === greatest ? (await this.#endpoints.lifecycle.sizes?.load(id))?.cpuWaitSeconds : undefined;
  }
}

function inheritedOptionsOf({
  settings,
  size_cu: size,
  suspend_timeout_seconds,
  ...row
}: EndpointRow): EndpointOptions {
  const { pg_settings: pgSettings = {}, ...others } = JSON.parse(settings) as {
    readonly pg_settings?: Record<string, string>;
  };
  const { [REPLICAS]: _limits, ...own } = pgSettings;
  return {
    settings: { ...others, pg_settings: own },
    autoscaling_limit_min_cu: size === null ? null : row.autoscaling_limit_min_cu,
    autoscaling_limit_max_cu: size === null ? null : row.autoscaling_limit_max_cu,
    suspend_timeout_seconds,
    disabled: row.disabled === 1,
  };
}
