/** Tests proposers against real in-process safekeepers, with real sockets and disks. */
import assert from 'node:assert/strict';
import { subscribe, unsubscribe } from 'node:diagnostics_channel';
import { once } from 'node:events';
import { mkdtemp, rm } from 'node:fs/promises';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { SafekeeperAddress } from '../api/safekeeper.ts';
import { FRAME } from '../api/safekeeper-protocol.ts';
import { type Frame, FrameReader } from '../base/net/frames.ts';
import { signToken } from '../base/trust/identity.test-data.ts';
import { blankState } from '../consensus/acceptor.ts';
import { FileSystemStore } from '../object-store/file-system-store.ts';
import { segmentStart, WAL_SEGMENT_SIZE } from '../postgres/lsn.ts';
import { makeWal, MID_SEGMENT_LSN } from '../safekeeper/synthetic-wal.test-data.ts';
import { Cluster, SECRET, log } from '../../test/local-safekeepers.ts';

/**
 * Starts a TCP relay to a safekeeper. After `arm` is called, the relay silently stops forwarding once the safekeeper
 * has sent `bytes` bytes on one connection.
 */
async function hangAfter(
  context: TestContext,
  port: number,
  bytes: number,
): Promise<SafekeeperAddress & { readonly hangs: Promise<void>; arm(): void }> {
  let hang: () => void;
  let isArmed = false;
  let isHung = false;
  const hangs = new Promise<void>((resolve) => (hang = resolve));
  const sockets: Socket[] = [];
  const server = createServer((client) => {
    const target = connect({ host: '127.0.0.1', port, noDelay: true });
    sockets.push(client, target);
    let left = bytes;
    client.on('data', (chunk) => !isHung && target.write(chunk));
    target.on('data', (chunk) => {
      if (isArmed) left -= chunk.length;
      if (left < 0) {
        isHung = true;
        hang();
      }
      if (!isHung) client.write(chunk);
    });
    for (const socket of [client, target]) socket.on('error', () => {});
  });
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve));
  context.after(() => {
    server.close();
    for (const socket of sockets) socket.destroy();
  });
  return { host: '127.0.0.1', port: (server.address() as AddressInfo).port, hangs, arm: () => (isArmed = true) };
}

/**
 * Starts a TCP relay to a safekeeper. Between calls of `hold` and `release`, the relay buffers the data sent to the
 * safekeeper instead of forwarding it. `onFrame` sees each frame from the safekeeper before the client does.
 */
async function gateTo(context: TestContext, { host, port }: SafekeeperAddress, onFrame?: (frame: Frame) => void) {
  let held: (() => void)[] | undefined;
  const sockets: Socket[] = [];
  const server = createServer((client) => {
    const target = connect({ host, port, noDelay: true });
    sockets.push(client, target);
    client.on('data', (chunk) => (held === undefined ? target.write(chunk) : held.push(() => target.write(chunk))));
    const reader = new FrameReader();
    target.on('data', (chunk: Buffer) => {
      if (onFrame === undefined) return;
      reader.push(Buffer.from(chunk));
      for (let frame = reader.next(); frame !== undefined; frame = reader.next()) onFrame(frame);
    });
    target.pipe(client);
    for (const socket of [client, target]) socket.on('error', () => {});
  });
  await once(server.listen(0, host), 'listening');
  context.after(() => {
    server.close();
    for (const socket of sockets) socket.destroy();
  });
  return {
    address: { host, port: (server.address() as AddressInfo).port },
    hold: () => (held ??= []),
    isHolding: () => (held?.length ?? 0) > 0,
    release() {
      for (const send of held ?? []) send();
      held = undefined;
    },
  };
}

test('appended WAL is committed, and all safekeepers get the WAL and the commit LSN', async (context) => {
  const cluster = await Cluster.start(context);
  const proposer = await cluster.elect();
  assert.equal(proposer.startLsn, MID_SEGMENT_LSN);
  const wal = makeWal(MID_SEGMENT_LSN, [100, 30_000, 5, 1_000_000, 77]);
  // Append the WAL in chunks that begin and end in the middle of records.
  for (let at = 0; at < wal.bytes.length; at += 9_999) {
    proposer.append(MID_SEGMENT_LSN + at, wal.bytes.subarray(at, at + 9_999));
  }
  await proposer.waitCommitted(wal.endLsn);
  assert.equal(proposer.commitLsn, wal.endLsn);
  for (const index of [0, 1, 2]) {
    await cluster.reaches(index, wal.endLsn);
    assert((await cluster.walOf(index, wal.endLsn)).equals(wal.bytes));
  }
});

