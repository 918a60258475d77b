import assert from 'node:assert/strict';
import { test } from 'node:test';
import { World } from '../../../test/harness/fake-world.ts';
import { shardedShop } from '../../../test/harness/sharded-shop.ts';
import { uncomparedCopies } from './reference-copies.ts';

test('strata doctor names each stopped shard whose reference tables it could not check', async () => {
  await using world = new World();
  const shop = await shardedShop(world, 's1');
  assert.deepEqual(uncomparedCopies(world.control), []);
  await world.control.endpoints.lifecycle.destroyCompute(shop.writerIds()[0]!);
  assert.match(uncomparedCopies(world.control).join(), /^branch main of project .* no compute is running for s2:/);
});
