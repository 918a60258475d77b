import assert from 'node:assert/strict';
import { test } from 'node:test';
import { World } from '../../../test/harness/fake-world.ts';
import type { PgBuild } from '../../api/settings/pg-builds.ts';
import { replaceBuild, trackOwnBuilds } from './pg-builds.ts';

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
