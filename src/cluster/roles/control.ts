/**
 * `strata run control`: runs the control plane of a cluster. It starts in this order: it becomes the leader, opens the
 * API port, accepts connections from nodes, takes over the computes that the agents already run, recovers interrupted
 * operations, and then serves wakes and requests. Stopping it leaves every other role running.
 */
import { type ControlRunOptions, DEFAULT_PORTS, type NodeRole } from '../../api/cluster-options.ts';
import type { ServiceAddress } from '../../api/process-config.ts';
import { DiskMonitor } from '../../base/disk/disk-monitor.ts';
import { DiskReserve } from '../../base/disk/disk-reserve.ts';
import { StrataError } from '../../base/errors.ts';
import { formatCount } from '../../base/format.ts';
import { isAnyAddress, isLoopback, LOOPBACK } from '../../base/net/addresses.ts';
import { notifyReady } from '../../base/process/systemd.ts';
import { Identity } from '../../base/trust/identity.ts';
import { keepFresh } from '../../base/trust/renewal.ts';
import { unlessAborted } from '../../base/time-limit.ts';
import { extensionBuilds } from '../../compute/packages/catalog.ts';
import { availablePgVersions, defaultPgVersion } from '../../compute/process/installation.ts';
import type { ControlConfig } from '../../control/core/context.ts';
import type { Gateways } from '../../control/gateways/gateways.ts';
import { ControlRole } from '../../control/main.ts';
import { sendHeartbeat } from '../../control/metadata/leadership.ts';
import type { Metadata } from '../../control/metadata/metadata.ts';
import { db, lit } from '../../control/metadata/query.ts';
import { generationMethods, Settings } from '../../control/metadata/settings.ts';
import { openObjectStore } from '../../object-store/open-object-store.ts';
import { chooseBackups, pauseNotes } from '../../orchestration/admin/backup-setting.ts';
import {
  type Certificates,
  LOCAL_DOMAIN,
  openCertificates,
  rootCertificateFile,
  withLocalNames,
} from '../../orchestration/host/certificates.ts';
import { PlatformKeys } from '../../orchestration/storage/platform-keys.ts';
import { Copies } from '../../orchestration/admin/copies.ts';
import { Drills } from '../../orchestration/admin/drills.ts';
import { RecoveryKeys } from '../../orchestration/storage/recovery-keys.ts';
import { watchOwnership } from '../../orchestration/storage/ownership-watch.ts';
import { storeAccessOf } from '../../orchestration/storage/store-access.ts';
import { versioningAdvice } from '../../orchestration/storage/versioning-advice.ts';
import { requireEncryption } from '../../orchestration/storage/store-encryption.ts';
import { uploadCrashedCommits } from '../../orchestration/upload/crashed-commits.ts';
import { remoteAgent } from '../agents/remote-agent.ts';
import { scheduleBackups } from '../backups/backup-service.ts';
import { KubernetesApi } from '../kubernetes/kubernetes-api.ts';
import { IdentityForPods } from '../kubernetes/pod-tokens.ts';
import { untilReplaced } from '../kubernetes/role-pods.ts';
import type { ClusterNode } from '../link/cluster-node.ts';
import { LinkServer } from '../link/link-server.ts';
import { watchHealth } from '../link/node-health.ts';
import { type Orders, SAFEKEEPER_COUNT, secondAddress } from '../link/protocol.ts';
import { AttachmentTable } from '../pageservers/attachment-table.ts';
import { clusterTools } from '../tools/cluster-tools.ts';
import { ApiForwarding } from './api-forwarding.ts';
import { ApiPort } from './api-port.ts';
import { clusterAdmin } from './control-admin.ts';
import { type ClusterKeys, locateMetadata, openClusterKeys, openClusterMetadata } from './control-directory.ts';
import { hostMethod } from './control-hosts.ts';
import { keepLeading, standBy } from './control-leadership.ts';
import { ControlPods } from './control-pods.ts';
import { connectStorage, type ControlParts } from './control-storage.ts';
import { assertCanListen, claimRoleDirectory, type RoleContext, type RunningRole } from './role.ts';

