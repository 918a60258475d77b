/**
 * Pauses each kind of job at each of its steps. There, the job is cancelled. It is then started again, and the whole
 * platform is killed at the same step. In the default suite, only a sample runs.
 */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { type AddressInfo, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { after, before, test } from 'node:test';
import { JOB_KINDS, type JobKind, type JobTraits } from '../../../src/api/jobs/job-kinds.ts';
import { isRunning } from '../../../src/api/v2/client-helpers.ts';
import type { Operation } from '../../../src/api/v2/operations.ts';
import { slow, slowIf } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { dumpOf, type Point, SCENARIOS, SCHEMA, Stage, type Trial } from './job-scenarios.ts';

const SAMPLE = ['restore:switch', 'merge:record', 'shard_split:switch', 'backup:switch'];
const TIMEOUT_MS = 90_000;
/** Matches the progress of an import that has created its target. */
const LOADING = / of about /;

const directory = mkdtempSync(join(tmpdir(), 'strata-jobs-'));
const pauseFile = join(directory, 'pause');
let platform: TestPlatform;

before(async () => {
  platform = await TestPlatform.start({ args: ['--pg-version', '17'], env: { STRATA_TEST_PAUSE: pauseFile } });
  await platform.psql(SCHEMA);
});
after(async () => {
  rmSync(directory, { recursive: true });
  await platform.destroy();
});

for (const [kind, { steps = [], right }] of Object.entries(JOB_KINDS) as [JobKind, JobTraits][]) {
  if (kind === 'store_move') continue;
  const scenario = SCENARIOS[kind];
  const points = ['start', ...steps, 'end'] as Point[];
  for (const [index, point] of points.entries()) {
    // A restore closes its operation in the transaction of its switch.
    if (kind === 'restore' && point === 'end') continue;
    const options = slowIf(!SAMPLE.includes(`${kind}:${point}`));
    test(`${kind} survives a cancellation and a crash at "${point}"`, options, async () => {
      await using stage = await createStage(`${kind}-${point}`);
      const trial = await scenario.prepare(stage);
      await settled();
      const known = storedBranches();
      const assertUndone = async (): Promise<void> => {
        assert.equal(await trial.isDone(), false);
        await settled();
        const isClean = () => storedBranches().every((each) => known.includes(each));
        await waitUntil(isClean, 'the branches of the job are removed', TIMEOUT_MS);
      };

      let { id, cancellable, request } = await pauseAt(trial, kind, point);
      assert.equal(cancellable, right !== undefined && index < points.indexOf(scenario.committedFrom ?? 'end'));
      if (cancellable) {
        const cancelled = platform.cli(['operations', 'cancel', id]);
        await waitUntil(async () => (await statusOf(id)) !== 'running', 'the cancellation has arrived');
        rmSync(pauseFile);
        await Promise.all([cancelled, request, settled()]);
        assert.equal((await statusOf(id)) ?? 'cancelled', 'cancelled');
        await assertUndone();
        ({ id, request } = await pauseAt(trial, kind, point));
      } else {
        const reason = right === undefined ? /cannot be interrupted/ : /past its point of no return/;
        await assert.rejects(platform.cli(['operations', 'cancel', id]), reason);
      }

      await platform.killEverything();
      rmSync(pauseFile);
      await request;
      await platform.start();
      await settled();
      if (scenario.isNeverDone || index < points.indexOf(scenario.doneFrom)) {
        assert.equal((await statusOf(id)) ?? 'failed', 'failed');
        await assertUndone();
      } else {
        // An interrupted refresh is repeated only after its rollback.
        await waitUntil(() => trial.isDone(), 'the job has taken effect', kind === 'mask_refresh' ? TIMEOUT_MS : 0);
      }
      await settled();
      const { stdout } = await platform.cli(['doctor']).catch((error: { stdout: string }) => error);
      assert.match(stdout, /no problems found/);
    });
  }
}

test('a restore that was cancelled just before a crash is not resumed', async () => {
  await using stage = await createStage('cancelled');
  const trial = await SCENARIOS.restore.prepare(stage);
  const { id } = await pauseAt(trial, 'restore', 'switch');
  await stage.api('POST', `/operations/${id}/cancel`);
  assert.match((await platform.cli(['operations', '--project', 'first'])).stdout, /restore .* cancelling \(switch\)/);
  await platform.killEverything();
  rmSync(pauseFile);
  await platform.start();
  assert.deepEqual([await statusOf(id), await trial.isDone()], ['cancelled', false]);
});

for (const kind of ['merge', 'merge_script', 'upgrade'] as const) {
  test(`cancelling interrupts a statement of ${kind}`, slowIf(kind !== 'merge'), async () => {
    await using stage = await createStage(`${kind}-busy`);
    const slowFrom = `CREATE OR REPLACE FUNCTION slow() RETURNS bool LANGUAGE sql AS $$ SELECT pg_sleep(CASE WHEN
      EXISTS (SELECT FROM pg_locks WHERE objid = 4711) OR version() ~ 'SQL 18' THEN 600 ELSE 0 END) IS NOT NULL $$`;
    await stage.sql(`${slowFrom}; ALTER TABLE items ADD CHECK (slow())`);
    const trial = await SCENARIOS[kind].prepare(stage);
    const client = await platform.connect(await stage.url());
    stage.defer(() => client.end());
    await client.query('SELECT pg_advisory_lock(4711)');
    const roles = async () => (await client.query('SELECT rolname FROM pg_roles ORDER BY 1')).rows as unknown[];
    const known = await roles();
    const rejected = assert.rejects(trial.run(), /was cancelled/);
    const isBusy = async () =>
      kind === 'upgrade'
        ? platform.descendants().some(({ command }) => command.endsWith(' COPY'))
        : (await admin.query(`SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND datname = 'stratadb'`))
            .rowCount !== 0;
    const { endpoints } = await stage.onBranch<{ endpoints: { id: string }[] }>('GET', 'endpoints');
    const admin = await platform.connectAdmin(endpoints[0]!.id);
    stage.defer(() => admin.end());
    await waitUntil(isBusy, 'the statement runs', TIMEOUT_MS);
    await platform.cli(['operations', 'cancel', (await running()).find((each) => each.kind === kind)!.id]);
    await rejected;
    assert.equal(await trial.isDone(), false);
    if (kind !== 'upgrade') assert.deepEqual(await roles(), known);
  });
}

for (const [kind, first, step] of [
  ['merge_script', 'merge', 'merge'],
  ['shard_split', 'shard_split', 'drain'],
  ['mask_refresh', 'mask_refresh', 'copy'],
] as const) {
  const options = slowIf(kind !== 'merge_script');
  test(`${kind} can be seen and cancelled while it waits for another job`, options, async () => {
    await using stage = await createStage(`${kind}-queued`);
    await using other = await createStage(`${kind}-ahead`);
    const trial = await SCENARIOS[kind].prepare(stage);
    const ahead = await pauseAt(kind === first ? trial : await SCENARIOS[first].prepare(other), first, step);
    const rejected = assert.rejects(trial.run(), /was cancelled/);
    const find = async () => (await running()).find((each) => each.kind === kind && each.id !== ahead.id);
    await waitUntil(async () => (await find()) !== undefined, 'the job is queued');
    await platform.cli(['operations', 'cancel', (await find())!.id]);
    await rejected;
    rmSync(pauseFile);
    await ahead.request;
    assert.equal(await statusOf(ahead.id), 'finished');
    if (kind !== first) await trial.run();
    assert.equal(await trial.isDone(), true);
  });
}

test('an import that a command runs shows its progress, and cancelling it removes the new project', async () => {
  await using stage = await createStage('command');
  writeFileSync(stage.file, dumpOf('CREATE TABLE slow AS SELECT pg_sleep(600)::text'));
  const rejected = assert.rejects(
    platform.cli(['import', '--from', stage.file, '--name', stage.other]),
    /cancelled; the new project was removed/,
  );
  await platform.cli(['operations', 'cancel', await importAt(LOADING)]);
  await rejected;
  assert.equal(await stage.find('projects'), undefined);
});

for (const target of ['a new project', 'an existing branch']) {
  const options = slowIf(target === 'a new project');
  test(`an import into ${target} can be seen and cancelled while it inspects its source`, options, async () => {
    await using stage = await createStage(`inspecting-${target.split(' ')[1]}`);
    await using silent = createServer((socket) => socket.on('error', () => {}).resume());
    await once(silent.listen(0, '127.0.0.1'), 'listening');
    const from = `postgresql://me@127.0.0.1:${(silent.address() as AddressInfo).port}/shop?connect_timeout=3600`;
    const into = target === 'a new project' ? ['--name', stage.other] : ['--project', 'first', '--branch', stage.name];
    const rejected = assert.rejects(platform.cli(['import', '--from', from, ...into]), {
      code: 1,
      stderr: /the import was cancelled; nothing was changed/,
    });
    const id = await importAt(/inspecting/);
    const { stdout } = await platform.cli(['operations', '--project', 'first']);
    const branch = target === 'a new project' ? '-' : stage.name;
    assert.match(stdout, new RegExp(`dump import +${branch} +running \\(inspecting the source\\) .*${id}`));
    await platform.cli(['operations', 'cancel', id]);
    await rejected;
    assert.deepEqual([await statusOf(id), await stage.find('projects')], ['cancelled', undefined]);
  });
}

test('Ctrl-C records an import as cancelled', async () => {
  await using stage = await createStage('interrupted');
  writeFileSync(stage.file, dumpOf('CREATE TABLE slow AS SELECT pg_sleep(600)::text'));
  const strata = join(import.meta.dirname, '../../../bin/strata');
  const env = { ...process.env, STRATA_DATA_DIR: platform.dataDir };
  const child = spawn(strata, ['import', '--from', stage.file, '--name', stage.other], { env, stdio: 'ignore' });
  const id = await importAt(LOADING);
  child.kill('SIGINT');
  await once(child, 'exit');
  assert.deepEqual([await statusOf(id), await stage.find('projects')], ['cancelled', undefined]);
});

for (const ending of ['cancellation', 'crash']) {
  test(`the new project of an import survives a ${ending} if someone has branched it`, async () => {
    await using stage = await createStage(`branched-${ending}`);
    writeFileSync(stage.file, dumpOf('CREATE TABLE slow AS SELECT pg_sleep(600)::text'));
    const rejected = assert.rejects(platform.cli(['import', '--from', stage.file, '--name', stage.other]));
    const id = await importAt(LOADING);
    await platform.cli(['branches', 'create', 'mine', '--project', stage.other]);
    await stage.sql('CREATE TABLE work AS SELECT 7', 'mine', stage.other);
    if (ending === 'cancellation') await platform.cli(['operations', 'cancel', id]);
    else await platform.killEverything();
    await rejected;
    if (ending === 'crash') await platform.start();
    assert.equal(await stage.sql('TABLE work', 'mine', stage.other), '7');
  });
}

test('cancelling an import into an existing branch ends its statement', async () => {
  await using stage = await createStage('existing');
  writeFileSync(stage.file, dumpOf('CREATE TABLE slow AS SELECT pg_sleep(600)::text'));
  const command = `import --from ${stage.file} --branch ${stage.name} --into-nonempty`;
  const rejected = assert.rejects(stage.cli(command), /was cancelled/);
  const count = () => stage.sql(`SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'`);
  await waitUntil(async () => (await count()) === '1', 'the statement runs', TIMEOUT_MS);
  await platform.cli(['operations', 'cancel', (await running()).find(({ kind }) => kind === 'dump_import')!.id]);
  await rejected;
  await waitUntil(async () => (await count()) === '0', 'the statement has ended');
});

test('a merge whose target is deleted reports the deletion', async () => {
  await using stage = await createStage('deleted-target');
  await using source = await createStage('source-of-deleted');
  await source.sql('DELETE FROM items');
  const client = (await platform.connect(await stage.url())).on('error', () => {});
  stage.defer(() => client.end());
  await client.query('BEGIN; LOCK items IN SHARE MODE');
  const rejected = assert.rejects(
    stage.cli(`branches merge ${source.name} --into ${stage.name}`),
    /branch deleted-target was deleted, so nothing was merged/,
  );
  const isWaiting = async () => (await client.query('SELECT FROM pg_locks WHERE NOT granted')).rowCount !== 0;
  await waitUntil(isWaiting, 'the merge waits', TIMEOUT_MS);
  await stage.cli(`branches delete --yes ${stage.name}`);
  await rejected;
});

for (const [kind, outcome] of [
  ['merge', /compute of branch .* was stopped by another command, so nothing was merged: merge again/],
  ['merge_script', /was interrupted, because the compute stopped; nothing was applied/],
  ['dump_import', /was stopped, or its connection was lost .* remains in the branch/],
  ['shard_init', /was stopped by another command, so the operation is incomplete: run it again/],
] as const) {
  test(`${kind} says what happened when its compute is suspended`, slowIf(kind !== 'merge'), async () => {
    await using stage = await createStage(`${kind}-suspended`);
    const trial = kind === 'dump_import' ? { run: () => importUpdate(stage) } : await SCENARIOS[kind].prepare(stage);
    const client = await platform.connect(await stage.url());
    stage.defer(() => client.end());
    await client.query('BEGIN; LOCK items');
    const rejected = assert.rejects(trial.run(), outcome);
    const isWaiting = async () => (await client.query('SELECT FROM pg_locks WHERE NOT granted')).rowCount !== 0;
    await waitUntil(isWaiting, 'the job waits', TIMEOUT_MS);
    await stage.cli(`endpoints suspend ${stage.name}`);
    await rejected;
    assert.equal(await stage.note(), 'old');
  });
}

test("a command's import is rejected while another job replaces the branch", async () => {
  await using stage = await createStage('import-locked');
  const { id, request } = await pauseAt(await SCENARIOS.fast_forward.prepare(stage), 'fast_forward', 'start');
  await assert.rejects(importUpdate(stage), new RegExp(`is being fast-forwarded: try again when operation ${id}`));
  await stage.api('POST', `/operations/${id}/cancel`);
  rmSync(pauseFile);
  await request;
});

for (const kind of ['merge', 'schema_copy', 'mask_copy', 'schema_reset'] as const) {
  test(`${kind} reads only the committed rows of a source with a prepared lock`, slowIf(kind !== 'merge'), async () => {
    await using stage = await createStage(`${kind}-prepared`);
    const trial = await SCENARIOS[kind].prepare(stage);
    const source = { merge: stage.other, mask_copy: stage.name, schema_copy: 'main', schema_reset: 'main' }[kind];
    await stage.sql(`BEGIN; TRUNCATE items; PREPARE TRANSACTION '${kind}'`, source);
    // This fails if the job has ended the transaction of the branch itself.
    stage.defer(async () => void (await stage.sql(`ROLLBACK PREPARED '${kind}'`, source)));
    if (kind === 'merge') {
      const fastForward = stage.cli(`branches merge ${stage.other} --fast-forward`);
      await assert.rejects(fastForward, /the source has prepared transactions \(merge\)/);
    }
    await trial.run();
    assert.equal(await trial.isDone(), true);
  });
}

test('work ends if a prepared transaction never releases a lock in its branch', slow(), async () => {
  await using stage = await createStage('prepared-target');
  const trial = await SCENARIOS.merge.prepare(stage);
  await stage.sql(`BEGIN; TRUNCATE items; PREPARE TRANSACTION 'forgotten'`);
  const work = [trial.run(), importUpdate(stage), stage.onBranch('GET', 'schema?db_name=stratadb')];
  await Promise.all(work.map((each) => assert.rejects(each, /prepared transaction/)));
  await stage.sql(`ROLLBACK PREPARED 'forgotten'`);
  assert.equal(await stage.note(), 'old');
});

test('a cancelled merge of several databases leaves no prepared transaction', async () => {
  await using stage = await createStage('joint');
  const inSecond = async (text: string, branch?: string) =>
    platform.psql(text, Object.assign(new URL(await stage.url(branch)), { pathname: '/second' }).href);
  await stage.sql('CREATE DATABASE second');
  await inSecond(SCHEMA);
  const trial = await SCENARIOS.merge.prepare(stage);
  await inSecond(`UPDATE items SET note = 'new'`, stage.other);
  const client = await platform.connect(await stage.url());
  stage.defer(() => client.end());
  const isPrepared = async () => (await client.query('TABLE pg_prepared_xacts')).rowCount !== 0;
  const { id, request } = await pauseAt(trial, 'merge', 'merge');
  const merge = { hasEnded: false };
  void request.then(() => (merge.hasEnded = true));
  rmSync(pauseFile);
  // The cancellation races with the commit, and either may win.
  while (!merge.hasEnded && !(await isPrepared()));
  await Promise.all([platform.api('POST', `/operations/${id}/cancel`), request]);
  assert.equal(await isPrepared(), false);
  const note = (await statusOf(id)) === 'finished' ? 'new' : 'old';
  assert.deepEqual([await stage.note(), await inSecond('SELECT DISTINCT note FROM items')], [note, note]);
});

test('a cancelled anonymization does not report that its rules apply', async () => {
  await using stage = await createStage('anonymized');
  const rule = { database_name: 'stratadb', schema_name: 'public', table_name: 'items', column_name: 'note' };
  await stage.api('POST', `${await stage.find('projects', 'first')}/branch_anonymized`, {
    branch_create: { branch: { name: stage.other } },
    masking_rules: [{ ...rule, masking_value: "'x'" }],
    start_anonymization: true,
  });
  const path = await stage.find('branches');
  const state = async () => (await stage.api<{ state: string }>('GET', `${path}/anonymized_status`)).state;
  await waitUntil(async () => (await state()) === 'anonymized', 'the first copy has ended', TIMEOUT_MS);
  await stage.api('PATCH', `${path}/masking_rules`, { masking_rules: [{ ...rule, masking_value: 'NULL' }] });
  const { id } = await pauseAt({ run: () => stage.api('POST', `${path}/anonymize`) }, 'mask_refresh', 'start');
  await stage.api('POST', `/operations/${id}/cancel`);
  rmSync(pauseFile);
  await settled();
  assert.equal(await state(), 'error');
});

async function createStage(name: string): Promise<Stage> {
  const stage = new Stage(platform, directory, name);
  stage.defer(() => rmSync(pauseFile, { force: true }));
  await stage.cli(`branches create ${name}`);
  return stage;
}

function importUpdate(stage: Stage): Promise<unknown> {
  writeFileSync(`${stage.file}.sql`, dumpOf(`SET lock_timeout = 0;\nUPDATE public.items SET note = 'new'`));
  return stage.cli(`import --from ${stage.file}.sql --branch ${stage.name} --into-nonempty`);
}

async function pauseAt(trial: Pick<Trial, 'run'>, kind: JobKind, point: Point) {
  writeFileSync(pauseFile, `${kind}:${point}`);
  let failure: unknown;
  const request = trial.run().catch((error: unknown) => (failure = error));
  const isPaused = () => failure !== undefined || readFileSync(pauseFile, 'utf8') === '';
  await waitUntil(isPaused, 'the job has paused', TIMEOUT_MS);
  assert.ifError(failure);
  const operation = (await running()).find((each) => each.kind === kind)!;
  assert.equal(operation.action, JOB_KINDS[kind].action);
  return { ...operation, request };
}

/** Waits until an import reports this progress, and returns the ID of its operation. */
async function importAt(wanted: RegExp): Promise<string> {
  const find = async () =>
    (await running()).find(({ kind, progress = '' }) => kind === 'dump_import' && wanted.test(progress));
  await waitUntil(async () => (await find()) !== undefined, `the import reports ${wanted}`, TIMEOUT_MS);
  return (await find())!.id;
}

async function running(): Promise<Operation[]> {
  return ((await platform.api('GET', '/operations')).body as { operations: Operation[] }).operations.filter(isRunning);
}

function settled(): Promise<void> {
  return waitUntil(async () => (await running()).length === 0, 'all operations have ended', TIMEOUT_MS);
}

/** Returns undefined if the operation was removed with its project. */
async function statusOf(id: string): Promise<string | undefined> {
  return ((await platform.api('GET', `/operations/${id}`)).body as { operation?: Operation }).operation?.status;
}

/**
 * Includes internal branches, except merge bases, the history of a rolled-back refresh, and the copies that a job has
 * only read. Those stay cached for a minute, with their endpoints.
 */
function storedBranches(): unknown[] {
  using state = new DatabaseSync(join(platform.dataDir, 'state.db'), { readOnly: true, timeout: TIMEOUT_MS });
  const stored = state.prepare(`SELECT id FROM branches WHERE kind <> 'merge_base' AND name NOT LIKE 'mask_refresh%'
    AND NOT (kind = 'temporary' AND id IN (SELECT branch_id FROM endpoints WHERE deleted_at IS NULL))`);
  return stored.all().map(({ id }) => id);
}
