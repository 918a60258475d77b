import assert from 'node:assert/strict';
import { join } from 'node:path';
import { mock, test } from 'node:test';
import { Api, type Json } from '../../../../test/clients/control-api.ts';
import { addBranch, callerOf, team } from '../../../../test/harness/team.ts';
import type { MaskInspection } from '../../../api/masker/masker.ts';
import { parseRules } from '../../../api/masks/rules-document.ts';
import type { Masking, MaskPurge, MaskRun } from '../../../api/v2/masks/masks.ts';
import { StrataError } from '../../../base/errors.ts';
import { formatLsn } from '../../../postgres/lsn.ts';
import { LINK_VERSIONS } from '../../../api/cluster/versions.ts';
import { MASK_VERSION } from '../../../api/masks/rules.ts';
import { holdersOf } from '../../access/lineage.ts';
import { unsearchedAdvice } from '../exposures.ts';
import { storedReview } from '../mask-records.ts';
import { maskMetrics } from '../mask-status.ts';
import { purgeDerived } from '../purge.ts';
import { copyMetadata } from '../../metadata/metadata-copy.ts';
import { Settings } from '../../metadata/settings.ts';
import { db } from '../../metadata/query.ts';

const rulesWith = (email: unknown) => ({ databases: { stratadb: { tables: { users: { email } } } } });
const EMAIL = 'stratadb.public.users.email';
const UNMASKING = { rules: rulesWith('keep'), accept_exposed: [EMAIL] };
const DAY_MS = 86_400_000;

async function maskedTeam(api: Api, fields: Json = {}) {
  const people = await team(api);
  const { world } = api;
  const at = `/projects/${people.project}`;
  const body = { branch: { name: 'safe' }, rules: rulesWith('email'), endpoints: [{ type: 'read_only' }], ...fields };
  const made = await api.ok(201, 'POST', `${at}/masked_branches`, body);
  const id = (made['branch'] as { id: string }).id;
  const row = (branchId = id) => world.metadata.byId('branches', branchId)!;
  const safe = `${at}/branches/${id}`;
  return {
    ...{ ...people, at, id, safe, row },
    write: () => world.storage.commit(row(people.main.branch).timeline_id, (world.nowMs += 1000) * 1000),
    head: () => world.storage.headLsn(row().timeline_id),
    refresh: async (options?: Json) => (await api.ok(200, 'POST', `${safe}/refresh`, options))['run'] as MaskRun,
    status: async (headers?: Readonly<Record<string, string>>) =>
      ((await api.ok(200, 'GET', `${at}/masked_branches`, undefined, headers))['masked_branches'] as Masking[])[0]!,
    tick: async (ms: number) => {
      world.nowMs += ms;
      world.control.dueWork.runOnce();
      await world.control.operations.idle();
    },
  };
}

function failAt(api: Api, wanted: string, message = 'column users.note has no rule'): void {
  api.world.masker.onStep = (step) => {
    if (step === wanted) throw new StrataError('conflict', message);
  };
}

test('a branch of another mask version gets one full copy, after the upgrade of its cluster', async () => {
  await using api = new Api();
  const { metadata, masker } = api.world;
  const { at, id, safe, write, refresh } = await maskedTeam(api);
  const settings = new Settings(metadata);
  for (const maskVersion of [undefined, MASK_VERSION - 1]) {
    metadata.update('masking_rules', id, { review: JSON.stringify({ ...storedReview(metadata, id), maskVersion }) });
    settings.set('cluster-version', String(LINK_VERSIONS.oldest));
    await api.refused(409, ['cluster finalize'], 'POST', `${safe}/refresh`, {});
    await api.refused(409, ['cluster finalize'], 'POST', `${at}/masked_branches`, { rules: rulesWith('email') });
    settings.set('cluster-version', String(LINK_VERSIONS.newest));
    failAt(api, 'fill');
    await assert.rejects(refresh());
    masker.onStep = () => {};
    assert.match((await refresh()).copy_reason!, /has changed the masks/);
    assert.equal((await refresh()).method, 'none');
    write();
    assert.equal((await refresh()).method, 'changes');
  }
});

test('a masked branch shares no history with its source, and only refreshes can change it', async () => {
  await using api = new Api();
  const { at, id, safe, row, main, staging } = await maskedTeam(api);
  assert.deepEqual([row().parent_id, row().restricted, row().inherited_secrets], [null, 0, null]);
  assert.equal(api.world.control.branches.points.areRelated(row(), row(main.branch)), false);
  const { snapshot } = await api.ok(200, 'POST', `${safe}/snapshot`);
  for (const [path, body] of [
    [`${at}/endpoints`, { endpoint: { branch_id: id, type: 'read_write' } }],
    [`${safe}/restore`, { source_branch_id: main.branch }],
    [`${safe}/merge`, { merge: { source_branch_id: staging.branch } }],
    [`${safe}/row_transfers`, { source_branch_id: main.branch }],
    [`${safe}/upgrade`, { pg_version: 18 }],
    [`${safe}/shards`, { key: 'tenant_id' }],
    [`${safe}/roles`, { role: { name: 'ann' } }],
    [`${at}/snapshots/${String((snapshot as Json)['id'])}/restore`, { finalize_restore: true }],
  ] as const) {
    await api.refused(409, ['only refreshes'], 'POST', path, body);
  }
  const writable = { rules: rulesWith('email'), endpoints: [{ type: 'read_write' }] };
  await api.refused(400, ['read_only'], 'POST', `${at}/masked_branches`, writable);
  await api.refused(400, ['users > email', '"emial"'], 'POST', `${at}/masked_branches`, { rules: rulesWith('emial') });
  await api.ok(200, 'POST', `${at}/branches/${staging.branch}/shards`, { key: 'tenant_id' });
  const ofShards = { branch: { parent_id: staging.branch }, rules: rulesWith('email') };
  await api.refused(400, ['cannot mask branch staging', 'sharded'], 'POST', `${at}/masked_branches`, ofShards);
});

