/**
 * The protocol messages that the proxy itself reads and writes: the packets that precede a session, and the error that
 * ends a connection. Format: https://www.postgresql.org/docs/17/protocol-message-formats.html
 */
import type { Duplex } from 'node:stream';
import { errorTable, StrataError } from '../../base/errors.ts';
import { readBytes } from '../../base/net/read-bytes.ts';
import { encodeErrorResponse, MAX_STARTUP_PACKET_BYTES } from '../../postgres/wire.ts';

export const STARTUP_TIMEOUT_MS = 60_000; // The startup timeout equals Postgres' authentication_timeout.
export const MESSAGE_HEADER_BYTES = 5;
export const ERROR_RESPONSE = 0x45; // 'E' (ErrorResponse)

/** Reads a startup packet, and returns it without its length: the code, then the parameters. */
export async function readStartupPacket(socket: Duplex): Promise<Buffer | undefined> {
  const header = await readBytes(socket, 4);
  if (header === undefined) return undefined;
  const length = header.readUInt32BE(0);
  if (length < 8 || length > MAX_STARTUP_PACKET_BYTES) {
    throw new StrataError('bad-request', `invalid length of startup packet: ${length} bytes`);
  }
  return readBytes(socket, length - 4);
}

export function decodeParameters(message: Buffer): ReadonlyMap<string, string> {
  const words = message.toString('utf8', 4).split('\0');
  const parameters = new Map<string, string>();
  for (let i = 0; i + 1 < words.length && words[i] !== ''; i += 2) parameters.set(words[i] ?? '', words[i + 1] ?? '');
  return parameters;
}

export function encodeFatal({ code, message }: StrataError): Buffer {
  return encodeErrorResponse({ severity: 'FATAL', code: errorTable[code].sqlState, message });
}
