/** API routes and schemas for backups of the whole platform. */
import type { Static } from 'typebox';
import { enumOf, exactObject, list, record } from './json-schema.ts';
import type { RouteTable } from './route.ts';
import { bytes, count, flag, lsn, text, time, timelineId } from './values.ts';

const backup = record(
  {
    id: text,
    directory: text,
    state: enumOf('running', 'finished', 'failed'),
    started_at: time,
    done_bytes: bytes,
    total_bytes: bytes,
  },
  { error: text, finished_at: time, size_bytes: bytes, branch_count: count },
);
export type Backup = Static<typeof backup>;

const response = record({ backup });
export type BackupResponse = Static<typeof response>;

const directory = {
  type: 'string',
  pattern: '^/',
  description: 'an absolute path on the machine that runs Strata',
} as const;

const encrypt = {
  ...flag,
  description: 'By default, a backup is encrypted, and needs a confirmed copy of the recovery key.',
} as const;

const keys = record(
  { platform: text, strata_version: text, files: list(record({ name: text, base64: text })) },
  { keyring: text, owner_epoch: count },
);
export type BackupKeys = Static<typeof keys>;

const metadata = record({
  sqlite_gzip_base64: text,
  branches: list(
    record(
      { timeline_id: timelineId, is_ready: flag, merged_lsn: lsn },
      { branch_id: text, job_mark: text, layout: record({ home_timeline_id: timelineId, version: count }) },
    ),
  ),
});
export type BackupMetadata = Static<typeof metadata>;

const shards = record({ ranges: list(record({ timeline_id: timelineId, lsn, last_lsn: lsn })) });
export type BackupShards = Static<typeof shards>;

const indexes = record({ objects: list(record({ name: text, size_bytes: bytes, modified_at: time })) }, { next: text });
export type BackupIndexes = Static<typeof indexes>;

const head = record({ lsn });

/**
 * A backup of a multi-host cluster downloads each stored object in parts of this size. A shorter part marks the end of
 * the object.
 */
export const OBJECT_PART_BYTES = 8 * 1024 * 1024;

const matching = (pattern: string, description: string) => ({ type: 'string', pattern, description }) as const;
const indexPrefix = matching('^indexes/([0-9a-f]{32}/[0-9a-z-]{0,64})?$', 'the beginning of the name of an index');
const objectName = matching('^(indexes|layers)(/\\w[\\w.-]{0,254}){2,3}$', 'the name of an index or a layer');

export const backupRoutes = {
  'POST /backups': {
    action: 'platform.manage',
    summary: 'Start a backup. The backup runs in the background.',
    body: exactObject({ backup: exactObject({ directory, encrypt }, ['directory']) }, ['backup']),
    status: 202,
    response,
  },
  'GET /backups/:id': { action: 'platform.read', summary: 'Get the status of the latest backup', response },
  'DELETE /backups/:id': {
    action: 'platform.manage',
    summary: 'Cancel a backup. An earlier complete backup stays intact.',
    response,
  },
  // The next two routes only read the cluster's keys and metadata. They use POST so that the audit log records those
  // reads.
  'POST /backup_source/keys': {
    action: 'platform.manage',
    summary: 'Read the keys of a cluster for a backup',
    query: exactObject({ encrypt: matching('^(true|false)$', 'true or false, as for POST /backups') }, []),
    response: keys,
  },
  'POST /backup_source/metadata': {
    action: 'platform.manage',
    summary: 'Copy the metadata of a cluster for a backup',
    query: exactObject({ shards: matching('^true$', 'true if the client can back up sharded branches') }, []),
    response: metadata,
  },
  'GET /backup_source/head': {
    action: 'platform.manage',
    summary: 'Wait until the object store of a cluster has every acknowledged commit of a timeline',
    query: exactObject({ timeline_id: timelineId }, ['timeline_id']),
    response: head,
  },
  'GET /backup_source/shards': {
    action: 'platform.manage',
    summary: 'Wait until the object store of a cluster has all shards of a branch at one consistent point',
    query: exactObject({ timeline_id: timelineId }, ['timeline_id']),
    response: shards,
  },
  'GET /backup_source/indexes': {
    action: 'platform.manage',
    summary: 'List the timeline indexes in the object store of a cluster',
    query: exactObject({ prefix: indexPrefix, after: objectName }, ['prefix']),
    response: indexes,
  },
  'GET /backup_source/object': {
    action: 'platform.manage',
    summary: 'Read up to 8 MiB of an index or a layer in the object store of a cluster',
    query: exactObject({ name: objectName, offset: matching('^\\d{1,15}$', 'a number of bytes') }, ['name', 'offset']),
    contentType: 'application/octet-stream',
    response: text,
  },
} satisfies RouteTable;
