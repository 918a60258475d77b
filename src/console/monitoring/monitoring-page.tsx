/**
 * The Monitoring page: a branch's Postgres metrics for the last hour, day or week. It reads stored samples, so it wakes
 * no compute.
 */
import { useQuery } from '@tanstack/preact-query';
import { useMemo, useState } from 'preact/hooks';
import { Link } from 'wouter-preact';
import type { Branch } from '../../api/v2/branches.ts';
import { allows } from '../../api/v2/client-helpers.ts';
import type { Endpoint } from '../../api/v2/endpoints.ts';
import type { Project } from '../../api/v2/projects.ts';
import type { StorageHistory } from '../../api/v2/storage.ts';
import { useAccess } from '../access.ts';
import { api, useApi } from '../api.ts';
import { Command } from '../parts/command.tsx';
import { Choice } from '../parts/field.tsx';
import { Empty, Failure, Loading } from '../parts/notice.tsx';
import { endpointsOf, shardNameOf } from '../parts/sharding.ts';
import { Chart, type ChosenMoment } from './chart.tsx';
import { levelPoints, type Line, type Unit } from './plot.ts';
import {
  lineOf,
  type Period,
  PERIOD_MS,
  PERIODS,
  type SampleField,
  type Samples,
  spanOf,
  useSamples,
} from './samples.ts';

const CHARTS: readonly { title: string; unit: Unit; figures: Partial<Record<SampleField, string>> }[] = [
  { title: 'Lag behind the source', unit: 'seconds', figures: { follow_lag_seconds: '' } },
  { title: 'WAL retained in the source', unit: 'bytes', figures: { retained_wal_bytes: '' } },
  { title: 'Connections', unit: 'count', figures: { connections: 'Postgres', pooled_clients: 'Pooler clients' } },
  { title: 'Transactions', unit: 'perSecond', figures: { transactions_per_second: '' } },
  {
    title: 'CPU usage (cores)',
    unit: 'count',
    figures: { processors: '' },
  },
  { title: 'Memory', unit: 'bytes', figures: { memory_bytes: '' } },
  { title: 'Shared buffers hit ratio', unit: 'ratio', figures: { cache_hit_ratio: '' } },
  { title: 'WAL written', unit: 'bytesPerSecond', figures: { wal_bytes_per_second: '' } },
  { title: 'Pageserver WAL lag', unit: 'bytes', figures: { wal_lag_bytes: '' } },
  { title: 'Replication lag', unit: 'bytes', figures: { replica_lag_bytes: '' } },
];
const HOUR_MS = PERIOD_MS.hour;
const SHOWN_BRANCHES = 8;

interface MonitoringPageProps {
  readonly project: Project;
  readonly branchId: string | undefined;
}

export function MonitoringPage({ project, branchId }: MonitoringPageProps) {
  const [period, setPeriod] = useState<Period>('hour');
  const [momentMs, choose] = useState<number>();
  const { data, error } = useApi('GET /projects/:project/branches', { project: project.id, query: { limit: 10000 } });
  const endpoints = useApi('GET /projects/:project/endpoints', { project: project.id });
  const branches = data?.branches ?? [];
  const branch = branches.find(({ id }) => id === branchId);
  const [wanted, setWanted] = useState('');
  const all = endpointsOf(endpoints.data?.endpoints ?? [], branch?.id);
  const hasShards = all.some(({ shard }) => shard !== undefined);
  const labelOf = (each: Endpoint) =>
    `${hasShards ? `Shard ${shardNameOf(each)}: ` : ''}${each.id}` +
    (each.type === 'read_write' ? '' : ' (read replica)');
  const endpoint = all.find(({ id }) => id === wanted) ?? all.find(({ type }) => type === 'read_write') ?? all[0];
  const samples = useSamples(endpoint, period);
  const isFollowed = branch?.follow_method !== undefined;
  const lag = useSamples(isFollowed ? branch : undefined, period);
  const problem = error ?? endpoints.error ?? samples.error ?? lag.error;
  const moment = { momentMs, choose };
  const { canOnBranch } = useAccess();
  return (
    <div class="page wide">
      <div class="toolbar">
        <h1>Monitoring</h1>
        {endpoint !== undefined && all.length > 1 && (
          <Choice
            label="Endpoint"
            value={endpoint.id}
            options={all.map((each) => [each.id, labelOf(each)] as const)}
            onChange={setWanted}
          />
        )}
        <Choice
          label="Time range"
          value={period}
          options={Object.entries(PERIODS)}
          onChange={(value) => setPeriod(value as Period)}
        />
      </div>
      {problem !== null && <Failure error={problem} />}
      {isFollowed && lag.data?.series.size === 0 && <Empty>No data yet. The lag appears after the first copy.</Empty>}
      {!isFollowed && endpoint?.current_state === 'idle' && (
        <p class="quiet">
          The endpoint is suspended. It starts on the next connection. Gaps in the charts show when it was suspended.
        </p>
      )}
      {!isFollowed && endpoints.data !== undefined && endpoint === undefined && (
        <Empty>This branch has no endpoint.</Empty>
      )}
      {endpoint !== undefined && samples.data === undefined && problem === null && <Loading />}
      {!isFollowed && samples.data?.series.size === 0 && (
        <Empty>
          {endpoint?.current_state === 'idle'
            ? 'No data. The endpoint was suspended for this entire time range.'
            : 'No data yet. The first sample appears after ten seconds.'}
        </Empty>
      )}
      <div class="charts">
        {[lag.data, samples.data].map(
          (each, index) => each?.series.has('') && <SampleCharts key={index} data={each} moment={moment} />,
        )}
        <StorageChart {...{ project, branches, period, moment }} />
      </div>
      {isFollowed && <Command words={['follow', 'status', project.name]} />}
      {endpoint !== undefined && !isFollowed && (
        <Command words={['endpoints', 'metrics', endpoint.id, '--period', period]} />
      )}
      {branch !== undefined && canOnBranch('branch.connect', branch) && allows(branch, 'connect') && (
        <p class="quiet">
          For running queries and slow queries, see <Link href={`/${project.id}/activity/${branch.id}`}>Activity</Link>.
        </p>
      )}
    </div>
  );
}

