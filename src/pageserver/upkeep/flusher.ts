/**
 * Writes large frozen memory layers to layer files in a worker thread, so that ingest and page reads keep the main
 * thread. The thread is not the compaction thread, because ingest waits for flushes.
 *
 * The thread gets a copy of the layer, which takes a small part of the time of a flush. No memory is shared, so reads
 * of the frozen layer are unaffected, whatever happens to the thread. If the thread fails for any reason, the main
 * thread repeats the flush, and reports its own error.
 */

import { Worker } from 'node:worker_threads';
import { Semaphore } from '../../base/concurrency/semaphore.ts';
import type { Logger } from '../../base/log.ts';
import type { LayerDescription } from '../layers/layer-format.ts';
import type { MemoryLayer, MemoryLayerCopy } from '../layers/memory-layer.ts';
import { flushMemoryLayer, type FlushOptions } from '../timeline/flush.ts';

export interface FlushRequest {
  readonly id: number;
  readonly layer: MemoryLayerCopy;
  readonly options: FlushOptions;
}

export interface FlushAnswer {
  readonly id: number;
  /** The durable layer files, or undefined if the flush failed. */
  readonly layers: LayerDescription[] | undefined;
}

/** Smaller layers are flushed on the main thread, because starting a thread would cost about as much. */
const THREAD_FROM_BYTES = 8 * 1024 * 1024;
/** The most flushes in the thread at once, which bounds the memory of the copies. One works while the other waits. */
const FLUSHES_MAX = 2;

export class ThreadFlusher {
  readonly #log: Logger;
  readonly #fromBytes: number;
  readonly #limit = new Semaphore(FLUSHES_MAX);
  readonly #running = new Map<number, (layers: FlushAnswer['layers']) => void>();
  #worker: Worker | undefined;
  #lastId = 0;

  constructor(log: Logger, fromBytes = THREAD_FROM_BYTES) {
    this.#log = log;
    this.#fromBytes = fromBytes;
  }

  /** Has the same result as `flushMemoryLayer`. */
  async flush(layer: MemoryLayer, options: FlushOptions): Promise<LayerDescription[]> {
    if (layer.sizeBytes < this.#fromBytes) return flushMemoryLayer(layer, options);
    const layers = await this.#limit
      .run(async () => this.#send(await layer.copy(), options))
      .catch((error: unknown) => this.#failed(error));
    return layers ?? flushMemoryLayer(layer, options);
  }

  /** Ends the thread if no flush is running. It starts again when needed. */
  async rest(): Promise<void> {
    if (this.#running.size > 0) return;
    const worker = this.#worker;
    this.#worker = undefined;
    await worker?.terminate();
  }

  #send(layer: MemoryLayerCopy, options: FlushOptions): Promise<FlushAnswer['layers']> {
    const worker = (this.#worker ??= this.#start());
    const id = ++this.#lastId;
    const memory = [...layer.arenas, layer.keys.rows.buffer, layer.keys.table.buffer];
    worker.postMessage({ id, layer, options } satisfies FlushRequest, memory);
    worker.ref();
    return new Promise((resolve) => this.#running.set(id, resolve));
  }

  #start(): Worker {
    const worker = new Worker(new URL('flush-thread.ts', import.meta.url));
    worker.on('message', ({ id, layers }: FlushAnswer) => {
      this.#running.get(id)?.(layers);
      this.#running.delete(id);
      if (this.#running.size === 0) worker.unref();
    });
    // An exit follows each error. The flushes are repeated only then, when the thread can no longer write files.
    worker.on('error', (error) => this.#failed(error));
    worker.once('exit', () => {
      if (this.#worker !== worker) return;
      this.#worker = undefined;
      for (const resolve of this.#running.values()) resolve(undefined);
      this.#running.clear();
    });
    worker.unref();
    return worker;
  }

  #failed(error: unknown): undefined {
    this.#log.warn({ err: error }, 'the thread that flushes layers failed; the main thread flushes them instead');
    return undefined;
  }
}
