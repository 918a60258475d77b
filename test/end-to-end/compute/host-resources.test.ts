/** Tests a host with memory for two computes, and 256 MB for their caches. */
import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import { readdirSync, readFileSync, utimesSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, suite, test } from 'node:test';
import { Client } from 'pg';
import type { ComputeResources } from '../../../src/api/v2/monitoring.ts';
import { CACHE_FILE, readCacheMark } from '../../../src/compute/pgdata/cache.ts';
import { isSlowRun, scaled } from '../../extent.ts';
import { NO_BORROWING, TestPlatform, waitUntil, withoutVerification } from '../../harness/platform.ts';

const MB = 1024 ** 2;

interface Branch {
  readonly id: string;
  readonly endpointId: string;
  readonly uri: string;
}

suite('a host that is short of memory or disk suspends computes and evicts caches', () => {
  let platform: TestPlatform;
  let project: string;
  let a: Branch, b: Branch, c: Branch;

  async function get<T>(path: string): Promise<T> {
    return (await platform.api('GET', path)).body as T;
  }

  async function createBranch(name: string, parentId?: string): Promise<Branch> {
    const request = { branch: { name, parent_id: parentId }, endpoints: [{ type: 'read_write' }] };
    const created = (await platform.api('POST', `${project}/branches`, request)).body as {
      branch: { id: string };
      endpoints: [{ id: string }];
      connection_uris: [{ connection_uri: string }];
    };
    return {
      id: created.branch.id,
      endpointId: created.endpoints[0].id,
      uri: created.connection_uris[0].connection_uri,
    };
  }

  const isRunning = ({ endpointId }: Branch): boolean =>
    platform.postmasters().some(({ dataDir }) => dataDir.includes(endpointId));

  const resources = (): Promise<ComputeResources> => get('/compute_resources');
  const isWaiting = async (): Promise<boolean> => (await resources()).memory.waiting_wake_count === 1;
  const diskBytes = (): number =>
    1024 *
    Number.parseInt(spawnSync('du', ['-sk', join(platform.dataDir, 'computes')], { encoding: 'utf8' }).stdout, 10);

  before(async () => {
    const args = ['--compute-memory', '400MB', '--compute-disk', '256MB'];
    platform = await TestPlatform.start({ args, env: NO_BORROWING });
    project = `/projects/${(await get<{ projects: [{ id: string }] }>('/projects')).projects[0].id}`;
    await platform.psql('CREATE TABLE t (n int PRIMARY KEY)');
    [a, b, c] = [await createBranch('a'), await createBranch('b'), await createBranch('c')];
  });
  after(() => platform.destroy());

  test('a wake suspends idle endpoints to free memory, but not one with a session', async () => {
    const session = await platform.connect(a.uri);
    await session.query('BEGIN; INSERT INTO t VALUES (1)');
    await platform.psql('INSERT INTO t VALUES (2)', b.uri);
    await platform.psql('INSERT INTO t VALUES (3)', c.uri);
    assert.deepEqual([a, b, c].map(isRunning), [true, false, true]);
    assert.equal(platform.postmasters().length, 2);
    await session.query('COMMIT');
    const { rows } = await session.query<{ pid: number }>('SELECT pg_backend_pid() AS pid');
    const scoreOf = (pid: number): number => Number(readFileSync(`/proc/${pid}/oom_score_adj`, 'utf8'));
    assert.equal(scoreOf(rows[0]!.pid), Math.min(1000, scoreOf(platform.pid) + 1000));
    await session.end();
  });

  test('a wake waits until memory is free, and is cancelled if its client disconnects', scaled(), async () => {
    const sessions = [await platform.connect(a.uri), await platform.connect(c.uri)];
    const impatient = new Client({ connectionString: withoutVerification(b.uri) });
    const refused = assert.rejects(impatient.connect());
    await waitUntil(() => isWaiting(), 'the wake waits');
    impatient.connection.stream.destroy();
    await refused;
    await waitUntil(async () => !(await isWaiting()), 'the wake has left the queue');
    assert.match(JSON.stringify(await get(`${project}/operations`)), /cancelled while it was queued/);
    if (isSlowRun) {
      await assert.rejects(platform.connect(b.uri), { code: '53200', message: /of the limit of 400 MB is reserved/ });
    }

    const answer = platform.psql('TABLE t', b.uri);
    await waitUntil(() => isWaiting(), 'the wake waits');
    await sessions[1]!.end();
    assert.equal(await answer, '2');
    await sessions[0]!.end();
    assert.match((await platform.cli(['status'])).stdout, /^memory +\d+ MB of 400 MB reserved, .* early suspends/m);
  });

  test('a merge succeeds although it needs three computes and the host has memory for two', async () => {
    await platform.cli(['branches', 'merge', 'a', '--into', 'b']);
    assert.equal(await platform.psql('TABLE t ORDER BY n', b.uri), '1\n2');
    await waitUntil(() => platform.postmasters().length <= 2, 'the computes are within the limit again');
  });

  test('after a restart, the least recently used compute caches are removed to fit the budget', async () => {
    for (const { uri, id } of [b, c]) {
      await platform.psql('CREATE UNLOGGED TABLE scratch AS SELECT 1', uri);
      await platform.cli(['endpoints', 'suspend', id]);
    }
    await platform.stop();
    const cacheDir = join(platform.dataDir, 'computes', b.endpointId);
    const instance = readdirSync(cacheDir).find((name) => name.startsWith('instance-'))!;
    execFileSync('fallocate', ['-l', '260M', join(cacheDir, instance, 'ballast')]);
    // Remove the recorded size, which lacks the ballast.
    const [mark, markFile] = [readCacheMark(cacheDir)!, join(cacheDir, CACHE_FILE)];
    writeFileSync(markFile, JSON.stringify({ ...mark, sizeBytes: undefined }));
    utimesSync(markFile, mark.keptAtMs / 1000, mark.keptAtMs / 1000);
    await platform.start();
    const isCounted = async (): Promise<boolean> => {
      const { caches } = await resources();
      return Math.abs(caches.shared_size + caches.private_size - diskBytes()) < MB && diskBytes() <= 256 * MB;
    };
    await waitUntil(isCounted, 'the caches fit, and their reported size is that of the files');
    const hasCache = ({ endpointId }: typeof b) => readCacheMark(join(cacheDir, '..', endpointId)) !== undefined;
    assert.deepEqual([b, c].map(hasCache), [false, true]);
    const rows = 'SELECT count(*) FROM scratch UNION ALL SELECT count(*) FROM t';
    assert.deepEqual([await platform.psql(rows, b.uri), await platform.psql(rows, c.uri)], ['1\n2', '1\n1']);
    assert.match((await platform.cli(['storage'])).stdout, /^compute caches .* of 256 MB \(.* shared, .* private\)$/m);
  });

  test("running computes' cached pages are evicted when they exceed the host's disk budget", scaled(), async () => {
    const session = await platform.connect(a.uri);
    // Store one row per page, which produces 290 MB of pages with little WAL.
    await session.query(`CREATE TABLE big (n int, filler text) WITH (fillfactor = 10);
      INSERT INTO big SELECT n, repeat('x', 420) FROM generate_series(1, 37000) n; CHECKPOINT`);
    const checkRows = async (uri: string): Promise<void> => {
      assert.equal(await platform.psql('SELECT sum(n) FROM big', uri), String((37_000 * 37_001) / 2));
    };
    await waitUntil(() => diskBytes() <= 256 * MB, 'the caches are within the budget', 120_000);
    await checkRows(a.uri);
    if (isSlowRun) {
      const child = await createBranch('child', a.id);
      await checkRows(child.uri);
      await waitUntil(() => diskBytes() <= 256 * MB, 'the caches are within the budget', 120_000);
      assert((await resources()).caches.shared_size > 32 * MB);
      await checkRows(child.uri);
    }
    await session.end();
  });
});
