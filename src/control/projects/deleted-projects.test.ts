import assert from 'node:assert/strict';
import { test } from 'node:test';
import { rawSql } from '../../../test/raw-sql.ts';
import { StrataError } from '../../base/errors.ts';
import { endpointForClient } from '../endpoints/client-endpoint.ts';
import { World } from '../../../test/harness/fake-world.ts';

const DAY_MS = 86_400_000;

const client = { user: 'u', database: 'd', serverAddress: '127.0.0.1', clientAddress: '127.0.0.1' };

const isNotFound = (error: unknown) => error instanceof StrataError && error.code === 'not-found';

async function worldWithDeletedProject() {
  const world = new World();
  const { project, branch, endpoint } = await world.control.projects.create({ name: 'shop' });
  const child = await world.control.branches.create(project, { name: 'dev' }, [{ type: 'read_write' }]);
  await world.control.operations.idle();
  const uri = world.control.connectionUri(endpoint, 'stratadb_owner', 'stratadb');
  const row = world.control.deletedProjects.delete(project.id);
  await world.control.operations.idle();
  return { world, project, branch, endpoint, child, uri, row };
}

test('a deleted project is hidden, its computes stop, and its name can be reused', async () => {
  const { world, project, branch, endpoint, row } = await worldWithDeletedProject();
  await using _ = world;
  const { control, computes } = world;
  assert.equal(row.recoverable_until, world.nowMs + 7 * DAY_MS);
  assert.equal(computes.running(endpoint.id), undefined);
  assert.deepEqual(control.projects.list({ limit: 10 }).items, []);
  for (const look of [
    () => control.projects.get(project.id),
    () => control.branches.get(project.id, branch.id),
    () => control.endpoints.records.get(project.id, endpoint.id),
    () => endpointForClient(control.context.metadata, { ...client, endpointId: endpoint.id }),
    () => control.deletedProjects.recover('other'),
  ]) {
    assert.throws(look, isNotFound);
  }
  await assert.rejects(control.endpoints.lifecycle.wake(endpoint.id), isNotFound);
  const other = await control.projects.create({ name: 'shop' });
  assert.throws(() => control.deletedProjects.recover(other.project.id), isNotFound);
  assert.deepEqual(
    control.projects.list({ limit: 10 }, { recoverable: 'true' }).items.map(({ id }) => id),
    [project.id],
  );
});

test('a deleted project is recovered with its branches and passwords, even after a restart', async () => {
  const { world, project, endpoint, child, uri } = await worldWithDeletedProject();
  await using _ = world;
  const before = world.storage.timelines.size;
  world.nowMs += 7 * DAY_MS - 1;
  await world.restart();
  world.control.deletedProjects.removeExpired();
  await world.control.operations.idle();
  assert.equal(world.storage.timelines.size, before);
  const { control } = world;
  const recovered = control.deletedProjects.recover(project.id);
  assert.deepEqual([recovered.deleted_at, recovered.recoverable_until], [null, null]);
  assert.equal(control.branches.get(project.id, child.branch.id).name, 'dev');
  await control.endpoints.lifecycle.wake(endpoint.id);
  assert.equal(control.connectionUri(endpoint, 'stratadb_owner', 'stratadb'), uri);
  assert.equal(control.branches.defaultBranch(project.id).name, 'main');
});

test('a deleted project is purged with all its data after seven days', async () => {
  const { world, project } = await worldWithDeletedProject();
  await using _ = world;
  world.nowMs += 7 * DAY_MS;
  assert.throws(() => world.control.deletedProjects.recover(project.id), isNotFound);
  world.control.deletedProjects.removeExpired();
  await world.control.operations.idle();
  assert.equal(world.storage.timelines.size, 1, 'only the template is left');
  for (const table of ['projects', 'branches', 'endpoints', 'roles', 'databases', 'operations']) {
    assert.deepEqual(world.control.context.metadata.all(rawSql(`SELECT * FROM ${table}`)), [], table);
  }
});

test('a deleted project can be purged early, and a restart resumes the purge', async () => {
  const { world, project } = await worldWithDeletedProject();
  await using _ = world;
  const comesToStorage = new Promise<void>((resolve) => {
    world.storage.deleteTimeline = () => {
      resolve();
      return new Promise(() => {});
    };
  });
  world.control.deletedProjects.remove(project.id);
  assert.throws(() => world.control.deletedProjects.recover(project.id), isNotFound);
  await comesToStorage;
  world.die();
  Reflect.deleteProperty(world.storage, 'deleteTimeline');
  await world.restart();
  await world.control.operations.idle();
  assert.equal(world.storage.timelines.size, 1, 'only the template is left');
  assert.deepEqual(world.control.context.metadata.all(rawSql('SELECT * FROM projects')), []);
});

test('purging a project deletes all its timelines, even one that a temporary branch is using', async () => {
  await using world = new World();
  const { control } = world;
  const { project, branch } = await control.projects.create({ name: 'shop' });
  await control.pastBranches.use(project.id, { branchId: branch.id, isWritten: true }, async () => {
    control.deletedProjects.remove(project.id);
    await control.operations.idle();
  });
  await control.operations.idle();
  assert.deepEqual(control.operations.unfinished(), []);
  assert.equal(world.storage.timelines.size, 1, 'only the template is left');
});
