import assert from 'node:assert/strict';
import { renameSync } from 'node:fs';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { test } from 'node:test';
import { Api, type Json } from '../../../test/clients/control-api.ts';
import { convertAtStart } from '../metadata/migrations/at-start.ts';

const MINUTE = 60_000;
const HOUR = 60 * MINUTE;

async function projectIn(api: Api) {
  const created = await api.ok(201, 'POST', '/projects', { project: { name: 'shop' } });
  const [project, branch] = ['project', 'branch'].map((kind) => created[kind] as Json);
  await api.world.control.operations.idle();
  const endpoint = (created['endpoints'] as Json[])[0]!['id'] as string;
  const id = project!['id'] as string;
  const figures = async (path = ''): Promise<Json> => {
    const answer = await api.ok(200, 'GET', `/projects/${id}${path}`);
    return (answer['branch'] ?? answer['project']) as Json;
  };
  return { id, endpoint, branch: branch!['id'] as string, timeline: branch!['timeline_id'] as string, figures };
}

test("a compute's active time is metered to the second, and a crash loses only unsaved time", async () => {
  await using api = new Api({ counts: true });
  const { world } = api; // The test's simulated clock starts at 12:00.
  const { id, branch, endpoint, figures } = await projectIn(api);
  const awake = async () => (await figures())['active_time_seconds'];
  world.nowMs += 90 * MINUTE;
  assert.equal(await awake(), 5400);
  await api.ok(200, 'POST', `/projects/${id}/endpoints/${endpoint}/suspend`);
  await world.control.operations.idle();
  world.nowMs += HOUR;
  assert.equal(await awake(), 5400);
  const dev = await api.ok(201, 'POST', `/projects/${id}/branches`, { endpoints: [{ type: 'read_write' }] });
  const other = (dev['branch'] as Json)['id'] as string;
  const [second] = dev['endpoints'] as { id: string }[];
  await api.ok(200, 'PATCH', `/projects/${id}/endpoints/${second!.id}`, { endpoint: { autoscaling_limit_max_cu: 2 } });
  await api.ok(200, 'POST', `/projects/${id}/endpoints/${second!.id}/start`);
  await world.control.operations.idle();
  world.nowMs += 10 * MINUTE;
  api.consumption.noteAwake();
  world.nowMs += 40_000;
  assert.equal(await awake(), 6040);
  const { active_time_seconds: active, compute_time_seconds: compute } = await figures(`/branches/${other}`);
  assert.deepEqual([active, compute], [640, 1280]);
  await api.ok(200, 'PATCH', `/projects/${id}/endpoints/${second!.id}`, { endpoint: { autoscaling_limit_max_cu: 1 } });
  world.nowMs += 20_000;
  assert.equal((await figures(`/branches/${other}`))['compute_time_seconds'], 1300);
  world.nowMs -= 20_000;

  await world.restart();
  world.nowMs += HOUR;
  const consumption = api.countConsumption();
  assert.deepEqual(
    [undefined, branch, other].map((each) => consumption.thisMonth(id, each).active_ms / 1000),
    [6000, 5400, 600],
  );
  await consumption.close();
});

test('usage metering counts each WAL byte once, and stored bytes for every hour', async () => {
  await using api = new Api({ counts: true });
  const { world } = api;
  const { id, branch, timeline, figures } = await projectIn(api);
  for (let commit = 0; commit < 3; commit++) world.storage.commit(timeline, world.nowMs * 1000);
  world.nowMs += 30 * MINUTE;
  await api.consumption.measure();
  const found = async (path?: string) => {
    const { written_data_bytes: written, data_storage_bytes_hour: stored } = await figures(path);
    return [written, stored];
  };
  assert.deepEqual(await found(), [192, 505]);
  assert.deepEqual(await found(`/branches/${branch}`), [192, undefined]);
  world.storage.commit(timeline, world.nowMs * 1000);

  await world.restart();
  const consumption = api.countConsumption();
  world.nowMs += 30 * MINUTE;
  await consumption.measure();
  await consumption.measure();
  const { written_bytes: written, stored_byte_hours: stored } = consumption.thisMonth(id);
  assert.deepEqual([written, stored], [256, 1010]);
  await consumption.close();
});

