/** `strata backup` for a cluster. It runs the single-machine backup code, but reads through the API. */
import { createWriteStream, mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { pipeline } from 'node:stream/promises';
import { gunzipSync } from 'node:zlib';
import { clientJobs } from '../../api/client/client-jobs.ts';
import type { BackupApi, BackupJob, BackupRequest } from '../../api/cluster/backups.ts';
import { type BackupKeys, OBJECT_PART_BYTES } from '../../api/v2/backups.ts';
import { CliError } from '../../base/cli-error.ts';
import { writeFileDurably } from '../../base/disk/durable-file.ts';
import { publicCode, StrataError } from '../../base/errors.ts';
import { PASSWORD_KEY_FILE_NAME } from '../../control/core/secrets.ts';
import { CountingStream } from '../../object-store/counting-stream.ts';
import { ObjectStoreError } from '../../object-store/object-store.ts';
import { type BackupSource, KEY_FILES } from '../../orchestration/admin/backup-source.ts';
import type { BackupStoreOptions } from '../../orchestration/admin/backup-store.ts';
import { Backups } from '../../orchestration/admin/backups.ts';
import { PlatformKeys } from '../../orchestration/storage/platform-keys.ts';
import { parseLsn } from '../../postgres/lsn.ts';

const TIMEOUT_MS = 10 * 60_000;

export async function pullBackup(api: BackupApi, { directory, encrypt }: BackupRequest): Promise<BackupJob> {
  const keys = await api.request('POST /backup_source/keys', { query: { encrypt: encrypt?.toString() } });
  using stack = new DisposableStack();
  const staging = stack.use(mkdtempDisposableSync(join(tmpdir(), 'strata-backup-')));
  const backups = new Backups({
    ...{ jobs: clientJobs(api), source: remoteSource(api, keys) },
    ...{ platform: keys.platform, strataVersion: keys.strata_version },
    ...(encrypt !== false && { encrypted: encryptionOf(keys, staging.path) }),
  });
  const { id } = await backups.begin(directory, encrypt ?? true);
  const resources = stack.move();
  const ended = backups.ended().then(() => resources.dispose());
  const status = async () => {
    if (backups.get(id).state !== 'running') await ended;
    return { backup: backups.get(id) };
  };
  return { status, cancel: () => backups.cancel(id) };
}

/** Opens the cluster's keyring in `staging`, a private directory in which the backup's files wait for encryption. */
function encryptionOf(
  { files, keyring, owner_epoch: ownerEpoch = 0 }: BackupKeys,
  staging: string,
): BackupStoreOptions {
  const key = files.find(({ name }) => name === PASSWORD_KEY_FILE_NAME);
  if (keyring === undefined || key === undefined) {
    const next = 'use the same release of Strata as the cluster';
    throw new StrataError('conflict', `the cluster has not sent the keys for an encrypted backup: ${next}`);
  }
  writeFileDurably(join(staging, key.name), Buffer.from(key.base64, 'base64'), 0o600);
  const keys = new PlatformKeys(staging, new Map([['keyring', keyring]]));
  return { keys, dataDirectory: staging, ownerEpoch, assertInCharge: async () => {} };
}

function remoteSource(api: BackupApi, { files }: BackupKeys): BackupSource {
  return {
    store: remoteStore(api),
    copyState: async (path) => {
      const copy = await api
        .request('POST /backup_source/metadata', { query: { shards: 'true' }, timeoutMs: TIMEOUT_MS })
        .catch(rethrow);
      writeFileDurably(path, gunzipSync(Buffer.from(copy.sqlite_gzip_base64, 'base64')), 0o600);
      return copy.branches.map(({ layout, ...branch }) => ({
        timelineId: branch.timeline_id,
        isReady: branch.is_ready,
        recordedLsn: parseLsn(branch.merged_lsn),
        branchId: branch.branch_id,
        jobMark: branch.job_mark,
        ...(layout && { layout: { homeTimelineId: layout.home_timeline_id, version: layout.version } }),
      }));
    },
    storeHead: async (timelineId) => {
      const { lsn } = await api
        .request('GET /backup_source/head', { query: { timeline_id: timelineId }, timeoutMs: TIMEOUT_MS })
        .catch(rethrow);
      return parseLsn(lsn);
    },
    storeShards: async (homeTimelineId) => {
      const { ranges } = await api
        .request('GET /backup_source/shards', { query: { timeline_id: homeTimelineId }, timeoutMs: TIMEOUT_MS })
        .catch(rethrow);
      return ranges.map((range) => ({
        timelineId: range.timeline_id,
        lsn: parseLsn(range.lsn),
        lastLsn: parseLsn(range.last_lsn),
      }));
    },
    readKeys: async () => {
      const unknown = files.find(({ name }) => !KEY_FILES.includes(name));
      if (unknown !== undefined) {
        const next = 'use the same release of Strata as the cluster';
        throw new StrataError('conflict', `the cluster has an unknown key file ${unknown.name}: ${next}`);
      }
      return new Map(files.map(({ name, base64 }) => [name, Buffer.from(base64, 'base64')]));
    },
  };
}

function remoteStore(api: BackupApi): BackupSource['store'] {
  return {
    get: (name, options) => buffer(partsOf(api, name, options?.signal)),
    getToFile: async (name, path, options) => {
      const counted = new CountingStream();
      await pipeline(partsOf(api, name, options?.signal), counted, createWriteStream(path));
      return { sizeBytes: counted.sizeBytes, crc32: counted.crc32 };
    },
    list: async (prefix, { after } = {}) => {
      const page = await api.request('GET /backup_source/indexes', { query: { prefix, after } }).catch(rethrow);
      const objects = page.objects.map((object) => ({
        name: object.name,
        sizeBytes: object.size_bytes,
        modifiedMs: Date.parse(object.modified_at),
      }));
      return { objects, next: page.next };
    },
  };
}

/** Downloads an object in parts. Objects are immutable, so the parts are consistent. */
async function* partsOf(api: BackupApi, name: string, signal: AbortSignal | undefined): AsyncGenerator<Buffer> {
  for (let offset = 0; ; offset += OBJECT_PART_BYTES) {
    signal?.throwIfAborted();
    const part = await api
      .bytes('GET /backup_source/object', { query: { name, offset }, timeoutMs: TIMEOUT_MS })
      .catch(rethrow);
    yield part;
    if (part.length < OBJECT_PART_BYTES) return;
  }
}

/**
 * Rethrows an API error as a storage error. Preserves the code `not-found`, which the backup tolerates because objects
 * and branches can be deleted while it runs.
 */
function rethrow(error: unknown): never {
  if (!(error instanceof CliError)) throw error;
  if (error.code === publicCode('not-found')) throw new ObjectStoreError('not-found', error.message);
  throw new StrataError('unavailable', error.message, { cause: error });
}
