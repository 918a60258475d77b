/**
 * Replaces a branch's contents, unless the branch has been written since it was inspected:
 *   1. Create an internal branch at the new contents.
 *   2. Give it the branch's passwords, sequence values and sequence range.
 *   3. Stop the branch's computes, and check that no transaction has ended or was prepared since the inspection.
 *      Then copy the contents of its unlogged tables.
 *   4. Transaction: swap the timelines, make the internal branch the backup, and record the merge.
 *
 * A failure or crash before step 4 leaves only the internal branch, which is removed. Unlike a restore, a fast-forward
 * is not resumed.
 */
import type { Job } from '../../api/jobs/job.ts';
import type { BranchPoint, CatalogSpec, ClusterRole } from '../../api/control.ts';
import type { Counterparts } from '../../api/row-comparison.ts';
import { StrataError } from '../../base/errors.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { sequenceOffsetAt, allocateSequenceOffset } from '../branches/disjoint-sequences.ts';
import type { FastForwardRecord } from '../branches/merge-records.ts';
import { withComparedBranches } from '../diff/branch-rows.ts';
import { NEVER_SUSPEND } from '../endpoints/suspend.ts';
import { endOfSharedHistoryUs, exchangeHidden } from '../point-in-time/restores.ts';
import type { BranchRow, RoleRow } from '../metadata/metadata.ts';
import { hasTransactionEnded } from '../diff/changed-pages.ts';
import { comesFromSeparateBranch, type Inspection, pointOf, type Plan } from './fast-forward-check.ts';
import type { MergeParts } from './merge-parts.ts';

export class WrittenMeanwhile extends StrataError {
  constructor({ name }: BranchRow) {
    super('conflict', `branch ${name} was written meanwhile, so nothing was changed: stop its writers and try again`);
  }
}

/**
 * Replaces the branch's data for a fast-forward or its undo, and resolves to the backup branch that has the previous
 * data.
 */
export async function switchContents(
  parts: MergeParts,
  plan: Plan,
  inspection: Inspection,
  job: Job,
  backupName: string | undefined,
): Promise<BranchRow> {
  const { branches, endpoints, context } = parts;
  const { metadata, storage } = context;
  const { branch, contents } = plan;
  const endpoint = { type: 'read_write', suspend_timeout_seconds: NEVER_SUSPEND } as const;
  using scope = branches.temporary.scope('fast_forward');
  const staged = await branches.createAt(contents, scope.reserve(), endpoint);
  if (comesFromSeparateBranch(parts, plan)) {
    metadata.transaction(() => parts.catalog.isolate(staged.id, 'all', () => false));
  }
  await job.step('copy');
  const { counterparts, idsAhead } = await prepare(parts, plan, inspection, staged);
  const writer = endpoints.records.writerOf(staged.id)!;
  await endpoints.lifecycle.suspendIf(writer.id, () => Promise.resolve(true));
  await storage.endWrites(staged.timeline_id);
  endpoints.lifecycle.remove(writer);
  // Check for new writes to the target branch before stopping its computes. The check is repeated after the stop, but
  // failing early avoids disconnecting clients for a fast-forward that would be rejected anyway.
  await refuseWritten(parts, branch, inspection.head);
  const point = { branch: staged, keeper: staged, lsn: staged.ancestor_lsn, isHead: false };
  const sharedUntilUs = await endOfSharedHistoryUs(parts, branch, point);
  let endLsn: Lsn | undefined;
  // This runs again if an endpoint is created meanwhile.
  const check = async (): Promise<void> => {
    await storage.endWrites(branch.timeline_id);
    const lsn = await refuseWritten(parts, branch, inspection.head);
    await refusePrepared(parts, branch, lsn);
    if (endLsn === undefined) await copyUnlogged(parts, inspection, lsn, staged.id);
    endLsn ??= await storage.headLsn(staged.timeline_id);
  };
  await endpoints.catalogSync.switchData(job, [branches.refuseReplaced(branch)], check, () => {
    const end = { timelineId: staged.timeline_id, lsn: endLsn! };
    exchangeHidden(parts, branch, staged.id, backupName, sharedUntilUs);
    const ids = { ids_ahead: idsAhead, ids_apart: branch.ids_apart && idsAhead };
    metadata.update('branches', branch.id, { ...ids, passwords_lsn: end.lsn });
    plan.record({ previous: inspection.head, end, counterparts });
  });
  return metadata.byId('branches', staged.id)!;
}

