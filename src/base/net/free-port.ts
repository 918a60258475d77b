/**
 * Ports for services that keep their port across restarts. They are below Linux's ephemeral range
 * (net.ipv4.ip_local_port_range, from 32768 by default), because an outgoing connection could take an ephemeral port
 * while the service is down.
 */
import { randomInt } from 'node:crypto';
import { createServer, type Server } from 'node:net';
import { listen } from './rpc.ts';

export const FREE_PORTS = { first: 10_000, end: 32_768 } as const;
const ATTEMPTS_MAX = 100;

/** Makes the server listen on a free port that is not in `reserved`, and resolves to that port. */
export async function listenOnFreePort(
  server: Server,
  host: string,
  reserved: readonly number[] = [],
): Promise<number> {
  // Tests set STRATA_TEST_PORTS to a narrower port range, so that test files that run concurrently do not choose the
  // same port.
  const [first = FREE_PORTS.first, end = FREE_PORTS.end] =
    process.env['STRATA_TEST_PORTS']?.split('-').map(Number) ?? [];
  for (let attempt = 1; ; attempt++) {
    // Try random ports. The last attempt uses port 0, which lets the kernel choose a free one.
    const port = attempt < ATTEMPTS_MAX ? randomInt(first, end) : 0;
    if (reserved.includes(port)) continue;
    try {
      await listen(server, host, port);
      const address = server.address();
      return typeof address === 'object' && address !== null ? address.port : port;
    } catch (error) {
      if (port === 0 || (error as NodeJS.ErrnoException).code !== 'EADDRINUSE') throw error;
    }
  }
}

/** Returns a port that was free a moment ago. */
export async function freePort(host = '127.0.0.1'): Promise<number> {
  const server = createServer();
  const port = await listenOnFreePort(server, host);
  await new Promise((resolve) => server.close(resolve));
  return port;
}
