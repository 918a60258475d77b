/** Tests the wait for a Postgres server's clock. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { VanillaPostgres } from '../../test/harness/vanilla.ts';
import { CLOCK_DIFFERENCE_MAX_US } from '../api/shards/layout.ts';
import { clockAfter } from './clock.ts';

test('a wait for the clock outlasts the statement timeout, and a clock that was set back is not awaited', async () => {
  await using postgres = new VanillaPostgres(17);
  await postgres.initdb();
  await postgres.start();
  const client = await postgres.connect();
  await client.query("SET statement_timeout = '3s'");
  const soonUs = (await clockAfter(client)) + 3_500_000;
  assert((await clockAfter(client, soonUs)) > soonUs);
  const farUs = soonUs + 10 * CLOCK_DIFFERENCE_MAX_US;
  assert((await clockAfter(client, farUs)) < farUs);
});
