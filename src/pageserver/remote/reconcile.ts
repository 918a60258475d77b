/**
 * Runs before a pageserver loads its timelines. It takes a generation, and ensures that the local disk is not older
 * than the object store.
 *
 * If the previous pageserver used this directory (generation.ts), the disk is trusted. Otherwise, as with an empty
 * disk, each timeline is reconciled:
 * - The store's newest index with a generation up to ours replaces the local index. Local layers with the same name,
 *   length and CRC32 are retained, and the others are fetched on demand. WAL after that index's LSN is ingested again
 *   from the safekeepers.
 * - A tombstone removes the local directory.
 * - A timeline that the store has never had is retained and uploaded, because no other pageserver can have it.
 * - A timeline is also retained if the disk knows of a newer uploaded index than the store has. The store has lost it,
 *   and `Remote.restoreAll` uploads it again.
 *
 * A crash during this process leaves the old generation in the directory, so the next start repeats it.
 *
 * A timeline whose local index is corrupt is taken from the store as if it were not on the disk.
 */

import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { mkdir, open, rm, stat } from 'node:fs/promises';
import { join } from 'node:path';
import { crc32 } from 'node:zlib';
import type { Generations } from '../../api/generations.ts';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { StrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { ObjectStore } from '../../object-store/object-store.ts';
import { replaceFile, syncDirectory } from '../../base/disk/durable-file.ts';
import { layerFileName } from '../layers/layer-format.ts';
import type { OnStep } from '../step.ts';
import { removeTimelineDirectory } from '../timeline/timeline-directory.ts';
import { decodeTimelineIndex, encodeTimelineIndex, TIMELINE_INDEX_NAME } from '../timeline/timeline-index.ts';
import { readGeneration, writeGeneration } from './generation.ts';
import { compareIndexes, type IndexName } from './object-names.ts';
import { cacheRemoteIndex, CACHED_INDEX_NAME, readCachedIndex } from './cached-index.ts';
import { encodeRemoteIndex, objectNameOf } from './remote-index.ts';
import type { RemoteIndex } from './remote-index.ts';
import { listIndexes, newestIndex, readIndex } from './timeline-objects.ts';

export interface ReconcileOptions {
  readonly dataDir: string;
  readonly store: ObjectStore;
  readonly generations: Generations;
  /**
   * If true, a local layer file is reused without checking its CRC32, provided that it is listed in this disk's copy of
   * the last uploaded timeline index. Reads still verify the checksum of each block.
   */
  readonly trustsKnownLayers?: boolean;
  readonly log: Logger;
  readonly onStep?: OnStep;
}

export interface ReconcileResult {
  readonly generation: number;
  /** Every pageserver from this generation on has run on this disk (generation.ts). */
  readonly since: number;
  /**
   * The timelines whose newest index in the object store is unreadable, with the reason. They must not be served from
   * an older index.
   */
  readonly broken: ReadonlyMap<string, string>;
}

const TIMELINE_CONCURRENCY = 32;
const CHUNK_BYTES = 1024 * 1024;
const ID = /^[0-9a-f]{32}$/;

export async function takeGeneration(options: ReconcileOptions): Promise<ReconcileResult> {
  const { dataDir, generations, onStep } = options;
  const last = readGeneration(dataDir);
  let generation = await generations.next(last?.generation ?? 0);
  onStep?.('generation taken');
  const broken = new Map<string, string>();
  const isOurs = last !== undefined && generation === last.generation + 1;
  if (!isOurs) generation = await followStore(options, generation, broken);
  const since = isOurs ? last.since : generation;
  writeGeneration(dataDir, { generation, since });
  onStep?.('generation written');
  return { generation, since, broken };
}

/**
 * Reconciles the disk with the store. Returns the generation to use, which is above any generation found in the store.
 */
async function followStore(options: ReconcileOptions, taken: number, broken: Map<string, string>): Promise<number> {
  const { dataDir, store, generations, log } = options;
  const startMs = performance.now();
  const timelinesDir = join(dataDir, 'timelines');
  await mkdir(timelinesDir, { recursive: true, mode: 0o700 });
  const remote = await listIndexes(store);
  let generation = taken;
  const seen = Math.max(0, ...[...remote.values()].map((indexes) => indexes.at(-1)!.generation));
  if (seen >= generation) {
    // A pageserver's generation must be above every generation in the object store, so request a higher one. The
    // control plane can issue a generation that is too low after its metadata was restored from a backup.
    generation = await generations.next(seen);
    log.warn({ taken, seen, generation }, 'the object store has later generations than the control plane recorded');
  }
  const newest = [...remote.values()].map((indexes) => newestIndex(indexes)!);
  await adoptIndexes(options, newest, broken);
  const tookMs = Math.round(performance.now() - startMs);
  const localCount = readdirSync(timelinesDir).filter((id) => ID.test(id) && !remote.has(id)).length;
  log.info(
    { generation, remoteCount: newest.length, localCount, tookMs },
    'loaded the timelines from the object store',
  );
  return generation;
}

/**
 * Updates the local timeline directories to match `newest`, the newest index of each timeline in the object store. Adds
 * the timelines whose index is corrupt to `broken`.
 */
export async function adoptIndexes(
  options: Omit<ReconcileOptions, 'generations'>,
  newest: readonly IndexName[],
  broken: Map<string, string>,
): Promise<void> {
  const { dataDir, store, log } = options;
  const timelinesDir = join(dataDir, 'timelines');
  await forEachLimited(newest, TIMELINE_CONCURRENCY, async (name) => {
    const directory = join(timelinesDir, name.timelineId);
    if (name.isDeleted) {
      if (existsSync(directory)) await removeTimelineDirectory(directory);
      options.onStep?.('local timeline removed');
      return;
    }
    const { timelineId } = name;
    const retained = readCachedIndex(directory);
    if (
      retained !== undefined &&
      compareIndexes(retained, name) > 0 &&
      existsSync(join(directory, TIMELINE_INDEX_NAME))
    ) {
      log.error({ timelineId }, 'the object store has reverted to an older state; using the state on the local disk');
      return;
    }
    let index: RemoteIndex;
    try {
      index = await readIndex(store, name);
    } catch (error) {
      if (!(error instanceof StrataError) || error.code !== 'internal') throw error;
      if (retained === undefined || compareIndexes(retained, name) !== 0) {
        broken.set(timelineId, error.message);
        return;
      }
      log.error({ timelineId, reason: error.message }, 'an index in the object store is corrupt; using the local copy');
      index = retained;
    }
    await adoptIndex(directory, index, options);
  });
  await syncDirectory(timelinesDir);
}

/**
 * Replaces the corrupt local index files of these timelines with their indexes from the object store. If that fails for
 * a timeline, logs the error and leaves the timeline unchanged.
 */
export async function replaceCorruptIndexes(
  options: Omit<ReconcileOptions, 'generations'>,
  generation: number,
  timelineIds: readonly string[],
): Promise<void> {
  const { dataDir, store, log } = options;
  let remote: Awaited<ReturnType<typeof listIndexes>> | undefined;
  for (const timelineId of timelineIds) {
    const directory = join(dataDir, 'timelines', timelineId);
    try {
      remote ??= await listIndexes(store);
      const name = newestIndex(remote.get(timelineId) ?? [], generation);
      const retained = readCachedIndex(directory);
      const isRetainedNewest = retained !== undefined && (name === undefined || compareIndexes(retained, name) >= 0);
      const index = isRetainedNewest ? retained : name === undefined ? undefined : await readIndex(store, name);
      if (index === undefined) continue;
      await adoptIndex(directory, index, options);
      log.warn({ timelineId }, 'the local index of a timeline is corrupt; using the index from the object store');
    } catch (error) {
      log.error(
        { timelineId, err: error },
        'the local index of a timeline is corrupt and could not be fetched from the object store',
      );
    }
  }
}

async function adoptIndex(
  directory: string,
  index: RemoteIndex,
  { trustsKnownLayers, log, onStep }: Pick<ReconcileOptions, 'trustsKnownLayers' | 'log' | 'onStep'>,
): Promise<void> {
  const { timeline } = index;
  const indexPath = join(directory, TIMELINE_INDEX_NAME);
  await mkdir(directory, { recursive: true, mode: 0o700 });
  const local = readLocalIndex(indexPath);
  const { timelineId } = timeline;
  if (local !== undefined && local.diskConsistentLsn > timeline.diskConsistentLsn) {
    log.warn(
      { timelineId },
      'the local disk was not used by the latest pageserver; using the state in the object store',
    );
  }
  const retained = trustsKnownLayers === true ? readCachedIndex(directory) : undefined;
  const known = new Set(retained?.layers.map((layer) => objectNameOf(timeline, layer)));
  for (const layer of index.layers) {
    const path = join(directory, layerFileName(layer.description));
    if (known.has(objectNameOf(timeline, layer)) || !existsSync(path)) continue;
    const { size } = await stat(path);
    if (size !== layer.description.sizeBytes || (await crc32OfFile(path)) !== layer.crc32) await rm(path);
  }
  onStep?.('other layers removed');
  const retainedPath = join(directory, CACHED_INDEX_NAME);
  // If a local copy of the uploaded timeline index exists, replace it with an fsync. Otherwise the old copy could
  // reappear after a power cut, and list objects that have since been deleted.
  if (existsSync(retainedPath)) await replaceFile(retainedPath, encodeRemoteIndex(index));
  else await cacheRemoteIndex(directory, encodeRemoteIndex(index));
  await replaceFile(indexPath, encodeTimelineIndex(timeline));
  onStep?.('index taken');
}

function readLocalIndex(path: string): { readonly diskConsistentLsn: number } | undefined {
  try {
    return decodeTimelineIndex(readFileSync(path), path);
  } catch {
    return undefined; // The local timeline index is missing or corrupt, so the object store's index is used instead.
  }
}

export async function crc32OfFile(path: string): Promise<number> {
  await using file = await open(path, 'r');
  const chunk = Buffer.allocUnsafe(CHUNK_BYTES);
  let checksum = 0;
  for (;;) {
    const { bytesRead } = await file.read(chunk, 0, chunk.length, null);
    if (bytesRead === 0) return checksum;
    checksum = crc32(chunk.subarray(0, bytesRead), checksum);
  }
}
