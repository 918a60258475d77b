/** The thread that adjusts the CPU priority of queries. It gets the host's postmasters, and reports `limitsWal`. */
import { parentPort } from 'node:worker_threads';
import { HostPriority, type Postmaster } from './query-priority.ts';

let postmasters: readonly Postmaster[] = [];
parentPort!.on('message', (current: readonly Postmaster[]) => (postmasters = current));
const host = new HostPriority();
for (let limitsWal = false; ;) {
  await host.update(postmasters);
  if (host.limitsWal !== limitsWal) parentPort!.postMessage((limitsWal = !limitsWal), []);
}
