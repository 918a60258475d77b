import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Ask } from '../client/ask.ts';
import { connectionStringCommand } from './connect.ts';
import { CliError } from '../../base/cli-error.ts';
import { projectsCommand } from './projects.ts';
import { rolesCommand } from './roles.ts';
import { storageCommand } from '../admin/storage.ts';
import { ServedWorld } from '../../../test/clients/served-world.ts';
import type { PgBuild } from '../../api/settings/pg-builds.ts';
import { planBuildChange } from '../../control/upgrade/build-differences.ts';
import type { ImportSource } from '../../pg-tools/import-source.ts';
import { openProject } from '../client/context.ts';
import { chooseImportBuild } from '../data/import-build.ts';
import { targetsOf } from './extension-sources.ts';

test('projects can be deleted, recovered and purged, and reset-password prints a password', async () => {
  await using served = await ServedWorld.open();
  const { world, context } = served;
  const run = async (commandLine: string, ask?: Ask): Promise<string> => {
    const commands = {
      projects: projectsCommand(context, () => ask),
      storage: storageCommand(context),
      roles: rolesCommand(context),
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
  await fails('projects delete --yes shop --now', /several projects/);
  assert.match(await run(`projects delete --yes ${project.id} --now`), /deleted project shop .* permanently/);
  await fails(`projects recover ${project.id}`, /no deleted project/);
  assert.deepEqual(names(), ['other', 'shop']);

  await world.control.projects.create({ name: 'secret', store_passwords: false });
  await assert.rejects(
    run('connection-string --project secret'),
    /store_passwords: false.*strata roles reset-password/,
  );
  assert.match(await run('roles reset-password --project secret'), /postgresql:\/\/stratadb_owner:\w+@.*\/stratadb/);
});

function buildOf(pgVersion: number, name: string, fullVersion: string, features: PgBuild['features']): PgBuild {
  const flags = { isFallback: name === 'npm', isChoosable: true, isDefault: name === 'npm', reason: '' };
  return { name, pgVersion, fullVersion, features, state: 'installed', libraries: {}, ...flags };
}

test('an import chooses a build with LZ4 for a source that compresses with it by default', async () => {
  await using served = await ServedWorld.open();
  const builds = [buildOf(17, 'npm', '17.12', ['icu']), buildOf(17, 'conda-forge', '17.10', ['icu', 'lz4'])];
  Object.assign(served.world.computes, { builds: async () => builds });
  await served.world.control.projects.create({});
  const { api } = await openProject(served.context, { output: 'table' });
  const chosenFor = async (method: string) => {
    const properties = { settings: [{ role: null, config: `default_toast_compression=${method}` }] };
    const ask = async () => ({ lz4: false, icu: false, extensions: [] });
    return (await chooseImportBuild(api, { ask, properties } as unknown as ImportSource, 17)).pgBuild;
  };
  assert.deepEqual([await chosenFor('pglz'), await chosenFor('lz4')], [undefined, 'conda-forge']);
});

test('an extension for another major is compiled for the build that an upgrade would use', async () => {
  for (const [version, features, expected] of [
    ['17.10', ['icu', 'lz4'], 'conda-forge'],
    ['17.12', ['icu', 'lz4'], 'npm'],
    ['17.10', ['icu'], 'npm'],
  ] as const) {
    await using served = await ServedWorld.open();
    const { world, context } = served;
    const builds = [
      buildOf(17, 'distribution', version, features),
      buildOf(18, 'conda-forge', '18.6', ['icu', 'lz4']),
      buildOf(18, 'npm', '18.7', ['icu']),
    ];
    Object.assign(world.computes, {
      builds: async (major: number | null) => builds.filter(({ pgVersion }) => pgVersion === (major ?? pgVersion)),
    });
    const { branch } = await world.control.projects.create({}, 'distribution');
    const targets = await targetsOf(context, { output: 'table', pgVersion: [18] }, true);
    assert.deepEqual(targets, [{ pgVersion: 18, pgBuild: expected }]);
    assert.equal((await planBuildChange(world.control.context, branch, { pg_version: 18 })).toBuild, expected);
  }
});
