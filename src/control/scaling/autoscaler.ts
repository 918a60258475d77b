/**
 * Every few seconds, resizes each autoscaling compute according to its load (size-decision.ts). Also adjusts the number
 * of computes of read-only endpoints (replica-scaler.ts).
 */
import type { ComputeLoad } from '../../api/settings/compute-sizes.ts';
import { counters } from '../../base/metrics.ts';
import type { ControlContext } from '../core/context.ts';
import type { Endpoints } from '../endpoints/endpoints.ts';
import { ReplicaScaler } from './replica-scaler.ts';
import { withLoad } from './recent-loads.ts';
import { decideSize } from './size-decision.ts';
import type { EndpointRow } from '../metadata/metadata.ts';

const INTERVAL_MS = 5000;
const TOO_SMALL_MS = 3_600_000;

const changes = counters('strata_compute_resizes_total', 'Compute size changes made by autoscaling, by cause', [
  'cause',
]);

interface Seen {
  readonly sizeCu: number;
  readonly startedAtMs: number | null;
  readonly loads: readonly ComputeLoad[];
}

interface TooSmall {
  readonly sizeCu: number;
  readonly atMs: number;
}

export class Autoscaler {
  readonly #context: ControlContext;
  readonly #endpoints: Endpoints;
  readonly #replicas: ReplicaScaler;
  /** Each compute's load samples since its last resize, by endpoint ID. */
  readonly #seen = new Map<string, Seen>();
  /**
   * The compute sizes at which each endpoint was CPU-throttled in the last hour, by endpoint ID. They survive a
   * suspend.
   */
  readonly #tooSmall = new Map<string, readonly TooSmall[]>();
  #timer: NodeJS.Timeout | undefined;
  /**
   * The autoscaling checks in progress, keyed by what each one scales. Checks with different keys do not wait for each
   * other.
   */
  readonly #looks = new Map<string, Promise<void>>();

  constructor(context: ControlContext, endpoints: Endpoints) {
    this.#context = context;
    this.#endpoints = endpoints;
    this.#replicas = new ReplicaScaler(context, endpoints);
  }

  start(): void {
    const failed = (error: unknown): void =>
      this.#context.log.warn({ err: error }, 'could not list the endpoints to scale');
    this.#timer = setInterval(() => void this.poll().catch(failed), INTERVAL_MS);
    this.#timer.unref();
  }

  async close(): Promise<void> {
    clearInterval(this.#timer);
    await Promise.all(this.#looks.values());
  }

  /** Runs one round of autoscaling checks, and resolves when all the checks that it started have ended. */
  async poll(): Promise<void> {
    const rows = this.#endpoints.records
      .active()
      .filter((row) => row.size_cu !== null && row.autoscaling_limit_min_cu < row.autoscaling_limit_max_cu);
    const ids = new Set(rows.map(({ id }) => id));
    for (const id of this.#seen.keys()) if (!ids.has(id)) this.#seen.delete(id);
    for (const id of this.#tooSmall.keys()) if (!this.#endpoints.records.exists(id)) this.#tooSmall.delete(id);
    await Promise.all([
      ...rows.map((row) => this.#begin(`size of ${row.id}`, () => this.#check(row))),
      ...this.#replicas.endpoints().map((row) => this.#begin(`replicas of ${row.id}`, () => this.#replicas.check(row))),
    ]);
  }

  #begin(what: string, look: () => Promise<void>): Promise<void> | undefined {
    if (this.#looks.has(what)) return undefined;
    const looking = look()
      .catch((error: unknown) => this.#context.log.debug({ what, err: error }, 'autoscaling check failed'))
      .finally(() => this.#looks.delete(what));
    this.#looks.set(what, looking);
    return looking;
  }

  async #check(row: EndpointRow): Promise<void> {
    const { log } = this.#context;
    const load = await this.#endpoints.lifecycle.sizes?.load(row.id);
    if (load === undefined) return;
    log.debug({ endpointId: row.id, load }, 'sampled compute load');
    const sizeCu = row.size_cu!;
    const known = this.#seen.get(row.id);
    const earlier = known?.sizeCu === sizeCu && known.startedAtMs === row.started_at ? known.loads : [];
    const loads = withLoad(earlier, load);
    this.#seen.set(row.id, { sizeCu, startedAtMs: row.started_at, loads });
    const limits = { leastCu: row.autoscaling_limit_min_cu, greatestCu: row.autoscaling_limit_max_cu };
    const tooSmall = (this.#tooSmall.get(row.id) ?? []).filter(({ atMs }) => atMs > load.atMs - TOO_SMALL_MS);
    const decision = decideSize(loads, limits, sizeCu, Math.max(0, ...tooSmall.map((each) => each.sizeCu)));
    if (decision === undefined || !this.#endpoints.records.setSize(row, decision.sizeCu, decision.reason)) return;
    if (decision.sizeCu > sizeCu) this.#tooSmall.set(row.id, [...tooSmall, { sizeCu, atMs: load.atMs }]);
    changes.of(decision.cause).value++;
    log.info({ endpointId: row.id, fromCu: sizeCu, ...decision }, 'resizing compute');
    await this.#endpoints.lifecycle.resize(row.id, decision.reason);
  }
}
