/**
 * A backup store is a directory or a bucket with several backups of one platform, which share their layers.
 *
 *   platform                 `strata-backup-store 1 <ID of the platform's object store>\n`
 *   keyring/…                as in the platform's object store (object-store/encryption/keyring.ts)
 *   owners/…                 the claims up to the last owner that has written here (object-store/ownership.ts)
 *   layers/…-<CRC32>         a layer, under its name in the platform's object store
 *   state/<backup ID>        the metadata, as a SQLite file
 *   backups/<backup ID>      the `Manifest`, as JSON
 *
 * All but the first three are encrypted under the platform's metadata key. A backup's ID is its start time in UTC,
 * followed by `-manual` unless it was scheduled, and by `-<round>` unless its round is 0. Backups are ordered by round,
 * and then by time. A backup begins the next round if its time is before the newest backup's, so the order holds even
 * if the clocks of their machines differ.
 *
 * Invariant: a backup exists if its manifest does. The manifest is written after the backup's other objects, and
 * deleted before them.
 */
import { existsSync, readdirSync, rmSync } from 'node:fs';
import { readFile } from 'node:fs/promises';
import { join, relative } from 'node:path';
import { makeDirectories } from '../../base/disk/directories.ts';
import { type DirectoryLock, lockDirectory } from '../../base/disk/directory-lock.ts';
import { addIgnoreRules, EVERYTHING } from '../../base/disk/git-ignore.ts';
import { StrataError } from '../../base/errors.ts';
import { type Metadata, STATE_FILE_NAME } from '../../control/metadata/metadata.ts';
import { Settings } from '../../control/metadata/settings.ts';
import { type CallOptions, isObjectError, listAll, type ObjectStore } from '../../object-store/object-store.ts';
import { openObjectStore } from '../../object-store/open-object-store.ts';
import { latestEpoch, replacedAtMs, restoreClaims } from '../../object-store/ownership.ts';
import { LAYERS_PREFIX } from '../../pageserver/remote/object-names.ts';
import { IDENTITY_NAME } from '../storage/object-store.ts';
import { PlatformKeys } from '../storage/platform-keys.ts';
import { BACKUP_FILE_NAME } from './backup-directory.ts';
import {
  assertRoom,
  type BackupFile,
  type BackupLayer,
  type BackupTarget,
  LAYER_TIMEOUT_MS,
  RETRY,
  type StoredLayers,
} from './backup-target.ts';

export interface Manifest extends BackupFile {
  readonly layers: readonly BackupLayer[];
  /** The key files and the timeline indexes by name, in base64. */
  readonly files: Readonly<Record<string, string>>;
}

export interface StoredBackup {
  readonly id: string;
  readonly startedAtMs: number;
  readonly isScheduled: boolean;
  readonly round: number;
}

export interface BackupStoreOptions {
  readonly keys: PlatformKeys;
  /** The platform's data directory, in which the unencrypted files are staged. */
  readonly dataDirectory: string;
  /** The number of scheduled backups to keep. Absent for a manual backup, which replaces the previous manual one. */
  readonly keptCount?: number;
  readonly ownerEpoch: number;
  /** Throws if another platform or control plane has taken over, and may now write the backups. */
  readonly assertInCharge: (signal: AbortSignal) => Promise<void>;
}

export const STATE_PREFIX = 'state/';
export const MANIFESTS_PREFIX = 'backups/';
const MANIFEST_NAME = /^backups\/(\d{4}-\d\d-\d\dT\d\d)-(\d\d)-(\d\d\.\d{3}Z)(-manual)?(?:-(\d+))?$/;
const QUICK_TIMEOUT_MS = 30_000;
const DAY_MS = 86_400_000;
/** All backups share a layer, so its corruption would spoil all later ones too. Each is read again this often. */
const VERIFY_MS = 30 * DAY_MS;

export class BackupStore implements BackupTarget {
  readonly path: string;
  readonly partial: string;
  readonly incoming: string;
  #id: string;
  readonly #startedAtMs: number;
  readonly #staging: string;
  readonly #store: ObjectStore;
  readonly #options: BackupStoreOptions;
  readonly #call: CallOptions & { readonly signal: AbortSignal };
  #lock: DirectoryLock | undefined;

