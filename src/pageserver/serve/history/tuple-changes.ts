/**
 * Finds the tuples that the commits of a window have written or removed, from the stored heap records. The layouts of
 * the records are in redo/heap.ts and redo/heap2.ts.
 *
 * A page is replayed only if the caller needs a tuple's bytes, or if ingest has stored an image in place of a record,
 * as it does for a full-page write. The changes of such a record are found by comparing the page before and after.
 */
import type { Lsn } from '../../../postgres/lsn.ts';
import { itemFlags, itemOffset, LP_NORMAL, pageItem, pageMaxOffset } from '../../../postgres/page.ts';
import { FORK_MAIN, type RelationKey } from '../../../postgres/relation.ts';
import { RM_HEAP, RM_HEAP2 } from '../../../postgres/rmgr.ts';
import { findBlock } from '../../../postgres/wal/record.ts';
import { type Key, relationBlockKey } from '../../key.ts';
import {
  DELETE_IS_SUPER,
  HEAP_DELETE,
  HEAP_HOT_UPDATE,
  HEAP_INIT_PAGE,
  HEAP_INSERT,
  HEAP_UPDATE,
  UPDATE_PREFIX_FROM_OLD,
  UPDATE_SUFFIX_FROM_OLD,
} from '../../redo/heap.ts';
import { CTID, getU16, INFOMASK, INFOMASK2, MOVED_PARTITIONS_OFFSET, XMIN } from '../../redo/heap-tuple.ts';
import { HEAP2_MULTI_INSERT } from '../../redo/heap2.ts';
import { recordOf, replayValue } from '../../timeline/replay.ts';
import { versionAt } from '../../timeline/wal-versions.ts';
import { IMAGE_HEADER_BYTES, RECORD_HEADER_BYTES, VALUE_KIND } from '../../value.ts';
import { deleterOf } from '../changed-rows.ts';
import type { CommitWindow } from './commit-window.ts';
import type { HistoryScan, Piece, ScanRange } from './history-scan.ts';
import { updaterOf } from './multixacts.ts';
import { soleDeleterOf } from './visible-tuples.ts';

/**
 * `insert` and `update` concern the new tuple, and the others the old one. `retract` takes back an insert that has met
 * a conflict (INSERT … ON CONFLICT). `replace` and `replace-hot` accompany an `update`.
 */
export type TupleChange = 'insert' | 'update' | 'delete' | 'retract' | 'replace' | 'replace-hot';

export interface TupleSearch {
  /** The tablespace and database of the files. */
  readonly database: Omit<RelationKey, 'rel'>;
  readonly files: ReadonlySet<number>;
  /** The default is every write of the window. */
  readonly range?: ScanRange | undefined;
  /** Limits the search to these changes, and passes their tuples to `visit`. Otherwise it may omit replacements. */
  readonly withTuples?: readonly TupleChange[];
  /**
   * A page need not be replayed if it never has a tuple that passes this test. Unless `withTuples` has HOT updates,
   * they must not change its result. Only the part of `tuple` from `INFOMASK2` on is valid.
   */
  readonly hasKey?: (file: number, tuple: Buffer) => boolean;
  /** Called in no particular order. `tuple` is valid only during the call. */
  visit(change: TupleChange, commit: number, file: number, lsn: Lsn, tuple: Buffer | undefined): void;
}

export const ALL_CHANGES: readonly TupleChange[] = ['insert', 'update', 'delete', 'replace', 'replace-hot'];

type Visit = (change: TupleChange, xid: number, item: number) => void;

/** A removal in a page image whose transaction is in a multixact. Reading that would invalidate the current piece. */
interface SharedRemoval {
  readonly change: TupleChange;
  readonly multi: number;
  readonly lsn: Lsn;
  readonly tuple: Buffer;
}

const OPMASK = 0x70;
const NO_OPERATION = -1;
const MULTI_INSERT = -2;
const XID_AT = RECORD_HEADER_BYTES + 4;
const INFO_AT = RECORD_HEADER_BYTES + 16;
const RMID_AT = RECORD_HEADER_BYTES + 17;
const HEAP_UPDATED = 0x2000;

