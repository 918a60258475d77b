import assert from 'node:assert/strict';
import { chmodSync, mkdtempSync, rmSync, statSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client, DatabaseError } from 'pg';
import { slowIf } from '../../../../test/extent.ts';
import {
  connectTo,
  initCluster,
  makeColdCluster,
  pagesOfCluster,
  shimEnvironment,
  startCluster,
  TEST_TOKEN,
} from '../../../../test/harness/shim-cluster.ts';
import { TestPageServer } from '../../../../test/harness/shim-page-server.ts';
import { PG_VERSIONS } from '../../../postgres/version.ts';
import { provideInstallation, reachableInstallation, unprivilegedUser } from '../../process/installation.ts';
import { buildShim } from '../build.ts';

/** The 4 MB with which a test cluster starts. */
const START_COUNT = 512;
/** More buffers than Postgres' own directory of hash buckets could serve. */
const MAX_COUNT = 80_000;
const ROWS = 14_000;
const IS_BUSY = '55P03';

const root = mkdtempSync(join(tmpdir(), 'strata-buffers-'));
chmodSync(root, 0o755);
after(() => rmSync(root, { recursive: true, force: true }));

async function valueOf(client: Client, sql: string): Promise<number> {
  return Number((await client.query<unknown[]>({ text: sql, rowMode: 'array' })).rows[0]![0]);
}

const tryGrowing = (client: Client, count: number) => client.query(`LOAD 'strata: grow buffers ${count}'`);

async function grow(client: Client, count: number): Promise<void> {
  const isDone = () =>
    tryGrowing(client, count).then(
      () => true,
      (error: DatabaseError) => (error.code === IS_BUSY ? false : Promise.reject(error)),
    );
  while (!(await isDone()));
}

