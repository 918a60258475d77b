/** Describes commits for the CLI and the console. This file builds no schemas, so both can load it. */
import { formatCount } from '../../../base/format.ts';
import type { HistoryCommit, ListedCommit, SourceCommit } from './commits.ts';

const MERGES = { merge: 'merge', cherry_pick: 'cherry-pick', undo: 'undo of a merge', revert: 'revert' } as const;

/** Lists a commit's schema changes and tables, at most `countMax` of them. */
export function describeChanges(
  { schema_changes: objects, tables, omitted_items: omitted }: ListedCommit,
  countMax: number,
): string {
  const all = [
    ...objects.map(({ action, kind, name, former_name: former }) =>
      former === undefined ? `${action} ${kind} ${name}` : `${action} ${kind} ${former} to ${name}`,
    ),
    ...tables.map(({ schema_name: schema, name, inserted_rows, updated_rows, deleted_rows }) => {
      const counts = [`+${inserted_rows}`, `~${updated_rows}`, `-${deleted_rows}`];
      return [`${schema}.${name}`, ...counts.filter((count) => count.slice(1) !== '0')].join(' ');
    }),
  ];
  const moreCount = omitted + all.splice(countMax).length;
  return [...all, ...(moreCount === 0 ? [] : [`and ${moreCount} more`])].join(', ');
}

/** Returns one line for each of the first `countMax` commits of a followed source. */
export function describeSourceCommits(commits: readonly SourceCommit[], countMax: number): string[] {
  const lines = commits.slice(0, countMax).map(({ xid, committed_at: time, tables }) => {
    const counts = tables.map(({ name, rows }) => `${formatCount(rows, 'row')} of ${name}`);
    return `transaction ${xid} at ${time} (${counts.join(', ')})`;
  });
  return commits.length > countMax ? [...lines, `and ${commits.length - countMax} more`] : lines;
}

/** Says what is known about how a commit came about. The result is empty for an ordinary commit. */
export function describeOrigin({ merge, user, backup_branch_id: backup, source }: HistoryCommit): string {
  const notes: string[] = [];
  if (merge !== undefined) notes.push(user === undefined ? MERGES[merge] : `${MERGES[merge]} by ${user}`);
  if (source?.is_mixed === true) {
    const { commit_count: commitCount = 0, copied_tables: copyCount = 0 } = source;
    if (commitCount > 1) notes.push(`${commitCount} commits of the source`);
    if (copyCount > 0) notes.push(`new copy of ${formatCount(copyCount, 'table')}`);
    if (commitCount <= 1 && copyCount === 0) notes.push('may have several commits of the source');
  }
  if (backup !== undefined) notes.push('replaced; kept in a backup branch');
  return notes.join('; ');
}
