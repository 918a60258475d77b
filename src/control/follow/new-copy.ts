/**
 * Gives a followed branch an empty timeline for a new copy of its source. The previous copy becomes a backup branch, as
 * after a restore, so its child branches and its history remain usable.
 */
import { StrataError } from '../../base/errors.ts';
import { newBranchRow } from '../branches/branch-row.ts';
import type { Branches } from '../branches/branches.ts';
import type { ControlContext } from '../core/context.ts';
import { newBranchId, newTimelineId } from '../core/ids.ts';
import type { Catalog } from '../endpoints/catalog.ts';
import type { Endpoints } from '../endpoints/endpoints.ts';
import { backupName } from '../history/restores.ts';
import { updateProjectVersion } from '../metadata/branch-versions.ts';
import type { BranchRow, FollowRow } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';
import { DEFAULT_ROLE_NAME } from '../core/identifiers.ts';

export interface NewCopyParts {
  readonly context: ControlContext;
  readonly catalog: Catalog;
  readonly branches: Branches;
  readonly endpoints: Endpoints;
}

export interface EmptyTimeline {
  readonly pgVersion: number;
  readonly database: string;
  /** Called in the transaction that swaps the timelines. */
  readonly onSwapped: (branch: BranchRow) => void;
}

/** Replaces the timeline of a followed branch with an empty one. The engine must have stopped. */
export async function replaceTimeline(parts: NewCopyParts, follow: FollowRow, empty: EmptyTimeline): Promise<void> {
  const { metadata, storage } = parts.context;
  const branch = metadata.byId('branches', follow.branch_id)!;
  const other = await stage(parts, branch, follow, empty.pgVersion);
  try {
    await parts.endpoints.catalogSync.restoreStopped(
      [branch],
      async () => (branch.state === 'ready' ? storage.endWrites(branch.timeline_id) : undefined),
      () => metadata.transaction(() => swap(parts, follow, other, empty)),
    );
  } catch (error) {
    parts.branches.remove(other);
    throw error;
  }
  if (follow.copied_at === null) parts.branches.remove(metadata.byId('branches', other.id)!);
}

/**
 * Inserts a temporary branch row that owns the new timeline until the followed branch takes it over. The row is marked
 * as deleted, so a restart removes it. For the physical method, the engine creates the timeline itself.
 */
async function stage({ context }: NewCopyParts, branch: BranchRow, follow: FollowRow, pgVersion: number) {
  const { metadata, storage, now } = context;
  const template = follow.method === 'logical' ? await storage.ensureTemplate(pgVersion) : undefined;
  const [id, timelineId, at] = [newBranchId(), newTimelineId(), now()];
  const row = newBranchRow({
    ...{ id, name: id, project_id: branch.project_id, timeline_id: timelineId, pg_version: pgVersion },
    ...{ ancestor_timeline_id: template?.timelineId ?? timelineId, ancestor_lsn: template?.lsn ?? 0 },
    ...{ state: template === undefined ? 'init' : 'ready', created_at: at, deleted_at: at },
  });
  metadata.insert('branches', row);
  const { tenant_id: tenantId } = metadata.byId('projects', branch.project_id)!;
  if (template !== undefined) await storage.createTimeline({ tenantId, timelineId, pgVersion, ancestor: template });
  return row;
}

function swap({ context, catalog, branches }: NewCopyParts, follow: FollowRow, other: BranchRow, empty: EmptyTimeline) {
  const { metadata, now } = context;
  const at = now();
  const branch = branches.get(follow.project_id, follow.branch_id);
  if (!branches.interruptedDeletions().some(({ id }) => id === other.id)) {
    throw new StrataError(
      'unavailable',
      'the new timeline was removed by a cleanup, so nothing was changed: try again',
    );
  }
  const historyOf = (row: BranchRow) => {
    const { timeline_id, ancestor_timeline_id, ancestor_lsn, pg_version, state, inherited_secrets, isolated_lsn } = row;
    const history = { timeline_id, ancestor_timeline_id, ancestor_lsn, pg_version, inherited_secrets, isolated_lsn };
    return { ...history, state, catalog_is_seen: 0, state_changed_at: at, updated_at: at };
  };
  metadata.update('branches', other.id, { timeline_id: '' });
  metadata.update('branches', branch.id, historyOf(other));
  metadata.update('branches', other.id, historyOf(branch));
  if (follow.copied_at !== null) {
    const name = backupName(context, branch);
    metadata.update('branches', other.id, { name, deleted_at: null, restricted: branch.restricted });
    catalog.copy(branch.id, other.id, true);
    metadata.insert('restores', { backup_id: other.id, branch_id: branch.id, shared_until_us: 0, restored_at: at });
  }
  // The empty timeline has only the project's role, which keeps its password.
  metadata.run(db.deleteFrom('roles').where('branch_id', '=', branch.id).where('name', '<>', DEFAULT_ROLE_NAME));
  metadata.run(db.deleteFrom('databases').where('branch_id', '=', branch.id));
  catalog.insertDatabase(branch.id, empty.database, DEFAULT_ROLE_NAME);
  catalog.markPasswordsPending(branch.id);
  updateProjectVersion(metadata, branch.id);
  empty.onSwapped(metadata.byId('branches', branch.id)!);
}
