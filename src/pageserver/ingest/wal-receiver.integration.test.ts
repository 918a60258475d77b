/**
 * Streams the WAL of a real Postgres in random chunks, and compares the result with plain ingest.
 * workload.integration.test.ts checks that plain ingest matches Postgres' own files.
 */

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { cpSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { type AddressInfo, createServer, type Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { slow } from '../../../test/extent.ts';
import { Cluster } from '../../../test/ingest/cluster.ts';
import { runSecondWorkload, runWorkload } from '../../../test/ingest/workload.ts';
import { silent } from '../../../test/pageserver/node.ts';
import { Random } from '../../../test/simulation/random.ts';
import { decodeJson, encodeHelloReply, encodeProgress, encodeWalHead, FRAME } from '../../api/safekeeper-protocol.ts';
import type { ReadRequest } from '../../api/safekeeper-protocol.ts';
import { FrameReader } from '../../base/net/frames.ts';
import { listen } from '../../base/net/rpc.ts';
import { formatLsn, type Lsn, segmentOffset, segmentStart, WAL_SEGMENT_SIZE, walFileName } from '../../postgres/lsn.ts';
import { UncachedError } from '../disk/kernel-cache.ts';
import { inspectDataDirectory } from '../import/import-check.ts';
import { importDataDirectory } from '../import/import.ts';
import { ALL_KEYS, CHECKPOINT_STATE_KEY, compareKeys, formatKey, KEY_KIND } from '../key.ts';
import { type StoreLimits, Timelines } from '../store/timelines.ts';
import { threadCount } from '../thread-count.ts';
import { Indexed } from '../timeline/indexed-timeline.ts';
import { replayValue } from '../timeline/replay.ts';
import type { Timeline } from '../timeline/timeline.ts';
import { resolveLsn, timestampOfLsn } from '../timeline/wal-search.ts';
import { decodeCheckpointState, withoutUnseenXid } from './checkpoint-state.ts';
import { Ingest } from './ingest.ts';
import { WalReceiver } from './wal-receiver.ts';

const ROOT = 'a'.repeat(32);
const TIMEOUT_MS = 120_000;
const SEED = Number(process.env['STRATA_TEST_SEED'] ?? 1);

const directory = mkdtempSync(join(tmpdir(), 'strata-wal-receiver-'));
const cluster = new Cluster();
let storeCount = 0;
let startLsn: Lsn;
/** The WAL from `startLsn` on. */
let wal: Buffer;
const recordEnds: Lsn[] = [];
let referenceStore: Timelines;
/** A timeline with all WAL. */
let reference: Timeline;

before(async () => {
  cluster.initdb();
  const { lsn, recordStartLsn: recordLsn, pgVersion } = inspectDataDirectory(cluster.dataDir);
  startLsn = lsn;
  const imported = await Timelines.open(join(directory, 'imported'), { replay: replayValue, log: silent });
  await imported.import({ tenantId: ROOT, timelineId: ROOT, pgVersion, lsn, recordLsn }, async (target) => {
    await importDataDirectory(cluster.dataDir, target);
  });
  await imported.close();
  await cluster.start();
  const client = await cluster.connect();
  await client.query('CREATE TABLE hot AS SELECT 0 AS n');
  await client.query('DO $$ BEGIN FOR i IN 1..8000 LOOP UPDATE hot SET n = n + 1; COMMIT; END LOOP; END $$');
  await runWorkload(cluster);
  await cluster.stop();
  await cluster.start('track_commit_timestamp = on');
  await runSecondWorkload(cluster);
  await cluster.stop();

  referenceStore = await openStore();
  reference = referenceStore.get(ROOT);
  const ingest = new Ingest(reference);
  for (const record of cluster.records(startLsn)) {
    await ingest.prepare(record);
    ingest.ingest(record);
    recordEnds.push(record.endLsn);
  }
  await reference.flush();
  const segments: Buffer[] = [];
  for (let at = segmentStart(startLsn); at < reference.lastRecordLsn; at += WAL_SEGMENT_SIZE) {
    segments.push(readFileSync(join(cluster.dataDir, 'pg_wal', walFileName(1, at))));
  }
  wal = Buffer.concat(segments).subarray(segmentOffset(startLsn), reference.lastRecordLsn - segmentStart(startLsn));
});

after(async () => {
  await referenceStore.close();
  await cluster[Symbol.asyncDispose]();
  rmSync(directory, { recursive: true });
});

/** Opens a new store that has only the imported cluster. */
function openStore(limits: Partial<StoreLimits> = {}): Promise<Timelines> {
  const dataDir = join(directory, `store-${++storeCount}`);
  cpSync(join(directory, 'imported'), dataDir, { recursive: true });
  return Timelines.open(dataDir, { replay: replayValue, log: silent, limits });
}

/** Asserts that every key has the reference's value at each of the LSNs, and that both find the same records there. */
function assertSameHistory(timeline: Timeline, lsns: readonly Lsn[]): void {
  for (const lsn of lsns) {
    assert.deepEqual(resolveLsn(new Indexed(timeline), lsn), resolveLsn(new Indexed(reference), lsn));
    assert.equal(timestampOfLsn(new Indexed(timeline), lsn), timestampOfLsn(new Indexed(reference), lsn));
    const keys = new Map(
      [timeline, reference].flatMap((each) => each.keys(ALL_KEYS, lsn)).map((k) => [formatKey(k), k]),
    );
    for (const [name, key] of keys) {
      // How much of the WAL index is stored at an LSN depends on where flushes ended.
      if (key.kind === KEY_KIND.walIndex && lsn < reference.lastRecordLsn) continue;
      const isState = compareKeys(key, CHECKPOINT_STATE_KEY) === 0;
      const [ours, expected] = [timeline, reference].map((each) => {
        const image = each.getImage(key, lsn);
        return isState ? withoutUnseenXid(image!) : image;
      });
      assert(ours === undefined ? expected === undefined : expected?.equals(ours), `${name} at ${formatLsn(lsn)}`);
    }
  }
}

/**
 * Runs a WAL receiver against a mock safekeeper that sends `bytes` as the WAL of every timeline, in chunks of random
 * sizes. Pauses and lost connections are random too.
 */
async function receive(context: TestContext, timelines: Timelines, bytes = wal): Promise<void> {
  const random = new Random(SEED);
  const commitLsn = startLsn + bytes.length;
  const send = async (socket: Socket, { fromLsn }: ReadRequest): Promise<void> => {
    for (let lsn = fromLsn; lsn < commitLsn && !socket.destroyed;) {
      const chunk = bytes.subarray(lsn - startLsn).subarray(0, random.between(1, random.chance(0.3) ? 300 : 300_000));
      const frame = Buffer.concat([encodeWalHead(lsn, commitLsn, chunk.length), chunk]);
      await new Promise((resolve) => socket.write(frame, resolve));
      lsn += chunk.length;
      if (random.chance(0.05)) await sleep(50);
      if (random.chance(0.005)) socket.destroy();
    }
  };
  const server = createServer((socket) => {
    const frames = new FrameReader();
    socket.on('error', () => {});
    socket.on('data', (data: Buffer) => {
      frames.push(data);
      for (let frame = frames.next(); frame !== undefined; frame = frames.next()) {
        if (frame.type === FRAME.hello) socket.write(encodeHelloReply(1));
        if (frame.type === FRAME.read) void send(socket, decodeJson(frame.payload) as ReadRequest);
        if (frame.type !== FRAME.watch) continue;
        const progress = { tenantId: ROOT, commitLsn, flushLsn: commitLsn };
        socket.write(encodeProgress([...timelines.all()].map(({ timelineId }) => ({ ...progress, timelineId }))));
      }
    });
  });
  await listen(server, '127.0.0.1', 0);
  const safekeepers = [{ host: '127.0.0.1', port: (server.address() as AddressInfo).port }];
  const receiver = new WalReceiver({ safekeepers, token: '', timelines, log: silent });
  receiver.start();
  context.after(async () => {
    await receiver.stop();
    await timelines.close();
    await once(server.close(), 'close');
  });
}

function branch(timelines: Timelines, timelineId: string): Promise<Timeline> {
  const ancestorRecordLsn = timelines.get(ROOT).lastRecordStartLsn;
  return timelines.create({
    tenantId: ROOT,
    timelineId,
    ancestorTimelineId: ROOT,
    ancestorLsn: startLsn,
    ancestorRecordLsn,
  });
}

test('random flushes and lost streams do not change the history of timelines', slow(), async (context) => {
  const random = new Random(SEED);
  const timelines = await openStore({ flushBytes: 12_000_000 });
  const all = [timelines.get(ROOT), await branch(timelines, 'b'.repeat(32))];
  const deleted = await branch(timelines, 'c'.repeat(32));
  await receive(context, timelines);
  await deleted.waitLsn(random.pick(recordEnds), TIMEOUT_MS);
  await timelines.delete(deleted.timelineId);
  for (const timeline of all) {
    await timeline.waitLsn(random.pick(recordEnds), TIMEOUT_MS);
    timeline.freeze();
  }
  for (const timeline of all) {
    await timeline.waitLsn(reference.lastRecordLsn, TIMEOUT_MS);
    await timeline.flush();
    assertSameHistory(timeline, [random.pick(recordEnds), reference.lastRecordLsn]);
  }
});

test('ingest stops at the last valid record before corrupt WAL', async (context) => {
  const timelines = await openStore();
  const timeline = timelines.get(ROOT);
  const lastLsn = recordEnds.find((lsn) => lsn > startLsn + 4_000_000 && lsn % 8192 > 100 && lsn % 8192 < 8000)!;
  const corrupt = Buffer.from(wal.subarray(0, 8_000_000));
  corrupt[lastLsn - startLsn + 20]! ^= 1;
  await receive(context, timelines, corrupt);
  await assert.rejects(timeline.waitLsn(lastLsn + 1, TIMEOUT_MS), /cannot be ingested.*CRC/);
  assert.equal(timeline.lastRecordLsn, lastLsn);
  assertSameHistory(timeline, [lastLsn]);
});

test('the bound on used xids stays exact when records wait for the disk', async (context) => {
  const timelines = await openStore();
  const timeline = timelines.get(ROOT);
  const put = timeline.put.bind(timeline);
  const aborted = new Set<Lsn>();
  timeline.put = (key, lsn, value) => {
    if (aborted.has(lsn) || compareKeys(key, CHECKPOINT_STATE_KEY) !== 0) return put(key, lsn, value);
    aborted.add(lsn);
    throw new UncachedError('layer', Promise.resolve());
  };
  const lastLsn = recordEnds.find((lsn) => lsn > startLsn + 1_000_000)!;
  await receive(context, timelines, wal.subarray(0, lastLsn - startLsn));
  await timeline.waitLsn(lastLsn, TIMEOUT_MS);
  assert(aborted.size > 3);
  let nextXid = decodeCheckpointState(timeline.getImage(CHECKPOINT_STATE_KEY, startLsn)!).checkPoint.nextXid;
  for (const { xid, endLsn } of cluster.records(startLsn)) {
    if (endLsn > lastLsn) break;
    nextXid = Math.max(nextXid, xid + 1);
    assert(decodeCheckpointState(timeline.getImage(CHECKPOINT_STATE_KEY, endLsn)!).unseenXid <= nextXid);
  }
  assertSameHistory(timeline, [lastLsn]);
});

test('STRATA_PAGESERVER_THREADS accepts only whole numbers', () => {
  assert.deepEqual(
    ['0', ' 3 ', '64'].map((setting) => threadCount(setting)),
    [0, 3, 64],
  );
  for (const setting of ['-1', '1.5', 'auto', '65']) assert.throws(() => threadCount(setting), /from 0 to 64/);
});
