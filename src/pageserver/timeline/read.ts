/**
 * Reads from history. A key's value at an LSN is its newest image at or below that LSN, with the later changes replayed
 * on it.
 *
 * The search goes from newest to oldest: memory layers, layer files, then the ancestor at the branch point. It ends at
 * a self-contained value, or at a value cached by an earlier read (PageCache). A read is synchronous, so it sees one
 * consistent state.
 *
 * A change that cannot be replayed fails the read, and no partial result is cached or served.
 *
 * Pages are built directly in the response buffer. Only pages that needed many changes are cached. Other pages are
 * rebuilt as fast as they could be copied, and a scan would evict the valuable entries.
 */

import type { Lsn } from '../../postgres/lsn.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { compareKeys, makeKey, KEY_KIND, relationSizeKey } from '../key.ts';
import type { Key, KeyRange, RelationFork } from '../key.ts';
import type { BlockCache } from '../layers/block-cache.ts';
import { LayerAbsentError } from '../layers/block.ts';
import { Chain } from '../layers/chain.ts';
import type { Collector } from '../layers/chain.ts';
import { firstHash, secondHash } from '../layers/key-filter.ts';
import type { KeyFilter } from '../layers/key-filter.ts';
import type { LayerMap } from '../layers/layer-map.ts';
import type { MemoryLayer } from '../layers/memory-layer.ts';
import { BlockLoader, IndexLoader, isMiss } from './read-ahead.ts';
import { SMALL_VALUE_BYTES } from './page-cache.ts';
import type { PageCache } from './page-cache.ts';
import { IMAGE_HEADER_BYTES, VALUE_KIND } from '../value.ts';
import { versionAt, type WalVersions } from './wal-versions.ts';

/** One timeline's own history, excluding its ancestors. */
export interface History {
  /** An ID that this process never reuses for another timeline. */
  readonly number: number;
  /** Values above this LSN are not yet visible to readers, and may still be discarded. */
  readonly lastRecordLsn: Lsn;
  /** The timeline's memory layers, newest first. */
  readonly memoryLayers: readonly MemoryLayer[];
  readonly layerMap: LayerMap;
  /**
   * Called when a page of this history has needed a long chain of `count` records. `inheritedLsn` is the LSN of the
   * read if the reader is a descendant.
   */
  noteReplay?(count: number, inheritedLsn: Lsn | undefined): void;
}

/**
 * One timeline that a read searches (the timeline itself or an ancestor), with the LSN up to which it applies. A read
 * may iterate over hundreds of these objects. For V8 to do that fast, they must all have the same fields in the same
 * order.
 */
export interface LineageStep {
  readonly history: History;
  /** The LSN up to which this history is inherited, or Infinity for the timeline being read. */
  readonly endLsn: Lsn;
  /** A Bloom filter of this timeline's keys up to `endLsn`. If undefined, the timeline may have any key. */
  readonly filter: KeyFilter | undefined;
  /**
   * Bloom filters that each cover the keys of several consecutive ancestor timelines, starting with this one. The
   * filter that covers the most timelines is first. If a filter excludes a key, a read can skip those timelines, and
   * continue at index `next` in the list of ancestors.
   */
  readonly groups: readonly { readonly filter: KeyFilter; readonly next: number }[];
}

/** The timelines that a read searches: the timeline itself, followed by its ancestors, nearest first. */
export type Lineage = readonly LineageStep[];

/**
 * Applies a stored change with LSN `lsn` to a page in place, and throws if it cannot. The change is a WAL record or a
 * derived change (value.ts). If the record initializes the page, the page's previous contents do not matter.
 */
export type Replay = (page: Buffer, value: Buffer, lsn: Lsn, pgVersion: PgVersion) => void;

/** One result of a scan over a key range: a key that exists, and its complete value. */
export type KeyImage = [key: Key, image: Buffer];

/** Receives the stored images and WAL records from which each of a range of pages is built. */
export interface PageCollector extends Collector {
  /** Marks the end of the current page's WAL records. They are to be replayed on the page image `base`, if given. */
  endPage(base: Buffer | undefined): void;
}

/**
 * The cached size of a relation fork at one LSN of a timeline. Ingest has already reached that LSN, so the size cannot
 * change.
 */
interface KnownSize extends RelationFork {
  readonly number: number;
  readonly lsn: Lsn;
  readonly blocks: number;
}

/** A page is cached if at least this many stored images and WAL records were needed to build it. */
const CACHED_CHANGES_MIN = 8;
/** A page counts as having a long chain of records above this length. Compaction would store an image of it. */
const LONG_CHAIN_RECORDS = 20;
/**
 * The fewest pages in one request for it to count as part of a sequential scan, which bypasses the main block cache.
 */
