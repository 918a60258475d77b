/**
 * Meters each branch's active time, WAL written and storage. Usage is added separately to the hour, day and month (UTC)
 * in which it occurred, so no rollup is needed. A deleted branch's usage is retained as long as its project. The data
 * is in a file next to the metadata database (side-file.ts).
 *
 * - Active time: every start, stop and resize changes the endpoint's row, and is tracked in memory. It is flushed each
 *   minute, so a crash loses at most a minute.
 * - WAL written: the advance of the branch's LSN since the last measurement. That LSN is stored, so nothing is lost.
 * - Storage: the size of the branch's own layers, times the time since the last measurement. A crash loses at most one
 *   interval. Nothing is counted while the platform is stopped.
 *
 * Network traffic is not metered, because clients talk to Postgres directly.
 */
import { sql } from 'kysely';
import type { TimelineStatus } from '../../api/control.ts';
import type { ControlContext } from '../core/context.ts';
import { SideFile, type SideFileKind } from '../core/side-file.ts';
import { IS_STORED } from '../metadata/conditions.ts';
import { db, lit, type Parameter, prepared, type Query, queryBuilder } from '../metadata/query.ts';
import type { BranchRow, EndpointRow, MetadataChange } from '../metadata/metadata.ts';
import { startLsnOf } from '../metadata/branch-versions.ts';

const AWAKE_INTERVAL_MS = 60_000;
const STORAGE_INTERVAL_MS = 10 * 60_000;
const BATCH_SIZE = 100;
const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;

/**
 * How long hourly, daily and monthly usage rows are retained. This is slightly longer than Neon's API allows querying.
 */
const RETENTION_MS = { hour: 8 * DAY_MS, day: 62 * DAY_MS, month: 400 * DAY_MS } as const;
export type ConsumptionUnit = keyof typeof RETENTION_MS;
const UNITS = Object.keys(RETENTION_MS) as ConsumptionUnit[];

const FILE: SideFileKind = {
  name: 'the consumption history',
  version: 1,
  schema: `
  CREATE TABLE consumption (
    project_id TEXT NOT NULL, unit TEXT NOT NULL, start INTEGER NOT NULL, branch_id TEXT NOT NULL,
    active_ms INTEGER NOT NULL, compute_ms REAL NOT NULL, written_bytes INTEGER NOT NULL,
    stored_byte_hours REAL NOT NULL, stored_bytes INTEGER NOT NULL,
    PRIMARY KEY (project_id, unit, start, branch_id)
  ) STRICT, WITHOUT ROWID;
  CREATE INDEX consumption_start ON consumption (unit, start);
  CREATE TABLE metered_wal (timeline_id TEXT PRIMARY KEY, lsn INTEGER NOT NULL) STRICT, WITHOUT ROWID;
  CREATE TABLE beginning (at INTEGER NOT NULL) STRICT;
`,
};

export interface Usage {
  active_ms: number;
  /** Active time multiplied by the endpoint's size in compute units. */
  compute_ms: number;
  written_bytes: number;
  stored_byte_hours: number;
  /** The largest storage size that was measured in the period. */
  stored_bytes: number;
}

export interface ConsumptionRow extends Usage {
  readonly unit: ConsumptionUnit;
  /** When the hour, day or month began. */
  readonly start: number;
  readonly project_id: string;
  readonly branch_id: string;
}

interface FileTables {
  readonly consumption: ConsumptionRow;
  readonly metered_wal: { readonly timeline_id: string; readonly lsn: number };
  readonly beginning: { readonly at: number };
}

const fileDb = queryBuilder<FileTables>();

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

export const NOTHING_USED: Readonly<Usage> = {
  active_ms: 0,
  compute_ms: 0,
  written_bytes: 0,
  stored_byte_hours: 0,
  stored_bytes: 0,
};

const MONTHS = fileDb.selectFrom('consumption').selectAll().where('unit', '=', lit('month'));

const monthOfProject = prepared((projectId: Parameter<string>, start: Parameter<number>) =>
  MONTHS.where('start', '=', start).where('project_id', '=', projectId),
);

const monthOfBranch = prepared((projectId: Parameter<string>, start: Parameter<number>, branchId: Parameter<string>) =>
  MONTHS.where('start', '=', start).where('project_id', '=', projectId).where('branch_id', '=', branchId),
);

const meteredLsnOf = prepared((timelineId: Parameter<string>) =>
  fileDb.selectFrom('metered_wal').select('lsn').where('timeline_id', '=', timelineId),
);

