/** Copies the layers that a backup directory lacks, and verifies each against the length and CRC32 in its index. */
import { randomUUID } from 'node:crypto';
import { closeSync, openSync } from 'node:fs';
import { rm, statfs } from 'node:fs/promises';
import { join } from 'node:path';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { StrataError } from '../../base/errors.ts';
import { formatBytes } from '../../base/format.ts';
import { isObjectError, listAll, type ObjectStore } from '../../object-store/object-store.ts';
import { openObjectStore } from '../../object-store/open-object-store.ts';
import type { RetryPolicy } from '../../object-store/retry.ts';
import { crc32OfFile } from '../../pageserver/remote/reconcile.ts';
import { INDEXES_PREFIX, LAYERS_PREFIX } from '../../pageserver/remote/object-names.ts';
import { decodeRemoteIndex, objectNameOf, type RemoteIndex } from '../../pageserver/remote/remote-index.ts';
import type { BackupDirectory } from './backup-directory.ts';
import type { BackupSource } from './backup-source.ts';

export interface BackupProgress {
  readonly doneBytes: number;
  readonly totalBytes: number;
}

interface Layer {
  readonly timelineId: string;
  /** The layer's object name. */
  readonly name: string;
  readonly sizeBytes: number;
  readonly crc32: number;
}

const LAYERS_AT_A_TIME = 4;
/**
 * A backup treats a layer as lost if this many successive timeline indexes reference it while it is missing from the
 * object store.
 */
const MISSES_MAX = 5;
const LAYER_TIMEOUT_MS = 6 * 60 * 60_000;
/** Writes to the backup directory get few retries, because a full disk will not clear while the user waits. */
const RETRY: RetryPolicy = {
  attempts: 5,
  firstDelayMs: 100,
  maxDelayMs: 5_000,
  attemptTimeoutMs: LAYER_TIMEOUT_MS,
  totalTimeoutMs: LAYER_TIMEOUT_MS,
};

export class BackupLayers {
  readonly #source: BackupSource['store'];
  readonly #target: BackupDirectory;
  readonly #store: ObjectStore;
  readonly #signal: AbortSignal;
  /** Sizes of the objects left by an earlier backup, by name. */
  readonly #sizes = new Map<string, number>();
  /** CRC32s of the layers that the earlier backup's indexes reference, which that backup verified. */
  readonly #checksums = new Map<string, number>();
  /** Names of the layers that are in the backup and match their entry in the timeline's index. */
  readonly #present = new Set<string>();
  /** How many times the backup has found each layer missing from the source object store, by layer name. */
  readonly #missCounts = new Map<string, number>();
  #doneBytes = 0;
  #leftBytes = 0;

  private constructor(source: BackupSource['store'], target: BackupDirectory, store: ObjectStore, signal: AbortSignal) {
    this.#source = source;
    this.#target = target;
    this.#store = store;
    this.#signal = signal;
  }

  static async open(
    source: BackupSource['store'],
    target: BackupDirectory,
    signal: AbortSignal,
  ): Promise<BackupLayers> {
    const store = await openObjectStore(target.objectStore, { mayCreate: true, retry: RETRY });
    const layers = new BackupLayers(source, target, store, signal);
    await layers.#look();
    return layers;
  }

