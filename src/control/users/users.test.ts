import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Api, type Json } from '../../../test/clients/control-api.ts';
import { addBranch, addUser, type Caller, callerOf, sharePasswords, team } from '../../../test/harness/team.ts';
import { db } from '../metadata/query.ts';
import { PendingCodes } from './pending-codes.ts';

const DAY_MS = 86_400_000;
const OWNER = 'stratadb_owner';

async function post(api: Api, path: string, payload: Json, remoteAddress = '127.0.0.1') {
  const response = await api.server.inject({ method: 'POST', url: `/console/${path}`, payload, remoteAddress });
  return { status: response.statusCode, body: response.json<Json>() };
}

function codeOf(answer: Json): string {
  return /=([\w-]+)/.exec(String(((answer['invitation'] ?? answer) as Json)['path']))![1]!;
}

async function accept(api: Api, invited: Json): Promise<Caller> {
  const { status, body } = await post(api, 'invitation/accept', { code: codeOf(invited) });
  assert.equal(status, 200, JSON.stringify(body));
  return callerOf(body);
}

async function nameOf(api: Api, { headers }: Caller): Promise<unknown> {
  return (await api.ok(200, 'GET', '/users/me', undefined, headers))['name'];
}

function places({ passwords }: Json): string[] {
  return (passwords as Json[]).map((each) => `${String(each['branch_name'])} ${String(each['role_name'])}`);
}

test('an invitation is stored as a hash, works once, and gives a session that expires', async () => {
  await using api = new Api();
  const { project, maintainer } = await team(api);
  const members = `/projects/${project}/members`;
  const invited = await api.ok(201, 'POST', members, { name: 'Ada', role: 'developer' }, maintainer.headers);
  const code = codeOf(invited);
  const stored = api.world.control.context.metadata.all(db.selectFrom('invitations').selectAll());
  assert.deepEqual([stored.length, JSON.stringify(stored).includes(code)], [1, false]);
  assert.deepEqual((await post(api, 'invitation', { code })).body, { name: 'Ada' });
  const ada = await accept(api, invited);
  assert.equal((await post(api, 'invitation/accept', { code })).status, 401);
  const { id } = invited['user'] as Json;
  const { principal } = await api.ok(200, 'GET', '/users/me/access', undefined, ada.headers);
  const rights = { user_id: id, is_admin: false, projects: { [project]: 'developer' } };
  assert.deepEqual(principal, { ...rights, key_id: ada.keyId, scope: 'all' });
  assert.equal((await api.ok(200, 'GET', '/auth', undefined, ada.headers))['account_id'], id);
  assert.equal((await api.ok(200, 'GET', `/organizations/org-strata/members/${String(id)}`))['role'], 'member');
  assert.equal(((await api.ok(200, 'GET', '/organizations/org-strata/members'))['members'] as Json[]).length, 6);
  await api.refused(409, ['ada already exists'], 'POST', members, { name: 'ada', role: 'viewer' });
  for (const name of ['me', String(id), 'аda', 'a/b']) await api.refused(400, [], 'POST', '/users', { name });
  api.world.nowMs += 30 * DAY_MS;
  await api.refused(401, ['expired'], 'GET', '/users/me', undefined, ada.headers);
});

test('an invitation ends when it expires, is replaced, or its creator is removed', async () => {
  await using api = new Api();
  const { maintainer } = await team(api);
  const link = async (by?: Caller) => codeOf(await api.ok(201, 'POST', '/users/devi/invitation', {}, by?.headers));
  const statusOf = async (code: string) => (await post(api, 'invitation', { code })).status;
  const [first, second] = [await link(), await link()];
  assert.deepEqual([await statusOf(first), await statusOf(second)], [401, 200]);
  api.world.nowMs += 7 * DAY_MS;
  assert.equal(await statusOf(second), 401);
  const third = await link(maintainer);
  await api.ok(200, 'DELETE', '/users/maria');
  assert.equal(await statusOf(third), 401);
});

for (const end of ['expires', 'is revoked', 'is revoked by the session', 'loses its owner'] as const) {
  test(`an invitation and its session end when the key that created the link ${end}`, async () => {
    await using api = new Api();
    await team(api);
    const ada = await accept(api, await api.ok(201, 'POST', '/users', { name: 'ada', is_admin: true }));
    const terms = { key_name: 'short', expires_at: new Date(api.world.nowMs + DAY_MS).toISOString() };
    const key = callerOf(await api.ok(200, 'POST', '/api_keys', terms, ada.headers));
    const invite = (name: string, by: Caller) => api.ok(201, 'POST', '/users', { name, is_admin: true }, by.headers);
    const [session, unused] = [await accept(api, await invite('zed', key)), await invite('zoe', key)];
    const independent = await accept(api, await invite('ida', ada));
    if (end === 'expires') api.world.nowMs += DAY_MS;
    else if (end === 'loses its owner') await api.ok(200, 'DELETE', '/users/ada');
    else {
      const [path, { headers }] = [`/api_keys/${key.keyId}`, end === 'is revoked' ? ada : session];
      await api.refused(409, ['has invited zed'], 'DELETE', path, undefined, headers);
      await api.ok(200, 'DELETE', path, { accept_lockout: true }, headers);
    }
    await api.refused(401, [], 'GET', '/users/me', undefined, session.headers);
    assert.equal((await post(api, 'invitation/accept', { code: codeOf(unused) })).status, 401);
    assert.equal(await nameOf(api, independent), 'ida');
  });
}

