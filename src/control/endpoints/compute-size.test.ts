import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { test } from 'node:test';
import { Api, type Json } from '../../../test/clients/control-api.ts';
import { rawSql } from '../../../test/raw-sql.ts';
import { MIGRATIONS } from '../metadata/migrations/schema.ts';
import { type ProjectRow, Metadata } from '../metadata/metadata.ts';

const VERSION_WITHOUT_SIZES = MIGRATIONS.findIndex((migration) => migration.includes('ADD COLUMN size_cu'));

async function shop(api: Api, settings: Json = {}) {
  const created = await api.ok(201, 'POST', '/projects', { project: { name: 'shop', ...settings } });
  await api.world.control.operations.idle();
  const path = `/projects/${(created['project'] as Json)['id'] as string}`;
  const [endpoint] = created['endpoints'] as Json[];
  return { path, endpoint: endpoint!, endpointPath: `${path}/endpoints/${endpoint!['id'] as string}` };
}

function sizeOf(endpoint: unknown): unknown[] {
  const of = endpoint as Json;
  return [of['autoscaling_limit_min_cu'], of['autoscaling_limit_max_cu'], of['size_cu']];
}

test('an endpoint has a compute size only while its autoscaling limits are set', async () => {
  await using api = new Api();
  const { endpoint, endpointPath } = await shop(api);
  assert.deepEqual(sizeOf(endpoint), [56, 56, undefined]);
  const set = async (change: Json) =>
    sizeOf((await api.ok(200, 'PATCH', endpointPath, { endpoint: change }))['endpoint']);
  assert.deepEqual(await set({ autoscaling_limit_max_cu: 2 }), [0.25, 2, 2]);
  assert.deepEqual(await set({ suspend_timeout_seconds: 60 }), [0.25, 2, 2]);
  assert.deepEqual(await set({ autoscaling_limit_min_cu: 3 }), [3, 3, 3]);
  assert.deepEqual(await set({ autoscaling_limit_max_cu: 0.5 }), [0.5, 0.5, 0.5]);
  const none = { autoscaling_limit_min_cu: null, autoscaling_limit_max_cu: null };
  assert.deepEqual(await set(none), [56, 56, undefined]);
});

test('updating an endpoint with the size limits that the API returned changes nothing', async () => {
  await using api = new Api();
  const { path, endpointPath } = await shop(api);
  const sendBack = async () => {
    const { endpoint } = await api.ok(200, 'GET', endpointPath);
    return sizeOf((await api.ok(200, 'PATCH', endpointPath, { endpoint: endpoint as Json }))['endpoint']);
  };
  const noSize = [56, 56, undefined];
  assert.deepEqual(await sendBack(), noSize);
  const { metadata } = api.world.control.context;
  // Simulate compute size limits that were set in an earlier release, which did not enforce them.
  metadata.run(rawSql('UPDATE endpoints SET autoscaling_limit_min_cu = 1, autoscaling_limit_max_cu = 4'));
  assert.deepEqual(await sendBack(), noSize);
  const limits = { autoscaling_limit_min_cu: 56, autoscaling_limit_max_cu: 56 };
  const made = await api.ok(201, 'POST', `${path}/branches`, { endpoints: [{ type: 'read_write', ...limits }] });
  assert.deepEqual(sizeOf((made['endpoints'] as Json[])[0]), noSize);
  await api.ok(200, 'PATCH', endpointPath, { endpoint: { autoscaling_limit_max_cu: 2 } });
  assert.deepEqual(await sendBack(), [0.25, 2, 2]);
});

