import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as turn, setTimeout as sleep } from 'node:timers/promises';
import type { RestoreOptions } from '../../api/v2/branches.ts';
import { describeBranch } from '../../api/v2/client-helpers.ts';
import { rawSql } from '../../../test/raw-sql.ts';
import { StrataError } from '../../base/errors.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import { branchChanges } from '../diff/branch-changes.ts';
import { fails, quietSample, World } from '../../../test/harness/fake-world.ts';
import type { CreatedProject } from '../projects/projects.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { operation } from '../routes/shapes.ts';
import { formatTimestampUs } from '../core/timestamps.ts';
import { restoreBranch } from './restores.ts';
import { resetPassword } from '../branches/catalog-changes.ts';

/** Creates a project, and returns helpers that commit to and restore its branches. */
async function shop(world: World) {
  const created = await world.control.projects.create({});
  await world.control.operations.idle();
  const us = () => world.nowMs * 1000;
  const commit = (branch: BranchRow): { lsn: string; at: string } => {
    world.nowMs += 1000;
    const { timeline_id: timelineId } = row(branch);
    const lsn = formatLsn(world.storage.commit(timelineId, us()));
    world.nowMs += 1000;
    return { lsn, at: formatTimestampUs(us() - 500_000) };
  };
  const row = ({ id }: BranchRow): BranchRow =>
    world.control.context.metadata.get(rawSql<BranchRow>('SELECT * FROM branches WHERE id = ?', id))!;
  const restore = (branch: BranchRow, options: Partial<RestoreOptions>) =>
    restoreBranch(world.control, created.project.id, branch.id, { source_branch_id: branch.id, ...options });
  return { ...created, main: created.branch, commit, row, restore };
}

async function child(world: World, { project }: CreatedProject, name: string, parent?: BranchRow): Promise<BranchRow> {
  const options = { name, ...(parent === undefined ? {} : { parent_id: parent.id }) };
  return (await world.control.branches.create(project, options, [{ type: 'read_write' }])).branch;
}

function namesOf(world: World): string[] {
  const rows = world.control.context.metadata.all(rawSql<{ name: string }>('SELECT name FROM branches ORDER BY name'));
  return rows.map(({ name }) => name);
}

test("a restore preserves the branch's ID, endpoint and passwords, and creates a backup", async () => {
  await using world = new World();
  const { control, computes, storage } = world;
  const { main, endpoint, commit, row, restore } = await shop(world);
  const good = commit(main);
  const bad = commit(main);
  const { password } = await resetPassword(control, main, 'stratadb_owner');
  await control.operations.idle();
  const uri = control.connectionUri(endpoint, 'stratadb_owner', 'stratadb');
  const before = row(main);

  const { branch, backup } = await restore(main, { source_lsn: good.lsn, preserve_under_name: 'broken' });
  assert.equal(computes.running(endpoint.id), undefined, 'open connections have ended');
  assert.deepEqual([branch.id, branch.name, branch.is_default], [main.id, 'main', 1]);
  assert.deepEqual([backup.name, backup.timeline_id, backup.state], ['broken', before.timeline_id, 'ready']);
  assert.deepEqual(storage.timelines.get(branch.timeline_id)!.ancestor, {
    timelineId: backup.timeline_id,
    lsn: (await control.branches.points.find(backup, { lsn: good.lsn })).lsn,
  });
  assert.equal(branch.last_reset_at, world.nowMs);

  await control.endpoints.lifecycle.wake(endpoint.id);
  const spec = computes.specs.get(endpoint.id)!;
  assert.equal(spec.timelineId, branch.timeline_id);
  assert.equal(spec.catalog!.passwords[0]!.name, 'stratadb_owner');
  assert.equal(control.connectionUri(endpoint, 'stratadb_owner', 'stratadb'), uri);
  assert.equal(control.knownPassword(main.id, 'stratadb_owner'), password);
  assert.equal(control.catalog.password(control.catalog.role(backup.id, 'stratadb_owner')), undefined);

  const back = await restore(main, { source_branch_id: backup.id });
  assert.equal(formatLsn(back.branch.ancestor_lsn), bad.lsn);
  assert.match(back.backup.name, /^main_old_2026-01-31T12:00:\d\dZ$/);
  const again = await restore(main, { source_branch_id: backup.id });
  assert.match(again.backup.name, /Z_2$/);
});

