/** Storage used by branches, and the status of the object store. */
import type { Static } from 'typebox';
import { described, enumOf, list, orNull, record } from './json-schema.ts';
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
