/** Delivers a cancel request to a Postgres on this machine. */
import { connect } from 'node:net';

/** Resolves when Postgres has closed the connection. The request cannot hit a later query then. */
export function sendCancel(socketPath: string, request: Buffer): Promise<void> {
  return new Promise((resolve) => {
    const socket = connect(socketPath);
    socket.once('close', () => resolve());
    socket.on('error', () => socket.destroy());
    socket.resume();
    socket.write(request);
  });
}
