/**
 * Detects an unresponsive peer. Any byte from the peer counts as a response.
 *
 * Missed pings are counted, not timed. A timer fires only once after a pause of this process or machine, so a pause
 * costs the peer at most one miss, and an overloaded process counts more slowly.
 */
import type { Socket } from 'node:net';

export interface PingOptions {
  readonly intervalMs: number;
  readonly missesMax: number;
}

/**
 * The default timeout is longer than the supervisor takes to replace a stuck service, and long enough for a service
 * that is only busy.
 */
export const DEFAULT_PINGS: PingOptions = { intervalMs: 5_000, missesMax: 8 };

/** Writes `ping` after each silent interval, until the socket closes. `onSilent` must close it. */
export function keepPinging(
  socket: Socket,
  ping: Buffer,
  { intervalMs, missesMax }: PingOptions,
  onSilent: (reason: string) => void,
): void {
  let bytesRead = socket.bytesRead;
  let misses = 0;
  const timer = setInterval(() => {
    // A paused socket cannot receive a response, so its pings do not count as missed.
    misses = socket.bytesRead !== bytesRead || socket.isPaused() ? 0 : misses + 1;
    bytesRead = socket.bytesRead;
    if (misses > missesMax) onSilent(`did not answer ${missesMax} pings in a row`);
    else if (misses > 0 && socket.writable) socket.write(ping);
  }, intervalMs).unref();
  socket.once('close', () => clearInterval(timer));
}
