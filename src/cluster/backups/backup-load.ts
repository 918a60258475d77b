/**
 * The steps that `strata cluster load` adds to `init`. Each step is idempotent, and none writes to the backup.
 *
 * The new cluster gets a new platform secret, so it accepts neither the tokens nor the metadata database of the
 * original.
 */
import { existsSync, readFileSync, rmSync, statSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { makeDirectories } from '../../base/disk/directories.ts';
import { writeFileDurably } from '../../base/disk/durable-file.ts';
import { StrataError } from '../../base/errors.ts';
import { formatBytes } from '../../base/format.ts';
import type { StoreAccess } from '../../base/store-access.ts';
import { db } from '../../control/metadata/query.ts';
import { Settings } from '../../control/metadata/settings.ts';
import { Metadata, STATE_FILE_NAME } from '../../control/metadata/metadata.ts';
import { listAll } from '../../object-store/object-store.ts';
import { openObjectStore, withDetectedFeatures } from '../../object-store/open-object-store.ts';
import { crc32OfFile } from '../../pageserver/remote/reconcile.ts';
import type { RemoteIndex } from '../../pageserver/remote/remote-index.ts';
import { listIndexes, readIndex } from '../../pageserver/remote/timeline-objects.ts';
import { inspectBackup, OBJECT_STORE } from '../../orchestration/admin/backup-directory.ts';
import { layersOf, sizeOf } from '../../orchestration/admin/backup-layers.ts';
import { readKeyFiles } from '../../orchestration/admin/backup-source.ts';
import { contains, realPathOf } from '../../orchestration/admin/backups.ts';
import { assertKind, readSecrets, SECRETS_FILE_NAME } from '../../orchestration/host/platform-directory.ts';
import { isInPostgres } from '../../orchestration/host/metadata-location.ts';
import { claimEmptyObjectStore } from '../../orchestration/storage/object-store.ts';
import { expectLoadedWal } from './loaded-wal.ts';

const OBJECTS_AT_A_TIME = 4;
const UPLOAD_TIMEOUT_MS = 60 * 60_000;

export class BackupLoad {
  /** Unique ID of a backup. A later backup to the same directory has a different ID. */
  readonly id: string;
  readonly adminPassword: string;
  readonly #path: string;
  readonly #progress: (text: string) => void;
  /** The index file of each timeline in the backup, keyed by its name in the object store. */
  readonly #indexes = new Map<string, RemoteIndex>();

  private constructor(path: string, progress: (text: string) => void) {
    this.id = idOf(path);
    readKeyFiles(path); // Throws if a key is missing.
    assertKind(path, 'standard');
    this.adminPassword = readSecrets(path).adminPassword;
    this.#path = path;
    this.#progress = progress;
  }

  /** Opens a backup and verifies the checksum of every object. */
  static async open(backup: string, dataDir: string, progress: (text: string) => void): Promise<BackupLoad> {
    const path = resolve(backup);
    const load = new BackupLoad(path, progress);
    if (contains(realPathOf(path), realPathOf(resolve(dataDir)))) {
      const next = 'choose another directory with --data-dir';
      throw new StrataError('bad-request', `${resolve(dataDir)} is inside the backup ${path}: ${next}`);
    }
    progress(`verifying the backup ${load.id}`);
    await load.#verify();
    return load;
  }

  copyFiles(dataDirectory: string): void {
    copyPlatformFiles(this.#path, dataDirectory, (metadata) => {
      this.#assertUnchanged();
      this.#assertComplete(metadata);
    });
  }

  /** Uploads the backup's objects. Uploads are atomic, so objects from an earlier attempt are skipped. */
  async upload(url: string, settings: Settings, access: StoreAccess): Promise<void> {
    await claimEmptyObjectStore(url, settings, access);
    this.#progress(`copying ${formatBytes(sizeOf(this.#indexes.values()))} to the object store`);
    const store = await openObjectStore(await withDetectedFeatures(url), { access });
    const missing = new Set([...layersOf(this.#indexes.values()).map(({ name }) => name), ...this.#indexes.keys()]);
    for await (const { name } of listAll(store, '')) missing.delete(name);
    await forEachLimited(missing, OBJECTS_AT_A_TIME, (name) =>
      store.putFile(name, join(this.#path, OBJECT_STORE, name), { timeoutMs: UPLOAD_TIMEOUT_MS }),
    ).finally(() => this.#assertUnchanged());
  }

  async #verify(): Promise<void> {
    if (!statSync(join(this.#path, STATE_FILE_NAME), { throwIfNoEntry: false })?.size) {
      throw this.#damaged(`${STATE_FILE_NAME} is missing or empty`);
    }
    const objects = join(this.#path, OBJECT_STORE);
    if (!existsSync(objects)) throw this.#damaged(`${OBJECT_STORE} is missing`);
    const store = await openObjectStore(objects);
    for (const indexes of (await listIndexes(store)).values()) {
      const newest = indexes.at(-1)!;
      const index = await readIndex(store, newest).catch((error: Error) => {
        throw this.#damaged(error.message);
      });
      this.#indexes.set(newest.name, index);
    }
    await forEachLimited(layersOf(this.#indexes.values()), OBJECTS_AT_A_TIME, async ({ name, crc32 }) => {
      if (!existsSync(join(objects, name))) throw this.#damaged(`${name} is missing`);
      if ((await crc32OfFile(join(objects, name))) !== crc32) throw this.#damaged(`${name} is corrupt`);
    });
  }

  #assertComplete(metadata: Metadata): void {
    const timelines = Array.from(this.#indexes.values(), ({ timeline }) => timeline);
    const stored = new Set(timelines.map(({ timelineId }) => timelineId));
    const branches = metadata.all(
      db.selectFrom('branches').select('timeline_id').where('state', '=', 'ready').where('deleted_at', 'is', null),
    );
    const ancestors = timelines.flatMap(({ ancestor }) => ancestor?.timelineId ?? []);
    const missing = [...branches.map((row) => row.timeline_id), ...ancestors].find((id) => !stored.has(id));
    if (missing !== undefined) throw this.#damaged(`the index of timeline ${missing} is missing`);
  }

  #assertUnchanged(): void {
    if (idOf(this.#path) === this.id) return;
    const next = 'start again with an empty data directory, metadata database and bucket';
    throw new StrataError('conflict', `a newer backup was written to ${this.#path} during the load: ${next}`);
  }

  #damaged(reason: string): StrataError {
    return new StrataError('conflict', `the backup in ${this.#path} is damaged (${reason}): use another copy`);
  }
}

/**
 * Copies the keys and the metadata file into the data directory. Opening the metadata database later moves the
 * file's contents into Postgres.
 */
export function copyPlatformFiles(source: string, dataDirectory: string, check?: (metadata: Metadata) => void): void {
  if (isInPostgres(dataDirectory)) return;
  makeDirectories(join(dataDirectory, 'tls'), 0o700);
  for (const [name, bytes] of readKeyFiles(source)) {
    if (name !== SECRETS_FILE_NAME) writeFileDurably(join(dataDirectory, name), bytes, 0o600);
  }
  const path = join(dataDirectory, STATE_FILE_NAME);
  for (const suffix of ['-wal', '-shm']) rmSync(`${path}${suffix}`, { force: true });
  writeFileDurably(path, readFileSync(join(source, STATE_FILE_NAME)), 0o600);
  const metadata = Metadata.open(path);
  try {
    check?.(metadata);
    metadata.run(db.deleteFrom('settings').where('name', 'in', ['safekeepers', 'last-safekeeper-id']));
    expectLoadedWal(new Settings(metadata));
  } finally {
    metadata.close();
  }
}

function idOf(path: string): string {
  const { platform, finishedAtMs } = inspectBackup(path);
  return `${platform} of ${new Date(finishedAtMs!).toISOString()}`;
}
