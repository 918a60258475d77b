/**
 * The names of a pageserver's objects in the object store.
 *
 *   indexes/<tenant>/<timeline>-<generation>-<sequence>            a version of the index (remote-index.ts)
 *   indexes/<tenant>/<timeline>-<generation>-<sequence>-deleted    a tombstone for a deleted timeline
 *   layers/<tenant>/<timeline>/<layer file name>-<generation>      a layer, identical to the local file
 *
 * Tenant and timeline have 32 hex digits; generation and sequence have 8. A name is never reused for different content.
 * Indexes are stored apart from layers, and their names show which is newest and whether the timeline is deleted. One
 * listing of `indexes/` therefore finds all timelines, however many layers exist.
 */

export interface IndexName {
  readonly tenantId: string;
  readonly timelineId: string;
  readonly generation: number;
  readonly sequence: number;
  readonly isDeleted: boolean;
}

export interface LayerName {
  readonly tenantId: string;
  readonly timelineId: string;
  /** The name of the layer's local file, as returned by `layerFileName` (layers/layer-format.ts). */
  readonly fileName: string;
  readonly generation: number;
}

export const INDEXES_PREFIX = 'indexes/';
export const LAYERS_PREFIX = 'layers/';
export const GENERATION_MAX = 2 ** 32 - 1;

export function indexObjectName(index: IndexName): string {
  const { tenantId, timelineId, generation, sequence, isDeleted } = index;
  const name = `${indexesOf(tenantId, timelineId)}${hex(generation)}-${hex(sequence)}`;
  return isDeleted ? `${name}-deleted` : name;
}

export function layerObjectName(layer: LayerName): string {
  return `${layersOf(layer.tenantId, layer.timelineId)}${layer.fileName}-${hex(layer.generation)}`;
}

/** Returns the name prefix of a timeline's index objects. */
export function indexesOf(tenantId: string, timelineId: string): string {
  return `${INDEXES_PREFIX}${tenantId}/${timelineId}-`;
}

/** Returns the name prefix of a timeline's layer objects. */
export function layersOf(tenantId: string, timelineId: string): string {
  return `${LAYERS_PREFIX}${tenantId}/${timelineId}/`;
}

const INDEX_NAME = /^indexes\/([0-9a-f]{32})\/([0-9a-f]{32})-([0-9a-f]{8})-([0-9a-f]{8})(-deleted)?$/;
const LAYER_NAME = /^layers\/([0-9a-f]{32})\/([0-9a-f]{32})\/(.+)-([0-9a-f]{8})$/;

/** Returns undefined if `name` is not the name of an index object. */
export function parseIndexName(name: string): IndexName | undefined {
  const match = INDEX_NAME.exec(name);
  if (match === null) return undefined;
  const [, tenantId, timelineId, generation, sequence, deleted] = match;
  return {
    tenantId: tenantId!,
    timelineId: timelineId!,
    generation: parseInt(generation!, 16),
    sequence: parseInt(sequence!, 16),
    isDeleted: deleted !== undefined,
  };
}

/** Returns undefined if `name` is not the name of a layer object. */
export function parseLayerName(name: string): LayerName | undefined {
  const match = LAYER_NAME.exec(name);
  if (match === null) return undefined;
  const [, tenantId, timelineId, fileName, generation] = match;
  return { tenantId: tenantId!, timelineId: timelineId!, fileName: fileName!, generation: parseInt(generation!, 16) };
}

/** Returns a negative number if index `a` is older than `b`. Compares the generation first, then the sequence. */
export function compareIndexes(
  a: Pick<IndexName, 'generation' | 'sequence'>,
  b: Pick<IndexName, 'generation' | 'sequence'>,
): number {
  return a.generation - b.generation || a.sequence - b.sequence;
}

function hex(value: number): string {
  return value.toString(16).padStart(8, '0');
}
