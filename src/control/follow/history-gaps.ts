/** Says which of the source's commits the history of a followed branch lacks. */
import type { Follow } from '../../api/v2/follow/follows.ts';
import { StrataError } from '../../base/errors.ts';
import { formatDuration } from '../../base/format.ts';
import { readTime } from '../../base/time-parser.ts';
import { formatTimestampMs } from '../core/timestamps.ts';
import { followOf } from '../metadata/follows.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { describeFollow, type StatusParts } from './follow-status.ts';

/** A healthy engine is up to this far behind, and hears from an idle source about this often. */
const [USUAL_LAG_MS, USUAL_SILENCE_MS] = [1000, 3000];
const NAMES_MAX = 5;

/**
 * Adds the gaps up to the time `until` to the notes of a result. A gap can also be the reason why a table is unknown or
 * a condition is false, so such an error gets them too.
 */
export async function withHistoryGaps<Result extends { readonly notes?: readonly string[] }>(
  parts: StatusParts,
  branch: BranchRow,
  until: string | undefined,
  read: () => Promise<Result>,
): Promise<Result> {
  const gaps = historyGaps(parts, branch, until);
  if (gaps.length === 0) return read();
  const result = await read().catch((error: unknown) => {
    if (!(error instanceof StrataError) || !['bad-request', 'not-found'].includes(error.code)) throw error;
    throw new StrataError(error.code, [error.message, ...gaps].join('; '), { cause: error });
  });
  return { ...result, notes: [...gaps, ...(result.notes ?? [])] };
}

function historyGaps(parts: StatusParts, branch: BranchRow, until: string | undefined): string[] {
  const row = followOf(parts.context.metadata, branch.id);
  if (row === undefined || row.copied_at === null) return [];
  const heardAtMs = parts.follows.reconciler.runOf(row.id)?.heardAtMs;
  const untilMs = until === undefined ? Infinity : readTime(until).timeUs / 1000;
  return gapsOf(describeFollow(parts, row), { nowMs: Date.now(), heardAtMs, untilMs });
}

interface Times {
  readonly nowMs: number;
  readonly heardAtMs: number | undefined;
  readonly untilMs: number;
}

export function gapsOf(follow: Follow, { nowMs, heardAtMs, untilMs }: Times): string[] {
  const { state, failing_since: failingSince, lag_seconds: lagSeconds, exclude } = follow;
  const silentMs = nowMs - (heardAtMs ?? nowMs);
  const lagMs = lagSeconds === undefined ? undefined : Math.max(1000 * lagSeconds, silentMs);
  const behind = (): string | undefined => {
    if (state === 'stopped') return 'following has stopped';
    if (failingSince !== undefined) return 'following is interrupted';
    if (lagSeconds === undefined) return 'following is catching up';
    if (1000 * lagSeconds > USUAL_LAG_MS) return `following is ${formatDuration(lagMs!)} behind`;
    return silentMs > USUAL_SILENCE_MS ? `following has had no news for ${formatDuration(silentMs)}` : undefined;
  };
  const [problem, gaps] = [behind(), [] as string[]];
  const next = `see "strata follow status ${follow.project_id}"`;
  // Without a report of the engine since Strata started, the lag covers only a part of the interruption.
  const sinceMs = lagMs === undefined || heardAtMs === undefined ? undefined : nowMs - lagMs;
  if (problem !== undefined && untilMs >= (sinceMs ?? 0)) {
    const commits =
      sinceMs === undefined ? 'newest commits' : `commits since ${formatTimestampMs(Math.floor(sinceMs))}`;
    gaps.push(`${problem}, so the source's ${commits} may be missing: ${next}`);
  }
  const completeMs = Math.min(untilMs, (sinceMs ?? nowMs) - USUAL_LAG_MS);
  const outdated = follow.scheduled_tables.filter(({ copied_at: at }) => Date.parse(at) < completeMs);
  if (outdated.length > 0) {
    const names = namesOf(outdated.map(({ table }) => table));
    gaps.push(`the newest changes of ${names} are missing until the next copy: ${next}`);
  }
  const excluded = [...exclude.schemas, ...exclude.tables];
  if (excluded.length > 0) gaps.push(`following excludes ${namesOf(excluded)}, whose changes are missing`);
  return gaps;
}

function namesOf(names: readonly string[]): string {
  return (
    names.slice(0, NAMES_MAX).join(', ') + (names.length > NAMES_MAX ? ` and ${names.length - NAMES_MAX} more` : '')
  );
}
