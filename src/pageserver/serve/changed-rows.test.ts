import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { replayPoke } from '../../../test/pageserver/history-model.ts';
import { createLog } from '../../base/log.ts';
import { BLOCK_SIZE, PAI_IS_HEAP, pageAddItem, pageInit } from '../../postgres/page.ts';
import { relationBlockKey, relationSizeKey } from '../key.ts';
import { Timelines } from '../store/timelines.ts';
import { encodeImage } from '../value.ts';
import { changedRows } from './changed-rows.ts';

const LSN = 0x1000000;
const FORK = { spc: 1663, db: 5, rel: 100, fork: 0 };

/** Builds a heap page with one row for each of the given xmins. */
function pageOf(xids: readonly number[]): Buffer {
  const page = Buffer.alloc(BLOCK_SIZE);
  pageInit(page, 0);
  for (const [at, xid] of xids.entries()) {
    const tuple = Buffer.alloc(400);
    tuple.writeUInt32LE(xid);
    pageAddItem(page, tuple, at + 1, PAI_IS_HEAP);
  }
  return page;
}

test('a row diff lists individual rows if few changed on a page, and otherwise the page', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-changed-rows-'));
  const log = createLog({ name: 'test', level: 'silent' });
  const timelines = await Timelines.open(directory, { replay: replayPoke, log });
  try {
    const timelineId = '1'.padStart(32, '0');
    const ids = { tenantId: 'a'.repeat(32), timelineId, pgVersion: 17 } as const;
    const rows = Array.from({ length: 16 }, () => 1000);
    const timeline = await timelines.import({ ...ids, lsn: LSN, recordLsn: LSN - 8 }, async (target) => {
      target.put(relationSizeKey(1663, 5, 100, 0), Buffer.from([2, 0, 0, 0]));
      for (const blk of [0, 1]) target.put(relationBlockKey(1663, 5, 100, 0, blk), pageOf(rows));
      await target.drain();
    });
    const toLsn = LSN + 8;
    timeline.put(relationBlockKey(1663, 5, 100, 0, 0), toLsn, encodeImage(pageOf(rows.with(2, 2000))));
    timeline.put(relationBlockKey(1663, 5, 100, 0, 1), toLsn, encodeImage(pageOf(rows.map(() => 2000))));
    timeline.advance(toLsn, LSN);
    const request = { timelineId, fork: FORK, fromLsn: LSN, toLsn, ranges: [[0, 2]] as const, withOpen: false };
    assert.deepEqual(await changedRows(timeline, request), { whole: [[1, 2]], places: [[0, 3]] });
  } finally {
    await timelines.close();
    rmSync(directory, { recursive: true });
  }
});
