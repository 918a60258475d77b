/** The layers in a backup directory (backup-directory.ts). */
import { join } from 'node:path';
import { listAll } from '../../object-store/object-store.ts';
import { openObjectStore } from '../../object-store/open-object-store.ts';
import { INDEXES_PREFIX, LAYERS_PREFIX } from '../../pageserver/remote/object-names.ts';
import { crc32OfFile } from '../../pageserver/remote/reconcile.ts';
import { decodeRemoteIndex, objectNameOf } from '../../pageserver/remote/remote-index.ts';
import { assertRoom, RETRY, type StoredLayers } from './backup-target.ts';

export async function openDirectoryLayers(directory: string, objectStore: string): Promise<StoredLayers> {
  const store = await openObjectStore(objectStore, { mayCreate: true, retry: RETRY });
  const sizes = new Map<string, number>();
  for await (const { name, sizeBytes } of listAll(store, LAYERS_PREFIX)) sizes.set(name, sizeBytes);
  // The earlier backup has verified the layers that its indexes reference. Any other layer is read and checksummed.
  const checksums = new Map<string, number>();
  for await (const { name } of listAll(store, INDEXES_PREFIX)) {
    const index = await store.get(name).then(
      (bytes) => decodeRemoteIndex(bytes, name),
      () => undefined,
    );
    for (const layer of index?.layers ?? []) checksums.set(objectNameOf(index!.timeline, layer), layer.crc32);
  }
  return {
    has: async ({ name, sizeBytes, crc32 }) =>
      sizes.get(name) === sizeBytes && (checksums.get(name) ?? (await crc32OfFile(join(objectStore, name)))) === crc32,
    assertRoom: (neededBytes) => assertRoom(directory, neededBytes),
    add: ({ name }, path, options) => store.putFile(name, path, { ...options, share: true }),
    removeOthers: async (layers) => {
      const named = new Set(layers.map(({ name }) => name));
      const useless: string[] = [];
      for await (const { name } of listAll(store, LAYERS_PREFIX)) if (!named.has(name)) useless.push(name);
      await store.deleteMany(useless);
      await store.removeUnfinished(0);
    },
  };
}
