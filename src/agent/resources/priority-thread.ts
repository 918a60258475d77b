/** The thread that adjusts the CPU priority of queries. Each message lists the PIDs of the host's postmasters. */
import { parentPort } from 'node:worker_threads';
import { HostPriority } from './query-priority.ts';

let postmasters: readonly number[] = [];
parentPort!.on('message', (pids: readonly number[]) => (postmasters = pids));
const host = new HostPriority();
for (;;) await host.update(postmasters);
