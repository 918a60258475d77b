/** Access to the file descriptor of a Node socket, which the native code needs. */
import { Socket } from 'node:net';
import type { Duplex } from 'node:stream';

/** libuv's handle, by which Node has the descriptor. */
interface SocketHandle {
  readonly fd: number;
  readStop(): number;
}

/** True for a connection as it came in: no tunnel, and no TLS that ends here. */
export function canBeHandedOver(client: Duplex): client is Socket {
  return Object.getPrototypeOf(client) === Socket.prototype && (handleOf(client as Socket)?.fd ?? -1) >= 0;
}

export function handleOf(socket: Socket): SocketHandle | null {
  return (socket as unknown as { _handle: SocketHandle | null })._handle;
}

/** Whatever Node has read already; from here on it reads no more. */
export function readWhatCame(stream: Socket): Buffer {
  const parts: Buffer[] = [];
  for (let part = stream.read() as Buffer | null; part !== null; part = stream.read() as Buffer | null)
    parts.push(part);
  handleOf(stream)?.readStop();
  return Buffer.concat(parts);
}
