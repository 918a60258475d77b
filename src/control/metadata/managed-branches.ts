/** A *managed* branch is written only by Strata. Clients can read it, and create child branches from it. */
import type { BranchPoint } from '../../api/control.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { BranchRow, Metadata } from './metadata.ts';
import { db } from './query.ts';

/** Returns true if the branch's own timeline was filled with masked rows. */
export function hasMaskedTimeline({ init_source: source }: BranchRow): boolean {
  return source === 'masked' || source === 'anonymized';
}

/**
 * If the point lies within the WAL that a refresh of a masked branch wrote, returns the LSN at which that refresh
 * began. Otherwise the point is a consistent state, and the result is undefined.
 */
export function refreshAround(metadata: Metadata, point: BranchPoint): Lsn | undefined {
  return metadata.get(refreshesSpanning(point, '>'))?.from_lsn;
}

/** Returns the refresh of a masked branch that has written the WAL record which ends at the point, if any. */
export function refreshWith(metadata: Metadata, point: BranchPoint) {
  return metadata.get(refreshesSpanning(point, '>=').select('to_lsn'));
}

/**
 * Returns the LSN at which an unfinished refresh of this masked timeline began. That refresh may have partly committed.
 */
export function unfinishedRefresh(metadata: Metadata, timelineId: string): Lsn | undefined {
  return metadata.get(refreshesOf(timelineId).where('to_lsn', 'is', null))?.from_lsn;
}

/** Returns true if a refresh was interrupted, so that the branch's head may have only a part of it. */
export function isUnsettled(metadata: Metadata, branch: BranchRow): boolean {
  if (branch.init_source !== 'masked' || unfinishedRefresh(metadata, branch.timeline_id) === undefined) return false;
  return metadata.byId('masked_branches', branch.id)?.operation_id === null;
}

function refreshesSpanning({ timelineId, lsn }: BranchPoint, endComparison: '>' | '>=') {
  return refreshesOf(timelineId)
    .where('from_lsn', '<', lsn)
    .where((eb) => eb('to_lsn', 'is', null).or('to_lsn', endComparison, lsn));
}

function refreshesOf(timelineId: string) {
  return db.selectFrom('masked_refreshes').select('from_lsn').where('timeline_id', '=', timelineId);
}
