/**
 * Converts metadata rows to the API's entities. Each has all fields that Neon requires, and the optional ones that
 * Strata knows. Billing figures that Strata does not measure are 0. A limit that Strata does not enforce is reported as
 * the largest value that clients accept.
 */
import { traitsOf } from '../../api/jobs/job-kinds.ts';
import type { ByteProgress } from '../../base/format.ts';
import { INSTALLATION_USER_ID } from '../../api/access/policy.ts';
import type { ObjectStoreStatus, TimelineSizes } from '../../api/pageserver.ts';
import { delaySeconds, type UploadDelay } from '../../api/settings/upload-delay.ts';
import type { SizeInForce } from '../../api/settings/compute-sizes.ts';
import type { Branch, BranchAnnotation, HistoryPoint } from '../../api/v2/branches.ts';
import type { Database } from '../../api/v2/databases.ts';
import type { Endpoint, EndpointSettings } from '../../api/v2/endpoints.ts';
import type { DataImport } from '../../api/v2/imports.ts';
import type { Operation } from '../../api/v2/operations.ts';
import type { Project, ProjectDetails } from '../../api/v2/projects.ts';
import type { Role } from '../../api/v2/roles.ts';
import type { Snapshot } from '../../api/v2/snapshots.ts';
import type { BranchStorage, ObjectStore } from '../../api/v2/storage.ts';
import { POOLER_SUFFIX } from '../../api/wake.ts';
import type { PointInHistory } from '../branches/branch-points.ts';
import { mayConnectOut } from '../access/outbound.ts';
import { refusalsOf } from '../core/branch-traits.ts';
import type { ListedDatabase } from '../endpoints/catalog.ts';
import type { Metadata } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';
import type { BranchRow, EndpointRow, ImportRow, OperationRow, ProjectRow, RoleRow } from '../metadata/metadata.ts';
import { ownPlace } from '../endpoints/connection-uri.ts';
import { shownLimits } from '../endpoints/compute-size.ts';
import type { ControlConfig, ControlContext } from '../core/context.ts';
import { replicaOf } from '../endpoints/replicas.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import { formatTimestampMs, formatTimestampUs } from '../core/timestamps.ts';
import { hasUnknownKind } from '../metadata/branch-kinds.ts';
import type { Layout } from '../metadata/shard-layouts.ts';

export const REGION_ID = 'local';
export const USER_ID = INSTALLATION_USER_ID;
export const ORGANIZATION_ID = 'org-strata';
const PLATFORM_ID = 'strata';
const PROVISIONER = 'serverless-platform';
const LOGICAL_SIZE_LIMIT_BYTES = 2 ** 50;

const NOTHING_BILLED = {
  active_time_seconds: 0,
  compute_time_seconds: 0,
  cpu_used_sec: 0,
  data_transfer_bytes: 0,
  written_data_bytes: 0,
} as const;

/** Returns the fields that a project has both in a list and on its own. */
export function projectBase(row: ProjectRow, { metadata, config }: ControlContext): Project {
  const endpoints = db.selectFrom('endpoints').where('project_id', '=', row.id);
  const activity = metadata.get(endpoints.select((eb) => eb.fn.max('last_active').as('latest')));
  const settings = JSON.parse(row.settings) as Project['settings'];
  const logicalBytesMax = settings.quota?.logical_size_bytes || LOGICAL_SIZE_LIMIT_BYTES;
  return {
    id: row.id,
    platform_id: PLATFORM_ID,
    region_id: REGION_ID,
    name: row.name,
    provisioner: PROVISIONER,
    default_endpoint_settings: JSON.parse(row.default_endpoint_settings) as EndpointSettings,
    settings,
    pg_version: row.pg_version,
    ...(row.pg_build !== null && { pg_build: row.pg_build }),
    proxy_host: config.domain,
    branch_logical_size_limit: Math.floor(logicalBytesMax / 2 ** 20),
    branch_logical_size_limit_bytes: logicalBytesMax,
    store_passwords: row.store_passwords === 1,
    cpu_used_sec: 0,
    creation_source: 'console',
    history_retention_seconds: row.history_retention_seconds,
    created_at: formatTimestampMs(row.created_at),
    updated_at: formatTimestampMs(row.updated_at),
    owner_id: USER_ID,
    org_id: ORGANIZATION_ID,
    ...optionalTime('compute_last_active_at', activity?.latest ?? null),
    ...optionalTime('deleted_at', row.deleted_at),
    ...optionalTime('recoverable_until', row.recoverable_until),
    // Neon's API has no `incomplete` field. It marks a project whose import the client has not completed yet.
    ...(row.is_incomplete === 1 ? { incomplete: true } : {}),
    ...(row.restricted_branching === 'developers' && { restricted_branching: row.restricted_branching }),
    ...(row.strict_restriction === 1 && { strict_restriction: true }),
  };
}

