/**
 * Reads a timeline's WAL for one reader: first the existing WAL, and then new WAL as it arrives. The caller encodes it
 * for the network: wal-stream.ts for Strata's readers, and replication.ts for Postgres clients.
 *
 * Ordinary readers get only committed WAL. The leading proposer also needs uncommitted WAL, to copy it to a lagging
 * safekeeper. It passes its term, and gets all flushed WAL for as long as it is this safekeeper's leader. The term is
 * checked again after each read, because a new leader may have truncated the WAL meanwhile.
 *
 * WAL that is no longer on disk is read from the object store. A cursor prevents the deletion of local WAL that it has
 * yet to read (retained-wal.ts).
 */
import { StrataError } from '../base/errors.ts';
import { formatLsn, type Lsn, segmentOffset, segmentStart, WAL_PAGE_SIZE } from '../postgres/lsn.ts';
import { toPgVersion } from '../postgres/version.ts';
import { WalBoundaryTracker } from '../postgres/wal/boundary-tracker.ts';
import { WalError } from '../postgres/wal/error.ts';
import { WalReader } from '../postgres/wal/reader.ts';
import type { Timeline } from './timeline.ts';
import { firstSegmentHead, WalFileReader } from './wal-store.ts';

export interface WalCursorOptions {
  readonly timeline: Timeline;
  readonly fromLsn: Lsn;
  /** Aborts any wait of this WAL reader for new WAL. */
  readonly signal: AbortSignal;
  readonly term?: number | undefined;
  readonly isRebuild?: boolean | undefined;
}

export class WalCursor {
  readonly #timeline: Timeline;
  readonly #term: number | undefined;
  readonly #isRebuild: boolean;
  readonly #signal: AbortSignal;
  readonly #files: WalFileReader;
  readonly #stopListening: () => void;
  readonly #letGo: () => void;
  readonly #poke = (): void => {
    if (this.#isEnough === undefined || this.#isEnough()) this.#wake?.();
  };
  readonly #onAbort = (): void => this.#wake?.();
  #lsn: Lsn;
  #wake: (() => void) | undefined;
  #isEnough: (() => boolean) | undefined;

