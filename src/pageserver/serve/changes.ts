/**
 * Finds what changed between two LSNs of a timeline. That LSN range is called the *window*. For each relation fork, in
 * key order, the scan lists the ranges of blocks that were written in the window.
 *
 * The result comes from layer indexes and the key tables of memory layers. No pages are read, and the only values read
 * are fork sizes that were set in the window. The layer map skips layers outside the window, and a layer's index skips
 * key blocks whose newest LSN is before it. In the remaining key blocks, each entry's LSN is checked. The cost is thus
 * proportional to the key blocks with changes in or after the window, whatever the size of the database and its
 * history. Image layers do not record when a page changed, and are ignored. Images within delta layers have the LSN of
 * a change.
 *
 * Guarantees:
 * - An unlisted block is byte-identical at both LSNs. There are no false negatives.
 * - A listed block was written in the window, but may have ended up with the same contents.
 * - Only blocks that exist at the end of the window are listed. Truncations and drops show in the fork sizes.
 *
 * Garbage collection preserves the result. For every readable LSN, compaction keeps each key's newest value at or below
 * it, except for blocks that do not exist there. A key that changed up to a readable LSN thus still has a value in the
 * window. The start of the window must be readable too, because the scan reads the fork sizes at that LSN and the
 * caller compares with its pages.
 *
 * Memory is bounded by one key block per layer in the window, plus the block ranges of one batch of results. The scan
 * yields to the event loop between time slices. If layers are flushed or compacted meanwhile, it continues in their
 * replacements from the key that it had reached.
 */

import { setImmediate as yieldToOthers } from 'node:timers/promises';
import type { BlockPosition } from '../../api/pageserver.ts';
import { StrataError } from '../../base/errors.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { UncachedError, whenCached, withoutWaiting } from '../disk/kernel-cache.ts';
import { compareKeys, KEY_KIND, nextKey, prefixRange, relationBlockKey, relationSizeKey } from '../key.ts';
import type { Key, KeyRange, RelationFork } from '../key.ts';
import type { LayerFile } from '../layers/layer-file.ts';
import type { KeyStep } from '../layers/layer-section.ts';
import type { Timeline } from '../timeline/timeline.ts';

/** The half-open range of blocks `[start, end)`. */
export type BlockRange = readonly [start: number, end: number];

export interface ForkChanges {
  readonly fork: RelationFork;
  /**
   * Ascending, disjoint ranges of the fork's changed blocks. Blocks that no longer exist at the end of the scanned LSN
   * range are omitted.
   */
  readonly ranges: readonly BlockRange[];
  /**
   * The fork's size in blocks, at the start (`before`) and at the end (`after`) of the scanned LSN range. A size is
   * undefined if the fork does not exist at that LSN. The whole field is absent if no WAL record in the range set the
   * size.
   */
  readonly size?: { readonly before: number | undefined; readonly after: number | undefined };
  /**
   * True if this relation fork has more changed blocks than one result can hold. The scan's next result continues with
   * the same fork.
   */
  readonly isContinued: boolean;
}

export interface ChangesOptions {
  readonly fromLsn: Lsn;
  /**
   * The end of the LSN range to search for changes. The timeline must already have ingested it (`Timeline.waitLsn`).
   */
  readonly toLsn: Lsn;
  /** Resumes an earlier scan for changes after this block, which is the last block that the earlier scan returned. */
  readonly after?: BlockPosition;
  /** The most ranges of changed blocks that one call of the scan's `next` returns. */
  readonly rangesMax?: number;
  /** How long the scan runs before it yields to the event loop. Tests use 0 to yield as often as possible. */
  readonly sliceMs?: number;
  readonly budget?: ScanBudget;
}

/** Limits on a scan's work. The scan decrements them, and throws TooManyChanges when one becomes negative. */
export interface ScanBudget {
  /** How many more changed blocks the scan may find before it gives up, including blocks that no longer exist. */
  keys: number;
  /**
   * How many more key blocks (the parts of a layer file that list its entries) the scan for changes may read before it
   * gives up.
   */
  keyBlocks: number;
}

export class TooManyChanges extends Error {
  override name = 'TooManyChanges';
}

/** The part of one timeline's history to search for changes: `floor < LSN <= lsn`. */
interface Window {
  readonly history: Timeline;
  readonly floor: Lsn;
  readonly lsn: Lsn;
}

