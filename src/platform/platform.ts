/**
 * Starts all of Strata's services on one machine. The safekeepers, the pageserver and the proxy are child processes.
 * The control plane and the compute agent run in this process.
 *
 * Each startup step registers its shutdown with `cleanup`, so the platform stops in the reverse order of its start.
 */
import { isIP } from 'node:net';
import type { FastifyInstance } from 'fastify';
import type { JobRunner } from '../api/jobs/job.ts';
import { type AgentConfig, type LocalAgent, startAgent } from '../agent/main.ts';
import type { WakeService } from '../api/wake.ts';
import type { WalKeys } from '../api/wal-keys.ts';
import { readRebuiltLogs } from '../api/files/rebuilt-wal.ts';
import { logDirectory } from '../base/disk/log-directory.ts';
import { LOOPBACK } from '../base/net/addresses.ts';
import { Cleanup } from '../base/process/cleanup.ts';
import { TlsServer } from '../base/net/tls-server.ts';
import { StrataError } from '../base/errors.ts';
import type { BranchRecycler } from '../control/branches/branch-recycler.ts';
import { ControlRole, type ControlRoleConfig } from '../control/main.ts';
import type { Metadata } from '../control/metadata/metadata.ts';
import { PlatformKeys } from '../orchestration/storage/platform-keys.ts';
import { RecoveryKeys } from '../orchestration/storage/recovery-keys.ts';
import { storeAccessOf } from '../orchestration/storage/store-access.ts';
import { versioningAdvice } from '../orchestration/storage/versioning-advice.ts';
import { prepareEncryption } from '../orchestration/storage/store-encryption.ts';
import { claimDirectory, type Host, prepareHost } from './host/prepare-host.ts';
import { changeCount, oneSafekeeperCheck } from './safekeepers.ts';
import { StorageAdmin, type StorageAdminOptions } from '../orchestration/storage/storage.ts';
import { backpressureLimits } from '../api/settings/backpressure-limits.ts';
import { oneGroup } from '../api/safekeeper-set.ts';
import type { PgBuildName } from '../api/settings/pg-builds.ts';
import type { StartOptions } from '../api/start-options.ts';
import { extensionBuilds } from '../compute/packages/catalog.ts';
import { provideLocale } from '../compute/process/provided-locale.ts';
import type { ShimLibrary } from '../compute/shim/library.ts';
import { TimelineCredentials } from '../compute/timeline-credentials.ts';
import { Settings } from '../control/metadata/settings.ts';
import { absoluteLocation, directoryOfStore, openObjectStore } from '../object-store/open-object-store.ts';
import { listenForApi } from '../orchestration/host/api-listener.ts';
import { openBackup } from '../orchestration/admin/backup-directory.ts';
import { type BackupSetting, chooseBackups, pauseNotes } from '../orchestration/admin/backup-setting.ts';
import { backupSource, type BackupSourceOptions } from '../orchestration/admin/backup-source.ts';
import { Backups } from '../orchestration/admin/backups.ts';
import { backupStoreOptions } from '../orchestration/admin/backup-store.ts';
import { ScheduledBackups } from '../orchestration/admin/scheduled-backups.ts';
import { DatabaseImports } from '../orchestration/admin/database-imports.ts';
import { LOCAL_DOMAIN, rootCertificateFile } from '../orchestration/host/certificates.ts';
import { portRefused } from './host/client-ports.ts';
import { uploadCrashedCommits } from '../orchestration/upload/crashed-commits.ts';
import { prepareMetadataUpload } from './metadata-upload.ts';
import { readPlatformMetrics } from './metrics.ts';
import { assertUnusedObjectStore, chooseObjectStore } from '../orchestration/storage/object-store.ts';
import { Copies } from '../orchestration/admin/copies.ts';
import { Drills } from '../orchestration/admin/drills.ts';
import { storeWal } from '../orchestration/quorum/store-wal.ts';
import { PlatformStore } from './store/platform-store.ts';
import { finishInterruptedMove, StoreMove } from './store/store-move.ts';
import { importTemplate, provideTemplate, templateTimelineId } from '../orchestration/storage/template.ts';
import { explainDiskFull, isNewPlatform } from '../orchestration/host/platform-directory.ts';
import { forwardSql } from './host/sql-forwarding.ts';
import { isInPostgres, openMetadata } from '../orchestration/host/metadata-location.ts';
import { publishPlatformFile } from './platform-file.ts';
import { proxySocketPath, type Services, startProxy, startStorageServices } from './services.ts';
import { LocalUpgrades } from '../orchestration/upgrade/timeline-upgrades.ts';
import { rejectMetadataFromBeforeUploads, rejectOutdatedMetadata } from '../orchestration/upload/outdated-metadata.ts';
import { startWalRepair } from './wal-repair.ts';

