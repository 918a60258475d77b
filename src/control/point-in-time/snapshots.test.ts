import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DEV_BRANCH_ANNOTATION } from '../../api/settings/dev-branches.ts';
import type { ScheduleItem, SnapshotUpdateOptions } from '../../api/v2/snapshots.ts';
import { restrictCopies } from '../access/restriction.ts';
import { db } from '../metadata/query.ts';
import { lastDueMs } from './backup-schedule.ts';
import { fails, World } from '../../../test/harness/fake-world.ts';
import { restoreBranch } from './restores.ts';

const DAY_MS = 86_400_000;

async function worldWithSnapshot() {
  const world = new World();
  const { project, branch: main, endpoint } = await world.control.projects.create({});
  await world.control.endpoints.lifecycle.wake(endpoint.id);
  const lsn = world.storage.commit(main.timeline_id, world.nowMs * 1000);
  const { snapshot } = await world.control.snapshots.create(project.id, main.id, { name: 'v1' });
  const branches = () =>
    world.control.branches
      .all(project.id)
      .map(({ name }) => name)
      .toSorted();
  return { world, project, main, endpoint, lsn, snapshot, id: snapshot.holder!, branches };
}

test("a snapshot preserves a branch's state until deleted, and is not listed as a branch", async () => {
  const { world, project, main, lsn, snapshot, id, branches } = await worldWithSnapshot();
  await using _ = world;
  const { snapshots, operations } = world.control;
  assert.deepEqual([snapshot.ancestor_lsn, snapshot.parent_id, snapshot.name], [lsn, main.id, 'v1']);
  assert.deepEqual(branches(), ['main']);
  await world.restart();
  await assert.rejects(world.control.snapshots.create(project.id, main.id, { name: 'v1' }), fails('conflict', '"v1"'));
  const update = (options: SnapshotUpdateOptions) => world.control.snapshots.update(project.id, id, options);
  assert.equal(update({ expires_at: '2030-01-01T00:00:00Z' }).name, 'v1');
  const renamed = update({ name: 'first' });
  assert.deepEqual([renamed.name, renamed.expires_at], ['first', Date.UTC(2030, 0)]);
  assert.equal(update({ expires_at: null }).expires_at, null);
  assert.throws(() => snapshots.get(project.id, 'snap-none'), fails('not-found', 'snap-none'));
  world.control.dueWork.runOnce();
  assert(world.storage.timelines.has(snapshot.timeline_id));
  world.control.snapshots.delete(project.id, id);
  await operations.idle();
  await world.control.operations.idle();
  assert(!world.storage.timelines.has(snapshot.timeline_id));
});

test("finalizing a snapshot restore moves the original branch's endpoint to the new branch", async () => {
  const { world, project, main, endpoint, lsn, id, branches } = await worldWithSnapshot();
  await using _ = world;
  const { control, storage, computes } = world;
  const uri = control.connectionUri(endpoint, 'stratadb_owner', 'stratadb');
  world.nowMs += 1000;
  storage.commit(main.timeline_id, world.nowMs * 1000);
  const { branch, endpoints } = await control.snapshots.restore(project, id, { name: 'look' });
  assert.deepEqual(branches(), ['look', 'main']);
  assert.deepEqual([branch.restore_status, branch.restored_as, branch.parent_id], ['restored', main.id, null]);
  await control.endpoints.lifecycle.wake(endpoints[0]!.id);
  control.snapshots.delete(project.id, id);
  await control.operations.idle();

  await control.snapshots.finalize(project, branch.id, 'before');
  assert.deepEqual(branches(), ['before', 'main']);
  const now = control.branches.defaultBranch(project.id);
  assert.deepEqual([now.id, now.name, now.restore_status], [branch.id, 'main', 'finalized']);
  await control.endpoints.lifecycle.wake(endpoint.id);
  assert.equal(computes.specs.get(endpoint.id)!.timelineId, branch.timeline_id);
  assert.equal(
    control.connectionUri(control.endpoints.records.get(project.id, endpoint.id), 'stratadb_owner', 'stratadb'),
    uri,
  );
  assert.equal(control.endpoints.records.ofBranch(main.id)[0]!.id, endpoints[0]!.id);
  assert.equal(storage.timelines.get(branch.timeline_id)!.ancestor!.lsn, lsn);
  await assert.rejects(control.snapshots.finalize(project, branch.id, undefined), fails('conflict', 'already'));
  await assert.rejects(control.snapshots.finalize(project, main.id, undefined), fails('conflict', 'not restored'));
  control.deletedBranches.remove(project.id, main.id);
  await control.operations.idle();
  assert.deepEqual(branches(), ['main']);
});

