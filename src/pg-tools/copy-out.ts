/**
 * Runs COPY … TO STDOUT. Postgres sends one message for each row, and the `pg` package would allocate two objects for
 * each. This code reads the socket itself until another kind of message arrives, and joins the rows in place.
 * If the consumer stops early, the session is unusable.
 */
import { Readable } from 'node:stream';
import type { Client, Submittable } from 'pg';
import { connectionOf } from './raw-query.ts';
import { cstring, encodeMessage } from '../postgres/wire.ts';

const BUFFERED_BYTES = 2 * 1024 * 1024;
const HEADER_BYTES = 5;
/** ParseComplete, BindComplete and CopyOutResponse. */
const BEFORE_ROWS = Buffer.from('12H');
const COPY_DATA = 0x64;
const NEWLINE = 0x0a;

/** Yields the output of a COPY statement, in chunks that can end within a row. */
export function copyOut(client: Client, sql: string, wrapError = (error: Error) => error): AsyncIterable<Buffer> {
  return submit(client, encodeMessage('Q', cstring(sql)), wrapError);
}

/**
 * Yields the result of a query in COPY's text format, in batches of whole rows. The extended protocol rejects several
 * statements, so a user's expression in `query` cannot end the transaction. A row that outgrows `limit.rowBytesMax`
 * while it is buffered is left out.
 */
export async function* copyLines(
  client: Client,
  query: string,
  limit?: { readonly rowBytesMax: number; readonly onLeftOut: () => void },
): AsyncGenerator<Buffer> {
  // The zeros stand for the unnamed statement and portal, no parameters, and no row limit.
  const request = Buffer.concat([
    encodeMessage('P', Buffer.alloc(1), cstring(`COPY (${query}\n) TO STDOUT`), Buffer.alloc(2)),
    encodeMessage('B', Buffer.alloc(8)),
    encodeMessage('E', Buffer.alloc(5)),
    encodeMessage('S'),
  ]);
  let unfinished: Buffer[] = [];
  let rowBytes = 0;
  for await (const chunk of submit(client, request, (error) => error)) {
    const [firstEnd, end] = [chunk.indexOf(NEWLINE) + 1, chunk.lastIndexOf(NEWLINE) + 1];
    rowBytes += firstEnd || chunk.length;
    const isLeftOut = rowBytes > (limit?.rowBytesMax ?? Infinity);
    if (isLeftOut) unfinished = [];
    if (end > 0) {
      if (isLeftOut) limit!.onLeftOut();
      const batch = Buffer.concat([...unfinished, chunk.subarray(isLeftOut ? firstEnd : 0, end)]);
      [unfinished, rowBytes] = [[], chunk.length - end];
      if (batch.length > 0) yield batch;
    }
    unfinished.push(chunk.subarray(end));
  }
}

function submit(client: Client, request: Buffer, wrapError: (error: Error) => Error): AsyncIterable<Buffer> {
  const { stream } = connectionOf(client);
  const output = new Readable({ highWaterMark: BUFFERED_BYTES, read: () => void stream.resume() });
  output.on('error', () => {}); // The reader gets the error when it begins to iterate.
  const push = (bytes: Buffer): void => {
    if (bytes.length > 0 && !output.push(bytes)) stream.pause();
  };
  const query = {
    submit: () => {
      const [parse] = stream.listeners('data') as ((chunk: Buffer) => void)[];
      const read = rowReader(push, (rest) => {
        stream.on('data', parse!).off('data', read);
        parse!(rest);
      });
      stream.on('data', read).off('data', parse!);
      stream.write(request);
    },
    handleCopyData: ({ chunk }: { chunk: Buffer }) => push(Buffer.from(chunk)),
    handleCommandComplete: () => {},
    handleError: (error: Error) => {
      stream.resume();
      output.destroy(wrapError(error));
    },
    handleReadyForQuery: () => {
      stream.resume();
      output.push(null);
    },
  };
  client.query(query as Submittable);
  return output;
}

/**
 * Returns a parser for the chunks of a COPY response. `onEnd` gets the remaining bytes, starting with the first message
 * that is not row data.
 */
export function rowReader(onRows: (bytes: Buffer) => void, onEnd: (rest: Buffer) => void): (chunk: Buffer) => void {
  let [header, unreadBytes, isRow] = [Buffer.alloc(0) as Buffer, 0, false];
  return (chunk) => {
    const bytes = header.length === 0 ? chunk : Buffer.concat([header, chunk]);
    let [at, end] = [0, 0];
    for (;;) {
      const length = Math.min(unreadBytes, bytes.length - at);
      if (isRow) {
        bytes.copyWithin(end, at, at + length);
        end += length;
      }
      at += length;
      unreadBytes -= length;
      if (bytes.length - at < HEADER_BYTES) break;
      isRow = bytes[at] === COPY_DATA;
      if (!isRow && !BEFORE_ROWS.includes(bytes[at]!)) break;
      unreadBytes = bytes.readUInt32BE(at + 1) - 4;
      at += HEADER_BYTES;
    }
    header = bytes.subarray(at);
    onRows(bytes.subarray(0, end));
    if (header.length >= HEADER_BYTES) onEnd(header);
  };
}
