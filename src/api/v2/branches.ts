/** API routes and schemas for creating, restoring and deleting branches, and for addressing their past states. */
import type { Static } from 'typebox';
import type { Refusals } from '../access/branch-rules.ts';
import { usageFields } from './consumption.ts';
import { database } from './databases.ts';
import { connectionDetails, endpoint, endpointRequestFields } from './endpoints.ts';
import { leftover } from './follow/follows.ts';
import { typed, described, enumOf, list, map, nullable, object, record } from './json-schema.ts';
import { operations } from './operations.ts';
import {
  annotations,
  buildName,
  deleteQuery,
  digits,
  displayName,
  expiry,
  flagText,
  id,
  pageQuery,
  shortText,
} from './request-values.ts';
import { role } from './roles.ts';
import type { RouteTable } from './route.ts';
import { bytes, count, flag, integer, lsn, text, time, timelineId } from './values.ts';

export const branch = record(
  {
    id: text,
    project_id: text,
    timeline_id: timelineId,
    /** The Postgres major version. Not in Neon's API. */
    pg_version: count,
    name: text,
    current_state: enumOf('init', 'ready'),
    state_changed_at: time,
    creation_source: text,
    primary: flag,
    default: flag,
    protected: flag,
    ...usageFields,
    created_at: time,
    updated_at: time,
    init_source: enumOf('parent-data', 'schema-only', 'masked', 'anonymized'),
  },
  {
    /** The Postgres build. Not in Neon's API. */
    pg_build: text,
    /** Present and true if only maintainers may read or change the branch's data. Not in Neon's API. */
    restricted: flag,
    /** Present and true if the branch's SQL can connect to other servers. Not in Neon's API. */
    outbound_connections: flag,
    /** The branch whose schema a schema-only branch has copied. Not in Neon's API. */
    schema_source_id: text,
    /** Present while the branch follows an outside Postgres. Not in Neon's API. */
    follow_method: enumOf('logical', 'physical'),
    /** The operations that the branch refuses, each with the trait that is the reason. Not in Neon's API. */
    refused_operations: typed<Refusals>(map(text)),
    /** The user or sandbox key that created the branch. Not in Neon's API. */
    owner: record({ name: text }, { user_id: text, api_key_id: count }),
    parent_id: text,
    parent_lsn: lsn,
    parent_timestamp: time,
    pending_state: enumOf('ready'),
    logical_size: bytes,
    last_reset_at: time,
    expires_at: time,
    ttl_interval_seconds: count,
    /** Details of the branch's deletion. Present only for a deleted branch that can still be recovered. */
    recovery: record({ deleted_at: time, recoverable_until: time, deletion_method: enumOf('ttl', 'user') }),
    restore_status: enumOf('restored', 'finalized'),
    restored_from: nullable(text),
    restored_as: nullable(text),
    /**
     * The logical replication subscriptions that are disabled on this branch, because its parent branch still uses
     * them. Not in Neon's API.
     */
    disabled_subscriptions: list(text),
  },
);
export type Branch = Static<typeof branch>;
export type DeletedBranch = Branch & Required<Pick<Branch, 'recovery'>>;

const annotation = record({ object: record({ type: text, id: text }), value: map(text) });
export type BranchAnnotation = Static<typeof annotation>;

const sortKey = enumOf('name', 'created_at', 'updated_at');

/** The last copy or major upgrade in the history of a branch, and the timeline that it created. */
const origin = record({ kind: enumOf('project', 'upgrade', 'schema', 'masked'), timeline_id: timelineId });
export type BranchOrigin = Static<typeof origin>;

const branchList = record(
  {
    branches: list(branch),
    annotations: map(annotation),
    pagination: record({ sort_by: sortKey, sort_order: text }, { next: text }),
  },
  /** By branch ID. Not in Neon's API. */
  { origins: map(origin) },
);
export type BranchList = Static<typeof branchList>;

/** `reindex` changes only the build. */
const upgradeMethod = enumOf('pg_upgrade', 'dump', 'reindex');
export type UpgradeMethod = Static<typeof upgradeMethod>;

const upgrade = record({
  from_pg_version: count,
  pg_version: count,
  upgrade_method: upgradeMethod,
  warnings: described(list(text), 'What to know before the upgrade'),
  notes: described(list(text), 'What to do after the upgrade'),
});
export type UpgradeReport = Static<typeof upgrade>;

