import assert from 'node:assert/strict';
import { test } from 'node:test';
import { World } from '../../../test/harness/fake-world.ts';
import type { PgBuild } from '../../api/settings/pg-builds.ts';
import { planBuildChange } from '../upgrade/build-differences.ts';
import { replaceBuild } from '../metadata/branch-versions.ts';
import { buildRecorder } from '../metadata/migrations/builds.ts';
import { trackOwnBuilds } from './pg-builds.ts';

test('a build whose directory is gone is replaced only by one with its ICU, its LZ4 and its fixes', async () => {
  await using world = new World();
  const { branch } = await world.control.projects.create({});
  await world.control.operations.idle();
  replaceBuild(world.metadata, 17, null, '/opt/a/bin');
  const { context } = world.control;
  const startWith = async (name: string, changes: Partial<PgBuild> = {}) => {
    const flags = { isFallback: true, isChoosable: true, isDefault: true, reason: '' };
    const contents = { fullVersion: '17.10', libraries: { icu: '72' }, features: ['icu', 'lz4'] } as const;
    const build: PgBuild = { name, pgVersion: 17, state: 'installed', ...flags, ...contents, ...changes };
    await trackOwnBuilds({ ...context, computeAdmin: { ...context.computeAdmin, builds: async () => [build] } });
    return world.metadata.byId('branches', branch.id)!.pg_build;
  };
  assert.equal(await startWith('/opt/b/bin'), '/opt/a/bin', 'nothing is known about the earlier build');
  await startWith('/opt/a/bin');
  for (const changes of [{ libraries: { icu: '78' } }, { features: [] }, { fullVersion: '17.9' }]) {
    assert.equal(await startWith('/opt/b/bin', changes), '/opt/a/bin');
  }
  assert.equal(await startWith('/opt/b/bin', { fullVersion: '17.12' }), '/opt/b/bin');
});

function fallbackBuild(name: string): PgBuild {
  const flags = { isFallback: true, isChoosable: true, isDefault: true, reason: '' };
  return { name, pgVersion: 17, fullVersion: '17.10', state: 'installed', libraries: {}, features: [], ...flags };
}

async function projectOn(world: World, pgBuild: string | null) {
  const { branch } = await world.control.projects.create({}, pgBuild);
  await world.control.operations.idle();
  const { context } = world.control;
  return {
    row: () => world.metadata.byId('branches', branch.id)!,
    listing: (builds: typeof context.computeAdmin.builds) => ({
      ...context,
      computeAdmin: { ...context.computeAdmin, builds },
    }),
  };
}

test('a build is not replaced while an agent does not answer', async () => {
  await using world = new World();
  const { row, listing } = await projectOn(world, '/opt/a/bin');
  await trackOwnBuilds(listing(async () => [fallbackBuild('/opt/a/bin')]));
  await trackOwnBuilds(listing(async (_major, _dirs, needsAll) => (needsAll ? [] : [fallbackBuild('/opt/b/bin')])));
  assert.equal(row().pg_build, '/opt/a/bin');
});

test('builds are recorded once an agent answers, and agents that disagree are not asked in each round', async () => {
  await using world = new World();
  const { row, listing } = await projectOn(world, null);
  let [nowMs, askCount] = [1, 0];
  let builds: PgBuild[] = [];
  const context = listing(async () => {
    askCount++;
    return builds;
  });
  const record = buildRecorder({ ...context, now: () => nowMs }, 100);
  await record();
  builds = [{ ...fallbackBuild('npm'), isFallback: false }];
  await record();
  await record();
  assert.equal(askCount, 3);
  builds = [fallbackBuild('npm')];
  nowMs += 100;
  await record();
  assert.equal(row().pg_build, 'npm');
});

test('an upgrade is rejected if the new build is unknown', async () => {
  await using world = new World();
  const { row, listing } = await projectOn(world, 'distribution');
  const context = listing(async (major) => (major === 17 ? [fallbackBuild('distribution')] : []));
  const config = { ...context.config, availablePgVersions: [17, 18] as const };
  await assert.rejects(planBuildChange({ ...context, config }, row(), { pg_version: 18 }), { code: 'unavailable' });
});
