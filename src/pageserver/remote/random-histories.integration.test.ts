/**
 * Runs random sequences of operations and faults on several pageservers that share one object store.
 *
 * The operations are writes, flushes, compaction, garbage collection, eviction, and creating and deleting branches. The
 * faults are crashes at any step, lost or outdated disks, replaced pageservers that keep running, an unreachable
 * supervisor, and an object store that fails, loses responses and applies writes late.
 *
 * The test deletes a timeline's WAL as soon as any pageserver reports a remoteConsistentLsn beyond it. A starting
 * pageserver must find every acknowledged branch, at or beyond the start of its remaining WAL. Every read must match
 * the test's in-memory record of what was written. A replaced pageserver must return correct data or fail.
 *
 * STRATA_TEST_SEED and STRATA_TEST_RUNS set the seed and the number of runs.
 */

import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { rounds, scaled } from '../../../test/extent.ts';
import { encodePoke, ModelTimeline } from '../../../test/pageserver/history-model.ts';
import { remoteStore, NodeDeath, TestGenerations, TestNode } from '../../../test/pageserver/node.ts';
import { FaultyStore, randomFaults } from '../../object-store/faulty-store.ts';
import { FileSystemStore } from '../../object-store/file-system-store.ts';
import { isObjectError } from '../../object-store/object-store.ts';
import type { ObjectStore } from '../../object-store/object-store.ts';
import { ALL_KEYS, KEY_KIND, relationBlockKey, relationSizeKey } from '../key.ts';
import type { Key } from '../key.ts';
import type { KeyImage } from '../timeline/read.ts';
import { LEASE_MS } from '../timeline/retention.ts';
import type { Timeline } from '../timeline/timeline.ts';
import type { KeyValue } from '../timeline/timeline-access.ts';
import { encodeImage, encodeTombstone } from '../value.ts';
import { listIndexes, listTimelineObjects, newestIndex, orphansOf, readIndex } from './timeline-objects.ts';

const TENANT = 'a'.repeat(32);
const START = 0x100000;
const RECORD = 8;
const BLOCKS = 12;
/**
 * The file numbers of the test's relations. Some records write all blocks of `COPIED_REL` at once, directly to layer
 * files.
 */
const RELS = [7, 8, 9] as const;
const COPIED_REL = 8;
const HISTORY = 150 * RECORD;
const ROOT = 1;

const firstSeed = Number(process.env['STRATA_TEST_SEED'] ?? Date.now() % 1_000_000);
const runs = rounds(2, 4);

function id(n: number): string {
  return n.toString(16).padStart(32, '0');
}

interface Branch {
  readonly n: number;
  readonly model: ModelTimeline;
  readonly parent: Branch | undefined;
  /** The end LSNs of the records that write all blocks of `COPIED_REL` directly to layer files, bypassing memory. */
  readonly bulkLsns: Set<number>;
  /** The branch's WAL below this LSN counts as deleted from the simulated safekeepers. */
  walStart: number;
  /** True once the branch's creation has been acknowledged. */
  isKnown: boolean;
  /** True once the branch's deletion has been requested. */
  isDoomed: boolean;
}

interface Running {
  readonly node: TestNode;
  readonly store: FaultyStore;
  readonly directory: string;
}

class World {
  readonly root: string;
  readonly plain: FileSystemStore;
  readonly generations = new TestGenerations();
  readonly random: () => number;
  readonly branches = new Map<number, Branch>();
  readonly stale: Running[] = [];
  current: Running | undefined;
  #next = ROOT + 1;
  #directoryCount = 0;
  isFaulty = false;

  constructor(root: string, plain: FileSystemStore, seed: number) {
    this.root = root;
    this.plain = plain;
    this.random = generator(seed);
  }

  below(n: number): number {
    return Math.floor(this.random() * n);
  }

  pick<T>(from: readonly T[]): T {
    return from[this.below(from.length)]!;
  }

  // ---- starting and stopping pageservers

  async start(directory: string): Promise<void> {
    for (;;) {
      try {
        return await this.#start(directory);
      } catch (error) {
        if (!(error instanceof NodeDeath)) throw error; // A simulated crash during startup is expected.
      }
    }
  }

