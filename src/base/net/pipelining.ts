/**
 * Limits HTTP pipelining. Without a limit, Node starts handling every request that a client pipelines on a connection,
 * however many are still unanswered.
 */
import type { Server } from 'node:http';
import type { Duplex } from 'node:stream';

const UNANSWERED_MAX = 1000;

/**
 * Makes the HTTP server close any connection that has more than UNANSWERED_MAX pipelined requests without a response.
 */
export function limitPipelining(server: Server): void {
  const counts = new WeakMap<object, number>();
  server.on('request', ({ socket }, response) => {
    const count = (counts.get(socket) ?? 0) + 1;
    counts.set(socket, count);
    response.once('close', () => counts.set(socket, counts.get(socket)! - 1));
    if (count > UNANSWERED_MAX) socket.destroy();
  });
}

const closeListeners = new WeakMap<Duplex, Set<() => void>>();

/** Like `socket.once('close', listener)`, for any number of listeners. Returns a function that removes the listener. */
export function onceClosed(socket: Duplex, listener: () => void): () => void {
  const listeners = closeListeners.get(socket) ?? new Set();
  if (!closeListeners.has(socket)) {
    closeListeners.set(socket, listeners);
    socket.prependOnceListener('close', () => listeners.forEach((each) => each()));
  }
  listeners.add(listener);
  return () => listeners.delete(listener);
}
