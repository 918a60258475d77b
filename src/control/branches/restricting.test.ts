import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Api, type Json } from '../../../test/clients/control-api.ts';
import { addBranch, addUser, callerOf } from '../../../test/harness/team.ts';
import type { MaskInspection } from '../../api/masker/masker.ts';
import { StrataError } from '../../base/errors.ts';
import { isUsedByOutsider } from '../access/outsiders.ts';
import { isWithdrawnEverywhere } from '../access/withdrawn-passwords.ts';
import { MIGRATIONS } from '../metadata/migrations/schema.ts';
import { emptyDatabase } from '../metadata/postgres-schema.ts';
import { openRowsAdvice } from './restricting.ts';

/** A project whose `main` is still open, with a developer. */
async function setUp(api: Api) {
  const made = await api.ok(201, 'POST', '/projects', { project: { name: 'shop' } });
  const [project, main] = ['project', 'branch'].map((field) => (made[field] as { id: string }).id) as [string, string];
  const at = `/projects/${project}`;
  return {
    ...{ project, main, at, path: `${at}/branches/${main}` },
    developer: addUser(api, 'devi', project, 'developer'),
    restricted: (...ids: string[]) => ids.map((id) => api.world.metadata.byId('branches', id)!.restricted),
    verifier: () => api.world.control.catalog.roles(main)[0]!.scram_verifier,
  };
}

const RESTRICT = { branch: { restricted: true } };

test('a restriction covers the earlier holders of the rows, and keeps a password that only maintainers know', async () => {
  await using api = new Api();
  const { project, main, at, path, developer, restricted, verifier } = await setUp(api);
  const { branch: child } = await addBranch(api, project, {});
  const { branch: grandchild } = await addBranch(api, project, { parent_id: child });
  const { branch: empty } = await addBranch(api, project, { init_source: 'schema-only' }, developer);
  const maintainer = addUser(api, 'maria', project, 'maintainer');
  await api.ok(200, 'GET', `${path}/roles/stratadb_owner/reveal_password`, undefined, maintainer.headers);
  const ofChild = () => api.ok(200, 'GET', `${at}/branches/${child}/roles/stratadb_owner/reveal_password`);
  const before = [verifier(), await ofChild()];
  await api.ok(200, 'PATCH', path, RESTRICT);
  assert.deepEqual(restricted(main, child, grandchild, empty), [1, 1, 1, 0]);
  assert.deepEqual([verifier(), await ofChild()], before);
});

for (const isEnded of [true, false]) {
  test(`a restriction needs a choice to ${isEnded ? 'end' : 'keep'} a password that a key has seen`, async () => {
    await using api = new Api();
    const { project, main, path, developer, restricted, verifier } = await setUp(api);
    const { branch: own } = await addBranch(api, project, {}, developer);
    const key = callerOf(await api.ok(200, 'POST', '/api_keys', { key_name: 'ci', project_id: project }));
    await api.ok(200, 'GET', `${path}/roles/stratadb_owner/reveal_password`, undefined, key.headers);
    const before = verifier();
    await api.refused(409, ['accept_new_passwords', '--keep-passwords'], 'PATCH', path, RESTRICT);
    assert.deepEqual(restricted(main, own), [0, 0]);
    const choice = isEnded ? { accept_new_passwords: [main] } : { keep_open: true, keep_passwords: true };
    await api.ok(200, 'PATCH', path, { ...RESTRICT, ...choice });
    assert.deepEqual(restricted(main, own), [1, Number(isEnded)]);
    assert.equal(verifier() !== before, isEnded);
  });
}

test('an open branch loses its passwords when restricted rows are written to it, whoever uses it', async () => {
  await using api = new Api();
  const { project, main, at, path } = await setUp(api);
  await api.ok(200, 'PATCH', path, RESTRICT);
  const demo = `${at}/branches/${(await addBranch(api, project, { init_source: 'schema-only' })).branch}`;
  const password = () => api.ok(200, 'GET', `${demo}/roles/stratadb_owner/reveal_password`);
  const before = await password();
  await api.ok(200, 'POST', `${demo}/row_transfers`, { source_branch_id: main });
  assert.notDeepEqual(await password(), before);
});

test('a restriction does not lock out a protected branch that holds the rows', async () => {
  await using api = new Api();
  const { project, path } = await setUp(api);
  await addBranch(api, project, { name: 'staging', protected: true });
  await api.refused(409, ['protected branch staging', '--keep-open'], 'PATCH', path, RESTRICT);
});

