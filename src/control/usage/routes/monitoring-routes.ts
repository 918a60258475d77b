/**
 * Monitoring routes: the last hour, day or week of the metrics of endpoints and Strata's processes (metric-history.ts),
 * and which processes are unresponsive. Neon's API has no equivalent.
 */
import type { EndpointSample, MetricsQuery, ProcessSample, Service } from '../../../api/v2/monitoring.ts';
import { StrataError } from '../../../base/errors.ts';
import type { Metric } from '../../../base/metrics.ts';
import { packageVersion } from '../../../base/process/package-version.ts';
import { progressOf } from '../../../base/request-progress.ts';
import type { Consumption } from '../consumption.ts';
import { type HistoryRow, type MetricHistory, type Period, PERIODS } from '../metric-history.ts';
import { formatTimestampMs } from '../../core/timestamps.ts';
import type { ApiScope } from '../../routes/serve.ts';

/**
 * How far back the history of storage sizes goes. Storage is measured every ten minutes and aggregated by hour
 * (consumption.ts).
 */
const STORAGE_PERIOD_MS = PERIODS.week.lengthMs;

export function registerMonitoring(
  { serve, control }: ApiScope,
  history: MetricHistory,
  consumption: Consumption | undefined,
): void {
  const shownPeriod = (period: Period) => ({
    period,
    to: formatTimestampMs(control.context.now()),
    step_seconds: PERIODS[period].stepMs / 1000,
  });
  serve('GET /projects/:project/endpoints/:endpoint/metrics', ({ params, query }) => {
    const { id } = control.endpoints.records.get(params.project, params.endpoint);
    const { period, fromMs } = windowOf(query);
    return { ...shownPeriod(period), samples: history.of(id, period, fromMs).map(ofEndpoint) };
  });
  serve('GET /projects/:project/branches/:branch/metrics', ({ branch: { id }, query }) => {
    const { period, fromMs } = windowOf(query);
    const samples = history.of(id, period, fromMs).map((row) => ({
      at: formatTimestampMs(row.start),
      follow_lag_seconds: row.follow_lag_seconds,
      retained_wal_bytes: row.retained_wal_bytes,
    }));
    return { ...shownPeriod(period), samples };
  });
  // Read the package version only once, because an upgrade replaces package.json before the platform restarts.
  const version = packageVersion();
  serve('GET /version', () => ({ version }));
  serve('GET /requests/:request/progress', ({ params }) => {
    const progress = progressOf(params.request);
    if (progress === undefined)
      throw new StrataError('not-found', `request ${params.request} has reported no progress`);
    return { progress };
  });
  const isCluster = control.context.config.hasStandbys === true;
  serve('GET /services', async () => ({ services: servicesOf(await history.latest(), isCluster) }));
  serve('GET /services/metrics', ({ query }) => {
    const { period, fromMs } = windowOf(query);
    const rows = Map.groupBy(history.ofProcesses(period, fromMs), (row) => row.subject);
    return {
      ...shownPeriod(period),
      services: [...rows].map(([name, its]) => ({ name, samples: its.map(ofProcess) })),
    };
  });
  if (consumption === undefined) return;
  serve('GET /projects/:project/storage/history', async ({ project: { id } }) => {
    await consumption.measure(id);
    const nowMs = control.context.now();
    const rows = consumption.history(id, 'hour', nowMs - STORAGE_PERIOD_MS, nowMs + 1);
    return {
      branches: [...Map.groupBy(rows, (row) => row.branch_id)].map(([branch_id, its]) => ({
        branch_id,
        samples: its
          .filter((row) => row.stored_bytes > 0)
          .map((row) => ({ at: formatTimestampMs(row.start), stored_bytes: row.stored_bytes })),
      })),
    };
  });
}

