/**
 * Scrub verifies that every layer that an index references exists and is intact, on the pageserver's disk and in the
 * object store. It also finds orphaned objects. It runs alongside the pageserver, opens the files itself, and shares no
 * lock or cache with it.
 *
 * Layers are created and deleted during a scrub. Each finding is therefore rechecked against the newest index before it
 * is reported, and is dropped if that index no longer references the layer. A layer that is not on disk counts as
 * missing only if the store lacks it too.
 *
 * Local files that their index does not reference are not orphans: either a compaction is about to reference them, or
 * the next start removes them.
 */

import { existsSync } from 'node:fs';
import { open, readdir, readFile, rm } from 'node:fs/promises';
import type { FileHandle } from 'node:fs/promises';
import { join } from 'node:path';
import { randomUUID } from 'node:crypto';
import type { Finding } from '../../api/scrub.ts';
import { toStrataError } from '../../base/errors.ts';
import { isObjectError, listAll, storeTimeMs } from '../../object-store/object-store.ts';
import type { ListedObject, ObjectStore } from '../../object-store/object-store.ts';
import { LayerCorruptError } from '../layers/block.ts';
import { layerFileName } from '../layers/layer-format.ts';
import type { LayerDescription } from '../layers/layer-format.ts';
import type { KnownGeneration } from '../remote/generation.ts';
import {
  compareIndexes,
  indexesOf,
  INDEXES_PREFIX,
  indexObjectName,
  LAYERS_PREFIX,
  parseIndexName,
  parseLayerName,
} from '../remote/object-names.ts';
import { objectNameOf } from '../remote/remote-index.ts';
import type { RemoteIndex } from '../remote/remote-index.ts';
import { listTimelineObjects, newestIndex, ORPHAN_AGE_MS, orphansOf, readIndex } from '../remote/timeline-objects.ts';
import type { TimelineObjects } from '../remote/timeline-objects.ts';
import { verifyLayer } from './scrub-layer.ts';
import type { Corruption, LayerBytes } from './scrub-layer.ts';
import { decodeTimelineIndex, TIMELINE_INDEX_NAME } from '../timeline/timeline-index.ts';
import type { TimelineIndex } from '../timeline/timeline-index.ts';

export interface ScrubOptions {
  /** The pageserver's timelines directory, with one subdirectory per timeline. */
  readonly directory: string;
  readonly store?: ObjectStore;
  /** The latest pageserver's generation. Defaults to the highest generation found in the store. */
  readonly generation?: KnownGeneration;
  /** The directory into which objects are downloaded for verification. */
  readonly scratchDirectory: string;
  readonly isWanted: (timelineId: string) => boolean;
  /**
   * The timelines that are known to exist. If such a timeline's index is missing, scrub does not treat its layers as
   * orphans.
   */
  readonly known?: ReadonlySet<string>;
  /** Restricts the scrub to this project's objects, and to the local directories of the timelines listed in `known`. */
  readonly tenantId?: string;
  readonly deleteOrphans: boolean;
  /**
   * Called after scrub has read a timeline's index and before it deletes that timeline's orphaned objects. Rejects, and
   * so prevents the deletion, if `generation` is no longer the latest pageserver generation.
   */
  readonly confirmDeletion?: () => Promise<void>;

  readonly onProgress: (progress: ScrubProgress) => void;
  readonly signal?: AbortSignal;
}

export interface ScrubProgress {
  readonly where: 'local' | 'object store';
  readonly layers: number;
  readonly bytes: number;
}

export interface StoreScrub {
  readonly findings: Finding[];
  readonly orphans: ListedObject[];
  orphansDeleted: number;
  /** The number of incomplete uploads that were removed. */
  unfinishedRemoved: number;
  timelines: number;
  readonly local: { layers: number; bytes: number };
  readonly remote: { layers: number; bytes: number };
  /** The number of layers that are only in the object store. */
  evictedLayers: number;
}

/** Scrub pauses for `PACE_MS` after reading this many bytes, because it shares the disk with page reads. */
const PACE_BYTES = 8 * 1024 * 1024;
const PACE_MS = 5;
/** The most attempts to check a timeline that changes during the check. */
const ATTEMPTS = 3;
const CLOCK_TIMEOUT_MS = 10_000;