test('the source of a masked copy runs no scheduled jobs, and only the target can create pg_cron', async () => {
  await using api = new Api();
  const { project, refresh } = await maskedTeam(api);
  const { metadata, masker } = api.world;
  const settings = JSON.stringify({ preload_libraries: { enabled_libraries: ['pg_cron'] } });
  metadata.update('projects', project, { settings });
  const fill = masker.fill.bind(masker);
  const preloaded: unknown[] = [];
  masker.fill = (from, to, job) => {
    preloaded.push(from.preloadLibraries, to.preloadLibraries);
    return fill(from, to, job);
  };
  await refresh({ full: true });
  assert.deepEqual(preloaded, [[], ['pg_cron']]);
});

test('a failed first copy of a masked branch leaves no branch and no timeline', async () => {
  await using api = new Api();
  const { project } = await team(api);
  const before = api.world.storage.timelines.size;
  failAt(api, 'fill');
  const body = { branch: { name: 'safe' }, rules: rulesWith('email') };
  await api.refused(409, ['users.note'], 'POST', `/projects/${project}/masked_branches`, body);
  api.world.nowMs += 60_000;
  api.world.control.branches.temporary.sweep();
  await api.world.control.operations.idle();
  assert.equal(api.world.storage.timelines.size, before);
  assert.deepEqual(api.world.metadata.all(db.selectFrom('masked_branches').select('id')), []);
});

test('a masked branch cannot be branched at an LSN in the middle of a refresh, then or later', async () => {
  await using api = new Api();
  const { project, id, row, write, head, refresh } = await maskedTeam(api);
  const startOf = async (point: Json) =>
    row((await addBranch(api, project, { parent_id: id, ...point })).branch).ancestor_lsn;
  write();
  let [before, half] = [0, 0];
  api.world.masker.onStep = async (step) => {
    if (step === 'before commits') before = await head();
    if (step !== 'between commits') return;
    half = await head();
    assert.equal(await startOf({}), before);
  };
  assert.equal((await refresh()).method, 'changes');
  assert(before < half && half < (await head()));
  assert.equal(await startOf({ parent_lsn: formatLsn(half) }), before);
  assert.equal(await startOf({}), await head());
  assert.equal((await refresh()).method, 'none');
});

test('a refresh that fails or is interrupted after a commit is rolled back, and can be repeated', async () => {
  await using api = new Api();
  const { world } = api;
  const { safe, row, write, head, refresh, status } = await maskedTeam(api);
  write();
  const [first, lsn] = [row().timeline_id, await head()];
  failAt(api, 'before commits');
  await api.refused(409, ['users.note'], 'POST', `${safe}/refresh`);
  assert.equal(row().timeline_id, first);
  failAt(api, 'between commits');
  await api.refused(409, [], 'POST', `${safe}/refresh`);
  assert.deepEqual([row().ancestor_timeline_id, row().ancestor_lsn, (await status()).state], [first, lsn, 'stopped']);
  world.masker.onStep = () => {};
  assert.equal((await refresh()).method, 'changes');

  const sourceLsn = write();
  const [second, secondLsn] = [row().timeline_id, await head()];
  const reached = Promise.withResolvers<void>();
  world.masker.onStep = (step) => (step === 'between commits' ? new Promise(() => reached.resolve()) : undefined);
  void world.control.masks.refresh(row());
  await reached.promise;
  world.die();
  world.masker.onStep = () => {};
  await world.restart();
  await world.control.operations.idle();
  assert.deepEqual([row().ancestor_timeline_id, row().ancestor_lsn], [second, secondLsn]);
  world.control.masks.look();
  await world.control.operations.idle();
  const { source_lsn: copiedLsn, error } = world.metadata.byId('masked_branches', row().id)!;
  assert.deepEqual([copiedLsn, error], [sourceLsn, null]);
});

test('a masked branch is recopied with the same secret after a rule change or a restore of its source', async () => {
  await using api = new Api();
  const { at, project, id, safe, row, main, staging, write, refresh } = await maskedTeam(api);
  const child = await addBranch(api, project, { parent_id: id });
  const first = row().timeline_id;
  failAt(api, 'fill');
  await api.refused(409, [], 'POST', `${safe}/refresh`, { rules: rulesWith('null') });
  api.world.masker.onStep = () => {};
  write();
  assert.equal((await refresh()).method, 'changes', 'the failed rules were not stored');
  assert.equal((await refresh({ rules: rulesWith('hash') })).copy_reason, 'a rule changed');
  await api.ok(200, 'POST', `${at}/branches/${main.branch}/restore`, { source_branch_id: staging.branch });
  assert.match((await refresh()).copy_reason!, /restored/);
  assert.equal(new Set(api.world.masker.jobs.map(({ secret }) => secret)).size, 1);
  assert.equal(row(child.branch).ancestor_timeline_id, first);
  const merge = { merge: { source_branch_id: id } };
  await api.refused(409, ['reset'], 'POST', `${at}/branches/${child.branch}/merge`, merge);
  await api.ok(200, 'POST', `${at}/branches/${child.branch}/restore`, { source_branch_id: id });
  assert.equal(row(child.branch).ancestor_timeline_id, row().timeline_id);
});

test('after a major upgrade of its source, refreshing a masked branch needs --accept-replaced', async () => {
  await using api = new Api();
  const { safe, row, main, write, refresh } = await maskedTeam(api);
  const { timeline_id: timelineId } = row(main.branch);
  await api.ok(200, 'POST', `${safe.replace(row().id, main.branch)}/upgrade`, { pg_version: 18 });
  await api.world.control.operations.idle();
  assert.notEqual(row(main.branch).timeline_id, timelineId);
  write();
  for (const body of [{}, { full: true }]) {
    const { risks } = await api.ok(409, 'POST', `${safe}/refresh`, body);
    assert.equal((risks as Json[])[0]!['name'], 'accept_replaced');
  }
  await refresh({ accept_replaced: true });
  assert.equal((await refresh({ full: true })).method, 'copy');
});

