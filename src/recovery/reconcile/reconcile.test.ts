import assert from 'node:assert/strict';
import { test } from 'node:test';
import { World } from '../../../test/harness/fake-world.ts';
import { shardedShop } from '../../../test/harness/sharded-shop.ts';
import { noteStarted, recordMerge } from '../../control/branches/merge-records.ts';
import { restoreBranch } from '../../control/point-in-time/restores.ts';
import { db } from '../../control/metadata/query.ts';
import { templateTimelineId } from '../../orchestration/storage/template.ts';
import type { RecoveredTimeline } from './context.ts';
import { reconcile } from './reconcile.ts';

/** Reconciles the metadata with the fake storage, and restarts the control plane. Returns the warnings. */
async function recover(world: World, completeAtMs = world.nowMs, deletedIds: readonly string[] = []): Promise<string> {
  await world.control.operations.idle();
  world.die();
  const timelines = new Map<string, RecoveredTimeline>();
  for (const [timelineId, { tenantId, ancestor, head: endLsn }] of world.storage.timelines) {
    const startLsn = ancestor?.lsn ?? endLsn;
    timelines.set(timelineId, { tenantId, timelineId, pgVersion: 17, ancestor, startLsn, endLsn, completeAtMs });
  }
  const { metadata, nowMs } = world;
  const warnings: string[] = [];
  const warn = (text: string) => void warnings.push(text);
  reconcile({
    metadata,
    timelines,
    deletedIds: new Set(deletedIds),
    metadataAtMs: nowMs,
    nowMs,
    warn,
  });
  await world.restart();
  await world.control.operations.idle();
  return warnings.join('\n');
}

async function createProject(world: World) {
  const { project, branch: main } = await world.control.projects.create({});
  await world.control.operations.idle();
  return {
    project,
    main,
    stored: world.storage.timelines.get(main.timeline_id)!,
    branch: async (name: string, parentId = main.id) =>
      (await world.control.branches.create(project, { name, parent_id: parentId }, [{}])).branch,
  };
}

test('branches whose branch point is lost start at the recovered end of their ancestor', async () => {
  await using world = new World();
  const { main, stored, branch } = await createProject(world);
  const endLsn = stored.head;
  stored.head += 800;
  const child = await branch('child');
  const lost = [child, await branch('grandchild', child.id)];
  stored.head = endLsn;
  for (const { timeline_id: id } of lost) world.storage.timelines.delete(id);
  assert.match(await recover(world), /the branch point of branch grandchild .* is lost/);
  for (const { id } of lost) {
    const { state, timeline_id: timelineId } = world.metadata.byId('branches', id)!;
    assert.equal(state, 'ready');
    assert.deepEqual(world.storage.timelines.get(timelineId)!.ancestor, { timelineId: main.timeline_id, lsn: endLsn });
  }
});

test('a missing timeline removes its branch only if it has a tombstone', async () => {
  await using world = new World();
  const { project, branch } = await createProject(world);
  const [deleted, missing] = [await branch('deleted'), await branch('missing')];
  for (const { timeline_id: id } of [deleted, missing]) world.storage.timelines.delete(id);
  await recover(world, world.nowMs, [deleted.timeline_id]);
  assert.deepEqual(
    world.control.branches
      .all(project.id)
      .map(({ name }) => name)
      .sort(),
    ['main', 'missing'],
  );
});

test('a merge whose commit is lost is forgotten, and an earlier one is not', async () => {
  await using world = new World();
  const { main, stored, branch } = await createProject(world);
  const source = await branch('source');
  const pair = {
    from_timeline_id: source.timeline_id,
    from_lsn: source.ancestor_lsn,
    into_timeline_id: main.timeline_id,
  };
  const record = { ...pair, merged_at: world.nowMs, databases: ['stratadb'], xids: ['7'], isPartial: false };
  for (const afterLsn of [stored.head, stored.head + 8]) {
    recordMerge(world.metadata, record, new Map([['7', { beforeLsn: afterLsn - 8, afterLsn }]]));
  }
  noteStarted(world.metadata, '8', { ...record, commitsLsn: stored.head + 8 });
  assert.match(await recover(world), /branch main .* has lost its last merge/);
  assert.deepEqual(
    world.metadata.all(db.selectFrom('merges').selectAll()).map((row) => row.after_lsn),
    [stored.head],
  );
  assert.equal(world.metadata.has(db.selectFrom('started_merges').selectAll()), false);
});