const RANGES_MAX = 4096;
const SLICE_MS = 5;
const NO_RANGE = -1;
const SEARCHING = Symbol('searching');
const BLOCKS = prefixRange(KEY_KIND.relationBlock);
const SIZES = prefixRange(KEY_KIND.relationSize);
const SLRU_PAGES = prefixRange(KEY_KIND.slruPage);

/**
 * An incremental scan of the changes between two LSNs. The constructor throws `history-gone` if an LSN is no longer
 * retained, and `bad-request` if the two LSNs are not a valid range of the timeline's history.
 */
export class ChangeScan {
  readonly #timeline: Timeline;
  readonly #fromLsn: Lsn;
  readonly #toLsn: Lsn;
  readonly #rangesMax: number;
  readonly #budget: ScanBudget;
  readonly #windows: readonly Window[];
  readonly #clock: SliceClock;
  readonly #sizes: ChangedKeys;
  readonly #blocks: ChangedKeys;
  /**
   * Set if the last call of `next` returned only some of a relation fork's changed blocks. Holds that fork and its size
   * change, so that the following call can return the rest.
   */
  #open: { readonly fork: RelationFork; readonly size: ForkChanges['size'] } | undefined;

  constructor(timeline: Timeline, options: ChangesOptions) {
    const { fromLsn, toLsn, after, rangesMax = RANGES_MAX, sliceMs = SLICE_MS } = options;
    assertWindow(timeline, fromLsn, toLsn);
    this.#timeline = timeline;
    this.#fromLsn = fromLsn;
    this.#toLsn = toLsn;
    this.#rangesMax = rangesMax;
    this.#budget = options.budget ?? { keys: Infinity, keyBlocks: Infinity };
    this.#clock = new SliceClock(sliceMs);
    this.#windows = windowsOf(timeline, fromLsn, toLsn);
    this.#sizes = this.#keysOf(after === undefined ? SIZES : sizesAfter(after));
    this.#blocks = this.#keysOf(after === undefined ? BLOCKS : blocksAfter(after));
  }

  #keysOf(range: KeyRange): ChangedKeys {
    return new ChangedKeys(this.#windows, range, this.#clock, this.#budget);
  }

  /** The number of key blocks (the parts of layer files that list their entries) that the scan for changes has read. */
  get keyBlocksRead(): number {
    return this.#sizes.keyBlocksRead + this.#blocks.keyBlocksRead;
  }

  /**
   * Returns the next changed blocks of one relation fork, or undefined at the end of the scan. Forks are returned in
   * key order, and a fork with many changes takes several calls.
   */
  async next(): Promise<ForkChanges | undefined> {
    for (;;) {
      const open = this.#open ?? (await this.#nextFork());
      if (open === undefined) return undefined;
      const { fork, size } = open;
      const ranges: BlockRange[] = [];
      const isContinued = await this.#collect(fork, size === undefined ? Infinity : (size.after ?? 0), ranges);
      this.#open = isContinued ? open : undefined;
      if (ranges.length === 0 && !isContinued && size?.before === size?.after) continue;
      return { fork, ranges, ...(size === undefined ? {} : { size }), isContinued };
    }
  }

