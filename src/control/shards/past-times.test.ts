/** Tests the state of a sharded branch at a past time, if the clocks of its hosts and of the control plane differ. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import * as fc from 'fast-check';
import { rounds, scaled } from '../../../test/extent.ts';
import { fails, World } from '../../../test/harness/fake-world.ts';
import { DECLARATION, shardedShop } from '../../../test/harness/sharded-shop.ts';
import { formatTimestampUs } from '../core/timestamps.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';
import { branchOfShard, currentLayout, isShard, shardNameOf } from '../metadata/shard-layouts.ts';
import { setUnalignedBranches, unalignedBranches } from '../point-in-time/recovered-shards.ts';

const BUCKETS = Array.from({ length: 16 }, (_, index) => index * 256);
const HOUR_MS = 3_600_000;

interface ShardState {
  /** The names of the transactions that have written each bucket. A bucket is absent if the shard lacks its rows. */
  readonly rows: ReadonlyMap<number, readonly string[]>;
  /** The shard whose block of sequence values is used, or undefined before `shards init`. */
  readonly block: string | undefined;
}

type Step = 'write' | 'write all' | 'split' | 'undo' | 'clean' | 'branch';

/** Records what each commit of the fake storage leaves in its shard. Each shard name has a host with its own clock. */
class Model {
  readonly timesMs = new Set<number>();
  readonly #world: World;
  readonly #skewsMs: readonly number[];
  readonly #states = new Map<string, { lsn: number; state: ShardState }[]>();
  #count = 0;
  home: BranchRow;