test('the written result of an unfinished job is kept as a restricted branch, but a scratch copy is not', async () => {
  await using world = new World();
  const { main, stored } = await createProject(world);
  const point = { timelineId: main.timeline_id, lsn: stored.head };
  const result = await world.control.branches.createAt(point, { kind: 'temporary', holder: 'fast_forward' }, {});
  const scratch = await world.control.branches.createAt(point, { kind: 'temporary', holder: 'mask' });
  for (const { timeline_id: id } of [result, scratch]) world.storage.commit(id, world.nowMs * 1000);
  assert.match(await recover(world), /belongs to an unfinished job, and is kept as branch recovered-/);
  assert.partialDeepStrictEqual(world.control.branches.find(result.id), { kind: 'branch', restricted: 1 });
  assert.equal(world.storage.timelines.has(scratch.timeline_id), false);
});

test('shards are restored to one time only if one is ahead, and admit no client until then', async () => {
  await using world = new World();
  const shop = await shardedShop(world, 's1');
  const [{ timeline_id: shardId }, completeAtMs] = [shop.shards()[0]!, world.nowMs];
  const state = () => [
    shop.shards()[0]!.timeline_id === shardId,
    world.metadata.byId('endpoints', shop.homeId)!.disabled,
  ];
  const lsn = world.storage.commit(shardId, completeAtMs * 1000);
  await recover(world, completeAtMs);
  assert.deepEqual(state(), [true, 0]);

  world.storage.commit(shardId, ++world.nowMs * 1000);
  world.storage.failures.push(new Error('the pageserver is down'));
  await recover(world, completeAtMs);
  assert.deepEqual(state(), [true, 1]);
  world.control.dueWork.runOnce();
  await world.control.operations.idle();
  assert.deepEqual(state(), [false, 0]);
  assert.equal(shop.shards()[0]!.ancestor_lsn, lsn);
  assert.ok(world.storage.timelines.has(shardId), 'the backup branch keeps the later commit');
});

test('an undo of a split is taken back if its moved rows may be lost', async () => {
  await using world = new World();
  const shop = await shardedShop(world, 's1');
  const [ranges, completeAtMs] = [shop.ranges(), world.nowMs];
  world.nowMs += 1000;
  await shop.undo('s2');
  await recover(world, completeAtMs);
  assert.deepEqual(shop.ranges(), ranges);
});

test('an undo of a split is taken back if its moved rows are lost, although the recovered time is later', async () => {
  await using world = new World();
  const shop = await shardedShop(world, 's1');
  const [ranges, { timeline_id: timelineId }] = [shop.ranges(), shop.row()];
  const stored = world.storage.timelines.get(timelineId)!;
  const { head } = stored;
  world.shards.before = (name) => {
    if (name === 'writeMoved') world.storage.commit(timelineId, world.nowMs * 1000);
  };
  await shop.undo('s2');
  stored.head = head;
  stored.commits.length = 0;
  await recover(world, (world.nowMs += 450));
  assert.deepEqual(shop.ranges(), ranges);
});

test('a branch that was restored to a lost point gets its previous data back', async () => {
  await using world = new World();
  const { project, main, branch } = await createProject(world);
  const source = await branch('source');
  const stored = world.storage.timelines.get(source.timeline_id)!;
  stored.head += 800;
  const restored = await restoreBranch(world.control, project.id, main.id, { source_branch_id: source.id });
  stored.head -= 400;
  world.storage.timelines.delete(restored.branch.timeline_id);
  assert.match(await recover(world), /branch main .* has lost a restore/);
  assert.equal(world.metadata.byId('branches', main.id)!.timeline_id, main.timeline_id);
});

