/** Tests the recovery of a branch with logical slots, whose readers may be ahead of the recovered WAL. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { slow } from '../../extent.ts';
import { LostMachines } from './lost-machines.ts';

const SLOTS = 'SELECT array_agg(wal_status ORDER BY slot_name) FROM pg_replication_slots WHERE database IS NOT NULL';
const createSlot = (name: string) => `SELECT pg_create_logical_replication_slot('${name}', 'pgoutput')`;

test('a recovery invalidates the logical slots permanently, and later slots work', slow(), async () => {
  await using machines = new LostMachines();
  let platform = await machines.startFirst();
  await platform.cli(['projects', 'update', 'first', '--enable-logical-replication']);
  await platform.psql(createSlot('earlier'));
  await machines.remove(platform);

  assert.match((await machines.recover()).warnings.join(), /logical replication slots of project first are invalid/);
  platform = await machines.start();
  await platform.psql(createSlot('later'));
  assert.equal(await platform.psql(SLOTS), '{lost,reserved}');
  await platform.killEverything();
  await platform.start();
  assert.equal(await platform.psql(SLOTS), '{lost,reserved}');
});