test('closing a proposer sends all WAL to every safekeeper, even WAL delayed for batching', async (context) => {
  const cluster = await Cluster.start(context);
  const wal = makeWal(
    MID_SEGMENT_LSN,
    Array.from({ length: 40 }, () => 300),
  );
  let at = MID_SEGMENT_LSN;
  for (let round = 0; round < 10; round++) {
    const proposer = await cluster.elect();
    // Wait until all safekeepers are connected, which can be slow under load.
    await proposer.waitEqual(AbortSignal.timeout(20_000));
    for (const endLsn of wal.ends.slice(4 * round, 4 * round + 4)) {
      proposer.append(at, wal.bytes.subarray(at - MID_SEGMENT_LSN, endLsn - MID_SEGMENT_LSN));
      at = endLsn;
      await proposer.waitCommitted(endLsn);
      await sleep(round);
    }
    await proposer.close();
    for (const index of [0, 1, 2]) await cluster.reaches(index, at);
  }
});

test('only complete records are committed, and a new leader starts after the last one', async (context) => {
  const cluster = await Cluster.start(context);
  const first = await cluster.elect();
  const wal = makeWal(MID_SEGMENT_LSN, [100, 200, 20_000]);
  first.append(MID_SEGMENT_LSN, wal.bytes.subarray(0, wal.bytes.length - 8));
  await first.waitCommitted(wal.ends[1]!);
  await sleep(20);
  assert.equal(first.commitLsn, wal.ends[1]);

  const second = await cluster.elect();
  assert.equal(second.startLsn, wal.ends[1]);
  const other = makeWal(MID_SEGMENT_LSN, [100, 200, 50, 60], 0);
  second.append(second.startLsn, other.bytes.subarray(second.startLsn - MID_SEGMENT_LSN));
  await second.waitCommitted(other.endLsn);
  for (const index of [0, 1, 2]) {
    await cluster.reaches(index, other.endLsn);
    assert((await cluster.walOf(index, other.endLsn)).equals(other.bytes));
  }
});

test('a proposer is fenced at once when another one is elected, even if it is idle', async (context) => {
  const cluster = await Cluster.start(context);
  const first = await cluster.elect();
  const fenced = once(first, 'fenced');
  const waiting = assert.rejects(first.waitCommitted(MID_SEGMENT_LSN + 8), { code: 'conflict' });
  const second = await cluster.elect();
  assert.deepEqual(await fenced, [second.term]);
  await waiting;
  assert(first.fenced && !second.fenced);
  const wal = makeWal(MID_SEGMENT_LSN, [100]);
  first.append(MID_SEGMENT_LSN, wal.bytes);
  await assert.rejects(first.waitCommitted(wal.endLsn), { code: 'conflict' });
});

test('a restarted safekeeper catches up from another one while commits continue', async (context) => {
  const cluster = await Cluster.start(context);
  const proposer = await cluster.elect({ retainedBytes: 10_000 });
  const wal = makeWal(MID_SEGMENT_LSN, Array<number>(400).fill(5_000));
  const append = async (to: number): Promise<void> => {
    proposer.append(proposer.endLsn, wal.bytes.subarray(proposer.endLsn - MID_SEGMENT_LSN, to - MID_SEGMENT_LSN));
    await proposer.waitCommitted(to);
  };
  await append(wal.ends[10]!);
  await cluster.stopOne(2);
  await append(wal.ends[300]!);
  await cluster.startOne(2);
  for (let record = 301; record < 400; record++) await append(wal.ends[record]!);
  for (const index of [0, 1, 2]) {
    await cluster.reaches(index, wal.endLsn);
    assert((await cluster.walOf(index, wal.endLsn)).equals(wal.bytes));
  }
});

