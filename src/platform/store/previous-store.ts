/**
 * The steps of a move that follow its commit, and that a start repeats after a crash. The setting `unfinished-move`
 * exists from the commit until the previous store is retired.
 *
 * Until the commit, the new store has an identity that no platform has, so that no start accepts the partial copy.
 */
import { createHash } from 'node:crypto';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import type { StoreAccess } from '../../base/store-access.ts';
import type { Settings } from '../../control/metadata/settings.ts';
import { listKeyring } from '../../object-store/encryption/keyring.ts';
import { directoryOfStore, openObjectStore } from '../../object-store/open-object-store.ts';
import {
  explained,
  IDENTITY_NAME,
  START_RETRY,
  storeIdAt,
  writeIdentity,
} from '../../orchestration/storage/object-store.ts';
import { isLostWith } from '../../orchestration/storage/store-access.ts';

interface UnfinishedMove {
  /** The setting `object-store-url` before and after the commit. */
  readonly from: string;
  readonly to: string;
}

export function partialCopyId(settings: Settings): string {
  return createHash('sha256')
    .update(`move ${settings.get('object-store-id')}`)
    .digest('hex')
    .slice(0, 32);
}

/** Call it in the transaction of the commit. */
export function recordMove(settings: Settings, to: string): void {
  settings.set('unfinished-move', JSON.stringify({ from: settings.get('object-store-url'), to }));
  settings.set('object-store-url', to);
}

/** Gives the new store the platform's identity. Returns false if it has lost the copy, or if no move is unfinished. */
export async function adoptNewStore(settings: Settings, access: StoreAccess): Promise<boolean> {
  const move = unfinishedMove(settings);
  if (move === undefined) return false;
  const [id, foundId] = [settings.get('object-store-id')!, await storeIdAt(move.to)];
  if (foundId !== partialCopyId(settings)) return foundId === id;
  await writeIdentity(await openObjectStore(move.to, { retry: START_RETRY }), id, access).catch((error: unknown) => {
    throw explained(move.to, error);
  });
  return true;
}

/**
 * Deletes the default store. Another directory may have the operator's files, so it loses only the objects without
 * which neither a start nor a recovery accepts it.
 */
export async function retirePreviousStore(settings: Settings, dataDirectory: string): Promise<void> {
  const { from } = unfinishedMove(settings)!;
  const own = join(dataDirectory, 'object-store');
  const url = from === 'default' ? own : from;
  if (directoryOfStore(url) === own && isLostWith(dataDirectory, own)) {
    await rm(own, { recursive: true, force: true });
  } else if ((await storeIdAt(url)) === settings.get('object-store-id')) {
    const store = await openObjectStore(url, { retry: START_RETRY });
    await store.deleteMany(await listKeyring(store));
    await store.delete(IDENTITY_NAME);
  }
  settings.delete('unfinished-move');
}

/** A copy of the metadata, such as a backup, can have the setting although it uses another store. */
function unfinishedMove(settings: Settings): UnfinishedMove | undefined {
  const move = JSON.parse(settings.get('unfinished-move') ?? 'null') as UnfinishedMove | null;
  return move !== null && move.to === settings.get('object-store-url') ? move : undefined;
}
