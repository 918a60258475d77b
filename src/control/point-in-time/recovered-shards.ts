/**
 * Brings the shards of a branch to one point after a recovery from the object store, in which the WAL of each shard may
 * end at another moment. The recovery disables the branch's endpoints, and records the time up to which all shards are
 * complete. If it has a later commit or layout, the branch is restored to that time, and its backup keeps the rest.
 * The endpoints are enabled afterwards. Each step can be repeated after a crash.
 */
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import type { BranchParts } from '../branches/branch-parts.ts';
import { type MergeRecord, startedMerges } from '../branches/merge-records.ts';
import { formatTimestampUs } from '../core/timestamps.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { Settings } from '../metadata/settings.ts';
import { lastLayout, servingShards, startUsOf, uncertainPeriodAt } from '../metadata/shard-layouts.ts';
import { restoreBranch } from './restores.ts';

export interface UnalignedBranch {
  readonly branchId: string;
  readonly completeAtMs: number;
  /** True if the disaster interrupted a merge that had begun to commit. */
  readonly isMerging?: boolean;
  /** The endpoints that the recovery has disabled. */
  readonly endpointIds: readonly string[];
}

const CONCURRENCY = 4;

export function unalignedBranches(metadata: Metadata): UnalignedBranch[] {
  return JSON.parse(new Settings(metadata).get('unaligned-branches') ?? '[]') as UnalignedBranch[];
}

export function setUnalignedBranches(metadata: Metadata, branches: readonly UnalignedBranch[]): void {
  new Settings(metadata).set('unaligned-branches', JSON.stringify(branches));
}

/** A later layout can rely on WAL that is lost, such as that of moved rows. The first layout of a copy moves none. */
export function hasLayoutAfter(metadata: Metadata, home: BranchRow, timeUs: number): boolean {
  const layout = lastLayout(metadata, home.timeline_id);
  return layout?.sourceTimelineId === null && startUsOf(layout) > timeUs;
}

/** A branch that cannot be aligned is logged, and stays disabled until a later call succeeds. */
export async function alignRecoveredShards(parts: BranchParts): Promise<void> {
  const { metadata, log } = parts.context;
  await forEachLimited(unalignedBranches(metadata), CONCURRENCY, (branch) =>
    alignBranch(parts, branch).catch((error: unknown) =>
      log.error({ err: error, ...branch }, 'could not bring the recovered shards to one point; retrying'),
    ),
  );
}

async function alignBranch(parts: BranchParts, { branchId, completeAtMs, isMerging, endpointIds }: UnalignedBranch) {
  const { context, branches, endpoints } = parts;
  const { metadata } = context;
  const home = branches.find(branchId);
  // A user who has enabled an endpoint has accepted the branch as it is, and may have written to it.
  const isClosed = () => endpoints.records.ofBranch(branchId).every(({ disabled }) => disabled === 1);
  let timeUs = completeAtMs * 1000;
  const isAhead = home !== undefined && (await hasChangedAfter(parts, home, timeUs));
  if (isAhead && isMerging) timeUs = await beforeStartedMergesUs(parts, home, timeUs);
  if (isAhead && isClosed()) {
    if (context.config.hasStandbys) timeUs = uncertainPeriodAt(metadata, home.timeline_id, timeUs)?.startUs ?? timeUs;
    await restoreBranch(parts, home.project_id, branchId, {
      source_branch_id: branchId,
      source_timestamp: formatTimestampUs(timeUs),
    });
  }
  metadata.transaction(() => {
    for (const id of endpointIds) metadata.update('endpoints', id, { disabled: 0 });
    const others = unalignedBranches(metadata).filter((each) => each.branchId !== branchId);
    setUnalignedBranches(metadata, others);
  });
}

/**
 * Lowers `timeUs` to before the commit of a merge without a recorded outcome. The time in the merge's record is too
 * late if the control plane's clock is ahead of the compute's.
 */
async function beforeStartedMergesUs({ context }: BranchParts, home: BranchRow, timeUs: number): Promise<number> {
  const { metadata, storage } = context;
  const { timeline_id: timelineId } = home;
  let beforeUs = timeUs;
  for (const { xid, record } of startedMerges(metadata, home)) {
    const { commitsLsn: lsn } = JSON.parse(record) as MergeRecord;
    if (lsn === undefined || (await storage.lsnForTimestamp(timelineId, beforeUs, false)) <= lsn) continue;
    // Without the WAL, the last commit before the merge is the latest safe one.
    const commitLsn = await storage.findCommits({ timelineId, lsn }, [xid]).then(
      (commits) => commits.get(xid)?.afterLsn,
      () => lsn,
    );
    const commitUs = commitLsn === undefined ? undefined : await storage.timestampOfLsn(timelineId, commitLsn);
    if (commitUs !== undefined) beforeUs = Math.min(beforeUs, commitLsn === lsn ? commitUs : commitUs - 1);
  }
  return Math.max(beforeUs, metadata.byId('projects', home.project_id)!.created_at * 1000);
}

async function hasChangedAfter(parts: BranchParts, home: BranchRow, timeUs: number): Promise<boolean> {
  const { metadata, storage } = parts.context;
  if (hasLayoutAfter(metadata, home, timeUs)) return true;
  const lastCommitUs = async ({ timeline_id: id }: BranchRow): Promise<number> =>
    (await storage.timestampOfLsn(id, await storage.headLsn(id))) ?? 0;
  return Math.max(...(await Promise.all([home, ...servingShards(metadata, home)].map(lastCommitUs)))) > timeUs;
}
