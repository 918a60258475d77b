import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { fails, World } from '../../../test/harness/fake-world.ts';
import { resetPassword } from '../branches/catalog-changes.ts';

async function withReplica(world: World) {
  const { project, branch, endpoint: writer } = await world.control.projects.create({});
  const replica = world.control.endpoints.records.create(project, branch, { type: 'read_only' });
  return { project, branch, writer, replica };
}

test('a branch can have several read-only endpoints, and lists its read-write one first', async () => {
  await using world = new World();
  const { endpoints } = world.control;
  const { project, branch, writer, replica } = await withReplica(world);
  endpoints.records.create(project, branch, { type: 'read_only' });
  assert.throws(() => endpoints.records.create(project, branch, {}), fails('conflict', writer.id));
  endpoints.lifecycle.remove(writer);
  await world.control.operations.idle();
  const next = endpoints.records.create(project, branch, {});
  const all = endpoints.records.ofBranch(branch.id);
  assert.equal(all.length, 3);
  assert.equal(all[0]?.id, next.id);
  assert(all.some(({ id }) => id === replica.id));
});

test('only the first start of a read replica wakes the primary', async () => {
  await using world = new World();
  const { endpoints } = world.control;
  const { project, writer, replica } = await withReplica(world);
  await endpoints.lifecycle.wake(replica.id);
  assert.deepEqual(world.computes.calls, [`start ${writer.id}`, `start ${replica.id}`]);
  const { readOnly, catalog } = world.computes.specs.get(replica.id)!;
  assert.deepEqual([readOnly, catalog], [true, undefined]);
  for (const id of [writer.id, replica.id]) endpoints.lifecycle.suspend(project.id, id);
  await world.control.operations.idle();
  world.computes.calls.length = 0;
  await endpoints.lifecycle.wake(replica.id);
  assert.deepEqual(world.computes.calls, [`start ${replica.id}`]);
});

test('waking a replica of a branch that has no WAL of its own first starts a primary', async () => {
  await using world = new World();
  const { branches, endpoints, operations } = world.control;
  const { project, replica } = await withReplica(world);
  await endpoints.lifecycle.wake(replica.id);
  const copy = await branches.create(project, { name: 'copy' }, [{ type: 'read_only' }]);
  await operations.idle();
  world.storage.unwritten.add(copy.branch.timeline_id);
  world.computes.calls.length = 0;
  const woken = endpoints.lifecycle.wake(copy.endpoints[0]!.id);
  while (world.computes.calls.length === 0) await sleep(1);
  await sleep(20);
  assert.equal(world.computes.calls.length, 1, 'it stays until there is something to follow');
  world.storage.unwritten.clear();
  await woken;
  await operations.idle();
  const [writing, ...others] = world.computes.calls;
  assert.match(writing!, /^start ep-/);
  assert.notEqual(writing, `start ${copy.endpoints[0]!.id}`);
  assert(others.includes(`start ${copy.endpoints[0]!.id}`));
  assert.deepEqual(
    endpoints.records.ofBranch(copy.branch.id).map(({ type }) => type),
    ['read_only'],
  );
});

test('a new password reaches running read replicas while the primary is suspended', async () => {
  await using world = new World();
  const { control } = world;
  const { project, branch, writer, replica } = await withReplica(world);
  await control.endpoints.lifecycle.wake(replica.id);
  control.endpoints.lifecycle.suspend(project.id, writer.id);
  await control.operations.idle();
  await resetPassword(control, branch, 'stratadb_owner');
  while (world.computes.running(writer.id) === undefined) await sleep(1);
  await control.operations.idle();
  assert.equal(world.computes.catalogs.get(writer.id)?.passwords.length, 1);
});

test("changeStopped suspends a branch's read replicas before it runs the change", async () => {
  await using world = new World();
  const { endpoints } = world.control;
  const { branch, replica } = await withReplica(world);
  await endpoints.lifecycle.wake(replica.id);
  let running: unknown = 'not asked';
  await endpoints.lifecycle.changeStopped([branch.id], () => {
    running = world.computes.running(replica.id);
  });
  assert.equal(running, undefined);
});
