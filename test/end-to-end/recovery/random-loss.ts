/**
 * The seeded test of recovery. Clients write, branch, merge, restore, split, delete and collect garbage, until the
 * machine is destroyed or paused at a random moment. The first attempt to recover it is killed too, and sometimes the
 * recovered machine is lost as soon as it has started.
 */
import { rmSync } from 'node:fs';
import type { TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { rounds } from '../../extent.ts';
import { QUORUM, type TestPlatform, waitUntil } from '../../harness/platform.ts';
import { randomFrom } from '../pool/random-pipelines.ts';
import { assertWhole, assertWritable, type Counts, LEDGER, LEDGER_INIT, LedgerWriters } from '../shards/ledger.ts';
import { assertScrubIsClean, type LostMachines, pause, RECOVERY_STEPS } from './lost-machines.ts';
import { RandomHistory } from './random-history.ts';

const IN_LEDGER = ['--project', 'ledger'];
const FIRST_STEPS = 5;
const SPLIT_ROUNDS = 3;
/** The shards' common point is estimated, and goes back by two seconds during a split. */
const ALIGNMENT_MS = 3_000;
/**
 * A report's time covers the commits that the safekeepers had. A single safekeeper gets a commit after the client's
 * acknowledgement, and a busy machine takes longer for that than the report assumes.
 */
const LATE_TRANSIT_MS = 3_000;

/** Returns the last recovered platform. */
export async function loseAtRandom(
  t: TestContext,
  machines: LostMachines,
  fate: 'destroyed' | 'paused',
  ...args: string[]
): Promise<TestPlatform> {
  const seed = Number(process.env['STRATA_TEST_SEED'] ?? Date.now() % 2 ** 30);
  t.diagnostic(`seed ${seed}`);
  const random = randomFrom(seed);
  const transitMs = QUORUM.every((word) => args.includes(word)) ? 0 : LATE_TRANSIT_MS;
  let platform = await machines.startFirst(...args);
  await fill(platform);
  let history = await RandomHistory.begin(platform, randomFrom(seed + 1));
  for (let index = 0; index < FIRST_STEPS; index++) await history.step(index);
  for (let round = 0; round < rounds(1, 6); round++) {
    const old = platform;
    const load = await startLoad(old, history, transitMs, round < SPLIT_ROUNDS ? random(4000) : undefined);
    await Promise.race([sleep(2000 + random(3000)), load.running]);
    load.end();
    const resume = pause(old);
    const lostAtMs = Date.now();
    if (fate === 'destroyed') await old.killEverything().then(() => machines.remove(old));
    await machines.killRecoveryAt(RECOVERY_STEPS[random(RECOVERY_STEPS.length)]!, random(200));
    if (random(2) === 0) rmSync(machines.dataDir, { recursive: true });
    const report = await machines.recover('--accept-takeover');
    platform = await machines.start();
    if (round % 2 === 1) {
      await platform.killEverything();
      await machines.remove(platform);
      await machines.recover('--accept-takeover');
      platform = await machines.start();
    }
    const boundMs = history.storedAtMs - ALIGNMENT_MS;
    history = await history.continueOn(platform, report, { transitMs });
    const ledger = report.branches.find((each) => each.project_name === 'ledger' && each.name === 'main')!;
    const recoveredToMs = Date.parse(ledger.recovered_to!);
    t.diagnostic([`lost ${lostAtMs - recoveredToMs} ms`, ...report.warnings].join('; '));
    const promised = load.acknowledgedBefore(Math.max(recoveredToMs - transitMs, boundMs));
    await assertWhole(await platform.connect(await ledgerUrl(platform)), promised);
    await assertWritable(await platform.connect(await ledgerUrl(platform)));
    if (fate === 'paused') {
      await history.step();
      resume();
      const isRejected = () =>
        old.psql('UPDATE log SET id = -id').then(
          () => false,
          () => true,
        );
      await waitUntil(isRejected, 'the old platform rejects writes', 60_000);
      await machines.remove(old);
      // Only a platform without local files shows whether the old one has damaged the store.
      await machines.remove(platform);
      const second = await machines.recover();
      platform = await machines.start();
      history = await history.continueOn(platform, second, { isLossless: true });
      await assertWritable(await platform.connect(await ledgerUrl(platform)));
    }
    await assertScrubIsClean(platform);
  }
  return platform;
}

async function fill(platform: TestPlatform): Promise<void> {
  await platform.psql('CREATE TABLE log (id int PRIMARY KEY, filler text)');
  await platform.cli(['projects', 'create', '--name', 'ledger']);
  await platform.psql(LEDGER, await ledgerUrl(platform));
  await platform.cli([...LEDGER_INIT, ...IN_LEDGER]);
  await platform.cli(['shards', 'split', ...IN_LEDGER]);
}

async function ledgerUrl(platform: TestPlatform): Promise<string> {
  return (await platform.cli(['connection-string', 'main', ...IN_LEDGER])).stdout.trim();
}

/** The writers begin `leadMs` before the changes. `running` rejects if a change fails, except after `end`. */
async function startLoad(platform: TestPlatform, history: RandomHistory, leadMs: number, splitAfterMs?: number) {
  const url = await ledgerUrl(platform);
  const [payments = 0, rates = 0] = (
    await platform.psql('SELECT balance, version FROM accounts, rates WHERE tenant_id = 1', url)
  )
    .split('|')
    .map(Number);
  const writers = new LedgerWriters(() => platform.connect(url));
  await writers.progress();
  const samples: (Counts & { atMs: number })[] = [{ payments: 0, rates: 0, atMs: 0 }];
  const sampler = setInterval(() => {
    const { acknowledged } = writers;
    samples.push({ payments: payments + acknowledged.payments, rates: rates + acknowledged.rates, atMs: Date.now() });
  }, 50).unref();
  await sleep(leadMs);
  const ended = new AbortController();
  const change = async (): Promise<void> => {
    while (!ended.signal.aborted) await history.step();
  };
  const split = async (): Promise<void> => {
    if (splitAfterMs === undefined) return;
    await sleep(splitAfterMs, undefined, { signal: ended.signal });
    await platform.cli(['shards', 'split', 's1', ...IN_LEDGER]);
  };
  return {
    running: Promise.all([change(), split()]),
    acknowledgedBefore: (timeMs: number): Counts => samples.findLast(({ atMs }) => atMs < timeMs)!,
    end: (): void => {
      ended.abort();
      clearInterval(sampler);
      writers.stop().catch(() => {});
    },
  };
}
