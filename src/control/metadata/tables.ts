/**
 * The tables of the metadata database after all migrations. Queries are checked against these types, row types are
 * derived from them, and tables.test.ts compares them with the migrated schema.
 *
 * Only identity columns are `Generated`: an insert must name every other column, even one that has a default.
 */
import type { Generated } from 'kysely';
import type { JobKind, OperationAction } from '../../api/jobs/job-kinds.ts';
import type { ApiKeyScope, ProjectRole } from '../../api/access/policy.ts';
import type { NodeRole } from '../../api/cluster-options.ts';
import type { FollowMethod } from '../../api/follow/follower.ts';
import type { HistoryTables } from './audit-and-usage/tables.ts';
import type { MergeRequestStatus } from '../../api/v2/merges.ts';
import type { BranchKind } from './branch-kinds.ts';

export interface Tables extends HistoryTables {
  readonly projects: ProjectsTable;
  readonly branches: BranchesTable;
  readonly restores: RestoresTable;
  readonly merges: MergesTable;
  readonly started_merges: StartedMergesTable;
  readonly merge_commits: MergeCommitsTable;
  readonly row_transfers: RowTransfersTable;
  readonly ids_moves: IdsMovesTable;
  readonly settled_conflicts: SettledConflictsTable;
  readonly merge_requests: MergeRequestsTable;
  readonly merge_attachments: MergeAttachmentsTable;
  readonly merge_reviews: MergeReviewsTable;
  readonly masked_branches: MaskedBranchesTable;
  readonly masking_rules: MaskingRulesTable;
  readonly masked_refreshes: MaskedRefreshesTable;
  readonly endpoints: EndpointsTable;
  readonly roles: RolesTable;
  readonly databases: DatabasesTable;
  readonly passwords: PasswordsTable;
  readonly operations: OperationsTable;
  readonly api_keys: ApiKeysTable;
  readonly users: UsersTable;
  readonly members: MembersTable;
  readonly quotas: QuotasTable;
  readonly invitations: InvitationsTable;
  readonly rule_versions: RuleVersionsTable;
  readonly seen_passwords: SeenPasswordsTable;
  readonly withdrawn_passwords: WithdrawnPasswordsTable;
  readonly conditional_roles: ConditionalRolesTable;
  readonly removed_identities: RemovedIdentitiesTable;
  readonly imports: ImportsTable;
  readonly follows: FollowsTable;
  readonly leftover_slots: LeftoverSlotsTable;
  readonly settings: SettingsTable;
  readonly nodes: NodesTable;
  readonly placements: PlacementsTable;
  readonly unlogged_holders: UnloggedHoldersTable;
  readonly attachments: AttachmentsTable;
  readonly shard_layouts: ShardLayoutsTable;
}

interface ProjectsTable {
  readonly id: string;
  readonly tenant_id: string;
  readonly name: string;
  /** The Postgres major version of the default branch. */
  readonly pg_version: number;
  /** The name of the Postgres build (api/settings/pg-builds.ts). Null until it is recorded. */
  readonly pg_build: string | null;
  /** The project's settings: `ProjectSettingsData` as JSON. */
  readonly settings: string;
  /** The defaults for the project's endpoints: `DefaultEndpointSettings` as JSON. */
  readonly default_endpoint_settings: string;
  readonly store_passwords: number;
  readonly history_retention_seconds: number;
  readonly created_at: number;
  readonly updated_at: number;
  readonly deleted_at: number | null;
  /** For a deleted project, the time until which it can be recovered. Null once it is being removed. */
  readonly recoverable_until: number | null;
  /** 1 until the client that is importing the project marks it as complete. */
  readonly is_incomplete: number;
  /**
   * The last offset allocated to one of the project's branches for disjoint sequences. Branches store their offsets in
   * `ids_ahead` and `ids_apart`.
   */
  readonly ids_taken: number;
  /** Who may create branches with rows from the project's restricted branches. */
  readonly restricted_branching: 'maintainers' | 'developers';
  /** 1 if a branch that receives restricted rows becomes restricted. */
  readonly strict_restriction: number;
}

