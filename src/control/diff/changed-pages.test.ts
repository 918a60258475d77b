import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { ChangedRows, ChangedRowsRequest, ChangesPage } from '../../api/pageserver.ts';
import { fileKey } from '../../api/row-comparison.ts';
import { changedPages } from './changed-pages.ts';
import { FakeStorage } from '../../../test/harness/fake-world.ts';
import type { BranchRow } from '../metadata/metadata.ts';

const BLOCKS = 400_000;
const fork = { spc: 1663, db: 5, rel: 100, fork: 0 };

/** Fake storage for a table with changed rows on every other page. */
class ManyRows extends FakeStorage {
  override async changes(): Promise<ChangesPage> {
    return { forks: [{ fork, blockCount: BLOCKS, ranges: [[0, BLOCKS]] }], keyBlocksRead: 0 };
  }

  override async changedRows({ ranges }: ChangedRowsRequest): Promise<ChangedRows> {
    const places: [number, number][] = [];
    for (const [start, end] of ranges) {
      for (let blk = start; blk < end; blk++) if (blk % 2 === 0) places.push([blk, 1], [blk, 2], [blk, 3]);
    }
    return { whole: [], places };
  }

  override async commonLsn(): Promise<number> {
    return 100;
  }
}

test('a diff tracks a limited number of changed rows, and reads whole pages beyond the limit', async () => {
  const [before, after] = [100, 200].map((lsn) => ({ timeline_id: String(lsn), ancestor_lsn: lsn }) as BranchRow);
  const { changed } = await changedPages(new ManyRows(), before!, after!);
  assert(typeof changed !== 'string');
  const { whole, places } = await changed.rows(fileKey(5, 100));
  assert(places.length <= 500_000, `${places.length} places`);
  assert(whole.length <= 10_000, `${whole.length} ranges`);
  const counts = new Uint8Array(BLOCKS);
  for (const [blk] of places) counts[blk]!++;
  for (const [start, end] of whole) counts.fill(3, start, end);
  assert(counts.every((count, blk) => count === 3 || blk % 2 === 1));
});

test('a diff compares only a sample of the pages in which all rows changed, and all other pages', async () => {
  const denseEnd = 10_000;
  let comparedCount = 0;
  class DenseStart extends ManyRows {
    override async changedRows({ ranges }: ChangedRowsRequest): Promise<ChangedRows> {
      const dense = ranges.flatMap(([start, end]) =>
        start < denseEnd ? [[start, Math.min(end, denseEnd)] as const] : [],
      );
      for (const [start, end] of dense) comparedCount += end - start;
      return { whole: dense, places: [] };
    }
  }
  const [before, after] = [100, 200].map((lsn) => ({ timeline_id: String(lsn), ancestor_lsn: lsn }) as BranchRow);
  const { changed } = await changedPages(new DenseStart(), before!, after!);
  assert(typeof changed !== 'string');
  assert.deepEqual(await changed.rows(fileKey(5, 100)), { whole: [[0, denseEnd]], places: [] });
  assert(comparedCount < denseEnd / 2, `${comparedCount} pages`);
});