for (const where of ['in a small record', 'in a large record that is already partly copied']) {
  test(`catch-up from another safekeeper does not copy a corrupt byte ${where}`, async (context) => {
    const cluster = await Cluster.start(context);
    const proposer = await cluster.elect({ retainedBytes: 10_000 });
    const wal = makeWal(MID_SEGMENT_LSN, [
      ...Array<number>(100).fill(5_000),
      900_000,
      ...Array<number>(100).fill(5_000),
    ]);
    const append = async (record: number): Promise<void> => {
      const to = wal.ends[record]!;
      proposer.append(proposer.endLsn, wal.bytes.subarray(proposer.endLsn - MID_SEGMENT_LSN, to - MID_SEGMENT_LSN));
      await proposer.waitCommitted(to);
    };
    await append(10);
    await cluster.stopOne(2);
    for (let record = 11; record < 190; record++) await append(record);
    const damaged = where.includes('large') ? wal.ends[100]! - 20_000 : wal.ends[50]! - 2_000;
    await cluster.flipByte(0, damaged);
    await cluster.reaches(1, wal.ends[189]!);
    await cluster.stopOne(1);
    const written = append(190);

    await cluster.startOne(2);
    const whole = where.includes('large') ? wal.ends[99]! : wal.ends[49]!;
    await cluster.flushes(2, whole);
    await sleep(300);
    assert.equal(await cluster.flushLsn(2), whole, 'no damaged record is taken in');
    assert(proposer.commitLsn < wal.ends[190]!, 'nothing is committed with it');

    await cluster.startOne(1);
    await written;
    await append(200);
    await cluster.reaches(2, wal.endLsn);
    assert((await cluster.walOf(2, wal.endLsn)).equals(wal.bytes));
  });
}

test('a safekeeper catches up from a second peer if the first has lost a WAL segment', async (context) => {
  const cluster = await Cluster.start(context);
  const proposer = await cluster.elect({ retainedBytes: 10_000 });
  const wal = makeWal(MID_SEGMENT_LSN, Array<number>(400).fill(50_000));
  assert(wal.endLsn > segmentStart(MID_SEGMENT_LSN) + WAL_SEGMENT_SIZE, 'more than a segment');
  await cluster.stopOne(2);
  for (const [record, to] of wal.ends.entries()) {
    if (record % 20 !== 19) continue;
    proposer.append(proposer.endLsn, wal.bytes.subarray(proposer.endLsn - MID_SEGMENT_LSN, to - MID_SEGMENT_LSN));
    await proposer.waitCommitted(to);
  }
  await cluster.reaches(0, wal.endLsn);
  await cluster.reaches(1, wal.endLsn);
  await cluster.removeSegment(0, MID_SEGMENT_LSN);
  await cluster.startOne(2);
  await cluster.reaches(2, wal.endLsn);
  assert((await cluster.walOf(2, wal.endLsn)).equals(wal.bytes));
});

test('a safekeeper catches up from a second peer if the first hangs', async (context) => {
  const cluster = await Cluster.start(context);
  const hanging = await hangAfter(context, cluster.addresses[1]!.port, 200_000);
  const safekeepers = cluster.addresses.with(1, hanging);
  const proposer = await cluster.elect({ safekeepers, retainedBytes: 10_000, stallMs: 1_000 });
  const wal = makeWal(MID_SEGMENT_LSN, Array<number>(400).fill(5_000));
  const append = async (to: number): Promise<void> => {
    proposer.append(proposer.endLsn, wal.bytes.subarray(proposer.endLsn - MID_SEGMENT_LSN, to - MID_SEGMENT_LSN));
    await proposer.waitCommitted(to, AbortSignal.timeout(30_000));
  };
  await append(wal.ends[10]!);
  await cluster.stopOne(0);
  for (let record = 11; record < 300; record++) await append(wal.ends[record]!);
  // Wait until safekeepers 1 and 2 both have the WAL. The proposer then normally chooses safekeeper 1, which has the
  // lower number, as the source from which safekeeper 0 catches up.
  for (const index of [1, 2]) await cluster.reaches(index, wal.ends[299]!);
  // From now on, make the TCP relay hang in the middle of a transfer. It had to work until now, because safekeepers 1
  // and 2 may have needed it to copy WAL from each other.
  hanging.arm();
  await cluster.startOne(0);
  await Promise.race([hanging.hangs, cluster.flushes(0, wal.ends[299]!)]);
  await append(wal.endLsn);
  assert((await cluster.walOf(0, wal.endLsn)).equals(wal.bytes));
});

