/** What the steps that match the recovered metadata to the recovered timelines share. */
import { labelOf } from '../../control/metadata/branch-labels.ts';
import type { BranchRow, Metadata } from '../../control/metadata/metadata.ts';
import { db } from '../../control/metadata/query.ts';
import type { TimelineIndex } from '../../pageserver/timeline/timeline-index.ts';
import type { Lsn } from '../../postgres/lsn.ts';

export interface RecoveredTimeline extends Pick<
  TimelineIndex,
  'tenantId' | 'timelineId' | 'pgVersion' | 'ancestor' | 'startLsn'
> {
  readonly endLsn: Lsn;
  /** Set if the WAL up to this LSN was abandoned, because an object is corrupt or missing. */
  readonly lostLsn?: Lsn | undefined;
  readonly lastCommitMs?: number | undefined;
  /** The timeline has every commit up to this timestamp. */
  readonly completeAtMs: number | undefined;
}

export interface ReconcileContext {
  readonly metadata: Metadata;
  readonly timelines: ReadonlyMap<string, RecoveredTimeline>;
  /** The timelines that have a tombstone. */
  readonly deletedIds: ReadonlySet<string>;
  /** The time of the metadata's last change. */
  readonly metadataAtMs: number;
  readonly nowMs: number;
  /** The previous platform's `--pg-bin-dir`. */
  readonly pgBinDir?: string | undefined;
  readonly warn: (text: string) => void;
}

export function allBranches(metadata: Metadata): BranchRow[] {
  return metadata.all(db.selectFrom('branches').selectAll().orderBy('created_at').orderBy('id'));
}

export function describe(metadata: Metadata, branch: BranchRow): string {
  const project = metadata.byId('projects', branch.project_id)!;
  return `${branch.kind === 'branch' ? 'branch ' : ''}${labelOf(metadata, branch)} of project ${project.name}`;
}

/** Returns the IDs of the endpoints that were enabled. */
export function disableEndpoints(metadata: Metadata, { id }: BranchRow): string[] {
  const enabled = db.selectFrom('endpoints').select('id').where('branch_id', '=', id).where('disabled', '=', 0);
  const ids = metadata.all(enabled).map((row) => row.id);
  for (const each of ids) metadata.update('endpoints', each, { disabled: 1 });
  return ids;
}

/** For a branch without a timeline, returns the ancestor whose recovered WAL ends before the branch point. */
export function shortAncestorOf(context: ReconcileContext, row: BranchRow): BranchRow | undefined {
  const owner = db.selectFrom('branches').selectAll().where('timeline_id', '=', row.ancestor_timeline_id);
  const ancestor = context.metadata.get(owner);
  if (ancestor === undefined || ancestor.id === row.id) return undefined;
  const timeline = context.timelines.get(ancestor.timeline_id);
  if (timeline === undefined) return shortAncestorOf(context, ancestor);
  return timeline.endLsn < row.ancestor_lsn ? ancestor : undefined;
}
