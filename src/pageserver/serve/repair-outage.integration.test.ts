/**
 * Tests ingest that needs a corrupt or missing layer while the safekeeper with the WAL for the repair is briefly
 * unavailable.
 */

import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:net';
import type { AddressInfo, Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import type { TestContext } from 'node:test';
import { waitUntil } from '../../../test/harness/platform.ts';
import { silent } from '../../../test/pageserver/node.ts';
import { openRepairable, START_LSN, walFrom } from '../../../test/pageserver/repair-writer.ts';
import { decodeJson, encodeHelloReply, encodeProgress, encodeWalHead, FRAME } from '../../api/safekeeper-protocol.ts';
import type { ReadRequest } from '../../api/safekeeper-protocol.ts';
import type { SafekeeperAddress } from '../../api/safekeeper.ts';
import { FrameReader } from '../../base/net/frames.ts';
import { listen } from '../../base/net/rpc.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { readWalOfAny, WalReceiver } from '../ingest/wal-receiver.ts';
import { layerPath } from '../layers/layer-format.ts';
import type { Timeline } from '../timeline/timeline.ts';
import { Repairs } from './repair.ts';

/**
 * How long the test waits for ingest to resume. This is much shorter than the retry delay after a permanent failure to
 * repair a layer, so the test fails if that delay is applied.
 */
const RESUME_TIMEOUT_MS = 20_000;

type ReadOutcome = 'serve' | 'disconnect' | 'stall';

for (const [name, spoil] of [
  ['corrupt', (path: string) => writeFileSync(path, readFileSync(path).fill(0x55))],
  ['missing', (path: string) => rmSync(path)],
] as const) {
  test(`ingest resumes if a safekeeper disconnects during the repair of a ${name} layer`, async (context) => {
    const { timelines, timeline } = await openSpoiled(context, spoil);
    let repairReads = 0;
    const address = await serveWal(context, timeline, (fromLsn) =>
      fromLsn === START_LSN && ++repairReads === 1 ? 'disconnect' : 'serve',
    );
    const repairs = new Repairs({
      timelines,
      walOf: ({ tenantId, timelineId }, fromLsn, signal) =>
        readWalOfAny([address], { token: '', tenantId, timelineId, fromLsn, signal }),
      log: silent,
    });
    timelines.repair = (damage) => repairs.repair(damage);
    const receiver = new WalReceiver({ safekeepers: [address], token: '', timelines, log: silent });
    receiver.start();
    try {
      await timeline.waitLsn(timeline.lastRecordLsn + 1, RESUME_TIMEOUT_MS);
    } finally {
      await receiver.stop();
      await timelines.close();
    }
    assert.equal(repairReads, 2);
  });
}

test('readWalOfAny skips a silent safekeeper, and times out if all are silent', async (context) => {
  const { timelines, timeline } = await openSpoiled(context, () => {});
  await timelines.close();
  const stalled = await serveWal(context, timeline, () => 'stall');
  const working = await serveWal(context, timeline, () => 'serve');
  const { tenantId, timelineId } = timeline;
  const request = { token: '', tenantId, timelineId, fromLsn: START_LSN, signal: context.signal };

  await assert.rejects(readWalOfAny([stalled], request, 20).next(), { code: 'timeout' });
  const chunks = readWalOfAny([stalled, working], request, 1_000);
  assert.equal((await chunks.next()).value?.lsn, START_LSN);
  await chunks.return();
});

for (const [name, aheadBytes] of [
  ['the same amount of WAL', 0],
  ['more WAL', 1_000],
] as const) {
  test(`ingest switches from an unresponsive safekeeper to another that has ${name}`, async (context) => {
    const { timelines, timeline } = await openSpoiled(context, () => {});
    // The first safekeeper to get a read request never responds.
    let lost: number | undefined;
    const serve = (at: number) =>
      serveWal(context, timeline, () => ((lost ??= at) === at ? 'stall' : 'serve'), at === 0 ? 0 : aheadBytes);
    const [first, second] = await Promise.all([serve(0), serve(1)]);
    const receiver = new WalReceiver({ safekeepers: [first], token: '', timelines, log: silent });
    receiver.start();
    try {
      await waitUntil(() => lost !== undefined, 'the stream has started');
      receiver.setSafekeepers([first, second]);
      await timeline.waitLsn(timeline.lastRecordLsn + 1, RESUME_TIMEOUT_MS);
    } finally {
      await receiver.stop();
      await timelines.close();
    }
  });
}

/**
 * Creates a timeline with one delta layer, and calls `spoil` with that layer's path to corrupt or delete the file. Then
 * reopens the pageserver's local storage.
 */
async function openSpoiled(context: TestContext, spoil: (path: string) => void) {
  const directory = mkdtempSync(join(tmpdir(), 'strata-repair-outage-'));
  context.after(() => rmSync(directory, { recursive: true, force: true }));
  const before = await openRepairable(directory);
  before.take(20);
  await before.timelines.close();
  const deltas = before.root.index.layers.filter(({ kind }) => kind === 'delta');
  assert.equal(deltas.length, 1);
  spoil(layerPath(before.root.directory, deltas[0]!));
  const { timelines, root } = await openRepairable(directory);
  return { timelines, timeline: root };
}

/** Starts a fake safekeeper that has more WAL than the timeline. `onRead` decides the outcome of each read request. */
async function serveWal(
  context: TestContext,
  timeline: Timeline,
  onRead: (fromLsn: Lsn) => ReadOutcome,
  extraBytes = 0,
): Promise<SafekeeperAddress> {
  const { tenantId, timelineId } = timeline;
  const commitLsn = timeline.lastRecordLsn + 1_000 + extraBytes;
  const read = async (socket: Socket, { fromLsn }: ReadRequest): Promise<void> => {
    const outcome = onRead(fromLsn);
    if (outcome === 'disconnect') socket.destroy();
    if (outcome !== 'serve') return;
    for await (const { lsn, bytes } of walFrom(timeline, fromLsn)) {
      if (lsn >= commitLsn) return;
      socket.write(Buffer.concat([encodeWalHead(lsn, commitLsn, bytes.length), bytes]));
    }
  };
  const server = createServer((socket) => {
    const frames = new FrameReader();
    socket.on('error', () => {});
    socket.on('data', (chunk: Buffer) => {
      frames.push(chunk);
      for (let frame = frames.next(); frame !== undefined; frame = frames.next()) {
        if (frame.type === FRAME.hello) socket.write(encodeHelloReply(1));
        if (frame.type === FRAME.watch)
          socket.write(encodeProgress([{ tenantId, timelineId, commitLsn, flushLsn: commitLsn }]));
        if (frame.type === FRAME.read) void read(socket, decodeJson(frame.payload) as ReadRequest);
      }
    });
  });
  await listen(server, '127.0.0.1', 0);
  context.after(() => void server.close());
  return { host: '127.0.0.1', port: (server.address() as AddressInfo).port };
}
