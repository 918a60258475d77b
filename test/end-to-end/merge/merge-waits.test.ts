/**
 * Tests how a merge yields to clients of its target that wait for its locks. In these tests the merge cannot finish by
 * itself, because an open transaction holds a lock that it needs.
 */
import assert from 'node:assert/strict';
import { after, before, test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { MergedBranches } from './merged-branches.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

let platform: TestPlatform;
let branches: MergedBranches;
before(async () => {
  platform = await TestPlatform.start();
  branches = await MergedBranches.of(platform);
  await platform.psql("CREATE TYPE mood AS ENUM ('good')");
  for (const table of ['early', 'late']) {
    await platform.psql(
      `CREATE TABLE ${table} (id int PRIMARY KEY, name text, likes int); INSERT INTO ${table} VALUES (1, '', 0)`,
    );
  }
});
after(() => platform.destroy());

const LIKE = 'UPDATE early SET likes = likes + 1';
const WAITERS = 'SELECT count(*) FROM pg_locks WHERE NOT granted';

const rows = (branch = 'main') => branches.run(branch, 'SELECT early.name, late.name FROM early, late');
const likes = async () => Number(await platform.psql('SELECT likes FROM early'));
const untilWaiting = (count: number) =>
  waitUntil(async () => (await platform.psql(WAITERS)) === String(count), `${count} wait for a lock`);
const branchNames = async () =>
  (await platform.cliJson<{ name: string }[]>(['branches', 'list'])).map(({ name }) => name);

async function changeBoth(name: string): Promise<void> {
  await branches.create(name);
  await branches.run(name, `UPDATE early SET name = '${name}'; UPDATE late SET name = '${name}'`);
}

/** Runs `sql` in a transaction that stays open. Returns a function that rolls the transaction back. */
async function keep(t: TestContext, sql: string): Promise<() => Promise<unknown>> {
  const client = await platform.connect();
  t.after(() => client.end());
  await client.query(`BEGIN; ${sql}`);
  return () => client.query('ROLLBACK');
}

test("a merge that blocks a client rolls back and retries, and keeps its result's notes", async (t) => {
  await changeBoth('once');
  await branches.run('once', "ALTER TYPE mood ADD VALUE 'better'");
  const before = await likes();
  const letGo = await keep(t, 'SELECT FROM late FOR UPDATE');
  const merging = branches.merge('once');
  await untilWaiting(1);
  await platform.psql(LIKE);
  assert.equal(await rows(), '|');
  await letGo();
  const { schema_statements: statements, notes } = await merging;
  assert.deepEqual([await rows(), await likes()], ['once|once', before + 1]);
  assert.match(notes.join('\n'), /^new enum labels are committed first[^\n]*$/);
  assert.match(statements.join('\n'), /^ALTER TYPE .*'better'[^\n]*$/);
});

test('a merge yields to a client waiting for its lock only once, then reports blocking', async (t) => {
  await changeBoth('again');
  const before = await likes();
  const letGo = await keep(t, 'SELECT FROM late FOR UPDATE');
  const merging = branches.merge('again');
  await untilWaiting(1);
  await platform.psql(LIKE);
  await untilWaiting(1);
  const liking = platform.psql(LIKE);
  await untilWaiting(2);
  await sleep(400);
  assert.equal(await platform.psql(WAITERS), '2');
  await letGo();
  const [{ notes }] = await Promise.all([merging, liking]);
  assert.deepEqual([await rows(), await likes()], ['again|again', before + 2]);
  assert.match(notes.join(), /blocked clients for \d{3,} ms because .*: use --max-wait/);
});

test('with --max-wait, a merge that keeps blocking clients fails and changes nothing', async (t) => {
  await changeBoth('strict');
  const before = await rows();
  const letGo = await keep(t, 'SELECT FROM late FOR UPDATE');
  const merge = () =>
    platform.cli(['branches', 'merge', 'strict', '--max-wait', '0.1s', '--preserve-under-name', 'kept']);
  const refused = assert.rejects(merge(), /more than 100 ms in each of 3 attempts, so nothing was merged/);
  for (let count = 0; count < 3; count++) {
    await untilWaiting(1);
    await platform.psql(LIKE);
  }
  await refused;
  assert.equal(await rows(), before);
  assert(!(await branchNames()).includes('kept'));
  await letGo();
  await merge();
  assert.equal(await rows(), 'strict|strict');
  await platform.cli(['endpoints', 'create', 'kept']);
  const { stdout } = await platform.cli(['connection-string', 'kept']);
  assert.equal(await platform.psql('SELECT early.name, late.name FROM early, late', stdout.trim()), before);
  await branches.run('strict', "UPDATE early SET name = 'more'");
  await assert.rejects(merge(), /branch name "kept" is already in use/);
  assert.equal(await rows(), 'strict|strict');
});

test("readers do not queue behind a merge's schema change that waits for a table lock", async (t) => {
  await branches.create('altered');
  await branches.run('altered', 'ALTER TABLE late ADD note text');
  const letGo = await keep(t, 'SELECT FROM late');
  const asking = branches.ask('altered', { max_wait_ms: 100 });
  for (let count = 0; count < 3; count++) {
    await untilWaiting(1);
    assert.equal(await platform.psql('SELECT count(*) FROM late'), '1');
  }
  assert.equal((await asking).status, 409);
  await letGo();
  assert.equal((await branches.merge('altered', { max_wait_ms: 100 })).schema_statements.length, 1);
});

test('a merge with --max-wait reports conflicts without waiting for its DDL locks', async (t) => {
  await branches.create('rehearsed');
  await branches.run('rehearsed', `CREATE INDEX ON late (name); UPDATE late SET name = 'theirs'`);
  await platform.psql(`UPDATE late SET name = 'ours'`);
  const letGo = await keep(t, 'SELECT FROM late FOR UPDATE; LOCK late IN ROW EXCLUSIVE MODE');
  const { status, body } = await branches.ask('rehearsed', { max_wait_ms: 100 });
  assert.equal(status, 409);
  assert.match(JSON.stringify(body), /"kind":"update_update"/);
  await letGo();
  assert.equal((await branches.merge('rehearsed', { max_wait_ms: 100, prefer: 'theirs' })).schema_statements.length, 1);
  assert.equal(await platform.psql('SELECT name FROM late'), 'theirs');
});

test('an invalid or too short --max-wait is rejected with the accepted values', async () => {
  for (const wait of ['10ms', 'soon', '-1', '1h', '']) {
    await assert.rejects(
      platform.cli(['branches', 'merge', 'once', `--max-wait=${wait}`]),
      /50ms or more, in ms, s or min/,
    );
  }
  assert.equal((await branches.ask('once', { max_wait_ms: 10 })).status, 400);
});