interface BranchesTable {
  readonly id: string;
  readonly project_id: string;
  readonly timeline_id: string;
  /**
   * The timeline and LSN at which the branch's history starts. A project's first branch starts from the template, the
   * newly initialised cluster of its Postgres version.
   */
  readonly ancestor_timeline_id: string;
  readonly ancestor_lsn: number;
  readonly pg_version: number;
  /** The name of the Postgres build (api/settings/pg-builds.ts). Null until it is recorded. */
  readonly pg_build: string | null;
  /**
   * Set if an upgrade or a change of build created the timeline: the LSN at which that is complete. Earlier points
   * belong to the ancestor.
   */
  readonly upgraded_lsn: number | null;
  /**
   * The parent that users see. Null for a project's first branch. A restore does not change it, even if the ancestor
   * timeline changes.
   */
  readonly parent_id: string | null;
  /**
   * The parent's LSN when the branch was created or last reset. Null if the branch's data did not come from its current
   * parent, as after a restore from another branch.
   */
  readonly parent_lsn: number | null;
  /** If the branch point was requested as a time rather than an LSN, that time in microseconds. Otherwise null. */
  readonly parent_timestamp_us: number | null;
  readonly name: string;
  readonly state: 'init' | 'ready';
  readonly is_default: number;
  readonly protected: number;
  /** 1 if only maintainers may read or change the branch's data. */
  readonly restricted: number;
  /** If the branch was open until it received restricted rows: the branch whose restriction came with them. */
  readonly restricted_by: string | null;
  /** The branch whose schema was copied into this schema-only branch. It may have been deleted since. */
  readonly schema_source_id: string | null;
  /**
   * The ID of the branch of which this branch is a copy. A copy is restricted whenever its original is
   * (access/restriction.ts). Null for a backup, a snapshot or a shard, whose original is recorded elsewhere.
   */
  readonly copy_of: string | null;
  /**
   * The credentials of another branch that the next start of a primary must replace: the passwords of roles, or all
   * credentials. Null if there are none.
   */
  readonly inherited_secrets: 'passwords' | 'all' | null;
  /** The states of the branch's history before this LSN may contain any credential of a separate branch. */
  readonly isolated_lsn: number;
  /** The states of the branch's history before this LSN may contain the role passwords of another branch. */
  readonly passwords_lsn: number;
  /** Not null while only an outside Postgres writes the branch. `follows` has the details. */
  readonly follow_method: FollowMethod | null;
  /** The user who created the branch, directly or through a key. The user may have been removed since. */
  readonly owner_user_id: string | null;
  /** The sandbox key that created the branch. The key may have been revoked since. */
  readonly owner_key_id: number | null;
  /**
   * The name of the branch's creator, as of the creation: the sandbox key's name if such a key created it, and
   * otherwise the user's.
   */
  readonly owner_name: string | null;
  /**
   * 0 if the stored roles and databases were copied from the parent and have not yet been read from the branch's own
   * cluster.
   */
  readonly catalog_is_seen: number;
  /**
   * 1 if the branch may have inherited enabled logical replication subscriptions along with its data. The next compute
   * start disables them, and removes the slot names that are not in `own_slots`. 2 if it must only remove those names.
   */
  readonly copies_subscriptions: number;
  /**
   * JSON array of `SubscriptionSlot`: the slots that the branch's own subscriptions have used. The list stays with the
   * branch when its data is replaced. Null if it was never read from production, whose slot names then stay unchanged.
   */
  readonly own_slots: string | null;
  /** 1 if the branch may connect to other servers, or 2 if only because it became the default (access/outbound.ts). */
  readonly allows_outbound: number;
  /**
   * JSON array of the names of the branch's disabled subscriptions, for display. Until the branch's first compute
   * start, it has the subscriptions that its parent was known to have.
   */
  readonly disabled_subscriptions: string;
  /**
   * The number of fixed-size steps by which the branch's sequences are currently ahead of the project's first branch
   * (disjoint-sequences.ts).
   */
  readonly ids_ahead: number;
  /**
   * The offset, unique to this branch, to which a compute start advances the branch's sequences, so that its IDs differ
   * from other branches'. If 0, the sequences continue from the parent's values.
   */
  readonly ids_apart: number;
  /** JSON object of string annotations, stored for clients. */
  readonly annotation: string;
  readonly creation_source: string;
  /**
   * Where the timeline's data came from. `masked` is a masked copy that only refreshes write. `anonymized` is a masked
   * copy that clients can write, and that is never refreshed.
   */
  readonly init_source: 'parent-data' | 'schema-only' | 'masked' | 'anonymized';
  /** What the branch is, and what it is kept for (branch-kinds.ts). Always set both together. */
  readonly kind: BranchKind;
  readonly holder: string | null;
  /**
   * For a branch restored from a snapshot: the snapshot's ID, and the ID of the branch that it can replace or has
   * replaced.
   */
  readonly restored_from: string | null;
  readonly restored_as: string | null;
  readonly restore_status: 'restored' | 'finalized' | null;
  /** The schedule of automatic snapshots: `ScheduleItem[]` as JSON. */
  readonly backup_schedule: string;
  /** All scheduled snapshots of the branch that were due up to this time have been processed. */
  readonly backed_up_at: number | null;
  /** The time of the branch's last in-place restore. */
  readonly last_reset_at: number | null;
  /** When the branch expires. Null if it never does. */
  readonly expires_at: number | null;
  /** The time to live: the interval from when `expires_at` was set until `expires_at`. */
  readonly ttl_seconds: number | null;
  readonly state_changed_at: number;
  readonly created_at: number;
  readonly updated_at: number;
  readonly deleted_at: number | null;
  /**
   * For a deleted branch, the time until which it can be recovered. Null if it is being removed or remains only for its
   * child timelines.
   */
  readonly recoverable_until: number | null;
}

