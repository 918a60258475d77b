/** `strata cluster init`, `load` and `token`, which work on the control plane's data directory. */
import { existsSync, readdirSync, rmSync } from 'node:fs';
import { join, resolve } from 'node:path';
import type { ClusterInitOptions, ClusterTools, TokenPurpose } from '../api/cluster-options.ts';
import { API_KEY_FILE_NAME } from '../api/control.ts';
import { writeFileDurably } from '../base/disk/durable-file.ts';
import { StrataError } from '../base/errors.ts';
import { Cleanup } from '../base/process/cleanup.ts';
import { pauseForTest } from '../base/process/test-pause.ts';
import { makeRoot } from '../base/trust/certificate-authority.ts';
import { ApiKeys } from '../control/core/api-keys.ts';
import { newApiKey, PASSWORD_KEY_FILE_NAME, SecretBox } from '../control/core/secrets.ts';
import { Settings } from '../control/metadata/settings.ts';
import { openObjectStore, withDetectedFeatures } from '../object-store/open-object-store.ts';
import { openCertificates } from '../orchestration/host/certificates.ts';
import { holdsMetadata } from '../orchestration/host/metadata-location.ts';
import { isNewPlatform, loadOrCreateSecrets, type Secrets } from '../orchestration/host/platform-directory.ts';
import {
  assertEmpty,
  assertUnusedObjectStore,
  chooseObjectStore,
  explained,
  START_RETRY,
} from '../orchestration/storage/object-store.ts';
import { PlatformKeys } from '../orchestration/storage/platform-keys.ts';
import { requireEncryption, wantsEncryption } from '../orchestration/storage/store-encryption.ts';
import { BackupLoad } from './backups/backup-load.ts';
import { issueJoinToken } from './link/join-token.ts';
import { type ControlFile, readNodeFile, writeNodeFile } from './link/node-file.ts';
import { SAFEKEEPER_COUNT } from './link/protocol.ts';
import { openClusterKeys, openClusterMetadata } from './roles/control-directory.ts';
import { claimRoleDirectory, type RoleDirectory } from './roles/role.ts';

/** The data with which a new cluster starts: a backup, or the result of a recovery. */
export type ClusterSeed = Pick<BackupLoad, 'id' | 'adminPassword' | 'copyFiles' | 'upload'>;
export const RECOVERY_SEED_ID = 'recovery';

/**
 * Initializes a cluster. A first attempt leaves no keys unless the metadata database depends on them, and is then safe
 * to run again. The final write of `node.json` marks completion.
 */
export async function initCluster(
  options: ClusterInitOptions,
  recover?: () => Promise<ClusterSeed>,
): ReturnType<ClusterTools['init']> {
  const { dataDir, objectStore, domain } = options;
  if (!objectStore.startsWith('s3://')) {
    const next = 'set --object-store to s3://bucket/prefix';
    throw new StrataError(
      'bad-request',
      `the hosts of a cluster cannot share the object store ${objectStore}: ${next}`,
    );
  }
  const earlier = readNodeFile(dataDir, 'control');
  if (earlier?.objectStore !== undefined) {
    const next = 'start it with "strata run control"';
    throw new StrataError('conflict', `${resolve(dataDir)} already holds an initialized cluster: ${next}`);
  }
  const backup =
    options.backup === undefined ? await recover?.() : await BackupLoad.open(options.backup, dataDir, progress);
  if (earlier?.backup === RECOVERY_SEED_ID && recover === undefined) {
    throw new StrataError('conflict', `${resolve(dataDir)} holds an unfinished "strata cluster recover": repeat it`);
  }
  if (earlier !== undefined && earlier.backup !== backup?.id) {
    const what = earlier.backup === undefined ? '"strata cluster init"' : `load of the backup ${earlier.backup}`;
    const next = 'repeat that command, or start again with an empty data directory, metadata database and bucket';
    throw new StrataError('conflict', `${resolve(dataDir)} holds an unfinished ${what}: ${next}`);
  }
  if (isNewPlatform(dataDir) && recover === undefined) {
    await assertNewBucket(objectStore, backup !== undefined);
    await assertNoMetadata(options.state);
  }
  const cleanup = new Cleanup();
  let removeKeys: (() => void) | undefined;
  try {
    const claimed = await claimRoleDirectory(dataDir, 'control', { cleanup, progress });
    const { directory } = claimed;
    if (isNewPlatform(directory.path)) removeKeys = removerOfNewFiles(directory.path);
    const { file, secrets } = await createKeys(claimed, domain, backup);
    const { metadata } = openClusterMetadata(directory.path, options.state, secrets, { cleanup, progress });
    removeKeys = undefined;
    await pauseForTest('cluster-metadata');
    const settings = new Settings(metadata);
    const keys = new PlatformKeys(directory.path, settings);
    if (await wantsEncryption(options, settings)) requireEncryption(keys, settings);
    const access = { dataKey: keys.dataKey };
    await backup?.upload(objectStore, settings, access);
    const url = await chooseObjectStore(objectStore, directory.path, settings, false, access);
    keys.ensure();
    const members = Array.from({ length: SAFEKEEPER_COUNT }, (_, index) => index + 1);
    settings.replaceSafekeepers(0, { version: 1, members });
    const apiKeyFile = join(directory.path, API_KEY_FILE_NAME);
    new ApiKeys(metadata, apiKeyFile, Date.now).ensureFileKey();
    writeNodeFile(directory.path, { ...file, objectStore: { url, id: settings.get('object-store-id')! } });
    return { apiKeyFile, certificateFile: join(directory.path, 'tls', 'cert.pem'), recoveryKeyFile: keys.file };
  } catch (error) {
    if (removeKeys !== undefined && !(await holdsMetadata(options.state).catch(() => true))) removeKeys();
    throw error;
  } finally {
    await cleanup.run();
  }
}

