/**
 * Checks that no acknowledged commit is lost in a few rounds of random faults, such as crashes and network partitions.
 * For many rounds, run `bin/node test/end-to-end/storage/log-faults.ts --rounds 200`.
 */
import { test, type TestContext } from 'node:test';
import { rounds, scaled, slow } from '../../extent.ts';
import { type FaultOptions, type FaultReport, runFaults } from './log-faults.ts';
import { runOwnWalFaults, SUSPENDS } from './own-wal-faults.ts';

const options = { ...scaled(), timeout: 300_000 };
/** The faults that the tests of survival.test.ts and own-wal.test.ts do not inject. */
const RARE_FAULTS = [
  'kill a backend',
  'kill the platform',
  'kill everything, and again as it starts',
  'cut the power, the safekeeper being behind',
  ...SUSPENDS,
] as const;

async function runSome(
  context: TestContext,
  count: number,
  run: (options: FaultOptions) => Promise<FaultReport>,
): Promise<void> {
  const seed = Number(process.env['STRATA_TEST_SEED'] ?? Math.floor(Math.random() * 2 ** 31));
  context.diagnostic(`seed ${seed}`);
  const report = await run({ rounds: count, seed, log: (text) => context.diagnostic(text) });
  context.diagnostic(JSON.stringify(report));
}

test('no acknowledged commit is lost in crashes, stalls and network partitions', options, (context) =>
  runSome(context, rounds(4, 20), runFaults),
);

test('with one safekeeper, no acknowledged commit is lost in crashes, power cuts and suspends', options, (context) =>
  runSome(context, rounds(RARE_FAULTS.length, 20), (each) => runOwnWalFaults({ ...each, first: RARE_FAULTS })),
);

test(
  'no acknowledged commit is lost when an endpoint is repeatedly suspended under load',
  { ...options, ...slow() },
  (context) => runSome(context, 30, (each) => runOwnWalFaults({ ...each, choice: SUSPENDS })),
);
