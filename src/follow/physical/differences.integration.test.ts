/** What the WAL does not carry is either read from the source or named. The tests depend on their order. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { FollowedSource } from '../../../test/harness/follow/followed-source.ts';
import type { FollowSpec, SourceConnection } from '../../api/follow/follower.ts';
import type { RecordedSource } from '../../api/follow/source-state.ts';
import { parseLsn } from '../../postgres/lsn.ts';
import { ExtensionSettings } from '../source/extension-settings.ts';
import { readCustomNames, readSettings } from '../source/settings.ts';
import { readSourceConnection } from '../source/source-connection.ts';
import { visitDatabase } from '../source/visit.ts';
import { inspectContents } from './contents.ts';
import { cutOver } from './cutover.ts';
import { SourceWatch } from './source-watch.ts';

const THRESHOLD = 'pg_trgm.similarity_threshold';

let server: FollowedSource;
let source: SourceConnection;

before(async () => {
  const custom = { 'app.region': 'eu', 'app.late': 'x', [THRESHOLD]: '0.9', lo_compat_privileges: 'on' };
  server = await FollowedSource.create({ settings: { ...custom, max_logical_replication_workers: '0' } });
  source = readSourceConnection(server.url());
  await server.sql('CREATE DATABASE other');
});
after(() => server?.[Symbol.asyncDispose]());

const inOther = (sql: string) => server.sql(sql, 'postgres', 'other');
const definer = (name: string, rest: string) =>
  `CREATE FUNCTION ${name}() RETURNS void SECURITY DEFINER LANGUAGE sql ${rest};`;

let recorded: RecordedSource = {};
const newWatch = () =>
  new SourceWatch(source, {
    recordSource: async (parts) => void (recorded = { ...recorded, ...parts }),
    recordedSource: async () => recorded,
  });

async function inspect(): Promise<string> {
  const platform = {
    pgVersions: [17],
    hasLz4: async () => true,
    icuCollations: async () => ({}),
    extensions: async () => [{ name: 'pg_trgm' }],
  };
  return (await inspectContents(source, 17, platform)).findings.map(({ message }) => message).join('\n');
}

async function cutoverNotes(): Promise<string> {
  const { notes } = await cutOver({
    spec: { source } as FollowSpec,
    timeoutMs: 60_000,
    comparesChecksums: false,
    headLsn: async () => parseLsn('FF/0'),
    writtenAtMs: () => 0,
    onStep: async () => {},
    signal: new AbortController().signal,
  });
  return notes.join('\n');
}

test("an installed extension's settings are read without access to the configuration files", async () => {
  const extensions = new ExtensionSettings();
  const names = () => visitDatabase(source, (visit) => readCustomNames(visit, extensions));
  const read = async () => (await readSettings(source, 'database', await names())).values;
  assert.equal((await read()).get(THRESHOLD), undefined);
  await server.sql('CREATE EXTENSION pg_trgm');
  assert.equal((await read()).get(THRESHOLD), '0.9');
});

test('settings are found in every database and in later code, and unread databases are named', async () => {
  const settings = newWatch();
  await inOther(`CREATE TABLE d (r text); CREATE POLICY p ON d USING (r = current_setting('app.region', true));
    CREATE FUNCTION late() RETURNS text RETURN ''`);
  await settings.recordChange('some');
  assert.deepEqual([recorded.settings!['app.region'], recorded.settings!['app.late']], ['eu', undefined]);
  await inOther(`CREATE OR REPLACE FUNCTION late() RETURNS text RETURN current_setting('app.late')`);
  for (let turn = 0; turn < 2; turn++) await settings.recordChange('some');
  assert.equal(recorded.settings!['app.late'], 'x');
  assert.equal(settings.notes.join(), '');
  // This fails if a session has stayed in the template.
  await server.sql('CREATE DATABASE private TEMPLATE other', 'postgres');
  await inOther('REVOKE CONNECT ON DATABASE private FROM PUBLIC');
  await settings.beginCutover();
  assert.match(settings.notes.join(), /the databases private read/);
  await inOther('DROP DATABASE private');
  await settings.beginCutover();
  assert.doesNotMatch(settings.notes.join(), /private/);
});

test('an unreadable unlogged sequence is named, whatever its value, until it is logged', async () => {
  await inOther('CREATE UNLOGGED SEQUENCE tickets');
  const findings = await inspect();
  assert.match(findings, /public.tickets \(in other\)/);
  await inOther(`SELECT nextval('tickets')`);
  assert.equal(await inspect(), findings);
  await inOther('ALTER SEQUENCE tickets SET LOGGED');
  assert.doesNotMatch(await inspect(), /tickets/);
});

test("an unlogged table's sequence is recorded once a logged table uses it", async () => {
  const valuesAfter = async (sql: string) => {
    await server.sql(sql);
    await newWatch().recordChange();
    return recorded.sequences!.map(({ last }) => last);
  };
  assert.deepEqual(await valuesAfter(`CREATE UNLOGGED TABLE u (id serial); SELECT setval('u_id_seq', 7)`), []);
  assert.deepEqual(await valuesAfter('CREATE TABLE l (LIKE u INCLUDING DEFAULTS)'), ['7']);
  assert.deepEqual(await valuesAfter('DROP TABLE l, u'), []);
});

test('a setting with a missing locale is named', async () => {
  await inOther(`CREATE ROLE abroad; INSERT INTO pg_db_role_setting VALUES (0, 'abroad'::regrole, '{lc_time=xx_XX}')`);
  assert.match(await inspect(), /cannot apply the settings lc_time=xx_XX$/m);
});

test('a lockout before the cutover has a note that undoes it, also after a restart', async () => {
  await inOther('CREATE ROLE web LOGIN');
  assert.deepEqual(await newWatch().beginCutover(), []);
  await inOther(`ALTER ROLE web NOLOGIN VALID UNTIL 'now'; CREATE ROLE reader LOGIN;
    ALTER ROLE reader SET default_transaction_read_only = on`);
  await newWatch().recordChange();
  const sql = (await newWatch().beginCutover())[0]!.split(': ')[2]!;
  assert.equal(sql, `ALTER ROLE "web" LOGIN; ALTER ROLE "web" VALID UNTIL 'infinity';`);
  await inOther(sql);
  assert.deepEqual(await newWatch().beginCutover(), []);
});

test("a cutover names enabled subscriptions and jobs, and the check the superusers' code that can fail", async () => {
  await inOther(`CREATE ROLE dba SUPERUSER NOINHERIT; CREATE VIEW v AS TABLE d;
    ${definer('empty', `SET session_replication_role = replica AS 'TRUNCATE d'`)}
    CREATE SUBSCRIPTION "Feed" CONNECTION 'host=127.0.0.1 port=${server.port}' PUBLICATION p WITH (connect = false)`);
  assert.equal(await cutoverNotes(), '');
  await inOther(`ALTER SUBSCRIPTION "Feed" ENABLE; ALTER VIEW v OWNER TO dba; ALTER TABLE d OWNER TO dba;
    REVOKE EXECUTE ON FUNCTION pg_sleep FROM PUBLIC; ${definer('nap', `AS 'SELECT pg_catalog.pg_sleep(0)'`)}
    ${definer('parsed', `BEGIN ATOMIC SELECT pg_ls_dir('.'); END`)} ${definer('files', `AS $$SELECT pg_ls_dir('.')$$`)}
    ${definer('lax', `SET lo_compat_privileges = on SET app.x = 1 SET timezone = 'UTC' AS ''`)}
    ${definer('path', `SET dynamic_library_path = '' AS ''`)} ${definer('widen', `AS 'ALTER TABLE d ADD x int'`)}
    CREATE EXTENSION tcn; UPDATE pg_extension SET extname = 'pg_cron' WHERE extname = 'tcn'`);
  const notes = await cutoverNotes();
  assert.match(notes, /"Feed" of other .*ALTER SUBSCRIPTION "Feed" ENABLE/);
  assert.match(notes, /pg_cron jobs of other start in the branch at the cutover/);
  const findings = await inspect();
  assert.match(findings, /postgres may be unable to alter .* of dba.*: other.public.widen\(\)$/m);
  assert.match(findings, /may not call pg_ls_dir.*: other.public.files\(\), other.public.parsed\(\)$/m);
  assert.match(findings, /may not set dynamic_library_path.*: other.public.path\(\)$/m);
  assert.doesNotMatch(findings, /public.(?:v|nap|lax|empty)\b/);
  assert.equal(await cutoverNotes(), notes);
});