  async #start(directory: string): Promise<void> {
    const store = new FaultyStore(remoteStore(this.plain) as ObjectStore);
    let now = Date.now();
    const node = await TestNode.open({
      directory,
      store,
      generations: { next: (above) => this.generations.next(above), isLatest: (g) => this.generations.isLatest(g) },
      limits: { flushBytes: 4_000, collectBytesMin: 5_000 },
      cacheBytes: 20_000,
      storedWaitMs: 30,
      piecesFromBytes: 2_000,
      now: () => now,
      lsnAt: ({ index }) => Math.max(index.startLsn, index.diskConsistentLsn - HISTORY),
      onStep: () => {
        if (this.isFaulty && this.random() < 0.004) throw new NodeDeath('on purpose');
      },
    });
    now += LEASE_MS;
    this.current = { node, store, directory };
    this.setFaults();
    for (const branch of this.branches.values()) {
      const timeline = node.timelines.find(id(branch.n));
      if (branch.isDoomed) continue;
      if (!branch.isKnown) {
        branch.isKnown = timeline !== undefined;
        if (timeline === undefined) this.forget(branch);
        continue;
      }
      assert(timeline !== undefined, `branch ${branch.n} is lost: ${node.timelines.broken.get(id(branch.n))}`);
      const { lastRecordLsn } = timeline;
      assert(
        lastRecordLsn >= branch.walStart,
        `branch ${branch.n} is at ${lastRecordLsn}, its WAL begins at ${branch.walStart}`,
      );
    }
  }

  forget(branch: Branch): void {
    this.branches.delete(branch.n);
  }

  newDirectory(): string {
    return join(this.root, `disk-${++this.#directoryCount}`);
  }

  async restart(how: 'same' | 'empty' | 'old'): Promise<void> {
    const { directory } = this.current!;
    if (how === 'same') {
      await this.current!.node.abandon();
      return this.start(directory);
    }
    const [oldest] = this.stale;
    let next = this.newDirectory();
    if (how === 'old' && oldest !== undefined) {
      this.stale.shift();
      await oldest.node.abandon();
      next = oldest.directory;
    }
    // Leave the replaced pageserver running for a while, to simulate a pageserver that is wrongly believed to be dead.
    this.stale.push(this.current!);
    if (this.stale.length > 2) await this.stale.shift()!.node.abandon();
    await this.start(next);
  }

  setFaults(): void {
    const rates = { error: 0.08, lostReply: 0.06, late: 0.06, slow: 0.05, slowMs: 15 };
    for (const { store } of this.all()) store.plan = this.isFaulty ? randomFaults(this.random, rates) : () => undefined;
  }

  all(): Running[] {
    return this.current === undefined ? this.stale : [...this.stale, this.current];
  }

  takeWalAway(): void {
    for (const { node } of this.all()) {
      for (const branch of this.branches.values()) {
        const reached = node.timelines.find(id(branch.n))?.remoteConsistentLsn ?? 0;
        branch.walStart = Math.max(branch.walStart, reached);
      }
    }
  }

  // ---- writing WAL records to the branches

  /**
   * Ingests into this pageserver's timeline the WAL records that the test has generated for the branch and that the
   * timeline still lacks.
   */
  async catchUp(node: TestNode, branch: Branch): Promise<void> {
    const timeline = node.timelines.find(id(branch.n));
    if (timeline === undefined || timeline.isStopped || timeline.lastRecordLsn < branch.walStart) return;
    for (let lsn = timeline.lastRecordLsn + RECORD; lsn <= branch.model.lastRecordLsn; lsn += RECORD) {
      let puts = branch.model.puts.filter((put) => put.lsn === lsn);
      if (branch.bulkLsns.has(lsn)) {
        if (!(await this.putBulk(node, timeline, puts, lsn))) return;
        puts = puts.filter(({ key }) => key.rel !== COPIED_REL);
      }
      for (const { key, value } of puts) timeline.put(key, lsn, value);
      if (this.random() < 0.02) {
        // Simulate a record that fails to ingest and is retried.
        timeline.discard();
        lsn -= RECORD;
        continue;
      }
      timeline.advance(lsn, lsn - RECORD);
      timeline.freezeIfFull();
      // Wait until the timeline accepts more writes. Check every 10 ms whether the pageserver has crashed, because the
      // promise would then never resolve.
      for (let room = timeline.writable(); room !== undefined; room = timeline.writable()) {
        await Promise.race([room, sleep(10)]);
        if (node.isDead || timeline.isStopped) return;
      }
    }
  }

  /**
   * Ingests one WAL record's changes to the test relation `COPIED_REL` in bulk: its pages are written directly to layer
   * files, bypassing the in-memory layer. Returns false if the record cannot be ingested now.
   */
  async putBulk(node: TestNode, timeline: Timeline, puts: ModelTimeline['puts'], lsn: number): Promise<boolean> {
    const bulk = puts.filter(({ key }) => key.rel === COPIED_REL).map(({ key, value }): KeyValue => [key, value]);
    const meanwhile = async (): Promise<void> => {
      const dice = this.below(5);
      if (dice === 0) await timeline.flush();
      else if (dice === 1) await node.timelines.garbage.run([timeline]);
      else if (dice === 2) await node.eviction.run();
      else if (dice === 3) await sleep(this.below(10));
    };
    async function* pieces(): AsyncGenerator<KeyValue[]> {
      for (let i = 0; i < bulk.length; i += 5) {
        await meanwhile();
        yield bulk.slice(i, i + 5);
      }
    }
    try {
      await timeline.putBulk(pieces(), lsn);
      return true;
    } catch (error) {
      if (!node.isDead) throw error;
      return false;
    }
  }

  write(branch: Branch): void {
    const { model } = branch;
    for (let count = 1 + this.below(60); count > 0; count--) {
      const lsn = (model.lastRecordLsn += RECORD);
      const isBulk = this.random() < 0.02;
      if (isBulk) this.writeBulk(branch, lsn);
      const rel = this.pick(isBulk ? RELS.filter((each) => each !== COPIED_REL) : RELS);
      const key = relationBlockKey(1663, 5, rel, 0, this.below(BLOCKS));
      const dice = this.random();
      const value =
        dice < 0.06
          ? encodeImage(Buffer.alloc(8192, lsn))
          : encodePoke(dice < 0.1 ? 'init' : 'record', this.below(8000), this.below(250));
      model.puts.push({ key, lsn, value });
    }
  }

  writeBulk({ model, bulkLsns }: Branch, lsn: number): void {
    bulkLsns.add(lsn);
    for (let blk = 0; blk < BLOCKS; blk++) {
      const value = this.below(8) === 0 ? encodeTombstone() : encodeImage(Buffer.alloc(8192, this.below(256)));
      model.puts.push({ key: relationBlockKey(1663, 5, COPIED_REL, 0, blk), lsn, value });
    }
  }

  async makeBranch(): Promise<void> {
    const { node } = this.current!;
    const parents = [...this.branches.values()].filter((branch) => branch.isKnown && !branch.isDoomed);
    const parent = this.pick(parents);
    await this.catchUp(node, parent);
    const of = node.timelines.find(id(parent.n));
    if (of === undefined || of.lastRecordLsn < parent.model.ancestorLsn) return;
    const floor = Math.max(of.horizon?.lsn ?? 0, parent.model.ancestorLsn);
    const lsn = of.lastRecordLsn - RECORD * this.below(Math.max(1, (of.lastRecordLsn - floor) / RECORD));
    const n = this.#next++;
    const model = new ModelTimeline(lsn, parent.model);
    const branch: Branch = { n, model, parent, bulkLsns: new Set(), walStart: lsn, isKnown: false, isDoomed: false };
    this.branches.set(n, branch);
    const at = { ancestorTimelineId: id(parent.n), ancestorLsn: lsn, ancestorRecordLsn: lsn - RECORD };
    try {
      await node.timelines.create({ tenantId: TENANT, timelineId: id(n), ...at });
      branch.isKnown = true;
    } catch {
      // The call failed, but the branch may have been created anyway. If the pageserver is alive and does not have the
      // branch, remove it from the test's list of branches. A real caller would likewise give up and never use it.
      if (node.timelines.find(id(n)) === undefined && !node.isDead) this.forget(branch);
    }
  }

  async deleteBranch(): Promise<void> {
    const { node } = this.current!;
    const leaves = [...this.branches.values()].filter(
      (branch) => branch.n !== ROOT && ![...this.branches.values()].some((other) => other.parent === branch),
    );
    if (leaves.length === 0) return;
    const branch = this.pick(leaves);
    branch.isDoomed = true;
    try {
      await node.timelines.delete(id(branch.n));
      this.forget(branch);
    } catch {
      // A later step of the test retries the failed branch deletion.
    }
  }

  /** Deletes orphaned objects as scrub does, while all pageservers keep running. */
  async deleteOrphans(): Promise<void> {
    const { generation, since } = this.current!.node.remote.status;
    for (const timelineId of (await listIndexes(this.plain)).keys()) {
      const objects = await listTimelineObjects(this.plain, TENANT, timelineId);
      const name = newestIndex((await listIndexes(this.plain)).get(timelineId) ?? []);
      if (name === undefined) continue;
      const newest = await readIndex(this.plain, name).catch(() => undefined);
      // Skip the timeline if its index in the object store was replaced after its objects were listed.
      if (newest === undefined) continue;
      const orphans = orphansOf(objects, newest, { generation, since }, Date.now());
      await this.plain.deleteMany(orphans.map((orphan) => orphan.name));
    }
  }

  // ---- invariant checks

  async check(node: TestNode, isStale: boolean): Promise<void> {
    const branches = [...this.branches.values()].filter(({ isKnown, isDoomed }) => isKnown && !isDoomed);
    const branch = this.pick(branches);
    const timeline = node.timelines.find(id(branch.n));
    if (timeline === undefined || timeline.isStopped) return assert(isStale);
    for (const lsn of this.sampled(branch, timeline)) {
      const found = await this.scan(node, branch, lsn, isStale);
      if (found === undefined) return;
      assert.deepEqual(
        withoutSizes(found),
        withoutSizes(branch.model.scan(ALL_KEYS, lsn)),
        `branch ${branch.n} at ${lsn}`,
      );
    }
  }

  /**
   * Reads all keys of a branch. Returns undefined if the read fails on a replaced pageserver or while faults are being
   * injected, where failures are allowed.
   */
  async scan(node: TestNode, branch: Branch, lsn: number, isStale: boolean): Promise<KeyImage[] | undefined> {
    for (let attempt = 1; ; attempt++) {
      try {
        return await node.scan(id(branch.n), ALL_KEYS, lsn);
      } catch (error) {
        if (isStale || this.isFaulty) return undefined;
        // Wait and retry after a transient error. Once a layer download has failed in an object store outage, the
        // pageserver tries it again only after a delay (repair.ts).
        if (!isObjectError(error, 'transient') || attempt === 5) throw error;
        await sleep(500);
      }
    }
  }

  /** Returns a sample of the branch's readable LSNs. */
  sampled(branch: Branch, timeline: Timeline): number[] {
    const from = Math.max(branch.model.ancestorLsn, timeline.horizon?.lsn ?? 0);
    const to = timeline.lastRecordLsn;
    if (to < from || !timeline.isVisible(to)) return [];
    return [from, from + RECORD * this.below(1 + (to - from) / RECORD), to];
  }

  async act(): Promise<void> {
    const { node } = this.current!;
    if (node.isDead) return this.restart(this.pick(['same', 'same', 'empty', 'old'] as const));
    const known = [...this.branches.values()].filter(({ isKnown, isDoomed }) => isKnown && !isDoomed);
    const dice = this.below(100);
    if (dice < 30) {
      const branch = this.pick(known);
      this.write(branch);
      await this.catchUp(node, branch);
    } else if (dice < 45)
      await node.timelines
        .find(id(this.pick(known).n))
        ?.flush()
        .catch(() => {});
    else if (dice < 50) await node.timelines.compaction.settled();
    else if (dice < 56) await node.timelines.garbage.run(node.timelines.all());
    else if (dice < 62) await this.makeBranch();
    else if (dice < 66) await this.deleteBranch();
    else if (dice < 70) await node.eviction.run();
    else if (dice < 78) await this.check(node, false);
    else if (dice < 82) await node.remote.settled(30);
    else if (dice < 90 && this.stale.length > 0) {
      const { node: stale } = this.pick(this.stale);
      const branch = this.pick(known);
      await this.catchUp(stale, branch);
      await stale.timelines
        .find(id(branch.n))
        ?.flush()
        .catch(() => {});
      await stale.timelines.compaction.settled();
      if (this.below(2) === 0) await stale.timelines.garbage.run(stale.timelines.all());
      await this.check(stale, true);
    } else if (dice < 92) {
      this.isFaulty = !this.isFaulty;
      this.setFaults();
    } else if (dice < 94) this.generations.isReachable = !this.generations.isReachable;
    else if (dice < 97) await this.restart(this.pick(['same', 'empty', 'old'] as const));
    else await this.deleteOrphans();
    this.takeWalAway();
  }

  async end(): Promise<void> {
    this.isFaulty = false;
    this.generations.isReachable = true;
    for (const { store } of this.all()) await store.settleLate();
    this.setFaults();
    await this.restart('empty');
    for (const branch of this.branches.values()) {
      if (branch.isDoomed) continue;
      await this.catchUp(this.current!.node, branch);
      for (let i = 0; i < 2; i++) await this.check(this.current!.node, false);
    }
    for (const doomed of [...this.branches.values()].reverse()) {
      if (doomed.isDoomed) await this.current!.node.timelines.delete(id(doomed.n));
      if (doomed.isDoomed) this.forget(doomed);
    }
    for (const timeline of this.current!.node.timelines.all()) await timeline.flush();
    await this.current!.node.timelines.compaction.settled();
    assert(await this.current!.node.remote.settled());
    this.takeWalAway();
    // After orphans are deleted, a pageserver with an empty disk must still read the same data.
    await this.deleteOrphans();
    await this.restart('empty');
    for (const branch of this.branches.values()) {
      const timeline = this.current!.node.timelines.get(id(branch.n));
      assert.equal(timeline.lastRecordLsn, branch.model.lastRecordLsn);
      for (const lsn of this.sampled(branch, timeline)) {
        const found = await this.current!.node.scan(id(branch.n), ALL_KEYS, lsn);
        assert.deepEqual(
          withoutSizes(found),
          withoutSizes(branch.model.scan(ALL_KEYS, lsn)),
          `branch ${branch.n} at ${lsn}`,
        );
      }
    }
  }
}