test('a restore is listed under the restored branch, while it runs and afterwards', async () => {
  await using world = new World();
  const { operations, branches } = world.control;
  const { project, main, commit, restore } = await shop(world);
  const stored = Promise.withResolvers<void>();
  const createTimeline = world.storage.createTimeline.bind(world.storage);
  world.storage.createTimeline = (...given) => stored.promise.then(() => createTimeline(...given));
  const restored = restore(main, { source_lsn: commit(main).lsn, preserve_under_name: 'broken' });
  const find = () => operations.unfinished().find(({ kind }) => kind === 'restore');
  while (find() === undefined) await turn();
  const { id } = find()!;
  const listed = () => {
    const names = new Map(branches.all(project.id).map((each) => [each.id, each.name]));
    return describeBranch(operation(operations.byIds([id])[0]!), names);
  };
  assert.equal(listed(), 'main');
  stored.resolve();
  const { backup } = await restored;
  assert.deepEqual([listed(), operations.byIds([id])[0]!.branch_id], ['main', backup.id]);
});

test('after a restore, a past timestamp finds the old data, but an LSN finds the new history', async () => {
  await using world = new World();
  const { control } = world;
  const { project, main, commit, row, restore } = await shop(world);
  const one = commit(main);
  const two = commit(main);
  const first = await restore(main, { source_timestamp: one.at, preserve_under_name: 'first' });
  await assert.rejects(
    control.branches.points.find(row(main), { lsn: two.lsn }),
    fails('bad-request', 'in the future', 'before the restore is in branch first'),
  );
  const three = commit(main);
  const second = await restore(main, { source_timestamp: three.at, preserve_under_name: 'second' });
  const four = commit(main);
  const at = async (branch: BranchRow, timestamp: string) => {
    const { keeper, lsn } = await control.branches.points.find(row(branch), { timestamp });
    return [keeper.name, formatLsn(lsn)];
  };
  for (const branch of [main, second.backup]) {
    assert.equal((await at(branch, one.at))[1], one.lsn);
    assert.deepEqual(await at(branch, two.at), ['first', two.lsn]);
    assert.equal((await at(branch, three.at))[1], three.lsn);
  }
  assert.deepEqual(await at(main, four.at), ['main', four.lsn]);

  const changes = (from_timestamp: string) =>
    branchChanges(control, control.branches.ready(project.id, main.id), { from_timestamp });
  assert.equal((await changes(one.at)).from_lsn, one.lsn);
  await assert.rejects(changes(two.at), fails('bad-request', 'first', 'restored'));

  const dev = await control.branches.create(project, { name: 'dev', parent_timestamp: two.at }, []);
  assert.equal(dev.branch.parent_id, main.id);
  assert.equal(dev.branch.ancestor_timeline_id, first.backup.timeline_id);

  control.deletedBranches.remove(project.id, first.backup.id);
  await assert.rejects(at(main, two.at), fails('history-gone', 'main', 'replaced by the restore', 'deleted'));
  assert.equal((await at(main, one.at))[1], one.lsn);
});

test('a branch can be reset to its parent repeatedly, and keeps its parent', async () => {
  await using world = new World();
  const created = await shop(world);
  const { main, commit, restore } = created;
  const dev = await child(world, created, 'dev');
  commit(dev);
  for (let round = 0; round < 3; round++) {
    const { lsn } = commit(main);
    const { branch, backup } = await restore(dev, { source_branch_id: main.id });
    assert.deepEqual([branch.parent_id, formatLsn(branch.parent_lsn!)], [main.id, lsn]);
    assert.equal(backup.parent_id, main.id);
    await restore(main, { source_lsn: lsn });
  }
  const other = await child(world, created, 'other');
  const { branch } = await restore(dev, { source_branch_id: other.id });
  assert.deepEqual([branch.parent_id, branch.parent_lsn], [main.id, null]);
});

