/** JSON responses to the errors that Node's HTTP server detects before a request reaches a handler. */
import type { Server } from 'node:http';
import type { Duplex } from 'node:stream';
import { STATUS_CODES } from './http.ts';

/** Builds the body of an error response, which must have a `code`. */
export type ErrorBody = (message: string) => object;

/**
 * How long a connection stays open after an HTTP error response. Closing it at once could reset it before a client that
 * is still sending has read the response.
 */
const LINGER_MS = 10_000;
const CLIENT_ERRORS: ReadonlyMap<string | undefined, readonly [status: number, message: string]> = new Map([
  ['ERR_HTTP_REQUEST_TIMEOUT', [408, 'the request did not arrive in time']],
  ['HPE_CHUNK_EXTENSIONS_OVERFLOW', [413, 'the chunk extensions of the request are too large']],
  ['HPE_HEADER_OVERFLOW', [431, 'the URL and headers of the request exceed 16 KiB']],
]);

/**
 * Makes the HTTP server respond in JSON to the errors that Node detects itself, such as a malformed request. Node's
 * default responses have no body or no error code.
 */
export function sendErrorsAsJson(server: Server, bodyOf: ErrorBody): void {
  server.removeAllListeners('clientError');
  server.on('clientError', (error: NodeJS.ErrnoException, socket) => {
    const [status, message] = CLIENT_ERRORS.get(error.code) ?? [400, 'the request is not valid HTTP'];
    // If part of an HTTP response has already been sent, close the connection instead of writing an error into the
    // middle of it. Node's default handler does the same.
    const response = (socket as Duplex & { _httpMessage?: { headersSent: boolean } })._httpMessage;
    if (response?.headersSent === true) socket.destroy();
    else endWithJson(socket, status, bodyOf(message));
  });
  server.on('checkExpectation', (_request, response) => {
    response.writeHead(417, { 'content-type': 'application/json' });
    response.end(JSON.stringify(bodyOf('the Expect header supports only 100-continue')));
  });
}

/** Writes a whole response to a connection that has no ServerResponse, and closes the connection. */
export function endWithJson(socket: Duplex, status: number, body: object): void {
  if (socket.writableEnded) return;
  if (!socket.writable) return void socket.destroy();
  const text = JSON.stringify(body);
  const head = [
    `HTTP/1.1 ${status} ${STATUS_CODES[status]}`,
    'connection: close',
    'content-type: application/json',
    `content-length: ${Buffer.byteLength(text)}`,
  ];
  socket.end(`${head.join('\r\n')}\r\n\r\n${text}`).resume();
  const timer = setTimeout(() => socket.destroy(), LINGER_MS).unref();
  socket.once('close', () => clearTimeout(timer));
}
