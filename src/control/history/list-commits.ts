/** Lists the commits of a branch, and shows what one of them has changed. */
import type { Commit, SummarizedCommit } from '../../api/history/commits.ts';
import type {
  CommitDifference,
  CommitPage,
  CommitQuery,
  CommitsQuery,
  WriteCounts,
  WriteCountsQuery,
} from '../../api/v2/history/commits.ts';
import { StrataError } from '../../base/errors.ts';
import { readTime } from '../../base/time-parser.ts';
import { unquoted } from '../../postgres/catalog/unquoted.ts';
import { formatTimestampUs } from '../core/timestamps.ts';
import { compareObjects } from '../diff/branch-objects.ts';
import type { DiffParts } from '../diff/branch-rows.ts';
import { readRowDifference, SHOWN_ROWS_MAX } from '../diff/row-difference.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { type FoundCommit, listedAnswer, newestFirst } from './commit-answers.ts';
import { formatCommitId } from './commit-ids.ts';
import { type HistorySource, rangeOf, replacementNotes, timeOf } from './history-parts.ts';
import { boundedHistory, resolveCommit, stateAt } from './resolve-commits.ts';
import { readApplied, sourceCommitAnswer } from './source-commits.ts';

const DEFAULT_LIMIT = 50;
const INTERVAL_COUNT = 60;
const NOTED_MAX = 5;

export async function listCommits(
  source: HistorySource,
  branch: BranchRow,
  query: CommitsQuery,
  signal: AbortSignal,
): Promise<CommitPage> {
  const { metadata, storage } = source.context;
  const { db_name: database, table, order = 'newest' } = query;
  const limit = Number(query.limit ?? DEFAULT_LIMIT);
  const filter = { ...filterOf(query), order, limit, rowsMin: Number(query.min_rows ?? 0) };
  const lists: FoundCommit<SummarizedCommit>[][] = [];
  const incomplete: Commit[] = [];
  let isUnknown = false;
  for (const part of await boundedHistory(source, branch, query)) {
    const list = await storage.commits.listCommits({ ...rangeOf(part), headLsn: part.headLsn, ...filter }, signal);
    lists.push(list.commits.map((commit) => ({ commit, keeper: part.keeper })));
    incomplete.push(...list.incomplete);
    if (part.keeper.id === branch.id) ({ isUnknown } = list);
  }
  const all =
    order === 'newest'
      ? newestFirst(lists, ({ commit }) => timeOf(commit))
      : lists.flat().sort((a, b) => b.commit.rowCount - a.commit.rowCount);
  if (all.length === 0 && isUnknown && query.before === undefined) throw notInHistory(branch, database, table);
  const commits = all.slice(0, limit).map((each) => listedAnswer(metadata, branch, each));
  const hasMore = order === 'newest' && commits.length === limit;
  const notes = replacementNotes(source, branch, query.since, hasMore ? all[limit - 1]!.commit : undefined);
  if (incomplete.length > 0) notes.push(incompleteNote(incomplete));
  return {
    commits,
    ...(hasMore && { pagination: { before: commits.at(-1)!.id } }),
    ...(notes.length > 0 && { notes }),
  };
}

function incompleteNote(commits: readonly Commit[]): string {
  const ids = commits.slice(0, NOTED_MAX).map(({ timelineId, lsn }) => formatCommitId(timelineId, lsn));
  const more = commits.length > NOTED_MAX ? ` and ${commits.length - NOTED_MAX} earlier` : '';
  return (
    'the list may lack changes of transactions that began before the retained history: ' +
    `check ${ids.join(', ')}${more} with "strata history show"`
  );
}

