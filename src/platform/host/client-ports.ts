/**
 * Checks that the client-facing ports are free before anything starts. Errors name the option that selects another
 * port.
 */
import { createServer } from 'node:net';
import type { StartOptions } from '../../api/start-options.ts';
import { LOOPBACK } from '../../base/net/addresses.ts';
import { StrataError } from '../../base/errors.ts';
import { listen } from '../../base/net/rpc.ts';
import { type ListenOptions, listenForClients } from '../../proxy/listener.ts';

const MAX_PORT = 65_535;

export async function assertPortFree(port: number, option: string): Promise<void> {
  const server = createServer();
  try {
    await listen(server, LOOPBACK, port);
  } catch (error) {
    throw portRefused(port, option, error);
  } finally {
    server.close();
  }
}

/**
 * Chooses the port for pooled connections. If the default port is in use, prints a warning and returns undefined, and
 * the platform starts without it. Throws `conflict` if an explicitly chosen port is in use.
 */
export async function choosePooledPort(
  { pgPort, pooledPort, httpPort }: StartOptions,
  place: Omit<ListenOptions, 'port'>,
  progress: (text: string) => void,
): Promise<number | undefined> {
  const port = pooledPort ?? pgPort + 1;
  try {
    if (port === httpPort) throw portRefused(port, '--pooled-port', { code: 'EADDRINUSE' });
    if (port > MAX_PORT) return undefined;
    const servers = await listenForClients(createServer, { ...place, port });
    await Promise.all(servers.map((server) => new Promise((resolve) => server.close(resolve))));
    return port;
  } catch (error) {
    const refused = error instanceof StrataError ? error : portRefused(port, '--pooled-port', error);
    if (pooledPort !== undefined) throw refused;
    progress(`starting without a port for pooled connections: ${refused.message}`);
    return undefined;
  }
}

export function portRefused(port: number, option: string, error: unknown): StrataError {
  const { code } = error as NodeJS.ErrnoException;
  const failure = isInUse(error) ? `port ${port} is in use` : `could not listen on port ${port} (${code})`;
  return new StrataError('conflict', `${failure}: choose another with ${option}`, { cause: error });
}

export function isInUse(error: unknown): boolean {
  return (error as NodeJS.ErrnoException).code === 'EADDRINUSE';
}
