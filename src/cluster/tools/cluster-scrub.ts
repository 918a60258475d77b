/**
 * Scrub of a cluster. The control plane checks the offloaded WAL, and each pageserver checks its projects, one at a
 * time. A project that moves or fails over meanwhile is checked again on its new pageserver.
 *
 * A pageserver deletes orphans only if the control plane confirms its generation after it has read the index. Any later
 * attachment then starts from that index or a newer one, and neither refers to the orphans.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { type Attachment, notAttached, TEMPLATE_ID_PREFIX, TEMPLATE_TENANT_ID } from '../../api/cluster/attachments.ts';
import { toStorageReply } from '../../api/cluster/storage-tools.ts';
import type { ListedTimeline } from '../../api/pageserver.ts';
import { addressesOf, type SafekeeperGroups } from '../../api/safekeeper-set.ts';
import type { Finding, ScrubReport, ScrubRequest } from '../../api/scrub.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Token } from '../../base/trust/credentials.ts';
import type { Issuer } from '../../base/trust/issuer.ts';
import type { Settings } from '../../control/metadata/settings.ts';
import { ORPHAN_AGE_MS } from '../../pageserver/remote/timeline-objects.ts';
import { scrubOffloadedWal } from '../../orchestration/admin/scrub.ts';
import { joinReports } from '../../orchestration/admin/scrub-reports.ts';
import { openBucket } from '../backups/backup-service.ts';
import { rebuiltLogsOf } from '../backups/loaded-wal.ts';
import type { ClusterNode } from '../link/cluster-node.ts';
import type { LinkServer } from '../link/link-server.ts';
import { type ClusterObjectStore, formatAddress } from '../link/protocol.ts';
import type { AttachmentTable } from '../pageservers/attachment-table.ts';
import type { ClusterPageservers } from '../pageservers/cluster-pageservers.ts';
import type { RoutedCall } from '../pageservers/routes.ts';
import type { ScrubService } from './scrub-service.ts';

export interface ClusterScrubOptions {
  readonly link: LinkServer;
  readonly identity: Token;
  readonly issuer: Issuer;
  readonly attachments: AttachmentTable;
  readonly pageservers: ClusterPageservers;
  readonly groups: SafekeeperGroups;
  readonly settings: Settings;
  readonly objectStore: ClusterObjectStore;
}

const MOVE_POLL_MS = 200;

export async function scrubCluster(options: ClusterScrubOptions, request: ScrubRequest): Promise<ScrubReport> {
  const { attachments, pageservers, groups, identity: token } = options;
  const { timelineIds, seed } = request;
  const store = await openBucket(options.objectStore);
  const tenantIds = () => new Set(timelineIds?.map((id) => attachments.tenantOf(id)) ?? attachments.rows.keys());
  const listing = { listTimelines: () => pageservers.listTimelines(tenantIds()) };
  const wal = await scrubOffloadedWal(request, listing, {
    store,
    safekeepers: groups.all().flatMap(({ current }) => addressesOf(current).map((address) => ({ address, token }))),
    rebuilt: new Set(rebuiltLogsOf(options.settings).map(({ timelineId }) => timelineId)),
  });
  const reports = timelineIds === undefined ? await scrubTemplates(options, request) : [];
  for (const tenantId of tenantIds()) {
    try {
      if (attachments.rows.has(tenantId)) reports.push(await scrubProject(options, request, tenantId));
    } catch (error) {
      if (attachments.rows.has(tenantId)) throw error; // Ignore the error if the project was deleted during the scrub.
    }
  }
  const unfinishedRemoved = request.deleteOrphans ? await store.removeUnfinished(ORPHAN_AGE_MS) : 0;
  return joinReports({ seed, objectStore: store.description }, [...reports, wal, { unfinishedRemoved }]);
}

/**
 * Makes each pageserver check its copies of the template timelines. No single pageserver owns a template, so none of
 * their objects is reported or deleted as an orphan.
 */
async function scrubTemplates(options: ClusterScrubOptions, request: ScrubRequest): Promise<ScrubReport[]> {
  const reports: ScrubReport[] = [];
  for (const node of options.pageservers.up()) {
    const client = options.pageservers.routes.clientOf(node.row);
    const place = { tenantId: TEMPLATE_TENANT_ID, generation: 0, node, call: client.call.bind(client) };
    const report = await scrubOn(options, { ...request, deleteOrphans: false }, place);
    reports.push({ ...report, orphans: [], remote: reports.length === 0 ? report.remote : { layers: 0, bytes: 0 } });
  }
  return reports;
}

function scrubProject(options: ClusterScrubOptions, request: ScrubRequest, tenantId: string): Promise<ScrubReport> {
  const { link, pageservers } = options;
  return pageservers.routes.run(tenantId, { signal: request.signal }, async (call, { generation, pageserver }) => {
    const node = link.nodes('pageserver').find(({ row }) => formatAddress(row) === formatAddress(pageserver));
    if (node === undefined) throw notAttached();
    try {
      return await scrubOn(options, request, { tenantId, generation, node, call });
    } finally {
      // Make one more call to the pageserver, which fails if the project has moved or changed generation during the
      // scrub. The scrub's result is then invalid, and the scrub is retried on the project's next pageserver.
      await call('objectStoreStatus', {}).catch((error: unknown) => {
        throw toStrataError(error).code === 'unavailable' ? notAttached() : error;
      });
    }
  });
}

async function scrubOn(
  { attachments, pageservers, groups, issuer }: ClusterScrubOptions,
  request: ScrubRequest,
  { tenantId, generation, node, call }: Attachment & { readonly node: ClusterNode; readonly call: RoutedCall },
): Promise<ScrubReport> {
  const tenantOf = (id: string) =>
    id.startsWith(TEMPLATE_ID_PREFIX) ? TEMPLATE_TENANT_ID : attachments.findTenant(id);
  const branches = request.branches.filter(({ timelineId }) => tenantOf(timelineId) === tenantId);
  const listed = ((await call('listTimelines', {})).result as ListedTimeline[]).filter(
    (each) => (each.kind === 'loaded' ? each.tenantId : tenantOf(each.timelineId)) === tenantId,
  );
  const report = await node.invocations.service<ScrubService>('scrub').run({
    ...request,
    tenantId,
    generation,
    branches,
    known: new Set([...branches, ...listed].map(({ timelineId }) => timelineId)),
    walAccess: async (timelineId) => {
      if (tenantOf(timelineId) !== tenantId)
        throw new StrataError('forbidden', `timeline ${timelineId} is not being scrubbed`);
      return {
        addresses: addressesOf(groups.of(timelineId).current),
        token: (await issuer.timelineTokens(timelineId)).read,
      };
    },
    call: async (method, params, timeoutMs) =>
      toStorageReply(await call(method, params, timeoutMs === undefined ? {} : { timeoutMs })),
    confirmDeletion: async () => {
      // Wait for any move of the project to finish, because the previous pageserver still reads its layers until then.
      while (pageservers.attachments.isMoving(tenantId))
        await sleep(MOVE_POLL_MS, undefined, { signal: request.signal });
      if (!attachments.isLatest(generation, tenantId)) throw notAttached();
    },
    onProgress: async (text) => request.onProgress(`${node.name}: ${text}`),
  });
  const withHost = (each: Finding): Finding =>
    each.where === 'local' ? { ...each, name: `${node.name}:${each.name}` } : each;
  return { ...report, findings: report.findings.map(withHost), repaired: report.repaired.map(withHost) };
}
