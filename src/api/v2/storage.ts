/** Storage used by branches, and the status of the object store. */
import type { Static } from 'typebox';
import { described, enumOf, exactObject, list, nullable, orNull, record } from './json-schema.ts';
import { operation } from './operations.ts';
import type { RouteTable } from './route.ts';
import { amount, bytes, count, flag, lsn, text, time } from './values.ts';

const objectStore = record(
  {
    location: text,
    generation: count,
    stale: flag,
    pending_branches: count,
    pending_size: bytes,
    pending_deletions: count,
  },
  {
    failure: text,
    failing_since: time,
    /** The age of the oldest commit or metadata change that is not uploaded. Null if the safekeepers do not respond. */
    upload_delay_seconds: orNull(amount),
    upload_interval_seconds: amount,
  },
);
export type ObjectStore = Static<typeof objectStore>;

const dataCopy = record(
  {
    kind: enumOf('data_directory', 'safekeeper', 'object_store', 'scheduled_backup', 'manual_backup'),
    location: text,
    place: described(
      enumOf('platform', 'same_disk', 'other_disk', 'bucket', 'unknown'),
      'The platform itself, a directory compared with its data directory, or a bucket',
    ),
    behind_seconds: described(orNull(amount), 'The age of the oldest change that the copy lacks, or null if unknown'),
  },
  { behind_size: bytes, problem: text },
);
export type DataCopy = Static<typeof dataCopy>;

const copyReport = record({
  copies: list(dataCopy),
  survives_disk_loss: described(flag, "Whether the data survives the loss of the platform's disks; see the warnings"),
  warnings: list(text),
  last_recovery: orNull(record({ kind: enumOf('drill', 'recovery'), at: time, is_passed: flag }, { error: text })),
  drill_interval_seconds: orNull(count),
});
export type CopyReport = Static<typeof copyReport>;

const drillInterval = nullable({ type: 'integer', minimum: 1, maximum: 365 * 86_400 } as const);
const location = {
  type: 'string',
  pattern: '^(/|file:///|s3://[^@/?]+([/?]|$))',
  description: 's3://bucket/prefix without credentials, or an absolute path on the machine that runs Strata',
} as const;

const branchKind = enumOf('branch', 'snapshot', 'merge_base', 'temporary', 'shard');
export type BranchKind = Static<typeof branchKind>;
const branchLabel = described(text, 'The name of the branch, or what an internal branch is for');

const branchStorage = record(
  {
    branch_id: text,
    name: text,
    kind: branchKind,
    label: branchLabel,
    logical_size: bytes,
    history_size: bytes,
    unwritten_size: bytes,
    shared_with_parent_size: bytes,
    freed_by_deletion_size: bytes,
    compute_cache_size: bytes,
    oldest_lsn: lsn,
  },
  { deleted: flag, recoverable_until: time, parent_id: text, oldest_timestamp: time },
);
export type BranchStorage = Static<typeof branchStorage>;

const projectStorage = record({ branches: list(branchStorage) });
export type ProjectStorage = Static<typeof projectStorage>;

const storageHistory = record({
  branches: list(record({ branch_id: text, samples: list(record({ at: time, stored_bytes: bytes })) })),
});
export type StorageHistory = Static<typeof storageHistory>;

export const storageRoutes = {
  'GET /object_store': {
    action: 'platform.read',
    summary: 'Get the status of uploads to the object store',
    response: record({ object_store: orNull(objectStore) }),
  },
  'POST /object_store/move': {
    action: 'platform.manage',
    summary: 'Move a platform on one machine from its directory to an empty object store. Poll the operation.',
    body: exactObject({ location, encrypt: described(flag, 'By default, the new store is encrypted') }, ['location']),
    status: 202,
    response: record({ operation }),
  },
  'GET /copies': {
    action: 'platform.read',
    summary: 'List the copies of the data with their delays, and the last attempt of a recovery',
    response: copyReport,
  },
  'PUT /drill_schedule': {
    action: 'platform.manage',
    summary: 'Run a recovery drill at an interval. Null ends the drills.',
    body: exactObject({ interval_seconds: drillInterval }, ['interval_seconds']),
    response: record({ interval_seconds: orNull(count) }),
  },
  'POST /drills': {
    action: 'platform.manage',
    summary: 'Record the result of a drill that the client has run. Without an error, the drill has passed.',
    body: exactObject({ object_store_id: text, location: text, error: { type: 'string', maxLength: 1000 } as const }, [
      'object_store_id',
      'location',
    ]),
    response: record({}),
  },
  'GET /timelines': {
    action: 'platform.read',
    summary: 'List the timelines of all projects, including those of deleted and internal branches',
    response: record({ timelines: list(record({ timeline_id: text, project_name: text, label: branchLabel })) }),
  },
  'GET /projects/:project/storage': {
    action: 'usage.read',
    summary: 'Get the storage used by each branch of a project. The project may be a deleted one.',
    response: projectStorage,
  },
  'POST /projects/:project/storage/collect': {
    action: 'project.manage',
    summary: 'Run garbage collection now for history that is older than the project’s retention period',
    response: record({}),
  },
  'GET /projects/:project/storage/history': {
    action: 'usage.read',
    summary: 'Get the hourly storage usage of each branch of a project for the last week',
    response: storageHistory,
  },
} satisfies RouteTable;