const UPLOAD_WAIT_MS = 15_000;

export interface Platform {
  readonly connectionString: string;
  readonly apiUrl: string;
  readonly defaultPgVersion: number;
  /** A single-use sign-in link for the console. */
  readonly consoleUrl: string;
  /** Resolves with the reason if the platform can no longer run. The caller must then stop it. */
  readonly lost: Promise<string>;
  /** Resolves when the safekeepers have the commits of the endpoint's primary. Rejects if that is not running. */
  sendWal(endpointId: string): Promise<void>;
  wake(endpointId: string): Promise<void>;
  recyclerOf(branchId: string): BranchRecycler;
  /** Stops all processes, keeping all data for the next start. */
  stop(): Promise<void>;
}

/** The open metadata database, its stored settings, and the object store. */
interface OpenedMetadata {
  readonly metadata: Metadata;
  readonly settings: Settings;
  readonly store: PlatformStore;
  readonly keys: PlatformKeys;
  /** Resolves to the reason when the metadata database can no longer be used. */
  readonly lost: Promise<string>;
}

/**
 * The parts of the platform that exist once the safekeepers and the pageserver are ready. The later startup steps build
 * on them.
 */
interface Foundation extends OpenedMetadata {
  readonly options: StartOptions;
  readonly version: string;
  readonly host: Host;
  readonly services: Services;
  readonly shim: ShimLibrary;
}

/**
 * Starts a platform, reporting slow steps to `progress`. Invalid options or an unsuitable machine cause a coded error
 * before anything starts.
 */
export async function startPlatform(
  options: StartOptions,
  version: string,
  progress: (text: string) => void,
): Promise<Platform> {
  const cleanup = new Cleanup();
  try {
    return await bringUp(options, version, progress, cleanup);
  } catch (error) {
    await cleanup.run();
    throw explainDiskFull(error, options.dataDir);
  }
}