test('the consumption history lists the hours, days and months that had usage', async () => {
  await using api = new Api({ counts: true });
  const { world } = api;
  const { id, branch } = await projectIn(api);
  const other = await projectIn(api);
  world.nowMs += 11 * HOUR + 30 * MINUTE;
  await api.consumption.measure();
  world.nowMs += HOUR; // The test's simulated clock is now at 00:30 on 1 February.
  await api.consumption.measure();
  const ask = async (path: string, granularity: string, more = '') => {
    const window = 'from=2026-01-31T10:20:00Z&to=2026-03-01T00:00:00Z';
    const answer = await api.ok(200, 'GET', `/consumption_history/${path}?${window}&granularity=${granularity}${more}`);
    return (answer['projects'] ?? answer['branches']) as { project_id: string; periods: { consumption: Json[] }[] }[];
  };
  const frames = async (granularity: string) => {
    const [project, ...others] = await ask('projects', granularity, `&project_ids=${id}`);
    assert.deepEqual([project!.project_id, others], [id, []]);
    return project!.periods[0]!.consumption.map((frame) => [frame['timeframe_start'], frame['active_time_seconds']]);
  };
  const hourly = await frames('hourly');
  assert.deepEqual(
    [hourly.length, hourly[0], hourly.at(-1)],
    [13, ['2026-01-31T12:00:00.000Z', 3600], ['2026-02-01T00:00:00.000Z', 1800]],
  );
  assert.deepEqual(await frames('daily'), [
    ['2026-01-31T00:00:00.000Z', 43_200],
    ['2026-02-01T00:00:00.000Z', 1800],
  ]);
  assert.deepEqual(await frames('monthly'), [
    ['2026-01-01T00:00:00.000Z', 43_200],
    ['2026-02-01T00:00:00.000Z', 1800],
  ]);

  const metrics =
    '&org_id=org-strata&metrics=compute_unit_seconds,root_branch_bytes_month,public_network_transfer_bytes';
  const all = await ask('v2/projects', 'monthly', metrics);
  assert.deepEqual(all.map((each) => each.project_id).toSorted(), [id, other.id].toSorted());
  const [ofBranch, ...none] = await ask('v2/branches', 'monthly', `${metrics}&project_ids=${id}`);
  assert.deepEqual([(ofBranch as unknown as Json)['branch_id'], none], [branch, []]);
  assert.deepEqual(ofBranch!.periods[0]!.consumption[0]!['metrics'], [
    { metric_name: 'compute_unit_seconds', value: 10_800 },
    { metric_name: 'root_branch_bytes_month', value: 12_120 },
  ]);

  const { key } = world.control.apiKeys.create('of the other', 'all', other.id);
  const url = '/consumption_history/projects?from=2026-01-01T00:00:00Z&to=2026-03-01T00:00:00Z&granularity=daily';
  const seen = await api.ok(200, 'GET', `${url}&project_ids=${id}`, undefined, { authorization: `Bearer ${key}` });
  assert.deepEqual(seen['projects'], []);
  await api.refused(400, ['"soon"'], 'GET', url.replace('2026-03-01T00:00:00Z', 'soon'));
});

test('reading a project neither writes nor queries the stored usage', async (context) => {
  await using api = new Api({ counts: true });
  const { world } = api;
  const { id, figures } = await projectIn(api);
  const window = 'from=2026-01-01T00:00:00Z&to=2026-03-01T00:00:00Z&granularity=daily';
  world.nowMs += HOUR;
  await api.ok(200, 'GET', `/consumption_history/projects?${window}&project_ids=${id}`);
  const writes = context.mock.method(world.metadata, 'run').mock;
  const reads = context.mock.method(world.metadata, 'all').mock;
  assert.equal((await figures())['active_time_seconds'], 3600);
  assert.equal(writes.callCount(), 0);
  assert(!reads.calls.some(({ arguments: [query] }) => query.compile().sql.includes('consumption_')));
});

test('the usage file of each older control plane is imported only once, even after a crash', async () => {
  await using api = new Api({ counts: true });
  const { world } = api;
  const { id, branch, timeline } = await projectIn(api);
  const path = join(world.dataDirectory, 'consumption.db');
  const { newestLsn } = await world.storage.status(timeline);
  const writeFile = (begunAtMs: number, storedBytes: number) => {
    using file = new DatabaseSync(path);
    file.exec(`CREATE TABLE consumption (project_id, unit, start, branch_id, active_ms, compute_ms, written_bytes,
        stored_byte_hours, stored_bytes);
      INSERT INTO consumption VALUES ('${id}', 'month', ${Date.UTC(2026, 0)}, '${branch}', 7, 1.5, 100, 0.5, ${storedBytes});
      CREATE TABLE metered_wal AS SELECT '${timeline}' AS timeline_id, ${newestLsn} AS lsn;
      CREATE TABLE beginning AS SELECT ${begunAtMs} AS at`);
  };
  const usage = async () => {
    convertAtStart(world.dataDirectory, world.control.context);
    const consumption = api.countConsumption();
    await consumption.measure(id);
    const { active_ms: active, written_bytes: written, stored_bytes: stored } = consumption.thisMonth(id);
    return [active, written, stored];
  };
  world.storage.commit(timeline, world.nowMs * 1000);
  writeFile(1, 30);
  assert.deepEqual(await usage(), [7, 164, 30]);
  // Simulate a crash after the consumption file was imported but before it was renamed. Its usage must not be added
  // again.
  renameSync(`${path}.imported`, path);
  assert.deepEqual(await usage(), [7, 164, 30]);
  writeFile(2, 20);
  assert.deepEqual(await usage(), [14, 264, 30]);
});

test('the periodic measurement skips an unused branch for an hour, and loses none of its storage time', async (t) => {
  await using api = new Api({ counts: true });
  const { world, consumption } = api;
  const { id, endpoint } = await projectIn(api);
  const status = t.mock.method(world.storage, 'status');
  const counts: number[] = [];
  for (let pass = 1; pass <= 8; pass++) {
    if (pass === 2) await world.control.endpoints.lifecycle.suspendIf(endpoint, async () => true);
    world.nowMs += 10 * MINUTE;
    consumption.noteAwake();
    await consumption.measureDue();
    counts.push(status.mock.callCount());
  }
  assert.deepEqual(counts, [1, 2, 2, 2, 2, 2, 2, 3]);
  const { storedBytes } = (await status.mock.calls[0]!.result)!;
  assert.equal(Math.round(consumption.thisMonth(id).stored_byte_hours), Math.round((storedBytes * 80) / 60));
});