const SCAN_COUNT_MIN = 16;
/** The most keys that a scan of a key range reads ahead after a miss. */
const KEYS_AHEAD_MAX = 1024;

export class HistoryReader {
  readonly #cache: PageCache;
  readonly #blocks: BlockCache;
  readonly #replay: Replay;
  // The results of the last search for a key (`#find`): the changes to replay, and the image to replay them on. Reads
  // are synchronous, so all reads can share these fields.
  readonly #chain = new Chain();
  #base: Buffer | undefined;
  #owner: History | undefined;
  #ownerLsn: Lsn = 0;
  readonly #sizes: (KnownSize | undefined)[] = Array.from({ length: 256 }, () => undefined);

  /** Creates a reader of page history. Every layer that it reads must use `blocks` as its block cache. */
  constructor(cache: PageCache, blocks: BlockCache, replay: Replay) {
    this.#cache = cache;
    this.#blocks = blocks;
    this.#replay = replay;
  }

  /**
   * Returns the value at `lsn`, or undefined if the key does not exist there. The result may be shared, and must not be
   * modified.
   */
  read(lineage: Lineage, key: Key, lsn: Lsn, versions: WalVersions): Buffer | undefined {
    this.#blocks.recycle();
    if (!this.#find(lineage, key, lsn, this.#chain)) return this.#base;
    let image = this.#oldestImage();
    if (image === undefined || this.#chain.values.length > 1) {
      if (this.#isGone()) return undefined;
      image = Buffer.allocUnsafeSlow(BLOCK_SIZE);
      buildPage(image, this.#chain, this.#base, this.#replay, versions);
      this.#keep(key, image);
    } else {
      // Copy the page image, because it points into a layer block or an in-memory layer whose memory will be reused.
      image = Buffer.from(image);
      if (image.length <= SMALL_VALUE_BYTES) this.#keep(key, image);
    }
    return image;
  }

  /**
   * Collects the values needed to read the key at `lsn`. Stores the newest image, if any, in `#base`, and later changes
   * in `chain`. Returns true if `chain` has changes to replay; without a `#base`, replay starts from the oldest value
   * in `chain`. Returns false if `#base` alone is the result, in which case undefined means that the key does not
   * exist.
   */
  #find(lineage: Lineage, key: Key, lsn: Lsn, chain: Collector): boolean {
    chain.clear();
    let owner: History | undefined;
    let ownerLsn: Lsn = 0;
    let base: Buffer | undefined;
    this.#base = undefined;
    const isFiltered = lineage.length > 2 && key.kind !== KEY_KIND.walIndex;
    const first = isFiltered ? firstHash(key) : 0;
    const second = isFiltered ? secondHash(key) : 0;
    for (let i = 0; i < lineage.length; i++) {
      const { history, endLsn, filter, groups } = lineage[i]!;
      if (isFiltered) {
        const next = groups.length === 0 ? i : skipGroups(groups, i, first, second);
        if (next > i) {
          i = next - 1;
          continue;
        }
        if (filter !== undefined && !filter.mayHave(first, second)) continue;
      }
      const at = lsn < endLsn ? lsn : endLsn;
      const cached = this.#cache.find(history.number, key, at);
      if (cached !== undefined && cached.toLsn >= at) {
        if (owner === undefined) {
          this.#base = cached.image;
          return false;
        }
        base = cached.image;
        chain.end = 'floor';
      } else {
        const isOver = collect(history, key, at, cached === undefined ? -1 : cached.toLsn, chain);
        if (owner === undefined && chain.length > 0) {
          owner = history;
          ownerLsn = at;
        }
        if (cached !== undefined && (!isOver || chain.end === 'floor')) {
          base = cached.image;
          chain.end = 'floor';
          if (owner === undefined) {
            cached.toLsn = Math.min(at, history.lastRecordLsn);
            this.#base = base;
            return false;
          }
        }
      }
      if (chain.end !== undefined) break;
    }
    this.#base = base;
    this.#owner = owner;
    this.#ownerLsn = ownerLsn;
    return owner !== undefined;
  }

  /** Returns the payload of the oldest value found for the key, if that value is an image. */
  #oldestImage(): Buffer | undefined {
    const oldest = this.#chain.values.at(-1);
    return oldest?.[0] === VALUE_KIND.image ? oldest.subarray(IMAGE_HEADER_BYTES) : undefined;
  }

  /** Returns true if the newest value found for the key is a tombstone. */
  #isGone(): boolean {
    return this.#chain.values[0]![0] === VALUE_KIND.tombstone;
  }

