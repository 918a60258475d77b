/**
 * Meters each branch's active time, WAL written and storage (consumption-store.ts). A deleted branch's usage is
 * retained as long as its project.
 *
 * - Active time: every start, stop and resize changes the endpoint's row, and is tracked in memory. It is flushed each
 *   minute, so a crash loses at most a minute.
 * - WAL written: the advance of the branch's LSN since the last measurement. That LSN is stored, so nothing is lost.
 * - Storage: the size of the branch's own layers, times the time since the last measurement. A crash loses at most one
 *   interval, which is an hour for an unused branch. Nothing is counted while the platform is stopped.
 *
 * Network traffic is not metered, because clients talk to Postgres directly.
 */
import type { TimelineStatus } from '../../api/control.ts';
import type { ControlContext } from '../core/context.ts';
import { IS_STORED } from '../metadata/conditions.ts';
import { db, lit, type Parameter, prepared } from '../metadata/query.ts';
import type { BranchRow, EndpointRow, MetadataChange } from '../metadata/metadata.ts';
import { startLsnOf } from '../metadata/branch-versions.ts';
import {
  addTo,
  type ConsumptionRow,
  ConsumptionStore,
  type ConsumptionUnit,
  endOf,
  HOUR_MS,
  NOTHING_USED,
  startOf,
  type Usage,
} from './consumption-store.ts';

const AWAKE_INTERVAL_MS = 60_000;
const STORAGE_INTERVAL_MS = 10 * 60_000;
/** A branch that no compute has used since its last measurement is measured this rarely. */
const UNUSED_INTERVAL_MS = 55 * 60_000;
const BATCH_SIZE = 100;

/** The endpoint columns that metering needs. Only these are read, because there may be many endpoints. */
const COMPUTE_COLUMNS = [
  'id',
  'project_id',
  'branch_id',
  'state',
  'size_cu',
  'autoscaling_limit_max_cu',
  'updated_at',
  'deleted_at',
] as const;
type ComputeRow = Pick<EndpointRow, (typeof COMPUTE_COLUMNS)[number]>;

const COMPUTES = db.selectFrom('endpoints').select(COMPUTE_COLUMNS);
const ACTIVE_COMPUTES = COMPUTES.where('state', '=', lit('active')).where('deleted_at', 'is', null);
const computeOf = prepared((id: Parameter<string>) => COMPUTES.where('id', '=', id));

/** An interval during which a compute ran at one size. The part that has not been flushed is lost in a crash. */
interface AwakeTime {
  readonly projectId: string;
  readonly branchId: string;
  readonly computeUnits: number;
  since: number;
  until?: number;
}

export class Consumption {
  readonly #context: ControlContext;
  readonly #store: ConsumptionStore;
  readonly #openedAtMs: number;
  /** The time of the last storage measurement, by branch ID. */
  readonly #seenAtMs = new Map<string, number>();
  /** The branches whose endpoints have changed since the last periodic measurement. */
  #usedIds = new Set<string>();
  /**
   * The current interval of active time of each running endpoint, by endpoint ID. The value is undefined if the
   * metadata showed the endpoint as active when the platform started. Such an endpoint is not metered, because its
   * compute died when the platform stopped.
   */
  readonly #running = new Map<string, AwakeTime | undefined>();
  /** Finished intervals of compute activity that have not been added to the store yet. */
  readonly #ended: AwakeTime[] = [];
  readonly #stopWatching: () => void;
  readonly #timers: NodeJS.Timeout[] = [];
  #measuring: Promise<void> | undefined;

