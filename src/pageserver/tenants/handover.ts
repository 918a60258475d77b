/**
 * The handover of a project between pageservers: the state that the previous pageserver passes on, and the next one's
 * warm-up before computes use it.
 */
import { once } from 'node:events';
import { basename, join } from 'node:path';
import type { Handover } from '../../api/cluster/attachments.ts';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { toStrataError } from '../../base/errors.ts';
import type { ObjectStore } from '../../object-store/object-store.ts';
import type { WalReceiver } from '../ingest/wal-receiver.ts';
import { LayerAbsentError } from '../layers/block.ts';
import type { Remote } from '../remote/remote.ts';
import { listIndexes } from '../remote/timeline-objects.ts';
import type { Timelines } from '../store/timelines.ts';

const WARM_UP_MS = 30_000;
const CONCURRENCY = 4;
const HOT_BYTES_MAX = 2 * 1024 ** 3;
/**
 * A layer counts as recently used if it was read within this many eviction checks (store/eviction.ts), which is five
 * minutes.
 */
const HOT_TICKS = 150;

export async function prepareHandover(
  { timelines, store }: { readonly timelines: Timelines; readonly store: ObjectStore },
  remote: Remote,
  tenantId: string,
): Promise<Handover> {
  // Pause garbage collection, so that every currently leased LSN stays readable. The destination pageserver takes over
  // the project's LSN leases, including any that are released on this pageserver during the handover.
  timelines.garbage.pause(tenantId);
  const own = timelines.ofTenant(tenantId);
  const indexes = await listIndexes(store, tenantId);
  await forEachLimited(own, CONCURRENCY, async (timeline) => {
    // Ignore flush errors, so that a full disk cannot block the project's move to another pageserver. That pageserver
    // ingests the missing WAL again.
    await timeline.flush().catch(() => {});
    // Before the project moves to another pageserver, check whether the object store has lost any of this timeline's
    // files. The move deletes the local files, which may be the last copies.
    const mayBeLost = timeline.index.layers.length > 0 || !indexes.has(timeline.timelineId);
    if (mayBeLost && !timeline.isStopped) await remote.findLoss(timeline, new Set());
    if (!timeline.isStopped) await timelines.stored(timeline).catch(unlessDeleted);
  });
  const withTemplates = new Set([...own, ...own.flatMap(({ ancestor }) => ancestor ?? [])]);
  let bytes = 0;
  const layers = [...withTemplates]
    .flatMap(({ timelineId, layerMap }) => Array.from(layerMap.all(), (layer) => ({ timelineId, layer })))
    .filter(({ layer }) => layer.isLocal && layer.usedAtTick > timelines.layerCache.tick - HOT_TICKS)
    .sort((a, b) => b.layer.usedAtTick - a.layer.usedAtTick)
    .filter(({ layer }) => (bytes += layer.description.sizeBytes) <= HOT_BYTES_MAX)
    .map(({ timelineId, layer }) => ({ timelineId, fileName: basename(layer.path) }));
  const leases = own.flatMap(({ timelineId }) =>
    timelines.leases.of(timelineId).map((each) => ({ timelineId, ...each })),
  );
  return { layers, leases };
}

/**
 * Warms up the pageserver that is taking over a project, for example by downloading the project's recently used layers.
 * This only reduces the latency of the first reads, so failures are ignored. A later read of the same data reports
 * them.
 */
export async function warmUp(
  { timelines, receiver }: { readonly timelines: Timelines; readonly receiver: WalReceiver },
  tenantId: string,
  { layers }: Handover,
): Promise<void> {
  const signal = AbortSignal.timeout(WARM_UP_MS);
  const fetched = forEachLimited(layers, CONCURRENCY, async ({ timelineId, fileName }) => {
    const timeline = timelines.find(timelineId);
    const layer = timeline?.findLayer(join(timeline.directory, fileName));
    if (layer?.isLocal === false && !signal.aborted)
      await timelines.fetch(new LayerAbsentError(layer.path)).catch(() => {});
  });
  await Promise.race([fetched, once(signal, 'abort')]);
  for (const timeline of timelines.ofTenant(tenantId)) {
    await timeline.waitLsn(receiver.commitLsn(timeline.timelineId) ?? 0, WARM_UP_MS, signal).catch(() => {});
  }
}

function unlessDeleted(error: unknown): void {
  if (toStrataError(error).code !== 'not-found') throw error;
}
