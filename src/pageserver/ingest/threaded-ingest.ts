/**
 * Ingests the WAL of a timeline that lags behind in a worker thread, so that timelines catch up in parallel.
 *
 * The main thread remains the only owner of the timeline. It passes each chunk of WAL to the thread, which runs the
 * ordinary `Ingest` on it and returns the resulting values as a *batch* (batch-writer.ts). The main thread appends the
 * batch to the open memory layer, and makes it visible.
 *
 * Invariants:
 * - While a thread ingests a timeline, nothing else does, and the thread serves no other timeline.
 * - Batches are appended whole and in order. After each one, the timeline is as it would be after a restart at that
 *   record, so another `Ingest` can continue.
 * - Nothing is decided by an error in the thread, or by its death. The main thread ingests the same WAL again, and
 *   handles the error if it recurs.
 */

import assert from 'node:assert/strict';
import { MessageChannel, type MessagePort } from 'node:worker_threads';
import type { WalChunk } from '../../api/safekeeper.ts';
import type { Logger } from '../../base/log.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { whenCached, withoutWaiting } from '../disk/kernel-cache.ts';
import { type PoolThread, ThreadPool } from '../thread-pool.ts';
import type { Timeline } from '../timeline/timeline.ts';
import type { Batch, BatchStart, HistoryAnswer, HistoryRequest } from './batch-writer.ts';
import type { Handover, Ingest } from './ingest.ts';

/** The job of ingesting one timeline. It lasts until the main thread sends `end`, or the thread fails. */
export interface IngestJob extends BatchStart {
  readonly handover: Handover;
  /** Carries `ToThread` and `FromThread` messages. */
  readonly port: MessagePort;
  /** Carries the `HistoryAnswer` to each read, for which the thread blocks until `answered` is set to 1. */
  readonly answers: MessagePort;
  readonly answered: Int32Array;
}

export type ToThread = { readonly lsn: Lsn; readonly bytes: ArrayBuffer } | 'end';

export type FromThread =
  | { readonly kind: 'read'; readonly request: HistoryRequest }
  /** The result of one chunk of WAL, which ends at `receivedLsn`. */
  | { readonly kind: 'batch'; readonly batch: Batch; readonly receivedLsn: Lsn; readonly handover: Handover };

export interface ThreadedIngestOptions {
  readonly timeline: Timeline;
  /** Called when all complete records before `receivedLsn` have become visible. */
  readonly onProgress: (receivedLsn: Lsn, handover: Handover) => void;
  /**
   * Called if the thread fails. The main thread must then ingest the WAL after the timeline's last record, at least up
   * to `untilLsn`.
   */
  readonly onFailure: (untilLsn: Lsn) => void;
}

export interface IngestThreadLimits {
  /** A timeline gets a thread when this much of its WAL awaits ingest. */
  readonly backlogBytes: number;
  /** The most memory in which a thread keeps the values that it has stored, to read them back. */
  readonly layerBytes: number;
  /** After a failure, the main thread ingests this much WAL beyond what the thread was given. */
  readonly afterFailureBytes: number;
}

const MB = 1024 * 1024;
const LIMITS: IngestThreadLimits = { backlogBytes: 8 * MB, layerBytes: 32 * MB, afterFailureBytes: 16 * MB };
/** The most WAL that may be on its way through a thread. */
const IN_FLIGHT_BYTES_MAX = 2 * MB;
/** A smaller chunk of WAL shows that the timeline has caught up, and is ingested sooner by the main thread. */
const CHUNK_BYTES_MIN = 32 * 1024;
/** A thread becomes free for other timelines after this long without WAL. */
const IDLE_MS = 1_000;

export class IngestThreads {
  readonly #pool: ThreadPool<IngestJob, true>;
  readonly #log: Logger;
  readonly #limits: IngestThreadLimits;

  constructor(log: Logger, threadCount: number, limits: Partial<IngestThreadLimits> = {}) {
    this.#pool = new ThreadPool(new URL('ingest-thread.ts', import.meta.url), threadCount, log);
    this.#log = log;
    this.#limits = { ...LIMITS, ...limits };
  }

  /** Returns true if a backlog of this size is worth a thread, and one is free. Starts a thread if necessary. */
  isAvailable(backlogBytes: number): boolean {
    return backlogBytes >= this.#limits.backlogBytes && this.#pool.ready()?.jobCount === 0;
  }

  /**
   * Continues the work of `ingest` in a thread. Call it directly after `isAvailable` has returned true. `ingest` must
   * have ingested a record of this timeline, or continue one that has, and must not be used afterwards.
   */
  takeOver(ingest: Ingest, options: ThreadedIngestOptions): ThreadedIngest {
    const { timeline } = options;
    // Store the newest entries of the WAL index. From now on, each batch includes its own.
    timeline.beforeFlush?.();
    timeline.indexTail = () => undefined;
    return new ThreadedIngest(this.#pool.ready()!, ingest.handover, this.#limits, this.#log, options);
  }

  /** Ends the threads that are not ingesting. They start again when needed. */
  rest(): Promise<void> {
    return this.#pool.rest();
  }

  /** Ends all threads. */
  stop(): Promise<void> {
    return this.#pool.stop();
  }
}

export class ThreadedIngest {
  readonly #options: ThreadedIngestOptions;
  readonly #afterFailureBytes: number;
  readonly #log: Logger;
  readonly #port: MessagePort;
  readonly #answers: MessagePort;
  readonly #answered = new Int32Array(new SharedArrayBuffer(4));
  /** The chunks that contain WAL after the timeline's last record. */
  readonly #chunks: WalChunk[] = [];
  #sentLsn: Lsn;
  #receivedLsn: Lsn;
  #isOver = false;
  #changed = Promise.withResolvers<void>();
  readonly #idle = setTimeout(() => (this.#inFlightBytes > 0 ? this.#idle.refresh() : this.#end()), IDLE_MS).unref();

