/**
 * A week of history for the metrics of endpoints, followed branches and Strata's processes, sampled every ten seconds
 * from the same source as `GET /metrics`. Sampling neither wakes an endpoint nor keeps it active, so a suspended
 * endpoint has a gap.
 *
 * Rows cover ten seconds for the last hour, five minutes for the last day, and half an hour for the last week
 * (`STEPS`). That is at most 1,000 rows per endpoint. For a counter, a row has the increase during `ms`. For a gauge,
 * it has the maximum. The data is in a file next to the metadata database (side-file.ts).
 */
import { expressionBuilder, sql, type SqlBool } from 'kysely';
import type { Logger } from '../../base/log.ts';
import type { Metric } from '../../base/metrics.ts';
import { SideFile, type SideFileKind } from '../core/side-file.ts';
import type { Condition } from '../metadata/conditions.ts';
import { lit, queryBuilder } from '../metadata/query.ts';

const SECOND_MS = 1000;
const MINUTE_MS = 60 * SECOND_MS;
const HOUR_MS = 60 * MINUTE_MS;
const DAY_MS = 24 * HOUR_MS;

/**
 * The periods for which the metric history can be shown. `lengthMs` is the length of the period, and `stepMs` is the
 * time that one row covers in that period.
 */
export const PERIODS = {
  hour: { lengthMs: HOUR_MS, stepMs: 10 * SECOND_MS },
  day: { lengthMs: DAY_MS, stepMs: 5 * MINUTE_MS },
  week: { lengthMs: 7 * DAY_MS, stepMs: 30 * MINUTE_MS },
} as const;
export type Period = keyof typeof PERIODS;
const STEPS = Object.values(PERIODS);

/**
 * The values that the metric history records, and the metrics that they come from. An endpoint's values come from its
 * Postgres, and a process reports its own.
 */
const FIGURES = {
  cpu_seconds: { grows: true, metrics: ['strata_compute_cpu_seconds_total', 'process_cpu_seconds_total'] },
  memory_bytes: { grows: false, metrics: ['strata_compute_memory_bytes', 'process_resident_memory_bytes'] },
  connections: { grows: false, metrics: ['strata_compute_sessions'] },
  pooled_clients: { grows: false, metrics: ['strata_pool_clients'] },
  transactions: { grows: true, metrics: ['strata_commits_total', 'strata_rollbacks_total'] },
  buffer_hits: { grows: true, metrics: ['strata_buffer_hits_total'] },
  buffer_reads: { grows: true, metrics: ['strata_buffer_reads_total'] },
  wal_bytes: { grows: true, metrics: ['strata_wal_bytes_total', 'strata_ingested_wal_bytes_total'] },
  wal_lag_bytes: { grows: false, metrics: ['strata_wal_lag_bytes', 'strata_wal_lag_max_bytes'] },
  replica_lag_bytes: { grows: false, metrics: ['strata_replica_lag_bytes'] },
  follow_lag_seconds: { grows: false, metrics: ['strata_follow_lag_seconds'] },
  retained_wal_bytes: { grows: false, metrics: ['strata_follow_retained_wal_bytes'] },
} as const;
type Figure = keyof typeof FIGURES;
const NAMES = Object.keys(FIGURES) as Figure[];
/** The values that belong to a followed branch, which may have no endpoint. */
const OF_BRANCH: readonly Figure[] = ['follow_lag_seconds', 'retained_wal_bytes'];
const FIGURE_OF = new Map<string, Figure>(NAMES.flatMap((name) => FIGURES[name].metrics.map((each) => [each, name])));

/**
 * The schema of the metric history's file. In the table `samples`, the column `subject` holds an endpoint ID, a
 * branch ID or a process name.
 */
