/**
 * Liveness and readiness probes for Kubernetes and load balancers. `/livez` succeeds whenever the main thread is
 * responsive.
 */
import { createServer } from 'node:http';
import type { ServiceAddress } from '../api/process-config.ts';
import { listen } from '../base/net/rpc.ts';
import { assertCanListen } from './roles/role.ts';

/** Starts the probe server, and resolves to a function that stops it. */
export async function serveHealth(address: ServiceAddress, isReady: () => boolean): Promise<() => void> {
  const statusOf = (path: string | undefined): number => {
    if (path === '/readyz') return isReady() ? 200 : 503;
    return path === '/livez' ? 200 : 404;
  };
  const server = createServer(({ url }, response) => response.writeHead(statusOf(url), { connection: 'close' }).end());
  await assertCanListen(address, '--health-port');
  await listen(server, address.host, address.port);
  return () => server.close().closeAllConnections();
}
