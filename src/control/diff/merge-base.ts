/**
 * Finds the merge base: the newest state that both branches fully contain, through their ancestors or through merges
 * with any branch. The point where they diverged is always retained, and so is the source state of their last merge
 * (pinned-merge-bases.ts). A schema-only source shares no state with its target, so its own first state is the base.
 * For a child of a masked branch, the base is the last masked state that the child has. A branch also
 * counts as containing what its restore has discarded (replaced-timelines.ts).
 */
import type { BranchPoint } from '../../api/control.ts';
import type { Counterparts, RowMerge } from '../../api/row-comparison.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import type { ControlContext } from '../core/context.ts';
import { branchPointOf } from '../metadata/branch-versions.ts';
import { IS_STORED, storedOwnerOf } from '../metadata/conditions.ts';
import { db } from '../metadata/query.ts';
import { hasTransactionEnded } from './changed-pages.ts';
import { earlierMerges, renumberingsOf } from './earlier-merges.ts';
import { type Contents, headOf, isIn, type Merge, MergeGraph } from './merge-graph.ts';
import type { BranchParts } from '../branches/branch-parts.ts';
import { counterpartsOf, type MergedPair } from '../branches/merge-records.ts';
import type { PointOfBranch } from '../point-in-time/past-branches.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { StrataError } from '../../base/errors.ts';

export type History = Pick<
  RowMerge,
  | 'isTargetOfBase'
  | 'hasPartlyCome'
  | 'isBaseUnsure'
  | 'hasDiscardedMerge'
  | 'bringsDiscarded'
  | 'isSchemaOnly'
  | 'earlier'
  | 'counterparts'
>;

interface Candidate {
  readonly point: BranchPoint;
  /** The branch whose timeline is `point.timelineId`. */
  readonly owner: BranchRow;
}

export async function findBase(
  { context, branches }: Pick<BranchParts, 'context' | 'branches'>,
  pair: MergedPair,
  database: string,
): Promise<{ readonly base: PointOfBranch; readonly history: History }> {
  const { metadata } = context;
  const graph = new MergeGraph(metadata, pair, database);
  const routesTo = (point: BranchPoint) =>
    [pair.source, pair.branch].map((each) => graph.routeTo(point, headOf(each)) ?? []);
  // Reject a candidate for the merge base if its rows can no longer be matched by ID. That is the case if a later merge
  // gave some of them new IDs, in the source or the target, and the mapping from old to new IDs is not available.
  const isRenumbered = ({ point }: Candidate): boolean => {
    const translated = new Set(renumberingsOf(graph, pair, point).map(({ merge }) => merge));
    const inBase = graph.contentsOf(point, ({ isCherryPick }) => !isCherryPick);
    const others = graph.merges.filter(
      (each) => each.hasRenumbered && each.undone === undefined && !translated.has(each) && !isIn(inBase, each.into),
    );
    return routesTo(point).some((route) => route.some((merge) => others.some((each) => isSamePair(each, merge))));
  };
  // Treat the source as a schema-only branch only if it shares no rows with the target. It can have received the
  // target's rows through an earlier merge.
  const inTheirs = graph.contentsOf(headOf(pair.source));
  const sharesRows = [...graph.pastOf(headOf(pair.branch)).keys()].some((timelineId) => inTheirs.has(timelineId));
  const copy = sharesRows ? undefined : branches.points.schemaCopyOf(pair.source);
  const merged = await newestRetained(context, graph, pair, (each) => !isRenumbered(each));
  const isAfterRefresh =
    copy?.init_source === 'masked' && (merged === undefined || merged.owner.init_source === 'masked');
  const found = isAfterRefresh
    ? await lastMaskedState(context, inTheirs, pair)
    : (merged ?? (copy && (await firstStateOf(context, copy, pair))));
  const point = found?.point ?? (await divergedAt(context, pair));
  const [theirs, ours] = routesTo(point) as [readonly Merge[], readonly Merge[]];
  return {
    base: {
      branchId: (found?.owner ?? pair.source).id,
      lsn: formatLsn(point.lsn),
      ...(found ? { timelineId: point.timelineId } : { crossesRestriction: true }),
    },
    history: {
      ...earlierMerges(metadata, graph, pair, point),
      bringsDiscarded: await bringsDiscarded(context, graph, pair, point),
      isTargetOfBase: copy === undefined && (found === undefined || isIn(graph.pastOf(headOf(pair.branch)), point)),
      ...(copy && { isSchemaOnly: true }),
      counterparts: { theirs: counterpartsBy(metadata, theirs), ours: counterpartsBy(metadata, ours) },
    },
  };
}

/**
 * Returns the newest state that both branches contain and that storage still retains. If there are several and none
 * includes the others, returns the one that includes the most WAL.
 */
async function newestRetained(
  context: ControlContext,
  graph: MergeGraph,
  { source, branch }: MergedPair,
  isFit: (candidate: Candidate) => boolean,
): Promise<Candidate | undefined> {
  const contentsOf = (point: BranchPoint) => graph.withDiscarded(graph.contentsOf(point));
  const inTheirs = contentsOf(headOf(source));
  let best: (Candidate & { readonly contents: Contents }) | undefined;
  const sizeOf = (contents: Contents = new Map()): number =>
    [...contents.values()].reduce((sum, each) => sum + each, 0);
  for (const [timelineId, inOurs] of contentsOf(headOf(branch))) {
    const common = { timelineId, lsn: Math.min(inOurs, inTheirs.get(timelineId) ?? 0) };
    if (isIn(best?.contents ?? new Map(), common)) continue;
    const retained = await lastRetained(context, common);
    if (retained === undefined || !graph.hasOwnWrites(retained.point) || !isFit(retained)) continue;
    const contents = contentsOf(retained.point);
    if (sizeOf(contents) > sizeOf(best?.contents)) best = { ...retained, contents };
  }
  return best;
}

