/** Decides whether a platform uploads continuously, so that it can be recovered from its object store alone. */
import { realpathSync, statSync } from 'node:fs';
import { sep } from 'node:path';
import { fileURLToPath } from 'node:url';
import type { StartOptions } from '../../api/start-options.ts';
import { DEFAULT_UPLOAD_INTERVAL_MS, type StoreAccess } from '../../base/store-access.ts';
import type { Settings } from '../../control/metadata/settings.ts';
import { PlatformKeys } from './platform-keys.ts';

/** The store at `url` must exist. */
export function storeAccessOf(
  url: string,
  settings: Settings,
  options: Pick<StartOptions, 'dataDir' | 'uploadIntervalMs' | 'overlayDirectory'>,
): StoreAccess {
  const { dataDir, uploadIntervalMs, overlayDirectory } = options;
  const ownerEpoch = Number(settings.get('owner-epoch') ?? 0);
  const { dataKey } = new PlatformKeys(dataDir, settings);
  // A recovered or encrypted store cannot be read without its epoch and key, wherever it has moved.
  const isPlain = ownerEpoch === 0 && dataKey === undefined;
  if (isPlain && uploadIntervalMs === undefined && isLostWith(dataDir, url)) return { overlayDirectory };
  return { ownerEpoch, uploadIntervalMs: uploadIntervalMs ?? DEFAULT_UPLOAD_INTERVAL_MS, dataKey, overlayDirectory };
}

/** Returns true if the store is an ordinary directory inside the data directory, and not a link or a mount. */
function isLostWith(dataDirectory: string, url: string): boolean {
  if (/^s3:/i.test(url)) return false;
  const store = realpathSync(/^file:/i.test(url) ? fileURLToPath(url) : url);
  const data = realpathSync(dataDirectory);
  return store.startsWith(data + sep) && statSync(store).dev === statSync(data).dev;
}