  private constructor(
    location: string,
    store: ObjectStore,
    file: BackupFile,
    options: BackupStoreOptions,
    signal: AbortSignal,
  ) {
    const suffix = options.keptCount === undefined ? '-manual' : '';
    this.path = location;
    this.#id = new Date(file.startedAtMs).toISOString().replaceAll(':', '-') + suffix;
    this.#startedAtMs = file.startedAtMs;
    this.#staging = join(options.dataDirectory, `${STATE_FILE_NAME}.staged-backup${suffix}`);
    this.partial = join(this.#staging, 'files');
    this.incoming = join(this.#staging, 'incoming');
    this.#store = store;
    this.#options = options;
    this.#call = { signal, timeoutMs: QUICK_TIMEOUT_MS };
  }

  /** Begins a backup. Throws `conflict` if `location` holds anything but a backup store of this platform. */
  static async open(
    location: string,
    file: BackupFile,
    options: BackupStoreOptions,
    signal: AbortSignal,
  ): Promise<BackupStore> {
    if (!isBucket(location)) createLocation(location);
    const access = { dataKey: options.keys.ensure().metadataKey };
    const store = await openObjectStore(location, { mayCreate: true, retry: RETRY, access });
    const target = new BackupStore(location, store, file, options, signal);
    try {
      await target.#prepare(file.platform);
      return target;
    } catch (error) {
      target.close();
      throw error;
    }
  }

  async openLayers(): Promise<StoredLayers> {
    const sizes = await this.#sizes(LAYERS_PREFIX);
    const previousMs = (await listBackups(this.#store, this.#call)).at(-1)?.startedAtMs ?? this.#startedAtMs;
    // The checksum spreads the layers over the period.
    const periodOf = ({ crc32 }: BackupLayer, atMs: number) => Math.floor(atMs / VERIFY_MS + crc32 / 2 ** 32);
    return {
      has: async (layer) =>
        sizes.get(storedName(layer)) === layer.sizeBytes &&
        (periodOf(layer, previousMs) === periodOf(layer, this.#startedAtMs) || (await this.#isIntact(layer))),
      assertRoom: async (neededBytes) => (isBucket(this.path) ? undefined : assertRoom(this.path, neededBytes)),
      add: (layer, path, options) => this.#store.putFile(storedName(layer), path, options),
      removeOthers: () => this.#applyRetention(),
    };
  }

  async commit(file: BackupFile, layers: readonly BackupLayer[]): Promise<void> {
    const slowCall = { ...this.#call, timeoutMs: LAYER_TIMEOUT_MS };
    await this.#store.putFile(STATE_PREFIX + this.#id, join(this.partial, STATE_FILE_NAME), slowCall);
    const files: Record<string, string> = {};
    for (const entry of readdirSync(this.partial, { recursive: true, withFileTypes: true })) {
      if (!entry.isFile() || entry.name === STATE_FILE_NAME) continue;
      const path = join(entry.parentPath, entry.name);
      files[relative(this.partial, path)] = await readFile(path, 'base64');
    }
    const sizes = await this.#sizes(LAYERS_PREFIX);
    const lost = layers.map(storedName).find((name) => !sizes.has(name));
    if (lost !== undefined)
      throw new StrataError('unavailable', `${lost} has disappeared from ${this.path}: try again`);
    await this.#assertInCharge();
    const manifest: Manifest = { ...file, layers, files };
    await this.#store.put(MANIFESTS_PREFIX + this.#id, Buffer.from(JSON.stringify(manifest)), slowCall);
  }

  close(): void {
    this.#lock?.release();
    rmSync(this.#staging, { recursive: true, force: true });
  }

  async #prepare(platform: string): Promise<void> {
    const [store, call] = [this.#store, this.#call];
    const owner = await platformOf(store, call);
    if (owner !== platform) {
      const [other] = (await store.list('', { ...call, limit: 1 })).objects;
      if (other !== undefined) {
        const what =
          owner === undefined ? `data that is not an encrypted backup (${other.name})` : 'backups of another platform';
        throw new StrataError('conflict', `${this.path} contains ${what}: choose another location`);
      }
      await store.put(IDENTITY_NAME, Buffer.from(`strata-backup-store 1 ${platform}\n`), call);
    }
    if (!isBucket(this.path)) {
      this.#lock = await lockDirectory(this.path, 0);
      addIgnoreRules(this.path, [EVERYTHING]);
    }
    await this.#assertInCharge();
    await restoreClaims(store, this.#options.ownerEpoch, call);
    const newest = (await listBackups(store, call)).at(-1);
    const round = newest === undefined ? 0 : newest.round + Number(this.#startedAtMs < newest.startedAtMs);
    if (round > 0) this.#id += `-${round}`;
    await this.#options.keys.publish(store, call);
    rmSync(this.#staging, { recursive: true, force: true });
    for (const directory of [this.#staging, this.partial, this.incoming]) makeDirectories(directory, 0o700);
  }

  /** A replaced platform that has moved to another object store sees its successor only here. */
  async #assertInCharge(): Promise<void> {
    await this.#options.assertInCharge(this.#call.signal);
    const epoch = await latestEpoch({
      list: (prefix, options) => this.#store.list(prefix, { ...options, ...this.#call }),
    });
    if (epoch <= this.#options.ownerEpoch) return;
    throw new StrataError(
      'conflict',
      `${this.path} has backups of the platform that replaced this one: choose another location`,
    );
  }

  /** Deletes the oldest backups of this backup's kind, and then every object that no backup needs. */
  async #applyRetention(): Promise<void> {
    const [store, call, { keptCount }] = [this.#store, this.#call, this.#options];
    const useless = new Map([...(await this.#sizes(LAYERS_PREFIX)), ...(await this.#sizes(STATE_PREFIX))]);
    const backups = await listBackups(store, call);
    const others = backups.filter(
      ({ id, isScheduled }) => id !== this.#id && isScheduled === (keptCount !== undefined),
    );
    const expired = others.reverse().slice((keptCount ?? 1) - 1);
    await this.#assertInCharge();
    for (const { id } of expired) await store.delete(MANIFESTS_PREFIX + id, call);
    for (const { id } of backups.filter((backup) => !expired.includes(backup))) {
      useless.delete(STATE_PREFIX + id);
      for (const layer of (await readManifest(store, id, call)).layers) useless.delete(storedName(layer));
    }
    await this.#assertInCharge();
    const names = [...useless.keys()];
    while (names.length > 0) await store.deleteMany(names.splice(0, 100), call);
    await store.removeUnfinished(DAY_MS, call);
  }

  async #isIntact(layer: BackupLayer): Promise<boolean> {
    const path = join(this.incoming, 'verified');
    try {
      await this.#store.getToFile(storedName(layer), path, { ...this.#call, timeoutMs: LAYER_TIMEOUT_MS });
      return true;
    } catch (error) {
      if (isObjectError(error, 'damaged')) return false;
      throw error;
    } finally {
      rmSync(path, { force: true });
    }
  }

  async #sizes(prefix: string): Promise<Map<string, number>> {
    const objects = await Array.fromAsync(listAll(this.#store, prefix, this.#call));
    return new Map(objects.map(({ name, sizeBytes }) => [name, sizeBytes]));
  }
}

function createLocation(path: string): void {
  try {
    makeDirectories(path, 0o700);
  } catch (error) {
    const reason = (error as Error).message;
    throw new StrataError('bad-request', `cannot use ${path} for a backup (${reason}): choose another directory`);
  }
  if (!existsSync(join(path, BACKUP_FILE_NAME))) return;
  const next = 'choose another directory, or add --no-encrypt to "strata backup"';
  throw new StrataError('conflict', `${path} contains an unencrypted backup: ${next}`);
}

/** `store` is the platform's own object store. */
export function backupStoreOptions(dataDirectory: string, metadata: Metadata, store: ObjectStore): BackupStoreOptions {
  const assertInCharge = async (signal: AbortSignal): Promise<void> => {
    metadata.assertHeld();
    if (store.ownerEpoch === undefined || (await replacedAtMs(store, store.ownerEpoch, { signal })) === undefined)
      return;
    throw new StrataError('conflict', 'a recovery has replaced this platform: back up the new one instead');
  };
  return {
    keys: new PlatformKeys(dataDirectory, new Settings(metadata)),
    dataDirectory,
    ownerEpoch: store.ownerEpoch ?? 0,
    assertInCharge,
  };
}

/** Returns the ID of the platform whose backups `store` holds, or undefined if it is not a backup store. */
export async function platformOf(store: ObjectStore, options?: CallOptions): Promise<string | undefined> {
  try {
    const identity = await store.get(IDENTITY_NAME, { timeoutMs: QUICK_TIMEOUT_MS, ...options });
    return /^strata-backup-store 1 (\w+)\n$/.exec(String(identity))?.[1];
  } catch (error) {
    if (isObjectError(error, 'not-found') || isObjectError(error, 'no-store')) return undefined;
    throw error;
  }
}

/** Returns the complete backups, oldest first. It needs no key. */
export async function listBackups(store: ObjectStore, options?: CallOptions): Promise<StoredBackup[]> {
  const backups = (await Array.fromAsync(listAll(store, MANIFESTS_PREFIX, options))).flatMap(({ name }) => {
    const match = MANIFEST_NAME.exec(name);
    if (match === null) return [];
    const startedAtMs = Date.parse(match.slice(1, 4).join(':'));
    const id = name.slice(MANIFESTS_PREFIX.length);
    return { id, startedAtMs, isScheduled: match[4] === undefined, round: Number(match[5] ?? 0) };
  });
  return backups.sort((a, b) => a.round - b.round);
}

export async function readManifest(store: ObjectStore, id: string, options?: CallOptions): Promise<Manifest> {
  const manifest = JSON.parse(String(await store.get(MANIFESTS_PREFIX + id, options))) as Manifest;
  if (manifest.version === 1) return manifest;
  throw new StrataError('conflict', `backup ${id} was written by Strata ${manifest.strataVersion}: use that version`);
}

/** The checksum keeps two layers apart if a platform reuses a name, after its data was restored from a copy. */
export function storedName({ name, crc32 }: BackupLayer): string {
  return `${name}-${crc32.toString(16).padStart(8, '0')}`;
}

export function isBucket(location: string): boolean {
  return location.startsWith('s3://');
}
