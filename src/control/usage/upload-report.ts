/** Reports the object store's delay in the metrics and `strata doctor`. */
import type { Storage } from '../../api/control.ts';
import { delaySeconds } from '../../api/settings/upload-delay.ts';
import type { Finding } from '../../api/v2/monitoring.ts';
import { formatDuration } from '../../base/format.ts';
import { gauge, type Metric } from '../../base/metrics.ts';

/** A burst of writes can exceed the interval for a moment. */
const TOLERANCE_MS = 30_000;

export async function uploadMetrics(storage: Storage): Promise<Metric[]> {
  const delay = await storage.uploadDelay?.();
  if (delay === undefined) return [];
  const help = 'Age of the oldest commit or metadata change that is not in the object store';
  return [
    gauge('strata_object_store_delay_seconds', help, delaySeconds(delay) ?? []),
    gauge('strata_object_store_interval_seconds', 'Limit of the delay of the object store', delay.intervalMs / 1000),
  ];
}

export async function examineUploads(storage: Storage): Promise<Finding[]> {
  const delay = await storage.uploadDelay?.();
  if (delay === undefined) return [];
  const late = (what: string, delayMs = 0, failure?: string): Finding[] => {
    if (delayMs <= delay.intervalMs + (failure === undefined ? TOLERANCE_MS : 0)) return [];
    const why = failure === undefined ? '' : `: ${failure}`;
    const problem = `${what} have been waiting for upload for ${formatDuration(delayMs)}${why}`;
    const next = 'check the object store, its credentials and the network; a recovery would lose these changes';
    return [{ about: 'object store', problem, next_step: next, is_mended: false }];
  };
  return [...late('commits', delay.walMs), ...late('metadata changes', delay.metadataMs, delay.failure)];
}
