/**
 * The tables of the metadata database after all migrations. Queries are checked against these types, row types are
 * derived from them, and tables.test.ts compares them with the migrated schema.
 *
 * Only identity columns are `Generated`: an insert must name every other column, even one that has a default.
 */
import type { Generated } from 'kysely';
import type { NodeRole } from '../../api/cluster-options.ts';

export interface Tables {
  readonly projects: ProjectsTable;
  readonly branches: BranchesTable;
  readonly restores: RestoresTable;
  readonly merges: MergesTable;
  readonly started_merges: StartedMergesTable;
  readonly ids_moves: IdsMovesTable;
  readonly settled_conflicts: SettledConflictsTable;
  readonly endpoints: EndpointsTable;
  readonly roles: RolesTable;
  readonly databases: DatabasesTable;
  readonly passwords: PasswordsTable;
  readonly operations: OperationsTable;
  readonly api_keys: ApiKeysTable;
  readonly imports: ImportsTable;
  readonly settings: SettingsTable;
  readonly nodes: NodesTable;
  readonly placements: PlacementsTable;
  readonly attachments: AttachmentsTable;
  readonly shard_layouts: ShardLayoutsTable;
}

interface ProjectsTable {
  readonly id: string;
  readonly tenant_id: string;
  readonly name: string;
  /** That of the default branch. */
  readonly pg_version: number;
  /** JSON: ProjectSettingsData. */
  readonly settings: string;
  /** JSON: DefaultEndpointSettings. */
  readonly default_endpoint_settings: string;
  readonly store_passwords: number;
  readonly history_retention_seconds: number;
  readonly created_at: number;
  readonly updated_at: number;
  readonly deleted_at: number | null;
  /** Of a deleted one: until then nothing of it is removed. Null: it is being removed. */
  readonly recoverable_until: number | null;
  /** 1: who made it has not said yet that all is there. */
  readonly is_incomplete: number;
  /** The last number that a branch's `ids_ahead` or `ids_apart` was given. */
  readonly ids_taken: number;
}

interface BranchesTable {
  readonly id: string;
  readonly project_id: string;
  readonly timeline_id: string;
  /** In which its history begins, and where: the template's for a project's first branch. */
  readonly ancestor_timeline_id: string;
  readonly ancestor_lsn: number;
  readonly pg_version: number;
  /** Set if a major upgrade created the timeline: where the upgrade is complete. Earlier points are the ancestor's. */
  readonly upgraded_lsn: number | null;
  /** For people: of which branch it is a copy. Null for a project's first branch. Restores leave it as it is, whatever the history begins in then. */
  readonly parent_id: string | null;
  /** Of the parent, when it was copied last; null: the data is from elsewhere. */
  readonly parent_lsn: number | null;
  /** The time that was asked for then. */
  readonly parent_timestamp_us: number | null;
  readonly name: string;
  readonly state: 'init' | 'ready';
  readonly is_default: number;
  readonly protected: number;
  /** 0: its roles and databases are those of its parent today, and nobody has looked yet which ones it has. */
  readonly catalog_is_seen: number;
  /** 1: it may have enabled subscriptions that belong to where it was copied from; the first start of a compute disables them. */
  readonly copies_subscriptions: number;
  /** JSON: names of those, for people; before that start, of those that the parent is known to have. */
  readonly disabled_subscriptions: string;
  /** By how many steps its sequences are ahead (ids-apart.ts). */
  readonly ids_ahead: number;
  /** By how many they are to be when a compute starts: no other branch has that number. 0: they stay as they were copied. */
  readonly ids_apart: number;
  /** JSON: texts by name, kept for clients. */
  readonly annotation: string;
  readonly creation_source: string;
  readonly init_source: 'parent-data' | 'schema-only';
  /** Of one that no user sees, whose `deleted_at` is set from the beginning: the id of what needs it. It goes when this is null again. */
  readonly kept_for: string | null;
  /** The snapshot, and the branch whose place it can take, or has taken. */
  readonly restored_from: string | null;
  readonly restored_as: string | null;
  readonly restore_status: 'restored' | 'finalized' | null;
  /** JSON: ScheduleItem[]. */
  readonly backup_schedule: string;
  /** What was due by then is taken, or was never asked for. */
  readonly backed_up_at: number | null;
  /** When it was last restored in place. */
  readonly last_reset_at: number | null;
  /** Null: never. */
  readonly expires_at: number | null;
  /** From when `expires_at` was asked for until then. */
  readonly ttl_seconds: number | null;
  readonly state_changed_at: number;
  readonly created_at: number;
  readonly updated_at: number;
  readonly deleted_at: number | null;
  /** Of a deleted one: until then nothing of it is removed. Null: it is being removed, or others begin in it. */
  readonly recoverable_until: number | null;
}

