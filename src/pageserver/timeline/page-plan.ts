/**
 * A *page plan* is a buffer with all the stored images and WAL records that are needed to build a range of pages, so
 * that another thread can build them. That thread needs no files or timeline state, so compaction and eviction cannot
 * affect it.
 *
 * The main thread searches the history as for any read. It copies values from memory layers, and copies layer blocks in
 * their stored form. `PlanRunner` does the checksums, decompression and redo.
 *
 * A plan never leaves the process. It is a sequence of items, with little-endian numbers. Each page has its values,
 * newest first, and then an end item:
 *
 *   0 end of page
 *   1 value         f64 LSN, u32 length, the value (value.ts)
 *   2 block         f64 block ID, u32 length, the stored block (layers/block.ts); once, before its first use
 *   3 stored value  f64 LSN, f64 block ID, u32 offset and u32 length in the decoded block, u8 kind of the value
 */

import assert from 'node:assert/strict';
import type { Lsn } from '../../postgres/lsn.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import type { WalVersions } from './wal-versions.ts';
import { BlockCache } from '../layers/block-cache.ts';
import { BLOCK_TYPE, decodeBlock } from '../layers/block.ts';
import { Chain } from '../layers/chain.ts';
import type { ChainEnd, StoredValues } from '../layers/chain.ts';
import { viewOf } from '../layers/copy-bytes.ts';
import type { KeyBlock } from '../layers/key-block.ts';
import type { WriteBuffer } from '../layers/write-buffer.ts';
import { encodeImage, needsNoPrior } from '../value.ts';
import { buildPage } from './read.ts';
import type { PageCollector, Replay } from './read.ts';

const ITEM = { end: 0, value: 1, block: 2, storedValue: 3 } as const;
const BYTES_HEADER_BYTES = 1 + 8 + 4;
const STORED_VALUE_BYTES = 1 + 8 + 8 + 4 + 4 + 1;
/**
 * The size of a worker thread's cache of decoded layer blocks. Only the quarter that `BlockCache` reserves for scans is
 * used.
 */
const BLOCK_CACHE_BYTES = 8 * 1024 * 1024;

export class PlanWriter implements PageCollector {
  length = 0;
  end: ChainEnd | undefined;
  readonly #out: WriteBuffer;
  readonly #blockIds = new Set<number>();
  #lastBlockId = -1;

  constructor(out: WriteBuffer) {
    this.#out = out;
  }

  push(value: Buffer, lsn: Lsn): boolean {
    this.#addBytes(ITEM.value, lsn, value);
    return this.#added(value[0]!);
  }

  pushStored(values: StoredValues, keys: KeyBlock, entry: number): boolean {
    const number = keys.valueBlocks[entry]!;
    const blockId = values.blockId(number);
    if (blockId !== this.#lastBlockId && !this.#blockIds.has(blockId)) {
      this.#addBytes(ITEM.block, blockId, values.storedBlock(number));
      this.#blockIds.add(blockId);
    }
    this.#lastBlockId = blockId;
    const out = this.#out;
    out.ensure(STORED_VALUE_BYTES);
    const { view, length: at } = out;
    view.setUint8(at, ITEM.storedValue);
    view.setFloat64(at + 1, keys.lsns[entry]!, true);
    view.setFloat64(at + 9, blockId, true);
    view.setUint32(at + 17, keys.valueOffsets[entry]!, true);
    view.setUint32(at + 21, keys.valueLengths[entry]!, true);
    view.setUint8(at + 25, keys.kinds[entry]!);
    out.length += STORED_VALUE_BYTES;
    return this.#added(keys.kinds[entry]!);
  }

  reachFloor(): true {
    this.end = 'floor';
    return true;
  }

  clear(): void {
    this.length = 0;
    this.end = undefined;
  }

  endPage(base: Buffer | undefined): void {
    if (base !== undefined) this.#addBytes(ITEM.value, 0, encodeImage(base));
    const out = this.#out;
    out.ensure(1);
    out.view.setUint8(out.length++, ITEM.end);
  }

  #added(kind: number): boolean {
    this.length++;
    if (!needsNoPrior(kind)) return false;
    this.end = 'base';
    return true;
  }

  #addBytes(item: number, number: number, bytes: Buffer): void {
    const out = this.#out;
    out.ensure(BYTES_HEADER_BYTES + bytes.length);
    out.view.setUint8(out.length, item);
    out.view.setFloat64(out.length + 1, number, true);
    out.view.setUint32(out.length + 9, bytes.length, true);
    out.length += BYTES_HEADER_BYTES;
    out.append(bytes);
  }
}

export class PlanRunner {
  readonly #replay: Replay;
  /** A cache of decoded layer blocks, because consecutive page requests of a sequential scan need the same blocks. */
  readonly #blocks = new BlockCache(BLOCK_CACHE_BYTES);
  readonly #chain = new Chain();

  constructor(replay: Replay) {
    this.#replay = replay;
  }

  /**
   * Builds pages into `out` from the images and WAL records that the main thread collected in `plan`. Throws if a layer
   * block is corrupt or a record cannot be replayed, and `out` is then invalid.
   */
  run(plan: Buffer, versions: WalVersions, out: Buffer): void {
    const view = viewOf(plan);
    const chain = this.#chain;
    const stored = new Map<number, Buffer>();
    let outAt = 0;
    chain.clear();
    this.#blocks.recycle(true);
    for (let at = 0; at < plan.length;) {
      const item = view.getUint8(at);
      if (item === ITEM.end) {
        buildPage(out.subarray(outAt, (outAt += BLOCK_SIZE)), chain, undefined, this.#replay, versions);
        chain.clear();
        this.#blocks.recycle(true);
        at++;
      } else if (item === ITEM.storedValue) {
        const block = this.#block(view.getFloat64(at + 9, true), stored);
        const start = view.getUint32(at + 17, true);
        const end = start + view.getUint32(at + 21, true);
        assert(
          end <= block.length && block[start] === view.getUint8(at + 25),
          'a block has the value that its key names',
        );
        chain.push(block.subarray(start, end), view.getFloat64(at + 1, true));
        at += STORED_VALUE_BYTES;
      } else {
        const number = view.getFloat64(at + 1, true);
        const start = at + BYTES_HEADER_BYTES;
        at = start + view.getUint32(at + 9, true);
        if (item === ITEM.value) chain.push(plan.subarray(start, at), number);
        else stored.set(number, plan.subarray(start, at));
      }
    }
    assert(outAt === out.length, 'a plan has as many pages as were requested');
  }

  #block(id: number, stored: ReadonlyMap<number, Buffer>): Buffer {
    const blocks = this.#blocks;
    return (
      blocks.get(id) ?? blocks.load(id, (memory) => decodeBlock(stored.get(id)!, BLOCK_TYPE.values, 'plan', 0, memory))
    );
  }
}
