import assert from 'node:assert/strict';
import type { AddressInfo } from 'node:net';
import { test } from 'node:test';
import { Api, type Json } from '../../../test/clients/control-api.ts';
import { fakeDatabaseImports } from '../../../test/clients/fake-admins.ts';
import {
  assertNamedBranchRights,
  assertRouteRights,
  assertStreamsEnd,
  COLUMNS,
  documentedRights,
} from '../../../test/clients/rights.ts';
import { addBranch, addUser, type Caller, callerOf, type Place, team } from '../../../test/harness/team.ts';
import { RIGHTS } from '../../api/access/policy.ts';
import { db } from '../metadata/query.ts';

test('the documented table of rights equals the authorization policy', () => {
  const words: Record<string, string> = { all: 'yes', open: 'open', branchable: 'setting', own: 'own' };
  const policy = Object.entries<Record<string, string>>(RIGHTS).map(
    ([action, row]) => [action, Object.fromEntries(COLUMNS.map((role) => [role, words[row[role]!] ?? 'no']))] as const,
  );
  assert.deepEqual(documentedRights(), new Map(policy));
});

test('every route admits each role and each kind of API key as the documented table says', async () => {
  await using api = new Api({ counts: true });
  const people = await team(api);
  await assertRouteRights(api, people, async (method, url, headers, payload) => {
    const { statusCode: status, body: text } = await api.server.inject({
      method,
      url,
      headers,
      ...(payload && { payload }),
    });
    return { status, text };
  });
});

test('a branch named in a query or a request body is authorized like one in the path', async () => {
  await using api = new Api();
  await assertNamedBranchRights(api, await team(api));
});

test('a denial names the action and who may perform it, and no route', async () => {
  await using api = new Api();
  const { project, staging, developer } = await team(api);
  const denial = async (path: string) => (await api.ok(403, 'POST', path, {}, developer.headers))['message'];
  assert.equal(
    await denial(`/projects/${project}/branches/${staging.branch}/snapshot`),
    'user devi is a developer, but managing snapshots requires the role maintainer: ask a maintainer of the project',
  );
  assert.match(String(await denial('/projects')), /^user devi is not an admin, but administering the platform [^/]+$/);
});

test('a developer can branch from a restricted branch only if the project allows that', async () => {
  await using api = new Api();
  const { project, developer } = await team(api);
  const create = ['POST', `/projects/${project}/branches`, {}, developer.headers] as const;
  await api.refused(403, ['branch main is restricted', 'schema-only'], ...create);
  api.world.control.context.metadata.update('projects', project, { restricted_branching: 'developers' });
  const { branch } = await api.ok(201, ...create);
  assert.equal(((branch as Json)['owner'] as Json)['name'], 'devi');
});

test('users see only their own projects and keys, and a key has at most the rights of its owner', async () => {
  await using api = new Api();
  const { project, staging, developer, maintainer, outsider, viewer } = await team(api);
  const names = async (path: string, { headers }: Caller) => {
    const body = await api.ok(200, 'GET', path, undefined, headers);
    return ((body['projects'] ?? body) as Json[]).map((each) => each['name']);
  };
  await api.ok(201, 'POST', '/projects', { project: { name: 'blog' } });
  assert.deepEqual([await names('/projects', developer), await names('/projects', outsider)], [['shop'], []]);
  const create = (by: Caller, fields: Json) =>
    ['POST', '/api_keys', { key_name: 'mine', ...fields }, by.headers] as const;
  await api.refused(404, [project], ...create(outsider, { project_id: project }));
  await api.refused(
    403,
    ['viewer'],
    ...create(viewer, { project_id: project, sandbox: { branch_id: staging.branch } }),
  );
  const mine = callerOf(await api.ok(200, ...create(developer, { project_id: project })));
  await api.refused(
    403,
    ['devi'],
    'DELETE',
    `/projects/${project}/branches/${staging.branch}`,
    undefined,
    mine.headers,
  );
  assert.deepEqual(await names('/api_keys', developer), ['mine', 'key of devi']);
  assert.deepEqual(await names('/api_keys', maintainer), ['mine', 'ci', 'ci', 'key of maria']);
  await api.refused(404, [], 'DELETE', `/api_keys/${maintainer.keyId}`, undefined, developer.headers);
  await api.ok(200, 'DELETE', `/api_keys/${mine.keyId}`, undefined, maintainer.headers);
});

