/** Tests the recovery of a sharded branch, one of whose shards had stopped sending its WAL to the only safekeeper. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { TestPlatform } from '../../harness/platform.ts';
import { assertWhole, assertWritable, LEDGER, LEDGER_INIT, LedgerWriters } from '../shards/ledger.ts';
import { LostMachines, UPLOAD_INTERVAL_MS } from './lost-machines.ts';

const connect = async (to: TestPlatform) => to.connect((await to.cli(['connection-string', 'main'])).stdout.trim());

test('no two-phase commit is recovered in part, whichever shard lags', async (t) => {
  await using machines = new LostMachines();
  let platform = await machines.startFirst();
  await platform.psql(LEDGER);
  await platform.cli(LEDGER_INIT);
  await platform.cli(['shards', 'split']);
  for (const index of [0, 1]) {
    const writers = new LedgerWriters(() => connect(platform));
    await writers.progress();
    await sleep(UPLOAD_INTERVAL_MS);
    const senders = platform.descendants().filter(({ command }) => command.includes('walsender'));
    assert.equal(senders.length, 2);
    process.kill(senders[index]!.pid, 'SIGSTOP');
    await sleep(2 * UPLOAD_INTERVAL_MS);
    await writers.stop();
    const lostAtMs = Date.now();
    await platform.killEverything();
    await machines.remove(platform);
    const { branches } = await machines.recover('--accept-takeover');
    t.diagnostic(`lost ${lostAtMs - Date.parse(branches[0]!.recovered_to!)} ms`);
    platform = await machines.start();
    await assertWhole(await connect(platform), { payments: 0, rates: 0 });
    await assertWritable(await connect(platform));
  }
});