/** One row per merge and database. It records which state of the source the target contains from then on. */
interface MergesTable {
  readonly sequence: Generated<number>;
  readonly from_timeline_id: string;
  readonly from_lsn: number;
  readonly into_timeline_id: string;
  readonly merged_at: number;
  /** The database that was merged. Null for a fast-forward, and for merges by releases that did not record it. */
  readonly db_name: string | null;
  /**
   * The merge's commit record lies between `before_lsn` and `after_lsn`. `after_lsn` is null if the merge changed
   * nothing, and 0 if its commit was not found. In both cases, `before_lsn` is the target's head when the merge began.
   */
  readonly before_lsn: number | null;
  readonly after_lsn: number | null;
  readonly undone_at: number | null;
  /** The LSN in the target at which the merge was undone. */
  readonly undone_lsn: number | null;
  /** 1 for a cherry-pick, which merges only some tables or rows. */
  readonly is_partial: number;
  /**
   * The merge's mapping between the schema objects of source and target: `Counterparts` as JSON. Null if the mapping is
   * unknown.
   */
  readonly counterparts: string | null;
  /**
   * The rows that the merge cherry-picked or renumbered: `RememberedTable[]` as JSON. Null if they were not recorded,
   * or were discarded.
   */
  readonly remembered: string | null;
}

/**
 * One row per commit that a merge, an undo or a revert has written, for the history. Unlike a row of `merges`, it
 * remains when the merge's source is deleted.
 */
interface MergeCommitsTable {
  readonly timeline_id: string;
  /** The end of the commit record. */
  readonly lsn: number;
  readonly kind: 'merge' | 'cherry_pick' | 'undo' | 'revert';
  /** The name of the user or API key that ran or approved it. */
  readonly merged_by: string | null;
  /** `MergeRecord.reverted` as JSON, unless it is empty. */
  readonly reverted: string | null;
}

/** From `into_lsn` on, one timeline can have rows that another had at `from_lsn` (access/lineage.ts). */
interface RowTransfersTable {
  readonly sequence: Generated<number>;
  readonly project_id: string;
  readonly from_timeline_id: string;
  readonly from_lsn: number;
  readonly into_timeline_id: string;
  readonly into_lsn: number;
}

interface IdsMovesTable {
  readonly timeline_id: string;
  /**
   * The timeline's sequences had the offset `ids_ahead` up to this LSN. With disjoint sequences, that offset is the
   * number of fixed-size ranges of values by which they are ahead of the project's first branch.
   */
  readonly lsn: number;
  readonly ids_ahead: number;
}