test('rows of a schema-only branch cannot be merged into a child of a masked branch', async () => {
  await using api = new Api();
  const { at, project, id, main } = await maskedTeam(api);
  const child = await addBranch(api, project, { parent_id: id });
  const empty = await addBranch(api, project, { parent_id: main.branch, init_source: 'schema-only' });
  const merge = { merge: { source_branch_id: empty.branch } };
  await api.refused(409, ['only masked rows'], 'POST', `${at}/branches/${child.branch}/merge`, merge);
});

test('a masked branch refreshes on schedule, retains the source state last copied, and reports failures', async () => {
  await using api = new Api();
  const { world } = api;
  const { at, safe, row, main, write, status, tick } = await maskedTeam(api, { refresh_interval_seconds: 600 });
  const lsn = write();
  await tick(300_000);
  assert.notEqual((await status()).source_lsn, formatLsn(lsn));
  await tick(300_000);
  assert.equal((await status()).source_lsn, formatLsn(lsn));

  write();
  failAt(api, 'before commits');
  await tick(4 * DAY_MS);
  const pins = () =>
    world.metadata.all(db.selectFrom('branches').select('ancestor_lsn').where('kind', '=', 'merge_base'));
  assert.deepEqual(
    pins().map((pin) => pin.ancestor_lsn),
    [lsn],
  );
  assert.deepEqual(
    maskMetrics(world.control.context).map(({ samples }) => (samples[0] as { value: number }).value),
    [4 * 86_400 + 1, 1],
  );
  assert.match(JSON.stringify(await api.ok(200, 'GET', '/doctor')), /safe of project shop.*4 days old/);

  await api.ok(200, 'PATCH', `${safe}/masks`, { refresh_interval_seconds: null });
  world.metadata.update('branches', main.branch, { protected: 0 });
  await api.ok(200, 'POST', `${safe}/set_as_default`);
  world.metadata.run(db.updateTable('branches').set({ parent_id: null }));
  await api.ok(200, 'DELETE', `${at}/branches/${main.branch}`);
  await api.refused(409, ['source of branch safe was deleted'], 'POST', `${safe}/refresh`);
  await tick(60_000);
  assert.deepEqual([pins(), row().state], [[], 'ready']);
});

test('a backup must include a masked branch and its source up to the last recorded refresh', async () => {
  await using api = new Api();
  const { row, main, write, head, refresh } = await maskedTeam(api);
  const sourceLsn = write();
  await refresh();
  const timelines = await copyMetadata(api.world.metadata, join(api.world.dataDirectory, 'copy.db'));
  const lsnOf = (id?: string) => timelines.find(({ timelineId }) => timelineId === row(id).timeline_id)!.recordedLsn;
  assert.deepEqual([lsnOf(main.branch), lsnOf()], [sourceLsn, await head()]);
});

test('only maintainers of the source set rules or see why a refresh failed', async () => {
  await using api = new Api();
  const masked = await maskedTeam(api);
  const { at, id, safe, project, main, developer, projectKey, readKey, maintainer, write, status } = masked;
  const sandbox = callerOf(
    await api.ok(200, 'POST', '/api_keys', { key_name: 'ci', project_id: project, sandbox: { branch_id: id } }),
  );
  const rules = rulesWith('keep');
  for (const { headers } of [developer, projectKey, sandbox]) {
    await api.refused(403, [], 'POST', `${at}/masked_branches`, { rules }, headers);
    await api.refused(403, [], 'POST', `${at}/branch_anonymized`, {}, headers);
    for (const body of [{ rules }, { full: true }, { accept_replaced: true }, { accept_exposed: [EMAIL] }]) {
      await api.refused(403, [], 'POST', `${safe}/refresh`, body, headers);
    }
  }
  write();
  failAt(api, 'before commits', 'the constant hunter2 is invalid');
  const answers = [await api.call('POST', `${safe}/refresh`, undefined, projectKey.headers)];
  for (const { headers } of [developer, projectKey, sandbox, readKey]) {
    for (const path of [`${at}/masked_branches`, `${at}/operations`, `${safe}/anonymized_status`, '/doctor']) {
      answers.push(await api.call('GET', path, undefined, headers));
    }
  }
  assert.doesNotMatch(JSON.stringify(answers), /hunter2/);
  assert(!JSON.stringify(answers).includes(api.world.masker.jobs[0]!.secret));
  assert.match((await status(maintainer.headers)).error!, /hunter2/);
  assert(!JSON.stringify(await status(sandbox.headers)).includes(main.branch));
  const kinds = async () => (await status(developer.headers)).stale_reasons!.map(({ kind }) => kind);
  assert.equal((await kinds())[0], 'refresh_failed');

  const missing = 'column public.users.note of database app has no rule: add one, or "keep" to copy its values';
  failAt(api, 'before commits', `${missing}\nand 2 more`);
  await api.call('POST', `${safe}/refresh`);
  const message = 'refreshes wait until a maintainer adds rules for 3 columns';
  assert.deepEqual((await status(sandbox.headers)).stale_reasons![0], { kind: 'waiting_for_rules', message });
  assert.deepEqual((await status(developer.headers)).stale_reasons![0]!.columns, ['app.public.users.note']);
});

