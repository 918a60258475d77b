/** Runs the check of the physical method against a real server. */
import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { after, before, test } from 'node:test';
import { FollowedSource } from '../../../test/harness/follow/followed-source.ts';
import { readSourceConnection } from '../source/source-connection.ts';
import { visitDatabase } from '../source/visit.ts';
import { checkPhysical } from './check.ts';
import { findLz4 } from './lz4.ts';

let source: FollowedSource;

before(async () => {
  source = await FollowedSource.create({ settings: { shared_preload_libraries: 'pg_stat_statements' } });
});
after(() => source?.[Symbol.asyncDispose]());

async function check(pgVersions = [17]): Promise<string> {
  const platform = {
    pgVersions,
    preloadLibraries: async () => [],
    hasLz4: async () => false,
    icuCollations: async () => ({}),
    extensions: () => Promise.resolve([{ name: 'citext' }]),
  };
  const { findings } = await checkPhysical(readSourceConnection(source.url()), platform);
  return findings.map(({ kind, message }) => `${kind}: ${message}`).join('\n');
}

const asSuperuser = (sql: string, database?: string) => source.sql(sql, 'postgres', database);

test('a source of a major version that the platform lacks is rejected', async () => {
  assert.equal(await check([15, 18]), 'obstacle: the source runs Postgres 17, but a physical copy needs one of 15, 18');
});

test('a source of another architecture is rejected', async (context) => {
  assert.doesNotMatch(await check(), /obstacle/);
  context.mock.property(process, 'arch', 's390x');
  assert.match(await check(), /obstacle: the source is built for \S+linux\S*, but this platform for s390x-linux/);
});

test('physical following checks extensions and unlogged tables in every accessible database', async () => {
  await asSuperuser('CREATE DATABASE private');
  await asSuperuser('REVOKE CONNECT ON DATABASE private FROM PUBLIC');
  await asSuperuser('CREATE EXTENSION citext; CREATE EXTENSION ltree; CREATE UNLOGGED TABLE one ()');
  await asSuperuser('CREATE EXTENSION hstore; CREATE UNLOGGED TABLE two ()', 'postgres');
  const findings = await check();
  assert.match(findings, /warning: Strata lacks these extensions.*: hstore \(in postgres\), ltree \(in shop\)$/m);
  assert.match(findings, /warning: unlogged tables have no WAL, so 2 tables will be empty/);
  assert.match(findings, /warning: these databases are copied, but reject the check.*: private$/m);
  assert.match(findings, /warning: branches do not preload the source's libraries: pg_stat_statements/);
});

test('the check names a library that an extension of any database needs, and that cannot be preloaded', async () => {
  await asSuperuser(
    `CREATE EXTENSION tcn; UPDATE pg_extension SET extname = 'pgaudit' WHERE extname = 'tcn'`,
    'postgres',
  );
  assert.match(await check(), /warning: extensions need these libraries, .* not installed or not allowed.*: pgaudit$/m);
  await asSuperuser('DROP EXTENSION pgaudit', 'postgres');
});

test('a missing locale or a reserved role prevents physical following; a collation version only warns', async () => {
  await asSuperuser('CREATE DATABASE sorted');
  await asSuperuser(`CREATE ROLE strata_admin; UPDATE pg_database
    SET datcollate = 'xx_XX.UTF-8', datlocprovider = 'c', datcollversion = '1.1' WHERE datname = 'sorted'`);
  const findings = await check();
  assert.match(findings, /obstacle: Strata reserves the role name strata_admin/);
  assert.match(findings, /obstacle: this machine lacks the locale xx_XX.UTF-8 of the databases sorted/);
  assert.match(findings, /warning: the databases sorted sort text with glibc 1.1, and this machine has \d/);
});

test('the check names the other databases, LZ4 columns, and collations that Strata lacks', async () => {
  await asSuperuser(`CREATE TABLE pages (body text, tag text COLLATE "und-x-icu");
    UPDATE pg_attribute SET attcompression = 'l' WHERE attrelid = 'pages'::regclass AND attname = 'body'`);
  const findings = await check();
  assert.match(findings, /warning: .* other databases: postgres, private, sorted$/m);
  assert.match(findings, /obstacle: .* LZ4, as by shop.public.pages.body$/m);
  assert.match(findings, /obstacle: .* lacks the ICU library of the objects with the collation und-x-icu in shop/);
});

const DEBIAN = '/usr/lib/postgresql/15/bin';

test('the check finds LZ4 values that no setting reveals', { skip: !existsSync(`${DEBIAN}/initdb`) }, async () => {
  await using other = await FollowedSource.create({ version: 15, pgBinDir: DEBIAN });
  await other.sql(`CREATE TABLE plain AS SELECT repeat('long ', 5000);
    SET default_toast_compression = lz4; CREATE TABLE pages AS SELECT repeat('long ', 5000)`);
  await (await other.connect()).query('BEGIN; LOCK plain');
  assert.deepEqual(await visitDatabase(readSourceConnection(other.url()), findLz4), ['rows of shop.public.pages']);
});