/** What of one branch is in another since. */
interface MergesTable {
  readonly sequence: Generated<number>;
  readonly from_timeline_id: string;
  readonly from_lsn: number;
  readonly into_timeline_id: string;
  readonly merged_at: number;
  /** Null: from before these were written down. */
  readonly db_name: string | null;
  /** Its commit lies between these two. Without the second it changed nothing, and with 0 nobody knows where; the first is then where it began. */
  readonly before_lsn: number | null;
  readonly after_lsn: number | null;
  readonly undone_at: number | null;
  /** From there on the target has it no more. */
  readonly undone_lsn: number | null;
  /** 1: only of some tables or rows. */
  readonly is_partial: number;
  /** `Counterparts` as JSON; null: they are not known. */
  readonly counterparts: string | null;
  /** JSON: RememberedTable[]. Null: from before that was written down. */
  readonly remembered: string | null;
}

interface IdsMovesTable {
  readonly timeline_id: string;
  /** Up to there `ids_ahead` was this. */
  readonly lsn: number;
  readonly ids_ahead: number;
}

interface StartedMergesTable {
  readonly into_timeline_id: string;
  readonly xid: string;
  /** JSON: MergeRecord. */
  readonly record: string;
}

interface SettledConflictsTable {
  readonly from_timeline_id: string;
  readonly into_timeline_id: string;
  readonly conflict_id: string;
  /** A Settlement as JSON. */
  readonly settlement: string;
}

/** A branch that was given other data in place; what it was before is a branch of its own, the backup. */
interface RestoresTable {
  /** No reference: it may be deleted. */
  readonly backup_id: string;
  readonly branch_id: string;
  /** Microseconds since 1970: until then the branch and its backup were the same. */
  readonly shared_until_us: number;
  /** Null: under way, and the backup's row has the new timeline still. */
  readonly restored_at: number | null;
}

interface EndpointsTable {
  readonly id: string;
  /** On loopback; null: it has none. */
  readonly address: string | null;
  readonly project_id: string;
  readonly branch_id: string;
  readonly name: string | null;
  readonly type: 'read_write' | 'read_only';
  readonly state: 'init' | 'active' | 'idle';
  readonly pending_state: 'active' | 'idle' | null;
  /** JSON: EndpointSettingsData. */
  readonly settings: string;
  readonly autoscaling_limit_min_cu: number;
  readonly autoscaling_limit_max_cu: number;
  /** Between the two; null: as large as the machine. */
  readonly size_cu: number | null;
  /** What that was changed for, when it was by itself. */
  readonly size_reason: string | null;
  /** 0: the platform's default; -1: never. */
  readonly suspend_timeout_seconds: number;
  readonly pooler_enabled: number;
  readonly disabled: number;
  readonly passwordless_access: number;
  readonly last_active: number | null;
  readonly started_at: number | null;
  readonly suspended_at: number | null;
  /** JSON: names of the subscriptions that were enabled when the compute was last looked at. With any, it is kept awake (idle-monitor.ts). */
  readonly subscriptions: string;
  /** Until the next start. */
  readonly suspended_by_user: number;
  readonly creation_source: string;
  readonly created_at: number;
  readonly updated_at: number;
  readonly deleted_at: number | null;
}

interface RolesTable {
  readonly branch_id: string;
  readonly name: string;
  /** As in pg_authid; empty: no password. */
  readonly scram_verifier: string;
  /** 1: the platform was asked to set it, and the cluster may still have another. */
  readonly password_is_asked: number;
  readonly can_log_in: number;
  readonly protected: number;
  readonly created_at: number;
  readonly updated_at: number;
}

