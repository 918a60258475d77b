/**
 * Uploads one timeline to the object store.
 *
 * A *pass* takes the timeline's current index, uploads the layers that the store lacks, and then uploads an index
 * object with the next sequence number that lists them all. Later changes wait for the next pass. A crash can occur
 * between any of the steps: 'layer uploaded', 'index uploaded' and, after the generation is confirmed (remote.ts),
 * 'objects deleted'. A put whose response was lost is repeated with the same name and bytes.
 *
 * Invariants:
 * - An index written by a pageserver with another disk is promptly uploaded again under this generation. This always
 *   happens before this pageserver promises to retain any of its history (generation.ts).
 * - Indexes are put one at a time, and only after the store has acknowledged all their layers.
 * - A pass waits for all its layer uploads, even if it fails. Otherwise the next pass could mistake a layer that is
 *   still uploading for an unreferenced one.
 * - Deletions are checked by object name. No object is deleted that the newest index or a future index may reference.
 * - `#stored` is always an index that the store has acknowledged.
 */

import { stat } from 'node:fs/promises';
import { allDone } from '../../base/concurrency/all-done.ts';
import { StrataError } from '../../base/errors.ts';
import { isObjectError } from '../../object-store/object-store.ts';
import type { ObjectStore } from '../../object-store/object-store.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { LayerAbsentError, LayerCorruptError } from '../layers/block.ts';
import { checkLayer } from '../layers/check-layer.ts';
import { layerFileName, layerPath } from '../layers/layer-format.ts';
import type { LayerDescription } from '../layers/layer-format.ts';
import type { OnStep } from '../step.ts';
import { encodeTimelineIndex, oldestWalLsnOf } from '../timeline/timeline-index.ts';
import type { TimelineIndex } from '../timeline/timeline-index.ts';
import { crc32OfFile } from './reconcile.ts';
import { indexObjectName, layerObjectName } from './object-names.ts';
import type { IndexName } from './object-names.ts';
import { cacheRemoteIndex, readCachedIndex } from './cached-index.ts';
import { encodeRemoteIndex, objectNameOf } from './remote-index.ts';
import type { RemoteIndex, RemoteLayer } from './remote-index.ts';
import { indexesInStore, listTimelineObjects, newestIndex, readIndex } from './timeline-objects.ts';

/** The parts of a timeline that uploads need. */
export interface UploadedTimeline {
  readonly tenantId: string;
  readonly timelineId: string;
  readonly directory: string;
  /** The timeline's durable local index. Each change creates a new JavaScript object rather than mutating this one. */
  readonly index: TimelineIndex;
  /**
   * Called after an upload, once the control plane has confirmed that this pageserver's generation is the latest.
   * `consistentLsn` is the LSN up to which the timeline is durable in the object store. `oldestLsn` is the start of the
   * WAL that the uploaded timeline still needs.
   */
  setRemoteLsns(consistentLsn: Lsn, oldestLsn: Lsn): void;
}

export interface UploadOptions {
  readonly store: ObjectStore;
  readonly generation: number;
  /** Timeline indexes with a generation below this were written by a pageserver with another disk (generation.ts). */
  readonly since: number;
  /** Runs a layer upload when the concurrency limit allows it. */
  readonly inTurn: (upload: () => Promise<void>) => Promise<void>;
  /** Called for a local layer that is found corrupt before its upload. */
  readonly onDamage: (damage: LayerCorruptError) => void;
  readonly onStep?: OnStep;
}

/** The result of uploading a timeline's new layers and its index. */
export interface Pass {
  /**
   * The LSN up to which the object store has the timeline. It is reported to safekeepers only after the control plane
   * confirms the generation.
   */
  readonly lsn: Lsn;
  /**
   * The start LSN of the WAL that the uploaded timeline still needs. Older WAL may be deleted only after the control
   * plane confirms that this pageserver's generation is the latest.
   */
  readonly oldestLsn: Lsn;
  /**
   * The objects to delete from the object store, once the control plane has confirmed that this pageserver's generation
   * is the latest.
   */
  readonly deleted: readonly string[];
}

/** The result of checking whether the object store still has a timeline's newest index and the layers that it lists. */
export interface Loss {
  /** The number of lost objects that the timeline's next upload will restore. */
  readonly againCount: number;
  /** The layers that have no intact copy in the store or on disk. */
  readonly lost: readonly RemoteLayer[];
}

/**
 * Thrown when the object store has an object that another pageserver wrote under this pageserver's generation. This
 * pageserver must then stop writing.
 */
