/** Tests that `strata branches merge` is atomic across several databases. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Client } from 'pg';
import { count, DATABASES, startTwoDatabases, until } from './two-databases.ts';

const { platform, branches } = await startTwoDatabases();

const namesIn = (database: string) =>
  branches.run('main', "SELECT string_agg(name, ' ' ORDER BY id) FROM items", database);
const names = async () => [await namesIn('stratadb'), await namesIn('billing')];

test('a merge and its undo apply to all databases together', async () => {
  await platform.psql('CREATE DATABASE old');
  await branches.run('main', 'CREATE TABLE items AS SELECT 1 AS id', 'old');
  await branches.create('dev');
  await branches.run('dev', "UPDATE items SET name = 'eins' WHERE id = 1; REFRESH MATERIALIZED VIEW seen");
  await branches.run('dev', "INSERT INTO items VALUES (3, 'drei'); ALTER TABLE items ADD price int", 'billing');
  await branches.run('dev', 'CREATE DATABASE fresh');
  await branches.run('dev', 'DROP DATABASE old');
  await branches.run('dev', 'CREATE TABLE made (id int PRIMARY KEY); INSERT INTO made VALUES (1)', 'fresh');
  const preview = await branches.merge('dev', { preview: true });
  assert.deepEqual(preview.schema_statements, [
    '\\connect "billing"',
    'ALTER TABLE "public"."items" ADD COLUMN "price" integer',
  ]);
  assert.match(
    preview.notes.join('\n'),
    /^old: the database was dropped in the source branch but is kept in the target branch.*\nfresh: the database is new in the source branch/,
  );
  const { stdout } = await platform.cli(['branches', 'merge', 'dev']);
  assert.match(stdout, /stratadb +public\.items +- +1 +-\nbilling +public\.items +1 +- +-\n/);
  assert.deepEqual(await names(), ['eins two', 'one two drei']);
  assert.equal(await branches.run('main', 'SELECT name FROM seen'), 'eins');
  await branches.merge('dev', { undo: true });
  assert.deepEqual(await names(), ['one two', 'one two']);
  // A database that was created on both sides is merged too.
  await branches.run('main', 'CREATE DATABASE fresh');
  await branches.merge('dev');
  assert.equal(await branches.run('main', 'SELECT id FROM made', 'fresh'), '1');
  assert.deepEqual(await names(), ['eins two', 'one two drei']);
  for (const name of ['old', 'fresh']) await platform.psql(`DROP DATABASE ${name} WITH (FORCE)`);
});

test('a conflict in one database blocks all databases, and each is resolved separately', async () => {
  await branches.create('both');
  for (const [branch, name] of Object.entries({ both: 'theirs', main: 'ours' })) {
    for (const database of DATABASES)
      await branches.run(branch, `UPDATE items SET name = '${name}' WHERE id = 2`, database);
  }
  await branches.run('both', "UPDATE items SET name = 'alone' WHERE id = 1");
  const before = await names();
  const { conflicts } = await branches.merge('both', { preview: true });
  assert.deepEqual(
    conflicts.map(({ db_name: database, kind }) => [database, kind]),
    DATABASES.map((name) => [name, 'update_update']),
  );
  const refused = platform.cli(['branches', 'merge', 'both', '--resolve', `${conflicts[0]!.id}=theirs`]);
  await assert.rejects(refused, /update_update billing\.public\.items\.name id=2.*\n.*1 conflict: nothing was merged/s);
  assert.deepEqual(await names(), before);
  await platform.stop();
  await platform.start();
  // Merge only one of the branch's databases. The merge must use the conflict resolution that was stored before the
  // platform restarted.
  await branches.merge('both', { db_name: 'stratadb' });
  assert.deepEqual(await names(), ['alone theirs', before[1]]);
  await branches.merge('both', { prefer: 'theirs' });
  assert.deepEqual(await names(), ['alone theirs', 'one theirs drei']);
  await assert.rejects(
    branches.merge('both', { cherry_pick: [{ table: 'items' }] }),
    /specify db_name \(stratadb, billing/,
  );
});

test("deferred triggers of a multi-database merge run with an owner's privileges", async () => {
  for (const database of DATABASES) {
    await branches.run(
      'main',
      `CREATE UNLOGGED TABLE ran (role text);
       CREATE UNLOGGED TABLE queued (id int);
       CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
         IF EXISTS (SELECT FROM public.ran WHERE role = 'refuse') THEN RAISE EXCEPTION 'not this one'; END IF;
         INSERT INTO public.ran VALUES (current_user || ', ' || current_setting('transaction_isolation'));
         RETURN NEW;
       END $$;
       CREATE CONSTRAINT TRIGGER note AFTER INSERT ON queued DEFERRABLE INITIALLY DEFERRED FOR EACH ROW
         EXECUTE FUNCTION note();
       ALTER TABLE queued ENABLE ALWAYS TRIGGER note;
       CREATE FUNCTION queue() RETURNS trigger LANGUAGE plpgsql AS
         'BEGIN SET CONSTRAINTS ALL DEFERRED; INSERT INTO public.queued VALUES (NEW.id); RETURN NEW; END';
       CREATE TABLE triggering (id int PRIMARY KEY);
       CREATE CONSTRAINT TRIGGER queue AFTER INSERT ON triggering DEFERRABLE INITIALLY DEFERRED FOR EACH ROW
         EXECUTE FUNCTION queue();
       ALTER TABLE triggering ENABLE ALWAYS TRIGGER queue`,
      database,
    );
  }
  await branches.run('main', 'ALTER DATABASE billing SET default_transaction_isolation = serializable');
  await branches.create('triggers');
  for (const database of DATABASES) await branches.run('triggers', 'INSERT INTO triggering VALUES (1)', database);
  await branches.mergeAccepting('triggers');
  for (const database of DATABASES) {
    assert.equal(await branches.run('main', 'SELECT role FROM ran', database), 'stratadb_owner, read committed');
  }
  // If a trigger fails, no database is merged, and no prepared transaction remains.
  for (const database of DATABASES) {
    await branches.run('main', "INSERT INTO ran VALUES ('refuse')", database);
    await branches.run('triggers', 'INSERT INTO triggering VALUES (2)', database);
  }
  await assert.rejects(branches.mergeAccepting('triggers'), /CONFLICT.*nothing was merged: not this one/);
  for (const database of DATABASES) {
    assert.equal(await branches.run('main', 'SELECT id FROM triggering', database), '1');
    assert.equal(await branches.run('main', 'SELECT count(*) FROM pg_prepared_xacts', database), '0');
    await branches.run('main', 'DROP TABLE triggering, queued, ran', database);
  }
  await branches.run('main', 'ALTER DATABASE billing RESET default_transaction_isolation');
});

test('a merge whose worker is killed commits in all databases or none, and says which', async () => {
  for (const database of DATABASES) {
    await branches.run('main', 'CREATE TABLE steps (line text)', database);
  }
  await branches.create('lost');
  const [endpoint] = await platform.cliJson<{ id: string }[]>(['endpoints', 'list']);
  const [admin, billing] = (await Promise.all(DATABASES.map((name) => platform.connectAdmin(endpoint!.id, name)))) as [
    Client,
    Client,
  ];
  // Slow down each commit and PREPARE TRANSACTION, so that it can be interrupted.
  for (const database of DATABASES) {
    await admin.query(
      `ALTER DATABASE ${database} SET commit_delay = 100000; ALTER DATABASE ${database} SET commit_siblings = 0`,
    );
  }
  const exists = (sql: string) => until(async () => (await count(admin, sql)) > 0);
  const steps: Record<string, () => Promise<void>> = {
    waiting: async () => {
      await billing.query('BEGIN; LOCK steps');
      await exists("SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock'");
    },
    prepared: () => exists('SELECT FROM pg_prepared_xacts'),
    committed: () => exists("SELECT FROM steps WHERE line = 'committed'"),
  };
  await branches.merge('lost'); // Merge once, to start the merge worker that the test kills.
  for (const [step, reach] of Object.entries(steps)) {
    for (const database of DATABASES) await branches.run('lost', `INSERT INTO steps VALUES ('${step}')`, database);
    const workers = platform.descendants().filter(({ command }) => /merge-worker\.[jt]s$/.test(command));
    const merging = branches.ask('lost');
    await Promise.race([reach(), merging]);
    for (const { pid } of workers) process.kill(pid, 'SIGKILL');
    const { status, body } = await merging;
    await billing.query('ROLLBACK');
    const found = () =>
      Promise.all([admin, billing].map((each) => count(each, `SELECT FROM steps WHERE line = '${step}'`)));
    if (step !== 'prepared') assert.equal(status, step === 'committed' ? 200 : 503, step);
    if (status !== 200)
      assert.match(JSON.stringify(body), /merge worker ended unexpectedly \(signal SIGKILL\), so nothing was merged/);
    assert.deepEqual(await found(), status === 200 ? [1, 1] : [0, 0], step);
    assert.equal(await count(admin, 'SELECT FROM pg_prepared_xacts'), 0, step);
    await branches.merge('lost');
    assert.deepEqual(await found(), [1, 1], step);
  }
  await Promise.all([admin.end(), billing.end()]);
});
