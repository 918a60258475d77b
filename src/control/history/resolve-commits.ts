/** Resolves a commit ID or a time range to the states of a branch just before and after those commits. */
import type { SourceEntry } from '../../api/follow/state-table.ts';
import type { Commit } from '../../api/history/commits.ts';
import { StrataError } from '../../base/errors.ts';
import { readTime } from '../../base/time-parser.ts';
import { formatLsn, type Lsn } from '../../postgres/lsn.ts';
import type { PointOfBranch } from '../point-in-time/past-branches.ts';
import { refreshWith } from '../metadata/managed-branches.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { parseCommitId } from './commit-ids.ts';
import {
  commonLsn,
  currentHistory,
  divideAt,
  type HistoryPart,
  type HistorySource,
  sourceMode,
  timeOf,
  wholeHistory,
} from './history-parts.ts';

/** The commits with `beforeLsn < LSN <= afterLsn`. Both LSNs are ends of WAL records. */
export interface CommitRange {
  /**
   * The branch whose history has the commits: the requested branch or, if a restore has undone them, its backup branch.
   */
  readonly keeper: BranchRow;
  readonly beforeLsn: Lsn;
  readonly afterLsn: Lsn;
  /**
   * For a commit ID: true if the entry may have several commits of a followed source, or a new copy of a table, or if
   * it is a refresh of a masked branch. For a time range: true if such an entry may cross one of its ends.
   */
  readonly isMixed: boolean;
  /** Those entries, if they are a followed source's. */
  readonly mixed?: readonly MixedEntry[];
}

export interface MixedEntry {
  readonly commit: Commit;
  /** For a time range: the end that the entry may cross. An entry at `until` lies after `afterLsn`. */
  readonly crosses?: { readonly end: 'since' | 'until'; readonly timeUs: number };
}

export interface TimeBounds {
  readonly since?: string | undefined;
  readonly until?: string | undefined;
  /** A commit ID. */
  readonly before?: string | undefined;
}

/** Throws `not-found` unless the retained history of the branch has the commit, and `bad-request` if it is sharded. */
export async function resolveCommit(
  source: HistorySource,
  branch: BranchRow,
  id: string,
): Promise<CommitRange & { readonly commit: Commit }> {
  const { part, commit } = await locate(source, await wholeHistory(source, branch), id);
  const mixed = commit.source !== undefined && isMixed(commit.source) ? [{ commit }] : [];
  return { keeper: part.keeper, ...statesAround(source.context.metadata, commit), mixed, commit };
}

/**
 * Resolves the commits from `since` up to `until`, or else the head. Both times are inclusive. Throws `bad-request` if
 * the range is reversed or a restore lies within it, and `history-gone` if its start is no longer retained.
 */
export async function resolveTimeRange(
  source: HistorySource,
  branch: BranchRow,
  { since, until }: { readonly since: string; readonly until?: string | undefined },
): Promise<CommitRange> {
  const [sinceUs, untilUs] = timesOf({ since, until });
  const current = await currentHistory(source, branch);
  const { keeper } = await source.branches.points.find(branch, { timestamp: since });
  const end = untilUs !== undefined && untilUs <= source.context.now() * 1000 ? until : undefined;
  if ((await source.branches.points.find(branch, { timestamp: end })).keeper.id !== keeper.id) {
    const next = 'specify a range on one side of the restore';
    throw new StrataError('bad-request', `branch ${branch.name} was restored after ${since}: ${next}`);
  }
  const part = keeper.id === branch.id ? current : await currentHistory(source, keeper);
  const first = await divideAt(source, part, sinceUs! - 1);
  const last = untilUs === undefined ? { lsn: part.toLsn, next: undefined } : await divideAt(source, part, untilUs);
  const crossing = (next: Commit | undefined, end: 'since' | 'until', timeUs: number): MixedEntry[] =>
    next?.source !== undefined && (!isStreamed(next.source) || next.source.firstAtMs! * 1000 <= timeUs)
      ? [{ commit: next, crosses: { end, timeUs } }]
      : [];
  const mixed = [...crossing(first.next, 'since', sinceUs! - 1), ...crossing(last.next, 'until', untilUs!)];
  const afterLsn = Math.max(first.lsn, last.lsn);
  // A restore to a later point has kept these commits.
  const isKept =
    part === current || (first.lsn >= current.fromLsn && afterLsn <= (await commonLsn(source, part, current)));
  return { keeper: isKept ? branch : keeper, beforeLsn: first.lsn, afterLsn, isMixed: mixed.length > 0, mixed };
}

