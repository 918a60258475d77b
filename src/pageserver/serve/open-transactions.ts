/**
 * Finds how far back a search for changed rows must begin. A transaction that is open at an LSN has written its pages
 * before that LSN, and its rows become visible afterwards without another page write. A search by changed pages must
 * therefore start before those writes.
 */
import { StrataError } from '../../base/errors.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { type CheckpointState, decodeCheckpointState, fullXid } from '../ingest/checkpoint-state.ts';
import { CHECKPOINT_STATE_KEY, KEY_KIND, prefixRange } from '../key.ts';
import type { Timeline } from '../timeline/timeline.ts';
import { ownerOf } from './changes.ts';

/**
 * The precision, in WAL bytes, of the binary search for the LSN at which the oldest open transaction began. The result
 * can be early by more than this, because the tracked nextXid is rounded up (checkpoint-state.ts).
 */
const PRECISION_BYTES = 64 * 1024;

/**
 * Finds the transactions that are open at `lsn` and could still commit in this timeline, and returns an LSN that
 * precedes all their writes. The result is at most `lsn`. Throws `history-gone` if that LSN is no longer retained, or
 * if a prepared transaction is older than the branch.
 */
export function openSince(timeline: Timeline, lsn: Lsn): Lsn {
  const owner = ownerOf(timeline, lsn);
  const prepared = owner.scan(prefixRange(KEY_KIND.twoPhase), lsn).map(([{ db, rel }]) => db * 2 ** 32 + rel);
  // Only prepared transactions can continue across a branch point. If the branch begins at `lsn` and has no prepared
  // transaction, nothing written before `lsn` can still commit on it.
  if (prepared.length === 0 && beginsAt(timeline, lsn)) return lsn;
  const state = stateAt(owner, lsn);
  if (prepared.length === 0 && state.shutdownLsn === lsn) return lsn;
  // Find a lower bound for the LSN at which the open transactions began. They began after the timeline's branch point.
  // If none of them is a prepared transaction, they also began after the last shutdown.
  const startLsn = Math.max(owner.index.startLsn, prepared.length === 0 ? state.shutdownLsn : 0);
  const { oldestActiveXid, nextXid } = state.checkPoint;
  const open = oldestActiveXid === 0 ? prepared : [...prepared, fullXid(oldestActiveXid, nextXid)];
  if (open.length === 0) return Math.min(startLsn, lsn);
  const oldestXid = Math.min(...open);
  const horizonLsn = owner.horizon?.lsn ?? 0;
  let before = Math.max(startLsn, horizonLsn);
  if (stateAt(owner, before).checkPoint.nextXid > oldestXid) {
    if (prepared.length === 0 && horizonLsn <= startLsn) return startLsn;
    throw new StrataError(
      'history-gone',
      `a transaction that was open at ${formatLsn(lsn)} began before the retained history`,
    );
  }
  let after = lsn;
  while (after - before > PRECISION_BYTES) {
    const middle = Math.floor((before + after) / 2);
    if (stateAt(owner, middle).checkPoint.nextXid <= oldestXid) before = middle;
    else after = middle;
  }
  return before;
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