  constructor(
    thread: PoolThread<IngestJob, true>,
    handover: Handover,
    { layerBytes, afterFailureBytes }: IngestThreadLimits,
    log: Logger,
    options: ThreadedIngestOptions,
  ) {
    const { lastRecordLsn, lastRecordStartLsn, pgVersion, versions } = options.timeline;
    const [messages, answers] = [new MessageChannel(), new MessageChannel()];
    this.#options = options;
    this.#afterFailureBytes = afterFailureBytes;
    this.#log = log;
    this.#port = messages.port1.on('message', (message: FromThread) => this.#take(message));
    this.#answers = answers.port1;
    this.#sentLsn = this.#receivedLsn = lastRecordLsn;
    const start = { lastRecordLsn, lastRecordStartLsn, pgVersion, versions, layerBytes, handover };
    const job = { ...start, port: messages.port2, answers: answers.port2, answered: this.#answered };
    void thread.run(job, [job.port, job.answers]).then(() => {
      this.#fail();
      this.#port.close();
      this.#answers.close();
    });
  }

  get #inFlightBytes(): number {
    return this.#isOver ? 0 : this.#sentLsn - this.#receivedLsn;
  }

  /** Returns false if the caller should call `finish`, and ingest this chunk of WAL on the main thread. */
  accepts(chunk: WalChunk): boolean {
    const isWithinRecord = this.#chunks.length > 1;
    return !this.#isOver && (this.#inFlightBytes > 0 || isWithinRecord || chunk.bytes.length >= CHUNK_BYTES_MIN);
  }

  /** Passes the next chunk of WAL to the thread. Resolves when there is room for another. Never rejects. */
  async push(chunk: WalChunk): Promise<void> {
    const { lsn } = chunk;
    const { buffer: bytes } = new Uint8Array(chunk.bytes);
    this.#chunks.push(chunk);
    this.#sentLsn = Math.max(this.#sentLsn, lsn + chunk.bytes.length);
    this.#port.postMessage({ lsn, bytes } satisfies ToThread, [bytes]);
    if (!this.#isOver) this.#idle.refresh();
    while (this.#inFlightBytes > IN_FLIGHT_BYTES_MAX) await this.#changed.promise;
  }

  /**
   * Waits for the WAL that is in the thread, and frees the thread. Resolves to the chunks that have WAL after the
   * timeline's last record. The timeline gets no more batches afterwards.
   */
  async finish(): Promise<readonly WalChunk[]> {
    while (this.#inFlightBytes > 0) await this.#changed.promise;
    this.#end();
    return this.#chunks;
  }

  #take(message: FromThread): void {
    if (message.kind === 'read') return void this.#answer(message.request);
    if (this.#isOver) return;
    const { timeline, onProgress } = this.#options;
    const { batch, receivedLsn, handover } = message;
    if (timeline.isStopped) return this.#fail();
    try {
      append(timeline, batch);
      this.#receivedLsn = receivedLsn;
      const isIngested = ({ lsn, bytes }: WalChunk): boolean => lsn + bytes.length <= batch.lastRecordLsn;
      while (this.#chunks.length > 0 && isIngested(this.#chunks[0]!)) this.#chunks.shift();
      onProgress(receivedLsn, handover);
      this.#wake();
    } catch (error) {
      this.#log.warn({ timelineId: timeline.timelineId, err: error }, 'could not store WAL that a thread has ingested');
      timeline.discard();
      this.#fail();
    }
  }

  /** Reads the timeline for the thread. The thread is blocked until it gets the answer, so it always gets one. */
  async #answer(request: HistoryRequest): Promise<void> {
    const { timeline } = this.#options;
    const read = (): HistoryAnswer => {
      assert(timeline.isVisible(request.lsn), 'a thread reads only batches that have been appended');
      if ('range' in request) return timeline.scan(request.range, request.lsn).map(([key, at]) => [key, copyOf(at)]);
      const image = timeline.getImage(request.key, request.lsn);
      return image === undefined ? [] : [[request.key, copyOf(image)]];
    };
    this.#answers.postMessage(await whenCached(read).catch((): HistoryAnswer => 'failed'));
    Atomics.store(this.#answered, 0, 1);
    Atomics.notify(this.#answered, 0);
  }

  #fail(): void {
    if (this.#isOver) return;
    this.#log.debug({ timelineId: this.#options.timeline.timelineId }, 'ingest returns to the main thread');
    this.#end();
    this.#options.onFailure(this.#sentLsn + this.#afterFailureBytes);
  }

  #end(): void {
    if (this.#isOver) return;
    this.#isOver = true;
    clearTimeout(this.#idle);
    this.#port.postMessage('end' satisfies ToThread);
    this.#wake();
  }

  #wake(): void {
    this.#changed.resolve();
    this.#changed = Promise.withResolvers();
  }
}

function append(timeline: Timeline, { fromLsn, entries, lastRecordLsn, lastRecordStartLsn }: Batch): void {
  assert(fromLsn === timeline.lastRecordLsn, 'a batch begins at the last record of its timeline');
  if (lastRecordLsn === fromLsn) return;
  timeline.putAll(entries);
  withoutWaiting(() => timeline.advance(lastRecordLsn, lastRecordStartLsn));
  timeline.freezeIfFull();
}

/** Copies a value for a message, which would otherwise carry all the memory of which the value is a view. */
function copyOf(value: Buffer): Uint8Array {
  return new Uint8Array(value);
}
