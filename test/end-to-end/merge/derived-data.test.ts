/**
 * Tests that a merge which changes a function rebuilds the data computed with it, such as indexes and generated
 * columns. The rebuild uses the table owner's privileges and search path, and includes tables outside the merge's
 * scope.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { TestPlatform } from '../../harness/platform.ts';
import { corruptIndexesOf } from '../../harness/schema-contents.ts';
import { MergedBranches } from './merged-branches.ts';

const key = (body: string): string =>
  `CREATE OR REPLACE FUNCTION s1.key(text) RETURNS text IMMUTABLE LANGUAGE sql AS $$ SELECT ${body} $$`;

/**
 * The SQL that creates the test's schema, `s1`. It has two difficulties for a merge. The owner of the tables cannot
 * create objects in the schema. Also, Postgres records no dependency of the table `members` on `key()`, because the
 * table calls it only through the body of a PL/pgSQL function.
 */
const SCHEMA = `CREATE SCHEMA s1; CREATE ROLE clerk; GRANT clerk TO current_user; GRANT ALL ON SCHEMA s1 TO clerk;
  ALTER ROLE clerk SET search_path = s1; CREATE TYPE s1.tier AS ENUM ('pro'); ${key('lower($1)')};
  CREATE FUNCTION s1.as_clerk(text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
    IF current_user <> 'clerk' AND session_user <> 'stratadb_owner' THEN RAISE 'it runs as %', current_user; END IF;
    RETURN s1.key($1);
  END $$;
  CREATE FUNCTION s1.unqualified(text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN as_clerk($1); END';
  SET ROLE clerk; SET search_path = s1;
  CREATE TABLE members (id int PRIMARY KEY, name text CHECK (unqualified(name) <> ''),
    key text GENERATED ALWAYS AS (unqualified(name)) STORED UNIQUE, EXCLUDE (as_clerk(name) WITH =));
  CREATE INDEX ON members (as_clerk(name)); INSERT INTO members VALUES (1, 'A.a');
  CREATE DOMAIN allowed AS text CHECK (key(VALUE) <> 'bb');
  CREATE TABLE parts (name allowed) PARTITION BY LIST (key(name));
  CREATE TABLE dotted PARTITION OF parts FOR VALUES IN ('a.a');
  CREATE TABLE plain PARTITION OF parts FOR VALUES IN ('aa');
  RESET ROLE; REVOKE CREATE ON SCHEMA s1 FROM clerk`;

test('a merge and its undo rebuild derived data, and open sessions use the new function', async (t) => {
  const platform = await TestPlatform.start();
  t.after(() => platform.destroy());
  const branches = await MergedBranches.of(platform);
  await platform.psql(SCHEMA);
  await branches.create('dev');
  await branches.run(
    'dev',
    `${key(`replace(lower($1), '.', '')`)}; ALTER TYPE s1.tier RENAME VALUE 'pro' TO 'old';
      ALTER TYPE s1.tier ADD VALUE 'pro'`,
  );
  const session = await platform.connect();
  const insert = (name: string) => session.query('INSERT INTO s1.parts VALUES ($1)', [name]);
  const state = () =>
    platform.psql(
      `SELECT key, enum_range(NULL::s1.tier), (SELECT array_agg(tableoid::regclass) FROM s1.parts) FROM s1.members`,
    );
  await insert('A.a');

  assert.deepEqual((await branches.merge('dev')).conflicts, []);
  await insert('A.a');
  await assert.rejects(insert('B.b'), /violates check constraint "allowed_check"/);
  assert.equal(await state(), 'aa|{old,pro}|{s1.plain,s1.plain}');
  assert.deepEqual(await corruptIndexesOf(session), []);

  assert.deepEqual((await branches.merge('dev', { undo: true })).conflicts, []);
  assert.match(await state(), /^a\.a\|\{pro\b.*\}\|\{s1\.dotted,s1\.dotted\}$/);
  assert.deepEqual(await corruptIndexesOf(session), []);
  await session.end();
});