test('masking restricts an open source and its children, and a project key must accept that it cannot', async () => {
  await using api = new Api();
  const { project, main, at, developer, restricted } = await setUp(api);
  const { branch: child } = await addBranch(api, project, {}, developer);
  const key = callerOf(await api.ok(200, 'POST', '/api_keys', { key_name: 'ci', project_id: project }));
  const body = { rules: { databases: {} } };
  for (const route of ['masked_branches', 'branch_anonymized']) {
    await api.refused(409, ['accept_open_rows'], 'POST', `${at}/${route}`, body, key.headers);
  }
  await api.refused(409, ['accept_lockout'], 'POST', `${at}/masked_branches`, body);
  const masked = (await api.ok(201, 'POST', `${at}/masked_branches`, { ...body, accept_lockout: true }))[
    'branch'
  ] as Json;
  assert.deepEqual(restricted(main, child, masked['id'] as string), [1, 1, 0]);
});

test('masking leaves its source open if the rules are rejected, or a sandbox key would lose it unasked', async () => {
  await using api = new Api();
  const { project, main, at, restricted } = await setUp(api);
  const { masker } = api.world;
  const body = { rules: { databases: {} } };
  const place = { database: 'stratadb', schema: 'public', table: 'users', column: 'email' };
  const inspect = masker.inspect.bind(masker);
  masker.inspect = async (_?: string, asked?: MaskInspection) => ({
    ...(await inspect()),
    problems: asked?.trial === undefined ? [] : [{ kind: 'invalid', ...place, message: 'violates a check' }],
  });
  assert.match(JSON.stringify(await api.call('POST', `${at}/masked_branches`, body)), /violates a check/);
  masker.inspect = inspect;
  masker.findings = { warnings: [{ kind: 'exposed', ...place, message: 'is exposed' }] };
  await api.refused(409, ['accept_exposed'], 'POST', `${at}/branch_anonymized`, { start_anonymization: true });
  masker.findings = { warnings: [] };
  await api.ok(200, 'POST', '/api_keys', { key_name: 'ci', project_id: project, sandbox: { branch_id: main } });
  await api.refused(409, ['accept_lockout', 'uses branch main'], 'POST', `${at}/masked_branches`, body);
  assert.deepEqual(restricted(main), [0]);
  await api.ok(201, 'POST', `${at}/masked_branches`, { ...body, accept_lockout: true });
  assert.deepEqual(restricted(main), [1]);
});

test('a masked copy that fails after its trial says that its source stays restricted', async () => {
  await using api = new Api();
  const { main, at, restricted } = await setUp(api);
  api.world.masker.onStep = () => {
    throw new StrataError('conflict', 'a late row violates a check');
  };
  const failed = await api.ok(409, 'POST', `${at}/masked_branches`, { rules: { databases: {} } });
  assert.match(String(failed['restriction_warnings']), /branch main is now restricted/);
  assert.deepEqual(restricted(main), [1]);
});

test('masking the child of an open branch must accept that developers can read the inherited rows', async () => {
  await using api = new Api();
  const { project, main, at, path, restricted } = await setUp(api);
  const { branch: child } = await addBranch(api, project, {});
  const { branch: source } = await addBranch(api, project, { parent_id: child });
  const body = { branch: { parent_id: source }, rules: { databases: {} } };
  await api.refused(409, ['accept_open_rows', 'inherited', ', main'], 'POST', `${at}/masked_branches`, body);
  assert.deepEqual(restricted(main, child, source), [0, 0, 0]);
  await api.ok(201, 'POST', `${at}/masked_branches`, { ...body, accept_open_rows: true });
  assert.deepEqual(restricted(main, child, source), [0, 0, 1]);
  await api.refused(409, ['accept_open_rows'], 'POST', `${at}/masked_branches`, body);
  await api.ok(200, 'PATCH', path, RESTRICT);
  await api.ok(201, 'POST', `${at}/masked_branches`, body);
});

test('the doctor names the open source of a masked branch, and open holders of restricted rows', async () => {
  await using api = new Api();
  const { project, at, path } = await setUp(api);
  const advice = () => openRowsAdvice(api.world.metadata).join();
  await addBranch(api, project, {});
  assert.equal(advice(), '');
  await api.ok(200, 'PATCH', at, { project: { strict_restriction: false } });
  await api.ok(201, 'POST', `${at}/masked_branches`, { rules: { databases: {} } });
  await api.ok(200, 'PATCH', at, { project: { strict_restriction: true } });
  assert.match(advice(), /^branch main of project shop is open, and has the original rows/);
  await api.ok(200, 'PATCH', path, { ...RESTRICT, keep_open: true });
  assert.match(advice(), /^open branches or snapshots of project shop hold restricted rows/);
});

test('strict mode returns when developers may no longer branch from restricted branches', async () => {
  await using api = new Api();
  const { at } = await setUp(api);
  const after = async (project: Json) => {
    const changed = (await api.ok(200, 'PATCH', at, { project }))['project'] as Json;
    return [changed['strict_restriction'], changed['restricted_branching']];
  };
  for (const back of [{ restricted_branching: 'maintainers' }, { strict_restriction: true }]) {
    assert.deepEqual(await after({ restricted_branching: 'developers' }), [undefined, 'developers']);
    assert.deepEqual(await after(back), [true, undefined]);
  }
});

