import assert from 'node:assert/strict';
import { test } from 'node:test';
import { World } from '../../../../test/harness/fake-world.ts';
import { restrictCopies } from '../../access/restriction.ts';

test('a snapshot that an earlier release left with a backup moves to the branch that has replaced it', async () => {
  await using world = new World();
  const { project, branch: main } = await world.control.projects.create({});
  const take = async (name: string) => (await world.control.snapshots.create(project.id, main.id, { name })).snapshot;
  const [open, restricted] = [await take('open'), await take('restricted')];
  world.nowMs += 1000;
  const restore = () => world.control.snapshots.restore(project, open.holder!, { finalize_restore: true });
  await restore();
  const { branch: last } = await restore();
  const ofBackup = await take('of the backup');
  world.metadata.update('branches', open.id, { parent_id: main.id });
  world.metadata.update('branches', restricted.id, { parent_id: main.id, restricted: 1 });
  await world.restart();
  assert.deepEqual(
    [open, restricted, ofBackup].map(({ holder }) => world.control.snapshots.targetOf(project.id, holder!, {})),
    [last.id, main.id, main.id],
  );
});

test('a branch that an earlier release restored from a snapshot is restricted with its original', async () => {
  await using world = new World();
  const { project, branch: main } = await world.control.projects.create({});
  const ids: string[] = [];
  for (const name of ['kept', 'deleted']) {
    const { snapshot } = await world.control.snapshots.create(project.id, main.id, { name });
    const { branch } = await world.control.snapshots.restore(project, snapshot.holder!, { name });
    world.metadata.update('branches', branch.id, { copy_of: null });
    if (name === 'deleted') world.control.snapshots.delete(project.id, snapshot.holder!);
    ids.push(branch.id);
  }
  await world.restart();
  world.metadata.update('branches', main.id, { restricted: 1, protected: 1 });
  restrictCopies(world.metadata, project.id);
  for (const id of ids) assert.equal(world.control.branches.get(project.id, id).restricted, 1);
});
