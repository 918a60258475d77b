/**
 * Measures a start with an empty pageserver disk and no compute cache, from an S3 server whose responses take 20 ms.
 * The baseline is the same work with the layers on the pageserver's disk. STRATA_BENCH_GB is the size of the table
 * and its index (0.75 by default).
 */
import assert from 'node:assert/strict';
import { FaultProxy } from '../../test/object-store/fault-proxy.ts';
import { MEMORY_S3_CREDENTIALS, MemoryS3 } from '../../test/object-store/memory-s3.ts';
import { elapsedMs, type Row } from '../harness/measure.ts';
import { BenchedPlatform } from '../harness/strata.ts';

const LATENCY_MS = 20;
const BYTES_PER_ROW = 150;

interface Step {
  readonly ms: number;
  readonly note: string;
}

export async function emptyDisk({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const gigabytes = Number(process.env['STRATA_BENCH_GB'] ?? (quick ? 0.15 : 0.75));
  assert(gigabytes > 0, 'STRATA_BENCH_GB must be a positive number of gigabytes');
  const rowCount = Math.ceil((gigabytes * 1e9) / BYTES_PER_ROW);
  await using stack = new AsyncDisposableStack();
  const s3 = stack.adopt(await MemoryS3.start(), (server) => server.stop());
  const proxy = stack.adopt(await FaultProxy.start(s3.endpoint), (server) => server.stop());
  const url = `s3://${s3.bucket}/platform?endpoint=${proxy.url}&region=us-east-1`;
  const { accessKeyId, secretAccessKey } = MEMORY_S3_CREDENTIALS;
  const env = { AWS_ACCESS_KEY_ID: accessKeyId, AWS_SECRET_ACCESS_KEY: secretAccessKey };
  const platform = await BenchedPlatform.start(['--object-store', url], env);
  stack.defer(() => platform.destroy());
  // The rows are like pgbench's, but each has a hash. Blank rows would compress so well that little is downloaded.
  await platform.timedQueries(platform.connectionString, [
    `CREATE TABLE accounts AS SELECT n AS aid, 1 AS bid, 0 AS abalance, md5(n::text)::char(84) AS filler
      FROM generate_series(1, ${rowCount}) n`,
    'ALTER TABLE accounts ADD PRIMARY KEY (aid)',
    'VACUUM ANALYZE accounts',
    'CHECKPOINT',
  ]);
  await platform.caughtUp();

  const restart = async (keepsLayers: boolean): Promise<[start: Step, firstRow: Step, scan: Step]> => {
    await platform.stop();
    platform.forgetCache();
    if (!keepsLayers) platform.emptyPageserverDisk();
    proxy.chooseFault = () => ({ kind: 'slow', delayMs: LATENCY_MS });
    const start = await timed(s3, () => platform.start());
    const query = (sql: string, expected: number): Promise<Step> =>
      timed(s3, async () => assert.equal(Number(await platform.value(platform.connectionString, sql)), expected));
    return [
      start,
      await query('SELECT aid FROM accounts WHERE aid = 7', 7),
      await query('SELECT count(abalance) FROM accounts', rowCount),
    ];
  };
  const local = await restart(true);
  const remote = await restart(false);
  return ['start of the platform', 'first row', `scan of ${rowCount} rows`].map((what, at) => ({
    question: `${what} from an object store with ${LATENCY_MS} ms of latency`,
    unit: 'ms',
    vanilla: local[at]!.ms,
    strata: remote[at]!.ms,
    isRate: false,
    note: `compared with the pageserver's disk; ${remote[at]!.note}`,
  }));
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
