/**
 * Helpers for writing to standard output when its reader may close the pipe early, as `head` does. That is not treated
 * as an error.
 */
import { Writable } from 'node:stream';
import { pipeline } from 'node:stream/promises';

/** Makes the process exit with status 0 when the reader of standard output closes the pipe. */
export function exitWhenReaderStops(): void {
  process.stdout.on('error', onError);
}

/**
 * Resolves early when the reader of standard output closes the pipe, instead of exiting, so that the caller can clean
 * up.
 */
export async function pipeToStandardOutput(source: AsyncIterable<Uint8Array>): Promise<void> {
  // Ignore the error event, because the callback of write() gets the same error.
  process.stdout.off('error', onError).on('error', () => {});
  // Wrap `process.stdout`, because `pipeline()` would close it when the input ends.
  const output = new Writable({ write: (chunk: Buffer, _, callback) => void process.stdout.write(chunk, callback) });
  await pipeline(source, output).catch(throwUnlessBrokenPipe);
}

function onError(error: NodeJS.ErrnoException): void {
  throwUnlessBrokenPipe(error);
  process.exit(0);
}

function throwUnlessBrokenPipe(error: NodeJS.ErrnoException): void {
  if (error.code !== 'EPIPE') throw error;
}
