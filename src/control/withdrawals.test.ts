import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Api, type Json } from '../../test/clients/control-api.ts';
import { waitUntil } from '../../test/harness/platform.ts';
import {
  addBranch,
  addUser,
  type Caller,
  callerOf,
  type Place,
  sharePasswords,
  team,
} from '../../test/harness/team.ts';
import { parseLoginName } from '../api/access/login-names.ts';
import { keysOfPassword, parseVerifier } from '../postgres/scram.ts';
import { undecidedPasswords } from './access/withdrawn-passwords.ts';
import { Accounts } from './users/accounts.ts';
import { readIdentity } from './users/identity-claims.ts';

const OWNER = 'stratadb_owner';
const [ROTATE, KEEP] = [{ rotate_passwords: true }, { accept_known_passwords: true }];

async function setUp(api: Api) {
  const people = await team(api);
  const { control, metadata } = api.world;
  const at = `/projects/${people.project}`;
  const reveal = async ({ branch }: Pick<Place, 'branch'>, by?: Caller) => {
    const path = `${at}/branches/${branch}/roles/${OWNER}/reveal_password?shared=true`;
    return (await api.ok(200, 'GET', path, undefined, by?.headers))['password'];
  };
  /** Wakes the branch, and returns the roles that its Postgres has. */
  const rolesOf = async ({ endpoint }: Place) => {
    await control.endpoints.lifecycle.wake(endpoint);
    return (await control.context.computeAdmin.catalog(endpoint)).roles;
  };
  const verifierOf = async (place: Place, name = OWNER) =>
    (await rolesOf(place)).find((role) => role.name === name)!.scramVerifier;
  const createWithSql = async ({ endpoint }: Place, name: string, scramVerifier = `verifier of ${name}`) => {
    await control.endpoints.lifecycle.wake(endpoint);
    await control.context.computeAdmin.changeCatalog(endpoint, { kind: 'create-role', role: { name, scramVerifier } });
  };
  const isActive = ({ endpoint }: Place) => metadata.byId('endpoints', endpoint)!.state === 'active';
  const separate = (name: string, by?: Caller) =>
    addBranch(api, people.project, { name, init_source: 'schema-only' }, by);
  /** Gets a connection string. `works` says whether the proxy would accept its personal login now. */
  const loginOf = async ({ endpoint }: Place, by: Caller, query = '') => {
    const path = `${at}/connection_uri?endpoint_id=${endpoint}&database_name=stratadb&role_name=${OWNER}${query}`;
    const { username, password } = new URL(String((await api.ok(200, 'GET', path, undefined, by.headers))['uri']));
    const { holder } = parseLoginName(username);
    const works = async () => {
      const login = await control.personalLogin({
        endpointId: endpoint,
        serverAddress: '',
        user: OWNER,
        holder: holder!,
      });
      return login !== undefined && (await keysOfPassword(password, parseVerifier(login.verifier)!)) !== undefined;
    };
    return { holder, password, works };
  };
  return { ...people, at, loginOf, reveal, verifierOf, createWithSql, isActive, separate };
}

/** Returns the kept and the replaced passwords of a response. */
function outcome(answer: Json): string[][] {
  const placeOf = (each: Json) => `${String(each['branch_name'])} ${String(each['role_name'])}`;
  return [answer['passwords'], answer['rotated_passwords']].map((list) => (list as Json[]).map(placeOf));
}

test('a removal replaces the passwords of other branches than production without asking, and stops them', async () => {
  await using api = new Api();
  const { maintainer, reveal, verifierOf, isActive, separate } = await setUp(api);
  const [seen, unseen] = [await separate('seen'), await separate('unseen')];
  const [password, verifier] = [await reveal(seen, maintainer), await verifierOf(seen), await verifierOf(unseen)];
  assert.deepEqual(outcome(await api.ok(200, 'DELETE', '/users/maria')), [[], [`seen ${OWNER}`]]);
  assert.deepEqual([isActive(seen), isActive(unseen)], [false, true]);
  assert.notEqual(await verifierOf(seen), verifier);
  assert.notEqual(await reveal(seen), password);
});

