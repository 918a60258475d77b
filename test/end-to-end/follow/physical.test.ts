/** Follows a source by physical replication, from the first copy to the cutover. The tests depend on their order. */
import assert from 'node:assert/strict';
import { after, afterEach, before, test } from 'node:test';
import type { Branch } from '../../../src/api/v2/branches.ts';
import { formatLsn, parseLsn } from '../../../src/postgres/lsn.ts';
import { rounds, scaled } from '../../extent.ts';
import { FollowedSource, SOURCE_PASSWORD } from '../../harness/follow/followed-source.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { onOneMachine, PhysicalFollow, type Platform, valueOf } from './physical-follow.ts';

let platform: TestPlatform;
let api: Platform;
let source: FollowedSource;
let follow: PhysicalFollow;
let beforeCopy: { lsn: string; time: string };

const NOW = `SELECT to_json(clock_timestamp()) #>> '{}'`;
const asApp = (uri: string): string => uri.replace(/\/\/[^@]+@/, `//app:${encodeURIComponent(SOURCE_PASSWORD)}@`);

before(async () => {
  const settings = { max_prepared_transactions: '80', autovacuum: 'off' };
  [platform, source] = await Promise.all([TestPlatform.start(), FollowedSource.create({ settings })]);
  api = onOneMachine(platform);
  await source.sql(`CREATE TABLE orders (id serial PRIMARY KEY, item text); CREATE SEQUENCE tickets;
    INSERT INTO orders (item) SELECT nextval('tickets') FROM generate_series(1, 100);
    CREATE UNLOGGED TABLE scratch AS SELECT 1`);
  const address = `host '127.0.0.1', port '${source.port}', dbname 'shop'`;
  await source.sql(
    `CREATE EXTENSION postgres_fdw; CREATE SERVER prod FOREIGN DATA WRAPPER postgres_fdw OPTIONS (${address});
     CREATE USER MAPPING FOR PUBLIC SERVER prod OPTIONS (user 'app', password 'hunter2', password_required 'false');
     CREATE SUBSCRIPTION feed CONNECTION 'host=127.0.0.1 port=${source.port} password=hunter2' PUBLICATION none
       WITH (connect = false);
     CREATE TABLE of_superuser AS SELECT 1 AS one`,
    'postgres',
  );
  await source.sql(`ALTER SYSTEM SET work_mem = '77MB'`, 'postgres');
  await source.sql('SELECT pg_reload_conf()', 'postgres');
  await source.sql(`SELECT pg_create_physical_replication_slot('other')`);
  beforeCopy = { lsn: await source.sql('SELECT pg_current_wal_lsn()'), time: await source.sql(NOW) };
  follow = await PhysicalFollow.start(api, source.url(), 'prod', true);
  await follow.catchUp(source);
});
afterEach((context) => {
  if ('passed' in context && context.passed === false) console.error(platform.logs());
});
after(() => Promise.all([platform.destroy(), source[Symbol.asyncDispose]()]));

test('no Postgres runs on the followed branch, and a client is told to use a child', async () => {
  await assert.rejects(async () => api.connect(await follow.ownerUri(follow.branchId)), /create a child/);
  const { endpoints } = await api.api<{ endpoints: { current_state: string }[] }>('GET', `${follow.path}/endpoints`);
  assert.deepEqual(new Set(endpoints.map((each) => each.current_state)).has('active'), false);
});

test('an upgraded branch cannot be made directly from the followed branch', async () => {
  await assert.rejects(
    api.api('POST', `${follow.path}/branches`, { branch: { pg_version: 18 } }),
    /no Postgres can run on it/,
  );
});

