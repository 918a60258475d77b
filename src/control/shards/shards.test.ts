import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Api, type Json } from '../../../test/clients/control-api.ts';
import { fails, World } from '../../../test/harness/fake-world.ts';
import { StrataError } from '../../base/errors.ts';
import { db } from '../metadata/query.ts';
import { retainedShards, layoutsOf } from '../metadata/shard-layouts.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { DECLARATION, shardedShop } from '../../../test/harness/sharded-shop.ts';
import { sweepShards } from './sweep.ts';

const WHOLE = ['s1 0-4096'];
const HALVES = ['s1 0-2048', 's2 2048-4096'];
const ENDPOINTS = db.selectFrom('endpoints').select('id');
const DAY_MS = 86_400_000;

function callNames(world: World): string[] {
  return world.shards.calls.map((call) => call.slice(0, call.lastIndexOf(' ')));
}

/** Runs `action` before the first shard call whose name is `wanted`. */
function beforeFirst(world: World, wanted: string, action: (endpointId: string) => void | Promise<void>): void {
  world.shards.before = (name, endpointId) => {
    if (name !== wanted) return;
    world.shards.before = () => {};
    return action(endpointId);
  };
}

test('shards init restarts the compute as a shard and switches to pooled connection strings', async () => {
  await using world = new World();
  const { project, branchId, homeId } = await shardedShop(world);
  assert.deepEqual(world.computes.specs.get(homeId)!.shard, {
    ...{ database: { name: 'stratadb', oid: 16_384 }, version: 1, buckets: { first: 0, end: 4096 } },
    shards: [{ name: 's1', first: 0, end: 4096 }],
  });
  const port = () =>
    new URL(world.control.connectionUri(world.control.endpointFor(project.id), 'stratadb_owner', 'stratadb')).port;
  assert.equal(port(), '55433');
  await world.control.shards.remove(world.control.branches.get(project.id, branchId));
  assert.equal(world.computes.specs.get(homeId)!.shard, undefined);
  assert.deepEqual([port(), callNames(world)], ['55432', ['uninstall']]);
});

test('sharding a branch is rejected with an old cluster, pg_cron or logical replication', async () => {
  await using world = new World();
  const init = async (
    options: Parameters<typeof world.control.projects.create>[0],
    subscriptionNames: string[] = [],
  ) => {
    const { branch, endpoint } = await world.control.projects.create(options);
    world.computes.samples.set(endpoint.id, { clientCount: 0, autovacuumWorkerCount: 0, subscriptionNames });
    await world.control.shards.init(branch, 'stratadb', DECLARATION);
  };
  await assert.rejects(
    init({ settings: { preload_libraries: { enabled_libraries: ['pg_cron'] } } }),
    fails('conflict', 'pg_cron'),
  );
  await assert.rejects(
    init({ settings: { enable_logical_replication: true } }),
    fails('conflict', 'logical replication'),
  );
  await assert.rejects(init({}, ['orders']), fails('conflict', 'subscription orders'));
  assert.deepEqual(world.shards.calls, []);
});

test('a split sends the new layout to the new shard, the home shard and the source, in order', async () => {
  await using world = new World();
  const shop = await shardedShop(world, 's1');
  await shop.split('s2');
  assert.deepEqual(shop.ranges(), ['s1 0-2048', 's2 2048-3072', 's3 3072-4096']);
  const [s2, s3] = shop.writerIds();
  assert.deepEqual(world.shards.calls, [
    ...[`assign ${s2}`, `drain ${s2}`, `adopt ${s3}`, `close ${s2}`],
    ...[`assign ${s3}`, `assign ${shop.homeId}`, `assign ${s2}`],
  ]);
  const { version, shards } = world.computes.specs.get(shop.homeId)!.shard!;
  assert.deepEqual([version, shards!.map(({ writerId }) => writerId)], [3, [undefined, s2, s3]]);
  assert.deepEqual(world.computes.specs.get(s3!)!.shard!.buckets, { first: 3072, end: 4096 });
  assert.equal(shop.shards()[1]!.ancestor_timeline_id, shop.shards()[0]!.timeline_id);
});

