/**
 * Measures branches of a parent on which pgbench writes without a rate limit. Each round creates a branch, scans its
 * largest table once, and deletes it. The baseline is the same scan on the busy parent. The benchmark then reports
 * which parts of the data directory have grown. STRATA_BENCH_GB is the size of the pgbench data (0.45 by default). The
 * parent has shared buffers for that data.
 */
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { BLOCK_SIZE } from '../../src/postgres/page-size.ts';
import { DISK_PARTS } from '../harness/disk-account.ts';
import { elapsedMs, median, type Row } from '../harness/measure.ts';
import { besidePgbench, load, requirePgbench } from '../harness/pgbench.ts';
import { BenchedPlatform } from '../harness/strata.ts';

const MB_PER_SCALE = 15;
const ROWS_PER_SCALE = 100_000;
const WRITERS = ['-c', '8', '-j', '2'];
const WAL_BYTES = "SELECT pg_current_wal_lsn() - '0/0'";
/** The next transaction ID, which counts the parent's write transactions. */
const NEXT_XID = 'SELECT pg_snapshot_xmax(pg_current_snapshot())';
/** The time in which the files of the last branch are removed. */
const CLEANUP_MS = 3_000;

interface Round {
  readonly createMs: number;
  readonly startMs: number;
  readonly scanMs: number;
  readonly fetchedBytes: number;
  readonly parentScanMs: number;
  /** The parent's commit rates: alone, from the branch's creation to the end of its scan, and beside its own scan. */
  readonly tps: { readonly alone: number; readonly branch: number; readonly scan: number };
}

export async function busyParent({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  requirePgbench();
  const gigabytes = Number(process.env['STRATA_BENCH_GB'] ?? (quick ? 0.15 : 0.45));
  assert(gigabytes > 0, 'STRATA_BENCH_GB must be a positive number of gigabytes');
  const scale = Math.ceil((gigabytes * 1000) / MB_PER_SCALE);
  const [roundCount, pauseMs] = quick ? [3, 8_000] : [5, 30_000];
  const platform = await BenchedPlatform.start();
  try {
    const parent = platform.connectionString;
    await load(parent, scale);
    await platform.caughtUp(quick ? 1_000 : undefined);
    await platform.restartIfAdvised();
    const [before, walBefore] = [platform.diskAccount(), Number(await platform.value(parent, WAL_BYTES))];
    const rounds: Round[] = [];
    await besidePgbench(parent, WRITERS, async () => {
      while (rounds.length < roundCount) {
        rounds.push(await measureRound(platform, `busy-${rounds.length}`, scale, pauseMs));
        console.error(
          JSON.stringify(rounds.at(-1), (_, value) => (typeof value === 'number' ? Math.round(value) : value)),
        );
      }
    });
    const walBytes = Number(await platform.value(parent, WAL_BYTES)) - walBefore;
    await sleep(CLEANUP_MS);
    const after = platform.diskAccount();
    const grown = DISK_PARTS.map((part) => ({ part, bytes: after[part] - before[part] }));
    const totalBytes = grown.reduce((sum, { bytes }) => sum + bytes, 0);
    return [
      ...speedRows(rounds),
      growthRow(`disk growth after ${roundCount} deleted branches`, totalBytes, `for ${megabytes(walBytes)} of WAL`),
      ...grown.map(({ part, bytes }) => growthRow(`of that, ${part}`, bytes, `${megabytes(after[part])} in all`)),
    ];
  } finally {
    await platform.destroy();
  }
}

async function measureRound(platform: BenchedPlatform, name: string, scale: number, pauseMs: number): Promise<Round> {
  const parent = await platform.connect(platform.connectionString);
  const nextXid = async (): Promise<number> =>
    Number(Object.values((await parent.query(NEXT_XID)).rows[0] as object)[0]);
  const withTps = async <T>(work: () => Promise<T>): Promise<{ value: T; tps: number }> => {
    const [firstXid, beginMs] = [await nextXid(), performance.now()];
    const value = await work();
    return { value, tps: (((await nextXid()) - firstXid) * 1000) / (performance.now() - beginMs) };
  };
  const scanMs = (uri: string): Promise<number> =>
    elapsedMs(async () => {
      const count = await platform.value(uri, 'SELECT count(abalance) FROM pgbench_accounts');
      assert.equal(Number(count), scale * ROWS_PER_SCALE, 'the scan finds every row');
    });
  try {
    const alone = await withTps(() => sleep(pauseMs / 2));
    const own = await withTps(() => scanMs(platform.connectionString));
    await sleep(pauseMs / 2);
    const pagesBefore = await platform.pagesServed();
    const { value, tps } = await withTps(async () => {
      const beginMs = performance.now();
      const branch = await platform.createBranchWithEndpoint(name);
      const createMs = performance.now() - beginMs;
      const startMs = await elapsedMs(() => platform.firstRow(branch.uri));
      return { branch, times: { createMs, startMs, scanMs: await scanMs(branch.uri) } };
    });
    const fetchedBytes = ((await platform.pagesServed()) - pagesBefore) * BLOCK_SIZE;
    await platform.deleteBranch(value.branch);
    return {
      ...value.times,
      fetchedBytes,
      parentScanMs: own.value,
      tps: { alone: alone.tps, branch: tps, scan: own.tps },
    };
  } finally {
    await parent.end();
  }
}

function speedRows(rounds: readonly Round[]): Row[] {
  const middle = (of: (round: Round) => number): number => Math.round(median(rounds.map(of)));
  return [
    {
      question: 'branch and first scan of a busy parent, against the same scan on the parent',
      unit: 'ms',
      vanilla: middle(({ parentScanMs }) => parentScanMs),
      strata: middle(({ createMs, startMs, scanMs }) => createMs + startMs + scanMs),
      isRate: false,
      note:
        `create ${middle(({ createMs }) => createMs)} ms, start ${middle(({ startMs }) => startMs)} ms, ` +
        `scan ${middle(({ scanMs }) => scanMs)} ms; ` +
        `${megabytes(middle(({ fetchedBytes }) => fetchedBytes))} from the pageserver`,
    },
    {
      question: "the parent's commits meanwhile, against those beside its own scan",
      unit: 'tps',
      vanilla: middle(({ tps }) => tps.scan),
      strata: middle(({ tps }) => tps.branch),
      isRate: true,
      note: `${middle(({ tps }) => tps.alone)} tps without a scan`,
    },
  ];
}

function growthRow(question: string, bytes: number, note: string): Row {
  return { question, unit: 'MB', vanilla: undefined, strata: bytes / 1e6, isRate: false, note };
}

function megabytes(bytes: number): string {
  return `${Math.round(bytes / 1e6)} MB`;
}