export class GenerationTakenError extends StrataError {
  constructor(name: string) {
    super('internal', `object ${name} was written by another pageserver of the same generation`);
    this.name = 'GenerationTakenError';
  }
}

const INDEX_TIMEOUT_MS = 20_000;

export class TimelineUpload {
  readonly timeline: UploadedTimeline;
  readonly #options: UploadOptions;
  /** The timeline's newest index that is known to be in the object store. */
  #stored: RemoteIndex | undefined;
  #storedLayers: ReadonlySet<RemoteLayer> = new Set();
  /** The local timeline index from which the last uploaded index (`#stored`) was built. */
  #storedOf: TimelineIndex | undefined;
  /** A timeline index whose upload got no response, and may or may not be in the object store. */
  #unresolved: { readonly index: RemoteIndex; readonly of: TimelineIndex } | undefined;
  /** Older index objects, to be deleted after the timeline's next upload. */
  #olderIndexes: string[] = [];
  /**
   * The names of layer objects whose layer has to be uploaded again under a new name. They are deleted once no timeline
   * index references them.
   */
  #replaced: string[] = [];
  /** All uploaded layers by file name, including those that no index references yet. */
  readonly #layers = new Map<string, RemoteLayer>();
  #sequence = 0;
  #isLoaded = false;
  #loading: Promise<void> | undefined;

  constructor(timeline: UploadedTimeline, options: UploadOptions) {
    this.timeline = timeline;
    this.#options = options;
  }

  /** Marks the timeline as newly created, so that no earlier index of it is looked for in the object store. */
  markNew(): void {
    this.#isLoaded = true;
  }

  /**
   * False if the timeline's newest index in the object store was written by a pageserver with another disk. True
   * otherwise, including when there is no index.
   */
  get isOwn(): boolean {
    return this.#stored === undefined || this.#stored.generation >= this.#options.since;
  }

