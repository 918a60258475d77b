/** The worker thread of `PageThreads` (page-threads.ts). It builds pages from one plan at a time. */

import { parentPort } from 'node:worker_threads';
import { PlanRunner } from '../timeline/page-plan.ts';
import { replayValue } from '../timeline/replay.ts';
import type { PageJob, PageJobResult } from './page-threads.ts';

const runner = new PlanRunner(replayValue);

parentPort?.on('message', ({ plan, planBytes, out, outOffset, outBytes, versions }: PageJob) => {
  let isBuilt = true;
  try {
    runner.run(Buffer.from(plan, 0, planBytes), versions, Buffer.from(out, outOffset, outBytes));
  } catch {
    // After a failure in this worker thread, the main thread repeats the page read, and repairs the layer or reports
    // the error.
    isBuilt = false;
  }
  parentPort?.postMessage({ plan, out, isBuilt } satisfies PageJobResult, [plan, out]);
});
parentPort?.postMessage('ready');
