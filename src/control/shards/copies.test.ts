import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Api } from '../../../test/clients/control-api.ts';
import { fails, World } from '../../../test/harness/fake-world.ts';
import { DECLARATION, shardedShop } from '../../../test/harness/sharded-shop.ts';
import type { Branch } from '../../api/v2/branches.ts';
import { StrataError } from '../../base/errors.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import { changeCatalog, createRole } from '../branches/catalog-changes.ts';
import { restoreBranch } from '../point-in-time/restores.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { sweepShards } from './sweep.ts';

const WHOLE = ['s1 0-4096'];
const HALVES = ['s1 0-2048', 's2 2048-4096'];
const DAY_MS = 86_400_000;

/** Returns a timestamp, and advances the clock by a second before and after it. */
function mark(world: World): string {
  world.nowMs += 2000;
  return new Date(world.nowMs - 1000).toISOString();
}

function commit(world: World, branch: BranchRow): number {
  return world.storage.commit(branch.timeline_id, world.nowMs * 1000);
}

test("branching a sharded branch pauses two-phase commits and reads the home shard's LSN first", async () => {
  await using world = new World();
  const shop = await shardedShop(world, 's1');
  const [source] = shop.shards() as [BranchRow];
  const lsn = commit(world, source);
  const headLsn = world.storage.headLsn.bind(world.storage);
  world.storage.headLsn = (id) => (world.shards.calls.push(id), headLsn(id));
  const { branch } = await world.control.branches.create(shop.project, {}, []);
  const heads = [shop.row().timeline_id, source.timeline_id];
  assert.deepEqual(world.shards.calls, [`hold ${shop.homeId}`, ...heads, `release ${shop.homeId}`]);
  assert.deepEqual(shop.ranges(branch.id), HALVES);
  const [copy] = shop.shards(branch.id) as [BranchRow];
  assert.equal(copy.state, 'ready');
  assert.deepEqual(world.storage.timelines.get(copy.timeline_id)!.ancestor, { timelineId: source.timeline_id, lsn });
  assert.deepEqual(shop.writerIds(branch.id), [undefined]);

  const endpoint = world.control.endpoints.records.create(shop.project, branch, {});
  await world.control.endpoints.lifecycle.wake(endpoint.id);
  const { writerId } = world.computes.specs.get(endpoint.id)!.shard!.shards![1]!;
  assert.equal(world.metadata.byId('endpoints', writerId!)!.branch_id, copy.id);
});

test('branching includes a concurrent commit on a stopped home shard, without waking it', async () => {
  await using world = new World();
  const shop = await shardedShop(world, 's1');
  world.computes.crash(shop.homeId);
  const headLsn = world.storage.headLsn.bind(world.storage);
  let lsn: number | undefined;
  world.storage.headLsn = (id) => {
    if (id === shop.shards()[0]!.timeline_id) lsn ??= commit(world, shop.row());
    return headLsn(id);
  };
  const { branch } = await world.control.branches.create(shop.project, {}, []);
  assert.deepEqual([branch.ancestor_lsn, world.computes.running(shop.homeId)], [lsn, undefined]);
});

test('a point-in-time branch gets the shard layout of that time while it is retained', async () => {
  await using world = new World();
  const { branches, projects, shards } = world.control;
  const { project, branch: main } = await projects.create({});
  const times = [mark(world)];
  const early = (await branches.create(project, {}, [{}])).branch;
  await shards.init(main, 'stratadb', DECLARATION);
  times.push(mark(world));
  await shards.change(main, 'split', 's1');
  times.push(mark(world));
  await shards.change(main, 'undo', 's2');
  times.push(mark(world));
  await shards.remove(main);
  times.push(mark(world));
  const late = (await branches.create(project, {}, [])).branch;
  await shards.init(early, 'stratadb', DECLARATION);

  const { ranges } = await shardedShop(world);
  const rangesAt = async (parent: BranchRow, time: string) =>
    ranges((await branches.create(project, { parent_id: parent.id, parent_timestamp: time }, [])).branch.id);
  const allRanges = (parent: BranchRow) => Promise.all(times.map((time) => rangesAt(parent, time)));
  for (const parent of [main, late])
    assert.deepEqual(await allRanges(parent), [undefined, WHOLE, HALVES, WHOLE, undefined]);
  assert.deepEqual(await allRanges(early), Array<undefined>(5).fill(undefined));
  await assert.rejects(
    branches.create(project, { parent_id: late.id, parent_lsn: '0/1500000' }, []),
    fails('bad-request', 'its history has shards'),
  );

  world.nowMs += 31 * DAY_MS;
  sweepShards(world.control);
  for (const parent of [main, late]) await assert.rejects(rangesAt(parent, times[2]!), fails('history-gone', 'shards'));
});