test('a snapshot restore with finalize_restore replaces the target branch in one request', async () => {
  const { world, project, main, endpoint, id, branches } = await worldWithSnapshot();
  await using _ = world;
  const restored = await world.control.snapshots.restore(project, id, { finalize_restore: true });
  assert.equal(restored.endpoints[0]!.id, endpoint.id);
  assert.equal(restored.branch.name, 'main');
  assert.match(branches().join(), /^main,main_old_/);
  const again = await world.control.snapshots.restore(project, id, { finalize_restore: true });
  assert.deepEqual(
    [again.branch.name, again.branch.restored_as],
    ['main', restored.branch.id],
    'not what was replaced before',
  );
  await world.control.branches.create(project, { name: 'dev' }, []);
  const dev = world.control.branches.all(project.id).find(({ name }) => name === 'dev')!;
  await world.control.snapshots.restore(project, id, { finalize_restore: true, target_branch_id: dev.id });
  assert.notEqual(world.control.branches.all(project.id).find(({ name }) => name === 'dev')!.id, dev.id);
  assert.notEqual(main.id, dev.id);
});

test('finalizing a snapshot restore moves children and snapshots to the restored branch', async () => {
  const { world, project, main, id, branches } = await worldWithSnapshot();
  await using _ = world;
  const create = async (name: string, parentId: string) =>
    (await world.control.branches.create(project, { name, parent_id: parentId }, [])).branch;
  const parentOf = (branchId: string) => world.control.branches.get(project.id, branchId).parent_id;
  const [dev, deleted] = [await create('dev', main.id), await create('deleted', main.id)];
  const feature = await create('feature', dev.id);
  world.control.deletedBranches.delete(project.id, deleted.id);
  const { branch: first } = await world.control.snapshots.restore(project, id, { name: 'first' });
  const { branch: second } = await world.control.snapshots.restore(project, id, { name: 'second' });

  await world.control.snapshots.finalize(project, first.id, 'old-1');
  await world.restart();
  assert.deepEqual([parentOf(dev.id), parentOf(feature.id)], [first.id, dev.id]);
  assert.equal(world.control.deletedBranches.recover(project.id, deleted.id).parent_id, first.id);
  await world.control.snapshots.finalize(project, second.id, 'old-2');
  assert.deepEqual([parentOf(dev.id), world.control.branches.defaultBranch(project.id).id], [second.id, second.id]);

  for (const old of [main, first]) world.control.deletedBranches.remove(project.id, old.id);
  await world.control.operations.idle();
  const { branch: third } = await world.control.snapshots.restore(project, id, { finalize_restore: true });
  assert.deepEqual([third.name, third.restored_as, parentOf(dev.id)], ['main', second.id, third.id]);
  assert.equal(world.control.snapshots.get(project.id, id).parent_id, third.id);
  assert.match(branches().join(), /^deleted,dev,feature,main,main_old_[^,]+$/);
});

