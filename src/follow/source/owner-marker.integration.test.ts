import assert from 'node:assert/strict';
import { test } from 'node:test';
import { FollowedSource } from '../../../test/harness/follow/followed-source.ts';
import { withSource } from './connect.ts';
import { hasFreeSlot, markOwner, readOwner } from './owner-marker.ts';
import { readSourceConnection } from './source-connection.ts';

test('a marker replaces an earlier one that has the last slot of the source', async () => {
  await using source = await FollowedSource.create();
  await source.sql(`SELECT pg_create_physical_replication_slot(format('slot_%s_', n))
    FROM generate_series(2, current_setting('max_replication_slots')::int) n`);
  await withSource(readSourceConnection(source.url()), async (client) => {
    assert.equal(await hasFreeSlot(client), true);
    for (const epoch of [1, 2]) {
      await markOwner(client, 'slot_2_', epoch);
      assert.deepEqual([await readOwner(client, 'slot_2_'), await hasFreeSlot(client)], [epoch, false]);
    }
  });
});
