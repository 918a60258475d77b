/**
 * Restores objects that the object store has lost, such as through a failed disk, an emptied bucket or a restore from
 * an old copy. A layer is uploaded again if the local disk has the same bytes, and is otherwise rebuilt from WAL.
 *
 * Losses are found by comparing the store with the newest acknowledged index, of which the timeline's directory has a
 * copy (cached-index.ts). The check runs at startup, with a single listing; before a layer is evicted, because its file
 * may be the last copy; and when scrub requests it.
 */

import { setTimeout as sleep } from 'node:timers/promises';
import type { LostObject } from '../../api/pageserver.ts';
import type { Logger } from '../../base/log.ts';
import type { ObjectStore } from '../../object-store/object-store.ts';
import { LayerLostError } from '../layers/block.ts';
import { layerPath } from '../layers/layer-format.ts';
import type { Repair } from '../timeline/repairing-reads.ts';
import type { Remote } from './remote.ts';
import { objectNameOf } from './remote-index.ts';
import { listIndexes, ORPHAN_AGE_MS } from './timeline-objects.ts';
import type { UploadedTimeline } from './timeline-upload.ts';

export interface RestoreOptions {
  readonly remote: Remote;
  /** The function that rebuilds a layer from WAL. */
  readonly repair: Repair;
  readonly log: Logger;
}

const RETRY_MS = 1_000;

/**
 * Uploads again the timeline's objects that the object store has lost, and returns those that cannot be restored. The
 * upload is only queued. `damaged` names objects that are known to be corrupt. Propagates object store errors.
 */
export async function restoreTimeline(
  { remote, repair, log }: RestoreOptions,
  timeline: UploadedTimeline,
  damaged: ReadonlySet<string> = new Set(),
): Promise<LostObject[]> {
  const { againCount, lost } = await remote.findLoss(timeline, damaged);
  const { timelineId } = timeline;
  if (againCount > 0) {
    log.warn({ timelineId, count: againCount }, 'the object store has lost objects; uploading them again');
  }
  const gone: LostObject[] = [];
  for (const layer of lost) {
    const name = objectNameOf(timeline.index, layer);
    await repair(new LayerLostError(layerPath(timeline.directory, layer.description))).catch((error: unknown) => {
      gone.push({ name, reason: error instanceof Error ? error.message : String(error) });
    });
  }
  if (gone.length > 0) {
    log.error(
      { timelineId, count: gone.length, ...gone[0] },
      'objects are lost: no other copy of their contents exists',
    );
  }
  return gone;
}

/** Removes the leftovers of old, incomplete uploads. A failure is only logged, because they merely waste space. */
export async function removeUnfinished({ store, log }: Pick<StartupCheckOptions, 'store' | 'log'>): Promise<void> {
  try {
    const count = await store.removeUnfinished(ORPHAN_AGE_MS);
    if (count > 0) log.info({ count }, 'removed incomplete uploads from the object store');
  } catch (error) {
    log.warn({ err: error }, 'could not remove incomplete uploads from the object store');
  }
}

export interface StartupCheckOptions extends RestoreOptions {
  readonly store: ObjectStore;
  /**
   * If set, only this project is checked for objects that the object store has lost. Used when the project has just
   * been attached to this pageserver.
   */
  readonly tenantId?: string;
  readonly timelines: () => Iterable<UploadedTimeline>;
}

/**
 * Runs at startup. For each timeline whose newest index is missing from the object store, uploads the lost objects
 * again. Also removes old incomplete uploads. Returns false if the pageserver shut down or was replaced before this
 * finished.
 */
export async function restoreAtStart(options: StartupCheckOptions): Promise<boolean> {
  const { remote, store, tenantId, timelines, log } = options;
  let isFailing = false;
  while (!remote.isOver) {
    try {
      const found = await listIndexes(store, tenantId);
      for (const timeline of timelines()) {
        if (remote.isOver) return false;
        const name = await remote.storedIndexName(timeline);
        if (name === undefined) continue;
        const isThere = found.get(timeline.timelineId)?.some((index) => index.name === name) === true;
        if (!isThere) await restoreTimeline(options, timeline);
      }
      if (tenantId === undefined) await removeUnfinished(options);
      return true;
    } catch (error) {
      if (remote.isOver) return false;
      if (!isFailing) {
        log.warn({ err: error }, 'could not check that the object store is complete; retrying');
      }
      isFailing = true;
      await sleep(RETRY_MS, undefined, { ref: false });
    }
  }
  return false;
}