test('finalizing a snapshot restore preserves the default flag, sequence ranges and expiry', async () => {
  const { world, project } = await worldWithSnapshot();
  await using _ = world;
  const { branches, snapshots, endpoints } = world.control;
  const created = await branches.create(project, { name: 'dev', disjoint_sequences: true }, [{}]);
  await endpoints.lifecycle.wake(created.endpoints[0]!.id);
  const { snapshot } = await snapshots.create(project.id, created.branch.id, {});
  const dev = branches.update(project.id, created.branch.id, { expires_at: '2030-01-01T00:00:00Z' });
  const { branch: look } = await snapshots.restore(project, snapshot.holder!, { name: 'look' });
  const { branch: child } = await branches.create(project, { name: 'child', parent_id: look.id }, []);
  await assert.rejects(snapshots.finalize(project, look.id, 'old'), fails('conflict', 'child', 'outlive'));
  assert.equal(branches.get(project.id, child.id).parent_id, look.id);

  branches.update(project.id, dev.id, { expires_at: null });
  branches.setDefault(project.id, look.id);
  await snapshots.finalize(project, look.id, 'old');
  const restored = branches.defaultBranch(project.id);
  for (const column of ['name', 'parent_id', 'parent_lsn', 'ids_ahead', 'ids_apart'] as const) {
    assert.equal(restored[column], dev[column], column);
  }
  assert(restored.ids_ahead > 0);
  assert.equal(branches.get(project.id, dev.id).copies_subscriptions, 1);
});

test('finalizing a snapshot restore keeps the development base, and the owner of a dev branch', async () => {
  const { world, project, main, id } = await worldWithSnapshot();
  await using _ = world;
  const { context, snapshots, branches } = world.control;
  const { metadata } = context;
  metadata.update('projects', project.id, { settings: JSON.stringify({ development_base_id: main.id }) });
  const annotation = JSON.stringify({ [DEV_BRANCH_ANNOTATION]: 'true' });
  metadata.update('branches', main.id, { annotation, owner_user_id: 'ada', owner_name: 'ada' });
  const { branch } = await snapshots.restore(project, id, { finalize_restore: true });
  assert.deepEqual(JSON.parse(metadata.byId('projects', project.id)!.settings), { development_base_id: branch.id });
  assert.equal(branches.get(project.id, branch.id).owner_user_id, 'ada');
});

test('finalizing a snapshot restore moves the copies of the branch, and the restrictions that it caused', async () => {
  const { world, project, main, id } = await worldWithSnapshot();
  await using _ = world;
  const { context, snapshots, branches } = world.control;
  const { branch: look } = await snapshots.restore(project, id, { name: 'look' });
  const { branch: child } = await branches.create(project, { name: 'child' }, []);
  context.metadata.update('branches', main.id, { restricted: 1, protected: 1 });
  context.metadata.update('branches', child.id, { restricted: 1, restricted_by: main.id });
  const { branch } = await snapshots.restore(project, id, { finalize_restore: true });
  assert.equal(branches.get(project.id, look.id).copy_of, branch.id);
  assert.equal(branches.get(project.id, child.id).restricted_by, branch.id);
});

test('a backup stays a copy of its branch after the backups of later snapshot restores are removed', async () => {
  const { world, project, main } = await worldWithSnapshot();
  await using _ = world;
  const { context, snapshots, branches, operations } = world.control;
  const { metadata } = context;
  const remove = async (id: string) => {
    branches.remove(metadata.byId('branches', id)!);
    await operations.idle();
    assert.equal(metadata.byId('branches', id), undefined);
  };
  const holders = [];
  for (const name of ['a', 'b', 'c'])
    holders.push((await snapshots.create(project.id, main.id, { name })).snapshot.holder!);
  const ids = [];
  for (const id of holders) ids.push((await snapshots.restore(project, id, { finalize_restore: true })).branch.id);
  for (const id of ids.slice(0, 2)) await remove(id);
  metadata.update('branches', ids[2]!, { restricted: 1, protected: 1 });
  restrictCopies(metadata, project.id);
  assert.equal(branches.get(project.id, main.id).restricted, 1);

  const { branch: other } = await branches.create(project, { name: 'other' }, []);
  const { snapshot } = await snapshots.create(project.id, other.id, { name: 'd' });
  const { branch: successor } = await snapshots.restore(project, snapshot.holder!, { finalize_restore: true });
  await remove(successor.id);
  snapshots.delete(project.id, snapshot.holder!);
  await operations.idle();
  await remove(other.id);
  const kept = metadata.all(db.selectFrom('restores').select('branch_id')).map((row) => row.branch_id);
  assert.deepEqual(kept.toSorted(), ids.toSorted());
});

