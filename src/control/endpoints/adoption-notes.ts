/**
 * Finishes an import in the metadata (imports.ts) once the imported Postgres cluster has started for the first time.
 * That start is called its adoption, and can produce notes for the user.
 */
import type { AdoptionReport } from '../../api/control.ts';
import type { RecordedSource, SourceState } from '../../api/follow/source-state.ts';
import type { ControlContext } from '../core/context.ts';
import { db } from '../metadata/query.ts';
import { followOfTimeline, lastFollowOf } from '../metadata/follows.ts';
import type { BranchRow, FollowRow, Metadata } from '../metadata/metadata.ts';
import { DEFAULT_ROLE_NAME } from '../core/identifiers.ts';
import { ownerOfTimeline } from '../metadata/conditions.ts';

/**
 * Marks the import as finished, and adds the notes that the imported cluster's first start produced. Call it in the
 * metadata transaction that records that start.
 */
export function noteAdoption(context: ControlContext, branchId: string, report: AdoptionReport): void {
  const { metadata, now } = context;
  const row = metadata.get(db.selectFrom('imports').selectAll().where('branch_id', '=', branchId));
  if (row?.state !== 'starting') return;
  const notes = [...(JSON.parse(row.notes) as string[]), ...report.notes];
  const change = { state: 'finished', error: null, notes: JSON.stringify(notes), updated_at: now() } as const;
  metadata.run(db.updateTable('imports').set(change).where('id', '=', row.id));
}

/**
 * Returns the name of the project's owner role if the project is a physical copy of an outside Postgres cluster, and so
 * needs adoption. Otherwise returns undefined.
 */
export function adoptingOwnerOf(metadata: Metadata, projectId: string): string | undefined {
  if (lastFollowOf(metadata, projectId)?.method === 'physical') return DEFAULT_ROLE_NAME;
  return metadata.get(db.selectFrom('imports').select('owner_name').where('project_id', '=', projectId))?.owner_name;
}

/**
 * Returns true if the branch descends from the pages of an outside Postgres cluster. A schema-only or masked copy does
 * not: it begins as the template, which must not be adopted.
 */
export function hasOutsidePages(metadata: Metadata, branch: BranchRow): boolean {
  const rootId = rootTimelineOf(metadata, branch);
  if (followOfTimeline(metadata, rootId)?.method === 'physical') return true;
  return metadata.has(db.selectFrom('imports').select('id').where('timeline_id', '=', rootId));
}

/** Encrypts the record of a physically followed server, because a custom setting can be a secret. */
export function sealSourceRecord(
  { secrets }: Pick<ControlContext, 'secrets'>,
  followId: string,
  record: RecordedSource,
): Uint8Array {
  return secrets.seal(JSON.stringify(record), `settings of ${followId}`);
}

export function sourceRecordOf(
  { secrets }: Pick<ControlContext, 'secrets'>,
  follow: FollowRow | undefined,
): RecordedSource {
  if (!follow?.sealed_settings) return {};
  return JSON.parse(secrets.open(follow.sealed_settings, `settings of ${follow.id}`)) as RecordedSource;
}

/** Returns the state of the physically followed server from which the branch descends. */
export function sourceStateOf(context: ControlContext, branch: BranchRow): SourceState {
  const follow = followOfTimeline(context.metadata, rootTimelineOf(context.metadata, branch));
  const { accessHistory: _, ...state } = sourceRecordOf(context, follow);
  // A copy with the purpose `follow` is read only by scans and by ctid.
  const usesIndexes = follow !== undefined && !(branch.kind === 'temporary' && branch.holder === 'follow');
  return { ...state, ...(usesIndexes && { rebuildsIndexes: true }) };
}

function rootTimelineOf(metadata: Metadata, branch: BranchRow): string {
  for (let root = branch; ;) {
    const ancestor = metadata.get(ownerOfTimeline(root.ancestor_timeline_id));
    if (ancestor === undefined || ancestor.id === root.id) return root.timeline_id;
    root = ancestor;
  }
}
