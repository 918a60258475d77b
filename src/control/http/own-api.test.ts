import assert from 'node:assert/strict';
import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { inRequest } from '../../base/request-id.ts';
import { reportProgress } from '../../base/request-progress.ts';
import { Api, type Json } from '../../../test/clients/control-api.ts';
import { isNeonRoute } from '../../../test/clients/neon-openapi.ts';

/** The routes whose responses are not JSON. */
const TEXT_ROUTES = new Set([
  'GET /events',
  'GET /logs/:log',
  'GET /backup_source/object',
  'POST /scrub',
  'POST /projects/:project/branches/:branch/repair_script',
  'GET /timelines/:timeline/wal',
]);

/** These routes need a real Postgres to follow or real WAL, so end-to-end tests validate their responses. */
const NEEDS_SOURCE = /^POST \/follows|\/(follow|commits|write_counts|row_history|bisect)\b/;

/**
 * Calls every route that only Strata has. `Api` validates the responses against Strata's OpenAPI document. Add new
 * routes of this kind here.
 */
test('every route is specified by Neon or Strata, and responds as specified', async () => {
  await using api = new Api({ counts: true });
  const created = await api.ok(201, 'POST', '/projects', { project: { name: 'shop' } });
  const project = `/projects/${(created['project'] as { id: string }).id}`;
  const { id, timeline_id: timeline } = created['branch'] as { id: string; timeline_id: string };
  const branch = `${project}/branches/${id}`;
  const now = new Date(api.world.nowMs).toISOString();
  api.world.storage.commit(timeline, api.world.nowMs * 1000);

  for (const path of ['/openapi.json', '/safekeepers', '/nodes', '/object_store', '/doctor', '/backups/backup-1'])
    await api.ok(200, 'GET', path);
  await api.ok(200, 'GET', '/compute_resources');
  await api.ok(200, 'GET', '/audit_log?limit=1');
  await api.ok(200, 'PATCH', '/audit_log', { retention_days: 90 });
  await api.ok(200, 'POST', '/doctor');
  await api.ok(200, 'GET', '/doctor/blockers');
  await api.ok(200, 'PATCH', '/allowed_extensions', { allow: ['hypopg'] });
  await api.ok(200, 'GET', '/allowed_extensions');
  await api.ok(200, 'GET', '/copies');
  for (const seconds of [60, null]) await api.ok(200, 'PUT', '/drill_schedule', { interval_seconds: seconds });
  await api.ok(200, 'POST', '/drills', { object_store_id: 'ours', location: 's3://bucket' });
  await api.ok(202, 'POST', '/object_store/move', { location: 's3://bucket/prefix' });
  await api.ok(200, 'GET', '/recovery_key');
  await api.ok(200, 'POST', '/recovery_key/reveal');
  await api.ok(200, 'POST', '/recovery_key/confirm', await api.ok(200, 'POST', '/recovery_key/change'));
  await api.ok(200, 'DELETE', '/nodes/agent-1');
  await api.ok(200, 'POST', '/nodes/finalize');
  await api.ok(200, 'POST', `${project}/move`, { pageserver: 'pageserver-2' });
  await api.ok(202, 'POST', '/safekeepers/change', { change: { kind: 'add', count: 2 } });
  await api.ok(200, 'DELETE', '/safekeepers/change');
  await api.ok(200, 'POST', '/safekeepers/rebuild', { ids: [3] });
  await api.ok(202, 'POST', '/backups', { backup: { directory: '/backups/strata' } });
  await api.ok(200, 'DELETE', '/backups/backup-1');
  for (const path of ['keys?encrypt=true', 'metadata']) await api.ok(200, 'POST', `/backup_source/${path}`);
  for (const path of ['head', 'shards']) await api.ok(200, 'GET', `/backup_source/${path}?timeline_id=${timeline}`);
  await api.ok(200, 'GET', '/backup_source/indexes?prefix=indexes/');

  for (const path of ['/version', '/users/me/access', '/root_certificate', '/services', '/services/metrics'])
    await api.ok(200, 'GET', path);
  inRequest('slow', () => reportProgress('downloading'));
  assert.deepEqual(await api.ok(200, 'GET', '/requests/slow/progress'), { progress: 'downloading' });
  mkdirSync(join(api.world.dataDirectory, 'logs'));
  await api.ok(200, 'GET', '/logs');

  const [endpoint] = created['endpoints'] as [{ id: string }];
  await api.ok(200, 'GET', `${project}/endpoints/${endpoint.id}/metrics`);
  await api.ok(200, 'GET', `${branch}/metrics`);
  await api.ok(200, 'GET', `${project}/storage/history`);
  await api.ok(200, 'GET', '/follows');
  await api.ok(200, 'GET', '/builds');
  await api.ok(200, 'GET', '/database_imports');
  await api.ok(201, 'POST', '/database_imports', { import: { name: 'shop' } });
  await api.ok(200, 'PUT', '/database_imports/import-1/dump?offset=0&size=4', Buffer.from('dump'));
  await api.ok(200, 'DELETE', '/database_imports/import-1');
  await api.ok(200, 'POST', `${branch}/databases/stratadb/imported_grants`, { grants: [] });

  await api.ok(200, 'GET', `${project}/available_extensions`);
  await api.ok(200, 'GET', `${project}/storage`);
  await api.ok(200, 'GET', '/timelines');
  await api.ok(200, 'POST', `${project}/storage/collect`);
  await api.ok(200, 'GET', `${branch}/point`);
  const { forks } = await api.ok(200, 'GET', `${branch}/changes?from_lsn=0/1500000&ranges=true`);
  assert.equal((forks as Json[]).length, 1);

  const { databases } = await api.ok(200, 'GET', `${branch}/compare_rows?base_timestamp=${now}&rows=10`);
  const [{ tables }] = databases as [{ tables: [{ inserted_rows: number; rows: Json[] }] }];
  assert.deepEqual([tables[0].inserted_rows, tables[0].rows.length], [1, 2]);

  await api.ok(200, 'GET', `${branch}/compare_objects?base_timestamp=${now}`);
  for (const method of ['POST', 'DELETE'] as const) await api.ok(200, method, `${branch}/recording`);

  const other = (await api.ok(201, 'POST', `${project}/branches`, { branch: { name: 'dev' } }))['branch'] as {
    id: string;
  };
  await api.ok(200, 'POST', `${branch}/merge`, { merge: { source_branch_id: other.id, rules: { 'a.b': 'sum' } } });
  assert.equal(((await api.ok(200, 'GET', `${project}/merges?branch_id=${other.id}`))['merges'] as Json[]).length, 1);
  const part = { source_branch_id: other.id, undo: true, cherry_pick: [{ table: 'a' }] };
  const listing = { source_branch_id: other.id, preview: true, rows: 1, prefer: 'theirs' };
  const preview = await api.ok(200, 'POST', `${branch}/merge`, { merge: listing });
  assert.deepEqual((preview['tables'] as Json[])[0]!['key'], ['id']);
  assert.deepEqual((preview['resolved_conflicts'] as Json[])[0]!['resolution'], { take: 'theirs' });
  for (const rows of [0, 1001, 1.5, 'all']) {
    await api.refused(400, ['rows'], 'POST', `${branch}/merge`, { merge: { source_branch_id: other.id, rows } });
  }
  await api.refused(400, ['cannot undo part of a merge'], 'POST', `${branch}/merge`, { merge: part });
  await api.ok(200, 'POST', `${branch}/revert`, { revert: { since: now, rows: 1 } });
  for (const revert of [{}, { until: now }, { commit_id: '000000-1', since: now }]) {
    await api.refused(400, ['either commit_id'], 'POST', `${branch}/revert`, { revert });
  }

  await api.ok(200, 'POST', `${project}/merge_request_previews`, { source_branch_id: other.id, branch_id: id });
  const requests = `${project}/merge_requests`;
  for (const [number, verb] of ['reject', 'withdraw', 'review'].entries()) {
    await api.ok(201, 'POST', requests, { merge_request: { title: verb, source_branch_id: other.id, branch_id: id } });
    await api.ok(200, 'POST', `${requests}/${number + 1}/preview`);
    await api.ok(200, 'PATCH', `${requests}/${number + 1}`, { merge_request: { masking_rules: { databases: {} } } });
    const { review_id } = await api.ok(200, 'POST', `${requests}/${number + 1}/${verb}`);
    if (review_id !== undefined) await api.ok(200, 'POST', `${requests}/3/approve`, { review_id });
  }
  for (const path of [requests, `${requests}/3`]) await api.ok(200, 'GET', path);

  const empty = await api.ok(201, 'POST', `${project}/branches`, { branch: { init_source: 'schema-only' } });
  await api.ok(200, 'POST', `${project}/branches/${(empty['branch'] as { id: string }).id}/reset_schema`);
  await api.ok(200, 'GET', `${project}/exposure`);
  for (const method of ['DELETE', 'PUT'] as const) await api.ok(200, method, `${branch}/outbound_connections`);
  await api.ok(200, 'POST', `${branch}/row_transfers`, { source_branch_id: other.id });

  await api.ok(200, 'GET', `${project}/branches/${other.id}/upgrade?pg_version=18`);
  await api.ok(200, 'POST', `${project}/branches/${other.id}/upgrade`, { pg_version: 18 });

  const rules = { databases: {} };
  await api.ok(200, 'GET', `${branch}/masks/suggestions`);
  await api.ok(200, 'POST', `${branch}/masks/check`, { rules });
  await api.ok(200, 'POST', `${branch}/masks/preview`, { rules, name: 'users' });
  const masked = (await api.ok(201, 'POST', `${project}/masked_branches`, { rules }))['branch'] as { id: string };
  await api.ok(200, 'POST', `${project}/branches/${masked.id}/refresh`);
  await api.ok(200, 'POST', `${project}/branches/${masked.id}/masks/purge`, {});
  await api.ok(200, 'PATCH', `${project}/branches/${masked.id}/masks`, { refresh_interval_seconds: 900 });
  await api.ok(200, 'GET', `${project}/branches/${masked.id}/masks/rules`);
  for (const each of ['masked_branches', `branches/${masked.id}/masks`]) await api.ok(200, 'GET', `${project}/${each}`);

  await api.ok(200, 'POST', `${branch}/shards`, { key: 'tenant_id' });
  await api.refused(400, ['it is sharded'], 'POST', `${branch}/recording`);
  for (const step of ['s1/split', 'cleanup', 's2/undo']) await api.ok(200, 'POST', `${branch}/shards/${step}`);
  for (const method of ['GET', 'DELETE'] as const) await api.ok(200, method, `${branch}/shards`);

  const { storage } = api.world;
  const [cancelled, importTimeline] = [Promise.withResolvers<void>(), storage.importTimeline.bind(storage)];
  storage.importTimeline = (timeline) => cancelled.promise.then(() => importTimeline(timeline));
  const begun = await api.ok(201, 'POST', '/projects/import', { import: { data_directory: '/srv/postgres' } });
  const path = `/imports/${(begun['import'] as { id: string }).id}`;
  await api.ok(200, 'GET', path);
  await api.ok(200, 'DELETE', path);
  cancelled.resolve();
  await api.world.control.operations.idle();

  await api.ok(200, 'GET', `/timelines/${timeline}/data?method=getPages&params={}`);
  await api.ok(200, 'POST', `/timelines/${timeline}/lease`, { holder: 'export', lsn: 1 });
  await api.ok(200, 'GET', `/timelines/${timeline}/local/export`);
  await api.ok(201, 'POST', '/uploads');
  await api.ok(200, 'PATCH', '/uploads/1', { entries: [{ path: 'PG_VERSION', data: 'A'.repeat(6_000_000) }] });
  await api.ok(200, 'DELETE', '/uploads/1');

  await api.ok(201, 'POST', '/users', { name: 'ada' });
  await api.ok(200, 'PATCH', '/users/ada', { is_admin: true });
  await api.ok(201, 'POST', '/users/ada/invitation');
  const sandbox = { key_name: 'ci', project_id: project.split('/')[2], sandbox: { branch_id: id } };
  const keyId = String((await api.ok(200, 'POST', '/api_keys', sandbox))['id']);
  for (const holder of ['/users/ada', `/api_keys/${keyId}`]) {
    await api.ok(200, 'PATCH', `${holder}/quota`, { quota: { active_computes: 2 } });
    await api.ok(200, 'POST', `${holder}/passwords/rotate`);
  }
  await api.ok(200, 'POST', `${branch}/wal_keys`);
  await api.ok(200, 'POST', '/separate_passwords');
  await api.ok(200, 'GET', '/quotas');
  await api.ok(201, 'POST', `${project}/members`, { name: 'bob', role: 'viewer' });
  await api.ok(200, 'PUT', `${project}/members/bob`, { role: 'developer' });
  for (const each of ['/users', '/users/bob/passwords', `${project}/members`]) await api.ok(200, 'GET', each);
  for (const each of [`${project}/members/bob`, '/users/bob']) await api.ok(200, 'DELETE', each);
  await api.ok(200, 'GET', '/api_keys/1/passwords');
  const recorded = (await api.ok(201, 'POST', '/operations', { kind: 'backup' }))['operation'] as Json;
  const job = `/operations/${String(recorded['id'])}`;
  for (const each of ['/operations', job, `${job}/heartbeat`]) await api.ok(200, 'GET', each);
  await api.ok(202, 'POST', `${job}/cancel`);
  await api.ok(200, 'POST', `${job}/end`, {});
  await api.ok(201, 'POST', '/console/links');
  const login = await api.server.inject({ method: 'POST', url: '/console/login', payload: { host: 'laptop' } });
  await api.ok(200, 'GET', `/logins/${String(login.json<Json>()['user_code'])}`);
  await api.ok(200, 'POST', `/logins/${String(login.json<Json>()['user_code'])}/approve`);

  const own = await api.describe();
  const split = (route: string) => route.split(' ') as [string, string];
  const ours = [...api.servedRoutes].filter((route) => !isNeonRoute(...split(route)));
  assert.deepEqual(
    ours.filter((route) => !own.has(...split(route))),
    [],
    'a route is not described in openapi.ts',
  );
  assert.deepEqual(
    ours.filter((route) => !api.answeredRoutes.has(route) && !TEXT_ROUTES.has(route) && !NEEDS_SOURCE.test(route)),
    [],
    'a route has no request in this test',
  );
  assert(ours.length > 15, `${ours.length} routes are ours`);
});
