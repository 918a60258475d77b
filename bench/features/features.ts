/**
 * Runs each feature once through the interfaces that users call, and sorts the results by their ratio to the tool that
 * does the same job on plain Postgres. STRATA_BENCH_FEATURES is a regular expression that selects features by name.
 */
import { execFile } from 'node:child_process';
import { chmodSync, mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { findInstallation } from '../../src/compute/process/installation.ts';
import { Agent } from '../../test/end-to-end/agents/agent.ts';
import { TestPlatform } from '../../test/harness/platform.ts';
import { elapsedMs, type Row } from '../harness/measure.ts';
import { BenchedPlatform } from '../harness/strata.ts';
import { withVanilla } from '../harness/vanilla.ts';
import { type Baseline, BASELINES, FEATURES, type Subject } from './feature-list.ts';
import { type Input, LARGE, SMALL, statementsOf } from './inputs.ts';

const run = promisify(execFile);

export async function features({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  // Both sides have the major version of the installed client programs, because those are the baseline.
  const pgVersion = Number(/\d+/.exec((await run('pg_dump', ['--version'])).stdout)![0]);
  const rows: Row[] = [];
  for (const input of quick ? [SMALL] : [SMALL, LARGE]) {
    const measure = ({ connectionString }: { connectionString: string }) => compare(input, pgVersion, connectionString);
    rows.push(
      ...(await withVanilla(measure, {}, findInstallation({ pgVersion }), { max_locks_per_transaction: '512' })),
    );
  }
  const ratioOf = ({ strata, vanilla }: Row): number => strata / vanilla!;
  return rows.sort((a, b) => ratioOf(b) - ratioOf(a));
}

async function compare(input: Input, pgVersion: number, serverUrl: string): Promise<Row[]> {
  await using cleanup = new AsyncDisposableStack();
  const directory = cleanup.use(mkdtempDisposableSync(join(tmpdir(), 'strata-bench-'))).path;
  chmodSync(directory, 0o777); // An export belongs to the user of Postgres.
  const platform = await TestPlatform.start({ args: ['--suspend-timeout', '-1', '--pg-version', String(pgVersion)] });
  cleanup.defer(() => platform.destroy());
  const benched = await BenchedPlatform.of(platform);
  await run('psql', [serverUrl, '-c', 'CREATE DATABASE shop']);
  const plainUrl = new URL('shop', serverUrl).href;
  const load = (url: string) =>
    run('psql', [url, '-v', 'ON_ERROR_STOP=1', ...statementsOf(input).flatMap((sql) => ['-c', sql])]);
  await Promise.all([plainUrl, platform.connectionString].map(load));
  for (let n = 0; n < input.branchCount; n++) await benched.createEndpoint(`other-${n}`);
  await benched.caughtUp(1_000);
  const agent = cleanup.use(await Agent.overHttp(`http://127.0.0.1:${platform.httpPort}`, platform.apiKey));
  const { projects } = (await platform.api('GET', '/projects')).body as { projects: [{ id: string }] };
  const subject: Subject = { platform, agent, directory, plainUrl, projectId: projects[0].id };

  const baselinesMs = new Map<Baseline, number>();
  const selected = new RegExp(process.env['STRATA_BENCH_FEATURES'] ?? '');
  const rows: Row[] = [];
  for (const { name, baseline, prepare, measure } of FEATURES.filter((each) => selected.test(each.name))) {
    if (!baselinesMs.has(baseline)) {
      const env = { ...process.env, DB: plainUrl, SERVER: serverUrl };
      baselinesMs.set(
        baseline,
        await elapsedMs(() => run('sh', ['-ec', BASELINES[baseline]], { env, cwd: directory })),
      );
    }
    await prepare?.(subject);
    const strata = await elapsedMs(() => measure(subject));
    const [question, vanilla] = [`${input.name}: ${name}`, baselinesMs.get(baseline)!];
    console.error(`  ${question}: ${strata.toFixed(0)} ms, against ${vanilla.toFixed(0)}`);
    rows.push({ question, unit: 'ms', vanilla, strata, isRate: false, note: baseline });
  }
  return rows;
}