interface StartedMergesTable {
  readonly into_timeline_id: string;
  readonly xid: string;
  /** The record to store if the merge's transaction commits: `MergeRecord` as JSON. */
  readonly record: string;
}

interface SettledConflictsTable {
  readonly from_timeline_id: string;
  readonly into_timeline_id: string;
  /** `<name of who resolved the conflict> <conflict ID>`, or only the ID if that name is empty (merge-records.ts). */
  readonly conflict_id: string;
  /** The conflict's resolution: a `Resolution` as JSON. */
  readonly settlement: string;
}

/** A request to merge one branch into another (merge/request-records.ts). It outlives both branches. */
interface MergeRequestsTable {
  readonly id: string;
  readonly project_id: string;
  /** The merge request's number. Each project numbers its requests from 1. */
  readonly number: number;
  readonly title: string;
  readonly status: MergeRequestStatus;
  readonly source_branch_id: string;
  readonly source_branch_name: string;
  readonly branch_id: string;
  readonly branch_name: string;
  /** The requester is either a user or an API key. */
  readonly requester_user_id: string | null;
  readonly requester_key_id: number | null;
  readonly requester_name: string;
  readonly created_at: number;
  readonly closed_at: number | null;
  /** The name of the user or key that ended the request, or that is merging it. */
  readonly closed_by: string | null;
  readonly reason: string | null;
  /** Counts the changes of the request's attachments. */
  readonly revision: number;
  /** A `ScriptSummary` and a `ScriptRun` as JSON (merge/scripts/script-records.ts). */
  readonly script: string | null;
  readonly script_run: string | null;
}

/** The large parts of a merge request, under its ID. */
interface MergeAttachmentsTable {
  readonly id: string;
  readonly script_sql: string | null;
  /** A `RulesDocument` as JSON. */
  readonly masking_rules: string | null;
}

/** A review of an open merge request that can be approved (merge/merge-reviews.ts). */
interface MergeReviewsTable {
  readonly id: string;
  readonly request_id: string;
  /** What the maintainer reviewed, such as the source LSN and the merge options: a `Review` as JSON. */
  readonly review: string;
  readonly created_at: number;
}

interface MaskedBranchesTable {
  /** The ID of the masked branch. */
  readonly id: string;
  /** The ID of the source branch. It is not a foreign key, because the masked branch can outlive its source. */
  readonly source_branch_id: string;
  /** The key of the mask functions, encrypted (secrets.ts). */
  readonly sealed_secret: Uint8Array;
  /** The interval of scheduled refreshes. Null if there is no schedule. */
  readonly refresh_seconds: number | null;
  /** The source's state that the masked branch last copied, and when it was read. Null before the first copy. */
  readonly source_timeline_id: string | null;
  readonly source_lsn: number | null;
  readonly source_at: number | null;
  /** The operation of the copy or refresh that is running. */
  readonly operation_id: string | null;
  /** When the last copy or refresh started and ended. */
  readonly started_at: number | null;
  readonly ended_at: number | null;
  /** Why the last copy or refresh failed. Null if it succeeded. */
  readonly error: string | null;
}

/** The rules are in a table of their own, because they can be large and few queries need them. */
interface MaskingRulesTable {
  /** The ID of the masked branch. */
  readonly id: string;
  /** The rules with which the branch was filled, or is being filled for the first time: `MaskRules` as JSON. */
  readonly rules: string | null;
  /** If Neon's API created the branch, its `masking_rules` as JSON. They take effect at the next `anonymize`. */
  readonly neon_rules: string | null;
  /** The tables and columns to which the masking rules were applied, as JSON. */
  readonly review: string | null;
  /** The rules of approved merge requests that no refresh has adopted yet: `ProposedRule[]` as JSON. */
  readonly proposed: string | null;
}

/**
 * The WAL that each refresh of a masked branch wrote. It has states that never existed in the source, so a point inside
 * such a range resolves to the range's start. The row is written before the first commit. `to_lsn` is null until the
 * refresh has finished, and stays null if it was rolled back.
 */
