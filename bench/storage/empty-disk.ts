/**
 * Measures a start with an empty pageserver disk and no compute cache, from an S3 server whose responses take 20 ms.
 * The baseline is the same work with the layers on the pageserver's disk. STRATA_BENCH_GB is the size of the pgbench
 * data (0.75 by default).
 */
import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { Client } from 'pg';
import { TestPlatform, withoutVerification } from '../../test/harness/platform.ts';
import { FaultProxy } from '../../test/object-store/fault-proxy.ts';
import { MEMORY_S3_CREDENTIALS, MemoryS3 } from '../../test/object-store/memory-s3.ts';
import { elapsedMs, type Row } from '../harness/measure.ts';
import { load } from '../harness/pgbench.ts';

const LATENCY_MS = 20;
const MB_PER_SCALE = 15;
const ROWS_PER_SCALE = 100_000;

interface Step {
  readonly ms: number;
  readonly note: string;
}

export async function emptyDisk({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const gigabytes = Number(process.env['STRATA_BENCH_GB'] ?? (quick ? 0.15 : 0.75));
  assert(gigabytes > 0, 'STRATA_BENCH_GB must be a positive number of gigabytes');
  const scale = Math.ceil((gigabytes * 1000) / MB_PER_SCALE);
  await using stack = new AsyncDisposableStack();
  const s3 = stack.adopt(await MemoryS3.start(), (server) => server.stop());
  const proxy = stack.adopt(await FaultProxy.start(s3.endpoint), (server) => server.stop());
  const url = `s3://${s3.bucket}/platform?endpoint=${proxy.url}&region=us-east-1`;
  const { accessKeyId, secretAccessKey } = MEMORY_S3_CREDENTIALS;
  const env = { AWS_ACCESS_KEY_ID: accessKeyId, AWS_SECRET_ACCESS_KEY: secretAccessKey };
  const platform = await TestPlatform.start({ args: ['--object-store', url], env });
  stack.defer(() => platform.destroy());
  await load(platform.connectionString, scale);

  const restart = async (...removed: readonly string[]): Promise<[start: Step, firstRow: Step, scan: Step]> => {
    await platform.stop();
    for (const path of [join(platform.runDir, 'computes'), ...removed.map((name) => join(platform.dataDir, name))]) {
      rmSync(path, { recursive: true, force: true });
    }
    proxy.chooseFault = () => ({ kind: 'slow', delayMs: LATENCY_MS });
    const start = await timed(s3, () => platform.start());
    const query = (sql: string, expected: number): Promise<Step> =>
      timed(s3, () => assertResult(withoutVerification(platform.connectionString), sql, expected));
    return [
      start,
      await query('SELECT aid FROM pgbench_accounts WHERE aid = 7', 7),
      await query('SELECT count(abalance) FROM pgbench_accounts', scale * ROWS_PER_SCALE),
    ];
  };
  const local = await restart('computes');
  const remote = await restart('computes', 'pageserver');
  return ['start of the platform', 'first row', `scan of ${scale * MB_PER_SCALE} MB of pgbench data`].map(
    (what, at) => ({
      question: `${what} from an object store with ${LATENCY_MS} ms of latency`,
      unit: 'ms',
      vanilla: local[at]!.ms,
      strata: remote[at]!.ms,
      isRate: false,
      note: `compared with the pageserver's disk; ${remote[at]!.note}`,
    }),
  );
}

async function assertResult(connectionString: string, sql: string, expected: number): Promise<void> {
  const client = new Client({ connectionString });
  await client.connect();
  try {
    assert.equal(Number((await client.query<unknown[]>({ text: sql, rowMode: 'array' })).rows[0]?.[0]), expected);
  } finally {
    await client.end();
  }
}

/** Times `work`, and counts the downloads of layers meanwhile. */
async function timed(s3: MemoryS3, work: () => Promise<void>): Promise<Step> {
  s3.requests.length = 0;
  const ms = await elapsedMs(work);
  const downloads = s3.requests.filter(({ method, key }) => method === 'GET' && key.includes('/layers/'));
  const sizes = downloads.map(({ key, headers }) => {
    const [, first, last] = /^bytes=(\d+)-(\d+)$/.exec(headers.range ?? '') ?? [];
    return last === undefined ? (s3.objects.get(key)?.length ?? 0) : Number(last) - Number(first) + 1;
  });
  const stored = [...s3.objects].filter(([key]) => key.includes('/layers/')).map(([, { length }]) => length);
  const megabytes = (bytes: readonly number[]): string => (bytes.reduce((a, b) => a + b, 0) / 1e6).toFixed(1);
  return { ms, note: `${downloads.length} requests for ${megabytes(sizes)} MB of ${megabytes(stored)} MB of layers` };
}
