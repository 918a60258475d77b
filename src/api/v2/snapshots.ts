/** API routes and schemas for snapshots, and for the schedules that create them. */
import type { Static } from 'typebox';
import { branch, restrictionWarnings } from './branches.ts';
import { endpoint } from './endpoints.ts';
import { enumOf, list, nullable, object, record } from './json-schema.ts';
import { operations } from './operations.ts';
import { displayName, expiry, id, shortText } from './request-values.ts';
import type { RouteTable } from './route.ts';
import { flag, lsn, text, time } from './values.ts';

const snapshot = record(
  { id: text, name: text, lsn, source_branch_id: nullable(text), created_at: time, manual: flag },
  { timestamp: time, expires_at: time },
);
export type Snapshot = Static<typeof snapshot>;

const snapshotCreated = record({ snapshot, operations });
export type SnapshotCreated = Static<typeof snapshotCreated>;

const snapshotRestored = record({ branch, endpoints: list(endpoint), operations }, restrictionWarnings);
export type SnapshotRestored = Static<typeof snapshotRestored>;

const scheduleItem = object(
  {
    frequency: enumOf('hourly', 'daily', 'weekly', 'monthly', 'yearly'),
    hour: { type: 'integer', minimum: 0, maximum: 23 } as const,
    /**
     * The day on which a scheduled snapshot is taken. It is the day of the month or, for a weekly schedule, the day of
     * the week, where 1 is Monday.
     */
    day: { type: 'integer', minimum: 1, maximum: 31 } as const,
    month: { type: 'integer', minimum: 1, maximum: 12 } as const,
    /** How long scheduled snapshots are retained. By default, they never expire. */
    retention_seconds: { type: 'integer', minimum: 3600 } as const,
  },
  ['frequency'],
);
export type ScheduleItem = Static<typeof scheduleItem>;

const backupSchedule = object({ schedule: list(scheduleItem, { maxItems: 16 }) }, ['schedule']);

const updateRequest = object({ name: displayName, expires_at: expiry }, []);
export type SnapshotUpdateOptions = Static<typeof updateRequest>;

const restoreRequest = object({ name: displayName, target_branch_id: id, finalize_restore: flag });
export type SnapshotRestoreOptions = Static<typeof restoreRequest>;

export const snapshotRoutes = {
  'POST /projects/:project/branches/:branch/snapshot': {
    action: 'snapshots.manage',
    operation: 'snapshot',
    query: object({ lsn: shortText, timestamp: shortText, name: displayName, expires_at: shortText }),
    response: snapshotCreated,
  },
  'GET /projects/:project/snapshots': { action: 'usage.read', response: record({ snapshots: list(snapshot) }) },
  'PATCH /projects/:project/snapshots/:snapshot': {
    action: 'snapshots.manage',
    body: object({ snapshot: updateRequest }, ['snapshot']),
    response: record({ snapshot }),
  },
  'DELETE /projects/:project/snapshots/:snapshot': {
    action: 'snapshots.manage',
    status: 202,
    response: record({ operations }),
  },
  'POST /projects/:project/snapshots/:snapshot/restore': {
    action: 'snapshots.manage',
    query: object({ name: displayName }),
    body: nullable(restoreRequest),
    response: snapshotRestored,
  },
  'POST /projects/:project/branches/:branch/finalize_restore': {
    action: 'snapshots.manage',
    operation: null,
    body: nullable(object({ name: displayName })),
    response: record({ operations }, restrictionWarnings),
  },
  'GET /projects/:project/branches/:branch/backup_schedule': { action: 'branch.read', response: backupSchedule },
  'PUT /projects/:project/branches/:branch/backup_schedule': {
    action: 'snapshots.manage',
    operation: 'snapshot',
    body: backupSchedule,
    response: record({}),
  },
} satisfies RouteTable;