/** Throws unless a new cluster can use the bucket, which includes writing to it. Leaves nothing there. */
export async function assertNewBucket(url: string, mustBeEmpty = false): Promise<void> {
  await assertUnusedObjectStore(url, 'cluster recover');
  try {
    if (mustBeEmpty) await assertEmpty(await openObjectStore(url, { retry: START_RETRY }), url);
    await withDetectedFeatures(url, { retry: START_RETRY });
  } catch (error) {
    throw explained(url, error);
  }
}

export async function assertNoMetadata(state: string): Promise<void> {
  if (!(await holdsMetadata(state))) return;
  throw new StrataError('conflict', 'the metadata database is not empty: set STRATA_STATE to an empty database');
}

function removerOfNewFiles(path: string): () => void {
  const before = new Set(readdirSync(path));
  return () => {
    for (const name of readdirSync(path)) if (!before.has(name)) rmSync(join(path, name), { recursive: true });
  };
}

/**
 * The part of `initCluster` that needs neither the metadata database nor the bucket. Existing keys are not replaced.
 */
export async function createClusterKeys(dataDir: string): Promise<void> {
  const cleanup = new Cleanup();
  try {
    await createKeys(await claimRoleDirectory(dataDir, 'control', { cleanup, progress }));
  } finally {
    await cleanup.run();
  }
}

async function createKeys(
  { directory, log }: RoleDirectory,
  domain?: string,
  backup?: ClusterSeed,
): Promise<{ readonly file: ControlFile; readonly secrets: Secrets }> {
  const { path } = directory;
  const earlier = readNodeFile(path, 'control');
  const authority = earlier?.authority ?? (await makeRoot('Strata cluster'));
  const file = { ...earlier, role: 'control', authority, domain, backup: backup?.id } as const;
  writeNodeFile(path, file);
  const secrets = loadOrCreateSecrets(directory, backup?.adminPassword);
  backup?.copyFiles(path);
  const apiKeyFile = join(path, API_KEY_FILE_NAME);
  if (!existsSync(apiKeyFile)) writeFileDurably(apiKeyFile, `${newApiKey()}\n`, 0o600);
  SecretBox.fromFile(join(path, PASSWORD_KEY_FILE_NAME));
  (await openCertificates({ dataDirectory: path, files: undefined, progress, log })).close();
  return { file, secrets };
}

function progress(text: string): void {
  console.error(`${text} …`);
}

export async function createJoinToken(dataDir: string, purpose: TokenPurpose): Promise<string> {
  return issueJoinToken((await openClusterKeys(dataDir)).issuer, purpose);
}
