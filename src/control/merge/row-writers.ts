/** Says for each table of a source what its migrations and its application have written (commit-roles.ts). */
import { COMMIT_ITEMS_MAX, type FilteredRange } from '../../api/history/commits.ts';
import { RANGES_MAX, type RowWriters, type TableWriters } from '../../api/merge/rowless.ts';
import { parseLsn } from '../../postgres/lsn.ts';
import { currentHistory, type HistorySource } from '../history/history-parts.ts';
import type { PointOfBranch } from '../point-in-time/past-branches.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { rolesOf, type WritingCommit } from './commit-roles.ts';

const COMMITS_MAX = 50_000;
/** A transaction that updates this many rows of a table may be a backfill, whenever it runs. */
const BULK_ROWS = 100;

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
  /** The tables that the application has not updated since a migration did. */
  const undisturbed = new Set<string>();
  const migrated = commits.filter((commit) => roles.get(commit)?.isMigrated);
  const steps = migrated[0] && { fromLsn: migrated[0].beforeLsn, toLsn: migrated.at(-1)!.lsn };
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
      const table = `${schema}.${name}`;
      if (isOthers) undisturbed.delete(table);
      else if (updated > 0) {
        const ranges = [...(writers.get(table)?.updateRanges ?? [])];
        const fromLsn = (undisturbed.has(table) ? ranges.pop()?.fromLsn : undefined) ?? commit.beforeLsn;
        add(table, { updateRanges: [...ranges.slice(0, RANGES_MAX), { table, fromLsn, toLsn: commit.lsn }] });
        undisturbed.add(table);
      }
      const sums = writers.get(table);
      add(table, {
        ...role,
        ...(role?.isMigrated && { steps }),
        ...(role?.isMigrated && inserted > 0 && { inserted: (sums?.inserted ?? 0) + inserted }),
        ...(role?.isMigrated && updated > 0 && { updated: (sums?.updated ?? 0) + updated }),
        ...(role?.isMigrated && deleted > 0 && { deleted: (sums?.deleted ?? 0) + deleted }),
        ...(isOthers && { hasOtherUpdates: true }),
        ...(updated >= BULK_ROWS && { mayBackfill: true }),
      });
    }
  }
  return writers;
}
