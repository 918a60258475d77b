/**
 * Measures how long an in-place major version upgrade pauses a client, and whether that depends on the size of the
 * data.
 */
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { type Api, HttpClient } from '../../src/library/broker/api.ts';
import { TestPlatform } from '../../test/harness/platform.ts';
import { elapsedMs, median, type Row } from '../harness/measure.ts';

const [FROM, TO] = [17, 18];
const TABLE_COUNT = 100;
const ROW_BYTES = 1000;
const SMALL_GB = 0.1;
const COMMIT_INTERVAL_MS = 20;

interface Sample {
  /** The longest gap between two commits of a reconnecting client. */
  readonly pauseMs: number;
  readonly commandMs: number;
  readonly addedMb: number;
}

/**
 * Times major upgrades alternately in a small and a large project, with the small one as the baseline. Each round
 * upgrades a new branch.
 */
export async function majorUpgrade({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const gigabytes = Number(process.env['STRATA_BENCH_GB'] ?? (quick ? 0.3 : 1));
  const platform = await TestPlatform.start({ args: ['--suspend-timeout', '-1'] });
  try {
    const largePath = await createProject(platform, gigabytes);
    const smallPath = await createProject(platform, SMALL_GB);
    await upgradeBranch(platform, smallPath); // Run one untimed upgrade, because the first one downloads pg_upgrade.
    const [small, large]: [Sample[], Sample[]] = [[], []];
    while (small.length < (quick ? 1 : 5)) {
      small.push(await upgradeBranch(platform, smallPath));
      large.push(await upgradeBranch(platform, largePath));
    }
    const row = (question: string, unit: string, field: keyof Sample): Row => ({
      question,
      unit,
      vanilla: median(small.map((sample) => sample[field])),
      strata: median(large.map((sample) => sample[field])),
      isRate: false,
      note: `${SMALL_GB} and ${gigabytes} GB in ${TABLE_COUNT} tables`,
    });
    return [
      row(`pause of an upgrade from ${FROM} to ${TO}, p50`, 'ms', 'pauseMs'),
      row('  whole request, with rehearsal and ANALYZE', 'ms', 'commandMs'),
      row('  new storage', 'MB', 'addedMb'),
    ];
  } finally {
    await platform.destroy();
  }
}

/** Resolves to the ID of the benchmark's project. */
async function createProject(platform: TestPlatform, gigabytes: number): Promise<string> {
  const created = await apiOf(platform).request('POST /projects', { body: { project: { pg_version: FROM } } });
  const run = (sql: string) => platform.psql(sql, created.connection_uris[0]!.connection_uri);
  const rowCount = Math.round((gigabytes * 1e9) / ROW_BYTES / TABLE_COUNT);
  for (let table = 0; table < TABLE_COUNT; table++) {
    await run(`CREATE TABLE documents_${table} (id int PRIMARY KEY, body text);
      INSERT INTO documents_${table}
        SELECT n, repeat(md5(n::text), ${ROW_BYTES} / 32) FROM generate_series(1, ${rowCount}) n`);
  }
  await run('VACUUM ANALYZE');
  return created.project.id;
}

async function upgradeBranch(platform: TestPlatform, projectId: string): Promise<Sample> {
  const created = await apiOf(platform).request('POST /projects/:project/branches', {
    project: projectId,
    body: {
      endpoints: [{ type: 'read_write' }],
    },
  });
  const [id, uri] = [created.branch.id, created.connection_uris![0]!.connection_uri];
  await platform.psql('CREATE TABLE commits ()', uri);
  const done = new AbortController();
  const upgrade = () =>
    apiOf(platform).request('POST /projects/:project/branches/:branch/upgrade', {
      project: projectId,
      branch: id,
      body: { pg_version: TO },
    });
  const [pauseMs, commandMs] = await Promise.all([
    longestPauseMs(platform, uri, done.signal),
    elapsedMs(upgrade).finally(() => done.abort()),
  ]);
  assert.equal(await platform.psql(`SELECT current_setting('server_version_num')::int / 10000`, uri), String(TO));
  const { branches } = await apiOf(platform).request('GET /projects/:project/storage', { project: projectId });
  const { history_size: historyBytes, unwritten_size: unwrittenBytes } = branches.find(
    (each) => each.branch_id === id,
  )!;
  return { pauseMs, commandMs, addedMb: (historyBytes + unwrittenBytes) / 1e6 };
}

/**
 * Commits in a loop, and returns the longest gap between two commits. Reconnects after a failed query, but throws if
 * connecting fails. Stops at the first commit after `signal` is aborted.
 */
async function longestPauseMs(platform: TestPlatform, uri: string, signal: AbortSignal): Promise<number> {
  let [lastMs, longestMs] = [performance.now(), 0];
  for (;;) {
    const client = await platform.connect(uri);
    await using _closed = { [Symbol.asyncDispose]: () => client.end() };
    while (await client.query('INSERT INTO commits DEFAULT VALUES').catch(() => false)) {
      longestMs = Math.max(longestMs, performance.now() - lastMs);
      lastMs = performance.now();
      if (signal.aborted) return longestMs;
      await sleep(COMMIT_INTERVAL_MS);
    }
  }
}

function apiOf({ httpPort, apiKey }: TestPlatform): Api {
  return new HttpClient(`http://127.0.0.1:${httpPort}`, apiKey);
}
