/**
 * Forwards decrypted data from a TLS socket to another socket in batches. This avoids an allocation and a system call
 * for each 16 kB TLS record. All connections of a thread share this module's two buffers.
 */
import type { OnReadOpts, Socket } from 'node:net';

const RECORD_BYTES = 16 * 1024;
const GATHERED_BYTES_MAX = 256 * 1024;

const received = Buffer.allocUnsafeSlow(RECORD_BYTES);
let gathered = Buffer.allocUnsafeSlow(GATHERED_BYTES_MAX);
let gatheredBytes = 0;
/** The socket to which the bytes in `gathered` will be written. */
let owner: Socket | undefined;
let isScheduled = false;

/**
 * Returns the `onread` option for the source socket. The source stops reading while `target` is full, and the caller
 * must resume it at the target's 'drain' event.
 */
export function forwardTo(target: Socket): OnReadOpts {
  const callback = (bytes: number): boolean => {
    if (owner !== target) flushGathered();
    owner = target;
    gatheredBytes += received.copy(gathered, gatheredBytes, 0, bytes);
    // A TLS record below the maximum size marks the end of a message. Flush at once in that case, because the receiver
    // is waiting for the message.
    if (bytes < RECORD_BYTES || gatheredBytes + RECORD_BYTES > GATHERED_BYTES_MAX) {
      flushGathered();
    } else if (!isScheduled) {
      isScheduled = true;
      setImmediate(() => {
        isScheduled = false;
        flushGathered();
      });
    }
    return !target.writableNeedDrain;
  };
  return { buffer: received, callback };
}

/** Writes the buffered, decrypted bytes to their target socket. Must be called before a target socket is ended. */
export function flushGathered(): void {
  if (owner?.writable === true && owner.writableLength > 0) {
    // Copy the bytes, because the socket will queue this write and the shared buffer is about to be reused.
    owner.write(Buffer.from(gathered.subarray(0, gatheredBytes)));
  } else if (owner?.writable === true) {
    owner.write(gathered.subarray(0, gatheredBytes));
    // If the write is partly queued, the socket still references this buffer, so use a new buffer from now on.
    if (owner.writableLength > 0) gathered = Buffer.allocUnsafeSlow(GATHERED_BYTES_MAX);
  }
  owner = undefined;
  gatheredBytes = 0;
}
