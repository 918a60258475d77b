import assert from 'node:assert/strict';
import { test } from 'node:test';
import { VanillaPostgres } from '../../test/harness/vanilla.ts';
import { findUnusable, readObjectOids } from './unusable-objects.ts';

const BASE = `CREATE ROLE app; CREATE ROLE deploy; CREATE ROLE auditor; GRANT CREATE ON DATABASE postgres TO deploy;
  CREATE SCHEMA owned; CREATE SCHEMA granted; GRANT ALL ON SCHEMA owned, granted TO app, deploy;
  SET ROLE app; CREATE TABLE owned.orders ();
  SET ROLE deploy; CREATE TABLE owned.schema_migrations ();
  CREATE TABLE granted.a (); CREATE TABLE granted.b (); CREATE TABLE granted.c ();
  GRANT SELECT, INSERT ON ALL TABLES IN SCHEMA granted TO app; GRANT SELECT ON granted.a TO auditor`;
const TABLE = 'CREATE TABLE granted.t (id serial); GRANT SELECT, INSERT ON granted.t TO app';
const USABLE = `${TABLE}; GRANT USAGE ON granted.t_id_seq TO app`;

test('a new object has a warning if the roles of its neighbours cannot use it', async () => {
  await using postgres = new VanillaPostgres(Number(process.env['STRATA_TEST_PG_VERSION'] || 17));
  await postgres.initdb();
  await postgres.start({ fsync: 'off' });
  const client = await postgres.connect('postgres');
  await client.query(BASE);
  const oldOids = await readObjectOids(client);
  for (const [sql, expected] of [
    ['CREATE TABLE owned.t ()', ['app DELETE, INSERT, SELECT, UPDATE owned.t']],
    ['SET ROLE app; CREATE TABLE owned.t (id serial); RESET ROLE', []],
    ['CREATE TABLE granted.t (id int GENERATED ALWAYS AS IDENTITY)', ['app INSERT, SELECT granted.t']],
    [TABLE, ['app USAGE granted.t_id_seq']],
    [`${USABLE}; CREATE INDEX ON granted.t (id); CREATE FUNCTION granted.f() RETURNS int RETURN 1`, []],
    [`${USABLE}; ALTER TABLE granted.t ENABLE ROW LEVEL SECURITY`, ['app a policy for row-level security granted.t']],
    ['CREATE VIEW granted.v AS SELECT', ['app SELECT granted.v']],
    [
      'CREATE FUNCTION granted.f() RETURNS int RETURN 1; REVOKE ALL ON FUNCTION granted.f FROM PUBLIC',
      ['app EXECUTE granted.f()'],
    ],
    ['CREATE SCHEMA s; CREATE TABLE s.t (); GRANT ALL ON s.t TO app', ['app USAGE on its schema s.t']],
  ] as const) {
    await client.query(`BEGIN; ${sql}`);
    const found = (await findUnusable(client, oldOids)).map(({ message }) =>
      /^role (\w+) .* lacks (.*) for the new \w+ (\S+),/.exec(message)!.slice(1).join(' '),
    );
    await client.query('ROLLBACK');
    assert.deepEqual(found, expected, sql);
  }
  await client.end();
});