const FILE: SideFileKind = {
  name: 'the metrics history',
  version: 1,
  schema: `
  CREATE TABLE samples (
    step_ms INTEGER NOT NULL, start INTEGER NOT NULL, subject TEXT NOT NULL, ms INTEGER NOT NULL,
    ${NAMES.map((name) => `${name} REAL`).join(', ')},
    PRIMARY KEY (step_ms, start, subject)
  ) STRICT, WITHOUT ROWID;
`,
  addedColumns: OF_BRANCH.map((name) => ({ table: 'samples', name, type: 'REAL' })),
};
const [ENDPOINT_IDS, BRANCH_IDS] = ['ep-*', 'br-*'];

type Figures = { readonly [Name in Figure]: number | null };
export interface HistoryRow extends Figures {
  readonly subject: string;
  readonly start: number;
  /**
   * The duration over which the counter increases in this metric history row were measured. 0 for the first sample
   * after a start.
   */
  readonly ms: number;
}

interface FileTables {
  readonly samples: HistoryRow & { readonly step_ms: number };
}

const db = queryBuilder<FileTables>();
const eb = expressionBuilder<FileTables, 'samples'>();

interface Reading {
  readonly atMs: number;
  readonly metrics: readonly Metric[];
  readonly figures: ReadonlyMap<string, Partial<Record<Figure, number>>>;
}

export interface MetricHistoryOptions {
  readonly path: string;
  /** Returns the metrics that `GET /metrics` serves. */
  readonly read: () => Promise<readonly Metric[]>;
  readonly now: () => number;
  readonly log: Logger;
}

export class MetricHistory {
  readonly #options: MetricHistoryOptions;
  readonly #file: SideFile;
  readonly #watchers = new Set<() => void>();
  #latest: Reading | undefined;
  #sampling: Promise<Reading> | undefined;
  #joinedAtMs = 0;
  #timer: NodeJS.Timeout | undefined;

  constructor(options: MetricHistoryOptions) {
    this.#options = options;
    this.#file = new SideFile(options.path, FILE, options.log);
  }

