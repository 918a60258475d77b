/**
 * Stores usage in the metadata database. Usage is added separately to the hour, day and month (UTC) in which it
 * occurred, so no rollup is needed. Additions collect in memory until `save`. The current month is also cached, because
 * every API response with a project or branch shows it.
 *
 * Invariant: a timeline's metered LSN is saved in the same transaction as its WAL bytes, so each byte counts once.
 */
import type { ControlContext } from '../core/context.ts';
import { addConsumption, chunksOf } from '../metadata/audit-and-usage/writes.ts';
import type { Metadata, Row } from '../metadata/metadata.ts';
import { db, lit } from '../metadata/query.ts';

export type ConsumptionRow = Row<'consumption_periods'>;
export type ConsumptionUnit = ConsumptionRow['unit'];
export type Usage = { -readonly [Name in keyof typeof NOTHING_USED]: number };

export interface ProjectUsage {
  readonly total: Usage;
  readonly byBranchId: Map<string, Usage>;
}

export const NOTHING_USED = {
  active_ms: 0,
  compute_ms: 0,
  written_bytes: 0,
  stored_byte_hours: 0,
  stored_bytes: 0,
} as const satisfies Partial<ConsumptionRow>;

export const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
/** How long hourly, daily and monthly rows are retained. This is slightly longer than Neon's API allows querying. */
const RETENTION_MS = { hour: 8 * DAY_MS, day: 62 * DAY_MS, month: 400 * DAY_MS } as const;
const UNITS = Object.keys(RETENTION_MS) as ConsumptionUnit[];

const PERIODS = db.selectFrom('consumption_periods').selectAll();
const BEGINNINGS = db.selectFrom('consumption_beginnings').select('at');

export class ConsumptionStore {
  /** The time at which metering began. */
  readonly begunAtMs: number;
  readonly #metadata: Metadata;
  readonly #now: () => number;
  /** The metered LSNs by timeline ID, including unsaved ones. */
  readonly #lsns: Map<string, number>;
  readonly #unsavedLsns = new Set<string>();
  readonly #unsavedRows = new Map<string, ConsumptionRow>();
  #isBeginningSaved: boolean;
  /** One month's usage by project ID, including unsaved usage. */
  #month: { readonly start: number; readonly used: Map<string, ProjectUsage> } | undefined;

  constructor({ metadata, now }: ControlContext) {
    this.#metadata = metadata;
    this.#now = now;
    const beginning = metadata.get(BEGINNINGS.orderBy('at'));
    this.#isBeginningSaved = beginning !== undefined;
    this.begunAtMs = beginning?.at ?? now();
    const lsns = metadata.all(db.selectFrom('consumption_lsns').selectAll());
    this.#lsns = new Map(lsns.map(({ timeline_id: id, lsn }) => [id, lsn]));
  }

  meteredLsn(timelineId: string): number | undefined {
    return this.#lsns.get(timelineId);
  }

  setMeteredLsn(timelineId: string, lsn: number): void {
    this.#lsns.set(timelineId, lsn);
    this.#unsavedLsns.add(timelineId);
  }

