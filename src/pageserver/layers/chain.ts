/**
 * What has to be replayed to get one key's value: its values, newest first, as they are found on the way from new to old.
 */

import type { Lsn } from '../../postgres/lsn.ts';
import type { Key, KeyRange } from '../key.ts';
import { needsNoPrior } from '../value.ts';
import type { KeyBlock } from './key-block.ts';

/**
 * Why the search is over. base: the last (oldest) value needs nothing before it. floor: nothing more above the floor. absent: an image
 * layer says that the key does not exist before these values.
 */
export type ChainEnd = 'base' | 'floor' | 'absent';

/** Receives the values that a search finds. */
export interface Collector {
  readonly length: number;
  end: ChainEnd | undefined;
  /** Adds an older value; true when the search is over. */
  push(value: Buffer, lsn: Lsn): boolean;
  /** As `push`, for the value of an entry in a layer file. */
  pushStored(values: StoredValues, keys: KeyBlock, entry: number): boolean;
  /** Ends the search at the floor. */
  reachFloor(): true;
  /** For another search. */
  clear(): void;
}

/** The value blocks of a section of a layer file. */
export interface StoredValues {
  /** The entry's value, from its verified and decompressed block. */
  valueAt(keys: KeyBlock, entry: number): Buffer;
  /** Identifies a value block among those of all layers that this thread has opened. */
  blockId(number: number): number;
  /** A value block as it is in the file, not verified. Valid until the next read of any layer. */
  storedBlock(number: number): Buffer;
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

/** A piece of a timeline's history that can be searched: a layer, in memory or on disk. */
export interface ValueSource {
  /**
   * Adds the key's values with `floor < LSN <= lsn` to the chain, newest first, until one needs nothing before it. True when the
   * search is over; the chain says why.
   */
  collect(key: Key, lsn: Lsn, floor: Lsn, chain: Collector): boolean;
  /** Calls back with the keys in the range that have any value here, in order. */
  forEachKey(range: KeyRange, visit: (key: Key) => void): void;
}
