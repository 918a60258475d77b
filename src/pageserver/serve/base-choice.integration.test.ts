import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterEach, beforeEach, describe, test } from 'node:test';
import * as fc from 'fast-check';
import { replayPoke } from '../../../test/pageserver/history-model.ts';
import type { BasePoint } from '../../api/bases.ts';
import { createLog } from '../../base/log.ts';
import { WalIndexWriter } from '../ingest/wal-index-writer.ts';
import { CHECKPOINT_STATE_KEY, relationBlockKey, relationSizeKey } from '../key.ts';
import { Timelines } from '../store/timelines.ts';
import type { Timeline } from '../timeline/timeline.ts';
import { encodeCountImage, encodeImage, encodeTombstone } from '../value.ts';
import { chooseBase } from './base-choice.ts';
import { ChangedRanges } from './changed-ranges.ts';

const LSN = 0x1000000;
/**
 * A distance in WAL bytes that exceeds `LOOK_BACK_BYTES` in base-choice.ts. A new base (shared page cache) is never
 * created at an LSN this far before the compute's start LSN.
 */
const FAR = 0x1000000;
const BLOCKS = 20_000;
const FORK = [1663, 5, 100, 0] as const;
const id = (n: number): string => n.toString(16).padStart(32, '0');

describe('a starting compute gets a base (shared page cache) from its own history', () => {
  let directory: string;
  let timelines: Timelines;
  const changes = new ChangedRanges();
  let main: Timeline;
  let indexes: Map<Timeline, WalIndexWriter>;

  beforeEach(async () => {
    directory = mkdtempSync(join(tmpdir(), 'strata-base-choice-'));
    timelines = await Timelines.open(directory, { replay: replayPoke, log: createLog({ name: 't', level: 'silent' }) });
    indexes = new Map();
    const root = { tenantId: id(0), timelineId: id(1), pgVersion: 17, lsn: LSN, recordLsn: LSN - 8 } as const;
    main = await timelines.import(root, async (target) => {
      target.put(relationSizeKey(...FORK), encodeCountImage(BLOCKS).subarray(1));
      await target.drain();
    });
    write(main, 0, 0);
  });
  afterEach(async () => {
    await timelines.close();
    rmSync(directory, { recursive: true });
  });

  /** Writes one record that changes blocks `[start, end)`, and returns its end LSN. */
  function write(timeline: Timeline, start: number, end: number, walBytes = 64): number {
    if (!indexes.has(timeline)) indexes.set(timeline, new WalIndexWriter(timeline));
    const index = indexes.get(timeline)!;
    timeline.beforeFlush = () => index.flush();
    timeline.indexTail = () => index.tail;
    const startLsn = timeline.lastRecordLsn;
    const lsn = startLsn + walBytes;
    for (let blk = start; blk < end; blk++) timeline.put(relationBlockKey(...FORK, blk), lsn, encodeTombstone());
    timeline.put(CHECKPOINT_STATE_KEY, lsn, encodeImage(Buffer.from(`${timeline.timelineId} ${lsn}`)));
    index.append(startLsn, lsn, undefined);
    timeline.advance(lsn, startLsn);
    return lsn;
  }

  function branch(n: number, parent: Timeline): Promise<Timeline> {
    const ids = { tenantId: id(0), timelineId: id(n), ancestorTimelineId: parent.timelineId };
    return timelines.create({
      ...ids,
      ancestorLsn: parent.lastRecordLsn,
      ancestorRecordLsn: parent.lastRecordStartLsn,
    });
  }

  async function choose(timeline: Timeline, candidates: readonly BasePoint[] = [], lsn = timeline.lastRecordLsn) {
    const request = { timelineId: timeline.timelineId, lsn, totalBlocks: BLOCKS, candidates };
    const choice = await chooseBase(timeline, request, changes);
    return { ...choice, changed: [...choice.changed] };
  }

  test('a branch without WAL uses the shared page cache of its nearest ancestor with WAL', async () => {
    const { point } = await choose(main);
    assert.deepEqual([point.timelineId, point.lsn], [main.timelineId, main.lastRecordLsn]);
    const grandchild = await branch(3, await branch(2, main));
    assert.deepEqual(await choose(grandchild), { point, obsolete: [], changed: [] });
  });

  test("the changes since a shared page cache's LSN include those inherited from ancestors", async () => {
    const { point } = await choose(main);
    write(main, 10, 12, FAR);
    const child = await branch(2, main);
    write(main, 50, 51);
    await main.flush();
    write(child, 12, 13);
    const grandchild = await branch(3, child);
    write(child, 60, 61);
    write(grandchild, 20, 21);
    const changed = [...FORK, 10, 13, ...FORK, 20, 21];
    assert.deepEqual(await choose(grandchild, [point]), { point, obsolete: [], changed });
  });

  test("in random branch trees, a compute's stale cached blocks are exactly the written ones", async () => {
    const { point } = await choose(main);
    let count = 1;
    const step = fc.tuple(fc.nat(9), fc.nat(), fc.nat(60), fc.integer({ min: 1, max: 4 }));
    const property = fc.property(fc.array(step, { minLength: 30, maxLength: 60 }), async (steps) => {
      const nodes = [{ timeline: await branch(++count, main), writes: [] as { lsn: number; blk: number }[] }];
      for (const [what, which, start, length] of steps) {
        const { timeline, writes } = nodes[which % nodes.length]!;
        if (what === 0) nodes.push({ timeline: await branch(++count, timeline), writes: [...writes] });
        else if (what < 6) {
          const lsn = write(timeline, start, start + length);
          for (let blk = start; blk < start + length; blk++) writes.push({ lsn, blk });
        } else {
          const lsn = (what < 8 ? writes[start % writes.length]?.lsn : undefined) ?? timeline.lastRecordLsn;
          const written = new Set(writes.filter((each) => each.lsn <= lsn).map(({ blk }) => blk));
          const expected: number[] = [];
          for (const blk of [...written].toSorted((a, b) => a - b)) {
            if (written.has(blk - 1)) expected[expected.length - 1] = blk + 1;
            else expected.push(...FORK, blk, blk + 1);
          }
          assert.deepEqual(await choose(timeline, [point], lsn), { point, obsolete: [], changed: expected });
        }
      }
    });
    await fc.assert(property, { numRuns: 4 });
  });

  test("a compute gets the nearest earlier shared page cache in its own branch's history", async () => {
    const { point: oldest } = await choose(main);
    write(main, 0, 1, FAR);
    const { point: nearest } = await choose(main);
    const [child, sibling] = [await branch(2, main), await branch(3, main)];
    for (const timeline of [main, child, sibling]) write(timeline, 1, 2, FAR);
    const others = [(await choose(main)).point, (await choose(sibling)).point];
    assert.deepEqual(
      others.map(({ lsn }) => lsn),
      [child.lastRecordLsn, child.lastRecordLsn],
    );
    assert.deepEqual((await choose(child, [oldest, ...others, nearest])).point, nearest);
    assert.deepEqual((await choose(main, [oldest, ...others], nearest.lsn)).point, oldest);
  });

  test('a compute gets a new shared page cache once over 10% of the blocks have changed', async () => {
    const { point } = await choose(main);
    write(main, 0, BLOCKS / 10, FAR);
    assert.deepEqual((await choose(main, [point])).point, point);
    const lsn = write(main, BLOCKS - 1, BLOCKS);
    const choice = await choose(main, [point]);
    assert.deepEqual([choice.point.lsn, choice.changed, choice.obsolete], [lsn, [], []]);
  });

  test('a new shared page cache is placed at a recent branch point, so siblings can use it', async () => {
    const older = await branch(2, main);
    write(main, 7, 8);
    const { point, changed } = await choose(await branch(3, main));
    assert.deepEqual([point.lsn, changed], [older.lastRecordLsn, [...FORK, 7, 8]]);
    assert.deepEqual((await choose(older, [point])).point, point);
  });

  test('a branch that truncated a large table gets a shared page cache at its own latest LSN', async () => {
    const child = await branch(2, main);
    child.put(relationSizeKey(...FORK), child.lastRecordLsn + 64, encodeCountImage(10));
    const lsn = write(child, 0, 1);
    const { point } = await chooseBase(child, { timelineId: id(2), lsn, totalBlocks: 10, candidates: [] }, changes);
    assert.deepEqual([point.timelineId, point.lsn], [id(2), lsn]);
  });

  test('a shared page cache at a branch point stays usable beyond the retention period', async () => {
    const { point } = await choose(main);
    const child = await branch(2, main);
    const collectedLsn = write(child, 3, 4);
    for (const timeline of [main, child]) {
      const lsn = write(timeline, 5, 6);
      await timeline.flush();
      await timeline.setHorizon({ lsn, timeMs: 0 });
    }
    assert.deepEqual(await choose(child, [point]), { point, obsolete: [], changed: [...FORK, 3, 4, ...FORK, 5, 6] });
    assert.throws(() => timelines.lease(child, 'export 1', point.lsn), { code: 'history-gone' });
    timelines.lease(child, 'base 1', point.lsn);
    assert.deepEqual(child.getImage(CHECKPOINT_STATE_KEY, point.lsn), main.getImage(CHECKPOINT_STATE_KEY, point.lsn));
    assert.throws(() => timelines.lease(child, 'base 2', collectedLsn), { code: 'history-gone' });
  });

  test('a shared page cache is obsolete if its history differs or its LSN is not retained', async () => {
    const { point: collected } = await choose(main);
    write(main, 0, 1, FAR);
    const { point } = await choose(main);
    await main.flush();
    await main.setHorizon({ lsn: point.lsn, timeMs: 0 });
    const candidates = [collected, { ...point, stamp: 'other' }, { ...point, timelineId: id(9) }];
    const choice = await choose(main, candidates);
    assert.deepEqual([choice.point, new Set(choice.obsolete)], [point, new Set([0, 1])]);
  });
});
