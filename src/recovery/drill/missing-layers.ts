/** Checks that the object store has every layer of the recovered history. It downloads none of them. */
import type { DrillRequest } from '../../api/recovery/tools.ts';
import { openKeyring } from '../../object-store/encryption/keyring.ts';
import { listAll } from '../../object-store/object-store.ts';
import { openObjectStore } from '../../object-store/open-object-store.ts';
import { layersOf } from '../../orchestration/admin/backup-layers.ts';
import { LAYERS_PREFIX } from '../../pageserver/remote/object-names.ts';
import { readIndexes } from '../indexes.ts';

/** Returns a message for each layer that is missing or has the wrong size. */
export async function findMissingLayers(
  { objectStore, recoveryKey, keys }: DrillRequest,
  overlayDirectory: string,
): Promise<string[]> {
  const { dataKey } = keys ?? (await openKeyring(await openObjectStore(objectStore), recoveryKey!));
  const store = await openObjectStore(objectStore, { access: { dataKey, overlayDirectory } });
  const missing = new Map(layersOf((await readIndexes(store)).live).map(({ name, sizeBytes }) => [name, sizeBytes]));
  for await (const { name, sizeBytes } of listAll(store, LAYERS_PREFIX)) {
    if (missing.get(name) === sizeBytes) missing.delete(name);
  }
  return Array.from(missing.keys(), (name) => `${name} is missing or truncated: run "strata scrub --repair"`);
}
