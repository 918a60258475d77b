/**
 * Returns one batch of results for the paginated `changes` call (api/pageserver.ts). It runs a scan for changed blocks
 * (changes.ts) until the response size or time limit is reached. The next call resumes after the last returned block.
 *
 * Both ends of the scanned LSN range are leased until the last batch, so that garbage collection cannot remove them
 * between calls.
 */

import type { BlockPosition, ChangedFork, ChangesPage, ChangesRequest } from '../../api/pageserver.ts';
import { ChangeScan, ownerOf } from './changes.ts';
import type { Leases } from '../timeline/retention.ts';
import type { Timeline } from '../timeline/timeline.ts';

const FORKS_MAX = 1000;
const RANGES_MAX = 16_384;
const PAGE_MS = 2_000;

export async function changesPage(timeline: Timeline, request: ChangesRequest, leases: Leases): Promise<ChangesPage> {
  const { fromLsn, toLsn, after, withRanges } = request;
  const scan = new ChangeScan(timeline, { fromLsn, toLsn, ...(after === undefined ? {} : { after }) });
  const holders = [fromLsn, toLsn].map((lsn) => {
    const { timelineId } = ownerOf(timeline, lsn);
    const holder = `changes of ${timeline.timelineId} at ${lsn}`;
    leases.take(timelineId, holder, lsn);
    return { timelineId, holder };
  });
  const startMs = performance.now();
  const forks: ChangedFork[] = [];
  let rangeCount = 0;
  for (;;) {
    const piece = await scan.next();
    if (piece === undefined) {
      const slruPageCount = await scan.slruPageCount();
      for (const { timelineId, holder } of holders) leases.release(timelineId, holder);
      return { forks, keyBlocksRead: scan.keyBlocksRead, slruPageCount };
    }
    const { fork, ranges, size } = piece;
    forks.push({
      fork,
      blockCount: ranges.reduce((sum, [start, end]) => sum + end - start, 0),
      ...(withRanges ? { ranges } : {}),
      ...(size === undefined
        ? {}
        : {
            size: {
              ...(size.before === undefined ? {} : { before: size.before }),
              ...(size.after === undefined ? {} : { after: size.after }),
            },
          }),
    });
    rangeCount += ranges.length;
    if (forks.length < FORKS_MAX && (!withRanges || rangeCount < RANGES_MAX) && performance.now() - startMs < PAGE_MS) {
      continue;
    }
    const end = ranges.at(-1)?.[1];
    const next: BlockPosition = { fork, ...(piece.isContinued && end !== undefined ? { blk: end - 1 } : {}) };
    return { forks, next, keyBlocksRead: scan.keyBlocksRead };
  }
}
