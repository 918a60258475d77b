/** Sets up the continuous upload of the metadata on a cluster's leader. */
import type { SafekeeperGroups } from '../../api/safekeeper-set.ts';
import type { InstalledPackage } from '../../api/settings/extensions.ts';
import type { Token } from '../../base/trust/credentials.ts';
import { Settings } from '../../control/metadata/settings.ts';
import { storeWal } from '../../orchestration/quorum/store-wal.ts';
import { PlatformKeys } from '../../orchestration/storage/platform-keys.ts';
import { MetadataUploader, type UploaderOptions } from '../../orchestration/upload/metadata-uploader.ts';
import type { ClusterObjectStore } from '../link/protocol.ts';
import { openBucket } from './backup-service.ts';

interface UploadParts extends Omit<UploaderOptions, 'intervalMs' | 'open' | 'software' | 'storeWal'> {
  readonly objectStore: ClusterObjectStore;
  readonly groups: SafekeeperGroups;
  readonly token: Token;
  /** Lists the extension packages of the agents that are up. */
  readonly packages: () => readonly InstalledPackage[];
}

export function clusterUploader(parts: UploadParts): MetadataUploader | undefined {
  const { objectStore, groups, token, dataDirectory, metadata } = parts;
  const intervalMs = objectStore.access?.uploadIntervalMs;
  if (intervalMs === undefined) return undefined;
  const keys = new PlatformKeys(dataDirectory, new Settings(metadata));
  // A package stays in the list while its agents are down.
  const packages = new Map<string, InstalledPackage>();
  return new MetadataUploader({
    ...parts,
    intervalMs,
    open: async () => ({ store: await openBucket(objectStore), metadataKey: keys.ensure().metadataKey }),
    software: () => {
      for (const each of parts.packages()) packages.set(`${each.name} ${each.pgVersion}`, each);
      return { extensions: [...packages.values()] };
    },
    storeWal: async (timeoutMs) => {
      await Promise.all(groups.all().map((group) => storeWal(group, token, timeoutMs)));
    },
  });
}
