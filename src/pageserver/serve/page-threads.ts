/**
 * Worker threads that build the pages of scans from plans (timeline/page-plan.ts). One scan can thus use several cores,
 * and the main thread stays free for single-page requests.
 *
 * The threads are only an optimization. If a thread is not ready, fails or dies, the caller reads the pages on the main
 * thread. A new thread starts only when all others are busy, and all threads end when the pageserver is idle.
 *
 * Memory is transferred rather than shared: a thread then cannot write to a response that it has returned, and V8 is
 * slow at filling and copying shared memory.
 */

import { availableParallelism } from 'node:os';
import { Worker } from 'node:worker_threads';
import type { PageRange } from '../../api/pages.ts';
import type { Logger } from '../../base/log.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import type { WalVersions } from '../timeline/wal-versions.ts';
import { withoutWaiting } from '../disk/kernel-cache.ts';
import { WriteBuffer } from '../layers/write-buffer.ts';
import { PlanWriter } from '../timeline/page-plan.ts';
import type { Timeline } from '../timeline/timeline.ts';

export interface PageJob {
  readonly plan: ArrayBuffer;
  readonly planBytes: number;
  readonly out: ArrayBuffer;
  readonly outOffset: number;
  readonly outBytes: number;
  readonly versions: WalVersions;
}

export interface PageJobResult {
  readonly plan: ArrayBuffer;
  readonly out: ArrayBuffer;
  readonly isBuilt: boolean;
}

interface Thread {
  readonly worker: Worker;
  isReady: boolean;
  /** The callbacks of the jobs sent to this thread, oldest first. */
  readonly waiting: ((result: PageJobResult | undefined) => void)[];
}

/**
 * The maximum number of worker threads that build pages. The main thread cannot plan and send pages fast enough to keep
 * more threads busy.
 */
const THREADS_MAX = 4;
/**
 * Worker threads are used only on machines with at least this many CPU cores. Building a page in a worker thread takes
 * a third more CPU time. On a smaller machine, that time is taken from Postgres, and scans become slower.
 */
const CORES_MIN = 4;
const PLAN_BYTES = 128 * 1024;
const FREE_PLANS_MAX = 16;
const FREE_PLAN_BYTES_MAX = 4 * 1024 * 1024;
/** The delay before a new thread may start after one has died. */
const RESTART_DELAY_MS = 10_000;

export class PageThreads {
  readonly #log: Logger;
  readonly #countMax: number;
  readonly #threads = new Set<Thread>();
  readonly #freePlans: Buffer[] = [];
  #noStartBeforeMs = 0;

  constructor(log: Logger, countMax = threadCountFor(availableParallelism())) {
    this.#log = log;
    this.#countMax = countMax;
  }

  /** Returns true if a worker thread is ready to build pages. Starts another thread if all are busy. */
  prepare(): boolean {
    const threads = [...this.#threads];
    const areBusy = threads.every(({ waiting }) => waiting.length > 0);
    if (areBusy && threads.length < this.#countMax && performance.now() >= this.#noStartBeforeMs) this.#start();
    return threads.some(({ isReady }) => isReady);
  }

  /**
   * Builds the requested pages in a worker thread, which writes them to the end of `response`. The buffer is
   * transferred to the thread, so the caller must no longer use it. Resolves to the filled buffer, or to undefined if
   * the pages could not be built. Never rejects.
   */
  async read(timeline: Timeline, range: PageRange, response: Buffer): Promise<Buffer | undefined> {
    const { length } = response;
    const outBytes = range.count * BLOCK_SIZE;
    const written = new WriteBuffer(this.#freePlans.pop() ?? PLAN_BYTES);
    try {
      withoutWaiting(() => timeline.collectPages(range, range.blk, range.count, range.lsn, new PlanWriter(written)));
    } catch {
      // Collecting the pages' stored values failed. The caller now reads the pages on the main thread, and gets the
      // error from that read.
      return undefined;
    }
    const [plan, out] = [written.bytes.buffer as ArrayBuffer, response.buffer as ArrayBuffer];
    const { versions } = timeline;
    const job = { plan, planBytes: written.length, out, outOffset: length - outBytes, outBytes, versions };
    const result = await this.#send(job);
    if (result === undefined) return undefined;
    if (this.#freePlans.length < FREE_PLANS_MAX && result.plan.byteLength <= FREE_PLAN_BYTES_MAX) {
      this.#freePlans.push(Buffer.from(result.plan));
    }
    return result.isBuilt ? Buffer.from(result.out, 0, length) : undefined;
  }

  /** Ends all threads; they start again when needed. Reads in progress resolve to undefined. */
  async stop(): Promise<void> {
    const threads = [...this.#threads];
    for (const thread of threads) this.#remove(thread);
    this.#freePlans.length = 0;
    await Promise.all(threads.map(({ worker }) => worker.terminate()));
  }

  #send(job: PageJob): Promise<PageJobResult | undefined> {
    const ready = [...this.#threads].filter(({ isReady }) => isReady);
    const thread = ready.reduce((best, each) => (each.waiting.length < best.waiting.length ? each : best));
    thread.worker.postMessage(job, [job.plan, job.out]);
    return new Promise((resolve) => thread.waiting.push(resolve));
  }

  #start(): void {
    let worker: Worker;
    try {
      worker = new Worker(new URL('page-thread.ts', import.meta.url));
    } catch (error) {
      return this.#failed(error);
    }
    worker.unref();
    const thread: Thread = { worker, isReady: false, waiting: [] };
    this.#threads.add(thread);
    worker.on('message', (message: PageJobResult | 'ready') => {
      if (message === 'ready') thread.isReady = true;
      else thread.waiting.shift()?.(message);
    });
    const died = (error: unknown): void => {
      if (this.#remove(thread)) this.#failed(error);
    };
    worker.on('error', died).once('exit', () => died(new Error('the thread exited')));
  }

  #remove(thread: Thread): boolean {
    for (const resolve of thread.waiting.splice(0)) resolve(undefined);
    return this.#threads.delete(thread);
  }

  #failed(error: unknown): void {
    this.#noStartBeforeMs = performance.now() + RESTART_DELAY_MS;
    this.#log.warn({ err: error }, 'a thread that builds pages failed; the main thread builds them instead');
  }
}

function threadCountFor(cores: number): number {
  return cores < CORES_MIN ? 0 : Math.min(THREADS_MAX, Math.floor(cores / 2));
}
