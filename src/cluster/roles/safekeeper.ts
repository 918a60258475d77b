/**
 * `strata run safekeeper`. Only its first start needs the control plane. Later starts need the safekeeper's own
 * disk, and after a reboot the object store (safekeeper/disk-epoch.ts).
 */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { NodeRunOptions } from '../../api/cluster-options.ts';
import { makeDirectories } from '../../base/disk/directories.ts';
import { StrataError } from '../../base/errors.ts';
import type { StoreAccess } from '../../base/store-access.ts';
import { verifyObjectStore } from '../../orchestration/storage/object-store.ts';
import { UnconfirmedDiskError } from '../../safekeeper/disk-epoch.ts';
import { runSafekeeper, type Safekeeper, type SafekeeperConfig } from '../../safekeeper/main.ts';
import { DEFAULT_STORE_ACCESS, SAFEKEEPER_COUNT, type Welcome } from '../link/protocol.ts';
import { type Node, openNode } from './node.ts';
import type { RoleContext, RunningRole } from './role.ts';

const RETRY_MS = 1_000;

export async function startSafekeeper(options: NodeRunOptions, context: RoleContext): Promise<RunningRole> {
  const node = await openNode(options, context);
  const { link, directory, log } = node;
  const dataDir = join(directory.path, 'safekeeper');
  if (link.file.objectStore === undefined) {
    const objectStore = (await node.joined()).orders.objectStore!;
    await verifyObjectStore(objectStore.url, objectStore.id);
    makeDirectories(dataDir, 0o700);
    link.store({ objectStore });
  }
  const { name, number } = link.file.member!;
  if (!existsSync(dataDir)) {
    const why = `${name} would vote without the WAL that it has acknowledged`;
    throw new StrataError('conflict', `${dataDir} is missing, so ${why}: mount its disk`);
  }
  const safekeeper = await runOnceConfirmed(node, context, {
    nodeId: number,
    dataDir,
    host: options.listenHost,
    port: options.port,
    identity: link.identity,
    objectStore: link.file.objectStore!.url,
    storeAccess: followStoreAccess(node),
    safekeeperCount: SAFEKEEPER_COUNT,
    isInCluster: true,
    checksDisk: true,
    onLost: (path) => {
      log.fatal({ path }, 'files have disappeared from the data directory');
      console.error(`strata: ${path} has disappeared: check the disk`);
      process.exit(1); // Exit the safekeeper at once: a clean shutdown would keep acknowledging WAL in the meantime.
    },
    log,
  });
  context.cleanup.add(() => safekeeper.close());
  const noteCaughtUp = (): void =>
    void safekeeper.noteCaughtUp().catch((error: unknown) => log.warn({ err: error }, 'could not note the catch-up'));
  link.once('caughtUp', noteCaughtUp);
  node.offer({ workDir: dataDir });
  return { isReady: () => link.isCaughtUp };
}

/** Returns the stored access to the object store, and keeps its upload interval at that of the latest orders. */
function followStoreAccess(node: Node): StoreAccess {
  const access = { ...(node.link.file.objectStore!.access ?? DEFAULT_STORE_ACCESS) };
  const follow = ({ orders }: Welcome): void => {
    access.uploadIntervalMs = orders.objectStore?.access?.uploadIntervalMs ?? access.uploadIntervalMs;
  };
  node.link.on('join', follow);
  node.joined().then(follow, () => {});
  return access;
}

/**
 * Starts the safekeeper once it can verify that its disk is not an old copy. Until then, its heartbeats report why it
 * is waiting.
 */
async function runOnceConfirmed(
  { link, log }: Node,
  { signal, progress }: RoleContext,
  config: SafekeeperConfig,
): Promise<Safekeeper> {
  const sinceMs = performance.now();
  for (let isFirst = true; ; isFirst = false) {
    try {
      return await runSafekeeper(config);
    } catch (error) {
      if (!(error instanceof UnconfirmedDiskError)) throw error;
      const reason = error.message;
      if (isFirst) {
        log.warn(reason);
        progress(reason);
      }
      const seconds = Math.ceil((performance.now() - sinceMs) / 1000);
      link.probeFailures = () => [{ kind: 'object-store', target: 'the object store', seconds, reason }];
    }
    await sleep(RETRY_MS, undefined, { signal });
  }
}
