/** Sets up the continuous upload of the metadata on one machine. */
import type { LocalAgent } from '../agent/main.ts';
import type { StartOptions } from '../api/start-options.ts';
import type { Cleanup } from '../base/process/cleanup.ts';
import type { StoreAccess } from '../base/store-access.ts';
import { within } from '../base/time-limit.ts';
import { installedPackages } from '../compute/packages/server-environment.ts';
import type { StoreOwnership } from '../control/core/store-ownership.ts';
import type { Metadata } from '../control/metadata/metadata.ts';
import type { ObjectStore } from '../object-store/object-store.ts';
import { storeWal } from '../orchestration/quorum/store-wal.ts';
import type { PlatformKeys } from '../orchestration/storage/platform-keys.ts';
import type { StorageAdmin } from '../orchestration/storage/storage.ts';
import { downloadSoftware } from '../orchestration/upload/metadata-entries.ts';
import { MetadataUploader } from '../orchestration/upload/metadata-uploader.ts';
import { recordEarlierBuilds } from './earlier-builds.ts';
import type { Host } from './host/prepare-host.ts';
import type { Services } from './services.ts';

interface UploadParts {
  readonly options: StartOptions;
  readonly version: string;
  readonly host: Host;
  readonly services: Services;
  readonly metadata: Metadata;
  readonly keys: PlatformKeys;
  readonly storeAccess: StoreAccess;
  readonly ownership: StoreOwnership | undefined;
  readonly store: ObjectStore;
  readonly storage: StorageAdmin;
  readonly agent: LocalAgent;
}

/** Without being asked, a compute has sent its WAL after this long, unless it hangs. */
const SEND_WAL_TIMEOUT_MS = 1_000;

/**
 * Call it before the control plane is created, so that the last upload follows the control plane's stop. The returned
 * function starts the uploads, and waits for the first.
 */
export async function prepareMetadataUpload(parts: UploadParts, cleanup: Cleanup): Promise<() => Promise<void>> {
  const { options, host, services, metadata, keys, store } = parts;
  const { uploadIntervalMs: intervalMs } = parts.storeAccess;
  if (intervalMs === undefined || parts.ownership?.replaced !== undefined) return async () => {};
  const previousSoftware = async () => downloadSoftware(store, keys.ensure().metadataKey);
  await recordEarlierBuilds(metadata, previousSoftware, host.progress);
  const { computes } = parts.agent;
  const { tls, pgBinDir, allowedExtensions, confinement } = options;
  const uploader = new MetadataUploader({
    ...{ metadata, intervalMs, tls, dataDirectory: host.directory.path, strataVersion: parts.version, log: host.log },
    ownership: parts.ownership,
    open: async () => ({ store, metadataKey: keys.ensure().metadataKey }),
    software: () => ({ extensions: installedPackages(), pgBinDir, allowedExtensions, confinement }),
    storeWal: async (timeoutMs) => {
      const endMs = performance.now() + timeoutMs;
      await Promise.allSettled(Array.from(computes.all, ([id]) => within(SEND_WAL_TIMEOUT_MS, computes.sendWal(id))));
      await storeWal(services.safekeepers, services.token, Math.max(1, endMs - performance.now()));
    },
  });
  parts.storage.uploads = uploader;
  cleanup.add(() => uploader.close());
  parts.storage.walTransits = () => {
    const primaries = [...computes.all.values()].filter((compute) => 'walTransit' in compute);
    return new Map(primaries.map(({ timelineId, walTransit }) => [timelineId, walTransit]));
  };
  return async () => {
    uploader.start();
    await uploader.flush().catch((error: Error) => host.progress(error.message));
  };
}
