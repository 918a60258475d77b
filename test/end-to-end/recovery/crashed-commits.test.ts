import assert from 'node:assert/strict';
import { test } from 'node:test';
import { LostMachines } from './lost-machines.ts';

test('the commits just before a crash reach the store without a wake of their branch', async () => {
  await using machines = new LostMachines();
  const platform = await machines.startFirst('--safekeepers', '3');
  await platform.psql('CREATE TABLE t AS SELECT 1 AS n');
  await platform.killEverything();
  await platform.start();
  await platform.stop();
  await machines.recover('--accept-takeover');
  assert.equal(await (await machines.start()).psql('SELECT n FROM t'), '1');
});
