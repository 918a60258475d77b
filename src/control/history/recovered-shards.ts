/**
 * Brings the shards of a branch to one point after a recovery from the object store, in which the WAL of each shard may
 * end at another moment. The recovery disables the branch's endpoints, and records the time up to which all shards are
 * complete. If it has a later commit or layout, the branch is restored to that time, and its backup keeps the rest.
 * The endpoints are enabled afterwards. Each step can be repeated after a crash.
 */
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import type { BranchParts } from '../branches/branch-parts.ts';
import { formatTimestampUs } from '../core/timestamps.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { Settings } from '../metadata/settings.ts';
import { lastLayout, servingShards } from '../metadata/shard-layouts.ts';
import { restoreBranch } from './restores.ts';

export interface UnalignedBranch {
  readonly branchId: string;
  readonly completeAtMs: number;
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
  return layout?.sourceTimelineId === null && layout.sinceUs > timeUs;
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

async function alignBranch(parts: BranchParts, { branchId, completeAtMs, endpointIds }: UnalignedBranch) {
  const { context, branches, endpoints } = parts;
  const { metadata } = context;
  const home = branches.find(branchId);
  // A user who has enabled an endpoint has accepted the branch as it is, and may have written to it.
  const isClosed = () => endpoints.records.ofBranch(branchId).every(({ disabled }) => disabled === 1);
  if (home !== undefined && (await hasChangedAfter(parts, home, completeAtMs * 1000)) && isClosed()) {
    await restoreBranch(parts, home.project_id, branchId, {
      source_branch_id: branchId,
      source_timestamp: formatTimestampUs(completeAtMs * 1000),
    });
  }
  metadata.transaction(() => {
    for (const id of endpointIds) metadata.update('endpoints', id, { disabled: 0 });
    const others = unalignedBranches(metadata).filter((each) => each.branchId !== branchId);
    setUnalignedBranches(metadata, others);
  });
}

async function hasChangedAfter(parts: BranchParts, home: BranchRow, timeUs: number): Promise<boolean> {
  const { metadata, storage } = parts.context;
  if (hasLayoutAfter(metadata, home, timeUs)) return true;
  const lastCommitUs = async ({ timeline_id: id }: BranchRow): Promise<number> =>
    (await storage.timestampOfLsn(id, await storage.headLsn(id))) ?? 0;
  return Math.max(...(await Promise.all([home, ...servingShards(metadata, home)].map(lastCommitUs)))) > timeUs;
}