test('finalizing keeps the expiration of a restricted branch, and its kind if the snapshot is gone', async () => {
  const { world, project } = await worldWithSnapshot();
  await using _ = world;
  const { context, snapshots, branches } = world.control;
  const { branch } = await branches.create(project, { name: 'incident' }, []);
  const traits = { restricted: 1, protected: 0, expires_at: world.nowMs + DAY_MS, init_source: 'schema-only' } as const;
  context.metadata.update('branches', branch.id, traits);
  const { snapshot } = await snapshots.create(project.id, branch.id, { name: 'good' });
  const { branch: look } = await snapshots.restore(project, snapshot.holder!, { name: 'look' });
  snapshots.delete(project.id, snapshot.holder!);
  await snapshots.finalize(project, look.id, undefined);
  assert.partialDeepStrictEqual({ ...branches.get(project.id, look.id) }, { name: 'incident', ...traits });
});

test('a request fails if a snapshot restore replaces its branch while the request runs', async () => {
  const { world, project, main, id } = await worldWithSnapshot();
  await using _ = world;
  const { branches, snapshots } = world.control;
  const { branch: dev } = await branches.create(project, { name: 'dev' }, []);
  const { branch: look } = await snapshots.restore(project, id, { name: 'look' });
  const finalized = Promise.withResolvers<void>();
  const find = branches.points.find.bind(branches.points);
  branches.points.find = (...args) => finalized.promise.then(() => find(...args));
  const requests = [
    branches.create(project, { name: 'late' }, []),
    restoreBranch(world.control, project.id, dev.id, { source_branch_id: main.id }),
    snapshots.create(project.id, main.id, {}),
  ];
  world.nowMs += 1000;
  await snapshots.finalize(project, look.id, undefined);
  finalized.resolve();
  await Promise.all(requests.map((request) => assert.rejects(request, fails('conflict', 'main', 'finalized'))));
});

test('scheduled snapshots are taken when due, only once after downtime, and then expire', async () => {
  const { world, project, main } = await worldWithSnapshot();
  await using _ = world;
  const names = () => world.control.snapshots.list(project.id).length;
  const look = async () => {
    world.control.dueWork.runOnce();
    await world.control.operations.idle();
  };
  const schedule: ScheduleItem[] = [{ frequency: 'daily', hour: 3, retention_seconds: 2 * 86_400 }];
  world.control.snapshots.setSchedule(project.id, main.id, schedule);
  await look();
  assert.equal(names(), 1);
  world.nowMs += 5 * DAY_MS;
  await look();
  await look();
  assert.equal(names(), 2);
  assert.equal(world.control.snapshots.list(project.id)[0]!.creation_source, 'schedule');
  world.control.snapshots.setSchedule(project.id, main.id, []);
  world.nowMs += 2 * DAY_MS;
  await look();
  assert.equal(names(), 1, 'that of a person stays');
  const wrong = () => world.control.snapshots.setSchedule(project.id, main.id, [{ frequency: 'weekly', hour: 1 }]);
  assert.throws(wrong, fails('bad-request', 'weekly', 'day'));
});

test('a failed scheduled snapshot is retried a minute later and taken only once', async () => {
  const { world, project, main } = await worldWithSnapshot();
  await using _ = world;
  const countAfter = async (ms: number) => {
    world.nowMs += ms;
    world.control.dueWork.runOnce();
    world.control.dueWork.runOnce();
    await world.control.operations.idle();
    return world.control.snapshots.list(project.id).length;
  };
  world.control.snapshots.setSchedule(project.id, main.id, [{ frequency: 'daily', hour: 3 }]);
  world.storage.failures.push(new Error('no disk'));
  assert.equal(await countAfter(DAY_MS), 1);
  assert.equal(await countAfter(5_000), 1);
  assert.equal(await countAfter(60_000), 2);
  assert.equal(await countAfter(60_000), 2);
});

