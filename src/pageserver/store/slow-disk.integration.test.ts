/**
 * Runs a pageserver process with one project's layers on a slow disk (test/pageserver/slow-reads.c). Each test starts
 * with empty caches, in the pageserver and in the kernel. The tests depend on their order.
 */

import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { waitUntil } from '../../../test/harness/platform.ts';
import { Cluster } from '../../../test/ingest/cluster.ts';
import { MemoryTimeline } from '../../../test/ingest/memory-timeline.ts';
import { silent } from '../../../test/pageserver/node.ts';
import { HOST, PageserverProcess, SECRET } from '../../../test/pageserver/pageserver-process.ts';
import { dropFromKernelCache, isInMemory, SlowDisk } from '../../../test/pageserver/slow-disk.ts';
import type { BasebackupRelation } from '../../api/basebackup.ts';
import { PageserverClient } from '../../api/pageserver.ts';
import { identityOf, signToken } from '../../base/trust/identity.test-data.ts';
import { type Lsn, segmentOffset, segmentStart, WAL_SEGMENT_SIZE, walFileName } from '../../postgres/lsn.ts';
import { electProposer } from '../../proposer/proposer.ts';
import { runSafekeeper, type Safekeeper } from '../../safekeeper/main.ts';
import { UncachedError } from '../disk/kernel-cache.ts';
import { inspectDataDirectory } from '../import/import-check.ts';
import { importDataDirectory } from '../import/import.ts';
import { Ingest } from '../ingest/ingest.ts';
import { formatKey, type Key } from '../key.ts';
import { runPageserver } from '../main.ts';
import { takeBasebackup } from '../serve/basebackup.ts';
import { Timeline } from '../timeline/timeline.ts';

/** The timelines whose ID starts with `a` are on the slow disk. */
const [ROOT, BRANCH, OTHER] = ['a1', 'a2', 'b1'].map((start) => start.padEnd(32, '0')) as [string, string, string];
const WORKLOAD = `
  CREATE TABLE orders (id int PRIMARY KEY, n int, payload text);
  INSERT INTO orders SELECT i, 0, md5(i::text) || md5((-i)::text) FROM generate_series(1, 10000) i;
  CREATE DATABASE copied STRATEGY FILE_COPY;
  UPDATE orders SET n = 1 WHERE id % 3 = 0;
  VACUUM orders;
  CREATE INDEX ON orders (payload);
  DROP DATABASE copied;
  UPDATE orders SET n = 2 WHERE id % 5 = 0`;
const skip = isInMemory(tmpdir()) && 'the temporary directory is not on a disk';