test('after restores, branches can be deleted in any order and leave no unused timeline', async () => {
  for (const order of [
    ['old', 'dev', 'older', 'dev-old'],
    ['dev-old', 'older', 'old', 'dev'],
    ['older', 'old', 'dev-old', 'dev'],
  ]) {
    await using world = new World();
    const created = await shop(world);
    const { main, project, commit, restore } = created;
    const one = commit(main);
    commit(main);
    const dev = await child(world, created, 'dev');
    const two = commit(dev);
    commit(dev);
    await restore(main, { source_lsn: one.lsn, preserve_under_name: 'older' });
    await restore(dev, { source_lsn: two.lsn, preserve_under_name: 'dev-old' });
    await restore(main, { source_branch_id: dev.id, preserve_under_name: 'old' });
    const { control, storage } = world;
    for (const name of order) {
      const { id } = control.branches.all(project.id).find((each) => each.name === name)!;
      control.deletedBranches.remove(project.id, id);
      await control.operations.idle();
      await world.restart();
      await world.control.operations.idle();
    }
    assert.deepEqual(
      world.control.branches.all(project.id).map(({ name }) => name),
      ['main'],
      order.join(),
    );
    assert.deepEqual(namesOf(world), ['dev', 'dev-old', 'main', 'older'], 'main begins in these');
    const { endpoint } = created;
    await world.control.endpoints.lifecycle.wake(endpoint.id);
    world.control.deletedProjects.remove(project.id);
    await world.control.operations.idle();
    assert.equal(storage.timelines.size, 1, 'only the template is left');
    for (const table of ['projects', 'branches', 'restores', 'operations']) {
      assert.deepEqual(world.control.context.metadata.all(rawSql(`SELECT * FROM ${table}`)), [], table);
    }
  }
});

test('a branch can be deleted if its only remaining child is the default branch', async () => {
  await using world = new World();
  const created = await shop(world);
  const { control } = world;
  const { project, main, commit } = created;
  commit(main);
  const fixed = await child(world, created, 'fixed');
  const other = await child(world, created, 'other');
  control.branches.setDefault(project.id, fixed.id);
  assert.throws(() => control.deletedBranches.remove(project.id, main.id), fails('conflict', 'other'));
  control.deletedBranches.remove(project.id, other.id);
  control.deletedBranches.remove(project.id, main.id);
  await control.operations.idle();
  assert.deepEqual(
    control.branches.all(project.id).map(({ name, parent_id }) => [name, parent_id]),
    [['fixed', null]],
  );
  assert((await control.branches.create(project, { name: 'main' }, [])).branch.parent_id === fixed.id);
});

test('a restore that a crash interrupts at any step is finished at the next start', async () => {
  const steps = [
    (world: World, lost: Promise<never>) => (world.storage.createTimeline = () => lost),
    (world: World, lost: Promise<never>) => (world.computes.suspend = () => lost),
    (world: World, lost: Promise<never>) => {
      const headLsn = world.storage.headLsn.bind(world.storage);
      // Let the first two `headLsn` calls succeed, because they only find the LSN to restore to. Later calls never
      // return, which simulates a crash at that step.
      let calls = 0;
      world.storage.headLsn = (timelineId) => (++calls > 2 ? lost : headLsn(timelineId));
    },
  ];
  for (const [index, stop] of steps.entries()) {
    await using world = new World();
    const { project, main, endpoint, commit, row, restore } = await shop(world);
    const good = commit(main);
    commit(main);
    const before = row(main);
    stop(world, new Promise<never>(() => {}));
    const waiting = restore(main, { source_lsn: good.lsn, preserve_under_name: 'before' });
    waiting.catch(() => {});
    await sleep(50);
    const { control } = world;
    await assert.rejects(restore(main, { source_lsn: good.lsn }), fails('locked', 'being restored'));
    assert.throws(() => control.deletedBranches.remove(project.id, main.id), fails('conflict', 'default'));
    assert.throws(() => control.deletedProjects.delete(project.id), fails('locked'));
    assert.equal(row(main).timeline_id, before.timeline_id);
    world.die();

    for (const name of ['createTimeline', 'headLsn']) Reflect.deleteProperty(world.storage, name);
    Reflect.deleteProperty(world.computes, 'suspend');
    await world.restart();
    const branches = world.control.branches.all(project.id);
    const [restored, backup] = ['main', 'before'].map((name) => branches.find((each) => each.name === name)!);
    assert.equal(backup!.timeline_id, before.timeline_id, `step ${index}`);
    assert.equal(formatLsn(restored!.ancestor_lsn), good.lsn);
    assert.deepEqual(world.control.operations.unfinished(), []);
    await world.control.endpoints.lifecycle.wake(endpoint.id);
    assert.equal(world.computes.specs.get(endpoint.id)!.timelineId, restored!.timeline_id);
  }
});

