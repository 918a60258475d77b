/** The proxy's native part, sockets.c: compiled, and loaded into this process. */
import { loadAddon, type NativeSources, NODE_HEADERS } from '../../base/native-library.ts';

export interface NativeSockets {
  /**
   * The descriptor of a socket that listens on an IPv4 address, `0.0.0.0` for any, for what comes in by one network device; below 0: the number of
   * an error.
   */
  listenOnDevice(device: string, host: string, port: number): number;
  /**
   * Gives the client's socket to the Postgres that listens at `socketPath`, with what was read from it; the first `answeredBytes` have got their answer. The descriptor of a
   * connection on which Postgres says by one byte that it has the client, and which ends when the client's session has begun, was refused, or is gone; below 0: the number of an error.
   */
  handOver(socketPath: string, clientFd: number, answeredBytes: number, bytes: Buffer): number;
  /** For connections.ts. `receive` is called when receiveFromConnections would give something. */
  watchConnections(receive: () => void): number;
  /** How many events there were: of each its connection's id and the length of what was read, or what connections.c says instead. */
  receiveFromConnections(watch: number, events: Int32Array, bytes: Buffer, from: number): number;
  awaitConnection(watch: number, fd: number, id: number, reads: boolean, writes: boolean): number;
  /** How many bytes were sent; this and the following give an error's number below 0. */
  sendToConnection(fd: number, bytes: Buffer): number;
  endConnection(fd: number): number;
  copyDescriptor(fd: number): number;
}

export const SOCKETS_SOURCES: NativeSources = {
  title: 'the native part of the proxy',
  prefix: 'strata-proxy-',
  directory: import.meta.dirname,
  headers: NODE_HEADERS,
};

/** As loadAddon. */
export function loadNativeSockets(directories: readonly string[]): Promise<NativeSockets> {
  return loadAddon(SOCKETS_SOURCES, directories);
}
