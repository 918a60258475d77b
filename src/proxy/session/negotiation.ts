/**
 * The beginning of a connection: requests for TLS and encryption are answered until the startup message is there, or a cancel request.
 * Protocol: https://www.postgresql.org/docs/17/protocol-flow.html
 */
import type { Duplex } from 'node:stream';
import { StrataError } from '../../base/errors.ts';
import type { TlsServer } from '../../base/net/tls-server.ts';
import { readBytes } from '../../base/net/read-bytes.ts';
import {
  CANCEL_REQUEST_CODE,
  GSSENC_REQUEST_CODE,
  encodeCancelRequest,
  encodeSslRequest,
  SSL_REQUEST_CODE,
} from '../../postgres/wire.ts';
import { readClientHello } from './client-hello.ts';
import { decodeParameters, readStartupPacket } from './packets.ts';

const PROTOCOL_MAJOR = 3;
const TLS_HANDSHAKE_BYTE = 0x16;
/** Code, process ID and secret. */
const CANCEL_BYTES_MIN = 12;

export interface Startup {
  readonly client: Duplex;
  /** Protocol version as the client sent it, major << 16 | minor. */
  readonly protocol: number;
  readonly parameters: ReadonlyMap<string, string>;
  readonly serverName: string | undefined;
}

/** A client that has been told to begin TLS, and has. */
export interface TlsBeginning {
  /** The request for TLS, and the first words in it. */
  readonly read: Buffer;
  /** So many of them are the request, which is answered. */
  readonly answeredBytes: number;
  readonly serverName: string | undefined;
}

export interface NegotiationOptions {
  /** Given a client that does not speak the Postgres protocol but HTTP. */
  readonly http: (client: Duplex, isSecured: boolean) => void;
  readonly tls: TlsServer;
  /** At which the client came in. */
  readonly serverAddress: string;
  /** Told the socket that takes the place of the plain one. */
  readonly secured: (socket: Duplex) => void;
  /** Given what the client said to begin TLS. True: TLS begins elsewhere, and the client is somebody else's. */
  readonly tlsBegun: (beginning: TlsBeginning) => Promise<boolean>;
  /** Delivers a cancel request. The connection ends after that, so the request cannot hit the client's next query. */
  readonly cancel: (request: Buffer) => Promise<void>;
}

/** Answers TLS and encryption requests until the startup message is there. Undefined when there is nothing to relay (cancelled, taken over, or gone). */
export async function negotiate(plain: Duplex, options: NegotiationOptions): Promise<Startup | undefined> {
  const { tls, serverAddress, secured, http, tlsBegun, cancel } = options;
  let socket: Duplex = plain;
  let serverName: string | undefined;
  let first = await firstByte(socket);
  if (first === TLS_HANDSHAKE_BYTE) {
    // sslnegotiation=direct of libpq 17, or HTTPS
    ({ socket, serverName } = await tls.accept(socket, serverAddress, ['postgresql', 'http/1.1']));
    secured(socket);
    first = await firstByte(socket);
  }
  if (first === undefined) return undefined;
  if (isLetter(first)) {
    http(socket, socket !== plain);
    return undefined;
  }
  const declined = new Set<number>();
  for (;;) {
    const message = await readStartupPacket(socket);
    if (message === undefined) return undefined;
    const code = message.readUInt32BE(0);
    if (code === SSL_REQUEST_CODE && socket === plain) {
      socket.write('S');
      const hello = await readClientHello(socket);
      if (hello === undefined) return undefined;
      const request = encodeSslRequest();
      const read = Buffer.concat([request, hello.bytes]);
      if (await tlsBegun({ read, answeredBytes: request.length, serverName: hello.serverName })) return undefined;
      socket.unshift(hello.bytes);
      ({ socket, serverName } = await tls.accept(socket, serverAddress));
      secured(socket);
    } else if (code === SSL_REQUEST_CODE || code === GSSENC_REQUEST_CODE) {
      if (declined.has(code)) throw new StrataError('bad-request', 'the client repeated a request for encryption');
      declined.add(code);
      socket.write('N');
    } else if (code === CANCEL_REQUEST_CODE) {
      socket.allowHalfOpen = true; // Who says no more still waits for the end.
      if (message.length >= CANCEL_BYTES_MIN)
        await cancel(encodeCancelRequest(message.readUInt32BE(4), message.subarray(8)));
      socket.end();
      return undefined;
    } else if (code >>> 16 !== PROTOCOL_MAJOR) {
      throw new StrataError(
        'bad-request',
        `protocol ${code >>> 16}.${code & 0xffff} is not supported: the server supports only 3.x`,
      );
    } else {
      return { client: socket, protocol: code, parameters: decodeParameters(message), serverName };
    }
  }
}

/** It stays to be read. Undefined when the client goes first. */
async function firstByte(socket: Duplex): Promise<number | undefined> {
  const byte = await readBytes(socket, 1);
  if (byte !== undefined) socket.unshift(byte);
  return byte?.[0];
}

/** As the method that an HTTP request begins with has. A startup packet begins with its length, below 10,000 in 32 bits. */
function isLetter(byte: number): boolean {
  return byte >= 0x41 && byte <= 0x5a;
}
