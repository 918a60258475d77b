import assert from 'node:assert/strict';
import { mkdtempSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test, type TestContext } from 'node:test';
import { createLog } from '../../base/log.ts';
import { type AuditEntry, AuditLog } from './audit-log.ts';
import { World } from '../../../test/harness/fake-world.ts';
import { createApiServer } from '../http/server.ts';

const log = createLog({ name: 'test', level: 'silent' });

function directoryFor(context: TestContext): string {
  const directory = mkdtempSync(join(tmpdir(), 'strata-audit-'));
  context.after(() => rmSync(directory, { recursive: true }));
  return directory;
}

async function auditedApi(context: TestContext) {
  const world = new World();
  const path = join(world.dataDirectory, 'audit.db');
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
  return { world, call, entries, path };
}

test('the audit log records the caller, the subject and the outcome of each change', async (context) => {
  const { call, entries } = await auditedApi(context);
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
  assert(Math.abs(Date.parse(String(at)) - Date.now()) < 60_000);
  assert.equal((entity as { project_name: string }).project_name, 'shop');
  assert.deepEqual(rest, {
    api_key: { id: 1, name: 'api-key file' },
    address: '127.0.0.1',
    method: 'POST',
    path: '/api/v2/projects',
    fields: ['project.name'],
    status: 201,
    request_id: 'ours',
  });
});

test('the audit log contains no secrets and ignores unauthenticated requests', async (context) => {
  const { call, entries, path } = await auditedApi(context);
  const { key } = await call<{ key: string }>('POST', '/api_keys', { key_name: 'ci' });
  const created = await call<{
    project: { id: string };
    branch: { id: string };
    roles: { name: string; password: string }[];
  }>('POST', '/projects', { project: { name: 'shop' } });
  const { name, password } = created.roles[0]!;
  await call('POST', `/projects/${created.project.id}/branches/${created.branch.id}/roles/${name}/reset_password`);
  await call('POST', '/api_keys', { key_name: 'wrong' }, 'Bearer wrong');
  const all = await entries();
  assert.equal(all.length, 3);
  assert.equal((all[0]!['entity'] as { role_name: string }).role_name, name);
  const stored = readFileSync(path, 'latin1') + readFileSync(`${path}-wal`, 'latin1');
  assert(stored.includes('reset_password'));
  for (const secret of [key, password]) assert(!stored.includes(secret));
  assert.equal(statSync(path).mode & 0o777, 0o600);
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
      ['platform: expiry', 'DELETE', `${path}/snapshots/${snapshot!.kept_for}`, undefined],
      ['platform: end of recovery', 'DELETE', path, undefined],
    ],
  );
  assert.deepEqual(all[0]!['entity'], { project_id: project.id, branch_id: branch.id, branch_name: 'review' });
});

const ENTRY: AuditEntry = {
  ...{ at: 1, request_id: 'r', key_id: 1, key_name: 'k', address: '::1', method: 'POST', path: '/', project_id: null },
  ...{ entity: '{}', fields: '[]', status: 200, error: null },
};

test('the audit log retains only the newest entries, also across restarts', (context) => {
  const path = join(directoryFor(context), 'audit.db');
  for (let start = 0; start < 3; start++) {
    const audit = AuditLog.open(path, log, 5);
    for (let n = 0; n < 4; n++) audit.add(ENTRY);
    audit.close();
  }
  const audit = AuditLog.open(path, log, 5);
  assert.deepEqual(
    audit.list(100, {}).map(({ id }) => id),
    [12, 11, 10, 9, 8],
  );
  audit.close();
});

test('a corrupt audit log is renamed and replaced by a new file', (context) => {
  const directory = directoryFor(context);
  const path = join(directory, 'audit.db');
  writeFileSync(path, 'no database at all, but text that is long enough to be taken for one'.repeat(100));
  const audit = AuditLog.open(path, log);
  audit.add(ENTRY);
  assert.equal(audit.list(10, {}).length, 1);
  audit.close();
  assert(readdirSync(directory).some((name) => name.startsWith('audit.db.aside-')));
});