test('without a quorum, append applies backpressure and loses no WAL', async (context) => {
  const cluster = await Cluster.start(context);
  const proposer = await cluster.elect({ maxPendingBytes: 200_000 });
  await cluster.stopOne(0);
  await cluster.stopOne(1);
  const wal = makeWal(MID_SEGMENT_LSN, Array<number>(100).fill(5_000));
  assert(proposer.append(MID_SEGMENT_LSN, wal.bytes.subarray(0, 100_000)));
  assert(!proposer.append(proposer.endLsn, wal.bytes.subarray(100_000, 300_000)), 'there is no room');
  await sleep(50);
  assert.equal(proposer.commitLsn, MID_SEGMENT_LSN);
  const drained = once(proposer, 'drain');
  await cluster.startOne(0);
  await drained;
  proposer.append(proposer.endLsn, wal.bytes.subarray(300_000));
  await proposer.waitCommitted(wal.endLsn);
  await cluster.reaches(0, wal.endLsn);
  assert((await cluster.walOf(0, wal.endLsn)).equals(wal.bytes));
});

test('a single record larger than maxPendingBytes is committed', async (context) => {
  const cluster = await Cluster.start(context);
  const proposer = await cluster.elect({ maxPendingBytes: 100_000 });
  const wal = makeWal(MID_SEGMENT_LSN, [3_000_000]);
  for (let at = 0; at < wal.bytes.length; at += 64_000) {
    if (!proposer.append(MID_SEGMENT_LSN + at, wal.bytes.subarray(at, at + 64_000))) await once(proposer, 'drain');
  }
  await proposer.waitCommitted(wal.endLsn);
});

test('a proposer reports invalid WAL and does not send it, but commits the earlier WAL', async (context) => {
  const cluster = await Cluster.start(context);
  const proposer = await cluster.elect();
  const { bytes, ends } = makeWal(MID_SEGMENT_LSN, [100, 200]);
  const [firstEnd] = ends as [number];
  // Give the second record a length of 1 GiB, which is more than Postgres can read.
  bytes.writeUInt32LE(0x40000000, firstEnd - MID_SEGMENT_LSN);
  proposer.append(MID_SEGMENT_LSN, bytes.subarray(0, firstEnd - MID_SEGMENT_LSN));
  const unfit = once(proposer, 'unfit');
  proposer.append(firstEnd, bytes.subarray(firstEnd - MID_SEGMENT_LSN));
  assert.match(String((await unfit)[0]), /record length 1073741824/);
  await proposer.waitCommitted(firstEnd);
  assert.equal(proposer.endLsn, firstEnd);
});

test('an election replicates WAL that only one safekeeper has to a quorum', async (context) => {
  const cluster = await Cluster.start(context);
  const wal = makeWal(MID_SEGMENT_LSN, [100, 200_000]);
  const first = await cluster.elect();
  await cluster.stopOne(1);
  await cluster.stopOne(2);
  first.append(MID_SEGMENT_LSN, wal.bytes);
  const client = await cluster.client(0);
  for (let flushLsn = 0; flushLsn < wal.endLsn; await sleep(5)) {
    ({ flushLsn } = await client.status(cluster.timeline.tenantId, cluster.timeline.timelineId));
  }
  client.close();
  await first.close();
  await cluster.startOne(1);
  const second = await cluster.elect();
  assert.equal(second.startLsn, wal.endLsn);
  await cluster.startOne(2);
  await cluster.reaches(1, wal.endLsn);
  await cluster.reaches(2, wal.endLsn);
  assert((await cluster.walOf(2, wal.endLsn)).equals(wal.bytes));
});

