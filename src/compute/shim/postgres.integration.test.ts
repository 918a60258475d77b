import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import {
  appendFileSync,
  chmodSync,
  chownSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { countPresentPages, readCacheUse, reusePageMap } from '../pgdata/page-map.ts';
import { PostgresProcess } from '../process/postgres-process.ts';
import { type Lsn, parseLsn } from '../../postgres/lsn.ts';
import { ReplicationClient } from '../wal/replication-client.ts';
import { runSingleUser } from '../process/single-user.ts';
import { buildShim } from './build.ts';
import {
  type Cluster,
  type ColdCluster,
  connectTo,
  initCluster,
  logFileOf,
  makeColdCluster,
  pagesOfCluster,
  shimEnvironment,
  startCluster,
  TEST_TIMELINE,
  TEST_TOKEN,
} from '../../../test/harness/shim-cluster.ts';
import { TestPageServer } from '../../../test/harness/shim-page-server.ts';

const root = mkdtempSync(join(tmpdir(), 'strata-shim-'));
chmodSync(root, 0o755);

let shim: string;
let full: Cluster;
let server: TestPageServer;
/**
 * The expected digest of each table, including catalogs. The digests come from the ordinary Postgres cluster from which
 * the test pageserver takes its pages.
 */
let digests: ReadonlyMap<string, string>;

before(async () => {
  shim = await buildShim(root);
  full = initCluster(root);
  const postgres = await startCluster(full);
  const client = await connectTo(full);
  await client.query(`
    create table accounts (aid int primary key, bid int, abalance int, filler char(84));
    insert into accounts select g, g / 1000, 0, 'x' from generate_series(1, 60000) g;
    create table history (tid int, aid int, delta int, mtime timestamp, filler char(22));
    create table wide as select g as id, (select string_agg(md5(g::text || i), '') from generate_series(1, 120) i) as text
      from generate_series(1, 500) g;
    create index on accounts using gin ((array[aid % 10, bid]));
    create table doomed as select g as id, md5(g::text) as text from generate_series(1, 20000) g;
    create table shrinking as select g as id, md5(g::text) as text from generate_series(1, 40000) g;
    create index on shrinking (id);
    create unlogged table passing (id int primary key);
    insert into passing select generate_series(1, 1000);
    create sequence numbers;
    select nextval('numbers');
    delete from accounts where aid % 7 = 0;
  `);
  await client.query('vacuum analyze');
  digests = await digestTables(client);
  await client.end();
  assert.equal(await postgres.stop('fast', 10_000), true);
  server = new TestPageServer(pagesOfCluster(full), { token: TEST_TOKEN });
  await server.start();
});

after(async () => {
  await server?.stop();
  rmSync(root, { recursive: true, force: true });
});

async function digestTables(client: Client): Promise<Map<string, string>> {
  const { rows } = await client.query<{ name: string }>(
    `select c.oid::regclass::text as name from pg_class c join pg_namespace n on n.oid = relnamespace
     where relkind = 'r' and relpersistence = 'p' and nspname in ('public', 'pg_catalog') order by 1`,
  );
  const found = new Map<string, string>();
  for (const { name } of rows) {
    const result = await client.query<{ digest: string }>(
      `select count(*) || ':' || coalesce(sum(hashtextextended(t::text, 0)), 0) as digest from ${name} t`,
    );
    found.set(name, result.rows[0]!.digest);
  }
  return found;
}

let coldCount = 0;

interface Running {
  readonly cluster: ColdCluster;
  readonly postgres: PostgresProcess;
  readonly client: Client;
}

/** Starts a compute with no cached pages, so that it must fetch each page from the test pageserver. */
async function startCold(extra: Record<string, string> = {}, filesOnFirstUse = true): Promise<Running> {
  const cluster = makeColdCluster(full, join(root, `cold-${coldCount++}`), filesOnFirstUse);
  const postgres = await startCluster(cluster, environmentOf(cluster, extra));
  return { cluster, postgres, client: await connectTo(cluster) };
}

function environmentOf(cluster: ColdCluster, extra: Record<string, string> = {}): Record<string, string> {
  return shimEnvironment({
    shim,
    dataDir: cluster.dataDir,
    pageMap: cluster.pageMap,
    port: server.port,
    user: cluster.user,
    extra,
  });
}

/** Shuts the compute down cleanly, and asserts that its log has no crashes or page errors. */
async function stop(running: Running): Promise<void> {
  await running.client.end();
  assert.equal(await running.postgres.stop('fast', 20_000), true);
  const log = readFileSync(logFileOf(running.cluster), 'utf8');
  assert.doesNotMatch(log, /PANIC|invalid page|could not read block|server process .* was terminated|strata page shim/);
}

async function one(client: Client, sql: string): Promise<string> {
  const { rows } = await client.query({ text: sql, rowMode: 'array' });
  return String((rows[0] as unknown[])[0]);
}

test('the System V segments of a killed compute are freed', async () => {
  const cluster = makeColdCluster(full, join(root, 'system-v'));
  appendFileSync(join(cluster.dataDir, 'postgresql.conf'), 'dynamic_shared_memory_type = sysv\n');
  const options = { ...cluster, logFile: logFileOf(cluster), env: environmentOf(cluster) };
  const postgres = await PostgresProcess.start({ ...options, sharedMemoryDir: join(root, 'memory') });
  const client = await connectTo(cluster);
  await client.query('set parallel_setup_cost = 0; set parallel_tuple_cost = 0; set min_parallel_table_scan_size = 0');
  assert.match(await one(client, 'explain (analyze, format yaml) select count(*) from accounts'), /Launched: [1-9]/);
  // The second field is a segment's ID, and the fifth is the process that created it.
  const segments = () =>
    readFileSync('/proc/sysvipc/shm', 'utf8')
      .split('\n')
      .map((line) => line.trim().split(/ +/));
  const creators = [String(postgres.pid), await one(client, 'select pg_backend_pid()')];
  const ownIds = () => segments().flatMap((fields) => (creators.includes(fields[4]!) ? fields[1]! : []));
  assert.notDeepEqual(ownIds(), []);
  postgres.kill();
  const isRunning = (pid: string): boolean => existsSync(`/proc/${pid}/fd/0`);
  while (creators.some(isRunning) || readdirSync(join(root, 'memory')).length > 0) await sleep(20);
  assert.deepEqual(ownIds(), []);
});

const MODES = [
  { mode: 'files made on first use', filesOnFirstUse: true },
  { mode: 'sparse files made before', filesOnFirstUse: false },
];

for (const { mode, filesOnFirstUse } of MODES) {
  test(`a compute with no cached pages reads the same rows as the original cluster (${mode})`, async () => {
    const running = await startCold({}, filesOnFirstUse);
    assert.deepEqual(await digestTables(running.client), digests);
    assert.equal(await one(running.client, 'select count(*) from passing'), '0', 'an unlogged table comes back empty');
    await running.client.query('insert into passing select generate_series(1, 10)');
    assert.equal(await one(running.client, `select nextval('numbers')`), '2');
    await running.client.query('vacuum (freeze, analyze)');
    const byIndex = await one(
      running.client,
      'select count(*) from accounts where array[aid % 10, bid] @> array[3, 12]',
    );
    assert.equal(byIndex, await one(running.client, 'select count(*) from accounts where aid % 10 = 3 and bid = 12'));
    await stop(running);
  });
}

test("only Strata's own Postgres role can ask the shim to prefetch pages", async () => {
  const running = await startCold();
  const { client } = running;
  const file = (await one(client, `select pg_relation_filepath('accounts')`)).slice('base/'.length);
  const rowsIn = (blocks: readonly number[]): Promise<string> =>
    one(
      client,
      `select sum(aid) from accounts where ctid = any ('{${blocks.map((block) => `"(${block},1)"`).join()}}')`,
    );
  const blocks = Array.from({ length: 100 }, (_, at) => 5 + at * 9);
  // Run the query once first, so that its catalog pages are fetched before requests are counted.
  await rowsIn(blocks.map((_, at) => blocks[at % 3]! + 4));
  const asked = server.requestCount + blocks.length;
  await client.query(`LOAD 'strata: fetch ${file} ${blocks.flatMap((block) => [block, block + 1]).join(' ')}'`);
  assert.equal(server.requestCount, asked);
  const aids = blocks.map((block) => block * 61 + 1).filter((aid) => aid % 7 !== 0);
  assert.equal(await rowsIn(blocks), String(aids.reduce((sum, aid) => sum + aid)));
  assert.equal(server.requestCount, asked);
  for (const rest of ['', '1', '1/2 0 5', `${file} 7`, `${file} 9 3`, `${file} 900 4294967295`, `${file} x`])
    await client.query(`LOAD 'strata: fetch ${rest}'`);
  assert.deepEqual(await digestTables(client), digests);
  await client.query('create role somebody; set session authorization somebody');
  await assert.rejects(client.query(`LOAD 'strata: fetch ${file} 0 1'`), { code: '42501' });
  await stop(running);
});

test('repeated random reads in one part of a table prefetch that part, if the cache has room', async () => {
  for (const [extra, densePages] of [
    [{}, 128 - 6],
    [{ STRATA_CACHE_SIZE: String(1024 ** 2) }, 1],
  ] as const) {
    const running = await startCold(extra);
    const other = await connectTo(running.cluster);
    const pagesFetchedFor = async (client: Client, block: number): Promise<number> => {
      const before = server.pageCount;
      const aid = await one(client, `select max(aid) from accounts where ctid in ('(${block},1)', '(${block},2)')`);
      assert.equal(Math.floor((Number(aid) - 1) / 61), block);
      return server.pageCount - before;
    };
    // Run one query in each session first, so that its catalog pages are not counted below. Then read blocks in
    // descending order, so that the shim does not detect a scan and read ahead.
    for (const client of [running.client, other]) await pagesFetchedFor(client, 900);
    for (const block of [380, 360, 340]) assert.equal(await pagesFetchedFor(running.client, block), 1);
    for (const block of [320, 300, 280]) assert.equal(await pagesFetchedFor(other, block), 1);
    assert.equal(await pagesFetchedFor(running.client, 270), densePages);
    assert.equal(await pagesFetchedFor(other, 256), densePages === 1 ? 1 : 0);
    assert.equal(await pagesFetchedFor(other, 250), 1, 'the chunk before it is not dense');
    await other.end();
    await stop(running);
  }
});

test('concurrent random reads of a cold table fetch no page twice', async () => {
  const running = await startCold();
  const clients = await Promise.all(Array.from({ length: 6 }, () => connectTo(running.cluster)));
  const blockCount = Number(await one(running.client, `select pg_relation_size('accounts') / 8192`));
  const readAll = (count: number, seed: number): string =>
    `select count((select aid from accounts where ctid = format('(%s,1)', (i * 389 + ${seed}) % ${blockCount})::tid))
       from generate_series(1, ${count}) i`;
  // Run the query once in each session first, so that its catalog pages are not counted below.
  for (const client of clients) await one(client, readAll(1, 0));
  const before = server.pageCount;
  await Promise.all(clients.map((client, number) => one(client, readAll(blockCount, number * 57))));
  assert(server.pageCount - before <= blockCount, `${server.pageCount - before} fetches of ${blockCount} pages`);
  assert.deepEqual(await digestTables(running.client), digests);
  for (const client of clients) await client.end();
  await stop(running);
});

test('a page is fetched only once, even across a restart with the kept cache', async () => {
  const running = await startCold();
  await digestTables(running.client);
  const asked = server.requestCount;
  await digestTables(running.client);
  assert.equal(server.requestCount, asked);
  await stop(running);
  assert.equal(reusePageMap(running.cluster.pageMap, { timelineId: TEST_TIMELINE }).kind, 'ready');
  const postgres = await startCluster(running.cluster, environmentOf(running.cluster));
  const client = await connectTo(running.cluster);
  assert.deepEqual(await digestTables(client), digests);
  assert.equal(server.requestCount, asked);
  const { present, total } = countPresentPages(running.cluster.pageMap);
  assert.ok(present > 0 && present <= total);
  await stop({ ...running, postgres, client });
});

for (const { mode, filesOnFirstUse } of MODES) {
  test(`concurrent page fetches do not undo a table's truncate, rewrite or drop (${mode})`, async () => {
    const running = await startCold({}, filesOnFirstUse);
    const { client, cluster } = running;
    const readers = Array.from({ length: 3 }, async () => {
      const reader = await connectTo(cluster);
      for (let i = 0; i < 8; i++) {
        await reader.query('select count(*), sum(abalance) from accounts');
        await reader.query('select sum(length(text)) from wide');
      }
      await reader.end();
    });
    await client.query('delete from shrinking where id > 1000');
    await client.query('vacuum shrinking');
    assert.equal(await one(client, 'select count(*) from shrinking'), '1000');
    await client.query(`insert into shrinking select g, 'again' from generate_series(1001, 30000) g`);
    assert.equal(
      await one(client, `select count(*) filter (where text = 'again') || '/' || count(*) from shrinking`),
      '29000/30000',
    );
    await client.query('drop table doomed');
    await client.query('create table doomed (id int, text text)');
    await client.query('checkpoint');
    await client.query(`insert into doomed select g, 'new' from generate_series(1, 5000) g`);
    assert.equal(
      await one(client, `select count(*) filter (where text = 'new') || '/' || count(*) from doomed`),
      '5000/5000',
    );
    const before = await one(client, 'select sum(hashtextextended(t::text, 0)) from wide t');
    await client.query('vacuum full wide');
    await client.query('cluster shrinking using shrinking_id_idx');
    await client.query('reindex table accounts');
    await client.query('vacuum full pg_class');
    assert.equal(await one(client, 'select sum(hashtextextended(t::text, 0)) from wide t'), before);
    await client.query('begin; truncate history; insert into history values (1); rollback');
    assert.equal(await one(client, 'select count(*) from history'), '0');
    await Promise.all(readers);
    await stop(running);
  });
}

test('relation files that were never opened can be examined, listed and removed', async () => {
  const running = await startCold();
  const { client, cluster } = running;
  const template = join(
    cluster.dataDir,
    'base',
    await one(client, `select oid from pg_database where datname = 'template1'`),
  );
  const used = readdirSync(template).length;
  assert.ok(used < 20, `${used} files of a database that nobody was in`);
  const size = readdirSync(template.replace(cluster.dataDir, full.dataDir)).reduce(
    (sum, name) => sum + statSync(join(template.replace(cluster.dataDir, full.dataDir), name)).size,
    0,
  );
  assert.equal(await one(client, `select pg_database_size('template1')`), String(size));
  const path = await one(client, `select pg_relation_filepath('doomed')`);
  assert.ok(!existsSync(join(cluster.dataDir, path)));
  assert.equal(await one(client, `select pg_relation_size('doomed')`), String(statSync(join(full.dataDir, path)).size));
  await client.query(`update pg_database set datistemplate = false where datname = 'template1'`);
  await client.query('drop database template1');
  assert.ok(!existsSync(template));
  await stop(running);
});

test('a file-level database copy and pg_read_binary_file both see every page', async () => {
  const running = await startCold();
  await running.client.query('create database copied template postgres strategy file_copy');
  const copy = await connectTo(running.cluster, 'copied');
  const found = await digestTables(copy);
  await copy.end();
  for (const name of ['accounts', 'wide', 'doomed', 'pg_class']) assert.equal(found.get(name), digests.get(name), name);
  await running.client.query('drop database copied');
  await stop(running);

  const second = await startCold();
  const path = await one(second.client, `select pg_relation_filepath('wide')`);
  const digest = await one(second.client, `select md5(pg_read_binary_file('${path}'))`);
  assert.equal(digest, await one(second.client, `select md5(pg_read_binary_file('${join(full.dataDir, path)}'))`));
  await stop(second);
});

test('rows written after the start stay readable while other pages are evicted', async () => {
  const running = await startCold({ STRATA_CACHE_SIZE: String(1024 ** 2) });
  const { client, cluster } = running;
  // Insert more rows than fit in shared buffers, so that Postgres writes their pages to the relation file.
  await client.query('insert into history (tid) select generate_series(1, 200000)');
  const count = (): Promise<string> => one(client, 'select count(*) from history');
  assert.equal(await count(), '200000');
  const other = await connectTo(cluster);
  await digestTables(other);
  assert(readCacheUse(cluster.pageMap)!.evictions > 0);
  assert.equal(await count(), '200000');
  await other.end();
  await stop(running);
});

test('many short concurrent sessions update rows correctly while pages are fetched', async () => {
  const running = await startCold();
  const workers = Array.from({ length: 6 }, async (_, worker) => {
    for (let i = 0; i < 12; i++) {
      const client = await connectTo(running.cluster);
      for (let j = 0; j < 15; j++) {
        const aid = ((worker * 7919 + i * 104_729 + j * 1299) % 60_000) + 1;
        await client.query('begin');
        await client.query('update accounts set abalance = abalance + 1 where aid = $1', [aid]);
        await client.query('insert into history (aid, delta) select aid, 1 from accounts where aid = $1', [aid]);
        await client.query('commit');
      }
      await client.end();
    }
  });
  await Promise.all(workers);
  const { client } = running;
  assert.equal(
    await one(client, 'select sum(abalance) from accounts'),
    await one(client, 'select count(*) from history'),
  );
  await stop(running);
});

test('during a pageserver outage, cached reads succeed and misses wait for recovery', async () => {
  const running = await startCold();
  const { client, cluster } = running;
  const writer = await connectTo(cluster);
  await writer.query('create table here as select generate_series(1, 1000) as id');
  await client.query('select count(*) from accounts where aid < 100');
  await server.stop();
  const cold = client.query({ text: 'select sum(hashtextextended(t::text, 0)) from wide t', rowMode: 'array' });
  for (let i = 0; i < 5; i++) {
    assert.equal(await one(writer, 'select count(*) from here'), String(1000 + i));
    await writer.query('insert into here values (0)');
    await sleep(20);
  }
  await server.start();
  const { rows } = await cold;
  assert.equal(`500:${String((rows[0] as unknown[])[0])}`, digests.get('wide'));
  // Restart the pageserver several times during a scan.
  const scan = digestTables(client);
  for (let i = 0; i < 4; i++) {
    await sleep(30);
    await server.stop();
    await sleep(10);
    await server.start();
  }
  const found = await scan;
  for (const name of ['accounts', 'wide', 'doomed', 'shrinking'])
    assert.equal(found.get(name), digests.get(name), name);
  await writer.end();
  await stop(running);
});

test('a read waits beyond the fetch timeout while the pageserver repairs a layer', async () => {
  const running = await startCold({ STRATA_FETCH_TIMEOUT_MS: '400' });
  const repaired = Promise.withResolvers<void>();
  server.repair = repaired.promise;
  const count = one(running.client, 'select count(*) from wide');
  await sleep(1_500);
  repaired.resolve();
  assert.equal(await count.finally(() => (server.repair = undefined)), '500');
  await running.client.end();
  assert.equal(await running.postgres.stop('fast', 20_000), true);
});

test('a fetch timeout fails only the statement, with an I/O error', async () => {
  const running = await startCold({ STRATA_FETCH_TIMEOUT_MS: '400' });
  const { client } = running;
  await client.query('select count(*) from accounts where aid < 100');
  await server.stop();
  await assert.rejects(client.query('select sum(length(text)) from wide'), /could not read block.*Input\/output error/);
  assert.equal(await one(client, 'select 1'), '1');
  await server.start();
  assert.equal(await one(client, 'select count(*) from wide'), '500');
  await client.end();
  assert.equal(await running.postgres.stop('fast', 20_000), true);
  assert.match(
    readFileSync(logFileOf(running.cluster), 'utf8'),
    /strata page shim \[\d+\]: cannot get block \d+ of relation 1663\/\d+\/\d+ fork 0/,
  );
});

test('a timeout and a fast shutdown end the wait for a pageserver that refuses connections', async (context) => {
  const { client, postgres } = await startCold({ STRATA_FETCH_TIMEOUT_MS: '300000' });
  await client.query('select from wide limit 0');
  await server.stop();
  context.after(() => server.start());
  const read = 'select sum(length(text)) from wide';
  await assert.rejects(client.query(`set local statement_timeout = 200; ${read}`), { code: '57014' });
  const reading = assert.rejects(client.query(read), { code: '57P01' });
  await sleep(300);
  assert.equal(await postgres.stop('fast', 20_000), true);
  await reading;
});

test('backends that wait for the pageserver exit when their postmaster is killed', async (context) => {
  const { client, cluster, postgres } = await startCold({ STRATA_FETCH_TIMEOUT_MS: '300000' });
  const clients = [client, await connectTo(cluster)];
  const pids: string[] = [];
  for (const each of clients) {
    each.on('error', () => {});
    await each.query('select from wide limit 0');
    pids.push(await one(each, 'select pg_backend_pid()'));
  }
  await server.stop();
  context.after(() => server.start());
  const reads = clients.map((each) => assert.rejects(each.query('select sum(length(text)) from wide')));
  await sleep(300);
  process.kill(postgres.pid!, 'SIGKILL');
  const isRunning = (pid: string): boolean => existsSync(`/proc/${pid}/fd/0`);
  for (const deadline = Date.now() + 30_000; pids.some(isRunning); await sleep(20)) {
    assert(Date.now() < deadline, 'the backends have exited');
  }
  await Promise.all(reads);
});

test('page fetches succeed under a constant stream of signals', async () => {
  const running = await startCold();
  const { client, cluster } = running;
  const pid = Number(await one(client, 'select pg_backend_pid()'));
  const noise = setInterval(() => process.kill(pid, 'SIGUSR1'), 1);
  const found = await digestTables(client);
  clearInterval(noise);
  assert.deepEqual(found, digests);
  const cancelled = client.query('select count(*) from accounts a, accounts b, accounts c');
  const canceller = await connectTo(cluster);
  await Promise.all([
    assert.rejects(cancelled, /canceling statement/),
    sleep(50).then(() => one(canceller, `select pg_cancel_backend(${pid})`)),
  ]);
  await canceller.end();
  await stop(running);
});

test('CREATE TABLESPACE is rejected before it writes WAL, even for an in-place one', async () => {
  const running = await startCold();
  const { client, cluster } = running;
  const elsewhere = join(root, 'elsewhere');
  mkdirSync(elsewhere);
  if (cluster.user !== undefined) chownSync(elsewhere, cluster.user.uid, cluster.user.gid);
  await client.query('set allow_in_place_tablespaces = on');
  for (const location of ['', elsewhere]) {
    await assert.rejects(client.query(`create tablespace refused location '${location}'`), {
      code: '0A000',
      message: 'tablespaces are not supported: all tables of a branch share one store',
    });
  }
  assert.deepEqual([...readdirSync(elsewhere), ...readdirSync(join(cluster.dataDir, 'pg_tblspc'))], []);
  assert.equal(await one(client, 'select string_agg(spcname, $$,$$) from pg_tablespace'), 'pg_default,pg_global');
  await client.query('create database fine');
  await stop(running);
});

test("programs that the server starts inherit neither the shim nor the token's path", async () => {
  const running = await startCold();
  await running.client.query('create table environment (line text)');
  await running.client.query(`copy environment from program 'env'`);
  const { rows } = await running.client.query<{ line: string }>(
    `select line from environment where line ~ 'STRATA|LD_PRELOAD'`,
  );
  assert.deepEqual(rows, []);
  await stop(running);
});

test('an invalid or mismatched page map stops Postgres from starting, but not other programs', async () => {
  const cluster = makeColdCluster(full, join(root, 'refused'));
  const env = environmentOf(cluster);
  await assert.rejects(
    startCluster(cluster, { ...env, STRATA_TIMELINE: 'f'.repeat(32) }),
    /the page map belongs to another timeline/,
  );
  await assert.rejects(
    startCluster(cluster, { ...env, STRATA_PAGE_MAP: join(full.dataDir, 'PG_VERSION') }),
    /it is not a page map/,
  );
  await assert.rejects(startCluster(cluster, { ...env, STRATA_TOKEN_FILE: '' }), /STRATA_TOKEN_FILE is missing/);
  assert.equal(
    execFileSync('/bin/echo', ['fine'], { env: { ...env, STRATA_PAGE_MAP: '/nowhere' }, encoding: 'utf8' }),
    'fine\n',
  );
});

test("without the shim, Postgres rejects a compute's data directory and changes nothing", async () => {
  const cluster = makeColdCluster(full, join(root, 'guarded'));
  const { dataDir, installation, user } = cluster;
  const env = environmentOf(cluster);
  const cut = join(root, 'cut.so');
  writeFileSync(cut, readFileSync(shim).subarray(0, 30_000), { mode: 0o755 });
  const foreign = join(root, 'foreign.so');
  const bytes = readFileSync(shim);
  bytes.writeUInt16LE(183, 18); // set the ELF header's e_machine to AArch64
  writeFileSync(foreign, bytes, { mode: 0o755 });
  const before = stateOf(dataDir);
  const environments: Record<string, Record<string, string>> = {
    'no LD_PRELOAD': { ...env, LD_PRELOAD: '' },
    'no environment at all': {},
    'a library that is gone': { ...env, LD_PRELOAD: join(root, 'gone.so') },
    'a library that was cut short': { ...env, LD_PRELOAD: cut },
    'a library of another architecture': { ...env, LD_PRELOAD: foreign },
    'a shim that is told nothing': { LD_PRELOAD: shim },
  };
  for (const [what, broken] of Object.entries(environments)) {
    await assert.rejects(startCluster(cluster, broken), { code: 'unavailable' }, what);
    const single = runSingleUser({ installation, user, dataDir, database: 'postgres', env: broken }, ['select 1']);
    await assert.rejects(single, { code: 'internal' }, what);
    assert.deepEqual(stateOf(dataDir), before, what);
  }
  const postgres = await startCluster(cluster, env);
  const client = await connectTo(cluster);
  assert.equal(await one(client, 'select count(*) from accounts'), '51429');
  await stop({ cluster, postgres, client });
});

/**
 * Returns the name, size and modification time of every file in the directory. Skips postmaster.pid, which a failed
 * single-user start of Postgres leaves behind.
 */
function stateOf(directory: string): readonly string[] {
  const names = readdirSync(directory, { recursive: true, encoding: 'utf8' });
  return names
    .filter((name) => name !== 'postmaster.pid')
    .map((name) => {
      const { size, mtimeMs } = statSync(join(directory, name));
      return `${name} ${size} ${mtimeMs}`;
    });
}

test('the shim can make Postgres exit with its parent and run only on the given CPUs', async () => {
  const cluster = makeColdCluster(full, join(root, 'orphan'));
  const { user, installation, dataDir } = cluster;
  const parent = spawn('/bin/sh', ['-c', `'${join(installation.binDir, 'postgres')}' -D '${dataDir}' & wait`], {
    cwd: dataDir,
    stdio: 'ignore',
    env: {
      PATH: '/usr/bin:/bin',
      LD_LIBRARY_PATH: join(dirname(installation.binDir), 'lib'),
      ...environmentOf(cluster, { STRATA_PARENT_DEATH: '1', STRATA_PROCESSORS: '0' }),
    },
    ...(user === undefined ? {} : { uid: user.uid, gid: user.gid }),
  });
  const pidFile = join(dataDir, 'postmaster.pid');
  await until(() => existsSync(pidFile) && readFileSync(pidFile, 'utf8').includes('ready'));
  const pid = Number(readFileSync(pidFile, 'utf8').split('\n')[0]);
  assert.match(readFileSync(`/proc/${pid}/status`, 'latin1'), /^Cpus_allowed_list:\s*0$/m);
  parent.kill('SIGKILL');
  await until(() => !existsSync(`/proc/${pid}`) || readFileSync(`/proc/${pid}/stat`, 'utf8').includes(') Z '));
});

test('a walsender holds back WAL until its previous small message is acknowledged or times out', async () => {
  const running = await startCold();
  const { client, cluster } = running;
  const flushLsn = async (): Promise<Lsn> => parseLsn(await one(client, 'select pg_current_wal_flush_lsn()'));
  await client.query('create table counted (n int); set synchronous_commit = on');
  const follower = await ReplicationClient.connect({
    socketDir: cluster.dataDir,
    port: 5432,
    user: 'postgres',
    password: '',
    applicationName: 'follower',
  });
  let [messages, lsn] = [0, await flushLsn()];
  let answers: 'none' | 'the one before' | 'all' = 'none';
  await follower.ensureSlot('follower');
  await follower.stream('follower', lsn, {
    onWal: (startLsn, bytes) => {
      messages++;
      lsn = startLsn + bytes.length;
      if (answers !== 'none') follower.sendStatus(answers === 'all' ? lsn : startLsn);
    },
    onStatusWanted: () => follower.sendStatus(lsn),
    onClose: () => {},
  });
  const insert = async (): Promise<void> => {
    for (let n = 0; n < 100; n++) await client.query('insert into counted values ($1)', [n]);
    const end = await flushLsn();
    await until(() => lsn >= end);
  };
  for (answers of ['none', 'the one before'] as const) {
    messages = 0;
    const startMs = performance.now();
    await insert();
    const elapsedMs = performance.now() - startMs;
    assert.ok(
      messages <= elapsedMs / 2 + 3,
      `${messages} messages in ${elapsedMs.toFixed(0)} ms, answered: ${answers}`,
    );
  }
  answers = 'all';
  await insert();
  // Generate enough WAL to fill large messages.
  await client.query('insert into counted select generate_series(1, 100000)');
  const end = await flushLsn();
  await until(() => lsn >= end);
  follower.close();
  await stop(running);
});

async function until(condition: () => boolean): Promise<void> {
  for (const deadline = Date.now() + 10_000; !condition(); await sleep(10))
    assert.ok(Date.now() < deadline, 'it took more than 10 s');
}