  constructor(world: World, home: BranchRow, skewsMs: readonly number[]) {
    [this.#world, this.home, this.#skewsMs] = [world, home, skewsMs];
    world.shards.before = (name, endpointId) => {
      const shard = world.metadata.byId('branches', world.metadata.byId('endpoints', endpointId)!.branch_id)!;
      if (name === 'install' || name === 'adopt') this.#commit(shard, { block: nameOf(shard) });
      if (name !== 'clean' && name !== 'writeMoved') return;
      const index = this.#shards().findIndex(({ branch }) => branch.id === shard.id);
      const owners = this.#shards().slice(index, index + (name === 'clean' ? 1 : 2));
      const rows = owners.flatMap(({ branch, buckets }) =>
        buckets.map((bucket) => [bucket, this.#head(branch).rows.get(bucket)!] as const),
      );
      this.#commit(shard, { rows: new Map(rows) });
    };
  }

  async run(step: Step, choice: number): Promise<void> {
    const { control } = this.#world;
    const shards = this.#shards();
    const shard = shards[choice % shards.length]!;
    if (step === 'write') this.#write(shard, 'local');
    if (step === 'clean') await control.shards.cleanUp(this.home);
    if (step === 'split' && shard.buckets.length > 1) await control.shards.change(this.home, step, shard.name);
    if (step === 'undo' && shard !== shards[0]) await control.shards.change(this.home, step, shard.name);
    if (step === 'write all') {
      // The steps of a two-phase commit wait for each other's clocks.
      const clocksMs = shards.map(({ branch }) => this.#clockMs(branch));
      const name = `global ${this.#count++}`;
      for (const each of shards) this.#write(each, name, Math.max(...clocksMs) + 1);
      this.#world.nowMs += Math.max(...clocksMs) - Math.min(...clocksMs) + 1;
    }
    if (step === 'branch') {
      const project = control.projects.get(this.home.project_id);
      const { branch } = await control.branches.create(project, { parent_id: this.home.id }, [{}]);
      const copy = this.#world.metadata.byId('branches', branch.id)!;
      for (const each of shards) this.#write(each, 'parent');
      if (shard.buckets.length > 1) await control.shards.change(this.home, 'split', shard.name);
      await control.shards.cleanUp(this.home);
      this.home = copy;
    }
  }

  async check(timeMs: number): Promise<void> {
    const timestamp = formatTimestampUs(timeMs * 1000);
    const { branch, lsn, cut } = await this.#world.control.branches.shardCuts.find(this.home, { timestamp });
    const points = [{ timelineId: branch.timeline_id, lsn }, ...(cut?.points ?? [])];
    const globals = new Set<string>();
    for (const [index, { name, first, end }] of (
      cut?.layout.shards ?? [{ name: undefined, first: 0, end: 4096 }]
    ).entries()) {
      const { rows, block } = this.#stateAt(points[index]!.timelineId, points[index]!.lsn);
      if (name !== undefined) assert.equal(block, name, 'each shard has its own block of sequence values');
      for (const bucket of BUCKETS.filter((each) => each >= first && each < end)) {
        const writes = rows.get(bucket) ?? assert.fail(`shard ${name} lacks bucket ${bucket}`);
        assert(!writes.includes('parent'), "a branch lacks its parent's later writes");
        globals.add(writes.filter((write) => write.startsWith('global')).join());
      }
    }
    assert.equal(globals.size, 1, 'all buckets have the same two-phase commits');
  }

  #shards() {
    const { metadata } = this.#world;
    return currentLayout(metadata, this.home)!.shards.map((shard) => ({
      name: shard.name,
      branch: branchOfShard(metadata, this.home, shard),
      buckets: BUCKETS.filter((bucket) => bucket >= shard.first && bucket < shard.end),
    }));
  }

  #write({ branch, buckets }: { branch: BranchRow; buckets: number[] }, name: string, atMs?: number): void {
    const rows = new Map(this.#head(branch).rows);
    for (const bucket of buckets) rows.set(bucket, [...rows.get(bucket)!, name]);
    this.#commit(branch, { rows }, atMs);
  }

  #commit(shard: BranchRow, change: Partial<ShardState>, atMs = this.#clockMs(shard) + 1): void {
    const state = { ...this.#head(shard), ...change };
    const lsn = this.#world.storage.commit(shard.timeline_id, atMs * 1000);
    this.#states.getOrInsert(shard.timeline_id, []).push({ lsn, state });
    this.timesMs.add(atMs).add(++this.#world.nowMs);
  }

  #clockMs(shard: BranchRow): number {
    return this.#world.nowMs + this.#skewsMs[Number(nameOf(shard).slice(1)) % this.#skewsMs.length]!;
  }

  #head(shard: BranchRow): ShardState {
    return this.#stateAt(shard.timeline_id, Infinity);
  }

  #stateAt(timelineId: string, lsn: number): ShardState {
    const own = this.#states.get(timelineId)?.findLast((each) => each.lsn <= lsn);
    const { ancestor } = this.#world.storage.timelines.get(timelineId)!;
    if (own !== undefined) return own.state;
    if (ancestor !== undefined) return this.#stateAt(ancestor.timelineId, Math.min(lsn, ancestor.lsn));
    return { rows: new Map(BUCKETS.map((bucket) => [bucket, []])), block: undefined };
  }
}

function nameOf(shard: BranchRow): string {
  return isShard(shard) ? shardNameOf(shard) : 's1';
}

test('every past time has all buckets and whole transactions, whatever the clocks show', scaled(), async () => {
  const skews = fc.array(fc.constantFrom(-900, -300, 0, 300, 900), { minLength: 4, maxLength: 4 });
  const step = fc.constantFrom<Step>('write', 'write all', 'split', 'undo', 'clean', 'branch');
  const steps = fc.array(fc.tuple(step, fc.nat(5), fc.constantFrom(1, 200, 2000)), { maxLength: 8, size: 'max' });
  const property = fc.asyncProperty(skews, steps, async (skewsMs, script) => {
    await using world = new World();
    const { branch } = await world.control.projects.create({});
    await world.control.operations.idle();
    const model = new Model(world, world.metadata.byId('branches', branch.id)!, skewsMs);
    world.nowMs += 5000;
    await world.control.shards.init(branch, 'stratadb', DECLARATION);
    for (const [name, choice, pauseMs] of [['split', 0, 1] as const, ...script]) {
      world.nowMs += pauseMs;
      await model.run(name, choice);
    }
    world.nowMs += 5000;
    for (const timeMs of model.timesMs) await model.check(timeMs);
  });
  await fc.assert(property, { numRuns: rounds(25, 1000) });
});

/** The home shard's clock is behind: it commits after the split, with a timestamp `behindMs` before the split. */
async function splitBehind(world: World, behindMs: number) {
  const shop = await shardedShop(world);
  const { timeline_id: timelineId } = shop.row();
  const splitAtMs = (world.nowMs += 2 * HOUR_MS);
  const switchLsn = world.storage.commit(timelineId, (splitAtMs - behindMs - 1) * 1000);
  world.shards.before = (name, endpointId) => {
    const shard = shop.row(world.metadata.byId('endpoints', endpointId)!.branch_id);
    if (name === 'adopt') world.storage.commit(shard.timeline_id, splitAtMs * 1000);
  };
  await shop.split('s1');
  const laterLsn = world.storage.commit(timelineId, (splitAtMs - behindMs) * 1000);
  const timestamp = formatTimestampUs((splitAtMs - behindMs) * 1000);
  const find = () => world.control.branches.shardCuts.find(shop.row(), { timestamp });
  return { shop, switchLsn, laterLsn, find };
}

const forgetLsns = (world: World) =>
  world.metadata.run(db.updateTable('shard_layouts').set({ switch_lsns: null, commit_us: null }));

test('on a single machine, the time alone selects a layout that has no LSNs', async () => {
  await using world = new World();
  const { switchLsn, laterLsn, find } = await splitBehind(world, 450);
  assert.equal((await find()).lsn, switchLsn);
  forgetLsns(world);
  assert.partialDeepStrictEqual(await find(), { lsn: laterLsn, cut: { points: [] } });
});

test('a cluster rejects the times around switches that have no LSNs, and names the safe ones', async () => {
  await using world = new World({ hasStandbys: true });
  const { shop, find } = await splitBehind(world, 450);
  world.nowMs += 180_000;
  await shop.split('s1');
  world.nowMs += HOUR_MS;
  forgetLsns(world);
  const { message } = await find().then(
    () => assert.fail('the time is accepted'),
    (error: Error) => error,
  );
  const [, before, after] = /specify a time before (\S+) or after (\S+)$/.exec(message)!;
  assert.equal(Math.round((Date.parse(after!) - Date.parse(before!)) / 60_000), 7);
  const shardCount = async (timestamp?: string) =>
    (await world.control.branches.shardCuts.find(shop.row(), { timestamp })).cut!.layout.shards.length;
  assert.deepEqual([await shardCount(before), await shardCount(after)], [1, 3]);
});

test('a recovered cluster aligns its shards before a switch that has no LSNs', async () => {
  await using world = new World({ hasStandbys: true });
  const { shop } = await splitBehind(world, 450);
  const { metadata, control } = world;
  const endpointIds = control.endpoints.records.ofBranch(shop.row().id).map(({ id }) => id);
  for (const id of endpointIds) metadata.update('endpoints', id, { disabled: 1 });
  setUnalignedBranches(metadata, [{ branchId: shop.row().id, completeAtMs: world.nowMs + 1000, endpointIds }]);
  world.storage.commit(shop.row().timeline_id, (world.nowMs += 2000) * 1000);
  forgetLsns(world);
  await control.recover();
  assert.deepEqual(unalignedBranches(metadata), []);
  assert.equal(currentLayout(metadata, shop.row())!.shards.length, 1);
});

test('a time is rejected if a clock was set back after a split', async () => {
  await using world = new World();
  await assert.rejects((await splitBehind(world, HOUR_MS)).find(), fails('bad-request', 'a clock was set back'));
});

test('a time is rejected if the end of its layout is no longer kept', async () => {
  await using world = new World();
  const { laterLsn, find } = await splitBehind(world, 450);
  world.storage.status = async () => ({ oldestLsn: laterLsn, newestLsn: laterLsn, storedBytes: 0 });
  await assert.rejects(find(), fails('history-gone', 'no longer kept'));
});

test("a shard that starts waits for the home shard's decision and its own last commit on its clock", async () => {
  await using world = new World({ hasStandbys: true });
  const shop = await shardedShop(world, 's1');
  const [{ timeline_id: timelineId }, writerId] = [shop.shards()[0]!, shop.writerIds()[0]!];
  world.storage.commit(shop.row().timeline_id, 700);
  world.storage.commit(timelineId, 900);
  world.shards.preparedNames.set(timelineId, ['a']);
  world.shards.decisions.set('a', 'commit');
  world.computes.crash(writerId);
  await world.control.endpoints.lifecycle.wake(writerId);
  const { awaitedUs } = world.shards;
  assert.deepEqual([awaitedUs.get('commit a'), awaitedUs.get(`start ${writerId}`)], [700, 900]);
});

test("a cluster's shard does not start unless it has waited for its clock", async (t) => {
  await using world = new World({ hasStandbys: true });
  const writerId = (await shardedShop(world, 's1')).writerIds()[0]!;
  world.computes.crash(writerId);
  const wake = () => world.control.endpoints.lifecycle.wake(writerId);
  const fail = () => Promise.reject(new Error('no response'));
  for (const breakStep of [
    () => t.mock.method(world.storage, 'timestampOfLsn', fail),
    () => t.mock.method(world.shards, 'finishStart', fail),
  ]) {
    breakStep();
    await assert.rejects(wake(), /no response/);
    assert.equal(world.computes.running(writerId), undefined);
    t.mock.restoreAll();
    world.nowMs += HOUR_MS;
  }
  await wake();
});