test("masking rules of Neon's API are translated, or rejected with an error that names them", async () => {
  await using api = new Api();
  const { project } = await team(api);
  const at = `/projects/${project}`;
  const ruleOf = (how: Json) => ({
    database_name: 'stratadb',
    schema_name: 'public',
    table_name: 'users',
    column_name: 'email',
    ...how,
  });
  const made = await api.ok(201, 'POST', `${at}/branch_anonymized`);
  const path = `${at}/branches/${String((made['branch'] as Json)['id'])}`;
  assert.equal((await api.ok(200, 'GET', `${path}/anonymized_status`))['state'], 'initialized');
  const anonymize = async (how: Json) => {
    await api.ok(200, 'PATCH', `${path}/masking_rules`, { masking_rules: [ruleOf(how)] });
    const { state: first } = await api.ok(200, 'POST', `${path}/anonymize`, { accept_exposed: [EMAIL] });
    assert.equal(first, how['column_name'] === undefined ? 'anonymizing' : 'error');
    await api.world.control.operations.idle();
    const { state, status_message: message } = await api.ok(200, 'GET', `${path}/anonymized_status`);
    return state === 'anonymized'
      ? api.world.masker.jobs.at(-1)!.rules.databases[0]!.tables[0]!.columns[0]!.rule
      : message;
  };
  for (const [how, rule] of [
    [{ masking_function: 'anon.dummy_free_email()' }, { kind: 'email' }],
    [{ masking_function: 'anon.hash(email)' }, { kind: 'hash' }],
    [{ masking_function: "pg_catalog.concat(anon.dummy_uuidv4(), '@example.com')" }, { kind: 'email' }],
    [{ masking_function: 'anon.pseudo_first_name("email")' }, { kind: 'first_name' }],
    [{ masking_function: 'pg_catalog.md5(email)' }, { kind: 'sql', expression: 'pg_catalog.md5(email)' }],
    [{ masking_value: "'it''s gone'" }, { kind: 'constant', value: "it's gone" }],
    [{ masking_value: 'NULL' }, { kind: 'null' }],
  ] as const) {
    assert.deepEqual(await anonymize(how), rule);
  }
  assert.match(String(await anonymize({ column_name: 'mail', masking_value: '1' })), /users\.mail.*no such column/);
  for (const [how, word] of [
    [{ masking_function: 'anon.random_int_between(25,65)' }, 'anon.random_int_between'],
    [{ masking_function: 'upper(anon.fake_city())' }, 'anon.fake_city'],
    [{ masking_function: 'anon.hash(name)' }, 'anon.hash'],
    [{}, 'either'],
  ] as const) {
    await api.refused(400, [word, 'users.email'], 'PATCH', `${path}/masking_rules`, { masking_rules: [ruleOf(how)] });
  }
  const past = { branch_create: { branch: { parent_lsn: '0/1500000' } } };
  await api.refused(400, ['parent_lsn'], 'POST', `${at}/branch_anonymized`, past);

  const writable = { branch_create: { endpoints: [{ type: 'read_write' }] }, start_anonymization: true };
  const once = `${at}/branches/${String(((await api.ok(201, 'POST', `${at}/branch_anonymized`, writable))['branch'] as Json)['id'])}`;
  await api.world.control.operations.idle();
  await api.ok(201, 'POST', `${once}/roles`, { role: { name: 'ann' } });
  await api.refused(409, ['read-write endpoint'], 'POST', `${once}/anonymize`);
});

const EXPOSED = {
  kind: 'exposed',
  ...{ database: 'stratadb', schema: 'public', table: 'users', column: 'email' },
  message: 'column public.users.email has values that are masked elsewhere',
} as const;

async function assertExposes(api: Api, path: string, body?: Json): Promise<void> {
  const { risks } = await api.ok(409, 'POST', path, body);
  const named = (risks as Json[]).map((each) => [each['name'], each['subject']]);
  assert.deepEqual(named, [['accept_exposed', EMAIL]]);
}

test('rules that remove a mask are rejected until their column is accepted, and leave the status alone', async () => {
  await using api = new Api();
  const { safe, refresh, status } = await maskedTeam(api);
  await assertExposes(api, `${safe}/refresh`, { ...UNMASKING, accept_exposed: ['stratadb.public.users.id'] });
  assert.deepEqual([(await status()).state, api.world.masker.jobs.length], ['ready', 1]);
  await refresh(UNMASKING);
  await refresh({ rules: rulesWith('keep') });
});

test('an exposure stops each copy and refresh until it is accepted, which lasts for its column and rule', async () => {
  await using api = new Api();
  const masked = await maskedTeam(api, { rules: rulesWith('keep'), refresh_interval_seconds: 60 });
  const { at, safe, main, write, refresh, status, tick } = masked;
  const { masker, metadata } = api.world;
  const isAccepted = async () => {
    const path = `${at}/branches/${main.branch}/masks/check?sample=true`;
    return ((await api.ok(200, 'POST', path, { rules: rulesWith('keep') }))['warnings'] as Json[])[0]!['accepted'];
  };
  const scheduled = async () => (write(), await tick(61_000), status());
  masker.findings = { warnings: [EXPOSED] };
  await assertExposes(api, `${at}/masked_branches`, { rules: rulesWith('keep') });
  assert.equal(metadata.all(db.selectFrom('masked_branches').select('id')).length, 1);
  assert.match((await scheduled()).error!, /masked elsewhere\n.*strata branches refresh safe/);
  assert.deepEqual([masker.jobs.length, await isAccepted()], [1, false]);

  await refresh({ accept_exposed: [EMAIL] });
  assert.deepEqual([(await scheduled()).state, masker.jobs.length, await isAccepted()], ['ready', 3, true]);
  await refresh({ rules: rulesWith('keep'), full: true });
  await assertExposes(api, `${safe}/refresh`, { rules: rulesWith({ sql: 'lower(email)' }) });
  masker.findings = { warnings: [EXPOSED], replaced: [{ ...EXPOSED, kind: 'replaced' }] };
  await assertExposes(api, `${safe}/refresh`, { full: true, accept_replaced: true });
  masker.findings = { warnings: [EXPOSED] };
  await api.ok(201, 'POST', `${at}/masked_branches`, UNMASKING);
});

test('a copy of an earlier release is searched for exposures although its source has not changed', async () => {
  await using api = new Api();
  const { id, safe, refresh } = await maskedTeam(api, { rules: rulesWith('keep') });
  const { masker, metadata } = api.world;
  assert.deepEqual(unsearchedAdvice(metadata), []);
  const review = JSON.stringify({ ...storedReview(metadata, id), isSearched: undefined });
  metadata.update('masking_rules', id, { review });
  masker.findings = { warnings: [EXPOSED] };
  await assertExposes(api, `${safe}/refresh`);
  assert.match(unsearchedAdvice(metadata).join(), /strata branches refresh safe/);
  await refresh({ accept_exposed: [EMAIL] });
  assert.deepEqual(unsearchedAdvice(metadata), []);
});