test("a proposer still commits after a rival's election discards the WAL that it was copying", async (context) => {
  const cluster = await Cluster.start(context);
  const wal = makeWal(MID_SEGMENT_LSN, [100, 1_000]);
  const gates = await Promise.all(cluster.addresses.map((address) => gateTo(context, address)));
  const first = await cluster.elect();
  for (const index of [1, 2]) await cluster.stopOne(index);
  first.append(MID_SEGMENT_LSN, wal.bytes);
  await cluster.flushes(0, wal.endLsn);
  await first.close();
  for (const index of [1, 2]) await cluster.startOne(index);

  // Let safekeepers 0 and 1 elect the proposer. Once it starts copying the uncommitted WAL from safekeeper 0 to
  // safekeeper 1, block its connection to safekeeper 1.
  for (const index of [0, 2]) gates[index]!.hold();
  const holdCopy = (_: unknown, message: string) => message.startsWith('recovering') && gates[1]!.hold();
  const electing = cluster.elect({
    safekeepers: gates.map(({ address }) => address).with(0, cluster.addresses[0]!),
    log: Object.assign(log.child({}), { info: holdCopy }),
    signal: AbortSignal.timeout(30_000),
  });
  while (!gates[1]!.isHolding()) await sleep(5);
  // While the first proposer's election is held up, safekeepers 1 and 2 elect a rival proposer. The rival's log lacks
  // the uncommitted WAL.
  await cluster.elect({ safekeepers: cluster.addresses.with(0, gates[0]!.address) });
  gates[1]!.release();

  const proposer = await electing;
  assert.equal(proposer.startLsn, MID_SEGMENT_LSN);
  proposer.append(MID_SEGMENT_LSN, wal.bytes.subarray(0, wal.ends[0]! - MID_SEGMENT_LSN));
  await proposer.waitCommitted(wal.ends[0]!, AbortSignal.timeout(8_000));
});

test('a proposer commits with a single safekeeper', async (context) => {
  const cluster = await Cluster.start(context, 1);
  const wal = makeWal(MID_SEGMENT_LSN, [100]);
  const proposer = await cluster.elect();
  proposer.append(MID_SEGMENT_LSN, wal.bytes);
  await proposer.waitCommitted(wal.endLsn);
});

test('an election that cannot be won fails with the reason', async (context) => {
  const cluster = await Cluster.start(context);
  const { tenantId, timelineId } = cluster.timeline;
  await assert.rejects(cluster.elect({ token: 'forged' }), { code: 'unauthorized' });
  const otherTimeline = await signToken(SECRET, { scope: 'timeline-write', timelineId: 'f'.repeat(32) });
  await assert.rejects(cluster.elect({ token: otherTimeline }), { code: 'forbidden' });
  await assert.rejects(cluster.elect({ mayCreate: false }), { code: 'not-found' });
  for (const index of [0, 1, 2]) {
    const client = await cluster.client(index);
    await client.deleteTimeline(tenantId, timelineId);
    client.close();
  }
  await assert.rejects(cluster.elect(), { code: 'not-found', message: /was deleted/ });
  await cluster.stopOne(0);
  await cluster.stopOne(1);
  // The election is cancelled while it connects again. The reason is still the earlier failure.
  const cancelled = new AbortController();
  let sockets = 0;
  const cancelLater = () => {
    if (++sockets === 6) queueMicrotask(() => cancelled.abort());
  };
  subscribe('net.client.socket', cancelLater);
  context.after(() => unsubscribe('net.client.socket', cancelLater));
  const timeline = { ...cluster.timeline, timelineId: 'e'.repeat(32) };
  await assert.rejects(cluster.elect({ signal: cancelled.signal, timeline }), {
    code: 'unavailable',
    message: /ECONNREFUSED.*ECONNREFUSED/,
  });
});

test('at most one of two concurrent proposers remains the leader', async (context) => {
  const cluster = await Cluster.start(context);
  const [a, b] = await Promise.all([cluster.elect(), cluster.elect()]);
  await sleep(50);
  const leaders = [a, b].filter((proposer) => !proposer.fenced);
  assert(leaders.length <= 1);
  const next = await cluster.elect();
  assert(next.term > Math.max(a.term, b.term));
});

