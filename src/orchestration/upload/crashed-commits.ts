/**
 * Safekeepers save their commit LSN only every few seconds, and upload only committed WAL. After a crash, they need an
 * election to learn of the last commits, which would otherwise stay out of the object store until the branch wakes.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { Storage } from '../../api/control.ts';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import type { Logger } from '../../base/log.ts';
import { within } from '../../base/time-limit.ts';
import { IS_STORED, storedOwnerOf } from '../../control/metadata/conditions.ts';
import type { Metadata } from '../../control/metadata/metadata.ts';
import { db } from '../../control/metadata/query.ts';
import type { StorageAdmin } from '../storage/storage.ts';

const CONCURRENCY = 16;
/** After this time, the start continues beside the remaining elections. */
const WAIT_MS = 5_000;
const POLL_MS = 500;

/** Makes the safekeepers learn the last commits of every branch. Call it before continuous upload is turned on. */
export async function findAllCommits(metadata: Metadata, storage: Storage, signal: AbortSignal): Promise<void> {
  const stored = db
    .selectFrom('branches')
    .innerJoin('projects', 'projects.id', 'branches.project_id')
    .select(['projects.tenant_id', 'branches.timeline_id'])
    .where(IS_STORED);
  await forEachLimited(metadata.all(stored), CONCURRENCY, async (row) => {
    signal.throwIfAborted();
    await storage.trackUpload?.({ tenantId: row.tenant_id, timelineId: row.timeline_id }).catch((error: unknown) => {
      if (metadata.has(storedOwnerOf(row.timeline_id))) throw error;
    });
  });
}

/**
 * Call it before the control plane marks the endpoints that were running as idle. Failed elections are repeated, and
 * the reported upload delay counts from this call until the object store has the commits.
 */
export async function uploadCrashedCommits(
  metadata: Metadata,
  storage: Pick<StorageAdmin, 'trackUpload' | 'crashedSinceMs' | 'closing'>,
  log: Logger,
  hasSurvived: (endpointId: string) => boolean = () => false,
): Promise<void> {
  const running = db
    .selectFrom('endpoints')
    .innerJoin('branches', 'branches.id', 'endpoints.branch_id')
    .innerJoin('projects', 'projects.id', 'branches.project_id')
    .select(['endpoints.id', 'projects.tenant_id', 'branches.timeline_id'])
    .where('endpoints.state', '<>', 'idle')
    .where('endpoints.deleted_at', 'is', null);
  const crashed = metadata.all(running).filter(({ id }) => !hasSurvived(id));
  const unstored = new Map(crashed.map((row) => [row.timeline_id, row.tenant_id]));
  const trackers = new Map<string, () => Promise<number>>();
  const warned = new Set<string>();
  const round = () =>
    forEachLimited([...unstored], CONCURRENCY, async ([timelineId, tenantId]) => {
      try {
        if (!trackers.has(timelineId)) trackers.set(timelineId, await storage.trackUpload({ tenantId, timelineId }));
        if ((await trackers.get(timelineId)!()) === 0) unstored.delete(timelineId);
      } catch (err) {
        if (!warned.has(timelineId)) log.warn({ timelineId, err }, 'could not find the last commits before the crash');
        warned.add(timelineId);
      }
    });
  const untilStored = async (): Promise<void> => {
    while (unstored.size > 0) {
      await sleep(POLL_MS, undefined, { signal: storage.closing, ref: false });
      for (const timelineId of unstored.keys())
        if (!metadata.has(storedOwnerOf(timelineId))) unstored.delete(timelineId);
      await round();
    }
  };
  storage.crashedSinceMs = performance.now();
  const elections = round();
  // This rejects only when the control plane stops.
  void elections
    .then(untilStored)
    .catch(() => {})
    .then(() => (storage.crashedSinceMs = undefined));
  await within(WAIT_MS, elections).catch(() => {});
}
