/**
 * Tests the transfer of WAL that a compute has flushed but no safekeeper has, against a real safekeeper. The compute's
 * disk is a directory with generated WAL, in the state in which a crash or a hostile compute could leave it.
 */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  renameSync,
  rmSync,
  symlinkSync,
  truncateSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import * as fc from 'fast-check';
import { rounds, scaled } from '../../../test/extent.ts';
import { readWal, type TimelineIdentity } from '../../api/safekeeper.ts';
import { fixedSafekeepers } from '../../api/safekeeper-set.ts';
import { createLog } from '../../base/log.ts';
import type { Token } from '../../base/trust/credentials.ts';
import { Issuer } from '../../base/trust/issuer.ts';
import { type Lsn, maxAlign, segmentStart, WAL_SEGMENT_SIZE, walFileName } from '../../postgres/lsn.ts';
import { type SyntheticWal, makeWal, MID_SEGMENT_LSN } from '../../safekeeper/synthetic-wal.test-data.ts';
import { SECRET, newTimeline, serve, type Served } from '../../safekeeper/served.test-data.ts';
import { TimelineCredentials } from '../timeline-credentials.ts';
import { OwnWal } from './own-wal.ts';
import { electProposer, type Proposer } from '../../proposer/proposer.ts';

const log = createLog({ name: 'test', level: process.env['STRATA_LOG_LEVEL'] ?? 'silent' });

class Host {
  readonly timeline: TimelineIdentity = newTimeline();
  root = mkdtempSync(join(tmpdir(), 'strata-own-wal-'));
  /** Whether the safekeeper is reached through its Unix socket, and so reads pg_wal itself. */
  isLocal = true;
  readonly #served: Served;

  constructor(served: Served) {
    this.#served = served;
    mkdirSync(join(this.instanceDir, 'data', 'pg_wal'), { recursive: true });
  }

  get instanceDir(): string {
    return join(this.root, 'computes', 'ep', 'instance');
  }

  get segmentPath(): string {
    return join(this.instanceDir, 'data', 'pg_wal', walFileName(1, MID_SEGMENT_LSN));
  }

  restartSafekeeper(): Promise<void> {
    return this.#served.restart();
  }

  /** Appends the WAL in pg_wal up to `untilLsn`, as for a running compute. Resolves to the damage that stops it. */
  async send(proposer: Proposer, untilLsn: Lsn): Promise<string | undefined> {
    for (;;) {
      const { readLsn, damage } = await proposer.appendFromPgWal(
        this.instanceDir,
        untilLsn,
        AbortSignal.timeout(60_000),
      );
      if (damage !== undefined || readLsn === untilLsn) return damage;
    }
  }

  move(): void {
    const from = this.root;
    this.root = `${from}-moved`;
    renameSync(from, this.root);
  }

  static async start(context: TestContext): Promise<Host> {
    const host = new Host(await serve(context));
    context.after(() => rmSync(host.root, { recursive: true }));
    return host;
  }

  get #log(): { safekeepers: ReturnType<typeof fixedSafekeepers>; token: Token } {
    const { address, token } = this.#served.endpoint;
    const local = this.isLocal ? { socketPath: this.#served.socketPath } : {};
    return { safekeepers: fixedSafekeepers([{ ...address, ...local }]), token };
  }

  /**
   * Returns a new `OwnWal`, the object that recovers a compute's unsent WAL. It has no state in memory, as after a
   * restart of the platform.
   */
  ownWal(): OwnWal {
    const pageserver = { withToken: () => ({ timelineIdentity: async () => ({ ...this.timeline, hasWal: true }) }) };
    const issuer = new Issuer({ secret: SECRET });
    const tokens = new TimelineCredentials({ fetch: (id) => issuer.timelineTokens(id), identity: {}, log });
    const { safekeepers } = this.#log;
    return new OwnWal({ directory: join(this.root, 'own-wal'), isLasting: true, pageserver, log, safekeepers, tokens });
  }