test('a client that connects during a restore waits for the restore', async () => {
  await using world = new World();
  const { main, endpoint, commit, row, restore } = await shop(world);
  const good = commit(main);
  commit(main);
  let isRestored = false;
  const restoring = restore(main, { source_lsn: good.lsn }).then(() => (isRestored = true));
  while (world.computes.running(endpoint.id) !== undefined) await turn();
  assert(!isRestored);
  await world.control.endpoints.lifecycle.wake(endpoint.id);
  await restoring;
  assert.equal(world.computes.specs.get(endpoint.id)!.timelineId, row(main).timeline_id);
  assert.equal(formatLsn(row(main).ancestor_lsn), good.lsn);
});

test('a restore that fails in storage leaves the branch unchanged and no backup behind', async () => {
  await using world = new World();
  const { main, project, endpoint, commit, row, restore } = await shop(world);
  const good = commit(main);
  const before = row(main);
  world.storage.failures.push(new StrataError('unavailable', 'away'));
  await assert.rejects(restore(main, { source_lsn: good.lsn }), fails('unavailable', 'away'));
  await world.control.operations.idle();
  assert.deepEqual(row(main), before);
  assert.notEqual(world.computes.running(endpoint.id), undefined, 'nobody was disturbed');
  assert.equal(world.control.branches.all(project.id).length, 1);
  await restore(main, { source_lsn: good.lsn });
});

test('a restore fails if its LSN or time is out of range, or its backup branch name is taken', async () => {
  await using world = new World();
  const created = await shop(world);
  const { main, commit, restore } = created;
  const { lsn } = commit(main);
  await child(world, created, 'dev');
  await assert.rejects(restore(main, {}), fails('bad-request', 'source_timestamp'));
  await assert.rejects(restore(main, { source_lsn: 'F/0' }), fails('bad-request', 'F/0', 'future'));
  await assert.rejects(restore(main, { source_timestamp: '2027-01-01T00:00:00Z' }), fails('bad-request', 'future'));
  await assert.rejects(restore(main, { source_timestamp: '2025-01-01T00:00:00Z' }), fails('bad-request', 'before'));
  await assert.rejects(restore(main, { source_lsn: lsn, preserve_under_name: 'dev' }), fails('conflict', '"dev"'));
  await assert.rejects(restore(main, { source_branch_id: 'br-no-such-1' }), fails('not-found', 'br-no-such-1'));
});

test('subscriptions are disabled in the restored branch and in its backup', async () => {
  await using world = new World();
  const { main, endpoint, commit, restore } = await shop(world);
  const { lsn } = commit(main);
  world.computes.samples.set(endpoint.id, { ...quietSample, subscriptionNames: ['news'] });
  await world.control.idleMonitor.poll();
  const { branch, backup } = await restore(main, { source_lsn: lsn });
  for (const { copies_subscriptions, disabled_subscriptions } of [branch, backup]) {
    assert.deepEqual([copies_subscriptions, disabled_subscriptions], [1, '["news"]']);
  }
  assert.deepEqual(world.control.endpoints.records.missed(), []);
});
