/** An application does not notice the move, even if it relies on superusers, transaction IDs or unlogged data. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { after, before, test } from 'node:test';
import { STOP_THE_APPLICATION } from '../../../src/api/follow/follower.ts';
import type { Follow } from '../../../src/api/v2/follow/follows.ts';
import { slow, slowIf } from '../../extent.ts';
import { executable } from '../../harness/cli.ts';
import { FollowedSource } from '../../harness/follow/followed-source.ts';
import { kill, TestPlatform, waitUntil } from '../../harness/platform.ts';
import { FollowedProject } from './followed-platform.ts';

const SETTINGS = {
  'pg_trgm.similarity_threshold': '0.9',
  'plpgsql.variable_conflict': 'use_column',
  lo_compat_privileges: 'on',
};
const ofSuperuser = (name: string, other: string): string => `SET ROLE ${name}; CREATE TABLE of_${name} ();
  CREATE FUNCTION private_${name}() RETURNS int RETURN 1; REVOKE ALL ON FUNCTION private_${name} FROM PUBLIC;
  CREATE VIEW view_${name} AS SELECT count(*) FROM invoices; GRANT SELECT ON view_${name} TO web;
  CREATE FUNCTION as_${name}() RETURNS int SECURITY DEFINER SET lo_compat_privileges = off LANGUAGE plpgsql
    AS $$BEGIN TRUNCATE of_${other}; PERFORM pg_sleep(0), show_trgm(''); RETURN private_${other}(); END$$;`;
const SETUP = `DROP ROLE rds_superuser; GRANT pg_read_all_data, pg_monitor TO app; CREATE EXTENSION pg_trgm;
  CREATE ROLE web LOGIN CONNECTION LIMIT 9; CREATE ROLE dba SUPERUSER NOINHERIT IN ROLE web;
  ALTER ROLE web SET default_transaction_read_only = off;
  CREATE UNLOGGED SEQUENCE numbers; GRANT USAGE ON numbers TO web; SELECT lo_from_bytea(777, 'hi');
  CREATE TABLE invoices (id int8 PRIMARY KEY DEFAULT nextval('numbers')); GRANT INSERT ON invoices TO web;
  INSERT INTO invoices SELECT FROM generate_series(1, 50); REVOKE ALL ON FUNCTION pg_sleep, show_trgm FROM PUBLIC;
  ${ofSuperuser('dba', 'postgres')} ${ofSuperuser('postgres', 'dba')}`;
const BEHAVIOUR = `SELECT 'hello' % 'hallo', current_setting('plpgsql.variable_conflict'), length(lo_get(777)), as_dba(),
  as_postgres(), (TABLE view_dba), has_function_privilege('pg_sleep(float8)', 'EXECUTE'),
  has_table_privilege('of_dba', 'TRUNCATE'), rolconnlimit, rolconfig FROM pg_roles WHERE rolname = user`;
const LOCKOUT = `ALTER ROLE web NOLOGIN CONNECTION LIMIT 0 VALID UNTIL 'now';
  ALTER ROLE web SET default_transaction_read_only = on; REVOKE CONNECT ON DATABASE shop FROM PUBLIC`;
const SEND = 'INSERT INTO outbox DEFAULT VALUES';
const DELIVERABLE = `SELECT string_agg(id::text, ',' ORDER BY tx) = string_agg(id::text, ',' ORDER BY id) FROM outbox
  WHERE tx < pg_snapshot_xmin(pg_current_snapshot()) HAVING min(id) = 1`;

let platform: TestPlatform;

before(async () => void (platform = await TestPlatform.start()));
after(() => platform?.destroy());

for (const [method, version] of [
  ['logical', 17],
  ['physical', 17],
  ['physical', 15],
] as const) {
  test(
    `a ${method} copy of ${version} keeps superusers' code, settings and sequences, but no lockout`,
    slowIf(version === 15),
    async () => {
      await using source = await FollowedSource.create({ version, settings: SETTINGS });
      await source.sql(SETUP, 'postgres');
      const expected = await source.sql(BEHAVIOUR, 'web');
      const project = await follow(source, `${method}-${version}`, '--method', method);
      const asWeb = async (branch: string, sql: string): Promise<string> => {
        const { stdout } = await platform.cli(['connection-string', branch, '--project', project.id, '--role', 'web']);
        return platform.psql(sql, stdout.trim());
      };
      const child = await project.child('dev');
      assert.equal(await asWeb(child.id, `${BEHAVIOUR}; INSERT INTO invoices DEFAULT VALUES`), expected);
      const files = `SELECT has_function_privilege('postgres', 'pg_read_file(text)', 'EXECUTE')`;
      assert.equal(await platform.psql(files, child.uri), 'f');
      if (method === 'physical') await source.sql('CREATE DATABASE twin TEMPLATE shop', 'app', 'postgres');

      // The open transaction holds the cutover until the lockout is committed.
      const operator = await source.connect('postgres');
      await operator.query(`BEGIN; DELETE FROM invoices WHERE id = 1; INSERT INTO invoices VALUES (1); ${LOCKOUT}`);
      const env = { ...process.env, STRATA_DATA_DIR: platform.dataDir };
      const command = spawn(executable, ['follow', 'cutover', '--yes', project.id, '--accept-notes'], { env });
      const exited = once(command, 'close');
      let output = '';
      for (const stream of [command.stdout, command.stderr]) stream.on('data', (text) => (output += text));
      await waitUntil(
        async () => output.includes(STOP_THE_APPLICATION) || command.exitCode !== null,
        'the cutover waits',
        120_000,
      );
      await operator.query(`SELECT nextval('numbers'); COMMIT`);
      await operator.end();
      assert.equal((await exited)[0], 0, output);
      assert.equal(await asWeb(project.branchId, BEHAVIOUR), expected);
      const next = `SELECT nextval(oid), relpersistence FROM pg_class WHERE relname = 'numbers'`;
      assert.equal(await asWeb(project.branchId, next), '52|p');
    },
  );
}

async function sourceWithOutbox(): Promise<FollowedSource> {
  const source = await FollowedSource.create();
  await source.sql('DO $$ BEGIN FOR i IN 1..20000 LOOP PERFORM txid_current(); COMMIT; END LOOP; END $$');
  await source.sql(`CREATE TABLE outbox (id serial PRIMARY KEY, tx xid8 DEFAULT pg_current_xact_id()); ${SEND}`);
  return source;
}

async function follow(source: FollowedSource, name: string, ...options: string[]): Promise<FollowedProject> {
  const args = ['follow', '--yes', '--from', source.url(), '--name', name, ...options];
  return new FollowedProject(platform, await platform.cliJson<Follow>(args));
}

async function assertContinues(uri: string): Promise<void> {
  await platform.psql(SEND, uri);
  assert.equal(await platform.psql(DELIVERABLE, uri), 't');
}

test("transaction IDs exceed the source's in the followed branch, in a child, and after following", async () => {
  await using source = await sourceWithOutbox();
  const prod = await follow(source, 'wide');
  assert.equal(await platform.psql(DELIVERABLE, await prod.connectionString(prod.branchId)), 't');
  await assertContinues((await prod.child('child')).uri);
  await platform.cli(['follow', 'stop', prod.id, '--yes']);
  await assertContinues(await prod.connectionString(prod.branchId));
});

test('a schema that needs 32-bit transaction IDs keeps them, until it no longer does', slow(), async () => {
  await using source = await sourceWithOutbox();
  await source.sql(`CREATE TABLE narrow (n int DEFAULT txid_current()); CREATE TABLE audit (txid int);
    CREATE FUNCTION note() RETURNS void LANGUAGE sql AS 'INSERT INTO audit VALUES (txid_current())';
    CREATE FUNCTION own() RETURNS bool LANGUAGE sql AS 'SELECT xmin::text = txid_current()::text FROM outbox';
    CREATE FUNCTION safe() RETURNS bool LANGUAGE sql AS 'SELECT xmin = pg_current_xact_id()::xid FROM outbox'`);
  const prod = await follow(source, 'narrow');
  assert.match(JSON.stringify(await prod.status()), /32 bits.*: public.audit, public.narrow, public.own\(\)"/);
  await platform.psql('INSERT INTO narrow DEFAULT VALUES; SELECT note()', (await prod.child('early')).uri);
  const standby = await prod.connectionString(prod.branchId);
  assert.equal(await platform.psql(DELIVERABLE, standby), '');

  await source.sql('DROP TABLE narrow, audit; DROP FUNCTION own');
  for (const each of platform.descendants()) if (/follow-worker\.[jt]s$/.test(each.command)) kill(each.pid);
  await source.sql(SEND);
  await prod.applied(await source.sql('SELECT pg_current_wal_lsn()'));
  await waitUntil(async () => (await platform.psql(DELIVERABLE, standby)) === 't', 'the standby has the epoch', 60_000);
  await assertContinues((await prod.child('late')).uri);
});