async function bringUp(
  options: StartOptions,
  version: string,
  progress: (text: string) => void,
  cleanup: Cleanup,
): Promise<Platform> {
  const claimed = await claimDirectory(options, progress, cleanup);
  const backup = openBackup(claimed.directory.path);
  if (backup !== undefined)
    progress(`restoring from the backup taken at ${new Date(backup.finishedAtMs!).toISOString()}`);
  if (options.objectStore !== undefined && isNewPlatform(claimed.directory.path))
    await assertUnusedObjectStore(absoluteLocation(options.objectStore), 'recover');
  const host = await prepareHost(claimed, options, version, cleanup);
  const opened = await openPlatformMetadata(options, host, cleanup);
  const storeDirectory = directoryOfStore(opened.store.place.url);
  if (storeDirectory !== undefined) host.confinement.hide(storeDirectory);

  progress('starting storage');
  const wakeService = Promise.withResolvers<WakeService & WalKeys>();
  const services = await startStorageServices({ ...opened, options, host, wakeService: wakeService.promise }, cleanup);
  const foundation: Foundation = { ...opened, options, version, host, services, shim: await host.shim };
  const proxy = startProxy(options, host, services);
  // Avoid an unhandled rejection if the proxy fails to start. The error is thrown later, where `proxy` is awaited.
  proxy.catch(() => {});
  const upgrades = createUpgrades(foundation);
  const storage = createStorage(foundation, upgrades, (timelineId) => agent.computes.commitLsnOf(timelineId));
  const store = opened.store.objects;
  const schedule = chooseBackups(options.backups, opened.settings, opened.store.place.url);
  const recoveryKeys = new RecoveryKeys(opened.keys, store, cleanup, { storage, backups: schedule });
  const published = recoveryKeys.publish();
  const walRepair = await startWalRepair({ host, services, store, isBackup: backup !== undefined }, cleanup);

  const agent = await startAgent(agentConfig(foundation, storage), cleanup);
  walRepair.onRebuilt((timelineId) => agent.computes.endReplicas(timelineId));
  // If the disk is nearly full, release more of the emergency disk reserve. The storage services may have used up the
  // space that was released earlier in the startup.
  host.disk.reserve.makeRoom();
  const uploadCleanup = new Cleanup(); // A move of the object store can start the uploads later.
  cleanup.add(() => uploadCleanup.run());
  const prepareUploads = () => prepareMetadataUpload({ ...foundation, storage, agent }, uploadCleanup);
  const startUploads = await prepareUploads();
  if (storage.uploads !== undefined) await uploadCrashedCommits(opened.metadata, storage, host.log);
  const control = new ControlRole(controlConfig(foundation, storage, agent), cleanup);
  // At shutdown, abort the computes that are still starting before stopping the control plane. The control plane would
  // otherwise wait for those starts to finish.
  cleanup.add(() => agent.computes.endStarts());
  cleanup.add(() => upgrades.close());
  cleanup.add(() => host.installations.close());

  const { backups, scheduledBackups } = createBackups(foundation, control.jobs, schedule, {
    storage,
    store,
    holdShards: control.holdShards,
  });
  cleanup.add(() => backups.close());
  const databaseImports = new DatabaseImports({ dataDirectory: host.directory.path, log: host.log });
  const { children, safekeepers } = services;
  const makeRecoverable = async (signal: AbortSignal): Promise<void> => {
    await opened.store.own();
    control.own(opened.store.ownership!);
    if (storage.uploads === undefined) await prepareUploads().then((start) => start());
    const isStored =
      (await storage.storeMetadata(UPLOAD_WAIT_MS)) &&
      (await storeWal(safekeepers, services.token, UPLOAD_WAIT_MS, signal));
    if (!isStored) throw new StrataError('unavailable', 'the metadata or the WAL is not uploaded yet');
    await recoveryKeys.publishOrThrow();
  };
  const storeMover = new StoreMove({ ...foundation, storage, jobs: control.jobs, makeRecoverable });
  cleanup.add(() => storeMover.close());
  const copies = createCopies(foundation, storage, scheduledBackups);
  const api = control.createApi({
    ...{ copies, storeMover },
    safekeepers: walRepair.safekeeperAdmin,
    ...{ backups, scheduledBackups },
    recoveryKeys,
    bucketAdvice: () => versioningAdvice([opened.store.place.url, schedule?.location]),
    databaseImports,
    readMetrics: () => readPlatformMetrics({ version, services: children.started, computes: agent.computes.all }),
    problems: () => (children.started.some(({ isSilent }) => isSilent) ? ['process-down'] : []),
    logs: logDirectory(host.directory.logsDir),
    trustedProxies: options.trustedProxies,
  });
  await serveApi(api, options, host);
  wakeService.resolve(await control.recover(progress));
  await Promise.all([proxy, startUploads()]);
  control.start();

  await published;
  for (const text of [...recoveryKeys.advice(), ...pauseNotes(schedule)]) progress(text);
  await publishPlatformFile(foundation, cleanup);
  scheduledBackups?.start(cleanup);
  copies.drills.start(cleanup);
  safekeepers.resume();
  cleanup.add(() => safekeepers.close());
  cleanup.add(() => databaseImports.close()); // At shutdown, cancel the imports first, because they use the API.
  cleanup.add(() => host.disk.reserve.makeRoom());
  if (host.disk.level !== 'ok') progress(host.disk.error().message);
  if (options.safekeeperCount !== undefined) void changeCount(safekeepers, options.safekeeperCount, progress);
  host.log.info({ services: children.started.map(({ pid }) => pid), processors: services.processors }, 'ready');
  return {
    connectionString: await control.defaultConnectionUri(),
    apiUrl: `http://${LOOPBACK}:${options.httpPort}/api/v2`,
    consoleUrl: (options.signIn?.publicUrl ?? `http://${LOOPBACK}:${options.httpPort}`) + control.createConsoleLink(),
    defaultPgVersion: host.defaultPgVersion,
    lost: opened.lost,
    sendWal: (endpointId) => agent.computes.sendWal(endpointId),
    wake: (endpointId) => control.wake(endpointId),
    recyclerOf: (branchId) => control.recyclerOf(branchId, (timelineId) => storage.isUnwritten(timelineId)),
    stop: () => cleanup.run(),
  };
}