test("each way to withdraw production's password is rejected until the request chooses", async () => {
  await using api = new Api();
  const { project, at, main, reveal, verifierOf } = await setUp(api);
  const ways = (name: string, { keyId }: Caller) =>
    [
      ['DELETE', `/users/${name}`, {}],
      ['DELETE', `${at}/members/${name}`, {}],
      ['PUT', `${at}/members/${name}`, { role: 'developer' }],
      ['DELETE', `/api_keys/${keyId}`, {}],
      ['PATCH', `/users/${name}`, { is_admin: false }],
    ] as const;
  for (let index = 0; index < 10; index++) {
    const [name, rotates, isAdmin] = [`user${index}`, index % 2 === 1, index >= 8];
    const user = addUser(api, name, project, isAdmin ? undefined : 'maintainer');
    if (isAdmin) await api.ok(200, 'PATCH', `/users/${name}`, { is_admin: true });
    const [method, path, body] = ways(name, user)[index >> 1]!;
    const [password, verifier] = [await reveal(main, user), await verifierOf(main)];
    await api.refused(409, [`role ${OWNER} on branch main`, 'rotate_passwords'], method, path, body);
    assert.equal(await reveal(main, user), password, 'the rejection has changed nothing');
    const [kept, rotated] = outcome(await api.ok(200, method, path, { ...body, ...(rotates ? ROTATE : KEEP) }));
    assert.deepEqual([kept!.includes(`main ${OWNER}`), rotated!.includes(`main ${OWNER}`)], [!rotates, rotates]);
    assert.equal((await verifierOf(main)) !== verifier, rotates, `${method} ${path}`);
    assert.deepEqual(undecidedPasswords(api.world.metadata), []);
  }
});

test('a kept password can be replaced later, and a demoted user keeps those of their own branches', async () => {
  await using api = new Api();
  const { at, main, maintainer, reveal, separate } = await setUp(api);
  const own = await separate('own', maintainer);
  const [ofMain, ofOwn] = [await reveal(main, maintainer), await reveal(own, maintainer)];
  await api.ok(200, 'PUT', `${at}/members/maria`, { role: 'developer', ...KEEP });
  await api.ok(200, 'PUT', `${at}/members/maria`, { role: 'developer' });
  assert.equal(await reveal(main), ofMain);
  const rotation = await api.ok(200, 'POST', '/users/maria/passwords/rotate?withdrawn=true');
  assert.deepEqual(outcome(rotation), [[], [`main ${OWNER}`]]);
  assert.deepEqual([(await reveal(main)) === ofMain, await reveal(own)], [false, ofOwn]);
});

test('a password that production keeps is replaced on the other branches that share it', async () => {
  await using api = new Api();
  const { main, staging, maintainer, reveal } = await setUp(api);
  await sharePasswords(api, main.branch, staging.branch);
  const password = await reveal(main, maintainer);
  assert.deepEqual(outcome(await api.ok(200, 'DELETE', '/users/maria', KEEP)), [
    [`main ${OWNER}`],
    [`staging ${OWNER}`],
  ]);
  assert.deepEqual([await reveal(main), (await reveal(staging)) === password], [password, false]);
});

