/** Copies the layers that a backup lacks, and verifies each against the length and CRC32 in its index. */
import { randomUUID } from 'node:crypto';
import { closeSync, openSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { StrataError } from '../../base/errors.ts';
import type { ByteProgress } from '../../base/format.ts';
import { isObjectError } from '../../object-store/object-store.ts';
import { objectNameOf, type RemoteIndex } from '../../pageserver/remote/remote-index.ts';
import type { BackupSource } from './backup-source.ts';
import { type BackupLayer, LAYER_TIMEOUT_MS, type StoredLayers } from './backup-target.ts';

const LAYERS_AT_A_TIME = 4;
/**
 * A backup treats a layer as lost if this many successive timeline indexes reference it while it is missing from the
 * object store.
 */
const MISSES_MAX = 5;

export class BackupLayers {
  readonly #source: BackupSource['store'];
  readonly #incoming: string;
  readonly #stored: StoredLayers;
  readonly #signal: AbortSignal;
  /** Names of the layers that are in the backup and match their entry in the timeline's index. */
  readonly #present = new Set<string>();
  /** How many times the backup has found each layer missing from the source object store, by layer name. */
  readonly #missCounts = new Map<string, number>();
  #doneBytes = 0;
  #leftBytes = 0;

  constructor(source: BackupSource['store'], incoming: string, stored: StoredLayers, signal: AbortSignal) {
    this.#source = source;
    this.#incoming = incoming;
    this.#stored = stored;
    this.#signal = signal;
  }

  get progress(): ByteProgress {
    return { doneBytes: this.#doneBytes, totalBytes: this.#doneBytes + this.#leftBytes };
  }

  /**
   * Copies the layers that the backup lacks. Resolves to the IDs of timelines with a layer that the source object store
   * no longer has. Their newer indexes reference replacements.
   */
  async copy(indexes: Iterable<RemoteIndex>): Promise<Set<string>> {
    const missing: BackupLayer[] = [];
    for (const layer of layersOf(indexes)) {
      if (this.#present.has(layer.name)) continue;
      if (await this.#stored.has(layer)) this.#present.add(layer.name);
      else missing.push(layer);
    }
    this.#leftBytes = missing.reduce((sum, layer) => sum + layer.sizeBytes, 0);
    await this.#stored.assertRoom(this.#leftBytes);
    const changed = new Set<string>();
    await forEachLimited(missing, LAYERS_AT_A_TIME, async (layer) => {
      this.#signal.throwIfAborted();
      this.#leftBytes -= layer.sizeBytes;
      if (changed.has(layer.timelineId)) return;
      try {
        await this.#copy(layer);
        this.#doneBytes += layer.sizeBytes;
      } catch (error) {
        if (!isObjectError(error, 'not-found')) throw error;
        this.#noteMiss(layer.name);
        changed.add(layer.timelineId);
      }
    });
    return changed;
  }

  #noteMiss(name: string): void {
    const count = (this.#missCounts.get(name) ?? 0) + 1;
    this.#missCounts.set(name, count);
    if (count < MISSES_MAX) return;
    const next = 'run "strata scrub --repair", then run the backup again';
    throw new StrataError('unavailable', `object ${name} is missing from the object store: ${next}`);
  }

  async #copy(layer: BackupLayer): Promise<void> {
    const { name, sizeBytes, crc32 } = layer;
    const options = { signal: this.#signal, timeoutMs: LAYER_TIMEOUT_MS };
    const path = join(this.#incoming, randomUUID());
    closeSync(openSync(path, 'w', 0o600));
    try {
      const received = await this.#source.getToFile(name, path, options);
      if (received.sizeBytes !== sizeBytes || received.crc32 !== crc32) {
        throw new StrataError(
          'internal',
          `object ${name} is corrupt in the object store: run "strata scrub --repair", then run the backup again`,
        );
      }
      await this.#stored.add(layer, path, options);
      this.#present.add(name);
    } finally {
      await rm(path, { force: true });
    }
  }
}

export function sizeOf(indexes: Iterable<RemoteIndex>): number {
  return layersOf(indexes).reduce((sum, { sizeBytes }) => sum + sizeBytes, 0);
}

export function layersOf(indexes: Iterable<RemoteIndex>): BackupLayer[] {
  return Array.from(indexes, ({ timeline, layers }) =>
    layers.map((layer) => ({
      timelineId: timeline.timelineId,
      name: objectNameOf(timeline, layer),
      sizeBytes: layer.description.sizeBytes,
      crc32: layer.crc32,
    })),
  ).flat();
}
