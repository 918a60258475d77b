/**
 * Writes `platform.json`, through which the CLI finds a running platform, and keeps it current until the platform
 * stops.
 */
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { PLATFORM_FILE_NAME, type PlatformFile } from '../api/control.ts';
import { LOOPBACK } from '../base/net/addresses.ts';
import { writeFileDurably } from '../base/disk/durable-file.ts';
import type { Cleanup } from '../base/process/cleanup.ts';
import { packagesDirectory } from '../compute/packages/directories.ts';
import type { Host } from './host/prepare-host.ts';
import type { Services } from './services.ts';
import type { PlatformStore } from './store/platform-store.ts';
import type { StartOptions } from '../api/start-options.ts';

export interface PlatformDescription {
  readonly options: StartOptions;
  readonly version: string;
  readonly host: Host;
  readonly services: Services;
  readonly store: PlatformStore;
}

export async function publishPlatformFile(description: PlatformDescription, cleanup: Cleanup): Promise<void> {
  const { options, version, host, store } = description;
  const { directory, installations, sharedMemoryDir } = host;
  const { safekeepers, pageserverAddress } = description.services;
  const shim = await host.shim;
  const platformFile = join(directory.path, PLATFORM_FILE_NAME);
  let file: PlatformFile = {
    pid: process.pid,
    host: LOOPBACK,
    httpPort: options.httpPort,
    pgPort: options.pgPort,
    pageserver: pageserverAddress,
    safekeepers: [],
    objectStore: store.place.url,
    storeAccess: store.place.access,
    ...(options.walLimitBytes === undefined ? {} : { walLimitBytes: options.walLimitBytes }),
    installations: installations.all(),
    extensionsDir: packagesDirectory(),
    shim: await shim.file(),
    confinement: host.confinement.choices,
    sharedMemoryDir,
    startedAtMs: Date.now(),
    version,
  };
  const writePlatformFile = (): void => {
    const addresses = Array.from(safekeepers.current.addresses, ([id, address]) => ({ id, ...address }));
    host.disk.reserve.makeRoom();
    writeFileDurably(platformFile, `${JSON.stringify({ ...file, safekeepers: addresses }, undefined, 2)}\n`, 0o600);
  };
  writePlatformFile();
  const stopWriting = safekeepers.watch(writePlatformFile);
  store.watch(({ url, access }) => {
    if (url === file.objectStore) return;
    file = { ...file, objectStore: url, storeAccess: access };
    writePlatformFile();
  });
  cleanup.add(() => {
    stopWriting();
    rmSync(platformFile, { force: true });
  });
}
