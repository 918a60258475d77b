import assert from 'node:assert/strict';
import { appendFileSync, chmodSync, mkdtempSync, rmSync, truncateSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import {
  connectTo,
  initCluster,
  makeColdCluster,
  pagesOfCluster,
  shimEnvironment,
  startCluster,
  TEST_TOKEN,
} from '../../../test/harness/shim-cluster.ts';
import { type Fault, TestPageServer } from '../../../test/harness/shim-page-server.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { BLOCKS_PER_SEGMENT } from '../../postgres/relation.ts';
import { PG_VERSIONS } from '../../postgres/version.ts';
import { provideInstallation, reachableInstallation, unprivilegedUser } from '../process/installation.ts';
import { computeSettings } from '../process/settings.ts';
import { buildShim } from './build.ts';

const ROWS = 21_000;
/** Each table has seven rows per page. */
const PAGES = ROWS / 7;
const TABLES = `
  CREATE TABLE scattered AS SELECT id, id % 700 AS part, repeat('x', 1000) AS pad FROM generate_series(1, ${ROWS}) id;
  CREATE INDEX ON scattered (part);
  CREATE TABLE scanned WITH (parallel_workers = 2) AS TABLE scattered;
  CREATE TABLE small WITH (parallel_workers = 2) AS TABLE scattered LIMIT 1;
  CREATE EXTENSION pg_buffercache;
  CREATE TABLE large (id int)`;

const root = mkdtempSync(join(tmpdir(), 'strata-read-ahead-'));
chmodSync(root, 0o755);
after(() => rmSync(root, { recursive: true, force: true }));

for (const pgVersion of PG_VERSIONS.filter((version) => version >= 17)) {
  test(`Postgres ${pgVersion} with no cached pages`, async (context) => {
    await using stack = new AsyncDisposableStack();
    const directory = mkdtempSync(join(root, 'cluster-'));
    chmodSync(directory, 0o755);
    const user = unprivilegedUser();
    const provided = await provideInstallation({ pgVersion }, () => {});
    const installation = reachableInstallation(provided, user, join(directory, 'postgres'));
    const full = initCluster(directory, { installation, user });
    const settings = computeSettings({ pgVersion, socketDir: '.', certificateFile: undefined });
    const ioSettings = Object.entries(settings).filter(([name]) => /^io_|_io_/.test(name));
    appendFileSync(
      join(full.dataDir, 'postgresql.conf'),
      `shared_buffers = 32MB\n${ioSettings.map(([name, value]) => `${name} = ${value}\n`).join('')}`,
    );
    const loading = stack.adopt(await startCluster(full), (postgres) => postgres.kill());
    const loader = await connectTo(full);
    await loader.query(TABLES);
    await loader.query('VACUUM ANALYZE');
    const { rows: paths } = await loader.query<{ path: string }>("SELECT pg_relation_filepath('large') AS path");
    await loader.end();
    assert(await loading.stop('fast', 60_000));
    // Extend the table to a whole segment of empty pages.
    truncateSync(join(full.dataDir, paths[0]!.path), BLOCKS_PER_SEGMENT * BLOCK_SIZE);

    let fault: Fault = 'none';
    const server = new TestPageServer(pagesOfCluster(full), { token: TEST_TOKEN, fault: () => fault });
    await server.start();
    stack.defer(() => server.stop());
    const cold = makeColdCluster(full, join(directory, 'cold'));
    const environment = shimEnvironment({ ...cold, shim: await buildShim(root), port: server.port });
    stack.adopt(await startCluster(cold, environment), async (postgres) => void (await postgres.stop('fast', 60_000)));
    const client = stack.adopt(await connectTo(cold), (session) => session.end());
    const count = async (rows: string): Promise<number> =>
      (await client.query<{ n: number }>(`SELECT count(id)::int AS n FROM ${rows}`)).rows[0]!.n;

    await context.test('a parallel scan fetches each page once', async () => {
      await client.query('SET parallel_setup_cost = 0; SET parallel_tuple_cost = 0');
      // Fetch the catalog pages first, so that they are not counted below.
      await count('small');
      const plan = await client.query('EXPLAIN SELECT count(id)::int AS n FROM scanned');
      assert.match(JSON.stringify(plan.rows), /Parallel Seq Scan/);
      const before = server.pageCount;
      assert.equal(await count('scanned'), ROWS);
      assert(server.pageCount - before <= PAGES + 32, `${server.pageCount - before} fetches of ${PAGES} pages`);
    });

    await context.test('random reads of a 1 GB table fetch a whole chunk only after 24 single pages', async () => {
      const pagesFetchedFor = async (block: number): Promise<number> => {
        const before = server.pageCount;
        await count(`large WHERE ctid = '(${block},1)'`);
        return server.pageCount - before;
      };
      await pagesFetchedFor(9000);
      // Read in descending order, so that the shim does not detect a scan. The chunk has blocks 1280 to 1407.
      for (let i = 0; i < 24; i++) assert.equal(await pagesFetchedFor(1400 - i * 4), 1);
      assert.equal(await pagesFetchedFor(1290), 128 - 24);
    });

    await context.test('a scan requests the few scattered pages that a chunk lacks at once', async () => {
      await client.query('SET max_parallel_workers_per_gather = 0');
      // Read all but every twelfth page of the chunk of blocks 2560 to 2687, in descending order. A chunk of this table
      // is not dense for random reads with so few separate runs.
      for (let block = 2687; block >= 2560; block--) {
        if (block % 12 !== 0) await count(`large WHERE ctid = '(${block},1)'`);
      }
      await client.query(`SELECT pg_buffercache_evict(bufferid) FROM pg_buffercache
        WHERE relfilenode = pg_relation_filenode('large')`);
      [fault, server.inFlightMax] = ['slow', 0];
      await count(`large WHERE ctid >= '(2560,0)' AND ctid < '(2688,0)'`);
      fault = 'none';
      assert(server.inFlightMax >= 6, `${server.inFlightMax} requests in flight`);
    });

    await context.test('a bitmap scan requests many pages at once', async () => {
      await client.query('SET max_parallel_workers_per_gather = 0');
      await client.query('SET enable_seqscan = off; SET enable_indexscan = off');
      // Delay the responses, so that the requests that Postgres announces accumulate.
      [fault, server.inFlightMax] = ['slow', 0];
      assert.equal(await count('scattered WHERE part = 5'), ROWS / 700);
      assert(server.inFlightMax >= 4, `${server.inFlightMax} requests in flight`);
    });
  });
}
