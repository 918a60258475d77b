/**
 * Reads the stored changes of pages, for the history of commits and rows. Layers keep each WAL record under the pages
 * that it changes, so the changes of one table are found without reading those of others.
 *
 * A scan yields to the event loop between time slices, and continues after a layer was downloaded or repaired.
 */
import { setImmediate as yieldToOthers } from 'node:timers/promises';
import type { HistoryRange } from '../../../api/history/commits.ts';
import type { Lsn } from '../../../postgres/lsn.ts';
import { type Key, type KeyRange, nextKey } from '../../key.ts';
import type { ChainEnd, Collector, StoredValues } from '../../layers/chain.ts';
import type { KeyBlock } from '../../layers/key-block.ts';
import type { Timeline } from '../../timeline/timeline.ts';
import { type ChangedKeys, changedKeys, ownerOf } from '../changes.ts';

/** The changes with `fromLsn < LSN <= toLsn`, and of those only the ones that `includes` accepts. */
export interface ScanRange {
  readonly fromLsn: Lsn;
  readonly toLsn: Lsn;
  readonly includes?: ((lsn: Lsn) => boolean) | undefined;
}

/**
 * Consecutive values of one key, newest first. They are valid only until the next read of any timeline. Value `i` lies
 * in `blocks[i]`, from `starts[i]` to `ends[i]`, because a view of each would take longer to create than to examine.
 */
export interface Piece {
  readonly lsns: readonly Lsn[];
  readonly blocks: readonly Buffer[];
  readonly starts: readonly number[];
  readonly ends: readonly number[];
  valueAt(i: number): Buffer;
}

const SLICE_MS = 4;
const KEYS_AT_ONCE = 256;
/** Bounds the time that a frequently changed page takes between two yields. */
const PIECE_VALUES_MAX = 4096;

/** All scans together get one time slice per iteration of the event loop. */
let lastTurn: Promise<void> = Promise.resolve();

export class HistoryScan {
  readonly timeline: Timeline;
  readonly #repairing: <T>(read: () => T) => Promise<Awaited<T>>;
  readonly #signal: AbortSignal | undefined;
  #sliceEndMs = performance.now() + SLICE_MS;

  constructor(timeline: Timeline, repairing: <T>(read: () => T) => Promise<T>, signal?: AbortSignal) {
    this.timeline = timeline;
    this.#repairing = repairing as <T>(read: () => T) => Promise<Awaited<T>>;
    this.#signal = signal;
  }

  /** Searches the retained part of a range. Starts again if it fails because garbage collection has overtaken it. */
  async inRetained<Range extends HistoryRange, T>(range: Range, search: (range: Range) => Promise<T>): Promise<T> {
    for (;;) {
      this.#signal?.throwIfAborted();
      const { oldestLsn } = this.timeline;
      try {
        return await search({ ...range, fromLsn: Math.max(range.fromLsn, Math.min(oldestLsn, range.toLsn)) });
      } catch (error) {
        if (this.timeline.oldestLsn === oldestLsn) throw error;
      }
    }
  }

  /** Runs `read` again each time that a layer aborts it, so it must have no effect before its last read. */
  async read<T>(read: () => T): Promise<Awaited<T>> {
    if (performance.now() > this.#sliceEndMs) {
      await (lastTurn = lastTurn.then(() => yieldToOthers()));
      this.#signal?.throwIfAborted();
      this.#sliceEndMs = performance.now() + SLICE_MS;
    }
    return this.#repairing(read);
  }

  /** Returns the timeline that stores the state at `lsn`. */
  at(lsn: Lsn): Timeline {
    return ownerOf(this.timeline, lsn);
  }

  /** Yields the keys that have changed, in order. */
  async *keys({ start, end }: KeyRange, { fromLsn, toLsn }: ScanRange): AsyncGenerator<Key> {
    let open: ChangedKeys | undefined;
    const readSome = async (): Promise<Key[]> => {
      const keys = open ?? changedKeys(this.timeline, { start, end }, fromLsn, toLsn);
      open = undefined;
      const found: Key[] = [];
      // Layers may have been replaced since the last call, which only `prepare` notices.
      for (await keys.prepare(); found.length < KEYS_AT_ONCE; keys.advance()) {
        if (!keys.isReady) await keys.prepare();
        if (keys.current === undefined) break;
        found.push(keys.current);
      }
      open = keys;
      return found;
    };
    for (;;) {
      const found = await this.read(readSome);
      yield* found;
      if (found.length < KEYS_AT_ONCE) return;
      start = nextKey(found.at(-1)!);
    }
  }

  /** Passes the values of a key to `use`, the newest piece first, until it returns true. `use` runs within `read`. */
  async values(key: Key, range: ScanRange, use: (piece: Piece) => boolean | void): Promise<void> {
    for (let { toLsn } = range; toLsn > range.fromLsn;) {
      toLsn = await this.read(() => {
        const piece = this.#collect(key, { ...range, toLsn }, PIECE_VALUES_MAX);
        return piece.length > 0 && use(piece) === true ? 0 : piece.restLsn;
      });
    }
  }

  /** Returns all values of a key. Call it within `read`. */
  allValues(key: Key, range: ScanRange): Piece {
    return this.#collect(key, range, Infinity);
  }

  #collect(key: Key, { fromLsn, toLsn, includes }: ScanRange, countMax: number): PieceCollector {
    const piece = new PieceCollector(includes, countMax);
    this.at(fromLsn).assertReadable(fromLsn);
    this.timeline.collectChanges(key, fromLsn, toLsn, piece);
    return piece;
  }
}

/** Unlike a `Chain`, it continues past images. The values of one LSN stay in one piece. */
class PieceCollector implements Collector, Piece {
  readonly lsns: Lsn[] = [];
  readonly blocks: Buffer[] = [];
  readonly starts: number[] = [];
  readonly ends: number[] = [];
  end: ChainEnd | undefined;
  /** The LSN of the newest value that did not fit, or 0. */
  restLsn: Lsn = 0;
  readonly #includes: ScanRange['includes'];
  #room: number;
  #lastLsn: Lsn = 0;

  constructor(includes: ScanRange['includes'], countMax: number) {
    this.#includes = includes;
    this.#room = countMax;
  }

  get length(): number {
    return this.lsns.length;
  }

  valueAt(i: number): Buffer {
    return this.blocks[i]!.subarray(this.starts[i], this.ends[i]);
  }

  push(value: Buffer, lsn: Lsn): boolean {
    if (this.#takes(lsn)) this.#add(lsn, value, 0, value.length);
    return this.restLsn !== 0;
  }

  pushStored(values: StoredValues, keys: KeyBlock, entry: number): boolean {
    const lsn = keys.lsns[entry]!;
    if (this.#takes(lsn))
      this.#add(lsn, values.blockOf(keys, entry), keys.valueOffsets[entry]!, keys.valueLengths[entry]!);
    return this.restLsn !== 0;
  }

  reachFloor(): true {
    this.end = 'floor';
    return true;
  }

  clear(): void {
    this.lsns.length = this.blocks.length = this.starts.length = this.ends.length = 0;
  }

  #takes(lsn: Lsn): boolean {
    if (this.#room-- <= 0 && lsn < this.#lastLsn) this.restLsn = lsn;
    this.#lastLsn = lsn;
    return this.restLsn === 0 && this.#includes?.(lsn) !== false;
  }

  #add(lsn: Lsn, block: Buffer, start: number, length: number): void {
    this.lsns.push(lsn);
    this.blocks.push(block);
    this.starts.push(start);
    this.ends.push(start + length);
  }
}
