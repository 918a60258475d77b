/**
 * `strata run agent`. Its computes keep running, committing and reading pages while the control plane is unreachable.
 */
import { openGateway } from '../../agent/gateway/gateway.ts';
import { type LocalAgent, startAgent } from '../../agent/main.ts';
import type { CertificateSource } from '../../api/certificates.ts';
import type { NodeRunOptions } from '../../api/cluster-options.ts';
import type { SqlAnswer } from '../../api/control.ts';
import { withConfinementVariables } from '../../api/settings/confinement.ts';
import { backpressureLimits } from '../../api/settings/backpressure-limits.ts';
import { DiskMonitor } from '../../base/disk/disk-monitor.ts';
import { DiskReserve } from '../../base/disk/disk-reserve.ts';
import { resolveHost } from '../../base/net/resolver.ts';
import type { Certificate } from '../../base/trust/certificate.ts';
import type { TimelineTokens } from '../../base/trust/credentials.ts';
import { provideInstallation } from '../../compute/process/installation.ts';
import {
  freeSegments,
  makeSharedMemoryDir,
  removeSharedMemoryDir,
  sharedMemoryDirOf,
} from '../../compute/process/shared-memory.ts';
import { startStorageRelay, type StorageRelay } from '../../compute/relay/storage-relay.ts';
import { Confinement } from '../../compute/confinement/confinement.ts';
import { Installations } from '../../compute/process/installations.ts';
import { provideLocale } from '../../compute/process/provided-locale.ts';
import { ShimLibrary } from '../../compute/shim/library.ts';
import { TimelineCredentials } from '../../compute/timeline-credentials.ts';
import { HeldUnlogged } from '../../compute/wal/held-unlogged.ts';
import { LeaseFiles } from '../../compute/wal/lease-files.ts';
import { computeMetrics, COMPUTES_MAX } from '../../orchestration/metrics.ts';
import { loadNativeSockets } from '../../proxy/native/native.ts';
import { AgentService } from '../agents/agent-service.ts';
import { AgentStorage } from '../agents/agent-storage.ts';
import { cutOffCheck } from '../agents/cut-off.ts';
import { logCopier } from '../agents/log-copier.ts';
import { UnloggedReporter } from '../agents/unlogged-reporter.ts';
import type { ControlLink } from '../link/control-link.ts';
import type { Probe } from '../link/prober.ts';
import { type Orders, secondAddress } from '../link/protocol.ts';
import { walProbe } from './node-probes.ts';
import { type Node, openNode } from './node.ts';
import { LOGS_TO_STDERR, type RoleContext, type RunningRole } from './role.ts';

const QUESTION_TIMEOUT_MS = 3600_000;
const CERTIFICATE_CHECK_MS = 12 * 3600_000;

export async function startClusterAgent(options: NodeRunOptions, context: RoleContext): Promise<RunningRole> {
  const { cleanup } = context;
  const node = await openNode(options, context);
  const { link, directory, log } = node;
  const held = new HeldUnlogged(directory.computesDir, log);
  const unlogged = new UnloggedReporter(link, held, log);
  const { name, orders } = await node.joined();
  const disk = new DiskMonitor([directory.path, directory.computesDir], new DiskReserve(directory.path), log);
  disk.start();
  cleanup.add(() => disk.close());
  // Register the gateway's cleanup early, so that it runs after the computes have stopped. Their last messages must
  // still reach their clients.
  let closeGateway: (() => Promise<void>) | undefined;
  cleanup.add(() => closeGateway?.());
  const relay = await startStorageRelay({ identity: link.identity, log });
  cleanup.add(() => relay.close());
  const storage = new AgentStorage(link, relay);
  cleanup.add(() => storage.pageserver.close());
  // Resolve the safekeepers' host names now, so that the first wake finds them cached.
  for (const [, { host }] of orders.safekeeperGroups!.flatMap(({ addresses }) => addresses))
    resolveHost(host).catch(() => {});
  const stopped = new AbortController();
  cleanup.add(() => stopped.abort());
  const agent = await startLocalAgent(options, { ...node, disk, relay, storage, held }, orders, context);
  agent.computes.onQuestion(async (endpointId, question, signal) => {
    const { result } = await link.call(
      question.kind === 'nodes' ? 'computeNodes' : 'question',
      { endpointId, question },
      { signal, timeoutMs: QUESTION_TIMEOUT_MS },
    );
    return result as SqlAnswer;
  });
  const service = new AgentService({
    agent,
    isDiskFull: () => disk.level !== 'ok',
    notify: () => link.sendHeartbeat(),
    beforeReply: () => unlogged.confirm(),
    onStart: LOGS_TO_STDERR ? logCopier(directory.logsDir, stopped.signal) : undefined,
  });
  const gateway = await openGateway({
    ...{ name, host: options.listenHost, port: options.port, rpcPort: secondAddress('agent', options).port },
    ...{ identity: link.identity, agent, isCutOff: cutOffCheck(link), log },
    sockets: await loadNativeSockets([directory.path, directory.runDir]),
  });
  closeGateway = () => gateway.close();
  node.offer({
    methods: gateway.methods,
    workDir: directory.computesDir,
    probes: [commitProbe(agent)],
    services: { ...service.services, storage },
    report: () => service.report(),
    metrics: () => computeMetrics([...agent.computes.all].slice(0, COMPUTES_MAX)),
  });
  // At shutdown, this stops the control plane from starting new computes here while the running ones are suspended.
  cleanup.add(() => unlogged.stop(agent.computes));
  return { isReady: () => link.isAnnounced };
}

