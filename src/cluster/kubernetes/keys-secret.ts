/** The files of control's data directory that all control planes share. On Kubernetes, a Secret has them. */
import { existsSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { API_KEY_FILE_NAME, NODE_FILE_NAME } from '../../api/control.ts';
import { makeDirectories } from '../../base/disk/directories.ts';
import { writeFileDurably } from '../../base/disk/durable-file.ts';
import { PASSWORD_KEY_FILE_NAME } from '../../control/core/secrets.ts';
import { SECRETS_FILE_NAME } from '../../platform/host/platform-directory.ts';
import { STATE_LOCATION_FILE_NAME } from '../../platform/host/state-location.ts';
import { readNodeFile } from '../link/node-file.ts';
import type { KubernetesApi } from './kubernetes-api.ts';
import type { DataObject } from './objects.ts';
import { CLUSTER_CA_NAME } from './pod-identity.ts';
import type { Reconciler } from './pod-monitor.ts';

/** `node.json` is first: a directory that has the others without it looks like that of one machine. */
const FILES = [
  NODE_FILE_NAME,
  SECRETS_FILE_NAME,
  PASSWORD_KEY_FILE_NAME,
  STATE_LOCATION_FILE_NAME,
  API_KEY_FILE_NAME,
  'tls/key.pem',
  'tls/cert.pem',
];

/** As the data of a Secret. */
export function readKeys(dataDir: string): Record<string, string> {
  const present = FILES.filter((file) => existsSync(join(dataDir, file)));
  return Object.fromEntries(present.map((file) => [keyOf(file), readFileSync(join(dataDir, file), 'base64')]));
}

export function writeKeys(dataDir: string, { data = {} }: DataObject): void {
  for (const file of FILES) {
    const content = data[keyOf(file)];
    if (content === undefined) continue;
    makeDirectories(dirname(join(dataDir, file)), 0o700);
    writeFileDurably(join(dataDir, file), Buffer.from(content, 'base64'), 0o600);
  }
}

/** The root certificates, for the other pods and for clients. */
export async function publishTrust(api: KubernetesApi, name: string, dataDir: string): Promise<void> {
  const data = {
    [CLUSTER_CA_NAME]: readNodeFile(dataDir, 'control')!.authority.cert,
    'ca.crt': readFileSync(join(dataDir, 'tls/cert.pem'), 'utf8'),
  };
  await api.patch(`configmaps/${name}-trust`, { data });
}

/** The leader's keys are the right ones. It replaces a revoked API key, and `helm upgrade --force` empties the Secret. */
export function keepKeysStored(api: KubernetesApi, name: string, dataDir: string): Reconciler {
  const store = async (): Promise<void> => {
    const { data: stored = {} } = await api.get<DataObject>(`secrets/${name}-keys`);
    const data = readKeys(dataDir);
    if (Object.entries(data).every(([key, content]) => stored[key] === content)) return;
    await publishTrust(api, name, dataDir);
    await api.patch(`secrets/${name}-keys`, { data });
  };
  return () => [store()];
}

function keyOf(file: string): string {
  return file.replace('/', '.');
}
