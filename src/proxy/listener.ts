/**
 * Where the proxy listens. Each endpoint has a loopback address of its own (control/endpoints/endpoint-addresses.ts), so that a connection string needs nothing beside it to say
 * which is meant. One socket listens on all of them, for the programs of this machine. When others are let in, there may be a second one.
 */
import { lookup } from 'node:dns/promises';
import { closeSync } from 'node:fs';
import type { AddressInfo, Server } from 'node:net';
import { networkInterfaces } from 'node:os';
import { getSystemErrorName } from 'node:util';
import { isAnyAddress } from '../base/net/addresses.ts';
import { loadNativeSockets } from './native/native.ts';

const LOOPBACK = '127.0.0.1';
const LOOPBACK_DEVICE = 'lo';

export interface ListenOptions {
  readonly port: number;
  /** `127.0.0.1`: programs of this machine come in, and nobody else. With another address or name, whoever reaches it too; `0.0.0.0` and `::` are all. */
  readonly host: string;
  /** Listens on `host` alone, and not on loopback too. */
  readonly isHostOnly?: boolean;
  /** Where the proxy's native part may lie. Undefined: this system cannot listen on all loopback addresses, and 127.0.0.1 alone is listened on. */
  readonly libraryDirs: readonly string[] | undefined;
}

/** The servers, from `newServer`, that listen: all on one port. */
export async function listenForClients(newServer: () => Server, options: ListenOptions): Promise<readonly Server[]> {
  const { port, libraryDirs } = options;
  const host = await lookup(options.host);
  const servers: Server[] = [];
  const listen = async (place: { host: string; port: number } | { fd: number }): Promise<number> => {
    const server = newServer();
    await new Promise<void>((resolve, reject) => {
      server.once('error', reject);
      server.listen(place, () => {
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
        : { fd: await openOnDevice(libraryDirs, host.address, taken) }, // without its device it would be in the first one's way
    );
    return servers;
  } catch (error) {
    for (const server of servers) server.close();
    throw error;
  }
}

/** Why this system cannot listen on all loopback addresses; undefined when it can. */
export async function loopbackRefusal(libraryDirs: readonly string[], port: number): Promise<unknown> {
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
  return found[0].replace(/:.*$/, ''); // of a second address, `eth0:1`
}
