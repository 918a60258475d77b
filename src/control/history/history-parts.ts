/** Divides a branch's retained history into ranges of WAL that have no commit in common, and narrows them by time. */
import type { Commit, HistoryRange } from '../../api/history/commits.ts';
import { StrataError } from '../../base/errors.ts';
import { readTime } from '../../base/time-parser.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { BranchParts } from '../branches/branch-parts.ts';
import { refusalsOf, requireAllowed } from '../core/branch-traits.ts';
import { formatTimestampMs } from '../core/timestamps.ts';
import { readableBackupsOf } from '../metadata/conditions.ts';
import { followOfTimeline, lastFollowOf } from '../metadata/follows.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';

export type HistorySource = Pick<BranchParts, 'context' | 'branches'>;

/** A range of the timeline of `keeper`, which is the requested branch or one of its backup branches. */
export interface HistoryPart extends HistoryRange {
  readonly keeper: BranchRow;
  /** The end of the part before it was narrowed. */
  readonly headLsn: Lsn;
}

/** Returns the history that has led to the branch's current state. */
export async function currentHistory({ context, branches }: HistorySource, branch: BranchRow): Promise<HistoryPart> {
  requireAllowed(context.metadata, branch, 'read_history');
  const { timeline_id: timelineId } = branch;
  const fromLsn = await branches.points.firstLsn(branch);
  const toLsn = await context.storage.headLsn(timelineId);
  return { keeper: branch, timelineId, fromLsn: Math.min(fromLsn, toLsn), toLsn, headLsn: toLsn };
}

/** Returns the current history, and then the commits that restores have moved to backup branches, newest first. */
export async function wholeHistory(source: HistorySource, branch: BranchRow): Promise<HistoryPart[]> {
  const { metadata } = source.context;
  const parts = [await currentHistory(source, branch)];
  const backups = metadata.all(readableBackupsOf(branch.id));
  const upgradeOf = (each: BranchRow) => source.branches.points.lastUpgrade(each)?.timeline_id;
  for (const backup of backups) {
    // An upgrade leaves a backup branch too, but undoes none of its commits.
    if (upgradeOf(branch) !== undefined && upgradeOf(branch) !== upgradeOf(backup)) continue;
    if (backup.restricted > branch.restricted || refusalsOf(metadata, backup).read_history !== undefined) continue;
    if (followOfTimeline(metadata, backup.timeline_id)?.copied_lsn === null) continue;
    const part = await currentHistory(source, backup);
    let { fromLsn } = part;
    for (const other of parts) {
      const lsn = await commonLsn(source, part, other);
      if (lsn >= other.fromLsn) fromLsn = Math.max(fromLsn, lsn);
    }
    if (fromLsn < part.toLsn) parts.push({ ...part, fromLsn });
  }
  return parts;
}

/**
 * Returns a note if the branch's data has been replaced within an answer, which begins at `since` and, if it has
 * stopped early, at the commit `oldest`.
 */
export function replacementNotes(
  { context }: HistorySource,
  branch: BranchRow,
  since: string | undefined,
  oldest?: Commit,
): string[] {
  const { metadata, now } = context;
  const startMs = Math.max(
    now() - metadata.byId('projects', branch.project_id)!.history_retention_seconds * 1000,
    since === undefined ? 0 : Math.floor(readTime(since).timeUs / 1000),
    oldest === undefined ? 0 : Math.floor(oldest.timeUs / 1000),
  );
  const restores = db.selectFrom('restores').select('restored_at').where('branch_id', '=', branch.id);
  const [last, ...earlier] = metadata.all(restores.where('restored_at', '>=', startMs).orderBy('restored_at', 'desc'));
  if (last === undefined) return [];
  const count = earlier.length === 0 ? '' : `${earlier.length + 1} times, last `;
  const when = `${count}at ${formatTimestampMs(last.restored_at!)}`;
  return [
    `the data of branch ${branch.name} was replaced ${when}, as by a restore, reset or fast-forward: ` +
      "no commit shows that change, and the earlier history may be incomplete or another branch's",
  ];
}

/** Returns the LSN up to which two parts have the same WAL, or 0 if they are unrelated. */
export async function commonLsn({ context, branches }: HistorySource, a: HistoryPart, b: HistoryPart): Promise<Lsn> {
  const endOf = ({ timelineId, toLsn }: HistoryPart) => ({ timelineId, lsn: toLsn });
  return branches.points.areRelated(a.keeper, b.keeper) ? context.storage.commonLsn(endOf(a), endOf(b)) : 0;
}

/** Returns the fields of a part that storage needs. */
export function rangeOf({ timelineId, fromLsn, toLsn }: HistoryRange): HistoryRange {
  return { timelineId, fromLsn, toLsn };
}

/** Returns the value of `CommitSearch.source` with which a commit gets its source's time, if it can have one. */
export function sourceMode({ context }: HistorySource, { project_id: projectId }: BranchRow): 'read' | undefined {
  return lastFollowOf(context.metadata, projectId)?.method === 'logical' ? 'read' : undefined;
}

/** Returns the time that users see. For a followed branch, it is that of the source, if known. */
export function timeOf({ source, timeUs }: Commit): number {
  return source?.lastAtMs === undefined ? timeUs : source.lastAtMs * 1000;
}

/**
 * Returns the LSN that divides a part into the commits up to a time and the later ones. `next` is the first later
 * commit, if it has applied changes of a followed source.
 */
export async function divideAt(
  source: HistorySource,
  part: HistoryPart,
  timeUs: number,
): Promise<{ readonly lsn: Lsn; readonly next?: Commit | undefined }> {
  const { storage } = source.context;
  const { timelineId, fromLsn, toLsn } = part;
  const found = await storage.lsnForTimestamp(timelineId, timeUs).catch((error: unknown) => {
    if (error instanceof StrataError && error.code === 'history-gone') return fromLsn;
    throw error;
  });
  const ownLsn = Math.min(toLsn, Math.max(fromLsn, found));
  if (sourceMode(source, part.keeper) === undefined) return { lsn: ownLsn };
  // Storage indexes only the times at which changes were applied, so search the source's times by bisection.
  let [low, high] = [fromLsn, toLsn];
  let [last, next]: (Commit | undefined)[] = [];
  while (low < high) {
    const middle = Math.ceil((low + high) / 2);
    const entry = await storage.commits.findCommit({ timelineId, fromLsn: low, toLsn: middle, source: 'require' });
    if (entry !== undefined && timeOf(entry) > timeUs) [high, next] = [Math.max(low, entry.beforeLsn), entry];
    else [low, last] = [middle, entry ?? last];
  }
  // The branch's own commits, as after a cutover, follow all of the source's.
  const lsn = next === undefined ? Math.max(ownLsn, last?.lsn ?? 0) : Math.max(fromLsn, next.beforeLsn);
  return { lsn, next };
}

/** Returns the requested database, or else the branch's only one. */
export function databaseOf({ catalog }: BranchParts, branch: BranchRow, requested: string | undefined): string {
  const names = catalog.databases(branch.id).map(({ name }) => name);
  if (requested !== undefined || names.length === 1) return requested ?? names[0]!;
  throw new StrataError(
    'bad-request',
    `branch ${branch.name} has ${names.length} databases (${names.join(', ')}): specify one with --database (db_name)`,
  );
}