test('a safekeeper that lost its disk gets the WAL back, and only then votes again', async (context) => {
  const cluster = await Cluster.start(context);
  const first = await cluster.elect();
  const wal = makeWal(MID_SEGMENT_LSN, [1_000, 50_000, 1_000]);
  first.append(MID_SEGMENT_LSN, wal.bytes);
  await first.waitCommitted(wal.endLsn);
  await first.close();

  // One of the three safekeepers loses its disk. An election then needs both remaining safekeepers, to determine which
  // WAL was committed.
  await cluster.wipeOne(0);
  await cluster.startOne(0);
  await cluster.stopOne(1);
  await assert.rejects(cluster.elect({ mayCreate: false, signal: AbortSignal.timeout(300) }), { code: 'unavailable' });

  await cluster.startOne(1);
  const second = await cluster.elect({ mayCreate: false });
  assert.equal(second.startLsn, wal.endLsn);
  await cluster.reaches(0, wal.endLsn);
  assert.deepEqual(await cluster.walOf(0, wal.endLsn), wal.bytes);
  await second.close();

  await cluster.stopOne(2);
  const third = await cluster.elect({ mayCreate: false });
  assert.equal(third.startLsn, wal.endLsn, 'it votes again');
});

test('a safekeeper that loses its disk gets the WAL back from the running leader', async (context) => {
  const cluster = await Cluster.start(context);
  const proposer = await cluster.elect();
  const wal = makeWal(MID_SEGMENT_LSN, [1_000, 50_000, 1_000]);
  proposer.append(MID_SEGMENT_LSN, wal.bytes.subarray(0, 500));
  await cluster.wipeOne(1);
  proposer.append(MID_SEGMENT_LSN + 500, wal.bytes.subarray(500));
  await proposer.waitCommitted(wal.endLsn);
  await cluster.startOne(1);
  await cluster.reaches(1, wal.endLsn);
  assert.deepEqual(await cluster.walOf(1, wal.endLsn), wal.bytes);
});

test('a proposer is fenced when WAL that a majority lost is rebuilt in a higher term', async (context) => {
  const cluster = await Cluster.start(context);
  const proposer = await cluster.elect();
  const wal = makeWal(MID_SEGMENT_LSN, [1_000]);
  proposer.append(MID_SEGMENT_LSN, wal.bytes);
  await proposer.waitCommitted(wal.endLsn);
  await cluster.reaches(2, wal.endLsn);
  const fenced = once(proposer, 'fenced', { signal: AbortSignal.timeout(30_000) });
  for (const index of [0, 1]) {
    await cluster.wipeOne(index);
    await cluster.startOne(index);
  }
  await sleep(1_500); // Wait until both wiped safekeepers have told the proposer that they lack the timeline's log.
  const { history } = await cluster.status(2);
  const state = { ...blankState(MID_SEGMENT_LSN), term: 1_000, commitLsn: wal.endLsn, history };
  const { endLsn } = wal;
  const copy = { endLsn, sources: [{ nodeId: 3, address: cluster.addresses[2]!, endLsn }] };
  for (const index of [0, 1]) {
    const client = await cluster.client(index);
    const { timeline } = cluster;
    await client.rebuildTimeline({ timeline, logStartLsn: MID_SEGMENT_LSN, state, copy, replace: false });
    client.close();
  }
  assert.deepEqual(await fenced, [1_000]);
});

test("an election fails if a majority of the safekeepers has lost the timeline's log", async (context) => {
  const cluster = await Cluster.start(context);
  const proposer = await cluster.elect();
  const wal = makeWal(MID_SEGMENT_LSN, [1_000]);
  proposer.append(MID_SEGMENT_LSN, wal.bytes);
  await proposer.waitCommitted(wal.endLsn);
  await cluster.reaches(2, wal.endLsn);
  await proposer.close();
  for (const index of [0, 1]) {
    await cluster.wipeOne(index);
    await cluster.startOne(index);
  }
  await assert.rejects(cluster.elect({ mayCreate: false }), { code: 'not-found' });
  const third = await cluster.client(2);
  const { tenantId, timelineId } = cluster.timeline;
  assert.equal((await third.status(tenantId, timelineId)).flushLsn, wal.endLsn);
  third.close();
});

test('with the option yieldsToLeader, a proposer is not elected while the leader is connected', async (context) => {
  const cluster = await Cluster.start(context);
  const leader = await cluster.elect();
  const wal = makeWal(MID_SEGMENT_LSN, [1_000]);
  leader.append(MID_SEGMENT_LSN, wal.bytes);
  await leader.waitCommitted(wal.endLsn);
  await cluster.reaches(0, wal.endLsn);
  await assert.rejects(cluster.elect({ yieldsToLeader: true }), { code: 'conflict' });
  assert(!leader.fenced);
  await leader.close();
  const next = await cluster.elect({ yieldsToLeader: true });
  assert.equal(next.startLsn, wal.endLsn);
  assert.equal(next.term, leader.term + 1);
});

