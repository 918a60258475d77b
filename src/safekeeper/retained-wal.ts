/**
 * Tracks how much of a timeline's WAL this safekeeper must retain, from the offload position, the pageserver's progress
 * and the connected readers, and deletes the rest from disk. Reads of older WAL go to the object store (wal-cursor.ts).
 *
 * Invariants:
 * - A segment is deleted only when both the segment and the pageserver's layers for it are in the object store, so that
 *   losing any one disk cannot make the segment necessary.
 * - A deleted segment lies below the commit LSN in the control file, where startup begins to scan for the end of the
 *   WAL.
 * - The extent file records a deletion before the segment is unlinked.
 */
import { readdir, unlink } from 'node:fs/promises';
import { join } from 'node:path';
import { type Lsn, parseWalFileName, segmentStart, WAL_SEGMENT_SIZE } from '../postgres/lsn.ts';
import type { PageserverFeedback } from '../api/safekeeper-protocol.ts';
import { syncDirectory } from '../base/disk/durable-file.ts';
import { type WalExtent, writeWalExtent } from './wal-extent.ts';

export interface RemovalInput {
  readonly localStartLsn: Lsn;
  readonly offloadedLsn: Lsn;
  /** The pageserver's layers for all WAL below this LSN are in the object store. */
  readonly remoteLsn: Lsn;
  /** The commit LSN that is stored in the control file. */
  readonly savedCommitLsn: Lsn;
  /** The positions of the connected readers. */
  readonly readerLsns: readonly Lsn[];
  readonly keptSegments: number;
  /** If a WAL reader lags by more than this many bytes, the safekeeper no longer retains local WAL for it. */
  readonly readerBytesMax: number;
}

/**
 * Returns the LSN below which local WAL may be deleted: a segment boundary, or `localStartLsn` if nothing may be
 * deleted.
 */
export function removalHorizon(input: RemovalInput): Lsn {
  const {
    localStartLsn,
    offloadedLsn,
    remoteLsn,
    savedCommitLsn,
    readerLsns,
    keptSegments: retainedSegments,
    readerBytesMax,
  } = input;
  const readers = readerLsns.filter((lsn) => lsn >= savedCommitLsn - readerBytesMax);
  const neededLsn = Math.min(
    offloadedLsn,
    remoteLsn,
    segmentStart(savedCommitLsn) - retainedSegments * WAL_SEGMENT_SIZE,
    ...readers,
  );
  return Math.max(localStartLsn, segmentStart(neededLsn));
}

export class RetainedWal {
  readonly #directory: string;
  readonly #onLetGo: () => void;
  readonly #readers = new Set<{ readonly lsn: Lsn }>();
  #extent: WalExtent;
  /** The ranges of local and offloaded WAL, as last saved in the extent file. */
  #savedExtent: WalExtent;
  #saving: Promise<void> = Promise.resolve();
  #removing: Promise<unknown> = Promise.resolve();
  /**
   * True once all WAL segment files before `localStartLsn` are known to be deleted. A crash or a disk error may leave
   * some behind.
   */
  #isTidy = false;
  #isClosed = false;
  #feedback: PageserverFeedback | undefined;

  /** `onLetGo` is called when a reader no longer prevents the deletion of local WAL. */
  constructor(directory: string, extent: WalExtent, onLetGo: () => void) {
    this.#directory = directory;
    this.#extent = extent;
    this.#savedExtent = extent;
    this.#onLetGo = onLetGo;
  }

  get logStartLsn(): Lsn {
    return this.#extent.logStartLsn;
  }

  /** The LSN of the first WAL byte on this disk. */
  get localStartLsn(): Lsn {
    return this.#extent.localStartLsn;
  }

  get offloadedLsn(): Lsn {
    return this.#extent.offloadedLsn;
  }

  /** The latest feedback from the pageserver. */
  get feedback(): PageserverFeedback | undefined {
    return this.#feedback;
  }

  set feedback(told: PageserverFeedback) {
    this.#feedback = told;
  }

  get readerLsns(): readonly Lsn[] {
    return Array.from(this.#readers, ({ lsn }) => lsn);
  }

  /** Prevents deletion of WAL from the reader's current position on, until the returned function is called. */
  hold(reader: { readonly lsn: Lsn }): () => void {
    this.#readers.add(reader);
    return () => {
      if (this.#readers.delete(reader)) this.#onLetGo();
    };
  }

  /**
   * Records that `[fromLsn, endLsn)` is in the object store; the next `save` persists this. Ignored if the range would
   * leave a gap after `offloadedLsn`.
   */
  offloaded(fromLsn: Lsn, endLsn: Lsn): void {
    const { offloadedLsn } = this.#extent;
    if (fromLsn <= offloadedLsn && endLsn > offloadedLsn) this.#extent = { ...this.#extent, offloadedLsn: endLsn };
  }

  /**
   * Forgets which WAL on this disk has been offloaded. The offloader then checks again that the object store has all of
   * it.
   */
  forgetOffloaded(): void {
    this.#extent = { ...this.#extent, offloadedLsn: Math.max(this.#extent.logStartLsn, this.#extent.localStartLsn) };
  }

  /** Durably writes the current ranges of local and offloaded WAL to the extent file. */
  save(): Promise<void> {
    const saved = this.#saving.catch(() => {}).then(() => this.#write());
    this.#saving = saved;
    return saved;
  }

  /** Deletes the segments before `horizonLsn`, which must be a segment boundary. Returns the number deleted. */
  remove(horizonLsn: Lsn): Promise<number> {
    const removed = this.#removing.catch(() => {}).then(() => this.#remove(horizonLsn));
    this.#removing = removed;
    return removed;
  }

  /**
   * Waits for pending I/O. Afterwards this object no longer touches the timeline's directory, so a rebuilt copy of the
   * timeline's WAL may use it.
   */
  async close(): Promise<void> {
    this.#isClosed = true;
    await Promise.allSettled([this.#saving, this.#removing]);
  }

  async #write(): Promise<void> {
    if (this.#isClosed) return;
    const extent = this.#extent;
    await writeWalExtent(this.#directory, extent);
    this.#savedExtent = extent;
  }

  async #remove(horizonLsn: Lsn): Promise<number> {
    if (horizonLsn > this.#extent.localStartLsn) this.#extent = { ...this.#extent, localStartLsn: horizonLsn };
    else if (this.#isTidy) return 0;
    this.#isTidy = false;
    const { localStartLsn } = this.#extent;
    if (localStartLsn !== this.#savedExtent.localStartLsn) await this.save();
    let count = 0;
    for (const name of await readdir(this.#directory)) {
      const segment = parseWalFileName(name);
      if (segment === undefined || segment.startLsn + WAL_SEGMENT_SIZE > localStartLsn) continue;
      if (this.#isClosed) return count;
      await unlink(join(this.#directory, name));
      count++;
    }
    if (count > 0) await syncDirectory(this.#directory);
    this.#isTidy = true;
    return count;
  }
}
