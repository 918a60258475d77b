/**
 * Tests that an endpoint's size limits its Postgres, and can change while clients are connected. Without usable
 * cgroups, Strata must report that the size is not enforced.
 */
import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import { after, before, describe, test } from 'node:test';
import { slow } from '../../extent.ts';
import { cgroupOf } from '../../harness/scarcity/cgroup.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

interface Sized {
  readonly id: string;
  readonly size_cu?: number;
  readonly size_reason?: string;
  readonly size_refusal?: string;
}

const BUSY = 'SELECT count(*)::int AS count FROM generate_series(1, 1000000)';

describe("a compute's CPU and memory are limited to its size, which can change", () => {
  let platform: TestPlatform;

  before(async () => (platform = await TestPlatform.start()));
  after(() => platform?.destroy());

  const setSize = (size: string) => platform.cliJson<Sized>(['endpoints', 'update', 'main', '--cu', size]);

  test('a compute size is enforced by a cgroup, or is reported as not enforced', async (context) => {
    const client = await platform.connect();
    const { rows } = await client.query<{ pid: number }>('SELECT pg_backend_pid() AS pid');
    const { id, size_refusal: refusal } = await setSize('0.25');
    if (refusal !== undefined) {
      const { stdout } = await platform.cli(['endpoints', 'show']);
      assert(stdout.includes(refusal));
      await assert.rejects(platform.cli(['doctor']), (error: Error & { stdout: string }) => {
        return error.stdout.includes(
          `endpoint ${id}: its compute size is not enforced, so it can use the whole machine: ${refusal}`,
        );
      });
      assert.equal((await client.query(BUSY)).rows[0].count, 1_000_000);
      await client.end();
      return context.skip(refusal);
    }
    const group = cgroupOf(rows[0]!.pid);
    assert.deepEqual(group.limits(), { processors: 0.25, weight: 0.25, bytes: group.held(2 ** 30) });
    const postmaster = /^PPid:\s+(\d+)/m.exec(readFileSync(`/proc/${rows[0]!.pid}/status`, 'utf8'))![1]!;
    assert.deepEqual(cgroupOf(Number(postmaster)).directories, group.directories);
    for (const directory of cgroupOf(platform.pid).directories) assert(!group.directories.includes(directory));
    assert.equal((await client.query(BUSY)).rows[0].count, 1_000_000);
    assert(group.throttledCount() > 0);

    await setSize('2');
    assert.deepEqual(group.limits(), { processors: 2, weight: 2, bytes: group.held(2 ** 33) });
    await setSize('none');
    assert.deepEqual(group.limits(), { processors: Infinity, weight: 10, bytes: Infinity });
    await setSize('1');
    assert.equal((await client.query(BUSY)).rows[0].count, 1_000_000);
    await client.end();

    await platform.cli(['endpoints', 'suspend', 'main']);
    await waitUntil(() => !group.directories.some(existsSync), 'its group is gone');
    await platform.psql('SELECT 1');
    await waitUntil(
      () => group.directories.every(existsSync) && group.limits().processors === 1,
      'it has its size from the start',
    );
    await platform.stop();
    assert(!group.directories.some(existsSync));
  });

  test('a compute grows when it waits for CPU', slow(), async (context) => {
    const client = await platform.connect();
    const { rows } = await client.query<{ pid: number }>('SELECT pg_backend_pid() AS pid');
    const { size_refusal: refusal } = await setSize('0.25');
    if (refusal !== undefined) return context.skip(refusal);
    const group = cgroupOf(rows[0]!.pid);
    await setSize('0.25-0.5');
    const getSize = () => platform.cliJson<Sized>(['endpoints', 'show', 'main']);
    assert.equal((await getSize()).size_cu, 0.25);
    const busy = client.query('DO $$ BEGIN LOOP END LOOP; END $$').catch(() => {});
    await waitUntil(async () => (await getSize()).size_cu !== 0.25, 'it has grown', 400_000);
    await platform.psql(`SELECT pg_cancel_backend(${rows[0]!.pid})`);
    await busy;
    assert.deepEqual(group.limits(), { processors: 0.5, weight: 0.5, bytes: group.held(2 ** 31) });
    const { size_reason: reason } = await getSize();
    assert.match(reason!, /^its processes waited for CPU \d+% of the time$/);
    assert((await platform.cli(['logs', 'main'])).stdout.includes(`size 0.5 CU: ${reason}`));
    const metrics = await fetch(`http://127.0.0.1:${platform.httpPort}/metrics`, {
      headers: { authorization: `Bearer ${platform.apiKey}` },
    });
    const text = await metrics.text();
    assert.match(text, /^strata_compute_resizes_total\{.*cause="processor".*\} 1$/m);
    assert.match(text, /^strata_compute_size_cu\{.*\} 0\.5$/m);
    await client.end();
  });

  test('a compute grows under memory pressure, and shrinks without killing a process', slow(), async (context) => {
    await setSize('0.25'); // A larger size would give the compute buffers that raise the limits below.
    await platform.cli(['endpoints', 'suspend', 'main']);
    const client = await platform.connect();
    const { rows } = await client.query<{ pid: number }>('SELECT pg_backend_pid() AS pid');
    const { size_refusal: refusal } = await setSize('0.5');
    if (refusal !== undefined) return context.skip(refusal);
    const group = cgroupOf(rows[0]!.pid);
    // Allocate 1.2 GB of session-local memory.
    await client.query(`SET temp_buffers = '1200MB'`);
    await client.query('CREATE TEMPORARY TABLE large (body text) WITH (fillfactor = 10)');
    await client.query(`INSERT INTO large SELECT repeat('x', 900) FROM generate_series(1, 150000)`);
    assert(group.usedBytes() > 2 ** 30);
    await setSize('0.25');
    await setSize('0.25-0.5');
    await client.query(`INSERT INTO large SELECT repeat('x', 900) FROM generate_series(1, 1000)`);
    await waitUntil(() => group.limits().processors === 0.5, 'it has grown', 60_000);
    const { size_reason: reason } = await platform.cliJson<Sized>(['endpoints', 'show', 'main']);
    assert.match(reason!, /^its processes waited for memory/);

    assert.equal((await setSize('0.25')).size_refusal, undefined);
    await client.end();
    await waitUntil(() => group.limits().bytes === group.held(2 ** 30), 'the memory limit has followed');
    assert.deepEqual(group.limits(), { processors: 0.25, weight: 0.25, bytes: group.held(2 ** 30) });
  });
});
