/** Reads a fixed number of bytes from a stream, and leaves the rest unread. */
import type { Duplex } from 'node:stream';

/**
 * Resolves to exactly `count` bytes from the stream, or to undefined if the stream ends first.
 *
 * The 'readable' listener must stay attached for the whole wait. A newly added listener fires immediately while any
 * data is buffered. Re-adding it after each attempt would therefore starve the event loop, and the missing bytes would
 * never arrive.
 */
export function readBytes(socket: Duplex, count: number): Promise<Buffer | undefined> {
  if (count === 0) return Promise.resolve(Buffer.alloc(0));
  return new Promise((resolve) => {
    const finish = (bytes: Buffer | undefined): void => {
      for (const event of ['readable', 'end', 'close']) socket.off(event, attempt);
      resolve(bytes);
    };
    const attempt = (): void => {
      const bytes = socket.read(count) as Buffer | null;
      if (bytes !== null) finish(bytes.length === count ? bytes : undefined);
      else if (socket.readableEnded || socket.destroyed) finish(undefined);
    };
    for (const event of ['readable', 'end', 'close']) socket.on(event, attempt);
    attempt();
  });
}