  /** Creates the usage meter, which tracks computes from then on. Call it before any compute starts. */
  constructor(context: ControlContext) {
    this.#context = context;
    this.#store = new ConsumptionStore(context);
    this.#openedAtMs = context.now();
    for (const { id } of this.#endpoints()) this.#running.set(id, undefined);
    this.#stopWatching = context.metadata.watch((changes) => this.#noteChanges(changes));
  }

  start(): void {
    const failed = (error: unknown): void => this.#context.log.error({ err: error }, 'could not record consumption');
    this.noteAwake();
    this.#timers.push(setInterval(() => this.noteAwake(), AWAKE_INTERVAL_MS));
    const measure = (): void => {
      if (this.#measuring !== undefined) return;
      this.#measuring = this.measureDue()
        .catch(failed)
        .finally(() => (this.#measuring = undefined));
    };
    this.#timers.push(setInterval(measure, STORAGE_INTERVAL_MS));
    for (const timer of this.#timers) timer.unref();
  }

  async close(): Promise<void> {
    for (const timer of this.#timers) clearInterval(timer);
    await this.#measuring;
    this.#stopWatching();
    this.noteAwake();
  }

  /** Saves the time for which computes have been active so far. If saving fails, the next call saves that time too. */
  noteAwake(): void {
    this.#addAwakeTimes();
    try {
      this.#save();
    } catch (error) {
      this.#context.log.error({ err: error }, 'could not record consumption');
    }
  }

  /** The periodic measurement. It skips unused branches until their hour has passed, because most branches are. */
  measureDue(): Promise<void> {
    const usedIds = this.#usedIds;
    this.#usedIds = new Set(Array.from(this.#awakeTimes(), ({ branchId }) => branchId));
    const dueMs = this.#context.now() - UNUSED_INTERVAL_MS;
    const isDue = ({ id, follow_method: method }: BranchRow): boolean =>
      usedIds.has(id) || method !== null || (this.#seenAtMs.get(id) ?? -Infinity) <= dueMs;
    return this.measure(undefined, isDue);
  }

  /**
   * Measures how much WAL branches have written and how much storage they use. With `projectId`, it measures that
   * project's branches and does not save the result yet. Without it, it measures all branches, saves the usage and
   * deletes expired usage rows.
   */
  async measure(projectId?: string, isDue: (branch: BranchRow) => boolean = () => true): Promise<void> {
    const { metadata } = this.#context;
    const stored = db.selectFrom('branches').selectAll().where(IS_STORED);
    const branches = metadata.all(projectId === undefined ? stored : stored.where('project_id', '=', projectId));
    const due = branches.filter(isDue);
    // Measure the branches' usage in batches: each batch shares one transaction, but is short enough not to block other
    // work.
    for (let first = 0; first < due.length; first += BATCH_SIZE) {
      const batch = due.slice(first, first + BATCH_SIZE);
      const found = await Promise.all(batch.map(async (branch) => ({ branch, status: await this.#statusOf(branch) })));
      for (const { branch, status } of found) if (status !== undefined) this.#note(branch, status);
      if (projectId === undefined) this.#save();
    }
    if (projectId !== undefined) return;
    const measured = new Set(branches.map((branch) => branch.id));
    for (const id of this.#seenAtMs.keys()) if (!measured.has(id)) this.#seenAtMs.delete(id);
    this.#store.deleteObsolete();
  }

  /** Returns the current month's usage of a project, or of one of its branches. */
  thisMonth(projectId: string, branchId?: string): Usage {
    if (branchId !== undefined) return this.branchesThisMonth(projectId, [branchId]).get(branchId)!;
    const sum = { ...(this.#store.thisMonth(projectId)?.total ?? NOTHING_USED) };
    for (const time of this.#awakeTimes()) if (time.projectId === projectId) addTo(sum, this.#usedThisMonth(time));
    return sum;
  }

  /** Returns the current month's usage of some branches of a project, by branch ID. */
  branchesThisMonth(projectId: string, branchIds: readonly string[]): ReadonlyMap<string, Usage> {
    const stored = this.#store.thisMonth(projectId)?.byBranchId;
    const used = new Map(branchIds.map((id) => [id, { ...NOTHING_USED }]));
    for (const [id, sum] of used) addTo(sum, stored?.get(id) ?? NOTHING_USED);
    for (const time of this.#awakeTimes()) {
      const sum = used.get(time.branchId);
      if (sum !== undefined) addTo(sum, this.#usedThisMonth(time));
    }
    return used;
  }

  #usedThisMonth({ since, until, computeUnits }: AwakeTime): Usage {
    const nowMs = this.#context.now();
    const active = Math.max(0, (until ?? nowMs) - Math.max(since, startOf('month', nowMs)));
    return { ...NOTHING_USED, active_ms: active, compute_ms: active * computeUnits };
  }

  /**
   * Returns the usage rows from the period that contains `from` up to the last period that starts before `to`, in time
   * order.
   */
  history(projectId: string, unit: ConsumptionUnit, from: number, to: number): ConsumptionRow[] {
    this.#addAwakeTimes();
    return this.#store.history(projectId, unit, startOf(unit, from), to);
  }

  /** On a full disk, usage stays in memory, so that it does not use up the space that is reserved for emergencies. */
  #save(): void {
    if (this.#context.disk?.level !== 'exhausted') this.#store.save();
  }

  #addAwakeTimes(): void {
    const nowMs = this.#context.now();
    for (const { projectId, branchId, computeUnits, since, until } of this.#awakeTimes()) {
      for (const { start, end } of hoursOf(since, until ?? nowMs)) {
        const active = end - start;
        this.#store.add(projectId, branchId, start, { active_ms: active, compute_ms: active * computeUnits });
      }
    }
    this.#ended.length = 0;
    for (const time of this.#running.values()) if (time !== undefined) time.since = Math.max(time.since, nowMs);
  }

  *#awakeTimes(): Generator<AwakeTime> {
    yield* this.#ended;
    for (const time of this.#running.values()) if (time !== undefined) yield time;
  }

  /** Returns the endpoint with the given ID, or all active endpoints if `id` is undefined. */
  #endpoints(id?: MetadataChange['id']): ComputeRow[] {
    return this.#context.metadata.all(id === undefined ? ACTIVE_COMPUTES : computeOf(String(id)));
  }

  #noteChanges(changes: readonly MetadataChange[]): void {
    const ids = new Set(changes.flatMap(({ table, id }) => (table === 'endpoints' ? [id] : [])));
    if (!ids.has(undefined)) {
      for (const id of ids) for (const row of this.#endpoints(id)) this.#noteCompute(row);
      return;
    }
    const active = this.#endpoints();
    for (const row of active) this.#noteCompute(row);
    const activeIds = new Set(active.map(({ id }) => id));
    for (const id of this.#running.keys()) {
      if (activeIds.has(id)) continue;
      const [row] = this.#endpoints(id);
      this.#end(id, row?.deleted_at ?? row?.updated_at ?? this.#context.now());
    }
  }

  #noteCompute(row: ComputeRow): void {
    const { id, project_id: projectId, branch_id: branchId, updated_at: since } = row;
    this.#usedIds.add(branchId);
    const computeUnits = row.size_cu ?? row.autoscaling_limit_max_cu;
    if (row.state !== 'active' || row.deleted_at !== null) return this.#end(id, row.deleted_at ?? since);
    if (this.#running.has(id)) {
      const known = this.#running.get(id);
      if (known === undefined || known.computeUnits === computeUnits) return;
      this.#end(id, since);
    }
    this.#running.set(id, { projectId, branchId, computeUnits, since });
  }

  #end(id: string, atMs: number): void {
    const time = this.#running.get(id);
    if (time !== undefined) this.#ended.push({ ...time, until: Math.max(time.since, atMs) });
    this.#running.delete(id);
  }

  #statusOf({ id, timeline_id: timelineId }: BranchRow): Promise<TimelineStatus | undefined> {
    const { storage, log } = this.#context;
    return storage.status(timelineId).catch((error: unknown) => {
      log.debug({ err: error, branchId: id }, 'could not read the storage size of a branch');
      return undefined;
    });
  }

  #note(branch: BranchRow, { newestLsn, storedBytes }: TimelineStatus): void {
    const { now } = this.#context;
    const { id, project_id: projectId, timeline_id: timelineId } = branch;
    const known = this.#store.meteredLsn(timelineId);
    // Count WAL from the last metered LSN. If there is none and the branch is older than usage metering, count from its
    // current LSN, so that its earlier WAL is not attributed to the current hour.
    const fromLsn = known ?? (branch.created_at < this.#store.begunAtMs ? newestLsn : startLsnOf(branch));
    // Never move the stored LSN back, because a concurrent measurement may already have stored a later one.
    if (known === undefined || newestLsn > fromLsn) {
      this.#store.setMeteredLsn(timelineId, newestLsn);
      if (newestLsn > fromLsn) this.#store.add(projectId, id, now(), { written_bytes: newestLsn - fromLsn });
    }
    const seenAtMs = this.#seenAtMs.get(id) ?? Math.max(this.#openedAtMs, branch.created_at);
    this.#seenAtMs.set(id, now());
    if (storedBytes === 0) return;
    for (const { start, end } of hoursOf(seenAtMs, now())) {
      const byteHours = (storedBytes * (end - start)) / HOUR_MS;
      this.#store.add(projectId, id, start, { stored_byte_hours: byteHours, stored_bytes: storedBytes });
    }
  }
}

/** Splits the interval `[from, to)` at hour boundaries. */
function* hoursOf(fromMs: number, toMs: number): Generator<{ readonly start: number; readonly end: number }> {
  for (let start = fromMs; start < toMs;) {
    const end = Math.min(toMs, endOf('hour', startOf('hour', start)));
    yield { start, end };
    start = end;
  }
}
