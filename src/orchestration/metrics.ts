/**
 * Collects the metrics of all processes for `GET /metrics`. Nothing is stored between requests: each process has its
 * own counters, and other values are read on demand.
 */
import { sharedTurn } from '../base/concurrency/own-turn.ts';
import { type Labels, type Metric, readCounted } from '../base/metrics.ts';
import type { CacheUse } from '../compute/pgdata/page-map.ts';
import type { PostgresStatistics } from '../compute/admin/statistics.ts';
import { BLOCK_SIZE } from '../postgres/page-size.ts';
import type { AnyCompute } from '../agent/computes.ts';
import { inTime } from '../agent/optional-timeout.ts';
import { type ProcessUsage, usageWithChildren } from '../agent/resources/process-usage.ts';
import { replicaLagBytes } from '../agent/replica-lag.ts';

/** Maximum number of computes in one metrics response, at about twenty samples each. Further computes are omitted. */
export const COMPUTES_MAX = 200;

/**
 * Combines this process's metrics with those of the platform's other processes. In `others`, a process that did not
 * respond has undefined metrics.
 */
export function processMetrics(
  version: string,
  others: readonly (readonly [name: string, metrics: readonly Metric[] | undefined])[],
): Metric[] {
  const named = (process: string, metrics: readonly Metric[]): Metric[] =>
    metrics.map((metric) => ({
      ...metric,
      samples: metric.samples.map((sample) => ({ ...sample, labels: { process, ...sample.labels } })),
    }));
  return [
    {
      name: 'strata_info',
      help: 'Version of the running platform',
      type: 'gauge',
      samples: [{ labels: { version }, value: 1 }],
    },
    {
      name: 'strata_process_up',
      help: '1 if the process responds, otherwise 0',
      type: 'gauge',
      samples: others.map(([process, metrics]) => ({ labels: { process }, value: metrics === undefined ? 0 : 1 })),
    },
    ...named('platform', readCounted()),
    ...others.flatMap(([name, metrics]) => named(name, metrics ?? [])),
  ];
}

interface ComputeReading {
  readonly usage: ProcessUsage | undefined;
  readonly cache: CacheUse | undefined;
  readonly statistics: PostgresStatistics | undefined;
  readonly lagBytes: number | undefined;
}

export async function computeMetrics(
  computes: readonly (readonly [endpoint: string, compute: AnyCompute])[],
): Promise<Metric[]> {
  const readings = await Promise.all(computes.map(([, compute]) => read(compute)));
  const metric = (
    name: string,
    help: string,
    valuesOf: (index: number) => readonly (readonly [value: number | null | undefined, labels?: Labels])[],
  ): Metric => ({
    name,
    help,
    type: name.endsWith('_total') ? 'counter' : 'gauge',
    samples: computes.flatMap(([endpoint], index) =>
      valuesOf(index).flatMap(([value, labels]) =>
        typeof value === 'number' ? { labels: { endpoint, ...labels }, value } : [],
      ),
    ),
  });
  const counted = (name: string, help: string, value: (statistics: PostgresStatistics) => number | null): Metric =>
    metric(name, help, (index) => {
      const statistics = readings[index]?.statistics;
      return statistics === undefined ? [] : [[value(statistics)]];
    });
  const cached = (name: string, help: string, value: (use: CacheUse) => number): Metric =>
    metric(name, help, (index) => {
      const use = readings[index]?.cache;
      return use === undefined ? [] : [[value(use)]];
    });
  return [
    metric('strata_compute_cpu_seconds_total', 'CPU time of a compute, including all sessions', (index) => [
      [readings[index]?.usage?.cpuSeconds],
    ]),
    metric('strata_compute_memory_bytes', 'Memory use of a compute, including all sessions', (index) => [
      [readings[index]?.usage?.memoryBytes],
    ]),
    metric('strata_compute_sessions', 'Client and pool sessions on a compute, by state', (index) => {
      const { active, idle, idleInTransaction } = readings[index]?.statistics ?? {};
      return [
        [active, { state: 'active' }],
        [idle, { state: 'idle' }],
        [idleInTransaction, { state: 'idle in transaction' }],
      ];
    }),
    counted(
      'strata_compute_sessions_max',
      'The max_connections setting of a compute',
      ({ maxConnections }) => maxConnections,
    ),
    counted('strata_commits_total', 'Committed transactions', ({ commits }) => commits),
    counted('strata_rollbacks_total', 'Rolled-back transactions', ({ rollbacks }) => rollbacks),
    counted('strata_deadlocks_total', 'Deadlocks detected by Postgres', ({ deadlocks }) => deadlocks),
    counted('strata_buffer_hits_total', 'Page reads served from shared buffers', ({ bufferHits }) => bufferHits),
    counted('strata_buffer_reads_total', 'Page reads not served from shared buffers', ({ bufferReads }) => bufferReads),
    cached(
      'strata_compute_cache_bytes',
      'Size of the stored pages in the local disk cache of a compute',
      ({ pages }) => pages * BLOCK_SIZE,
    ),
    cached('strata_compute_cache_hits_total', 'Pages read from the local disk cache', ({ hits }) => hits),
    cached('strata_compute_cache_misses_total', 'Pages fetched from the pageserver', ({ misses }) => misses),
    cached(
      'strata_compute_cache_borrowed_total',
      "Cache hits that were read from the files of the parent branch's compute",
      ({ borrowed }) => borrowed,
    ),
    cached(
      'strata_compute_cache_evictions_total',
      'Pages evicted from the local disk cache',
      ({ evictions }) => evictions,
    ),
    counted(
      'strata_temporary_bytes_total',
      'Bytes written to temporary files by queries',
      (each) => each.temporaryBytes,
    ),
    counted('strata_wal_bytes_total', 'Total WAL in the history of the branch', ({ flushLsn }) => flushLsn),
    metric('strata_wal_lag_bytes', 'WAL of the branch that the pageserver has not ingested yet', (index) => [
      [readings[index]?.lagBytes],
    ]),
    metric('strata_replica_lag_bytes', 'WAL of the branch that a read replica has not replayed yet', (index) => {
      const { timelineId } = computes[index]![1];
      const primary = computes.findIndex(
        ([, each], other) =>
          each.timelineId === timelineId && typeof readings[other]?.statistics?.flushLsn === 'number',
      );
      return [[replicaLagBytes(readings[index]?.statistics, readings[primary]?.statistics)]];
    }),
  ];
}

/**
 * Reads a compute's metrics. Postgres is queried before the pageserver, so that WAL written between the two queries is
 * not counted as ingest lag.
 */
async function read(compute: AnyCompute): Promise<ComputeReading> {
  await sharedTurn('metrics');
  const usage = compute.processId === undefined ? undefined : usageWithChildren(compute.processId);
  const cache = compute.cacheUse();
  const statistics = await inTime(compute.statistics());
  const status = await inTime(compute.pageserver.timelineStatus(compute.timelineId));
  const flushLsn = statistics?.flushLsn ?? undefined;
  const lagBytes =
    flushLsn === undefined || status === undefined ? undefined : Math.max(0, flushLsn - status.lastRecordLsn);
  return { usage, cache, statistics, lagBytes };
}