test('no recovery or restore revives a withdrawn password, even for a new user of the same name', async () => {
  await using api = new Api();
  const { project, at, main, maintainer, reveal, verifierOf, separate } = await setUp(api);
  const old = await separate('old');
  const path = `${at}/branches/${old.branch}`;
  const passwords = [await reveal(old, maintainer), await reveal(main, maintainer)];
  const verifiers = [await verifierOf(old), await verifierOf(main)];
  const { id } = (await api.ok(200, 'POST', `${path}/snapshot`))['snapshot'] as { id: string };
  await api.ok(200, 'PATCH', `${at}/branches/${main.branch}`, {
    branch: { restricted: false, protected: false },
    accept_open_rows: true,
  });
  for (const deleted of [path, at]) await api.ok(200, 'DELETE', deleted);
  await api.ok(200, 'DELETE', '/users/maria');
  addUser(api, 'maria', project, 'maintainer');
  for (const deleted of [at, path]) {
    assert.match(String((await api.ok(200, 'POST', `${deleted}/recover`, {}))['restriction_warnings']), /new password/);
  }
  const restored = await api.ok(200, 'POST', `${at}/snapshots/${id}/restore?name=back`, {});
  const [{ id: endpoint, branch_id: branch }] = restored['endpoints'] as [{ id: string; branch_id: string }];
  for (const place of [main, old, { branch, endpoint }]) {
    assert(!verifiers.includes(await verifierOf(place)));
    assert(!passwords.includes(await reveal(place)));
  }
});

test('passwords that were set with SQL while the user had access are replaced, even at the last moment', async (t) => {
  await using api = new Api();
  const { main, maintainer, reveal, verifierOf, createWithSql } = await setUp(api);
  await createWithSql(main, 'app');
  await reveal(main);
  api.world.nowMs += 1000;
  await reveal(main, maintainer);
  await createWithSql(main, 'early');
  await reveal(main);
  await api.refused(409, ['role early'], 'DELETE', '/users/maria');
  // The removal's own read of the roles comes too early for this one.
  t.mock.method(api.world.control.endpoints.catalogSync, 'look', async () => {});
  await createWithSql(main, 'late');
  await api.ok(200, 'DELETE', '/users/maria', ROTATE);
  const isKept = async (name: string) => (await verifierOf(main, name)) === `verifier of ${name}`;
  assert.deepEqual([await isKept('app'), await isKept('early'), await isKept('late')], [true, false, false]);
});

test('a role that was dropped before the removal does not return with a password that the user has set', async () => {
  await using api = new Api();
  const { maintainer, reveal, verifierOf, createWithSql, separate } = await setUp(api);
  const { control } = api.world;
  const place = await separate('dev');
  await createWithSql(place, 'app');
  await reveal(place);
  api.world.nowMs += 1000;
  await reveal(place, maintainer);
  await createWithSql(place, 'report');
  await control.endpoints.catalogSync.look(place.branch);
  const names = ['app', 'report'];
  for (const name of names)
    await control.context.computeAdmin.changeCatalog(place.endpoint, { kind: 'drop-role', name });
  await control.endpoints.catalogSync.look(place.branch);
  await api.ok(200, 'DELETE', '/users/maria');
  for (const name of names) await createWithSql(place, name);
  await control.endpoints.catalogSync.look(place.branch);
  control.withdrawals.look();
  await control.operations.idle();
  assert.equal(await verifierOf(place, 'app'), 'verifier of app');
  assert.notEqual(await verifierOf(place, 'report'), 'verifier of report');
});

test('a restore revives no password that Strata has never read, once a user of the branch is removed', async () => {
  for (const removes of [false, true]) {
    await using api = new Api();
    const { at, main, maintainer, reveal, verifierOf, createWithSql } = await setUp(api);
    const { control, computes, metadata } = api.world;
    await createWithSql(main, 'app');
    await reveal(main);
    api.world.nowMs += 1000;
    await reveal(main, maintainer);
    await control.context.computeAdmin.changeCatalog(main.endpoint, { kind: 'drop-role', name: 'app' });
    await control.endpoints.catalogSync.look(main.branch);
    if (removes) await api.ok(200, 'DELETE', '/users/maria', KEEP);
    const body = { source_branch_id: main.branch, source_timestamp: new Date(api.world.nowMs).toISOString() };
    await api.ok(200, 'POST', `${at}/branches/${main.branch}/restore`, body);
    computes.clusters.set(metadata.byId('branches', main.branch)!.timeline_id, {
      roles: [OWNER, 'app', 'brief'].map((name) => ({ name, scramVerifier: `verifier of ${name}` })),
      databases: [{ name: 'stratadb', ownerName: OWNER }],
    });
    assert.equal(await verifierOf(main, 'app'), 'verifier of app');
    assert.equal((await verifierOf(main, 'brief')) === 'verifier of brief', !removes);
  }
});

