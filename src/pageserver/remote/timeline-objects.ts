/**
 * Lists timelines in the object store, finds the newest index of each, and finds orphaned objects.
 *
 * The newest index has the highest generation, and then the highest sequence. If it is corrupt, that is an error. An
 * older index is never used instead, because it may reference deleted layers.
 */

import { listAll } from '../../object-store/object-store.ts';
import type { ListedObject, ObjectStore } from '../../object-store/object-store.ts';
import type { KnownGeneration } from './generation.ts';
import {
  compareIndexes,
  INDEXES_PREFIX,
  indexesOf,
  indexObjectName,
  layersOf,
  parseIndexName,
  parseLayerName,
} from './object-names.ts';
import type { IndexName, LayerName } from './object-names.ts';
import { decodeRemoteIndex, objectNameOf } from './remote-index.ts';
import type { RemoteIndex } from './remote-index.ts';

export interface IndexObject extends IndexName, ListedObject {}

export interface LayerObject extends LayerName, ListedObject {}

/** Everything that the object store holds for one timeline. */
export interface TimelineObjects {
  readonly tenantId: string;
  readonly timelineId: string;
  /** The timeline's indexes, oldest first. */
  readonly indexes: readonly IndexObject[];
  readonly layers: readonly LayerObject[];
  /** Objects under the timeline's prefixes whose names cannot be parsed. */
  readonly unknown: readonly ListedObject[];
}

/**
 * A layer object that the latest pageserver generation uploaded, but that no index references, counts as an orphan only
 * at this age. A younger object might still be referenced by an index that is about to be uploaded.
 */
export const ORPHAN_AGE_MS = 24 * 60 * 60_000;
/** How long a tombstone is retained, to supersede any index that a stale pageserver may still write. */
export const TOMBSTONE_AGE_MS = 7 * 24 * 60 * 60_000;

/**
 * Lists the indexes of all timelines, or of one tenant's timelines. Each timeline's indexes are sorted oldest first.
 */
export async function listIndexes(
  store: Pick<ObjectStore, 'list'>,
  tenantId?: string,
): Promise<Map<string, IndexObject[]>> {
  const found = new Map<string, IndexObject[]>();
  const prefix = tenantId === undefined ? INDEXES_PREFIX : `${INDEXES_PREFIX}${tenantId}/`;
  for await (const object of listAll(store, prefix)) {
    const name = parseIndexName(object.name);
    if (name === undefined) continue;
    const indexes = found.get(name.timelineId);
    if (indexes === undefined) found.set(name.timelineId, [{ ...name, ...object }]);
    else indexes.push({ ...name, ...object });
  }
  for (const indexes of found.values()) indexes.sort(compareIndexes);
  return found;
}

/** Lists one timeline's indexes, in no particular order. */
export async function indexesInStore(
  store: Pick<ObjectStore, 'list'>,
  tenantId: string,
  timelineId: string,
): Promise<IndexObject[]> {
  const indexes: IndexObject[] = [];
  for await (const object of listAll(store, indexesOf(tenantId, timelineId))) {
    const name = parseIndexName(object.name);
    if (name !== undefined) indexes.push({ ...name, ...object });
  }
  return indexes;
}

/** Lists all objects of one timeline. */
export async function listTimelineObjects(
  store: ObjectStore,
  tenantId: string,
  timelineId: string,
): Promise<TimelineObjects> {
  const indexes: IndexObject[] = [];
  const layers: LayerObject[] = [];
  const unknown: ListedObject[] = [];
  for await (const object of listAll(store, indexesOf(tenantId, timelineId))) {
    const name = parseIndexName(object.name);
    if (name === undefined) unknown.push(object);
    else indexes.push({ ...name, ...object });
  }
  for await (const object of listAll(store, layersOf(tenantId, timelineId))) {
    const name = parseLayerName(object.name);
    if (name === undefined) unknown.push(object);
    else layers.push({ ...name, ...object });
  }
  indexes.sort(compareIndexes);
  return { tenantId, timelineId, indexes, layers, unknown };
}

/** Returns the newest index whose generation is at most `generationMax`. */
export function newestIndex<Index extends IndexName>(
  indexes: readonly Index[],
  generationMax = Infinity,
): Index | undefined {
  let newest: Index | undefined;
  for (const index of indexes) {
    if (index.generation > generationMax) continue;
    if (newest === undefined || compareIndexes(newest, index) < 0) newest = index;
  }
  return newest;
}

/** Downloads and decodes an index. Throws `internal` if it is corrupt, and propagates the store's errors. */
export async function readIndex(store: ObjectStore, name: IndexName): Promise<RemoteIndex> {
  const objectName = indexObjectName(name);
  return decodeRemoteIndex(await store.get(objectName), objectName);
}

/**
 * Returns a timeline's orphans: the objects that its newest index does not reference, and that no future index can
 * reference. These are older indexes, and unreferenced layers that belong to an older generation or are over a day old.
 * `objects` must have been listed before `newest` was read. `newest` is undefined if the timeline has no index. `nowMs`
 * must be on the store's clock.
 *
 * Returns no objects if the newest index has a generation below `since`, which means that a pageserver with another
 * disk wrote it. The latest pageserver may then still rely on an older index (generation.ts).
 */
export function orphansOf(
  objects: TimelineObjects,
  newest: RemoteIndex | undefined,
  { generation, since }: KnownGeneration,
  nowMs: number,
): ListedObject[] {
  if (newest !== undefined && newest.generation < since && !newest.timeline.isDeleted) return [];
  const isOver = (layer: LayerName & ListedObject): boolean =>
    layer.generation < generation || nowMs - layer.modifiedMs > ORPHAN_AGE_MS;
  const named = new Set(newest?.layers.map((layer) => objectNameOf(newest.timeline, layer)));
  const orphans: ListedObject[] = objects.layers.filter((layer) => !named.has(layer.name) && isOver(layer));
  if (newest === undefined) return orphans;
  // Add the superseded timeline indexes to the orphans after the layers, so that they are deleted last.
  orphans.push(...objects.indexes.filter((index) => compareIndexes(index, newest) < 0));
  if (!newest.timeline.isDeleted || orphans.length > 0 || objects.layers.length > 0) return orphans;
  const tombstone = objects.indexes.find((index) => compareIndexes(index, newest) === 0);
  if (tombstone !== undefined && nowMs - tombstone.modifiedMs > TOMBSTONE_AGE_MS) orphans.push(tombstone);
  return orphans;
}
