/**
 * Fills the empty data directory of a control plane's pod from the Secret that holds the cluster's keys. The first
 * control plane creates the keys and initializes the cluster.
 *
 * The keys are written to the Secret before the metadata database, so a crash cannot leave a database whose keys are
 * lost. Each write is conditional on the version that was read, so two control planes that start together end up with
 * the same keys. No keys are created for a metadata database that already holds a cluster, or for a used bucket.
 */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import pRetry from 'p-retry';
import type { ControlRunOptions, KubernetesOptions } from '../api/cluster-options.ts';
import { StrataError, toStrataError } from '../base/errors.ts';
import { holdsMetadata } from '../orchestration/host/metadata-location.ts';
import {
  hasCluster,
  hasKeys,
  KEYS,
  KEYS_COPY,
  loadCommitCount,
  readSecretData,
  readTrust,
  TRUST,
  writeKeys,
} from './kubernetes/keys-secret.ts';
import { KubernetesApi } from './kubernetes/kubernetes-api.ts';
import { StoredObjects } from './kubernetes/stored-objects.ts';
import { useTrialPasswords } from './kubernetes/trial-passwords.ts';
import { readNodeFile } from './link/node-file.ts';
import { assertSameStore } from './roles/control-directory.ts';
import type { RoleContext } from './roles/role.ts';
import { assertNewBucket, createClusterKeys, initCluster } from './setup.ts';

const RETRY_STEP_MS = 250;
const RETRY_MS_MAX = 10_000;

/**
 * Loads the cluster's keys from a Kubernetes Secret, or initializes a new cluster. Retries while the Kubernetes API,
 * the metadata database or the S3 bucket is unavailable, and reports why it is waiting. Returns the options to start
 * with, which in a trial have the metadata database's password.
 */
export async function provideKeys(
  options: ControlRunOptions,
  { name, objectStore, encrypts, isTrial }: KubernetesOptions,
  context: RoleContext,
): Promise<ControlRunOptions> {
  const { dataDir } = options;
  const api = new KubernetesApi();
  const objects = new StoredObjects(api, name);
  let state = isTrial ? undefined : options.state;
  const setUp = async (): Promise<void> => {
    try {
      state ??= await useTrialPasswords(objects, options.state!);
      await loadOrInitialize(objects, { dataDir, state, objectStore }, encrypts);
    } catch (error) {
      const failure = toStrataError(error);
      // A restarted control plane container still has its key files, so it can start without the Kubernetes API.
      if (failure.code !== 'unavailable' || state === undefined || !isInitialized(dataDir)) throw failure;
    }
  };
  let reported: string | undefined;
  try {
    await pRetry(setUp, {
      retries: Infinity,
      minTimeout: 0,
      onFailedAttempt: async ({ error: { message }, attemptNumber }) => {
        if (message !== reported) context.progress(`could not set up the cluster yet: ${message}; retrying`);
        reported = message;
        await sleep(Math.min(attemptNumber * RETRY_STEP_MS, RETRY_MS_MAX), undefined, { signal: context.signal });
      },
    });
  } finally {
    api.close();
  }
  assertSameStore(readNodeFile(dataDir, 'control')!.objectStore!.url, objectStore);
  return { ...options, state };
}

async function loadOrInitialize(
  objects: StoredObjects,
  { dataDir, state, objectStore }: Record<'dataDir' | 'state' | 'objectStore', string>,
  encrypts: boolean | undefined,
): Promise<void> {
  const copy = await objects.find(KEYS_COPY);
  let secret = await objects.find(KEYS);
  // Choose the keys to use. Prefer those with which a cluster has been initialized, even if they are only on this pod's
  // disk and in neither Secret.
  const source = [secret, copy].find(hasCluster) ?? (isInitialized(dataDir) ? undefined : [secret, copy].find(hasKeys));
  if (source !== undefined) writeKeys(dataDir, source);
  else if (!isInitialized(dataDir)) {
    if (await holdsMetadata(state)) throw keysAreLost(objects.nameOf(KEYS));
    await assertNewBucket(objectStore);
    await createClusterKeys(dataDir);
  }
  if (secret === undefined || source !== secret) {
    if (secret === undefined && hasKeys((secret = await objects.create(KEYS)))) {
      throw new StrataError('conflict', 'another control plane has just stored the keys');
    }
    secret = await objects.update(KEYS, readSecretData(dataDir), secret);
  }
  await loadCommitCount(objects, dataDir, copy);
  await objects.write(TRUST, readTrust(dataDir));
  if (isInitialized(dataDir)) return;
  await initCluster({ dataDir, state, objectStore, encrypts, domain: undefined });
  await objects.update(KEYS, readSecretData(dataDir), secret);
}

function keysAreLost(secret: string): StrataError {
  const next = 'restore your saved Secret with "kubectl replace --force -f FILE", or use an empty database and bucket';
  return new StrataError('conflict', `the metadata database holds a cluster, but ${secret} has no keys: ${next}`);
}

function isInitialized(dataDir: string): boolean {
  return existsSync(join(dataDir, 'tls/cert.pem')) && readNodeFile(dataDir, 'control')?.objectStore !== undefined;
}