export async function scrubStore(options: ScrubOptions): Promise<StoreScrub> {
  const scrub = new Scrub(options);
  await scrub.local();
  if (options.store !== undefined) await scrub.remote(options.store);
  else scrub.reportAbsent();
  return scrub.result;
}

class Scrub {
  readonly result: StoreScrub = {
    findings: [],
    orphans: [],
    orphansDeleted: 0,
    unfinishedRemoved: 0,
    timelines: 0,
    local: { layers: 0, bytes: 0 },
    remote: { layers: 0, bytes: 0 },
    evictedLayers: 0,
  };
  readonly #options: ScrubOptions;
  /** The names of the intact local layers, by timeline. */
  readonly #whole = new Map<string, Set<string>>();
  /** The layers that are not on the local disk, by timeline. */
  readonly #absent = new Map<string, Map<string, LayerDescription>>();
  #unpacedBytes = 0;
  #storeTimeMs = 0;

  constructor(options: ScrubOptions) {
    this.#options = options;
  }

  async local(): Promise<void> {
    const { directory, isWanted, tenantId, known = [] } = this.#options;
    for (const timelineId of tenantId === undefined ? await namesIn(directory) : known) {
      if (/^[0-9a-f]{32}$/.test(timelineId) && isWanted(timelineId)) await this.#localTimeline(timelineId);
    }
  }

  async remote(store: ObjectStore): Promise<void> {
    const { isWanted, generation } = this.#options;
    // In a store that rejects writes, no object counts as old.
    this.#storeTimeMs = await storeTimeMs(store, { timeoutMs: CLOCK_TIMEOUT_MS }).catch(() => 0);
    const timelines = new Map<string, string>();
    const directory = this.#options.tenantId === undefined ? '' : `${this.#options.tenantId}/`;
    let highest = 0;
    for (const [prefix, parse] of [
      [INDEXES_PREFIX, parseIndexName],
      [LAYERS_PREFIX, parseLayerName],
    ] as const) {
      for await (const { name } of listAll(store, prefix + directory)) {
        const parsed = parse(name);
        if (parsed === undefined) continue;
        highest = Math.max(highest, parsed.generation);
        if (isWanted(parsed.timelineId)) timelines.set(parsed.timelineId, parsed.tenantId);
      }
    }
    const latest = generation ?? { generation: highest, since: highest };
    for (const timelineId of this.#options.known ?? []) {
      if (isWanted(timelineId) && !timelines.has(timelineId)) this.#findLost(timelineId);
    }
    for (const [timelineId, tenantId] of timelines) await this.#remoteTimeline(store, tenantId, timelineId, latest);
    if (this.#options.deleteOrphans && this.#options.tenantId === undefined)
      this.result.unfinishedRemoved = await store.removeUnfinished(ORPHAN_AGE_MS);
    this.reportAbsent();
  }

  /** Reports as missing each layer that is neither on disk nor listed in the store's index. */
  reportAbsent(): void {
    for (const [timelineId, layers] of this.#absent) {
      for (const name of layers.keys()) {
        const path = join(this.#options.directory, timelineId, name);
        const elsewhere = this.#options.store === undefined ? '' : ', and the object store’s index does not list it';
        this.#find(timelineId, 'local', path, 0, `the file is missing${elsewhere}`);
      }
    }
  }

  async #localTimeline(timelineId: string): Promise<void> {
    const index = await this.#localIndex(timelineId);
    if (index === undefined || index.isDeleted) return;
    this.result.timelines++;
    const whole = new Set<string>();
    this.#whole.set(timelineId, whole);
    for (const layer of index.layers) {
      this.#options.signal?.throwIfAborted();
      const name = layerFileName(layer);
      const path = join(this.#options.directory, timelineId, name);
      const damages = await this.#verifyFile(layer, timelineId, path);
      if (damages?.length === 0) {
        whole.add(name);
        continue;
      }
      const now = await this.#localIndex(timelineId);
      const named = now?.layers.find((each) => layerFileName(each) === name);
      if (named === undefined) continue; // Skip the layer if it was compacted away or its timeline was deleted.
      if (damages === undefined) this.#addAbsent(timelineId, name, layer);
      else for (const { offset, reason } of damages) this.#find(timelineId, 'local', path, offset, reason);
    }
  }

  #addAbsent(timelineId: string, name: string, layer: LayerDescription): void {
    const absent = this.#absent.get(timelineId);
    if (absent === undefined) this.#absent.set(timelineId, new Map([[name, layer]]));
    else absent.set(name, layer);
  }

  /** Reads a local index. Returns undefined if it is missing or corrupt, and reports corruption as a finding. */
  async #localIndex(timelineId: string): Promise<TimelineIndex | undefined> {
    const path = join(this.#options.directory, timelineId, TIMELINE_INDEX_NAME);
    try {
      return decodeTimelineIndex(await readFile(path), path);
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT') {
        this.#find(timelineId, 'local', path, 0, toStrataError(error).message);
      }
      return undefined;
    }
  }