test('a blocked split unblocks writes between attempts, and names the blocking transactions', async () => {
  await using world = new World();
  const shop = await shardedShop(world);
  world.shards.blockers.push(['the transaction of process 7']);
  await assert.rejects(shop.split('s1', 0), fails('locked', 'split shard s1', 'process 7'));
  await world.control.operations.idle();
  assert.deepEqual(
    [shop.ranges(), retainedShards(world.metadata, shop.row()), world.shards.isClosed(shop.homeId)],
    [WHOLE, [], false],
  );

  world.shards.blockers.push(['a write'], [], ['a read']);
  let lsn = 0;
  beforeFirst(world, 'close', () => void (lsn = world.storage.commit(shop.row().timeline_id, 1)));
  await shop.split('s1');
  await world.control.operations.idle();
  assert.deepEqual(
    retainedShards(world.metadata, shop.row()).map((shard) => shard.ancestor_lsn),
    [lsn],
  );
  assert.deepEqual([shop.ranges(), world.storage.timelines.size], [HALVES, 3]);
});

test('a split fails if its source shard has begun to restart, even if that start failed', async () => {
  for (const failures of [[], [new StrataError('timeout', 'no reply')]]) {
    await using world = new World();
    const shop = await shardedShop(world);
    beforeFirst(world, 'adopt', async () => {
      const spec = world.computes.specs.get(shop.homeId)!;
      world.computes.crash(shop.homeId);
      world.computes.startFailures.push(...failures);
      await world.control.endpoints.lifecycle
        .wake(shop.homeId)
        .catch(() => world.computes.specs.set(shop.homeId, spec));
    });
    await assert.rejects(shop.split('s1'), fails('unavailable', 'has restarted'));
    await world.control.operations.idle();
    assert.deepEqual([shop.ranges(), world.storage.timelines.size], [WHOLE, 2]);
  }
});

test('a compute that starts during a layout change gets the new layout before any client', async () => {
  await using world = new World();
  const shop = await shardedShop(world, 's1');
  const { lifecycle } = world.control.endpoints;
  world.computes.crash(shop.homeId);
  const start = world.computes.start.bind(world.computes);
  world.computes.start = async (spec) => {
    if (spec.endpointId === shop.homeId) await shop.split('s2');
    return start(spec);
  };
  await lifecycle.wake(shop.homeId);
  assert.equal(world.computes.specs.get(shop.homeId)!.shard!.shards!.length, 3);
});

test('a crash at any step of a shard split or its undo leaves exactly the old or new layout', async () => {
  for (const kind of ['split', 'undo'] as const) {
    for (let step = 1, isOver = false; !isOver; step++) {
      await using world = new World();
      const shop = await shardedShop(world, ...(kind === 'undo' ? ['s1'] : []));
      const crashed = Promise.withResolvers<boolean>();
      world.shards.before = () => {
        if (world.shards.calls.length < step) return;
        crashed.resolve(false);
        return new Promise(() => {});
      };
      isOver = await Promise.race([
        crashed.promise,
        (kind === 'split' ? shop.split('s1') : shop.undo('s2')).then(() => true),
      ]);
      await world.control.operations.idle();
      const names = callNames(world);
      const isStored = names.includes('close') && names.lastIndexOf('assign') > names.indexOf('close');
      world.shards.before = () => {};
      world.die();
      await world.restart();
      await world.control.operations.idle();
      const hasHalves = isStored === (kind === 'split');
      assert.deepEqual(shop.ranges(), hasHalves ? HALVES : WHOLE, names.join());
      assert.equal(world.storage.timelines.size, hasHalves || kind === 'undo' ? 3 : 2);
      assert.equal(world.metadata.all(ENDPOINTS).length, hasHalves ? 2 : 1, names.join());
    }
  }
});

