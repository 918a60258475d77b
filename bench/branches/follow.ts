/**
 * Measures both methods of following a plain Postgres on the same machine. STRATA_BENCH_GB is the size of its pgbench
 * data (1 by default).
 *
 * The lag of a commit is the time until the source sees Strata confirm the commit's position. That is `replay_lsn`
 * for the logical method, whose `flush_lsn` includes the spool, and `flush_lsn` for the physical one.
 *
 * With STRATA_BENCH_METHOD, only that method is measured. `follow-branch` measures only a new branch, and loads no more
 * than that needs.
 */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { FOLLOW_METHODS, type FollowMethod, STOP_THE_APPLICATION } from '../../src/api/follow/follower.ts';
import { parseLsn } from '../../src/postgres/lsn.ts';
import { FollowedProject, request } from '../../test/end-to-end/follow/followed-platform.ts';
import { FollowedSource } from '../../test/harness/follow/followed-source.ts';
import { TestPlatform } from '../../test/harness/platform.ts';
import { directoryForExports } from '../../test/harness/vanilla.ts';
import { elapsedMs, inTurns, median, percentile, type Row } from '../harness/measure.ts';
import { load, requirePgbench, tps } from '../harness/pgbench.ts';

const run = promisify(execFile);
const MB_PER_SCALE = 15;
const COMMITS_PER_SECOND = 1000;
const SAMPLE_MS = 10;
const WRITE = 'UPDATE pgbench_branches SET bbalance = bbalance + 1 WHERE bid = 1';
/**
 * Makes the changes of pgbench's `simple-update` in one statement. With the usual five round trips for each commit, the
 * load itself would take half of a machine with two cores.
 */
const SCRIPT = `\\set aid random(1, 100000 * :scale)
\\set delta random(-5000, 5000)
WITH updated AS (UPDATE pgbench_accounts SET abalance = abalance + :delta WHERE aid = :aid)
INSERT INTO pgbench_history (tid, bid, aid, delta, mtime) VALUES (1, 1, :aid, :delta, now());`;
const POSITIONS = {
  name: 'positions',
  text: `SELECT pg_current_wal_flush_lsn() AS written,
    (SELECT max(CASE WHEN $1 THEN replay_lsn ELSE flush_lsn END) FROM pg_stat_replication) AS confirmed`,
};
const FIRST_ROW = 'SELECT abalance FROM pgbench_accounts WHERE aid = 1';

