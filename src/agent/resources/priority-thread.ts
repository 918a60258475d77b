/**
 * The thread that adjusts the CPU priority of queries. It gets the host's postmasters, and reports `limitsWal`. It
 * sleeps while the host has no compute.
 */
import { once } from 'node:events';
import { parentPort } from 'node:worker_threads';
import { HostPriority, type Postmaster } from './query-priority.ts';

const port = parentPort!;
let postmasters: readonly Postmaster[] = [];
port.on('message', (current: readonly Postmaster[]) => (postmasters = current));
for (;;) {
  while (postmasters.length === 0) await once(port, 'message');
  const host = new HostPriority();
  let limitsWal = false;
  while (postmasters.length > 0) {
    await host.update(postmasters);
    if (host.limitsWal !== limitsWal) port.postMessage((limitsWal = !limitsWal), []);
  }
  if (limitsWal) port.postMessage(false, []);
}
