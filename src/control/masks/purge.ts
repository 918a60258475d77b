/**
 * Destroys what was derived from a masked branch under rules that were corrected since (rule-versions.ts).
 *
 * If the masked branch's own history has such a state, it is first copied again. One transaction then hides all other
 * holders of those rows. From then on nothing can read or recover them, and a restart resumes their removal.
 */
import type { BranchPoint } from '../../api/control.ts';
import type { MaskPurge, PurgedBranch, PurgeOptions } from '../../api/v2/masks/masks.ts';
import { StrataError } from '../../base/errors.ts';
import { Lineage } from '../access/lineage.ts';
import { originalsOf } from '../access/restriction.ts';
import { labelOf } from '../metadata/branch-labels.ts';
import { hasMaskedTimeline } from '../metadata/managed-branches.ts';
import { currentConsent } from '../core/consent.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';
import { maskedBranches, type MaskParts, storedReview, storedRules } from './mask-records.ts';
import type { MaskedBranches, RefreshOptions } from './masked-branches.ts';
import { correctedRules, ruleVersions } from './rule-versions.ts';
import { hasUnknownKind } from '../metadata/branch-kinds.ts';
import { isRemoved } from '../metadata/conditions.ts';
import { restoredIdOf } from '../access/restore-chains.ts';

interface PurgeSteps extends Pick<RefreshOptions, 'onProgress'> {
  /** Called for each branch and snapshot, in the transaction that destroys it. */
  readonly onDestroyed: (branch: PurgedBranch) => void;
}

export async function purgeDerived(
  parts: MaskParts & { readonly masks: MaskedBranches },
  branch: BranchRow,
  { preview: isPreview = false, all: isAll = false, confirmed_ids: confirmedIds }: PurgeOptions,
  { onProgress, onDestroyed }: PurgeSteps,
): Promise<Omit<MaskPurge, 'operations'> & { readonly operationIds: readonly string[] }> {
  const { metadata } = parts.context;
  const { origins, changedRules } = findOrigins(parts, branch, isAll);
  const plan = () => {
    const found = planPurge(metadata, branch, origins);
    const added = found.destroyed.find(({ id }) => confirmedIds?.includes(id) === false);
    if (added === undefined) return found;
    const problem = `${added.name} holds the rows too, but was not confirmed, so nothing was destroyed`;
    throw new StrataError('conflict', `${problem}: review the list again`);
  };
  const first = plan();
  const summary = { changed_rules: changedRules, copies_again: first.needsCopy };
  if (isPreview) return { ...summary, destroyed: first.destroyed, kept: first.kept, operationIds: [] };
  if (first.needsCopy) await parts.masks.refresh(branch, { isFull: true, consent: currentConsent(), onProgress });
  const { destroyed, kept, doomed } = plan();
  const operationIds = metadata.transaction(() => {
    const begun = doomed.map((each) => remove(parts, each));
    destroyed.forEach(onDestroyed);
    return begun;
  });
  return { ...summary, destroyed, kept, operationIds };
}

/** Finds the first states of the branch and its predecessors that had corrected rules or, with `isAll`, any rules. */
function findOrigins({ context: { metadata }, branches }: MaskParts, branch: BranchRow, isAll: boolean) {
  const rules = storedRules(metadata, branch.id)!;
  const rows = metadata.all(db.selectFrom('branches').selectAll().where('project_id', '=', branch.project_id));
  const ids = new Set([branch.id, ...predecessorsOf(metadata, branch, rows)]);
  const versions = ruleVersions(metadata, branch.project_id).filter((each) => ids.has(each.branch_id));
  const tables = storedReview(metadata, branch.id)?.tables ?? [];
  const corrected = versions.map((each) => correctedRules(each, rules, tables));
  const origins = versions.filter((_, at) => isAll || corrected[at]!.length > 0).map(pointOf);
  // The rules of a copy may not be recorded. Assume the worst of each such copy that has been replaced.
  const current = branches.points.schemaCopyOf(branch)?.timeline_id;
  const unrecorded = rows
    .filter((each) => hasMaskedTimeline(each) && each.timeline_id === each.ancestor_timeline_id)
    .filter((each) => originalsOf(metadata, each).some(({ id }) => ids.has(id)))
    .filter(({ timeline_id: id }) => !versions.some((each) => each.timeline_id === id && each.lsn === 0))
    .filter(({ timeline_id: id }) => isAll || id !== current);
  return { origins: [...origins, ...unrecorded.map(pointOf)], changedRules: [...new Set(corrected.flat())] };
}

/**
 * Returns the IDs of the deleted masked branches that had the same name or source. Deleting a masked branch and
 * creating it again is another way to correct a rule. `rows` are all branches of the project.
 */