  /**
   * Caches the value that was just rebuilt, if its LSN is already visible to readers. `image` must never be modified
   * afterwards.
   */
  #keep(key: Key, image: Buffer): void {
    const owner = this.#owner!;
    const fromLsn = this.#chain.lsns[0]!;
    if (fromLsn > owner.lastRecordLsn) return;
    this.#cache.put(owner.number, key, fromLsn, Math.min(this.#ownerLsn, owner.lastRecordLsn), image);
  }

  /** Writes `count` pages to `out` from `offset` on. Pages past the fork's end at `lsn` are zeroes. */
  readPages(
    lineage: Lineage,
    fork: RelationFork,
    firstBlk: number,
    count: number,
    lsn: Lsn,
    versions: WalVersions,
    out: Buffer,
    offset: number,
  ): void {
    const { spc, db, rel, fork: forkNumber } = fork;
    const size = this.#sizeOf(lineage, fork, lsn, versions);
    const end = Math.max(firstBlk, Math.min(firstBlk + count, size));
    const isScan = this.isScan(lineage, fork, count, lsn, versions);
    const chain = this.#chain;
    let at = offset;
    for (let blk = firstBlk; blk < end; blk++, at += BLOCK_SIZE) {
      const key = makeKey(KEY_KIND.relationBlock, spc, db, rel, forkNumber, blk);
      const page = out.subarray(at, at + BLOCK_SIZE);
      this.#blocks.recycle(isScan);
      this.#find(lineage, key, lsn, chain);
      buildPage(page, chain, this.#base, this.#replay, versions);
      if (chain.length >= CACHED_CHANGES_MIN) this.#keep(key, Buffer.from(page));
      this.#noteChain(lineage, chain.length);
    }
    out.fill(0, at, offset + count * BLOCK_SIZE);
  }

  /** Call after a search that collected `length` values. */
  #noteChain(lineage: Lineage, length: number): void {
    if (length <= LONG_CHAIN_RECORDS) return;
    this.#owner?.noteReplay?.(length, this.#owner === lineage[0]!.history ? undefined : this.#ownerLsn);
  }

  /** Searches as `readPages` does, but passes each page's values to `collector` instead of building the page. */
  collectPages(
    lineage: Lineage,
    fork: RelationFork,
    firstBlk: number,
    count: number,
    lsn: Lsn,
    versions: WalVersions,
    collector: PageCollector,
  ): void {
    const { spc, db, rel, fork: forkNumber } = fork;
    const size = this.#sizeOf(lineage, fork, lsn, versions);
    for (let blk = firstBlk; blk < firstBlk + count; blk++) {
      const key = makeKey(KEY_KIND.relationBlock, spc, db, rel, forkNumber, blk);
      if (blk < size) this.#find(lineage, key, lsn, collector);
      if (blk < size) this.#noteChain(lineage, collector.length);
      collector.endPage(blk < size ? this.#base : undefined);
    }
  }

  /** Passes the values of a key with `floor < LSN <= lsn` to `collector`, newest first, until it ends the search. */
  collectChanges(lineage: Lineage, key: Key, floor: Lsn, lsn: Lsn, collector: Collector): void {
    this.#blocks.recycle(true);
    for (const { history, endLsn } of lineage) {
      if (endLsn <= floor || collect(history, key, Math.min(lsn, endLsn), floor, collector)) return;
    }
  }

  /**
   * Returns true if a read of `count` pages counts as part of a scan: it is a large read, and the fork is larger than a
   * quarter of the block cache. As in Postgres' buffer manager, such a scan bypasses the main cache.
   */
  isScan(lineage: Lineage, fork: RelationFork, count: number, lsn: Lsn, versions: WalVersions): boolean {
    if (count < SCAN_COUNT_MIN) return false;
    return this.#sizeOf(lineage, fork, lsn, versions) * BLOCK_SIZE > this.#blocks.maxBytes / 4;
  }

  /**
   * Returns the fork's size in blocks at `lsn`, or 0 if it does not exist. Recent results are cached, because a compute
   * requests many pages at the same LSN.
   */
  #sizeOf(lineage: Lineage, { spc, db, rel, fork }: RelationFork, lsn: Lsn, versions: WalVersions): number {
    const { number } = lineage[0]!.history;
    const slot = (Math.imul(rel ^ (number << 5), 0x9e3779b1) >>> 24) ^ fork;
    const retained = this.#sizes[slot];
    if (
      retained !== undefined &&
      retained.rel === rel &&
      retained.lsn === lsn &&
      retained.number === number &&
      retained.fork === fork &&
      retained.db === db &&
      retained.spc === spc
    ) {
      return retained.blocks;
    }
    const blocks = this.read(lineage, relationSizeKey(spc, db, rel, fork), lsn, versions)?.readUInt32LE(0) ?? 0;
    const isVisible = lineage.every(({ history, endLsn }) => Math.min(lsn, endLsn) <= history.lastRecordLsn);
    if (isVisible) this.#sizes[slot] = { number, spc, db, rel, fork, lsn, blocks };
    return blocks;
  }

  /** Returns the keys in the range that exist at `lsn`, with their values, in key order. */
  scan(lineage: Lineage, range: KeyRange, lsn: Lsn, versions: WalVersions): KeyImage[] {
    const found: KeyImage[] = [];
    const keys = candidateKeys(lineage, range, lsn);
    let at = 0;
    try {
      for (; at < keys.length; at++) {
        const image = this.read(lineage, keys[at]!, lsn, versions);
        if (image !== undefined) found.push([keys[at]!, image]);
      }
    } catch (error) {
      if (isMiss(error)) this.readAhead(lineage, keys.slice(at, at + KEYS_AHEAD_MAX), lsn);
      throw error;
    }
    return found;
  }

  /** Starts to load the layer blocks that reads of the keys will need (read-ahead.ts). Never throws. */
  readAhead(lineage: Lineage, keys: readonly Key[], lsn: Lsn): void {
    const loader = new BlockLoader();
    let unindexed: Key | undefined;
    for (const key of keys) {
      try {
        this.#find(lineage, key, lsn, loader);
      } catch (error) {
        // A miss has started its load. Any other error occurs again when the key is read.
        if (error instanceof LayerAbsentError) unindexed ??= key;
      }
    }
    if (unindexed !== undefined) loadIndexes(lineage, unindexed, lsn);
  }
}

