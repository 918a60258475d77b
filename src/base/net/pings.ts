/**
 * Detects an unresponsive peer. Any byte from the peer counts as a response.
 *
 * The timeout counts missed pings instead of elapsed time, so that a pause or overload of this process is not blamed on
 * the peer. After a pause of any length, the ping timer fires only once, which counts as at most one miss.
 */
import type { Socket } from 'node:net';

export interface PingOptions {
  readonly intervalMs: number;
  readonly missesMax: number;
}

/**
 * The default ping settings. The resulting timeout is longer than the supervisor takes to replace a stuck service. It
 * is also long enough that a service which is only busy does not count as dead.
 */
export const DEFAULT_PINGS: PingOptions = { intervalMs: 5_000, missesMax: 8 };

/**
 * Detects an unresponsive peer. Sends `ping` after each interval in which the peer has sent nothing, until the socket
 * closes. After more than `missesMax` such intervals in a row, calls `onSilent`, which must close the socket.
 */
export function keepPinging(
  socket: Socket,
  ping: Buffer,
  { intervalMs, missesMax }: PingOptions,
  onSilent: (reason: string) => void,
): void {
  let bytesRead = socket.bytesRead;
  let misses = 0;
  const timer = setInterval(() => {
    // Reset the count of missed pings if data has arrived. Also reset it while the socket is paused, because a paused
    // socket cannot receive the peer's response.
    misses = socket.bytesRead !== bytesRead || socket.isPaused() ? 0 : misses + 1;
    bytesRead = socket.bytesRead;
    if (misses > missesMax) onSilent(`did not answer ${missesMax} pings in a row`);
    else if (misses > 0 && socket.writable) socket.write(ping);
  }, intervalMs).unref();
  socket.once('close', () => clearInterval(timer));
}
