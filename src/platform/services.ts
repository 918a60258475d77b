/**
 * Configures and starts the child processes of a single-machine platform: the safekeepers, the pageserver and the
 * proxy.
 */
import { join } from 'node:path';
import { certificateMethods } from '../api/certificates.ts';
import type { Generations } from '../api/generations.ts';
import { walKeyMethods, type WalKeys } from '../api/wal-keys.ts';
import { PageserverClient } from '../api/pageserver.ts';
import type { ServiceAddress } from '../api/process-config.ts';
import type { WakeService } from '../api/wake.ts';
import { wakeMethods } from '../api/wake-rpc.ts';
import { addressesOf } from '../api/safekeeper-set.ts';
import { LOOPBACK } from '../base/net/addresses.ts';
import type { Cleanup } from '../base/process/cleanup.ts';
import { findCpus, SharedCpu } from '../base/process/cpu-affinity.ts';
import { type RpcMethod, serveRpc } from '../base/net/rpc.ts';
import { tunable } from '../base/process/tunable.ts';
import { Identity } from '../base/trust/identity.ts';
import { Issuer } from '../base/trust/issuer.ts';
import { keepFresh } from '../base/trust/renewal.ts';
import type { Role } from '../base/trust/scopes.ts';
import type { Logger } from '../base/log.ts';
import { nodesOf } from '../consensus/configuration.ts';
import { ADMIN_ROLE } from '../compute/process/settings.ts';
import { ChildRoles } from './host/child-roles.ts';
import type { Host } from './host/prepare-host.ts';
import type { StartOptions } from '../api/start-options.ts';
import { generationMethods, type Settings } from '../control/metadata/settings.ts';
import { type ChildService } from './host/child-service.ts';
import type { PlatformDirectory } from '../orchestration/host/platform-directory.ts';
import { servicePorts } from './host/ports.ts';
import type { PlatformStore } from './store/platform-store.ts';
import { chooseSafekeepers, directoryOf, Safekeepers } from './safekeepers.ts';
import { isInPostgres } from '../orchestration/host/metadata-location.ts';

export interface ServicesConfig {
  readonly options: StartOptions;
  readonly host: Host;
  readonly settings: Settings;
  readonly store: PlatformStore;
  /** The proxy's wake requests wait until this promise resolves. */
  readonly wakeService: Promise<WakeService & WalKeys>;
}

export interface Services {
  readonly children: ChildRoles;
  readonly safekeepers: Safekeepers;
  readonly pageserver: PageserverClient;
  readonly pageserverAddress: ServiceAddress;
  /** Address of the page service, from which computes read pages. */
  readonly pageAddress: ServiceAddress;
  /** Address at which child processes call the supervisor. */
  readonly supervisor: ServiceAddress;
  readonly issuer: Issuer;
  /** The supervisor's credentials for calls to the other services. Their token has the scope `control`. */
  readonly token: Identity;
  /** The compute agent's own credentials and pageserver client. The agent runs in the supervisor's process. */
  readonly agent: { readonly identity: Identity; readonly pageserver: PageserverClient };
  readonly processors: SharedCpu | undefined;
}

/**
 * The lifetime of the tokens with which the platform's processes authenticate to each other. It is a year, so that they
 * are still valid when the machine resumes from a long sleep. The tokens never leave the machine.
 */
const TOKEN_SECONDS = 365 * 24 * 3600;

/** Starts the safekeepers and the pageserver in parallel. Resolves when they are ready. */
export async function startStorageServices(config: ServicesConfig, cleanup: Cleanup): Promise<Services> {
  const { options, host, settings, wakeService } = config;
  const { directory, secrets, pooledPort, log } = host;
  const few = findCpus();
  const cpus = few === undefined ? undefined : new SharedCpu(few, log);
  const lifetimeMs = tunable('TOKEN_SECONDS', TOKEN_SECONDS) * 1000;
  const issuer = new Issuer({ secret: secrets.platformSecret, lifetimeMs });
  const token = await ownIdentity(issuer, 'control', log, cleanup);
  const server = await serveRpc({
    host: LOOPBACK,
    port: 0,
    identity: token,
    methods: supervisorMethods({ generations: settings, wakeService, certificateFor: host.certificateFor }),
  });
  cleanup.add(() => server.close());
  const nodes = nodesOf(chooseSafekeepers(settings, directory.path, options.safekeeperCount));
  const clientPorts = [options.pgPort, options.httpPort, ...(pooledPort === undefined ? [] : [pooledPort])];
  const ports = await servicePorts(directory.path, LOOPBACK, Math.max(...nodes), clientPorts);
  const children = new ChildRoles({
    issuer,
    logsDir: directory.logsDir,
    processors: cpus,
    isPlatformStopping: () => cleanup.isRunning,
    log,
  });
  cleanup.add(() => children.stop());
  config.store.watch((place) => children.followStore(place));
  const supervisor = { host: LOOPBACK, port: server.port };
  const pageserverAddress = { host: LOOPBACK, port: ports.rpcPort };
  const pageserver = new PageserverClient({ ...pageserverAddress, token });
  cleanup.add(() => pageserver.close());
  const identity = await ownIdentity(issuer, 'agent', log, cleanup);
  const agent = { identity, pageserver: new PageserverClient({ ...pageserverAddress, token: identity }) };
  cleanup.add(() => agent.pageserver.close());
  const safekeepers = createSafekeepers(config, { children, pageserver, supervisor, token });
  const services: Services = {
    children,
    safekeepers,
    pageserver,
    pageserverAddress,
    pageAddress: { host: LOOPBACK, port: ports.pagePort },
    supervisor,
    issuer,
    token,
    agent,
    processors: cpus,
  };
  await Promise.all([
    safekeepers.start(new Map(nodes.map((nodeId) => [nodeId, ports.safekeeperPorts[nodeId - 1]!]))),
    startPageserver(config, services),
  ]);
  // Tell the pageserver whenever the set of safekeepers changes. Ignore a failure, because a pageserver that restarts
  // gets the current set in its configuration.
  safekeepers.watch(() => void pageserver.setSafekeepers(addressesOf(safekeepers.current)).catch(() => {}));
  return services;
}

