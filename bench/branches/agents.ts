/**
 * How fast can agents explore a tree of branches? Each step creates a branch, connects, changes the schema, writes, and
 * runs a query whose result is checked. Strata runs with its default settings, through the API and connection strings.
 *
 * The baseline is CREATE DATABASE … TEMPLATE with the faster of its two strategies, of which FILE_COPY clones
 * (harness/cloning.ts). It stops at a limit of time, and its rate is that of the steps that it has done.
 *
 * STRATA_BENCH_AGENT_MB sets the size of the data.
 */
import { statfsSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { Client } from 'pg';
import { formatBytes } from '../../src/base/format.ts';
import { TestPlatform, waitUntil } from '../../test/harness/platform.ts';
import { type Branching, growTree, type Shape, type TreeRun } from './agent-tree.ts';
import { CLONING_VERSION, withCloningVanilla } from '../harness/cloning.ts';
import { elapsedMs, type Row } from '../harness/measure.ts';
import { OrderEntry } from './order-entry.ts';
import { type PeakUsage, withPeakUsage } from './peak-usage.ts';
import type { Vanilla } from '../harness/vanilla.ts';

const SHAPES: readonly Shape[] = [
  { name: 'shallow', workerCount: 5, stepsPerWorker: 20, depthMax: 4, writeCount: 25, prunedShare: 0.2 },
  { name: 'deep', workerCount: 10, stepsPerWorker: 100, depthMax: 25, writeCount: 25, prunedShare: 0.2 },
  { name: 'wide', workerCount: 10, stepsPerWorker: 100, depthMax: 1, writeCount: 50, prunedShare: 0 },
];
const QUICK_DIVISOR = 20;
const CLEANUP_TIMEOUT_MS = 300_000;
const MB = 1024 ** 2;

type Result = Omit<TreeRun<unknown>, 'left'> & PeakUsage;

interface Baseline {
  readonly strategy: string;
  readonly sizeBytes: number;
  readonly limits: string;
  readonly results: readonly Result[];
}

export async function agents({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const data = new OrderEntry(Number(process.env['STRATA_BENCH_AGENT_MB'] ?? (quick ? 50 : 500)));
  const shapes = SHAPES.map((shape) => ({
    ...shape,
    stepsPerWorker: shape.stepsPerWorker / (quick ? QUICK_DIVISOR : 1),
  }));
  const { baseline, results } = await withCloningVanilla(async (vanilla) => ({
    baseline: await runBaseline(vanilla, data, shapes, quick ? 2 : 30),
    results: await runStrata(data, shapes),
  }));
  return shapes.flatMap((shape, index) => {
    const [vanilla, strata] = [baseline.results[index]!, results[index]!];
    const stopped = vanilla.stepCount < strata.stepCount;
    const steps = `${stopped ? `stopped after ${vanilla.stepCount} steps (${baseline.limits})` : 'finished'}`;
    const peak = (what: string, field: keyof PeakUsage): Row => ({
      question: `agents, ${shape.name}: peak ${what}`,
      unit: 'MB',
      vanilla: stopped ? undefined : vanilla[field] / MB,
      strata: strata[field] / MB,
      isRate: false,
      ...(stopped ? { note: `vanilla: ${formatBytes(vanilla[field])} for ${vanilla.stepCount} steps` } : {}),
    });
    const rate: Row = {
      question:
        `agents, ${shape.name}: ${shape.workerCount} workers × ${shape.stepsPerWorker} steps, ` +
        `depth ${strata.depth}`,
      unit: 'steps/s',
      vanilla: vanilla.stepCount / vanilla.seconds,
      strata: strata.stepCount / strata.seconds,
      isRate: true,
      note: `${formatBytes(baseline.sizeBytes)} of data; vanilla with ${baseline.strategy} ${steps}`,
    };
    return [rate, peak('memory', 'memoryBytes'), peak('disk growth', 'diskBytes')];
  });
}

async function runBaseline(
  vanilla: Vanilla,
  data: OrderEntry,
  shapes: readonly Shape[],
  secondsMax: number,
): Promise<Baseline> {
  const connect = async (database: string): Promise<Client> => {
    const url = new URL(database, vanilla.connectionString);
    const client = new Client({ connectionString: url.href });
    await client.connect();
    return client;
  };
  const run = async (sql: string): Promise<void> => {
    const client = await connect('postgres');
    await client.query(sql).finally(() => client.end());
  };
  await run('CREATE DATABASE root');
  const loader = await connect('root');
  const sizeBytes = await data.load(loader).finally(() => loader.end());

  let strategy = '';
  let fastestMs = Infinity;
  for (const each of ['FILE_COPY', 'WAL_LOG']) {
    const ms = await elapsedMs(() => run(`CREATE DATABASE trial TEMPLATE root STRATEGY ${each}`));
    await run('DROP DATABASE trial');
    if (ms < fastestMs) [strategy, fastestMs] = [each, ms];
  }
  let nameCount = 0;
  const system: Branching<string> = {
    root: 'root',
    connect,
    async create(parent) {
      const name = `copy_${nameCount++}`;
      await run(`CREATE DATABASE ${name} TEMPLATE ${parent} STRATEGY ${strategy}`);
      return name;
    },
    remove: (name) => run(`DROP DATABASE ${name}`),
  };
  const results: Result[] = [];
  for (const shape of shapes) {
    const deadlineMs = performance.now() + secondsMax * 1000;
    const mustStop = (): boolean => performance.now() > deadlineMs;
    const server = { pid: vanilla.pid, directory: vanilla.dataDir };
    const { left, ...result } = await withPeakUsage(
      server,
      () => growTree(system, data, shape, mustStop),
      diskGrowth(),
    );
    results.push(result);
    await Promise.all(left.map((name) => system.remove(name)));
  }
  return { strategy, sizeBytes, limits: `no new step after ${secondsMax} s`, results };
}

/** Measures the growth of the file system from now on, because `du` counts the shared blocks of each clone. */
function diskGrowth(): (directory: string) => Promise<number> {
  const freeBytes = (directory: string): number => statfsSync(directory).bfree * statfsSync(directory).bsize;
  const before = freeBytes(tmpdir());
  return async (directory) => before - freeBytes(directory);
}

interface StrataBranch {
  readonly id: string;
  readonly uri: string;
}

async function runStrata(data: OrderEntry, shapes: readonly Shape[]): Promise<Result[]> {
  const platform = await TestPlatform.start({ args: ['--pg-version', String(CLONING_VERSION)] });
  try {
    const call = async <T>(method: string, path: string, request?: object): Promise<T> => {
      const { status, body } = await platform.api(method, path, request);
      if (status >= 300) throw new Error(`${method} ${path}: ${status} ${JSON.stringify(body)}`);
      return body as T;
    };
    const project = `/projects/${(await call<{ projects: [{ id: string }] }>('GET', '/projects')).projects[0].id}`;
    const list = async () => (await call<{ branches: { id: string }[] }>('GET', `${project}/branches`)).branches;
    const loader = await platform.connect();
    await data.load(loader).finally(() => loader.end());
    const system: Branching<StrataBranch> = {
      root: { id: (await list())[0]!.id, uri: platform.connectionString },
      connect: ({ uri }) => platform.connect(uri),
      async create(parent) {
        const request = { branch: { parent_id: parent.id }, endpoints: [{ type: 'read_write' }] };
        type Created = { branch: { id: string }; connection_uris: [{ connection_uri: string }] };
        const created = await call<Created>('POST', `${project}/branches`, request);
        return { id: created.branch.id, uri: created.connection_uris[0].connection_uri };
      },
      remove: ({ id }) => call('DELETE', `${project}/branches/${id}?hard_delete=true`),
    };
    const isIngested = async (): Promise<boolean> => {
      const { wal } = await platform.cliJson<{ wal: { not_in_pages_size: number }[] }>(['status']);
      return wal.every((lag) => lag.not_in_pages_size === 0);
    };
    await waitUntil(isIngested, 'the pageserver has the data', CLEANUP_TIMEOUT_MS);
    const results: Result[] = [];
    for (const shape of shapes) {
      const server = { pid: platform.pid, directory: platform.dataDir };
      const { left, ...result } = await withPeakUsage(server, () => growTree(system, data, shape), diskGrowth());
      console.error(`  ${shape.name}: ${result.stepCount} steps in ${result.seconds.toFixed(1)} s`);
      results.push(result);
      if (shape === shapes.at(-1)) break;
      for (const branch of left) await system.remove(branch);
      await waitUntil(() => platform.postmasters().length <= 1, 'the computes have stopped', CLEANUP_TIMEOUT_MS);
    }
    return results;
  } finally {
    await platform.killEverything(); // Kill the platform, because a clean stop would suspend a hundred computes.
    await platform.destroy();
  }
}
