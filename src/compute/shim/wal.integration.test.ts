/** Tests how a real Postgres writes WAL through the shim: under a WAL limit, into new segments, and to a slow disk. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import {
  appendFileSync,
  chmodSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statfsSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { type Lsn, parseLsn, segmentStart, WAL_SEGMENT_SIZE, writeLsn } from '../../postgres/lsn.ts';
import { buildShim } from './build.ts';
import {
  connectTo,
  initCluster,
  makeColdCluster,
  pagesOfCluster,
  shimEnvironment,
  startCluster,
  TEST_TOKEN,
} from '../../../test/harness/shim-cluster.ts';
import { waitUntil } from '../../../test/harness/platform.ts';
import { TestPageServer } from '../../../test/harness/shim-page-server.ts';

const EXT4_MAGIC = 0xef53;

async function writtenLsn(client: Client): Promise<Lsn> {
  const { rows } = await client.query<{ lsn: string }>('SELECT pg_current_wal_lsn() AS lsn');
  return parseLsn(rows[0]!.lsn);
}

async function startWith(context: TestContext, settings: string, library?: string) {
  const root = mkdtempSync(join(tmpdir(), 'strata-wal-room-'));
  context.after(() => rmSync(root, { recursive: true, force: true }));
  chmodSync(root, 0o755);
  const full = initCluster(root);
  const server = new TestPageServer(pagesOfCluster(full), { token: TEST_TOKEN });
  await server.start();
  context.after(() => server.stop());
  const cold = makeColdCluster(full, join(root, 'cold'));
  const { dataDir, pageMap, user } = cold;
  appendFileSync(join(dataDir, 'postgresql.conf'), settings);
  const env = shimEnvironment({ shim: await buildShim(root), dataDir, pageMap, port: server.port, user });
  const preloaded = [env['LD_PRELOAD']];
  if (library !== undefined) {
    preloaded.push(join(root, `${library}.so`));
    execFileSync('cc', ['-fPIC', '-shared', '-o', preloaded[1]!, join(import.meta.dirname, 'stress', `${library}.c`)]);
  }
  const postgres = await startCluster(cold, { ...env, LD_PRELOAD: preloaded.join(':') });
  context.after(() => postgres.kill());
  return { root, cold, postgres };
}

test('a new WAL segment is filled with zeros only if WAL has been flushed often', async (context) => {
  const { cold } = await startWith(context, `fsync = on\nsynchronous_commit = on\nwal_init_zero = on\n`);
  const client = await connectTo(cold);
  await client.query('CREATE TABLE t (n int)');
  const processes = await client.query<{ pid: number }>(
    `SELECT pid FROM pg_stat_activity WHERE pid = pg_backend_pid() OR backend_type = 'walwriter'`,
  );
  const writtenBytes = (): number =>
    processes.rows.reduce(
      (sum, { pid }) => sum + Number(/^wchar: (\d+)/m.exec(readFileSync(`/proc/${pid}/io`, 'latin1'))![1]),
      0,
    );
  const isFilledAfter = async (commitCount: number): Promise<boolean> => {
    for (let i = 0; i < commitCount; i++) await client.query('INSERT INTO t VALUES (1)');
    await client.query('SELECT pg_switch_wal()');
    const before = writtenBytes();
    await client.query('INSERT INTO t VALUES (1)');
    const { rows } = await client.query<{ name: string }>('SELECT pg_walfile_name(pg_current_wal_lsn()) AS name');
    const { size, blocks } = statSync(join(cold.dataDir, 'pg_wal', rows[0]!.name));
    assert.equal(size, WAL_SEGMENT_SIZE);
    assert(blocks * 512 >= size, 'the space of the segment is reserved');
    return writtenBytes() - before >= size;
  };
  assert.equal(await isFilledAfter(1), true, 'the first new segment');
  assert.equal(await isFilledAfter(1), false);
  assert.deepEqual((await client.query('SHOW wal_init_zero')).rows, [{ wal_init_zero: 'on' }]);
  assert.equal(await isFilledAfter(200), true);
  assert.equal(await isFilledAfter(1), false);
  await client.end();
});

test('commits wait for each other only while the disk limits the rate of flushes', async (context) => {
  const { cold } = await startWith(context, `fsync = on\nsynchronous_commit = on\n`, 'limited-flushes');
  const clients = await Promise.all(Array.from({ length: 6 }, () => connectTo(cold)));
  const delayUs = (): number => readFileSync(join(cold.dataDir, 'commit-delay')).readInt32LE();
  await clients[0]!.query('CREATE TABLE t (delay text)');
  let isDone = false;
  const writing = clients.map(async (client) => {
    while (!isDone) await client.query(`INSERT INTO t VALUES (current_setting('commit_delay'))`);
  });
  try {
    writeFileSync(join(cold.dataDir, 'limited'), '');
    await waitUntil(() => delayUs() > 0, 'commits are delayed');
    rmSync(join(cold.dataDir, 'limited'));
    await waitUntil(() => delayUs() === 0, 'the delay has ended');
  } finally {
    isDone = true;
    await Promise.all(writing);
  }
  assert.deepEqual((await clients[0]!.query('SELECT DISTINCT delay FROM t')).rows, [{ delay: '0' }]);
  await Promise.all(clients.map((client) => client.end()));
});

test('a recycled WAL segment is dropped from the page cache', async (context) => {
  if (statfsSync(tmpdir()).type !== EXT4_MAGIC) return context.skip('the temporary directory is not on ext4');
  const { cold } = await startWith(context, `fsync = on\nwal_recycle = on\n`);
  const client = await connectTo(cold);
  const directory = join(cold.dataDir, 'pg_wal');
  const currentPath = async (): Promise<string> => {
    const { rows } = await client.query<{ name: string }>('SELECT pg_walfile_name(pg_current_wal_lsn()) AS name');
    return join(directory, rows[0]!.name);
  };
  const diskBytesToRead = (path: string): number => {
    const total = (): number => Number(/^read_bytes: (\d+)/m.exec(readFileSync('/proc/self/io', 'latin1'))![1]);
    const before = total();
    readFileSync(path);
    return total() - before;
  };
  await client.query('CREATE TABLE t (n int)');
  const path = await currentPath();
  const { ino } = statSync(path);
  readFileSync(path);
  for (const sql of ['SELECT pg_switch_wal()', 'INSERT INTO t VALUES (1)', 'CHECKPOINT']) await client.query(sql);
  const paths = readdirSync(directory).map((name) => join(directory, name));
  const recycled = paths.find((each) => each !== path && statSync(each).ino === ino);
  assert(recycled !== undefined, 'the segment has a new name');
  assert(diskBytesToRead(recycled) > 0);
  await client.end();
});

test('the unreplicated WAL limit blocks a large write, but not readers or an immediate stop', async (context) => {
  // Use the same shared_buffers as computes. With fewer buffers, a reading session would have to evict dirty pages, and
  // would block because the WAL limit prevents flushing their WAL.
  const { root, cold, postgres } = await startWith(context, `shared_buffers = '128MB'\n`);
  const [writer, reader] = [await connectTo(cold), await connectTo(cold)];
  await writer.query('CREATE TABLE t (s text); ALTER TABLE t ALTER s SET STORAGE PLAIN');

  const setRoom = (lsn: Lsn): void => {
    const bytes = Buffer.alloc(8);
    writeLsn(bytes, lsn, 0);
    writeFileSync(join(root, 'wal-room'), bytes);
  };
  const roomLsn = segmentStart(await writtenLsn(reader)) + 3 * WAL_SEGMENT_SIZE;
  const write = (): Promise<unknown> =>
    // Each call of `write` inserts 64 MB.
    writer.query(`INSERT INTO t SELECT repeat('x', 8000) FROM generate_series(1, 8000)`);
  setRoom(roomLsn);
  let isDone = false;
  const first = write().then(() => (isDone = true));
  while ((await writtenLsn(reader)) < roomLsn - WAL_SEGMENT_SIZE) await sleep(10);
  await sleep(500);
  assert((await writtenLsn(reader)) <= roomLsn);
  assert.equal(isDone, false);
  assert.equal((await reader.query('SELECT count(*)::int AS n FROM pg_class')).rows[0].n > 0, true);
  setRoom(roomLsn + 8 * WAL_SEGMENT_SIZE);
  await first;

  setRoom(segmentStart(await writtenLsn(reader)) + WAL_SEGMENT_SIZE);
  const second = write().catch(() => {});
  await sleep(300);
  assert.equal(await postgres.stop('immediate', 5_000), true);
  await second;
});
