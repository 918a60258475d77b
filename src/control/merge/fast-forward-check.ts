/** Decides whether a fast-forward can replace a branch's contents without losing any of the branch's own changes. */
import type { ClusterInventory } from '../../api/agent.ts';
import type { BranchPoint } from '../../api/control.ts';
import { StrataError } from '../../base/errors.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import type { FastForwardRecord } from '../branches/merge-records.ts';
import { areSeparate } from '../endpoints/isolation.ts';
import type { PointOfBranch } from '../point-in-time/past-branches.ts';
import type { Purpose } from '../metadata/branch-kinds.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import type { History } from '../diff/merge-base.ts';
import type { MergeParts } from './merge-parts.ts';
import { findChange } from './stale-preview.ts';
import { ownerOfTimeline } from '../metadata/conditions.ts';

/** Describes a fast-forward or its undo, which both replace a branch's contents. */
export interface Plan {
  readonly branch: BranchRow;
  readonly isUndo: boolean;
  /**
   * Text for the error message if the fast-forward is rejected. `what` is the start of the message. `nextStep` is
   * advice that is appended if the cause is that the target branch has changes of its own.
   */
  readonly refusal: readonly [what: string, nextStep: string];
  /** The point in history whose data replaces the branch's contents in a fast-forward or its undo. */
  readonly contents: BranchPoint;
  /**
   * An earlier state, used to detect changes to the branch's roles, databases and settings. If they differ from this
   * state, the fast-forward is rejected. Merges do not copy such changes, so they would be lost.
   */
  readonly origin: BranchPoint;
  /**
   * Returns a database's merge base between `branch` and `contents`, the state that is to replace it. If the database
   * has changed in `branch` since that base, a fast-forward would lose the changes.
   */
  baseOf(database: string): Promise<{ readonly base: PointOfBranch; readonly history: History }>;
  /** Records the fast-forward or its undo, in the metadata transaction that swaps the timelines. */
  record(switched: Pick<FastForwardRecord, 'previous' | 'end' | 'counterparts'>): void;
}

export interface Inspection {
  /** The branch's head when it was checked for a fast-forward. */
  readonly head: BranchPoint;
  readonly own: ClusterInventory;
  readonly incoming: ClusterInventory;
}

/** Throws `conflict` if the replacement would lose something. */
export async function inspect(parts: MergeParts, plan: Plan): Promise<Inspection> {
  const { storage, computeAdmin } = parts.context;
  const { branch, contents, origin } = plan;
  const { timeline_id: timelineId } = branch;
  // Inspect the branch's own compute instead of a copy, because only that compute knows the replication slots and open
  // transactions. Read the head LSN first. Just before the switch, the fast-forward checks for commits after this LSN,
  // and so detects any made during or after the inspection.
  const [head, own] = await parts.endpoints.lifecycle.withCompute(branch, async ({ id }) => [
    { timelineId, lsn: await storage.headLsn(timelineId) },
    await computeAdmin.inventory(id),
  ]);
  for (const { name } of own.databases) {
    const points = { base: (await plan.baseOf(name)).base, changed: pointOf(branch, head) };
    const change = await findChange(parts, branch.project_id, points, name, own.uncomparedRows);
    if (change !== undefined) throw refusalOf(plan, `${branch.name} has changes of its own (${change})`);
  }
  if (own.databasesWithSecrets?.length && comesFromSeparateBranch(parts, plan)) {
    const databases = own.databasesWithSecrets.join(', ');
    const reason = `${branch.name} would lose its stored passwords for other servers (in ${databases})`;
    throw refusalOf(plan, reason, 'merge without a fast-forward');
  }
  const inventoryAt = (point: BranchPoint, purpose: Purpose) =>
    parts.pastBranches.withCompute(branch.project_id, { ...pointOf(branch, point), purpose }, (id) =>
      computeAdmin.inventory(id),
    );
  const [before, incoming] = [await inventoryAt(origin, 'read'), await inventoryAt(contents, 'fast_forward')];
  rejectObstacles(plan, before, own, incoming);
  return { head, own, incoming };
}

function refusalOf({ refusal: [what, usualStep] }: Plan, reason: string, nextStep = usualStep): StrataError {
  return new StrataError('conflict', `${what}: ${reason}; ${nextStep}`);
}

/** Returns true if a fast-forward would give the branch credentials that it must not have (endpoints/isolation.ts). */
export function comesFromSeparateBranch({ context: { metadata } }: MergeParts, { branch, contents }: Plan): boolean {
  const source = metadata.get(ownerOfTimeline(contents.timelineId));
  return source === undefined || areSeparate(metadata, metadata.byId('branches', branch.id)!, source);
}

function rejectObstacles(
  plan: Plan,
  before: ClusterInventory,
  own: ClusterInventory,
  incoming: ClusterInventory,
): void {
  const { name } = plan.branch;
  const lost = Object.keys({ ...before.definitions, ...own.definitions }).filter((key) =>
    [before, incoming].every(({ definitions }) => definitions[key] !== own.definitions[key]),
  );
  const candidates: [found: readonly (string | number)[], reason: string, nextStep: string][] = [
    [lost, `${name} has changes that merges do not copy`, 'make the same changes in both branches, or revert them'],
    [own.writerPids, `${name} has open transactions that have written, in processes`, 'try again when they have ended'],
    [own.preparedTransactions, `${name} has prepared transactions`, 'commit them or roll them back'],
    [incoming.preparedTransactions, 'the source has prepared transactions', 'commit them or roll them back'],
    [
      own.logicalSlots,
      `${name} would lose its replication slots`,
      'drop the slots, and resynchronise their subscribers afterwards',
    ],
    [own.enabledSubscriptions, `${name} has enabled subscriptions`, 'disable them, and enable them again afterwards'],
    [
      changedUnloggedTables(own, incoming),
      `${name} has rows in unlogged tables whose names or columns would change`,
      'truncate them, or merge without a fast-forward',
    ],
  ];
  for (const [found, reason, nextStep] of candidates) {
    if (found.length > 0) throw refusalOf(plan, `${reason} (${found.slice(0, 10).join(', ')})`, nextStep);
  }
}

/** Returns the unlogged tables with rows that cannot be copied unchanged. They may have gained columns. */
function changedUnloggedTables(own: ClusterInventory, incoming: ClusterInventory): string[] {
  return own.databases.flatMap(({ name: database, unloggedTables }) => {
    const others = incoming.databases.find(({ name }) => name === database)?.unloggedTables;
    return unloggedTables.flatMap(({ schema, name, columns, isEmpty }) => {
      const other = others?.find((each) => each.schema === schema && each.name === name);
      const fits = isEmpty === true || columns?.every((column) => other?.columns?.includes(column));
      return others === undefined || fits ? [] : `${schema}.${name}`;
    });
  });
}

/**
 * Converts a timeline and an LSN to a `PointOfBranch` by adding the branch's ID. The timeline need not be the branch's
 * own: it can be any timeline of the same project.
 */
export function pointOf({ id }: BranchRow, { timelineId, lsn }: BranchPoint): PointOfBranch {
  return { branchId: id, timelineId, lsn: formatLsn(lsn), purpose: 'fast_forward' };
}
