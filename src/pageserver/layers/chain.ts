/**
 * A chain holds the values that must be replayed to reconstruct one key, newest first, in the order that a search finds
 * them.
 */

import type { Lsn } from '../../postgres/lsn.ts';
import type { Key, KeyRange } from '../key.ts';
import { needsNoPrior } from '../value.ts';
import type { KeyBlock } from './key-block.ts';

/**
 * The reason why a search for a key's values in the layers ended:
 * - `base`: the oldest collected value is self-contained.
 * - `floor`: there are no more values above the search's lowest LSN.
 * - `absent`: an image layer shows that the key did not exist before the collected values.
 */
export type ChainEnd = 'base' | 'floor' | 'absent';

/** Receives the page images and WAL records that a search of the layers finds for one key. */
export interface Collector {
  readonly length: number;
  end: ChainEnd | undefined;
  /**
   * Adds the key's next older page image or WAL record. Returns true if no older value is needed to reconstruct the
   * key.
   */
  push(value: Buffer, lsn: Lsn): boolean;
  /**
   * Adds the key's next older value, which is entry number `entry` of a layer file's key block. Returns true if no
   * older value is needed to reconstruct the key.
   */
  pushStored(values: StoredValues, keys: KeyBlock, entry: number): boolean;
  /** Ends the search for a key's values, because it has reached the lowest LSN to be searched. */
  reachFloor(): true;
  /** Called if a layer file cannot be searched. If it returns true, the search continues with the older layers. */
  skipsLayer?(error: unknown): boolean;
  /** Discards the collected page images and WAL records, so that this object can be reused for another key. */
  clear(): void;
}

/** The value blocks of a section of a layer file. */
export interface StoredValues {
  /** Returns the value of a layer file entry, after verifying and decompressing its block. */
  valueAt(keys: KeyBlock, entry: number): Buffer;
  /** Returns the decoded block that has that value, at `keys.valueOffsets[entry]`. */
  blockOf(keys: KeyBlock, entry: number): Buffer;
  /** Returns an ID for a value block that is unique across all layers that this thread has opened. */
  blockId(number: number): number;
  /** Returns a value block's raw, unverified bytes. They are valid until the next read of any layer. */
  storedBlock(number: number): Buffer;
  /** Throws if a value block must first be downloaded or loaded from the disk. Reads nothing. */
  assertPresent(number: number): void;
}

export class Chain implements Collector {
  readonly values: Buffer[] = [];
  readonly lsns: Lsn[] = [];
  end: ChainEnd | undefined;

  get length(): number {
    return this.values.length;
  }

  push(value: Buffer, lsn: Lsn): boolean {
    this.values.push(value);
    this.lsns.push(lsn);
    if (!needsNoPrior(value[0]!)) return false;
    this.end = 'base';
    return true;
  }

  pushStored(values: StoredValues, keys: KeyBlock, entry: number): boolean {
    return this.push(values.valueAt(keys, entry), keys.lsns[entry]!);
  }

  clear(): void {
    this.values.length = 0;
    this.lsns.length = 0;
    this.end = undefined;
  }

  reachFloor(): true {
    this.end = 'floor';
    return true;
  }
}

/** A searchable part of a timeline's history: a layer, in memory or on disk. */
export interface ValueSource {
  /**
   * Collects the page images and WAL records that this layer has for `key`, with `floor < LSN <= lsn`, into `chain`. It
   * goes from newest to oldest, and stops at a value that needs no older one. Returns true if no older layer needs to
   * be searched; `chain.end` then gives the reason.
   */
  collect(key: Key, lsn: Lsn, floor: Lsn, chain: Collector): boolean;
  /** Calls `visit`, in key order, for each key in the range that has a value in this layer. */
  forEachKey(range: KeyRange, visit: (key: Key) => void): void;
}