const branchUpgraded = record({ branch, operations, backup: branch, upgrade });
export type BranchUpgraded = Static<typeof branchUpgraded>;

/** Any response has this field if its request has opened or restricted rows, or has revived a withdrawn password. */
export const restrictionWarnings = { restriction_warnings: list(text) };
const sourceWarnings = {
  source_warnings: described(list(text), 'The data that can be from another moment of a followed source than the rest'),
};

export const open = described(flag, 'Keep the branch open although it receives restricted rows');

const exposure = record(
  {
    kind: enumOf('branch', 'deleted_branch', 'snapshot'),
    id: text,
    name: text,
    sources: described(list(record({ id: text, name: text })), 'The restricted branches whose rows it holds'),
  },
  { owner_name: text },
);
export type Exposure = Static<typeof exposure>;

export const branchCreated = record(
  { branch, operations, endpoints: list(endpoint), roles: list(role), databases: list(database) },
  { connection_uris: list(connectionDetails), upgrade, ...restrictionWarnings, ...sourceWarnings },
);
export type BranchCreated = Static<typeof branchCreated>;

/**
 * The report that the API returns when a branch is restricted. Its two lists of affected branches contain branch IDs.
 * Not in Neon's API.
 */
const restriction = record({
  branches_with_rows: described(list(text), 'Unrestricted branches that already hold rows of the branch'),
  branches_with_new_passwords: described(list(text), 'Branches that lose the credentials inherited from it'),
  warnings: list(text),
});
export type RestrictionReport = Static<typeof restriction>;

/**
 * The response to a branch restore. Its field `backup`, which is not in Neon's API, is the branch that preserves the
 * state from before the restore.
 */
const branchRestored = record({ branch, operations, backup: branch }, { ...restrictionWarnings, ...sourceWarnings });

const point = record(
  { branch_id: text, branch_name: text, timeline_id: timelineId, lsn },
  { last_commit_at: time, is_sharded: described(flag, 'The point is that of the home shard, which may lack rows') },
);
export type HistoryPoint = Static<typeof point>;

const restricted = described(flag, 'Only maintainers may read or change the branch. Implies protected');

const createRequest = object({
  parent_id: id,
  name: displayName,
  parent_lsn: shortText,
  parent_timestamp: shortText,
  protected: flag,
  restricted,
  open,
  temporary: described(flag, 'Restrict the branch if it has the rows of a restricted parent. Use it with expires_at'),
  archived: flag,
  init_source: shortText,
  expires_at: expiry,
  /**
   * If true, the new branch's sequences generate values that no other branch generates, so IDs do not collide in a
   * merge. Not in Neon's API.
   */
  disjoint_sequences: flag,
  /**
   * The new branch's Postgres major version. If it is later than the parent's, the new branch is upgraded to it. Not in
   * Neon's API.
   */
  pg_version: integer,
  upgrade_method: upgradeMethod,
});
export type BranchCreateRequest = Static<typeof createRequest>;

export const branchCreateBody = object({
  annotation_value: annotations,
  endpoints: list(object(endpointRequestFields, ['type']), { maxItems: 16 }),
  branch: createRequest,
});

const updateRequest = object({ name: displayName, protected: flag, restricted, expires_at: expiry }, []);
export type BranchUpdateOptions = Static<typeof updateRequest>;

const restoreRequest = object(
  {
    source_branch_id: id,
    source_lsn: shortText,
    source_timestamp: shortText,
    open,
    /** The name of the branch that preserves the state from before the restore. */
    preserve_under_name: displayName,
  },
  ['source_branch_id'],
);
export type RestoreOptions = Static<typeof restoreRequest>;

const upgradeRequest = object(
  { pg_version: integer, pg_build: buildName, upgrade_method: upgradeMethod, preserve_under_name: displayName },
  ['pg_version'],
);
export type UpgradeOptions = Static<typeof upgradeRequest>;

