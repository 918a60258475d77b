/**
 * Finds how far back a search for changed rows must begin. A transaction that is open at an LSN has written its pages
 * before that LSN, and its rows become visible afterwards without another page write. A search by changed pages must
 * therefore start before those writes.
 */
import { StrataError } from '../../base/errors.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { type CheckpointState, decodeCheckpointState, fullXid, XID_STEP_BYTES } from '../ingest/checkpoint-state.ts';
import { PAGES_PER_SLRU_SEGMENT } from '../ingest/slru.ts';
import { CHECKPOINT_STATE_KEY, KEY_KIND, prefixRange, SLRU, slruPageKey } from '../key.ts';
import { TRANSACTION_ABORTED, TRANSACTION_COMMITTED, TRANSACTIONS_PER_CLOG_PAGE } from '../redo/derived.ts';
import { Indexed } from '../timeline/indexed-timeline.ts';
import type { Timeline } from '../timeline/timeline.ts';
import { ownerOf } from './changes.ts';
import { resolveRecord } from './methods/context.ts';

const FIRST_NORMAL_XID = 3;
/** Bounds the search for the oldest open transaction. If it stops early, the result of `openSince` is only earlier. */
const SKIPPED_XIDS_MAX = 8 * TRANSACTIONS_PER_CLOG_PAGE;

/**
 * Finds the transactions that are open at `lsn` and could still commit in this timeline, and returns an LSN that
 * precedes all their writes. The result is at most `lsn`. Throws `history-gone` if that LSN is no longer retained, or
 * if a prepared transaction is older than the branch.
 */
export function openSince(timeline: Timeline, lsn: Lsn): Lsn {
  const owner = ownerOf(timeline, lsn);
  const horizonLsn = owner.horizon?.lsn ?? 0;
  const retained = (found: Lsn | undefined): Lsn => {
    if (found !== undefined && found >= Math.min(horizonLsn, lsn)) return found;
    const message = `a transaction that was open at ${formatLsn(lsn)} began before the retained history`;
    throw new StrataError('history-gone', message);
  };
  const prepared = preparedAt(owner, lsn);
  const preparedSince =
    prepared.length === 0 ? lsn : retained(beforeWrites(owner, Math.min(...prepared), owner.index.startLsn, lsn));
  // Only prepared transactions can continue across a branch point or a shutdown.
  if (beginsAt(timeline, lsn)) return preparedSince;
  const state = stateAt(owner, lsn);
  if (state.shutdownLsn === lsn) return preparedSince;
  const startLsn = Math.max(owner.index.startLsn, state.shutdownLsn);
  const oldestXid = oldestOpenXid(owner, state, lsn);
  const found = oldestXid === undefined ? undefined : beforeWrites(owner, oldestXid, startLsn, lsn);
  return Math.min(preparedSince, retained(Math.max(startLsn, found ?? 0)));
}

/** Returns a full xid before which all transactions have ended at `lsn`, or undefined if none is known. */
export function endedBefore(timeline: Timeline, lsn: Lsn): number | undefined {
  const owner = ownerOf(timeline, lsn);
  const oldestXid = oldestOpenXid(owner, stateAt(owner, lsn), lsn);
  return oldestXid === undefined ? undefined : Math.min(oldestXid, ...preparedAt(owner, lsn));
}

/**
 * Returns a predicate that is true for an xid that clog shows as neither committed nor aborted at `lsn`. That includes
 * a transaction that was ended by a crash.
 */
export function openTransactions(timeline: Timeline, lsn: Lsn): (xid: number) => boolean {
  const statusOf = transactionStatuses(timeline, lsn);
  return (xid) => {
    const status = statusOf(xid);
    return status !== TRANSACTION_COMMITTED && status !== TRANSACTION_ABORTED;
  };
}

/** Returns a function that gives the status of an xid in clog at `lsn`. The invalid xid 0 counts as aborted. */
export function transactionStatuses(timeline: Timeline, lsn: Lsn): (xid: number) => number {
  const owner = ownerOf(timeline, lsn);
  const pages = new Map<number, Buffer | undefined>();
  return (xid) => {
    if (xid < FIRST_NORMAL_XID) return xid === 0 ? TRANSACTION_ABORTED : TRANSACTION_COMMITTED;
    const page = Math.floor(xid / TRANSACTIONS_PER_CLOG_PAGE);
    if (!pages.has(page)) {
      const segment = Math.floor(page / PAGES_PER_SLRU_SEGMENT);
      pages.set(page, owner.getImage(slruPageKey(SLRU.clog, segment, page % PAGES_PER_SLRU_SEGMENT), lsn));
    }
    const at = xid % TRANSACTIONS_PER_CLOG_PAGE;
    return ((pages.get(page)?.[at >> 2] ?? 0) >> ((at & 3) * 2)) & 3;
  };
}

