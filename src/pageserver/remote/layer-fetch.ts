/**
 * Downloads layers from the object store. A read of a large layer downloads only the pieces that it needs
 * (layers/partial-layer.ts), and different pieces download concurrently. Once reads have needed a good part of a layer,
 * the whole layer is downloaded in the background, while reads continue with pieces.
 */

import { LayerAbsentError } from '../layers/block.ts';
import type { LayerCorruptError } from '../layers/block.ts';
import type { LayerFile } from '../layers/layer-file.ts';
import { type ByteRange, PartialLayer } from '../layers/partial-layer.ts';
import type { Remote } from './remote.ts';
import type { UploadedTimeline } from './timeline-upload.ts';

/** Layers smaller than this are always downloaded whole. */
export const PIECES_FROM_BYTES = 8 * 1024 * 1024;
/** The whole layer is downloaded once its pieces amount to both this fraction of it and this many bytes. */
const WHOLE_FROM_FRACTION = 1 / 16;
const WHOLE_FROM_BYTES = 2 * 1024 * 1024;

/** The layers whose first piece is being downloaded. */
const opening = new WeakMap<LayerFile, Promise<boolean>>();
/** The partly downloaded layers that are being downloaded whole. */
const completing = new WeakSet<PartialLayer>();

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
  if (!(damage instanceof LayerAbsentError) || sizeBytes < piecesFromBytes) return fetchWhole(remote, timeline, layer);
  let isStored = true;
  const download = async ({ start, end }: ByteRange): Promise<Buffer | undefined> => {
    const bytes = await remote.fetchRange(timeline, layer.description, start, end);
    if (bytes === undefined) isStored = false;
    return bytes;
  };
  const { partial } = layer;
  if (damage.missing === undefined && partial === undefined) {
    if (!opening.has(layer)) {
      opening.set(
        layer,
        fetchTail(layer, download).finally(() => opening.delete(layer)),
      );
    }
    return opening.get(layer)!;
  }
  // If the pieces were created, evicted or completed since the read failed, the next read finds out what it needs.
  if (damage.missing === undefined || partial === undefined) return true;
  if (!(await partial.fill(damage.missing, download))) {
    // The next read opens the layer again, and so notices if its file is gone.
    layer.close();
    return isStored;
  }
  const isMuchRead = partial.presentBytes >= Math.max(WHOLE_FROM_BYTES, sizeBytes * WHOLE_FROM_FRACTION);
  if (isMuchRead && layer.partial === partial && !completing.has(partial)) {
    completing.add(partial);
    // After a failure, reads continue with pieces, and the next piece starts another attempt.
    fetchWhole(remote, timeline, layer).catch(() => completing.delete(partial));
  }
  return true;
}

/** Starts a partial download of the layer with its last piece. Returns false if the store lacks the layer. */
async function fetchTail(
  layer: LayerFile,
  download: (range: ByteRange) => Promise<Buffer | undefined>,
): Promise<boolean> {
  const partial = await PartialLayer.create(layer.path, layer.description.sizeBytes);
  try {
    const isFilled = await partial.fill(partial.tail, download);
    // The layer is local if it was downloaded whole meanwhile.
    if (isFilled && !layer.isLocal) layer.partial = partial;
    return isFilled;
  } finally {
    if (layer.partial !== partial) partial.remove();
  }
}