export async function searchTuples(scan: HistoryScan, window: CommitWindow, search: TupleSearch): Promise<void> {
  const { database, files, range = window.writes } = search;
  if (files.size === 0) return;
  const sorted = [...files].sort((a, b) => a - b);
  const [start, end] = [sorted[0]!, sorted.at(-1)!].map((rel, after) =>
    relationBlockKey(database.spc, database.db, rel, FORK_MAIN + after, 0),
  );
  for await (const key of scan.keys({ start: start!, end: end! }, range)) {
    if (key.fork !== FORK_MAIN || !files.has(key.rel)) continue;
    const shared: SharedRemoval[] = [];
    await scan.values(key, range, (piece) => searchPiece(scan, window, search, key, piece, shared));
    for (const { change, multi, lsn, tuple } of shared) {
      const commit = window.commitOf(await scan.read(() => updaterOf(scan.at(lsn), multi, lsn)));
      if (commit >= 0 && window.lsns[commit]! > lsn) search.visit(change, commit, key.rel, lsn, tuple);
    }
  }
}

function searchPiece(
  scan: HistoryScan,
  window: CommitWindow,
  search: TupleSearch,
  key: Key,
  piece: Piece,
  shared: SharedRemoval[],
): void {
  const { withTuples, hasKey } = search;
  const skipsHot = withTuples?.some((change) => change === 'update' || change === 'replace-hot') === false;
  let lsn: Lsn = 0;
  let page: Buffer | undefined;
  const commitOf = (change: TupleChange, xid: number): number => {
    const commit = withTuples?.includes(change) === false ? -1 : window.commitOf(xid);
    // A rewrite copies tuples with the IDs of transactions that have already committed.
    return commit >= 0 && window.lsns[commit]! > lsn ? commit : -1;
  };
  const report: Visit = (change, xid, item) => {
    const commit = commitOf(change, xid);
    if (commit >= 0) search.visit(change, commit, key.rel, lsn, withTuples && pageItem(page!, item));
  };
  const { lsns, blocks, starts } = piece;
  let needsPage = blocks.some((block, i) => block[starts[i]!] === VALUE_KIND.image && lsns[i + 1] !== lsns[i]);
  const check: Visit = (change, xid) => void (needsPage ||= commitOf(change, xid) >= 0);
  for (let i = 0; i < lsns.length && !needsPage; i++) {
    const block = blocks[i]!;
    const start = starts[i]!;
    const operation = heapOperationOf(block, start);
    if (operation === NO_OPERATION) continue;
    lsn = lsns[i]!;
    // Decoding a record takes most of the time. Its header suffices to count the common ones.
    if (withTuples !== undefined) {
      if (!skipsHot || operation !== HEAP_HOT_UPDATE) forEachOfRecord(piece.valueAt(i), lsn, check);
    } else if (operation === HEAP_INSERT) {
      report('insert', block.readUInt32LE(start + XID_AT), 0);
    } else if (operation === HEAP_UPDATE || operation === HEAP_HOT_UPDATE) {
      if (block[start + 1] === 0) report('update', block.readUInt32LE(start + XID_AT), 0);
    } else {
      forEachOfRecord(piece.valueAt(i), lsn, report);
    }
  }
  if (!needsPage) return;

  const range = { fromLsn: lsns.at(-1)! - 1, toLsn: lsns[0]! };
  const isSought = (tuple: Buffer): boolean => hasKey!(key.rel, tuple);
  const mayGain = hasKey === undefined || !skipsHot || mayAdd(piece, isSought);
  page = scan.at(range.fromLsn).getPages(key, key.blk, 1, range.fromLsn);
  if (!mayGain && !hasTuple(page, isSought)) return;
  const all = scan.allValues(key, range);
  for (let i = all.lsns.length - 1; i >= 0; i--) {
    const value = all.valueAt(i);
    lsn = all.lsns[i]!;
    if (value[0] === VALUE_KIND.tombstone) {
      page.fill(0);
    } else if (value[0] === VALUE_KIND.image) {
      const before: Buffer = page;
      page = Buffer.from(value.subarray(IMAGE_HEADER_BYTES));
      forEachDifference(before, page, key.blk, report, (change, multi, item) => {
        if (!(withTuples?.includes(change) ?? change === 'delete')) return;
        shared.push({ change, multi, lsn, tuple: Buffer.from(pageItem(page!, item)) });
      });
    } else {
      replayValue(page, value, lsn, versionAt(scan.timeline.versions, lsn));
      forEachOfRecord(value, lsn, report);
    }
  }
}

