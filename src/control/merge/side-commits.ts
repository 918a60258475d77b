/** Reads the commits of a merge's two branches, from which the merge learns what their migrations have written. */
import { COMMIT_ITEMS_MAX, type SummarizedCommit } from '../../api/history/commits.ts';
import { NO_COMMITS, type SideCommits } from '../../api/history/side-commits.ts';
import type { MergeSide, RowMerge } from '../../api/row-comparison.ts';
import { parseLsn } from '../../postgres/lsn.ts';
import type { MergedPair } from '../branches/merge-records.ts';
import { currentHistory, type HistorySource } from '../history/history-parts.ts';
import type { PointOfBranch } from '../point-in-time/past-branches.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';

const COMMITS_MAX = 10_000;

interface Since {
  readonly base: PointOfBranch;
  readonly database: string;
}

/** Reads each side once, so that a merge does not wait under its locks for what its rehearsal has read. */
export function commitReader(parts: HistorySource, pair: MergedPair, since: Since): RowMerge['readCommits'] & {} {
  const read: Partial<Record<MergeSide, Promise<SideCommits>>> = {};
  const owner = since.base.branchId === pair.branch.id ? pair.branch : pair.source;
  const baseTimelineId = since.base.timelineId ?? owner.timeline_id;
  return (side, histories) =>
    (read[side] ??= readCommits(
      parts,
      side === 'theirs' ? pair.source : pair.branch,
      { ...since, base: { ...since.base, timelineId: baseTimelineId } },
      histories,
      // A sharded branch has no history, for example.
    ).catch(() => NO_COMMITS));
}

/** If there are too many commits, returns only those that have written one of `histories`. */
async function readCommits(
  parts: HistorySource,
  branch: BranchRow,
  { base, database }: Since,
  histories: readonly string[],
): Promise<SideCommits> {
  const { storage, metadata } = parts.context;
  const { timelineId, fromLsn: firstLsn, toLsn } = await currentHistory(parts, branch);
  const start = { timelineId: base.timelineId!, lsn: parseLsn(base.lsn!) };
  const commonLsn = await storage.commonLsn(start, { timelineId, lsn: toLsn });
  const range = { timelineId, fromLsn: Math.max(commonLsn, firstLsn), toLsn, database };
  const request = { ...range, order: 'newest', limit: COMMITS_MAX, rowsMin: 0 } as const;
  const all = await storage.commits.listCommits(request);
  const isCutOff = all.commits.length === COMMITS_MAX;
  const { commits } = isCutOff ? await storage.commits.listCommits({ ...request, table: histories }) : all;
  const timelineIds = [...new Set([timelineId, ...commits.map((commit) => commit.timelineId)])];
  const merges = metadata.all(db.selectFrom('merge_commits').selectAll().where('timeline_id', 'in', timelineIds));
  const merged = new Set(merges.map((each) => `${each.timeline_id} ${each.lsn}`));
  return {
    commits: commits.toReversed().map(({ xid, timeUs, tables, schemaChanges, source, ...commit }) => {
      const byMerge = merged.has(`${commit.timelineId} ${commit.lsn}`) ? 'merge' : undefined;
      return { xid, timeUs, tables, schemaChanges, madeBy: source === undefined ? byMerge : 'follower' };
    }),
    isComplete: commonLsn >= firstLsn && !isCutOff && all.incomplete.length === 0 && !commits.some(lacksTables),
  };
}

function lacksTables({ omittedCount, tables }: SummarizedCommit): boolean {
  return omittedCount > 0 && tables.length === COMMIT_ITEMS_MAX;
}