const addUsage = prepared(
  (
    project_id: Parameter<string>,
    branch_id: Parameter<string>,
    unit: Parameter<ConsumptionUnit>,
    start: Parameter<number>,
    active_ms: Parameter<number>,
    compute_ms: Parameter<number>,
    written_bytes: Parameter<number>,
    stored_byte_hours: Parameter<number>,
    stored_bytes: Parameter<number>,
  ) =>
    fileDb
      .insertInto('consumption')
      .values({
        project_id,
        branch_id,
        unit,
        start,
        active_ms,
        compute_ms,
        written_bytes,
        stored_byte_hours,
        stored_bytes,
      })
      .onConflict((conflict) =>
        conflict.doUpdateSet((eb) => ({
          active_ms: eb('consumption.active_ms', '+', eb.ref('excluded.active_ms')),
          compute_ms: eb('consumption.compute_ms', '+', eb.ref('excluded.compute_ms')),
          written_bytes: eb('consumption.written_bytes', '+', eb.ref('excluded.written_bytes')),
          stored_byte_hours: eb('consumption.stored_byte_hours', '+', eb.ref('excluded.stored_byte_hours')),
          stored_bytes: eb.fn<number>('max', ['consumption.stored_bytes', 'excluded.stored_bytes']),
        })),
      ),
);

export class Consumption {
  readonly #context: ControlContext;
  readonly #file: SideFile;
  readonly #openedAtMs: number;
  /** The time at which the file that stores usage data was created. */
  readonly #begunAtMs: number;
  /** The time of the last storage measurement, by branch ID. */
  readonly #seenAtMs = new Map<string, number>();
  /**
   * The current interval of active time of each running endpoint, by endpoint ID. The value is undefined if the
   * metadata showed the endpoint as active when the platform started. Such an endpoint is not metered, because its
   * compute died when the platform stopped.
   */
  readonly #running = new Map<string, AwakeTime | undefined>();
  /** Finished intervals of compute activity that have not been written to the usage file yet. */
  readonly #ended: AwakeTime[] = [];
  readonly #stopWatching: () => void;
  readonly #timers: NodeJS.Timeout[] = [];
  #measuring: Promise<void> | undefined;

