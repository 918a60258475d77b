/**
 * Opens the proxy's listening sockets. Each endpoint has its own loopback address
 * (control/endpoints/endpoint-addresses.ts), so a connection string needs only the address to identify the endpoint.
 * One socket listens on all loopback addresses, for local programs. With remote access enabled, there may be a second
 * socket.
 */
import { lookup } from 'node:dns/promises';
import { closeSync } from 'node:fs';
import type { AddressInfo, Server } from 'node:net';
import { networkInterfaces } from 'node:os';
import { getSystemErrorName } from 'node:util';
import { isAnyAddress } from '../base/net/addresses.ts';
import { LISTEN_BACKLOG } from '../base/net/rpc.ts';
import { loadNativeSockets } from './native/native.ts';

const LOOPBACK = '127.0.0.1';
const LOOPBACK_DEVICE = 'lo';

export interface ListenOptions {
  readonly port: number;
  /**
   * `127.0.0.1` admits only local programs. Any other address or name also admits remote clients that reach it.
   * `0.0.0.0` and `::` mean all addresses.
   */
  readonly host: string;
  /** If true, the proxy listens only on `host`. By default it also listens on loopback. */
  readonly isHostOnly?: boolean;
  /**
   * The directories in which to look for the proxy's native library, which it needs to listen on all loopback
   * addresses. Undefined if this system does not support that, in which case the only loopback address used is
   * 127.0.0.1.
   */
  readonly libraryDirs: readonly string[] | undefined;
}

/** Creates servers with `newServer`, and returns them once they all listen on the same port. */
export async function listenForClients(newServer: () => Server, options: ListenOptions): Promise<readonly Server[]> {
  const { port, libraryDirs } = options;
  const host = await lookup(options.host);
  const servers: Server[] = [];
  const listen = async (place: { host: string; port: number } | { fd: number }): Promise<number> => {
    const server = newServer();
    await new Promise<void>((resolve, reject) => {
      server.once('error', reject);
      server.listen(place, LISTEN_BACKLOG, () => {
        server.off('error', reject);
        resolve();
      });
    });
    servers.push(server);
    return (server.address() as AddressInfo).port;
  };
  try {
    if (options.isHostOnly === true || isAnyAddress(host.address)) {
      await listen({ host: host.address, port });
      return servers;
    }
    const taken = await listen(
      libraryDirs === undefined ? { host: LOOPBACK, port } : { fd: await openOnDevice(libraryDirs, '0.0.0.0', port) },
    );
    if (host.address.startsWith('127.')) return servers;
    await listen(
      libraryDirs === undefined || host.family === 6
        ? { host: host.address, port: taken }
        : // Bind this socket to the address's network device. Otherwise it would conflict with the socket that listens
          // on the same port for all loopback addresses.
          { fd: await openOnDevice(libraryDirs, host.address, taken) },
    );
    return servers;
  } catch (error) {
    for (const server of servers) server.close();
    throw error;
  }
}

/** Returns the error that prevents listening on all loopback addresses, or undefined if that is possible. */
export async function loopbackListenError(libraryDirs: readonly string[], port: number): Promise<unknown> {
  try {
    closeSync(await openOnDevice(libraryDirs, '0.0.0.0', port));
    return undefined;
  } catch (error) {
    return error;
  }
}

async function openOnDevice(libraryDirs: readonly string[], host: string, port: number): Promise<number> {
  const device = host === '0.0.0.0' ? LOOPBACK_DEVICE : deviceOf(host);
  const sockets = await loadNativeSockets(libraryDirs);
  const fd = sockets.listenOnDevice(device, host, port);
  if (fd >= 0) return fd;
  const code = getSystemErrorName(fd);
  throw Object.assign(new Error(`could not listen on port ${port} of ${host} on device ${device}: ${code}`), { code });
}

function deviceOf(host: string): string {
  const found = Object.entries(networkInterfaces()).find(([, addresses]) =>
    addresses?.some(({ address }) => address === host),
  );
  if (found === undefined) {
    throw Object.assign(new Error(`${host} is not an address of this machine`), { code: 'EADDRNOTAVAIL' });
  }
  return found[0].replace(/:.*$/, ''); // strip the alias suffix of a secondary address, as in `eth0:1`
}
