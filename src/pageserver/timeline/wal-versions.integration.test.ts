import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { encodePoke } from '../../../test/pageserver/history-model.ts';
import { createLog } from '../../base/log.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { relationBlockKey } from '../key.ts';
import { Timelines } from '../store/timelines.ts';
import { deltaRuns, RUNS_TO_MERGE } from '../upkeep/compaction-plan.ts';
import { TAIL_RECORDS_MAX } from '../upkeep/merge.ts';
import type { Replay } from './read.ts';
import type { Timeline } from './timeline.ts';

const TENANT_ID = 'c'.repeat(32);
const KEY = relationBlockKey(1663, 5, 100, 0, 0);
const SEGMENT_BYTES = 0x1000000;

/** A fake redo that appends the major version to the page, so that the page shows how each record was replayed. */
const replay: Replay = (page, _value, _lsn, pgVersion) => void (page[page.indexOf(0)] = pgVersion);

test("each record is replayed by its own Postgres version's rules after major upgrades", async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-wal-versions-'));
  const log = createLog({ name: 'test', level: 'silent' });
  const open = () => Timelines.open(directory, { replay, log, limits: { pageCacheBytes: 0 } });
  let timelines = await open();
  t.after(async () => {
    await timelines.close();
    rmSync(directory, { recursive: true });
  });

  const records: { lsn: Lsn; pgVersion: number }[] = [];
  const write = async (timeline: Timeline, count: number): Promise<void> => {
    for (let i = 0; i < count; i++) {
      const lsn = timeline.lastRecordLsn + 8;
      timeline.put(KEY, lsn, encodePoke('record', 0, 0));
      timeline.advance(lsn, lsn - 8);
      records.push({ lsn, pgVersion: timeline.pgVersion });
    }
    await timeline.flush();
  };
  let ancestor: { timelineId: string; lsn: Lsn } | undefined;
  for (const pgVersion of [15, 16, 18] as const) {
    const lsn = pgVersion * SEGMENT_BYTES;
    const ids = { tenantId: TENANT_ID, timelineId: String(pgVersion).repeat(16) };
    const timeline = await timelines.import(
      { ...ids, pgVersion, lsn, recordLsn: lsn - 8, ancestor },
      async (target) => {
        target.put(relationBlockKey(1663, 5, 1259, 0, 0), Buffer.alloc(BLOCK_SIZE, pgVersion));
        await target.drain();
      },
    );
    await write(timeline, 3);
    ancestor = { timelineId: timeline.timelineId, lsn: timeline.lastRecordLsn };
  }

  const latest = () => timelines.get(ancestor!.timelineId);
  const assertReplayed = (): void => {
    for (const [index, { lsn }] of records.entries()) {
      const page = latest().getImage(KEY, lsn)!;
      const written = records.slice(0, index + 1).map(({ pgVersion }) => pgVersion);
      assert.deepEqual([...page.subarray(0, page.indexOf(0))], written);
    }
  };
  assertReplayed();
  await timelines.close();
  timelines = await open();
  assertReplayed();

  // Write enough records that compaction replays the page's whole history to build a page image.
  const missingRuns = RUNS_TO_MERGE - deltaRuns(latest().index.layers).length;
  for (let run = 0; run < missingRuns; run++) await write(latest(), TAIL_RECORDS_MAX);
  await timelines.compaction.settled();
  assert.equal(deltaRuns(latest().index.layers).length, 1);
  assertReplayed();
});
