/** Measures how long it takes to split a shard and to undo the split, and how both affect the latency of clients. */
import { execFile } from 'node:child_process';
import { readdirSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import type { BucketRange } from '../../src/api/shards/layout.ts';
import type { ShardChange } from '../../src/api/v2/shards.ts';
import { BUCKET_COUNT, bucketOf } from '../../src/sharding/buckets.ts';
import { TestPlatform } from '../../test/harness/platform.ts';
import { elapsedMs, inTurns, median, percentile, type Row } from '../harness/measure.ts';
import { READ, scriptFile, TENANT_COUNT, Tenants, WRITE } from './tenants.ts';

const WARM_UP_MS = 1500;
const LOAD_SECONDS = 5;
/** A transaction rate that leaves enough CPU time to start the new shard during a split, even on two cores. */
const MODERATE_TPS = 300;
const CLIENT_COUNT = 32;
/**
 * The workloads that run during a split. Each has its own clients, so that blocked clients do not delay another
 * workload.
 */
const GROUPS = [
  { name: 'writes to moving keys', moves: true, script: WRITE, clients: 12 },
  { name: 'writes to staying keys', moves: false, script: WRITE, clients: 12 },
  { name: 'single reads of moving keys', moves: true, script: READ, clients: 8 },
] as const;

interface Sample {
  readonly ms: number;
  /** How long a shard split blocked the statements on the buckets that it moved. */
  readonly pauseMs: number;
  /**
   * The duration of each client's longest transaction, grouped by workload. `during` covers the shard layout change,
   * and `before` an equally long period before it.
   */
  readonly longest: readonly { readonly during: number[]; readonly before: number[] }[];
}

export async function shardSplit({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const gigabytes = gigabytesOf(quick);
  const platform = await TestPlatform.start({ args: ['--suspend-timeout', '-1'] });
  try {
    const tenants = await Tenants.create(platform);
    await tenants.shardWithDocuments(gigabytes);
    const row = rowsAbout(`${gigabytes} GB`);
    const idleMs = await elapsedMs(() => tenants.change('split', 's1'));
    const rows = [
      row('split without load', 'ms', idleMs),
      row('  new storage', 'MB', (await tenants.shardBytes()) / 1e6),
    ];
    let end = BUCKET_COUNT / 2;
    for (const rate of [MODERATE_TPS, undefined]) {
      const samples: Sample[] = [];
      for (; samples.length < (quick ? 2 : 3); end /= 2) {
        samples.push(await underLoad(tenants, { first: end / 2, end }, () => tenants.change('split', 's1'), rate));
      }
      rows.push(...changeRows('split', rate, samples, row));
    }
    return rows;
  } finally {
    await platform.destroy();
  }
}

/**
 * Measures whether the time of a shard split depends on the data size. It alternately splits a shard in two idle
 * projects. One project is the baseline, and has a tenth of the other's data.
 */
export async function shardSizes({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const gigabytes = gigabytesOf(quick);
  const platform = await TestPlatform.start({ args: ['--suspend-timeout', '-1'] });
  try {
    const both = [await Tenants.create(platform), await Tenants.create(platform)] as const;
    await both[1].shardWithDocuments(gigabytes);
    await both[0].shardWithDocuments(gigabytes / 10);
    const split = (tenants: Tenants) => async (): Promise<number> => {
      await sleep(500);
      return elapsedMs(() => tenants.change('split', 's1'));
    };
    const rounds = quick ? 3 : 9;
    const times = await inTurns(rounds, ...both.map(split));
    const sizes = await Promise.all(both.map(async (tenants) => (await tenants.shardBytes()) / rounds / 1e6));
    const common = { isRate: false, note: `${gigabytes / 10} and ${gigabytes} GB` };
    return [
      { question: 'split without load, p50', unit: 'ms', vanilla: times[0], strata: times[1]!, ...common },
      { question: '  new storage for each', unit: 'MB', vanilla: sizes[0], strata: sizes[1]!, ...common },
    ];
  } finally {
    await platform.destroy();
  }
}

/** Measures undoing a shard split, which copies rows and so takes time in proportion to their number. */
export async function shardUndo({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const platform = await TestPlatform.start({ args: ['--suspend-timeout', '-1'] });
  try {
    const tenants = await Tenants.create(platform);
    await tenants.shard();
    const moving = { first: BUCKET_COUNT / 2, end: BUCKET_COUNT };
    const samples: Sample[] = [];
    while (samples.length < (quick ? 3 : 5)) {
      const { name } = (await tenants.change('split', 's1')).shards[1]!;
      await tenants.cleanUp();
      samples.push(await underLoad(tenants, moving, () => tenants.change('undo', name), MODERATE_TPS));
    }
    return changeRows('undo', MODERATE_TPS, samples, rowsAbout('50,000 rows'));
  } finally {
    await platform.destroy();
  }
}

function gigabytesOf(quick: boolean): number {
  return Number(process.env['STRATA_BENCH_GB'] ?? (quick ? 0.1 : 1));
}

function rowsAbout(size: string) {
  return (question: string, unit: string, strata: number, note = ''): Row => ({
    ...{ question, unit, vanilla: undefined, strata, isRate: false },
    note: size + note,
  });
}

function changeRows(
  action: string,
  rate: number | undefined,
  samples: readonly Sample[],
  row: ReturnType<typeof rowsAbout>,
): Row[] {
  const waits = GROUPS.map(({ name }, at) => {
    const p99 = (when: 'during' | 'before'): number =>
      percentile(
        samples.flatMap(({ longest }) => longest[at]![when]),
        0.99,
      );
    return row(
      `  longest of a client's ${name}, p99`,
      'ms',
      p99('during'),
      `; before it ${p99('before').toFixed(0)} ms`,
    );
  });
  const pausesMs = samples.map(({ pauseMs }) => pauseMs);
  const load = rate === undefined ? 'unthrottled' : `${rate} tps`;
  return [
    row(`${action} under 32 clients, ${load}`, 'ms', median(samples.map(({ ms }) => ms))),
    row('  buckets closed, maximum', 'ms', Math.max(...pausesMs), `; ${pausesMs.join(', ')}`),
    ...waits,
  ];
}

/** Runs `change`, a shard split or its undo, while clients run transactions. Throws if any client gets an error. */
async function underLoad(
  tenants: Tenants,
  moving: BucketRange,
  change: () => Promise<ShardChange>,
  rate: number | undefined,
): Promise<Sample> {
  const all = Array.from({ length: TENANT_COUNT }, (_, at) => at + 1);
  const loads = GROUPS.map(async ({ moves, script, clients }) => {
    const isWanted = (bucket: number): boolean =>
      moves ? bucket >= moving.first && bucket < moving.end : bucket < moving.first;
    const keys = all.filter((tenant) => isWanted(bucketOf(String(tenant)))).slice(0, 20);
    const choice = keys.map((key, at) => `WHEN :n = ${at} THEN ${key}`).join(' ');
    const path = scriptFile(
      tenants.platform,
      `\\set n random(0, ${keys.length - 1})\n\\set t CASE ${choice} END\n${script}`,
    );
    const args = [
      '-n',
      '-f',
      path,
      '-c',
      String(clients),
      '-T',
      String(LOAD_SECONDS),
      '-l',
      '--log-prefix',
      `${path}-log`,
    ];
    if (rate !== undefined) args.push('-R', String((rate * clients) / CLIENT_COUNT));
    await promisify(execFile)('pgbench', [...args, tenants.url]);
    const log = readdirSync(dirname(path)).find((name) => name.includes('-log'))!;
    return readFileSync(join(dirname(path), log), 'latin1')
      .trimEnd()
      .split('\n')
      .map((line) => line.split(' ').map(Number));
  });
  await sleep(WARM_UP_MS);
  const fromMs = Date.now();
  const timed = change().then(({ pause_ms: pauseMs }) => ({ ms: Date.now() - fromMs, pauseMs }));
  const [{ ms, pauseMs }, ...logs] = await Promise.all([timed, ...loads]);
  // Keep measuring after the shard layout change, because a new shard is slow until it has fetched its first pages.
  const [toMs, earlierMs] = [fromMs + ms + 500, fromMs - Math.min(ms + 500, WARM_UP_MS / 2)];
  const longest = (log: number[][], from: number, to: number): number[] => {
    const byClient: number[] = [];
    for (const [client = 0, , latencyUs = 0, , seconds = 0, microseconds = 0] of log) {
      const endMs = seconds * 1000 + microseconds / 1000;
      if (endMs >= from && (to === fromMs ? endMs : endMs - latencyUs / 1000) < to)
        byClient[client] = Math.max(byClient[client] ?? 0, latencyUs / 1000);
    }
    return Object.values(byClient);
  };
  return {
    ms,
    pauseMs,
    longest: logs.map((log) => ({ during: longest(log, fromMs, toMs), before: longest(log, earlierMs, fromMs) })),
  };
}
