import assert from 'node:assert/strict';
import { test } from 'node:test';
import { fails, World } from '../../../test/harness/fake-world.ts';
import { DEV_BRANCH_ANNOTATION } from '../../api/settings/dev-branches.ts';
import { restoreBranch } from '../point-in-time/restores.ts';
import type { EndpointRow } from '../metadata/metadata.ts';

const HOUR_MS = 3_600_000;

async function worldWithBranch(name: string, hours: number | null) {
  const world = new World();
  const { project, branch: main } = await world.control.projects.create({});
  const at = (count: number) => new Date(world.nowMs + count * HOUR_MS).toISOString();
  const create = async (options: object) =>
    (await world.control.branches.create(project, options, [{ type: 'read_write' }])).branch;
  const branch = await create({ name, expires_at: hours === null ? null : at(hours) });
  const update = (id: string, options: object) => world.control.branches.update(project.id, id, options);
  const names = () =>
    world.control.branches
      .all(project.id)
      .map((row) => row.name)
      .toSorted();
  return { world, project, main, branch, at, create, update, names };
}

test('an expired branch is deleted with its computes, even after a restart', async () => {
  const { world, branch, names } = await worldWithBranch('dev', 2);
  await using _ = world;
  assert.equal(branch.ttl_seconds, 7200);
  world.nowMs += 2 * HOUR_MS - 1;
  world.control.dueWork.runOnce();
  assert.deepEqual(names(), ['dev', 'main']);
  await world.restart();
  world.nowMs += 1;
  world.control.dueWork.runOnce();
  assert.deepEqual(names(), ['main']);
});

test("a branch's expiration can be changed or removed, and must be in the future", async () => {
  const { world, branch, at, update, names } = await worldWithBranch('dev', 1);
  await using _ = world;
  assert.equal(update(branch.id, { expires_at: at(3) }).ttl_seconds, 3 * 3600);
  assert.equal(update(branch.id, { name: 'test' }).ttl_seconds, 3 * 3600);
  assert.throws(() => update(branch.id, { expires_at: at(0) }), fails('bad-request', 'future'));
  assert.throws(() => update(branch.id, { expires_at: 'tomorrow' }), fails('bad-request', '"tomorrow"'));
  const stays = update(branch.id, { expires_at: null });
  assert.deepEqual([stays.expires_at, stays.ttl_seconds], [null, null]);
  world.nowMs += 5 * HOUR_MS;
  world.control.dueWork.runOnce();
  assert.deepEqual(names(), ['main', 'test']);
});

test('default and protected branches cannot expire, nor a parent before its children', async () => {
  const { world, project, main, branch, at, create, update, names } = await worldWithBranch('dev', null);
  await using _ = world;
  assert.throws(() => update(main.id, { expires_at: at(1) }), fails('conflict', 'default'));
  assert.throws(() => update(branch.id, { protected: true, expires_at: at(1) }), fails('conflict', 'protected'));
  const child = await create({ name: 'child', parent_id: branch.id });
  assert.throws(() => update(branch.id, { expires_at: at(1) }), fails('conflict', 'child'));
  update(child.id, { expires_at: at(1) });
  update(branch.id, { expires_at: at(1) });
  assert.throws(() => update(child.id, { expires_at: at(2) }), fails('conflict', 'its parent dev'));
  assert.throws(() => update(child.id, { expires_at: null }), fails('conflict', 'its parent dev'));
  assert.throws(() => update(child.id, { protected: true }), fails('conflict', 'protected'));
  assert.throws(() => world.control.branches.setDefault(project.id, child.id), fails('conflict', 'default'));
  assert.equal(world.control.branches.defaultBranch(project.id).id, main.id);
  await assert.rejects(create({ parent_id: branch.id, expires_at: at(2) }), fails('conflict', 'its parent dev'));
  assert.equal((await create({ parent_id: branch.id })).expires_at, world.nowMs + HOUR_MS);
  world.nowMs += HOUR_MS;
  world.control.dueWork.runOnce();
  assert.deepEqual(names(), ['main']);
});

test('resetting a branch restarts its time to live', async () => {
  const { world, project, main, branch } = await worldWithBranch('dev', 2);
  await using _ = world;
  world.nowMs += HOUR_MS;
  await world.control.operations.idle();
  const reset = await restoreBranch(world.control, project.id, branch.id, { source_branch_id: main.id });
  assert.equal(reset.branch.expires_at, world.nowMs + 2 * HOUR_MS);
  assert.equal(reset.backup.expires_at, branch.expires_at);
});

test('the use of a branch of "strata dev" also keeps its ancestors of that kind', async () => {
  const { world, branch: plain, at, create, names } = await worldWithBranch('plain', 10);
  await using _ = world;
  const options = { expires_at: at(10), annotation: { [DEV_BRANCH_ANNOTATION]: 'true' } };
  const first = await create({ ...options, name: 'first' });
  const second = await create({ ...options, name: 'second', parent_id: first.id });
  const third = await create({ ...options, name: 'third', parent_id: second.id });
  await create({ ...options, name: 'unused', parent_id: first.id });
  const capped = await create({ ...options, name: 'capped', parent_id: plain.id });
  world.nowMs += 4 * HOUR_MS;
  for (const { id } of [third, capped].flatMap((each) => world.control.endpoints.records.ofBranch(each.id))) {
    world.control.context.metadata.update('endpoints', id, { last_active: world.nowMs });
  }
  world.nowMs += 10 * HOUR_MS - 1;
  world.control.dueWork.runOnce();
  assert.deepEqual(names().toSorted(), ['first', 'main', 'second', 'third']);
  world.nowMs += 1;
  world.control.dueWork.runOnce();
  assert.deepEqual(names(), ['main']);
});

test('an unused branch of "strata dev" expires although its endpoint never suspends', async () => {
  const { world, at, create, names } = await worldWithBranch('plain', 10);
  await using _ = world;
  const branch = await create({ name: 'dev', expires_at: at(10), annotation: { [DEV_BRANCH_ANNOTATION]: 'true' } });
  const [{ id }] = world.control.endpoints.records.ofBranch(branch.id) as [EndpointRow];
  world.control.context.metadata.update('endpoints', id, { suspend_timeout_seconds: -1 });
  await world.control.endpoints.lifecycle.wake(id);
  world.nowMs += 10 * HOUR_MS;
  world.control.dueWork.runOnce();
  assert.deepEqual(names(), ['main']);
});

test('a branch of "strata dev" expires only after a whole lifetime without use', async () => {
  const { world, branch: plain, at, create, names } = await worldWithBranch('plain', 10);
  await using _ = world;
  const options = { expires_at: at(10), annotation: { [DEV_BRANCH_ANNOTATION]: 'true' } };
  const used = await create({ ...options, name: 'used' });
  await create({ ...options, name: 'unused' });
  world.nowMs += 4 * HOUR_MS;
  for (const { id } of [plain, used].flatMap((each) => world.control.endpoints.records.ofBranch(each.id))) {
    world.control.context.metadata.update('endpoints', id, { last_active: world.nowMs });
  }
  world.nowMs += 10 * HOUR_MS - 1;
  world.control.dueWork.runOnce();
  assert.deepEqual(names(), ['main', 'used']);
  world.nowMs += 1;
  world.control.dueWork.runOnce();
  assert.deepEqual(names(), ['main']);
});
