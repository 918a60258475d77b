/** Undoes what Windows does to a script when it saves one: a byte order mark, UTF-16 and CRLF line ends. */

type ScriptEncoding = 'utf-8' | 'utf-16le' | 'utf-16be';

/**
 * Detects whether a dump's line endings were converted to CRLF. pg_dump ends the line `SET check_function_bodies =
 * false;` with a plain LF. Any CRs before that LF were therefore added later, and were added to every line of the file.
 */
const ADDED_RETURNS = /^SET check_function_bodies = false;(\r*)\n/m;
const CR = 13;

/** Decodes the start of a script as text. */
export function decodeHead(head: Buffer): string {
  return new TextDecoder(encodingOf(head)).decode(head);
}

/**
 * Returns the script as pg_dump wrote it, by undoing any byte order mark, UTF-16 encoding or CRLF line endings that
 * were introduced later. `head` has the script's first bytes.
 */
export function asWritten(chunks: AsyncIterable<Buffer>, head: Buffer): AsyncIterable<Buffer> {
  const decoded = withoutByteOrderMark(chunks, encodingOf(head));
  const addedCount = ADDED_RETURNS.exec(decodeHead(head))?.[1]?.length ?? 0;
  return addedCount === 0 ? decoded : withoutReturns(decoded, addedCount);
}

function encodingOf(head: Buffer): ScriptEncoding {
  const mark = head.toString('hex', 0, 2);
  return mark === 'fffe' ? 'utf-16le' : mark === 'feff' ? 'utf-16be' : 'utf-8';
}

async function* withoutByteOrderMark(chunks: AsyncIterable<Buffer>, encoding: ScriptEncoding): AsyncGenerator<Buffer> {
  const decoder = new TextDecoder(encoding);
  let isFirst = true;
  for await (const chunk of chunks) {
    if (encoding !== 'utf-8') yield Buffer.from(decoder.decode(chunk, { stream: true }));
    else yield isFirst && chunk.toString('hex', 0, 3) === 'efbbbf' ? chunk.subarray(3) : chunk;
    isFirst = false;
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