test('undoing a shard split copies pending rows and suspends replicas before the layout changes', async () => {
  await using world = new World();
  const shop = await shardedShop(world, 's1');
  const { records, lifecycle } = world.control.endpoints;
  const replicaId = records.create(shop.project, shop.row(), { type: 'read_only' }).id;
  await lifecycle.wake(replicaId);
  const [shard] = shop.shards();
  world.shards.foreignBatches.set(shop.row().timeline_id, 1);
  world.shards.blockers.push(['a write']);
  await shop.undo('s2');
  await world.control.operations.idle();
  const copy = ['readMoved', 'writeMoved'];
  assert.deepEqual(callNames(world).slice(3), [
    ...['clean', 'clean', 'expectMove', 'beginMove', ...copy, ...copy, 'drain', 'assign'],
    ...[...copy, 'drain', ...copy, 'close', ...copy, 'assign', 'assign', 'hasStatements'],
  ]);
  assert.deepEqual([shop.ranges(), [...world.computes.specs.keys()]], [WHOLE, [shop.homeId]]);
  assert.deepEqual(records.allOfBranch(shard!.id), []);

  await shop.split('s1');
  assert.deepEqual(shop.ranges(), ['s1 0-2048', 's3 2048-4096']);
  const sweep = async (afterMs: number): Promise<unknown[]> => {
    world.nowMs += afterMs;
    sweepShards(world.control);
    await world.control.operations.idle();
    return [world.storage.timelines.has(shard!.timeline_id), layoutsOf(world.metadata, shop.row().timeline_id).length];
  };
  assert.deepEqual(await sweep(61_000), [true, 4]);
  assert.deepEqual(await sweep(31 * DAY_MS), [false, 1]);
});

test('undoing a split fails if the target shard restarts, and then unblocks writes and cleans up', async () => {
  await using world = new World();
  const shop = await shardedShop(world, 's1');
  beforeFirst(world, 'close', async () => {
    world.computes.crash(shop.homeId);
    await world.control.endpoints.lifecycle.wake(shop.homeId);
  });
  await assert.rejects(shop.undo('s2'), fails('unavailable', shop.homeId, 'has restarted'));
  const [source] = shop.writerIds();
  assert.deepEqual(
    [shop.ranges(), world.shards.isClosed(source!), world.shards.calls.at(-1)],
    [HALVES, false, `endMove ${source}`],
  );
});

test('the shard monitor unblocks writes, resolves prepared transactions and deletes moved rows', async () => {
  await using world = new World();
  const shop = await shardedShop(world, 's1');
  const [{ timeline_id: timelineId }] = shop.shards() as [BranchRow];
  const [writerId] = shop.writerIds() as [string];
  const poll = async (): Promise<string[]> => {
    world.shards.calls.length = 0;
    await world.control.shards.monitor.poll();
    return callNames(world).toSorted();
  };
  world.computes.crash(shop.homeId);
  await world.shards.drain(writerId, 2, { first: 0, allowsReads: false, timeoutMs: 0 });
  world.shards.foreignBatches.set(timelineId, 2);
  assert.deepEqual(await poll(), ['assign', 'endMove', 'prepared']);
  assert.deepEqual([world.shards.isClosed(writerId), world.computes.running(shop.homeId)], [false, undefined]);

  world.nowMs += 60_000;
  assert.equal((await poll()).filter((name) => name === 'clean').length, 3);
  assert.deepEqual(await poll(), ['assign', 'prepared', 'usage']);

  world.shards.preparedNames.set(timelineId, ['a', 'b', 'c']);
  world.shards.decisions.set('a', 'commit').set('c', 'undecided');
  assert.deepEqual(
    (await poll()).filter((name) => name.includes(' ')),
    ['commit a', 'rollback b'],
  );

  world.shards.decisions.clear();
  beforeFirst(world, 'drain', async () => assert.deepEqual(await poll(), ['decision', 'prepared', 'rollback c']));
  await shop.split('s1');
});

test("a shard's compute fails to start if it cannot resolve its prepared transactions", async () => {
  await using world = new World();
  const shop = await shardedShop(world, 's1');
  const { records, lifecycle, shards } = world.control.endpoints;
  const [{ id, timeline_id: timelineId }] = shop.shards() as [BranchRow];
  const [writerId] = shop.writerIds() as [string];
  for (const endpointId of [shop.homeId, writerId]) world.computes.crash(endpointId);
  world.shards.preparedNames.set(timelineId, ['a']);
  beforeFirst(world, 'decision', () => Promise.reject(new StrataError('unavailable', 'no home')));
  await assert.rejects(lifecycle.wake(writerId), fails('unavailable', 'no home'));
  assert.equal(world.computes.running(writerId), undefined);

  records.create(shop.project, shop.row(), { type: 'read_only' });
  await world.control.shards.matchEndpoints(shop.row());
  const readerId = shards.find(id, 'read_only')!.id;
  assert.equal(world.computes.specs.get(shop.homeId)!.shard!.shards![1]!.readerId, readerId);
  await lifecycle.wake(readerId);
  assert.deepEqual(world.shards.preparedNames.get(timelineId), []);
});

