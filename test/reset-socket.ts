/**
 * Ends a connection with a TCP reset. A socket that is already shutting down is destroyed instead, because Node would
 * never close it after a reset, and the process would not exit.
 */
import type { Socket } from 'node:net';

export function resetSocket(socket: Socket): void {
  if (socket.writableEnded) socket.destroy();
  else socket.resetAndDestroy();
}
