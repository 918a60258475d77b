/** Undoes what Windows does to a script when it saves one: a byte order mark, UTF-16 and CRLF line ends. */
import { isAscii } from 'node:buffer';
import { getBOMEncoding, legacyHookDecode } from '@exodus/bytes/encoding-lite.js';
import { CliError } from '../../base/cli-error.ts';

/**
 * Detects whether a dump's line endings were converted to CRLF. pg_dump ends the line `SET check_function_bodies =
 * false;` with a plain LF. Any CRs before that LF were therefore added later, and were added to every line of the file.
 */
const ADDED_RETURNS = /^SET check_function_bodies = false;(\r*)\n/m;
const OTHER_CLIENT_ENCODING = /^SET client_encoding = '(?!UTF8|SQL_ASCII)(\w+)';/m;
const CR = 13;

/**
 * Returns the script as pg_dump wrote it, by undoing any byte order mark, UTF-16 encoding or CRLF line endings that
 * were introduced later. `head` has the script's first bytes.
 */
export function asWritten(chunks: AsyncIterable<Buffer>, head: Buffer): AsyncIterable<Buffer> {
  const [encoding, text] = [getBOMEncoding(head), legacyHookDecode(head)];
  // Unless the script is UTF-16, the server gets its bytes, and reads them in the script's `client_encoding`.
  let decoded = chunks;
  if (encoding === 'utf-8') decoded = withoutMark(chunks);
  else if (encoding !== null) decoded = asUtf8(chunks, encoding, OTHER_CLIENT_ENCODING.exec(text)?.[1]);
  const addedCount = ADDED_RETURNS.exec(text)?.[1]?.length ?? 0;
  return addedCount === 0 ? decoded : withoutReturns(decoded, addedCount);
}

async function* withoutMark(chunks: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
  let leftBytes = Buffer.byteLength('\uFEFF');
  for await (const chunk of chunks) {
    yield chunk.subarray(leftBytes);
    leftBytes = Math.max(0, leftBytes - chunk.length);
  }
}

/** `declared` is the script's `client_encoding`, if the server would misread UTF-8 under it. */
async function* asUtf8(chunks: AsyncIterable<Buffer>, encoding: string, declared?: string): AsyncGenerator<Buffer> {
  const decoder = new TextDecoder(encoding);
  for await (const chunk of chunks) {
    const bytes = Buffer.from(decoder.decode(chunk, { stream: true }));
    if (declared !== undefined && !isAscii(bytes)) {
      throw new CliError(
        `the script is UTF-16, but sets client_encoding to ${declared}: dump again with pg_dump --file`,
      );
    }
    yield bytes;
  }
}

/**
 * Removes the carriage returns that were added to each line end when the script was converted to Windows line endings.
 * Otherwise they would be restored as part of every multi-line string literal and function body.
 */
async function* withoutReturns(chunks: AsyncIterable<Buffer>, count: number): AsyncGenerator<Buffer> {
  const lineEnd = new RegExp(`\\r{1,${count}}\\n`, 'g');
  let held = '';
  for await (const chunk of chunks) {
    const text = held + chunk.toString('latin1');
    let end = text.length;
    while (end > text.length - count && text.charCodeAt(end - 1) === CR) end--;
    held = text.slice(end);
    yield Buffer.from(text.slice(0, end).replace(lineEnd, '\n'), 'latin1');
  }
  yield Buffer.from(held, 'latin1');
}
