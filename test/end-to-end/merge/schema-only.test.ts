/** Tests merging the changes of a schema-only branch into the branch that it was copied from. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { MergeAnswer } from '../../../src/api/v2/merges.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { MergedBranches } from './merged-branches.ts';

let platform: TestPlatform;
let branches: MergedBranches;
before(async () => {
  platform = await TestPlatform.start();
  branches = await MergedBranches.of(platform);
  await branches.run(
    'main',
    `CREATE TABLE users (id serial PRIMARY KEY, name varchar(10), age int, fax text CHECK (fax <> ''));
     CREATE INDEX ON users (age); CREATE VIEW adults AS SELECT id FROM users WHERE id > 0;
     INSERT INTO users (name, age, fax) VALUES ('Ann', 30, '1'), ('Bob', 40, NULL);
     CREATE TABLE schema_migrations (version bigint PRIMARY KEY, dirty bool NOT NULL);
     INSERT INTO schema_migrations VALUES (5, false)`,
  );
  await branches.create('bare', 'main', { init_source: 'schema-only' });
});
after(() => platform?.destroy());

test("a schema-only branch merges its schema changes and its migration tool's table, but no test data", async () => {
  await branches.run(
    'bare',
    `ALTER TABLE users RENAME name TO full_name; ALTER TABLE users ADD plan text DEFAULT 'free', ALTER age TYPE bigint;
     CREATE TABLE notes (id serial PRIMARY KEY, user_id int REFERENCES users);
     INSERT INTO users (full_name) SELECT 'test' FROM generate_series(1, 100);
     INSERT INTO notes (user_id) VALUES (99); SELECT lo_from_bytea(0, 'test');
     INSERT INTO schema_migrations VALUES (6, false)`,
  );
  await branches.run('main', `ALTER TABLE users ADD city text; INSERT INTO users (name) VALUES ('Cy')`);
  // The empty table cannot show a USING clause, and the test rows were written together with the migration.
  const { conflicts } = await branches.merge('bare', { prefer: 'theirs' });
  assert.deepEqual(
    conflicts.map(({ kind, table_name: table, column = '' }) => `${kind} ${table}.${column}`),
    ['unproven users.age', 'unproven users.', 'unproven notes.'],
  );
  const resolve = Object.fromEntries(conflicts.map(({ id }) => [id, { take: 'theirs' } as const]));
  const unconfirmed = await branches.ask('bare', { resolve });
  assert.match(JSON.stringify(unconfirmed.body), /"name":"confirm_unverified".*migration 6 is not run/);
  assert.equal(await branches.run('main', 'SELECT version FROM schema_migrations'), '5');
  const merged = (await branches.ask('bare', { resolve }, { confirm_unverified: true })).body as MergeAnswer;
  assert.deepEqual(merged.conflicts, []);
  assert.match(merged.notes.join('\n'), /schema-only branch or has masked data, so its rows are not merged/);
  const state = `SELECT id, full_name, age, pg_typeof(age), plan, city FROM users ORDER BY id;
    SELECT (SELECT count(*) FROM notes), (SELECT count(*) FROM pg_largeobject_metadata), version,
      nextval('users_id_seq') < 100 FROM schema_migrations`;
  assert.equal(
    await branches.run('main', state),
    '1|Ann|30|bigint|free|\n2|Bob|40|bigint|free|\n3|Cy||bigint|free|\n0|0|6|t',
  );
});

test('a repeated schema-only merge applies only new changes, and dropping data conflicts', async () => {
  await branches.create('child', 'bare');
  await branches.run('child', 'DELETE FROM notes; DELETE FROM users; ALTER TABLE notes RENAME TO memos');
  await branches.run('child', 'ALTER TABLE users DROP fax');
  const { conflicts } = await branches.merge('child');
  assert.deepEqual(
    conflicts.map(({ table_name: table, column }) => [table, column]),
    [['users', 'fax']],
  );
  const merged = await branches.merge('child', { prefer: 'theirs' });
  assert.match(merged.schema_statements.join('\n'), /^ALTER TABLE .*notes RENAME TO memos\n.*DROP COLUMN "fax"$/s);
  assert.equal(await branches.run('main', 'SELECT count(*) FROM users; SELECT count(*) FROM memos'), '3\n0');
});

test('a cherry-pick copies rows of a schema-only branch', async () => {
  await branches.run('child', `INSERT INTO users (id, full_name) VALUES (500, 'seed')`);
  await branches.merge('child', { cherry_pick: [{ table: 'users', keys: [['500']] }] });
  assert.equal(await branches.run('main', 'SELECT full_name FROM users WHERE id > 3'), 'seed');
});