interface MaskedRefreshesTable {
  readonly timeline_id: string;
  readonly from_lsn: number;
  readonly to_lsn: number | null;
}

/** One row per in-place restore. The branch's previous data is in a separate branch, the backup. */
interface RestoresTable {
  /** The ID of the backup branch. It is not a foreign key, because that branch may be deleted. */
  readonly backup_id: string;
  /** The backup's timeline, once its row is removed. Merges may have carried its writes to other branches. */
  readonly removed_timeline_id: string | null;
  readonly branch_id: string;
  /** The restored branch and the backup branch have the same history up to this time, in microseconds since 1970. */
  readonly shared_until_us: number;
  /**
   * The time of the restore. Null while the restore is running. Until it ends, the restored timeline belongs to the
   * backup branch, because the two branches have not swapped timelines yet.
   */
  readonly restored_at: number | null;
}

interface EndpointsTable {
  readonly id: string;
  /** The endpoint's loopback address, or null if it has none. */
  readonly address: string | null;
  readonly project_id: string;
  readonly branch_id: string;
  readonly name: string | null;
  readonly type: 'read_write' | 'read_only';
  readonly state: 'init' | 'active' | 'idle';
  readonly pending_state: 'active' | 'idle' | null;
  /** The endpoint's settings: `EndpointSettingsData` as JSON. */
  readonly settings: string;
  readonly autoscaling_limit_min_cu: number;
  readonly autoscaling_limit_max_cu: number;
  /**
   * The compute's current size in compute units, between its minimum and maximum. Null if the compute may use the whole
   * machine.
   */
  readonly size_cu: number | null;
  /** The reason for the last autoscaling change. */
  readonly size_reason: string | null;
  /** The idle time before the endpoint is suspended. 0 means the platform's default, and -1 means never suspend. */
  readonly suspend_timeout_seconds: number;
  readonly pooler_enabled: number;
  readonly disabled: number;
  readonly passwordless_access: number;
  readonly last_active: number | null;
  readonly started_at: number | null;
  readonly suspended_at: number | null;
  /**
   * JSON array of the subscriptions that were enabled at the compute's last poll. An endpoint that has any stays active
   * (idle-monitor.ts).
   */
  readonly subscriptions: string;
  /** When the next job is due that wakes the endpoint (job-wakes.ts). 0 if that is unknown, and null if none does. */
  readonly next_job_at: number | null;
  /** 1 if a user suspended the endpoint. Cleared by the next start. */
  readonly suspended_by_user: number;
  readonly creation_source: string;
  readonly created_at: number;
  readonly updated_at: number;
  readonly deleted_at: number | null;
}

interface RolesTable {
  readonly branch_id: string;
  readonly name: string;
  /** The SCRAM verifier, as in pg_authid. Empty if the role has no password. */
  readonly scram_verifier: string;
  /** 1 if the password was set through the API and may not have been applied to the cluster yet. */
  readonly password_is_asked: number;
  /** In a backup or a restored snapshot, the verifier that the role had in the original branch. Otherwise null. */
  readonly original_verifier: string | null;
  readonly can_log_in: number;
  readonly protected: number;
  readonly created_at: number;
  readonly updated_at: number;
}

interface DatabasesTable {
  readonly id: Generated<number>;
  readonly branch_id: string;
  readonly name: string;
  /** The role that owns the database. Empty if Strata's own role owns it. */
  readonly owner_name: string;
  /** The database's position in the branch's list. The first is the default database. */
  readonly position: number;
  readonly created_at: number;
  readonly updated_at: number;
}

/**
 * The passwords that Strata generated. They are looked up by verifier, so a point-in-time branch finds the password
 * that its role had then.
 */
interface PasswordsTable {
  readonly project_id: string;
  readonly scram_verifier: string;
  /** The role for which a user requested the password. Empty if it replaced an inherited one. */
  readonly role_name: string;
  readonly sealed: Uint8Array;
  /**
   * A string that identifies the password's owner. It is the additional authenticated data of the encryption in
   * `sealed`, so decryption needs the same string (secrets.ts).
   */
  readonly sealed_for: string;
  /** The time at which the password was generated, or a small ordinal if that time was not recorded. */
  readonly created_at: number;
}