test('a rule that is marked for review needs acceptance once, if it can show personal data', async () => {
  await using api = new Api();
  const rules = rulesWith({ REVIEW: 'keep' });
  const { at, refresh } = await maskedTeam(api, { rules, accept_exposed: [EMAIL] });
  await refresh({ rules, full: true });
  await assertExposes(api, `${at}/masked_branches`, { rules });
  await assertExposes(api, `${at}/masked_branches`, { rules: rulesWith({ REVIEW: 'hash' }) });
  await api.ok(201, 'POST', `${at}/masked_branches`, { rules: rulesWith({ REVIEW: 'email' }) });
});

test('a rule of an earlier draft that keeps any word needs acceptance, even if it is in force', async () => {
  await using api = new Api();
  const keeping = (when: string) =>
    rulesWith(JSON.parse(`[{"when": ${JSON.stringify(when)}, "then": "keep"}, "hash"]`));
  const { id, at, safe, write, refresh } = await maskedTeam(api);
  const { metadata } = api.world;
  const rules = keeping(`email ~ '^[a-z][a-z_]*$'`);
  for (const pattern of [
    ...['^([a-z][a-z_]*|[0-9]{1,4})$', '^[A-Z][A-Za-z:]*$', '^[A-Za-z][a-z_ -]{0,30}$', '^[{]([a-z][a-z_]*,?)*[}]$'],
    ...['^[A-Za-z][A-Za-z0-9_.:\\\\]*$', '^---( \\[\\])?\\s(- :[a-z_.]+[0-9]{0,4}\\s)*$'],
    ...['^\\[("[a-z][a-z_.:*-]*",? ?)*\\]$', '^[a-z]{2,3}([_-][A-Za-z0-9]{2,4}){0,2}$'],
  ]) {
    await assertExposes(api, `${at}/masked_branches`, { rules: keeping(`email ~ '${pattern}'`) });
  }
  await api.ok(201, 'POST', `${at}/masked_branches`, { rules: keeping(`email ~ '^[.]?[a-z][a-z0-9]{1,3}$'`) });

  const review = JSON.stringify({ ...storedReview(metadata, id), isSearched: undefined });
  metadata.update('masking_rules', id, { rules: JSON.stringify(parseRules(rules)), review });
  await assertExposes(api, `${safe}/refresh`);
  await refresh({ accept_exposed: [EMAIL] });
  write();
  await refresh();
  await assertExposes(api, `${safe}/refresh`, { rules: keeping('true') });
  await refresh({ rules: keeping(`email IN ('active', 'closed')`) });
});

test('a database that was not searched needs acceptance, and a refresh searches only what it copies', async () => {
  await using api = new Api();
  const { safe, write, refresh } = await maskedTeam(api);
  const { masker } = api.world;
  write();
  masker.findings = { warnings: [{ kind: 'incomplete', database: 'stratadb', message: 'late' }] };
  const { risks } = await api.ok(409, 'POST', `${safe}/refresh`);
  assert.deepEqual(
    (risks as Json[]).map((each) => [each['name'], each['subject']]),
    [['accept_exposed', 'stratadb']],
  );
  await refresh({ accept_exposed: ['stratadb'] });
  masker.findings = { warnings: [] };
  const inspect = mock.method(masker, 'inspect');
  const isLimited = async (options?: Json) => {
    write();
    await refresh(options);
    return ((inspect.mock.calls.at(-1)!.arguments as unknown[])[1] as MaskInspection).changedBlocks !== undefined;
  };
  assert.equal(await isLimited(), true);
  assert.equal(await isLimited({ full: true }), false);
  assert.equal(await isLimited({ rules: rulesWith('hash') }), false);
});

test("Neon's routes reject an exposure until it is accepted", async () => {
  await using api = new Api();
  const at = `/projects/${(await team(api)).project}`;
  api.world.masker.findings = { warnings: [EXPOSED] };
  const body = { branch_create: { branch: { name: 'safe' } }, start_anonymization: true };
  await assertExposes(api, `${at}/branch_anonymized`, body);
  const made = await api.ok(201, 'POST', `${at}/branch_anonymized`, { ...body, start_anonymization: false });
  const path = `${at}/branches/${String((made['branch'] as Json)['id'])}/anonymize`;
  await assertExposes(api, path);
  for (const accepted of [{ accept_exposed: [EMAIL] }, undefined]) {
    await api.ok(200, 'POST', path, accepted);
    await api.world.control.operations.idle();
  }
  assert.equal(api.world.masker.jobs.length, 1);
});

test('the approval of a merge request must accept what its rules expose, and the refresh does not ask again', async () => {
  await using api = new Api();
  const { project, at, id, main, write, refresh, developer } = await maskedTeam(api, { rules: { databases: {} } });
  const { branch } = await addBranch(api, project, { name: 'dev', parent_id: id });
  const request = {
    source_branch_id: branch,
    branch_id: main.branch,
    title: 'Email',
    masking_rules: rulesWith('keep'),
  };
  api.world.masker.findings = { warnings: [EXPOSED] };
  await api.ok(201, 'POST', `${at}/merge_requests`, { merge_request: request, accept_exposed: [EMAIL] });
  const path = `${at}/merge_requests/1/approve`;
  await api.refused(403, [], 'POST', path, { review_id: 'none', accept_exposed: [EMAIL] }, developer.headers);
  await assertExposes(api, path, { review_id: 'none' });
  await api.refused(409, ['review the request again'], 'POST', path, { review_id: 'none', accept_exposed: [EMAIL] });
  write();
  await refresh({ rules: rulesWith('keep') });
});

