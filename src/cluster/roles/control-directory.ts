/** Opens the keys in the control plane's data directory, and the metadata database that the directory points to. */
import { existsSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { StrataError } from '../../base/errors.ts';
import { CertificateAuthority } from '../../base/trust/certificate-authority.ts';
import { Issuer } from '../../base/trust/issuer.ts';
import { PASSWORD_KEY_FILE_NAME } from '../../control/core/secrets.ts';
import type { PostgresLocation } from '../../control/metadata/leadership.ts';
import type { Metadata } from '../../control/metadata/metadata.ts';
import { isSameLocation } from '../../object-store/open-object-store.ts';
import { readSecrets, type Secrets } from '../../orchestration/host/platform-directory.ts';
import { openMetadata, postgresLocation } from '../../orchestration/host/metadata-location.ts';
import { assertSupported, clusterVersion } from '../link/cluster-version.ts';
import { readNodeFile } from '../link/node-file.ts';

import type { ClusterObjectStore } from '../link/protocol.ts';
import type { RoleContext } from './role.ts';

export interface ClusterKeys {
  readonly secrets: Secrets;
  readonly issuer: Issuer;
  readonly objectStore: ClusterObjectStore;
  readonly domain: string | undefined;
}

/**
 * Reads the cluster's keys without writing anything. Throws `bad-request` unless `strata cluster init` has completed in
 * `dataDir`.
 */
export async function openClusterKeys(dataDir: string): Promise<ClusterKeys> {
  const file = readNodeFile(dataDir, 'control');
  if (file?.objectStore === undefined) {
    const next = 'check --data-dir, or run "strata cluster init"';
    throw new StrataError('bad-request', `${resolve(dataDir)} holds no initialized cluster: ${next}`);
  }
  // Fail if a key file is missing. Otherwise this control plane would generate a new key, which would differ from that
  // of the other control planes.
  const missing = [PASSWORD_KEY_FILE_NAME, 'tls/cert.pem'].find((name) => !existsSync(join(dataDir, name)));
  if (missing !== undefined) {
    const next = 'copy it from another control plane or from a backup';
    throw new StrataError('bad-request', `${resolve(dataDir, missing)} is missing: ${next}`);
  }
  const secrets = readSecrets(dataDir);
  const issuer = new Issuer({
    secret: secrets.platformSecret,
    authority: await CertificateAuthority.of(file.authority),
  });
  return { secrets, issuer, objectStore: file.objectStore, domain: file.domain };
}

/**
 * Returns the location of the metadata database. `place` is its connection string; if undefined, the location last used
 * by this data directory applies. Throws `bad-request` if neither is available.
 */
export function locateMetadata(
  dataDirectory: string,
  place: string | undefined,
  { platformSecret }: Pick<Secrets, 'platformSecret'>,
): PostgresLocation {
  const location = postgresLocation({ dataDirectory, place, platformSecret });
  if (location !== undefined) return location;
  throw new StrataError('bad-request', 'a cluster keeps its metadata in Postgres: set STRATA_STATE to its URL');
}

/** Opens the metadata database. The returned `lost` promise rejects when the database becomes unusable. */
export function openClusterMetadata(
  dataDirectory: string,
  place: string | undefined,
  { platformSecret }: Secrets,
  { cleanup, progress }: Pick<RoleContext, 'cleanup' | 'progress'>,
): { readonly metadata: Metadata; readonly lost: Promise<never> } {
  locateMetadata(dataDirectory, place, { platformSecret });
  const lost = Promise.withResolvers<never>();
  lost.promise.catch(() => {}); // Avoid an unhandled rejection: the caller may not be awaiting the `lost` promise yet.
  const metadata = openMetadata({
    dataDirectory,
    place,
    // On a single machine, the metadata may be stored in Postgres only if there is one safekeeper. Skip that check
    // here: a cluster's control plane sends no WAL, so a slow metadata database cannot delay a commit.
    postgresCheck: { assertOptions: () => {}, assertSettings: () => {} },
    checkVersion: assertSupported,
    platformSecret,
    progress,
    onLost: (reason) =>
      lost.reject(new StrataError('unavailable', `the metadata database can no longer be used: ${reason}`)),
  });
  cleanup.add(() => metadata.close());
  clusterVersion(metadata);
  return { metadata, lost: lost.promise };
}

/**
 * Prevents a cluster's object store from changing: throws if the URL `given` names another store than the URL
 * `recorded`. It compares only the location in each URL, because `recorded` also lists the S3 server's capabilities.
 */
export function assertSameStore(recorded: string, given: string): void {
  if (isSameLocation(recorded, given)) return;
  throw new StrataError(
    'conflict',
    `the cluster's object store is ${recorded}, and cannot change to ${given}: restore the previous URL`,
  );
}
