/**
 * Removes directories in a thread, for a platform that deletes many computes. Node's asynchronous `rm` needs several
 * times the CPU time of `rmSync`, and `rmSync` can wait for the disk once for each directory.
 */
import { join } from 'node:path';
import { Worker } from 'node:worker_threads';

export class Remover {
  #thread: Worker | undefined;
  /** The pending removal requests, oldest first. The worker thread replies in the same order. */
  readonly #waiting: PromiseWithResolvers<void>[] = [];

  /** Removes the paths in order. Missing paths are ignored. */
  remove(paths: readonly string[]): Promise<void> {
    const done = Promise.withResolvers<void>();
    this.#thread ??= this.#start();
    this.#thread.ref();
    this.#thread.postMessage(paths);
    this.#waiting.push(done);
    return done.promise;
  }

  #start(): Worker {
    const thread = new Worker(join(import.meta.dirname, 'removal-thread.ts'));
    thread.on('message', (error: Error | undefined) => {
      const done = this.#waiting.shift();
      if (this.#waiting.length === 0) thread.unref();
      if (error === undefined) done?.resolve();
      else done?.reject(error);
    });
    thread.once('error', (error) => {
      this.#thread = undefined;
      for (const done of this.#waiting.splice(0)) done.reject(error);
    });
    return thread;
  }
}