test('only a maintainer of the source gets the rules back, and keeping more seeds needs acceptance', async () => {
  await using api = new Api();
  const { safe, refresh, maintainer, developer, projectKey } = await maskedTeam(api, { rules: rulesWith(null) });
  const rules = { databases: { stratadb: { tables: { 'public.users': { email: { unless_seed: 'null' } } } } } };
  await api.refused(409, ['which keeps seed values'], 'POST', `${safe}/refresh`, { rules });
  await refresh({ ...UNMASKING, rules });
  assert.deepEqual(await api.ok(200, 'GET', `${safe}/masks/rules`, undefined, maintainer.headers), { rules });
  for (const { headers } of [developer, projectKey])
    await api.ok(403, 'GET', `${safe}/masks/rules`, undefined, headers);
});

test('restricting a branch lists its masked copies, and sampling its rows for masking rules is audited', async () => {
  await using api = new Api();
  const { at, main, maintainer, developer } = await maskedTeam(api);
  const source = `${at}/branches/${main.branch}`;
  const preview = { rules: rulesWith('email'), name: 'users.email', originals: true };
  await api.refused(403, [], 'POST', `${source}/masks/preview`, preview, developer.headers);
  const { restriction } = await api.ok(200, 'PATCH', source, { branch: { restricted: true }, keep_open: true });
  assert.match(JSON.stringify(restriction), /keep getting rows of main, so check their rules: safe/);
  await api.ok(200, 'GET', `${source}/masks/suggestions`, undefined, maintainer.headers);
  await api.ok(200, 'POST', `${source}/masks/check`, { rules: rulesWith('email') }, maintainer.headers);
  await api.ok(200, 'POST', `${source}/masks/preview`, preview, maintainer.headers);
  const { audit_log: reads } = await api.ok(200, 'GET', '/audit_log?kind=read&user=maria');
  assert.deepEqual(
    (reads as Json[]).map(({ path }) => path),
    ['preview', 'check', 'suggestions'].map((name) => `/api/v2${source}/masks/${name}`),
  );
});

test('a purge only lists default, protected and restricted branches, and destroys only what was confirmed', async () => {
  await using api = new Api();
  const { project, at, id, safe, row, refresh, developer } = await maskedTeam(api, { rules: rulesWith('keep') });
  const purge = async (body: Json) => (await api.ok(200, 'POST', `${safe}/masks/purge`, body)) as unknown as MaskPurge;
  const child = await addBranch(api, project, { name: 'child', parent_id: id });
  const below = (fields: Json) => addBranch(api, project, { parent_id: child.branch, ...fields });
  const kept = [await below({}), await below({ protected: true }), await below({ restricted: true })];
  await api.ok(200, 'POST', `${at}/branches/${kept[0]!.branch}/set_as_default`);
  const again = { branch: { name: 'again', parent_id: child.branch }, rules: rulesWith('keep') };
  await api.ok(201, 'POST', `${at}/masked_branches`, again);
  await refresh({ rules: rulesWith('email'), full: true });
  await addBranch(api, project, { name: 'later', parent_id: id });
  await refresh({ full: true });

  await api.refused(403, [], 'POST', `${safe}/masks/purge`, { preview: true }, developer.headers);
  await api.refused(409, ['again', 'not confirmed'], 'POST', `${safe}/masks/purge`, { confirmed_ids: [child.branch] });
  const planned = await purge({ preview: true });
  assert.deepEqual(planned.destroyed.map(({ name }) => name).toSorted(), ['again', 'child']);
  assert.deepEqual(planned.kept.map(({ reason }) => reason).toSorted(), ['default', 'protected', 'restricted']);
  assert.deepEqual({ ...(await purge({})), operations: [] }, planned);
  for (const { branch } of kept) assert.deepEqual([row(branch).deleted_at, row(branch).parent_id], [null, id]);
  const changes = (await api.ok(200, 'GET', '/audit_log?kind=change'))['audit_log'] as Json[];
  const audited = JSON.stringify(changes.filter(({ path }) => String(path).endsWith('/purge')));
  for (const name of ['again', 'child']) assert(audited.includes(`"branch_name":"${name}"`), audited);
  await api.world.control.operations.idle();

  const before = row().timeline_id;
  const all = await purge({ all: true });
  assert.deepEqual([all.copies_again, all.destroyed.map(({ name }) => name)], [true, ['later']]);
  assert.notEqual(row().timeline_id, before);
});

test('a purge includes the replaced copies whose rules an earlier release did not record', async () => {
  await using api = new Api();
  const { project, id, safe, refresh } = await maskedTeam(api);
  await addBranch(api, project, { name: 'old', parent_id: id });
  await refresh({ full: true });
  await addBranch(api, project, { name: 'new', parent_id: id });
  api.world.metadata.run(db.deleteFrom('rule_versions'));
  const { destroyed } = await api.ok(200, 'POST', `${safe}/masks/purge`, {});
  assert.deepEqual(
    (destroyed as Json[]).map((each) => each['name']),
    ['old'],
  );
});

test('a purge follows the rows that a client has declared, also from the time before a reset', async () => {
  await using api = new Api();
  const { project, at, id, safe, refresh } = await maskedTeam(api, { rules: rulesWith('keep') });
  const { branch: old } = await addBranch(api, project, { name: 'old', parent_id: id });
  await refresh({ rules: rulesWith('email'), full: true });
  const { branch: later } = await addBranch(api, project, { name: 'later', parent_id: id });
  await api.ok(200, 'POST', `${at}/branches/${later}/row_transfers`, { source_branch_id: old });
  const past = { source_branch_id: old, source_timestamp: new Date((api.world.nowMs += 2000) - 1000).toISOString() };
  await api.ok(200, 'POST', `${at}/branches/${old}/restore`, { source_branch_id: id, preserve_under_name: 'backup' });
  const doomed = async () => {
    const { destroyed } = await api.ok(200, 'POST', `${safe}/masks/purge`, { preview: true });
    return (destroyed as MaskPurge['destroyed']).map(({ name }) => name).toSorted();
  };
  assert.deepEqual(await doomed(), ['backup', 'later']);
  await api.ok(200, 'POST', `${at}/branches/${old}/row_transfers`, past);
  assert.deepEqual(await doomed(), ['backup', 'later', 'old']);
});

