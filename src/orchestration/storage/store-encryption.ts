/**
 * Decides whether an object store is encrypted. A store is encrypted from its first object on, so existing data enters
 * it through a backup or a move. By default, a new store is encrypted unless it is inside the data directory, beside
 * its key.
 */
import { join } from 'node:path';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { StrataError } from '../../base/errors.ts';
import type { Settings } from '../../control/metadata/settings.ts';
import { listAll } from '../../object-store/object-store.ts';
import { absoluteLocation, openObjectStore, withDetectedFeatures } from '../../object-store/open-object-store.ts';
import { claimEmptyObjectStore, isUnusedObjectStore } from './object-store.ts';
import type { PlatformKeys } from './platform-keys.ts';
import { isLostWith } from './store-access.ts';

const OBJECTS_AT_A_TIME = 4;
const UPLOAD_TIMEOUT_MS = 60 * 60_000;

interface StoreChoice {
  readonly dataDir: string;
  readonly objectStore?: string | undefined;
  /** Undefined selects the default. */
  readonly encrypts?: boolean | undefined;
}

/** Creates the keys of an encrypted store. Throws `conflict` if the platform already has an unencrypted store. */
export function requireEncryption(keys: PlatformKeys, settings: Settings): void {
  if (settings.get('object-store-id') === undefined) keys.ensure(true);
  if (keys.dataKey !== undefined) return;
  throw new StrataError(
    'conflict',
    'the object store of this platform is not encrypted: omit --encrypt, or run "strata backup" and restore ' +
      'the backup into an empty object store',
  );
}

export async function wantsEncryption(
  { dataDir, objectStore, encrypts }: StoreChoice,
  settings: Settings,
): Promise<boolean> {
  if (encrypts !== undefined) return encrypts;
  if (settings.get('object-store-id') !== undefined) return false;
  const url = objectStore === undefined ? join(dataDir, 'object-store') : absoluteLocation(objectStore);
  // A used store is another platform's, or holds the objects of a backup, which the operator has copied there.
  return (await isUnusedObjectStore(url)) && !isLostWith(dataDir, url);
}

/**
 * Runs before a platform on one machine chooses its store. If it starts from a backup and is to be encrypted, copies
 * the backup's objects into the store. Can be repeated after a failure.
 */
export async function prepareEncryption(
  choice: StoreChoice,
  keys: PlatformKeys,
  settings: Settings,
  progress: (text: string) => void,
): Promise<void> {
  const { dataDir, objectStore } = choice;
  if (keys.dataKey === undefined && !(await wantsEncryption(choice, settings))) return;
  const isBackup = settings.get('object-store-url') === undefined && settings.timelineIds.length > 0;
  if (!isBackup) return requireEncryption(keys, settings);
  if (objectStore === undefined) {
    const next = 'name an empty bucket, prefix or directory with --object-store';
    throw new StrataError('bad-request', `a backup cannot be encrypted in place: ${next}`);
  }
  const directory = join(dataDir, 'object-store');
  const missing = new Set<string>();
  for await (const { name } of listAll(await openObjectStore(directory), '')) missing.add(name);
  requireEncryption(keys, settings);
  progress(`encrypting the backup into ${objectStore}; afterwards, ${directory} is no longer needed`);
  const access = { dataKey: keys.dataKey };
  await claimEmptyObjectStore(objectStore, settings, access);
  const store = await openObjectStore(await withDetectedFeatures(objectStore), { access });
  for await (const { name } of listAll(store, '')) missing.delete(name);
  await forEachLimited(missing, OBJECTS_AT_A_TIME, (name) =>
    store.putFile(name, join(directory, name), { timeoutMs: UPLOAD_TIMEOUT_MS }),
  );
}
