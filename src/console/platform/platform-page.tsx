/** The Health page: unresponsive services with next steps, process metrics and logs. */
import { useQuery } from '@tanstack/preact-query';
import { useMemo, useState } from 'preact/hooks';
import { describeDelay } from '../../api/settings/upload-delay.ts';
import type { Service } from '../../api/v2/monitoring.ts';
import { formatBytes } from '../../base/format.ts';
import { api } from '../api.ts';
import { formatAgo, formatMoment } from '../format.ts';
import { Chart } from '../monitoring/chart.tsx';
import type { Unit } from '../monitoring/plot.ts';
import { lineOf, type Period, PERIODS, type SampleField, spanOf, useSamples } from '../monitoring/samples.ts';
import { Command } from '../parts/command.tsx';
import { Choice } from '../parts/field.tsx';
import { Failure, Loading } from '../parts/notice.tsx';
import { ResourceUse } from './compute-resources.tsx';
import { ClusterNodes } from './cluster-nodes.tsx';
import { LogView } from './log-view.tsx';

const CHARTS: readonly { title: string; unit: Unit; figure: SampleField }[] = [
  { title: 'CPU usage (cores)', unit: 'count', figure: 'processors' },
  { title: 'Memory', unit: 'bytes', figure: 'memory_bytes' },
];

export function PlatformPage() {
  const services = useQuery({
    queryKey: ['samples', 'services'],
    queryFn: ({ signal }) => api.request('GET /services', { signal }),
  });
  return (
    <div class="page wide">
      <h1>Platform health</h1>
      <Command words={['status']} />
      {services.error !== null && <Failure error={services.error} />}
      {services.data === undefined && services.error === null && <Loading />}
      {services.data !== undefined && <Services services={services.data.services} />}
      <ResourceUse />
      <ClusterNodes />
      <Findings />
      <ProcessCharts />
      <LogView />
    </div>
  );
}

function Services({ services }: { readonly services: readonly Service[] }) {
  return (
    <>
      {services
        .filter(({ problem }) => problem !== undefined)
        .map(({ name, problem, next_step: next }) => (
          <div key={name} class="failure" role="alert">
            <p>
              <b>{name}</b>: {problem}
            </p>
            <p>{next}</p>
          </div>
        ))}
      <div class="scroll" tabIndex={0}>
        <table>
          <thead>
            <tr>
              <th>Process</th>
              <th>Status</th>
              <th>Started</th>
              <th class="number">Restarts</th>
            </tr>
          </thead>
          <tbody>
            {services.map(({ name, state, started_at: startedAt, restart_count: restarts }) => (
              <tr key={name}>
                <td>{name}</td>
                <td class={state === 'up' ? 'good' : 'bad'}>{state === 'up' ? 'running' : 'not responding'}</td>
                <td title={startedAt && formatMoment(Date.parse(startedAt))}>
                  {startedAt === undefined ? '–' : formatAgo(Date.parse(startedAt))}
                </td>
                <td class="number">{restarts}</td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </>
  );
}

/** Shows the `doctor` findings. The check covers the whole platform, so it runs only on page load or on request. */
function Findings() {
  const { data, error, refetch, isFetching } = useQuery({
    queryKey: ['doctor'],
    queryFn: ({ signal }) => api.request('GET /doctor', { signal }),
    staleTime: 0,
  });
  return (
    <section class="part">
      <div class="toolbar">
        <h2>Branch and storage health</h2>
        <button type="button" disabled={isFetching} onClick={() => void refetch()}>
          {isFetching ? 'Checking…' : 'Check again'}
        </button>
      </div>
      <Command words={['doctor']} />
      {error !== null && <Failure error={error} />}
      {data?.findings.length === 0 && <p>No problems found.</p>}
      {data?.findings.map(({ about, problem, next_step: next }) => (
        <div key={about + problem} class="failure">
          <p>
            <b>{about}</b>: {problem}
          </p>
          {next !== undefined && <p>{next}</p>}
        </div>
      ))}
      {data?.notes?.map((note) => (
        <p key={note}>Note: {note}</p>
      ))}
      <Uploads />
    </section>
  );
}

/** Shows nothing after a failure. The status comes from the pageserver, and the page reports if that is down. */
function Uploads() {
  const { data, error } = useQuery({
    queryKey: ['samples', 'object_store'],
    queryFn: ({ signal }) => api.request('GET /object_store', { signal }),
  });
  const store = data?.object_store;
  if (!store || error !== null) return null;
  return (
    <>
      <p class="quiet">
        Object store: <span class="path">{store.location}</span>,{' '}
        {store.pending_size === 0 ? 'all layers are uploaded' : `${formatBytes(store.pending_size)} pending upload`}
      </p>
      {store.upload_interval_seconds !== undefined && (
        <p class="quiet">Upload delay: {describeDelay(store.upload_delay_seconds, store.upload_interval_seconds)}</p>
      )}
    </>
  );
}

function ProcessCharts() {
  const [period, setPeriod] = useState<Period>('hour');
  const [momentMs, choose] = useState<number>();
  const { data, error } = useSamples('services', period);
  const { charts, span } = useMemo(() => {
    const series = [...(data?.series ?? [])];
    const lines = (figure: SampleField) => series.map(([name, samples]) => lineOf(name, samples, figure));
    return {
      charts: CHARTS.map(({ figure, ...chart }) => ({ ...chart, lines: lines(figure) })),
      span: data && spanOf(data),
    };
  }, [data]);
  return (
    <section class="part">
      <div class="toolbar">
        <h2>Processes</h2>
        <Choice
          label="Time range"
          value={period}
          options={Object.entries(PERIODS)}
          onChange={(value) => setPeriod(value as Period)}
        />
      </div>
      {error !== null && <Failure error={error} />}
      {data !== undefined && data.series.size === 0 && (
        <p class="quiet">No data yet. The first sample appears after ten seconds.</p>
      )}
      {span !== undefined && data !== undefined && data.series.size > 0 && (
        <div class="charts">
          {charts.map((chart) => (
            <Chart key={chart.title} {...chart} span={span} moment={{ momentMs, choose }} />
          ))}
        </div>
      )}
    </section>
  );
}