  private constructor(context: ControlContext, file: SideFile) {
    this.#context = context;
    this.#file = file;
    this.#openedAtMs = context.now();
    const [beginning] = file.all(fileDb.selectFrom('beginning').select('at'));
    if (beginning === undefined) file.run(fileDb.insertInto('beginning').values({ at: this.#openedAtMs }));
    this.#begunAtMs = beginning?.at ?? this.#openedAtMs;
    for (const { id } of this.#endpoints()) this.#running.set(id, undefined);
    this.#stopWatching = context.metadata.watch((changes) => this.#noteChanges(changes));
  }

  /** Opens the consumption file. Call it before any compute starts. */
  static open(path: string, context: ControlContext): Consumption {
    return new Consumption(context, new SideFile(path, FILE, context.log));
  }

  start(): void {
    const { log } = this.#context;
    const failed = (error: unknown): void => log.error({ err: error }, 'could not record consumption');
    const noteAwake = (): void => {
      try {
        this.noteAwake();
      } catch (error) {
        failed(error);
      }
    };
    this.#timers.push(setInterval(noteAwake, AWAKE_INTERVAL_MS));
    const measure = (): void => {
      if (this.#measuring !== undefined) return;
      this.#measuring = this.measure()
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
    this.#file.close();
  }

  /** Flushes the computes' active time up to now. */
  noteAwake(): void {
    const nowMs = this.#context.now();
    this.#file.transaction(() => {
      for (const { projectId, branchId, computeUnits, since, until } of this.#awakeTimes()) {
        for (const { start, end } of hoursOf(since, until ?? nowMs)) {
          const active = end - start;
          this.#add(projectId, branchId, start, { active_ms: active, compute_ms: active * computeUnits });
        }
      }
    });
    this.#ended.length = 0;
    for (const time of this.#running.values()) if (time !== undefined) time.since = Math.max(time.since, nowMs);
  }

  /**
   * Measures the WAL and storage of a project's branches. Without `projectId`, measures all branches and deletes
   * expired rows.
   */
  async measure(projectId?: string): Promise<void> {
    const { metadata } = this.#context;
    const stored = db.selectFrom('branches').selectAll().where(IS_STORED);
    const branches = metadata.all(projectId === undefined ? stored : stored.where('project_id', '=', projectId));
    // Measure the branches' usage in batches: each batch shares one transaction, but is short enough not to block other
    // work.
    for (let first = 0; first < branches.length; first += BATCH_SIZE) {
      const batch = branches.slice(first, first + BATCH_SIZE);
      const found = await Promise.all(batch.map(async (branch) => ({ branch, status: await this.#statusOf(branch) })));
      this.#file.transaction(() => {
        for (const { branch, status } of found) if (status !== undefined) this.#note(branch, status);
      });
    }
    if (projectId === undefined) this.#forget(new Set(branches.map((branch) => branch.id)));
  }

  /** Returns the current month's usage of a project, or of one of its branches. */
  thisMonth(projectId: string, branchId?: string): Usage {
    const sum = { ...NOTHING_USED };
    for (const used of this.branchesThisMonth(projectId, branchId).values()) addTo(sum, used);
    return sum;
  }

  /**
   * Returns the current month's usage by branch ID, for one branch if `branchId` is given. Branches without usage are
   * omitted.
   */
  branchesThisMonth(projectId: string, branchId?: string): ReadonlyMap<string, Usage> {
    const { now } = this.#context;
    const start = startOf('month', now());
    const query = branchId === undefined ? monthOfProject(projectId, start) : monthOfBranch(projectId, start, branchId);
    const used = new Map<string, Usage>(this.#file.all(query).map((row) => [row.branch_id, row]));
    for (const time of this.#awakeTimes()) {
      if (time.projectId !== projectId || (branchId !== undefined && time.branchId !== branchId)) continue;
      const active = Math.max(0, (time.until ?? now()) - Math.max(time.since, start));
      const sum = { ...NOTHING_USED, active_ms: active, compute_ms: active * time.computeUnits };
      addTo(sum, used.get(time.branchId) ?? NOTHING_USED);
      used.set(time.branchId, sum);
    }
    return used;
  }

  /**
   * Returns the usage rows from the period that contains `from` up to the last period that starts before `to`, in time
   * order.
   */
  history(projectId: string, unit: ConsumptionUnit, from: number, to: number): ConsumptionRow[] {
    return this.#file.all(
      fileDb
        .selectFrom('consumption')
        .selectAll()
        .where('project_id', '=', projectId)
        .where('unit', '=', unit)
        .where('start', '>=', startOf(unit, from))
        .where('start', '<', to)
        .orderBy('start')
        .orderBy('branch_id'),
    );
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
    const [known] = this.#file.all(meteredLsnOf(timelineId));
    // WAL that was written before metering began is not attributed to the current hour.
    const fromLsn = known?.lsn ?? (branch.created_at < this.#begunAtMs ? newestLsn : startLsnOf(branch));
    // Never move the stored LSN back, because a concurrent measurement may already have stored a later one.
    if (known === undefined || newestLsn > fromLsn) {
      this.#file.run(fileDb.insertInto('metered_wal').orReplace().values({ timeline_id: timelineId, lsn: newestLsn }));
      if (newestLsn > fromLsn) this.#add(projectId, id, now(), { written_bytes: newestLsn - fromLsn });
    }
    const seenAtMs = this.#seenAtMs.get(id) ?? Math.max(this.#openedAtMs, branch.created_at);
    this.#seenAtMs.set(id, now());
    if (storedBytes === 0) return;
    for (const { start, end } of hoursOf(seenAtMs, now())) {
      const byteHours = (storedBytes * (end - start)) / HOUR_MS;
      this.#add(projectId, id, start, { stored_byte_hours: byteHours, stored_bytes: storedBytes });
    }
  }

  #add(projectId: string, branchId: string, atMs: number, used: Partial<Usage>): void {
    const usage = { ...NOTHING_USED, ...used };
    for (const unit of UNITS) {
      this.#file.run(
        addUsage(
          projectId,
          branchId,
          unit,
          startOf(unit, atMs),
          usage.active_ms,
          usage.compute_ms,
          usage.written_bytes,
          usage.stored_byte_hours,
          usage.stored_bytes,
        ),
      );
    }
  }

  #forget(stored: ReadonlySet<string>): void {
    const { metadata, now } = this.#context;
    for (const id of this.#seenAtMs.keys()) if (!stored.has(id)) this.#seenAtMs.delete(id);
    const idsOf = (query: Query<{ id: string }>) =>
      sql<string>`(select value from json_each(${JSON.stringify(metadata.all(query).map((row) => row.id))}))`;
    const projects = idsOf(db.selectFrom('projects').select('id'));
    const timelines = idsOf(db.selectFrom('branches').select('timeline_id as id'));
    this.#file.transaction(() => {
      for (const unit of UNITS) {
        this.#file.run(
          fileDb
            .deleteFrom('consumption')
            .where('unit', '=', unit)
            .where('start', '<', now() - RETENTION_MS[unit]),
        );
      }
      this.#file.run(fileDb.deleteFrom('consumption').where('project_id', 'not in', projects));
      this.#file.run(fileDb.deleteFrom('metered_wal').where('timeline_id', 'not in', timelines));
    });
  }
}

export function addTo(sum: Usage, used: Readonly<Usage>): void {
  for (const name of Object.keys(NOTHING_USED) as (keyof Usage)[]) sum[name] += used[name];
}

/** Returns the start of the UTC hour, day or month that contains `timeMs`. */
export function startOf(unit: ConsumptionUnit, timeMs: number): number {
  if (unit !== 'month') return timeMs - (timeMs % (unit === 'hour' ? HOUR_MS : DAY_MS));
  const time = new Date(timeMs);
  return Date.UTC(time.getUTCFullYear(), time.getUTCMonth());
}

export function endOf(unit: ConsumptionUnit, startMs: number): number {
  if (unit !== 'month') return startMs + (unit === 'hour' ? HOUR_MS : DAY_MS);
  const time = new Date(startMs);
  return Date.UTC(time.getUTCFullYear(), time.getUTCMonth() + 1);
}

/** Splits the interval `[from, to)` at hour boundaries. */
function* hoursOf(fromMs: number, toMs: number): Generator<{ readonly start: number; readonly end: number }> {
  for (let start = fromMs; start < toMs;) {
    const end = Math.min(toMs, endOf('hour', startOf('hour', start)));
    yield { start, end };
    start = end;
  }
}
