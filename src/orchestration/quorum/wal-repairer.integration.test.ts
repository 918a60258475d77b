/** Tests WAL repair for a suspended branch, with real safekeepers, sockets and disks. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { mkdtemp, open, readdir, readFile, rm, truncate, writeFile } from 'node:fs/promises';
import { type AddressInfo, connect, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { pipeline } from 'node:stream';
import { test } from 'node:test';
import { type SafekeeperAddress, SafekeeperClient } from '../../api/safekeeper.ts';
import { fixedSafekeepers } from '../../api/safekeeper-set.ts';
import { createLog } from '../../base/log.ts';
import { identityOf, signToken } from '../../base/trust/identity.test-data.ts';
import { electProposer } from '../../proposer/proposer.ts';
import { segmentOffset, segmentStart, WAL_SEGMENT_SIZE } from '../../postgres/lsn.ts';
import { CONTROL_FILE_NAME } from '../../safekeeper/control-file.ts';
import { runSafekeeper, type Safekeeper } from '../../safekeeper/main.ts';
import { makeWal, MID_SEGMENT_LSN, SYSTEM_ID } from '../../safekeeper/synthetic-wal.test-data.ts';
import { segmentPath } from '../../safekeeper/wal-store.ts';
import { WalRepairer } from './wal-repairer.ts';

const SECRET = randomBytes(32);
const log = createLog({ name: 'test', level: process.env['STRATA_LOG_LEVEL'] ?? 'silent' });

test('a safekeeper that was down or lost its disk catches up without a running compute', async (context) => {
  const root = await mkdtemp(join(tmpdir(), 'strata-healer-'));
  const safekeepers: Safekeeper[] = [];
  const addresses: SafekeeperAddress[] = [];
  const start = async (index: number): Promise<void> => {
    const dataDir = join(root, String(index));
    const port = addresses[index]?.port ?? 0;
    const options = {
      nodeId: index + 1,
      dataDir,
      host: '127.0.0.1',
      port,
      identity: await identityOf(SECRET, 'safekeeper'),
      log,
    };
    safekeepers[index] = await runSafekeeper(options);
    addresses[index] = { host: '127.0.0.1', port: safekeepers[index].port };
  };
  for (const index of [0, 1, 2]) await start(index);
  const token = await signToken(SECRET, { scope: 'control' });
  const [tenantId, timelineId] = [randomBytes(16).toString('hex'), randomBytes(16).toString('hex')];
  const identity = { tenantId, timelineId, startLsn: MID_SEGMENT_LSN, pgVersion: 17, systemId: String(SYSTEM_ID) };
  const pageserver = {
    listTimelines: () => Promise.resolve([]),
    timelineIdentity: () => Promise.resolve({ ...identity, hasWal: true }),
  };
  const directory = fixedSafekeepers(addresses);
  const repairer = new WalRepairer({ safekeepers: directory, pageserver, token, log, intervalMs: 1 << 30 });
  context.after(async () => {
    await repairer.close();
    for (const safekeeper of safekeepers) await safekeeper.close();
    await rm(root, { recursive: true });
  });
  const commitLsnOf = async (index: number): Promise<number> => {
    const client = new SafekeeperClient({ address: addresses[index]!, token });
    return client.status(tenantId, timelineId).then((status) => (client.close(), status.commitLsn));
  };

  const wal = makeWal(MID_SEGMENT_LSN, [1_000, 90_000, 1_000]);
  const signal = AbortSignal.timeout(10_000);
  const election = { safekeepers: addresses, token, timeline: identity, signal, log };
  const proposer = await electProposer({ ...election, mayCreate: true });
  proposer.append(MID_SEGMENT_LSN, wal.bytes.subarray(0, 1_000));
  await proposer.waitEqual(signal);
  await safekeepers[2]!.close();
  proposer.append(MID_SEGMENT_LSN + 1_000, wal.bytes.subarray(1_000));
  await proposer.waitCommitted(wal.endLsn);
  await repairer.repair();
  await repairer.repair();
  assert(!proposer.fenced, 'a leader is left alone');
  await proposer.close();

  await start(2);
  await repairer.repair();
  assert((await commitLsnOf(2)) < wal.endLsn, 'the first look only notes it');
  await repairer.repair();
  assert.equal(await commitLsnOf(2), wal.endLsn);

  await safekeepers[0]!.close();
  await rm(join(root, '0'), { recursive: true });
  await start(0);
  await assert.rejects(commitLsnOf(0), { code: 'not-found' });
  await repairer.repair();
  await repairer.repair();
  assert.equal(await commitLsnOf(0), wal.endLsn);

  // The old control files stand for a primary that crashed before it announced its last commit.
  const primary = await electProposer({ ...election, signal: AbortSignal.timeout(60_000), mayCreate: false });
  await primary.waitEqual(AbortSignal.timeout(60_000));
  const controlFiles = [0, 1, 2].map((index) => join(root, String(index), tenantId, timelineId, CONTROL_FILE_NAME));
  const saved = await Promise.all(controlFiles.map((file) => readFile(file)));
  const last = makeWal(wal.endLsn, [1_000]);
  primary.append(wal.endLsn, last.bytes);
  await primary.waitEqual(AbortSignal.timeout(60_000));
  await primary.close();
  for (const [index, file] of controlFiles.entries()) {
    await safekeepers[index]!.close();
    await writeFile(file, saved[index]!);
    await start(index);
    assert.equal(await commitLsnOf(index), wal.endLsn);
  }
  await repairer.repair();
  await repairer.repair();
  assert.equal(await commitLsnOf(1), last.endLsn);
});

test("a safekeeper's corrupt or missing WAL is repaired only if another has an intact copy", async (context) => {
  const root = await mkdtemp(join(tmpdir(), 'strata-healer-'));
  const safekeepers: Safekeeper[] = [];
  for (const index of [0, 1, 2]) {
    const options = {
      nodeId: index + 1,
      dataDir: join(root, String(index)),
      host: '127.0.0.1',
      port: 0,
      identity: await identityOf(SECRET, 'safekeeper'),
      log,
    };
    safekeepers[index] = await runSafekeeper(options);
  }
  context.after(async () => {
    for (const safekeeper of safekeepers) await safekeeper.close();
    await rm(root, { recursive: true });
  });
  const addresses = safekeepers.map(({ port }) => ({ host: '127.0.0.1', port }));
  const token = await signToken(SECRET, { scope: 'control' });
  const [tenantId, timelineId] = [randomBytes(16).toString('hex'), randomBytes(16).toString('hex')];
  const startLsn = segmentStart(MID_SEGMENT_LSN) + WAL_SEGMENT_SIZE - 400_000;
  const identity = { tenantId, timelineId, startLsn, pgVersion: 17, systemId: String(SYSTEM_ID) };
  const pageserver = {
    listTimelines: () => Promise.resolve([]),
    timelineIdentity: () => Promise.resolve({ ...identity, hasWal: true }),
  };
  const wal = makeWal(startLsn, Array<number>(360).fill(50_000));
  assert(segmentStart(wal.endLsn) >= segmentStart(startLsn) + 2 * WAL_SEGMENT_SIZE, 'three segments');
  const signal = AbortSignal.timeout(60_000);
  const proposer = await electProposer({
    safekeepers: addresses,
    token,
    timeline: identity,
    signal,
    log,
    mayCreate: true,
  });
  for (const [record, to] of wal.ends.entries()) {
    if (record % 20 !== 19) continue;
    proposer.append(proposer.endLsn, wal.bytes.subarray(proposer.endLsn - startLsn, to - startLsn));
    await proposer.waitCommitted(to);
  }
  await proposer.waitEqual(signal);
  await proposer.close();

  const directoryOf = (index: number): string => join(root, String(index), tenantId, timelineId);
  const walOf = async (index: number): Promise<Buffer> => {
    const names = (await readdir(directoryOf(index))).filter((name) => name.startsWith('0000')).sort();
    const bytes = Buffer.concat(await Promise.all(names.map((name) => readFile(join(directoryOf(index), name)))));
    return bytes;
  };
  const whole = await walOf(0);
  assert(whole.subarray(segmentOffset(startLsn)).subarray(0, wal.bytes.length).equals(wal.bytes));
  const flip = async (index: number, lsn: number): Promise<void> => {
    const file = await open(segmentPath(directoryOf(index), lsn), 'r+');
    await file.write(Buffer.from([0x77]), 0, 1, segmentOffset(lsn));
    await file.close();
  };
  const secondLsn = segmentStart(startLsn) + WAL_SEGMENT_SIZE;
  const repair = async (index: number): Promise<number> => {
    const client = new SafekeeperClient({ address: addresses[index]!, token });
    const all = addresses.map((address, other) => ({ nodeId: other + 1, address, endLsn: wal.endLsn }));
    const sources = all.filter((_, other) => other !== index);
    return client.mendWal({ tenantId, timelineId, sources }).finally(() => client.close());
  };
  const damages: Readonly<Record<string, { readonly at: readonly number[]; readonly damage: () => Promise<void> }>> = {
    'bytes of the first and the last record': {
      at: [0],
      damage: async () => {
        await flip(0, startLsn + 1_000);
        await flip(0, wal.endLsn - 1_000);
      },
    },
    'a page header': { at: [1], damage: () => flip(1, secondLsn) },
    'a segment that is gone': { at: [1], damage: () => rm(segmentPath(directoryOf(1), secondLsn)) },
    'the first segment': { at: [2], damage: () => rm(segmentPath(directoryOf(2), startLsn)) },
    'a short segment': { at: [2], damage: () => truncate(segmentPath(directoryOf(2), secondLsn), 100_000) },
    'all disks, in different places': {
      at: [0, 1, 2],
      damage: async () => {
        for (const index of [0, 1, 2]) await flip(index, secondLsn + 1_000_000 * index);
      },
    },
    'two disks in the same place': {
      at: [0, 1],
      damage: async () => {
        for (const index of [0, 1]) await flip(index, secondLsn + 1_000_000);
      },
    },
  };
  for (const [what, { at, damage }] of Object.entries(damages)) {
    await damage();
    for (const index of at) {
      assert((await repair(index)) > 0, what);
      assert((await walOf(index)).equals(whole), `${what}, safekeeper ${index + 1}`);
    }
  }

  await flip(0, secondLsn + 1_000_000);
  // Drops the connection of the first request to verify WAL on disk, as a busy safekeeper would.
  let connectionCount = 0;
  const busy = createServer((socket) => {
    if (++connectionCount === 2) socket.destroy();
    else pipeline(socket, connect(addresses[0]!.port, '127.0.0.1'), socket, () => {});
  }).listen(0, '127.0.0.1');
  context.after(() => busy.close());
  await once(busy, 'listening');
  const repairer = new WalRepairer({
    safekeepers: fixedSafekeepers(addresses.with(0, { host: '127.0.0.1', port: (busy.address() as AddressInfo).port })),
    pageserver,
    token,
    log,
    intervalMs: 1 << 30,
  });
  context.after(() => repairer.close());
  // Run three repair passes to get the corrupt WAL on disk verified. The first pass never verifies WAL, and the second
  // loses its connection to the safekeeper.
  for (let look = 0; look < 3; look++) {
    await repairer.repair();
    await repairer.verified();
  }
  assert((await walOf(0)).equals(whole), 'nobody had to ask for it');

  for (const index of [0, 1, 2]) await flip(index, secondLsn + 2_000_000);
  const damaged = await walOf(0);
  await assert.rejects(repair(0), { code: 'unavailable', message: /no intact copy of the WAL/ });
  assert((await walOf(0)).equals(damaged), 'nothing is made up');
});
