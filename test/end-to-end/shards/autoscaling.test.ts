/** Each shard's compute scales with its own load. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { EndpointResponse } from '../../../src/api/v2/endpoints.ts';
import { bucketOf } from '../../../src/sharding/buckets.ts';
import { slow } from '../../extent.ts';
import { waitUntil } from '../../harness/platform.ts';
import { TENANTS } from './accounts.ts';
import { ShardedAccounts } from './sharded-accounts.ts';

test("a new shard inherits its source's size limits, and autoscales independently", slow(), async (context) => {
  const shop = new ShardedAccounts();
  context.after(() => shop.destroy());
  await shop.start();
  const setSize = (id: string, size: string) =>
    shop.platform.cliJson<{ size_refusal?: string }>(['endpoints', 'update', id, '--cu', size]);
  const sizeOf = async (id: string) =>
    (await shop.api<EndpointResponse>('GET', `${shop.projectPath}/endpoints/${id}`)).endpoint.size_cu;
  const homeId = (await shop.shards())[0]!.endpoint_id!;
  const { size_refusal: refusal } = await setSize(homeId, '0.25-0.5');
  if (refusal !== undefined) return context.skip(refusal);
  await shop.change('s1/split');
  const { name, endpoint_id: id, first_bucket: first, last_bucket: last } = (await shop.shards())[1]!;
  const tenant = TENANTS.find((each) => bucketOf(String(each)) >= first && bucketOf(String(each)) <= last);
  // An endpoint starts at its maximum size, so shrink both endpoints before testing that one grows.
  assert.equal(await sizeOf(id!), 0.5);
  for (const each of [homeId, id!]) for (const size of ['0.25', '0.25-0.5']) await setSize(each, size);
  assert.equal(await sizeOf(id!), 0.25);
  const client = await shop.connect();
  const hasGrown = async (): Promise<boolean> => {
    await client.query('SELECT count(*) FROM accounts, generate_series(1, 2000000) WHERE tenant_id = $1', [tenant]);
    return (await sizeOf(id!)) === 0.5;
  };
  await waitUntil(hasGrown, 'the shard has grown', 300_000);
  assert.equal(await sizeOf(homeId), 0.25);
  await client.end();
  await setSize(homeId, 'none');
  await shop.change(`${name}/undo`);
});
