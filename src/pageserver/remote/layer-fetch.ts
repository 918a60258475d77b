/**
 * Downloads layers from the object store. A read of a large layer downloads only the pieces that it needs
 * (layers/partial-layer.ts), and a scan also those ahead of it. Different pieces download concurrently. Once reads have
 * needed a good part of a layer, its remaining pieces are downloaded in the background, and the file of pieces becomes
 * the layer's file.
 */

import { renameSync } from 'node:fs';
import { open } from 'node:fs/promises';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { LayerAbsentError, LayerLostError } from '../layers/block.ts';
import type { LayerCorruptError } from '../layers/block.ts';
import type { LayerFile } from '../layers/layer-file.ts';
import { type ByteRange, PartialLayer } from '../layers/partial-layer.ts';
import { crc32OfFile } from './reconcile.ts';
import type { Remote } from './remote.ts';
import type { UploadedTimeline } from './timeline-upload.ts';

/** Layers smaller than this are always downloaded whole. */
export const PIECES_FROM_BYTES = 8 * 1024 * 1024;
/** The rest of a layer is downloaded once its pieces amount to both this fraction of it and this many bytes. */
const REST_FROM_FRACTION = 1 / 4;
const REST_FROM_BYTES = 2 * 1024 * 1024;
/** The rest of a layer is downloaded in steps of this size. A read that needs a part of a step waits for all of it. */
const STEP_BYTES = 2 * 1024 * 1024;
const CONCURRENT_STEPS = 3;

type FetchedTimeline = UploadedTimeline & { readonly isStopped: boolean };
type Download = (range: ByteRange) => Promise<Buffer>;

/** The layers whose first piece is being downloaded. */
const opening = new WeakMap<LayerFile, Promise<void>>();
/** The partly downloaded layers whose rest is being downloaded. */
const completing = new WeakSet<PartialLayer>();

/** Downloads the whole layer. Returns false if the store lacks it, and propagates the store's errors. */
export async function fetchWhole(remote: Remote, timeline: UploadedTimeline, layer: LayerFile): Promise<boolean> {
  if (!(await remote.fetch(timeline, layer.description))) return false;
  layer.markComplete();
  return true;
}

/**
 * Downloads the part of a layer that a read needs. Returns false or throws if the store lacks the layer, and propagates
 * the store's errors.
 */
export async function fetchWanted(
  remote: Remote,
  timeline: FetchedTimeline,
  layer: LayerFile,
  damage: LayerCorruptError,
  piecesFromBytes = PIECES_FROM_BYTES,
): Promise<boolean> {
  const { sizeBytes } = layer.description;
  // Only a whole download can show whether an object that was reported as lost is intact.
  if (!(damage instanceof LayerAbsentError) || damage instanceof LayerLostError || sizeBytes < piecesFromBytes) {
    return fetchWhole(remote, timeline, layer);
  }
  const download: Download = ({ start, end }) => remote.fetchRange(timeline, layer.description, start, end);
  const [{ missing }, { partial }] = [damage, layer];
  if (missing === undefined && partial === undefined) {
    const opened = opening.get(layer) ?? fetchTail(layer, download).finally(() => opening.delete(layer));
    opening.set(layer, opened);
    await opened;
    return true;
  }
  // If the pieces were created, evicted or completed since the read failed, the next read finds out what it needs.
  if (missing === undefined || partial === undefined) return true;
  const filled = partial.fill(missing, download);
  // A read that needs the range ahead downloads it again after a failure, and reports the error.
  partial.fill(partial.ahead(missing), download).catch(() => {});
  if (!(await filled)) {
    // The next read opens the layer again, and so notices that its file is gone.
    layer.close();
    return true;
  }
  const restFromBytes = Math.max(REST_FROM_BYTES, remote.canShareFiles ? 0 : sizeBytes * REST_FROM_FRACTION);
  if (partial.presentBytes >= restFromBytes && layer.partial === partial && !completing.has(partial)) {
    completing.add(partial);
    const completed = remote.canShareFiles
      ? fetchWhole(remote, timeline, layer)
      : remote.inBackground(() => fetchRest(remote, timeline, layer, partial, missing.end, download));
    // After a failure, reads continue with pieces, and the next piece starts another attempt.
    completed.catch(() => completing.delete(partial));
  }
  return true;
}

/** Starts a partial download of the layer with its last piece. */
async function fetchTail(layer: LayerFile, download: Download): Promise<void> {
  const partial = await PartialLayer.create(layer.path, layer.description.sizeBytes);
  try {
    // The layer is local if it was downloaded whole meanwhile.
    if ((await partial.fill(partial.tail, download)) && !layer.isLocal) layer.partial = partial;
  } finally {
    if (layer.partial !== partial) partial.remove();
  }
}

/**
 * Downloads the missing pieces of a layer, beginning at `offset`, where a scan will read next. Then makes the file of
 * pieces the layer's file, unless its checksum is wrong. Stops early if the pieces are evicted.
 */
async function fetchRest(
  remote: Remote,
  timeline: FetchedTimeline,
  layer: LayerFile,
  partial: PartialLayer,
  offset: number,
  download: Download,
): Promise<void> {
  const { sizeBytes } = layer.description;
  const isWanted = (): boolean => layer.partial === partial && !timeline.isStopped;
  const stepCount = Math.ceil(sizeBytes / STEP_BYTES);
  let isKept = true;
  await forEachLimited(Array(stepCount).keys(), CONCURRENT_STEPS, async (step) => {
    const start = ((Math.floor(offset / STEP_BYTES) + step) % stepCount) * STEP_BYTES;
    const range = { start, end: Math.min(sizeBytes, start + STEP_BYTES) };
    if (!isKept || !isWanted() || !(await partial.fill(range, download))) isKept = false;
  });
  if (!isKept) return;
  if ((await crc32OfFile(partial.path)) !== (await remote.crc32Of(timeline, layer.description))) return;
  await using file = await open(partial.path, 'r');
  await file.sync();
  // Rename synchronously, so that no eviction comes in between. If a crash undoes it, the layer is downloaded again.
  if (!isWanted()) return;
  renameSync(partial.path, layer.path);
  layer.markComplete();
}