test('a maintainer cannot gain rights by using an invitation link for another user', async () => {
  await using api = new Api();
  const { project, maintainer } = await team(api);
  const blog = ((await api.ok(201, 'POST', '/projects', { project: {} }))['project'] as { id: string }).id;
  const link = (name: string) => ['POST', `/users/${name}/invitation`, {}, maintainer.headers] as const;
  const early = codeOf(await api.ok(201, ...link('devi')));
  for (const name of ['devi', 'maria']) {
    await api.ok(200, 'PUT', `/projects/${blog}/members/${name}`, { role: 'developer' });
  }
  await api.ok(200, 'PATCH', '/users/victor', { is_admin: true });
  for (const name of ['devi', 'victor', 'otto']) await api.refused(403, [name, 'ask an admin'], ...link(name));
  assert.match(String((await post(api, 'invitation/accept', { code: early })).body['message']), /now has rights/);
  const { users } = await api.ok(200, 'GET', `/projects/${project}/members`, undefined, maintainer.headers);
  assert.deepEqual((users as Json[])[0]!['projects'], { [project]: 'developer' });
  await api.refused(403, [], 'PUT', `/projects/${blog}/members/maria`, { role: 'maintainer' }, maintainer.headers);
});

test('a console link signs in as its creator, and fails once the creating key is revoked', async () => {
  await using api = new Api();
  const { viewer } = await team(api);
  const link = async (by?: Caller) => ({ code: codeOf(await api.ok(201, 'POST', '/console/links', {}, by?.headers)) });
  assert.equal(await nameOf(api, callerOf((await post(api, 'sign-in', await link(viewer))).body)), 'victor');
  const { id } = (await post(api, 'sign-in', await link())).body;
  const ownerless = api.world.control.context.metadata.byId('api_keys', Number(id))!;
  assert.deepEqual([ownerless.name, ownerless.user_id, ownerless.expires_at], ['console in a browser', null, null]);
  const pending = await link(viewer);
  await api.ok(200, 'DELETE', '/users/victor');
  assert.equal((await post(api, 'sign-in', pending)).status, 401);
});

test("an approved CLI login gives the approver's key once, and only for the device code", async () => {
  await using api = new Api();
  const { developer, maintainer } = await team(api);
  const begin = async () =>
    (await post(api, 'login', { host: 'laptop' }, '203.0.113.5')).body as Record<string, string>;
  const poll = (code: string | undefined) => post(api, 'login/poll', { device_code: code });
  const { device_code: device, user_code: code } = await begin();
  assert.deepEqual(await poll(device), { status: 200, body: {} });
  const { login } = await api.ok(200, 'POST', `/logins/${code}/approve`, {}, developer.headers);
  assert.deepEqual(login, { host: 'laptop', address: '203.0.113.5' });
  await api.refused(404, ['was used'], 'POST', `/logins/${code}/approve`, {}, maintainer.headers);
  for (const guess of [code, `${code}.x`]) assert.equal((await poll(guess)).status, 401);
  assert.equal(await nameOf(api, callerOf((await poll(device)).body)), 'devi');
  assert.equal((await poll(device)).status, 401);
  const signIns = (await api.ok(200, 'GET', '/audit_log?kind=sign_in'))['audit_log'] as Record<string, Json>[];
  assert.deepEqual(
    signIns.map((entry) => [entry['user']!['name'], entry['api_key']!['name']]),
    [['devi', 'strata login on laptop']],
  );

  const [orphaned, late] = [await begin(), await begin()];
  await api.ok(200, 'POST', `/logins/${orphaned['user_code']}/approve`, {}, developer.headers);
  await api.ok(200, 'DELETE', '/users/devi');
  assert.equal((await poll(orphaned['device_code'])).status, 401);
  api.world.nowMs += 601_000;
  await api.refused(404, ['expired'], 'GET', `/logins/${late['user_code']}`);
});

test('removing a member revokes their project keys, or all keys if they have no other role', async () => {
  await using api = new Api();
  const { project, developer, maintainer } = await team(api);
  const blog = ((await api.ok(201, 'POST', '/projects', { project: {} }))['project'] as { id: string }).id;
  await api.ok(200, 'PUT', `/projects/${blog}/members/devi`, { role: 'viewer' });
  const ci = callerOf(
    await api.ok(200, 'POST', '/api_keys', { key_name: 'ci', project_id: project }, developer.headers),
  );
  const removed = await api.ok(200, 'DELETE', `/projects/${project}/members/devi`, undefined, maintainer.headers);
  assert.equal(removed['revoked_keys'], 1);
  await api.refused(401, [], 'GET', '/projects', undefined, ci.headers);
  await api.refused(404, [], 'GET', `/projects/${project}`, undefined, developer.headers);
  await api.refused(404, ['not a member'], 'DELETE', `/projects/${project}/members/devi`);
  await api.ok(200, 'DELETE', `/projects/${blog}/members/devi`);
  await api.refused(401, [], 'GET', '/projects', undefined, developer.headers);
});

