/** Formats commits and the versions of a row. */
import type { CommitPage, HistoryCommit, ListedCommit, RowHistory, RowVersion } from '../../api/v2/history/commits.ts';
import { describeChanges, describeOrigin } from '../../api/v2/history/commit-text.ts';
import { formatFields, formatTable } from '../../base/format.ts';
import { formatWithOffset, readTime } from '../../base/time-parser.ts';
import { machineTimeZone } from '../../base/time-zone.ts';
import { cellText } from '../../library/diff-text.ts';
import { printable } from '../client/follow-text.ts';

/** The most tables and schema changes on one line of the list. */
const ITEMS_MAX = 4;
const VALUE_LENGTH_MAX = 200;

export function commitsText({ commits, pagination, notes = [] }: CommitPage): string {
  if (commits.length === 0) return ['no commits', ...notes.map(printable)].join('\n');
  const hasDatabases = new Set(commits.map((each) => each.db_name)).size > 1;
  const rows = commits.map((commit) => [
    ...[commit.id, timeText(commit.committed_at), ...(hasDatabases ? [printable(commit.db_name)] : [])],
    commit.rows === 0 ? '-' : String(commit.rows),
    withNotes(printable(describeChanges(commit, ITEMS_MAX)), commit),
  ]);
  const table = formatTable(['COMMIT', 'TIME', ...(hasDatabases ? ['DATABASE'] : []), 'ROWS', 'CHANGES'], rows);
  return [table, ...notes.map(printable), ...olderLines(pagination)].join('\n');
}

export function commitFields(commit: ListedCommit): string {
  const fields: (readonly [string, string])[] = [
    ['commit', commit.id],
    ['time', timeText(commit.committed_at)],
    ['database', printable(commit.db_name)],
    ['LSN', `${commit.before_lsn} to ${commit.lsn}`],
    ['changes', printable(describeChanges(commit, Infinity))],
    ['note', printable(describeOrigin(commit))],
  ];
  return formatFields(fields.filter(([, value]) => value !== ''));
}

export function rowHistoryText(history: RowHistory, key: string): string {
  const { schema_name: schema, name, versions, notes, pagination } = history;
  const rows = versions.map(({ commit, change, ...version }) => [
    ...[commit?.id ?? '-', commit === undefined ? '-' : timeText(commit.committed_at), change],
    commit === undefined ? valuesOf(version) : withNotes(valuesOf(version), commit),
  ]);
  const none = printable(`${schema}.${name} has no version of a row with (${history.key.join(', ')}) = (${key})`);
  const table = rows.length === 0 ? `${none} in this range` : formatTable(['COMMIT', 'TIME', 'CHANGE', 'VALUES'], rows);
  return [table, ...notes.map(printable), ...olderLines(pagination)].join('\n');
}

/** An update shows only its changed columns. */
function valuesOf({ row = {}, changed_columns: changed }: Omit<RowVersion, 'change'>): string {
  if (changed?.length === 0) return '(no value changed)';
  const texts = (changed ?? Object.keys(row)).map((column) => {
    const value = row[column] ?? null;
    const isLong = value !== null && value.length > VALUE_LENGTH_MAX;
    return `${printable(column)}=${isLong ? `${cellText(value.slice(0, VALUE_LENGTH_MAX))}…` : cellText(value)}`;
  });
  return texts.join(' ');
}

function withNotes(text: string, commit: HistoryCommit): string {
  const origin = printable(describeOrigin(commit));
  return origin === '' ? text : `${text} (${origin})`.trimStart();
}

function olderLines(pagination: CommitPage['pagination']): string[] {
  return pagination === undefined ? [] : [`for earlier ones, add --before ${pagination.before}`];
}

/** Keeps the fraction, so that the time can be passed to --since and --until. */
function timeText(timestamp: string): string {
  return formatWithOffset({ timeUs: readTime(timestamp).timeUs, zone: machineTimeZone() });
}
