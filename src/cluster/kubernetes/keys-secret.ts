/** The files of control's data directory that all control planes share. On Kubernetes, a Secret has them. */
import { existsSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { API_KEY_FILE_NAME, NODE_FILE_NAME } from '../../api/control.ts';
import { makeDirectories } from '../../base/disk/directories.ts';
import { writeFileDurably } from '../../base/disk/durable-file.ts';
import { PASSWORD_KEY_FILE_NAME } from '../../control/core/secrets.ts';
import { SECRETS_FILE_NAME } from '../../platform/host/platform-directory.ts';
import { STATE_LOCATION_FILE_NAME } from '../../platform/host/state-location.ts';
import type { KubernetesApi } from './kubernetes-api.ts';
import type { DataObject } from './objects.ts';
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
export function readKeys(dataDir: string, files: readonly string[] = FILES): Record<string, string> {
  const present = files.filter((file) => existsSync(join(dataDir, file)));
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

/** Control replaces the API key in its file when that key is revoked. */
export function storeApiKey(api: KubernetesApi, name: string, dataDir: string): Reconciler {
  let stored: string | undefined;
  return () => {
    const data = readKeys(dataDir, [API_KEY_FILE_NAME]);
    const key = data[API_KEY_FILE_NAME];
    return key === stored ? [] : [api.patch(`secrets/${name}-keys`, { data }).then(() => (stored = key))];
  };
}

function keyOf(file: string): string {
  return file.replace('/', '.');
}