test('restoring a sharded branch stops its shards, replaces their endpoints, and can be undone', async () => {
  await using world = new World();
  const shop = await shardedShop(world, 's1');
  const { branches, endpoints, operations } = world.control;
  const lsn = commit(world, shop.shards()[0]!);
  const time = mark(world);
  commit(world, shop.shards()[0]!);
  await shop.split('s2');
  branches.update(shop.project.id, shop.branchId, { protected: true });
  const oldIds = shop.writerIds();
  endpoints.records.update(shop.project.id, oldIds[0]!, { suspend_timeout_seconds: 77 });

  const { backup } = await restoreBranch(world.control, shop.project.id, shop.branchId, {
    source_branch_id: shop.branchId,
    source_timestamp: time,
  });
  await operations.idle();
  assert.deepEqual([shop.ranges(), shop.ranges(backup.id)!.length, world.computes.specs.size], [HALVES, 3, 0]);
  assert.partialDeepStrictEqual(shop.shards(), [{ ancestor_lsn: lsn, protected: 1, state: 'ready' }]);
  assert.deepEqual([shop.shards(backup.id)[0]!.protected, shop.writerIds(backup.id)], [0, [undefined, undefined]]);
  for (const id of oldIds) await assert.rejects(endpoints.lifecycle.wake(id!), fails('not-found'));
  assert.equal(endpoints.records.row(shop.writerIds()[0]!)!.suspend_timeout_seconds, 77);

  await restoreBranch(world.control, shop.project.id, shop.branchId, { source_branch_id: backup.id });
  assert.deepEqual(shop.ranges(), shop.ranges(backup.id));
});

test('a snapshot includes all shards, and can replace a branch with a different layout', async () => {
  await using world = new World();
  const shop = await shardedShop(world, 's1');
  const { snapshots, endpoints, operations } = world.control;
  const lsn = commit(world, shop.shards()[0]!);
  const { snapshot } = await snapshots.create(shop.project.id, shop.branchId, {});
  commit(world, shop.shards()[0]!);
  await shop.undo('s2');
  world.nowMs += 31 * DAY_MS;
  sweepShards(world.control);
  await operations.idle();

  const { branch } = await snapshots.restore(shop.project, snapshot.holder!, { finalize_restore: true });
  snapshots.delete(shop.project.id, snapshot.holder!);
  await operations.idle();
  assert.deepEqual([branch.name, shop.ranges(branch.id), shop.ranges()], ['main', HALVES, WHOLE]);
  assert.equal(shop.shards(branch.id)[0]!.ancestor_lsn, lsn);
  await endpoints.lifecycle.wake(shop.homeId);
  await endpoints.lifecycle.wake(world.computes.specs.get(shop.homeId)!.shard!.shards![1]!.writerId!);
});

test('a new sharded branch is removed if creating a shard fails, and resumed after a crash', async () => {
  const copies = {
    branch: (world: World, { project }: Shop) => world.control.branches.create(project, { name: 'copy' }, [{}]),
    restore: (world: World, { project, branchId }: Shop) =>
      restoreBranch(world.control, project.id, branchId, {
        source_branch_id: branchId,
        source_timestamp: mark(world),
        preserve_under_name: 'copy',
      }),
  };
  for (const copy of Object.values(copies)) {
    await using world = new World();
    const shop = await shardedShop(world, 's1');
    commit(world, shop.shards()[0]!);
    const create = world.storage.createTimeline.bind(world.storage);
    const onShard = (action: () => Promise<void>): void => {
      world.storage.createTimeline = (timeline) =>
        timeline.ancestor.timelineId === shop.shards()[0]!.timeline_id ? action() : create(timeline);
    };
    onShard(() => Promise.reject(new StrataError('conflict', 'no room')));
    await assert.rejects(copy(world, shop), fails('conflict', 'no room'));
    await world.control.operations.idle();
    assert.deepEqual([world.storage.timelines.size, world.control.branches.kept(shop.project.id).length], [3, 2]);

    await new Promise<void>((crashed) => {
      onShard(() => (crashed(), new Promise(() => {})));
      void copy(world, shop);
    });
    world.storage.createTimeline = create;
    world.die();
    await world.restart();
    const all = world.control.branches.kept(shop.project.id);
    assert.deepEqual(
      all.map((row) => [row.state, world.storage.timelines.has(row.timeline_id)]),
      Array(4).fill(['ready', true]),
    );
    assert.deepEqual(shop.ranges(all.find(({ name }) => name === 'copy')!.id), HALVES);
  }
});

