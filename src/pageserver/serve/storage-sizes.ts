/**
 * Computes how many bytes each timeline stores and shares, to show users what their branches cost.
 *
 * A timeline's logical size is its ancestor's size at the branch point, plus its own size changes since. Its unshared
 * data is what changed since the branch point. The cost is thus proportional to the changes (changes.ts), and an
 * unmodified branch costs almost nothing. Each timeline's last count is cached and updated incrementally. The work runs
 * in time slices, and yields to the event loop between them.
 */

import { setImmediate as yieldToOthers } from 'node:timers/promises';
import type { TimelineSizes } from '../../api/pageserver.ts';
import { toStrataError } from '../../base/errors.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { ChangeScan } from './changes.ts';
import { whenCached } from '../disk/kernel-cache.ts';
import { KEY_KIND, prefixRange } from '../key.ts';
import type { Timeline } from '../timeline/timeline.ts';

const SIZES = prefixRange(KEY_KIND.relationSize);
const SLICE_MS = 5;

interface Counted {
  readonly lsn: Lsn;
  readonly blocks: number;
}

export class StorageSizes {
  /** The last computed total of relation blocks, for each timeline. */
  readonly #counted = new WeakMap<Timeline, Counted>();

  async of(timeline: Timeline, childCount: number, skipsSharing = false): Promise<TimelineSizes> {
    const lsn = timeline.lastRecordLsn;
    const logicalBytes = (await this.#blocksAt(timeline, lsn)) * BLOCK_SIZE;
    const changedBytes =
      timeline.ancestor === undefined || skipsSharing
        ? logicalBytes
        : (await changedBlocks(timeline, lsn)) * BLOCK_SIZE;
    const layerBytes = timeline.index.layers.reduce((sum, layer) => sum + layer.sizeBytes, 0);
    return {
      timelineId: timeline.timelineId,
      logicalBytes,
      historyBytes: layerBytes,
      memoryBytes: timeline.memoryBytes,
      sharedBytes: Math.max(0, logicalBytes - changedBytes),
      freedByDeletionBytes: childCount === 0 ? layerBytes : 0,
      childCount,
      oldestLsn: timeline.oldestLsn,
      ...(timeline.horizon === undefined ? {} : { oldestTimeMs: timeline.horizon.timeMs }),
      retainedLsns: timeline.retainedLsns().length,
    };
  }

  /**
   * Returns the timeline's total number of relation blocks at an LSN. Walks the ancestors in a loop rather than
   * recursively, because a timeline can have thousands of them.
   */
  async #blocksAt(timeline: Timeline, atLsn: Lsn): Promise<number> {
    const path: { timeline: Timeline; lsn: Lsn }[] = [];
    let blocks: number | undefined;
    let next: Timeline | undefined = timeline;
    let lsn = atLsn;
    for (; next !== undefined && blocks === undefined; next = next.ancestor) {
      // Count only up to the ingested LSN. After a restart, an ancestor may not have ingested its WAL up to the branch
      // point again yet.
      lsn = Math.min(lsn, next.lastRecordLsn);
      blocks = await this.#countOn(next, lsn);
      if (blocks === undefined) path.push({ timeline: next, lsn });
      lsn = next.branchLsn;
    }
    for (const { timeline: each, lsn: end } of path.reverse()) {
      blocks =
        blocks === undefined
          ? await countAll(each, end)
          : blocks + (await growth(each, Math.min(each.branchLsn, end), end));
      this.#counted.set(each, { lsn: end, blocks });
    }
    return blocks ?? 0;
  }

  /**
   * Updates the timeline's cached count of relation blocks to `lsn`. Returns undefined if there is no cached count, or
   * its LSN is no longer retained.
   */
  async #countOn(timeline: Timeline, lsn: Lsn): Promise<number | undefined> {
    const counted = this.#counted.get(timeline);
    if (counted === undefined || counted.lsn === lsn) return counted?.blocks;
    try {
      const blocks =
        counted.lsn < lsn
          ? counted.blocks + (await growth(timeline, counted.lsn, lsn))
          : counted.blocks - (await growth(timeline, lsn, counted.lsn));
      this.#counted.set(timeline, { lsn, blocks });
      return blocks;
    } catch (error) {
      if (toStrataError(error).code === 'history-gone') return undefined;
      throw error;
    }
  }
}

/** Returns the net change in the timeline's total number of relation blocks between two LSNs. */
export async function growth(timeline: Timeline, fromLsn: Lsn, toLsn: Lsn): Promise<number> {
  if (fromLsn === toLsn) return 0;
  const scan = new ChangeScan(timeline, { fromLsn, toLsn, sliceMs: SLICE_MS });
  let blocks = 0;
  for (let size = await scan.nextSize(); size !== undefined; size = await scan.nextSize()) {
    blocks += (size.after ?? 0) - (size.before ?? 0);
  }
  return blocks;
}

/** Counts all relation blocks at `lsn` by reading every fork size. */
async function countAll(timeline: Timeline, lsn: Lsn): Promise<number> {
  let blocks = 0;
  let sliceStartMs = performance.now();
  for (const key of await whenCached(() => timeline.keys(SIZES, lsn))) {
    blocks += (await whenCached(() => timeline.getImage(key, lsn)))?.readUInt32LE(0) ?? 0;
    if (performance.now() - sliceStartMs < SLICE_MS) continue;
    await yieldToOthers();
    sliceStartMs = performance.now();
  }
  return blocks;
}

/** Returns the number of blocks that the timeline has changed since its branch point. */
async function changedBlocks(timeline: Timeline, lsn: Lsn): Promise<number> {
  const { branchLsn } = timeline;
  if (lsn === branchLsn) return 0;
  const scan = new ChangeScan(timeline, { fromLsn: branchLsn, toLsn: lsn, sliceMs: SLICE_MS });
  let blocks = 0;
  for (let piece = await scan.next(); piece !== undefined; piece = await scan.next()) {
    for (const [start, end] of piece.ranges) blocks += end - start;
  }
  return blocks;
}
