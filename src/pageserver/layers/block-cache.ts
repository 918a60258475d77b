/**
 * An approximate LRU cache of decoded value blocks, which reuses their memory. Freeing off-heap memory for each block
 * would make V8 collect garbage after every few megabytes read, which costs more than the reads.
 *
 * Scans use a small separate cache, so that they do not evict other readers' blocks. That cache also fits in the CPU
 * caches.
 *
 * Invariant: a block returned by `get` or `load` stays valid until the next `recycle`, however much is loaded
 * meanwhile. The memory of evicted blocks is reused only after that call. Readers call `recycle` before each read, and
 * keep no view of a block beyond the read.
 */

import assert from 'node:assert/strict';
import { counters } from '../../base/metrics.ts';
import type { Memory } from './block.ts';
import { GenerationCache } from './generation-cache.ts';

/** Allocations are rounded up to a multiple of this size, so that one block's memory can be reused for another. */
const STEP_BYTES = 2048;
/**
 * The size of the separate block cache for scans. It has room for the blocks that one page read needs from all layers,
 * because a scan's next pages need the same blocks.
 */
const SCANNED_BYTES = 2 * 1024 * 1024;

const lookups = counters(
  'strata_block_cache_lookups_total',
  "Lookups in the pageserver's block cache, by outcome (hit or miss)",
  ['outcome'],
);
const hits = lookups.of('hit');
const misses = lookups.of('miss');

export class BlockCache {
  readonly #maxBytes: number;
  readonly #blocks: GenerationCache<Buffer>;
  readonly #scanned: GenerationCache<Buffer>;
  /** Free buffers that the cache can reuse for new blocks, grouped by size. */
  readonly #free = new Map<number, ArrayBufferLike[]>();
  /**
   * The memory of blocks that were evicted since the last call of `recycle`. A reader might still be using these
   * blocks, so their memory is not reused until `recycle` is called again.
   */
  #left: ArrayBufferLike[] = [];
  /**
   * The total memory allocated by the block cache: cached blocks, reusable memory (`#free`) and recently evicted blocks
   * (`#left`).
   */
  #bytes = 0;
  #isScan = false;

  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes;
    const onDrop = (block: Buffer): unknown => this.#left.push(block.buffer);
    const scannedBytes = Math.min(SCANNED_BYTES, maxBytes / 4);
    this.#blocks = new GenerationCache(maxBytes - scannedBytes, onDrop);
    this.#scanned = new GenerationCache(scannedBytes, onDrop);
  }

  get maxBytes(): number {
    return this.#maxBytes;
  }

  has(key: number): boolean {
    return (this.#blocks.get(key) ?? this.#scanned.get(key)) !== undefined;
  }

  get(key: number): Buffer | undefined {
    const block = this.#blocks.get(key) ?? this.#scanned.get(key);
    (block === undefined ? misses : hits).value++;
    return block;
  }

  /**
   * Caches and returns the block that `decode` produces. `decode` receives an allocator, `memory`, and must call it
   * exactly once to get the block's buffer.
   */
  load(key: number, decode: (memory: Memory) => Buffer): Buffer {
    let memory: Buffer | undefined;
    try {
      const block = decode((sizeBytes) => (memory = this.#take(sizeBytes)));
      assert(block.buffer === memory?.buffer, 'a block is in the memory that was given for it');
      (this.#isScan ? this.#scanned : this.#blocks).set(key, block, block.buffer.byteLength);
      return block;
    } catch (error) {
      if (memory !== undefined) this.#left.push(memory.buffer);
      throw error;
    }
  }

  /**
   * Invalidates all previously returned blocks, so that the memory of evicted blocks can be reused. If `isScan` is
   * true, blocks that are loaded until the next call go into the separate cache for scans.
   */
  recycle(isScan = false): void {
    this.#isScan = isScan;
    if (this.#left.length === 0) return;
    for (const memory of this.#left) {
      const alike = this.#free.get(memory.byteLength);
      if (alike === undefined) this.#free.set(memory.byteLength, [memory]);
      else alike.push(memory);
    }
    this.#left = [];
  }

  /**
   * Empties the cache and its pool of free memory. Previously returned blocks stay valid, because their memory is never
   * reused.
   */
  clear(): void {
    this.#blocks.clear();
    this.#scanned.clear();
    this.#free.clear();
    this.#left = [];
    this.#bytes = 0;
  }

  #take(sizeBytes: number): Buffer {
    const roundBytes = Math.ceil(sizeBytes / STEP_BYTES) * STEP_BYTES;
    const free = this.#free.get(roundBytes)?.pop();
    if (free !== undefined) return Buffer.from(free, 0, sizeBytes);
    this.#bytes += roundBytes;
    this.#dropFree();
    return Buffer.allocUnsafeSlow(roundBytes).subarray(0, sizeBytes);
  }

  /** Releases pooled memory until the cache's total size is within its limit. */
  #dropFree(): void {
    for (const [sizeBytes, alike] of this.#free) {
      for (; this.#bytes > this.#maxBytes && alike.length > 0; alike.pop()) this.#bytes -= sizeBytes;
      if (this.#bytes <= this.#maxBytes) return;
      this.#free.delete(sizeBytes);
    }
  }
}