function commitProbe({ computes }: LocalAgent): Probe {
  const waiting = () =>
    [...computes.all.values()].flatMap((compute) => {
      const lsn = 'unacknowledgedLsn' in compute ? compute.unacknowledgedLsn : undefined;
      return lsn === undefined ? [] : [[compute.spec.endpointId, lsn] as const];
    });
  return walProbe(waiting, (id) => `commits of endpoint ${id} wait, because the safekeepers acknowledge no WAL`);
}

interface AgentParts extends Node {
  readonly disk: DiskMonitor;
  readonly relay: StorageRelay;
  readonly storage: AgentStorage;
  readonly held: HeldUnlogged;
}

async function startLocalAgent(
  options: NodeRunOptions,
  { link, directory, user, disk, relay, storage, held, log }: AgentParts,
  orders: Orders,
  { cleanup, progress, signal }: RoleContext,
): Promise<LocalAgent> {
  const { pgBinDir, computeMemoryBytes: memoryLimitBytes, computeDiskBytes: diskLimitBytes } = options;
  const { identity, safekeeperGroups } = link;
  const isInPod = options.podIdentityDir !== undefined;
  const { adminPassword, domain } = orders.agent!;
  const domains = [domain];
  // Update the domain name each time the agent joins the control plane, because a new leader may have a different one.
  link.on('join', (welcome) => (domains[0] = welcome.orders.agent!.domain));
  const chosen = await provideInstallation(pgBinDir === undefined ? {} : { pgBinDir }, progress, signal);
  const installations = new Installations(chosen, user, directory.runDir, progress);
  cleanup.add(() => installations.close());
  void provideLocale(progress);
  const shim = await ShimLibrary.open(directory.libraryDirs, {
    installation: await installations.of(chosen.pgVersion),
    user,
  });
  const confinement = await Confinement.open({
    ...withConfinementVariables(options.confinement),
    ...{ libraryDirs: directory.libraryDirs, user, dataDirectory: directory.path },
    hidden: [directory.path, directory.runDir],
    ownBinDir: pgBinDir === undefined ? undefined : (await installations.of(chosen.pgVersion)).binDir,
    isOwnBuild: (binDir) => installations.isOwn(binDir),
  });
  cleanup.add(() => confinement.close());
  log.info({ confinement: confinement.status }, `confinement level ${confinement.status.level}`);
  const secret = Buffer.from(link.file.secret);
  // Revoke the leases of the primaries that this agent's previous run left behind. Their files must be read before the
  // shared memory directory is emptied below.
  const leases = new LeaseFiles(sharedMemoryDirOf(directory.path, secret));
  // Free the System V shared memory segments of the previous run. In a pod, they survive when the container is killed.
  if (isInPod) await freeSegments(sharedMemoryDirOf(directory.path, secret));
  const sharedMemoryDir = makeSharedMemoryDir(directory.path, secret);
  cleanup.add(() => removeSharedMemoryDir(sharedMemoryDir));
  const fetch = async (timelineId: string) =>
    (await link.call('timelineTokens', { timelineId })).result as TimelineTokens;
  const environment = {
    ...{ user, shim, sharedMemoryDir, isInPod, leases, confinement, adminPassword },
    ...{ pageserver: storage.pageserver, pageAddress: relay.pageAddress, relay },
    // This field requires a value, so pass the first safekeeper group as a placeholder. Each compute actually uses the
    // safekeeper group of its project.
    safekeepers: safekeeperGroups[0]!,
    allowedExtensions: options.allowedExtensions,
    backpressure: backpressureLimits(options.walLimitBytes),
    tokens: new TimelineCredentials({ fetch, identity, log }),
  };
  const certificates = certificatesOver(link);
  const config = { dataDirectory: directory.path, directory, disk, installations, certificates, environment };
  return startAgent(
    { ...config, domains, isInPod, memoryLimitBytes, diskLimitBytes, clusterStorage: storage, held, progress, log },
    cleanup,
  );
}

function certificatesOver(link: ControlLink): CertificateSource {
  return {
    for: async (names) => (await link.call('computeCertificate', { names })).result as Certificate,
    watch: (listener) => void setInterval(listener, CERTIFICATE_CHECK_MS).unref(),
  };
}
