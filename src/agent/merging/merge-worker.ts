/** The entry point of the child process that runs diffs and merges. */
import { setHeapGrowth } from '../../base/process/heap-growth.ts';
import { serveParent } from '../../base/process/worker-pool.ts';
import { mergeService } from './merge-service.ts';

setHeapGrowth('merge worker');
serveParent(mergeService);
