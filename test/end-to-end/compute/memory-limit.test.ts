/**
 * Tests that a query that exceeds its compute's memory limit fails, and that the compute keeps running. Needs cgroups.
 * One session holds most of the 1 GB limit throughout, so that the other sessions reach it quickly.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { after, before, describe, test } from 'node:test';
import type { Client } from 'pg';
import { cgroupOf } from '../../harness/scarcity/cgroup.ts';
import { TestPlatform } from '../../harness/platform.ts';

const OUT_OF_MEMORY = { code: '53200', hint: /^The compute has reached its memory limit of 1024 MB\. / };
const KEPT_MB = 600;

/** Generate the large value at run time, because the planner would copy a constant. */
const text = (kilobytes: number, zero = '0 * pg_backend_pid()'): string =>
  `repeat(repeat('x', 1000), ${kilobytes} + ${zero})`;
const collect = (megabytes: number): string =>
  `SELECT cardinality(array_agg(${text(100, '0 * i')})) AS count FROM generate_series(1, ${megabytes * 10}) i`;
/**
 * Returns SQL that occupies `megabytes` of memory until the session ends. It fills a temporary table, with one row per
 * temporary buffer.
 */
const keep = (megabytes: number): string =>
  `SET temp_buffers = '${megabytes}MB'; CREATE TEMPORARY TABLE kept (body text) WITH (fillfactor = 10);
   INSERT INTO kept SELECT repeat('x', 900) FROM generate_series(1, ${megabytes * 128})`;

describe("a query that exceeds the compute's memory limit fails, and the compute survives", () => {
  let platform: TestPlatform;
  let refusal: string | undefined;
  let keeper: Client;
  let postmaster: number;

  const setSize = (size: string) =>
    platform.cliJson<{ size_refusal?: string }>(['endpoints', 'update', 'main', '--cu', size]);
  const setMemory = async (size: string): Promise<void> => {
    await setSize(size);
    cgroupOf(postmaster).liftCpuLimit();
  };

  before(async () => {
    platform = await TestPlatform.start();
    await platform.psql('SELECT 1');
    refusal = (await setSize('0.25')).size_refusal;
    if (refusal !== undefined) return;
    await platform.cli(['endpoints', 'suspend', 'main']);
    keeper = await platform.connect();
    postmaster = platform.postmasters()[0]!.pid;
    await setMemory('0.25');
    await keeper.query(keep(KEPT_MB));
  });
  after(async () => {
    await keeper?.end();
    await platform?.destroy();
  });

  function limited(name: string, body: (connect: () => Promise<Client>) => Promise<void>): void {
    test(name, async (context) => {
      if (refusal !== undefined) return context.skip(refusal);
      const clients: Client[] = [];
      try {
        await body(async () => {
          clients.push(await platform.connect());
          return clients.at(-1)!;
        });
      } finally {
        await Promise.all(clients.map((client) => client.end()));
      }
      assert.equal((await keeper.query('SELECT 1 FROM kept LIMIT 1')).rowCount, 1);
    });
  }

  limited('counts the memory that Postgres allocates while it starts', async () => {
    const residentKb = /^RssShmem:\s+(\d+)/m.exec(readFileSync(`/proc/${postmaster}/status`, 'utf8'))![1]!;
    const statistics = cgroupOf(postmaster).memoryStatistics();
    assert(Number(/^shmem (\d+)/m.exec(statistics)![1]) >= 0.9 * 1024 * Number(residentKb), statistics);
  });

  limited('fails a query that grows too large, and leaves the memory to other sessions', async (connect) => {
    const [first, second] = [await connect(), await connect()];
    await assert.rejects(first.query(collect(600)), OUT_OF_MEMORY);
    assert.equal((await first.query(collect(1))).rows[0].count, 10);
    assert.equal((await second.query(collect(40))).rows[0].count, 400);
  });

  limited('fails one allocation that is too large, and one that is enlarged', async (connect) => {
    const client = await connect();
    await assert.rejects(client.query(`SELECT length(${text(500_000)})`), OUT_OF_MEMORY);
    const joined = `SELECT length(string_agg(${text(100)}, '')) FROM generate_series(1, 5000)`;
    await assert.rejects(client.query(joined), OUT_OF_MEMORY);
  });

  limited('applies to the sum of simultaneous queries', async (connect) => {
    const clients = [await connect(), await connect(), await connect(), await connect()];
    const sql = `SELECT length(v), pg_advisory_xact_lock_shared(1) FROM (SELECT ${text(90_000)} v OFFSET 0) t`;
    await keeper.query('SELECT pg_advisory_lock(1)');
    const queries = clients.map((client) => client.query(sql));
    await assert.rejects(Promise.race(queries), OUT_OF_MEMORY);
    await keeper.query('SELECT pg_advisory_unlock(1)');
    for (const result of await Promise.allSettled(queries)) {
      if (result.status === 'rejected') assert.equal(result.reason.code, OUT_OF_MEMORY.code);
    }
  });

  limited('follows the greatest size, also below the memory in use, and counts shared memory', async (connect) => {
    await setMemory('0.5-1');
    const client = await connect();
    await client.query(keep(450));
    await client.query(`CREATE UNLOGGED TABLE wide AS SELECT i, ${text(1)} AS v FROM generate_series(1, 40000) i`);
    await client.query('ANALYZE wide');
    await setMemory('0.25');
    await assert.rejects(client.query(collect(20)), OUT_OF_MEMORY);
    const parallel = await connect();
    await parallel.query(`SET work_mem = '1GB'; SET parallel_setup_cost = 0; SET enable_mergejoin = off`);
    await assert.rejects(parallel.query('SELECT count(a.v || b.v) FROM wide a JOIN wide b USING (i)'), {
      ...OUT_OF_MEMORY,
      message: /^could not resize shared memory segment/,
    });
    await setSize('none');
    assert.equal((await client.query(collect(20))).rows[0].count, 200);
  });
});