  constructor(options: WalCursorOptions) {
    const { timeline, fromLsn, signal, term, isRebuild } = options;
    this.#timeline = timeline;
    this.#term = term;
    this.#isRebuild = isRebuild ?? false;
    this.#signal = signal;
    this.#lsn = fromLsn;
    this.#files = new WalFileReader(timeline.directory);
    this.#stopListening = timeline.listen(this.#poke);
    this.#letGo = timeline.kept.hold(this);
    signal.addEventListener('abort', this.#onAbort, { once: true });
  }

  /** The LSN of the next byte to read. */
  get lsn(): Lsn {
    return this.#lsn;
  }

  /**
   * Returns the next WAL bytes, or undefined if none are available yet. They lie within one segment, fit into `memory`,
   * and may use it. Throws if the timeline has failed. If the cursor reads for the leader of a term, also throws once
   * this safekeeper's WAL no longer follows that leader.
   */
  async read(memory: Buffer): Promise<Buffer | undefined> {
    const endLsn = this.#readableEnd();
    if (this.#lsn >= endLsn) return undefined;
    const bytes = await this.#fetch(Math.min(endLsn, this.#lsn + memory.length), memory);
    this.#readableEnd();
    this.#lsn += bytes.length;
    return bytes;
  }

  /**
   * Waits for new WAL, or for a call of `poke`. If `isEnough` is given, keeps waiting until that function returns true.
   * A timeout or an abort always ends the wait.
   */
  async arrival(timeoutMs?: number, isEnough?: () => boolean): Promise<void> {
    if (this.#signal.aborted) return;
    let timer: NodeJS.Timeout | undefined;
    this.#isEnough = isEnough;
    await new Promise<void>((resolve) => {
      this.#wake = resolve;
      if (timeoutMs !== undefined) timer = setTimeout(resolve, timeoutMs);
    });
    clearTimeout(timer);
    this.#wake = undefined;
    this.#isEnough = undefined;
  }

  poke(): void {
    this.#poke();
  }

  async close(): Promise<void> {
    this.#stopListening();
    this.#letGo();
    this.#signal.removeEventListener('abort', this.#onAbort);
    await this.#files.close();
  }

  /** Reads WAL from disk, or from the object store if the local segment has been deleted. */
  async #fetch(endLsn: Lsn, memory: Buffer): Promise<Buffer> {
    const { kept: retained } = this.#timeline;
    const lsn = this.#lsn;
    if (lsn >= retained.localStartLsn) {
      try {
        return await this.#files.read(lsn, endLsn, memory);
      } catch (error) {
        const isGone = (error as NodeJS.ErrnoException).code === 'ENOENT' && lsn < retained.localStartLsn;
        if (!isGone) throw error;
      }
    }
    return fetchOffloaded(this.#timeline, lsn, endLsn);
  }

  #readableEnd(): Lsn {
    const timeline = this.#timeline;
    timeline.throwIfFailed();
    if (this.#isRebuild) return timeline.flushLsn;
    if (this.#term === undefined) return timeline.commitLsn;
    if (timeline.leaderTerm !== this.#term) {
      throw new StrataError('conflict', `this safekeeper's WAL is not that of the leader of term ${this.#term}`);
    }
    return timeline.flushLsn;
  }
}

/**
 * Reads WAL from the object store.
 *
 * Postgres' tools read from a segment boundary, so they can ask for bytes that precede the start of this safekeeper's
 * WAL. If the store lacks those bytes, returns zeros and page headers in their place. The tools use no data from that
 * range.
 */
async function fetchOffloaded(timeline: Timeline, lsn: Lsn, endLsn: Lsn): Promise<Buffer> {
  const { identity, kept: retained, offloadedWal } = timeline;
  const segment = lsn < identity.startLsn ? undefined : await offloadedWal?.find(identity, lsn);
  if (segment !== undefined) {
    return segment.bytes.subarray(lsn - segment.fromLsn, Math.min(segment.endLsn, endLsn) - segment.fromLsn);
  }
  if (lsn < retained.logStartLsn && lsn >= segmentStart(retained.logStartLsn)) {
    const head = firstSegmentHead(identity, retained.logStartLsn);
    return head.subarray(segmentOffset(lsn), segmentOffset(lsn) + endLsn - lsn);
  }
  const { timelineId } = identity;
  throw new StrataError(
    'history-gone',
    `the WAL of timeline ${timelineId} at ${formatLsn(lsn)} has been removed: it is older than the retention period`,
  );
}

/**
 * Returns the oldest LSN from which the timeline's WAL is available without gaps, on this disk or in the object store.
 */
export async function oldestWalLsn({ identity, kept: retained, offloadedWal }: Timeline): Promise<Lsn> {
  // Read the start of the local WAL first, and only then list the object store. WAL that is deleted from the disk in
  // between is already in the store, so this order shows no false gap.
  let oldestLsn = retained.localStartLsn;
  for (const { fromLsn, endLsn } of (await offloadedWal?.list(identity))?.toReversed() ?? []) {
    if (fromLsn < oldestLsn && endLsn >= oldestLsn) oldestLsn = fromLsn;
  }
  return oldestLsn;
}

/**
 * Returns the LSN from which another safekeeper can recreate its lost copy of the WAL. This is the earliest record
 * boundary on this disk. No safekeeper needs earlier WAL on its disk (retained-wal.ts).
 *
 * Corrupt data could look like a boundary. A boundary is therefore accepted only if a complete record, or the end of
 * the committed WAL, follows it.
 */
export async function resumePoint(
  timeline: Pick<Timeline, 'kept' | 'identity' | 'commitLsn' | 'directory'>,
): Promise<Lsn> {
  const { kept: retained, identity, commitLsn, directory } = timeline;
  const { localStartLsn } = retained;
  if (localStartLsn === retained.logStartLsn) return localStartLsn;
  const files = new WalFileReader(directory);
  const tracker = new WalBoundaryTracker(localStartLsn);
  let reader: WalReader | undefined;
  try {
    for (let lsn = localStartLsn; lsn < commitLsn; lsn += WAL_PAGE_SIZE) {
      const bytes = await files.read(lsn, Math.min(commitLsn, lsn + WAL_PAGE_SIZE));
      if (reader === undefined) {
        const endLsn = tracker.push(bytes);
        if (endLsn > localStartLsn) reader = new WalReader(endLsn, toPgVersion(identity.pgVersion));
      }
      reader?.push(lsn, bytes); // The reader ignores any pushed bytes that precede its start LSN.
      if (reader?.next() !== undefined) return tracker.endLsn;
    }
  } finally {
    await files.close();
  }
  if (tracker.endLsn === localStartLsn)
    throw new StrataError('unavailable', `no record of timeline ${identity.timelineId} ends on this disk yet`);
  // Committed WAL always ends at a record boundary, so report corruption if the last boundary is before the commit LSN.
  if (tracker.endLsn < commitLsn) throw new WalError(tracker.endLsn, 'no record begins or ends here');
  return commitLsn;
}