interface OperationsTable {
  readonly sequence: Generated<number>;
  readonly id: string;
  readonly project_id: string;
  readonly branch_id: string | null;
  /** The display name of the operation's branch when the operation began, if it was recorded. */
  readonly branch_label: string | null;
  readonly endpoint_id: string | null;
  /** Null if only the action was recorded (migrations/at-start.ts). */
  readonly kind: JobKind | null;
  /** Selects the recovery in a release that does not know the kind. */
  readonly action: OperationAction;
  /** When a cancellation was requested. A cancelled operation is stored as `failed`. */
  readonly cancelled_at: number | null;
  /** When the job passed its point of no return. */
  readonly committed_at: number | null;
  readonly status: OperationStatus;
  readonly error: string | null;
  readonly failures_count: number;
  readonly retry_at: number | null;
  readonly created_at: number;
  readonly updated_at: number;
}

/**
 * One row for each attempt to follow an outside Postgres (control/follow/), starting with a full copy. There are no
 * foreign keys, because a row outlives its project until the source's replication slot is dropped.
 */
interface FollowsTable {
  /** The row's ID, which is also the name of the replication slot in the source. */
  readonly id: string;
  readonly project_id: string;
  readonly branch_id: string;
  readonly timeline_id: string;
  readonly method: FollowMethod;
  /** The source's user, host and database, for display. */
  readonly source_label: string;
  /** The `SourceConnection` as encrypted JSON. Null once Strata will not connect again. */
  readonly sealed_source: Uint8Array | null;
  /** `FollowExclusions` as JSON. */
  readonly exclusions: string;
  /** The LSN at which the initial copy of the source was complete. No branch can be created before it. */
  readonly copied_lsn: number | null;
  readonly copied_at: number | null;
  /** Why following stopped by itself: a `FollowHalt`'s reason, `deleted`, `cancelled` or `restored`. */
  readonly stop_reason: string | null;
  readonly stop_message: string | null;
  /** When replication from the source was told to stop permanently, for any reason. */
  readonly stopped_at: number | null;
  /** When `leftover_slots` took over the replication slot. Without a row there, the slot is dropped. */
  readonly released_at: number | null;
  /** Unused, because `leftover_slots` records a failover of the source. */
  readonly failed_over_at: number | null;
  /**
   * When the timeline stopped being a followed one: at a cutover, at `follow stop`, or when a new copy of the source
   * replaced it and it was kept as a backup.
   */
  readonly ended_at: number | null;
  readonly created_at: number;
  /** `FollowSpec.copyJobs`. Null means the default. */
  readonly copy_jobs: number | null;
  /** The server on which the slot was last seen: `ServerIdentity` as JSON. */
  readonly slot_server: string | null;
  /** Physical method only: the settings of the source's server, as encrypted JSON. */
  readonly sealed_settings: Uint8Array | null;
  /** `SourceApplication` as JSON. Null until Strata has read it. */
  readonly application: string | null;
  /** After a cutover, the `Watch` for later writes (control/follow/late-writes.ts) as JSON. */
  readonly watch: string | null;
  /** The first of those writes, as encrypted JSON. */
  readonly sealed_late_writes: Uint8Array | null;
}

/** A replication slot that no follow reads, and that a server may still have. The row outlives its project. */
interface LeftoverSlotsTable {
  readonly id: string;
  /** The ID of the follow that created the slot. */
  readonly slot_name: string;
  readonly project_id: string;
  /** The follow stopped, its address was changed, its source failed over, or this platform is a restored backup. */
  readonly cause: 'stop' | 'move' | 'failover' | 'restore';
  readonly source_label: string;
  /** As in `follows`. Null if Strata does not try to reach the server. */
  readonly sealed_source: Uint8Array | null;
  readonly slot_server: string | null;
  /** Why the last attempt to drop the slot failed. */
  readonly reason: string | null;
  readonly created_at: number;
}