test("a password that was set with SQL needs a choice on a shared branch, but not on the user's own", async () => {
  await using api = new Api();
  const { maintainer, reveal, verifierOf, createWithSql, separate } = await setUp(api);
  const [shared, own] = [await separate('shared'), await separate('own', maintainer)];
  for (const [place, name] of [
    [shared, 'app'],
    [own, 'mine'],
  ] as const) {
    await reveal(place, maintainer);
    await createWithSql(place, name);
  }
  await api.refused(409, ['can still use role app on branch shared'], 'DELETE', '/users/maria');
  assert.deepEqual(outcome(await api.ok(200, 'DELETE', '/users/maria', KEEP)), [
    ['shared app'],
    ['own mine', `own ${OWNER}`, `shared ${OWNER}`],
  ]);
  assert.equal(await verifierOf(shared, 'app'), 'verifier of app');
});

test('a withdrawn password that returns to a running compute is replaced', async () => {
  await using api = new Api();
  const { maintainer, reveal, verifierOf, createWithSql, separate } = await setUp(api);
  const { control } = api.world;
  const place = await separate('dev');
  const [, verifier] = [await reveal(place, maintainer), await verifierOf(place)];
  await api.ok(200, 'DELETE', '/users/maria');
  await createWithSql(place, 'again', verifier);
  await control.endpoints.catalogSync.look(place.branch);
  control.withdrawals.look();
  await control.operations.idle();
  assert.notEqual(await verifierOf(place, 'again'), verifier);
});

test('a removal ends the sessions of a password that was reset earlier', async () => {
  await using api = new Api();
  const { at, maintainer, reveal, verifierOf, isActive, separate } = await setUp(api);
  const place = await separate('dev');
  await reveal(place, maintainer);
  await verifierOf(place);
  api.world.nowMs += 1000;
  await api.ok(200, 'POST', `${at}/branches/${place.branch}/roles/${OWNER}/reset_password`);
  await api.world.control.operations.idle();
  const password = await reveal(place);
  await api.ok(200, 'DELETE', '/users/maria');
  assert.deepEqual([isActive(place), await reveal(place)], [false, password]);
});

test("an expired key loses its passwords except production's, but the end of a session changes none", async () => {
  await using api = new Api();
  const { main, reveal, separate } = await setUp(api);
  const { control, metadata } = api.world;
  const [ofKey, ofSession] = [await separate('a'), await separate('b')];
  const expiring = (name: string) =>
    callerOf(control.apiKeys.create(name, 'all', null, { expires_at: api.world.nowMs + 1000 }));
  const [key, session, signedOut] = [expiring('ci'), expiring('strata login on a'), expiring('strata login on b')];
  const before = [await reveal(main, key), await reveal(ofKey, key), await reveal(ofSession, session)];
  await reveal(ofSession, signedOut);
  await api.ok(200, 'DELETE', `/api_keys/${signedOut.keyId}`, undefined, signedOut.headers);
  api.world.nowMs += 1000;
  control.withdrawals.look();
  await control.operations.idle();
  const after = [await reveal(main), await reveal(ofKey), await reveal(ofSession)];
  assert.deepEqual(
    after.map((password) => before.includes(password)),
    [true, false, true],
  );
  assert.match(undecidedPasswords(metadata).join(), /on branch main/);
});

