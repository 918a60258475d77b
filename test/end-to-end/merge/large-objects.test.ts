/** Tests that large objects are compared and merged like rows, with their owners' privileges. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { MergedBranches } from './merged-branches.ts';
import { TestPlatform } from '../../harness/platform.ts';

let platform: TestPlatform;
let branches: MergedBranches;
before(async () => {
  platform = await TestPlatform.start();
  branches = await MergedBranches.of(platform);
  await branches.run(
    'main',
    `CREATE ROLE ann; CREATE TABLE files (name text PRIMARY KEY, object oid);
     INSERT INTO files VALUES ('a', lo_from_bytea(1001, 'first')), ('b', lo_from_bytea(1002, 'second')),
       ('c', lo_from_bytea(1003, 'third'))`,
  );
});
after(() => platform.destroy());

const files = (branch: string) =>
  branches.run(branch, "SELECT string_agg(encode(lo_get(object), 'escape'), ' ' ORDER BY name) FROM files");

test('large object changes are merged together with rows, and can be undone', async () => {
  await branches.create('dev');
  await branches.run(
    'dev',
    `SELECT lo_put(1001, 0, 'FIRST'); SELECT lo_unlink(1002); DELETE FROM files WHERE name = 'b'; INSERT INTO files
      VALUES ('d', lo_from_bytea(1004, 'fourth'));
     ALTER LARGE OBJECT 1004 OWNER TO ann; GRANT SELECT ON LARGE OBJECT 1004 TO stratadb_owner;
       COMMENT ON LARGE OBJECT 1004 IS 'of Ann'`,
  );
  await branches.run('main', "SELECT lo_put(1003, 0, 'THIRD')");
  const { stdout } = await platform.cli(['branches', 'diff', 'dev']);
  assert.match(stdout, /pg_catalog\.pg_largeobject +1 +1 +1$/m);
  const rows = await platform.cli(['branches', 'diff', 'dev', '--table', 'pg_largeobject', '--rows']);
  assert.match(rows.stdout, /1001.*5 bytes/);
  const patch = await platform.cli(['branches', 'diff', 'dev', '--sql']);
  assert.match(patch.stdout, /^-- .*large objects differ but are not included in this patch/m);
  assert.doesNotMatch(patch.stdout, /(INSERT INTO|UPDATE|DELETE FROM).*pg_largeobject/);
  await branches.merge('dev', { preview: true });
  assert.equal(await files('main'), 'first second THIRD');
  const { conflicts, tables } = await branches.merge('dev');
  assert.deepEqual(conflicts, []);
  assert(tables.some(({ name, inserted_rows: inserted }) => name === 'pg_largeobject' && inserted === 1));
  assert.equal(await files('main'), 'FIRST THIRD fourth');
  const owner =
    `SELECT pg_get_userbyid(lomowner) || ': ' || obj_description(oid, 'pg_largeobject') ` +
    'FROM pg_largeobject_metadata WHERE oid = 1004';
  assert.equal(await branches.run('main', owner), 'ann: of Ann');
  const again = await branches.merge('dev');
  assert.deepEqual([again.conflicts, again.tables], [[], []]);

  await branches.run('main', "SELECT lo_put(1003, 0, 'later')");
  await branches.merge('dev', { undo: true });
  assert.equal(await files('main'), 'first second later');
});

test('a large object whose role is missing in the target conflicts until the role exists', async () => {
  await branches.create('roles');
  await branches.run('roles', 'CREATE ROLE carol; SELECT lo_create(3001); ALTER LARGE OBJECT 3001 OWNER TO carol');
  const { conflicts } = await branches.merge('roles');
  const message =
    'role "carol" has privileges on merged large objects but does not exist in the target branch: create it first';
  assert.deepEqual(
    conflicts.map((each) => each.message),
    [message],
  );
  await branches.run('main', 'CREATE ROLE carol');
  assert.deepEqual((await branches.merge('roles')).conflicts, []);
});

test('large objects with the same OID on both sides conflict, and either side can be chosen', async () => {
  await branches.create('mine');
  for (const branch of ['main', 'mine']) await branches.run(branch, `SELECT lo_from_bytea(2001, '${branch}')`);
  const { conflicts } = await branches.merge('mine');
  assert.deepEqual(
    conflicts.map(({ kind, table_name: table, key, sides }) => [kind, table, key, sides]),
    [['insert_exists', 'pg_largeobject', { loid: '2001' }, ['ours', 'theirs']]],
  );
  const settled = await branches.merge('mine', { resolve: { [conflicts[0]!.id]: { take: 'theirs' } } });
  assert.deepEqual(settled.conflicts, []);
  assert.equal(await branches.run('main', "SELECT encode(lo_get(2001), 'escape')"), 'mine');
});
