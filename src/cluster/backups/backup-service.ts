/**
 * Serves the control plane's part of a cluster backup, which backup-pull.ts downloads. The service is stateless, so a
 * running backup does not prevent objects or branches from being deleted.
 */
import { readFile, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { gzip } from 'node:zlib';
import type { ClusterBackupSource, ServedBackups } from '../../api/cluster/backups.ts';
import type { JobRunner } from '../../api/jobs/job.ts';
import { type BackupMetadata, OBJECT_PART_BYTES } from '../../api/v2/backups.ts';
import { StrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { KeyedMutex } from '../../base/concurrency/keyed-mutex.ts';
import { formatTimestampMs } from '../../control/core/timestamps.ts';
import { STATE_FILE_NAME } from '../../control/metadata/metadata.ts';
import { Settings } from '../../control/metadata/settings.ts';
import type { ObjectStore } from '../../object-store/object-store.ts';
import { openObjectStore } from '../../object-store/open-object-store.ts';
import type { BackupSetting } from '../../orchestration/admin/backup-setting.ts';
import { type BackupSource, backupSource, type BackupSourceOptions } from '../../orchestration/admin/backup-source.ts';
import { backupStoreOptions } from '../../orchestration/admin/backup-store.ts';
import { ScheduledBackups } from '../../orchestration/admin/scheduled-backups.ts';
import { verifyObjectStore } from '../../orchestration/storage/object-store.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import type { ClusterObjectStore } from '../link/protocol.ts';

export interface BackupServiceOptions extends Omit<BackupSourceOptions, 'store'> {
  readonly objectStore: ClusterObjectStore;
  readonly version: string;
}

export function serveBackups(options: BackupServiceOptions): ServedBackups {
  const refuse = (): never => {
    const next = 'run "strata backup" with STRATA_API_URL on the machine that is to keep the backup';
    throw new StrataError('not-implemented', `a cluster does not write backups on its own hosts: ${next}`);
  };
  return { begin: refuse, get: refuse, cancel: refuse, source: clusterSource(options) };
}

export function scheduleBackups(
  schedule: BackupSetting,
  options: BackupServiceOptions & { readonly store: ObjectStore; readonly jobs: JobRunner; readonly log: Logger },
): ScheduledBackups {
  const { dataDirectory, metadata, store, objectStore, version: strataVersion, jobs, log } = options;
  const [source, encrypted] = [backupSource(options), backupStoreOptions(dataDirectory, metadata, store)];
  return new ScheduledBackups(schedule, { jobs, source, encrypted, platform: objectStore.id, strataVersion, log });
}

/**
 * Verifies and opens the cluster's object store. Call it only when the store is needed, because the control plane must
 * be able to start while the S3 bucket is unreachable.
 */
export async function openBucket({ url, id, access }: ClusterObjectStore): Promise<ObjectStore> {
  await verifyObjectStore(url, id).catch((error: StrataError) => {
    throw new StrataError('unavailable', `on the control plane: ${error.message}`, { cause: error });
  });
  return openObjectStore(url, { access });
}

function clusterSource(options: BackupServiceOptions): ClusterBackupSource {
  const { objectStore, dataDirectory, version } = options;
  let opened: ObjectStore | undefined;
  const bucket = async (): Promise<ObjectStore> => (opened ??= await openBucket(objectStore));
  const source = async (): Promise<BackupSource> => backupSource({ ...options, store: await bucket() });
  const scratchPath = join(dataDirectory, `${STATE_FILE_NAME}.backup`);
  const locks = new KeyedMutex();
  return {
    keys: async () => {
      const keys = await (await source()).readKeys();
      const files = Array.from(keys, ([name, bytes]) => ({ name, base64: bytes.toString('base64') }));
      const keyring = new Settings(options.metadata).get('keyring');
      return {
        platform: objectStore.id,
        strata_version: version,
        files,
        keyring,
        owner_epoch: objectStore.access?.ownerEpoch,
      };
    },
    metadata: async (knowsShards) => {
      const metadata = await locks.run(scratchPath, async () => readMetadata(await source(), scratchPath));
      if (knowsShards || metadata.branches.every(({ layout }) => layout === undefined)) return metadata;
      const next = 'use the same release of Strata as the cluster';
      throw new StrataError('conflict', `this client cannot back up sharded branches: ${next}`);
    },
    shards: async (homeTimelineId) => ({
      ranges: (await (await source()).storeShards(homeTimelineId)).map(({ timelineId, lsn, lastLsn }) => ({
        timeline_id: timelineId,
        lsn: formatLsn(lsn),
        last_lsn: formatLsn(lastLsn),
      })),
    }),
    head: async (timelineId) => ({ lsn: formatLsn(await (await source()).storeHead(timelineId)) }),
    indexes: async (prefix, after) => {
      const page = await (await bucket()).list(prefix, { after });
      const objects = page.objects.map(({ name, sizeBytes, modifiedMs }) => ({
        name,
        size_bytes: sizeBytes,
        modified_at: formatTimestampMs(modifiedMs),
      }));
      return { objects, next: page.next };
    },
    objectPart: async (name, offset) => {
      const store = await bucket();
      const { sizeBytes } = await store.head(name);
      return store.getRange(name, Math.min(offset, sizeBytes), Math.min(offset + OBJECT_PART_BYTES, sizeBytes));
    },
  };
}

async function readMetadata(source: BackupSource, scratchPath: string): Promise<BackupMetadata> {
  try {
    const branches = (await source.copyState(scratchPath)).map(({ layout, ...branch }) => ({
      timeline_id: branch.timelineId,
      is_ready: branch.isReady,
      merged_lsn: formatLsn(branch.recordedLsn),
      branch_id: branch.branchId,
      job_mark: branch.jobMark,
      ...(layout && { layout: { home_timeline_id: layout.homeTimelineId, version: layout.version } }),
    }));
    const compressed = await promisify(gzip)(await readFile(scratchPath));
    return { sqlite_gzip_base64: compressed.toString('base64'), branches };
  } finally {
    await rm(scratchPath, { force: true });
  }
}
