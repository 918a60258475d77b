/**
 * Writes large frozen memory layers to layer files in worker threads, so that ingest and page reads keep the main
 * thread, and several timelines can flush at once. They are not the compaction thread, because ingest waits for
 * flushes.
 *
 * A thread gets a copy of the layer, which takes a small part of the time of a flush. No memory is shared, so reads of
 * the frozen layer are unaffected, whatever happens to the thread. If the thread fails for any reason, the main thread
 * repeats the flush, and reports its own error.
 */

import pLimit, { type LimitFunction } from 'p-limit';
import type { Logger } from '../../base/log.ts';
import { arenaOf, releaseArena } from '../layers/arena.ts';
import type { LayerDescription } from '../layers/layer-format.ts';
import type { MemoryLayer, MemoryLayerCopy } from '../layers/memory-layer.ts';
import { ThreadPool } from '../../base/process/thread-pool.ts';
import { flushMemoryLayer, type FlushOptions } from '../timeline/flush.ts';

export interface FlushJob {
  readonly layer: MemoryLayerCopy;
  readonly options: FlushOptions;
}

export interface FlushResult {
  readonly layers: LayerDescription[];
  /** The memory of the copy, which returns to the pool. */
  readonly arenas: readonly ArrayBuffer[];
}

/** Smaller layers are flushed on the main thread, because starting a thread would cost about as much. */
const THREAD_FROM_BYTES = 8 * 1024 * 1024;

export class ThreadFlusher {
  readonly #log: Logger;
  readonly #fromBytes: number;
  readonly #pool: ThreadPool<FlushJob, FlushResult>;
  /** Allows one flush per thread, which bounds the memory of the copies. */
  readonly #limit: LimitFunction;

  constructor(log: Logger, threadCount: number, fromBytes = THREAD_FROM_BYTES) {
    this.#log = log;
    this.#fromBytes = threadCount === 0 ? Infinity : fromBytes;
    this.#pool = new ThreadPool(new URL('flush-thread.ts', import.meta.url), threadCount, log);
    this.#limit = pLimit(Math.max(1, threadCount));
  }

  /** Has the same result as `flushMemoryLayer`. */
  async flush(layer: MemoryLayer, options: FlushOptions): Promise<LayerDescription[]> {
    if (layer.sizeBytes < this.#fromBytes) return flushMemoryLayer(layer, options);
    const result = await this.#limit(async () => this.#send(await layer.copy(), options)).catch((error: unknown) => {
      this.#log.warn({ err: error }, 'could not pass a flush to a worker thread');
      return undefined;
    });
    if (result === undefined) return flushMemoryLayer(layer, options);
    for (const memory of result.arenas) releaseArena(arenaOf(memory));
    return result.layers;
  }

  /** Ends the threads that are not flushing. They start again when needed. */
  rest(): Promise<void> {
    return this.#pool.rest();
  }

  #send(layer: MemoryLayerCopy, options: FlushOptions): Promise<FlushResult | undefined> | undefined {
    const memory = [...layer.arenas, layer.keys.rows.buffer, layer.keys.table.buffer];
    return this.#pool.any()?.run({ layer, options }, memory);
  }
}