/** Data directory imports (imports.ts). There are no foreign keys, because a failed import outlives its project. */
interface ImportsTable {
  readonly id: string;
  readonly project_id: string;
  readonly branch_id: string;
  readonly timeline_id: string;
  readonly data_directory: string;
  readonly owner_name: string;
  /** 1 if the imported project is to be retained even if its Postgres cluster fails to start. */
  readonly keep: number;
  readonly state: 'importing' | 'starting' | 'finished' | 'failed';
  readonly error: string | null;
  /** JSON array of notes for the user on how the project differs from the imported cluster. */
  readonly notes: string;
  readonly created_at: number;
  readonly updated_at: number;
}

interface ApiKeysTable {
  readonly id: Generated<number>;
  readonly name: string;
  readonly hash: string;
  readonly created_at: number;
  readonly last_used_at: number | null;
  readonly last_used_from_addr: string;
  readonly scope: ApiKeyScope;
  /** The only project that the key can access. Null for a platform-wide key. */
  readonly project_id: string | null;
  /** The key's owner, whose rights limit those of the key. Null for a key that belongs to the installation. */
  readonly user_id: string | null;
  readonly expires_at: number | null;
  /** For a sandbox key: its base branch, and the limits for the branches that it creates. Otherwise all are null. */
  readonly sandbox_branch_id: string | null;
  readonly max_branches: number | null;
  readonly branch_ttl_seconds: number | null;
  /** For a WAL key: the timeline whose WAL it can stream. The API rejects such a key. */
  readonly wal_timeline_id: string | null;
  /** The key with which this key ends (core/api-keys.ts). */
  readonly parent_key_id: number | null;
}

interface UsersTable {
  readonly id: string;
  readonly name: string;
  /** 1 for an admin of the platform, who may do everything in every project. */
  readonly is_admin: number;
  /** 1 if the admin role is conditional (users/role-grants.ts). */
  readonly is_admin_by_group: number;
  /** How the user was created. A user whom single sign-on created must remain in an allowed group or domain. */
  readonly origin: 'invitation' | 'sso';
  /** The user's identity at the identity provider. Both are null until the user signs in through it. */
  readonly issuer: string | null;
  readonly subject: string | null;
  /** The user's e-mail address, as verified by the identity provider. It is used only for display. */
  readonly email: string | null;
  /** When the identity provider last confirmed the user. 0 if it has rejected the user since. */
  readonly confirmed_at: number | null;
  /** 1 if the user has no access until the identity provider confirms them again. */
  readonly is_suspended: number;
  /** The token with which Strata asks the identity provider about the user, encrypted (secrets.ts). */
  readonly sealed_refresh_token: Uint8Array | null;
  readonly created_at: number;
}

/** The quota of a project, a user or a sandbox key (quotas/quota-records.ts). A limit of 0 means no limit. */
interface QuotasTable {
  /** The kind of holder and its ID, as in `key 3`. */
  readonly id: string;
  /** The project that holds the quota, or that of the key. Null for a user. */
  readonly project_id: string | null;
  readonly user_id: string | null;
  readonly key_id: number | null;
  readonly storage_bytes: number;
  readonly logical_size_bytes: number;
  readonly active_computes: number;
  readonly compute_size_cu: number;
  /** 1 if a maintainer cannot let the key's branches connect to other servers. */
  readonly is_isolated: number;
}

/** The role of a user in a project. */
interface MembersTable {
  readonly user_id: string;
  readonly project_id: string;
  readonly role: ProjectRole;
  /** 1 if the role is conditional (users/role-grants.ts). */
  readonly is_by_group: number;
  /** The lower role that remains when a conditional role ends. */
  readonly own_role: ProjectRole | null;
}

/** The roles that depend on a group of the identity provider (users/role-grants.ts). */
interface ConditionalRolesTable {
  readonly user_id: string;
  /** Empty for the admin role. */
  readonly project_id: string;
  /** The ID of the user who gave the role. Empty if one of the holder's groups gives it. */
  readonly granted_by: string;
  readonly role: ProjectRole | 'admin';
}

/** The identities of removed users. They cannot sign in again without an invitation. */
interface RemovedIdentitiesTable {
  readonly issuer: string;
  readonly subject: string;
}

