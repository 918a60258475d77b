/** Delivers a cancel request to a Postgres on this machine. */
import { connect } from 'node:net';

/**
 * Sends a query cancel request to Postgres, and resolves when Postgres has closed the connection. Waiting for that
 * ensures that the request cannot cancel a later query by mistake.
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
