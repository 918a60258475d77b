/**
 * Measures the cost of many branches: the latency of branching a running parent through the API, memory per branch,
 * listing requests, and platform startup. STRATA_BENCH_BRANCHES sets the number of branches.
 */
import { readFileSync } from 'node:fs';
import { elapsedMs, median, percentile, type Row } from '../harness/measure.ts';
import type { Contenders } from '../harness/contenders.ts';
import type { BenchedPlatform } from '../harness/strata.ts';

/**
 * The number of branch creations that are timed one by one, after the benchmark has filled the project with many
 * branches.
 */
const MEASURED = 200;
const AT_A_TIME = 8;

export async function branchCreation({ strata }: Contenders): Promise<Row[]> {
  const count = Number(process.env['STRATA_BENCH_BRANCHES'] ?? 1000);
  const create = (n: number): Promise<number> => elapsedMs(() => strata.createBranch(`bench-${n}`));
  const first: number[] = [];
  let made = 0;
  while (made < 100) first.push(await create(made++));
  const before = memoryOf(strata);
  const from = made;
  const fill = async (): Promise<void> => {
    while (made < count - MEASURED) await create(made++);
  };
  await Promise.all(Array.from({ length: AT_A_TIME }, fill));
  const times: number[] = [];
  while (made < count) times.push(await create(made++));
  const eachKb = (memoryOf(strata) - before) / (made - from) / 1000;
  const list = await elapsedMs(() => strata.cli(['branches', 'list']));
  const status = await elapsedMs(() => strata.cli(['status']));
  const storage = await elapsedMs(() => strata.cli(['storage']));
  const stop = await elapsedMs(() => strata.stop());
  const start = await elapsedMs(() => strata.start());
  const present = `${count.toLocaleString('en')} branches present`;
  const common = { vanilla: undefined, isRate: false } as const;
  return [
    {
      ...common,
      question: `create a branch, p50, ${present}`,
      unit: 'ms',
      strata: median(times),
      note: `p99 ${percentile(times, 0.99).toFixed(1)} ms; the first 100: ${median(first).toFixed(1)} ms`,
    },
    {
      ...common,
      question: `strata branches list, ${present}`,
      unit: 'ms',
      strata: list,
      note: `status ${status.toFixed(0)} ms, storage ${storage.toFixed(0)} ms; the command's own start included`,
    },
    {
      ...common,
      question: `start of the platform, ${present}`,
      unit: 'ms',
      strata: start,
      note: `stop ${stop.toFixed(0)} ms`,
    },
    { ...common, question: `memory of all processes for each branch, ${present}`, unit: 'kB', strata: eachKb },
  ];
}

function memoryOf(strata: BenchedPlatform): number {
  const resident = strata.processes().map(({ pid }) => {
    const status = readFileSync(`/proc/${pid}/status`, 'utf8');
    return Number(/^VmRSS:\s+(\d+) kB/m.exec(status)?.[1] ?? 0) * 1024;
  });
  return resident.reduce((sum, bytes) => sum + bytes, 0);
}
