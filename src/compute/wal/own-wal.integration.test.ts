/**
 * Tests the recovery of WAL that a compute has flushed but no safekeeper has, against a real safekeeper. The compute's
 * disk is a directory with generated WAL that ends where a crash could leave it.
 */
import assert from 'node:assert/strict';
import { existsSync, mkdirSync, mkdtempSync, readdirSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test, type TestContext } from 'node:test';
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
  readonly #served: Served;

  constructor(served: Served) {
    this.#served = served;
    mkdirSync(join(this.instanceDir, 'data', 'pg_wal'), { recursive: true });
  }

  get instanceDir(): string {
    return join(this.root, 'computes', 'ep', 'instance');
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
    return { safekeepers: fixedSafekeepers([address]), token };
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
      async (records, flushed, brought, torn) => {
        const host = await Host.start(context);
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
