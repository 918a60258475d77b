/** The entry point of the child process that follows one source by logical replication. */
import { setHeapGrowth } from '../../base/process/heap-growth.ts';
import { serveParent } from '../../base/process/worker-pool.ts';
import { followService } from './follow-service.ts';

setHeapGrowth('follow worker');
serveParent(followService);
