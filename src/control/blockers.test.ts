import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Api } from '../../test/clients/control-api.ts';
import { type Caller, team } from '../../test/harness/team.ts';
import type { Finding } from '../api/v2/monitoring.ts';

async function blockersOf(api: Api, caller?: Caller): Promise<string[]> {
  const { findings } = await api.ok(200, 'GET', '/doctor/blockers', undefined, caller?.headers);
  return (findings as Finding[]).map(({ about, problem }) => `${about}: ${problem}`);
}

test("an admin sees why a branch cannot work, and only the branch's other readers see the effect", async (context) => {
  await using api = new Api();
  const { main, developer, sandboxKey, outsider } = await team(api);
  const { storage, metadata } = api.world;
  assert.deepEqual(await blockersOf(api), []);
  const listed = await storage.listTimelines();
  const brokenId = metadata.byId('branches', main.branch)!.timeline_id;
  const timelines = listed.timelines.map((each) => (each.timelineId === brokenId ? { ...each, failure: '/a' } : each));
  const listing = context.mock.method(storage, 'listTimelines', async () => ({ ...listed, timelines }));
  api.world.nowMs += 30_000;

  assert.deepEqual(await blockersOf(api), ['branch main of project shop: /a']);
  assert.deepEqual(await blockersOf(api, developer), [
    'branch main of project shop: its storage has a fault, so connections and queries can fail',
  ]);
  for (const caller of [sandboxKey, outsider]) assert.deepEqual(await blockersOf(api, caller), []);
  assert.equal(listing.mock.callCount(), 1);
});

test('unresponsive safekeepers stop work only if no majority is left', async (context) => {
  await using api = new Api();
  const { developer } = await team(api);
  const listed = await api.world.storage.listTimelines();
  const silent = new Map([['safekeeper 1', 'timeout']]);
  context.mock.method(api.world.storage, 'listTimelines', async () => ({ ...listed, silent, safekeeperCount: 3 }));
  assert.deepEqual(await blockersOf(api), []);
  silent.set('safekeeper 2', 'timeout');
  api.world.nowMs += 30_000;
  assert.equal((await blockersOf(api)).length, 2);
  assert.deepEqual(await blockersOf(api, developer), [
    'platform: storage is not responding, so connections and queries can wait',
  ]);
});

test("a production branch's missing build stops work, and only an admin sees its path", async (context) => {
  await using api = new Api();
  const { main, developer } = await team(api);
  api.world.metadata.update('branches', main.branch, { pg_build: '/gone/bin' });
  context.mock.method(api.world.computes, 'builds', async () => [{ name: 'npm', pgVersion: 17 }]);
  assert.deepEqual(await blockersOf(api), ['branch main of project shop: its endpoints cannot start']);
  assert.deepEqual(await blockersOf(api, developer), [
    'branch main of project shop: its endpoints cannot start, because its Postgres build is missing',
  ]);
});
