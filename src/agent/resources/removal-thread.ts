/**
 * The worker thread that deletes directories for remover.ts. It replies to each list of paths with an error, or with
 * undefined on success.
 */
import { rmSync } from 'node:fs';
import { parentPort } from 'node:worker_threads';

parentPort!.on('message', (paths: readonly string[]) => {
  try {
    for (const path of paths) rmSync(path, { recursive: true, force: true, maxRetries: 20 });
    parentPort!.postMessage(undefined);
  } catch (error) {
    parentPort!.postMessage(error);
  }
});
