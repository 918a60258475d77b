/**
 * Flushes a timeline's frozen memory layers to disk, oldest first and one at a time. If a flush fails, the layers stay
 * readable in memory and the flush is retried every second. To bound memory, ingest must wait meanwhile (`room`).
 */

import { setTimeout as sleep } from 'node:timers/promises';
import { SingleRun } from '../../base/concurrency/single-run.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { LayerDescription } from '../layers/layer-format.ts';
import type { MemoryLayer } from '../layers/memory-layer.ts';

export interface FrozenLayer {
  readonly layer: MemoryLayer;
  /**
   * The layer files to which the pages of a very large WAL record were written directly, bypassing memory. The record's
   * other values are in `layer`. Empty if there is no such record.
   */
  readonly bulk: readonly LayerDescription[];
  readonly lastRecordLsn: Lsn;
  readonly lastRecordStartLsn: Lsn;
}

export interface FlushQueueOptions {
  /** Writes the in-memory layer durably to layer files, and makes reads use those files instead. */
  readonly write: (frozen: FrozenLayer) => Promise<void>;
  /** Called after each flush, with the error if it failed. */
  readonly onFlush: (error: unknown) => void;
  /** The most in-memory layers that may await their flush before ingest must wait (`room`). */
  readonly layersMax: number;
}

const RETRY_DELAY_MS = 1_000;

export class FlushQueue {
  readonly #options: FlushQueueOptions;
  readonly #layers: FrozenLayer[] = [];
  #isStopped = false;
  #isGivenUp = false;
  readonly #flushes = new SingleRun(
    () => this.#flushAll(),
    () => this.#layers.length > 0 && this.#error === undefined && !this.#isStopped,
  );
  /** A promise that exists while a failed flush is waiting to be retried. It resolves when the retry begins. */
  #retry: Promise<void> | undefined;
  #error: Error | undefined;

  constructor(options: FlushQueueOptions) {
    this.#options = options;
  }

  /** The in-memory layers that await their flush, oldest first. */
  get layers(): readonly FrozenLayer[] {
    return this.#layers;
  }

  get isFull(): boolean {
    return this.#layers.length > this.#options.layersMax && !this.#isStopped;
  }

  /** The error of the last flush, if it failed. */
  get error(): Error | undefined {
    return this.#error;
  }

  push(frozen: FrozenLayer): void {
    this.#layers.push(frozen);
    this.#flushes.start();
  }

  /**
   * Removes the oldest in-memory layer from the flush queue. The `write` callback calls this after it has switched
   * reads from that layer to its files.
   */
  shift(): void {
    this.#layers.shift();
  }

  /** Resolves when all currently queued layers are written, or the queue is stopped. Rejects if a flush fails. */
  async flushed(): Promise<void> {
    const last = this.#layers.at(-1);
    if (last === undefined) return;
    if (!this.#isStopped) this.#flushes.start();
    while (this.#layers.includes(last) && !this.#isStopped) {
      await this.#flushes.current;
      if (this.#error !== undefined) throw this.#error;
    }
  }

  /** Resolves when the flush queue has room for another layer, or is stopped. */
  async room(): Promise<void> {
    while (this.isFull) await (this.#flushes.current ?? this.#retry ?? sleep(RETRY_DELAY_MS));
  }

  /**
   * Stops the flush queue, and resolves when no flush is running. Failed flushes are no longer retried. If `isGivenUp`
   * is true, the running flush finishes, but the layers queued behind it are not flushed.
   */
  async stop(isGivenUp: boolean): Promise<void> {
    this.#isStopped = true;
    this.#isGivenUp = isGivenUp;
    await this.#flushes.current;
  }

  async #flushAll(): Promise<void> {
    for (let oldest = this.#layers[0]; oldest !== undefined && !this.#isGivenUp; oldest = this.#layers[0]) {
      try {
        await this.#options.write(oldest);
        this.#error = undefined;
        this.#options.onFlush(undefined);
      } catch (error) {
        this.#error = error instanceof Error ? error : new Error(String(error));
        this.#options.onFlush(error);
        if (this.#isStopped) return;
        this.#retry ??= sleep(RETRY_DELAY_MS, undefined, { ref: false }).then(() => {
          this.#retry = undefined;
          if (!this.#isStopped && this.#layers.length > 0) this.#flushes.start();
        });
        return;
      }
    }
  }
}
