/**
 * Keeps the local layers within a size limit, by evicting the least recently used layers that the object store has. A
 * read that needs an evicted layer downloads it again (repair.ts).
 *
 * Layers used since the last check are never evicted, even above the limit, because a read needs all its layers at
 * once. Nothing is evicted during a compaction, which needs its input layers. The store is checked before each
 * eviction, because the local file may be the last copy. A file that is a hard link to the store's object takes no
 * extra space, and is not evicted.
 */

import { statSync, unlinkSync } from 'node:fs';
import type { Logger } from '../../base/log.ts';
import type { LayerFile } from '../layers/layer-file.ts';
import type { Remotes } from '../remote/remote.ts';
import type { Timeline } from '../timeline/timeline.ts';
import type { Timelines } from './timelines.ts';

export interface EvictionOptions {
  readonly timelines: Timelines;
  readonly remote: Remotes;
  readonly limitBytes: number;
  /** Called when the object store turns out to have lost one of the timeline's objects, to restore it. */
  readonly restore: (timeline: Timeline) => Promise<unknown>;
  readonly log: Logger;
  /** The interval between eviction checks. */
  readonly periodMs?: number;
}

const PERIOD_MS = 2_000;
/**
 * Adding up the cache's size visits every timeline. While no layer is read or created, only a download that was already
 * running can add to it. So after this many periods without use, one period in `IDLE_CHECK_TICKS` is enough.
 */
const IDLE_TICKS = 15;
const IDLE_CHECK_TICKS = 150;
/**
 * Eviction reduces the local layers to this fraction of their size limit, so that not every periodic check has to
 * evict.
 */
const LOW_WATER = 0.9;

export class Eviction {
  readonly #options: EvictionOptions;
  #timer: NodeJS.Timeout | undefined;
  #running: Promise<void> | undefined;
  #wasWithinLimit = false;

  constructor(options: EvictionOptions) {
    this.#options = options;
  }

  start(): void {
    this.#timer = setInterval(() => {
      this.#running ??= this.run().finally(() => (this.#running = undefined));
    }, this.#options.periodMs ?? PERIOD_MS);
  }

  async stop(): Promise<void> {
    clearInterval(this.#timer);
    await this.#running;
  }

  /** Evicts layers if the cache is over its limit. Waits for any running compaction first. */
  async run(): Promise<void> {
    const { timelines, limitBytes, log } = this.#options;
    const tick = timelines.layerCache.tick++;
    const isIdle = tick - timelines.layerCache.usedAtTick > IDLE_TICKS;
    if (isIdle && this.#wasWithinLimit && tick % IDLE_CHECK_TICKS !== 0) return;
    this.#wasWithinLimit = this.#localBytes() <= limitBytes;
    if (this.#wasWithinLimit) return;
    await timelines.compaction.exclusively(async () => {
      let localBytes = this.#localBytes();
      let evictedBytes = 0;
      for (const { timeline, layer } of this.#candidates(tick)) {
        if (localBytes <= limitBytes * LOW_WATER) break;
        const bytes = localBytesOf(layer);
        if (!(await this.#evict(timeline, layer, tick))) continue;
        localBytes -= bytes;
        evictedBytes += bytes;
      }
      if (evictedBytes > 0) log.debug({ evictedBytes, localBytes }, 'layers were evicted');
    });
  }

  /** Returns the disk space that all local layer files use. */
  #localBytes(): number {
    let bytes = 0;
    for (const timeline of this.#options.timelines.all()) {
      for (const layer of timeline.layerMap.all()) bytes += localBytesOf(layer);
    }
    return bytes;
  }

  /** Returns the evictable layers, least recently used first. */
  #candidates(tick: number): { timeline: Timeline; layer: LayerFile }[] {
    const found: { timeline: Timeline; layer: LayerFile }[] = [];
    for (const timeline of this.#options.timelines.all()) {
      for (const layer of timeline.layerMap.all()) {
        if (localBytesOf(layer) > 0 && layer.usedAtTick < tick) found.push({ timeline, layer });
      }
    }
    return found.sort((a, b) => a.layer.usedAtTick - b.layer.usedAtTick);
  }

  /** Evicts one layer. Returns false if the layer still uses disk space. */
  async #evict(timeline: Timeline, layer: LayerFile, tick: number): Promise<boolean> {
    const { log } = this.#options;
    if (timeline.isDetached) return false;
    const remote = this.#options.remote.of(timeline);
    if (!remote.isStored(timeline, layer.description)) return false;
    try {
      if (layer.partial !== undefined) {
        layer.close();
        layer.partial.remove();
        layer.partial = undefined;
        return true;
      }
      layer.isShared = statSync(layer.path).nlink > 1;
      if (layer.isShared) return true;
      // Check that the object store still has the layer before evicting it. If the store has lost it, the local file is
      // the last copy.
      if (!(await remote.isThere(timeline, layer.description))) {
        await this.#options.restore(timeline);
        return false;
      }
      const isWanted = !layer.isLocal || layer.usedAtTick >= tick || timeline.findLayer(layer.path) !== layer;
      if (isWanted || timeline.isStopped) return false;
      layer.close();
      unlinkSync(layer.path);
      layer.isLocal = false;
      return true;
    } catch (error) {
      log.warn({ file: layer.path, err: error }, 'could not evict a layer');
      return false;
    }
  }
}

/** Returns the local disk space that a layer uses. */
function localBytesOf(layer: LayerFile): number {
  if (layer.partial !== undefined) return layer.partial.presentBytes;
  return layer.isLocal && !layer.isShared ? layer.description.sizeBytes : 0;
}
