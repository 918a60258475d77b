/** Describes follows for the API, `strata doctor` and the metrics. */
import { COPY_JOBS_DEFAULT } from '../../api/follow/follower.ts';
import type { Follow } from '../../api/v2/follow/follows.ts';
import { describeWatch, hasFindings } from '../../api/v2/follow/late-writes.ts';
import type { Finding } from '../../api/v2/monitoring.ts';
import { formatBytes } from '../../base/format.ts';
import { gauge, type Metric } from '../../base/metrics.ts';
import { removalSql } from '../../follow/source/removal-sql.ts';
import { awaitedStandbysProblem, START_THE_STANDBYS } from '../../follow/source/synchronous-standbys.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import { type Access, HIDDEN_ERROR } from '../access/access.ts';
import type { ControlContext } from '../core/context.ts';
import { formatTimestampMs } from '../core/timestamps.ts';
import type { FollowRow } from '../metadata/metadata.ts';
import { exclusionNamesOf, type Follows } from './follows.ts';
import { describeCutoverWatch } from './late-writes.ts';
import { describeLeftover, leftoverAdvice } from './leftover-slots.ts';

export interface StatusParts {
  readonly context: ControlContext;
  readonly follows: Follows;
}

/** `strata doctor` reports a slot that retains more WAL than this. The alert rule has the same threshold. */
const RETAINED_BYTES_MAX = 5 * 1024 ** 3;

export function describeFollow({ context: { metadata, now }, follows }: StatusParts, row: FollowRow): Follow {
  const { progress, failure } = (row.stopped_at === null && follows.reconciler.runOf(row.id)) || {};
  const slot = follows.reconciler.watchOf(row.id)?.slot;
  const state = stateOf(row);
  const copy = state === 'copying' ? progress?.copy : undefined;
  // While the engine is failing or stopped, add that time to the lag, because any commit since then may be missing.
  const silentSinceMs = failure?.sinceMs ?? (state === 'stopped' ? row.stopped_at! : undefined);
  const lagMs = silentSinceMs === undefined ? progress?.lagMs : (progress?.lagMs ?? 0) + now() - silentSinceMs;
  return {
    project_id: row.project_id,
    project_name: metadata.byId('projects', row.project_id)!.name,
    branch_id: row.branch_id,
    branch_name: metadata.byId('branches', row.branch_id)!.name,
    method: row.method,
    state,
    source: row.source_label,
    slot_name: row.id,
    is_slot_dropped: row.released_at !== null && follows.reconciler.leftovers.ofSlot(row.id).length === 0,
    exclude: exclusionNamesOf(row),
    ...(row.method === 'logical' && { copy_jobs: row.copy_jobs ?? COPY_JOBS_DEFAULT }),
    ...(copy && {
      copy: { done_bytes: copy.doneBytes, total_bytes: copy.totalBytes, ...(copy.table && { table: copy.table }) },
    }),
    ...(progress?.appliedLsn !== undefined && { applied_lsn: formatLsn(progress.appliedLsn) }),
    ...(lagMs !== undefined && row.copied_at !== null && { lag_seconds: Math.max(Math.round(lagMs), 0) / 1000 }),
    ...(slot && { retained_wal_bytes: slot.retainedBytes }),
    ...(slot?.safeBytes !== undefined && { safe_wal_bytes: slot.safeBytes }),
    ...(failure && { error: failure.message, failing_since: formatTimestampMs(failure.sinceMs) }),
    ...(state === 'stopped' && { stop_reason: row.stop_reason!, error: row.stop_message! }),
    scheduled_tables: (progress?.scheduledTables ?? []).map(({ schema, name, copiedAtMs }) => ({
      table: `${schema}.${name}`,
      copied_at: formatTimestampMs(copiedAtMs),
    })),
    notes: [...lastingNotes(follows, row), ...outageNotes(follows, row)],
    created_at: formatTimestampMs(row.created_at),
    ...(row.copied_at !== null && { copied_at: formatTimestampMs(row.copied_at) }),
    ...(row.watch !== null && { watch: describeCutoverWatch(row) }),
    ...(row.ended_at !== null && { ended_at: formatTimestampMs(row.ended_at) }),
  };
}

/** Errors can quote the source's rows, so they and its address are only for callers who may read the branch. */
export function describeFollowFor(parts: StatusParts, row: FollowRow, access: Access): Follow {
  const follow = describeFollow(parts, row);
  if (access.seesErrorsOf(row.project_id, row.branch_id)) return follow;
  const hidden = (error: string | undefined) => error !== undefined && { error: HIDDEN_ERROR };
  const { source: _, error, watch, ...rest } = follow;
  const watched = watch && { watch: { ...watch, tables: [], ...hidden(watch.error) } };
  return { ...rest, notes: [], ...hidden(error), ...watched };
}