test('the projects of earlier releases get strict mode', () => {
  const version = MIGRATIONS.findIndex((migration) => migration.includes('SET strict_restriction = 1'));
  using database = emptyDatabase(MIGRATIONS.slice(0, version));
  const required = `SELECT name FROM pragma_table_info('projects') WHERE "notnull" AND dflt_value IS NULL`;
  const names = database
    .prepare(required)
    .all()
    .map(({ name }) => name as string);
  database.exec(
    `INSERT INTO projects (restricted_branching, ${names.join()}) VALUES ('developers'${', 1'.repeat(names.length)})`,
  );
  database.exec(MIGRATIONS[version]!);
  const found = database.prepare('SELECT strict_restriction, restricted_branching FROM projects').get();
  assert.deepEqual({ ...found }, { strict_restriction: 1, restricted_branching: 'maintainers' });
});

for (const end of ['is revoked', 'expires'] as const) {
  test(`a restriction needs a choice about a password that production kept when a key ${end}`, async () => {
    await using api = new Api();
    const { project, main, path, verifier } = await setUp(api);
    const { control, nowMs } = api.world;
    const terms = end === 'expires' ? { expires_at: new Date(nowMs + 60_000).toISOString() } : { project_id: project };
    const key = callerOf(await api.ok(200, 'POST', '/api_keys', { key_name: 'ci', ...terms }));
    await api.ok(200, 'GET', `${path}/roles/stratadb_owner/reveal_password?shared=true`, undefined, key.headers);
    if (end === 'is revoked') await api.ok(200, 'DELETE', `/api_keys/${key.keyId}`, { accept_known_passwords: true });
    api.world.nowMs += 60_000;
    control.withdrawals.look();
    const before = verifier();
    await api.refused(409, ['accept_new_passwords'], 'PATCH', path, RESTRICT);
    await api.ok(200, 'PATCH', path, { ...RESTRICT, accept_new_passwords: [main] });
    assert.notEqual(verifier(), before);
  });
}

for (const login of ['no login', 'a personal login', "the role's password"] as const) {
  test(`a restriction asks only about the roles that a key with ${login} could have created`, async () => {
    await using api = new Api();
    const { project, main, at, path } = await setUp(api);
    const { control, metadata, nowMs } = api.world;
    const { id: endpoint } = control.endpoints.records.writerOf(main)!;
    const createWithSql = async (name: string) => {
      await control.endpoints.lifecycle.wake(endpoint);
      const role = { name, scramVerifier: `verifier of ${name}` };
      await control.context.computeAdmin.changeCatalog(endpoint, { kind: 'create-role', role });
      await control.endpoints.catalogSync.look(main);
      api.world.nowMs += 1000;
    };
    const uri = `${at}/connection_uri?database_name=stratadb&role_name=stratadb_owner`;
    const session = callerOf(control.apiKeys.create('strata login on a'));
    await api.ok(200, 'GET', uri, undefined, session.headers);
    await api.ok(200, 'DELETE', `/api_keys/${session.keyId}`, undefined, session.headers);
    await createWithSql('app');
    const key = callerOf(control.apiKeys.create('ci', 'all', project, { expires_at: nowMs + 3_600_000 }));
    if (login !== 'no login')
      await api.ok(200, 'GET', `${uri}&shared=${login !== 'a personal login'}`, undefined, key.headers);
    assert.equal(isUsedByOutsider(metadata, metadata.byId('branches', main)!), login !== 'no login');
    await createWithSql('bi');
    await createWithSql('dropped');
    await control.context.computeAdmin.changeCatalog(endpoint, { kind: 'drop-role', name: 'dropped' });
    await control.endpoints.catalogSync.look(main);
    await api.ok(201, 'POST', `${path}/roles`, { role: { name: 'generated' } });
    await control.operations.idle();
    const before = control.catalog.roles(main).map((role) => role.scram_verifier);
    if (login !== 'no login') await api.refused(409, ['role bi on main'], 'PATCH', path, RESTRICT);
    await api.ok(200, 'PATCH', path, { ...RESTRICT, ...(login !== 'no login' && { accept_new_passwords: [main] }) });
    const replaced = control.catalog.roles(main).filter((role) => !before.includes(role.scram_verifier));
    const expected = { 'no login': [], 'a personal login': ['bi'], "the role's password": ['bi', 'stratadb_owner'] };
    assert.deepEqual(replaced.map(({ name }) => name).toSorted(), expected[login]);
    assert.equal(isWithdrawnEverywhere(metadata, project, 'verifier of dropped'), login !== 'no login');
  });
}
