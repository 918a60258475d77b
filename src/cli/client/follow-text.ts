/** Describes followed branches for commands. Names and errors come from the source, so they are escaped. */
import type { Follow, Leftover } from '../../api/v2/follow/follows.ts';
import { describeWatch } from '../../api/v2/follow/late-writes.ts';
import { formatBytes, formatDuration } from '../../base/format.ts';
import type { PlatformClient } from './platform.ts';

export async function listFollows(api: PlatformClient): Promise<readonly Follow[]> {
  return (await api.request('GET /follows')).follows;
}

/** Returns one line such as `following, 12 ms behind; the source keeps 56 B of WAL`. */
export function followSummary(follow: Follow): string {
  const { state, copy, lag_seconds: lag, retained_wal_bytes: retained, error } = follow;
  const table = copy?.table === undefined ? '' : `, ${copy.table}`;
  const copied = copy && `${formatBytes(copy.done_bytes)} of about ${formatBytes(copy.total_bytes)}${table}`;
  const behind = lag === undefined ? undefined : lag < 1 ? `${Math.round(lag * 1000)} ms` : formatDuration(lag * 1000);
  const parts = [
    [state, copied, behind && `${behind} behind`].filter(Boolean).join(', '),
    follow.watch !== undefined && describeWatch(follow.watch),
    retained !== undefined && `the source keeps ${formatBytes(retained)} of WAL`,
    error !== undefined && (state === 'stopped' ? error : `retrying after: ${error}`),
    state === 'stopped' && `run "strata follow copy ${follow.project_id}" for a new copy`,
  ];
  return printable(parts.filter(Boolean).join('; '));
}

export function followFields(follows: readonly Follow[]): (readonly [string, string])[] {
  return follows.map((each, i) => [i === 0 ? 'follows' : '', `${each.project_name}: ${followSummary(each)}`]);
}

export function leftoverLines(leftovers: readonly Leftover[] = []): string[] {
  return leftovers.flatMap(({ source, reason, sql }) => [
    printable(`warning: could not clean up in ${source}: ${reason}`),
    'its slot can fill the disk of that server; to remove what is left, run there:',
    ...sql.map((statement) => `  ${statement}`),
  ]);
}

export function printable(text: string): string {
  return text.replace(/\p{Cc}/gu, (character) =>
    JSON.stringify(character)
      .slice(1, -1)
      .replace(/\p{Cc}/u, '?'),
  );
}
