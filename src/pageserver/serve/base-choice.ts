/**
 * Chooses the base (shared page cache) for a starting compute (api/bases.ts), and lists the pages that changed since
 * that base.
 *
 * A base is usable if its LSN is in the history of the compute's timeline, at or before the compute's start, and still
 * readable. A later base is never usable, even for unchanged pages: their hint bits can describe commits that the
 * compute does not have. Computes of different Postgres major versions share no base.
 *
 * Changed pages are not shared, and listing them delays the wake. The nearest usable base is therefore chosen only if
 * few pages have changed. Otherwise the compute gets a new base.
 */

import { createHash } from 'node:crypto';
import type { BaseChoice, BasePoint, BaseRequest } from '../../api/bases.ts';
import { toStrataError } from '../../base/errors.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { withoutUnseenXid } from '../ingest/checkpoint-state.ts';
import { whenCached } from '../disk/kernel-cache.ts';
import { CHECKPOINT_STATE_KEY } from '../key.ts';
import { Indexed } from '../timeline/indexed-timeline.ts';
import type { Timeline } from '../timeline/timeline.ts';
import { WalIndexError } from '../timeline/wal-index.ts';
import { resolveLsn } from '../timeline/wal-search.ts';
import type { ChangedRanges } from './changed-ranges.ts';
import { ownerOf, pathOf } from './changes.ts';
import { endedBefore } from './open-transactions.ts';
import { growth } from './storage-sizes.ts';

const CHANGED_SHARE_MAX = 0.1;
/**
 * A compute can reuse an existing base (shared page cache) if up to this many blocks (8 MB) have changed since that
 * base, however small the database is. Otherwise a small database would get a new base at almost every wake.
 */
const CHANGED_BLOCKS_MIN = 1024;
/** The most changed blocks (256 MB) to list, which bounds the time that a wake spends on the list. */
const CHANGED_BLOCKS_MAX = 32_768;
/**
 * How far to look back from a compute's start LSN, in WAL bytes, for a branch point at which to create a new base
 * (shared page cache). A base at a branch point can be shared by all branches that start near it.
 */
const LOOK_BACK_BYTES = 8 * 1024 * 1024;

/**
 * Chooses the base (shared page cache) for a compute that starts at `request.lsn`. The timeline must already have
 * ingested that LSN.
 */
export async function chooseBase(
  timeline: Timeline,
  { lsn, totalBlocks, candidates }: BaseRequest,
  changes: ChangedRanges,
): Promise<BaseChoice> {
  const blocksMax = Math.min(Math.max(totalBlocks * CHANGED_SHARE_MAX, CHANGED_BLOCKS_MIN), CHANGED_BLOCKS_MAX);
  const obsolete: number[] = [];
  const ends = new Map(pathOf(timeline, lsn).map((step) => [step.timeline.timelineId, step.lsn]));
  const inherited = candidates.filter(
    (point) => point.lsn >= timeline.versions.fromLsn && point.lsn <= (ends.get(point.timelineId) ?? -1),
  );
  for (const point of inherited.toSorted((a, b) => b.lsn - a.lsn)) {
    const actual = await unlessGone(() => pointAt(timeline, point.lsn));
    if (actual?.stamp !== point.stamp || actual.timelineId !== point.timelineId) {
      obsolete.push(candidates.indexOf(point));
      continue;
    }
    const changed = await changes.between(timeline, point.lsn, lsn, blocksMax);
    if (changed !== undefined) return { point, obsolete, changed };
    break;
  }
  const earlier = await unlessGone(() => pointAt(timeline, earliestBranchPoint(timeline, lsn)));
  if (earlier !== undefined && earlier.lsn < lsn) {
    const changed = await changes.between(timeline, earlier.lsn, lsn, blocksMax / 2);
    // Create the base (shared page cache) at the earlier branch point only if the database was not much larger there. A
    // base is sized for the relation data of the first compute that uses it. If this branch has since dropped much
    // data, the base would have no space for that data, which other branches still need. The base is then created at
    // this compute's own LSN.
    if (changed !== undefined && -(await growth(timeline, earlier.lsn, lsn)) <= blocksMax) {
      return { point: earlier, obsolete, changed };
    }
  }
  return { point: await whenCached(() => pointAt(timeline, lsn)), obsolete, changed: new Uint32Array() };
}

/** Returns `BaseChoice.openXid` for a compute of `timeline`. Never rejects, because a start does not need it. */
export async function openXidAt(timeline: Timeline, { timelineId, lsn }: BasePoint): Promise<number | undefined> {
  if (timelineId === timeline.timelineId) return undefined;
  const xid = await whenCached(() => endedBefore(timeline, lsn)).catch(() => undefined);
  return xid === undefined ? undefined : xid % 2 ** 32;
}

/**
 * Returns the identity of a base (shared page cache) at `lsn`. The LSN alone is not enough, because two different
 * histories can reach the same LSN. The identity therefore includes `stamp`, a hash that covers the checkpoint state.
 * That state differs between histories, because every compute start writes a checkpoint with the current time.
 */
function pointAt(timeline: Timeline, lsn: Lsn): BasePoint {
  const owner = ownerOf(timeline, lsn);
  const state = owner.getImage(CHECKPOINT_STATE_KEY, lsn);
  const { startLsn, endLsn } = resolveLsn(new Indexed(owner), lsn);
  const hash = createHash('sha256').update(`${startLsn} ${endLsn} `);
  return {
    timelineId: owner.timelineId,
    lsn,
    stamp: hash
      .update(state === undefined ? '' : withoutUnseenXid(state))
      .digest('hex')
      .slice(0, 16),
  };
}

/**
 * Returns the earliest branch point or leased LSN within `LOOK_BACK_BYTES` before `lsn`, or `lsn` if there is none. A
 * new base (shared page cache) is placed there, so that the computes that start at that point can share it.
 */
function earliestBranchPoint(timeline: Timeline, lsn: Lsn): Lsn {
  const floor = Math.max(lsn - LOOK_BACK_BYTES, timeline.versions.fromLsn);
  let earliest = lsn;
  for (const step of pathOf(timeline, lsn)) {
    if (step.lsn < floor) break;
    for (const retained of step.timeline.retainedLsns()) {
      if (retained < floor || retained > step.lsn || retained >= earliest) continue;
      // A lease can be inside a record, but a lender needs a base at the end of one (shim/lending/stamps.c).
      if (resolveLsn(new Indexed(step.timeline), retained).endLsn === retained) earliest = retained;
    }
  }
  return earliest;
}

async function unlessGone<T>(read: () => T): Promise<T | undefined> {
  try {
    return await whenCached(read);
  } catch (error) {
    if (error instanceof WalIndexError || toStrataError(error).code === 'history-gone') return undefined;
    throw error;
  }
}
