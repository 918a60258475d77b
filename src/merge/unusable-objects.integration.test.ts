import assert from 'node:assert/strict';
import { test } from 'node:test';
import { VanillaPostgres } from '../../test/harness/vanilla.ts';
import { findUnusable, readOldObjects } from './unusable-objects.ts';

const BASE = `CREATE ROLE app; CREATE ROLE deploy; CREATE ROLE auditor; GRANT CREATE ON DATABASE postgres TO deploy;
  CREATE SCHEMA owned; CREATE SCHEMA granted; GRANT ALL ON SCHEMA owned, granted TO app, deploy;
  GRANT USAGE ON SCHEMA granted TO auditor; SET ROLE app; CREATE TABLE owned.orders ();
  SET ROLE deploy; CREATE TABLE owned.schema_migrations ();
  CREATE TABLE granted.a (); CREATE TABLE granted.b (); CREATE TABLE granted.c ();
  GRANT SELECT, INSERT ON ALL TABLES IN SCHEMA granted TO app; GRANT SELECT ON granted.a TO auditor;
  CREATE SCHEMA api; CREATE VIEW api.a AS SELECT; CREATE FUNCTION api.f() RETURNS int RETURN 1;
  GRANT USAGE ON SCHEMA api TO auditor; GRANT SELECT ON api.a TO auditor; GRANT EXECUTE ON FUNCTION api.f TO auditor;
  CREATE SCHEMA guarded; CREATE TABLE guarded.a (); ALTER TABLE guarded.a ENABLE ROW LEVEL SECURITY;
  GRANT USAGE ON SCHEMA guarded TO app; GRANT ALL ON guarded.a TO app;
  CREATE POLICY p ON guarded.a FOR SELECT USING (true)`;
const TABLE = 'CREATE TABLE granted.t (id serial); GRANT SELECT, INSERT ON granted.t TO app';
const USABLE = `${TABLE}; GRANT USAGE ON granted.t_id_seq TO app`;
const GUARDED = `${USABLE}; ALTER TABLE granted.t ENABLE ROW LEVEL SECURITY`;
const POLICY = 'a row-level security policy for';

test('a new object has a warning if the roles of its neighbours cannot use it', async () => {
  await using postgres = new VanillaPostgres(Number(process.env['STRATA_TEST_PG_VERSION'] || 17));
  await postgres.initdb();
  await postgres.start({ fsync: 'off' });
  const client = await postgres.connect('postgres');
  await client.query(BASE);
  const old = await readOldObjects(client);
  for (const [sql, expected] of [
    ['CREATE TABLE owned.t ()', ['app DELETE, INSERT, SELECT, UPDATE owned.t']],
    ['SET ROLE app; CREATE TABLE owned.t (id serial); RESET ROLE', []],
    ['CREATE TABLE granted.t (id int GENERATED ALWAYS AS IDENTITY)', ['app INSERT, SELECT granted.t']],
    [TABLE, ['app USAGE granted.t_id_seq']],
    [`${USABLE}; CREATE INDEX ON granted.t (id); CREATE FUNCTION granted.f() RETURNS int RETURN 1`, []],
    ...['', 'TO auditor', 'AS RESTRICTIVE'].map(
      (policy) =>
        [
          `${GUARDED}; ${policy && `CREATE POLICY p ON granted.t ${policy} USING (true)`}`,
          [`app ${POLICY} INSERT, ${POLICY} SELECT granted.t`],
        ] as const,
    ),
    [`${GUARDED}; CREATE POLICY p ON granted.t FOR SELECT USING (true)`, [`app ${POLICY} INSERT granted.t`]],
    [`${GUARDED}; CREATE POLICY p ON granted.t TO app USING (true)`, []],
    ['CREATE TABLE guarded.t ()', ['app SELECT guarded.t']],
    ['CREATE VIEW api.b AS SELECT; CREATE TABLE api.t ()', ['auditor SELECT api.b']],
    ['DROP VIEW api.a; CREATE VIEW api.a AS SELECT', ['auditor SELECT api.a']],
    ['DROP TABLE granted.a; CREATE TABLE granted.a (); GRANT ALL ON granted.a TO app', ['auditor SELECT granted.a']],
    [
      'DROP FUNCTION api.f; CREATE FUNCTION api.f() RETURNS int RETURN 2; REVOKE ALL ON FUNCTION api.f FROM PUBLIC',
      ['auditor EXECUTE api.f()'],
    ],
    ['CREATE VIEW granted.v AS SELECT', ['app SELECT granted.v']],
    [
      'CREATE FUNCTION granted.f() RETURNS int RETURN 1; REVOKE ALL ON FUNCTION granted.f FROM PUBLIC',
      ['app EXECUTE granted.f()'],
    ],
    ['CREATE SCHEMA s; CREATE TABLE s.t (); GRANT ALL ON s.t TO app', ['app USAGE on its schema s.t']],
  ] as const) {
    await client.query(`BEGIN; ${sql}`);
    const found = (await findUnusable(client, old)).map(({ message }) =>
      /^role (\w+) .* lacks (.*) for the new \w+ (\S+),/.exec(message)!.slice(1).join(' '),
    );
    await client.query('ROLLBACK');
    assert.deepEqual(found, expected, sql);
  }
  await client.end();
});