test('renaming a masked column corrects no rule, but replacing a kept or a nulled column does', async () => {
  await using api = new Api();
  const rulesOf = (users: Json) => ({ rules: { databases: { stratadb: { tables: { users } } } } });
  const { safe, refresh } = await maskedTeam(api, rulesOf({ email: 'email', ssn: 'keep', pin: 'hash' }));
  await refresh(rulesOf({ contact: 'email', plan: 'keep', pin: null, token: 'hash' }));
  const planned = await api.ok(200, 'POST', `${safe}/masks/purge`, { preview: true });
  assert.deepEqual((planned['changed_rules'] as string[]).toSorted(), [
    'stratadb.public.users.pin',
    'stratadb.public.users.ssn',
  ]);
});

for (const isPermanent of [false, true]) {
  test(`a purge covers a masked branch that was ${isPermanent ? 'removed' : 'deleted'} and created again`, async () => {
    await using api = new Api();
    const { project, at, id, staging } = await maskedTeam(api, { rules: rulesWith('keep') });
    const mask = async (branch: Json, rule: string) => {
      const made = await api.ok(201, 'POST', `${at}/masked_branches`, {
        branch,
        rules: rulesWith(rule),
        accept_lockout: true,
      });
      return (made['branch'] as { id: string }).id;
    };
    await mask({ name: 'sibling' }, 'keep');
    const unrelated = await mask({ name: 'unrelated', parent_id: staging.branch }, 'keep');
    const { branch: child } = await addBranch(api, project, { name: 'child', parent_id: id });
    const { branch: receiver } = await addBranch(api, project, { name: 'receiver', init_source: 'schema-only' });
    await api.ok(200, 'POST', `${at}/branches/${receiver}/row_transfers`, { source_branch_id: child });
    for (const each of [child, id, unrelated]) {
      await api.ok(200, 'DELETE', `${at}/branches/${each}?hard_delete=${isPermanent}`);
      await api.world.control.operations.idle();
    }
    const again = await mask({ name: 'safer' }, 'email');
    const { destroyed } = await api.ok(200, 'POST', `${at}/branches/${again}/masks/purge`, {});
    const names = (destroyed as MaskPurge['destroyed']).map(({ name }) => name).toSorted();
    assert.deepEqual(names, isPermanent ? ['receiver'] : ['child', 'receiver', 'safe']);
  });
}

test('a new or changed filter counts as a corrected rule, and a removed one does not', async () => {
  await using api = new Api();
  const { safe, refresh } = await maskedTeam(api);
  const correctedBy = async (filters: Json) => {
    const rules = { databases: { stratadb: { ...rulesWith('email').databases.stratadb, filters } } };
    await refresh({ rules, accept_exposed: ['stratadb.public.users', 'stratadb.public.later'] });
    return (await api.ok(200, 'POST', `${safe}/masks/purge`, { preview: true }))['changed_rules'];
  };
  assert.deepEqual(await correctedBy({ later: 'id > 0' }), []);
  assert.deepEqual(await correctedBy({ users: 'id > 0' }), ['filter of stratadb.public.users']);
  await api.ok(200, 'POST', `${safe}/masks/purge`, {});
  assert.deepEqual(await correctedBy({}), []);
});

test('a rule that became keep counts as corrected, unless it has read only columns that are now kept', async () => {
  const casesOf = (when: string): unknown => JSON.parse(`[{"when": ${JSON.stringify(when)}, "then": "keep"}, "hash"]`);
  const shown = {
    other: { sql: 'left(ssn, 4)' },
    dropped: { sql: '"Pin"', mask: 'hash' },
    whole: { sql: 'users::text' },
    looked_up: { sql: 'ssn_of(id)' },
    escaped: { sql: String.raw`E'\'' || ssn || ''''` },
    told: casesOf("ssn LIKE '1%'"),
  };
  const own = { rounded: { sql: 'round(rounded, -4)::int + ID' }, code: casesOf("code ~ '^ssn$'"), plain: 'hash' };
  const rulesOf = (users: Json) => ({
    rules: { databases: { stratadb: { tables: { users: { id: 'keep', ssn: null, ...users } } } } },
  });
  await using api = new Api();
  const { safe, refresh } = await maskedTeam(api, rulesOf({ ...shown, ...own }));
  const names = Object.keys({ ...shown, ...own });
  const accepted = { accept_exposed: names.map((name) => `stratadb.public.users.${name}`) };
  await refresh({ ...rulesOf(Object.fromEntries(names.map((name) => [name, 'keep']))), ...accepted });
  assert.deepEqual(
    (await api.ok(200, 'POST', `${safe}/masks/purge`, { preview: true }))['changed_rules'],
    Object.keys(shown).map((name) => `stratadb.public.users.${name}`),
  );
});

test('a purge notices stricter rules for a table whose columns all inherit their masks', async () => {
  await using api = new Api();
  const columns = [{ name: 'email', number: 1, isHidden: true }];
  const links = { databaseOid: 1, database: 'stratadb', oid: 1, schema: 'public', name: 'links', partitionOids: [] };
  api.world.masker.reviewedTables = [{ ...links, columns }];
  const { project, id, safe, refresh } = await maskedTeam(api);
  await addBranch(api, project, { name: 'old', parent_id: id });
  const correctedBy = async (tables: Json, filters: Json = {}) => {
    await refresh({
      rules: { databases: { stratadb: { tables: { users: { email: 'email' }, ...tables }, filters } } },
    });
    return (await api.ok(200, 'POST', `${safe}/masks/purge`, { preview: true }))['changed_rules'];
  };
  assert.deepEqual(await correctedBy({}), []);
  assert.deepEqual(await correctedBy({}, { links: 'false' }), ['filter of stratadb.public.links']);
  for (const rules of ['empty', { email: null }]) {
    assert.deepEqual(await correctedBy({ links: rules }), ['stratadb.public.links.email']);
  }
  assert.deepEqual(await correctedBy({ links: { email: 'email' } }), []);
  api.world.metadata.run(db.updateTable('rule_versions').set({ rules: '[]' }));
  assert.deepEqual(await correctedBy({}, { links: 'false' }), ['filter of stratadb.public.links']);
});