/** Returns the parts of the history that lie within the bounds. A part can be empty. */
export async function boundedHistory(
  source: HistorySource,
  branch: BranchRow,
  bounds: TimeBounds,
): Promise<HistoryPart[]> {
  const [sinceUs, untilUs] = timesOf(bounds);
  const parts = await wholeHistory(source, branch);
  const cursor = bounds.before === undefined ? undefined : await locate(source, parts, bounds.before);
  const bounded: HistoryPart[] = [];
  for (const part of parts) {
    const lsnAt = async (timeUs: number): Promise<Lsn> => (await divideAt(source, part, timeUs)).lsn;
    const fromLsn = sinceUs === undefined ? part.fromLsn : await lsnAt(sinceUs - 1);
    let toLsn = untilUs === undefined ? part.toLsn : await lsnAt(untilUs);
    if (cursor !== undefined) {
      toLsn = Math.min(toLsn, cursor.part === part ? cursor.commit.beforeLsn : await lsnAt(timeOf(cursor.commit) - 1));
    }
    bounded.push({ ...part, fromLsn, toLsn: Math.max(fromLsn, toLsn) });
  }
  return bounded;
}

/** A refresh of a masked branch has several commits, but no state between them can be read. */
export function statesAround(metadata: Metadata, commit: Commit): Omit<CommitRange, 'keeper'> {
  const { beforeLsn, lsn: afterLsn, source } = commit;
  const refresh = refreshWith(metadata, commit);
  if (refresh === undefined) return { beforeLsn, afterLsn, isMixed: source !== undefined && isMixed(source) };
  return { beforeLsn: refresh.from_lsn, afterLsn: refresh.to_lsn ?? refresh.from_lsn, isMixed: true };
}

/** Returns false only if the entry is known to be one commit of the source, or only a change of the schema. */
export function isMixed({ commitCount, copyCount, isSynchronization = false }: SourceEntry): boolean {
  return commitCount === undefined || copyCount !== 0 || commitCount + Number(isSynchronization) > 1;
}

/**
 * Returns a past state in which the prepared transactions are rolled back. Their locks would block a read, and the
 * start of a compute would commit those of a merge.
 */
export function stateAt(keeper: BranchRow, lsn: Lsn): PointOfBranch {
  return { branchId: keeper.id, lsn: formatLsn(lsn), isBeforeMerge: true };
}

/** Returns true if all changes of the entry have known commit times. */
function isStreamed({ firstAtMs, copyCount, isSynchronization }: SourceEntry): boolean {
  return firstAtMs !== undefined && copyCount === 0 && isSynchronization !== true;
}

async function locate(source: HistorySource, parts: readonly HistoryPart[], id: string) {
  const { timelinePrefix, lsn } = parseCommitId(id);
  for (const part of parts) {
    if (lsn <= part.fromLsn || lsn > part.toLsn) continue;
    const search = {
      timelineId: part.timelineId,
      fromLsn: lsn - 1,
      toLsn: lsn,
      source: sourceMode(source, part.keeper),
    };
    const commit = await source.context.storage.commits.findCommit(search);
    if (commit?.timelineId.startsWith(timelinePrefix)) return { part, commit };
  }
  throw new StrataError(
    'not-found',
    `commit ${id} is not in the retained history of branch ${parts[0]!.keeper.name}: ` +
      '"strata history" lists its commits',
  );
}

function timesOf({ since, until }: TimeBounds): readonly [sinceUs: number | undefined, untilUs: number | undefined] {
  const [sinceUs, untilUs] = [since, until].map((text) => (text === undefined ? undefined : readTime(text).timeUs));
  if (sinceUs === undefined || untilUs === undefined || sinceUs <= untilUs) return [sinceUs, untilUs];
  throw new StrataError('bad-request', `the range from ${since} to ${until} ends before it starts: swap the times`);
}
