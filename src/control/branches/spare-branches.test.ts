import assert from 'node:assert/strict';
import { test } from 'node:test';
import { fails, World } from '../../../test/harness/fake-world.ts';
import { prepareRole } from '../endpoints/catalog.ts';
import { heldBy } from '../metadata/conditions.ts';
import { changeQuota, projectHolder } from '../quotas/quota-records.ts';
import type { BranchCreateOptions } from './branches.ts';

/** Creates a project and three sibling branches, and connects to each. */
async function withSeries(world: World) {
  const { control, metadata } = world;
  const { project, branch: main } = await control.projects.create({});
  const connect = async (endpointId: string) => {
    const request = { endpointId, serverAddress: '127.0.0.1', clientAddress: '127.0.0.1' };
    (await control.wake(request, new AbortController().signal)).settled();
    await control.operations.idle();
  };
  await connect(control.endpoints.records.writerOf(main.id)!.id);
  const { branch: parent, endpoints } = await control.branches.create(project, { name: 'parent' }, [{}]);
  await connect(endpoints[0]!.id);
  const create = (options: BranchCreateOptions = {}, endpoint = {}) =>
    control.branches.create(project, { parent_id: parent.id, firstPassword: prepareRole(''), ...options }, [endpoint]);
  const spare = () => metadata.get(heldBy('temporary', 'spare'));
  for (let count = 0; count < 3; count++) {
    assert.equal(spare(), undefined);
    await connect((await create()).endpoints[0]!.id);
  }
  const isGone = async (row: { timeline_id: string }): Promise<boolean> => {
    await control.operations.idle();
    const isRunning = [...world.computes.specs.values()].some(({ timelineId }) => timelineId === row.timeline_id);
    return !isRunning && !world.storage.timelines.has(row.timeline_id);
  };
  return { project, parent, create, connect, spare, isGone };
}

test('a spare is hidden, and becomes the requested branch with a running compute and its own password', async () => {
  await using world = new World();
  const { project, parent, create, connect, spare } = await withSeries(world);
  const { branches, endpoints, catalog } = world.control;
  const hidden = spare()!;
  const { id: endpointId } = endpoints.records.writerOf(hidden.id)!;
  assert.equal(world.computes.specs.get(endpointId)?.timelineId, hidden.timeline_id);
  assert.equal(branches.count(project.id), 5);
  await assert.rejects(connect(endpointId), fails('not-found'));

  const { branch, endpoints: made } = await create({ name: 'next' }, { suspend_timeout_seconds: 77 });
  assert.deepEqual(
    [branch.id, branch.name, branch.kind, branch.state, branch.parent_id, branch.inherited_secrets],
    [hidden.id, 'next', 'branch', 'ready', parent.id, null],
  );
  assert.deepEqual([made[0]!.id, made[0]!.state, made[0]!.suspend_timeout_seconds], [endpointId, 'active', 77]);
  const [role] = catalog.roles(branch.id);
  assert.equal(world.computes.catalogs.get(endpointId)!.passwords[0]!.scramVerifier, role!.scram_verifier);
  assert.notEqual(role!.scram_verifier, catalog.roles(parent.id)[0]!.scram_verifier);
  assert(catalog.password(role!));

  await world.control.operations.idle();
  assert.equal(spare(), undefined, 'the next spare waits for a client of this branch');
  await connect(endpointId);
  assert.notEqual(spare(), undefined);
});

test('a branch does not come from a spare that lacks a commit of the parent', async () => {
  await using world = new World();
  const { parent, create, spare } = await withSeries(world);
  const hidden = spare()!;
  const lsn = world.storage.commit(parent.timeline_id, world.nowMs * 1000);
  const { branch } = await create();
  assert.equal(branch.ancestor_lsn, lsn);
  assert.notEqual(branch.timeline_id, hidden.timeline_id);
});

test('a request whose compute would start differently removes the spare, and gets an ordinary branch', async () => {
  await using world = new World();
  const { create, spare, isGone } = await withSeries(world);
  const hidden = spare()!;
  const { branch, endpoints } = await create({ name: 'next' }, { settings: { pg_settings: { work_mem: '1234' } } });
  assert.deepEqual([branch.name, endpoints[0]!.state], ['next', 'idle']);
  assert(await isGone(hidden));
});

test('a disabled endpoint does not come from a spare', async () => {
  await using world = new World();
  const { endpoints } = await (await withSeries(world)).create({}, { disabled: true });
  assert.deepEqual([endpoints[0]!.disabled, endpoints[0]!.state], [1, 'idle']);
});

test("a spare's compute stops if the quota of its branch has no room for it", async () => {
  await using world = new World();
  const { project, create, spare } = await withSeries(world);
  const hidden = spare()!;
  for (const { id } of world.control.endpoints.records.active())
    world.computes.samples.set(id, { clientCount: 1, subscriptionNames: [], autovacuumWorkerCount: 0 });
  changeQuota(world.metadata, projectHolder(project.id), { active_computes: 1 });
  const { branch, endpoints } = await create();
  assert.deepEqual([branch.id, endpoints[0]!.state], [hidden.id, 'idle']);
  assert.equal(world.computes.running(endpoints[0]!.id), undefined);
  assert.equal(branch.inherited_secrets, 'passwords', 'the next start repeats the replacement');
});

for (const end of ['a restriction of its parent', 'the deletion of its parent', 'its project', 'a stop', 'a crash']) {
  test(`a spare ends with ${end}`, async () => {
    await using world = new World();
    const { project, parent, spare, isGone } = await withSeries(world);
    const hidden = spare()!;
    if (end.includes('restriction')) world.metadata.update('branches', parent.id, { restricted: 1 });
    else if (end.includes('deletion')) world.control.branches.remove(parent);
    else if (end === 'its project') world.control.deletedProjects.delete(project.id);
    else if (end === 'a stop') await world.control.close();
    else {
      world.die();
      await world.restart();
      await world.control.operations.idle();
    }
    assert(await isGone(hidden));
  });
}

test('a host that is short of memory prepares no spare', async () => {
  await using world = new World();
  world.computes.capacity = 8;
  assert.equal((await withSeries(world)).spare(), undefined);
});
