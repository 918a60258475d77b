import assert from 'node:assert/strict';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { test } from 'node:test';
import { Api, type Json } from '../../../test/clients/control-api.ts';
import { createLog } from '../../base/log.ts';
import { gauge, type Metric } from '../../base/metrics.ts';
import { MetricHistory } from './metric-history.ts';

const MINUTE = 60_000;

/** Returns the metrics of the pageserver and of one endpoint that runs ten transactions per second. */
function metricsAt(seconds: number, endpoint: string | undefined): readonly Metric[] {
  const one = (name: string, labels: Record<string, string>, value: number): Metric => ({
    ...{ name, help: name, type: 'gauge' },
    samples: [{ labels, value }],
  });
  const ofEndpoint = (id: string) => [
    one('strata_compute_memory_bytes', { endpoint: id }, 1000 + seconds),
    one('strata_compute_cpu_seconds_total', { endpoint: id }, seconds / 4),
    one('strata_commits_total', { endpoint: id }, 9 * seconds),
    one('strata_rollbacks_total', { endpoint: id }, seconds),
    one('strata_buffer_hits_total', { endpoint: id }, 3 * seconds),
    one('strata_buffer_reads_total', { endpoint: id }, seconds),
  ];
  return [
    one('strata_process_up', { process: 'pageserver' }, 1),
    one('process_resident_memory_bytes', { process: 'pageserver' }, 5000),
    one('strata_pool_clients', { process: 'proxy', endpoint: endpoint ?? 'ep-asleep' }, 2),
    ...(endpoint === undefined ? [] : ofEndpoint(endpoint)),
  ];
}

test("an endpoint's metric history has rates, a gap while suspended, and at most a week", async () => {
  await using api = new Api();
  const { world, history } = api;
  const created = await api.ok(201, 'POST', '/projects', { project: { name: 'shop' } });
  const [{ id, project_id: project }] = created['endpoints'] as [{ id: string; project_id: string }];
  const path = `/projects/${project}/endpoints/${id}/metrics`;
  const read = async (query = '') => (await api.ok(200, 'GET', `${path}${query}`))['samples'] as Json[];
  const beganMs = world.nowMs;
  const run = async (lengthMs: number, isAwake: boolean) => {
    for (const untilMs = world.nowMs + lengthMs; world.nowMs < untilMs; world.nowMs += 10_000) {
      api.metrics = metricsAt((world.nowMs - beganMs) / 1000, isAwake ? id : undefined);
      await history.sample();
    }
  };
  await run(10 * MINUTE, true);
  await run(5 * MINUTE, false);
  await run(5 * MINUTE, true);

  const hour = await read();
  assert.equal(hour.length, 90);
  assert.deepEqual(hour[1], {
    at: new Date(beganMs + 10_000).toISOString(),
    processors: 0.25,
    memory_bytes: 1010,
    wal_bytes_per_second: null,
    wal_lag_bytes: null,
    connections: null,
    pooled_clients: 2,
    transactions_per_second: 10,
    cache_hit_ratio: 0.75,
    replica_lag_bytes: null,
  });
  assert.equal(hour[0]!['transactions_per_second'], null, 'nobody knows since when');
  const gaps = hour.filter((sample, index) => index > 0 && ageOf(sample) - ageOf(hour[index - 1]!) > 10_000);
  assert.deepEqual(gaps.map(ageOf), [beganMs + 15 * MINUTE]);
  const last = hour.at(-1)!;
  assert.deepEqual(await read(`?from=${String(last['at'])}`), [last]);

  await run(3 * 60 * MINUTE, true);
  assert((await read()).length <= 361);
  const day = await read('?period=day');
  assert.equal(day.length, 39, 'forty times five minutes, and one without');
  assert(day.slice(1).every((sample) => sample['transactions_per_second'] === 10));
  const { services } = await api.ok(200, 'GET', '/services/metrics?period=week');
  assert.deepEqual(
    (services as { name: string; samples: Json[] }[]).map(({ name, samples }) => [name, samples.length]),
    [['pageserver', 7]],
  );
  world.nowMs += 8 * 24 * 60 * MINUTE;
  assert.deepEqual(await read('?period=week'), []);
  await api.refused(400, ['from must be a time', 'yesterday'], 'GET', `${path}?from=yesterday`);
  await api.refused(404, ['ep-none'], 'GET', `/projects/${project}/endpoints/ep-none/metrics`);
});

function ageOf(sample: Json): number {
  return Date.parse(String(sample['at']));
}

test('an unresponsive service is reported with its consequences and a next step', async () => {
  await using api = new Api();
  const up = (process: string, value: number) => ({ labels: { process }, value });
  const said = async (...samples: ReturnType<typeof up>[]) => {
    api.metrics = [{ name: 'strata_process_up', help: '', type: 'gauge', samples }];
    await api.history.sample();
    const { services } = await api.ok(200, 'GET', '/services');
    return (services as Json[]).flatMap(({ name, problem }) => (problem === undefined ? [] : [[name, problem]]));
  };
  const [one, two, three] = ['safekeeper-1', 'safekeeper-2', 'safekeeper-3'] as const;
  assert.deepEqual(await said(up(one, 1), up(two, 1), up(three, 1), up('pageserver', 1)), []);
  assert.deepEqual(await said(up(one, 1), up(two, 0), up(three, 1)), [
    [two, 'Not responding: the other safekeepers continue without it.'],
  ]);
  const [[, problem]] = (await said(up(one, 0), up(two, 0), up(three, 1))) as [[string, string]];
  assert.match(problem, /commits and wakes wait/);
});

const lagOf = (branch: string, value: number) =>
  gauge('strata_follow_lag_seconds', '', [{ labels: { branch }, value }]);

test('a followed branch has a history of its lag, and is not listed as a process', async () => {
  await using api = new Api();
  const { id, project_id: project } = (await api.ok(201, 'POST', '/projects', { project: {} }))['branch'] as Json;
  for (const seconds of [2, 7, 3]) {
    api.metrics = [lagOf(String(id), seconds)];
    await api.history.sample();
    api.world.nowMs += 10_000;
  }
  const lags = async (period: string) => {
    const path = `/projects/${String(project)}/branches/${String(id)}/metrics?period=${period}`;
    return ((await api.ok(200, 'GET', path))['samples'] as Json[]).map((each) => each['follow_lag_seconds']);
  };
  assert.deepEqual([await lags('hour'), await lags('day')], [[2, 7, 3], [7]]);
  assert.deepEqual((await api.ok(200, 'GET', '/services/metrics'))['services'], []);
});

test('the history of an earlier release keeps its samples, and gains the columns for following', async () => {
  await using api = new Api();
  const path = join(api.world.dataDirectory, 'earlier.db');
  const log = createLog({ name: 'test', level: 'silent' });
  const sample = async (metrics: readonly Metric[]) => {
    const history = new MetricHistory({ path, log, read: async () => metrics, now: () => api.world.nowMs });
    await history.sample();
    const rows = [...history.of('ep-a', 'hour'), ...history.of('br-a', 'hour')];
    await history.close();
    return rows.map((row) => row.memory_bytes ?? row.follow_lag_seconds);
  };
  await sample(metricsAt(0, 'ep-a'));
  const file = new DatabaseSync(path);
  file.exec('ALTER TABLE samples DROP follow_lag_seconds; ALTER TABLE samples DROP retained_wal_bytes');
  file.close();
  assert.deepEqual(await sample([lagOf('br-a', 5)]), [1000, 5]);
});
