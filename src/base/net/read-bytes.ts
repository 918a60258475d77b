/** Reads a fixed number of bytes from a stream, and leaves the rest in it. */
import type { Duplex } from 'node:stream';

/**
 * Exactly `count` bytes, or undefined when the other side goes first. The listener stays for the whole wait: a new one is called at once while
 * anything is buffered, and adding one again and again for the rest of a message would keep the event loop from ever reading that rest.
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