test('a child of a followed branch is current, writable, and isolated from production', async (context) => {
  await source.sql(`INSERT INTO orders (item) VALUES (nextval('tickets'))`);
  await source.sql('ALTER SUBSCRIPTION feed ENABLE', 'postgres');
  const open = await source.connect();
  await open.query(`BEGIN; INSERT INTO orders (item) VALUES ('open')`);
  const prepared = Array.from({ length: 70 }, (_, i) => `'p${i}'`);
  const preparing = await source.connect();
  for (const name of prepared) {
    await preparing.query(`BEGIN; INSERT INTO orders (item) VALUES ('prepared'); PREPARE TRANSACTION ${name}`);
  }
  await follow.catchUp(source);
  const startMs = performance.now();
  await using child = await follow.child();
  const client = await child.connect();
  context.diagnostic(`${Math.round(performance.now() - startMs)} ms to the child's first connection`);
  await source.sql('ALTER SUBSCRIPTION feed DISABLE', 'postgres');
  await open.query('ROLLBACK');
  for (const name of prepared) await preparing.query(`ROLLBACK PREPARED ${name}`);
  await Promise.all([open.end(), preparing.end()]);

  assert.equal(await valueOf(client, 'SELECT count(*) FROM orders'), '101');
  const insert = `INSERT INTO orders (item) VALUES (nextval('tickets')) RETURNING id > 101, item::int > 101`;
  assert.equal(await valueOf(client, insert), 't|t');
  await client.query('ALTER TABLE of_superuser ADD two int');
  const state = `SELECT (SELECT count(*) FROM pg_prepared_xacts), (SELECT count(*) FROM scratch),
    current_setting('work_mem'), (SELECT count(*) FROM pg_replication_slots WHERE slot_name <> 'strata'),
    (SELECT string_agg(rolname, ',') FROM pg_roles WHERE rolsuper), (SELECT umoptions FROM pg_user_mapping),
    (SELECT (subenabled, subslotname, subconninfo ~ 'hunter2') FROM pg_subscription)`;
  assert.equal(await valueOf(client, state), '0|0|77MB|0|strata_admin|{user=app}|(f,,f)');
  await assert.rejects(api.connect(asApp(child.uri)), /password authentication failed/);
  assert.equal(await source.sql('SELECT count(*) FROM orders'), '101');
});

test('an adoption that was interrupted at any point is completed before a client connects', scaled(), async () => {
  await source.sql('CREATE DATABASE closed', 'postgres');
  const mapping = `CREATE EXTENSION postgres_fdw; CREATE SERVER prod FOREIGN DATA WRAPPER postgres_fdw;
    CREATE USER MAPPING FOR PUBLIC SERVER prod OPTIONS (user 'app', password 'hunter2');
    CREATE FUNCTION as_owner() RETURNS int SECURITY DEFINER RETURN 1`;
  await source.sql(mapping, 'postgres', 'closed');
  await source.sql('ALTER DATABASE closed ALLOW_CONNECTIONS false', 'postgres');
  await follow.catchUp(source);
  await using child = await follow.child();
  assert.equal(
    await child.value(`SELECT datname FROM pg_database WHERE NOT datallowconn ORDER BY 1`),
    'closed\ntemplate0',
  );
  const { branch } = await api.api<{ branch: { parent_lsn: string } }>(
    'GET',
    `${follow.path}/branches/${child.branchId}`,
  );
  const [first, last] = [parseLsn(branch.parent_lsn), parseLsn(await child.value('SELECT pg_current_wal_flush_lsn()'))];
  const state = `SELECT (SELECT string_agg(rolname, ',') FROM pg_roles WHERE rolsuper),
    (SELECT umoptions FROM pg_user_mapping), (SELECT (subenabled, subslotname, subconninfo ~ 'hunter2') FROM pg_subscription),
    (SELECT count(*) FROM pg_proc WHERE proname = 'as_owner' AND proowner = 10),
    (SELECT proowner FROM pg_proc WHERE proname = 'ask_platform'), has_function_privilege('pg_stat_reset()', 'EXECUTE')`;
  // Simulate a crash by branching the child at an earlier LSN, because both leave a prefix of its WAL.
  const count = rounds(3, 40);
  for (let round = 0; round < count; round++) {
    const lsn = formatLsn(first + Math.floor(((last - first) * (round + 0.1)) / count));
    await using crashed = await follow.child({ parent_id: child.branchId, parent_lsn: lsn });
    await crashed.value('ALTER DATABASE closed ALLOW_CONNECTIONS true');
    for (const database of ['shop', 'closed']) {
      assert.equal(
        await crashed.value(state, database),
        'strata_admin|{user=app}|(f,,f)|0|10|t',
        `${database} at ${lsn}`,
      );
    }
    await assert.rejects(api.connect(asApp(crashed.uri)), /password authentication failed/);
  }
  await source.sql('DROP DATABASE closed', 'postgres');
});

