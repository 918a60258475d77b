/**
 * Connects a cluster's control plane to its storage and agents, reusing the components of the single-machine platform.
 */
import { WalSealer } from '../../agent/wal-sealer.ts';
import type { CertificateSource } from '../../api/certificates.ts';
import type { ControlRunOptions } from '../../api/cluster-options.ts';
import type { ComputeSpec } from '../../api/control.ts';
import type { HoldShards } from '../../api/backups.ts';
import type { ServedBackups } from '../../api/cluster/backups.ts';
import type { StorageRoute } from '../../api/cluster/attachments.ts';
import type { SafekeeperGroups } from '../../api/safekeeper-set.ts';
import type { DiskMonitor } from '../../base/disk/disk-monitor.ts';
import { StrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { allow, type RpcMethod } from '../../base/net/rpc.ts';
import { within } from '../../base/time-limit.ts';
import type { Identity } from '../../base/trust/identity.ts';
import { sealWal } from '../../compute/wal/seal.ts';
import { db } from '../../control/metadata/query.ts';
import type { Settings } from '../../control/metadata/settings.ts';
import type { StoreOwnership } from '../../control/core/store-ownership.ts';
import type { Metadata } from '../../control/metadata/metadata.ts';
import { WalRepairer } from '../../orchestration/quorum/wal-repairer.ts';
import { StorageAdmin } from '../../orchestration/storage/storage.ts';
import type { AgentStorage } from '../agents/agent-storage.ts';
import { computesOf, ComputeTable, reportOf } from '../agents/compute-table.ts';
import { serveBackups } from '../backups/backup-service.ts';
import { beginLoadedWal, rebuiltLogsOf } from '../backups/loaded-wal.ts';
import { clusterUploader } from '../backups/metadata-upload.ts';
import type { ClusterNode } from '../link/cluster-node.ts';
import type { LinkServer } from '../link/link-server.ts';
import type { AttachmentTable } from '../pageservers/attachment-table.ts';
import { ClusterPageservers } from '../pageservers/cluster-pageservers.ts';
import { provideClusterTemplate } from '../pageservers/templates.ts';
import { watchCatchUp } from '../safekeepers/catch-up.ts';
import { ClusterSafekeepers } from '../safekeepers/cluster-safekeepers.ts';
import type { SafekeeperGroup } from '../safekeepers/safekeeper-group.ts';
import type { ClusterKeys } from './control-directory.ts';
import type { RoleContext } from './role.ts';

export interface ControlParts extends Pick<ClusterKeys, 'issuer' | 'secrets' | 'objectStore'> {
  readonly dataDirectory: string;
  readonly link: LinkServer;
  readonly metadata: Metadata;
  readonly identity: Identity;
  readonly settings: Settings;
  readonly attachments: AttachmentTable;
  /** TLS certificates for the servers that clients connect to. */
  readonly certificates: CertificateSource;
  readonly domain: string;
  readonly disk: DiskMonitor;
  readonly ownership: StoreOwnership | undefined;
  readonly log: Logger;
}

export interface ConnectedStorage {
  readonly storage: StorageAdmin;
  readonly table: ComputeTable;
  readonly pageservers: ClusterPageservers;
  readonly safekeepers: ClusterSafekeepers;
  /** Finds the safekeepers of a timeline. */
  readonly groups: SafekeeperGroups;
  /** Returns false for the timeline of a deleted branch. */
  readonly isInUse: (timelineId: string) => boolean;
  readonly serveBackups: (holdShards: HoldShards) => ServedBackups;
  /** Initializes the WAL of timelines loaded from a backup. Must finish before any compute starts. */
  readonly beginLoadedWal: () => Promise<void>;
  /** Starts to upload the metadata to the object store. */
  readonly startUploads: () => void;
  /** Starts WAL repair, which copies missed WAL to lagging safekeepers now and whenever a safekeeper reconnects. */
  readonly startRepairing: () => void;
}

/**
 * Timeout for telling an agent about a project's new pageserver. A slower agent gets the route with the reply to its
 * next heartbeat.
 */
const ANNOUNCE_TIMEOUT_MS = 2_000;

/** Connects to storage. All member safekeepers must have enrolled, but none has to be up. */
export function connectStorage(
  { replaceAfterSeconds, tls }: ControlRunOptions,
  parts: ControlParts,
  { cleanup, progress, signal, version }: RoleContext,
): ConnectedStorage {
  const { link, metadata, identity: token, secrets, settings, attachments, disk, log } = parts;
  const pageservers: ClusterPageservers = new ClusterPageservers({
    ...{ link, token, table: attachments, log },
    openGroups: () => safekeepers.openGroups(),
    awake: () => new Set(table.agentsByTenant().keys()),
    announce: (route) => announce(table, route),
  });
  const pageserver = pageservers.client;
  const healers = new Map<SafekeeperGroup, WalRepairer>();
  const onGroup = (group: SafekeeperGroup): void => {
    const repairer = new WalRepairer({ safekeepers: group, pageserver, token, log });
    healers.set(group, repairer);
    cleanup.add(() => repairer.close());
  };
  const safekeepers = new ClusterSafekeepers({ link, metadata, pageserver, token, replaceAfterSeconds, onGroup, log });
  cleanup.add(() => safekeepers.close());
  cleanup.add(() => pageservers.close());
  const groups: SafekeeperGroups = {
    all: () => safekeepers.groups,
    of: (timelineId) => {
      // A project template's timeline belongs to no project and has no WAL. Its safekeeper group does not matter, so
      // use group 1.
      const tenantId = attachments.findTenant(timelineId);
      return safekeepers.group(tenantId === undefined ? 1 : pageservers.safekeeperGroupOf(tenantId));
    },
  };
  const table = connectAgents(parts, { pageservers, groups }, (id) => storage.headLsn(id), cleanup);
  link.serve({
    drain: allow(['pageserver'], async (_params: object, context) => {
      await pageservers.attachments.drain(link.nodeOf(context).name);
      return { result: null };
    }),
  });
  const storage: StorageAdmin = new StorageAdmin({
    ...{ pageserver, safekeepers: groups, token, dataDirectory: parts.dataDirectory, reserve: disk.reserve, log },
    rebuiltLogs: () => rebuiltLogsOf(settings),
    commitLsnOf: (timelineId) => table.commitLsnOf(timelineId),
    mayLosePrimaries: true,
    provideTemplate: (pgVersion, pgBuild) =>
      provideClusterTemplate(
        { pageservers, settings, adminPassword: secrets.adminPassword, progress },
        pgVersion,
        pgBuild,
      ),
  });
  cleanup.add(() => storage.close());
  const packages = () => link.nodes('agent').flatMap((node) => reportOf(node)?.packages ?? []);
  const uploader = clusterUploader({ ...parts, groups, token, packages, tls, strataVersion: version });
  storage.uploads = uploader;
  cleanup.add(() => uploader?.close());
  const isInUse = (timelineId: string): boolean => metadata.has(liveBranchOf(timelineId));
  return {
    ...{ storage, table, pageservers, safekeepers, groups, isInUse },
    serveBackups: (holdShards) => serveBackups({ ...parts, pageserver, storage, version, holdShards }),
    beginLoadedWal: () =>
      beginLoadedWal({ ...parts, safekeepers: safekeepers.group(1), pageserver, token, progress, signal }),
    startUploads: () => uploader?.start(),
    startRepairing: () => {
      for (const repairer of healers.values()) void repairer.repairSoon();
      const watch = (node: ClusterNode): void => void watchCatchUp(node, { safekeepers, token, isInUse });
      link
        .nodes('safekeeper')
        .filter((node) => node.state === 'up')
        .forEach(watch);
      link.on('up', (node) => {
        if (node.row.role !== 'safekeeper') return;
        watch(node);
        const group = safekeepers.groupWith(node.row.number);
        if (group !== undefined) void healers.get(group)!.repairSoon();
      });
    },
  };
}

function liveBranchOf(timelineId: string) {
  return db.selectFrom('branches').select('id').where('timeline_id', '=', timelineId).where('deleted_at', 'is', null);
}

function connectAgents(
  parts: ControlParts,
  { pageservers, groups }: Pick<ConnectedStorage, 'pageservers' | 'groups'>,
  headLsn: StorageAdmin['headLsn'],
  cleanup: RoleContext['cleanup'],
): ComputeTable {
  const { link, metadata, identity: token, issuer, log } = parts;
  const closing = new AbortController();
  cleanup.add(() => closing.abort());
  const seal = async (timelineId: string, signal: AbortSignal): Promise<void> => {
    const agent = await table.holders.requiredAgentOf(timelineId);
    const storage = { pageserver: pageservers.client, safekeepers: groups.of(timelineId), token, log };
    if (agent === undefined) return sealWal(storage, timelineId, signal);
    // That agent has the last WAL of the held unlogged rows, which must precede the seal.
    const tokens = await issuer.timelineTokens(timelineId, agent.holder);
    const route = await pageservers.routeOf(parts.attachments.tenantOf(timelineId));
    await computesOf(agent).seal({ timelineId, tokens, route }, signal);
  };
  const table: ComputeTable = new ComputeTable({
    ...{ link, metadata, log },
    sealer: new WalSealer(seal, closing.signal, log),
    isRemoved: (timelineId) =>
      !metadata.has(db.selectFrom('branches').select('id').where('timeline_id', '=', timelineId)),
    headOf: async (timelineId) => pageservers.client.basebackup(timelineId, await headLsn(timelineId)),
    complete: async (spec, { holder }) => ({
      ...withoutAddresses(spec),
      tokens: await issuer.timelineTokens(spec.timelineId, holder),
      route: await pageservers.routeOf(spec.tenantId),
    }),
  });
  link.serve(agentMethods(parts, table));
  link.on('report', (agent) => {
    const settled = new Map(agent.session?.heartbeat?.settled);
    for (const { timelineId } of settled.size === 0 ? [] : table.givenTo(agent)) {
      groups.of(timelineId).settled(timelineId, settled.get(timelineId) ?? 0);
    }
  });
  link.routesOf = (agent) => {
    const tenantIds = [...new Set(table.givenTo(agent).map(({ tenantId }) => tenantId))];
    return tenantIds.flatMap((id) => (pageservers.attachments.isMoving(id) ? [] : (pageservers.routes.get(id) ?? [])));
  };
  return table;
}

async function announce(table: ComputeTable, route: StorageRoute): Promise<void> {
  const tell = (agent: ClusterNode) => agent.invocations.service<AgentStorage>('storage').follow(route);
  const agents = [...(table.agentsByTenant().get(route.tenantId) ?? [])];
  await Promise.allSettled(agents.map((agent) => within(ANNOUNCE_TIMEOUT_MS, tell(agent))));
}

/** RPC methods for agents. An agent gets tokens and certificates only for the computes assigned to it. */
function agentMethods(parts: ControlParts, table: ComputeTable): Record<string, RpcMethod> {
  const { link, metadata, issuer, certificates, domain } = parts;
  return {
    timelineTokens: allow(['agent'], async ({ timelineId }: { timelineId: string }, context) => {
      const node = link.nodeOf(context);
      if (!table.givenTo(node).some((compute) => compute.timelineId === timelineId)) {
        throw new StrataError('forbidden', `${node.name} has no compute of timeline ${timelineId}`);
      }
      return { result: await issuer.timelineTokens(timelineId, node.holder) };
    }),
    computeCertificate: allow(['agent'], async ({ names }: { names: readonly string[] }, context) => {
      const node = link.nodeOf(context);
      const given = table.givenTo(node);
      // Accept the host name of any endpoint in a project that this agent serves. A compute behind a load-balanced
      // endpoint needs a certificate for that endpoint's name as well as its own.
      const isGiven = (id: string): boolean =>
        given.some(({ endpointId }) => endpointId === id) ||
        given.some(({ projectId }) => projectId === metadata.byId('endpoints', id)?.project_id);
      const other = names.find((name) => !name.endsWith(`.${domain}`) || !isGiven(name.slice(0, -domain.length - 1)));
      if (other !== undefined) throw new StrataError('forbidden', `${node.name} has no compute named ${other}`);
      return { result: await certificates.for(names) };
    }),
  };
}

/**
 * Returns the compute's specification without the endpoints' loopback addresses, which are used only on a single
 * machine.
 */
function withoutAddresses({ address: _address, replicaOf, ...spec }: ComputeSpec): ComputeSpec {
  return replicaOf === undefined ? spec : { ...spec, replicaOf: { endpointId: replicaOf.endpointId } };
}
