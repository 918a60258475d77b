/** The copies of the data and the last attempt of a recovery, as `strata status` and `doctor` show them. */
import type { CopyReport, DataCopy } from '../../api/v2/storage.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatAgo, formatBytes, formatDuration } from '../../base/format.ts';
import type { PlatformClient } from '../client/platform.ts';

/** The platform waits for half of this time for its object store. */
const TIMEOUT_MS = 10_000;
const KINDS: Readonly<Record<DataCopy['kind'], string>> = {
  data_directory: 'data directory',
  safekeeper: 'safekeeper',
  object_store: 'object store',
  scheduled_backup: 'scheduled backups in',
  manual_backup: 'last manual backup in',
};
const PLACES: Partial<Record<DataCopy['place'], string>> = { same_disk: ' (same disk)', other_disk: ' (another disk)' };

/** Returns undefined if the platform does not respond, or lacks the route. */
export async function readCopies(api: PlatformClient): Promise<CopyReport | undefined> {
  try {
    return await api.request('GET /copies', { timeoutMs: TIMEOUT_MS });
  } catch (error) {
    if (error instanceof CliError) return undefined;
    throw error;
  }
}

export function copyFields(report: CopyReport | undefined, nowMs: number): [string, string][] {
  if (report === undefined) return [];
  const lines = [...report.copies.map(describeCopy), ...report.warnings.map((text) => `warning: ${text}`)];
  return [
    ...lines.map((line, index): [string, string] => [index === 0 ? 'copies' : '', line]),
    ['recovery', `${describeAttempt(report, nowMs)}; ${describeSchedule(report.drill_interval_seconds)}`],
  ];
}

export function describeSchedule(seconds: number | null): string {
  return seconds === null
    ? 'no drills are scheduled'
    : `drills run at an interval of ${formatDuration(seconds * 1000)}`;
}

function describeCopy(copy: DataCopy): string {
  const state = [describeLag(copy) ?? [], copy.problem ?? []].flat().join('; ');
  return `${KINDS[copy.kind]} ${copy.location}${PLACES[copy.place] ?? ''}: ${state}`;
}

function describeLag({ behind_seconds: seconds, behind_size: bytes, problem }: DataCopy): string | undefined {
  if (seconds === null) return bytes === undefined ? undefined : bytes > 0 ? `${formatBytes(bytes)} behind` : 'behind';
  if (seconds === 0) return problem === undefined ? 'current' : undefined;
  return `${seconds < 60 ? `${seconds.toFixed(1)} s` : formatDuration(seconds * 1000)} behind`;
}

function describeAttempt({ last_recovery: last }: CopyReport, nowMs: number): string {
  if (last === null) return 'never tried';
  const when = formatAgo(last.at, nowMs);
  if (last.kind === 'recovery') return `this platform was recovered ${when}`;
  return last.is_passed ? `the last drill passed ${when}` : `the last drill failed ${when} (${last.error})`;
}
