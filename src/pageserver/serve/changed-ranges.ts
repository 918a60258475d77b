/**
 * Lists the blocks that changed between a base (shared page cache) and the start LSN of a compute, in the format of
 * api/bases.ts. A wake waits for this list, so the work is bounded.
 *
 * The LSN range may span several timelines. Each timeline's changes are listed and cached separately, so the next wake
 * of a child or sibling branch scans only the history that is new. The result is the union of these lists. It has every
 * block that differs, and may also have blocks that were written and then dropped.
 */

import { LRUCache } from 'lru-cache';
import { CHANGED_RANGE_WORDS as WORDS } from '../../api/bases.ts';
import { toStrataError } from '../../base/errors.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { KEY_KIND } from '../key.ts';
import type { Timeline } from '../timeline/timeline.ts';
import { ChangeScan, ownerOf, pathOf, type ScanBudget, TooManyChanges } from './changes.ts';

/** The most key blocks of layer files that one search for changed pages may read. Each has a few thousand entries. */
const KEY_BLOCKS_MAX = 128;
/** Layer files of this size within the LSN range would almost certainly exceed one of the other limits. */
const LAYER_BYTES_MAX = 32 * 1024 * 1024;
const CACHE_BYTES_MAX = 16 * 1024 * 1024;
/** The memory overhead of one cached list of changed blocks, excluding its block ranges. */
const PART_BYTES = 256;
/**
 * The most lists of changed blocks to cache for one timeline and start LSN. The lists differ in their end LSN, because
 * child branches can start at many points of the timeline.
 */
const PARTS_PER_TIMELINE = 8;
const START = 4;
const END = 5;

/** A cached list of the blocks that one timeline changed up to `toLsn`. The start LSN is part of the cache key. */
interface Part {
  readonly toLsn: Lsn;
  readonly ranges: Uint32Array;
}

export class ChangedRanges {
  /**
   * The cached lists of changed blocks, keyed by timeline and start LSN. One key can have several lists with
   * different end LSNs, oldest first.
   */
  readonly #parts = new LRUCache<string, readonly Part[]>({ maxSize: CACHE_BYTES_MAX, sizeCalculation: bytesOf });

  /**
   * Returns the blocks that changed between `fromLsn` and `toLsn`. Returns undefined if more than `blocksMax` blocks
   * changed, if the search would read too much of the layer files, or if that history is no longer retained.
   */
  async between(timeline: Timeline, fromLsn: Lsn, toLsn: Lsn, blocksMax: number): Promise<Uint32Array | undefined> {
    const budget = { keys: blocksMax, keyBlocks: KEY_BLOCKS_MAX };
    const lists: Uint32Array[] = [];
    try {
      for (const step of pathOf(timeline, toLsn)) {
        const floor = Math.max(fromLsn, step.timeline.branchLsn);
        if (floor < step.lsn) lists.push(await this.#ownChanges(step.timeline, floor, step.lsn, budget));
      }
    } catch (error) {
      if (error instanceof TooManyChanges || toStrataError(error).code === 'history-gone') return undefined;
      throw error;
    }
    const ranges = unionOfAll(lists);
    let blocks = 0;
    for (let at = 0; at < ranges.length; at += WORDS) blocks += ranges[at + END]! - ranges[at + START]!;
    return blocks > blocksMax ? undefined : ranges;
  }

  async #ownChanges(timeline: Timeline, floor: Lsn, toLsn: Lsn, budget: ScanBudget): Promise<Uint32Array> {
    const key = `${timeline.number} ${floor}`;
    const cached = this.#parts.get(key) ?? [];
    let part = cached.find((each) => each.toLsn === toLsn);
    if (part === undefined) {
      const retainedFrom = timeline.horizon?.lsn ?? 0;
      const earlier = cached.filter((each) => each.toLsn < toLsn && each.toLsn >= retainedFrom);
      const nearest = earlier.toSorted((a, b) => a.toLsn - b.toLsn).at(-1);
      const added = await scan(timeline, nearest?.toLsn ?? floor, toLsn, budget);
      part = { toLsn, ranges: nearest === undefined ? added : union(nearest.ranges, added) };
    }
    this.#keep(key, part);
    return part.ranges;
  }

