/**
 * Parses a TLS ClientHello, which is unencrypted. Format: https://www.rfc-editor.org/rfc/rfc8446#section-4.1.2. Server
 * name: https://www.rfc-editor.org/rfc/rfc6066#section-3.
 */
import type { Duplex } from 'node:stream';
import { readBytes } from '../../base/net/read-bytes.ts';

export interface ClientHello {
  /** All bytes that were read from the client. */
  readonly bytes: Buffer;
  readonly serverName: string | undefined;
}

const RECORD_HEADER_BYTES = 5;
const HANDSHAKE_RECORD = 22;
const RECORD_BYTES_MAX = 16 * 1024;
const HANDSHAKE_HEADER_BYTES = 4;
const CLIENT_HELLO = 1;
const VERSION_AND_RANDOM_BYTES = 34;
const SERVER_NAME_EXTENSION = 0;

/**
 * Reads the first TLS record of the client's ClientHello. Returns undefined if the client disconnects first. The server
 * name is undefined if it is in a later TLS record, or if the data is not a ClientHello. The TLS library handles those
 * cases.
 */
export async function readClientHello(client: Duplex): Promise<ClientHello | undefined> {
  const header = await readBytes(client, RECORD_HEADER_BYTES);
  if (header === undefined) return undefined;
  const length = header.readUInt16BE(3);
  if (header[0] !== HANDSHAKE_RECORD || length > RECORD_BYTES_MAX) return { bytes: header, serverName: undefined };
  const record = await readBytes(client, length);
  return record && { bytes: Buffer.concat([header, record]), serverName: serverNameOf(record) };
}

function serverNameOf(record: Buffer): string | undefined {
  if (record[0] !== CLIENT_HELLO) return undefined;
  const hello = new Vectors(record.subarray(HANDSHAKE_HEADER_BYTES + VERSION_AND_RANDOM_BYTES));
  hello.next(1); // skip the session ID
  hello.next(2); // skip the cipher suites
  hello.next(1); // skip the compression methods
  const extensions = new Vectors(hello.next(2));
  while (!extensions.isAtEnd) {
    const type = extensions.number(2);
    const extension = extensions.next(2);
    if (type !== SERVER_NAME_EXTENSION) continue;
    const names = new Vectors(new Vectors(extension).next(2));
    names.number(1); // the name type; host_name is the only one defined
    return names.next(2).toString('latin1') || undefined;
  }
  return undefined;
}

/** Reads TLS' length-prefixed vectors. Truncated input reads as zeros and empty vectors. */
class Vectors {
  #rest: Buffer;

  constructor(bytes: Buffer) {
    this.#rest = bytes;
  }

  get isAtEnd(): boolean {
    return this.#rest.length === 0;
  }

  number(bytes: number): number {
    const isThere = this.#rest.length >= bytes;
    const value = isThere ? this.#rest.readUIntBE(0, bytes) : 0;
    this.#rest = this.#rest.subarray(bytes);
    return value;
  }

  next(lengthBytes: number): Buffer {
    const length = this.number(lengthBytes);
    const vector = this.#rest.subarray(0, length);
    this.#rest = this.#rest.subarray(length);
    return vector;
  }
}