test('a followed branch can be branched at any LSN or time after its first copy, but not before', async () => {
  await source.sql('DELETE FROM orders WHERE id > 50');
  const [lsn, time] = [await source.sql('SELECT pg_current_wal_lsn()'), await source.sql(NOW)];
  await source.sql('DELETE FROM orders WHERE id > 20');
  await follow.catchUp(source);
  for (const point of [{ parent_lsn: lsn }, { parent_timestamp: time }] as Record<string, string>[]) {
    await using child = await follow.child(point);
    assert.equal(await child.value('SELECT count(*) FROM orders'), '50');
  }
  await assert.rejects(follow.child({ parent_lsn: beforeCopy.lsn }), /before the beginning/);
  await assert.rejects(follow.child({ parent_timestamp: beforeCopy.time }), /before the beginning/);
});

test('a diff can read a physically followed branch, although it has no compute', async () => {
  await using child = await follow.child({ name: 'edited' });
  await child.value(`UPDATE orders SET item = 'edited' WHERE id = 7`);
  const { stdout } = await platform.cli(['branches', 'diff', 'edited', 'prod', '--project', 'prod', '--rows']);
  assert.match(stdout, /orders[^]*edited/);
});

test("a child gets later changes to the server's settings, unless its database has a value of its own", async () => {
  for (const sql of [
    `ALTER DATABASE shop SET TimeZone = 'Europe/Oslo'`,
    `ALTER SYSTEM SET TimeZone = 'Asia/Tokyo'`,
    `ALTER SYSTEM SET DateStyle = 'German'`,
    `ALTER SYSTEM SET shared_buffers = '20MB'`,
    'ALTER SYSTEM RESET work_mem',
    'SELECT pg_reload_conf()',
  ])
    await source.sql(sql, 'postgres');
  await follow.catchUp(source);
  const show = `SELECT current_setting('TimeZone'), current_setting('DateStyle'), current_setting('work_mem')`;
  await waitUntil(async () => {
    await using child = await follow.child();
    if ((await child.value(show, 'postgres')) !== 'Asia/Tokyo|German, DMY|4MB') return false;
    assert.equal(await child.value(show), 'Europe/Oslo|German, DMY|4MB');
    assert.notEqual(await child.value('SHOW shared_buffers'), '20MB');
    return true;
  }, 'a child has the settings');
});

test('a cutover waits for the last write, and makes the branch writable with the passwords of production', async () => {
  const cutOver = (seconds: number, accepted: readonly string[] = []) =>
    api.api<{ table_count: number; notes: string[] }>('POST', `${follow.path}/follow/cutover`, {
      checksums: true,
      timeout_seconds: seconds,
      watch_seconds: 0,
      accept_notes: accepted,
    });
  const open = await source.connect();
  await open.query(`BEGIN; SET LOCAL synchronous_commit = off; INSERT INTO orders (item) VALUES ('last')`);
  await assert.rejects(cutOver(60), /the cutover has a note: .*shop.public.scratch/);
  const accepted = (await follow.status()).notes;
  await assert.rejects(cutOver(1, accepted), /the source still writes/);
  const result = cutOver(60, accepted);
  await open.query('COMMIT');
  await open.end();
  const { table_count: tableCount, notes } = await result;
  assert.equal(tableCount, 1);
  assert.match(notes.join('\n'), /empty in the branch: shop.public.scratch\n.*app cannot read.*of_superuser/);
  assert.deepEqual(await source.replicationObjects(), ['slot other']);

  const client = await api.connect(asApp(await follow.ownerUri(follow.branchId)));
  await client.query(`INSERT INTO orders (item) VALUES ('after')`);
  assert.equal(await valueOf(client, 'SELECT item FROM orders WHERE id > 20 ORDER BY id'), 'last\nafter');
  assert.equal(await valueOf(client, 'SHOW DateStyle'), 'German, DMY');
  assert.equal(await valueOf(client, 'SELECT subslotname FROM pg_subscription'), 'feed');
  const { branch } = await api.api<{ branch: Branch }>('GET', `${follow.path}/branches/${follow.branchId}`);
  assert.equal(branch.outbound_connections, true);
  await client.end();
});
