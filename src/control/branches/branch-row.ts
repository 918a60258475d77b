/** Inserts the metadata row of a new branch, with defaults for the omitted columns. */
import { secretsOf } from '../endpoints/isolation.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { newTimelineId } from '../core/ids.ts';
import { postgresOf } from '../metadata/branch-versions.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { ORDINARY } from '../metadata/branch-kinds.ts';

type RequiredColumn =
  | 'id'
  | 'project_id'
  | 'ancestor_timeline_id'
  | 'ancestor_lsn'
  | 'pg_version'
  | 'pg_build'
  | 'name'
  | 'created_at';
type NewBranch = Pick<BranchRow, RequiredColumn> & Partial<BranchRow>;

/** The defaults of the columns that stay with a branch. Even the backup of a restore does not inherit them. */
export const UNINHERITED = {
  is_default: 0,
  protected: 0,
  allows_outbound: 0,
  own_slots: '[]',
  restricted_by: null,
  copy_of: null,
  restored_from: null,
  restored_as: null,
  restore_status: null,
  backup_schedule: '[]',
  backed_up_at: null,
  annotation: '{}',
  last_reset_at: null,
} as const;

export function insertBranch(metadata: Metadata, columns: NewBranch): BranchRow {
  const row: BranchRow = {
    timeline_id: newTimelineId(),
    upgraded_lsn: null,
    parent_id: null,
    parent_lsn: null,
    parent_timestamp_us: null,
    state: 'init',
    restricted: 0,
    schema_source_id: null,
    inherited_secrets: null,
    isolated_lsn: 0,
    passwords_lsn: 0,
    follow_method: null,
    owner_user_id: null,
    owner_key_id: null,
    owner_name: null,
    catalog_is_seen: 0,
    copies_subscriptions: 1,
    disabled_subscriptions: '[]',
    ids_ahead: 0,
    ids_apart: 0,
    creation_source: 'console',
    init_source: 'parent-data',
    ...ORDINARY,
    ...UNINHERITED,
    expires_at: null,
    ttl_seconds: null,
    state_changed_at: columns.created_at,
    updated_at: columns.created_at,
    deleted_at: null,
    recoverable_until: null,
    ...columns,
  };
  metadata.insert('branches', row);
  return row;
}

/**
 * Returns the columns of a new timeline that shares no history with another. It names itself as its ancestor, and its
 * first LSN is not known until it has been filled.
 */
export function rootTimeline() {
  const timelineId = newTimelineId();
  return { timeline_id: timelineId, ancestor_timeline_id: timelineId, ancestor_lsn: 0 };
}

/** Returns the columns of a branch whose timeline starts at `lsn` in that of `owner`. */
export function startingAt(owner: BranchRow, lsn: Lsn) {
  return { ancestor_timeline_id: owner.timeline_id, ancestor_lsn: lsn, ...postgresOf(owner) };
}

/** Returns the columns that describe a branch's timeline. They move with it when two branches swap timelines. */
export function timelineColumns(row: BranchRow) {
  const { timeline_id, ancestor_timeline_id, ancestor_lsn } = row;
  return { timeline_id, ancestor_timeline_id, ancestor_lsn, ...secretsOf(row), ...postgresOf(row) };
}

/** Returns the columns of a new branch whose timeline is complete, and has its own history from `lsn` on. */
export function readyFrom(lsn: Lsn, atMs: number) {
  return { state: 'ready', ancestor_lsn: lsn, state_changed_at: atMs, updated_at: atMs } as const;
}
