/** Sets up the continuous upload of the metadata on one machine. */
import type { LocalAgent } from '../agent/main.ts';
import type { StartOptions } from '../api/start-options.ts';
import type { Cleanup } from '../base/process/cleanup.ts';
import { within } from '../base/time-limit.ts';
import { installedPackages } from '../compute/packages/server-environment.ts';
import type { Metadata } from '../control/metadata/metadata.ts';
import { storeWal } from '../orchestration/quorum/store-wal.ts';
import type { PlatformKeys } from '../orchestration/storage/platform-keys.ts';
import type { StorageAdmin } from '../orchestration/storage/storage.ts';
import { downloadSoftware } from '../orchestration/upload/metadata-entries.ts';
import { MetadataUploader } from '../orchestration/upload/metadata-uploader.ts';
import { recordEarlierBuilds } from './migrations/earlier-builds.ts';
import type { Host } from './host/prepare-host.ts';
import type { Services } from './services.ts';
import type { PlatformStore } from './store/platform-store.ts';

interface UploadParts {
  readonly options: StartOptions;
  readonly version: string;
  readonly host: Host;
  readonly services: Services;
  readonly metadata: Metadata;
  readonly keys: PlatformKeys;
  readonly store: PlatformStore;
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
  const { options, host, services, metadata, keys } = parts;
  const { objects: store, ownership } = parts.store;
  if (ownership === undefined || ownership.replaced !== undefined) return async () => {};
  const { uploadIntervalMs: intervalMs } = ownership;
  const previousSoftware = async () => downloadSoftware(store, keys.ensure().metadataKey);
  await recordEarlierBuilds(metadata, previousSoftware, host.progress);
  const { computes } = parts.agent;
  const { tls, pgBinDir, allowedExtensions, confinement } = options;
  const uploader = new MetadataUploader({
    ...{ metadata, intervalMs, tls, dataDirectory: host.directory.path, strataVersion: parts.version, log: host.log },
    ownership,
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
