/**
 * Chooses and verifies the platform's object store once at startup, so that problems are reported to the operator and
 * not only logged.
 *
 * The store has an identity object, `platform`, with the content `strata-object-store 1 <id>\n`. The same ID is in the
 * control plane's settings. An unmounted (empty) store, or another platform's, is therefore rejected before any data is
 * lost or mixed, while a copy in another location is accepted. A directory is created only when the store is being
 * claimed, so a missing mount is not hidden.
 *
 * If the pageserver's disk lacks branches, it must load them from the store. If neither has any branch, startup fails:
 * the pageserver would start from scratch, and its writes would conflict with the branches once they are restored.
 *
 * `--refill-object-store` declares the contents permanently lost. An empty store is then accepted, and the pageserver
 * fills it from its disk (pageserver/remote/restore.ts).
 */
import { randomBytes } from 'node:crypto';
import { existsSync, readdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { ignoreOwnEntries } from '../../base/disk/git-ignore.ts';
import { StrataError } from '../../base/errors.ts';
import type { StoreAccess } from '../../base/store-access.ts';
import type { Settings } from '../../control/metadata/settings.ts';
import { isObjectError, ObjectStoreError } from '../../object-store/object-store.ts';
import type { ObjectStore } from '../../object-store/object-store.ts';
import {
  absoluteLocation,
  directoryOfStore,
  isSameLocation,
  openObjectStore,
  withDetectedFeatures,
} from '../../object-store/open-object-store.ts';
import { lastHeartbeat, latestEpoch } from '../../object-store/ownership.ts';
import type { RetryPolicy } from '../../object-store/retry.ts';

export const IDENTITY_NAME = 'platform';
/** Name prefix of the timeline indexes (pageserver/remote/object-names.ts). */
const INDEXES_PREFIX = 'indexes/';
/**
 * The value that the settings record as the location of the default object store. It is not a path, so it stays valid
 * if the data directory, which contains that store, is moved.
 */
const DEFAULT = 'default';
/** Object store calls are retried only briefly, because the operator is waiting for startup. */
export const START_RETRY: RetryPolicy = {
  attempts: 4,
  firstDelayMs: 200,
  maxDelayMs: 1_000,
  attemptTimeoutMs: 5_000,
  totalTimeoutMs: 15_000,
};

/**
 * Verifies that the object store exists and belongs to this platform. Returns its URL, with the S3 server's detected
 * features added. `given` is the location that the operator specified, and defaults to the location used at the
 * previous start. With `isRefill`, an empty store may replace the previous one. Throws `bad-request`, `unavailable`,
 * `forbidden` or `conflict`, with a hint.
 */
export async function chooseObjectStore(
  given: string | undefined,
  dataDirectory: string,
  settings: Settings,
  isRefill = false,
  access: StoreAccess = {},
): Promise<string> {
  const recorded = settings.get('object-store-url');
  const chosen = given === undefined ? (recorded ?? DEFAULT) : absoluteLocation(given);
  const url = chosen === DEFAULT ? join(dataDirectory, 'object-store') : chosen;
  const foundId = await storeIdAt(url);
  const id = settings.get('object-store-id');
  const isSame = recorded !== undefined && isSameLocation(shown(recorded, dataDirectory), url);
  if (foundId !== undefined && foundId !== id) {
    const next = 'choose another bucket, prefix or directory with --object-store';
    const why =
      id === undefined
        ? 'an object store serves one data directory; if that directory or its state.db was lost or emptied, run ' +
          '"strata recover --object-store URL --key-file FILE" with an empty data directory, or restore state.db ' +
          'from an offline copy'
        : `this data directory uses ${shown(recorded, dataDirectory)}`;
    throw new StrataError('conflict', `the object store ${url} belongs to another platform (${why}): ${next}`);
  }
  if (foundId === undefined) {
    if (id !== undefined && recorded !== undefined && isRefill) {
      assertCanRefill(dataDirectory, url);
    } else if (id !== undefined && recorded !== undefined) {
      const before = shown(recorded, dataDirectory);
      const what = isSame ? 'is empty or is not mounted' : `does not have the contents of ${before}`;
      const next = isSame
        ? 'restore its contents, and start again'
        : `start with --object-store ${before}, or copy everything from there first`;
      const lost =
        'if the contents are permanently lost, --refill-object-store fills this store with the data that is still ' +
        'on the local disk';
      throw new StrataError('conflict', `the object store ${url} ${what}: ${next}; ${lost}`);
    }
  }
  let found: string;
  try {
    if (foundId !== undefined && !isSame) await rejectEarlierOwner(url, dataDirectory, settings);
    const store = await openObjectStore(url, { retry: START_RETRY, mayCreate: true, access });
    // Check that the object store or the pageserver's disk has the branches' data. Do this even if the settings name no
    // object store yet, because the data directory may be a restored backup. The branches must then be in the backup's
    // own object store, or in a copy of it.
    if (foundId !== undefined || recorded === undefined) await findBranches(store, url, dataDirectory, settings);
    if (foundId === undefined) await writeIdentity(store, ensureId(settings), access);
    // The detection writes an object, which a drill must not do.
    found = access.overlayDirectory !== undefined ? url : await withDetectedFeatures(url, { retry: START_RETRY });
  } catch (error) {
    throw explained(url, error);
  }
  if (chosen !== DEFAULT && !isS3(url) && access.overlayDirectory === undefined) {
    const patterns = [
      IDENTITY_NAME,
      '.partial',
      'indexes',
      'layers',
      'wal',
      'keyring',
      'owners',
      'metadata',
      'safekeepers',
      'wal-batches',
      'wal-inherited',
    ];
    ignoreOwnEntries(/^file:/i.test(url) ? fileURLToPath(url) : url, { marker: IDENTITY_NAME, patterns });
  }
  if (recorded !== chosen) settings.set('object-store-url', chosen);
  return found;
}

/**
 * Marks an empty object store as belonging to this platform, so that a backup can be copied into it. Does nothing if
 * the store already has this platform's store ID. Throws `conflict` for any other store that is not empty.
 */
export async function claimEmptyObjectStore(url: string, settings: Settings, access: StoreAccess = {}): Promise<void> {
  const id = ensureId(settings);
  try {
    const store = await openObjectStore(url, { retry: START_RETRY, mayCreate: true });
    if ((await readIdentity(store, url)) === id) return;
    await assertEmpty(store, url);
    await writeIdentity(store, id, access);
  } catch (error) {
    throw explained(url, error);
  }
}

export async function assertEmpty(store: ObjectStore, url: string): Promise<void> {
  if ((await store.list('', { limit: 1 })).objects.length === 0) return;
  const next = 'choose another bucket or prefix with --object-store';
  throw new StrataError('conflict', `the object store ${url} is not empty: ${next}`);
}

/** Returns true if the store has no identity and no branch. It may have files that are not Strata's. */
export async function isUnusedObjectStore(url: string): Promise<boolean> {
  try {
    const store = await openObjectStore(url, { retry: START_RETRY });
    if ((await readIdentity(store, url)) !== undefined) return false;
    // A directory cannot be listed as a store before Strata has created its marker.
    const directory = directoryOfStore(url);
    if (directory !== undefined) return !existsSync(join(directory, INDEXES_PREFIX));
    return (await store.list(INDEXES_PREFIX, { limit: 1 })).objects.length === 0;
  } catch (error) {
    throw explained(url, error);
  }
}

/**
 * Throws unless a new platform can use the store. Call it before that platform writes anything else, so that a rejected
 * start does not block the recovery that the error advises. `recover` is the command for that.
 */
export async function assertUnusedObjectStore(url: string, recover: string): Promise<void> {
  if (await isUnusedObjectStore(url)) return;
  throw new StrataError(
    'conflict',
    `the object store ${url} belongs to another platform: if that platform is lost, run "strata ${recover} ` +
      '--object-store URL --key-file FILE"; otherwise choose another bucket, prefix or directory with --object-store',
  );
}

/** Returns undefined if the store has no identity. */
export function storeIdAt(url: string): Promise<string | undefined> {
  return openObjectStore(url, { retry: START_RETRY })
    .then((store) => readIdentity(store, url))
    .catch((error: unknown) => {
      throw explained(url, error);
    });
}

/** Throws unless the store that this cluster host reaches at `url` has the identity `id`. */
export async function verifyObjectStore(url: string, id: string): Promise<void> {
  const foundId = await storeIdAt(url);
  if (foundId === id) return;
  const what = foundId === undefined ? 'is empty' : 'belongs to another platform';
  throw new StrataError(
    'conflict',
    `the object store ${url} ${what}: check that this host reaches the same bucket as "strata cluster init" did`,
  );
}

/** A recovery from a copy of a store has not read or claimed the original, whose data this platform would destroy. */
async function rejectEarlierOwner(url: string, dataDirectory: string, settings: Settings): Promise<void> {
  const epoch = Number(settings.get('owner-epoch') ?? 0);
  if (epoch === 0) return;
  const store = await openObjectStore(url, { retry: START_RETRY });
  if ((await latestEpoch(store)) >= epoch || (await lastHeartbeat(store)) === undefined) return;
  throw new StrataError(
    'conflict',
    `the object store ${url} belongs to the previous platform, because this one was recovered from another copy: ` +
      `start with --object-store ${shown(settings.get('object-store-url'), dataDirectory)}, ` +
      `or run "strata recover" for ${url} with an empty data directory`,
  );
}

/**
 * Makes the pageserver load from the store any branches that its disk lacks. Throws `conflict` if the metadata has
 * branches, but neither the disk nor the store has any.
 */
async function findBranches(store: ObjectStore, url: string, dataDirectory: string, settings: Settings): Promise<void> {
  const pageserver = join(dataDirectory, 'pageserver');
  const known = settings.timelineIds;
  const lacking = known.filter((id) => !existsSync(join(pageserver, 'timelines', id)));
  if (lacking.length === 0) return;
  rmSync(join(pageserver, 'generation'), { force: true });
  if (lacking.length < known.length || (await store.list(INDEXES_PREFIX, { limit: 1 })).objects.length > 0) return;
  const lost =
    `${known.length} ${known.length === 1 ? 'branch is' : 'branches are'} neither in the object store ${url} nor ` +
    `in ${pageserver}`;
  throw new StrataError('conflict', `${lost}: restore the contents of one of them, and start again`);
}

/** A platform that has an ID can no longer choose encryption, so a rejected start must not create one. */
function ensureId(settings: Settings): string {
  const id = settings.get('object-store-id') ?? randomBytes(16).toString('hex');
  settings.set('object-store-id', id);
  return id;
}

function assertCanRefill(dataDirectory: string, url: string): void {
  const timelines = join(dataDirectory, 'pageserver', 'timelines');
  if (existsSync(timelines) && readdirSync(timelines).length > 0) return;
  throw new StrataError(
    'conflict',
    `cannot refill the object store ${url}: ${timelines} is also empty; restore one of them from a copy`,
  );
}

async function readIdentity(store: ObjectStore, url: string): Promise<string | undefined> {
  try {
    const text = (await store.get(IDENTITY_NAME)).toString('latin1');
    const match = /^strata-object-store 1 ([0-9a-f]{32})(?: encrypted)?\n$/.exec(text);
    if (match === null)
      throw new ObjectStoreError('rejected', `its object "${IDENTITY_NAME}" was not written by Strata`);
    return match[1];
  } catch (error) {
    if (isObjectError(error, 'not-found')) return undefined;
    // A missing object store directory is created later, but a missing S3 bucket is an error.
    if (isObjectError(error, 'no-store') && !isS3(url)) return undefined;
    throw error;
  }
}

export async function writeIdentity(store: ObjectStore, id: string, { dataKey }: StoreAccess): Promise<void> {
  // A program that does not know the suffix rejects the store, and so adds no unencrypted objects.
  await store.put(
    IDENTITY_NAME,
    Buffer.from(`strata-object-store 1 ${id}${dataKey === undefined ? '' : ' encrypted'}\n`),
  );
}

function shown(recorded: string | undefined, dataDirectory: string): string {
  return recorded === undefined || recorded === DEFAULT ? join(dataDirectory, 'object-store') : recorded;
}

function isS3(url: string): boolean {
  return url.startsWith('s3:');
}

export function explained(url: string, error: unknown): StrataError {
  if (error instanceof StrataError && !(error instanceof ObjectStoreError)) return error;
  if (!(error instanceof ObjectStoreError)) {
    const reason = error instanceof Error ? error.message : String(error);
    return new StrataError('bad-request', `cannot use the object store ${url}: ${reason}`, { cause: error });
  }
  const say = (code: StrataError['code'], next: string): StrataError =>
    new StrataError(code, `cannot use the object store ${url}: ${error.message}; ${next}`, { cause: error });
  switch (error.kind) {
    case 'denied':
      return say(
        'forbidden',
        isS3(url)
          ? 'check the credentials (AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or profile=… in the URL) and ' +
              'that they grant list, read, write and delete access'
          : 'check the owner and permissions of the directory',
      );
    case 'transient':
      return say(
        'unavailable',
        isS3(url) ? 'check endpoint=… in the URL, and that the server is running' : 'check the disk',
      );
    case 'damaged':
      return say('conflict', 'restore that object, or start from a backup');
    default:
      return say(
        'bad-request',
        isS3(url) ? 'check the name of the bucket, or create the bucket' : 'check --object-store',
      );
  }
}