/**
 * Returns true if the merge would give the target commits that a restore of one of the source's ancestors has
 * discarded. No state can be the base that leaves out only those, if the target lacks the restore.
 */
async function bringsDiscarded(
  context: ControlContext,
  graph: MergeGraph,
  { source, branch }: MergedPair,
  base: BranchPoint,
): Promise<boolean> {
  for (const { timelineId, successors } of graph.outdated) {
    const lsnIn = (contents: Contents): number => contents.get(timelineId) ?? 0;
    const toLsn = lsnIn(graph.contentsOf(headOf(source)));
    const restored = successors.slice(-1).map((id) => graph.contentsOf({ timelineId: id, lsn: Infinity }));
    const others = [base, headOf(branch)].map((point) => graph.withDiscarded(graph.contentsOf(point)));
    const from = { timelineId, lsn: Math.max(graph.startOf(timelineId), ...[...restored, ...others].map(lsnIn)) };
    if (toLsn <= from.lsn) continue;
    const isStored = context.metadata.has(storedOwnerOf(timelineId));
    if (!isStored || (await context.storage.status(timelineId)).oldestLsn > from.lsn) return true;
    if (await hasTransactionEnded(context.storage, from, toLsn)) return true;
  }
  return false;
}

/** Returns the state of a schema-only branch at the end of its schema copy. */
async function firstStateOf(context: ControlContext, copy: BranchRow, pair: MergedPair): Promise<Candidate> {
  const first = await lastRetained(context, branchPointOf(copy));
  if (first !== undefined) return first;
  throw new StrataError(
    'history-gone',
    `cannot merge the schema-only branch ${pair.source.name}, because its first state is no longer kept: ` +
      `repeat its changes in a new schema-only branch of ${pair.branch.name}`,
  );
}

/**
 * Returns the merge base for a child of a masked branch: the newest state of the masked branch that the child contains.
 * The masked branch's source once had that state's schema.
 */
async function lastMaskedState(context: ControlContext, contents: Contents, pair: MergedPair): Promise<Candidate> {
  const masked = db.selectFrom('branches').select('timeline_id').where('init_source', '=', 'masked');
  const [newest] = context.metadata
    .all(masked.where('timeline_id', 'in', [...contents.keys()]))
    .map(({ timeline_id: timelineId }) => ({ timelineId, lsn: contents.get(timelineId)! }))
    .toSorted((a, b) => b.lsn - a.lsn);
  const retained = await lastRetained(context, newest!);
  if (retained !== undefined) return retained;
  throw new StrataError(
    'history-gone',
    `cannot merge branch ${pair.source.name}, because the masked state that it began with is no longer kept: ` +
      'repeat its changes in a new child of the masked branch',
  );
}

/**
 * Finds the latest state of a timeline, at or before `lsn`, that can still be read. That is `lsn` itself if storage
 * still retains it. Otherwise it is the latest earlier LSN at which a child branch starts, because storage always
 * retains branch points.
 */
export async function lastRetained(
  { metadata, storage }: ControlContext,
  { timelineId, lsn }: BranchPoint,
): Promise<Candidate | undefined> {
  const owner = metadata.get(storedOwnerOf(timelineId));
  if (owner === undefined) return undefined;
  const held = db
    .selectFrom('branches')
    .select((eb) => eb.fn.max<number | null>('ancestor_lsn').as('lsn'))
    .where('ancestor_timeline_id', '=', timelineId)
    .where('ancestor_lsn', '<=', lsn)
    // Exclude the timeline's own branch. A schema-only branch names its own timeline as its ancestor, but that is not a
    // branch point that storage retains.
    .where('timeline_id', '<>', timelineId)
    .where(IS_STORED);
  const heldLsn = metadata.get(held)!.lsn;
  const retainedLsn = heldLsn === lsn || (await storage.status(timelineId)).oldestLsn > lsn ? heldLsn : lsn;
  return retainedLsn === null ? undefined : { owner, point: { timelineId, lsn: retainedLsn } };
}

/**
 * Returns the point where the two branches' timelines diverged. It serves as the merge base if the only history that
 * the branches share is that of the template from which projects are created.
 */
async function divergedAt({ storage }: ControlContext, { source, branch }: MergedPair): Promise<BranchPoint> {
  const [theirs, ours] = await Promise.all(
    [source, branch].map(async ({ timeline_id: timelineId }) => ({
      timelineId,
      lsn: await storage.headLsn(timelineId),
    })),
  );
  return { timelineId: source.timeline_id, lsn: await storage.commonLsn(theirs!, ours!) };
}

function isSamePair(a: Merge, b: Merge): boolean {
  return [a.from, a.into].every(
    ({ timelineId }) => timelineId === b.from.timelineId || timelineId === b.into.timelineId,
  );
}

/**
 * Returns the schema object mappings of a chain of merges. Undefined if the chain is empty or any mapping is missing.
 */
function counterpartsBy(metadata: Metadata, route: readonly Merge[]): Counterparts[] | undefined {
  const all = route.map(({ sequence }) => counterpartsOf(metadata, sequence));
  return all.length > 0 && all.every((each) => each !== undefined) ? all : undefined;
}
