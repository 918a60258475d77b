/** Copies Postgres logs to standard error. In a container, the log files would otherwise be lost when it exits. */
import { join } from 'node:path';
import { lastLines } from '../../base/disk/last-lines.ts';
import { createLog } from '../../base/log.ts';
import { withoutPassword } from '../../base/log-line.ts';

/** Number of existing lines of the Postgres log to copy before following it. They cover Postgres' startup. */
const EARLIER_LINES = 200;

/**
 * Returns a function that starts copying an endpoint's Postgres log to this process's log, until `until` aborts.
 * Further calls for the same endpoint do nothing.
 */
export function logCopier(logsDir: string, until: AbortSignal): (endpointId: string) => void {
  const log = createLog({ name: 'postgres', level: 'info' });
  const followed = new Set<string>();
  const copy = async (endpoint: string): Promise<void> => {
    for await (const line of lastLines(join(logsDir, `${endpoint}.log`), EARLIER_LINES, until)) {
      log.info({ endpoint }, withoutPassword(line));
    }
  };
  return (endpointId) => {
    if (followed.has(endpointId)) return;
    followed.add(endpointId);
    // There is no log to copy if the compute's start failed before Postgres ran.
    copy(endpointId).catch(() => followed.delete(endpointId));
  };
}
