/**
 * Reverts a commit or a time range. A revert is a merge of a branch's own past into it: the merge base is the state
 * after the commits, and the source is the state before them. It adds nothing to the graph of merges. Its undo is the
 * revert of its own commit.
 */
import type { RevertOptions } from '../../api/v2/merges.ts';
import { StrataError } from '../../base/errors.ts';
import { resolveConflicts } from '../branches/merge-records.ts';
import { lastScriptFor, noteScript } from '../branches/script-records.ts';
import { type CommitRange, resolveCommit, resolveTimeRange } from '../history/resolve-commits.ts';
import { requireAllowed } from '../core/branch-traits.ts';
import { currentConsent, requireAccepted } from '../core/consent.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { countConflicts, mergeBranch } from './branch-merge.ts';
import type { BranchMerge, MergeParts, MergeTerms } from './merge-parts.ts';
import { otherCommitsOf } from './mixed-reverts.ts';

/** The most rows of a table that are traced to the commits of a followed source. */
const TRACED_ROWS = 1000;

export interface Revert extends BranchMerge {
  /** Says which commits of a followed source the revert undoes, if they are not exactly the requested ones. */
  readonly otherCommits: readonly string[];
}

export type RevertTerms = RevertOptions & Pick<MergeTerms, 'resolver' | 'mergedBy' | 'writeScript'>;

export async function revertCommits(parts: MergeParts, branch: BranchRow, terms: RevertTerms): Promise<Revert> {
  const { commit_id: _id, since: _since, until: _until, tables, resolve, ...options } = terms;
  requireAllowed(parts.context.metadata, branch, options.preview === true ? 'preview_revert' : 'revert');
  const reverted = await findCommits(parts, branch, terms);
  const subject = subjectOf(terms);
  if (reverted.keeper.id !== branch.id) {
    throw new StrataError(
      'conflict',
      `cannot revert ${subject}, because a restore has already removed that history from branch ${branch.name}: ` +
        `it is now in branch ${reverted.keeper.name}`,
    );
  }
  const hasSelection = tables?.every(({ keys, where }) => (keys ?? where) !== undefined) ?? false;
  if (reverted.isMixed && !hasSelection) {
    const problem =
      `cannot revert all of ${subject}, which can include other commits of the source, or a new copy of a table: ` +
      'select the rows with --table and either --key or --where (tables)';
    const others = (await otherCommitsOf(parts, reverted)).map((each) => `without a selection, ${each}`);
    throw new StrataError('bad-request', [problem, ...others].join('; '));
  }
  // The condition `true` selects the whole table, which needs no key and has no limit on rows.
  const pick = tables?.map((each) => (each.where?.trim().toLowerCase() === 'true' ? { table: each.table } : each));
  if (terms.commit_id !== undefined) options.db_name ??= await databaseOf(parts, branch, reverted);
  const { metadata } = parts.context;
  options.writeScript &&= recordingScript(metadata, branch, reverted, terms);
  // The end of a time range can move between a preview and the revert.
  const revertName = terms.commit_id === undefined ? `since ${reverted.beforeLsn}` : `commit ${reverted.afterLsn}`;
  const undone = { ...reverted, revertName };
  const asked = { ...options, undo: true, reverted: undone, cherry_pick: pick, resolve };
  let otherCommits: string[] = [];
  if (reverted.mixed?.length) {
    const trial = { ...asked, preview: true, rows: TRACED_ROWS, writeScript: undefined };
    const tried = await mergeBranch(parts, { source: branch, branch }, trial);
    const written = tried.databases.flatMap((each) => each.tables);
    if (countConflicts(tried) === 0) otherCommits = await otherCommitsOf(parts, reverted, written);
    if (options.preview !== true || options.writeScript !== undefined) {
      const next = 'check the rows with --preview, and select fewer with --key or --where';
      requireAccepted(otherCommits.map((each) => ({ name: 'accept_other_commits', message: `${each}; ${next}` })));
    }
  }
  const merge = await mergeBranch(parts, { source: branch, branch }, asked);
  if (countConflicts(merge) === 0 && (options.preview !== true || options.writeScript !== undefined)) {
    // A later revert of the same commits must not reuse these resolutions.
    const used = merge.databases.flatMap(({ settledIds = [] }) => settledIds.map((id) => [id, null] as const));
    resolveConflicts(metadata, { source: branch, branch }, options.resolver ?? '', Object.fromEntries(used));
  }
  return { ...merge, otherCommits };
}

/** Returns a `writeScript` that first rejects a script that could repeat an earlier one, and records this one. */
function recordingScript(metadata: Metadata, branch: BranchRow, range: CommitRange, terms: RevertTerms) {
  const rule = Object.values(terms.rules ?? {}).find((each) => each === 'sum' || each === 'renumber');
  const consent = currentConsent();
  let isRecorded = false;
  return async (piece: string): Promise<void> => {
    if (!isRecorded) {
      const earlier = lastScriptFor(metadata, branch.project_id, range);
      if (rule !== undefined && earlier !== undefined) {
        const message =
          `the rule ${rule} could repeat the changes of the repair script that Strata wrote for branch ` +
          `${earlier.branchName} at ${earlier.writtenAt}: check that no script has reverted these rows`;
        requireAccepted([{ name: 'confirm_unreverted', message }], consent);
      }
      const { beforeLsn, afterLsn } = range;
      const writtenAt = new Date().toISOString();
      noteScript(metadata, branch.project_id, { beforeLsn, afterLsn, branchName: branch.name, writtenAt });
      isRecorded = true;
    }
    await terms.writeScript!(piece);
  };
}

/** Returns the database of a commit, if the branch has several. */
async function databaseOf({ catalog, context }: MergeParts, branch: BranchRow, range: CommitRange) {
  if (catalog.databases(branch.id).length < 2) return undefined;
  const commits = { timelineId: range.keeper.timeline_id, fromLsn: range.beforeLsn, toLsn: range.afterLsn };
  const found = await context.storage.commits.listCommits({ ...commits, rowsMin: 0, order: 'newest', limit: 2 });
  return found.commits.length === 1 ? found.commits[0]!.database : undefined;
}

/** Names the reverted commits in a message. */
export function subjectOf({ commit_id: id, since, until = 'now' }: RevertOptions): string {
  return id === undefined ? `the commits from ${since} to ${until}` : `commit ${id.trim()}`;
}

function findCommits(parts: MergeParts, branch: BranchRow, options: RevertOptions): Promise<CommitRange> {
  const { commit_id: id, since, until } = options;
  if (id !== undefined && (since ?? until) === undefined) return resolveCommit(parts, branch, id);
  if (id === undefined && since !== undefined) return resolveTimeRange(parts, branch, { since, until });
  throw new StrataError('bad-request', 'specify either commit_id, or since and optionally until');
}
