import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Ask } from '../client/ask.ts';
import { databasesCommand } from './databases.ts';
import { CliError } from '../../base/cli-error.ts';
import { rolesCommand } from './roles.ts';
import { schemaDiffCommand } from '../branches/schema-diff.ts';
import { ServedWorld } from '../../../test/clients/served-world.ts';

test('databases and roles can be managed from the CLI, and schema-diff compares schemas', async () => {
  await using served = await ServedWorld.open();
  const { world, context } = served;
  const run = async (words: readonly string[], ask?: Ask): Promise<string> => {
    const commands = {
      databases: databasesCommand(context, () => ask),
      roles: rolesCommand(context, () => ask),
      'schema-diff': schemaDiffCommand(context),
    };
    const [name, ...others] = words;
    await commands[name as keyof typeof commands].parseAsync(others, { from: 'user' });
    return served.printed;
  };
  const fails = (words: readonly string[], message: RegExp, ask?: Ask) =>
    assert.rejects(run(words, ask), (error) => error instanceof CliError && message.test(error.message));
  const { branch } = await world.control.projects.create({});
  assert.match(await run(['roles', 'create', 'Ann B']), /^role +Ann B\npassword +\w{12,}$/);
  assert.match(await run(['roles', 'create', 'team', '--no-login']), /^role +team$/);
  assert.match(await run(['roles', 'list']), /\nAnn B +yes .*\nstratadb_owner +yes .*\nteam +no /);
  assert.match(await run(['roles', 'reset-password', 'Ann B']), /password/);

  assert.match(
    await run(['databases', 'create', 'a/b']),
    /created database a\/b with owner stratadb_owner on branch main/,
  );
  await run(['databases', 'create', 'notes', '--owner', 'Ann B']);
  await fails(
    ['databases', 'create', 'more', '--owner', 'bob'],
    /no role "bob" \(existing roles, including those created with SQL: Ann B, /,
  );
  assert.match(await run(['databases', 'rename', 'a/b', 'c']), /renamed database a\/b to c/);
  assert.match(await run(['databases', 'change-owner', 'c', 'Ann B']), /database c is now owned by Ann B/);
  const listed = JSON.parse(await run(['databases', 'list', '-o', 'json'])) as { name: string; owner_name: string }[];
  assert.deepEqual(
    listed.map((each) => [each.name, each.owner_name]),
    [
      ['stratadb', 'stratadb_owner'],
      ['c', 'Ann B'],
      ['notes', 'Ann B'],
    ],
  );
  await fails(['databases', 'delete', 'c', '--branch', 'main'], /nothing was deleted/, async (question) => {
    assert.match(question, /Delete database c on branch main/);
    return 'no';
  });
  assert.match(await run(['databases', 'delete', 'c'], async () => 'c'), /deleted database c/);
  await fails(['databases', 'delete', 'c', '--yes'], /no database "c"/);
  assert.match(await run(['roles', 'delete', 'team', '--yes'], () => assert.fail('it asked')), /deleted role team/);

  await fails(['schema-diff', 'main'], /main has no parent/);
  assert.equal(await run(['schema-diff', 'main', 'main']), 'the schemas are the same');
  const byObject = ['schema-diff', 'main', 'main', '--by-object'];
  assert.deepEqual((await run(byObject)).split('\n').slice(1), [
    'added    table   public.notes',
    'renamed  column  public.orders.total  was sum',
  ]);
  const { databases } = JSON.parse(await run([...byObject, '-o', 'json'])) as { databases: { name: string }[] };
  assert.equal(databases[0]!.name, 'shop');
  world.computes.schemas.set(branch.timeline_id, 'CREATE TABLE a ();');
  const lsn = world.storage.commit(branch.timeline_id, world.nowMs * 1000).toString(16);
  const since = await run(['schema-diff', 'main', '--from', `0/${lsn}`, '--database', 'stratadb']);
  assert.match(since, /^--- a\/stratadb\n\+\+\+ b\/stratadb\n@@ .*\n -- stratadb\n\+CREATE TABLE a \(\);/);
});
