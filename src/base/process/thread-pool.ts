/**
 * A pool of worker threads that run jobs of one kind, such as flushing layers or masking rows.
 *
 * Threads are only an optimization. They share no mutable data with the main thread, and a job that fails for any
 * reason resolves to undefined, after which the main thread does the work itself. A thread starts only when all others
 * are busy.
 */

import { parentPort, type Transferable, Worker } from 'node:worker_threads';
import type { Logger } from '../log.ts';

interface JobMessage<Job> {
  readonly id: number;
  readonly job: Job;
}

interface ResultMessage<Result> {
  readonly id: number;
  readonly result: Result | undefined;
}

/** What a job returns in its thread: the result, and the memory in it that moves to the main thread. */
export interface JobOutcome<Result> {
  readonly result: Result;
  readonly transfer?: Transferable[];
}

/** After a thread has died, `ready` starts no other for this long. */
const RESTART_DELAY_MS = 10_000;

export class ThreadPool<Job, Result> {
  readonly #script: URL;
  readonly #countMax: number;
  readonly #log: Logger;
  readonly #threads = new Set<PoolThread<Job, Result>>();
  #noStartBeforeMs = 0;

  /** `script` is the module that each thread runs. It must call `serveJobs`. */
  constructor(script: URL, countMax: number, log: Logger) {
    this.#script = script;
    this.#countMax = countMax;
    this.#log = log;
  }

  /** Returns the least busy thread that has finished starting, if any. Starts another thread if all are busy. */
  ready(): PoolThread<Job, Result> | undefined {
    if (performance.now() >= this.#noStartBeforeMs) this.#grow();
    return leastBusy([...this.#threads].filter(({ isReady }) => isReady));
  }

  /** Like `ready`, but for long jobs, which can wait for a thread to start. */
  any(): PoolThread<Job, Result> | undefined {
    this.#grow();
    return leastBusy([...this.#threads]);
  }

  /** Ends the threads that have no job. Threads start again when needed. */
  rest(): Promise<void> {
    return this.#end([...this.#threads].filter(({ jobCount }) => jobCount === 0));
  }

  /** Ends all threads. Their jobs resolve to undefined. */
  stop(): Promise<void> {
    return this.#end([...this.#threads]);
  }

  async #end(threads: readonly PoolThread<Job, Result>[]): Promise<void> {
    for (const thread of threads) this.#threads.delete(thread);
    await Promise.all(threads.map((thread) => thread.end()));
  }

  #grow(): void {
    if (this.#threads.size >= this.#countMax || [...this.#threads].some(({ jobCount }) => jobCount === 0)) return;
    try {
      const worker = new Worker(this.#script);
      const thread = new PoolThread<Job, Result>(worker);
      this.#threads.add(thread);
      const died = (error: unknown): void => {
        if (this.#threads.delete(thread)) this.#failed(error);
      };
      worker.on('error', died).once('exit', () => died(new Error('the thread exited')));
    } catch (error) {
      this.#failed(error);
    }
  }

  #failed(error: unknown): void {
    this.#noStartBeforeMs = performance.now() + RESTART_DELAY_MS;
    const script = this.#script.pathname;
    this.#log.warn({ err: error, script }, 'a worker thread failed; the main thread does its work instead');
  }
}

export class PoolThread<Job, Result> {
  isReady = false;
  readonly #worker: Worker;
  readonly #jobs = new Map<number, (result: Result | undefined) => void>();
  #lastId = 0;
  #isEnding = false;

  constructor(worker: Worker) {
    this.#worker = worker;
    worker.on('message', (message: ResultMessage<Result> | 'ready') => {
      if (message === 'ready') this.isReady = true;
      else if (!this.#isEnding) this.#finish(message.id, message.result);
    });
    // An exit follows each error. Jobs fail only then, when the thread can no longer write files.
    worker.once('exit', () => {
      for (const id of this.#jobs.keys()) this.#finish(id, undefined);
    });
    worker.unref();
  }

  get jobCount(): number {
    return this.#jobs.size;
  }

  /**
   * Resolves to the job's result, or to undefined if the job throws or the thread ends. Call it synchronously after the
   * pool has returned this thread.
   */
  run(job: Job, transfer: readonly Transferable[]): Promise<Result | undefined> {
    const id = ++this.#lastId;
    this.#worker.postMessage({ id, job } satisfies JobMessage<Job>, transfer);
    this.#worker.ref();
    return new Promise((resolve) => this.#jobs.set(id, resolve));
  }

  async end(): Promise<void> {
    this.#isEnding = true;
    await this.#worker.terminate();
  }

  #finish(id: number, result: Result | undefined): void {
    this.#jobs.get(id)?.(result);
    this.#jobs.delete(id);
    if (this.#jobs.size === 0) this.#worker.unref();
  }
}

/** Makes the calling worker thread run the jobs of its pool. */
export function serveJobs<Job, Result>(run: (job: Job) => JobOutcome<Result> | Promise<JobOutcome<Result>>): void {
  const serve = async ({ id, job }: JobMessage<Job>): Promise<void> => {
    try {
      const { result, transfer } = await run(job);
      parentPort?.postMessage({ id, result } satisfies ResultMessage<Result>, { transfer });
    } catch {
      // The main thread repeats the work, and reports the error if it occurs again.
      parentPort?.postMessage({ id, result: undefined } satisfies ResultMessage<Result>);
    }
  };
  parentPort?.on('message', (message: JobMessage<Job>) => void serve(message));
  parentPort?.postMessage('ready');
}

function leastBusy<Thread extends { readonly jobCount: number }>(threads: Thread[]): Thread | undefined {
  return threads.sort((one, other) => one.jobCount - other.jobCount)[0];
}