async function openPlatformMetadata(options: StartOptions, host: Host, cleanup: Cleanup): Promise<OpenedMetadata> {
  const { directory, disk, secrets, progress, log } = host;
  const lost = Promise.withResolvers<string>();
  const wasInPostgres = isInPostgres(directory.path);
  const metadata = openMetadata({
    dataDirectory: directory.path,
    place: options.state,
    postgresCheck: oneSafekeeperCheck(directory.path, options.safekeeperCount),
    platformSecret: secrets.metadataSecret ?? secrets.platformSecret,
    progress,
    onLost: lost.resolve,
  });
  cleanup.add(() => metadata.close());
  metadata.onFullDisk(() => disk.reserve.release());
  const settings = new Settings(metadata);
  const keys = new PlatformKeys(directory.path, settings);
  await finishInterruptedMove(settings, keys, host);
  await prepareEncryption(options, keys, settings, progress);
  const objectStoreUrl = await chooseObjectStore(
    options.objectStore,
    directory.path,
    settings,
    options.refillObjectStore,
    { overlayDirectory: options.overlayDirectory, dataKey: keys.dataKey },
  );
  await keys.adopt(await openObjectStore(objectStoreUrl));
  const storeAccess = storeAccessOf(objectStoreUrl, settings, options);
  // Postgres has its own check for outdated metadata.
  const isInFile = !wasInPostgres && !isInPostgres(directory.path);
  if (storeAccess.ownerEpoch !== undefined && !options.acceptsOlderMetadata) {
    const store = await openObjectStore(objectStoreUrl, { access: storeAccess });
    if (keys.status === undefined) await rejectMetadataFromBeforeUploads(store);
    else if (isInFile) await rejectOutdatedMetadata(metadata, { store, metadataKey: keys.ensure().metadataKey });
  }
  const place = { url: objectStoreUrl, access: storeAccess };
  const store = await PlatformStore.open(place, { metadata, progress, log }, cleanup);
  return { metadata, settings, store, keys, lost: lost.promise };
}

function createUpgrades({ host, services: { pageserver }, shim }: Foundation): LocalUpgrades {
  return new LocalUpgrades({ ...host, pageserver, shim, runDir: host.directory.runDir });
}

function createStorage(
  { options, host, services, shim }: Foundation,
  upgrades: LocalUpgrades,
  commitLsnOf: StorageAdminOptions['commitLsnOf'],
): StorageAdmin {
  const { directory, installations, user, sharedMemoryDir, secrets, progress, log } = host;
  const { pageserver, safekeepers, token } = services;
  const createTemplate = async (pgVersion: number, pgBuild: PgBuildName): Promise<void> => {
    progress(`initialising Postgres ${pgVersion} (first use only)`);
    const installation = await installations.of(pgVersion, pgBuild);
    await provideLocale(progress);
    const template = {
      installation,
      launcher: await host.confinement.launcherFor(installation.binDir),
      user,
      runDir: directory.runDir,
      env: { LD_PRELOAD: await shim.file(), STRATA_PARENT_DEATH: '1' },
      sharedMemoryDir,
      adminPassword: secrets.adminPassword,
    };
    await importTemplate(pageserver, template, templateTimelineId(pgVersion, pgBuild));
  };
  return new StorageAdmin({
    pageserver,
    safekeepers: oneGroup(safekeepers),
    token,
    dataDirectory: directory.path,
    reserve: host.disk.reserve,
    provideTemplate: (...build) =>
      provideTemplate(pageserver, templateTimelineId(...build), () => createTemplate(...build)),
    rebuiltLogs: () => readRebuiltLogs(directory.path),
    commitLsnOf,
    upgrades,
    backpressure: backpressureLimits(options.walLimitBytes),
    log,
  });
}

function agentConfig({ options, host, services, shim, store }: Foundation, storage: StorageAdmin): AgentConfig {
  const { directory, installations, certificates, user, sharedMemoryDir, secrets, progress, log } = host;
  const { safekeepers, pageserverAddress, pageAddress, supervisor, issuer, processors: cpus } = services;
  const { identity, pageserver } = services.agent;
  const { host: name = LOOPBACK } = options;
  return {
    dataDirectory: directory.path,
    directory,
    disk: host.disk,
    memoryLimitBytes: options.computeMemoryBytes,
    diskLimitBytes: options.computeDiskBytes,
    installations,
    // On a platform for tests, all computes share one TLS certificate. Signing a certificate for each would dominate a
    // compute's startup time.
    certificates: options.kind === 'test' ? { for: () => host.certificateFor([]), watch: () => {} } : certificates,
    domains: [
      ...new Set([LOCAL_DOMAIN, options.domain ?? LOCAL_DOMAIN, ...(isIP(name) === 0 ? [name.toLowerCase()] : [])]),
    ],
    environment: {
      user,
      shim,
      sharedMemoryDir,
      confinement: host.confinement,
      isForTests: options.kind === 'test',
      mayDeferElection: options.kind === 'test' ? (timeline) => storage.hasNoLog(timeline) : undefined,
      safekeepers,
      pageserver,
      pageAddress,
      allowedExtensions: options.allowedExtensions,
      cacheBytes: options.computeCacheBytes,
      servicePorts: [pageserverAddress.port, supervisor.port],
      tokens: new TimelineCredentials({ fetch: (timelineId) => issuer.timelineTokens(timelineId), identity, log }),
      adminPassword: secrets.adminPassword,
      backpressure: backpressureLimits(options.walLimitBytes),
      uploadIntervalMs: () => store.ownership?.uploadIntervalMs,
      processors: cpus,
    },
    progress,
    log,
  };
}

