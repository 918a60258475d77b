/**
 * Fills a masked branch with a new copy of its source. The copy is built in a temporary branch that users cannot see,
 * on a timeline that starts from the template and so shares no page or WAL with the source. The two branches swap
 * timelines only when the copy is complete.
 */
import type { Job } from '../../api/jobs/job.ts';
import type { ComputeSpec } from '../../api/control.ts';
import type { MaskJob, MaskOutcome, MaskWatcher } from '../../api/masker/masker.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import type { MaskParts, SourceState } from './mask-records.ts';

/** What a full copy and an incremental refresh both need. */
export interface Refresh {
  readonly branch: BranchRow;
  readonly state: SourceState;
  readonly job: MaskJob;
  readonly running: Job;
  readonly watcher: MaskWatcher;
  /** Called in the transaction that makes the new state visible. No state before `firstLsn` has its changes. */
  readonly onWritten: (outcome: MaskOutcome, firstLsn: number) => void;
}

export async function copyInFull(parts: MaskParts, copy: Refresh): Promise<MaskOutcome> {
  const { context, catalog, branches, endpoints } = parts;
  const { metadata } = context;
  const { branch, state } = copy;
  using scope = branches.temporary.scope('mask');
  const original = await branches.createAt(state, scope.reserve());
  const staged = metadata.transaction(() => {
    const row = scope.insert(branch, { pg_version: original.pg_version, restricted: 0, copies_subscriptions: 0 });
    // Replace the source's credentials before they are copied, so that they never reach the masked history.
    for (const { id } of [original, row]) catalog.isolate(id, 'all', () => false);
    return row;
  });
  await copy.running.step('copy');
  const outcome = await fill(parts, original, staged, copy);
  const adopt = () => {
    const isFirst = branches.get(branch.project_id, branch.id).state === 'init';
    metadata.update('branches', branch.id, { state: 'ready' });
    swapTimelines(parts, branch, staged.id, 0);
    metadata.update('branches', branch.id, { copies_subscriptions: 0, ...(isFirst && { last_reset_at: null }) });
    catalog.store(metadata.byId('branches', branch.id)!, outcome.catalog);
    copy.onWritten(outcome, 0);
  };
  await endpoints.catalogSync.switchData(copy.running, [branch], () => Promise.resolve(), adopt);
  return outcome;
}

/**
 * Gives a masked branch the timeline of the temporary branch `hiddenId`. Its previous timeline is kept only for its
 * child branches. Call this in a transaction, while the masked branch's computes are stopped.
 */
export function swapTimelines(parts: MaskParts, branch: BranchRow, hiddenId: string, sharedUntilUs: number): void {
  parts.restores.exchangeHidden(branch, hiddenId, undefined, sharedUntilUs);
  parts.branches.remove(parts.context.metadata.byId('branches', hiddenId)!);
}

async function fill(parts: MaskParts, original: BranchRow, staged: BranchRow, copy: Refresh): Promise<MaskOutcome> {
  const { metadata, storage, computes, masker } = parts.context;
  const { wakes } = parts.endpoints.lifecycle;
  const from = specOf(parts, original.id);
  // The target begins as a template, so it needs no adoption even if the project's data was imported or followed.
  const { adoption: _, ...to } = specOf(parts, staged.id);
  const { tenantId, timelineId, pgVersion } = to;
  await storage.createTimeline({ tenantId, timelineId, pgVersion, ancestor: await storage.ensureTemplate(pgVersion) });
  try {
    const work = () => masker.fill(from, to, copy.job, copy.watcher);
    const outcome = await wakes.together(() => wakes.withMemory(from, () => wakes.withMemory(to, work)));
    await storage.endWrites(timelineId);
    // Start the masked branch's history at the end of the copy, so that no incomplete state can be read.
    metadata.update('branches', staged.id, { ancestor_lsn: await storage.headLsn(timelineId) });
    return outcome;
  } finally {
    for (const { endpointId } of [from, to]) await computes.kill(endpointId, true);
  }
}

/**
 * Specifies a compute that cannot connect to other servers, from which a user's function could fetch original values.
 * Its roles keep their LOGIN attribute, which the compute of a past state would otherwise remove.
 */
function specOf({ context: { metadata }, endpoints }: MaskParts, branchId: string): ComputeSpec {
  const branch = metadata.byId('branches', branchId)!;
  const spec = endpoints.specs.specOf(metadata.byId('projects', branch.project_id)!, branch, `ep-${branchId}`);
  const { logins: _, ...catalog } = spec.catalog!;
  return { ...spec, catalog, isIsolated: true };
}
