/** Starts the target of an undo whose sequences have not yet continued from those of the removed shard. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DISABLE_MD5, VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { SEQUENCE_BLOCK } from '../../sharding/buckets.ts';
import { install } from '../../sharding/database/install.ts';
import type { AnyCompute } from '../computes.ts';
import { LocalComputeShards } from './compute-shards.ts';

test("a shard's start continues its sequences or fails, unless only a user can remove the cause", async () => {
  await using postgres = new VanillaPostgres(15);
  await postgres.initdb();
  await postgres.start({ fsync: 'off' });
  const [client, session] = [await postgres.connect(), await postgres.connect()];
  await client.query('CREATE TABLE t (k int NOT NULL); CREATE SEQUENCE ids');
  await install(client, { key: 'k', sharded: [], reference: [], unsharded: [], functions: [] });
  const fence = { spec: { database: { name: 'postgres' }, buckets: { first: 0, end: 4096 } } };
  const compute = { fence, openSession: async () => session } as unknown as AnyCompute;
  const shards = new LocalComputeShards({
    require: () => compute,
    requireWriter: () => assert.fail(),
    running: () => assert.fail(),
  });
  const nextId = async () => Number((await client.query<{ id: string }>("SELECT nextval('ids') AS id")).rows[0]!.id);
  const drawn = SEQUENCE_BLOCK + 50;
  await client.query('UPDATE strata_shards.shard SET sequences = $1', [{ end: 4096, values: { 'public.ids': drawn } }]);

  await client.query('ALTER SEQUENCE ids MAXVALUE 100');
  assert.match((await shards.finishStart('ep'))!, /out of bounds for sequence "ids"/);
  assert.equal(await nextId(), 1, "the ID is from the shard's own block, so it repeats none");

  await client.query('BEGIN; ALTER SEQUENCE ids NO MAXVALUE');
  await session.query('SET lock_timeout = 1');
  await assert.rejects(shards.finishStart('ep'), { code: 'locked' });
  await session.query('SET lock_timeout = 0');
  await client.query('COMMIT');

  await client.query(DISABLE_MD5);
  assert.match((await shards.finishStart('ep'))!, /needs md5/);
  assert.equal(await nextId(), drawn + 1);
});

test('a closed database does not fail the start of a shard, so that its owner can open it again', async () => {
  await using postgres = new VanillaPostgres(15);
  await postgres.initdb();
  await postgres.start({ fsync: 'off' });
  const fence = { spec: { database: { name: 'template0' } } };
  const compute = { fence, openSession: (name: string) => postgres.connect(name) } as unknown as AnyCompute;
  const fail = () => assert.fail();
  const shards = new LocalComputeShards({ require: () => compute, requireWriter: fail, running: fail });
  assert.match((await shards.finishStart('ep', 1))!, /not currently accepting connections/);
});