interface SampleChartsProps {
  readonly data: Samples;
  readonly moment: ChosenMoment;
}

function SampleCharts({ data, moment }: SampleChartsProps) {
  const samples = data.series.get('')!;
  const charts = useMemo(
    () =>
      CHARTS.map(({ figures, ...chart }) => ({
        ...chart,
        lines: Object.entries(figures).map(([figure, name]) => lineOf(name, samples, figure as SampleField)),
      })).filter(({ lines }) => lines.some(({ points }) => points.some(([, value]) => value !== null))),
    [samples],
  );
  const span = useMemo(() => spanOf(data), [data]);
  return charts.map((chart) => <Chart key={chart.title} {...chart} span={span} moment={moment} />);
}

interface StorageChartProps {
  readonly project: Project;
  readonly branches: readonly Branch[];
  readonly period: Period;
  readonly moment: ChosenMoment;
}

/** Charts storage per branch. Each sample is drawn as a level line over its hour, from the branch's creation on. */
function StorageChart({ project, branches, period, moment }: StorageChartProps) {
  const { data, error } = useQuery({
    queryKey: ['samples', 'storage', project.id],
    queryFn: async ({ signal }) => {
      const answer = await api.request('GET /projects/:project/storage/history', { project: project.id, signal });
      return { ...answer, stepMs: HOUR_MS, atMs: Date.now() };
    },
  });
  const lines = useMemo(() => {
    const fromMs = (data?.atMs ?? 0) - PERIOD_MS[period];
    const byId = new Map(branches.map((each) => [each.id, each]));
    const size = ({ samples }: StorageHistory['branches'][number]) => samples.at(-1)?.stored_bytes ?? 0;
    return (data?.branches ?? [])
      .filter(({ branch_id, samples }) => byId.has(branch_id) && samples.length > 0)
      .toSorted((a, b) => size(b) - size(a))
      .slice(0, SHOWN_BRANCHES)
      .map(({ branch_id, samples }): Line => {
        const { name, created_at: createdAt } = byId.get(branch_id)!;
        // The browser's clock can be behind the platform's.
        const startMs = Math.min(Math.max(fromMs, Date.parse(createdAt)), data!.atMs);
        const hours = samples.map(({ at, stored_bytes: bytes }) => [Date.parse(at), bytes] as const);
        return { name, points: levelPoints(hours, { fromMs: startMs, toMs: data!.atMs, stepMs: HOUR_MS }) };
      });
  }, [data, branches, period]);
  if (error !== null) return <Failure error={error} />;
  if (data === undefined || lines.length === 0) return null;
  const span = { fromMs: data.atMs - PERIOD_MS[period], toMs: data.atMs, stepMs: HOUR_MS };
  return <Chart title="History storage by branch" unit="bytes" lines={lines} span={span} moment={moment} />;
}