test('a sandbox key lists only its base branch, own branches, their endpoints and operations', async () => {
  await using api = new Api();
  const { project, main, staging, sandboxKey, developer } = await team(api);
  const devs = await addBranch(api, project, { parent_id: staging.branch }, developer);
  const own = await addBranch(api, project, { name: 'job' }, sandboxKey);
  const get = (path: string) => api.ok(200, 'GET', `/projects/${project}/${path}`, undefined, sandboxKey.headers);
  const branches = (await get('branches?sort_by=name'))['branches'] as Json[];
  assert.deepEqual(
    branches.map((each) => [each['name'], each['default']]),
    [
      ['staging', true],
      ['job', false],
    ],
  );
  assert.equal(branches[1]!['parent_id'], staging.branch);
  assert.deepEqual(await get('branches/count'), { count: 2 });
  const text = JSON.stringify([await get('endpoints'), await get('operations'), await get('merges')]);
  assert(text.includes(own.endpoint));
  for (const id of [main, devs].flatMap(Object.values)) assert(!text.includes(id), id);
});

test('concurrent requests and resets cannot take a sandbox key past its number of branches', async () => {
  await using api = new Api();
  const { project, staging, sandboxKey } = await team(api);
  const { headers } = sandboxKey;
  const at = `/projects/${project}`;
  const made = await Promise.all(Array.from({ length: 6 }, () => api.call('POST', `${at}/branches`, {}, headers)));
  assert.deepEqual(
    made.map(({ status }) => status).toSorted((a, b) => a - b),
    [201, 201, 201, 403, 403, 403],
  );
  await api.refused(403, ['limit of 3'], 'POST', `${at}/branches`, { branch: { init_source: 'schema-only' } }, headers);
  const own = `${at}/branches/${String((made.find(({ status }) => status === 201)!.body['branch'] as Json)['id'])}`;
  const { backup } = await api.ok(200, 'POST', `${own}/restore`, { source_branch_id: staging.branch }, headers);
  const endpoint = { branch_id: (backup as Json)['id'], type: 'read_write' };
  await api.refused(403, ['limit of 3'], 'POST', `${at}/endpoints`, { endpoint }, headers);
  await api.ok(200, 'DELETE', own, undefined, headers);
  await api.ok(201, 'POST', `${at}/branches`, {}, headers);
  await api.refused(403, ['sandbox key'], 'POST', `${own}/recover`, undefined, headers);
});

test('a sandbox key cannot keep a branch beyond its lifetime limit, but a maintainer can', async () => {
  await using api = new Api();
  const { project, sandboxKey, maintainer } = await team(api);
  const inDays = (days: number) => new Date(api.world.nowMs + days * 86_400_000).toISOString();
  const at = `/projects/${project}/branches`;
  const { branch } = (await api.ok(201, 'POST', at, {}, sandboxKey.headers)) as Record<string, Json>;
  assert.equal(branch!['ttl_interval_seconds'], 7 * 86_400);
  const own = `${at}/${String(branch!['id'])}`;
  for (const expires_at of [null, inDays(8)]) {
    await api.refused(403, ['7 days'], 'POST', at, { branch: { expires_at } }, sandboxKey.headers);
    await api.refused(403, ['7 days'], 'PATCH', own, { branch: { expires_at } }, sandboxKey.headers);
  }
  await api.ok(200, 'PATCH', own, { branch: { expires_at: inDays(1) } }, sandboxKey.headers);
  await api.ok(200, 'PATCH', own, { branch: { expires_at: null } }, maintainer.headers);
});

test('an event stream ends when its key expires or is revoked, or its owner is removed', async () => {
  await using api = new Api();
  const people = await team(api);
  await api.server.listen({ host: '127.0.0.1', port: 0 });
  const url = `http://127.0.0.1:${(api.server.server.address() as AddressInfo).port}/api/v2/events`;
  const expiry = { atMs: api.world.nowMs + 60_000, reach: () => void (api.world.nowMs += 60_000) };
  await assertStreamsEnd(api, [url], expiry, people.maintainer, addUser(api, 'rita', people.project, 'maintainer'));
});

