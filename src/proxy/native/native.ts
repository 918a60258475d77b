/** The proxy's native part, sockets.c: compiled, and loaded into this process. */
import type { SocketHandoff } from '../../api/door/handoff.ts';
import { loadAddon, type NativeSources, NODE_HEADERS } from '../../base/native-library.ts';

export interface NativeSockets extends SocketHandoff {
  /**
   * The descriptor of a socket that listens on an IPv4 address, `0.0.0.0` for any, for what comes in by one network device; below 0: the number of
   * an error.
   */
  listenOnDevice(device: string, host: string, port: number): number;
  /** For connections.ts. `receive` is called when receiveFromConnections would give something. */
  watchConnections(receive: () => void): number;
  /** How many events there were: of each its connection's id and the length of what was read, or what connections.c says instead. */
  receiveFromConnections(watch: number, events: Int32Array, bytes: Buffer, from: number): number;
  awaitConnection(watch: number, fd: number, id: number, reads: boolean, writes: boolean): number;
  /** How many bytes were sent; this and the following give an error's number below 0. */
  sendToConnection(fd: number, bytes: Buffer): number;
  endConnection(fd: number): number;
  copyDescriptor(fd: number): number;
  /** Shuts down both directions. */
  cutConnection(fd: number): number;
  /** For joiner.ts: the descriptor of the new thread's control socket. */
  startJoiner(): number;
}

export const SOCKETS_SOURCES: NativeSources = {
  title: 'the native part of the proxy',
  prefix: 'strata-proxy-',
  directory: import.meta.dirname,
  flags: ['-pthread'],
  headers: NODE_HEADERS,
};

/** As loadAddon. */
export function loadNativeSockets(directories: readonly string[]): Promise<NativeSockets> {
  return loadAddon(SOCKETS_SOURCES, directories);
}