export async function startControl(options: ControlRunOptions, context: RoleContext): Promise<RunningRole> {
  const { cleanup, progress } = context;
  const stored = await openClusterKeys(options.dataDir);
  const keys = { ...stored, domain: options.domain ?? stored.domain };
  const { listenHost: host, port } = options;
  const { issuer, secrets } = keys;
  const { directory, log } = await claimRoleDirectory(options.dataDir, 'control', context);
  await assertCanListen({ host, port });
  await assertCanListen({ host: LOOPBACK, port: options.httpPort }, '--http-port');
  const disk = new DiskMonitor([directory.path], new DiskReserve(directory.path), log);
  disk.start();
  cleanup.add(() => disk.close());
  const certificates = await openCertificates({ dataDirectory: directory.path, files: undefined, progress, log });
  cleanup.add(() => certificates.close());
  const provided =
    options.tls && (await openCertificates({ dataDirectory: directory.path, files: options.tls, progress, log }));
  cleanup.add(() => provided?.close());
  const kubernetes = options.kubernetes && { ...options.kubernetes, api: new KubernetesApi() };
  cleanup.add(() => kubernetes?.api.close());
  const credentials = await issuer.credentials('control');
  const identity = kubernetes
    ? new IdentityForPods(credentials, kubernetes.api, kubernetes.name)
    : new Identity(credentials);
  const renew = async (): Promise<string> => {
    identity.update(await issuer.credentials('control'));
    return identity.token;
  };
  cleanup.add(keepFresh(identity.token, renew, log));

  // Do not advertise this control plane's address on Kubernetes. Nodes find the control planes through a Service there,
  // and pod addresses change.
  const address = kubernetes || isAnyAddress(options.host) ? undefined : { host: options.host, port };
  const location = {
    ...locateMetadata(directory.path, options.state, secrets),
    address,
    apiAddress: apiAddressOf(options),
  };
  // At shutdown, the API port closes after the metadata database, whose closing lets a standby take over.
  const apiPort = new ApiPort(new ApiForwarding(identity, secrets.platformSecret));
  let successors: readonly ServiceAddress[] = [];
  cleanup.add(() => apiPort.close(successors, kubernetes && (() => untilReplaced(kubernetes.api, kubernetes))));
  await openObjectStore(keys.objectStore.url); // Loading the S3 client must not delay a failover.
  const open = () => openClusterMetadata(directory.path, options.state, secrets, context);
  const { metadata, lost } = await standBy({ ...location, isDiskFull: () => disk.level !== 'ok' }, open, context);
  cleanup.add(() => {
    if (context.signal.aborted) successors = sendHeartbeat(metadata, location).apiAddresses;
  });
  // Open the API port before anything points clients at this control plane.
  await apiPort.listen({ host, port: options.httpPort, trustedProxies: options.trustedProxies }, (names) =>
    (provided ?? certificates).for(withLocalNames(names)),
  );
  const settings = new Settings(metadata);
  if (kubernetes?.encrypts === true) requireEncryption(new PlatformKeys(directory.path, settings), settings);
  const objectStore = { ...keys.objectStore, access: storeAccessOf(keys.objectStore.url, settings, options) };
  // Wait for the store before the link opens, because the nodes' missed heartbeats count from then on.
  const ownership = await watchOwnership({ ...objectStore, metadata, isCluster: true, progress, log }, cleanup);
  context.signal.throwIfAborted();
  const ordersFor = (role: NodeRole): Orders => ordersOf(role, link, { ...keys, objectStore });
  const link: LinkServer = new LinkServer({ host, port, metadata, issuer, identity, ordersFor, log });
  apiPort.obstacle = () => describeMissingStorage(link);
  const attachments = new AttachmentTable(metadata);
  const isLatest = async (generation: number, tenantId?: string) => attachments.isLatest(generation, tenantId);
  link.serve(generationMethods({ next: (above) => settings.next(above), isLatest }));
  if (!kubernetes) link.serveUnjoined('prepareHost', hostMethod({ link, issuer, dataDirectory: directory.path, log }));
  watchHealth(link, log);
  await link.listen();
  cleanup.add(() => link.close());
  const pods =
    kubernetes && new ControlPods({ ...kubernetes, link, metadata, attachments, dataDirectory: directory.path, log });
  cleanup.add(() => pods?.close());
  const failed = Promise.race([lost, keepLeading(location, { metadata, link, disk, host: options.host }, context)]);
  failed.catch(() => {}); // Avoid an unhandled rejection until `failed` is awaited.
  // Stop managing pods immediately, because a stopping or deposed control plane has a stale view of them.
  unlessAborted(failed, context.signal).catch(() => pods?.close());
  // Tell systemd that the control plane is ready, although its startup is not complete. The rest of the startup waits
  // for the storage nodes, so systemd must not hold back their start until then.
  await notifyReady();

  const serving = (async () => {
    await waitFor(link, () => missingStorage(link), context);
    const domain = keys.domain ?? LOCAL_DOMAIN;
    const parts = { link, metadata, identity, issuer, secrets, settings, attachments, certificates, domain, disk, log };
    const config = controlConfig(options, link, keys.domain);
    const places = { dataDirectory: directory.path, logsDir: directory.logsDir, objectStore };
    await serve(options, { ...parts, ...places, config, provided, pods, apiPort, ownership }, context);
  })();
  await Promise.race([unlessAborted(serving, context.signal), failed]);
  return { failed };
}

