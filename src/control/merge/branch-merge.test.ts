import assert from 'node:assert/strict';
import { test } from 'node:test';
import { World } from '../../../test/harness/fake-world.ts';
import { withBackup } from './branch-merge.ts';

test('a failed merge removes its backup branch, unless a user has begun to use it', async () => {
  await using world = new World();
  const { control } = world;
  const { project, branch } = await control.projects.create({});
  await control.operations.idle();
  const find = (name: string) => control.branches.all(project.id).find((each) => each.name === name);
  for (const name of ['used', 'unused']) {
    const merge = async () => {
      if (name === 'used') control.branches.update(project.id, find(name)!.id, { protected: true });
      throw new Error('the merge fails');
    };
    await assert.rejects(withBackup(control as never, { isCommitted: false } as never, branch, name, merge), /fails/);
  }
  assert.deepEqual([find('used')?.name, find('unused')], ['used', undefined]);
});
