/** The memory, disk space and confinement of computes, as `strata status`, `storage` and `doctor` show them. */
import { describeStop, STOP_ADVICE } from '../../api/settings/host-resources.ts';
import type { ComputeResources } from '../../api/v2/monitoring.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatBytes, formatCount } from '../../base/format.ts';
import type { PlatformClient } from '../client/platform.ts';

const TIMEOUT_MS = 3_000;
const SHOWN_STOPS = 10;
const SHOWN_AGENTS = 5;

/** Fetches the computes' memory and disk usage from the API. Returns undefined if the platform does not respond. */
export async function readComputeResources(api: PlatformClient): Promise<ComputeResources | undefined> {
  try {
    return await api.request('GET /compute_resources', { timeoutMs: TIMEOUT_MS });
  } catch (error) {
    if (error instanceof CliError) return undefined;
    throw error;
  }
}

export function describeCaches(caches: ComputeResources['caches']): string {
  const { limit_size: limit, shared_size: shared, private_size: own } = caches;
  return (
    `${formatBytes(shared + own)} of ${formatBytes(limit)} (${formatBytes(shared)} shared, ` +
    `${formatBytes(own)} private)`
  );
}

/** Returns the lines about branches whose writes are rejected to keep disk space for production. */
export function stoppedFields({ stopped_branches: stopped = [] }: ComputeResources): [string, string][] {
  const lines = stopped
    .slice(0, SHOWN_STOPS)
    .map((each) => `branch ${each.branch_name} of project ${each.project_name}: ${describeStop(each)}`);
  if (stopped.length > SHOWN_STOPS) lines.push(`and ${stopped.length - SHOWN_STOPS} more`);
  if (stopped.length > 0) lines.push(STOP_ADVICE);
  return lines.map((line, index) => [index === 0 ? 'disk' : '', line]);
}

/** Returns no line if the platform reports no level. */
export function confinementFields(confinement: ComputeResources['confinement']): [string, string][] {
  if (confinement === undefined) return [];
  const { level, reason, agents = [] } = confinement;
  const more = agents.length > SHOWN_AGENTS ? ` and ${agents.length - SHOWN_AGENTS} more` : '';
  const where = agents.length === 0 ? '' : ` on ${agents.slice(0, SHOWN_AGENTS).join(', ')}${more}`;
  return [['confinement', `${level}${where}${reason === undefined ? '' : ` (${reason})`}`]];
}

export function describeMemory(memory: ComputeResources['memory']): string {
  const { limit_size: limit, reserved_size: reserved, used_size: used } = memory;
  const events = [
    [memory.waiting_wake_count, 'wake is waiting', 'wakes are waiting'],
    [memory.early_suspend_count, 'early suspend', 'early suspends'],
    [memory.rejected_wake_count, 'rejected wake', 'rejected wakes'],
    [memory.eviction_count ?? 0, 'suspend for production', 'suspends for production'],
    [memory.stop_count ?? 0, 'stop in a shortage', 'stops in a shortage'],
  ] as const;
  return [
    `${formatBytes(reserved)} of ${formatBytes(limit)} reserved, ${formatBytes(used)} in use`,
    ...events.flatMap(([count, one, several]) => (count === 0 ? [] : formatCount(count, one, several))),
  ].join('; ');
}
