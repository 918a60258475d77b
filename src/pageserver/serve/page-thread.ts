/** A worker thread of `PageThreads` (page-threads.ts). It builds pages from one plan at a time. */

import { serveJobs } from '../../base/process/thread-pool.ts';
import { PlanRunner } from '../timeline/page-plan.ts';
import { replayValue } from '../timeline/replay.ts';
import type { PageJob, PageJobResult } from './page-threads.ts';

const runner = new PlanRunner(replayValue);

serveJobs<PageJob, PageJobResult>(({ plan, planBytes, out, outOffset, outBytes, versions }) => {
  runner.run(Buffer.from(plan, 0, planBytes), versions, Buffer.from(out, outOffset, outBytes));
  return { result: { plan, out }, transfer: [plan, out] };
});