interface DatabasesTable {
  readonly id: Generated<number>;
  readonly branch_id: string;
  readonly name: string;
  /** Empty: the platform's own role. */
  readonly owner_name: string;
  /** In the list; the first is the default. */
  readonly position: number;
  readonly created_at: number;
  readonly updated_at: number;
}

/** One that the platform made. Which role has it now, on which branch, the verifier says; so a branch of the past has that of then. */
interface PasswordsTable {
  readonly project_id: string;
  readonly scram_verifier: string;
  /** Whom it was made for. */
  readonly role_name: string;
  readonly sealed: Uint8Array;
  /** What it was sealed with (secrets.ts). */
  readonly sealed_for: string;
  /** Of those of earlier releases: a small number, in their order. */
  readonly created_at: number;
}

interface OperationsTable {
  readonly sequence: Generated<number>;
  readonly id: string;
  readonly project_id: string;
  readonly branch_id: string | null;
  /** What the branch was called when the operation began; null in operations of earlier releases. */
  readonly branch_label: string | null;
  readonly endpoint_id: string | null;
  readonly action: OperationAction;
  readonly status: OperationStatus;
  readonly error: string | null;
  readonly failures_count: number;
  readonly retry_at: number | null;
  readonly created_at: number;
  readonly updated_at: number;
}

/** A project that came from elsewhere (imports.ts). No references: a failed import outlives its project. */
interface ImportsTable {
  readonly id: string;
  readonly project_id: string;
  readonly branch_id: string;
  readonly timeline_id: string;
  readonly data_directory: string;
  readonly owner_name: string;
  /** A failed one is not removed. */
  readonly keep: number;
  readonly state: 'importing' | 'starting' | 'finished' | 'failed';
  readonly error: string | null;
  /** JSON: what is not as it was there, for people. */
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
  /** It opens this project and nothing else. Null: everything. */
  readonly project_id: string | null;
}

/** access.ts says what each opens. */
type ApiKeyScope = 'all' | 'read' | 'metrics';

type OperationAction =
  | 'create_timeline'
  | 'import_data'
  | 'create_branch'
  | 'delete_timeline'
  | 'start_compute'
  | 'suspend_compute'
  | 'apply_config'
  /** A merge: of the actions that Neon's clients know, the nearest. */
  | 'apply_schema_from_branch';

type OperationStatus = 'scheduling' | 'running' | 'finished' | 'failed';

/** A process of a cluster, other than control. */
interface NodesTable {
  /** The role and the number, as in `agent-2`, or the name of the pod if `pod_uid` is set. */
  readonly id: string;
  readonly role: NodeRole;
  /** From 1 for each role. Of a safekeeper, its id in the consensus protocol. */
  readonly number: number;
  /** SHA-256 of the secret in the node's data directory. */
  readonly secret_hash: string;
  readonly host: string;
  readonly port: number;
  /** The release that it ran when it last joined. */
  readonly version: string;
  readonly created_at: number;
  /** On Kubernetes. */
  readonly pod_name: string | null;
  /** Of a node that ends with its pod, which a safekeeper does not. */
  readonly pod_uid: string | null;
  /** The only project that an agent in a pod may ever serve. Null while the pod is a spare. */
  readonly project_id: string | null;
}

/** The agent on which an endpoint was last started. The computes of a schema copy have no endpoint row. */
interface PlacementsTable {
  readonly endpoint_id: string;
  readonly node_id: string;
}

/** Where a project is stored in a cluster. The row outlives its project until the pageserver has deleted the objects. */
interface AttachmentsTable {
  readonly tenant_id: string;
  /** It never changes. */
  readonly safekeeper_group: number;
  /** The pageserver. This and the generation are null before the first attachment. */
  readonly node_id: string | null;
  readonly generation: number | null;
  /** An operator has chosen the pageserver, so rebalancing leaves the project there. */
  readonly is_pinned: number;
}

/** See shard-layouts.ts. */
interface ShardLayoutsTable {
  readonly timeline_id: string;
  readonly version: number;
  readonly since_us: number;
  readonly source_timeline_id: string | null;
  readonly db_name: string;
  readonly db_oid: number;
  /** JSON: Shard[]. */
  readonly shards: string;
  readonly next_number: number;
}

interface SettingsTable {
  readonly name: string;
  readonly value: string;
}
