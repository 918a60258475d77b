/**
 * Downloads layers from the object store. A read of a large layer downloads only the pieces that it needs
 * (layers/partial-layer.ts). After several such reads, the whole layer is downloaded.
 */

import { LayerAbsentError } from '../layers/block.ts';
import type { LayerCorruptError } from '../layers/block.ts';
import type { LayerFile } from '../layers/layer-file.ts';
import { PartialLayer } from '../layers/partial-layer.ts';
import type { Remote } from './remote.ts';
import type { UploadedTimeline } from './timeline-upload.ts';

/** Layers smaller than this are always downloaded whole. */
export const PIECES_FROM_BYTES = 8 * 1024 * 1024;
/** The number of partial downloads after which the whole layer is downloaded. */
const FILLS_MAX = 8;

/** Downloads the whole layer. Returns false if the store lacks it, and propagates the store's errors. */
export async function fetchWhole(remote: Remote, timeline: UploadedTimeline, layer: LayerFile): Promise<boolean> {
  if (!(await remote.fetch(timeline, layer.description))) return false;
  layer.markComplete();
  return true;
}

/**
 * Downloads the part of a layer that a read needs. Returns false if the store lacks the layer, and propagates the
 * store's errors.
 */
export async function fetchWanted(
  remote: Remote,
  timeline: UploadedTimeline,
  layer: LayerFile,
  damage: LayerCorruptError,
  piecesFromBytes = PIECES_FROM_BYTES,
): Promise<boolean> {
  const { sizeBytes } = layer.description;
  const isRest = (layer.partial?.fillCount ?? 0) >= FILLS_MAX;
  if (!(damage instanceof LayerAbsentError) || sizeBytes < piecesFromBytes || isRest) {
    return fetchWhole(remote, timeline, layer);
  }
  const partial = layer.partial ?? (await PartialLayer.create(layer.path, sizeBytes));
  const range = damage.missing ?? partial.lastChunk;
  const bytes = await remote.fetchRange(timeline, layer.description, range.start, range.end);
  if (bytes === undefined) {
    if (layer.partial === undefined) partial.remove();
    return false;
  }
  const isFilled = await partial.fill(range, bytes);
  if (layer.isLocal) partial.remove(); // Discard the partial file, because the whole layer was downloaded concurrently.
  else if (isFilled) layer.partial = partial;
  return true;
}
