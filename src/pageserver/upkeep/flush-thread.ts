/** A worker thread of `ThreadFlusher` (flusher.ts). It writes copies of in-memory layers to layer files. */

import { MemoryLayer } from '../layers/memory-layer.ts';
import { serveJobs } from '../../base/process/thread-pool.ts';
import { flushMemoryLayer } from '../timeline/flush.ts';
import type { FlushJob, FlushResult } from './flusher.ts';

serveJobs<FlushJob, FlushResult>(async ({ layer, options }) => {
  const layers = await flushMemoryLayer(MemoryLayer.from(layer), options);
  return { result: { layers, arenas: layer.arenas }, transfer: [...layer.arenas] };
});
