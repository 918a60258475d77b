/** Control's view of the storage and the agents of a cluster, put together from the parts that one machine uses. */
import { WalSealer } from '../../agent/wal-sealer.ts';
import type { CertificateSource } from '../../api/certificates.ts';
import type { ControlRunOptions } from '../../api/cluster-options.ts';
import type { ComputeSpec, Storage } from '../../api/control.ts';
import { PageserverClient } from '../../api/pageserver.ts';
import type { DiskMonitor } from '../../base/disk/disk-monitor.ts';
import { StrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { allow, type RpcMethod } from '../../base/net/rpc.ts';
import type { Identity } from '../../base/trust/identity.ts';
import { sealWal } from '../../compute/wal/seal.ts';
import type { Settings } from '../../control/state/settings.ts';
import type { State } from '../../control/state/state.ts';
import { WalHealer } from '../../platform/quorum/wal-healer.ts';
import { ClusterStorage } from '../../platform/storage/storage.ts';
import { ComputeTable } from '../agents/compute-table.ts';
import type { LinkServer } from '../link/link-server.ts';
import { ClusterSafekeepers } from '../safekeepers/cluster-safekeepers.ts';
import { unsupported } from './control-admin.ts';
import type { ClusterKeys } from './control-directory.ts';
import type { TemplateService } from './pageserver.ts';
import type { RoleContext } from './role.ts';

export interface ControlParts extends Pick<ClusterKeys, 'issuer' | 'secrets'> {
  readonly link: LinkServer;
  readonly state: State;
  readonly identity: Identity;
  readonly settings: Settings;
  /** For servers that clients connect to. */
  readonly certificates: CertificateSource;
  readonly domain: string;
  readonly disk: DiskMonitor;
  readonly log: Logger;
}

/** The pageserver and all safekeepers must have enrolled. None of them has to be up. */
export function connectStorage(
  { replaceAfterSeconds }: ControlRunOptions,
  parts: ControlParts,
  { cleanup, progress }: RoleContext,
): { readonly storage: Storage; readonly table: ComputeTable; readonly safekeepers: ClusterSafekeepers } {
  const { link, state, identity: token, issuer, secrets, settings, disk, log } = parts;
  const node = link.nodes('pageserver')[0]!;
  const pageserver = new PageserverClient({ host: node.row.host, port: node.row.port, token });
  cleanup.add(() => pageserver.close());
  const safekeepers = new ClusterSafekeepers({ link, settings, pageserver, token, replaceAfterSeconds, log });
  cleanup.add(() => safekeepers.close());
  const closing = new AbortController();
  cleanup.add(() => closing.abort());
  const seal = (timelineId: string, signal: AbortSignal) =>
    sealWal({ pageserver, safekeepers, token, log }, timelineId, signal);
  const table = new ComputeTable({
    ...{ link, state, log },
    sealer: new WalSealer(seal, closing.signal, log),
    complete: async (spec) => ({ ...withoutAddresses(spec), tokens: await issuer.timelineTokens(spec.timelineId) }),
  });
  link.serve(agentMethods(parts, table));
  link.on('report', (agent) => {
    const settled = new Map(agent.session?.heartbeat?.settled);
    for (const { timelineId } of settled.size === 0 ? [] : table.givenTo(agent)) {
      safekeepers.settled(timelineId, settled.get(timelineId) ?? 0);
    }
  });
  const healer = new WalHealer({ safekeepers, pageserver, token, log });
  cleanup.add(() => healer.close());
  const storage = new ClusterStorage({
    ...{ pageserver, safekeepers, token, reserve: disk.reserve, progress, log },
    rebuiltLogs: () => [],
    commitLsnOf: (timelineId) => table.commitLsnOf(timelineId),
    mayLosePrimaries: true,
    createTemplate: (pgVersion) =>
      node.invocations
        .service<TemplateService>('templates')
        .create(pgVersion, secrets.adminPassword, (request) => pageserver.importTimeline(request)),
  });
  cleanup.add(() => storage.close());
  // The path would be read on the pageserver's host.
  storage.inspectImport = unsupported('"strata import --pgdata"', 'use "strata import --from"');
  return { storage, table, safekeepers };
}

/** An agent gets tokens and certificates only for the computes that control has given to it. */
function agentMethods(parts: ControlParts, table: ComputeTable): Record<string, RpcMethod> {
  const { link, state, issuer, certificates, domain } = parts;
  return {
    timelineTokens: allow(['agent'], async ({ timelineId }: { timelineId: string }, context) => {
      const node = link.nodeOf(context);
      if (!table.givenTo(node).some((compute) => compute.timelineId === timelineId)) {
        throw new StrataError('forbidden', `${node.name} has no compute of timeline ${timelineId}`);
      }
      return { result: await issuer.timelineTokens(timelineId) };
    }),
    computeCertificate: allow(['agent'], async ({ names }: { names: readonly string[] }, context) => {
      const node = link.nodeOf(context);
      const given = table.givenTo(node);
      // A compute of a replica set also has the name of the set's endpoint.
      const isGiven = (id: string): boolean =>
        given.some(({ endpointId }) => endpointId === id) ||
        given.some(({ projectId }) => projectId === state.byId('endpoints', id)?.project_id);
      const other = names.find((name) => !name.endsWith(`.${domain}`) || !isGiven(name.slice(0, -domain.length - 1)));
      if (other !== undefined) throw new StrataError('forbidden', `${node.name} has no compute named ${other}`);
      return { result: await certificates.for(names) };
    }),
  };
}

/** Endpoints have loopback addresses only on one machine. */
function withoutAddresses({ address: _address, replicaOf, ...spec }: ComputeSpec): ComputeSpec {
  return replicaOf === undefined ? spec : { ...spec, replicaOf: { endpointId: replicaOf.endpointId } };
}