export function project(row: ProjectRow, context: ControlContext): ProjectDetails {
  return {
    ...NOTHING_BILLED,
    data_storage_bytes_hour: 0,
    ...projectBase(row, context),
    consumption_period_start: formatTimestampMs(row.created_at),
    consumption_period_end: formatTimestampMs(row.created_at),
  };
}

export function branch(metadata: Metadata, row: BranchRow, layouts?: ReadonlyMap<string, Layout>): Branch {
  return {
    id: row.id,
    project_id: row.project_id,
    timeline_id: row.timeline_id,
    pg_version: row.pg_version,
    ...(row.pg_build !== null && { pg_build: row.pg_build }),
    ...(row.parent_id === null ? {} : { parent_id: row.parent_id }),
    ...(row.parent_lsn === null ? {} : { parent_lsn: formatLsn(row.parent_lsn) }),
    ...(row.parent_timestamp_us === null ? {} : { parent_timestamp: formatTimestampUs(row.parent_timestamp_us) }),
    name: row.name,
    current_state: row.state,
    ...(row.state === 'init' ? { pending_state: 'ready' } : {}),
    state_changed_at: formatTimestampMs(row.state_changed_at),
    refused_operations: refusalsOf(metadata, row, layouts),
    creation_source: row.creation_source,
    primary: row.is_default === 1,
    default: row.is_default === 1,
    protected: row.protected === 1,
    ...(row.restricted === 1 && { restricted: true }),
    ...(mayConnectOut(metadata, row) && { outbound_connections: true }),
    ...(row.schema_source_id !== null && { schema_source_id: row.schema_source_id }),
    ...(row.follow_method !== null && { follow_method: row.follow_method }),
    ...(row.owner_name !== null && {
      owner: {
        name: row.owner_name,
        ...(row.owner_user_id !== null && { user_id: row.owner_user_id }),
        ...(row.owner_key_id !== null && { api_key_id: row.owner_key_id }),
      },
    }),
    ...NOTHING_BILLED,
    created_at: formatTimestampMs(row.created_at),
    updated_at: formatTimestampMs(row.updated_at),
    ...optionalTime('last_reset_at', row.last_reset_at),
    ...optionalTime('expires_at', row.expires_at),
    ...(row.ttl_seconds === null ? {} : { ttl_interval_seconds: row.ttl_seconds }),
    ...(row.deleted_at === null || row.recoverable_until === null
      ? {}
      : {
          recovery: {
            deleted_at: formatTimestampMs(row.deleted_at),
            recoverable_until: formatTimestampMs(row.recoverable_until),
            deletion_method: row.expires_at !== null && row.expires_at <= row.deleted_at ? 'ttl' : 'user',
          },
        }),
    init_source: row.init_source,
    ...(row.restore_status === null
      ? {}
      : { restore_status: row.restore_status, restored_from: row.restored_from, restored_as: row.restored_as }),
    // An extension to Neon's API: the subscriptions that were copied from the parent and disabled.
    ...(row.disabled_subscriptions === '[]'
      ? {}
      : { disabled_subscriptions: JSON.parse(row.disabled_subscriptions) as string[] }),
  };
}

/** Converts the internal branch that holds a snapshot to the API's snapshot entity. */
export function snapshot(row: BranchRow): Snapshot {
  return {
    id: row.holder!,
    name: row.name,
    lsn: formatLsn(row.ancestor_lsn),
    ...(row.parent_timestamp_us === null ? {} : { timestamp: formatTimestampUs(row.parent_timestamp_us) }),
    source_branch_id: row.parent_id,
    created_at: formatTimestampMs(row.created_at),
    ...optionalTime('expires_at', row.expires_at),
    manual: row.creation_source === 'console',
  };
}