test('restores and deletions are rejected during a shard split, while branching only waits', async () => {
  await using world = new World();
  const shop = await shardedShop(world);
  const { branches, deletedBranches } = world.control;
  world.metadata.update('branches', shop.branchId, { is_default: 0 });
  const waiting: Promise<unknown>[] = [];
  world.shards.before = async (name) => {
    if (name !== 'adopt') return;
    const options = { source_branch_id: shop.branchId, source_timestamp: mark(world) };
    await assert.rejects(
      restoreBranch(world.control, shop.project.id, shop.branchId, options),
      fails('locked', 'shards split'),
    );
    assert.throws(() => deletedBranches.delete(shop.project.id, shop.branchId), fails('locked', 'shards split'));
    const source = world.computes.clusters.get(shop.row().timeline_id)!;
    for (const { timelineId } of world.computes.specs.values()) world.computes.clusters.set(timelineId, source);
    waiting.push(branches.create(shop.project, { parent_id: shop.branchId, name: 'copy' }, []));
    waiting.push(createRole(world.control, shop.row(), { name: 'ann', no_login: true }));
  };
  await shop.split('s1');
  await Promise.all(waiting);
  assert.deepEqual(shop.ranges(branches.all(shop.project.id).at(-1)!.id), HALVES);
  const hasRole = () =>
    world.computes.clusters.get(shop.shards()[0]!.timeline_id)!.roles.some(({ name }) => name === 'ann');
  assert(hasRole());
  await changeCatalog(world.control, shop.row(), { kind: 'drop-role', name: 'ann' });
  assert(!hasRole());
});

test("a backup pauses two-phase commits only if the branch's home shard is running", async () => {
  await using world = new World();
  const [first, second] = [await shardedShop(world, 's1'), await shardedShop(world, 's1')];
  world.computes.crash(second.homeId);
  const hold = ({ branchId }: typeof first) =>
    world.control.shards.holding(world.metadata.byId('branches', branchId)!.timeline_id, async (others) => [
      others.length,
      ...world.shards.calls,
    ]);
  assert.deepEqual(await hold(second), [1]);
  assert.deepEqual(await hold(first), [1, `hold ${first.homeId}`]);
});

