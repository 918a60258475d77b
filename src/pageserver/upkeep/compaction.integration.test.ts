import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterEach, beforeEach, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Worker } from 'node:worker_threads';
import * as fc from 'fast-check';
import { encodePoke, replayPoke } from '../../../test/pageserver/history-model.ts';
import { createLog } from '../../base/log.ts';
import {
  BUSY_RUN_BYTES,
  bytesOf,
  deltaRuns,
  MERGED_BYTES_PER_RECORD,
  planMerge,
  RUN_BYTES_MIN,
  runCountMax,
  RUNS_TO_HURRY,
  RUNS_TO_INSIST,
  RUNS_TO_MERGE,
  UNMERGED_WAL_BYTES_MAX,
} from './compaction-plan.ts';
import type { LayerRun } from './compaction-plan.ts';
import { inlineCompactor, ThreadCompactor } from './compactor.ts';
import type { Compactor } from './compactor.ts';
import { ALL_KEYS, databaseKey, relationBlockKey, relationSizeKey } from '../key.ts';
import { layerFileName } from '../layers/layer-format.ts';
import { HOT_CHANGES_MAX } from '../layers/memory-layer.ts';
import { CHAIN_RECORDS_MAX, TAIL_RECORDS_MAX } from './merge.ts';
import type { Timeline } from '../timeline/timeline.ts';
import { Timelines } from '../store/timelines.ts';
import type { StoreLimits } from '../store/timelines.ts';
import { encodeImage, encodeCountImage } from '../value.ts';

const ID = 'c'.repeat(32);
const LSN = 0x1000000;
const id = (n: number): string => n.toString(16).padStart(32, '0');
const log = createLog({ name: 'test', level: 'silent' });

test('compaction keeps the number of sorted runs logarithmic in the total layer size', async () => {
  await fc.assert(
    fc.property(fc.array(fc.integer({ min: 1, max: 64 * RUN_BYTES_MIN }), { maxLength: 300 }), (sizes) => {
      let runs: LayerRun[] = [];
      for (const [i, sizeBytes] of sizes.entries()) {
        runs.push({ lsnStart: i, lsnEnd: i + 1, sizeBytes, layers: [] });
        for (let merged = planMerge(runs); merged !== undefined; merged = planMerge(runs)) {
          assert(merged.length >= RUNS_TO_MERGE);
          const sum = merged.reduce((total, run) => total + run.sizeBytes, 0);
          const retained = runs.slice(0, runs.length - merged.length);
          runs = [...retained, { lsnStart: merged[0]!.lsnStart, lsnEnd: i + 1, sizeBytes: sum, layers: [] }];
        }
        const bytes = runs.reduce((total, run) => total + Math.max(run.sizeBytes, RUN_BYTES_MIN), 0);
        assert(runs.length <= runCountMax(bytes), `${runs.length} runs of ${bytes} bytes`);
      }
    }),
  );
});

