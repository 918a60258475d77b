import assert from 'node:assert/strict';
import { test } from 'node:test';
import { rawSql } from '../../../test/raw-sql.ts';
import { endpointForClient } from '../endpoints/client-endpoint.ts';
import { fails, World } from '../../../test/harness/fake-world.ts';

const DAY_MS = 86_400_000;

async function worldWithDeletedBranch() {
  const world = new World();
  const { project, branch: main } = await world.control.projects.create({});
  const { branch, endpoints } = await world.control.branches.create(project, { name: 'dev' }, [{ type: 'read_write' }]);
  const endpoint = endpoints[0]!;
  await world.control.endpoints.lifecycle.wake(endpoint.id);
  const uri = world.control.connectionUri(endpoint, 'stratadb_owner', 'stratadb');
  const row = world.control.deletedBranches.delete(project.id, branch.id);
  await world.control.operations.idle();
  const names = () =>
    world.control.branches
      .all(project.id)
      .map(({ name }) => name)
      .toSorted();
  return { world, project, main, branch, endpoint, uri, row, names };
}

test('a deleted branch is hidden, its compute stops, and its name can be reused', async () => {
  const { world, project, branch, endpoint, row } = await worldWithDeletedBranch();
  await using _ = world;
  const { control, computes } = world;
  assert.equal(row.recoverable_until, world.nowMs + 7 * DAY_MS);
  assert.equal(computes.running(endpoint.id), undefined);
  assert(computes.calls.includes(`suspend ${endpoint.id}`), 'what only its disk had is in the log');
  const client = {
    user: 'u',
    database: 'd',
    endpointId: undefined,
    serverAddress: endpoint.address!,
    clientAddress: '127.0.0.1',
  };
  for (const look of [
    () => control.branches.get(project.id, branch.id),
    () => control.endpoints.records.get(project.id, endpoint.id),
    () => endpointForClient(control.context.metadata, client),
    () => control.deletedBranches.delete(project.id, branch.id),
  ]) {
    assert.throws(look, fails('not-found'));
  }
  await assert.rejects(control.endpoints.lifecycle.wake(endpoint.id), fails('not-found'));
  assert.equal(control.endpoints.records.list(project.id).length, 1);
  await control.branches.create(project, { name: 'dev' }, []);
  assert.throws(() => control.deletedBranches.recover(project.id, branch.id), fails('conflict', '"dev"'));
});

test('a deleted branch is recovered with its endpoint and passwords, even after a restart', async () => {
  const { world, project, main, branch, endpoint, uri } = await worldWithDeletedBranch();
  await using _ = world;
  world.nowMs += 7 * DAY_MS - 1;
  await world.restart();
  world.control.dueWork.runOnce();
  await world.control.operations.idle();
  const { control } = world;
  const recovered = control.deletedBranches.recover(project.id, branch.id);
  assert.deepEqual([recovered.name, recovered.parent_id, recovered.recoverable_until], ['dev', main.id, null]);
  await control.endpoints.lifecycle.wake(endpoint.id);
  assert.equal(control.connectionUri(endpoint, 'stratadb_owner', 'stratadb'), uri);
  assert.throws(() => control.deletedBranches.recover(project.id, branch.id), fails('not-found', branch.id));
});

test('a deleted branch is purged on request, or once its seven days of recovery have passed', async () => {
  const { world, project, branch, names } = await worldWithDeletedBranch();
  await using _ = world;
  const { control, storage } = world;
  const other = (await control.branches.create(project, { name: 'other' }, [])).branch;
  control.deletedBranches.delete(project.id, other.id);
  control.deletedBranches.remove(project.id, other.id);
  await control.operations.idle();
  assert(!storage.timelines.has(other.timeline_id));
  control.deletedProjects.delete(project.id);
  world.nowMs += 7 * DAY_MS - 1;
  control.deletedProjects.recover(project.id);
  world.nowMs += 1;
  assert.throws(() => control.deletedBranches.recover(project.id, branch.id), fails('not-found'));
  assert(storage.timelines.has(branch.timeline_id));
  control.dueWork.runOnce();
  await control.operations.idle();
  assert(!storage.timelines.has(branch.timeline_id));
  assert.deepEqual(names(), ['main']);
});

test('purging a project also purges its deleted branches', async () => {
  const { world, project } = await worldWithDeletedBranch();
  await using _ = world;
  world.control.deletedProjects.remove(project.id);
  await world.control.operations.idle();
  assert.equal(world.storage.timelines.size, 1, 'only the template is left');
  assert.deepEqual(world.control.context.metadata.all(rawSql('SELECT id FROM branches')), []);
});

test('an expired branch can be recovered, and then no longer expires', async () => {
  const { world, project, branch, names } = await worldWithDeletedBranch();
  await using _ = world;
  const { control } = world;
  control.deletedBranches.recover(project.id, branch.id);
  control.branches.update(project.id, branch.id, { expires_at: new Date(world.nowMs + 1000).toISOString() });
  world.nowMs += 1000;
  control.dueWork.runOnce();
  assert.deepEqual(names(), ['main']);
  assert.equal(control.deletedBranches.recover(project.id, branch.id).expires_at, null);
});