async function prepare(
  parts: MergeParts,
  plan: Plan,
  { head, own, incoming }: Inspection,
  staged: BranchRow,
): Promise<Pick<FastForwardRecord, 'counterparts'> & { readonly idsAhead: number }> {
  const { catalog, context } = parts;
  const { metadata, computeAdmin, merger } = context;
  const { branch, contents, isUndo } = plan;
  const owner = metadata.byId('branches', staged.parent_id)!;
  // `staged` is the internal branch whose data will replace the target's. Before starting its compute, save the names
  // of its roles that have LOGIN. The first start revokes LOGIN from roles without a password.
  const logins = new Set(catalog.roles(staged.id).flatMap((role) => (role.can_log_in === 1 ? role.name : [])));
  return parts.endpoints.lifecycle.withCompute(staged, async ({ id: endpointId }) => {
    const { roles } = await computeAdmin.catalog(endpointId);
    await parts.endpoints.catalogSync.look(branch.id);
    await computeAdmin.applyCatalog(endpointId, ownPasswords(catalog.roles(branch.id), roles, logins, isUndo));

    const copiedAhead = sequenceOffsetAt(metadata, owner, contents.lsn);
    const isDisjoint = copiedAhead !== branch.ids_ahead || branch.ids_apart !== 0;
    const idsAhead = isDisjoint ? allocateSequenceOffset(metadata, branch.project_id) : copiedAhead;
    if (isDisjoint) {
      await computeAdmin.moveSequences(endpointId, idsAhead - copiedAhead);
      metadata.insert('ids_moves', { timeline_id: staged.timeline_id, lsn: contents.lsn, ids_ahead: copiedAhead });
    }

    // Preserve the branch's current sequence values across the fast-forward, by merging the branch into the timeline
    // that will replace its data. That merge copies only sequences, because the branch has no other changes of its own.
    const counterparts: [string, Counterparts | null][] = [];
    for (const { name: database } of catalog.databases(branch.id)) {
      if (![own, incoming].every(({ databases }) => databases.some(({ name }) => name === database))) {
        counterparts.push([database, null]);
        continue;
      }
      const { base, history } = await plan.baseOf(database);
      const merge = {
        database,
        isTargetOfBase: history.isTargetOfBase,
        counterparts: history.counterparts,
        sequenceSteps: isDisjoint ? idsAhead - branch.ids_ahead : undefined,
        prefer: 'ours',
        settled: new Map(),
        rules: new Map(),
      } as const;
      const points = { base, changed: pointOf(branch, head) };
      const [outcome] = await withComparedBranches(parts, branch.project_id, points, ({ sides }) =>
        merger.mergeRows(endpointId, [{ ...merge, ...sides }], { isPreview: false, willCommit: () => {} }),
      );
      const [conflict] = outcome!.conflicts;
      if (conflict !== undefined) {
        const reason = `${conflict.kind} conflict in ${conflict.schema}.${conflict.table}: ${conflict.message ?? ''}`;
        throw new StrataError('conflict', `could not keep the sequence values of ${branch.name}: ${reason}`);
      }
      counterparts.push([database, outcome!.counterparts ?? null]);
    }
    return { counterparts, idsAhead };
  });
}

/** Gives the internal branch the unlogged rows and sequence values that the stopped branch has stored at `lsn`. */
async function copyUnlogged(
  { branches, endpoints, context }: MergeParts,
  { head: { timelineId }, own, incoming }: Inspection,
  lsn: Lsn,
  stagedId: string,
): Promise<void> {
  const { metadata, merger, computes, storage } = context;
  const databases = own.databases
    .filter((each) => each.hasUnloggedSequences === true || each.unloggedTables.some(({ isEmpty }) => !isEmpty))
    .flatMap(({ name }) => (incoming.databases.some((each) => each.name === name) ? name : []));
  if (databases.length === 0) return;
  using scope = branches.temporary.scope('fast_forward');
  const copy = await branches.createAt({ timelineId, lsn }, scope.reserve());
  const from = { ...endpoints.specs.forCopy(copy), unloggedFrom: { timelineId, isRequired: true } };
  const to = endpoints.specs.forCopy(metadata.byId('branches', stagedId)!);
  const { wakes } = endpoints.lifecycle;
  try {
    const copyRows = () => merger.copyUnlogged(from, to, databases);
    await wakes.together(() => wakes.withMemory(from, () => wakes.withMemory(to, copyRows)));
    await storage.endWrites(to.timelineId);
  } finally {
    for (const { endpointId } of [from, to]) await computes.kill(endpointId, true);
  }
}

/**
 * Returns the passwords and login roles to apply after a fast-forward. Roles that the target branch already had keep
 * their passwords and LOGIN. A role that comes from the source branch loses its password. The exception is a password
 * whose hash a role of the target also has, as after a rename. In an undo, no role loses its password, because the data
 * was the branch's own.
 */
function ownPasswords(
  own: readonly RoleRow[],
  incoming: readonly ClusterRole[],
  incomingLogins: ReadonlySet<string>,
  isUndo: boolean,
): CatalogSpec {
  const wanted = incoming.map((role) => {
    const retained = own.find(({ name }) => name === role.name);
    const isTrusted = isUndo || own.some((each) => each.scram_verifier === role.scramVerifier);
    return {
      role,
      scramVerifier: retained?.scram_verifier ?? (isTrusted ? role.scramVerifier : ''),
      canLogIn: retained === undefined ? incomingLogins.has(role.name) : retained.can_log_in === 1,
    };
  });
  return {
    passwords: wanted
      .filter(
        ({ role, scramVerifier, canLogIn }) => scramVerifier !== role.scramVerifier || (canLogIn && role.cannotLogIn),
      )
      .map(({ role, scramVerifier }) => ({ name: role.name, scramVerifier })),
    logins: wanted.flatMap(({ role, canLogIn }) => (canLogIn ? role.name : [])),
  };
}

/**
 * Throws if a writing transaction has ended in the branch since it was checked for the fast-forward. Otherwise resolves
 * to the branch's head LSN.
 */
async function refuseWritten({ context }: MergeParts, branch: BranchRow, inspected: BranchPoint): Promise<Lsn> {
  const lsn = await context.storage.headLsn(branch.timeline_id);
  if (await hasTransactionEnded(context.storage, inspected, lsn)) throw new WrittenMeanwhile(branch);
  return lsn;
}

/**
 * Throws if the branch has a prepared transaction at `lsn`. The check creates a temporary branch at `lsn`, and asks
 * storage whether any transaction is open in it. Branching ends all ordinary transactions, so an open one must be
 * prepared.
 */
async function refusePrepared({ branches, context }: MergeParts, branch: BranchRow, lsn: Lsn): Promise<void> {
  using scope = branches.temporary.scope('fast_forward');
  const copy = await branches.createAt({ timelineId: branch.timeline_id, lsn }, scope.reserve());
  const openLsn = await context.storage.openSince({ timelineId: copy.timeline_id, lsn });
  if (openLsn < lsn) throw new WrittenMeanwhile(branch);
}
