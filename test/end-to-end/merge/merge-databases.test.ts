/** `strata branches merge` over several databases: what a branch changed in them is in the other in all of them, or in none. */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { findCommits, walEnd } from '../../../src/merge/commit-point.ts';
import { testsAll, unlessAll } from '../../extent.ts';
import { MergedBranches } from './merged-branches.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { amcheck } from '../../harness/vanilla.ts';

let platform: TestPlatform;
let branches: MergedBranches;
before(async () => {
  platform = await TestPlatform.start();
  branches = await MergedBranches.of(platform);
  for (const name of ['billing', 'old']) await platform.psql(`CREATE DATABASE ${name}`);
  const rows = "CREATE TABLE items (id int PRIMARY KEY, name text); INSERT INTO items VALUES (1, 'one'), (2, 'two')";
  for (const name of ['stratadb', 'billing', 'old']) await branches.run('main', rows, name);
  await branches.run('main', 'CREATE MATERIALIZED VIEW seen AS SELECT name FROM items WHERE id = 1');
});
after(() => platform.destroy());

const DATABASES = ['stratadb', 'billing'];
const namesIn = (database: string) =>
  branches.run('main', "SELECT string_agg(name, ' ' ORDER BY id) FROM items", database);
const names = async () => [await namesIn('stratadb'), await namesIn('billing')];

test('all databases come together, and go back together', async () => {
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
  // What is made on both sides comes together too.
  await branches.run('main', 'CREATE DATABASE fresh');
  await branches.merge('dev');
  assert.equal(await branches.run('main', 'SELECT id FROM made', 'fresh'), '1');
  assert.deepEqual(await names(), ['eins two', 'one two drei']);
});

