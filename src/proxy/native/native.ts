/** Compiles the proxy's native addon, sockets.c, and loads it into this process. */
import type { SocketHandoff } from '../../api/gateway/handoff.ts';
import { loadAddon, type NativeSources, NODE_HEADERS } from '../../base/native-library.ts';

export interface NativeSockets extends SocketHandoff {
  /**
   * Opens a socket that listens on an IPv4 address (`0.0.0.0` for any) on one network device. Returns its descriptor,
   * or a negative errno.
   */
  listenOnDevice(device: string, host: string, port: number): number;
  /**
   * Starts a watcher for the sockets of connections.ts. `receive` is called when `receiveFromConnections` has events to
   * return.
   */
  watchConnections(receive: () => void): number;
  /**
   * Reads into `bytes` from all watched sockets that are ready, and returns the number of events. Writes two integers
   * per event to `events`. The first is the connection's ID. The second is the number of bytes read, or a negative
   * status code from connections.c.
   */
  receiveFromConnections(watch: number, events: Int32Array, bytes: Buffer, from: number): number;
  awaitConnection(watch: number, fd: number, id: number, reads: boolean, writes: boolean): number;
  /**
   * Sends bytes on a socket, and returns how many were sent. On failure, it returns a negative errno, as does
   * `endConnection`.
   */
  sendToConnection(fd: number, bytes: Buffer): number;
  endConnection(fd: number): number;
  /** Starts the thread for joiner.ts, and returns the descriptor of its control socket. */
  startJoiner(): number;
}

export const SOCKETS_SOURCES: NativeSources = {
  title: 'the native part of the proxy',
  prefix: 'strata-proxy-',
  directory: import.meta.dirname,
  flags: ['-pthread'],
  headers: NODE_HEADERS,
};

/** Builds and loads the proxy's addon. See `loadAddon` for the meaning of `directories`. */
export function loadNativeSockets(directories: readonly string[]): Promise<NativeSockets> {
  return loadAddon(SOCKETS_SOURCES, directories);
}