function windowOf({ period = 'hour', from }: MetricsQuery): { period: Period; fromMs: number } {
  const fromMs = from === undefined ? 0 : Date.parse(from);
  if (!Number.isNaN(fromMs)) return { period, fromMs };
  throw new StrataError('bad-request', `from must be a time such as 2026-01-31T00:00:00Z, not ${JSON.stringify(from)}`);
}

function ofProcess(row: HistoryRow): ProcessSample {
  return {
    at: formatTimestampMs(row.start),
    processors: perSecond(row.cpu_seconds, row),
    memory_bytes: row.memory_bytes,
    wal_bytes_per_second: perSecond(row.wal_bytes, row),
    wal_lag_bytes: row.wal_lag_bytes,
  };
}

function ofEndpoint(row: HistoryRow): EndpointSample {
  const { buffer_hits: hits, buffer_reads: reads } = row;
  const looks = (hits ?? 0) + (reads ?? 0);
  return {
    ...ofProcess(row),
    connections: row.connections,
    pooled_clients: row.pooled_clients,
    transactions_per_second: perSecond(row.transactions, row),
    replica_lag_bytes: row.replica_lag_bytes,
    cache_hit_ratio: looks === 0 ? null : (hits ?? 0) / looks,
  };
}

function perSecond(value: number | null, { ms }: HistoryRow): number | null {
  return value === null || ms === 0 ? null : (value * 1000) / ms;
}

function servicesOf(metrics: readonly Metric[], isCluster: boolean): Service[] {
  const valueOf = (name: string, service: string): number | undefined =>
    metrics
      .filter((metric) => metric.name === name)
      .flatMap((metric) => metric.samples)
      .find(({ labels }) => labels['process'] === service)?.value;
  const children = (metrics.find(({ name }) => name === 'strata_process_up')?.samples ?? []).toSorted((a, b) =>
    a.labels['process']! < b.labels['process']! ? -1 : 1,
  );
  const states = new Map([
    ['platform', true],
    ...children.map(({ labels, value }) => [labels['process']!, value === 1] as const),
  ]);
  return [...states].map(([name, isUp]) => {
    const startedAt = valueOf('process_start_time_seconds', name);
    return {
      name,
      state: isUp ? 'up' : 'silent',
      restart_count: valueOf('strata_process_restarts_total', name) ?? 0,
      ...(startedAt === undefined ? {} : { started_at: formatTimestampMs(startedAt * 1000) }),
      ...(isUp
        ? {}
        : isCluster
          ? adviceForNode(name)
          : { problem: consequenceOf(name, states), next_step: nextStepFor(name) }),
    };
  });
}

const WITHOUT_NODE: Readonly<Record<string, string>> = {
  agent: 'its endpoints wake on another agent, if there is one',
  pageserver: 'its projects move to another pageserver, if there is one',
  proxy: 'its clients must connect to another proxy',
  safekeeper: 'commits continue while two safekeepers of its group respond',
};

function adviceForNode(name: string): Pick<Service, 'problem' | 'next_step'> {
  return {
    problem: `Not responding: ${WITHOUT_NODE[name.replace(/-\d+$/, '')]}.`,
    next_step: 'Check that the role runs on its host and reaches the control plane. Its log is in its data directory.',
  };
}

function consequenceOf(name: string, states: ReadonlyMap<string, boolean>): string {
  if (name === 'pageserver') return 'Not responding: reads of uncached pages wait for the pageserver.';
  if (name === 'proxy') return 'Not responding: new connections fail.';
  const safekeepers = [...states].filter(([each]) => each.startsWith('safekeeper-'));
  const upCount = safekeepers.filter(([, isUp]) => isUp).length;
  return upCount > safekeepers.length / 2
    ? 'Not responding: the other safekeepers continue without it.'
    : 'Not responding: commits and wakes wait for a majority of the safekeepers.';
}

function nextStepFor(name: string): string {
  return `Strata restarts the process within a minute. If the problem persists, check its log: strata logs ${name}`;
}