  get progress(): BackupProgress {
    return { doneBytes: this.#doneBytes, totalBytes: this.#doneBytes + this.#leftBytes };
  }

  /**
   * Copies the layers that the backup lacks. Resolves to the IDs of timelines with a layer that the source object store
   * no longer has. Their newer indexes reference replacements.
   */
  async copy(indexes: Iterable<RemoteIndex>): Promise<Set<string>> {
    const missing: Layer[] = [];
    for (const layer of layersOf(indexes)) {
      if (this.#present.has(layer.name)) continue;
      if (await this.#has(layer)) this.#present.add(layer.name);
      else missing.push(layer);
    }
    this.#leftBytes = missing.reduce((sum, layer) => sum + layer.sizeBytes, 0);
    await this.#assertRoom(this.#leftBytes);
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

  /** Deletes from the backup the layers that none of the timeline `indexes` references. */
  async removeOthers(indexes: Iterable<RemoteIndex>): Promise<void> {
    const named = new Set(layersOf(indexes).map(({ name }) => name));
    const useless: string[] = [];
    for await (const { name } of listAll(this.#store, LAYERS_PREFIX)) if (!named.has(name)) useless.push(name);
    await this.#store.deleteMany(useless);
    await this.#store.removeUnfinished(0);
  }

  #noteMiss(name: string): void {
    const count = (this.#missCounts.get(name) ?? 0) + 1;
    this.#missCounts.set(name, count);
    if (count < MISSES_MAX) return;
    const next = 'run "strata scrub --repair", then run the backup again';
    throw new StrataError('unavailable', `object ${name} is missing from the object store: ${next}`);
  }

  async #look(): Promise<void> {
    for await (const { name, sizeBytes } of listAll(this.#store, LAYERS_PREFIX)) this.#sizes.set(name, sizeBytes);
    for await (const { name } of listAll(this.#store, INDEXES_PREFIX)) {
      const index = await this.#store.get(name).then(
        (bytes) => decodeRemoteIndex(bytes, name),
        // Skip a corrupt timeline index of the earlier backup. Its layers are then read and checksummed instead of
        // being trusted.
        () => undefined,
      );
      for (const layer of index?.layers ?? []) this.#checksums.set(objectNameOf(index!.timeline, layer), layer.crc32);
    }
  }

  /**
   * Returns true if the backup directory already has an intact copy of a layer. The copy's length and CRC32 must match.
   * The CRC32 is taken from the earlier backup's indexes if they list the layer, and is otherwise computed from the
   * file.
   */
  async #has({ name, sizeBytes, crc32 }: Layer): Promise<boolean> {
    if (this.#sizes.get(name) !== sizeBytes) return false;
    const known = this.#checksums.get(name) ?? (await crc32OfFile(join(this.#target.objectStore, name)));
    return known === crc32;
  }

  async #copy({ name, sizeBytes, crc32 }: Layer): Promise<void> {
    const options = { signal: this.#signal, timeoutMs: LAYER_TIMEOUT_MS };
    const path = join(this.#target.incoming, randomUUID());
    closeSync(openSync(path, 'w', 0o600));
    try {
      const received = await this.#source.getToFile(name, path, options);
      if (received.sizeBytes !== sizeBytes || received.crc32 !== crc32) {
        throw new StrataError(
          'internal',
          `object ${name} is corrupt in the object store: run "strata scrub --repair", then run the backup again`,
        );
      }
      await this.#store.putFile(name, path, { ...options, share: true });
      this.#present.add(name);
    } finally {
      await rm(path, { force: true });
    }
  }

  async #assertRoom(neededBytes: number): Promise<void> {
    const { bavail, bsize } = await statfs(this.#target.path);
    const freeBytes = bavail * bsize;
    if (neededBytes <= freeBytes) return;
    throw new StrataError(
      'unavailable',
      `the backup needs ${formatBytes(neededBytes)} more, but ${this.#target.path} has ${formatBytes(freeBytes)} ` +
        'free: free up space there, or choose another directory',
    );
  }
}

export function sizeOf(indexes: Iterable<RemoteIndex>): number {
  return layersOf(indexes).reduce((sum, { sizeBytes }) => sum + sizeBytes, 0);
}

export function layersOf(indexes: Iterable<RemoteIndex>): Layer[] {
  return Array.from(indexes, ({ timeline, layers }) =>
    layers.map((layer) => ({
      timelineId: timeline.timelineId,
      name: objectNameOf(timeline, layer),
      sizeBytes: layer.description.sizeBytes,
      crc32: layer.crc32,
    })),
  ).flat();
}
