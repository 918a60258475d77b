import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { replayPoke } from '../../../test/pageserver/history-model.ts';
import { createLog } from '../../base/log.ts';
import { relationSizeKey } from '../key.ts';
import { Timelines } from '../store/timelines.ts';
import type { Timeline } from '../timeline/timeline.ts';
import { encodeCountImage, encodeTombstone } from '../value.ts';
import { storedForks } from './basebackup.ts';
import { ForkLists } from './fork-lists.ts';

const LSN = 0x1000000;
const FORKS = 5000;
const id = (n: number): string => n.toString(16).padStart(32, '0');

/** Writes one record that sets the sizes of relations, or drops them, and returns its end LSN. */
function write(timeline: Timeline, sizes: readonly (readonly [rel: number, blocks: number | undefined])[]): number {
  const startLsn = timeline.lastRecordLsn;
  for (const [rel, blocks] of sizes) {
    const value = blocks === undefined ? encodeTombstone() : encodeCountImage(blocks);
    timeline.put(relationSizeKey(1663, 5, rel, 0), startLsn + 64, value);
  }
  timeline.advance(startLsn + 64, startLsn);
  return startLsn + 64;
}

test('a list of forks that is built from a cached one equals the stored forks, on every branch', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-fork-lists-'));
  const log = createLog({ name: 't', level: 'silent' });
  const timelines = await Timelines.open(directory, { replay: replayPoke, log });
  t.after(() => timelines.close().finally(() => rmSync(directory, { recursive: true })));
  const root = { tenantId: id(0), timelineId: id(1), pgVersion: 17, lsn: LSN, recordLsn: LSN - 8 } as const;
  const main = await timelines.import(root, async (target) => {
    for (let at = 0; at < FORKS; at++)
      target.put(relationSizeKey(1663, 5, 100 + 2 * at, 0), encodeCountImage(at).subarray(1));
    await target.drain();
  });
  const lists = new ForkLists();
  const listOf = async (timeline: Timeline, lsn: number) => {
    const forks = await lists.at(timeline, lsn);
    assert.deepEqual(forks, storedForks(timeline, lsn));
    return forks;
  };
  const firstLsn = write(main, [[100, 7]]);
  const first = await listOf(main, firstLsn);
  const branchLsn = write(main, [
    [1, 0],
    [100, undefined],
    [103, 3],
    [104, 0],
    [105, undefined],
    [99_999, 1],
  ]);
  const ids = { tenantId: id(0), timelineId: id(2), ancestorTimelineId: id(1) };
  const child = await timelines.create({ ...ids, ancestorLsn: branchLsn, ancestorRecordLsn: firstLsn });

  // The parent and its child reach the same LSNs with different changes.
  const lsn = write(main, [[106, 50]]);
  assert.equal(write(child, [[108, 60]]), lsn);
  await main.flush();
  for (const timeline of [main, child, main]) {
    const forks = await listOf(timeline, lsn);
    assert(forks.includes(first[1000]!), 'an unchanged fork comes from the cache');
  }
  await listOf(child, write(child, [[100, 1]]));
  await listOf(child, branchLsn);
  await listOf(main, LSN);
  const dropped = Array.from({ length: FORKS / 2 }, (_, at) => [100 + 4 * at, undefined] as const);
  await listOf(main, write(main, dropped));
});
