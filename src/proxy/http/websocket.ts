/**
 * Tunnels the Postgres protocol through a WebSocket. The frames form one byte stream, regardless of their boundaries.
 * `?address=host:port` names the address that the client would use over TCP.
 */
import type { IncomingMessage } from 'node:http';
import type { Duplex } from 'node:stream';
import { createWebSocketStream, type WebSocket, WebSocketServer } from 'ws';
import { StrataError } from '../../base/errors.ts';
import { endWithJson } from '../../base/net/http-errors.ts';
import type { Arrival, ServeClient } from '../session/arrival.ts';
import { arrivalAt, type NamedArrival } from './arrival.ts';
import { badRequestFields } from './sql-error.ts';

/** The size limit of one WebSocket frame. A larger Postgres message is split across several frames. */
const FRAME_BYTES_MAX = 64 * 1024 * 1024;
/** The ping interval. Intermediaries may drop a connection that is idle for longer. */
const PING_MS = 30_000;
const NORMAL_END = 1000;

export class WebSocketTunnels {
  readonly #serveClient: ServeClient;
  readonly #server = new WebSocketServer({
    noServer: true,
    maxPayload: FRAME_BYTES_MAX,
    clientTracking: false,
    autoPong: false,
  });

  constructor(serveClient: ServeClient) {
    this.#serveClient = serveClient;
    this.#server.on('wsClientError', (error, socket, request) => {
      const fields = badRequestFields(`invalid WebSocket handshake: ${error.message}`);
      endWithJson(socket, request.method === 'GET' ? 400 : 405, fields);
    });
  }

  /** Opens a WebSocket for an upgrade request. Throws `bad-request` for an invalid address. */
  open(request: IncomingMessage, socket: Duplex, head: Buffer, arrival: Arrival): void {
    const url = URL.parse(request.url ?? '/', 'http://localhost');
    if (url === null) throw new StrataError('bad-request', 'the URL of the request is not valid');
    const address = url.searchParams.get('address') ?? request.headers.host ?? '';
    const host = URL.parse(`http://${address}`)?.hostname.replace(/^\[|\]$/g, '');
    if (host === undefined) throw new StrataError('bad-request', `invalid address "${address}": expected host:port`);
    this.#server.handleUpgrade(request, socket, head, (webSocket) => {
      const named: NamedArrival = { ...arrivalAt(host, arrival), isPasswordAhead: true };
      void this.#serveClient(streamOf(webSocket), named);
    });
  }
}

function streamOf(webSocket: WebSocket): Duplex {
  const close = webSocket.close.bind(webSocket);
  // Default to the normal close code, because the wrapping stream calls `close` without a code when it ends.
  webSocket.close = (code = NORMAL_END, reason) => close(code, reason);
  const stream = createWebSocketStream(webSocket);
  stream.on('error', () => stream.destroy());
  let isAnswered = true;
  const pings = setInterval(() => {
    if (!isAnswered && !webSocket.isPaused) return webSocket.terminate();
    isAnswered = false;
    webSocket.ping();
  }, PING_MS);
  // Keep at most one pong in flight, so that pongs cannot pile up for a client that does not read. Of the pings that
  // arrive meanwhile, only the latest is answered (RFC 6455, 5.5.3).
  let lastPing: Buffer | undefined;
  const pong = (data: Buffer): void =>
    webSocket.pong(data, false, () => {
      if (lastPing === data) lastPing = undefined;
      else if (lastPing !== undefined) pong(lastPing);
    });
  webSocket.on('ping', (data) => {
    if (lastPing === undefined) pong(data);
    lastPing = data;
  });
  webSocket.on('pong', () => (isAnswered = true));
  webSocket.once('close', () => clearInterval(pings));
  return stream;
}