test('only maintainers see the stored error of an operation on a restricted branch', async () => {
  await using api = new Api();
  const people = await team(api);
  const { project, main, staging } = people;
  const { metadata } = api.world.control.context;
  for (const [{ branch }, error] of [
    [main, 'row of main'],
    [staging, 'row of staging'],
  ] as const) {
    metadata.run(db.updateTable('operations').set({ error }).where('branch_id', '=', branch));
  }
  const seen: Record<string, string[]> = {};
  for (const role of ['maintainer', 'developer', 'viewer', 'projectKey', 'readKey'] as const) {
    const body = await api.ok(200, 'GET', `/projects/${project}/operations`, undefined, people[role].headers);
    seen[role] = ['main', 'staging'].filter((name) => JSON.stringify(body).includes(`row of ${name}`));
  }
  const open = ['staging'];
  assert.deepEqual(seen, {
    maintainer: ['main', 'staging'],
    developer: open,
    viewer: [],
    projectKey: open,
    readKey: open,
  });
});

test("doctor, imports and the audit log show a restricted branch's errors to no read-only key", async (context) => {
  await using api = new Api();
  const { project, main, maintainer, readKey } = await team(api);
  const { metadata, control } = api.world;
  const stuck = { status: 'running', error: 'row of an operation', created_at: 0 } as const;
  metadata.run(db.updateTable('operations').set(stuck).where('branch_id', '=', main.branch));
  const copy = { source: { connection: {}, label: 'source' }, exclusions: { schemas: [], tables: [], extensions: [] } };
  const { id } = control.follows.records.insert(control.branches.get(project, main.branch), {
    slotName: 'strata_0123456789abcdef',
    ...copy,
    method: 'logical',
  });
  control.follows.records.stop(id, 'diverged', 'row of a source');
  const failed = {
    ...fakeDatabaseImports.list()[0]!,
    project_id: project,
    branch_id: main.branch,
    error: 'row of a dump',
  };
  context.mock.method(fakeDatabaseImports, 'list', () => [failed]);
  // After ten different rejected requests of one API key, its further rejections share one audit entry.
  const at = `/projects/${project}/branches`;
  for (let n = 0; n < 10; n++) await api.ok(404, 'GET', `${at}/br-${n}`, undefined, maintainer.headers);
  await api.ok(400, 'POST', `${at}/${main.branch}/masks/check`, { rules: ['row of a rule'] }, maintainer.headers);
  const seenBy = async (headers = {}) => {
    const bodies = ['/doctor', '/database_imports', '/audit_log'].map((path) =>
      api.ok(200, 'GET', path, undefined, headers),
    );
    return [...new Set(JSON.stringify(await Promise.all(bodies)).match(/(?<=row of an? )\w+/g))];
  };
  assert.deepEqual(await seenBy(), ['operation', 'source', 'dump', 'rule']);
  assert.deepEqual(await seenBy(readKey.headers), []);
});

test('a child that the caller may not delete does not block the deletion of its parent, and is not named', async () => {
  await using api = new Api();
  const { project, staging, sandboxKey, developer, maintainer } = await team(api);
  const pathOf = (place: Place) => `/projects/${project}/branches/${place.branch}`;
  for (const query of ['', '?hard_delete=true']) {
    const job = await addBranch(api, project, {}, sandboxKey);
    const step = await addBranch(api, project, { name: 'step', parent_id: job.branch }, sandboxKey);
    const debug = await addBranch(api, project, { name: `debug${query.length}`, parent_id: job.branch }, developer);
    await api.refused(409, ['step', 'debug'], 'DELETE', pathOf(job) + query, undefined, maintainer.headers);
    await api.refused(409, ['delete step first'], 'DELETE', pathOf(job) + query, undefined, sandboxKey.headers);
    await api.ok(200, 'DELETE', pathOf(step), undefined, sandboxKey.headers);
    const soon = { branch: { expires_at: new Date(api.world.nowMs + 60_000).toISOString() } };
    await api.refused(409, ['a child branch of another owner'], 'PATCH', pathOf(job), soon, sandboxKey.headers);
    await api.ok(200, 'DELETE', pathOf(job) + query, undefined, sandboxKey.headers);
    await api.world.control.operations.idle();
    const { branch } = await api.ok(200, 'GET', pathOf(debug), undefined, developer.headers);
    assert.equal((branch as Json)['parent_id'], staging.branch);
    await api.world.control.endpoints.lifecycle.wake(debug.endpoint);
  }
});
