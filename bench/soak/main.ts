/**
 * `npm run soak`: runs writes, branches and masked refreshes for a long time, and reports whether disk space, memory,
 * open files and throughput level off. Exits with status 1 if one of them does not.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { Command, InvalidArgumentError } from 'commander';
import { requirePgbench } from '../harness/pgbench.ts';
import { formatTrends, type Sample, trendsOf } from './trends.ts';
import { SoakWorkload } from './workload.ts';

interface Options {
  readonly minutes: number;
  readonly retention?: number;
  readonly rows: number;
  readonly json: boolean;
}

const SAMPLE_INTERVAL_MS_MAX = 15_000;
const SAMPLES_MIN = 20;
const PAUSE_MS_MAX = 30_000;
/** By default, the run lasts this many retention periods, so that its second half is in a steady state. */
const RETENTION_PERIODS = 12;

const options = new Command('npm run soak --')
  .description('Runs writes, branches and masked refreshes, and reports whether the use of resources levels off.')
  .option('--minutes <number>', 'the duration', parsePositive, 60)
  .option('--retention <minutes>', 'the retention period (default: a twelfth of the duration)', parsePositive)
  .option('--rows <number>', 'the number of rows in the table, of about 150 bytes each', parsePositive, 1_000_000)
  .option('--json', 'print the samples and trends as JSON instead of a table', false)
  .parse()
  .opts<Options>();
requirePgbench();
const durationMs = options.minutes * 60_000;
const intervalMs = Math.min(SAMPLE_INTERVAL_MS_MAX, durationMs / SAMPLES_MIN);
const retentionSeconds = Math.ceil((options.retention ?? options.minutes / RETENTION_PERIODS) * 60);

const workload = await SoakWorkload.start({ rowCount: Math.ceil(options.rows), retentionSeconds });
const samples: Sample[] = [];
try {
  await workload.during(Math.min(PAUSE_MS_MAX, durationMs / 10), async (signal) => {
    for (const endMs = performance.now() + durationMs; performance.now() < endMs;) {
      await sleep(intervalMs, undefined, { signal });
      samples.push(await workload.sample());
      const values = samples.at(-1)!.filter(({ isPart }) => !isPart);
      console.error(values.map(({ name, value }) => `${name}: ${Math.round(value)}`).join('; '));
    }
  });
  const trends = trendsOf(samples);
  const { counts } = workload;
  const isLevel = counts.horizonMoves > 0 && trends.every((trend) => trend.isPart || trend.isLevel);
  const summary =
    `${counts.branches} branches, ${counts.refreshes} masked refreshes; ` +
    `the oldest retained LSN advanced ${counts.horizonMoves} times\n` +
    (isLevel ? 'Everything has levelled off.' : 'There is no steady state: look for a leak, or raise --minutes.');
  const result = { isLevel, counts, trends, samples };
  console.log(options.json ? JSON.stringify(result, undefined, 2) : `${formatTrends(trends)}\n\n${summary}`);
  process.exitCode = isLevel ? 0 : 1;
} finally {
  await workload.destroy();
}

function parsePositive(text: string): number {
  const value = Number(text);
  if (!(value > 0 && Number.isFinite(value))) throw new InvalidArgumentError('Give a positive number.');
  return value;
}