test('a password in any API response is recorded as seen by the user, on all branches that share it', async () => {
  await using api = new Api();
  const { project, staging, maintainer } = await team(api);
  const at = `/projects/${project}`;
  const roles = `${at}/branches/${staging.branch}/roles`;
  await api.ok(200, 'POST', `${roles}/${OWNER}/reset_password`);
  const child = await addBranch(api, project, { name: 'child', parent_id: staging.branch });
  await sharePasswords(api, staging.branch, child.branch);
  const shared = [`child ${OWNER}`, `staging ${OWNER}`];
  const cases: [Parameters<Api['call']>, string[]][] = [
    [['GET', roles, undefined], []],
    [['GET', `${roles}/${OWNER}/reveal_password`, undefined], shared],
    [
      ['GET', `${at}/connection_uri?branch_id=${staging.branch}&database_name=stratadb&role_name=${OWNER}`, undefined],
      shared,
    ],
    [['GET', `${at}/connection_uri?branch_id=${staging.branch}&database_name=none&role_name=${OWNER}`, undefined], []],
    [['POST', `${at}/branches`, { branch: { name: 'own', parent_id: staging.branch } }], [`own ${OWNER}`]],
    [['POST', roles, { role: { name: 'app' } }], ['staging app']],
    [['POST', `${roles}/${OWNER}/reset_password`, undefined], [`staging ${OWNER}`]],
  ];
  for (const [index, [[method, path, body], expected]] of cases.entries()) {
    await api.call(method, path, body, addUser(api, `user${index}`, project, 'maintainer').headers);
    await api.world.control.operations.idle();
    assert.deepEqual(places(await api.ok(200, 'GET', `/users/user${index}/passwords`)), expected, `${method} ${path}`);
  }
  const seen = await api.ok(200, 'GET', '/users/USER1/passwords', undefined, maintainer.headers);
  assert.deepEqual(places(seen), [`child ${OWNER}`], 'the password of staging has changed since');
  await api.refused(404, ['nobody'], 'GET', '/users/nobody/passwords');
});

test("a new project's password is recorded as seen by its creator, even if it is not stored", async () => {
  await using api = new Api();
  const { maintainer } = await team(api);
  const ada = await accept(api, await api.ok(201, 'POST', '/users', { name: 'ada', is_admin: true }));
  const made = await api.ok(201, 'POST', '/projects', { project: { store_passwords: false } }, ada.headers);
  assert.deepEqual(places(await api.ok(200, 'GET', '/users/ada/passwords')), [`main ${OWNER}`]);
  assert.deepEqual(places(await api.ok(200, 'GET', '/users/ada/passwords', undefined, maintainer.headers)), []);
  await api.ok(200, 'DELETE', `/projects/${(made['project'] as { id: string }).id}?hard_delete=true`);
  await api.world.control.operations.idle();
  assert.deepEqual(api.world.control.context.metadata.all(db.selectFrom('seen_passwords').selectAll()), []);
});

test('the sign-in routes limit the request rate of each network, and the size of a body', async () => {
  await using api = new Api();
  const statusFrom = async (address: string) => (await post(api, 'sign-in', { code: 'x' }, address)).status;
  for (let count = 1; count <= 200; count++) assert.equal(await statusFrom(`2001:db8::${count}`), 401);
  assert.deepEqual([await statusFrom('2001:db8::ffff'), await statusFrom('2001:db8:1::1')], [429, 401]);
  api.world.nowMs += 100;
  assert.deepEqual([await statusFrom('2001:db8::1'), await statusFrom('2001:db8::1')], [401, 429]);
  for (const body of [{}, { code: 1 }, { code: 'x'.repeat(20_000) }]) {
    assert.equal((await post(api, 'sign-in', body)).status, 400);
  }
});

test('a client that requests too many sign-in codes evicts only its own, and the total is limited', () => {
  const codes = new PendingCodes<true>(1000, () => 0);
  const keptCount = (count: number) =>
    Array.from({ length: count }, (_, i) => codes.get(`${i}`)).filter(Boolean).length;
  codes.add('mine', 'me', true);
  for (let index = 0; index < 2500; index++) codes.add(`${index}`, 'flood', true);
  assert.deepEqual([codes.get('mine'), keptCount(2500)], [true, 50]);
  for (let index = 2500; index < 4600; index++) codes.add(`${index}`, `holder ${index}`, true);
  assert.equal(keptCount(4600), 2000);
});
