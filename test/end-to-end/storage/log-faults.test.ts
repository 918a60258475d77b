/** Runs a few rounds of log-faults.ts. For many, run `bin/node test/end-to-end/storage/log-faults.ts --rounds 200`. */
import { test, type TestContext } from 'node:test';
import { testsAll } from '../../extent.ts';
import { type FaultOptions, type FaultReport, runFaults } from './log-faults.ts';
import { runOwnWalFaults, SUSPENDS } from './own-wal-faults.ts';

async function runSome(
  context: TestContext,
  run: (options: FaultOptions) => Promise<FaultReport>,
  rounds = 5,
): Promise<void> {
  const seed = Math.floor(Math.random() * 2 ** 31);
  context.diagnostic(`seed ${seed}`);
  const report = await run({ rounds, seed, log: (text) => context.diagnostic(text) });
  context.diagnostic(JSON.stringify(report));
}

test('nothing acknowledged is lost while processes die, stop and are cut off', { timeout: 300_000 }, (context) =>
  runSome(context, runFaults),
);

test('nor where commits return with the flush of Postgres, and the power is cut', { timeout: 300_000 }, (context) =>
  runSome(context, runOwnWalFaults),
);

test(
  'nor while an endpoint is suspended under load, and woken by its clients, again and again',
  { timeout: 300_000 },
  (context) => runSome(context, (options) => runOwnWalFaults({ ...options, choice: SUSPENDS }), testsAll ? 30 : 10),
);
