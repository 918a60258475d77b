/**
 * Gives a followed branch an empty timeline for a new copy of its source. The previous copy becomes a backup branch, as
 * after a restore, so its child branches and its history remain usable.
 */
import { StrataError } from '../../base/errors.ts';
import { timelineColumns } from '../branches/branch-row.ts';
import { backupName } from '../point-in-time/restores.ts';
import { updateProjectVersion } from '../metadata/branch-versions.ts';
import type { BranchRow, FollowRow } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';
import { DEFAULT_ROLE_NAME } from '../core/identifiers.ts';
import { ORDINARY } from '../metadata/branch-kinds.ts';
import type { BranchParts } from '../branches/branch-parts.ts';
import { FollowRecords, type NewCopy } from './follow-records.ts';
import { addLibraries } from './source-libraries.ts';

export interface PlannedCopy extends NewCopy {
  readonly pgVersion: number;
  readonly pgBuild: string | null;
  readonly database: string;
  /** The libraries to preload. */
  readonly libraries: readonly string[];
}

/** Replaces the timeline of a followed branch with an empty one, and its follow with `copy`. Stop the engine first. */
export async function replaceTimeline(parts: BranchParts, follow: FollowRow, copy: PlannedCopy): Promise<void> {
  const { metadata, storage } = parts.context;
  const branch = metadata.byId('branches', follow.branch_id)!;
  const { pgVersion, pgBuild } = copy;
  // For the physical method, the engine creates the timeline itself.
  const ancestor = follow.method === 'logical' ? await storage.ensureTemplate(pgVersion, pgBuild) : undefined;
  using scope = parts.branches.temporary.scope('follow');
  const start = ancestor && { ancestor_timeline_id: ancestor.timelineId, ancestor_lsn: ancestor.lsn };
  let other = scope.insert(branch, { pg_version: pgVersion, pg_build: pgBuild, ...start });
  if (ancestor !== undefined) {
    await parts.branches.shardCopies.createTimelines(other);
    other = { ...other, state: 'ready' };
  }
  await parts.endpoints.catalogSync.restoreStopped(
    [branch],
    async () => (branch.state === 'ready' ? storage.endWrites(branch.timeline_id) : undefined),
    () => swap(parts, follow, other, copy),
  );
}

function swap({ context, catalog, branches }: BranchParts, follow: FollowRow, other: BranchRow, copy: PlannedCopy) {
  const { metadata, now } = context;
  const at = now();
  const branch = branches.get(follow.project_id, follow.branch_id);
  if (metadata.byId('branches', other.id)?.deleted_at !== null) {
    throw new StrataError('unavailable', 'the new timeline was removed meanwhile, so nothing was changed: try again');
  }
  const changed = { catalog_is_seen: 0, state_changed_at: at, updated_at: at };
  const historyOf = (row: BranchRow) => ({ ...timelineColumns(row), state: row.state, ...changed });
  metadata.update('branches', other.id, { timeline_id: '' });
  metadata.update('branches', branch.id, historyOf(other));
  metadata.update('branches', other.id, historyOf(branch));
  if (follow.copied_at !== null) {
    const name = backupName(context, branch);
    metadata.update('branches', other.id, { name, ...ORDINARY, parent_id: null, restricted: branch.restricted });
    catalog.copy(branch.id, other.id, true);
    catalog.detach(other.id);
    metadata.insert('restores', {
      backup_id: other.id,
      branch_id: branch.id,
      shared_until_us: 0,
      restored_at: at,
      removed_timeline_id: null,
    });
  }
  // The empty timeline has only the project's role, which keeps its password.
  metadata.run(db.deleteFrom('roles').where('branch_id', '=', branch.id).where('name', '<>', DEFAULT_ROLE_NAME));
  metadata.run(db.deleteFrom('databases').where('branch_id', '=', branch.id));
  catalog.insertDatabase(branch.id, copy.database, DEFAULT_ROLE_NAME);
  catalog.markPasswordsPending(branch.id);
  updateProjectVersion(metadata, branch.id);
  const records = new FollowRecords(context);
  records.end(follow.id);
  addLibraries(metadata, follow.project_id, copy.libraries);
  records.insert(metadata.byId('branches', branch.id)!, copy);
}
