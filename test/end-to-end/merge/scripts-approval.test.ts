/** Tests the review and the approval of merge requests that carry a script. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { MergeAnswer } from '../../../src/api/v2/merges.ts';
import { Requests } from './requests.ts';
import { ScriptRequest } from './scripts.ts';

let requests: Requests;
before(async () => {
  requests = await Requests.start(
    `CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0); CREATE TYPE mood AS ENUM ('sad');
     CREATE TABLE schema_migrations (version varchar PRIMARY KEY); CREATE UNLOGGED TABLE cache (n int);
     CREATE ROLE app; GRANT app TO CURRENT_USER; CREATE SCHEMA shop AUTHORIZATION app;
     ALTER ROLE app SET search_path = shop`,
  );
});
after(() => requests?.platform.destroy());

const psql = (sql: string) => requests.platform.psql(sql);

test('only a current review of a matching script can be approved, and it runs once', async () => {
  const sql = `ALTER TABLE t ADD a int; UPDATE t SET n = n + 1; INSERT INTO schema_migrations VALUES ('2')`;
  const request = await ScriptRequest.create(requests, 'once', sql);
  const problems = await request.problemsOf('ALTER TABLE t ADD a text; GRANT SELECT ON t TO app');
  assert.match(problems, /column public.t.a has type "text" after the script, but type "integer" in the source/);
  assert.match(problems, /the script adds the grant to app on public.t, but the source does not/);
  assert.match(problems, /records 2 in public.schema_migrations, but the script does not/);

  await request.attach(sql);
  const first = await request.review();
  await psql('ALTER TABLE t ADD newer int');
  assert.match(await request.approve(first), /the schema of main has changed since the review/);
  await request.attach(`${sql};`);
  assert.match(await request.approve(first), /does not exist or is void/);

  const second = await request.review();
  await psql('UPDATE t SET n = 10');
  const results = await Promise.all([request.approve(second), request.approve(second)]);
  assert.equal(results.filter((each) => each === 'merged').length, 1, results.join());
  assert.equal(await psql('SELECT n FROM t'), '11');
  assert.equal(await psql(`SELECT count(*) FROM pg_roles WHERE rolname LIKE 'strata_merge%'`), '0');

  await requests.branches.run('once', 'ALTER TABLE t ADD later int');
  const later = await requests.branches.merge('once');
  assert.deepEqual([later.conflicts, later.schema_statements.length], [[], 1]);
  assert.equal(await psql('SELECT n FROM t'), '11');
});

test("a review tells the columns that a migration has updated from the application's", async () => {
  await psql(
    'CREATE TABLE accounts AS SELECT 1 AS id, 0 AS a, 0 AS b, 0 AS seen; ALTER TABLE accounts ADD PRIMARY KEY (id)',
  );
  const script = `UPDATE accounts SET a = 1; INSERT INTO schema_migrations VALUES ('3')`;
  const request = await ScriptRequest.create(requests, 'used', `UPDATE accounts SET b = 1; ${script}`, script);
  await requests.branches.run('used', 'UPDATE accounts SET seen = 1');
  assert.match(JSON.stringify((await requests.review(request.path)).warnings), /has updated b in public.accounts/);
});

test("a review finds a part of a data step, whatever the target's rows are", async () => {
  await psql(`CREATE TABLE plans (id int PRIMARY KEY, kind text); INSERT INTO plans VALUES (1, 'a'), (2, 'b')`);
  const script = `UPDATE plans SET kind = 'x' WHERE kind = 'a'; INSERT INTO schema_migrations VALUES ('4')`;
  const whole = `UPDATE plans SET kind = 'y' WHERE kind = 'b'; ${script}`;
  const request = await ScriptRequest.create(requests, 'halved', whole, script);
  await psql(`INSERT INTO plans VALUES (3, 'a')`);
  assert.match(JSON.stringify((await requests.review(request.path)).warnings), /updated 2 rows of public.plans, but/);
  await psql('DELETE FROM plans WHERE id <> 2');
  await request.attach(whole);
  assert.deepEqual((await requests.review(request.path)).warnings, []);
});

test('a script runs as the chosen role, and commits where Postgres requires it', async () => {
  const schema = `CREATE TYPE size AS ENUM ('s'); CREATE TABLE items (id serial, size size)`;
  const label = `ALTER TYPE size ADD VALUE 'm'`;
  const sql = `BEGIN; ${schema}; COMMIT; ${label}; COPY items (size) FROM stdin;\nm\n\\.
    DO $$ BEGIN INSERT INTO items (size) VALUES ('s'); COMMIT; END $$`;
  const change = `SET ROLE app; SET search_path = shop; ${schema}; ${label}`;
  const request = await ScriptRequest.create(requests, 'steps', change);
  await request.attach(sql, 'app');
  assert.equal(await request.approve(await request.review()), 'merged');
  assert.equal(await psql(`SELECT string_agg(id || size::text, ' ' ORDER BY id) FROM shop.items`), '1m 2s');
  assert.equal(await psql(`SELECT tableowner FROM pg_tables WHERE tablename = 'items'`), 'app');
});

test('a concurrent index build outlasts the lock timeout, which applies again after it', async () => {
  const index = 'CREATE INDEX CONCURRENTLY by_n ON t (n)';
  const sql = `${index}; UPDATE t SET n = 0 WHERE current_setting('lock_timeout') = '0'`;
  const request = await ScriptRequest.create(requests, 'indexed', index, sql);
  const review = await request.review();
  const holder = await requests.platform.connect();
  await holder.query('BEGIN; UPDATE t SET n = 42');
  const approval = request.approve(review, 100);
  const waited = `SELECT FROM pg_locks WHERE waitstart < clock_timestamp() - interval '1 s'`;
  const release = async (): Promise<void> => {
    while ((await holder.query(waited)).rowCount === 0) await sleep(100);
    await holder.query('COMMIT');
  };
  await Promise.race([approval, release()]).finally(() => holder.end());
  assert.equal(await approval, 'merged');
  assert.equal(await psql(`SELECT indisvalid, n FROM pg_index, t WHERE indexrelid = 'by_n'::regclass`), 't|42');
});

test('a script cannot lift the lock timeout, and its review stays valid if nothing ran', async () => {
  const request = await ScriptRequest.create(requests, 'locked', 'SET lock_timeout = 0; ALTER TABLE t ADD b int');
  const review = await request.review();
  const holder = await requests.platform.connect();
  await holder.query('BEGIN; SELECT FROM t');
  assert.match(await request.approve(review, 100), /statement 2 .* reached the lock timeout; nothing was applied/);
  await holder.end();
  assert.equal(await request.approve(review), 'merged');
});

test('a partly applied request cannot be withdrawn, and later reviews warn of omitted and repeated steps', async () => {
  const rest = 'ALTER TABLE t ADD c int';
  const sql = `BEGIN; UPDATE t SET n = n + 1; COMMIT; ${rest}`;
  const request = await ScriptRequest.create(requests, 'partial', sql);
  const twin = await ScriptRequest.create(requests, 'again', sql);
  const [review, twinReview] = [await request.review(), await twin.review()];
  const holder = await requests.platform.connect();
  await holder.query('BEGIN; SELECT FROM t');
  assert.match(await request.approve(review, 100), /a part of the script has run/);
  await holder.end();
  const preview = await requests.send('POST', `${request.path}/preview`, {});
  assert.deepEqual((JSON.parse(preview.text) as MergeAnswer).schema_statements, [rest]);
  const { status, text } = await requests.send('POST', `${request.path}/withdraw`);
  assert.match(`${status} ${text}`, /^409 .*a part of the script has already run/);
  assert.equal(await request.progress(), 'open: applied applied applied pending');

  assert.match(await twin.approve(twinReview), /another merge request has run this script/);
  const { warnings } = await requests.review(twin.path);
  assert.match(JSON.stringify(warnings), /"unverified".* has already run a part of this script on main/);
  await request.attach(`${sql}; DELETE FROM cache`);
  const edited = JSON.stringify((await requests.review(request.path)).warnings);
  assert.match(edited, /not counting the statements that have run.*unlogged table cache/);
});
