/** Delivers a cancel request to a Postgres on this machine. */
import { connect } from 'node:net';

/**
 * Sends the cancel request, and resolves when Postgres has closed the connection. The request can then no longer hit a
 * later query.
 */
export function sendCancel(socketPath: string, request: Buffer): Promise<void> {
  return new Promise((resolve) => {
    const socket = connect(socketPath);
    socket.once('close', () => resolve());
    socket.on('error', () => socket.destroy());
    socket.resume();
    socket.write(request);
  });
}