/**
 * Starts the proxy. At shutdown, it stops together with the storage services, after the computes, so that the computes'
 * last messages still reach their clients.
 */
export function startProxy(
  { pgPort }: StartOptions,
  host: Host,
  { children, supervisor }: Services,
): Promise<ChildService> {
  const { proxyPlace, pooledPort, directory } = host;
  return children.start('proxy', () => ({
    ...proxyPlace,
    port: pgPort,
    ...(pooledPort === undefined ? {} : { pooledPort }),
    supervisor,
    refusedRoles: [ADMIN_ROLE],
    httpSocketPath: proxySocketPath(directory),
  }));
}

export function proxySocketPath(directory: PlatformDirectory): string {
  return join(directory.runDir, 'http.sock');
}

/** The RPC methods that the supervisor offers to its child processes. */
export function supervisorMethods(parts: {
  readonly generations: Generations;
  readonly wakeService: Promise<WakeService & WalKeys>;
  readonly certificateFor: Host['certificateFor'];
}): Record<string, RpcMethod> {
  return {
    ...generationMethods(parts.generations),
    ...wakeMethods(parts.wakeService),
    ...certificateMethods(parts.certificateFor),
    ...walKeyMethods(parts.wakeService),
  };
}

/** Issues and renews the credentials of a role that runs in this process. */
async function ownIdentity(issuer: Issuer, role: Role, log: Logger, cleanup: Cleanup): Promise<Identity> {
  const identity = new Identity(await issuer.credentials(role));
  const renew = async (): Promise<string> => {
    identity.update(await issuer.credentials(role));
    return identity.token;
  };
  cleanup.add(keepFresh(identity.token, renew, log));
  return identity;
}

function createSafekeepers(
  { host, settings, store }: ServicesConfig,
  { children, pageserver, supervisor, token }: Pick<Services, 'children' | 'pageserver' | 'supervisor' | 'token'>,
): Safekeepers {
  const { directory, progress, log } = host;
  const safekeepers: Safekeepers = new Safekeepers({
    settings,
    hasStateInPostgres: isInPostgres(directory.path),
    dataDir: directory.path,
    host: LOOPBACK,
    socketDir: directory.runDir,
    startProcess: (nodeId, port, socketPath, onFailure) =>
      children.start(
        'safekeeper',
        () => ({
          host: LOOPBACK,
          supervisor,
          nodeId,
          dataDir: directoryOf(directory.path, nodeId),
          port,
          socketPath,
          objectStore: store.place.url,
          storeAccess: store.place.access,
          isStoreHeld: store.place.isHeld,
          checksDisk: true,
          safekeeperCount: safekeepers.current.configuration.members.length,
        }),
        { id: nodeId, onFailure },
      ),
    pageserver,
    token,
    progress,
    log,
  });
  return safekeepers;
}

function startPageserver({ options, host, store }: ServicesConfig, services: Services): Promise<ChildService> {
  const { directory } = host;
  return services.children.start('pageserver', () => ({
    host: LOOPBACK,
    dataDir: join(directory.path, 'pageserver'),
    rpcPort: services.pageserverAddress.port,
    pagePort: services.pageAddress.port,
    libraryDirs: [directory.path, directory.runDir],
    safekeepers: addressesOf(services.safekeepers.current),
    objectStore: {
      ...store.place,
      supervisor: services.supervisor,
      ...(options.cacheBytes === undefined ? {} : { cacheBytes: options.cacheBytes }),
    },
  }));
}
