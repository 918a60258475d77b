/** Looks up which branches and timelines are copies of a followed source (control/follow/). */
import { randomUUID } from 'node:crypto';
import type { FollowMethod } from '../../api/follow/follower.ts';
import type { SourceApplication } from '../../api/follow/source-state.ts';
import { StrataError } from '../../base/errors.ts';
import type { BranchRow, FollowRow, LeftoverSlotRow, Metadata } from './metadata.ts';
import { db, lit, type Parameter, prepared } from './query.ts';

/** The `stop_reason` of a follow that a cutover has ended. */
export const CUT_OVER = 'cutover';

const follows = db.selectFrom('follows').selectAll();
const ofBranch = prepared((id: Parameter<string>) => follows.where('branch_id', '=', id).where('ended_at', 'is', null));
const ofTimeline = prepared((id: Parameter<string>) => follows.where('timeline_id', '=', id));
const ofProject = prepared((id: Parameter<string>) =>
  follows.where('project_id', '=', id).orderBy('created_at', 'desc').limit(lit(1)),
);

/** Returns the branch's current row of `follows`, or undefined if the branch follows no source. */
export function followOf(metadata: Metadata, branchId: string): FollowRow | undefined {
  return metadata.get(ofBranch(branchId));
}

/** Returns the row of `follows` whose first copy filled the timeline, even if following has ended. */
export function followOfTimeline(metadata: Metadata, timelineId: string): FollowRow | undefined {
  return metadata.get(ofTimeline(timelineId));
}

/** Returns the project's latest row of `follows`, even if following has ended. */
export function lastFollowOf(metadata: Metadata, projectId: string): FollowRow | undefined {
  return metadata.get(ofProject(projectId));
}

/** Returns what is known about the application of the source that the project follows, or has followed. */
export function applicationOf(metadata: Metadata, projectId: string): SourceApplication | undefined {
  const text = lastFollowOf(metadata, projectId)?.application;
  return text ? (JSON.parse(text) as SourceApplication) : undefined;
}

/** Returns the record of a slot that the follow's present server keeps. */
export function newLeftoverSlot(follow: FollowRow, cause: LeftoverSlotRow['cause'], at: number): LeftoverSlotRow {
  const { id, project_id, source_label, sealed_source, slot_server } = follow;
  const place = { project_id, source_label, sealed_source, slot_server };
  return { id: randomUUID(), slot_name: id, ...place, cause, reason: null, created_at: at };
}

/** Returns true if a physical cutover has left the branch with the passwords that its roles had in the source. */
export function keepsSourcePasswords(metadata: Metadata, branch: BranchRow): boolean {
  const last = lastFollowOf(metadata, branch.project_id);
  return last?.stop_reason === CUT_OVER && last.method === 'physical' && last.branch_id === branch.id;
}

/** Returns `ComputeSpec.leavesFollow` for the first start of a branch's primary. */
export function methodLeftBy(metadata: Metadata, branch: BranchRow): FollowMethod | undefined {
  if (branch.follow_method !== null) return undefined;
  const last = lastFollowOf(metadata, branch.project_id);
  // After a cutover, the physically followed timeline replaces production, so it keeps production's passwords. After
  // `follow stop`, production is still in use.
  const isProduction = last?.stop_reason === CUT_OVER && last.timeline_id === branch.timeline_id;
  return isProduction && last.method === 'physical' ? undefined : last?.method;
}

export function uncopiedError(branch: BranchRow): StrataError {
  return new StrataError(
    'conflict',
    `branch ${branch.name} has no complete copy of its source yet: "strata follow status" shows the progress`,
  );
}
