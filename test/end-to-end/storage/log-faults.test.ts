/**
 * Checks that no acknowledged commit is lost in a few rounds of random faults, such as crashes and network partitions.
 * For many rounds, run `bin/node test/end-to-end/storage/log-faults.ts --rounds 200`.
 */
import { test, type TestContext } from 'node:test';
import { isSlowRun, scaled } from '../../extent.ts';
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

test('no acknowledged commit is lost in crashes, stalls and network partitions', { timeout: 300_000 }, (context) =>
  runSome(context, runFaults),
);

test('with one safekeeper, no acknowledged commit is lost in crashes and power cuts', { timeout: 300_000 }, (context) =>
  runSome(context, runOwnWalFaults),
);

test(
  'no acknowledged commit is lost when an endpoint is repeatedly suspended under load',
  { ...scaled(), timeout: 300_000 },
  (context) => runSome(context, (options) => runOwnWalFaults({ ...options, choice: SUSPENDS }), isSlowRun ? 30 : 10),
);