export function annotation(row: BranchRow): BranchAnnotation {
  return {
    object: { type: 'console/branch', id: row.id },
    value: JSON.parse(row.annotation) as BranchAnnotation['value'],
  };
}

/** Facts about an endpoint's compute that are not in the metadata, if known. */
export interface ComputeState {
  readonly lagBytes?: number | undefined;
  readonly sizeRefusal?: string | undefined;
  readonly inForce?: SizeInForce | undefined;
}

export function endpoint(
  row: EndpointRow,
  config: ControlConfig,
  { lagBytes, inForce, sizeRefusal = inForce?.refusal }: ComputeState = {},
): Endpoint {
  return {
    host: endpointHost(row, false, config),
    id: row.id,
    ...(row.name === null ? {} : { name: row.name }),
    project_id: row.project_id,
    branch_id: row.branch_id,
    ...shownLimits(row),
    region_id: REGION_ID,
    type: row.type,
    current_state: row.state,
    ...(row.pending_state === null || row.pending_state === row.state ? {} : { pending_state: row.pending_state }),
    settings: JSON.parse(row.settings) as EndpointSettings,
    pooler_enabled: row.pooler_enabled === 1,
    pooler_mode: 'transaction',
    disabled: row.disabled === 1,
    passwordless_access: row.passwordless_access === 1,
    ...optionalTime('last_active', row.last_active),
    creation_source: row.creation_source,
    created_at: formatTimestampMs(row.created_at),
    updated_at: formatTimestampMs(row.updated_at),
    ...optionalTime('started_at', row.started_at),
    ...optionalTime('suspended_at', row.suspended_at),
    proxy_host: config.domain,
    suspend_timeout_seconds: row.suspend_timeout_seconds,
    provisioner: PROVISIONER,
    // The following endpoint fields are extensions to Neon's API.
    ...(replicaOf(row) === undefined ? {} : { replica_of: replicaOf(row) }),
    ...(lagBytes === undefined ? {} : { replication_lag_bytes: lagBytes }),
    ...(row.size_cu === null ? {} : { size_cu: row.size_cu }),
    ...(row.size_cu !== null && inForce && inForce.sizeCu !== row.size_cu && { size_in_force_cu: inForce.sizeCu }),
    ...(row.size_reason === null ? {} : { size_reason: row.size_reason }),
    ...(row.size_cu === null || sizeRefusal === undefined ? {} : { size_refusal: sizeRefusal }),
  };
}

/**
 * Returns the endpoint's host including the port, because clients insert it into connection strings unchanged. Prefers
 * the loopback address, because subdomains of `localhost` resolve on few machines.
 */
export function endpointHost(row: EndpointRow, isPooled: boolean, config: ControlConfig): string {
  const own = ownPlace(row, isPooled, config);
  if (own !== undefined) return `${own.host}:${own.port}`;
  return `${row.id}${isPooled ? POOLER_SUFFIX : ''}.${config.domain}:${config.proxyPort}`;
}

export function role(row: RoleRow, password?: string): Role {
  return {
    branch_id: row.branch_id,
    name: row.name,
    ...(password === undefined ? {} : { password }),
    protected: row.protected === 1,
    authentication_method: row.can_log_in === 1 ? 'password' : 'no_login',
    created_at: formatTimestampMs(row.created_at),
    updated_at: formatTimestampMs(row.updated_at),
  };
}

export function database(row: ListedDatabase): Database {
  return {
    id: row.id,
    branch_id: row.branch_id,
    name: row.name,
    owner_name: row.owner_name,
    login_role: row.login_role, // Neon's API has no `login_role` field.
    ...(row.application_roles && { application_roles: row.application_roles }),
    created_at: formatTimestampMs(row.created_at),
    updated_at: formatTimestampMs(row.updated_at),
  };
}

const AFTER_CANCEL = {
  scheduling: 'cancelling',
  running: 'cancelling',
  finished: 'finished',
  failed: 'cancelled',
} as const;

