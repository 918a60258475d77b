/**
 * Compares ways to give each test its own database: the library's leases, `CREATE DATABASE … TEMPLATE` and PGlite's
 * `clone()`. Plain Postgres runs without fsync and full-page writes, with the faster of its copy strategies, of which
 * `file_copy` clones (harness/cloning.ts). Strata runs as the built package.
 */
import assert from 'node:assert/strict';
import { execFileSync, fork } from 'node:child_process';
import { once } from 'node:events';
import { chmodSync, mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { findPlatform } from '../../src/cli/client/platform.ts';
import { runDirectoryOf } from '../../src/orchestration/host/platform-directory.ts';
import { waitUntil } from '../../test/harness/platform.ts';
import { withCloningVanilla } from '../harness/cloning.ts';
import { elapsedMs, median, type Row } from '../harness/measure.ts';
import type { Vanilla } from '../harness/vanilla.ts';
import { type Contender, openSource, readFirstRow } from './contenders.ts';

/** Only this benchmark needs PGlite, so it is installed for each run. */
const PGLITE = '@electric-sql/pglite@0.6.4';
const STRATEGIES = ['wal_log', 'file_copy'];
const WORKER_COUNT = 4;
const SMALL_MB = 10;
/** The test library's default number of spare databases. */
const POOL_SIZE = 4;
/**
 * The pause between two latency samples. It gives Strata time to refill its pool of prepared test databases, and to
 * delete the database of the previous sample.
 */
const PAUSE_MS = 250;
/** How long the benchmark waits for Strata's idle processes to return their free memory to the operating system. */
const REST_MS = 23_000;
/** How long to wait for Strata to fill its pool of spare test databases. */
const FILL_MS = 2_000;

interface Setting {
  readonly quick: boolean;
  readonly dataDir: string;
  readonly url: string;
}

/** Compares Strata's test databases with Postgres' template databases: tests per second, and time to the first row. */
export function leases({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const measure = ({ connectionString: url }: Vanilla): Promise<Row[]> =>
    withDataDirectory(async (dataDir) => {
      const setting = { quick, dataDir, url };
      return [await throughput(setting), ...(await latencies(setting))];
    });
  return withCloningVanilla(measure, { fsync: 'off', full_page_writes: 'off' });
}

/** Measures the test platform's startup and its growth during many tests, and PGlite for comparison. */
export async function leaseCosts({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const installDir = mkdtempSync(join(tmpdir(), 'strata-bench-'));
  const pglite = { kind: 'pglite', installDir, megabytes: SMALL_MB } as const;
  try {
    execFileSync('npm', ['install', '--ignore-scripts', '--no-audit', '--prefix', installDir, PGLITE]);
    return await withDataDirectory(async (dataDir) => [
      ...(await starts(dataDir, installDir)),
      ...(await growth(dataDir, quick)),
      row(`PGlite's clone to the first row, ${SMALL_MB} MB`, 'ms', await firstRowMs(pglite, 3)),
      row(`PGlite's tests in ${WORKER_COUNT} workers`, '/s', await testsPerSecond(pglite, 12)),
    ]);
  } finally {
    rmSync(installDir, { recursive: true, force: true });
  }
}

async function withDataDirectory(use: (dataDir: string) => Promise<Row[]>): Promise<Row[]> {
  const dataDir = mkdtempSync(join(tmpdir(), 'strata-bench-'));
  chmodSync(dataDir, 0o711);
  const isBuilt = process.env['STRATA_MAIN'] !== undefined;
  try {
    if (!isBuilt) execFileSync(process.execPath, [join(import.meta.dirname, '../../tools/build-package.ts')]);
    process.env['STRATA_MAIN'] ??= 'dist/main.js';
    return await use(dataDir);
  } finally {
    if (!isBuilt) delete process.env['STRATA_MAIN'];
    for (const path of [runDirectoryOf(dataDir), dataDir]) rmSync(path, { recursive: true, force: true });
  }
}

async function starts(dataDir: string, installDir: string): Promise<Row[]> {
  const startMs = async (contender: Contender): Promise<number> => {
    const beganMs = performance.now();
    await using source = await openSource(contender);
    await using copy = await source.copy();
    await readFirstRow(copy);
    return performance.now() - beganMs;
  };
  const timesMs: number[] = [];
  for (let round = 0; round < 4; round++) timesMs.push(await startMs({ kind: 'strata', dataDir, megabytes: 0 }));
  const pgliteMs = await startMs({ kind: 'pglite', installDir, megabytes: 0 });
  return [
    row('start to the first row, empty data directory', 'ms', timesMs[0]!, undefined, `PGlite ${pgliteMs.toFixed(0)}`),
    row('start to the first row, template kept', 'ms', median(timesMs.slice(1))),
  ];
}

async function latencies({ quick, dataDir, url }: Setting): Promise<Row[]> {
  const count = quick ? 9 : 21;
  const pooledMs = await firstRowMs({ kind: 'strata', dataDir, megabytes: SMALL_MB }, count);
  const rows = [row(`lease to the first row from a pool, ${SMALL_MB} MB`, 'ms', pooledMs)];
  for (const megabytes of [SMALL_MB, Math.round(1000 * Number(process.env['STRATA_BENCH_GB'] ?? (quick ? 0.03 : 1)))]) {
    const isSmall = megabytes === SMALL_MB;
    const strataMs = await firstRowMs({ kind: 'strata', dataDir, megabytes, poolSize: 0 }, count);
    const copiesMs: number[] = [];
    for (const strategy of STRATEGIES)
      copiesMs.push(await firstRowMs({ kind: 'postgres', url, megabytes, strategy }, isSmall ? 9 : 3));
    rows.push(row(`the same without a pool, ${megabytes} MB`, 'ms', strataMs, Math.min(...copiesMs)));
  }
  return rows;
}

async function firstRowMs(contender: Contender, count: number): Promise<number> {
  await using source = await openSource(contender);
  const timesMs: number[] = [];
  while (timesMs.length < count) {
    await sleep(PAUSE_MS);
    const beganMs = performance.now();
    await using copy = await source.copy();
    await readFirstRow(copy);
    timesMs.push(performance.now() - beganMs);
  }
  return median(timesMs);
}

async function throughput({ quick, dataDir, url }: Setting): Promise<Row> {
  const [count, megabytes] = [quick ? 240 : 600, SMALL_MB];
  const copyRates: number[] = [];
  for (const strategy of STRATEGIES) {
    const postgres = { kind: 'postgres', url, megabytes, strategy } as const;
    await using _seeded = await openSource(postgres);
    copyRates.push(await testsPerSecond(postgres, quick ? 60 : 100));
  }
  await using _running = await openSource({ kind: 'strata', dataDir, megabytes });
  const rate = await leasesPerSecond(dataDir, count);
  return row(`${count} tests in ${WORKER_COUNT} workers`, '/s', rate, Math.max(...copyRates));
}

async function growth(dataDir: string, quick: boolean): Promise<Row[]> {
  const count = quick ? 80 : 1000;
  await using _running = await openSource({ kind: 'strata', dataDir, megabytes: SMALL_MB });
  await sleep(FILL_MS);
  const before = usageMb(dataDir);
  await leasesPerSecond(dataDir, count);
  await sleep(quick ? 0 : REST_MS);
  const after = usageMb(dataDir);
  return [
    row(`memory after ${count} tests`, 'MB', after.memory, undefined, `${before.memory.toFixed(0)} before`),
    row(`disk after ${count} tests`, 'MB', after.disk, undefined, `${before.disk.toFixed(0)} before`),
  ];
}

/** Measures how many test databases are leased per second, including the time to remove their computes. */
async function leasesPerSecond(dataDir: string, count: number): Promise<number> {
  const computeCount = (): number => readdirSync(join(dataDir, 'computes')).length;
  // Beside the pool's computes, the directory holds the shared page caches and the default branch's compute.
  const deleted = () => waitUntil(() => computeCount() <= POOL_SIZE + 2, 'all leases are deleted');
  return testsPerSecond({ kind: 'strata', dataDir, megabytes: SMALL_MB }, count, deleted);
}

async function testsPerSecond(contender: Contender, count: number, finish?: () => Promise<void>): Promise<number> {
  const start = () => fork(join(import.meta.dirname, 'worker.ts'), [JSON.stringify(contender)]);
  const workers = Array.from({ length: WORKER_COUNT }, start);
  const exited = Promise.all(workers.map(async (worker) => assert.equal((await once(worker, 'exit'))[0], 0)));
  await Promise.race([exited, Promise.all(workers.map((worker) => once(worker, 'message')))]);
  for (const worker of workers) worker.send(count / WORKER_COUNT);
  return (1000 * count) / (await elapsedMs(() => exited.then(finish)));
}

function usageMb(dataDir: string): { memory: number; disk: number } {
  const pssKb = (pid: number): number => {
    const own = Number(/^Pss:\s+(\d+)/m.exec(readFileSync(`/proc/${pid}/smaps_rollup`, 'utf8'))![1]);
    const children = readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').match(/\d+/g) ?? [];
    return children.map(Number).reduce((sum, child) => sum + pssKb(child), own);
  };
  const disk = Number.parseInt(execFileSync('du', ['-sm', dataDir], { encoding: 'utf8' }));
  return { memory: pssKb(findPlatform(dataDir).file.pid) / 1024, disk };
}

function row(question: string, unit: string, strata: number, vanilla?: number, note?: string): Row {
  console.error(`  ${question}: ${strata.toFixed(1)} ${unit}, vanilla ${vanilla?.toFixed(1) ?? '–'} ${note ?? ''}`);
  return { question, unit, strata, vanilla, note, isRate: unit === '/s' };
}
