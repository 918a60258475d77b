import assert from 'node:assert/strict';
import { test } from 'node:test';
import { World } from '../../test/harness/fake-world.ts';
import { examine } from './doctor.ts';

test('doctor does not report a timeline whose branch is removed while storage is listed', async (context) => {
  await using world = new World();
  const { control, storage } = world;
  const { project } = await control.projects.create({});
  const { branch } = await control.branches.create(project, { name: 'brief' }, []);
  await control.operations.idle();
  const listed = await storage.listTimelines();
  assert(listed.timelines.some(({ timelineId }) => timelineId === branch.timeline_id));
  context.mock.method(storage, 'listTimelines').mock.mockImplementationOnce(async () => {
    control.branches.remove(control.context.metadata.byId('branches', branch.id)!, '');
    await control.operations.idle();
    assert.equal(control.context.metadata.byId('branches', branch.id), undefined);
    return listed;
  });
  assert.deepEqual(await examine(control, false), []);
});
