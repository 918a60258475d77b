/** Keeps the rows of unlogged tables over clean stops at which storage cannot take them. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { globSync, rmSync, statfsSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { slow } from '../../extent.ts';
import { kill, QUORUM, TestPlatform, waitUntil } from '../../harness/platform.ts';
import { canMount, mount, unmount } from '../../harness/scarcity/small-disk.ts';

const MB = 1024 ** 2;
const CREATE = 'CREATE UNLOGGED TABLE carts (n int PRIMARY KEY, pad text); CREATE INDEX ON carts USING hash (n)';
/** Counts the rows through the table and through each index. */
const COUNTS = `SELECT count(pad) FROM carts; SET enable_seqscan = off; SELECT count(*) FROM carts WHERE n > 0;
  SELECT sum((SELECT count(*) FROM carts WHERE n = wanted)) FROM generate_series(1, 10000) AS wanted`;
const fill = (from: number, to: number): string =>
  `INSERT INTO carts SELECT n, repeat('x', 1000) FROM generate_series(${from}, ${to}) AS n`;

const inComputes = ({ dataDir }: TestPlatform, pattern: string) => globSync(join(dataDir, 'computes', pattern));

async function assertRows(platform: TestPlatform, count: number, uri?: string): Promise<void> {
  assert.equal(await platform.psql(COUNTS, uri), Array(3).fill(count).join('\n'));
}

/** Shows that a suspend stores the rows, by deleting all that the host has. */
async function assertStored(platform: TestPlatform, count: number, branch = 'main', uri?: string): Promise<void> {
  await platform.cli(['endpoints', 'suspend', branch]);
  assert.deepEqual(inComputes(platform, 'unlogged/*'), []);
  for (const path of inComputes(platform, 'ep-*/cache.json')) rmSync(path);
  await assertRows(platform, count, uri);
}

/** Runs `write` while the services hang, and then restarts the platform. They never get what was sent to them. */
async function restartInOutage(platform: TestPlatform, services: RegExp, write: () => Promise<unknown>): Promise<void> {
  const paused = platform.descendants().filter(({ command }) => services.test(command));
  const failureCount = () => platform.logs().split(/suspended uncleanly|could not store the unlogged/).length;
  const before = failureCount();
  for (const { pid } of paused) process.kill(pid, 'SIGSTOP');
  let stopped: Promise<unknown>;
  try {
    await write();
    stopped = platform.stop();
    await waitUntil(() => failureCount() > before, 'the suspend has given up');
  } finally {
    for (const { pid } of paused) kill(pid);
  }
  await stopped;
  await platform.start();
}

test('unlogged rows survive a suspend on a full disk', { skip: !canMount() && 'cannot mount' }, async (context) => {
  const disk = mount(600);
  const platform = await TestPlatform.start({ dataDir: join(disk, 'data'), env: { STRATA_TEST_RECLAIM_MS: '500' } });
  context.after(() => platform.destroy().finally(() => unmount(disk)));
  await platform.cli(['branches', 'create', 'dev']);
  const dev = (await platform.cli(['connection-string', 'dev'])).stdout.trim();
  await platform.psql(`${CREATE}; ${fill(1, 9000)}`, dev);
  await platform.psql(`${CREATE}; ${fill(1, 1000)}`);
  await assertStored(platform, 1000);
  await platform.psql(fill(1001, 9000));

  const leave = (name: string, freeMb: number): void => {
    const { bavail, bsize } = statfsSync(disk);
    execFileSync('fallocate', ['-l', String(Math.max(1, bavail * bsize - freeMb * MB)), join(disk, name)]);
  };
  for (const branch of ['main', 'dev']) {
    leave(branch, 55);
    await platform.cli(['endpoints', 'suspend', branch]);
  }
  await waitUntil(() => inComputes(platform, 'ep-*/cache.json').length < 2, 'the older cache is evicted');
  await platform.cli(['branches', 'delete', 'dev', '--yes']);
  await waitUntil(() => inComputes(platform, 'unlogged/*').length < 2, 'the deleted branch has freed its space');
  await platform.stop();
  // A copy of the data directory by root has this effect.
  execFileSync('chown', ['-R', 'root:', ...inComputes(platform, 'unlogged')]);
  await platform.start();
  await assertRows(platform, 9000);

  await platform.cli(['endpoints', 'suspend', 'main']);
  for (const name of ['main', 'dev']) rmSync(join(disk, name));
  const isReady = async () => (await fetch(`http://127.0.0.1:${platform.httpPort}/health`)).ok;
  await waitUntil(isReady, 'the disk has room');
  const endpoints = await platform.cliJson<{ id: string }[]>(['endpoints', 'list']);
  await platform.cli(['endpoints', 'delete', endpoints[0]!.id, '--yes']);
  await platform.cli(['endpoints', 'create', 'main']);
  const uri = (await platform.cli(['connection-string', 'main'])).stdout.trim();
  await assertRows(platform, 9000, uri);
  await assertStored(platform, 9000, 'main', uri);
});