test('after a crash at any step, a purge has destroyed all or nothing, and can be repeated', async () => {
  const outcomes = new Set<number>();
  for (let crashAt = 1, isComplete = false; !isComplete; crashAt++) {
    await using api = new Api();
    const { world } = api;
    const { project, at, id, row } = await maskedTeam(api);
    const { branch: child } = await addBranch(api, project, { name: 'child', parent_id: id });
    const { branch: deleted } = await addBranch(api, project, { name: 'deleted', parent_id: child });
    await api.ok(200, 'POST', `${at}/branches/${child}/snapshot?name=saved`);
    await api.ok(200, 'DELETE', `${at}/branches/${deleted}`);
    await world.control.operations.idle();
    const exposed = holdersOf(world.metadata, project, [{ timelineId: row().timeline_id, lsn: 0 }]);
    const purge = async (preview = false) => {
      const { control } = world;
      const { destroyed } = await purgeDerived(control, row(), { all: true, preview }, { onDestroyed: () => {} });
      await control.operations.idle();
      return destroyed.length;
    };

    const crashed = Promise.withResolvers<false>();
    let stepCount = 0;
    const step = async (): Promise<void> => {
      if (++stepCount < crashAt) return;
      crashed.resolve(false);
      await new Promise(() => {});
    };
    const deleteTimeline = world.storage.deleteTimeline.bind(world.storage);
    world.masker.onStep = step;
    world.storage.deleteTimeline = (...args) =>
      step()
        .then(() => deleteTimeline(...args))
        .then(step);
    isComplete = await Promise.race([crashed.promise, purge().then(() => true)]);
    world.die();
    world.masker.onStep = () => {};
    world.storage.deleteTimeline = deleteTimeline;
    await world.restart();
    await world.control.operations.idle();

    const leftCount = await purge(true);
    if (!isComplete) outcomes.add(leftCount);
    if (leftCount > 0) await purge();
    const stored = exposed.filter((each) => world.storage.timelines.has(each.timeline_id));
    assert.deepEqual(
      stored.map(({ name }) => name),
      [],
      `crash at step ${crashAt}`,
    );
    assert(world.storage.timelines.has(row().timeline_id));
  }
  assert.deepEqual([...outcomes], [3, 0]);
});

test('a first copy that was started again with other rules resumes with those', async () => {
  await using api = new Api();
  const { world } = api;
  const { project, main } = await team(api);
  const { masks, projects, branches } = world.control;
  const { id } = masks.create(projects.get(project), branches.get(project, main.branch), { name: 'safe' }, []);
  const start = (email: string) =>
    masks.refresh(branches.get(project, id), { rules: () => Promise.resolve(parseRules(rulesWith(email))) });
  failAt(api, 'fill');
  await assert.rejects(start('keep'));
  const reached = Promise.withResolvers<void>();
  world.masker.onStep = () => new Promise(() => reached.resolve());
  void start('email');
  await reached.promise;
  world.die();
  world.masker.onStep = () => {};
  await world.restart();
  await world.control.operations.idle();
  world.control.masks.look();
  await world.control.operations.idle();
  const { rules, isResumed } = world.masker.jobs.at(-1)!;
  assert.deepEqual([rules, isResumed], [parseRules(rulesWith('email')), true]);
});

test('a project that was imported from a cluster cannot be a reference', async () => {
  await using api = new Api();
  const { project, main } = await team(api);
  const made = await api.ok(201, 'POST', '/projects', { project: { name: 'seeds' } });
  const branch = api.world.metadata.byId('branches', (made['branch'] as { id: string }).id)!;
  const path = `/projects/${project}/branches/${main.branch}/masks/check`;
  const body = { rules: { ...rulesWith('email'), reference: 'seeds' } };
  await api.ok(200, 'POST', path, body);
  api.world.metadata.insert('imports', {
    ...{ id: 'import', project_id: branch.project_id, branch_id: branch.id, timeline_id: branch.timeline_id },
    ...{ data_directory: '/data', owner_name: 'owner', keep: 0, state: 'finished', error: null, notes: '[]' },
    ...{ created_at: 0, updated_at: 0 },
  });
  await api.refused(409, ['may have the rows of main'], 'POST', path, body);
});

test('the rules of a failed refresh count as corrected, unless they were rejected before any write', async () => {
  await using api = new Api();
  const { project, id, safe, row, refresh } = await maskedTeam(api);
  const purge = async () =>
    (await api.ok(200, 'POST', `${safe}/masks/purge`, { preview: true })) as unknown as MaskPurge;
  failAt(api, 'before commits');
  await api.refused(409, ['has no rule'], 'POST', `${safe}/refresh`, UNMASKING);
  assert.deepEqual([(await refresh()).method, (await purge()).changed_rules], ['none', []]);
  await addBranch(api, project, { name: 'before', parent_id: id });
  api.world.masker.onStep = (step) => {
    if (step !== 'before commits') return;
    api.world.storage.commit(row().timeline_id, (api.world.nowMs += 1000) * 1000);
    throw new StrataError('bad-request', 'a later table failed');
  };
  await api.ok(400, 'POST', `${safe}/refresh`, UNMASKING);
  await addBranch(api, project, { name: 'after', parent_id: id });
  assert.match((await refresh()).copy_reason!, /a failed refresh may have written/);
  assert.equal((await refresh()).method, 'none');
  assert.deepEqual(
    (await purge()).destroyed.map(({ name }) => name),
    ['after'],
  );
});
