/**
 * The safekeeper process. It durably stores the WAL of many timelines, as one member of their quorum.
 *
 * If its files are deleted while it runs, or a failed disk comes back empty, the safekeeper has lost its acknowledged
 * WAL and its votes. It must not continue from its in-memory state. `onLost` therefore exits the process. The next
 * process, a new incarnation, reports the logs as missing, and their leaders recreate them.
 */
import { chmod, rm, stat } from 'node:fs/promises';
import { createServer, type Server, type Socket } from 'node:net';
import { decodeJwt } from 'jose';
import type { OffloadLimits, SafekeeperProcessConfig, ServiceAddress } from '../api/process-config.ts';
import { lockDirectory } from '../base/disk/directory-lock.ts';
import { createLog, type Logger } from '../base/log.ts';
import { listen } from '../base/net/rpc.ts';
import { runServiceProcess, type StoreFollower } from '../base/process/service-process.ts';
import { createRoleServer } from '../base/net/transport.ts';
import type { StoreAccess } from '../base/store-access.ts';
import type { Identity } from '../base/trust/identity.ts';
import type { ObjectStore } from '../object-store/object-store.ts';
import { MovableStore } from '../object-store/moving/movable-store.ts';
import { BatchUploader } from './batches/batch-uploader.ts';
import { DiskEpoch } from './disk-epoch.ts';
import { OffloadedWal } from './offloaded-wal.ts';
import { Offloader } from './offloader.ts';
import { markLogsOutdated, OUTDATED_REASON } from './outdated-logs.ts';
import { serveConnection } from './server.ts';
import { type Offloading, Timelines } from './timelines.ts';

export interface SafekeeperConfig {
  /** A positive ID that is unique among the safekeepers. */
  readonly nodeId: number;
  readonly dataDir: string;
  readonly host: string;
  /** The TCP port, or 0 for any free port. */
  readonly port: number;
  /** An additional Unix socket to listen on, for clients on the same host. */
  readonly socketPath?: string;
  readonly identity: Identity;
  /** The service that verifies the keys of WAL readers (api/wal-keys.ts). If absent, such keys are rejected. */
  readonly supervisor?: ServiceAddress;
  readonly log: Logger;
  /** The inactivity timeout for clients of the Postgres replication protocol. Defaults to one minute. */
  readonly readerTimeoutMs?: number;
  /** The object store to offload WAL to (object-store/open-object-store.ts). If absent, all WAL stays on this disk. */
  readonly objectStore?: string;
  readonly storeAccess?: StoreAccess;
  readonly isStoreHeld?: boolean;
  /** Receives the function through which the object store is moved. */
  readonly followStore?: (follower: StoreFollower) => void;
  /** The number of safekeepers, whose node IDs normally run from 1 to this value. Defaults to 3. */
  readonly safekeeperCount?: number;
  readonly offload?: Partial<OffloadLimits>;
  /**
   * True if the safekeeper is part of a multi-host cluster, where it grants leases to primaries. It forgets these
   * leases at a restart, so after each start it delays its votes until any of them would have expired. In a cluster, it
   * also records which timelines it has created (created-logs.ts).
   */
  readonly isInCluster?: boolean;
  /** If true, the safekeeper detects an old copy of its disk (disk-epoch.ts). Requires `objectStore`. */
  readonly checksDisk?: boolean;
  /** Called at most once, with the path of data that has disappeared from the disk. */
  readonly onLost?: (path: string) => void;
}

export interface Safekeeper {
  readonly port: number;
  /**
   * Call once this safekeeper has caught up with the other safekeepers, and so has every timeline that is in use. It
   * can then tell a timeline that it never had from one that it has lost (created-logs.ts), and mark the end of the
   * commits in the object store.
   */
  noteCaughtUp(): Promise<void>;
  /** Disconnects all clients, persists the timelines' state and stops. */
  close(): Promise<void>;
}

/** How long to wait for a just-killed predecessor to release the data directory lock. */
const LOCK_WAIT_MS = 5_000;
/**
 * The interval for checking that the data directory still exists. An idle timeline does no I/O that would detect its
 * loss.
 */
const PRESENCE_INTERVAL_MS = 5_000;

/** The entry point of the safekeeper process. */
export function runSafekeeperProcess(): Promise<void> {
  return runServiceProcess(async (config: SafekeeperProcessConfig, identity, followStore) => {
    const log = createLog({ name: `safekeeper-${config.nodeId}` });
    const onLost = (path: string): never => {
      log.fatal({ path }, 'files have disappeared from the data directory; restarting with the remaining files');
      process.exit(1);
    };
    const service = await runSafekeeper({ ...config, identity, log, onLost, followStore });
    return { service, ready: { port: service.port } };
  });
}

/**
 * Resolves when the safekeeper accepts connections. Throws `conflict` if another process has locked the data directory.
 * Throws `UnconfirmedDiskError` if the disk may be an old copy, and the caller must try again later.
 */