test('a conflict in one database keeps all as they are, and each is settled by itself', async () => {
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
  const refused = platform.cli(['branches', 'merge', 'both', '--settle', `${conflicts[0]!.id}=theirs`]);
  await assert.rejects(refused, /update_update billing\.public\.items\.name id=2.*\n.*1 conflict: nothing was merged/s);
  assert.deepEqual(await names(), before);
  await platform.stop();
  await platform.start();
  // One can come before the others, and then has what was settled for it, before a restart too.
  await branches.merge('both', { db_name: 'stratadb' });
  assert.deepEqual(await names(), ['alone theirs', before[1]]);
  await branches.merge('both', { prefer: 'theirs' });
  assert.deepEqual(await names(), ['alone theirs', 'one theirs drei']);
  await assert.rejects(branches.merge('both', { pick: [{ table: 'items' }] }), /specify db_name \(stratadb, billing/);
});

test('triggers that wait for the commit of several databases run with an owner’s rights in each', async () => {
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
       CREATE CONSTRAINT TRIGGER note AFTER INSERT ON queued DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION note();
       ALTER TABLE queued ENABLE ALWAYS TRIGGER note;
       CREATE FUNCTION queue() RETURNS trigger LANGUAGE plpgsql AS
         'BEGIN SET CONSTRAINTS ALL DEFERRED; INSERT INTO public.queued VALUES (NEW.id); RETURN NEW; END';
       CREATE TABLE triggering (id int PRIMARY KEY);
       CREATE CONSTRAINT TRIGGER queue AFTER INSERT ON triggering DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION queue();
       ALTER TABLE triggering ENABLE ALWAYS TRIGGER queue`,
      database,
    );
  }
  await branches.run('main', 'ALTER DATABASE billing SET default_transaction_isolation = serializable');
  await branches.create('triggers');
  for (const database of DATABASES) await branches.run('triggers', 'INSERT INTO triggering VALUES (1)', database);
  await branches.merge('triggers');
  for (const database of DATABASES) {
    assert.equal(await branches.run('main', 'SELECT role FROM ran', database), 'stratadb_owner, read committed');
  }
  // What they refuse is in none, and nothing stays prepared.
  for (const database of DATABASES) {
    await branches.run('main', "INSERT INTO ran VALUES ('refuse')", database);
    await branches.run('triggers', 'INSERT INTO triggering VALUES (2)', database);
  }
  await assert.rejects(branches.merge('triggers'), /CONFLICT.*nothing was merged: not this one/);
  for (const database of DATABASES) {
    assert.equal(await branches.run('main', 'SELECT id FROM triggering', database), '1');
    assert.equal(await branches.run('main', 'SELECT count(*) FROM pg_prepared_xacts', database), '0');
    await branches.run('main', 'DROP TABLE triggering, queued, ran', database);
  }
  await branches.run('main', 'ALTER DATABASE billing RESET default_transaction_isolation');
});

test('merges in both directions at once bring each row once', async () => {
  await branches.run('main', 'CREATE TABLE lines (line text)');
  await branches.create('back');
  for (const name of ['main', 'back']) await branches.run(name, `INSERT INTO lines VALUES ('of ${name}')`);
  for (let round = 0; round < 2; round++) {
    await Promise.all([branches.merge('back'), branches.merge('main', { into: 'back' })]);
  }
  for (const name of ['main', 'back']) {
    const lines = await branches.run(name, "SELECT string_agg(line, ', ' ORDER BY line) FROM lines");
    assert.equal(lines, 'of back, of main', name);
  }
});

test('a merge that waits for another brings all that the branch lacks by then, and none of a branch that is restored meanwhile', async () => {
  await branches.run(
    'main',
    `CREATE UNLOGGED TABLE opened ();
     CREATE FUNCTION wait() RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
       WHILE NOT EXISTS (SELECT FROM public.opened) LOOP PERFORM pg_sleep(0.01); END LOOP;
       RETURN true;
     END $$;
     CREATE TABLE gated (id int PRIMARY KEY CHECK (wait()))`,
  );
  const lsn = await branches.run('main', 'SELECT pg_current_wal_flush_lsn()');
  for (const name of ['source', 'slow']) await branches.create(name);
  const open = (name: string) => branches.run(name, 'INSERT INTO opened DEFAULT VALUES');
  const isWaiting = async () =>
    (await branches.run('slow', "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")) !== '0';
  const found = (name: string) => branches.run(name, "SELECT string_agg(id::text, ' ' ORDER BY id) FROM gated");
  for (const name of ['main', 'source']) await open(name);
  await branches.run('source', 'INSERT INTO gated VALUES (1)');
  await branches.merge('source');
  await branches.run('source', 'INSERT INTO gated VALUES (2)');

  const slow = branches.merge('source', { into: 'slow' });
  await until(isWaiting);
  const waiting = branches.merge('source');
  await platform.cli(['branches', 'restore', 'main', `main@${lsn}`]);
  for (const name of ['main', 'slow']) await open(name);
  await Promise.all([slow, waiting]);
  assert.deepEqual([await found('slow'), await found('main')], ['1 2', '1 2']);

  await branches.run('source', 'INSERT INTO gated VALUES (3)');
  await branches.run('slow', 'TRUNCATE opened');
  const refused = assert.rejects(
    branches.merge('source', { into: 'slow' }),
    /branch source was restored during the merge/,
  );
  await until(isWaiting);
  await platform.cli(['branches', 'restore', 'source', `main@${lsn}`]);
  await open('slow');
  await refused;
  assert.equal(await found('slow'), '1 2');
});

test(
  'a statement of a merge may take longer than the platform waits for others of its own',
  { skip: unlessAll },
  async () => {
    await branches.run(
      'main',
      `CREATE UNLOGGED TABLE pauses (seconds int);
     CREATE FUNCTION pause() RETURNS bool LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(seconds) FROM public.pauses; RETURN true; END';
     CREATE TABLE slowly (id int PRIMARY KEY CHECK (pause()))`,
    );
    await branches.create('long');
    await branches.run('long', 'INSERT INTO slowly VALUES (1)');
    await branches.run('main', 'INSERT INTO pauses VALUES (23)');
    await branches.merge('long');
    assert.equal(await branches.run('main', 'SELECT id FROM slowly'), '1');
  },
);

test('where commits are in the WAL is known of all of them, or of none', async () => {
  const [endpoint] = await platform.cliJson<{ id: string }[]>(['endpoints', 'list']);
  await platform.psql('SELECT 1'); // Its compute is awake.
  const client = await platform.connectAdmin(endpoint!.id);
  const start = await walEnd(client);
  const xids: string[] = [];
  for (let count = 0; count < 2; count++) {
    xids.push(
      (await client.query("SELECT pg_current_xact_id()::text AS xid, pg_logical_emit_message(true, '', '')")).rows[0]
        .xid,
    );
  }
  assert.deepEqual([...(await findCommits(client, xids, start)).keys()], xids);
  assert.equal((await findCommits(client, [...xids, '3'], start)).size, 0);
  await client.end();
});

/** What is done to the merge, and when: resolves when it is there. */
interface Kill {
  readonly when: string;
  readonly reached: (target: Target) => Promise<void>;
  /** Absent: it may have been committed or not. */
  readonly isMerged?: boolean;
  /** The platform stands still when it writes down that the merge has started, or forgets that. */
  readonly stallsAt?: 'INSERT' | 'DELETE';
}

interface Target {
  readonly admin: Client;
  readonly billing: Client;
  /** The platform's own, beside it. */
  readonly state: DatabaseSync;
}

const count = async (client: Client, sql: string): Promise<number> => (await client.query(sql)).rowCount!;
const until = async (isReached: () => Promise<boolean> | boolean): Promise<void> => {
  while (!(await isReached())) await sleep(1);
};
const isStarted = ({ state }: Target) => until(() => state.prepare('SELECT 1 FROM started_merges').all().length > 0);
/** The first database is merged by then, and the second waits for a row. */
const isWaiting = async ({ admin, billing }: Target): Promise<void> => {
  await billing.query('BEGIN; UPDATE items SET id = id');
  await until(async () => (await count(admin, "SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock'")) > 0);
};
const isInFirst = ({ admin }: Target, step: string) =>
  until(async () => (await count(admin, `SELECT FROM log WHERE line = '${step}'`)) > 0);

const FOR_EVER = 'SELECT count(*) FROM (WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT i FROM n)';

const KILLS: readonly Kill[] = [
  {
    when: 'its sides start',
    isMerged: false,
    reached: async ({ state }) => {
      const sides = state.prepare("SELECT max(created_at) AS newest FROM branches WHERE kept_for = 'past'");
      const { newest } = sides.get()!;
      await until(() => sides.get()!['newest'] !== newest);
    },
  },
  {
    when: 'rows are merged',
    isMerged: false,
    reached: isWaiting,
  },
  {
    when: 'one database is prepared',
    isMerged: false,
    stallsAt: 'INSERT',
    reached: ({ admin }) => until(async () => (await count(admin, 'SELECT FROM pg_prepared_xacts')) > 0),
  },
  { when: 'it is decided', reached: isStarted },
  {
    when: 'one database is committed',
    isMerged: true,
    reached: async (target) => {
      await isStarted(target);
      await isInFirst(target, 'one database is committed');
    },
  },
  {
    when: 'all are committed',
    isMerged: true,
    stallsAt: 'DELETE',
    reached: ({ billing }) =>
      until(async () => (await count(billing, "SELECT FROM log WHERE line = 'all are committed'")) > 0),
  },
];

test('killed at any step, a merge is there as a whole or not at all, leaves nothing behind, can be undone, and the next one is right', async () => {
  const [endpoint] = await platform.cliJson<{ id: string; project_id: string; branch_id: string }[]>([
    ...['endpoints', 'list'],
  ]);
  const roles = `/projects/${endpoint!.project_id}/branches/${endpoint!.branch_id}/roles`;
  const leftRoles = "SELECT FROM pg_roles WHERE rolname LIKE 'strata_merge%'";
  const onBoth = async <T>(work: (client: Client) => Promise<T>): Promise<T[]> => {
    const done: T[] = [];
    await platform.psql('SELECT 1'); // Its compute is awake.
    for (const database of DATABASES) {
      const client = await platform.connectAdmin(endpoint!.id, database);
      done.push(await work(client));
      await client.end();
    }
    return done;
  };
  await onBoth((client) => client.query('CREATE TABLE log (line text); CREATE EXTENSION amcheck'));
  // Who commits there waits before that is durable, and can be killed meanwhile.
  await onBoth((client) =>
    client.query('ALTER DATABASE billing SET commit_delay = 100000; ALTER DATABASE billing SET commit_siblings = 0'),
  );
  await branches.create('killed');
  // Those around the decision always.
  for (const { when, reached, isMerged, stallsAt } of testsAll ? KILLS : KILLS.slice(2, 5)) {
    for (const database of DATABASES) {
      await branches.run(
        'killed',
        `INSERT INTO log VALUES ('${when}'); UPDATE items SET name = '${when}' WHERE id = 1`,
        database,
      );
    }
    await platform.psql('SELECT 1');
    const [admin, billing] = await Promise.all(DATABASES.map((name) => platform.connectAdmin(endpoint!.id, name)));
    const state = new DatabaseSync(join(platform.dataDir, 'state.db'), { timeout: 10_000 });
    if (stallsAt !== undefined)
      state.exec(`CREATE TRIGGER stall BEFORE ${stallsAt} ON started_merges BEGIN ${FOR_EVER}; END`);
    const merging = branches.merge('killed');
    // Some moments are so short that they may be missed.
    await Promise.race([reached({ admin: admin!, billing: billing!, state }), merging]);
    await platform.killEverything();
    state.exec('DROP TRIGGER IF EXISTS stall');
    state.close();
    await merging.catch(() => {});
    await platform.start();
    const seen = `SELECT FROM log JOIN items ON name = line WHERE line = '${when}'`;
    const found = await onBoth((client) => count(client, seen));
    assert.deepEqual(
      found,
      isMerged === undefined ? [found[0], found[0]] : DATABASES.map(() => (isMerged ? 1 : 0)),
      when,
    );
    assert.deepEqual(await onBoth((client) => count(client, 'SELECT FROM pg_prepared_xacts')), [0, 0], when);
    assert.deepEqual(await onBoth(amcheck), [[], []], when);
    // Until the next merge drops them, roles of this one may be left: nobody sees them, or can log in as one.
    assert.deepEqual(await onBoth((client) => count(client, `${leftRoles} AND rolcanlogin`)), [0, 0], when);
    const shown = (await platform.api('GET', roles)).body as { roles: { name: string }[] };
    assert.deepEqual(
      shown.roles.map(({ name }) => name),
      ['stratadb_owner'],
      when,
    );
    if (found[0] === 1) {
      await branches.merge('killed', { undo: true });
      assert.deepEqual(await onBoth((client) => count(client, `SELECT FROM log WHERE line = '${when}'`)), [0, 0], when);
    }
    await branches.merge('killed');
    assert.deepEqual(await onBoth((client) => count(client, leftRoles)), [0, 0], when);
    assert.deepEqual(await onBoth((client) => count(client, seen)), [1, 1], when);
  }
  const { stdout } = await platform.cli(['doctor']);
  assert.match(stdout, /no problems found/);
});

test('if its worker is killed, a merge reports whether it was committed, and all databases agree', async () => {
  for (const database of DATABASES) {
    await branches.run('main', 'CREATE TABLE steps (line text)', database);
  }
  await branches.create('lost');
  const [endpoint] = await platform.cliJson<{ id: string }[]>(['endpoints', 'list']);
  const [admin, billing] = (await Promise.all(DATABASES.map((name) => platform.connectAdmin(endpoint!.id, name)))) as [
    Client,
    Client,
  ];
  // Each commit, and each PREPARE TRANSACTION, takes long enough to be interrupted.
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
  await branches.merge('lost'); // A worker is running from here on.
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