/**
 * Removes the keys that store relation fork sizes, so that the test does not compare them. The sizes never change in
 * this test, and garbage collection may drop stored sizes that can no longer be read.
 */
function withoutSizes(entries: readonly (readonly [Key, Buffer])[]): (readonly [Key, Buffer])[] {
  return entries.filter(([{ kind }]) => kind !== KEY_KIND.relationSize);
}

function generator(seed: number): () => number {
  let state = seed >>> 0;
  return () => {
    state = (state + 0x6d2b79f5) >>> 0;
    let mixed = Math.imul(state ^ (state >>> 15), state | 1);
    mixed ^= mixed + Math.imul(mixed ^ (mixed >>> 7), mixed | 61);
    return ((mixed ^ (mixed >>> 14)) >>> 0) / 2 ** 32;
  };
}

test(
  `pages stay correct under random pageserver and store faults (seeds from ${firstSeed})`,
  { ...scaled(), timeout: 60_000 + 60_000 * runs },
  async () => {
    for (let seed = firstSeed; seed < firstSeed + runs; seed++) {
      const root = mkdtempSync(join(tmpdir(), 'strata-random-'));
      const plain = await FileSystemStore.open(join(root, 'store'));
      const world = new World(root, plain, seed);
      try {
        await world.start(world.newDirectory());
        const request = {
          tenantId: TENANT,
          timelineId: id(ROOT),
          pgVersion: 17,
          lsn: START,
          recordLsn: START - RECORD,
        } as const;
        const size = Buffer.from([BLOCKS, 0, 0, 0]);
        const sizeKeys = RELS.map((rel) => relationSizeKey(1663, 5, rel, 0));
        await world.current!.node.timelines.import(request, async (target) => {
          for (const key of sizeKeys) target.put(key, size);
          await target.drain();
        });
        const model = new ModelTimeline(START);
        for (const key of sizeKeys) model.puts.push({ key, lsn: START, value: encodeImage(size) });
        world.branches.set(ROOT, {
          n: ROOT,
          model,
          parent: undefined,
          bulkLsns: new Set(),
          walStart: START,
          isKnown: true,
          isDoomed: false,
        });
        for (let step = 0; step < 120; step++) await world.act();
        await world.end();
      } catch (error) {
        throw new Error(`seed ${seed}: ${error instanceof Error ? error.message : String(error)}`, { cause: error });
      } finally {
        for (const { node } of world.all()) await node.abandon().catch(() => {});
        rmSync(root, { recursive: true, force: true, maxRetries: 5 });
      }
    }
  },
);
