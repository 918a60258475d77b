import assert from 'node:assert/strict';
import { existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { test, type TestContext } from 'node:test';
import { Api, type Json } from '../../../test/clients/control-api.ts';
import { World } from '../../../test/harness/fake-world.ts';
import { addBranch, type Caller, callerOf, team } from '../../../test/harness/team.ts';
import type { AuditLogEntry } from '../../api/v2/accounts.ts';
import { KeyedMutex } from '../../base/concurrency/keyed-mutex.ts';
import { HIDDEN_ERROR } from '../access/access.ts';
import { answerQuestion } from '../diff/sql-diff-requests.ts';
import { createApiServer } from '../http/server.ts';
import { copyMetadata } from '../metadata/metadata-copy.ts';
import { db } from '../metadata/query.ts';
import { ConsumptionStore } from '../usage/consumption-store.ts';

const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;

async function logOf(api: Api, query = '', by?: Caller): Promise<AuditLogEntry[]> {
  return (await api.ok(200, 'GET', `/audit_log?${query}`, undefined, by?.headers))['audit_log'] as AuditLogEntry[];
}

/** Makes each write of an audit entry fail as on a full disk. */
function failAuditWrites(context: TestContext, { metadata }: World) {
  const insert = metadata.insert.bind(metadata);
  return context.mock.method(metadata, 'insert', (...[table, row]: Parameters<typeof insert>) => {
    if (table === 'audit_entries') throw Object.assign(new Error('database or disk is full'), { errcode: 13 });
    insert(table, row);
  }).mock;
}

async function auditedApi(context: TestContext) {
  const world = new World();
  const server = createApiServer({ control: world.control, isReady: () => true });
  context.after(async () => {
    await server.close();
    await world[Symbol.asyncDispose]();
  });
  const key = readFileSync(join(world.dataDirectory, 'api-key'), 'utf8').trim();
  const call = async <T = unknown>(
    method: 'GET' | 'POST' | 'DELETE',
    url: string,
    payload?: object,
    authorization = `Bearer ${key}`,
  ) => {
    const headers = { authorization, 'x-request-id': 'ours' };
    const response = await server.inject({ method, url: `/api/v2${url}`, headers, ...(payload && { payload }) });
    return response.json<T>();
  };
  const entries = async (query = '') =>
    (await call<{ audit_log: Record<string, unknown>[] }>('GET', `/audit_log${query}`)).audit_log;
  return { world, call, entries };
}

test('the audit log records the caller, the subject and the outcome of each change', async (context) => {
  const { world, call, entries } = await auditedApi(context);
  const { project } = await call<{ project: { id: string } }>('POST', '/projects', { project: { name: 'shop' } });
  await call('POST', `/projects/${project.id}/branches`, { branch: { name: 'dev' } });
  await call('POST', `/projects/${project.id}/branches`, { branch: { name: 'dev' } });
  await call('GET', '/projects');
  const [refused, branch, created, ...others] = await entries();
  assert.deepEqual(others, []);
  assert.equal(refused!['status'], 409);
  assert.match(String(refused!['error']), /dev/);
  assert.equal((branch!['entity'] as { branch_name: string }).branch_name, 'dev');
  assert.equal((branch!['entity'] as { project_id: string }).project_id, project.id);
  const { id: _id, at, entity, ...rest } = created!;
  assert.equal(Date.parse(String(at)), world.nowMs);
  assert.equal((entity as { project_name: string }).project_name, 'shop');
  assert.deepEqual(rest, {
    kind: 'change',
    api_key: { id: 1, name: 'api-key file' },
    address: '127.0.0.1',
    method: 'POST',
    path: '/api/v2/projects',
    fields: ['project.name'],
    status: 201,
    request_id: 'ours',
  });
});

test('the audit log contains no secrets', async (context) => {
  const { world, call, entries } = await auditedApi(context);
  const { key } = await call<{ key: string }>('POST', '/api_keys', { key_name: 'ci' });
  const created = await call<{
    project: { id: string };
    branch: { id: string };
    roles: { name: string; password: string }[];
  }>('POST', '/projects', { project: { name: 'shop' } });
  const { name, password } = created.roles[0]!;
  await call('POST', `/projects/${created.project.id}/branches/${created.branch.id}/roles/${name}/reset_password`);
  await call('POST', '/api_keys', { key_name: 'wrong' }, 'Bearer mistyped-key');
  await call('POST', '/follows', { follow: 'postgresql://app:misplaced@127.0.0.1/shop' });
  const all = await entries('?kind=change');
  assert.equal(all.length, 3);
  assert.equal((all[0]!['entity'] as { role_name: string }).role_name, name);
  const stored = JSON.stringify(world.metadata.all(db.selectFrom('audit_entries').selectAll()));
  assert(stored.includes('reset_password'));
  for (const secret of [key, password, 'mistyped-key', 'misplaced']) assert(!stored.includes(secret));
});

test('the audit log can be paginated and filtered by project', async (context) => {
  const { call, entries } = await auditedApi(context);
  const { project } = await call<{ project: { id: string } }>('POST', '/projects', { project: { name: 'a' } });
  await call('POST', '/projects', { project: { name: 'b' } });
  const first = await call<{
    audit_log: { entity: { project_name: string } }[];
    pagination: { cursor: string };
  }>('GET', '/audit_log?limit=1');
  assert.equal(first.audit_log[0]?.entity.project_name, 'b');
  const next = await entries(`?limit=1&cursor=${first.pagination.cursor}`);
  assert.equal((next[0]!['entity'] as { project_name: string }).project_name, 'a');
  assert.equal((await entries(`?project_id=${project.id}`)).length, 1);
});

test("the audit log records the platform's automatic changes with their reason", async (context) => {
  const { world, entries } = await auditedApi(context);
  const { control } = world;
  const { project, branch: main } = await control.projects.create({ name: 'shop' });
  const inAnHour = new Date(world.nowMs + 3_600_000).toISOString();
  const { branch } = await control.branches.create(project, { name: 'review', expires_at: inAnHour }, []);
  control.snapshots.setSchedule(project.id, main.id, [
    { frequency: 'monthly', day: 1, hour: 0, retention_seconds: 3600 },
  ]);
  const wait = async (hours: number) => {
    world.nowMs += hours * 3_600_000;
    control.dueWork.runOnce();
    await control.operations.idle();
  };
  await wait(1);
  world.storage.failures.push(new Error('no disk'));
  await wait(12);
  await wait(1);
  const [snapshot] = control.snapshots.list(project.id);
  await wait(7 * 24);
  control.deletedProjects.delete(project.id);
  await wait(7 * 24);
  const all = (await entries(`?project_id=${project.id}`)).toReversed();
  const path = `/api/v2/projects/${project.id}`;
  assert.deepEqual(
    all.map((each) => [(each['api_key'] as { name: string }).name, each['method'], each['path'], each['error']]),
    [
      ['platform: expiry', 'DELETE', `${path}/branches/${branch.id}`, undefined],
      ['platform: schedule', 'POST', `${path}/branches/${main.id}/snapshot`, 'no disk'],
      ['platform: schedule', 'POST', `${path}/branches/${main.id}/snapshot`, undefined],
      ['platform: end of recovery', 'DELETE', `${path}/branches/${branch.id}`, undefined],
      ['platform: expiry', 'DELETE', `${path}/snapshots/${snapshot!.holder}`, undefined],
      ['platform: end of recovery', 'DELETE', path, undefined],
    ],
  );
  assert.deepEqual(all[0]!['entity'], { project_id: project.id, branch_id: branch.id, branch_name: 'review' });
});

test('a change and its audit entry commit together, and a crash leaves the entry without an outcome', async (context) => {
  await using api = new Api();
  const { project, developer, staging } = await team(api);
  const { world } = api;
  const create = (name: string) =>
    api.call(
      'POST',
      `/projects/${project}/branches`,
      { branch: { name, parent_id: staging.branch } },
      developer.headers,
    );
  const idOf = (name: string) =>
    world.metadata.get(db.selectFrom('branches').select('id').where('name', '=', name))?.id;

  const failing = failAuditWrites(context, world);
  assert.equal((await create('unrecorded')).status, 500);
  assert.equal(idOf('unrecorded'), undefined);
  const rename = await api.call('PATCH', `/projects/${project}`, { project: { name: 'unrecorded' } });
  assert.deepEqual([rename.status, world.metadata.byId('projects', project)!.name], [500, 'shop']);
  failing.restore();

  const stop = world.metadata.watch((changes) => {
    if (!changes.some(({ table }) => table === 'branches')) return;
    stop();
    world.die();
  });
  await create('interrupted');
  await world.restart();
  const [entry] = world.control.context.audit.list(1);
  assert.deepEqual(
    [entry!.user_name, entry!.key_id, entry!.status, (JSON.parse(entry!.entity) as Json)['branch_id']],
    ['devi', developer.keyId, 0, idOf('interrupted')],
  );
});

test('reads of secrets and logs are audited by user, and repeats within an hour share an entry', async () => {
  await using api = new Api();
  const { project, main, maintainer } = await team(api);
  const { world } = api;
  mkdirSync(join(world.dataDirectory, 'logs'));
  writeFileSync(join(world.dataDirectory, 'logs', `${main.endpoint}.log`), 'a line\n');
  const uri = `/projects/${project}/connection_uri?database_name=stratadb&role_name=stratadb_owner`;
  for (let n = 0; n < 50; n++) await api.ok(200, 'GET', `${uri}&table=${n}`, undefined, maintainer.headers);
  const log = await api.server.inject({ url: `/api/v2/logs/${main.endpoint}`, headers: maintainer.headers });
  assert.equal(log.statusCode, 200, log.body);
  await api.ok(200, 'GET', `/projects/${project}/branches`, undefined, maintainer.headers);
  world.nowMs += HOUR_MS;
  await api.ok(200, 'GET', uri, undefined, maintainer.headers);
  const reads = await logOf(api, 'kind=read&user=maria', maintainer);
  assert.deepEqual(
    reads.map(({ user, path, entity, count }) => [user!.name, path.split('/').at(-1), entity['branch_name'], count]),
    [
      ['maria', 'connection_uri', 'main', undefined],
      ['maria', main.endpoint, 'main', undefined],
      ['maria', 'connection_uri', 'main', 50],
    ],
  );
  assert.equal(reads[0]!.entity['role_name'], 'stratadb_owner');
});

test('without room for an audit entry, no secret is returned, but an operator can still free space', async (context) => {
  await using api = new Api();
  const { project, main } = await team(api);
  mkdirSync(join(api.world.dataDirectory, 'logs'));
  writeFileSync(join(api.world.dataDirectory, 'logs', 'proxy.log'), 'a line\n');
  const reveal = `/projects/${project}/branches/${main.branch}/roles/stratadb_owner/reveal_password`;
  const failing = failAuditWrites(context, api.world);
  for (const path of [reveal, reveal, '/logs/proxy']) await api.refused(500, ['disk is full'], 'GET', path);
  await api.refused(500, ['disk is full'], 'POST', '/backup_source/keys');
  await api.ok(200, 'GET', `/projects/${project}/storage`);
  await api.ok(200, 'POST', '/doctor');
  await api.ok(200, 'DELETE', '/backups/backup-1');
  failing.restore();
  await api.ok(200, 'GET', reveal);
  assert.deepEqual(
    (await logOf(api, 'kind=read')).map(({ path }) => path),
    [`/api/v2${reveal}`],
  );
});

test('rejected requests are counted per API key in a few audit entries, without a write each', async (context) => {
  await using api = new Api();
  const { project, viewer, outsider, metricsKey, maintainer } = await team(api);
  const { world } = api;
  const soon = new Date(world.nowMs + 120_000).toISOString();
  const expired = callerOf(await api.ok(200, 'POST', '/api_keys', { key_name: 'old', expires_at: soon }));
  world.nowMs += HOUR_MS;
  const nobody = { keyId: 0, headers: { authorization: 'Bearer wrong' } };
  const callers = [viewer, outsider, metricsKey, maintainer, expired, nobody];
  const flood = async (count: number) => {
    for (let n = 0; n < count; n++) {
      const url = `/api/v2/projects/${project}/branches/br-%00%1b${n}`;
      for (const { headers } of callers) await api.server.inject({ method: 'DELETE', url, headers });
    }
  };
  const earlier = await logOf(api);
  await flood(1);
  await world.control.operations.idle();
  let changeCount = 0;
  world.metadata.watch(() => changeCount++);
  const writes = (['insert', 'update', 'run'] as const).map((name) => context.mock.method(world.metadata, name).mock);
  await flood(199);
  assert.deepEqual(
    writes.map((each) => each.callCount()),
    [0, 0, 0],
  );

  const rejected = await logOf(api, 'kind=rejected&limit=1000');
  assert.equal(changeCount, 0);
  for (const { keyId } of callers) {
    const own = rejected.filter((each) => each.api_key.id === keyId);
    assert.equal(own.length, keyId === 0 ? 1 : 11);
    assert.equal(
      own.reduce((sum, { count = 1 }) => sum + count, 0),
      200,
    );
  }
  assert.deepEqual(await logOf(api, 'kind=change'), earlier);
  const visible = await logOf(api, 'kind=rejected', maintainer);
  assert.deepEqual(new Set(visible.map(({ user }) => user?.name)), new Set(['victor', 'maria']));
});

test("the audit log shows only a caller's projects, and hides errors of branches it cannot read", async () => {
  await using api = new Api();
  const { project, main, staging, maintainer, developer, projectKey, readKey } = await team(api);
  const { metadata } = api.world;
  const userId = metadata.byId('api_keys', maintainer.keyId)!.user_id!;
  for (const role of ['maintainer', 'developer', undefined] as const) {
    const made = await api.ok(201, 'POST', '/projects', { project: { name: role ?? 'foreign' } });
    const id = (made['project'] as { id: string }).id;
    if (role !== undefined)
      metadata.insert('members', { user_id: userId, project_id: id, role, is_by_group: 0, own_role: null });
  }
  const names = (await logOf(api, '', maintainer)).flatMap(({ entity }) => entity['project_name'] ?? []);
  assert.deepEqual(names, ['maintainer', 'shop']);
  await api.refused(403, [], 'GET', '/audit_log', undefined, developer.headers);

  for (const [{ branch }, name] of [
    [main, 'staging'],
    [staging, 'main'],
  ] as const) {
    await api.refused(409, [], 'PATCH', `/projects/${project}/branches/${branch}`, { branch: { name } });
  }
  await addBranch(api, project, { parent_id: main.branch, restricted: true });
  const seenBy = async (caller: Caller) => {
    const [child, ofStaging, ofMain] = await logOf(api, `project_id=${project}&kind=change`, caller);
    return [child!.entity['source_branch_id'], ofStaging!.error === HIDDEN_ERROR, ofMain!.error === HIDDEN_ERROR];
  };
  assert.deepEqual(await seenBy(maintainer), [main.branch, false, false]);
  for (const key of [projectKey, readKey]) assert.deepEqual(await seenBy(key), [undefined, false, true]);
});

test('a SQL diff function that reads another branch is recorded, and so is its denial', async () => {
  await using api = new Api();
  const { project, staging } = await team(api);
  const { endpoint } = await addBranch(api, project, { name: 'dev', parent_id: staging.branch });
  const { context, catalog, endpoints, branches, pastBranches } = api.world.control;
  const parts = { context, catalog, endpoints, branches, pastBranches, questions: new KeyedMutex() };
  for (const base of ['dev', 'staging', 'main']) {
    const question = { kind: 'rows', database: 'stratadb', branch: null, base } as const;
    // Ignore the error: these test computes cannot compare rows, but the audit entry is stored before the comparison
    // starts.
    await answerQuestion(parts, endpoint, question, new AbortController().signal).catch(() => {});
  }
  const entries = (await logOf(api)).filter(({ api_key: key }) => key.name === 'SQL session on dev');
  assert.deepEqual(
    entries.map(({ kind, entity }) => [kind, entity['branch_name']]),
    [
      ['rejected', 'main'],
      ['read', 'staging'],
    ],
  );
});

test('audit entries are deleted by age, after a period that an admin can set', async () => {
  await using api = new Api();
  const { world } = api;
  const remaining = async (days: number) => {
    world.nowMs += days * DAY_MS;
    world.control.dueWork.runOnce();
    return (await logOf(api, 'kind=change')).map(({ path }) => path.slice('/api/v2'.length));
  };
  await api.ok(200, 'POST', '/api_keys', { key_name: 'ci' });
  assert.deepEqual(await remaining(364), ['/api_keys']);
  await api.refused(400, ['retention_days', '0'], 'PATCH', '/audit_log', { retention_days: 0 });
  await api.ok(200, 'PATCH', '/audit_log', { retention_days: 400 });
  assert.deepEqual(await remaining(35), ['/audit_log', '/api_keys']);
  assert.deepEqual(await remaining(2), ['/audit_log']);
});

/** Writes an audit log file as releases before 0.5.0 did. */
function writeAuditFile(path: string, keyName: string, times: readonly number[]): void {
  using file = new DatabaseSync(path);
  file.exec(`PRAGMA journal_mode = WAL; CREATE TABLE entries (
    id INTEGER PRIMARY KEY AUTOINCREMENT, at INTEGER NOT NULL, request_id TEXT NOT NULL, key_id INTEGER NOT NULL,
    key_name TEXT NOT NULL, address TEXT NOT NULL, method TEXT NOT NULL, path TEXT NOT NULL, project_id TEXT,
    entity TEXT NOT NULL, fields TEXT NOT NULL, status INTEGER NOT NULL, error TEXT) STRICT; BEGIN`);
  const insert = file.prepare(
    `INSERT INTO entries VALUES (NULL, ?, 'r', 1, ?, '::1', 'POST', '/', NULL, '{}', '[]', 409, 'a' || char(0))`,
  );
  for (const at of times) insert.run(at, keyName);
  file.exec('COMMIT');
}

test("each control plane's audit file is imported once, also after a crash, and sorted by time", async () => {
  await using world = new World();
  const path = join(world.dataDirectory, 'audit.db');
  const times = Array.from({ length: 1200 }, (_, n) => world.nowMs - 2 * (1200 - n));
  const restart = async () => {
    world.die();
    await world.restart();
    return world.control.context.audit.list(2000).toReversed();
  };
  writeAuditFile(path, 'leader', times);
  const imported = await restart();
  assert.deepEqual(
    imported.map(({ sequence, at }) => [sequence, at]),
    times.map((at, n) => [n + 1, at]),
  );
  assert(!existsSync(path));
  // Simulate a crash after the audit file was imported but before it was renamed. Importing it again must add no
  // entries.
  renameSync(`${path}.imported`, path);
  assert.deepEqual(await restart(), imported);

  writeAuditFile(path, 'standby', [times[0]! + 1]);
  const names = (await restart()).map(({ key_name: name }) => name);
  assert.deepEqual([names.length, ...names.slice(0, 3)], [1201, 'leader', 'standby', 'leader']);

  writeFileSync(path, 'no database at all, but text that is long enough to be taken for one'.repeat(100));
  assert.equal((await restart()).length, 1201);
  assert(existsSync(path));
});

test('a copy of the metadata for a backup has every row of a long audit log and consumption history', async () => {
  await using world = new World();
  const times = Array.from({ length: 2500 }, (_, n) => world.nowMs - n);
  writeAuditFile(join(world.dataDirectory, 'audit.db'), 'leader', times);
  await world.restart();
  const usage = new ConsumptionStore(world.control.context);
  for (let n = 0; n < 700; n++) usage.add(`project-${n % 2}`, `branch-${n}`, world.nowMs, { active_ms: 1 });
  usage.save();
  const path = join(world.dataDirectory, 'copy.db');
  await copyMetadata(world.metadata, path);
  using copy = new DatabaseSync(path);
  const countOf = (table: string) => copy.prepare(`SELECT count(*) AS count FROM ${table}`).get()!['count'];
  assert.deepEqual([countOf('audit_entries'), countOf('consumption_periods')], [2500, 2100]);
});