  /**
   * Returns the names of the timeline's objects that must not be deleted. These are its newest index in the object
   * store, the layers that this index lists, and uploaded layers that the next index might list.
   */
  neededObjects(): ReadonlySet<string> {
    const { index } = this.timeline;
    const names = [...(this.#stored?.layers ?? []), ...this.#layers.values()].map((layer) =>
      objectNameOf(index, layer),
    );
    if (this.storedIndexName !== undefined) names.push(this.storedIndexName);
    return new Set(names);
  }

  /** True if the object store has the timeline's current index, so that no upload is needed. */
  get isUpToDate(): boolean {
    return this.#isLoaded && this.#storedOf === this.timeline.index;
  }

  /** The total size of the layers that have not been uploaded. */
  get pendingBytes(): number {
    let bytes = 0;
    for (const layer of this.timeline.index.layers)
      if (!this.#layers.has(layerFileName(layer))) bytes += layer.sizeBytes;
    return bytes;
  }

  /** Returns the layer's object metadata if an uploaded index references the layer. */
  async storedLayer(layer: LayerDescription): Promise<RemoteLayer | undefined> {
    await this.load();
    return this.isStored(layer) ? this.#layers.get(layerFileName(layer)) : undefined;
  }

  /** Returns true if the layer is listed in the last timeline index that is known to have reached the object store. */
  isStored(layer: LayerDescription): boolean {
    const uploaded = this.#layers.get(layerFileName(layer));
    return uploaded !== undefined && this.#storedLayers.has(uploaded);
  }

  /** Loads the newest uploaded index, from its local copy or else from the store. */
  async load(): Promise<void> {
    if (this.#isLoaded) return;
    this.#loading ??= this.#load().finally(() => (this.#loading = undefined));
    await this.#loading;
  }

  async #load(): Promise<void> {
    const index = readCachedIndex(this.timeline.directory) ?? (await this.#readStored());
    this.#isLoaded = true;
    if (index === undefined) return;
    this.#stored = index;
    this.#storedLayers = new Set(index.layers);
    if (index.generation === this.#options.generation) this.#sequence = index.sequence;
    for (const layer of index.layers) this.#layers.set(layerFileName(layer.description), layer);
    const local = this.timeline.index;
    const isSame = encodeTimelineIndex(index.timeline).equals(encodeTimelineIndex(local));
    if (isSame && this.isOwn) this.#storedOf = local;
  }

  async #readStored(): Promise<RemoteIndex | undefined> {
    const { tenantId, timelineId } = this.timeline;
    const { store, generation } = this.#options;
    const indexes = await indexesInStore(store, tenantId, timelineId);
    const newest = newestIndex(indexes, generation);
    if (newest === undefined) return undefined;
    this.#olderIndexes = indexes.filter((index) => index.generation < newest.generation).map(({ name }) => name);
    return readIndex(store, newest);
  }

  /**
   * Uploads the timeline's new layers and its current index. Returns undefined if the object store already has that
   * index. Safe to retry after any failure. `onStored` is called as soon as the object store has the index, before the
   * index's local copy is written.
   */
  async pass(signal: AbortSignal, onStored: () => void): Promise<Pass | undefined> {
    await this.load();
    if (this.#unresolved !== undefined) return this.#putIndex(this.#unresolved, signal, onStored);
    const { index } = this.timeline;
    if (index === this.#storedOf) return undefined;
    const missing = index.layers.filter((layer) => !this.#layers.has(layerFileName(layer)));
    await allDone(missing.map((layer) => this.#options.inTurn(() => this.#uploadLayer(layer, signal))));
    if (this.timeline.index !== index && missing.some((layer) => !this.#layers.has(layerFileName(layer)))) {
      // Compaction removed some layers before they were uploaded, so restart the upload from the current index.
      return this.pass(signal, onStored);
    }
    const layers = index.layers.map((layer) => this.#layers.get(layerFileName(layer))!);
    const { generation } = this.#options;
    this.#unresolved = { index: { generation, sequence: ++this.#sequence, timeline: index, layers }, of: index };
    return this.#putIndex(this.#unresolved, signal, onStored);
  }

  /** The object name of the timeline's newest index that is known to be in the object store. */
  get storedIndexName(): string | undefined {
    if (this.#stored === undefined) return undefined;
    const { tenantId, timelineId } = this.timeline;
    const { generation, sequence } = this.#stored;
    return indexObjectName({ tenantId, timelineId, generation, sequence, isDeleted: false });
  }

  /**
   * Checks that the object store still has the timeline's newest index and its layers. Objects in `damaged` are known
   * to be corrupt, and count as lost. A lost layer that is intact on disk is included in the next upload, under this
   * pageserver's generation. A lost layer without an intact copy stays in the index, because nothing can replace it.
   */
  async findLoss(damaged: ReadonlySet<string>): Promise<Loss> {
    await this.load();
    const { store, generation } = this.#options;
    const { tenantId, timelineId, directory } = this.timeline;
    for (;;) {
      const stored = this.#stored;
      if (stored === undefined) return { againCount: 0, lost: [] };
      const objects = await listTimelineObjects(store, tenantId, timelineId);
      const sizes = new Map([...objects.indexes, ...objects.layers].map(({ name, sizeBytes }) => [name, sizeBytes]));
      const lost: RemoteLayer[] = [];
      const again: RemoteLayer[] = [];
      for (const layer of stored.layers) {
        const name = objectNameOf(stored.timeline, layer);
        if (sizes.get(name) === layer.description.sizeBytes && !damaged.has(name)) continue;
        ((await isIntactLocally(directory, layer)) ? again : lost).push(layer);
      }
      // A concurrent upload has replaced the timeline's index, so repeat the check for lost objects.
      if (stored !== this.#stored) continue;
      const indexName = this.storedIndexName!;
      const isIndexThere = sizes.has(indexName) && !damaged.has(indexName);
      for (const layer of again) {
        this.#layers.delete(layerFileName(layer.description));
        if (layer.generation !== generation) this.#replaced.push(objectNameOf(stored.timeline, layer));
      }
      if (again.length > 0 || !isIndexThere) this.#storedOf = undefined;
      return { againCount: again.length + (isIndexThere ? 0 : 1), lost };
    }
  }

  /**
   * Returns the result of the timeline's last upload, or undefined if there was none.
   *
   * This lets the safekeepers delete old WAL of a timeline that needs no new upload after startup. WAL is released only
   * when the control plane confirms, for some upload, that this pageserver's generation is still the latest. The last
   * upload's result is submitted for that confirmation in place of a new one.
   */
  get storedPass(): Pass | undefined {
    return this.#stored === undefined ? undefined : passOf(this.#stored, []);
  }

  /** Uploads the timeline's tombstone, and returns its name. */
  async putTombstone(signal: AbortSignal): Promise<IndexName> {
    await this.load();
    const { timeline } = this;
    const { store, generation } = this.#options;
    const { tenantId, timelineId } = timeline;
    const sequence = ++this.#sequence;
    const index = { ...timeline.index, isDeleted: true, layers: [] };
    const name = { tenantId, timelineId, generation, sequence, isDeleted: true };
    const bytes = encodeRemoteIndex({ generation, sequence, timeline: index, layers: [] });
    await store.put(indexObjectName(name), bytes, { signal, timeoutMs: INDEX_TIMEOUT_MS });
    this.#options.onStep?.('tombstone uploaded');
    return name;
  }

  async #uploadLayer(layer: LayerDescription, signal: AbortSignal): Promise<void> {
    const { timeline } = this;
    const { store, generation } = this.#options;
    const { tenantId, timelineId, directory } = timeline;
    const fileName = layerFileName(layer);
    const path = layerPath(directory, layer);
    try {
      const crc32 = await this.#checksumOf(path);
      const name = layerObjectName({ tenantId, timelineId, fileName, generation });
      await store.putFile(name, path, { signal, share: true });
      this.#options.onStep?.('layer uploaded');
      this.#layers.set(fileName, { description: layer, crc32, generation });
    } catch (error) {
      const isGone = !timeline.index.layers.includes(layer);
      if (!isAbsent(error) && !isObjectError(error, 'rejected')) throw error;
      if (isGone) return;
      throw isAbsent(error) ? new LayerAbsentError(path) : error;
    }
  }

  /**
   * Verifies a layer and returns its CRC32. A corrupt layer is still uploaded, because no better copy exists yet, and
   * `onDamage` triggers its rebuild.
   */
  async #checksumOf(path: string): Promise<number> {
    try {
      return await checkLayer(path);
    } catch (error) {
      if (!(error instanceof LayerCorruptError)) throw error;
      this.#options.onDamage(error);
      return crc32OfFile(path);
    }
  }

  async #putIndex(
    unresolved: { index: RemoteIndex; of: TimelineIndex },
    signal: AbortSignal,
    onStored: () => void,
  ): Promise<Pass> {
    const { index, of } = unresolved;
    const { tenantId, timelineId, directory } = this.timeline;
    const { store, onStep } = this.#options;
    const { generation, sequence } = index;
    const bytes = encodeRemoteIndex(index);
    const name = indexObjectName({ tenantId, timelineId, generation, sequence, isDeleted: false });
    try {
      const ifAbsent = store.supportsIfAbsent;
      await store.put(name, bytes, { signal, ifAbsent, timeoutMs: INDEX_TIMEOUT_MS });
    } catch (error) {
      if (!isObjectError(error, 'exists')) throw error;
      if (!(await store.get(name, { signal })).equals(bytes)) throw new GenerationTakenError(name);
    }
    onStep?.('index uploaded');
    const deleted = this.#olderIndexes;
    if (this.storedIndexName !== undefined) deleted.push(this.storedIndexName);
    const namedObjects = new Set(index.layers.map((layer) => objectNameOf(index.timeline, layer)));
    for (const [fileName, layer] of this.#layers) {
      const objectName = objectNameOf(index.timeline, layer);
      if (namedObjects.has(objectName)) continue;
      // The new index does not reference this layer object, so queue it for deletion. The object was either left by a
      // failed upload attempt or listed in the previous index.
      this.#layers.delete(fileName);
      deleted.push(objectName);
    }
    deleted.push(...this.#replaced.filter((replaced) => !namedObjects.has(replaced)));
    this.#replaced = this.#replaced.filter((replaced) => namedObjects.has(replaced));
    this.#olderIndexes = [];
    this.#stored = index;
    this.#storedLayers = new Set(index.layers);
    // If the object store was found to have lost a layer during this upload, another upload is needed.
    const isComplete = index.layers.every((layer) => this.#layers.get(layerFileName(layer.description)) === layer);
    this.#storedOf = isComplete ? of : undefined;
    this.#unresolved = undefined;
    onStored();
    await cacheRemoteIndex(directory, bytes);
    onStep?.('remote index kept');
    return passOf(index, deleted);
  }
}

function passOf({ timeline }: RemoteIndex, deleted: readonly string[]): Pass {
  return { lsn: timeline.diskConsistentLsn, oldestLsn: oldestWalLsnOf(timeline), deleted };
}

/** Returns true if the layer's local file has the length and CRC32 of the uploaded object. */
async function isIntactLocally(directory: string, { description, crc32 }: RemoteLayer): Promise<boolean> {
  const path = layerPath(directory, description);
  try {
    return (await stat(path)).size === description.sizeBytes && (await crc32OfFile(path)) === crc32;
  } catch {
    return false; // The local layer file is missing or unreadable.
  }
}

function isAbsent(error: unknown): boolean {
  return error instanceof Error && (error as NodeJS.ErrnoException).code === 'ENOENT';
}