  #keep(key: string, part: Part): void {
    const others = (this.#parts.get(key) ?? []).filter(({ toLsn }) => toLsn !== part.toLsn);
    this.#parts.set(key, [...others, part].slice(-PARTS_PER_TIMELINE));
  }
}

function bytesOf(parts: readonly Part[]): number {
  return parts.reduce((sum, { ranges }) => sum + PART_BYTES + ranges.byteLength, 0);
}

async function scan(timeline: Timeline, fromLsn: Lsn, toLsn: Lsn, budget: ScanBudget): Promise<Uint32Array> {
  if (isPlainlyTooMuch(timeline, fromLsn, toLsn, budget)) throw new TooManyChanges('too much has been written');
  const changes = new ChangeScan(timeline, { fromLsn, toLsn, budget });
  const words: number[] = [];
  for (let piece = await changes.next(); piece !== undefined; piece = await changes.next()) {
    const { spc, db, rel, fork } = piece.fork;
    for (const [start, end] of piece.ranges) words.push(spc, db, rel, fork, start, end);
  }
  // Check that both ends of the LSN range are still readable. Garbage collection may have advanced past either end
  // during the search, and the list would then lack some changed blocks.
  for (const lsn of [fromLsn, toLsn]) ownerOf(timeline, lsn).assertReadable(lsn);
  return new Uint32Array(words);
}

/** Recognizes bulk work, without reading a layer file or sorting a memory layer. */
function isPlainlyTooMuch(
  { layerMap, memoryLayers }: Timeline,
  fromLsn: Lsn,
  toLsn: Lsn,
  { keys }: ScanBudget,
): boolean {
  const layers = layerMap.runsWithin(fromLsn, toLsn).flatMap((run) => run.map(({ description }) => description));
  const within = layers.filter(({ lsnStart, lsnEnd }) => lsnStart >= fromLsn && lsnEnd <= toLsn + 1);
  return (
    within.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0) > LAYER_BYTES_MAX ||
    memoryLayers.some((layer) => layer.hasMoreKeysWithin(keys, KEY_KIND.relationBlock, fromLsn, toLsn))
  );
}

function unionOfAll(lists: readonly Uint32Array[]): Uint32Array {
  if (lists.length <= 1) return lists[0] ?? new Uint32Array();
  const half = lists.length >> 1;
  return union(unionOfAll(lists.slice(0, half)), unionOfAll(lists.slice(half)));
}

/** Merges overlapping and adjacent ranges. */
function union(a: Uint32Array, b: Uint32Array): Uint32Array {
  const result = new Uint32Array(a.length + b.length);
  let length = 0;
  for (let atA = 0, atB = 0; atA < a.length || atB < b.length;) {
    const isA =
      atB === b.length || (atA < a.length && (compareForks(a, atA, b, atB) || a[atA + START]! - b[atB + START]!) <= 0);
    const list = isA ? a : b;
    const at = isA ? atA : atB;
    if (isA) atA += WORDS;
    else atB += WORDS;
    const last = length - WORDS;
    if (last >= 0 && compareForks(result, last, list, at) === 0 && list[at + START]! <= result[last + END]!) {
      result[last + END] = Math.max(result[last + END]!, list[at + END]!);
    } else {
      for (let word = 0; word < WORDS; word++) result[length++] = list[at + word]!;
    }
  }
  return length === result.length ? result : result.slice(0, length);
}

function compareForks(a: Uint32Array, atA: number, b: Uint32Array, atB: number): number {
  return a[atA]! - b[atB]! || a[atA + 1]! - b[atB + 1]! || a[atA + 2]! - b[atB + 2]! || a[atA + 3]! - b[atB + 3]!;
}