function controlConfig(
  { options, host, metadata, store: { ownership } }: Foundation,
  storage: StorageAdmin,
  { sizes, ...agent }: LocalAgent,
): ControlRoleConfig {
  return {
    metadata,
    dataDirectory: host.directory.path,
    storage,
    agent,
    sizes,
    ownership,
    disk: host.disk,
    log: host.log,
    accounts: { ...options.signIn, rootCertificateFile: rootCertificateFile(host.directory.path, options.tls) },
    config: {
      proxyHost: LOOPBACK,
      hasEndpointAddresses: options.domain === undefined && host.proxyPlace.libraryDirs !== undefined,
      hasEndpointNames: options.domain !== undefined,
      proxyPort: options.pgPort,
      pooledPort: host.pooledPort,
      domain: options.domain ?? LOCAL_DOMAIN,
      defaultPgVersion: host.defaultPgVersion,
      requestedPgBuild: host.installations.requested(host.defaultPgVersion),
      availablePgVersions: host.installations.pgVersions(),
      extensionBuilds: extensionBuilds(),
      suspendTimeoutSeconds: options.suspendTimeoutSeconds,
    },
  };
}

function createBackups(
  foundation: Foundation,
  jobs: JobRunner,
  schedule: BackupSetting | undefined,
  parts: Pick<BackupSourceOptions, 'storage' | 'store' | 'holdShards'>,
): { readonly backups: Backups; readonly scheduledBackups: ScheduledBackups | undefined } {
  const { metadata, settings, store, version } = foundation;
  const { directory, log } = foundation.host;
  const { pageserver } = foundation.services;
  const dataDirectory = directory.path;
  const options = {
    jobs,
    source: backupSource({ ...parts, metadata, dataDirectory, pageserver }),
    platform: settings.get('object-store-id')!,
    local: {
      dataDirectory,
      get objectStoreUrl() {
        return store.place.url;
      },
    },
    encrypted: backupStoreOptions(dataDirectory, metadata, parts.store),
    strataVersion: version,
    log,
  };
  const onComplete = (path: string, startedAtMs: number): void => {
    settings.manualBackup = { directory: path, startedAtMs };
  };
  return {
    backups: new Backups({ ...options, onComplete }),
    scheduledBackups: schedule && new ScheduledBackups(schedule, options),
  };
}

function createCopies(
  { host: { directory, log }, store, settings, keys }: Foundation,
  storage: StorageAdmin,
  scheduledBackups: ScheduledBackups | undefined,
): Copies {
  const place = () => ({ url: store.place.url, ownership: store.ownership });
  const parts = { store: store.objects, place, settings, keys };
  const drills = new Drills({ ...parts, dataDirectory: directory.path, logsDir: directory.logsDir, log });
  return new Copies({ ...parts, origin: directory.path, storage, scheduledBackups, drills });
}

async function serveApi(
  api: FastifyInstance,
  options: StartOptions,
  { directory, certificates, certificateFor, progress }: Host,
): Promise<void> {
  const { host = LOOPBACK, trustedProxies } = options;
  forwardSql(api.server, proxySocketPath(directory), trustedProxies);
  const tls = new TlsServer(certificateFor);
  await listenForApi(api, { host, port: options.httpPort, trustedProxies }, tls).catch((error: unknown) => {
    // The API port was free when it was checked at startup, but another program may have taken it since.
    throw portRefused(options.httpPort, '--http-port', error);
  });
  if (host !== LOOPBACK) {
    progress(`allowing remote access on ${host}, using TLS and ${certificates.description}`);
  }
}
