/** Tests the check that precedes following, with a real Postgres server as the source. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { FollowedSource, SOURCE_PASSWORD } from '../../../test/harness/follow/followed-source.ts';
import { readSourceConnection } from '../source/source-connection.ts';
import { type CheckRequest, checkSource, type PlatformFacts } from './check.ts';
import { poolerProviderOf } from './providers.ts';

const PLATFORM: PlatformFacts = {
  pgVersions: [15, 17, 18],
  preloadLibraries: async () => [],
  hasLz4: async () => true,
  icuCollations: async () => ({ 'und-x-icu': '1.1' }),
  builds: [{ name: 'hstore', version: '1', pgVersion: 17 }],
  extensions: () => Promise.resolve([{ name: 'citext', version: '1', description: '' }]),
};

let source: FollowedSource;

before(async () => {
  source = await FollowedSource.create({ settings: { max_slot_wal_keep_size: '-1' } });
  await source.sql('CREATE TABLE orders (id serial PRIMARY KEY); CREATE EXTENSION citext');
});
after(() => source?.[Symbol.asyncDispose]());

async function check(asked: Partial<CheckRequest> = {}, url = source.url()) {
  const slot = { name: 'strata_next', ownerEpoch: 4 };
  const request = { method: 'logical', pgVersion: undefined, exclusions: {}, slot, ...asked } as const;
  const { report, exclusions } = await checkSource({ ...request, source: readSourceConnection(url) }, PLATFORM);
  const lines = report.methods.flatMap(({ findings }) => findings.map((f) => `${f.kind}: ${f.message} -> ${f.fix}`));
  return { report, exclusions, text: lines.join('\n') };
}

const asSuperuser = (sql: string) => source.sql(sql, 'postgres');

test("the source check warns if the slot's WAL retention is unlimited, and writes nothing", async () => {
  const nextXid = 'SELECT pg_snapshot_xmax(pg_current_snapshot())';
  const before = await source.sql(nextXid);
  const { report, text } = await check({ method: undefined });
  assert.deepEqual([report.method, report.provider, report.pg_version], ['logical', 'Amazon RDS', 17]);
  assert.match(text, /warning: max_slot_wal_keep_size is unlimited.*DB parameter group/);
  assert(report.methods.every(({ findings }) => findings.some(({ risk }) => risk === 'accept_unlimited_wal')));
  assert.doesNotMatch(text, /Patroni/);
  assert.equal(await source.sql(nextXid), before);
  assert.deepEqual(await source.replicationObjects(), []);
});

test('the source check predicts a lack of connections', async () => {
  await asSuperuser('ALTER ROLE app CONNECTION LIMIT 4');
  assert.match((await check()).text, /obstacle: Strata uses up to 10 connections, and only [1-4] are free/);
  await asSuperuser('ALTER ROLE app CONNECTION LIMIT -1; ALTER DATABASE shop CONNECTION LIMIT 9');
  assert.match((await check()).text, /warning: Strata uses up to 10 connections/);
  await asSuperuser('ALTER DATABASE shop CONNECTION LIMIT -1');
  assert.doesNotMatch((await check()).text, /connections/);
});

test('the source check suggests a working fix for each problem with a table or an extension', async () => {
  await source.sql(`CREATE TABLE log (line text); CREATE EXTENSION hstore; CREATE EXTENSION ltree;
    CREATE TABLE "Secret Notes" (id int PRIMARY KEY);
    ALTER TABLE "Secret Notes" ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
    CREATE TABLE events (day int) PARTITION BY LIST (day); CREATE TABLE events_1 PARTITION OF events DEFAULT`);
  await asSuperuser('CREATE SCHEMA auth; CREATE TABLE auth.users (id serial PRIMARY KEY)');
  const { report, text } = await check();
  assert.equal(report.method, undefined);
  assert.match(text, /obstacle: role app may not read auth.users -> .* --exclude-schema auth$/m);
  assert.match(text, /obstacle: role app may not read 1 sequence, such as auth.users_id_seq/);
  assert.match(text, /obstacle: row-level security .* --exclude-table 'public."Secret Notes"'$/m);
  assert.match(text, /obstacle: .* hstore, which Strata lacks -> run "strata extensions install hstore/);
  assert.match(text, /obstacle: .* ltree, which Strata lacks -> .* --exclude-extension ltree/);
  assert.match(text, /warning: tables without a replica identity .*: public.events_1, public.log -> /);

  const tables = ['public."Secret Notes"', 'log', 'public.events'];
  const fixed = await check({ exclusions: { schemas: ['auth'], tables, extensions: ['hstore', 'ltree'] } });
  assert.deepEqual([fixed.report.method, fixed.report.table_count], ['logical', 1]);
  assert.doesNotMatch(fixed.text, /obstacle|replica identity/);
  assert.deepEqual(fixed.exclusions.tables[0], { schema: 'public', name: 'Secret Notes' });
  await assert.rejects(check({ exclusions: { tables: ['public.ordres'] } }), /cannot exclude table "public.ordres"/);
  await assert.rejects(check({ exclusions: { schemas: ['Auth'] } }), /it has auth, public/);
  assert.match((await check({ method: 'physical', exclusions: { tables } })).text, /cannot exclude anything/);
  assert.match((await check({ pgVersion: 15 })).text, /needs Postgres 17 or later/);
});

test('the source check lists the objects that are left out because they depend on excluded ones', async () => {
  await source.sql(`CREATE SCHEMA login; CREATE TABLE login.users (id int PRIMARY KEY, bio text);
    CREATE FUNCTION login.uid() RETURNS int LANGUAGE sql AS 'SELECT 1';
    CREATE TABLE todos (id serial PRIMARY KEY, who int DEFAULT login.uid());
    CREATE TABLE visits (who int DEFAULT login.uid()) PARTITION BY LIST (who);
    CREATE TABLE visits_1 PARTITION OF visits DEFAULT;
    CREATE TABLE posts (id int PRIMARY KEY, who int REFERENCES login.users);
    CREATE POLICY own ON posts USING (who = login.uid()); CREATE VIEW open_todos AS TABLE todos`);
  const tables = ['public."Secret Notes"', 'log', 'events'];
  const { report, text } = await check({
    exclusions: { schemas: ['auth', 'login'], tables, extensions: ['hstore', 'ltree'] },
  });
  assert.match(text, /with all their rows: public.todos, public.visits -> /);
  assert.match(
    text,
    /left out: policy own on public.posts, table constraint posts_who_fkey on public.posts, view public.open_todos -> /,
  );
  assert.equal(report.table_count, 2);
});

test('the check warns of long snapshots, collations, idle slots and WAL positions of another range', async () => {
  await source.sql('CREATE DATABASE odd');
  await source.sql(`SELECT pg_create_physical_replication_slot('strata_0123456789abcdef')`);
  await source.sql(
    `CREATE TABLE wide (body char(1000)) WITH (fillfactor = 10); ALTER TABLE wide REPLICA IDENTITY FULL;
     INSERT INTO wide SELECT '' FROM generate_series(1, 13000);
     CREATE SCHEMA other; CREATE TABLE other.tags (id int PRIMARY KEY, body char(1000)) WITH (fillfactor = 10);
     INSERT INTO other.tags SELECT generate_series(1, 4000), ''; CREATE MATERIALIZED VIEW totals AS SELECT 1;
     CREATE TABLE staff (LIKE other.tags INCLUDING ALL) WITH (fillfactor = 10); INSERT INTO staff TABLE other.tags;
     GRANT SELECT (id) ON staff TO PUBLIC;
     SELECT count(lo_create(0)) FROM generate_series(0, 1000);
     CREATE TABLE tags (tag text COLLATE "und-x-icu"); CREATE TABLE names (name text COLLATE "de-x-icu");
     CREATE FUNCTION pg_current_wal_insert_lsn() RETURNS pg_lsn RETURN 'FF/0'::pg_lsn;
     ALTER DATABASE odd SET search_path = public, pg_catalog`,
    'app',
    'odd',
  );
  const { text } = await check({}, source.url('odd'));
  await source.sql(`SELECT pg_drop_replication_slot('strata_0123456789abcdef')`);
  assert.match(text, /warning: .* long snapshot, .* CREATE INDEX CONCURRENTLY .*: public.wide \([^)]*\) -> /);
  assert.match(text, /warning: .* repeated GRANTs .* long snapshot, .*: other.tags \(/);
  assert.match(text, /warning: .* GRANTs on their columns .*: public.staff \(/);
  assert.match(text, /warning: .* from another moment, .*: public.totals -> /);
  assert.match(text, /warning: the large objects are too many/);
  assert.match(text, /warning: the collation und-x-icu uses the ICU collator [\d.]+, and Strata has 1.1/);
  assert.match(text, /obstacle: .* de-x-icu .* --exclude-table public.names$/m);
  assert.match(text, /warning: the source keeps WAL for the slot strata_0123456789abcdef/);
  assert.match(text, /obstacle: the server's WAL positions cannot be compared: .* inserts at FF\/0/);
});

test("missing settings and privileges are explained in each provider's terms", async () => {
  await asSuperuser('ALTER ROLE app NOREPLICATION');
  await source.postgres.stop();
  await source.start({ wal_level: 'replica', max_replication_slots: '0', max_slot_wal_keep_size: '1GB' });
  let role = 'rds_superuser';
  for (const [next, expected] of [
    ['', /rds.logical_replication to 1.*GRANT rds_replication TO app;.*group, set max_replication_slots to 2/s],
    ['cloudsqlsuperuser', /cloudsql.logical_decoding to on.*ALTER ROLE app WITH REPLICATION/s],
    ['azure_pg_admin', /"Server parameters" page of the portal, set wal_level to logical/],
    ['supabase_admin', /supabase --experimental postgres-config update --config max_replication_slots=2/],
    ['nobody', /your provider's settings; on your own server, .*ALTER SYSTEM SET wal_level = logical/],
  ] as const) {
    if (next !== '') await asSuperuser(`ALTER ROLE ${role} RENAME TO ${(role = next)}`);
    const { text } = await check();
    assert.match(text, expected);
    assert.doesNotMatch(text, /unlimited/);
    assert.match(text, /max_slot_wal_keep_size is only 1/);
    assert.equal(/test_decoding, which .* does not document/.test(text), /azure|supabase/.test(role), text);
  }
});

test('the check recognizes Patroni, and prints the configuration that keeps the slot and its markers', async () => {
  await source.postgres.stop();
  await source.start({ wal_level: 'replica', cluster_name: 'shop' });
  assert.doesNotMatch((await check()).text, /patroni/i);
  await asSuperuser('ALTER ROLE app REPLICATION');
  await (await source.connect('postgres', 'postgres')).query(`SET application_name = 'Patroni heartbeat'`);
  const { text } = await check({ method: undefined });
  assert.match(
    text,
    /not logical -> run "patronictl edit-config shop --pg wal_level=logical", and "patronictl restart/,
  );
  assert.match(text, /unlimited.* run "patronictl edit-config shop --pg max_slot_wal_keep_size=20480"$/m);
  const markers = [5, 6, 7].map((epoch) => ({ name: `strata_next_owner_${epoch}` }));
  assert.deepEqual(
    Array.from(text.matchAll(/ignore_slots: (.*)/g), ([, list]) => JSON.parse(list!) as unknown),
    [
      [{ type: 'logical', database: 'shop', plugin: 'test_decoding' }, ...markers],
      [{ name: 'strata_next' }, ...markers],
    ],
  );
});

test('errors of the source check name the problem, and never contain the password', async () => {
  await assert.rejects(check({}, source.url('shop', 'app', 'wrong-secret')), (error: Error) => {
    assert.match(error.message, /could not read the source app@127.*password authentication failed/);
    return !error.message.includes('wrong-secret');
  });
  for (const [url, expected] of [
    [source.url(''), /names no database/],
    [`${source.url()}?sslrootcert=root.crt`, /sslrootcert must be PEM text/],
    [`${source.url()}?passfile=passwords`, /passfile in the connection string is not supported/],
    [`${source.url()}?require_auth=scram-sha-256`, /require_auth in the connection string is not supported/],
  ] as const) {
    assert.throws(
      () => readSourceConnection(url),
      (error: Error) => expected.test(error.message) && !error.message.includes(SOURCE_PASSWORD),
    );
  }
});

test("the host names of providers' poolers are recognized", () => {
  assert.equal(poolerProviderOf('aws-0-eu-west-1.pooler.supabase.com'), 'supabase');
  assert.equal(poolerProviderOf('ep-a-b-1-pooler.us-east-2.aws.neon.tech'), 'neon');
  assert.equal(poolerProviderOf('shop.proxy-abc.eu-west-1.rds.amazonaws.com'), 'rds');
  assert.equal(poolerProviderOf('shop.abc.eu-west-1.rds.amazonaws.com'), undefined);
});