/** Returns false only if the values are known to add no tuple with the sought key to their page. */
function mayAdd(piece: Piece, isSought: (tuple: Buffer) => boolean): boolean {
  const { lsns, blocks, starts } = piece;
  return blocks.some((block, i) => {
    const start = starts[i]!;
    if (block[start] === VALUE_KIND.image) {
      return lsns[i + 1] !== lsns[i] && hasTuple(piece.valueAt(i).subarray(IMAGE_HEADER_BYTES), isSought);
    }
    const operation = heapOperationOf(block, start);
    const addsOne = (operation === HEAP_INSERT || operation === HEAP_UPDATE) && block[start + 1] === 0;
    if (!addsOne) return block[start] === VALUE_KIND.initRecord || operation === MULTI_INSERT;
    const record = recordOf(piece.valueAt(i), lsns[i]!);
    const { source, sourceOffset, mainOffset } = record;
    const { hasImage, dataOffset, dataLength } = findBlock(record, 0)!;
    const flags = operation === HEAP_UPDATE ? source[sourceOffset + mainOffset + 7]! : 0;
    if (hasImage || (flags & (UPDATE_PREFIX_FROM_OLD | UPDATE_SUFFIX_FROM_OLD)) !== 0) return true;
    // The record has the tuple from INFOMASK2 on.
    return isSought(source.subarray(sourceOffset + dataOffset - INFOMASK2, sourceOffset + dataOffset + dataLength));
  });
}

function hasTuple(page: Buffer, isSought: (tuple: Buffer) => boolean): boolean {
  for (let item = 1; item <= pageMaxOffset(page); item++) {
    if (itemFlags(page, item) === LP_NORMAL && isSought(pageItem(page, item))) return true;
  }
  return false;
}

/** Returns the type of a heap record, `MULTI_INSERT`, or else `NO_OPERATION`. */
function heapOperationOf(block: Buffer, start: number): number {
  if (block[start] !== VALUE_KIND.record && block[start] !== VALUE_KIND.initRecord) return NO_OPERATION;
  const operation = block[start + INFO_AT]! & OPMASK;
  if (block[start + RMID_AT] === RM_HEAP) return operation;
  return block[start + RMID_AT] === RM_HEAP2 && operation === HEAP2_MULTI_INSERT ? MULTI_INSERT : NO_OPERATION;
}

function forEachOfRecord(value: Buffer, lsn: Lsn, visit: Visit): void {
  const operation = heapOperationOf(value, 0);
  if (operation === NO_OPERATION) return;
  const record = recordOf(value, lsn);
  const { xid, info, source } = record;
  const main = record.sourceOffset + record.mainOffset;
  if (operation === MULTI_INSERT) {
    const count = getU16(source, main + 2);
    const isNewPage = (info & HEAP_INIT_PAGE) !== 0;
    for (let i = 0; i < count; i++) visit('insert', xid, isNewPage ? i + 1 : getU16(source, main + 4 + 2 * i));
  } else if (operation === HEAP_INSERT) {
    visit('insert', xid, getU16(source, main));
  } else if (operation === HEAP_DELETE) {
    visit((source[main + 7]! & DELETE_IS_SUPER) === 0 ? 'delete' : 'retract', xid, getU16(source, main + 4));
  } else if (operation === HEAP_UPDATE || operation === HEAP_HOT_UPDATE) {
    const isNewPage = value[1] === 0;
    if (!isNewPage || findBlock(record, 1) === undefined) {
      visit(operation === HEAP_UPDATE ? 'replace' : 'replace-hot', xid, getU16(source, main + 4));
    }
    if (isNewPage) visit('update', xid, getU16(source, main + 12));
  }
}

/** `visitShared` gets a multixact in place of an xid. */
function forEachDifference(before: Buffer, after: Buffer, blk: number, visit: Visit, visitShared: Visit): void {
  for (let item = 1; item <= pageMaxOffset(after); item++) {
    if (itemFlags(after, item) !== LP_NORMAL) continue;
    const tuple = itemOffset(after, item);
    const xmin = after.readUInt32LE(tuple + XMIN);
    const old = item <= pageMaxOffset(before) && itemFlags(before, item) === LP_NORMAL ? itemOffset(before, item) : 0;
    const isNew = old === 0 || before.readUInt32LE(old + XMIN) !== xmin;
    if (isNew) visit((getU16(after, tuple + INFOMASK) & HEAP_UPDATED) === 0 ? 'insert' : 'update', xmin, item);
    const deleter = deleterOf(after, tuple);
    if (deleter === 0 || (!isNew && deleter === deleterOf(before, old))) continue;
    const nextBlk = getU16(after, tuple + CTID) * 2 ** 16 + getU16(after, tuple + CTID + 2);
    const nextItem = getU16(after, tuple + CTID + 4);
    const isLast = nextItem === MOVED_PARTITIONS_OFFSET || (nextBlk === blk && nextItem === item);
    const report = soleDeleterOf(after, tuple) === 0 ? visitShared : visit;
    report(isLast ? 'delete' : 'replace', deleter, item);
  }
}