describe('compaction bounds the cost of reads and does not change their results', () => {
  let directory: string;
  let timelines: Timelines;
  let replayCount = 0;

  async function open(compactor?: Compactor, limits: Partial<StoreLimits> = {}): Promise<void> {
    timelines = await Timelines.open(directory, {
      replay: (page, value) => {
        replayCount++;
        replayPoke(page, value);
      },
      log,
      limits: { pageCacheBytes: 0, ...limits },
      ...(compactor === undefined ? {} : { compactor }),
    });
  }

  async function importRoot(): Promise<Timeline> {
    const ids = { tenantId: ID, timelineId: ID };
    return timelines.import({ ...ids, pgVersion: 17, lsn: LSN, recordLsn: LSN - 8 }, async (target) => {
      target.put(relationBlockKey(1663, 5, 100, 0, 0), Buffer.alloc(8192, 1));
      await target.drain();
    });
  }

  beforeEach(() => {
    directory = mkdtempSync(join(tmpdir(), 'strata-compaction-'));
  });
  afterEach(async () => {
    await timelines.close();
    rmSync(directory, { recursive: true });
  });

  test(
    'after compaction no read visits many layers or replays many records, at any LSN',
    { timeout: 120_000 },
    async () => {
      await open();
      await fc.assert(
        fc.property(
          fc.array(fc.array(fc.tuple(fc.nat(3), fc.nat(90)), { maxLength: 60 }), { minLength: 5, maxLength: 60 }),
          async (flushes) => {
            await timelines.close();
            rmSync(directory, { recursive: true });
            await open();
            const root = await importRoot();
            const blocks = [0, 1, 5, 1000].map((blk) => relationBlockKey(1663, 5, 100, 0, blk));
            for (const puts of flushes) {
              for (const [block, byte] of puts) {
                const lsn = root.lastRecordLsn + 8;
                root.put(blocks[block]!, lsn, encodePoke('record', byte, byte));
                root.advance(lsn, lsn - 8);
              }
              await root.flush();
            }
            await timelines.compaction.settled();
            const runCount = deltaRuns(root.index.layers).length;
            assert(runCount < RUNS_TO_MERGE);
            let visits = 0;
            for (const layer of root.layerMap.all()) {
              const collect = layer.collect.bind(layer);
              layer.collect = (...args) => {
                visits++;
                return collect(...args);
              };
            }
            const recordsMax = CHAIN_RECORDS_MAX + runCount * Math.max(TAIL_RECORDS_MAX, HOT_CHANGES_MAX);
            for (let lsn = LSN; lsn <= root.lastRecordLsn; lsn += 8 * 7) {
              for (const key of blocks) {
                visits = 0;
                replayCount = 0;
                root.getImage(key, lsn);
                assert(visits <= runCount + 1, `${visits} layers for a read`);
                assert(replayCount <= recordsMax, `${replayCount} records for a read`);
              }
            }
          },
        ),
        { numRuns: 25 },
      );
    },
  );

  const runCount = (): number => deltaRuns(timelines.get(ID).index.layers).length;
  const writeRuns = async (count: number): Promise<void> => {
    const root = timelines.get(ID);
    for (let i = 0; i < count; i++) {
      const lsn = root.lastRecordLsn + BUSY_RUN_BYTES;
      root.put(relationBlockKey(1663, 5, 100, 0, 0), lsn, encodePoke('record', i, i));
      root.advance(lsn, lsn - 8);
      await root.flush();
    }
  };

  test('heavy ingest defers compaction until ingest pauses, reads pay for it, or many layers pile up', async () => {
    await open(undefined, { mergePauseMs: 3_600_000 });
    await importRoot();
    await writeRuns(RUNS_TO_HURRY - 1);
    await timelines.compaction.exclusively(async () => assert.equal(runCount(), RUNS_TO_HURRY - 1));
    await writeRuns(1);
    await timelines.compaction.exclusively(async () => assert.equal(runCount(), 1));

    await writeRuns(RUNS_TO_MERGE);
    const { pendingBytes } = timelines.compaction;
    assert.equal(pendingBytes, bytesOf(deltaRuns(timelines.get(ID).index.layers)));
    timelines.compaction.noteReplay(timelines.get(ID), Math.ceil(pendingBytes / MERGED_BYTES_PER_RECORD) - 1);
    await timelines.compaction.exclusively(async () => assert.equal(runCount(), RUNS_TO_MERGE + 1));
    timelines.compaction.noteReplay(timelines.get(ID), 1);
    await timelines.compaction.exclusively(async () => assert.equal(runCount(), 1));
    assert.equal(timelines.compaction.pendingBytes, 0);
    await timelines.close();

    await open(undefined, { mergePauseMs: 20 });
    await writeRuns(RUNS_TO_MERGE - 1);
    while (runCount() > 1) await sleep(5);
  });

  test('a deferred compaction resumes after a restart, without a further write', async () => {
    await open(undefined, { mergePauseMs: 3_600_000 });
    await importRoot();
    await writeRuns(RUNS_TO_MERGE);
    const { pendingBytes } = timelines.compaction;
    await timelines.close();

    await open();
    timelines.resumeCompaction();
    assert.equal(timelines.compaction.pendingBytes, pendingBytes);
    await timelines.compaction.settled();
    assert.equal(runCount(), 1);
  });

  test('a pause adds page images to a few large runs, and to the changes in memory', async () => {
    await open(undefined, { mergePauseMs: 20 });
    const root = await importRoot();
    const key = relationBlockKey(1663, 5, 100, 0, 0);
    const write = (walBytes: number): void => {
      const lsn = root.lastRecordLsn + walBytes;
      root.put(key, lsn, encodePoke('record', 1, 1));
      root.advance(lsn, lsn - 8);
    };
    write(UNMERGED_WAL_BYTES_MAX);
    root.freeze();
    for (let i = 0; i < TAIL_RECORDS_MAX; i++) write(8);
    while (deltaRuns(root.index.layers)[0]?.layers[0]!.revision === undefined) await sleep(5);
    await timelines.compaction.settled();
    replayCount = 0;
    root.getImage(key, root.lastRecordLsn);
    assert.equal(replayCount, 0);
  });

  test("a few slow reads of a branch do not compact its parent's large runs", async () => {
    await open();
    const root = await importRoot();
    root.put(databaseKey(1663, 5), LSN + 8, encodeImage(randomBytes(100 * MERGED_BYTES_PER_RECORD)));
    root.advance(LSN + 8, LSN);
    await root.flush();
    const revisionAfter = async (recordCount: number): Promise<number | undefined> => {
      timelines.compaction.noteReplay(root, recordCount, root.lastRecordLsn);
      await timelines.compaction.settled();
      return deltaRuns(root.index.layers)[0]!.layers[0]!.revision;
    };
    assert.equal(await revisionAfter(90), undefined);
    assert.equal(await revisionAfter(20), 1);
  });

  test('a compaction is urgent while layers pile up, reads are slow, or a task waits for it', async () => {
    const inline = inlineCompactor(replayPoke);
    let begun = Promise.withResolvers<{ urgency: Int32Array; finish: () => void }>();
    const merge: Compactor['merge'] = async (job) => {
      await new Promise<void>((finish) => begun.resolve({ urgency: job.urgency, finish }));
      return inline.merge(job);
    };
    await open({ merge, close: () => inline.close() }, { replayCountMin: 1, mergePauseMs: 20 });
    const root = await importRoot();
    root.put(relationSizeKey(1663, 5, 100, 0), LSN + 8, encodeCountImage(1));
    const writeRuns = async (count: number): Promise<void> => {
      for (let i = 0; i < count; i++) {
        const lsn = root.lastRecordLsn + 8;
        root.put(relationBlockKey(1663, 5, 100, 0, 0), lsn, encodePoke('record', i, i));
        root.advance(lsn, lsn - 8);
        await root.flush();
      }
    };
    await writeRuns(RUNS_TO_INSIST - 1);
    const first = await begun.promise;
    assert.equal(first.urgency[0], 0);
    await writeRuns(1);
    assert.notEqual(first.urgency[0], 0);
    begun = Promise.withResolvers();
    first.finish();

    const second = await begun.promise;
    timelines.compaction.noteReplay(root, timelines.compaction.pendingBytes / MERGED_BYTES_PER_RECORD - 1);
    assert.equal(second.urgency[0], 0);
    root.getPages({ spc: 1663, db: 5, rel: 100, fork: 0 }, 0, 1, root.lastRecordLsn);
    assert.notEqual(second.urgency[0], 0);
    while (second.urgency[0] !== 0) await sleep(5);
    begun = Promise.withResolvers();
    second.finish();
    await timelines.compaction.settled();

    await writeRuns(RUNS_TO_MERGE - 1);
    const third = await begun.promise;
    assert.equal(third.urgency[0], 0);
    const task = timelines.compaction.exclusively(() => Promise.resolve());
    assert.notEqual(third.urgency[0], 0);
    third.finish();
    await task;
    await timelines.compaction.settled();
    assert.equal(third.urgency[0], 0);

    begun = Promise.withResolvers();
    await writeRuns(1);
    timelines.compaction.noteReplay(root, 1_000, root.lastRecordLsn);
    const forBranch = await begun.promise;
    while (forBranch.urgency[0] !== 0) await sleep(5);
    timelines.compaction.noteReplay(root, 1_000, root.lastRecordLsn);
    assert.notEqual(forBranch.urgency[0], 0);
    forBranch.finish();
    await timelines.compaction.settled();
  });

  test('compaction adds images of a frequently changed page, so that reads replay few records', async () => {
    await open();
    const root = await importRoot();
    const key = relationBlockKey(1663, 5, 100, 0, 0);
    for (let i = 0; i < 600; i++) {
      const lsn = root.lastRecordLsn + 8;
      root.put(key, lsn, encodePoke('record', i % 100, i % 200));
      root.advance(lsn, lsn - 8);
      if (i % 5 === 0) await root.flush();
    }
    await root.flush();
    await timelines.compaction.settled();
    replayCount = 0;
    root.getImage(key, root.lastRecordLsn);
    assert(replayCount <= CHAIN_RECORDS_MAX, `${replayCount} records`);
  });

  test('during a large compaction, only unrelated timelines can be compacted', { timeout: 60_000 }, () =>
    compactAlongside(RUNS_TO_MERGE),
  );
  test('a large merge that a caller has queued does not delay unrelated timelines', { timeout: 60_000 }, () =>
    compactAlongside(RUNS_TO_MERGE - 1),
  );

  /** With too few runs for a compaction of its own, the large timeline is merged as by garbage collection. */
  async function compactAlongside(largeRunCount: number): Promise<void> {
    const gate = Promise.withResolvers<void>();
    const begun = Promise.withResolvers<void>();
    const inline = inlineCompactor(replayPoke);
    const merged: string[] = [];
    const compactor: Compactor = {
      merge: async (job) => {
        const isGated = job.timelineId === id(2) && merged.length === 0;
        if (isGated) begun.resolve();
        if (isGated) await gate.promise;
        merged.push(job.timelineId);
        return inline.merge(job);
      },
      close: () => inline.close(),
    };
    await open(compactor, { largeMergeBytes: 20_000 });
    const root = await importRoot();
    const ids = { tenantId: ID, ancestorTimelineId: ID, ancestorLsn: LSN, ancestorRecordLsn: LSN - 8 };
    const [large, small] = [
      await timelines.create({ ...ids, timelineId: id(2) }),
      await timelines.create({ ...ids, timelineId: id(3) }),
    ];
    const child = await timelines.create({ ...ids, timelineId: id(4), ancestorTimelineId: id(2) });
    const write = async (timeline: Timeline, bytes: number, runCount = RUNS_TO_MERGE): Promise<void> => {
      for (let i = 0; i < runCount; i++) {
        const lsn = timeline.lastRecordLsn + 8;
        timeline.put(databaseKey(1663, 5), lsn, encodeImage(randomBytes(bytes)));
        timeline.advance(lsn, lsn - 8);
        await timeline.flush();
      }
    };
    await write(large, 12_000, largeRunCount);
    if (largeRunCount < RUNS_TO_MERGE) void timelines.compaction.merge(large, (runs) => runs);
    await begun.promise;
    await write(small, 10);
    await write(child, 10);
    await write(root, 10);
    while (deltaRuns(small.index.layers).length >= RUNS_TO_MERGE) await sleep(5);
    assert.deepEqual(merged, [id(3)]);
    assert.equal(deltaRuns(child.index.layers).length, RUNS_TO_MERGE);
    assert.equal(deltaRuns(root.index.layers).length, RUNS_TO_MERGE);
    gate.resolve();
    await timelines.compaction.settled();
    assert.deepEqual(merged.toSorted(), [ID, id(2), id(3), id(4)].toSorted());
    for (const timeline of [root, large, small, child]) {
      assert(deltaRuns(timeline.index.layers).length < RUNS_TO_MERGE);
    }
  }

  test("a failed compaction's layers are not removed while the index on disk may list them", async () => {
    await open();
    const root = await importRoot();
    const write = async (): Promise<void> => {
      const lsn = root.lastRecordLsn + 8;
      root.put(databaseKey(1663, 5), lsn, encodeImage(randomBytes(100)));
      root.advance(lsn, lsn - 8);
      await root.flush();
    };
    for (let i = 0; i < RUNS_TO_MERGE - 1; i++) await write();
    const before = new Set(readdirSync(root.directory));
    // Make the write of the timeline's index file fail before it replaces the old index, by creating a directory where
    // the temporary file would go.
    const next = join(root.directory, 'index.partial');
    mkdirSync(next);
    await assert.rejects(
      timelines.compaction.merge(root, (runs) => runs),
      /index\.partial/,
    );
    rmdirSync(next);
    assert.deepEqual(new Set(readdirSync(root.directory)), before);
    root.replaceLayers = () => Promise.reject(new Error('the folder cannot be synced'));
    await assert.rejects(
      timelines.compaction.merge(root, (runs) => runs),
      /cannot be synced/,
    );
    const written = readdirSync(root.directory).filter((name) => !before.has(name));
    assert.equal(written.length, 1);
    const content = readFileSync(join(root.directory, written[0]!));
    Reflect.deleteProperty(root, 'replaceLayers');
    assert(await timelines.compaction.merge(root, (runs) => runs));
    assert.deepEqual(readFileSync(join(root.directory, written[0]!)), content);
    assert(!root.index.layers.some((layer) => layerFileName(layer) === written[0]));
  });

  test('a parent is compacted once when its branch reads pages with long chains of records', async () => {
    await open(undefined, { replayCountMin: 500 });
    const root = await importRoot();
    const fork = { spc: 1663, db: 5, rel: 100, fork: 0 };
    root.put(relationSizeKey(1663, 5, 100, 0), LSN + 8, encodeCountImage(20));
    for (let i = 0; i < 20 * 60; i++) {
      const lsn = root.lastRecordLsn + 8;
      root.put(relationBlockKey(1663, 5, 100, 0, i % 20), lsn, encodePoke('record', i, i % 200));
      root.advance(lsn, lsn - 8);
      if (i === 20 * 30) await root.flush();
    }
    const lsn = root.lastRecordLsn;
    const pages = root.getPages(fork, 0, 20, lsn);
    await timelines.compaction.settled();
    assert(root.diskConsistentLsn < lsn, "the parent's own reads start no flush or compaction");
    const ancestor = { ancestorTimelineId: ID, ancestorLsn: lsn, ancestorRecordLsn: lsn - 8 };
    const branch = await timelines.create({ tenantId: ID, timelineId: 'b'.repeat(32), ...ancestor });
    assert(branch.getPages(fork, 0, 20, lsn).equals(pages));
    await timelines.compaction.settled();
    const { layers } = root.index;
    replayCount = 0;
    assert(branch.getPages(fork, 0, 20, lsn).equals(pages));
    assert.equal(replayCount, 0);
    // Reads at an earlier LSN still replay long chains, but the same layers are not compacted again.
    for (let i = 0; i < 3; i++) branch.getPages(fork, 0, 20, lsn - 800);
    await timelines.compaction.settled();
    assert(replayCount > 500);
    assert.equal(root.index.layers, layers);
  });

  test('a key with more values than fit in memory is compacted', async () => {
    const resourceLimits = { maxOldGenerationSizeMb: 48 };
    const worker = new Worker(new URL('merge-thread.ts', import.meta.url), { resourceLimits });
    await open({
      merge: async (job) => {
        worker.postMessage({ id: 1, job });
        return (await once(worker, 'message'))[0].reply.layers;
      },
      close: async () => void (await worker.terminate()),
    });
    const root = await importRoot();
    const key = relationSizeKey(1663, 5, 100, 0);
    for (let count = 1; count <= 600_000; count++) {
      root.put(key, LSN + count * 8, encodeCountImage(count));
      root.advance(LSN + count * 8, LSN + count * 8 - 8);
    }
    await root.flush();
    assert(await timelines.compaction.merge(root, (runs) => runs));
    for (const count of [1, 333_333, 600_000]) assert.equal(root.getImage(key, LSN + count * 8)!.readUInt32LE(), count);
  });

  test('compaction in a worker thread leaves no unreferenced layer files', async () => {
    await open(new ThreadCompactor());
    const root = await importRoot();
    for (let i = 0; i < 9; i++) {
      for (let blk = 0; blk < 50; blk++) {
        const lsn = root.lastRecordLsn + 8;
        root.put(relationBlockKey(1663, 5, 100, 0, blk), lsn, encodeImage(Buffer.alloc(8192, i)));
        root.put(databaseKey(1663, i), lsn, encodeImage(Buffer.from(`${i} ${blk}`)));
        root.advance(lsn, lsn - 8);
      }
      await root.flush();
    }
    const before = root.scan(ALL_KEYS, root.lastRecordLsn - 80);
    await timelines.compaction.settled();
    assert(deltaRuns(root.index.layers).length < RUNS_TO_MERGE);
    assert.deepEqual(root.scan(ALL_KEYS, root.lastRecordLsn - 80), before);
    assert.equal(readdirSync(root.directory).length, root.index.layers.length + 1);
  });
});
