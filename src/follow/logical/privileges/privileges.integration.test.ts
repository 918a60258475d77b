/** Follows roles, owners and privileges between two stock servers, and compares the catalogs. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { slowIf } from '../../../../test/extent.ts';
import { EnginePair, type FollowedDatabase } from '../../../../test/harness/follow/engine-pair.ts';

const COPIED = `!~ '^(pg_|strata_|owner$|postgres$)'`;
/** What a schema dump does not show. */
const UNDUMPED = `SELECT rolname, rolinherit, rolcreaterole, rolcreatedb, rolcanlogin, rolbypassrls, rolconnlimit,
    extract(epoch FROM rolvaliduntil) FROM pg_roles WHERE rolname ${COPIED} ORDER BY 1;
  SELECT pg_get_userbyid(roleid), pg_get_userbyid(member), to_jsonb(m) - '{oid,roleid,member,grantor}'::text[]
    FROM pg_auth_members m WHERE pg_get_userbyid(member) ${COPIED} ORDER BY 1, 2, 3;
  SELECT pg_get_userbyid(setrole), setdatabase = 0, unnest(setconfig) FROM pg_db_role_setting
    WHERE setrole <> 0 AND pg_get_userbyid(setrole) ${COPIED} ORDER BY 1, 2, 3;
  SELECT oid, lomowner::regrole, lomacl FROM pg_largeobject_metadata ORDER BY 1;
  SELECT datdba::regrole, coalesce(datacl, acldefault('d', datdba)) FROM pg_database WHERE datname = current_database();
  SELECT relkind, pg_get_userbyid(relowner), count(*) FROM pg_class
    WHERE pg_get_userbyid(relowner) ${COPIED} GROUP BY 1, 2 ORDER BY 1, 2;
  SELECT typname, typowner::regrole FROM pg_type WHERE pg_get_userbyid(typowner) ${COPIED} ORDER BY 1;
  SELECT pg_describe_object(classid, objid, objsubid), pg_get_userbyid(refobjid), deptype FROM pg_shdepend
    WHERE dbid <> 0 AND pg_get_userbyid(refobjid) ${COPIED} AND classid <> 'pg_default_acl'::regclass
    ORDER BY 1, 2, 3`;

const EVERY_KIND = `CREATE ROLE ann LOGIN CREATEDB CONNECTION LIMIT 5 VALID UNTIL '2099-01-02 03:04:05+06';
  CREATE ROLE "B ""o=b/" NOINHERIT BYPASSRLS IN ROLE pg_read_all_stats; CREATE ROLE staff ADMIN ann;
  ALTER ROLE ann SET search_path = s, "$user", 'A b'; ALTER ROLE ann IN DATABASE kinds SET app.tenant = 'it''s';
  ALTER ROLE ann SET role = staff; ALTER ROLE staff SET timezone = 'Asia/Tokyo';
  ALTER DATABASE kinds OWNER TO ann; GRANT CREATE ON DATABASE kinds TO staff; SET ROLE ann;
  GRANT staff TO "B ""o=b/"; CREATE SCHEMA s; GRANT USAGE ON SCHEMA s TO staff; CREATE EXTENSION pg_trgm SCHEMA s;
  CREATE TABLE s.t (id serial PRIMARY KEY, n int GENERATED ALWAYS AS IDENTITY, a text); INSERT INTO s.t (a) VALUES ('a');
  CREATE TABLE s.p (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE s.p1 PARTITION OF s.p DEFAULT;
  CREATE VIEW s.v AS TABLE s.t; CREATE MATERIALIZED VIEW s.m AS SELECT 1 AS one; CREATE INDEX ON s.m (one);
  CREATE TYPE s.e AS ENUM ('x'); CREATE TYPE s.c AS (a int); CREATE DOMAIN s.d AS int;
  CREATE FUNCTION s.f(json, s.e) RETURNS int LANGUAGE sql SECURITY DEFINER AS 'SELECT 1';
  CREATE PROCEDURE s.run() LANGUAGE sql AS ''; CREATE AGGREGATE s.total(int) (SFUNC = int4pl, STYPE = int);
  CREATE OPERATOR s.=== (FUNCTION = int4eq, LEFTARG = int, RIGHTARG = int); CREATE COLLATION s.plain FROM "C";
  CREATE STATISTICS s.both ON id, a FROM s.t; CREATE TEXT SEARCH CONFIGURATION s.words (COPY = simple);
  CREATE POLICY own ON s.t TO staff USING (true); REVOKE ALL ON FUNCTION s.f FROM PUBLIC; GRANT USAGE ON TYPE s.e TO staff;
  SELECT lo_from_bytea(70001, 'x'); GRANT SELECT ON LARGE OBJECT 70001 TO app;
  ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC;
  ALTER DEFAULT PRIVILEGES IN SCHEMA s GRANT SELECT ON TABLES TO staff;
  GRANT SELECT, UPDATE (a) ON s.t TO staff WITH GRANT OPTION; SET ROLE staff; GRANT SELECT, UPDATE (a) ON s.t TO "B ""o=b/";
  RESET ROLE; GRANT EXECUTE ON FUNCTION s.similarity TO staff; ALTER ROLE staff SET pg_trgm.similarity_threshold = 0.5`;

