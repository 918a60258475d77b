/** The entry point of the child process that fills and refreshes masked branches. */
import { setHeapGrowth } from '../../base/process/heap-growth.ts';
import { serveParent } from '../../base/process/worker-pool.ts';
import { maskService } from './mask-service.ts';

setHeapGrowth('mask worker');
serveParent(maskService);