  lead(mayCreate = false): Promise<Proposer> {
    return electProposer({ timeline: this.timeline, mayCreate, signal: AbortSignal.timeout(10_000), ...this.#log });
  }

  /**
   * Simulates a compute that crashed before it had sent all its WAL. Afterwards, its pg_wal has the bytes `local`, the
   * marker file for unsent WAL exists, and the safekeeper has the WAL only up to `broughtLsn`.
   */
  async crash(wal: SyntheticWal, local: Buffer, broughtLsn: Lsn, mayCreate = false): Promise<void> {
    const proposer = await this.lead(mayCreate);
    await this.ownWal().begin(this.timeline.timelineId, {
      instanceDir: this.instanceDir,
      pgVersion: 17,
      term: proposer.term,
    });
    this.write(wal.startLsn, local);
    const { endLsn } = proposer;
    proposer.append(endLsn, wal.bytes.subarray(endLsn - wal.startLsn, broughtLsn - wal.startLsn));
    await proposer.waitTaken(broughtLsn, AbortSignal.timeout(10_000));
    await proposer.close();
  }

  /** Writes the WAL as full-length segments, as Postgres does. */
  write(startLsn: Lsn, bytes: Buffer): void {
    for (let lsn = segmentStart(startLsn); lsn < startLsn + bytes.length; lsn += WAL_SEGMENT_SIZE) {
      const segment = Buffer.alloc(WAL_SEGMENT_SIZE);
      bytes.copy(segment, Math.max(0, startLsn - lsn), Math.max(0, lsn - startLsn));
      writeFileSync(join(this.instanceDir, 'data', 'pg_wal', walFileName(1, lsn)), segment);
    }
  }

  async logUpTo(endLsn: Lsn): Promise<Buffer> {
    const { tenantId, timelineId, startLsn } = this.timeline;
    const parts: Buffer[] = [];
    for await (const { lsn, bytes } of readWal({ ...this.#served.endpoint, tenantId, timelineId, fromLsn: startLsn })) {
      parts.push(Buffer.from(bytes));
      if (lsn + bytes.length >= endLsn) break;
    }
    return Buffer.concat(parts);
  }

  marks(): readonly string[] {
    return readdirSync(join(this.root, 'own-wal'));
  }
}

const sizes = fc.array(fc.oneof(fc.nat({ max: 300 }), fc.nat({ max: 30_000 })), { minLength: 3, maxLength: 40 });

test('after any crash, the safekeeper gets all flushed WAL and no torn record', scaled(), async (context) => {
  await fc.assert(
    fc.property(
      sizes,
      fc.nat(),
      fc.nat(),
      fc.uint8Array({ maxLength: 40 }),
      fc.boolean(),
      async (records, flushed, brought, torn, isLocal) => {
        const host = await Host.start(context);
        host.isLocal = isLocal;
        const wal = makeWal(MID_SEGMENT_LSN, records);
        const flushedLsn = wal.startLsn + (flushed % (wal.bytes.length + 1));
        const broughtLsn = wal.startLsn + (brought % (flushedLsn - wal.startLsn + 1));
        const local = Buffer.concat([wal.bytes.subarray(0, flushedLsn - wal.startLsn), torn]);
        await host.crash(wal, local, broughtLsn, true);
        await host.ownWal().flushAllFinalWal();
        assert.deepEqual(host.marks(), []);
        const proposer = await host.lead();
        const { startLsn } = proposer;
        await proposer.close();
        const disk = Buffer.concat([local, Buffer.alloc(wal.bytes.length)]).subarray(0, wal.bytes.length);
        const firstWrong = disk.findIndex((byte, at) => byte !== wal.bytes[at]);
        // Compute the highest LSN that recovery may reach: the first byte on disk that differs from the generated WAL.
        // That can be past the flushed LSN, because unflushed bytes may be correct by chance. Round up to eight bytes,
        // because wrong padding does not invalidate a record.
        const rightLsn = wal.startLsn + (firstWrong === -1 ? disk.length : maxAlign(firstWrong));
        assert(startLsn >= (wal.ends.findLast((end) => end <= flushedLsn) ?? wal.startLsn));
        assert([wal.startLsn, ...wal.ends].includes(startLsn) && startLsn <= rightLsn);
        if (startLsn === wal.startLsn) return;
        const expected = disk.subarray(0, startLsn - wal.startLsn);
        assert((await host.logUpTo(startLsn)).subarray(0, expected.length).equals(expected));
      },
    ),
    { numRuns: rounds(8, 25) },
  );
});

test("a crashed compute's unsent WAL is discarded if another proposer has written since", async (context) => {
  const host = await Host.start(context);
  const wal = makeWal(MID_SEGMENT_LSN, [100, 200, 300, 400]);
  const [first, second] = wal.ends as [Lsn, Lsn];
  await host.crash(wal, wal.bytes, first, true);
  const other = makeWal(MID_SEGMENT_LSN, [100, 200], 7);
  const proposer = await host.lead();
  proposer.append(first, other.bytes.subarray(first - wal.startLsn));
  await proposer.waitCommitted(second);
  await proposer.close();
  await host.ownWal().flushAllFinalWal();
  const next = await host.lead();
  assert.equal(next.startLsn, second);
  await next.close();
  assert.deepEqual(host.marks(), []);
});

test("an interrupted transfer of a stopped compute's unsent WAL is completed by a retry", async (context) => {
  const host = await Host.start(context);
  const wal = makeWal(MID_SEGMENT_LSN, Array<number>(60).fill(500_000));
  await host.crash(wal, wal.bytes, wal.ends[0]!, true);
  const broken = await host.lead();
  broken.once('taken', () => void broken.close());
  await assert.rejects(host.ownWal().flushFinalWalThrough(broken, host.timeline.timelineId));
  await host.ownWal().flushAllFinalWal();
  const next = await host.lead();
  assert(broken.endLsn > broken.startLsn);
  assert.equal(next.startLsn, wal.endLsn);
  await next.close();
  assert.deepEqual(host.marks(), []);
});

test("a crashed compute's unsent WAL is recovered even if the data directory was moved", async (context) => {
  const host = await Host.start(context);
  const wal = makeWal(MID_SEGMENT_LSN, [100, 200]);
  await host.crash(wal, wal.bytes, wal.ends[0]!, true);
  host.move();
  await host.ownWal().flushAllFinalWal();
  assert.deepEqual(host.marks(), []);
  assert((await host.logUpTo(wal.endLsn)).equals(wal.bytes));
});

test('a missing directory with unsent WAL blocks its branch until the marker file is removed', async (context) => {
  const host = await Host.start(context);
  const wal = makeWal(MID_SEGMENT_LSN, [100, 200]);
  await host.crash(wal, wal.bytes, wal.ends[0]!, true);
  rmSync(host.instanceDir, { recursive: true });
  await assert.rejects(host.ownWal().flushFinalWal(host.timeline.timelineId), (error: Error) =>
    [host.instanceDir, join(host.root, 'own-wal', host.timeline.timelineId)].every((path) =>
      error.message.includes(path),
    ),
  );
  rmSync(join(host.root, 'own-wal', host.timeline.timelineId));
  await host.ownWal().flushFinalWal(host.timeline.timelineId);
  assert(!existsSync(host.instanceDir));
});

test('a compute that rewrites its own pg_wal cannot change stored history', async (context) => {
  const host = await Host.start(context);
  const sizes = [100, 20_000, 300, 400];
  const [wal, other] = [makeWal(MID_SEGMENT_LSN, sizes), makeWal(MID_SEGMENT_LSN, sizes, 7)];
  const storedLsn = wal.ends[1]!;
  host.write(wal.startLsn, wal.bytes);
  const proposer = await host.lead(true);
  context.after(() => proposer.close());
  await host
    .ownWal()
    .begin(host.timeline.timelineId, { instanceDir: host.instanceDir, pgVersion: 17, term: proposer.term });
  // The flush position lies inside the third record, of which nothing is stored yet.
  assert.equal(await host.send(proposer, storedLsn + 200), undefined);
  assert.equal(proposer.commitLsn, storedLsn);

  // Other valid WAL replaces the segment in place, and is read after a reconnection and after a crash.
  host.write(other.startLsn, other.bytes);
  await host.restartSafekeeper();
  assert.equal(await host.send(proposer, other.ends[2]!), undefined);
  await proposer.close();
  await host.ownWal().flushAllFinalWal();
  truncateSync(host.segmentPath, 0);

  const storedBytes = storedLsn - wal.startLsn;
  const expected = Buffer.concat([wal.bytes.subarray(0, storedBytes), other.bytes.subarray(storedBytes)]);
  assert((await host.logUpTo(wal.endLsn)).equals(expected));
});

test('a safekeeper stores only valid records from regular files in pg_wal', async (context) => {
  const host = await Host.start(context);
  const wal = makeWal(MID_SEGMENT_LSN, [100, 20_000, 300]);
  const [path, away] = [host.segmentPath, join(host.root, 'away')];
  host.write(wal.startLsn, wal.bytes);
  const proposer = await host.lead(true);
  context.after(() => proposer.close());
  await host.send(proposer, wal.ends[0]!);

  const link = (replaced: string): void => symlinkSync(away, replaced);
  const replacements: [string, (replaced: string) => void][] = [
    [path, link],
    [dirname(path), link],
    [dirname(dirname(path)), link],
    [path, (replaced) => execFileSync('mkfifo', [replaced])],
    [path, (replaced) => mkdirSync(replaced)],
  ];
  for (const [replaced, replace] of replacements) {
    renameSync(replaced, away);
    replace(replaced);
    await assert.rejects(host.send(proposer, wal.endLsn), /is not a regular file of that directory/);
    rmSync(replaced, { recursive: true });
    renameSync(away, replaced);
  }

  const changed = Buffer.from(wal.bytes).fill(9, 1000, 1001);
  // A recycled segment has the pages of an earlier one.
  const recycled = makeWal(MID_SEGMENT_LSN - WAL_SEGMENT_SIZE, [100, 20_000, 300]).bytes;
  const damages: [() => void, RegExp][] = [
    [() => host.write(wal.startLsn, changed), /CRC/],
    [() => host.write(wal.startLsn, recycled), /page header has address|prev-link/],
    [
      () => (host.write(wal.startLsn, wal.bytes), truncateSync(path, (wal.ends[1]! - 8) % WAL_SEGMENT_SIZE)),
      /ends before/,
    ],
    [() => rmSync(path), /is missing/],
  ];
  for (const [damage, reason] of damages) {
    damage();
    assert.match((await host.send(proposer, wal.endLsn)) ?? '', reason);
    assert.equal(proposer.endLsn, wal.ends[0]);
  }

  host.write(wal.startLsn, wal.bytes);
  assert.equal(await host.send(proposer, wal.endLsn), undefined);
  assert((await host.logUpTo(wal.endLsn)).equals(wal.bytes));
});

test('a huge record counts as taken while it grows, and is stored once it is complete', async (context) => {
  const host = await Host.start(context);
  const wal = makeWal(MID_SEGMENT_LSN, [100, 20_000_000, 100]);
  host.write(wal.startLsn, wal.bytes);
  const proposer = await host.lead(true);
  context.after(() => proposer.close());
  const insideLsn = segmentStart(wal.ends[1]!);
  await host.send(proposer, insideLsn);
  await proposer.waitTaken(insideLsn, AbortSignal.timeout(10_000));
  assert.equal(proposer.commitLsn, wal.ends[0]);
  // The safekeeper stops during the request, so the proposer does not learn how much it has stored.
  await Promise.all([host.send(proposer, wal.endLsn), sleep(20).then(() => host.restartSafekeeper())]);
  assert((await host.logUpTo(wal.endLsn)).equals(wal.bytes));
});