test('an unfinished import is finished from its timeline, or else kept under another name', async () => {
  await using world = new World();
  const { row, project } = await world.control.imports.begin({ data_directory: '/data' });
  const { project: restored } = await world.control.projects.create({ name: 'shop', incomplete: true });
  await world.control.operations.idle();
  world.metadata.run(db.updateTable('imports').set({ state: 'importing' }));
  world.metadata.run(db.updateTable('operations').set({ status: 'running' }).where('action', '=', 'import_data'));
  world.metadata.update('branches', row.branch_id, { state: 'init', ancestor_lsn: 0, catalog_is_seen: 0 });
  assert.match(await recover(world), /the import of project shop may be incomplete/);
  assert.equal(world.control.imports.get(row.id).state, 'finished');
  assert.equal(world.control.branches.defaultBranch(project.id).state, 'ready');
  assert.equal(world.control.projects.get(restored.id).name, `unfinished-${restored.id}`);
});

test('a sharded branch returns to before a merge whose outcome is not recorded, whatever the clocks show', async () => {
  for (const [skewMs, hasWal] of [
    [0, true],
    [450, true],
    [-450, true],
    [-450, false],
  ] as const) {
    await using world = new World();
    const shop = await shardedShop(world, 's1');
    const { metadata, storage, control } = world;
    const [home, shard] = [shop.row(), shop.shards()[0]!];
    const commit = ({ timeline_id: id } = home) => storage.commit(id, (++world.nowMs + skewMs) * 1000);
    const [lsn, earlierLsn, shardLsn] = [commit(), shard.ancestor_lsn, commit(shard)];
    const id = control.operations.begin('merge', { projectId: home.project_id, branchId: home.id });
    metadata.update('operations', id, { committed_at: (world.nowMs += 1000) });
    const pair = { from_timeline_id: 'source', from_lsn: 0, into_timeline_id: home.timeline_id };
    noteStarted(metadata, '8', { ...pair, merged_at: world.nowMs, databases: [], isPartial: false, commitsLsn: lsn });
    const commits = new Map([['8', { beforeLsn: lsn, afterLsn: commit() }]]);
    Object.assign(storage, { findCommits: async () => (hasWal ? commits : assert.fail('the WAL is gone')) });
    world.nowMs += 1000;
    commit(shard);
    await recover(world);
    assert.deepEqual([shop.row().ancestor_lsn, shop.shards()[0]!.ancestor_lsn], [lsn, hasWal ? shardLsn : earlierLsn]);
  }
});

test("a split is taken back if the new shard's sequences were moved after the recovered time on its clock", async () => {
  for (const [skewMs, afterMs, shardCount] of [
    [450, 449, 1],
    [450, 450, 2],
    [-450, -451, 1],
    [-450, -450, 2],
  ] as const) {
    await using world = new World();
    const shop = await shardedShop(world);
    const splitAtMs = (world.nowMs += 1000);
    world.shards.before = (name, endpointId) => {
      if (name !== 'adopt') return;
      const shard = shop.row(world.metadata.byId('endpoints', endpointId)!.branch_id);
      world.storage.commit(shard.timeline_id, (splitAtMs + skewMs) * 1000);
    };
    await shop.split('s1');
    world.nowMs += 1000;
    await recover(world, splitAtMs + afterMs);
    assert.equal(shop.ranges()!.length, shardCount);
  }
});

test("an unknown project gets its template's build, and an unknown child's is reported as uncertain", async () => {
  await using world = new World();
  const { stored } = await createProject(world);
  const add = (id: string, ancestorId: string) =>
    world.storage.timelines.set(id, {
      ...stored,
      tenantId: 'late',
      ancestor: { timelineId: ancestorId, lsn: stored.head },
    });
  add('root', templateTimelineId(17, 'distribution'));
  add('child', 'root');
  const [root, child] = (await recover(world)).split('\n').filter((line) => line.includes('newer than the metadata'));
  assert.doesNotMatch(root!, /uncertain/);
  assert.match(child!, /build is uncertain, and it gets distribution.*REINDEX DATABASE/);
  const project = db.selectFrom('projects').select('pg_build').where('tenant_id', '=', 'late');
  assert.equal(world.metadata.get(project)!.pg_build, 'distribution');
});