export async function runSafekeeper(config: SafekeeperConfig): Promise<Safekeeper> {
  const { nodeId, dataDir, host, identity, supervisor, log, readerTimeoutMs, isInCluster } = config;
  const lock = await lockDirectory(dataDir, LOCK_WAIT_MS);
  let epoch: DiskEpoch | undefined;
  try {
    const { objectStore: url, storeAccess: access, isStoreHeld: isHeld } = config;
    const store = url === undefined ? undefined : await MovableStore.open({ url, access, isHeld });
    const started = Promise.withResolvers<Offloading | undefined>();
    config.followStore?.(async (place) => {
      await store!.follow(place);
      if (place.access?.uploadIntervalMs === access?.uploadIntervalMs) return;
      // A move has turned on continuous upload.
      const parts = (await started.promise)!;
      if (parts.batches !== undefined) return;
      parts.batches = batches = createBatchUploader({ ...config, storeAccess: place.access }, store!)!;
      for (const { tenantId, timelineId } of timelines.list()) batches.notice(timelines.get(tenantId, timelineId));
      batches.start();
    });
    let { onLost } = config;
    const lost = (path: string): void => {
      onLost?.(path);
      onLost = undefined;
    };
    epoch = store !== undefined && config.checksDisk === true ? await checkDisk(config, store, lost) : undefined;
    let batches = store && createBatchUploader(config, store);
    const offloading = store && startOffloading(config, store, batches);
    const timelines = await Timelines.load(nodeId, dataDir, log, { offloading, onLost: lost, isInCluster });
    timelines.watch(() => epoch?.changed());
    if (batches !== undefined && epoch?.isStoreBehind === true) await offloadAllAgain(timelines, log);
    const sockets = new Set<Socket>();
    const accept = (socket: Socket, isLocal = false): void => {
      sockets.add(socket);
      socket.once('close', () => sockets.delete(socket));
      serveConnection(socket, { nodeId, isLocal, identity, supervisor, timelines, readerTimeoutMs });
    };
    // Destroy a socket whose TLS handshake completes after the server has stopped listening.
    const server = createRoleServer(identity, (socket) => (server.listening ? accept(socket) : socket.destroy()));
    await listen(server, host, config.port);
    const local = config.socketPath === undefined ? undefined : createServer((socket) => accept(socket, true));
    if (local !== undefined) await listenUnix(local, config.socketPath!);
    const address = server.address();
    const port = typeof address === 'object' && address !== null ? address.port : config.port;
    batches?.start();
    started.resolve(offloading);
    const presence = watchPresence(lock.path, lost);
    log.info({ nodeId, port, timelineCount: timelines.list().length }, 'safekeeper is ready');
    return {
      port,
      noteCaughtUp: () => {
        batches?.markEnd();
        return timelines.noteCaughtUp();
      },
      close: async () => {
        clearInterval(presence);
        const closed = [server, ...(local === undefined ? [] : [local])].map(
          (each) => new Promise<void>((resolve) => each.close(() => resolve())),
        );
        for (const socket of sockets) socket.destroy();
        await Promise.all(closed);
        await Promise.all([batches?.close(), offloading?.offloader.close()]);
        await timelines.close();
        await epoch?.close();
        lock.release();
      },
    };
  } catch (error) {
    await epoch?.close();
    lock.release();
    throw error;
  }
}

/** Without this, new batches would follow a gap, and a recovery could not use them. */
async function offloadAllAgain(timelines: Timelines, log: Logger): Promise<void> {
  for (const { tenantId, timelineId } of timelines.list()) {
    const warn = (err: unknown): void => log.warn({ timelineId, err }, 'could not offload WAL');
    await timelines.offloadAgain(tenantId, timelineId).catch(warn);
  }
}

function watchPresence(path: string, onLost: (path: string) => void): NodeJS.Timeout {
  const look = async (): Promise<void> => {
    const found = await stat(path).catch((error: NodeJS.ErrnoException) => error);
    if (found instanceof Error && found.code === 'ENOENT') onLost(path);
  };
  return setInterval(() => void look(), PRESENCE_INTERVAL_MS).unref();
}

/**
 * Listens on a Unix socket that only this user can access. An existing socket file must be stale, because this process
 * holds the data directory lock.
 */
async function listenUnix(server: Server, path: string): Promise<void> {
  await rm(path, { force: true });
  await new Promise<void>((resolve, reject) => {
    server.once('error', reject);
    server.listen(path, () => {
      server.off('error', reject);
      resolve();
    });
  });
  await chmod(path, 0o600);
}

function checkDisk(config: SafekeeperConfig, store: ObjectStore, onLost: (path: string) => void): Promise<DiskEpoch> {
  const { nodeId, dataDir, identity, isInCluster, log } = config;
  const discard = async (): Promise<void> => {
    const timelineCount = await markLogsOutdated(dataDir);
    if (timelineCount > 0) log.error({ timelineCount }, `${OUTDATED_REASON}: it does not vote until it is repaired`);
  };
  return DiskEpoch.open({
    installation: String(decodeJwt(identity.token).aud),
    nodeId,
    dataDir,
    store,
    mayRollBackWithStore: isInCluster !== true,
    discard,
    onOutdated: () => onLost(dataDir),
    log,
  });
}

function createBatchUploader(config: SafekeeperConfig, store: ObjectStore): BatchUploader | undefined {
  const { nodeId, safekeeperCount = 3, isInCluster = false, storeAccess, log } = config;
  if (storeAccess?.uploadIntervalMs === undefined) return undefined;
  const intervalMs = (): number => storeAccess.uploadIntervalMs!;
  return new BatchUploader({ store, intervalMs, nodeId, safekeeperCount, isInCluster, log });
}

function startOffloading(config: SafekeeperConfig, store: ObjectStore, batches: BatchUploader | undefined): Offloading {
  const { nodeId, safekeeperCount, log, offload } = config;
  const wal = new OffloadedWal(store);
  const offloader = new Offloader({
    ...{ wal, nodeId, safekeeperCount: safekeeperCount ?? 3, log, limits: offload ?? {} },
    get hasBatches(): boolean {
      return offloading.batches !== undefined;
    },
  });
  const offloading: Offloading = { wal, batches, offloader };
  return offloading;
}