test('a sharded branch rejects merges of rows, LSN restores and other features that see only one shard', async () => {
  await using api = new Api();
  const shop = await shardedShop(api.world, 's1');
  const { path, branchId } = shop;
  const project = `/projects/${shop.project.id}`;
  const dev = (await api.world.control.branches.create(shop.project, { name: 'dev' }, [])).branch.id;
  const time = mark(api.world);
  const calls: Parameters<Api['call']>[] = [
    ['POST', `${project}/branches`, { branch: { parent_lsn: '0/1500000' } }],
    ['POST', `${project}/branches`, { branch: { disjoint_sequences: true } }],
    ['POST', `${path}/restore`, { source_branch_id: branchId, source_lsn: '0/1500000' }],
    ['POST', `${path}/snapshot?lsn=0/1500000`],
    ['POST', `${path}/merge`, { merge: { source_branch_id: dev } }],
    ['POST', `${path}/merge`, { merge: { source_branch_id: dev, fast_forward: true } }],
    ['POST', `${path}/merge`, { merge: { source_branch_id: dev, schema_only: true, undo: true } }],
    ['POST', `${path}/merge`, { merge: { source_branch_id: dev, schema_only: true, max_wait_ms: 100 } }],
    ['POST', `${path}/merge`, { merge: { source_branch_id: dev, cherry_pick: [{ table: 'orders' }] } }],
    ['POST', `${path}/recording`],
    ['GET', `${path}/compare_rows?base_lsn=0/1500000`],
    ['GET', `${path}/changes`],
    ['PATCH', `${path}/databases/stratadb`, { database: { name: 'other' } }],
    ['DELETE', `${path}/databases/stratadb`],
  ];
  for (const call of calls) await api.refused(400, ['it is sharded'], ...call);
  for (const settings of [
    { enable_logical_replication: true },
    { preload_libraries: { enabled_libraries: ['pg_cron'] } },
  ]) {
    await api.refused(409, ['branch main, because it is sharded'], 'PATCH', project, { project: { settings } });
  }
  const request = {
    endpointId: shop.homeId,
    clientAddress: '127.0.0.1',
    serverAddress: '127.0.0.1',
    at: { lsn: '0/1500000' },
  };
  await assert.rejects(
    api.world.control.wake(request, AbortSignal.timeout(5000)),
    fails('bad-request', 'it is sharded'),
  );
  assert.equal((await api.ok(200, 'GET', `${path}/point`))['is_sharded'], true);
  await api.ok(200, 'GET', `${path}/compare_objects?base_timestamp=${time}`);
});

type Shop = Awaited<ReturnType<typeof shardedShop>>;

test('a restriction covers all shards, and a child branch cannot reach their earlier history', async () => {
  await using world = new World();
  const { branches } = world.control;
  const shop = await shardedShop(world, 's1');
  commit(world, shop.row());
  const earlier = mark(world);
  commit(world, shop.shards()[0]!);
  branches.update(shop.project.id, shop.branchId, { restricted: true });
  world.metadata.update('projects', shop.project.id, { strict_restriction: 0 });
  world.nowMs += 1000;
  const { branch: child } = await branches.create(shop.project, {}, []);
  const restrictions = [shop.branchId, child.id].map((id) => shop.shards(id)[0]!.restricted);
  assert.deepEqual(restrictions, [1, 0]);
  // The home shard has not changed since that time, so only the other shard has restricted rows to show.
  await assert.rejects(branches.shardCuts.find(child, { timestamp: earlier }), fails('forbidden', 'restricted'));
});

test('in a diff, parent_lsn stands for the branch point of all shards, also after several restores', async () => {
  await using world = new World();
  const { branches } = world.control;
  const shop = await shardedShop(world, 's1');
  const firstLsn = commit(world, shop.shards()[0]!);
  const { id, parent_lsn: parentLsn } = (await branches.create(shop.project, {}, [])).branch;
  for (let round = 0; round < 3; round++) {
    const { lsn, cut } = await branches.shardCuts.findForDiff(shop.row(id), { lsn: formatLsn(parentLsn!) });
    assert.deepEqual([lsn, cut!.points.map((point) => point.lsn)], [parentLsn, [firstLsn]]);
    world.nowMs += 1000;
    for (const shard of [shop.row(id), ...shop.shards(id)]) commit(world, shard);
    await restoreBranch(world.control, shop.project.id, id, { source_branch_id: id, source_timestamp: mark(world) });
  }
  const other = { lsn: formatLsn(shop.row(id).ancestor_lsn) };
  await assert.rejects(branches.shardCuts.findForDiff(shop.row(id), other), fails('bad-request', 'only one shard'));
});

test('a list of branches reports their refusals without a query for each', async (context) => {
  await using api = new Api();
  const { project } = await shardedShop(api.world, 's1');
  const reads = [context.mock.method(api.world.metadata, 'get'), context.mock.method(api.world.metadata, 'all')];
  const growAndList = async (): Promise<number> => {
    for (let count = 0; count < 12; count++) await api.world.control.branches.create(project, {}, []);
    await api.world.control.operations.idle();
    for (const { mock } of reads) mock.resetCalls();
    const { branches } = await api.ok(200, 'GET', `/projects/${project.id}/branches`);
    for (const each of branches as Branch[]) assert.equal(each.refused_operations?.use_lsn, 'sharded');
    return reads.reduce((sum, { mock }) => sum + mock.callCount(), 0);
  };
  assert((await growAndList()) >= (await growAndList()));
});