export async function countWrites(
  source: HistorySource,
  branch: BranchRow,
  query: WriteCountsQuery,
  signal: AbortSignal,
): Promise<WriteCounts> {
  const { storage, now } = source.context;
  const parts = await boundedHistory(source, branch, query);
  const startUs = readTime(query.since).timeUs;
  const endUs = Math.max(startUs, query.until === undefined ? now() * 1000 : readTime(query.until).timeUs);
  const stepUs = Math.ceil((endUs + 1 - startUs) / INTERVAL_COUNT);
  const intervals = Array.from({ length: INTERVAL_COUNT }, (_, i) => ({
    since: formatTimestampUs(startUs + i * stepUs),
    until: formatTimestampUs(startUs + (i + 1) * stepUs - 1),
    ...{ commits: 0, rows: 0 },
  }));
  for (const { headLsn, ...part } of parts) {
    const request = { ...rangeOf(part), headLsn, ...filterOf(query), startUs, stepUs, count: INTERVAL_COUNT };
    for (const [i, { commitCount, rowCount }] of (await storage.commits.countWrites(request, signal)).entries()) {
      intervals[i]!.commits += commitCount;
      intervals[i]!.rows += rowCount;
    }
  }
  return { intervals };
}

export async function showCommit(
  parts: DiffParts,
  branch: BranchRow,
  id: string,
  query: CommitQuery,
  signal: AbortSignal,
): Promise<CommitDifference> {
  const found = await resolveSummarized(parts, branch, id, signal);
  const commit = listedAnswer(parts.context.metadata, branch, found);
  const points = { base: stateAt(found.keeper, found.beforeLsn), changed: stateAt(found.keeper, found.afterLsn) };
  const rows = await readRowDifference(parts, branch.project_id, points, {
    ...{ table: query.table, signal, valueLength: Number(query.value_length ?? Infinity) },
    shownRows: Math.min(Number(query.rows ?? 0), SHOWN_ROWS_MAX),
  });
  const applied = await readApplied(parts, found.keeper, found.commit);
  const known = { commit, ...(applied && { source_commits: applied.commits.map(sourceCommitAnswer) }) };
  // Reading two whole schemas is slow, so skip it for a commit that is known to have changed only rows.
  if (commit.tables.length > 0 && commit.schema_changes.length === 0 && found.isComplete) return { ...known, rows };
  const schema = await compareObjects(parts, branch.project_id, points, undefined);
  // A diff does not see a dropped database, because it has become invalid before the commit.
  const dropped = commit.schema_changes
    .filter(({ action, kind }) => action === 'drop' && kind === 'database')
    .filter(({ name }) => !schema.databases.some((each) => each.name === name))
    .map(({ name }) => ({ name, notes: ['the database was dropped'] }));
  return {
    ...known,
    rows: {
      ...rows,
      databases: [...rows.databases, ...dropped.map((each) => ({ ...each, tables: [], sequences: [] }))],
    },
    schema: { ...schema, databases: [...schema.databases, ...dropped.map((each) => ({ ...each, objects: [] }))] },
  };
}

/** Like `resolveCommit`, but adds the commit's tables and schema changes, if it has any. */
export async function resolveSummarized(source: HistorySource, branch: BranchRow, id: string, signal: AbortSignal) {
  const { commit, ...range } = await resolveCommit(source, branch, id);
  const only = { timelineId: range.keeper.timeline_id, fromLsn: commit.lsn - 1, toLsn: commit.lsn };
  const request = { ...only, order: 'newest', limit: 1, rowsMin: 0 } as const;
  const { commits, incomplete } = await source.context.storage.commits.listCommits(request, signal);
  return { ...range, commit: commits[0] ?? commit, isComplete: incomplete.length === 0 };
}

export function notInHistory(branch: BranchRow, database: string | undefined, table: string | undefined): StrataError {
  const names = [table && `table ${JSON.stringify(table)}`, database && `database ${JSON.stringify(database)}`];
  return new StrataError(
    'not-found',
    `${names.filter(Boolean).join(' in ')} does not exist in this range of the history of branch ${branch.name}: ` +
      `check the name, which is case-sensitive${table === undefined ? '' : ' and cannot be that of a view'}`,
  );
}

function filterOf({ db_name: database, table }: Pick<CommitsQuery, 'db_name' | 'table'>) {
  return { database, table: table === undefined ? undefined : [table, unquoted(table)] };
}
