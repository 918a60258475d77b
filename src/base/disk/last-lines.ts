/**
 * Reads the last lines of a text file, and optionally follows appended lines, like `tail -f`. A truncated file is read
 * again from its beginning. If the file has too few lines, earlier ones come from its rotated predecessor, whose name
 * ends in OLD_LINES.
 */
import { existsSync, watch } from 'node:fs';
import { type FileHandle, open } from 'node:fs/promises';
import { StringDecoder } from 'node:string_decoder';
import { OLD_LINES } from '../log-file.ts';

const CHUNK_BYTES = 64 * 1024;
/** Longer lines are truncated. Postgres logs statements, which can put a gigabyte in one line. */
const LINE_LENGTH_MAX = 1024 * 1024;
const NEWLINE = 10;

/**
 * Yields the last `count` lines of the file. With `until`, also yields lines that are appended later, until that signal
 * is aborted.
 */
export async function* lastLines(path: string, count: number, until?: AbortSignal): AsyncGenerator<string> {
  const file = await open(path);
  let changed = Promise.withResolvers<void>();
  const tell = (): void => changed.resolve();
  const watcher = until === undefined ? undefined : watch(path, tell);
  watcher?.on('error', tell);
  until?.addEventListener('abort', tell);
  try {
    const buffer = Buffer.alloc(CHUNK_BYTES);
    const decoder = new StringDecoder('utf8');
    const start = await startOfLast(file, count, buffer);
    let { position } = start;
    if (start.missing > 0 && existsSync(path + OLD_LINES)) yield* lastLines(path + OLD_LINES, start.missing);
    let rest = '';
    while (until?.aborted !== true) {
      // Start waiting for the next change notification before reading the file, so that no later change is missed.
      changed = Promise.withResolvers();
      const { bytesRead } = await file.read(buffer, 0, CHUNK_BYTES, position);
      if (bytesRead > 0) {
        position += bytesRead;
        const lines = decoder.write(buffer.subarray(0, bytesRead)).split('\n');
        lines[0] = rest.length > LINE_LENGTH_MAX ? rest : cut(rest + lines[0]!);
        rest = lines.pop()!;
        yield* lines;
      } else if (until === undefined) {
        if (rest !== '') yield rest;
        return;
      } else if ((await file.stat()).size < position) {
        position = 0;
        rest = '';
      } else if (!until.aborted) {
        await changed.promise;
      }
    }
  } finally {
    until?.removeEventListener('abort', tell);
    watcher?.close();
    await file.close();
  }
}

function cut(line: string): string {
  return line.length > LINE_LENGTH_MAX ? `${line.slice(0, LINE_LENGTH_MAX)}…` : line;
}

/**
 * Finds the byte offset at which the file's last `count` lines begin. If the file has fewer lines, `missing` is how
 * many fewer.
 */
async function startOfLast(
  file: FileHandle,
  count: number,
  buffer: Buffer,
): Promise<{ position: number; missing: number }> {
  const { size } = await file.stat();
  if (count === 0) return { position: size, missing: 0 };
  let found = 0;
  for (let end = size; end > 0;) {
    const from = Math.max(0, end - CHUNK_BYTES);
    const { bytesRead } = await file.read(buffer, 0, end - from, from);
    for (let index = bytesRead - 1; index >= 0; index--) {
      const isEndOfFile = from + index === size - 1;
      if (buffer[index] === NEWLINE && !isEndOfFile && ++found === count)
        return { position: from + index + 1, missing: 0 };
    }
    end = from;
  }
  return { position: 0, missing: count - found - (size > 0 ? 1 : 0) };
}
