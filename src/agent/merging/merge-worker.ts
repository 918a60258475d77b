/** The script of a merge worker. */
import { serveParent } from '../../base/process/worker-pool.ts';
import { mergeService } from './merge-service.ts';

serveParent(mergeService);