/** The unused invitation links (invitations.ts). */
interface InvitationsTable {
  /** SHA-256 of the link's code. */
  readonly hash: string;
  readonly user_id: string;
  /** The user who created the link. Null if a key without an owner did. */
  readonly created_by: string | null;
  readonly expires_at: number;
  /** The API key with which the link and its session end, as in `api_keys`. */
  readonly parent_key_id: number | null;
}

/** The role passwords that each user has been shown (seen-passwords.ts). */
interface SeenPasswordsTable {
  /** The user's name in lowercase. The user may have been removed since. */
  readonly user_name: string;
  readonly project_id: string;
  readonly scram_verifier: string;
  /** The oldest branch that had the password when it was first shown, and that time. Null if they are unknown. */
  readonly branch_id: string | null;
  readonly seen_at: number | null;
}

/** The passwords whose holder has lost access (access/withdrawn-passwords.ts). */
interface WithdrawnPasswordsTable {
  readonly project_id: string;
  readonly scram_verifier: string;
  /** The ID of a branch that keeps the password. Empty if none does. */
  readonly kept_on: string;
  /** 1 if a person has decided that the branch keeps the password. */
  readonly is_accepted: number;
}

type OperationStatus = 'scheduling' | 'running' | 'finished' | 'failed';

/** A node of a Strata cluster on several hosts: a safekeeper, pageserver, agent or proxy. */
interface NodesTable {
  /** The node's role and number, as in `agent-2`, or the name of its pod if `pod_uid` is set. */
  readonly id: string;
  readonly role: NodeRole;
  /** The node's number, counted from 1 within each role. For a safekeeper, this is its ID in the consensus protocol. */
  readonly number: number;
  /** SHA-256 of the secret in the node's data directory. */
  readonly secret_hash: string;
  readonly host: string;
  readonly port: number;
  /** The Strata release that the node ran when it last joined. */
  readonly version: string;
  readonly created_at: number;
  /** The name of the node's pod, on Kubernetes. */
  readonly pod_name: string | null;
  /** The pod's UID, for a node whose identity ends with its pod. Null for a safekeeper, which outlives its pod. */
  readonly pod_uid: string | null;
  /** The only project that an agent in a pod may ever serve. Null while the pod is a spare. */
  readonly project_id: string | null;
}

/**
 * The agent on which each endpoint was last started. `endpoint_id` may have no row in `endpoints`, as for the temporary
 * computes that copy a schema.
 */
interface PlacementsTable {
  readonly endpoint_id: string;
  readonly node_id: string;
}

/** The agent that has the only copy of a timeline's unlogged rows (cluster/agents/unlogged-holders.ts). */
interface UnloggedHoldersTable {
  readonly timeline_id: string;
  readonly node_id: string;
}

/**
 * The pageserver and safekeeper group of a project in a cluster. The row outlives its project until the pageserver has
 * deleted the project's objects.
 */
interface AttachmentsTable {
  readonly tenant_id: string;
  /** A project's safekeeper group never changes. */
  readonly safekeeper_group: number;
  /** The pageserver that serves the project. This and the generation are null before the first attachment. */
  readonly node_id: string | null;
  readonly generation: number | null;
  /** 1 if an operator chose the pageserver, so that rebalancing does not move the project. */
  readonly is_pinned: number;
}

/** The layouts of sharded branches (shard-layouts.ts). */
interface ShardLayoutsTable {
  readonly timeline_id: string;
  readonly version: number;
  readonly since_us: number;
  readonly commit_us: number | null;
  /** `ShardLsns` as JSON. */
  readonly switch_lsns: string | null;
  readonly source_timeline_id: string | null;
  readonly db_name: string;
  readonly db_oid: number;
  /** The layout's shards: `Shard[]` as JSON. */
  readonly shards: string;
  readonly next_number: number;
}

interface SettingsTable {
  readonly name: string;
  readonly value: string;
}

/** The masking rules that a masked branch had from a point on (masks/rule-versions.ts). */
interface RuleVersionsTable {
  readonly sequence: Generated<number>;
  readonly project_id: string;
  readonly branch_id: string;
  readonly timeline_id: string;
  readonly lsn: number;
  readonly source_timeline_id: string;
  /** JSON: pairs of a name and its rule. */
  readonly rules: string;
}
