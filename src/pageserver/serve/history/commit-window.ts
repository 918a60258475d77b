/**
 * A commit window is a run of consecutive commits, numbered from 0, with the transaction IDs that each has committed.
 * The WAL index has their positions and times. The IDs come from the changes of clog, which include subtransactions
 * and prepared transactions, and exclude those that were rolled back.
 */
import type { Commit, HistoryRange } from '../../../api/history/commits.ts';
import type { Lsn } from '../../../postgres/lsn.ts';
import { xidPrecedes } from '../../../postgres/page.ts';
import { decodeCheckpointState, fullXid, XID_STEP_BYTES } from '../../ingest/checkpoint-state.ts';
import { CHECKPOINT_STATE_KEY, KEY_KIND, type Key, prefixRange, SLRU, slruPageKey } from '../../key.ts';
import { PAGES_PER_SLRU_SEGMENT } from '../../ingest/slru.ts';
import { DERIVED, TRANSACTION_COMMITTED, TRANSACTIONS_PER_CLOG_PAGE } from '../../redo/derived.ts';
import { Indexed } from '../../timeline/indexed-timeline.ts';
import { lastOwnChunk, resolveLsn } from '../../timeline/wal-search.ts';
import { IMAGE_HEADER_BYTES, VALUE_KIND } from '../../value.ts';
import { beforeWritesOf } from '../open-transactions.ts';
import type { HistoryScan, Piece, ScanRange } from './history-scan.ts';

type Range = Pick<HistoryRange, 'fromLsn' | 'toLsn'>;

/** The most memory for a window's transaction IDs and catalog rows. */
const HELD_BYTES_MAX = 32 * 2 ** 20;
const UNIX_TO_POSTGRES_EPOCH_US = 946_684_800_000_000;
/** The offset of the xids in a change of clog, after its kind, subtype and status. */
const XIDS_AT = 3;

/** The window must be read again with fewer commits. */
export class WindowTooLarge extends Error {
  override name = 'WindowTooLarge';
  readonly commitCount: number;

  constructor(commitCount: number) {
    super(`a window of ${commitCount} commits needs too much memory`);
    this.commitCount = commitCount;
  }
}

export class CommitWindow {
  /** The ends of the commit records, in ascending order. */
  readonly lsns: readonly Lsn[];
  /** The ID of each commit's top-level transaction. */
  readonly xids: Uint32Array;
  /** The range that has every write of these commits. */
  writes!: ScanRange;
  readonly #scan: HistoryScan;
  readonly #timesUs: readonly number[];
  /** For each clog page, one more than the number of the commit of each of its xids, or 0. */
  readonly #pages = new Map<number, Int32Array>();
  #heldBytes = 0;

  /** Reads the last `count` commits of a range. Returns undefined if it has none. */
  static async read(scan: HistoryScan, range: Range, count: number): Promise<CommitWindow | undefined> {
    const { lsns, timesUs } = await lastCommits(scan, range, count);
    if (lsns.length === 0) return undefined;
    const window = new CommitWindow(scan, lsns.reverse(), timesUs.reverse());
    await window.#readXids();
    return window;
  }

  private constructor(scan: HistoryScan, lsns: readonly Lsn[], timesUs: readonly number[]) {
    this.#scan = scan;
    this.lsns = lsns;
    this.#timesUs = timesUs;
    this.xids = new Uint32Array(lsns.length);
  }

