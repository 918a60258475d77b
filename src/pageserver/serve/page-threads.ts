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

import type { PageRange } from '../../api/pages.ts';
import type { Logger } from '../../base/log.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import type { WalVersions } from '../timeline/wal-versions.ts';
import { withoutWaiting } from '../disk/kernel-cache.ts';
import { WriteBuffer } from '../layers/write-buffer.ts';
import { ThreadPool } from '../../base/process/thread-pool.ts';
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
}

/**
 * The maximum number of worker threads that build pages. The main thread cannot plan and send pages fast enough to keep
 * more threads busy.
 */
const THREADS_MAX = 4;
/**
 * Worker threads are used only if the pageserver may have at least this many, as it does by default with four CPU
 * cores. Building a page in a worker thread takes a third more CPU time. On a smaller machine, that time is taken from
 * Postgres, and scans become slower.
 */
const THREADS_MIN = 2;
const PLAN_BYTES = 128 * 1024;
const FREE_PLANS_MAX = 16;
const FREE_PLAN_BYTES_MAX = 4 * 1024 * 1024;

export class PageThreads {
  readonly #pool: ThreadPool<PageJob, PageJobResult>;
  readonly #freePlans: Buffer[] = [];

  constructor(log: Logger, threadCount: number) {
    const countMax = threadCount < THREADS_MIN ? 0 : Math.min(THREADS_MAX, threadCount);
    this.#pool = new ThreadPool(new URL('page-thread.ts', import.meta.url), countMax, log);
  }

  /** Returns true if a worker thread is ready to build pages. Starts another thread if all are busy. */
  prepare(): boolean {
    return this.#pool.ready() !== undefined;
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
    const result = await this.#pool.ready()?.run(job, [plan, out]);
    if (result === undefined) return undefined;
    if (this.#freePlans.length < FREE_PLANS_MAX && result.plan.byteLength <= FREE_PLAN_BYTES_MAX) {
      this.#freePlans.push(Buffer.from(result.plan));
    }
    return Buffer.from(result.out, 0, length);
  }

  /** Ends all threads; they start again when needed. Reads in progress resolve to undefined. */
  stop(): Promise<void> {
    this.#freePlans.length = 0;
    return this.#pool.stop();
  }
}