  /** Verifies a local layer file. Returns undefined if the file does not exist. */
  async #verifyFile(layer: LayerDescription, timelineId: string, path: string): Promise<Corruption[] | undefined> {
    let file: FileHandle;
    try {
      file = await open(path, 'r');
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT') return [{ offset: 0, reason: (error as Error).message }];
      return undefined;
    }
    try {
      const { size } = await file.stat();
      const damages = await verifyLayer(layer, timelineId, this.#bytesOf(file, size, path), path);
      this.#progress('local', size);
      return damages;
    } finally {
      await file.close();
    }
  }

  async #remoteTimeline(
    store: ObjectStore,
    tenantId: string,
    timelineId: string,
    generation: KnownGeneration,
  ): Promise<void> {
    for (let attempt = 1; ; attempt++) {
      const objects = await listTimelineObjects(store, tenantId, timelineId);
      const newest = await this.#newest(store, tenantId, timelineId, attempt);
      if (newest === 'damaged') return;
      if (newest === undefined && this.#options.known?.has(timelineId) === true) return this.#findLost(timelineId);
      const isSame = await this.#remoteLayers(store, objects, newest, attempt);
      if (!isSame) continue;
      const orphans = orphansOf(objects, newest, generation, this.#storeTimeMs);
      this.result.orphans.push(...orphans);
      if (this.#options.deleteOrphans) await this.#deleteOrphans(store, orphans);
      return;
    }
  }

  /**
   * Called for a timeline that has no index in the object store. Reports the timeline as lost, unless it is on the
   * local disk, from which it may still be uploaded.
   */
  #findLost(timelineId: string): void {
    if (existsSync(join(this.#options.directory, timelineId))) return;
    this.#find(
      timelineId,
      'object store',
      INDEXES_PREFIX,
      0,
      'its index is neither on the local disk nor in the object store',
    );
  }

  /**
   * Reads the timeline's newest index from the object store. The caller must list the timeline's layer objects first,
   * because `orphansOf` requires that order.
   */
  async #newest(
    store: ObjectStore,
    tenantId: string,
    timelineId: string,
    attempt: number,
  ): Promise<RemoteIndex | undefined | 'damaged'> {
    const indexes = [];
    for await (const { name } of listAll(store, indexesOf(tenantId, timelineId))) {
      const parsed = parseIndexName(name);
      if (parsed !== undefined) indexes.push(parsed);
    }
    const newest = newestIndex(indexes);
    if (newest === undefined) return undefined;
    try {
      return await readIndex(store, newest);
    } catch (error) {
      if (isObjectError(error, 'not-found') && attempt < ATTEMPTS)
        return this.#newest(store, tenantId, timelineId, attempt + 1);
      if (isObjectError(error, 'transient')) throw error;
      this.#find(timelineId, 'object store', indexObjectName(newest), 0, toStrataError(error).message);
      return 'damaged';
    }
  }

  /**
   * Verifies the layer objects that a timeline's index in the object store references. Returns false if a newer index
   * has appeared meanwhile, in which case the caller must repeat the check.
   */
  async #remoteLayers(
    store: ObjectStore,
    objects: TimelineObjects,
    newest: RemoteIndex | undefined,
    attempt: number,
  ): Promise<boolean> {
    if (newest === undefined || newest.timeline.isDeleted) return true;
    const { timelineId, tenantId } = newest.timeline;
    const there = new Map(objects.layers.map((layer) => [layer.name, layer]));
    const whole = this.#whole.get(timelineId);
    const absent = this.#absent.get(timelineId);
    const found: Finding[] = [];
    for (const layer of newest.layers) {
      this.#options.signal?.throwIfAborted();
      const name = objectNameOf(newest.timeline, layer);
      const fileName = layerFileName(layer.description);
      const say = (offset: number, reason: string): void => {
        found.push({ timelineId, where: 'object store', name, offset, reason });
      };
      if (absent?.delete(fileName) === true) this.result.evictedLayers++;
      const object = there.get(name);
      if (object === undefined) say(0, 'the object is missing');
      else if (object.sizeBytes !== layer.description.sizeBytes) {
        say(0, `it has ${object.sizeBytes} bytes, but the index specifies ${layer.description.sizeBytes}`);
      }
      if (object === undefined) continue;
      const path = join(this.#options.scratchDirectory, `object-${randomUUID()}`);
      try {
        const { crc32, sizeBytes } = await store.getToFile(name, path);
        if (crc32 !== layer.crc32) say(0, `its checksum is ${hex(crc32)}, but the index specifies ${hex(layer.crc32)}`);
        // Skip verifying the layer object's blocks if its checksum equals the one recorded at upload and the local copy
        // of the layer was verified.
        if (crc32 === layer.crc32 && whole?.has(fileName) === true) this.#progress('object store', sizeBytes);
        else
          for (const { offset, reason } of await this.#verifyObject(layer.description, timelineId, path, name))
            say(offset, reason);
      } catch (error) {
        if (isObjectError(error, 'transient') || isObjectError(error, 'denied')) throw error;
        say(0, toStrataError(error).message);
      } finally {
        await rm(path, { force: true });
      }
    }
    if (found.length > 0 && attempt < ATTEMPTS) {
      const again = await this.#newest(store, tenantId, timelineId, attempt);
      if (again !== 'damaged' && again !== undefined && compareIndexes(again, newest) > 0) return false;
    }
    this.result.findings.push(...found);
    return true;
  }

  async #verifyObject(layer: LayerDescription, timelineId: string, path: string, name: string): Promise<Corruption[]> {
    const file = await open(path, 'r');
    try {
      const { size } = await file.stat();
      const damages = await verifyLayer(layer, timelineId, this.#bytesOf(file, size, name), name);
      this.#progress('object store', size);
      return damages;
    } finally {
      await file.close();
    }
  }

  /** Deletes orphaned layers first, and orphaned indexes after them. */
  async #deleteOrphans(store: ObjectStore, orphans: readonly ListedObject[]): Promise<void> {
    const isIndex = ({ name }: ListedObject): boolean => name.startsWith(INDEXES_PREFIX);
    for (const some of [orphans.filter((each) => !isIndex(each)), orphans.filter(isIndex)]) {
      if (some.length === 0) continue;
      await this.#options.confirmDeletion?.();
      await store.deleteMany(some.map(({ name }) => name));
      this.result.orphansDeleted += some.length;
    }
  }

  #bytesOf(file: FileHandle, sizeBytes: number, name: string): LayerBytes {
    return {
      sizeBytes,
      read: async (offset, length) => {
        if (offset < 0 || offset + length > sizeBytes) {
          throw new LayerCorruptError(
            name,
            offset,
            `cannot read ${length} bytes at this offset: the file has ${sizeBytes}`,
          );
        }
        const bytes = Buffer.allocUnsafe(length);
        for (let done = 0; done < length;) {
          const { bytesRead } = await file.read(bytes, done, length - done, offset + done);
          if (bytesRead === 0) throw new LayerCorruptError(name, offset, `it ends ${length - done} bytes too early`);
          done += bytesRead;
        }
        await this.#pace(length);
        return bytes;
      },
    };
  }

  async #pace(bytes: number): Promise<void> {
    this.#unpacedBytes += bytes;
    if (this.#unpacedBytes < PACE_BYTES) return;
    this.#unpacedBytes = 0;
    await new Promise((done) => setTimeout(done, PACE_MS));
  }

  #progress(where: ScrubProgress['where'], bytes: number): void {
    const counts = where === 'local' ? this.result.local : this.result.remote;
    counts.layers++;
    counts.bytes += bytes;
    this.#options.onProgress({ where, ...counts });
  }

  #find(timelineId: string, where: Finding['where'], name: string, offset: number, reason: string): void {
    this.result.findings.push({ timelineId, where, name, offset, reason });
  }
}

async function namesIn(directory: string): Promise<string[]> {
  try {
    return (await readdir(directory)).sort();
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return [];
    throw error;
  }
}

function hex(value: number): string {
  return value.toString(16).padStart(8, '0');
}