  add(projectId: string, branchId: string, atMs: number, used: Partial<Usage>): void {
    for (const unit of UNITS) {
      const start = startOf(unit, atMs);
      const row = { project_id: projectId, unit, start, branch_id: branchId, ...NOTHING_USED, ...used };
      mergeInto(this.#unsavedRows, keyOf(row), row);
      if (unit === 'month') this.#addToMonth(row);
    }
  }

  /** Writes all unsaved usage in one transaction. If that throws, the usage stays unsaved. */
  save(): void {
    if (this.#isBeginningSaved && this.#unsavedRows.size + this.#unsavedLsns.size === 0) return;
    const metadata = this.#metadata;
    const lsns = [...this.#unsavedLsns].map((id) => ({ timeline_id: id, lsn: this.#lsns.get(id)! }));
    metadata.transaction(() => {
      if (!this.#isBeginningSaved) metadata.insert('consumption_beginnings', { at: this.begunAtMs });
      addConsumption(metadata, [...this.#unsavedRows.values()], lsns);
    });
    this.#isBeginningSaved = true;
    this.#unsavedRows.clear();
    this.#unsavedLsns.clear();
  }

  /** Returns a project's usage in the current month. Only a month's first call queries the database. */
  thisMonth(projectId: string): ProjectUsage | undefined {
    const start = startOf('month', this.#now());
    if (this.#month?.start !== start) {
      const stored = this.#metadata.all(PERIODS.where('unit', '=', lit('month')).where('start', '=', start));
      this.#month = { start, used: new Map() };
      for (const row of [...stored, ...this.#unsavedRows.values()]) if (row.unit === 'month') this.#addToMonth(row);
    }
    return this.#month.used.get(projectId);
  }

  /**
   * Returns the project's usage rows, in time order, for the hours, days or months (`unit`) that start in `[from, to)`.
   */
  history(projectId: string, unit: ConsumptionUnit, from: number, to: number): ConsumptionRow[] {
    const ofProject = PERIODS.where('project_id', '=', projectId).where('unit', '=', unit);
    const stored = this.#metadata.all(ofProject.where('start', '>=', from).where('start', '<', to));
    const rows = new Map(stored.map((row) => [keyOf(row), row]));
    for (const [key, row] of this.#unsavedRows) {
      const isWanted = row.project_id === projectId && row.unit === unit && row.start >= from && row.start < to;
      if (isWanted) mergeInto(rows, key, row);
    }
    return [...rows.values()].sort((a, b) => a.start - b.start || (a.branch_id < b.branch_id ? -1 : 1));
  }

  /** Deletes expired rows, and whatever belongs to a project or timeline that no longer exists. */
  deleteObsolete(): void {
    const metadata = this.#metadata;
    const projects = new Set(metadata.all(db.selectFrom('projects').select('id')).map(({ id }) => id));
    const timelines = new Set(metadata.all(db.selectFrom('branches').select('timeline_id')).map((b) => b.timeline_id));
    const metered = db.selectFrom('consumption_periods').select('project_id').distinct();
    const goneProjects = metadata
      .all(metered.where('unit', '=', lit('month')))
      .flatMap(({ project_id: id }) => (projects.has(id) ? [] : id));
    const goneTimelines = [...this.#lsns.keys()].filter((id) => !timelines.has(id));
    const periods = db.deleteFrom('consumption_periods');
    metadata.transaction(() => {
      for (const unit of UNITS) {
        metadata.run(periods.where('unit', '=', unit).where('start', '<', this.#now() - RETENTION_MS[unit]));
      }
      for (const ids of chunksOf(goneProjects)) metadata.run(periods.where('project_id', 'in', ids));
      for (const ids of chunksOf(goneTimelines)) {
        metadata.run(db.deleteFrom('consumption_lsns').where('timeline_id', 'in', ids));
      }
    });
    for (const id of goneProjects) this.#month?.used.delete(id);
    for (const id of goneTimelines) {
      this.#lsns.delete(id);
      this.#unsavedLsns.delete(id);
    }
  }

  #addToMonth(row: ConsumptionRow): void {
    if (row.start !== this.#month?.start) return;
    const used = this.#month.used.get(row.project_id) ?? {
      total: { ...NOTHING_USED },
      byBranchId: new Map<string, Usage>(),
    };
    this.#month.used.set(row.project_id, used);
    const grownBytes = Math.max(0, row.stored_bytes - (used.byBranchId.get(row.branch_id)?.stored_bytes ?? 0));
    addTo(used.total, { ...row, stored_bytes: grownBytes });
    mergeInto(used.byBranchId, row.branch_id, row);
  }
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

export function addTo(sum: Usage, used: Readonly<Usage>): void {
  for (const name of Object.keys(NOTHING_USED) as (keyof Usage)[]) sum[name] += used[name];
}

/**
 * Adds `used` to the usage that `map` has under `key`, for the same branch and period. All figures are summed, except
 * the storage size, for which the greater value is taken.
 */
function mergeInto<Value extends Usage>(map: Map<string, Value>, key: string, used: Value): void {
  const known = map.get(key) ?? NOTHING_USED;
  const sum = { ...used };
  addTo(sum, known);
  map.set(key, { ...sum, stored_bytes: Math.max(known.stored_bytes, used.stored_bytes) });
}

function keyOf({ project_id: projectId, unit, start, branch_id: branchId }: ConsumptionRow): string {
  return `${projectId} ${unit} ${start} ${branchId}`;
}