export async function follow({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const gigabytes = gigabytesOf(quick);
  await using source = await createSource({ fsync: 'on' });
  const scale = Math.ceil((gigabytes * 1000) / MB_PER_SCALE);
  await load(source.url(), scale);
  // Give pgbench_history a primary key. Without one, a cutover would read the whole table during its pause.
  await source.sql('ALTER TABLE pgbench_history ADD id bigserial PRIMARY KEY');
  const baselinesMs = new Map<FollowMethod, number>();
  for (const method of methods()) {
    baselinesMs.set(method, await (method === 'logical' ? dumpAndRestoreMs(source) : baseBackupMs(source)));
  }
  return await forEachMethod(source, quick, async (setting) => {
    const { method } = setting;
    const startedMs = performance.now();
    const followed = await startFollowing(setting);
    const copyMs = performance.now() - startedMs;
    const { lagsMs, rate } = await lagsUnderLoad(setting, scale, quick ? 2 : 15);
    const baseline = `against ${method === 'logical' ? 'pg_dump piped to psql' : 'pg_basebackup'}`;
    const load = `${Math.round(rate)} commits/s; p50 ${median(lagsMs).toFixed(0)} ms`;
    const branch = await branchRow(setting, followed, gigabytes);
    const pauseMs = await cutoverPauseMs(setting, followed);
    return [
      row(`${method}: first copy of ${gigabytes} GB`, 's', baselinesMs.get(method)! / 1000, copyMs / 1000, baseline),
      row(`${method}: lag, p99`, 'ms', undefined, percentile(lagsMs, 0.99), load),
      branch,
      row(`${method}: cutover pause without checksums`, 'ms', undefined, pauseMs, `${gigabytes} GB`),
    ];
  });
}

export async function followBranch({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const gigabytes = gigabytesOf(quick);
  await using source = await createSource({ wal_level: 'minimal', max_wal_senders: '0' });
  // Load rows of 1 kB without WAL. That is several times as fast as pgbench's own load, for the same number of pages.
  await source.sql(`CREATE TABLE pgbench_accounts AS SELECT aid, 0 AS abalance, ''::char(980) AS filler
      FROM generate_series(1, ${Math.ceil((gigabytes * 1e9) / 1024)}) AS aid;
    ALTER TABLE pgbench_accounts ADD PRIMARY KEY (aid)`);
  await source.postgres.stop();
  await source.start({ wal_level: 'logical', max_wal_senders: '10' });
  return await forEachMethod(source, quick, async (setting) => [
    await branchRow(setting, await startFollowing(setting), gigabytes),
  ]);
}

interface Setting {
  readonly source: FollowedSource;
  readonly platform: TestPlatform;
  readonly ordinaryId: string;
  readonly method: FollowMethod;
  readonly quick: boolean;
}

function gigabytesOf(quick: boolean): number {
  const gigabytes = Number(process.env['STRATA_BENCH_GB'] ?? (quick ? 0.015 : 1));
  assert(gigabytes > 0, 'STRATA_BENCH_GB must be a positive number of gigabytes');
  return gigabytes;
}

function methods(): FollowMethod[] {
  const found = FOLLOW_METHODS.filter((method) => method === (process.env['STRATA_BENCH_METHOD'] ?? method));
  assert(found.length > 0, `STRATA_BENCH_METHOD must be ${FOLLOW_METHODS.join(' or ')}`);
  return found;
}

/** The source has the major version of the installed client programs, because they are the baseline. */
export async function createSource(settings: Readonly<Record<string, string>>): Promise<FollowedSource> {
  requirePgbench();
  const version = Number(/\d+/.exec((await run('pg_dump', ['--version'])).stdout)![0]);
  const source = await FollowedSource.create({
    version,
    settings: { shared_buffers: '128MB', autovacuum: 'off', ...settings },
  });
  await source.sql('GRANT pg_checkpoint TO app', 'postgres');
  return source;
}

/** Measures each replication method on a new platform, so that one method's compaction does not slow the other. */
async function forEachMethod(source: FollowedSource, quick: boolean, measure: (setting: Setting) => Promise<Row[]>) {
  const rows: Row[] = [];
  for (const method of methods()) {
    const platform = await TestPlatform.start({ args: ['--suspend-timeout', '-1'] });
    try {
      const project = { pg_version: source.postgres.installation.pgVersion, branch: { database_name: 'shop' } };
      const created = await request(platform, 'POST /projects', { body: { project } });
      await load(created.connection_uris[0]!.connection_uri, 1);
      rows.push(...(await measure({ source, platform, ordinaryId: created.project.id, method, quick })));
    } finally {
      await platform.destroy();
    }
  }
  return rows;
}

function row(question: string, unit: string, vanilla: number | undefined, strata: number, note: string): Row {
  return { question, unit, vanilla, strata, isRate: false, note };
}

/** Resolves when the initial copy of the source into the followed branch is complete. */
export async function startFollowing({
  source,
  platform,
  method,
}: Pick<Setting, 'source' | 'platform' | 'method'>): Promise<FollowedProject> {
  const body = { follow: { name: method, method, connection_string: source.url() } };
  const followed = new FollowedProject(platform, (await request(platform, 'POST /follows', { body })).follow);
  for (let status = await followed.status(); status.state !== 'following'; status = await followed.status()) {
    assert.equal(status.error, undefined);
    await sleep(50);
  }
  return followed;
}

async function branchRow({ platform, ordinaryId, method, quick }: Setting, { id }: FollowedProject, gigabytes: number) {
  const [ordinaryMs, branchMs] = await inTurns(
    quick ? 1 : 9,
    () => firstRowMs(platform, ordinaryId),
    () => firstRowMs(platform, id),
  );
  const note = `${gigabytes} GB, against a branch of an ordinary project`;
  return row(`${method}: branch of now, to the first row`, 'ms', ordinaryMs, branchMs!, note);
}

/** Writes to the source until the cutover asks to stop. Returns the time from then to the first write in Strata. */
async function cutoverPauseMs({ source, platform, method }: Setting, followed: FollowedProject): Promise<number> {
  const uri = await followed.connectionString(method);
  const client = await source.connect();
  const id = randomUUID();
  const state = { hasEnded: false };
  const cutover = fetch(`http://127.0.0.1:${platform.httpPort}/api/v2/projects/${followed.id}/follow/cutover`, {
    method: 'POST',
    headers: { authorization: `Bearer ${platform.apiKey}`, 'content-type': 'application/json', 'x-request-id': id },
    body: JSON.stringify({ checksums: false, accept_connected_writers: true, watch_seconds: 0 }),
  }).finally(() => (state.hasEnded = true));
  for (let step: string | undefined; step !== STOP_THE_APPLICATION && !state.hasEnded; await sleep(SAMPLE_MS)) {
    await client.query(WRITE);
    step = ((await platform.api('GET', `/requests/${id}/progress`)).body as { progress?: string }).progress;
  }
  await client.query(WRITE);
  return elapsedMs(async () => {
    await client.end();
    const response = await cutover;
    assert(response.ok, await response.text());
    await platform.psql(WRITE, uri);
  });
}

async function dumpAndRestoreMs(source: FollowedSource): Promise<number> {
  await source.sql('CREATE DATABASE restored');
  const script = 'pg_dump "$0" | psql -Xq -v ON_ERROR_STOP=1 "$1"';
  const ms = await elapsedMs(() => run('sh', ['-c', script, source.url(), source.url('restored')]));
  await source.sql('DROP DATABASE restored');
  await source.sql('CHECKPOINT');
  return ms;
}

async function baseBackupMs(source: FollowedSource): Promise<number> {
  const directory = directoryForExports();
  const args = ['--dbname', source.url(), '--checkpoint', 'fast', '--pgdata', join(directory, 'data')];
  return elapsedMs(() => run('pg_basebackup', args)).finally(() => rmSync(directory, { recursive: true }));
}

/**
 * Measures replication lag under a pgbench load. Samples the source's WAL position and the position that Strata has
 * confirmed, and times how long each position takes to be confirmed.
 */
async function lagsUnderLoad({ source, method }: Setting, scale: number, seconds: number) {
  const script = join(source.postgres.socketDir, 'load.sql');
  writeFileSync(script, SCRIPT);
  const client = await source.connect();
  const waiting: { readonly lsn: number; readonly atMs: number }[] = [];
  const positions = { ...POSITIONS, values: [method === 'logical'] };
  const lagsMs: number[] = [];
  const state = { isLoading: true };
  const args = ['-f', script, '-s', String(scale), '-M', 'prepared', '-c', '16', '-R', String(COMMITS_PER_SECOND)];
  const loading = tps(source.url(), args, seconds).finally(() => (state.isLoading = false));
  for (; state.isLoading || waiting.length > 0; await sleep(SAMPLE_MS)) {
    const { rows } = await client.query<{ written: string; confirmed: string | null }>(positions);
    const [atMs, confirmed] = [performance.now(), parseLsn(rows[0]!.confirmed ?? '0/0')];
    if (state.isLoading) waiting.push({ lsn: parseLsn(rows[0]!.written), atMs });
    while (waiting.length > 0 && waiting[0]!.lsn <= confirmed) lagsMs.push(atMs - waiting.shift()!.atMs);
  }
  await client.end();
  return { lagsMs, rate: await loading };
}

async function firstRowMs(platform: TestPlatform, project: string): Promise<number> {
  let branch = '';
  const ms = await elapsedMs(async () => {
    const body = { endpoints: [{ type: 'read_write' as const }] };
    const created = await request(platform, 'POST /projects/:project/branches', { project, body });
    const uri = created.connection_uris!.find((each) => each.connection_parameters.database === 'shop')!;
    branch = created.branch.id;
    await platform.psql(FIRST_ROW, uri.connection_uri);
  });
  await request(platform, 'DELETE /projects/:project/branches/:branch', {
    project,
    branch,
    query: { hard_delete: true },
  });
  return ms;
}
