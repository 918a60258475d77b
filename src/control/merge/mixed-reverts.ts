/** Says which commits of a followed source a revert undoes, if an entry of the history has several. */
import type { AppliedCommit } from '../../api/follow/state-table.ts';
import type { MergedTable } from '../../api/row-comparison.ts';
import { describeSourceCommits } from '../../api/v2/history/commit-text.ts';
import { formatCommitId } from '../history/commit-ids.ts';
import type { CommitRange, MixedEntry } from '../history/resolve-commits.ts';
import { commitsBehind, readApplied, sourceCommitAnswer } from '../history/source-commits.ts';
import type { MergeParts } from './merge-parts.ts';

const NAMED_MAX = 20;

/**
 * Returns a message for each entry of which the revert undoes more or less than was asked for. `tables` is what the
 * revert writes. Without it, the messages are about the whole entries.
 */
export async function otherCommitsOf(
  parts: MergeParts,
  { keeper, mixed = [] }: CommitRange,
  tables?: readonly MergedTable[],
): Promise<string[]> {
  const messages: string[] = [];
  for (const entry of mixed) {
    const log = await readApplied(parts, keeper, entry.commit);
    const isWhole = tables === undefined || entry.crosses?.end === 'until';
    const commits = log && (isWhole ? log.commits : commitsBehind(log, tables));
    const hasCopy = isWhole && entry.commit.source?.copyCount !== 0;
    messages.push(...messagesOf(entry, hasCopy ? undefined : commits));
  }
  return messages;
}

function messagesOf({ commit, crosses }: MixedEntry, commits: readonly AppliedCommit[] | undefined): string[] {
  const entry = `entry ${formatCommitId(commit.timelineId, commit.lsn)}`;
  const named = (some: readonly AppliedCommit[]) =>
    describeSourceCommits(some.map(sourceCommitAnswer), NAMED_MAX).join(', ');
  if (commits === undefined) {
    const unknown = 'a new copy of a table or commits of the source that Strata cannot tell apart';
    const effect = crosses?.end === 'until' ? 'none of its changes' : 'all of its changes to the reverted rows';
    return [`${entry} has ${unknown}, and the revert undoes ${effect}`];
  }
  if (crosses === undefined) {
    if (commits.length <= 1) return [];
    return [`the revert undoes what ${commits.length} commits of the source did to its rows: ${named(commits)}`];
  }
  const early = commits.filter(({ atMs }) => atMs * 1000 <= crosses.timeUs);
  if (early.length === 0) return [];
  return crosses.end === 'since'
    ? [`${entry} begins before the range, so the revert also undoes what these did to its rows: ${named(early)}`]
    : [`${entry} ends after the range, so the revert does not undo ${named(early)}`];
}