  /**
   * Returns the next size change in fork order, or undefined at the end. For callers that need only sizes; do not mix
   * with `next`.
   */
  async nextSize(): Promise<(NonNullable<ForkChanges['size']> & { readonly fork: RelationFork }) | undefined> {
    const sizes = this.#sizes;
    if (!sizes.isReady) await sizes.prepare();
    const key = sizes.current;
    if (key === undefined) return undefined;
    sizes.advance();
    return { fork: key, ...(await this.#sizesOf(key)) };
  }

  /** Returns the number of SLRU pages that changed in the scanned LSN range. */
  async slruPageCount(): Promise<number> {
    const pages = this.#keysOf(SLRU_PAGES);
    let count = 0;
    for (;;) {
      if (!pages.isReady) await pages.prepare();
      if (pages.current === undefined) return count;
      count++;
      pages.advance();
    }
  }

  async #nextFork(): Promise<{ fork: RelationFork; size: ForkChanges['size'] } | undefined> {
    const sizes = this.#sizes;
    const blocks = this.#blocks;
    if (!sizes.isReady) await sizes.prepare();
    if (!blocks.isReady) await blocks.prepare();
    const { current } = sizes;
    const isSized =
      current !== undefined && (blocks.current === undefined || compareForks(current, blocks.current) <= 0);
    const key = isSized ? current : blocks.current;
    if (key === undefined) return undefined;
    const fork: RelationFork = { spc: key.spc, db: key.db, rel: key.rel, fork: key.fork };
    if (!isSized) return { fork, size: undefined };
    sizes.advance();
    return { fork, size: await this.#sizesOf(key) };
  }

  #sizesOf(key: Key): Promise<NonNullable<ForkChanges['size']>> {
    const sizeAt = (lsn: Lsn): number | undefined => ownerOf(this.#timeline, lsn).getImage(key, lsn)?.readUInt32LE(0);
    return whenCached(() => ({ before: sizeAt(this.#fromLsn), after: sizeAt(this.#toLsn) }));
  }

  /**
   * Appends to `ranges` the changed blocks of a relation fork, ignoring block numbers from `end` on. Stops when
   * `ranges` has as many ranges as one scan result can hold. Returns true if the fork has more changed blocks.
   */
  async #collect(fork: RelationFork, end: number, ranges: BlockRange[]): Promise<boolean> {
    const blocks = this.#blocks;
    let start = NO_RANGE;
    let next = 0;
    for (;;) {
      if (!blocks.isReady) await blocks.prepare();
      const key = blocks.current;
      const blk = key !== undefined && compareForks(key, fork) === 0 ? key.blk : undefined;
      if (start !== NO_RANGE && blk === next && blk < end) {
        next++;
      } else {
        if (start !== NO_RANGE) ranges.push([start, next]);
        start = NO_RANGE;
        if (blk === undefined) return false;
        if (ranges.length >= this.#rangesMax) return true;
        if (blk < end) {
          start = blk;
          next = blk + 1;
        }
      }
      if (--this.#budget.keys < 0) throw new TooManyChanges('too many blocks have changed');
      blocks.advance();
    }
  }
}

/**
 * Returns the point at which the histories of two timelines, each up to its LSN, diverge. Returns undefined if they
 * have no common ancestor.
 */
export function commonPoint(
  a: Timeline,
  aLsn: Lsn,
  b: Timeline,
  bLsn: Lsn,
): { readonly timeline: Timeline; readonly lsn: Lsn } | undefined {
  const ofB = new Map(pathOf(b, bLsn).map(({ timeline, lsn }) => [timeline, lsn]));
  for (const { timeline, lsn } of pathOf(a, aLsn)) {
    const other = ofB.get(timeline);
    if (other !== undefined) return { timeline, lsn: Math.min(lsn, other) };
  }
  return undefined;
}

/** Returns the timeline and its ancestors, nearest first, each with the LSN up to which its history applies. */
export function pathOf(timeline: Timeline, lsn: Lsn): { timeline: Timeline; lsn: Lsn }[] {
  const inherited = timeline.ancestry().map((step) => ({ timeline: step.timeline, lsn: Math.min(lsn, step.endLsn) }));
  return [{ timeline, lsn }, ...inherited];
}

/** Iterates over the keys in `range` that have a value with `fromLsn < LSN <= toLsn`. */
export function changedKeys(timeline: Timeline, range: KeyRange, fromLsn: Lsn, toLsn: Lsn): ChangedKeys {
  const budget = { keys: Infinity, keyBlocks: Infinity };
  return new ChangedKeys(windowsOf(timeline, fromLsn, toLsn), range, new SliceClock(SLICE_MS), budget);
}

function windowsOf(timeline: Timeline, fromLsn: Lsn, toLsn: Lsn): Window[] {
  const windows: Window[] = [];
  for (const { timeline: history, lsn } of pathOf(timeline, toLsn)) {
    const floor = Math.max(fromLsn, history.branchLsn);
    if (floor < lsn) windows.push({ history, floor, lsn });
  }
  return windows;
}

/**
 * Returns the timeline that stores the state at `lsn`: either `timeline` itself or one of its ancestors. The state
 * exactly at a branch point belongs to the parent, not to the child.
 */
export function ownerOf(timeline: Timeline, lsn: Lsn): Timeline {
  let owner = timeline;
  while (owner.ancestor !== undefined && lsn <= owner.branchLsn) owner = owner.ancestor;
  return owner;
}

function assertWindow(timeline: Timeline, fromLsn: Lsn, toLsn: Lsn): void {
  if (fromLsn > toLsn) {
    throw new StrataError(
      'bad-request',
      `invalid range of changes: ${formatLsn(fromLsn)} is after ${formatLsn(toLsn)}`,
    );
  }
  if (toLsn > timeline.lastRecordLsn) {
    const end = formatLsn(timeline.lastRecordLsn);
    throw new StrataError(
      'bad-request',
      `${formatLsn(toLsn)} is after the end of timeline ${timeline.timelineId}, ${end}`,
    );
  }
  for (const lsn of [fromLsn, toLsn]) ownerOf(timeline, lsn).assertReadable(lsn);
}

function sizesAfter({ fork: { spc, db, rel, fork }, blk }: BlockPosition): KeyRange {
  const key = relationSizeKey(spc, db, rel, fork);
  return { start: blk === undefined ? nextKey(key) : key, end: SIZES.end };
}

function blocksAfter({ fork: { spc, db, rel, fork }, blk }: BlockPosition): KeyRange {
  return { start: nextKey(relationBlockKey(spc, db, rel, fork, blk ?? 0xffffffff)), end: BLOCKS.end };
}

export function compareForks(a: RelationFork, b: RelationFork): number {
  return a.spc - b.spc || a.db - b.db || a.rel - b.rel || a.fork - b.fork;
}

/** Tracks the time slice after which a scan must yield to the event loop. */
class SliceClock {
  readonly #sliceMs: number;
  #startMs = performance.now();
  #asked = 0;

  constructor(sliceMs: number) {
    this.#sliceMs = sliceMs;
  }

  get isOver(): boolean {
    return performance.now() - this.#startMs >= this.#sliceMs;
  }

  /**
   * Returns true if the time slice is used up. Unlike `isOver`, it reads the clock only on every 256th call, so it is
   * cheap enough to call for each key.
   */
  isOverNow(): boolean {
    return (this.#sliceMs === 0 || (++this.#asked & 255) === 0) && this.isOver;
  }

  async pause(): Promise<void> {
    await yieldToOthers();
    this.#startMs = performance.now();
  }
}

interface Source {
  readonly keys: Iterator<KeyStep, undefined>;
  /** The key at which this layer's iterator currently stands. */
  key: Key;
}

/** Iterates, in order and without duplicates, over the keys in a range that changed in any of the given LSN ranges. */
export class ChangedKeys {
  readonly #windows: readonly Window[];
  readonly #range: KeyRange;
  readonly #clock: SliceClock;
  readonly #budget: ScanBudget;
  /** The last key that was consumed from the iterator. */
  #taken: Key | undefined;
  /** A min-heap of the layers' key iterators, ordered by their current key. */
  #heap: Source[] = [];
  /** The key iterators, one per layer, that are still searching for their next changed key. */
  #searching: Iterator<KeyStep, undefined>[] = [];
  /**
   * Identifies the layers that the timelines had when the key iterators were created. A difference from the current
   * layers reveals a flush or compaction during the scan.
   */
  #version: readonly unknown[] = [];
  #isReady = false;
  /** Set while a key iterator waits for a part of its layer file to be loaded from the disk. */
  #loaded: Promise<void> | undefined;
  keyBlocksRead = 0;

  constructor(windows: readonly Window[], range: KeyRange, clock: SliceClock, budget: ScanBudget) {
    this.#budget = budget;
    this.#windows = windows;
    this.#range = range;
    this.#clock = clock;
  }

  /**
   * True if the next changed key has been found, and can be read from `current`. Otherwise the caller must await
   * `prepare` first.
   */
  get isReady(): boolean {
    return this.#isReady;
  }

  /** The smallest changed key that has not been consumed, or undefined at the end. */
  get current(): Key | undefined {
    return this.#heap[0]?.key;
  }

  /** Advances past the current changed key. */
  advance(): void {
    const taken = this.current;
    if (taken === undefined) return;
    this.#taken = taken;
    const heap = this.#heap;
    for (let top = heap[0]; top !== undefined && compareKeys(top.key, taken) === 0; top = heap[0]) {
      const key = this.#nextOf(top.keys);
      if (key === undefined || key === SEARCHING) {
        if (key === SEARCHING) this.#searching.push(top.keys);
        const last = heap.pop()!;
        if (heap.length > 0 && last !== top) heap[0] = last;
      } else {
        top.key = key;
      }
      sink(heap);
    }
    if (this.#searching.length > 0 || this.#clock.isOverNow()) this.#isReady = false;
  }

  async prepare(): Promise<void> {
    do {
      if (this.#loaded !== undefined) await this.#loaded;
      this.#loaded = undefined;
      if (this.#clock.isOver) await this.#clock.pause();
      if (!this.#isUpToDate()) this.#begin();
      const searching = this.#searching;
      do {
        const keys = searching.pop();
        if (keys === undefined) break;
        const key = this.#nextOf(keys);
        if (key === SEARCHING) searching.push(keys);
        else if (key !== undefined) rise(this.#heap, { keys, key });
      } while (!this.#clock.isOver && this.#loaded === undefined);
    } while (this.#searching.length > 0);
    this.#isReady = true;
  }

  /**
   * Returns the next key of one layer's iterator, or `SEARCHING` if the scan must yield to the event loop before one is
   * found.
   */
  #nextOf(keys: Iterator<KeyStep, undefined>): Key | typeof SEARCHING | undefined {
    for (;;) {
      const { value, done } = withoutWaiting(() => keys.next());
      if (value instanceof UncachedError) {
        this.#loaded = value.loaded;
        return SEARCHING;
      }
      if (value !== undefined) return value;
      if (done === true) return undefined;
      this.keyBlocksRead++;
      if (--this.#budget.keyBlocks < 0) throw new TooManyChanges('too much history has to be read');
      if (this.#clock.isOver) return SEARCHING;
    }
  }

  #begin(): void {
    const start = this.#taken === undefined ? this.#range.start : nextKey(this.#taken);
    const range = { start, end: this.#range.end };
    this.#version = this.#versionNow();
    this.#heap = [];
    this.#searching = [];
    for (const { history, floor, lsn } of this.#windows) {
      for (const layer of history.memoryLayers) {
        if (layer.lsnStart <= lsn && layer.newestLsn > floor) this.#searching.push(layer.keysWithin(range, floor, lsn));
      }
      for (const run of history.layerMap.runsWithin(floor, lsn)) {
        this.#searching.push(keysOfRun(run, range, floor, lsn));
      }
    }
  }

  #isUpToDate(): boolean {
    for (const { history } of this.#windows) history.assertRunning();
    const now = this.#versionNow();
    return now.length === this.#version.length && now.every((each, i) => each === this.#version[i]);
  }

  #versionNow(): unknown[] {
    return this.#windows.flatMap(({ history }) => [history.memoryLayers, history.layerMap.changeCount]);
  }
}

function* keysOfRun(
  layers: readonly LayerFile[],
  range: KeyRange,
  floor: Lsn,
  lsn: Lsn,
): Generator<KeyStep, undefined> {
  for (const layer of layers) {
    const { keyStart, keyEnd } = layer.description;
    if (compareKeys(keyEnd, range.start) > 0 && compareKeys(keyStart, range.end) < 0) {
      yield* layer.keysWithin(range, floor, lsn);
    }
  }
  return undefined;
}

/** Inserts a layer's key iterator into the min-heap. */
function rise(heap: Source[], source: Source): void {
  let at = heap.push(source) - 1;
  while (at > 0) {
    const parent = (at - 1) >> 1;
    if (compareKeys(heap[parent]!.key, source.key) <= 0) break;
    heap[at] = heap[parent]!;
    at = parent;
  }
  heap[at] = source;
}

/** Sifts the heap's root down to its position. */
function sink(heap: Source[]): void {
  const source = heap[0];
  if (source === undefined) return;
  let at = 0;
  for (;;) {
    let child = at * 2 + 1;
    if (child >= heap.length) break;
    if (child + 1 < heap.length && compareKeys(heap[child + 1]!.key, heap[child]!.key) < 0) child++;
    if (compareKeys(source.key, heap[child]!.key) <= 0) break;
    heap[at] = heap[child]!;
    at = child;
  }
  heap[at] = source;
}
