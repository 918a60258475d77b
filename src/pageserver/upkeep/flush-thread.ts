/** A worker thread of `ThreadFlusher` (flusher.ts). It writes copies of in-memory layers to layer files. */

import { freeArenas } from '../layers/arena.ts';
import { MemoryLayer } from '../layers/memory-layer.ts';
import { serveJobs } from '../thread-pool.ts';
import { flushMemoryLayer } from '../timeline/flush.ts';
import type { FlushJob } from './flusher.ts';

serveJobs(async ({ layer: copy, options }: FlushJob) => {
  const layer = MemoryLayer.from(copy);
  try {
    return { result: await flushMemoryLayer(layer, options) };
  } finally {
    layer.release();
    freeArenas();
  }
});
