import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Ask } from '../client/ask.ts';
import { connectionStringCommand, resetPasswordCommand } from './connect.ts';
import { CliError } from '../../base/cli-error.ts';
import { projectsCommand } from './projects.ts';
import { storageCommand } from '../admin/storage.ts';
import { ServedWorld } from '../../../test/clients/served-world.ts';

test('projects can be deleted, recovered and purged, and reset-password prints a password', async () => {
  await using served = await ServedWorld.open();
  const { world, context } = served;
  const run = async (commandLine: string, ask?: Ask): Promise<string> => {
    const commands = {
      projects: projectsCommand(context, () => ask),
      storage: storageCommand(context),
      'reset-password': resetPasswordCommand(context),
      'connection-string': connectionStringCommand(context),
    };
    const [name, ...words] = commandLine.split(' ');
    await commands[name as keyof typeof commands].parseAsync(words, { from: 'user' });
    return served.printed;
  };
  const fails = (commandLine: string, words: RegExp, ask?: Ask) =>
    assert.rejects(run(commandLine, ask), (error) => error instanceof CliError && words.test(error.message));
  const names = () =>
    world.control.projects
      .list({ limit: 10 })
      .items.map(({ name }) => name)
      .toSorted();
  const { project } = await world.control.projects.create({ name: 'shop' });
  await world.control.projects.create({ name: 'other' });
  await fails('projects delete shop', /nothing was deleted/, async (question) => {
    assert.match(question, /project shop .* 7 days/);
    return 'shops';
  });
  assert.deepEqual(names(), ['other', 'shop']);
  assert.match(await run('projects delete shop', async () => 'shop '), /deleted project shop .*recover/);
  assert.deepEqual(names(), ['other']);
  assert.match(await run('projects list --deleted'), /RECOVERABLE UNTIL\n.* shop .*\dZ/);
  assert.match(await run('storage'), /\ndeleted project shop uses \d.* --now/);
  await fails('projects recover other', /no deleted project "other" \(deleted projects: .*shop/);
  assert.match(await run('projects recover shop'), /recovered project shop/);
  await run('projects delete shop --yes', () => assert.fail('it asked'));

  await world.control.projects.create({ name: 'shop' });
  // The name `shop` is now ambiguous, because a new project and a deleted project both have it.
  await fails('projects delete shop --now', /several projects/);
  assert.match(await run(`projects delete ${project.id} --now`), /deleted project shop .* permanently/);
  await fails(`projects recover ${project.id}`, /no deleted project/);
  assert.deepEqual(names(), ['other', 'shop']);

  await world.control.projects.create({ name: 'secret', store_passwords: false });
  await assert.rejects(run('connection-string --project secret'), /store_passwords: false.*strata reset-password/);
  assert.match(await run('reset-password --project secret'), /^postgresql:\/\/stratadb_owner:\w+@.*\/stratadb/);
});
