/**
 * Tells the rows that a source's migrations wrote from those that its application wrote, by the order of its commits.
 * A migration is the transaction that changes the schema or records it. If those are several transactions, it is also
 * everything between them.
 */
import { COMMIT_ITEMS_MAX, type FilteredRange, type SummarizedCommit } from '../../api/history/commits.ts';
import type { RowWriters, TableWriters } from '../../api/merge/rowless.ts';
import { parseLsn } from '../../postgres/lsn.ts';
import { currentHistory, type HistorySource } from '../commits/history-parts.ts';
import type { PointOfBranch } from '../history/past-branches.ts';
import type { BranchRow } from '../metadata/metadata.ts';

export type WritingCommit = Pick<SummarizedCommit, 'tables' | 'schemaChanges' | 'timeUs'>;

const COMMITS_MAX = 50_000;
/** A transaction that updates this many rows of a table may be a backfill, whenever it runs. */
const BULK_ROWS = 100;
/** Django records many migrations that have no SQL. It records the others directly after their last statement. */
const DJANGO_GAP_US = 1_000_000;

/** `histories` are the tables that record migrations, as `schema.name`. Returns no table if commits are missing. */
export async function readRowWriters(
  parts: HistorySource,
  { source, base, database }: { readonly source: BranchRow; readonly base: PointOfBranch; readonly database: string },
  histories: readonly string[],
): Promise<RowWriters> {
  try {
    const { timelineId, fromLsn: firstLsn, toLsn } = await currentHistory(parts, source);
    const start = { timelineId: base.timelineId ?? timelineId, lsn: parseLsn(base.lsn!) };
    const fromLsn = await parts.context.storage.commonLsn(start, { timelineId, lsn: toLsn });
    if (fromLsn < firstLsn) return new Map();
    return findRowWriters(await readCommits(parts, { timelineId, fromLsn, toLsn, database }), histories);
  } catch {
    // A sharded branch has no history, for example. All rows then count as a migration's.
    return new Map();
  }
}

/** Returns what a script has written to its copy of the target, or undefined if that is unknown. */
export async function readScriptWrites(parts: HistorySource, range: FilteredRange): Promise<RowWriters | undefined> {
  const commits = await readCommits(parts, range).catch(() => []);
  return commits.length === 0
    ? undefined
    : byTable(commits, new Map(commits.map((each) => [each, { isMigrated: true }])));
}

/** `commits` begin with the oldest. */
export function findRowWriters(commits: readonly WritingCommit[], histories: readonly string[]): RowWriters {
  return byTable(commits, rolesOf(commits, histories));
}

/** Returns all commits, oldest first, or none. */
async function readCommits({ context }: HistorySource, range: FilteredRange): Promise<WritingCommit[]> {
  const request = { ...range, order: 'newest', limit: COMMITS_MAX, rowsMin: 0 } as const;
  const { commits } = await context.storage.commits.listCommits(request);
  const lacksTables = commits.some(
    ({ omittedCount, tables }) => omittedCount > 0 && tables.length === COMMIT_ITEMS_MAX,
  );
  return commits.length === COMMITS_MAX || lacksTables ? [] : commits.toReversed();
}

function byTable(commits: readonly WritingCommit[], roles: ReadonlyMap<WritingCommit, TableWriters>): RowWriters {
  const writers = new Map<string, TableWriters>();
  const add = (table: string, more: TableWriters | undefined) => writers.set(table, { ...writers.get(table), ...more });
  for (const commit of commits) {
    for (const { action, kind, name, formerName } of commit.schemaChanges) {
      if (formerName !== undefined && kind === 'schema') return new Map();
      if (!kind.endsWith('table')) continue;
      if (formerName !== undefined && writers.has(formerName)) add(name, writers.get(formerName));
      // A USING clause changes values without an update.
      if (action === 'rewrite') add(name, { mayBackfill: true });
      if (action === 'truncate') add(name, roles.get(commit));
    }
    for (const { schema, name, inserted, updated, deleted } of commit.tables) {
      const role = roles.get(commit);
      const isOthers = updated > 0 && !role?.isMigrated;
      add(`${schema}.${name}`, {
        ...role,
        ...(role?.isMigrated && inserted > 0 && { inserted: true }),
        ...(role?.isMigrated && updated > 0 && { updated: true }),
        ...(role?.isMigrated && deleted > 0 && { deleted: true }),
        ...(isOthers && { hasOtherUpdates: true }),
        ...(updated >= BULK_ROWS && { mayBackfill: true }),
      });
    }
  }
  return writers;
}

/** The result omits the application's commits. */
function rolesOf(commits: readonly WritingCommit[], histories: readonly string[]): Map<WritingCommit, TableWriters> {
  const roles = new Map<WritingCommit, TableWriters>();
  const mark = (from: number, to: number, role: TableWriters): void => {
    for (const commit of commits.slice(from, to)) roles.set(commit, { ...roles.get(commit), ...role });
  };
  /** The first commit after the last record, and the first commit of a migration that is not recorded yet. */
  let start = 0;
  let open: number | undefined;
  for (const [at, commit] of commits.entries()) {
    const record = commit.tables.find(({ schema, name }) => histories.includes(`${schema}.${name}`));
    const changesSchema = commit.schemaChanges.some(isDefinition);
    if (record === undefined && !changesSchema) continue;
    mark(at, at + 1, { isMigrated: true });
    if (record === undefined) {
      mark(start, at, { mayPrepare: true });
      [start, open] = [at, open ?? at];
      continue;
    }
    // Prisma inserts its row before the migration, and updates it afterwards.
    const isOpening = record.name === '_prisma_migrations' && record.updated === 0 && !changesSchema;
    const isAlone = !changesSchema && commit.tables.length === 1;
    const gapUs = commit.timeUs - (commits[at - 1]?.timeUs ?? 0);
    const followsSteps = isAlone && !isOpening && (record.name !== 'django_migrations' || gapUs < DJANGO_GAP_US);
    mark(open ?? (followsSteps ? start : at), at, { isMigrated: true });
    [start, open] = [at + 1, isOpening ? at : undefined];
  }
  if (open !== undefined) mark(open, commits.length, { mayBackfill: true });
  return roles;
}

/** Applications also truncate tables and refresh materialized views. */
function isDefinition({ action, kind }: WritingCommit['schemaChanges'][number]): boolean {
  return action !== 'truncate' && !(action === 'rewrite' && kind === 'materialized view');
}