const LATER = [
  `ALTER ROLE ann NOCREATEDB; ALTER ROLE ann RESET search_path; ALTER ROLE staff SET timezone = 'UTC'`,
  'ALTER ROLE ann RESET role; ALTER ROLE ann RENAME TO x; ALTER ROLE staff RENAME TO ann; ALTER ROLE x RENAME TO staff',
  `CREATE SEQUENCE s.next; ALTER SEQUENCE s.next OWNER TO staff; ALTER SEQUENCE s.next OWNED BY s.t.a;
   REVOKE SELECT, UPDATE (a) ON s.t FROM ann CASCADE; ALTER TABLE s.t RENAME TO u; SET ROLE staff;
   CREATE FUNCTION s.low(text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN lower($1); END';
   CREATE INDEX ON s.u (s.low(a))`,
  `REVOKE ann FROM "B ""o=b/" GRANTED BY staff; DROP EXTENSION pg_trgm; ALTER ROLE ann RESET ALL;
   REASSIGN OWNED BY staff TO ann; DROP OWNED BY staff; DROP ROLE staff`,
];

async function follow(pair: EnginePair, name: string, setup: string): Promise<FollowedDatabase> {
  const followed = await pair.database(name, 'SELECT');
  await followed.inSource(`GRANT pg_read_all_data TO app; ALTER ROLE app BYPASSRLS; ${setup}`, 'postgres');
  followed.start();
  await followed.settle();
  return followed;
}

async function assertSame(followed: FollowedDatabase): Promise<void> {
  await followed.settle();
  const [theirs, ours] = await Promise.all(
    [followed.connectSource('postgres'), followed.connectTarget()].map(async (client) =>
      [await (await client).query({ text: UNDUMPED, rowMode: 'array' })].flat().map(({ rows }) => rows),
    ),
  );
  assert.deepEqual([followed.errors, followed.progress!.notes], [[], []]);
  assert.deepEqual(ours, theirs);
  await followed.assertSame();
}

for (const version of [15, 17]) {
  test(
    `the roles, owners and privileges of Postgres ${version} arrive, and so do later changes`,
    slowIf(version === 15),
    async () => {
      await using pair = await EnginePair.create({ version });
      await using followed = await follow(pair, 'kinds', EVERY_KIND);
      await assertSame(followed);
      const oid = await followed.inTarget(`SELECT 'staff'::regrole::oid`);
      for (const sql of LATER) {
        await followed.inSource(sql, 'postgres');
        await assertSame(followed);
      }
      assert.equal(await followed.inTarget(`SELECT 'ann'::regrole::oid`), oid);
      assert.doesNotMatch(followed.log.join(), /strategy/);
    },
  );
}

