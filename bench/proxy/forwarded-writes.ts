/**
 * Measures write forwarding: the latency of a write sent to a read-only endpoint, and of the client's next read there,
 * which must see the write. One client runs the test twice: with and without a pause between writes.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { Client } from 'pg';
import { TestPlatform, withoutVerification } from '../../test/harness/platform.ts';
import { elapsedMs, median, percentile, type Row } from '../harness/measure.ts';

const PAUSE_MS = 200;

export async function forwardedWrites({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const count = quick ? 30 : 200;
  const platform = await TestPlatform.start();
  try {
    const endpoint = ['endpoints', 'create', 'main', '--read-only'];
    const { id } = await platform.cliJson<{ readonly id: string }>(endpoint);
    await platform.cli(['endpoints', 'update', id, 'strata.forward_writes=on']);
    await platform.psql('CREATE TABLE written (n int)');
    const atWriter = await measure(await pooled(platform, 'main'), count, 0);
    const reader = await pooled(platform, id);
    const atOnce = await measure(reader, count, 0);
    const withPauses = await measure(reader, count, PAUSE_MS);
    const row = { unit: 'ms', vanilla: undefined, isRate: false };
    const p99 = (times: readonly number[]): string => `p99 ${percentile(times, 0.99).toFixed(1)} ms`;
    const own = `${median(atWriter.writes).toFixed(2)} ms at the endpoint that writes`;
    return [
      { ...row, question: 'a write at a read-only endpoint, p50', strata: median(atOnce.writes), note: own },
      {
        ...row,
        question: '  the first read after it, p50',
        strata: median(withPauses.reads),
        note: p99(withPauses.reads),
      },
      {
        ...row,
        question: '  the same without a pause between writes',
        strata: median(atOnce.reads),
        note: p99(atOnce.reads),
      },
    ];
  } finally {
    await platform.destroy();
  }
}

async function pooled(platform: TestPlatform, endpoint: string): Promise<string> {
  return (await platform.cli(['connection-string', endpoint, '--pooled'])).stdout.trim();
}

async function measure(uri: string, count: number, pauseMs: number): Promise<{ writes: number[]; reads: number[] }> {
  const client = new Client({ connectionString: withoutVerification(uri) });
  await client.connect();
  const [writes, reads]: [number[], number[]] = [[], []];
  for (let n = -5; n < count; n++) {
    const write = await elapsedMs(() => client.query('INSERT INTO written VALUES (1)'));
    const read = await elapsedMs(() => client.query('SELECT 1 FROM written LIMIT 1'));
    if (n >= 0) {
      writes.push(write);
      reads.push(read);
    }
    await sleep(pauseMs);
  }
  await client.end();
  return { writes, reads };
}