/** Cancels the running job of this kind. For a fake of the storage call at which the job waits. */
function cancel({ control: { operations } }: World, kind: string): Promise<void> {
  for (const row of operations.unfinished()) if (row.kind === kind) operations.job(row.id).cancel();
  return Promise.resolve();
}

test('a cancelled scheduled snapshot is skipped until the next one is due', async (t) => {
  const { world, project, main } = await worldWithSnapshot();
  await using _ = world;
  world.control.snapshots.setSchedule(project.id, main.id, [{ frequency: 'daily', hour: 3 }]);
  t.mock.method(world.storage, 'createTimeline', () => cancel(world, 'snapshot'), { times: 1 });
  const counts: number[] = [];
  for (const ms of [DAY_MS, 120_000, DAY_MS]) {
    world.nowMs += ms;
    world.control.dueWork.runOnce();
    await world.control.operations.idle();
    counts.push(world.control.snapshots.list(project.id).length);
  }
  assert.deepEqual(counts, [1, 1, 2]);
});

test('a cancelled finalization removes the restored branch only if the same request created it', async () => {
  const { world, project, main, id, branches } = await worldWithSnapshot();
  await using _ = world;
  const { snapshots } = world.control;
  world.storage.endWrites = () => cancel(world, 'finalize_restore');
  await assert.rejects(snapshots.restore(project, id, { finalize_restore: true }), /was cancelled/);
  assert.deepEqual(branches(), ['main']);
  const { branch } = await snapshots.restore(project, id, { name: 'preview' });
  await assert.rejects(snapshots.finalize(project, branch.id, undefined), /was cancelled/);
  assert.deepEqual(branches(), ['main', 'preview']);
  assert.equal(world.control.branches.defaultBranch(project.id).id, main.id);
});

test('the branch of a failed job is kept once it was started, branched or protected', async () => {
  const { world, project, branches: names } = await worldWithSnapshot();
  await using _ = world;
  const { branches, endpoints } = world.control;
  const create = (name: string) => branches.create(project, { name }, [{ type: 'read_write' }]);
  const all = await Promise.all([
    create('started'),
    create('branched'),
    create('protected'),
    create('copied'),
    create('unused'),
  ]);
  await endpoints.lifecycle.wake(all[0].endpoints[0]!.id);
  await branches.create(project, { name: 'child', parent_id: all[1].branch.id }, []);
  branches.update(project.id, all[2].branch.id, { protected: true });
  world.metadata.update('branches', all[0].branch.id, { schema_source_id: all[3].branch.id });
  for (const { branch } of all) branches.removeIfUnused(branch);
  assert.deepEqual(names(), ['branched', 'child', 'copied', 'main', 'protected', 'started']);
});

test("a snapshot schedule's due times follow the calendar", () => {
  // The test's current date, 28 February 2026, is a Saturday. The weekly cases below depend on that.
  const now = Date.UTC(2026, 1, 28, 12, 34);
  const due = (item: ScheduleItem) => new Date(lastDueMs(item, now)).toISOString().slice(0, 13);
  assert.equal(due({ frequency: 'hourly' }), '2026-02-28T12');
  assert.equal(due({ frequency: 'daily', hour: 12 }), '2026-02-28T12');
  assert.equal(due({ frequency: 'daily', hour: 13 }), '2026-02-27T13');
  assert.equal(due({ frequency: 'weekly', day: 1, hour: 4 }), '2026-02-23T04');
  assert.equal(due({ frequency: 'weekly', day: 7, hour: 4 }), '2026-02-22T04');
  assert.equal(due({ frequency: 'monthly', day: 31, hour: 4 }), '2026-02-28T04');
  assert.equal(due({ frequency: 'monthly', day: 31, hour: 14 }), '2026-01-31T14');
  assert.equal(due({ frequency: 'yearly', month: 12, day: 24, hour: 0 }), '2025-12-24T00');
});