interface ServingParts extends ControlParts {
  readonly config: ControlConfig;
  /**
   * The TLS certificate that the operator supplied for client connections, if any. Its key must not reach a compute, so
   * the proxies terminate TLS when it is set.
   */
  readonly provided: Certificates | undefined;
  readonly logsDir: string;
  readonly pods: ControlPods | undefined;
  readonly apiPort: ApiPort;
}

async function serve(options: ControlRunOptions, parts: ServingParts, context: RoleContext): Promise<void> {
  const { link, metadata, provided, pods, apiPort, ownership, config, dataDirectory, disk, log } = parts;
  const certificates = provided ?? parts.certificates;
  const { version, cleanup, progress } = context;
  const connected = connectStorage(options, parts, context);
  const { storage, table } = connected;
  pods?.serve(table);
  const { sizes, ...agent } = remoteAgent({ link, table, log });
  const accounts = { ...options.signIn, rootCertificateFile: rootCertificateFile(dataDirectory, options.tls) };
  const control = new ControlRole(
    { accounts, metadata, dataDirectory, storage, agent, sizes, disk, ownership, config, log },
    cleanup,
  );
  // Close the connections to the nodes first, because the control plane's shutdown waits for its calls to the agents.
  cleanup.add(() => link.close());
  table.follow((endpointId, timelineId) => control.adopt(endpointId, timelineId));
  const tools = clusterTools({ ...parts, ...connected, httpPort: options.httpPort });
  const backups = connected.serveBackups(control.holdShards);
  const store = await openObjectStore(parts.objectStore.url, { access: parts.objectStore.access });
  const schedule = chooseBackups(options.backups, parts.settings, parts.objectStore.url);
  const keys = new PlatformKeys(dataDirectory, parts.settings);
  const recoveryKeys = new RecoveryKeys(keys, store, cleanup, { storage, backups: schedule });
  for (const text of [...recoveryKeys.advice(), ...pauseNotes(schedule)]) progress(text);
  void recoveryKeys.publish(); // The control plane must start during an outage of the bucket.
  const backupParts = { store, storage, pageserver: connected.pageservers.client, holdShards: control.holdShards };
  const scheduledBackups =
    schedule && scheduleBackups(schedule, { ...parts, ...backupParts, jobs: control.jobs, version });
  const place = () => ({ url: parts.objectStore.url, ownership });
  const drills = new Drills({ ...parts, store, place, keys });
  const origin = connected.safekeepers;
  const api = control.createApi({
    copies: new Copies({ origin, store, place, storage, settings: parts.settings, keys, scheduledBackups, drills }),
    ...clusterAdmin({ ...parts, ...connected, backups, version }),
    ...tools,
    scheduledBackups,
    recoveryKeys,
    bucketAdvice: () => versioningAdvice([parts.objectStore.url, schedule?.location]),
    trustedProxies: options.trustedProxies,
  });
  await apiPort.attach(api);

  // Wait for the agents' reports. Otherwise a running endpoint would look idle, and would be started a second time.
  const absent = (): string[] => [
    ...link.nodes('agent').flatMap(({ name, state: its }) => (its === 'unreachable' ? [name] : [])),
    ...(link.nodes('pageserver').some(({ state: its }) => its === 'up') ? [] : ['a pageserver']),
  ];
  // If the cluster has no project yet, also wait for an agent. The recovery step below then creates the first project
  // and starts its endpoint, which needs an agent.
  const isNew = !metadata.has(db.selectFrom('projects').select('id').limit(lit(1)));
  const lacksAgent = (): boolean => isNew && !link.nodes('agent').some(({ state: its }) => its === 'up');
  await waitFor(link, () => [...absent(), ...(lacksAgent() ? ['an agent'] : [])], context);
  pods?.manage();
  await connected.beginLoadedWal();
  // A change of leader must not wait for these elections.
  void uploadCrashedCommits(metadata, storage, log, (endpointId) => table.agentOf(endpointId) !== undefined);
  await control.recover(progress);
  context.signal.throwIfAborted();
  const agentOf = (endpointId: string): string | undefined => table.agentOf(endpointId)?.name;
  const gateways = control.startGateways({
    agentOf,
    issuer: parts.issuer,
    certificates,
    maySplice: provided === undefined,
  });
  provided?.watch(() => gateways.renew());
  serveGateways(link, gateways);
  // At shutdown, close the connections to the nodes before the gateways and the API. The gateways and the API would
  // otherwise wait for pending calls to nodes, and delay the takeover by a standby control plane.
  cleanup.add(() => link.close());
  cleanup.add(() => (context.signal.aborted ? apiPort.finishRequests(() => isStartingComputes(metadata)) : undefined));
  // At shutdown, cancel the imports first, because they need the API and the nodes to remove their projects.
  cleanup.add(() => tools.databaseImports.close());
  control.start();
  apiPort.serve();
  connected.startRepairing();
  connected.startUploads();
  scheduledBackups?.start(cleanup);
  drills.start(cleanup);
  log.info({ version }, 'ready');
}

