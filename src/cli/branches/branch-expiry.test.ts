import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ServedWorld } from '../../../test/clients/served-world.ts';
import { branchesCommand } from './branches.ts';

test("a branch's expiration can be set at creation, changed later and removed", async () => {
  await using served = await ServedWorld.open();
  const run = async (...words: string[]): Promise<string> => {
    await branchesCommand(served.context).parseAsync(words, { from: 'user' });
    return served.printed;
  };
  await served.world.control.projects.create({});
  const inHours = (hours: number) =>
    new RegExp(new Date(served.context.now() + hours * 3_600_000).toISOString().slice(0, 13));
  assert.match(await run('create', '--name', 'dev', '--expires-in', '36h'), inHours(36));
  assert.match(await run('list'), /EXPIRES\n/);
  assert.match(
    await run('set-expiration', 'dev', '--expires-at', '2039-01-31 12:00 UTC'),
    /expires at 2039-01-31T12:00:00.000Z$/,
  );
  assert.match(await run('set-expiration', 'dev', '--never'), /does not expire$/);
  assert.doesNotMatch(await run('list'), /EXPIRES/);
  await assert.rejects(run('set-expiration', 'dev'), /no expiration specified/);
  await assert.rejects(run('set-expiration', 'dev', '--expires-at', 'noon', '--expires-in', '1h'), /both/);
  await assert.rejects(run('set-expiration', 'main', '--expires-in', '1h'), /default branch/);
});