// Postgres 19 has other buffer headers, and no list of free buffers.
for (const pgVersion of PG_VERSIONS) {
  test(`the shared buffers of Postgres ${pgVersion}`, slowIf(![17, 19].includes(pgVersion)), async (context) => {
    await using stack = new AsyncDisposableStack();
    const directory = mkdtempSync(join(root, 'cluster-'));
    chmodSync(directory, 0o755);
    const user = unprivilegedUser();
    const provided = await provideInstallation({ pgVersion }, () => {});
    const installation = reachableInstallation(provided, user, join(directory, 'postgres'));
    const full = initCluster(directory, { installation, user });
    const server = new TestPageServer(pagesOfCluster(full), { token: TEST_TOKEN });
    await server.start();
    stack.defer(() => server.stop());
    const cold = makeColdCluster(full, join(directory, 'cold'));
    const environment = shimEnvironment({ ...cold, shim: await buildShim(root), port: server.port });
    const start = async (extra = {}) =>
      stack.adopt(await startCluster(cold, { ...environment, ...extra }), (each) => each.kill());
    const connect = async () => stack.adopt(await connectTo(cold), (client) => client.end());
    const postgres = await start({ STRATA_BUFFERS_MAX: String(MAX_COUNT) });
    const [admin, idle] = [await connect(), await connect()];
    // Each table has seven rows per page.
    await admin.query(`CREATE EXTENSION pg_buffercache;
      CREATE TABLE counters AS SELECT id, 0 AS n, repeat('x', 1000) AS pad FROM generate_series(1, ${ROWS}) id;
      ALTER TABLE counters ADD PRIMARY KEY (id)`);
    const usedAbove = (count: number) =>
      valueOf(admin, `SELECT count(relfilenode) FROM pg_buffercache WHERE bufferid > ${count}`);
    let updateCount = 0;
    const updateAll = async () => {
      await admin.query('UPDATE counters SET n = n + 1');
      updateCount += ROWS;
    };

    await context.test('get no pages until every process knows them', async () => {
      const busy = await connect();
      const pid = await valueOf(busy, 'SELECT pg_backend_pid()');
      await busy.query('DO $$ BEGIN PERFORM pg_advisory_lock(1); END $$');
      // pg_buffercache checks for interrupts while it fills an array, so this check must not count as a wait.
      await busy.query('SET client_connection_check_interval = 1');
      const looping = busy.query('DO $$ BEGIN PERFORM pg_advisory_unlock(1); LOOP END LOOP; END $$').catch(() => {});
      await admin.query('SELECT pg_advisory_lock(1)');
      await assert.rejects(tryGrowing(admin, 1_000), { code: IS_BUSY });
      await admin.query(`SELECT pg_cancel_backend(${pid})`);
      await looping;
      await updateAll();
      assert.equal(await usedAbove(START_COUNT), 0);
      await grow(admin, 1_000);
      await updateAll();
      assert.equal(await usedAbove(START_COUNT), 1_000 - START_COUNT);
    });

    await context.test('grow while sessions connect, write, truncate and checkpoint', async () => {
      let isGrowing = true;
      const repeat = async (step: (client: Client) => Promise<unknown>) => {
        const client = await connect();
        do await step(client);
        while (isGrowing);
      };
      const update = async (client: Client) => {
        const id = 1 + Math.floor(Math.random() * ROWS);
        const { rowCount } = await client.query(`UPDATE counters SET n = n + 1 WHERE id = ${id}`);
        updateCount += rowCount!;
      };
      const refill = 'INSERT INTO scratch SELECT * FROM counters LIMIT 700';
      await admin.query('CREATE TABLE scratch (LIKE counters)');
      const work = Promise.all([
        repeat(update),
        repeat(() => connectTo(cold).then((client) => update(client).finally(() => client.end()))),
        repeat((client) => client.query(`TRUNCATE scratch; ${refill}; TRUNCATE scratch; ${refill}`)),
        repeat((client) => client.query('CHECKPOINT').then(() => sleep(20))),
      ]);
      for (let count = 1_250; count <= MAX_COUNT; count *= 2) await grow(admin, count).then(() => sleep(30));
      isGrowing = false;
      await work;
      await updateAll();
      assert((await usedAbove(1_000)) > ROWS / 7);
      const pages = 'SELECT reldatabase, relfilenode, relforknumber, relblocknumber FROM pg_buffercache';
      const twice = `${pages} WHERE relfilenode IS NOT NULL GROUP BY 1, 2, 3, 4 HAVING count(*) > 1`;
      assert.deepEqual((await admin.query(twice)).rows, []);
      await assert.rejects(tryGrowing(admin, MAX_COUNT + 1), { code: '0A000' });
    });

    await context.test('keep new pages, whose space in a large file is allocated without zeros', async () => {
      await admin.query('CREATE TABLE large (LIKE counters)');
      await admin.query("INSERT INTO large SELECT id, 1, repeat('x', 1000) FROM generate_series(1, 18000) id");
      const { rows } = await admin.query<{ path: string }>("SELECT pg_relation_filepath('large') AS path");
      const { size, blocks } = statSync(join(cold.dataDir, rows[0]!.path));
      assert(size > 16 * 2 ** 20 && size < 21 * 2 ** 20 && blocks * 512 >= size, `${size} bytes in ${blocks} blocks`);
      // The shim verifies each page that is read.
      assert.equal(await valueOf(admin, `SELECT length(pg_read_binary_file('${rows[0]!.path}'))`), size);
    });

    await context.test('are all seen by a session that was idle, and by the shutdown checkpoint', async () => {
      await admin.query('CREATE TABLE dropped AS TABLE scratch');
      const file = await valueOf(admin, "SELECT pg_relation_filenode('dropped')");
      await idle.query('DROP TABLE dropped');
      assert.equal(await valueOf(admin, `SELECT count(*) FROM pg_buffercache WHERE relfilenode = ${file}`), 0);
      assert(await postgres.stop('fast', 60_000));
      await start();
      const client = await connect();
      assert.equal(await valueOf(client, 'SELECT sum(n) FROM counters'), updateCount);
      assert.equal(await valueOf(client, 'SELECT count(*) FROM scratch'), 700);
      assert.equal(await valueOf(client, 'SELECT sum(n) FROM large'), 18_000);
    });
  });
}