  /** Counts memory that does not depend on the number of commits alone. A single commit may need any amount. */
  hold(bytes: number): void {
    if ((this.#heldBytes += bytes) > HELD_BYTES_MAX && this.lsns.length > 1) throw new WindowTooLarge(this.lsns.length);
  }

  /** Returns the number of the commit of a transaction or subtransaction, or -1 if it is not in the window. */
  commitOf(xid: number): number {
    const page = this.#pages.get(Math.floor(xid / TRANSACTIONS_PER_CLOG_PAGE));
    return page === undefined ? -1 : page[xid % TRANSACTIONS_PER_CLOG_PAGE]! - 1;
  }

  /** Returns the time of a commit, in microseconds since 1970. */
  timeUsOf(commit: number): number {
    return this.#timesUs[commit]!;
  }

  describe(commit: number): Promise<Commit> {
    return describe(this.#scan, this.lsns[commit]!, this.#timesUs[commit]!);
  }

  /** Returns an LSN before the first write of a commit. */
  startOf(commit: number): Promise<Lsn> {
    return this.#scan.read(() => beforeWritesOf(this.#scan.timeline, this.xids[commit]!, this.lsns[commit]!));
  }

  /** Returns the commits that may have written before the retained history, newest first. */
  async incomplete(): Promise<number[]> {
    if (this.writes.fromLsn > this.#scan.timeline.oldestLsn) return [];
    const unusedXid = await firstUnusedXid(this.#scan, this.writes.toLsn);
    return [...this.xids.keys()].filter((i) => this.xids[i] !== 0 && xidPrecedes(this.xids[i]!, unusedXid)).reverse();
  }

  async #readXids(): Promise<void> {
    const { lsns, xids } = this;
    const range = { fromLsn: lsns[0]! - 1, toLsn: lsns.at(-1)! };
    let oldest: number | undefined;
    let commit = 0;
    for await (const key of this.#scan.keys(prefixRange(KEY_KIND.slruPage, 0, SLRU.clog), range)) {
      const page = new Int32Array(TRANSACTIONS_PER_CLOG_PAGE);
      this.hold(page.byteLength);
      this.#pages.set(key.rel * PAGES_PER_SLRU_SEGMENT + key.blk, page);
      await this.#scan.values(key, range, (piece) =>
        forEachCommitted(piece, (xid, lsn) => {
          commit = commit > 0 && lsns[commit - 1] === lsn ? commit - 1 : countBelow(lsns, lsn);
          if (lsns[commit] !== lsn) return;
          page[xid % TRANSACTIONS_PER_CLOG_PAGE] = commit + 1;
          if (xids[commit] === 0 || xidPrecedes(xid, xids[commit]!)) xids[commit] = xid;
          if (oldest === undefined || xidPrecedes(xid, xids[oldest]!)) oldest = commit;
        }),
      );
    }
    const startLsn = oldest === undefined ? range.fromLsn : await this.startOf(oldest);
    this.writes = { ...range, fromLsn: Math.min(range.fromLsn, startLsn) };
  }
}

/** Returns the last commit of a range. With `xid`, only that of this transaction or subtransaction. */
export async function lastCommit(scan: HistoryScan, range: Range, xid?: number): Promise<Commit | undefined> {
  let toLsn = xid === undefined ? range.toLsn : 0;
  if (xid !== undefined) {
    await scan.values(clogKeyOf(xid), range, (piece) => {
      forEachCommitted(piece, (each, lsn) => void (toLsn = each === xid ? Math.max(toLsn, lsn) : toLsn));
      return toLsn !== 0;
    });
  }
  const { lsns, timesUs } = await lastCommits(scan, { ...range, toLsn }, 1);
  return lsns[0] === undefined ? undefined : describe(scan, lsns[0], timesUs[0]!);
}

/** Returns how many of the ascending numbers are less than `value`. */
export function countBelow(numbers: readonly number[], value: number): number {
  let low = 0;
  let high = numbers.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (numbers[middle]! < value) low = middle + 1;
    else high = middle;
  }
  return low;
}

/**
 * Returns an xid from which on no transaction has written before the retained history. The state at its start has only
 * a rounded number. A shutdown or the next step of the WAL can give a lower one.
 */
async function firstUnusedXid(scan: HistoryScan, toLsn: Lsn): Promise<number> {
  const { oldestLsn: fromLsn } = scan.timeline;
  const first = await scan.read(() => scan.at(fromLsn).getImage(CHECKPOINT_STATE_KEY, fromLsn));
  let xid = decodeCheckpointState(first!).checkPoint.nextXid;
  const stepLsn = fromLsn - (fromLsn % XID_STEP_BYTES) + XID_STEP_BYTES;
  await scan.values(CHECKPOINT_STATE_KEY, { fromLsn, toLsn: Math.min(toLsn, stepLsn + XID_STEP_BYTES) }, (piece) => {
    for (const [i, lsn] of piece.lsns.entries()) {
      const { checkPoint, unseenXid } = decodeCheckpointState(piece.valueAt(i).subarray(IMAGE_HEADER_BYTES));
      xid = Math.min(xid, lsn >= stepLsn && unseenXid !== 0 ? fullXid(unseenXid, xid) : checkPoint.nextXid);
    }
  });
  return xid % 2 ** 32;
}

/** Returns up to `countMax` commits, newest first. */
async function lastCommits(scan: HistoryScan, { fromLsn, toLsn }: Range, countMax: number) {
  const [lsns, timesUs]: [Lsn[], number[]] = [[], []];
  for (let upTo = toLsn; upTo > fromLsn && lsns.length < countMax;) {
    const chunk = await scan.read(() => lastOwnChunk(new Indexed(scan.timeline), upTo, upTo !== toLsn));
    if (chunk === undefined) break;
    for (let i = chunk.commits.length - 1; i >= 0 && lsns.length < countMax; i--) {
      const { record, timeUs } = chunk.commits[i]!;
      const lsn = chunk.ends[record]!;
      if (lsn > upTo || lsn <= fromLsn) continue;
      lsns.push(lsn);
      timesUs.push(timeUs + UNIX_TO_POSTGRES_EPOCH_US);
    }
    upTo = chunk.starts[0]!;
  }
  return { lsns, timesUs };
}

async function describe(scan: HistoryScan, lsn: Lsn, timeUs: number): Promise<Commit> {
  const { endLsn: beforeLsn } = await scan.read(() => resolveLsn(new Indexed(scan.timeline), lsn - 1));
  return { timelineId: scan.at(lsn).timelineId, lsn, beforeLsn, timeUs };
}

function forEachCommitted({ lsns, blocks, starts, ends }: Piece, visit: (xid: number, lsn: Lsn) => void): void {
  for (let i = 0; i < lsns.length; i++) {
    const block = blocks[i]!;
    const start = starts[i]!;
    const isStatus = block[start] === VALUE_KIND.derived && block[start + 1] === DERIVED.transactionStatus;
    if (!isStatus || block[start + 2] !== TRANSACTION_COMMITTED) continue;
    for (let at = start + XIDS_AT; at < ends[i]!; at += 4) visit(block.readUInt32LE(at), lsns[i]!);
  }
}

function clogKeyOf(xid: number): Key {
  const page = Math.floor(xid / TRANSACTIONS_PER_CLOG_PAGE);
  return slruPageKey(SLRU.clog, Math.floor(page / PAGES_PER_SLRU_SEGMENT), page % PAGES_PER_SLRU_SEGMENT);
}
