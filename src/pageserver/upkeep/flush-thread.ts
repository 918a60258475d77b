/** The worker thread of `ThreadFlusher` (flusher.ts). It writes copies of in-memory layers to layer files. */

import { parentPort } from 'node:worker_threads';
import { freeArenas } from '../layers/arena.ts';
import { MemoryLayer } from '../layers/memory-layer.ts';
import { flushMemoryLayer } from '../timeline/flush.ts';
import type { FlushAnswer, FlushRequest } from './flusher.ts';

async function flush({ id, layer: copy, options }: FlushRequest): Promise<void> {
  const layer = MemoryLayer.from(copy);
  // After a failure, the main thread repeats the flush, and reports the error if it occurs again.
  const layers = await flushMemoryLayer(layer, options).catch(() => undefined);
  layer.release();
  freeArenas();
  parentPort?.postMessage({ id, layers } satisfies FlushAnswer);
}

parentPort?.on('message', (request: FlushRequest) => void flush(request));