test("new endpoints show the project's default size limits", async () => {
  await using api = new Api();
  const { path, endpoint } = await shop(api, { autoscaling_limit_min_cu: 0.5, autoscaling_limit_max_cu: 4 });
  assert.deepEqual(sizeOf(endpoint), [0.5, 4, 4]);
  const next = async (asked: Json = {}) => {
    const made = await api.ok(201, 'POST', `${path}/branches`, { endpoints: [{ type: 'read_write', ...asked }] });
    return sizeOf((made['endpoints'] as Json[])[0]);
  };
  assert.deepEqual(await next({ autoscaling_limit_max_cu: 1 }), [0.5, 1, 1]);
  const defaults = async (asked: Json) => {
    const { project } = await api.ok(200, 'PATCH', path, { project: { default_endpoint_settings: asked } });
    return (project as Json)['default_endpoint_settings'];
  };
  const limits = { autoscaling_limit_min_cu: 0.5, autoscaling_limit_max_cu: 1 };
  assert.deepEqual(await defaults({ autoscaling_limit_max_cu: 1 }), limits);
  assert.deepEqual(await defaults({ suspend_timeout_seconds: 60 }), { suspend_timeout_seconds: 60, ...limits });
  assert.deepEqual(await next(), [0.5, 1, 1]);
  const none = { autoscaling_limit_min_cu: null, autoscaling_limit_max_cu: null };
  assert.deepEqual(await defaults(none), { suspend_timeout_seconds: 60 });
  assert.deepEqual(await next(), [56, 56, undefined]);
});

test('size limits that earlier releases accepted are rounded up to the next valid size', async () => {
  await using api = new Api();
  const { endpointPath } = await shop(api, { autoscaling_limit_min_cu: 0.3, autoscaling_limit_max_cu: 0.3 });
  assert.deepEqual(sizeOf((await api.ok(200, 'GET', endpointPath))['endpoint']), [0.5, 0.5, 0.5]);
  for (const [least, greatest, expected] of [
    [0.25, 0.26, [0.25, 0.5, 0.5]],
    [2, 1, [1, 1, 1]],
    [56, 2, [2, 2, 2]],
    [63.9, 64, [64, 64, 64]],
  ]) {
    const endpoint = { autoscaling_limit_min_cu: least, autoscaling_limit_max_cu: greatest };
    assert.deepEqual(sizeOf((await api.ok(200, 'PATCH', endpointPath, { endpoint }))['endpoint']), expected);
  }
});

test('an invalid size limit is rejected with the field name and the valid range', async () => {
  await using api = new Api();
  const { endpointPath } = await shop(api);
  for (const [asked, message] of [
    [{ autoscaling_limit_min_cu: 0 }, 'endpoint.autoscaling_limit_min_cu must be >= 0.25, not 0'],
    [{ autoscaling_limit_max_cu: 65 }, 'endpoint.autoscaling_limit_max_cu must be <= 64, not 65'],
  ] as const) {
    assert.equal((await api.ok(400, 'PATCH', endpointPath, { endpoint: asked }))['message'], message);
  }
});

test('a migration drops the default compute size limits that older releases stored', (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-state-'));
  context.after(() => rmSync(directory, { recursive: true }));
  const path = join(directory, 'state');
  const database = new DatabaseSync(path);
  for (const migration of MIGRATIONS.slice(0, VERSION_WITHOUT_SIZES)) database.exec(migration);
  const defaults = { autoscaling_limit_min_cu: 0.25, suspend_timeout_seconds: 60, autoscaling_limit_max_cu: 1 };
  database.exec(`
    PRAGMA user_version = ${VERSION_WITHOUT_SIZES};
    INSERT INTO projects (id, tenant_id, name, pg_version, settings, default_endpoint_settings, store_passwords,
      history_retention_seconds, created_at, updated_at)
      VALUES ('shop', 't', 'shop', 17, '{}', '${JSON.stringify(defaults)}', 1, 86400, 0, 0)`);
  database.close();
  const metadata = Metadata.open(path);
  const { default_endpoint_settings: retained } = metadata.get(rawSql<ProjectRow>('SELECT * FROM projects'))!;
  metadata.close();
  assert.deepEqual(JSON.parse(retained), { suspend_timeout_seconds: 60 });
});
