/**
 * Writes the pages of a WAL record that is too large for memory directly to layer files. The timeline adds these layers
 * to its index when it has ingested the record (timeline.ts). The record's remaining values are flushed from memory to
 * layers with the same LSN range and different keys, so all these layers form one sorted run.
 */

import { setImmediate as yieldToOthers } from 'node:timers/promises';
import { rm } from 'node:fs/promises';
import type { Lsn } from '../../postgres/lsn.ts';
import type { LayerDescription } from '../layers/layer-format.ts';
import { layerPath } from '../layers/layer-format.ts';
import { LAYER_BYTES, LayerWriter } from '../layers/layer-writer.ts';
import type { KeyValue } from './timeline-access.ts';
import { VALUE_KIND } from '../value.ts';

const SLICE_MS = 2;

export interface BulkOptions {
  readonly directory: string;
  readonly timelineId: string;
  /**
   * The LSN range of the layer files that are written for a WAL record too large for memory. All of the record's values
   * are stored at the last LSN of the range.
   */
  readonly lsnStart: Lsn;
  readonly lsnEnd: Lsn;
  /** Called periodically while the layers are written. An exception from it aborts the writing. */
  readonly check: () => void;
}

/**
 * Returns the written layers in key order. They are durable, but no index references them yet. On failure, all written
 * files are removed.
 */
export async function writeBulkLayers(
  pieces: AsyncIterable<readonly KeyValue[]>,
  { directory, timelineId, lsnStart, lsnEnd, check }: BulkOptions,
): Promise<LayerDescription[]> {
  const written: LayerDescription[] = [];
  let writer: LayerWriter | undefined;
  try {
    let sliceStartMs = performance.now();
    for await (const piece of pieces) {
      for (const [key, value] of piece) {
        writer ??= await LayerWriter.create(directory, { kind: 'delta', timelineId, lsnStart, lsnEnd });
        if (value[0] === VALUE_KIND.image) writer.addNewest(key, lsnEnd - 1, value);
        else writer.add(key, lsnEnd - 1, value);
        if (writer.isBusy) await writer.drain();
        if (performance.now() - sliceStartMs <= SLICE_MS) continue;
        check();
        await yieldToOthers();
        sliceStartMs = performance.now();
      }
      if (writer === undefined || writer.valueBytes < LAYER_BYTES) continue;
      written.push(await writer.finish());
      writer = undefined;
    }
    if (writer !== undefined) written.push(await writer.finish());
    check();
    return written;
  } catch (error) {
    await writer?.abort();
    for (const layer of written) await rm(layerPath(directory, layer), { force: true });
    throw error;
  }
}