test('unlogged rows prevent a suspend without one free byte', slow(!canMount() && 'cannot mount'), async (context) => {
  const disk = mount(600);
  const platform = await TestPlatform.start({ dataDir: join(disk, 'data') });
  context.after(() => platform.destroy().finally(() => unmount(disk)));
  await platform.psql(`${CREATE}; ${fill(1, 9000)}`);
  const ballast = join(disk, 'ballast');
  assert.throws(() => execFileSync('dd', ['if=/dev/zero', `of=${ballast}`, 'bs=1M'], { stdio: 'ignore' }));
  await assert.rejects(platform.cli(['endpoints', 'suspend', 'main']), /cannot accept its unlogged tables: free disk/);
  rmSync(ballast);
  await waitUntil(async () => (await fetch(`http://127.0.0.1:${platform.httpPort}/health`)).ok, 'the disk has room');
  await assertStored(platform, 9000);
});

test('unlogged rows survive a stop without a quorum, also if a replica starts first', async (context) => {
  const platform = await TestPlatform.start({ args: QUORUM });
  context.after(() => platform.destroy());
  await platform.psql(`${CREATE}; ${fill(1, 1000)}`);
  const { id } = await platform.cliJson<{ id: string }>(['endpoints', 'create', 'main', '--read-only']);
  // These commits wait for no quorum, so only the compute has their WAL.
  await restartInOutage(platform, / safekeeper \d$/, () => platform.psql(fill(1001, 2000)));
  await platform.psql('SELECT 1', (await platform.cli(['connection-string', id])).stdout.trim());
  await assertRows(platform, 2000);
  await platform.cli(['endpoints', 'delete', id, '--yes']);
  await assertStored(platform, 2000);
});

test('unlogged rows survive a stop during an outage of the only safekeeper', slow(), async (context) => {
  const platform = await TestPlatform.start();
  context.after(() => platform.destroy());
  await platform.psql(`${CREATE}; ${fill(1, 1000)}`);
  await restartInOutage(platform, / safekeeper \d$/, () => platform.psql(fill(1001, 2000)));
  await assertRows(platform, 2000);
  await assertStored(platform, 2000);
});

test('unlogged rows survive a stop during an outage of the pageserver', slow(), async (context) => {
  const platform = await TestPlatform.start();
  context.after(() => platform.destroy());
  await platform.psql('CREATE UNLOGGED TABLE unused (n int); CREATE INDEX ON unused USING hash (n)');
  // After a second suspend, the list of pages to prewarm lacks this index.
  for (let round = 0; round < 2; round++) {
    await platform.psql('SELECT 1');
    await platform.cli(['endpoints', 'suspend', 'main']);
  }
  await platform.cli(['branches', 'create', 'dev']);
  const dev = (await platform.cli(['connection-string', 'dev'])).stdout.trim();
  // A suspend must fetch the pages of an index that has started empty, and was opened but not read.
  await platform.psql(`EXPLAIN TABLE unused; ${CREATE}; ${fill(1, 300)}`, dev);
  await restartInOutage(platform, / pageserver$/, () => Promise.resolve());
  await assertRows(platform, 300, dev);
  await assertStored(platform, 300, 'dev', dev);
  const lookup = 'INSERT INTO unused VALUES (1); SET enable_seqscan = off; SELECT n FROM unused WHERE n = 1';
  assert.equal(await platform.psql(lookup, dev), '1');
});