test("a key that expires gets a personal login to production, which ends with it and leaves the role's password", async () => {
  await using api = new Api();
  const { at, main, maintainer, loginOf, reveal, separate } = await setUp(api);
  const { control, metadata } = api.world;
  const key = callerOf(control.apiKeys.create('ci', 'all', null, { expires_at: api.world.nowMs + 1000 }));
  const [own, login] = [await reveal(main), await loginOf(main, key)];
  assert.deepEqual([login.holder, login.password === own, await login.works()], [`key-${key.keyId}`, false, true]);
  const path = `${at}/branches/${main.branch}/roles/${OWNER}/reveal_password`;
  await api.refused(409, ['shared=true'], 'GET', path, undefined, key.headers);
  assert.equal((await loginOf(main, maintainer)).password, own);
  assert.equal((await loginOf(await separate('dev'), key)).holder, undefined);
  const created = await api.ok(201, 'POST', '/projects', { project: { name: 'other' } }, key.headers);
  assert.match(JSON.stringify(created['connection_uris']), /stratadb_owner\.strata-key-/);
  api.world.nowMs += 1000;
  assert.equal(await login.works(), false);
  control.withdrawals.look();
  await control.operations.idle();
  assert.deepEqual([await reveal(main), undecidedPasswords(metadata)], [own, []]);
});

test('the personal login of a user of single sign-on outlasts a session, and never returns after a withdrawal', async () => {
  await using api = new Api();
  const { main, loginOf, reveal } = await setUp(api);
  const { control, metadata } = api.world;
  const { identities, sessions } = new Accounts(control);
  const roles = [{ group: 'dba', role: 'admin' }] as const;
  const config = {
    issuer: 'https://id.example.com',
    groupsClaim: 'groups',
    roles,
    allowedGroups: ['staff'],
    allowedDomains: [],
  };
  const signIn = (group: string) =>
    identities.signIn(readIdentity({ iss: config.issuer, sub: 'kim', groups: [group] }, config as never), undefined)!;
  const session = () => callerOf(sessions.open(signIn('dba'), 'laptop'));
  const [own, first] = [await reveal(main), session()];
  const login = await loginOf(main, first);
  await api.ok(200, 'DELETE', `/api_keys/${first.keyId}`, undefined, first.headers);
  assert.equal(await login.works(), true);
  signIn('staff');
  assert.equal(await login.works(), false);
  const second = await loginOf(main, session());
  assert.deepEqual([await login.works(), await second.works()], [false, true]);
  identities.reject(signIn('dba'));
  assert.deepEqual([await second.works(), await reveal(main), undecidedPasswords(metadata)], [false, own, []]);
  assert.equal((await loginOf(main, session(), '&shared=true')).password, own);
});

test('keys and sessions end with the key that created them, unless that is the key file or they replace it', async () => {
  await using api = new Api();
  const { reveal, separate } = await setUp(api);
  const { control, metadata, nowMs } = api.world;
  const create = async (by?: Caller, more = {}) => {
    const { id, key } = await api.ok(200, 'POST', '/api_keys', { key_name: 'k', ...more }, by?.headers);
    return callerOf({ ...metadata.byId('api_keys', Number(id))!, key: String(key) });
  };
  const rowOf = ({ keyId }: Caller) => metadata.byId('api_keys', keyId);
  const parent = await create(undefined, { expires_at: new Date(nowMs + 3_600_000).toISOString() });
  assert.equal(rowOf(parent)!.parent_key_id, null);
  const session = callerOf(new Accounts(control).sessions.open(undefined, 'laptop', rowOf(parent)));
  const longer = { key_name: 'k', expires_at: new Date(nowMs + 7_200_000).toISOString() };
  for (const { headers } of [parent, session])
    await api.refused(400, [`cannot outlast API key ${parent.keyId}`], 'POST', '/api_keys', longer, headers);
  const [child, successor] = [await create(session), await create(parent)];
  const [grandchild, ofSuccessor] = [await create(child), await create(successor)];
  const all = [session, child, grandchild, successor, ofSuccessor];
  for (const each of all) assert.equal(rowOf(each)!.expires_at, rowOf(parent)!.expires_at);
  await reveal(await separate('dev'), grandchild);
  const revoked = await api.ok(200, 'DELETE', `/api_keys/${parent.keyId}`, undefined, successor.headers);
  assert.deepEqual(outcome(revoked), [[], [`dev ${OWNER}`]]);
  assert.deepEqual(all.filter(rowOf), [successor, ofSuccessor]);
  await api.ok(200, 'DELETE', `/api_keys/${successor.keyId}`);
  assert.deepEqual(all.filter(rowOf), []);
});

