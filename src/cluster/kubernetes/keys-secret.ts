/**
 * The key files that all control planes share. On Kubernetes, they are stored in two Secrets, either of which is enough
 * to start. The Secrets change only when a key does, so a saved one can be applied again.
 *
 * The metadata's commit count has its own object. Earlier releases stored it in the second Secret.
 */
import { hash } from 'node:crypto';
import { existsSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { API_KEY_FILE_NAME, NODE_FILE_NAME } from '../../api/control.ts';
import { makeDirectories } from '../../base/disk/directories.ts';
import { writeFileDurably } from '../../base/disk/durable-file.ts';
import type { Logger } from '../../base/log.ts';
import { PASSWORD_KEY_FILE_NAME } from '../../control/core/secrets.ts';
import { CommitCount } from '../../control/metadata/commit-count.ts';
import { SECRETS_FILE_NAME } from '../../orchestration/host/platform-directory.ts';
import { COMMIT_COUNT_FILE_NAME, METADATA_LOCATION_FILE_NAME } from '../../orchestration/host/metadata-location.ts';
import { type PlatformKeys, RECOVERY_KEY_FILE_NAME } from '../../orchestration/storage/platform-keys.ts';
import { readNodeFile } from '../link/node-file.ts';
import type { DataObject } from './objects.ts';
import { CLUSTER_CA_NAME } from './pod-identity.ts';
import type { PodMonitor, Reconciler } from './pod-monitor.ts';
import type { StoredObject, StoredObjects } from './stored-objects.ts';

/**
 * The main Secret with the cluster's keys. It is not part of the Helm chart, so tools that apply or prune the chart
 * never change it.
 */
export const KEYS: StoredObject = { kind: 'Secret', suffix: 'cluster-keys' };
/** A second Secret with the cluster's keys, which restores a deleted `KEYS`. Applying the Helm chart can erase it. */
export const KEYS_COPY: StoredObject = { kind: 'Secret', suffix: 'keys', isInChart: true };
/** The ConfigMap that publishes the cluster's root certificates to the other pods and to clients. */
export const TRUST: StoredObject = { kind: 'ConfigMap', suffix: 'trust', isInChart: true };
/**
 * The metadata database's commit count, with which a new pod rejects a database that has lost commits. `commits` is the
 * count, and `cluster` identifies the keys that it belongs to.
 */
const COMMIT_COUNT: StoredObject = { kind: 'ConfigMap', suffix: 'commit-count' };

/**
 * The files that the Secret holds, in the order in which they are written to disk. `node.json` must be first, because a
 * directory without it looks like a single-machine data directory.
 */
const FILES = [
  NODE_FILE_NAME,
  SECRETS_FILE_NAME,
  PASSWORD_KEY_FILE_NAME,
  METADATA_LOCATION_FILE_NAME,
  API_KEY_FILE_NAME,
  RECOVERY_KEY_FILE_NAME,
  'tls/key.pem',
  'tls/cert.pem',
  COMMIT_COUNT_FILE_NAME,
];
const COMMIT_COUNT_INTERVAL_MS = 10_000;

/**
 * Reads the cluster's key files from `dataDir`. Returns them base64-encoded, as the `data` field of a Kubernetes
 * Secret.
 */
export function readKeys(dataDir: string): Record<string, string> {
  const present = FILES.filter((file) => existsSync(join(dataDir, file)));
  return Object.fromEntries(present.map((file) => [keyOf(file), readFileSync(join(dataDir, file), 'base64')]));
}

export function writeKeys(dataDir: string, { data = {} }: Pick<DataObject, 'data'>): void {
  for (const file of FILES) {
    const encoded = data[keyOf(file)];
    if (encoded === undefined) continue;
    const [path, content] = [join(dataDir, file), Buffer.from(encoded, 'base64')];
    if (file === COMMIT_COUNT_FILE_NAME && new CommitCount(path).read() > Number(String(content))) continue;
    makeDirectories(dirname(path), 0o700);
    writeFileDurably(path, content, 0o600);
  }
}

/** Like `readKeys`, but without the commit count, which changes all the time. */
export function readSecretData(dataDir: string): Record<string, string> {
  const { [COMMIT_COUNT_FILE_NAME]: _, ...data } = readKeys(dataDir);
  return data;
}

export function hasKeys(secret: DataObject | undefined): boolean {
  return secret?.data?.[NODE_FILE_NAME] !== undefined;
}

/** Returns true if `strata cluster init` has completed with the keys that the Kubernetes Secret holds. */
export function hasCluster(secret: DataObject | undefined): boolean {
  return hasKeys(secret) && secret!.data![METADATA_LOCATION_FILE_NAME] !== undefined;
}

/** Reads the root certificates in the format of a ConfigMap's `data`. */
export function readTrust(dataDir: string): Record<string, string> {
  return {
    [CLUSTER_CA_NAME]: readNodeFile(dataDir, 'control')!.authority.cert,
    'ca.crt': readFileSync(join(dataDir, 'tls/cert.pem'), 'utf8'),
  };
}

/**
 * Raises the metadata commit count in `dataDir` to the count that is stored in Kubernetes, if that is higher. `copy` is
 * the Secret KEYS_COPY, which can have a count together with the keys.
 */
export async function loadCommitCount(
  objects: StoredObjects,
  dataDir: string,
  copy: DataObject | undefined,
): Promise<void> {
  const { cluster, commits } = (await objects.find(COMMIT_COUNT))?.data ?? {};
  const hasSameKeys = copy?.data?.[NODE_FILE_NAME] === readKeys(dataDir)[NODE_FILE_NAME];
  const count = Math.max(
    cluster === clusterOf(dataDir) ? Number(commits) : 0,
    hasSameKeys ? Number(atob(copy?.data?.[COMMIT_COUNT_FILE_NAME] ?? '')) : 0,
  );
  const path = join(dataDir, COMMIT_COUNT_FILE_NAME);
  if (count > new CommitCount(path).read()) writeFileDurably(path, `${count}\n`, 0o600);
}

/**
 * Returns a reconciler that stores the leader's keys, which are authoritative, and its commit count. It restores an
 * object that was emptied or deleted, and stores the API key that replaces a revoked one.
 */
export function keepKeysStored(
  objects: StoredObjects,
  monitor: PodMonitor,
  dataDir: string,
  keys: PlatformKeys,
  log: Logger,
): Reconciler {
  const watches = [KEYS, KEYS_COPY, TRUST].map((object) => ({
    object,
    watched: monitor.watch<DataObject>(objects.selectorOf(object)),
  }));
  let stored = { count: -1, atMs: -Infinity };
  const storeCount = async (): Promise<void> => {
    const count = new CommitCount(join(dataDir, COMMIT_COUNT_FILE_NAME)).read();
    if (count === stored.count || performance.now() - stored.atMs < COMMIT_COUNT_INTERVAL_MS) return;
    await objects.write(COMMIT_COUNT, { cluster: clusterOf(dataDir), commits: String(count) });
    stored = { count, atMs: performance.now() };
  };
  const storeKeys = async ({ object, watched }: (typeof watches)[number]): Promise<void> => {
    if (watched.byName === undefined) return;
    const name = objects.nameOf(object);
    const found = watched.byName.get(name);
    // An earlier leader may have created or changed the recovery key since this pod started.
    const recoveryKey = found?.data?.[RECOVERY_KEY_FILE_NAME];
    if (recoveryKey && recoveryKey !== readKeys(dataDir)[RECOVERY_KEY_FILE_NAME]) keys.acceptFile(atob(recoveryKey));
    const data: Record<string, string | null> = object === TRUST ? readTrust(dataDir) : readSecretData(dataDir);
    if (stored.count >= 0) data[COMMIT_COUNT_FILE_NAME] = null;
    if (Object.keys(data).every((key) => (found?.data?.[key] ?? null) === data[key])) return;
    await objects.write(object, data);
    if (found === undefined) log.warn({ object: name }, `restored a deleted ${object.kind}`);
    else log.info({ object: name }, `updated a ${object.kind}`);
  };
  return () => [storeCount(), ...watches.map(storeKeys)];
}

function clusterOf(dataDir: string): string {
  return hash('sha256', readNodeFile(dataDir, 'control')!.authority.cert).slice(0, 16);
}

function keyOf(file: string): string {
  return file.replace('/', '.');
}
