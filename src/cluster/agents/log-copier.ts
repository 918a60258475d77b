/** Copies the logs of Postgres to standard error. In a container, they would otherwise be lost with it. */
import { join } from 'node:path';
import { lastLines } from '../../base/disk/last-lines.ts';
import { createLog } from '../../base/log.ts';
import { withoutPassword } from '../../base/log-line.ts';

/** What Postgres has written during its start. */
const EARLIER_LINES = 200;

/** Returns a function that follows an endpoint's log until the signal aborts, unless it already does. */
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
    copy(endpointId).catch(() => followed.delete(endpointId)); // The start failed before Postgres ran.
  };
}