function predecessorsOf(metadata: Metadata, branch: BranchRow, rows: readonly BranchRow[]): string[] {
  const sourceIdOf = ({ id }: BranchRow) => metadata.byId('masked_branches', id)?.source_branch_id;
  const sourceId = sourceIdOf(branch);
  const deleted = rows
    .filter((each) => each.deleted_at !== null && each.kind === 'branch' && sourceIdOf(each) !== undefined)
    .filter((each) => each.name === branch.name || (sourceId !== null && sourceIdOf(each) === sourceId));
  // Of a branch that was removed, only the rule versions remain. A merge may have preserved its rows.
  const states = rows.filter((each) => originalsOf(metadata, each).some(({ id }) => id === sourceId));
  const removed = ruleVersions(metadata, branch.project_id)
    .filter((version) => !rows.some(({ id }) => id === version.branch_id))
    .filter((version) => states.some((each) => each.timeline_id === version.source_timeline_id));
  return [...deleted.map(({ id }) => id), ...removed.map((each) => each.branch_id)];
}

function planPurge(metadata: Metadata, masked: BranchRow, origins: readonly BranchPoint[]) {
  // Skip the branches that are already being removed, and shards, which are removed with their branch.
  const holders = holdersThroughMasks(metadata, masked.project_id, origins)
    .filter((each) => !isRemoved(each))
    .filter((each) => each.kind !== 'shard');
  const others = holders.filter(({ id }) => id !== masked.id || masked.init_source !== 'masked');
  const kept = others.filter((each) => isListed(each) && reasonToKeep(each) !== undefined);
  const keptIds = new Set<string | null>(kept.map(({ id }) => id));
  const doomed = others.filter((each) => !keptIds.has(isListed(each) ? each.id : (each.copy_of ?? each.parent_id)));
  return {
    needsCopy: others.length < holders.length,
    doomed: doomed.toReversed(),
    destroyed: doomed.filter(isListed).map((each) => shapeOf(metadata, each)),
    kept: kept.map((each) => ({ ...shapeOf(metadata, each), reason: reasonToKeep(each)! })),
  };
}

/** Returns the holders of the rows, including masked copies of a holder, whose rules may keep the same values. */
function holdersThroughMasks(metadata: Metadata, projectId: string, first: readonly BranchPoint[]): BranchRow[] {
  const lineage = new Lineage(metadata, projectId);
  const copies = new Set([
    ...ruleVersions(metadata, projectId).map((each) => ({ from: each.source_timeline_id, into: pointOf(each) })),
    ...maskedBranches(metadata, projectId).map(({ branch, mask }) => ({
      from: mask.source_timeline_id,
      into: pointOf(branch),
    })),
  ]);
  for (const origins = [...first]; ;) {
    const holders = lineage.holdersOf(origins);
    const reached = new Set([...origins, ...holders.map(pointOf)].map(({ timelineId }) => timelineId));
    const next = [...copies].filter(({ from }) => from !== null && reached.has(from));
    if (next.length === 0) return holders;
    for (const copy of next) copies.delete(copy);
    origins.push(...next.map(({ into }) => into));
  }
}

/** Removes a branch permanently, and returns the ID of the deletion. Its remaining children move to its parent. */
function remove({ context: { metadata, operations }, branches }: MaskParts, { id }: BranchRow): string {
  const branch = metadata.byId('branches', id)!;
  if (hasUnknownKind(branch)) {
    throw new StrataError('conflict', `${branch.name} is of unknown kind, so nothing was destroyed: run strata doctor`);
  }
  if (branch.state !== 'ready') {
    const problem = `${labelOf(metadata, branch)} is still being created, so nothing was destroyed`;
    throw new StrataError('locked', `${problem}: try again in a moment`);
  }
  if (branch.deleted_at === null)
    operations.locks.check('deletion', { branchId: branches.ready(branch.project_id, id).id });
  branches.reassignChildren(branch);
  return branches.remove(branch);
}

function reasonToKeep(branch: BranchRow): MaskPurge['kept'][number]['reason'] | undefined {
  if (branch.restricted === 1) return 'restricted';
  if (branch.is_default === 1) return 'default';
  return branch.protected === 1 ? 'protected' : undefined;
}

function isListed(branch: BranchRow): boolean {
  return ['branch', 'snapshot'].includes(branch.kind);
}

function pointOf({ timeline_id: timelineId, lsn = 0 }: { timeline_id: string; lsn?: number }): BranchPoint {
  return { timelineId, lsn };
}

function shapeOf(metadata: Metadata, branch: BranchRow): PurgedBranch {
  const { id, name, holder: snapshotId, owner_name: owner } = branch;
  if (snapshotId !== null) return { id: snapshotId, name, kind: 'snapshot' };
  const isBackup = restoredIdOf(metadata, id) !== undefined;
  const kind = branch.deleted_at !== null ? 'deleted_branch' : isBackup ? 'backup' : 'branch';
  return { id, name, kind, ...(owner !== null && { owner }) };
}