export function operation(row: OperationRow): Operation {
  return {
    id: row.id,
    project_id: row.project_id,
    ...(row.branch_id === null ? {} : { branch_id: row.branch_id }),
    ...(row.branch_label === null ? {} : { branch_label: row.branch_label }),
    ...(row.endpoint_id === null ? {} : { endpoint_id: row.endpoint_id }),
    action: traitsOf(row).action,
    ...(row.kind === null ? {} : { kind: row.kind }),
    status: row.cancelled_at === null ? row.status : AFTER_CANCEL[row.status],
    ...(row.error === null ? {} : { error: row.error }),
    failures_count: row.failures_count,
    ...optionalTime('retry_at', row.retry_at),
    created_at: formatTimestampMs(row.created_at),
    updated_at: formatTimestampMs(row.updated_at),
    total_duration_ms: row.updated_at - row.created_at,
  };
}

function optionalTime<Name extends string>(name: Name, timeMs: number | null): { [key in Name]?: string } {
  return (timeMs === null ? {} : { [name]: formatTimestampMs(timeMs) }) as { [key in Name]?: string };
}

/** A branch's storage usage, in bytes. Neon's API has no such entity. */
export function branchStorage(row: BranchRow, label: string, sizes: TimelineSizes, cacheBytes: number): BranchStorage {
  return {
    branch_id: row.id,
    name: row.name,
    kind: row.kind === 'schema_source' || hasUnknownKind(row) ? 'temporary' : (row.kind as BranchStorage['kind']),
    label,
    ...(row.deleted_at === null || row.kind === 'merge_base' || row.kind === 'shard' ? {} : { deleted: true }),
    ...optionalTime('recoverable_until', row.recoverable_until),
    ...(row.parent_id === null ? {} : { parent_id: row.parent_id }),
    logical_size: sizes.logicalBytes,
    history_size: sizes.historyBytes,
    unwritten_size: sizes.memoryBytes,
    compute_cache_size: cacheBytes,
    shared_with_parent_size: sizes.sharedBytes,
    freed_by_deletion_size: sizes.freedByDeletionBytes,
    oldest_lsn: formatLsn(sizes.oldestLsn),
    ...(sizes.oldestTimeMs === undefined ? {} : { oldest_timestamp: new Date(sizes.oldestTimeMs).toISOString() }),
  };
}

/**
 * Converts a point in a branch's history for the API. `timestampUs` is the time of the last commit at or before the
 * point.
 */
export function point({ branch, lsn }: PointInHistory, timestampUs: number | undefined): HistoryPoint {
  return {
    branch_id: branch.id,
    branch_name: branch.name,
    timeline_id: branch.timeline_id,
    lsn: formatLsn(lsn),
    ...(timestampUs === undefined ? {} : { last_commit_at: formatTimestampUs(timestampUs) }),
  };
}

export function objectStore(status: ObjectStoreStatus, delay: UploadDelay | undefined): ObjectStore {
  return {
    location: status.store,
    generation: status.generation,
    stale: status.isStale,
    pending_branches: status.pendingTimelines,
    pending_size: status.pendingBytes,
    pending_deletions: status.pendingDeletions,
    ...(delay && { upload_delay_seconds: delaySeconds(delay), upload_interval_seconds: delay.intervalMs / 1000 }),
    ...(status.failure === undefined ? {} : { failure: status.failure }),
    ...(status.failingSinceMs === undefined ? {} : { failing_since: formatTimestampMs(status.failingSinceMs) }),
  };
}

/** The status of a data directory import. Neon's API has no such entity. */
export function dataImport(row: ImportRow, progress?: ByteProgress): DataImport {
  return {
    id: row.id,
    project_id: row.project_id,
    branch_id: row.branch_id,
    data_directory: row.data_directory,
    state: row.state,
    ...(row.error === null ? {} : { error: row.error }),
    ...(progress === undefined ? {} : { done_bytes: progress.doneBytes, total_bytes: progress.totalBytes }),
    notes: JSON.parse(row.notes) as string[],
    created_at: formatTimestampMs(row.created_at),
    updated_at: formatTimestampMs(row.updated_at),
  };
}