test('the session of an invited user has a personal login of its own', async () => {
  await using api = new Api();
  const { main, maintainer, loginOf } = await setUp(api);
  const { control, metadata, nowMs } = api.world;
  const key = control.apiKeys.create('ci', 'all', null, { expires_at: nowMs + 1000 });
  const maria = metadata.byId('users', metadata.byId('api_keys', maintainer.keyId)!.user_id);
  const session = callerOf(new Accounts(control).sessions.open(maria, 'laptop', key));
  const logins = [await loginOf(main, callerOf(key)), await loginOf(main, session)];
  const working = () => Promise.all(logins.map((login) => login.works()));
  assert.deepEqual(await working(), [true, true]);
  await api.ok(200, 'DELETE', '/users/maria');
  assert.deepEqual(await working(), [true, false]);
});

test('the key in the data directory counts as having seen all passwords', async () => {
  await using api = new Api();
  const { separate } = await setUp(api);
  await separate('dev');
  const [kept, rotated] = outcome(await api.ok(200, 'DELETE', '/api_keys/1', KEEP));
  assert.deepEqual([kept, rotated!.includes(`dev ${OWNER}`)], [[`main ${OWNER}`], true]);
});

test('a WAL key opens no route, and ends with the role of its owner', async () => {
  await using api = new Api();
  const { at, main, maintainer, developer } = await setUp(api);
  const { control, metadata } = api.world;
  const path = `${at}/branches/${main.branch}/wal_keys`;
  await api.refused(403, ['maintainer'], 'POST', path, undefined, developer.headers);
  const created = await api.ok(200, 'POST', path, undefined, maintainer.headers);
  await api.refused(401, ['only stream WAL'], 'GET', at, undefined, callerOf(created).headers);
  const verify = (key: unknown) => control.timelineOfWalKey({ key: String(key), address: '127.0.0.1' });
  assert.equal(verify(created['key']), metadata.byId('branches', main.branch)!.timeline_id);
  assert.throws(() => verify(maintainer.headers.authorization.slice(7)), { code: 'unauthorized' });
  await api.ok(200, 'PUT', `${at}/members/maria`, { role: 'developer' });
  assert.throws(() => verify(created['key']), { code: 'forbidden' });
});

test('a template of test databases loses its name with its password, so that the library builds another', async () => {
  await using api = new Api();
  const { at, maintainer, reveal } = await setUp(api);
  const branch = {
    name: 'test-template-0',
    expires_at: new Date(api.world.control.context.now() + 3_600_000).toISOString(),
  };
  const body = { branch, endpoints: [{ type: 'read_write' }], annotation_value: { 'strata-test': '' } };
  const made = await api.ok(201, 'POST', `${at}/branches`, body);
  const [id, endpoint] = [made['branch'] as Json, (made['endpoints'] as Json[])[0]!].map((each) => String(each['id']));
  await reveal({ branch: id! }, maintainer);
  await api.ok(200, 'DELETE', `${at}/endpoints/${endpoint}`);
  await waitUntil(() => api.world.control.endpoints.records.writerOf(id!) === undefined, 'the endpoint is deleted');
  await api.ok(200, 'DELETE', '/users/maria');
  assert.equal(api.world.metadata.byId('branches', id!)!.name, `test-template-0-${id}`);

  // A suite that is running still has the template's ID.
  const lease = { ...body, branch: { ...branch, name: 'test-lease-0', parent_id: id } };
  assert.equal(((await api.ok(201, 'POST', `${at}/branches`, lease))['connection_uris'] as Json[]).length, 1);
});