test('with yieldsToLeader, a proposer that loses an election does not depose the winner', async (context) => {
  const cluster = await Cluster.start(context);
  const signal = AbortSignal.timeout(60_000);
  const first = await cluster.elect({ signal });
  await first.waitEqual(signal);
  await first.close();
  for (const index of [0, 1, 2]) while ((await cluster.status(index)).hasLeader) await sleep(5);
  // Let the repairer learn that there is no leader, but hold back its vote requests.
  const gates = await Promise.all(
    cluster.addresses.map(async (address) => {
      let isGreeted = false;
      const gate = await gateTo(context, address, ({ type }) => {
        if (type !== FRAME.greetingReply || isGreeted) return;
        isGreeted = true;
        gate.hold();
      });
      return gate;
    }),
  );
  const repair = cluster.elect({ safekeepers: gates.map(({ address }) => address), yieldsToLeader: true, signal });
  const refusal = assert.rejects(repair, { code: 'conflict' });
  while (!gates.every((gate) => gate.isHolding())) await sleep(5, undefined, { signal });

  const primary = await cluster.elect({ signal });
  await primary.waitEqual(signal);
  assert.equal(primary.term, first.term + 1);
  for (const gate of gates) gate.release();
  await refusal;
  const wal = makeWal(MID_SEGMENT_LSN, [1_000]);
  primary.append(MID_SEGMENT_LSN, wal.bytes);
  await primary.waitCommitted(wal.endLsn);
});

test('a safekeeper catches up after the terms that it missed were pruned from the history', async (context) => {
  const objectStore = await mkdtemp(join(tmpdir(), 'strata-proposer-store-'));
  await FileSystemStore.open(objectStore);
  const offload = { quietMs: 20, turnMs: 20, lookMs: 10 };
  const cluster = await Cluster.start(context, 3, { objectStore, offload });
  // Remove the object store's directory only after the safekeepers have closed, because they write to it until then.
  // This hook must therefore be registered after theirs.
  context.after(() => rm(objectStore, { recursive: true }));
  const wal = makeWal(MID_SEGMENT_LSN, Array<number>(50).fill(3_000));
  for (const [wake, endLsn] of wal.ends.slice(0, 12).entries()) {
    const proposer = await cluster.elect();
    if (wake === 2) {
      await cluster.reaches(2, proposer.startLsn);
      await cluster.stopOne(2);
    }
    proposer.append(
      proposer.startLsn,
      wal.bytes.subarray(proposer.startLsn - MID_SEGMENT_LSN, endLsn - MID_SEGMENT_LSN),
    );
    await proposer.waitCommitted(endLsn);
    for (const index of [0, 1]) await cluster.reaches(index, endLsn);
    await proposer.close();
    for (const index of [0, 1]) while ((await cluster.status(index)).offloadedLsn < endLsn) await sleep(10);
  }
  for (const index of [0, 1]) {
    const { history, term } = await cluster.status(index);
    assert(term >= 12 && history.length <= 4, JSON.stringify(history));
    assert.deepEqual(history[0], { term: 0, startLsn: MID_SEGMENT_LSN });
  }
  await cluster.startOne(2);
  const last = await cluster.elect();
  last.append(last.startLsn, wal.bytes.subarray(last.startLsn - MID_SEGMENT_LSN));
  await last.waitCommitted(wal.endLsn);
  await cluster.reaches(2, wal.endLsn);
  assert((await cluster.walOf(2, wal.endLsn)).equals(wal.bytes));
  // Compare only the first entry and the newest entries of the term histories, because one safekeeper may still have an
  // old entry that the other has pruned.
  const [told, known] = [(await cluster.status(2)).history, (await cluster.status(0)).history];
  const sharedCount = Math.min(told.length, known.length) - 1;
  assert.equal(told.at(-1)?.term, (await cluster.status(0)).term);
  assert.deepEqual([told[0], ...told.slice(-sharedCount)], [known[0], ...known.slice(-sharedCount)]);
});
