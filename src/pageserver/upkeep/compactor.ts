/**
 * Runs merges in a worker thread, so that they do not delay page reads and ingest. Tests and tools can run them on the
 * calling thread instead.
 *
 * The thread starts on first use, and again after it has died or was stopped for being idle. Concurrent merges share it
 * in slices of a few milliseconds.
 */

import { Worker } from 'node:worker_threads';
import { LayerAbsentError, LayerCorruptError } from '../layers/block.ts';
import type { LayerDescription } from '../layers/layer-format.ts';
import { MergeCancelled, mergeLayers } from './merge.ts';
import type { MergeJob } from './merge.ts';
import type { Replay } from '../timeline/read.ts';

export interface Compactor {
  /**
   * Returns the merged layers, which are durable. Rejects with MergeCancelled if the job was cancelled, or
   * LayerAbsentError if a file is missing.
   */
  merge(job: MergeJob): Promise<LayerDescription[]>;
  close(): Promise<void>;
}

export type MergeReply =
  | { readonly kind: 'merged'; readonly layers: LayerDescription[] }
  | { readonly kind: 'cancelled' }
  | { readonly kind: 'absent'; readonly file: string }
  | { readonly kind: 'damaged'; readonly file: string; readonly offset: number; readonly reason: string }
  | { readonly kind: 'failed'; readonly message: string };

/** Compacts layers in this thread, a few milliseconds at a time. */
export function inlineCompactor(replay: Replay): Compactor {
  return { merge: (job) => mergeLayers(job, replay), close: () => Promise.resolve() };
}

/** A message to the compaction thread. Its reply has the same `id`. */
export interface MergeRequest {
  readonly id: number;
  readonly job: MergeJob;
}

export interface MergeAnswer {
  readonly id: number;
  readonly reply: MergeReply;
}

interface RunningMerge {
  readonly resolve: (layers: LayerDescription[]) => void;
  readonly reject: (error: Error) => void;
}

export class ThreadCompactor implements Compactor {
  #worker: Worker | undefined;
  readonly #running = new Map<number, RunningMerge>();
  #lastId = 0;

  merge(job: MergeJob): Promise<LayerDescription[]> {
    const worker = (this.#worker ??= this.#start());
    const id = ++this.#lastId;
    const { promise, resolve, reject } = Promise.withResolvers<LayerDescription[]>();
    this.#running.set(id, { resolve, reject });
    worker.ref();
    worker.postMessage({ id, job } satisfies MergeRequest);
    return promise;
  }

  /** Stops the compaction thread if no compaction is running. */
  async rest(): Promise<void> {
    if (this.#running.size > 0) return;
    const worker = this.#worker;
    this.#worker = undefined;
    await worker?.terminate();
  }

  async close(): Promise<void> {
    await this.#worker?.terminate();
  }

  #start(): Worker {
    const worker = new Worker(new URL('merge-thread.ts', import.meta.url));
    worker.on('message', ({ id, reply }: MergeAnswer) => {
      const merge = this.#running.get(id);
      this.#running.delete(id);
      if (this.#running.size === 0) worker.unref();
      if (reply.kind === 'merged') merge?.resolve(reply.layers);
      else merge?.reject(errorOf(reply));
    });
    const died = (error: Error): void => {
      if (this.#worker !== worker) return;
      this.#worker = undefined;
      const lost = [...this.#running.values()];
      this.#running.clear();
      for (const { reject } of lost) reject(error);
    };
    worker.on('error', (error) => died(error instanceof Error ? error : new Error(String(error))));
    worker.once('exit', () => died(new Error('the compaction thread ended')));
    return worker;
  }
}

function errorOf(reply: Exclude<MergeReply, { kind: 'merged' }>): Error {
  if (reply.kind === 'cancelled') return new MergeCancelled('compaction was cancelled');
  if (reply.kind === 'absent') return new LayerAbsentError(reply.file);
  if (reply.kind === 'damaged') return new LayerCorruptError(reply.file, reply.offset, reply.reason);
  return new Error(reply.message);
}