export function followMetrics(parts: StatusParts): Metric[] {
  const follows = parts.follows.listWithWatched().map((row) => describeFollow(parts, row));
  const each = (valueOf: (follow: Follow) => number | undefined) =>
    follows.flatMap((follow) => {
      const value = valueOf(follow);
      return value === undefined ? [] : { labels: { project: follow.project_id, branch: follow.branch_id }, value };
    });
  const lags = each((follow) => follow.lag_seconds);
  const retained = each((follow) => follow.retained_wal_bytes);
  const safe = each((follow) => follow.safe_wal_bytes);
  const failing = each((follow) => Number(follow.failing_since !== undefined));
  const stopped = each((follow) => Number(follow.state === 'stopped'));
  const late = each(({ watch }) => watch && watch.late_write_count + watch.other_changes.length);
  const leftovers = parts.follows.reconciler.leftovers.all();
  return [
    gauge('strata_follow_lag_seconds', 'How far each followed branch is behind its source', lags),
    gauge('strata_follow_retained_wal_bytes', 'WAL that each source keeps for the slot of its branch', retained),
    gauge('strata_follow_safe_wal_bytes', 'Further WAL that each source can keep before the slot is lost', safe),
    gauge('strata_follow_failing', '1 if following is interrupted by an error and is being retried', failing),
    gauge('strata_follow_stopped', '1 if following needs a new copy, as after the loss of the slot', stopped),
    gauge('strata_follow_late_writes', 'Rows and objects that each source has changed after the cutover', late),
    gauge('strata_follow_leftover_slots', 'Slots that Strata could not yet drop in a source', leftovers.length),
  ];
}

export function examineFollows(parts: StatusParts, access: Access): Finding[] {
  const findings = parts.follows.listWithWatched().flatMap((row) => {
    const follow = describeFollowFor(parts, row, access);
    const about = `branch ${follow.branch_name} of project ${follow.project_name}`;
    const awaited = parts.follows.reconciler.watchOf(row.id)?.slot?.awaitedStandbys;
    const problems = problemsOf(follow);
    if (awaited !== undefined) problems.push([awaitedStandbysProblem(awaited), START_THE_STANDBYS]);
    return problems.map(([problem, next]) => ({ about, problem, next_step: next, is_mended: false }));
  });
  const left = parts.follows.reconciler.leftovers.all().map((row) => ({
    about: `slot ${row.slot_name} in ${row.source_label}`,
    problem: describeLeftover(row).reason,
    next_step: leftoverAdvice(row),
    is_mended: false,
  }));
  return [...findings, ...left];
}

function problemsOf({ state, error, failing_since: since, ...follow }: Follow): (readonly [string, string])[] {
  const { project_id: id, retained_wal_bytes: retained = 0, safe_wal_bytes: safe } = follow;
  const holds = `its source keeps ${formatBytes(retained)} of WAL for the slot ${follow.slot_name}`;
  const orEnd = `or end following with "strata follow stop ${id}"`;
  if (follow.watch !== undefined && hasFindings(follow.watch)) {
    const apply = `stop any writer, and apply what "strata follow late-writes ${id}" lists`;
    return [[describeWatch(follow.watch), `${apply}; then end this report with "strata follow stop ${id}"`]];
  }
  if (state === 'stopped') return [[`has stopped following: ${error}`, `run "strata follow copy ${id}", ${orEnd}`]];
  if (since !== undefined) {
    const next = `fix the cause, change the connection string with "strata follow update ${id}", ${orEnd}`;
    return [[`cannot follow since ${since}, and ${holds}: ${error}`, next]];
  }
  // The slot has used more than half of the source's limit. The alert rule has the same condition.
  if (safe !== undefined && safe < retained) {
    const next = 'raise max_slot_wal_keep_size in the source, and check its long transactions';
    return [[`${holds}, and invalidates the slot after ${formatBytes(safe)} more`, next]];
  }
  if (retained <= RETAINED_BYTES_MAX) return [];
  return [[holds, `check the source's free disk space, and its long transactions; wait for the branch, ${orEnd}`]];
}

/** Returns the notes that a cutover must accept. */
export function lastingNotes({ reconciler }: Follows, row: FollowRow): string[] {
  const run = row.stopped_at === null ? reconciler.runOf(row.id) : undefined;
  const ofBranch = [...(run?.progress?.notes ?? []), ...(run?.contentNotes ?? []), ...(run?.cutoverNotes ?? [])];
  const awaited = reconciler.watchOf(row.id)?.slot?.awaitedStandbys;
  const ofSlots = reconciler.leftovers
    .ofProject(row.project_id)
    .map((left) => `in ${left.source_label}: ${describeLeftover(left).reason}; ${leftoverAdvice(left)}`);
  if (awaited !== undefined) ofSlots.push(`${awaitedStandbysProblem(awaited)}; ${START_THE_STANDBYS}`);
  return [...new Set([...ofBranch, ...ofSlots])];
}

/** This note can outlast an outage by some seconds. It is no risk of a cutover, which itself needs the source. */
function outageNotes({ reconciler }: Follows, { id }: FollowRow): string[] {
  if (reconciler.watchOf(id)?.isCurrent !== false || reconciler.runOf(id)?.failure === undefined) return [];
  const problem = 'Strata can neither read nor drop its slot now, so the source may keep more WAL than is shown';
  return [`${problem}; if its disk is filling up, run there: ${removalSql(id)}`];
}

function stateOf(row: FollowRow): Follow['state'] {
  if (row.ended_at !== null) return 'ended';
  if (row.stopped_at !== null) return 'stopped';
  return row.copied_at === null ? 'copying' : 'following';
}
