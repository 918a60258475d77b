/**
 * Measures whether a merge's cost depends on the size of the change or of the schema, and its effect on other projects'
 * latency.
 */
import { readFileSync } from 'node:fs';
import { setTimeout as pause } from 'node:timers/promises';
import { TestPlatform } from '../../test/harness/platform.ts';
import { elapsedMs, median, processTreeCpuSeconds, type Row } from '../harness/measure.ts';

const TABLES_PER_TRANSACTION = 50;

interface Created {
  readonly project: { readonly id: string };
  readonly branch: { readonly id: string };
  readonly connection_uris: readonly { readonly connection_uri: string }[];
}

interface Sample {
  readonly mergeMs: number;
  readonly cpuMs: number;
  readonly workerMb: number;
  readonly longestConnectionMs: number;
}

export async function mergeSchema({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const platform = await TestPlatform.start({ args: ['--suspend-timeout', '-1'] });
  try {
    const sizes = quick ? [100, 1000] : [1000, 10_000];
    const projects: Created[] = [];
    for (const size of sizes) projects.push(await createProject(platform, size));
    const samples = sizes.map((): Sample[] => []);
    for (let round = 0; round < (quick ? 3 : 7); round++) {
      for (const [at, project] of projects.entries()) samples[at]!.push(await measureMerge(platform, project, round));
    }
    const usualMs = median(await connectionTimes(platform, () => pause(1000)));
    return sizes.flatMap((size, at) => {
      const row = (question: string, unit: string, strata: number, note = ''): Row => ({
        ...{ question, unit, vanilla: undefined, strata, isRate: false },
        note: `${size} tables${note}`,
      });
      const all = (name: keyof Sample, of = samples[at]!): number[] => of.map((sample) => sample[name]);
      const ratio = median(all('mergeMs')) / median(all('mergeMs', samples[0]));
      return [
        row(
          'merge of one ADD COLUMN',
          'ms',
          median(all('mergeMs')),
          `; ${ratio.toFixed(2)} × the time for ${sizes[0]}`,
        ),
        row('CPU time of all processes', 'ms', median(all('cpuMs'))),
        row('peak memory of the merge worker', 'MB', Math.max(...all('workerMb'))),
        row(
          'longest delay of a connection to another project',
          'ms',
          Math.max(...all('longestConnectionMs')) - usualMs,
        ),
      ];
    });
  } finally {
    await platform.destroy();
  }
}

/** Creates a project with `tableCount` tables, each of which references the previous one. */
async function createProject(platform: TestPlatform, tableCount: number): Promise<Created> {
  const created = await call<Created>(platform, 'POST', '/projects', { project: { name: `tables-${tableCount}` } });
  const client = await platform.connect(created.connection_uris[0]!.connection_uri);
  for (let start = 0; start < tableCount; start += TABLES_PER_TRANSACTION) {
    const tables = Array.from({ length: TABLES_PER_TRANSACTION }, (_, at) => start + at).map(
      (n) => `CREATE TABLE t${n} (id bigserial PRIMARY KEY, up bigint REFERENCES t${Math.max(n - 1, 0)},
        a int UNIQUE, b int DEFAULT 0, c int, d int, e int, f date, g date, h bool)`,
    );
    await client.query(tables.join('; '));
  }
  // Vacuum the catalogs now, so that autovacuum does not run during the measurements.
  await client.query(
    'VACUUM ANALYZE pg_class, pg_attribute, pg_attrdef, pg_constraint, pg_depend, ' +
      'pg_index, pg_sequence, pg_trigger, pg_type',
  );
  await client.end();
  return created;
}

/**
 * Times a merge that must first start a merge worker process, and computes for the merge base and the source branch.
 */
async function measureMerge(platform: TestPlatform, { project, branch }: Created, round: number): Promise<Sample> {
  const branches = `/projects/${project.id}/branches`;
  const source = await call<Created>(platform, 'POST', branches, { endpoints: [{ type: 'read_write' }] });
  await platform.psql(`ALTER TABLE t${7 + round} ADD z text`, source.connection_uris[0]!.connection_uri);
  const merge = () =>
    call(platform, 'POST', `${branches}/${branch.id}/merge`, { merge: { source_branch_id: source.branch.id } });
  const cpuBefore = processTreeCpuSeconds(platform.pid);
  let mergeMs = 0;
  const connections = await connectionTimes(platform, async () => (mergeMs = await elapsedMs(merge)));
  const cpuMs = (processTreeCpuSeconds(platform.pid) - cpuBefore) * 1000;
  const worker = platform.descendants().find(({ command }) => command.includes('merge-worker'))!;
  const workerMb = Number(/^VmHWM:\s+(\d+)/m.exec(readFileSync(`/proc/${worker.pid}/status`, 'utf8'))![1]) / 1024;
  process.kill(worker.pid, 'SIGKILL');
  await call(platform, 'DELETE', `${branches}/${source.branch.id}`);
  return { mergeMs, cpuMs, workerMb, longestConnectionMs: Math.max(...connections) };
}

/** Repeatedly connects to the platform's first project and runs a query until `work` is done. Returns the latencies. */
async function connectionTimes(platform: TestPlatform, work: () => Promise<unknown>): Promise<number[]> {
  const connect = async (): Promise<void> => {
    const client = await platform.connect();
    await client.query('SELECT').finally(() => client.end());
  };
  await connect();
  const times: number[] = [];
  let isDone = false;
  const connectUntilDone = async (): Promise<void> => {
    for (; !isDone; await pause(50)) times.push(await elapsedMs(connect));
  };
  await Promise.all([work().finally(() => (isDone = true)), connectUntilDone()]);
  return times;
}

async function call<T>(platform: TestPlatform, method: string, path: string, body?: unknown): Promise<T> {
  const response = await platform.api(method, path, body);
  if (response.status >= 300) throw new Error(`${method} ${path}: ${response.status} ${JSON.stringify(response.body)}`);
  return response.body as T;
}
