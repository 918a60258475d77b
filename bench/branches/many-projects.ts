/**
 * What thousands of suspended projects and branches cost: the idle CPU of all processes, and the time of a wake and of
 * a command on one branch. A second, small platform takes turns with the large one, as the baseline.
 */
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import type { ResponseOf } from '../../src/api/v2/routes.ts';
import { forEachLimited } from '../../src/base/concurrency/all-done.ts';
import { TestPlatform } from '../../test/harness/platform.ts';
import { elapsedMs, inTurns, processTreeCpuSeconds, type Row } from '../harness/measure.ts';

type Created = ResponseOf<'POST /projects'>;

const CONCURRENCY = 4;

export async function manyProjects({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const projectCount = Number(process.env['STRATA_BENCH_PROJECTS'] ?? (quick ? 20 : 5000));
  const branchCount = Number(process.env['STRATA_BENCH_BRANCHES'] ?? 2 * projectCount);
  await using cleanup = new AsyncDisposableStack();
  const start = async () => {
    const platform = cleanup.adopt(await TestPlatform.start({ args: ['--suspend-timeout', '10'] }), (each) =>
      each.destroy(),
    );
    return { platform, created: await createProject(platform, 'measured') };
  };
  const [small, large] = [await start(), await start()];
  const projects = `${projectCount.toLocaleString('en')} projects`;
  const idleMs = quick ? 10_000 : 120_000;
  const cpu = async (when: string, period: Promise<unknown>): Promise<Row> => {
    const [before, startMs] = [processTreeCpuSeconds(large.platform.pid), performance.now()];
    await period;
    const strata = (100_000 * (processTreeCpuSeconds(large.platform.pid) - before)) / (performance.now() - startMs);
    return {
      question: `CPU, ${projects}, ${when}`,
      unit: '% of a core',
      vanilla: undefined,
      isRate: false,
      strata,
    };
  };
  const compare = async (question: string, measure: typeof wake): Promise<Row> => {
    const turns = [small, large].map(
      ({ platform, created }) =>
        () =>
          measure(platform, created),
    );
    const [baseline, strata] = (await inTurns(quick ? 3 : 31, ...turns)) as [number, number];
    const note = `${(strata / baseline).toFixed(2)} × the ${baseline.toFixed(0)} ms of a small platform`;
    return { question, unit: 'ms', vanilla: undefined, isRate: false, strata, note };
  };
  const compareBoth = async (size: string): Promise<Row[]> => [
    await compare(`wake, p50, ${size}`, wake),
    await compare(`strata connection-string, p50, ${size}`, command),
  ];

  await forEachLimited(
    names(projectCount),
    CONCURRENCY,
    async (name) => void (await createProject(large.platform, name)),
  );
  const rows = [
    await cpu('while storage writes their last changes', quick ? sleep(idleMs) : flushed(large.platform)),
    await cpu('idle after that', sleep(idleMs)),
  ];
  await large.platform.stop();
  await large.platform.start();
  await sleep(idleMs);
  rows.push(await cpu('idle after a restart', sleep(idleMs)), ...(await compareBoth(projects)));
  await forEachLimited(names(branchCount), CONCURRENCY, async (name) => {
    const body = { branch: { name }, endpoints: [{ type: 'read_write' }] };
    await post(large.platform, `/projects/${large.created.project.id}/branches`, body);
  });
  return [...rows, ...(await compareBoth(`${projects} and ${branchCount.toLocaleString('en')} branches`))];
}

/** Resolves when the pageserver has flushed and uploaded every change. It keeps one in memory for five minutes. */
async function flushed({ httpPort, apiKey }: TestPlatform): Promise<void> {
  const headers = { authorization: `Bearer ${apiKey}` };
  for (;;) {
    await sleep(30_000);
    const metrics = await (await fetch(`http://127.0.0.1:${httpPort}/metrics`, { headers })).text();
    if (metrics.match(/^strata_(unwritten_pages|object_store_pending)_bytes\S* 0$/gm)?.length === 2) return;
  }
}

function names(count: number): string[] {
  return Array.from({ length: count }, (_, n) => `n${n}`);
}

async function createProject(platform: TestPlatform, name: string): Promise<Created> {
  const created = (await post(platform, '/projects', { project: { name } })) as Created;
  await wake(platform, created, 'CREATE TABLE t AS SELECT 1 AS n');
  return created;
}

/** Returns the milliseconds from connecting to the statement's result, and leaves the endpoint suspended. */
async function wake(platform: TestPlatform, created: Created, sql = 'SELECT 1'): Promise<number> {
  const tookMs = await elapsedMs(async () => {
    const client = await platform.connect(created.connection_uris[0]!.connection_uri);
    await client.query(sql).finally(() => client.end());
  });
  const path = `/projects/${created.project.id}/endpoints/${created.endpoints[0]!.id}`;
  await post(platform, `${path}/suspend`, {});
  for (;;) {
    const { endpoint } = (await platform.api('GET', path))
      .body as ResponseOf<'GET /projects/:project/endpoints/:endpoint'>;
    if (endpoint.current_state === 'idle') return tookMs;
    await sleep(20);
  }
}

function command(platform: TestPlatform, { project, branch }: Created): Promise<number> {
  return elapsedMs(() => platform.cli(['connection-string', branch.name, '--project', project.name]));
}

async function post(platform: TestPlatform, path: string, request: object): Promise<unknown> {
  const { status, body } = await platform.api('POST', path, request);
  assert(status < 300, `POST ${path}: ${status} ${JSON.stringify(body)}`);
  return body;
}