export const branchRoutes = {
  'POST /projects/:project/branches': {
    action: 'branch.create',
    body: nullable(branchCreateBody),
    status: 201,
    response: branchCreated,
  },
  'GET /projects/:project/branches': {
    action: 'project.read',
    query: object({
      cursor: shortText,
      limit: digits,
      search: shortText,
      sort_by: sortKey,
      sort_order: enumOf('asc', 'desc'),
      include_deleted: flagText,
      /** Lists only the branches with exactly this ID or name. Not in Neon's API. */
      lookup: shortText,
      /** If true, lists only the default branch. Not in Neon's API. */
      default: flagText,
      /** If false, omits `origins`, which requires reading each branch's ancestors. Not in Neon's API. */
      origins: flagText,
    }),
    response: branchList,
  },
  'GET /projects/:project/branches/count': { action: 'project.read', query: pageQuery, response: record({ count }) },
  'GET /projects/:project/branches/:branch': { action: 'branch.read', response: record({ branch, annotation }) },
  'PATCH /projects/:project/branches/:branch': {
    action: 'branch.manage',
    operation: null,
    body: object(
      {
        branch: updateRequest,
        keep_open: described(flag, 'With restricted: do not restrict the branches that already hold its rows'),
        keep_passwords: described(flag, 'With restricted: do not replace the passwords that developers can know'),
      },
      ['branch'],
    ),
    checksSpelling: true,
    response: record({ branch, operations }, { restriction, ...restrictionWarnings }),
  },
  'DELETE /projects/:project/branches/:branch': {
    action: 'branch.manage',
    operation: 'delete',
    query: deleteQuery,
    response: record({ branch, operations }, { left_in_source: list(leftover) }),
  },
  'POST /projects/:project/branches/:branch/recover': {
    action: 'branch.recover',
    operation: null,
    response: record({ branch, endpoints: list(endpoint) }, restrictionWarnings),
  },
  'POST /projects/:project/branches/:branch/set_as_default': {
    action: 'project.manage',
    operation: 'set_default',
    response: record({ branch, operations }),
  },
  'PUT /projects/:project/branches/:branch/outbound_connections': {
    summary: 'Let the SQL of a branch connect to other servers',
    action: 'branch.outbound',
    operation: null,
    response: record({ branch, operations }),
  },
  'DELETE /projects/:project/branches/:branch/outbound_connections': {
    summary: 'Keep the SQL of a branch from connecting to other servers',
    action: 'branch.outbound',
    operation: null,
    response: record({ branch, operations }),
  },
  'POST /projects/:project/branches/:branch/restore': {
    action: 'branch.manage',
    operation: 'restore',
    body: restoreRequest,
    checksSpelling: true,
    response: branchRestored,
  },
  'POST /projects/:project/branches/:branch/reset_schema': {
    action: 'branch.manage',
    operation: 'restore',
    summary: "Reset a schema-only branch to its source's current schema, and keep its previous state as a branch.",
    body: nullable(object({ source_branch_id: id, preserve_under_name: displayName })),
    response: branchRestored,
  },
  'POST /projects/:project/branches/:branch/row_transfers': {
    action: 'branch.manage',
    operation: 'write',
    summary: 'Declare that the client will write rows of a source to the branch, so that restriction follows them.',
    body: object({ source_branch_id: id, source_timestamp: shortText, open }, ['source_branch_id']),
    response: record({ branch }, restrictionWarnings),
  },
  'GET /projects/:project/exposure': {
    action: 'audit.read',
    summary: 'List the open branches and snapshots that hold rows of restricted branches.',
    response: record({ exposed: list(exposure) }),
  },
  'GET /projects/:project/branches/:branch/upgrade': {
    action: 'schema.read',
    operation: null,
    summary: 'Return the method and the warnings of a major upgrade, in place or into a new branch.',
    query: object({ pg_version: digits, pg_build: buildName, upgrade_method: upgradeMethod, new_branch: flagText }, [
      'pg_version',
    ]),
    response: record({ upgrade }),
  },
  'POST /projects/:project/branches/:branch/upgrade': {
    action: 'branch.manage',
    operation: 'upgrade',
    summary: 'Move the branch in place to a later Postgres major or another build, and keep its state as a branch.',
    body: upgradeRequest,
    checksSpelling: true,
    response: branchUpgraded,
  },
  'GET /projects/:project/branches/:branch/point': {
    action: 'branch.read',
    summary: 'Convert a timestamp to an LSN, or an LSN to a timestamp. With neither, return the head of the branch.',
    query: object({ lsn: shortText, timestamp: shortText, shard: described(shortText, 'Default: the home shard') }),
    response: point,
  },
} satisfies RouteTable;