/** Starts the downloads that a search for the key may need to find its values. Never throws. */
function loadIndexes(lineage: Lineage, key: Key, lsn: Lsn): void {
  const loader = new IndexLoader();
  try {
    for (const { history, endLsn, filter } of lineage) {
      if (filter?.mayHave(firstHash(key), secondHash(key)) === false) continue;
      if (collect(history, key, Math.min(lsn, endLsn), -1, loader)) return;
    }
  } catch {
    // The read of the key gets the same error, if it reaches that layer.
  }
}

/**
 * Builds a page in `page` by replaying the changes in `values`, oldest first. Replay starts from the oldest value if
 * that is a page image, and otherwise from `base`. A page that was never written is all zeros.
 */
export function buildPage(
  page: Buffer,
  { values, lsns }: Chain,
  base: Buffer | undefined,
  replay: Replay,
  versions: WalVersions,
): void {
  let next = values.length - 1;
  const oldestKind = next < 0 ? undefined : values[next]![0];
  if (oldestKind === VALUE_KIND.image) {
    values[next--]!.copy(page, 0, IMAGE_HEADER_BYTES);
  } else if (oldestKind === VALUE_KIND.tombstone) {
    page.fill(0);
    next--;
  } else if (base !== undefined) {
    base.copy(page);
  } else if (oldestKind !== VALUE_KIND.initRecord) {
    page.fill(0);
  }
  for (; next >= 0; next--) replay(page, values[next]!, lsns[next]!, versionAt(versions, lsns[next]!));
}

/**
 * Skips the largest group of ancestor timelines whose combined Bloom filter rules out the key. Returns the position in
 * the list of ancestors at which the search continues. This is the current position, `step`, if no filter rules out the
 * key.
 */
function skipGroups(groups: LineageStep['groups'], step: number, first: number, second: number): number {
  for (let i = 0; i < groups.length; i++) {
    const { filter, next } = groups[i]!;
    if (!filter.mayHave(first, second)) return next;
  }
  return step;
}

function collect(history: History, key: Key, lsn: Lsn, floor: Lsn, chain: Collector): boolean {
  for (const layer of history.memoryLayers) {
    if (layer.lsnStart <= lsn && layer.collect(key, lsn, floor, chain)) return true;
  }
  return history.layerMap.collect(key, lsn, floor, chain);
}

/**
 * Returns every key in the range that may exist at `lsn`, sorted and without duplicates. Some of them may not exist.
 */
export function candidateKeys(lineage: Lineage, range: KeyRange, lsn: Lsn): Key[] {
  const keys: Key[] = [];
  let sourceCount = 0;
  let miss: Error | undefined;
  for (const { history, endLsn } of lineage) {
    const at = Math.min(lsn, endLsn);
    const sources = [
      ...history.memoryLayers.filter((layer) => layer.lsnStart <= at),
      ...history.layerMap.overlapping(range, at),
    ];
    for (const source of sources) {
      try {
        source.forEachKey(range, (key) => keys.push(key));
      } catch (error) {
        if (!isMiss(error)) throw error;
        // Visit the remaining layers too, so that all of them load concurrently.
        miss ??= error;
      }
    }
    sourceCount += sources.length;
  }
  if (miss !== undefined) throw miss;
  if (sourceCount <= 1) return keys;
  keys.sort(compareKeys);
  return keys.filter((key, i) => i === 0 || compareKeys(keys[i - 1]!, key) !== 0);
}