test("shards are not listed as branches, and their endpoints mirror the home branch's", async () => {
  await using api = new Api();
  const shop = await shardedShop(api.world);
  const project = `/projects/${shop.project.id}`;
  const endpoint = { suspend_timeout_seconds: 77, autoscaling_limit_min_cu: 1, autoscaling_limit_max_cu: 2 };
  await api.ok(200, 'PATCH', `${project}/endpoints/${shop.homeId}`, { endpoint });
  const { shards } = await api.ok(200, 'POST', `${shop.path}/shards/s1/split`);
  const [writerId] = shop.writerIds();
  assert.deepEqual((shards as Json[])[1], {
    ...{ name: 's2', first_bucket: 2048, last_bucket: 4095, state: 'active', endpoint_id: writerId },
    ...{ is_clean: true, transactions: 7 },
  });
  assert.partialDeepStrictEqual((await api.ok(200, 'GET', `${project}/endpoints/${writerId}`))['endpoint'], endpoint);
  assert.equal(((await api.ok(200, 'GET', `${project}/branches`))['branches'] as Json[]).length, 1);
  assert.equal((await api.ok(200, 'GET', `${project}/branches/count`))['count'], 1);
  await api.refused(404, [], 'POST', `${project}/branches`, { branch: { parent_id: shop.shards()[0]!.id } });
  const stored = (await api.ok(200, 'GET', `${project}/storage`))['branches'] as Json[];
  assert.partialDeepStrictEqual(stored[1], { kind: 'shard', label: 'shard s2 of main' });
  await api.refused(409, ['shard s2 of main', 'shards undo s2'], 'DELETE', `${project}/endpoints/${writerId}`);
  await api.refused(404, ['s9', 's1, s2'], 'POST', `${shop.path}/shards/s9/split`);
  await api.refused(400, ['home shard'], 'POST', `${shop.path}/shards/s1/undo`);
  await api.refused(409, ['2 shards'], 'POST', `${shop.path}/shards`, { key: 'id' });
  await api.refused(409, ['2 shards'], 'DELETE', `${shop.path}/shards`);

  const endpointCount = async () => ((await api.ok(200, 'GET', `${project}/endpoints`))['endpoints'] as Json[]).length;
  const replica = await api.ok(201, 'POST', `${project}/endpoints`, {
    endpoint: { branch_id: shop.branchId, type: 'read_only' },
  });
  assert.equal(await endpointCount(), 4);
  await api.ok(200, 'DELETE', `${project}/endpoints/${(replica['endpoint'] as { id: string }).id}`);
  assert.equal(await endpointCount(), 2);
});

test('shards are protected, deleted, recovered and purged together with their branch', async () => {
  for (const removed of ['branch', 'project']) {
    await using world = new World();
    const shop = await shardedShop(world, 's1', 's2', 's3');
    await shop.undo('s4');
    const { branches, deletedBranches, deletedProjects, endpoints, operations } = world.control;
    const projectId = shop.project.id;
    const template = world.metadata.byId('branches', shop.branchId)!;
    branches.update(projectId, shop.branchId, { protected: true });
    assert.deepEqual(
      shop.shards().map((shard) => shard.protected),
      [1, 1],
    );
    branches.update(projectId, shop.branchId, { protected: false });
    world.metadata.update('branches', template.id, { is_default: 0 });
    const writerId = shop.writerIds()[0]!;

    deletedBranches.delete(projectId, shop.branchId);
    await operations.idle();
    sweepShards(world.control);
    assert.equal(world.computes.specs.size, 0);
    await assert.rejects(endpoints.lifecycle.wake(writerId), fails('not-found'));
    deletedBranches.recover(projectId, shop.branchId);
    await endpoints.lifecycle.wake(writerId);

    if (removed === 'branch') deletedBranches.remove(projectId, shop.branchId);
    else deletedProjects.remove(projectId);
    await operations.idle();
    assert.deepEqual([world.storage.timelines.size, world.computes.specs.size], [1, 0]);
    assert.deepEqual([layoutsOf(world.metadata, template.timeline_id), world.metadata.all(ENDPOINTS)], [[], []]);
  }
});