describe("a pageserver's main thread never waits for a layer read", { skip }, () => {
  const cluster = new Cluster();
  const directory = mkdtempSync(join(tmpdir(), 'strata-slow-disk-'));
  const dataDir = join(directory, 'pageserver');
  let disk: SlowDisk;
  let safekeeper: Safekeeper;
  /** An in-memory timeline with the same WAL as `BRANCH`, which supplies the expected results. */
  let reference: MemoryTimeline;
  let ingest: Ingest;
  let startLsn: Lsn;
  let endLsn: Lsn;
  let middleLsn: Lsn;
  let orders: BasebackupRelation;

  const expectedBackup = (lsn: Lsn) => takeBasebackup({ reader: reference, startLsn, tail: ingest.indexTail }, lsn);

  function startCold(libraryDirs = [directory]): Promise<PageserverProcess> {
    dropFromKernelCache(directory);
    disk.setDelay(5);
    const safekeepers = [{ host: HOST, port: safekeeper.port }];
    return PageserverProcess.start({ dataDir, safekeepers, libraryDirs }, disk.environment);
  }

  function assertReadInBackground(): void {
    assert.equal(disk.readCounts.mainThread, 0);
    assert(disk.readCounts.otherThreads > 0);
  }

  /** Appends the workload's WAL up to `toLsn` to a timeline, and waits until the pageserver has ingested it. */
  async function sendWal(
    { client, token }: Pick<PageserverProcess, 'client' | 'token'>,
    timelineId: string,
    toLsn: Lsn,
  ): Promise<void> {
    const timeline = await client.timelineIdentity(timelineId);
    const safekeepers = [{ host: HOST, port: safekeeper.port }];
    const proposer = await electProposer({ safekeepers, token, timeline, mayCreate: !timeline.hasWal });
    for (let lsn = proposer.startLsn; lsn < toLsn; lsn = segmentStart(lsn) + WAL_SEGMENT_SIZE) {
      const segment = readFileSync(join(cluster.dataDir, 'pg_wal', walFileName(1, lsn)));
      proposer.append(lsn, segment.subarray(segmentOffset(lsn), toLsn - segmentStart(lsn)));
    }
    await proposer.waitCommitted(toLsn);
    await proposer.close();
    await client.waitLsn(timelineId, toLsn, 120_000);
  }

  before(async () => {
    disk = new SlowDisk(join(dataDir, 'timelines', 'a'), directory);
    const identity = await identityOf(SECRET, 'safekeeper');
    const place = { dataDir: join(directory, 'safekeeper'), host: HOST, port: 0 };
    safekeeper = await runSafekeeper({ nodeId: 1, ...place, identity, log: silent });
    cluster.initdb();
    const { dataDir: dataDirectory, version: pgVersion } = cluster;
    const { lsn, recordStartLsn } = inspectDataDirectory(dataDirectory);
    startLsn = lsn;
    reference = new MemoryTimeline(pgVersion, lsn, recordStartLsn);
    await importDataDirectory(dataDirectory, reference);
    await using pageserver = await startCold();
    for (const id of [ROOT, OTHER]) {
      await pageserver.client.importTimeline({ tenantId: id, timelineId: id, pgVersion, dataDirectory });
    }
    const ancestor = { ancestorTimelineId: ROOT, ancestorLsn: lsn };
    await pageserver.client.createTimeline({ tenantId: ROOT, timelineId: BRANCH, pgVersion, ...ancestor });
    await cluster.start();
    const session = await cluster.connect();
    for (const sql of WORKLOAD.split(';')) await session.query(sql);
    await cluster.stop();
    ingest = new Ingest(reference);
    const recordEnds: Lsn[] = [];
    for (const record of cluster.records(startLsn)) {
      await ingest.prepare(record);
      ingest.ingest(record);
      recordEnds.push(record.endLsn);
    }
    [middleLsn, endLsn] = [recordEnds[recordEnds.length >> 1]!, reference.lastRecordLsn];
    orders = expectedBackup(endLsn).relations.reduce((a, b) => (a.blocks > b.blocks ? a : b));
  });

  after(async () => {
    await safekeeper.close();
    await cluster[Symbol.asyncDispose]();
    rmSync(directory, { recursive: true });
  });

  test('ingest reads layers in the background', async () => {
    for (const toLsn of [middleLsn, endLsn]) {
      await using pageserver = await startCold();
      await sendWal(pageserver, BRANCH, toLsn);
      assertReadInBackground();
    }
  });

  test('basebackups and pages are read in the background, and are correct', async () => {
    await using pageserver = await startCold();
    const pages = await pageserver.connectPages(BRANCH);
    for (const lsn of [endLsn, middleLsn]) {
      const backup = await pageserver.client.basebackup(BRANCH, lsn);
      assert.deepEqual(backup, expectedBackup(lsn));
      const compared = backup.relations.filter(({ db, blocks }) => db === orders.db && blocks > 0);
      const reads = compared.map(async (relation) => {
        const count = Math.min(256, relation.blocks);
        const served = await pages.getPages({ ...relation, blk: 0, count, lsn });
        assert(served.equals(reference.getPages(relation, 0, count, lsn)), `${relation.rel} ${lsn}`);
      });
      await Promise.all(reads);
    }
    pages.close();
    assertReadInBackground();
  });

  const window = () => ({ timelineId: BRANCH, fromLsn: middleLsn, toLsn: endLsn });
  const calls: Record<string, (client: PageserverClient, signal: AbortSignal) => Promise<unknown>> = {
    changes: (client) => client.changes({ ...window(), withRanges: true }),
    changedRows: (client) =>
      client.changedRows({ ...window(), fork: orders, ranges: [[0, orders.blocks]], withOpen: true }),
    storageSizes: (client) => client.storageSizes([BRANCH]),
    chooseBase: (client, signal) =>
      client.chooseBase({ timelineId: BRANCH, lsn: middleLsn, totalBlocks: 100_000, candidates: [] }, signal),
  };
  for (const [name, call] of Object.entries(calls)) {
    test(`${name} reads layers in the background, and has the same result with warm caches`, async ({ signal }) => {
      await using pageserver = await startCold();
      const cold = await call(pageserver.client, signal);
      assertReadInBackground();
      assert.deepEqual(cold, await call(pageserver.client, signal));
    });
  }

  test("while one project's disk reads hang, another project reads pages and writes to the disk", async () => {
    await using pageserver = await startCold();
    const catalog = { spc: 1663, db: 5, rel: 1259, fork: 0, blk: 0, count: 4, lsn: startLsn };
    const connections = await Promise.all(Array.from({ length: 24 }, () => pageserver.connectPages(BRANCH)));
    // Open the layers and read their keys, so that the reads below hang on different blocks.
    await connections[0]!.getPages({ ...orders, blk: orders.blocks - 1, count: 1, lsn: endLsn });
    disk.setDelay(2 ** 31);
    const hanging = connections.map((pages, i) => pages.getPages({ ...orders, blk: i * 6, count: 1, lsn: endLsn }));
    let isAnswered = false;
    const answers = Promise.all(hanging).finally(() => (isAnswered = true));
    try {
      await waitUntil(() => disk.readCounts.otherThreads > 0, 'a disk read hangs');
      const other = await pageserver.connectPages(OTHER);
      assert.deepEqual(await other.getPages(catalog), reference.getPages(catalog, 0, 4, startLsn));
      other.close();
      const ancestor = { ancestorTimelineId: OTHER, ancestorLsn: startLsn, pgVersion: cluster.version };
      await pageserver.client.createTimeline({ tenantId: OTHER, timelineId: 'b2'.padEnd(32, '0'), ...ancestor });
      assert(!isAnswered);
    } finally {
      disk.setDelay(0);
    }
    for (const [i, page] of (await answers).entries())
      assert(page.equals(reference.getPages(orders, i * 6, 1, endLsn)));
    for (const pages of connections) pages.close();
  });

  test('without the native addon, the main thread reads the layers itself', async () => {
    await using pageserver = await startCold([]);
    assert.deepEqual(await pageserver.client.basebackup(BRANCH, endLsn), expectedBackup(endLsn));
    assert(disk.readCounts.mainThread > 0);
  });

  test('ingest stores the same data if its first read of every key aborts the current WAL record', async ({ mock }) => {
    const seen = new Set<string>();
    const { get } = Object.getOwnPropertyDescriptors(Timeline.prototype);
    mock.method(Timeline.prototype, 'get', function (this: Timeline, key: Key) {
      if (seen.has(formatKey(key))) return get.value!.call(this, key);
      seen.add(formatKey(key));
      throw new UncachedError('a layer', Promise.resolve());
    });
    const place = {
      dataDir,
      host: HOST,
      rpcPort: 0,
      pagePort: 0,
      safekeepers: [{ host: HOST, port: safekeeper.port }],
    };
    const pageserver = await runPageserver({ ...place, identity: await identityOf(SECRET, 'pageserver'), log: silent });
    const token = await signToken(SECRET, { scope: 'control' });
    const client = new PageserverClient({ host: HOST, port: pageserver.rpcPort, token });
    try {
      await sendWal({ client, token }, OTHER, endLsn);
      assert(seen.size > 10, `${seen.size} aborts`);
      for (const lsn of [middleLsn, endLsn]) {
        const backup = await client.basebackup(OTHER, lsn);
        assert.deepEqual(backup, expectedBackup(lsn));
        for (const relation of backup.relations.filter(({ blocks }) => blocks > 0)) {
          const served = await client.getPages(OTHER, relation, 0, relation.blocks, lsn);
          assert(served.equals(reference.getPages(relation, 0, relation.blocks, lsn)), `${relation.rel} ${lsn}`);
        }
      }
    } finally {
      await client.close();
      await pageserver.close();
    }
  });
});
