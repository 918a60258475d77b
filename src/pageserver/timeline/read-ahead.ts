/**
 * A read that is aborted for a missing layer block has started to load only that block. Read-ahead searches for the
 * keys that will be read next, and starts to load all blocks that they need, so that the loads run concurrently.
 */

import { UncachedError } from '../disk/kernel-cache.ts';
import { LayerAbsentError } from '../layers/block.ts';
import type { ChainEnd, Collector, StoredValues } from '../layers/chain.ts';
import type { KeyBlock } from '../layers/key-block.ts';
import { needsNoPrior } from '../value.ts';

/** The most layers whose downloads one search starts. This is half of the concurrent downloads of a pageserver. */
const LAYERS_AHEAD_MAX = 8;

/** Returns true if a read was aborted because layer data must first be loaded from the disk or the object store. */
export function isMiss(error: unknown): error is UncachedError | LayerAbsentError {
  return error instanceof UncachedError || error instanceof LayerAbsentError;
}

/** Follows a search of the layers without reading any value. */
abstract class Follower implements Collector {
  length = 0;
  end: ChainEnd | undefined;

  push(value: Buffer): boolean {
    return this.#added(value[0]!);
  }

  pushStored(_values: StoredValues, keys: KeyBlock, entry: number): boolean {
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

  #added(kind: number): boolean {
    this.length++;
    if (!needsNoPrior(kind)) return false;
    this.end = 'base';
    return true;
  }
}

/** Starts to load the blocks that hold the values of a search. */
export class BlockLoader extends Follower {
  readonly #blockIds = new Set<number>();

  override pushStored(values: StoredValues, keys: KeyBlock, entry: number): boolean {
    const number = keys.valueBlocks[entry]!;
    const blockId = values.blockId(number);
    if (!this.#blockIds.has(blockId)) {
      this.#blockIds.add(blockId);
      try {
        values.assertPresent(number);
      } catch (error) {
        if (!isMiss(error)) throw error;
      }
    }
    return super.pushStored(values, keys, entry);
  }
}

/**
 * Starts to download the index and the key block of the layers that a search may reach, or all of a small layer. The
 * search itself would wait for one layer after the other. This one skips layers, so its result says nothing about the
 * key, and must not be cached.
 */
export class IndexLoader extends Follower {
  #skippedCount = 0;

  skipsLayer(error: unknown): boolean {
    return error instanceof LayerAbsentError && ++this.#skippedCount < LAYERS_AHEAD_MAX;
  }
}