function apiAddressOf({ host, httpPort: port }: ControlRunOptions): ServiceAddress | undefined {
  return isAnyAddress(host) ? undefined : { host: isLoopback(host) ? LOOPBACK : host, port };
}

/** A request can leave the start of a compute running, whose operation the next leader would report as failed. */
function isStartingComputes(metadata: Metadata): boolean {
  return metadata.has(db.selectFrom('endpoints').select('id').where('pending_state', '=', 'active').limit(lit(1)));
}

function serveGateways(link: LinkServer, gateways: Gateways): void {
  const add = ({ name, row: { role, host, port }, session, holder }: ClusterNode): void => {
    if (role !== 'agent' && role !== 'proxy') return;
    const address = { host, port, rpcPort: secondAddress(role, { host, port }).port };
    if (role === 'agent') gateways.addAgent(name, address, session!.connection);
    else gateways.addProxy(name, address, session!.connection, holder);
  };
  link.serve(gateways.methods);
  link.on('up', add);
  for (const node of [...link.nodes('agent'), ...link.nodes('proxy')]) if (node.state === 'up') add(node);
}

/** Waits until `missing` returns an empty list. Meanwhile, prints "waiting for …" whenever that list changes. */
async function waitFor(link: LinkServer, missing: () => string[], { progress, signal }: RoleContext): Promise<void> {
  let reported = '';
  await link.until(() => {
    const text = missing().join(', ');
    if (text !== '' && text !== reported) progress(`waiting for ${text}`);
    reported = text;
    return text === '';
  }, signal);
}

function missingStorage(link: LinkServer): string[] {
  const count = SAFEKEEPER_COUNT - link.nodes('safekeeper').length;
  return [
    ...(count > 0 ? [formatCount(count, 'safekeeper', 'safekeepers')] : []),
    ...(link.nodes('pageserver').length === 0 ? ['a pageserver'] : []),
  ];
}

function describeMissingStorage(link: LinkServer): string | undefined {
  const missing = missingStorage(link);
  return missing.length === 0 ? undefined : `the cluster is waiting for ${missing.join(', ')}`;
}

function ordersOf(role: NodeRole, link: LinkServer, keys: ClusterKeys): Orders {
  const { objectStore, secrets, domain = LOCAL_DOMAIN } = keys;
  if (role === 'safekeeper') return { objectStore };
  if (role === 'proxy') return {};
  const missing = describeMissingStorage(link);
  if (missing !== undefined) throw new StrataError('unavailable', missing);
  const { safekeeperGroups } = link;
  if (safekeeperGroups.length === 0)
    throw new StrataError('unavailable', 'the cluster is waiting for control to start');
  if (role === 'pageserver') return { objectStore, safekeeperGroups };
  return { safekeeperGroups, agent: { adminPassword: secrets.adminPassword, domain } };
}

/** Builds the control plane's configuration. Connection strings name a proxy that is up, if there is one. */
function controlConfig(options: ControlRunOptions, link: LinkServer, domain: string | undefined): ControlConfig {
  const proxy = () => {
    if (options.proxyAddress !== undefined) return options.proxyAddress;
    const proxies = link.nodes('proxy');
    return (proxies.find(({ state }) => state === 'up') ?? proxies[0])?.row;
  };
  return {
    get proxyHost() {
      return domain ?? proxy()?.host ?? LOOPBACK;
    },
    get proxyPort() {
      return proxy()?.port ?? DEFAULT_PORTS.proxy;
    },
    hasEndpointAddresses: false,
    hasEndpointNames: domain !== undefined,
    hasStandbys: true,
    pooledPort: undefined,
    domain: domain ?? LOCAL_DOMAIN,
    defaultPgVersion: defaultPgVersion(),
    availablePgVersions: availablePgVersions(),
    extensionBuilds: extensionBuilds(),
    suspendTimeoutSeconds: options.suspendTimeoutSeconds,
  };
}
