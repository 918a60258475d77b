import assert from 'node:assert/strict';
import { test } from 'node:test';
import { World } from '../../../test/harness/fake-world.ts';
import { shardedShop } from '../../../test/harness/sharded-shop.ts';
import { examine } from '../doctor.ts';
import { uncomparedCopies } from './reference-copies.ts';
import { Settings } from '../metadata/settings.ts';

test("agents get no RPC calls of cluster version 7 until the cluster's upgrade is finalized", async () => {
  await using world = new World();
  new Settings(world.metadata).set('cluster-version', '6');
  const shop = await shardedShop(world, 's1');
  await examine(world.control, false);
  assert.deepEqual([...world.shards.callsOfVersion7], []);
  assert.match(uncomparedCopies(world.control).join(), /not all copies .* "strata cluster finalize"/);

  new Settings(world.metadata).set('cluster-version', '7');
  await world.control.endpoints.lifecycle.destroyCompute(shop.homeId);
  await world.control.endpoints.lifecycle.wake(shop.homeId);
  await examine(world.control, false);
  assert.deepEqual([...world.shards.callsOfVersion7], ['finishStart', 'referenceCopies']);
});

test('strata doctor names each stopped shard whose reference tables it could not check', async () => {
  await using world = new World();
  const shop = await shardedShop(world, 's1');
  assert.deepEqual(uncomparedCopies(world.control), []);
  await world.control.endpoints.lifecycle.destroyCompute(shop.writerIds()[0]!);
  assert.match(uncomparedCopies(world.control).join(), /^branch main of project .* no compute is running for s2:/);
});