test('no role gets more than a project owner has, and the notes name what is left out', async () => {
  await using pair = await EnginePair.create();
  await using followed = await follow(
    pair,
    'limits',
    `CREATE ROLE ann REPLICATION IN ROLE pg_execute_server_program; CREATE ROLE boss SUPERUSER ROLE ann;
     CREATE ROLE owner ROLE ann; CREATE ROLE strata_owner ROLE ann; CREATE ROLE strata_admin ROLE ann;
     GRANT EXECUTE ON FUNCTION pg_read_file(text) TO ann; GRANT UPDATE (rolsuper) ON pg_authid TO ann;
     GRANT ALTER SYSTEM, SET ON PARAMETER dynamic_library_path TO ann; REVOKE ALL ON FUNCTION pg_sleep FROM PUBLIC;
     ALTER ROLE ann SET session_preload_libraries = x; ALTER ROLE ann SET plperl.on_plperl_init = 'secret';
     CREATE TABLE t AS SELECT 1 AS id; ALTER TABLE t OWNER TO app, ENABLE ROW LEVEL SECURITY;
     GRANT SELECT ON t TO ann; CREATE POLICY own ON t TO owner USING (true); REVOKE ALL ON t FROM app;
     CREATE FUNCTION empty() RETURNS void LANGUAGE sql SECURITY DEFINER AS 'TRUNCATE public.t'`,
  );
  assert.deepEqual(
    (await followed.cutover()).notes.map((note) => note.split(': ')[1]),
    [
      'function pg_read_file(text), parameter dynamic_library_path, table pg_authid',
      'ann in pg_execute_server_program',
      'plperl.on_plperl_init of ann, session_preload_libraries of ann',
      'owner to source_owner, strata_admin to source_strata_admin, strata_owner to source_strata_owner',
      'ann',
      'boss',
    ],
  );
  const powers = `SELECT rolname FROM pg_roles WHERE rolsuper OR rolreplication OR rolname = 'ann' AND rolconfig <> '{}'
    OR has_function_privilege(oid, 'pg_read_file(text)', 'EXECUTE')
    OR rolname = 'ann' AND (pg_has_role(oid, 'strata_owner', 'MEMBER')
      OR has_column_privilege(oid, 'pg_authid', 'rolsuper', 'UPDATE'))`;
  assert.equal(await followed.inTarget(powers), 'strata_admin');
  assert.equal(await followed.inTarget('SET ROLE ann; TABLE t; SELECT FROM empty(); TABLE t'), '1\n');
  await assert.rejects(followed.inTarget('SET ROLE ann; SELECT pg_sleep(0)'), /permission denied/);
  await followed.inTarget('SET ROLE owner; SELECT pg_sleep(0); TRUNCATE t; DROP TABLE t; REVOKE boss FROM ann');
  assert.equal(await followed.inTarget(`SELECT pg_has_role('ann', 'boss', 'MEMBER')`), 'false');
});

test('a branch without a record of privileges gets them without a copy, and a cutover repairs them', async () => {
  await using pair = await EnginePair.create();
  await using followed = await follow(pair, 'kinds', EVERY_KIND);
  await followed.stop();
  await followed.inTarget(`REASSIGN OWNED BY ann TO owner; ALTER ROLE ann NOLOGIN; ALTER ROLE ann RESET ALL;
    UPDATE strata_follow.state SET value = value::jsonb - 'privileges' WHERE key = 'summary'`);
  const file = await followed.inTarget(`SELECT pg_relation_filenode('s.t')`);
  followed.start();
  await followed.inSource(`UPDATE s.t SET a = 'b'`, 'postgres');
  await assertSame(followed);
  assert.equal(await followed.inTarget(`SELECT pg_relation_filenode('s.t')`), file);
  await followed.inTarget(`GRANT DELETE ON s.t TO staff; ALTER ROLE staff SET work_mem = '1MB'`);
  await followed.cutover();
  await assertSame(followed);
  await followed.inSource(`SELECT lo_from_bytea(70002, 'y'); GRANT UPDATE ON LARGE OBJECT 70002 TO staff`);
  await followed.cutover();
  await assertSame(followed);
});
