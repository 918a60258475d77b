/** Measures the time from a commit's return until a read replica shows the change. */
import { setTimeout as sleep } from 'node:timers/promises';
import { Client } from 'pg';
import { withoutVerification } from '../../test/harness/platform.ts';
import type { Contenders } from '../harness/contenders.ts';
import { elapsedMs, median, percentile, type Row } from '../harness/measure.ts';

const PAUSE_MS = 20;

export async function replicaLag({ strata, rounds }: Contenders): Promise<Row[]> {
  const [writer, reader] = [strata.connectionString, await strata.createReadOnlyEndpoint()].map(
    (each) => new Client({ connectionString: withoutVerification(each) }),
  ) as [Client, Client];
  await Promise.all([writer.connect(), reader.connect()]);
  const times: number[] = [];
  try {
    for (let n = 1; n <= 200 * rounds; n++) {
      await writer.query('UPDATE pgbench_tellers SET tbalance = $1 WHERE tid = 1', [n]);
      const isShown = async () =>
        (await reader.query('SELECT FROM pgbench_tellers WHERE tid = 1 AND tbalance = $1', [n])).rowCount === 1;
      times.push(
        await elapsedMs(async () => {
          while (!(await isShown()));
        }),
      );
      await sleep(PAUSE_MS);
    }
  } finally {
    await Promise.all([writer.end(), reader.end()]);
  }
  const note = `p99 ${percentile(times, 0.99).toFixed(1)} ms`;
  return [
    {
      question: 'from a commit to its row on a read-only endpoint, p50',
      unit: 'ms',
      vanilla: undefined,
      strata: median(times),
      isRate: false,
      note,
    },
  ];
}