  start(): void {
    this.#timer = setInterval(() => {
      this.sample().catch((error: unknown) => {
        this.#options.log.error({ err: error }, 'could not record a sample in the metrics history');
      });
    }, PERIODS.hour.stepMs);
    this.#timer.unref();
  }

  async close(): Promise<void> {
    clearInterval(this.#timer);
    await this.#sampling?.catch(() => {});
    this.#file.close();
  }

  /** Calls `onSample` after each sample. Returns a function that unsubscribes. */
  watch(onSample: () => void): () => void {
    this.#watchers.add(onSample);
    return () => this.#watchers.delete(onSample);
  }

  /** Returns all metrics of the latest sample, which is at most ten seconds old. */
  async latest(): Promise<readonly Metric[]> {
    return (this.#latest ?? (await this.sample())).metrics;
  }

  /** Takes one sample of all metrics. A call made while a sample is in progress gets that sample. */
  sample(): Promise<Reading> {
    this.#sampling ??= this.#sample().finally(() => (this.#sampling = undefined));
    return this.#sampling;
  }

  /** Returns the metric history rows of an endpoint or a followed branch from `fromMs` on, in time order. */
  of(id: string, period: Period, fromMs?: number): HistoryRow[] {
    return this.#read(eb('subject', '=', id), period, fromMs);
  }

  /** Returns the metric history rows of Strata's own processes from `fromMs` on, in time order. */
  ofProcesses(period: Period, fromMs?: number): HistoryRow[] {
    const subject = eb.ref('subject');
    const isProcess = sql<SqlBool>`${subject} not glob ${ENDPOINT_IDS} and ${subject} not glob ${BRANCH_IDS}`;
    return this.#read(isProcess, period, fromMs);
  }

  #read(which: Condition, period: Period, fromMs = 0): HistoryRow[] {
    const { lengthMs, stepMs } = PERIODS[period];
    const oldestMs = this.#options.now() - lengthMs;
    return this.#file.all(
      joined(stepMs).where(which).where('start', '>=', Math.max(oldestMs, fromMs)).orderBy('start').orderBy('subject'),
    );
  }

  async #sample(): Promise<Reading> {
    const metrics = await this.#options.read();
    const reading = { atMs: this.#options.now(), metrics, figures: figuresOf(metrics) };
    const before = this.#latest;
    this.#latest = reading;
    this.#file.transaction(() => {
      for (const [subject, figures] of reading.figures) {
        // Record no metrics for an endpoint or service without a running process. The pool can still report clients of
        // a suspended endpoint.
        const isRecorded = figures.memory_bytes !== undefined || OF_BRANCH.some((name) => name in figures);
        if (isRecorded) this.#add(subject, reading.atMs, figures, before);
      }
      if (reading.atMs - this.#joinedAtMs >= PERIODS.day.stepMs) this.#joinOld(reading.atMs);
    });
    for (const onSample of this.#watchers) onSample();
    return reading;
  }

  #add(subject: string, atMs: number, figures: Partial<Record<Figure, number>>, last: Reading | undefined): void {
    const { stepMs } = PERIODS.hour;
    const before = last?.figures.get(subject);
    const isContinued = before?.memory_bytes !== undefined;
    const valueOf = (name: Figure): number | null => {
      const value = figures[name];
      if (value === undefined) return null;
      if (!FIGURES[name].grows) return value;
      const earlier = before?.[name];
      if (!isContinued || earlier === undefined) return null;
      // A value below the previous sample means that the counter was reset, so the whole value is the increase.
      return value < earlier ? value : value - earlier;
    };
    const values = Object.fromEntries(NAMES.map((name) => [name, valueOf(name)])) as Figures;
    const sample = { step_ms: stepMs, start: atMs - (atMs % stepMs), subject, ms: isContinued ? atMs - last!.atMs : 0 };
    this.#file.run(
      db
        .insertInto('samples')
        .orReplace()
        .values({ ...sample, ...values }),
    );
  }

  #joinOld(nowMs: number): void {
    this.#joinedAtMs = nowMs;
    STEPS.forEach(({ lengthMs, stepMs }, index) => {
      const next = STEPS[index + 1];
      const unit = next?.stepMs ?? stepMs;
      const beforeMs = nowMs - lengthMs - ((nowMs - lengthMs) % unit);
      const isOld = eb('step_ms', '=', stepMs).and('start', '<', beforeMs);
      if (next !== undefined) {
        this.#file.run(
          db
            .insertInto('samples')
            .orReplace()
            .columns(['subject', 'start', 'ms', ...NAMES, 'step_ms'])
            .expression(joined(unit).select(lit(unit).as('step_ms')).where(isOld)),
        );
      }
      this.#file.run(db.deleteFrom('samples').where(isOld));
    });
  }
}

/**
 * Builds a query that aggregates the metric samples into one row per `stepMs` and subject (an endpoint or a process).
 * The result has the columns `subject`, `start` and `ms`, followed by one for each name in `NAMES`.
 */
function joined(stepMs: number) {
  const start = eb('start', '-', eb('start', '%', lit(stepMs)));
  return db
    .selectFrom('samples')
    .select(['subject', start.as('start'), eb.fn.sum<number>('ms').as('ms')])
    .select(NAMES.map((name) => eb.fn<number | null>(FIGURES[name].grows ? 'sum' : 'max', [name]).as(name)))
    .groupBy(['subject', start]);
}

/** Groups the recorded values by branch or endpoint, or by process for samples without an endpoint label. */
function figuresOf(metrics: readonly Metric[]): Reading['figures'] {
  const subjects = new Map<string, Partial<Record<Figure, number>>>();
  for (const { name, samples } of metrics) {
    const figure = FIGURE_OF.get(name);
    if (figure === undefined) continue;
    for (const { labels, value } of samples) {
      const subject = OF_BRANCH.includes(figure) ? labels['branch'] : (labels['endpoint'] ?? labels['process']);
      if (subject === undefined) continue;
      const figures = subjects.get(subject) ?? {};
      figures[figure] = (figures[figure] ?? 0) + value;
      subjects.set(subject, figures);
    }
  }
  return subjects;
}