/**
 * Returns an LSN, at most `lsn`, before the first write of `xid` and of all later transactions. If they have written
 * before the retained history, returns its start.
 */
export function beforeWritesOf(timeline: Timeline, xid: number, lsn: Lsn): Lsn {
  const owner = ownerOf(timeline, lsn);
  const { startLsn } = owner.index;
  const found = beforeWrites(owner, fullXid(xid, stateAt(owner, lsn).checkPoint.nextXid), startLsn, lsn);
  if (found !== undefined) return found;
  const isInherited = owner.ancestor !== undefined && owner.horizon === undefined && owner.branchLsn === startLsn;
  if (isInherited) return beforeWritesOf(owner, xid, startLsn);
  return Math.min(lsn, Math.max(startLsn, owner.horizon?.lsn ?? 0));
}

/**
 * Returns an xid below which no transaction is open at `lsn`, except perhaps a prepared one. The xid itself may not
 * have been assigned yet.
 */
function oldestOpenXid(owner: Timeline, { checkPoint, shutdownLsn }: CheckpointState, lsn: Lsn): number | undefined {
  const { oldestActiveXid, nextXid } = checkPoint;
  if (oldestActiveXid === 0 && shutdownLsn < Math.max(owner.index.startLsn, owner.horizon?.lsn ?? 0)) return undefined;
  // Postgres logs its oldest active xid only every 15 seconds. The clog shows which transactions have ended since.
  let xid = oldestActiveXid === 0 ? stateAt(owner, shutdownLsn).checkPoint.nextXid : fullXid(oldestActiveXid, nextXid);
  const isOpen = openTransactions(owner, lsn);
  for (const end = Math.min(nextXid, xid + SKIPPED_XIDS_MAX); xid < end && !isOpen(xid % 2 ** 32);) xid++;
  return xid;
}

/**
 * Returns an LSN, at most `lsn`, up to which neither `xid` nor a later transaction has written. It is at most two steps
 * (`XID_STEP_BYTES`) too early. Returns undefined if they may have written before `startLsn` or the retained history.
 */
function beforeWrites(owner: Timeline, xid: number, startLsn: Lsn, lsn: Lsn): Lsn | undefined {
  const isUnused = (at: Lsn): boolean => stateAt(owner, at).checkPoint.nextXid <= xid;
  const wasUnused = (at: Lsn): boolean => {
    const { checkPoint, unseenXid } = stateAt(owner, at);
    return checkPoint.nextXid <= xid || (unseenXid !== 0 && fullXid(unseenXid, checkPoint.nextXid) <= xid);
  };
  if (isUnused(lsn)) return lsn;
  const oldestLsn = Math.max(startLsn, owner.horizon?.lsn ?? 0);
  if (oldestLsn > lsn || !wasUnused(oldestLsn)) return undefined;
  let [before, after] = [oldestLsn, lsn];
  while (after - before > XID_STEP_BYTES) {
    const middle = Math.floor((before + after) / 2);
    if (wasUnused(middle)) before = middle;
    else after = middle;
  }
  if (isUnused(before)) return before;
  const { endLsn } = resolveRecord(new Indexed(owner), before);
  const stepLsn = endLsn - (endLsn % XID_STEP_BYTES);
  return stepLsn >= oldestLsn ? stepLsn : isUnused(oldestLsn) ? oldestLsn : undefined;
}

function preparedAt(owner: Timeline, lsn: Lsn): number[] {
  return owner.scan(prefixRange(KEY_KIND.twoPhase), lsn).map(([{ db, rel }]) => db * 2 ** 32 + rel);
}

function beginsAt(timeline: Timeline, lsn: Lsn): boolean {
  let branch = timeline;
  while (branch.ancestor !== undefined && lsn < branch.index.startLsn) branch = branch.ancestor;
  return branch.index.startLsn === lsn;
}

function stateAt(timeline: Timeline, lsn: Lsn): CheckpointState {
  const bytes = timeline.getImage(CHECKPOINT_STATE_KEY, lsn);
  if (bytes === undefined) throw new StrataError('internal', `there is no checkpoint state at ${formatLsn(lsn)}`);
  return decodeCheckpointState(bytes);
}
