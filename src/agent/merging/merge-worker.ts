/** The entry point of the child process that runs diffs and merges. */
import { serveParent } from '../../base/process/worker-pool.ts';
import { mergeService } from './merge-service.ts';

serveParent(mergeService);
