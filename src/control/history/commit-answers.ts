/** Builds the API's representation of commits. */
import type { Commit, SummarizedCommit } from '../../api/history/commits.ts';
import type { HistoryCommit, ListedCommit } from '../../api/v2/history/commits.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import { formatTimestampMs, formatTimestampUs } from '../core/timestamps.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';
import { formatCommitId } from './commit-ids.ts';
import { timeOf } from './history-parts.ts';
import { isMixed } from './resolve-commits.ts';

/** A commit in the history of a requested branch, and the branch whose timeline has it now. */
export interface FoundCommit<Found extends Commit = Commit> {
  readonly commit: Found;
  readonly keeper: BranchRow;
}

export function commitAnswer(metadata: Metadata, branch: BranchRow, { commit, keeper }: FoundCommit): HistoryCommit {
  const { timelineId, lsn, source } = commit;
  return {
    id: formatCommitId(timelineId, lsn),
    committed_at: formatTimestampUs(timeOf(commit)),
    lsn: formatLsn(lsn),
    before_lsn: formatLsn(commit.beforeLsn),
    ...(keeper.id !== branch.id && { backup_branch_id: keeper.id }),
    ...mergeOf(metadata, commit),
    ...(source && {
      source: {
        is_mixed: isMixed(source),
        applied_at: formatTimestampUs(commit.timeUs),
        ...(source.commitCount !== undefined && { commit_count: source.commitCount, copied_tables: source.copyCount! }),
        ...(source.firstAtMs !== undefined && { first_committed_at: formatTimestampMs(source.firstAtMs) }),
      },
    }),
  };
}

/** `commit` lacks its summary if it has changed nothing that the list of commits shows. */
export function listedAnswer(
  metadata: Metadata,
  branch: BranchRow,
  found: FoundCommit<Commit & Partial<SummarizedCommit>>,
): ListedCommit {
  const { xid = 0, database = '', rowCount = 0, tables = [], schemaChanges = [], omittedCount = 0 } = found.commit;
  return {
    ...commitAnswer(metadata, branch, found),
    ...{ xid, db_name: database, rows: rowCount, omitted_items: omittedCount },
    tables: tables.map(({ schema, name, inserted, updated, deleted }) => ({
      ...{ schema_name: schema, name },
      ...{ inserted_rows: inserted, updated_rows: updated, deleted_rows: deleted },
    })),
    schema_changes: schemaChanges.map(({ formerName, ...change }) => ({
      ...change,
      ...(formerName && { former_name: formerName }),
    })),
  };
}

/** Merges lists that are each in the order of their WAL, newest first, by time. */
export function newestFirst<T>(lists: readonly (readonly T[])[], timeUsOf: (item: T) => number): T[] {
  const rests = lists.map((list) => [...list]);
  const merged: T[] = [];
  for (let open; (open = rests.filter((rest) => rest.length > 0)).length > 0;) {
    merged.push(open.reduce((a, b) => (timeUsOf(b[0]!) > timeUsOf(a[0]!) ? b : a)).shift()!);
  }
  return merged;
}

function mergeOf(metadata: Metadata, { timelineId, lsn }: Commit): Pick<HistoryCommit, 'merge' | 'user'> {
  const row = metadata.get(
    db.selectFrom('merge_commits').selectAll().where('timeline_id', '=', timelineId).where('lsn', '=', lsn),
  );
  return row === undefined ? {} : { merge: row.kind, ...(row.merged_by && { user: row.merged_by }) };
}
