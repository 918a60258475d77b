/** Gives access to the file descriptor of a Node socket, so that native code can hand the socket off to Postgres. */
import { Socket } from 'node:net';
import type { Duplex } from 'node:stream';

/** The libuv handle through which Node holds the descriptor. */
interface SocketHandle {
  readonly fd: number;
  readStop(): number;
}

/**
 * Returns true if the client's connection is a plain socket, whose descriptor can be passed to Postgres. Returns false
 * for any stream layered on a socket, such as a TLS connection that this process terminates.
 */
export function canBeHandedOff(client: Duplex): client is Socket {
  return Object.getPrototypeOf(client) === Socket.prototype && (handleOf(client as Socket)?.fd ?? -1) >= 0;
}

export function handleOf(socket: Socket): SocketHandle | null {
  return (socket as unknown as { _handle: SocketHandle | null })._handle;
}

/** Returns the bytes that Node has read from the socket and still buffers, and stops Node from reading more. */
export function takeBufferedBytes(stream: Socket): Buffer {
  const parts: Buffer[] = [];
  for (let part = stream.read() as Buffer | null; part !== null; part = stream.read() as Buffer | null)
    parts.push(part);
  handleOf(stream)?.readStop();
  return Buffer.concat(parts);
}
