/** Tells apart the commits of a logically followed source that one entry of the history has applied together. */
import type { AppliedCommit, AppliedCommits } from '../../api/follow/state-table.ts';
import type { Commit } from '../../api/history/commits.ts';
import type { MergedTable } from '../../api/row-comparison.ts';
import type { SourceCommit } from '../../api/v2/history/commits.ts';
import { formatTimestampMs } from '../core/timestamps.ts';
import type { DiffParts } from '../diff/branch-rows.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { clusterVersionObstacle } from '../metadata/settings.ts';
import { isMixed, stateAt } from './resolve-commits.ts';

const ZONED_TIME = /(\d{4}-\d\d-\d\d) (\d\d:\d\d:\d\d)(\.\d+)?([+-])(\d\d(?::\d\d){0,2})/g;

/** Returns undefined unless the entry is mixed and has a log. */
export async function readApplied(
  { context, pastBranches }: DiffParts,
  keeper: BranchRow,
  { source, lsn }: Commit,
): Promise<AppliedCommits | undefined> {
  if (!source?.commitCount || !isMixed(source)) return undefined;
  if (clusterVersionObstacle(context.metadata) !== undefined) return undefined;
  const only = { timelineId: keeper.timeline_id, fromLsn: lsn - 1, toLsn: lsn, rowsMin: 0, limit: 1 };
  const [listed] = (await context.storage.commits.listCommits({ ...only, order: 'newest' })).commits;
  if (listed === undefined) return undefined;
  const point = { ...stateAt(keeper, lsn), purpose: 'source_commits' } as const;
  const log = await pastBranches.withCompute(keeper.project_id, point, (id) =>
    context.computeAdmin.appliedCommits(id, listed.database),
  );
  return log?.commits.length === source.commitCount && log.commits.at(-1)!.atMs === source.lastAtMs ? log : undefined;
}

/**
 * Returns the commits that may have changed the rows which a revert writes, or undefined if that is unknown. If the
 * keys of those rows cannot all be compared, each commit that has changed their table counts.
 */
export function commitsBehind(log: AppliedCommits, tables: readonly MergedTable[]): AppliedCommit[] | undefined {
  const found = new Set<AppliedCommit>();
  for (const table of tables.filter(({ inserted, updated, deleted }) => inserted + updated + deleted > 0)) {
    const name = `${table.schema}.${table.name}`;
    const writers = log.commits.filter((commit) => commit.tables[name] !== undefined);
    // The table was copied, or has had another name.
    if (writers.length === 0 || log.copiedTables.includes(name)) return undefined;
    const logged = new Set(writers.flatMap((commit) => commit.tables[name]!.keys?.map(withoutZones) ?? []));
    const keys = keysOf(table, log.keyColumns[name]);
    const isExact = keys !== undefined && [...keys].every((key) => logged.has(key));
    for (const commit of writers) {
      if (!isExact || commit.tables[name]!.keys?.some((key) => keys.has(withoutZones(key))) !== false)
        found.add(commit);
    }
  }
  return log.commits.filter((commit) => found.has(commit));
}

export function sourceCommitAnswer({ xid, atMs, tables }: AppliedCommit): SourceCommit {
  const counts = Object.entries(tables).map(([name, { rows }]) => ({ name, rows }));
  return { xid, committed_at: formatTimestampMs(atMs), tables: counts };
}

function keysOf({ listed, inserted, updated, deleted }: MergedTable, columns: readonly string[] | undefined) {
  if (columns === undefined || listed?.rows.length !== inserted + updated + deleted) return undefined;
  if (listed.key.length !== columns.length || !columns.every((name) => listed.key.includes(name))) return undefined;
  const rows = listed.rows.flatMap(({ before, after }) => [before ?? [], after ?? []].flat());
  return new Set(rows.map((row) => withoutZones(JSON.stringify(columns.map((name) => row[name])))));
}

/** The log has times in UTC, and a merge has them in the database's time zone. They can be inside ranges or arrays. */
function withoutZones(key: string): string {
  return key.replaceAll(ZONED_TIME, (text, date: string, time: string, fraction = '', sign: string, offset: string) => {
    const [hours = 0, minutes = 0, seconds = 0] = offset.split(':').map(Number);
    const offsetMs = Number(`${sign}1000`) * (hours * 3600 + minutes * 60 + seconds);
    const atMs = Date.parse(`${date}T${time}Z`) - offsetMs;
    return Number.isNaN(atMs) ? text : `${atMs} ${fraction}`;
  });
}
