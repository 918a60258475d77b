/**
 * Cleartext password authentication, for clients that send their password before being asked, as
 * `@neondatabase/serverless` does through a WebSocket. The transport is encrypted or local to this machine. Postgres
 * accepts only SCRAM, so the proxy runs the SCRAM exchange itself, and Postgres never sees the cleartext password.
 */
import type { Duplex } from 'node:stream';
import { StrataError } from '../../base/errors.ts';
import { readBytes } from '../../base/net/read-bytes.ts';
import { cstring, encodeMessage } from '../../postgres/wire.ts';
import type { Password } from '../../postgres/auth/saslprep.ts';
import { ScramClient, type ScramKeys } from '../../postgres/scram.ts';
import { MESSAGE_HEADER_BYTES } from './packets.ts';

const AUTHENTICATION_REQUEST = 0x52; // 'R' (Authentication)
const NEGOTIATE_PROTOCOL_VERSION = 0x76; // 'v' (NegotiateProtocolVersion)
const PASSWORD_MESSAGE = 0x70; // 'p' (PasswordMessage)
const CLEARTEXT = 3;
const SASL = 10;
const SASL_CONTINUE = 11;
const SASL_FINAL = 12;
const PASSWORD_BYTES_MAX = 10_000;

/** Requests a cleartext password. Returns undefined if the client disconnects. */
export async function askPassword(client: Duplex): Promise<Buffer | undefined> {
  client.write(encodeMessage('R', Buffer.from([0, 0, 0, CLEARTEXT])));
  const header = await readBytes(client, MESSAGE_HEADER_BYTES);
  if (header === undefined) return undefined;
  const length = header.readUInt32BE(1) - 4;
  if (header[0] !== PASSWORD_MESSAGE || length < 1 || length > PASSWORD_BYTES_MAX) {
    throw new StrataError('bad-request', 'the client did not send a password');
  }
  return (await readBytes(client, length))?.subarray(0, -1);
}

/**
 * Runs the SCRAM exchange once `postgres` has responded to the startup message. `secret` is called if Postgres asks for
 * a password. The outcome, AuthenticationOk or an error, is left unread on `postgres`.
 */
export async function provePassword(
  postgres: Duplex,
  client: Duplex,
  secret: () => Promise<Password | ScramKeys>,
): Promise<void> {
  let scram: ScramClient | undefined;
  for (;;) {
    const header = await readBytes(postgres, MESSAGE_HEADER_BYTES);
    const body = header && (await readBytes(postgres, header.readUInt32BE(1) - 4));
    // If Postgres has closed the connection, just return. The code that reads from it next will notice.
    if (header === undefined || body === undefined) return;
    const kind = header[0] === AUTHENTICATION_REQUEST ? body.readUInt32BE(0) : undefined;
    const text = body.toString('utf8', 4);
    if (header[0] === NEGOTIATE_PROTOCOL_VERSION) {
      client.write(Buffer.concat([header, body]));
    } else if (kind === SASL) {
      scram = new ScramClient(await secret());
      const first = Buffer.from(scram.first());
      const length = Buffer.alloc(4);
      length.writeUInt32BE(first.length);
      postgres.write(encodeMessage('p', cstring('SCRAM-SHA-256'), length, first));
    } else if (kind === SASL_CONTINUE && scram !== undefined) {
      await scram.prepare(text);
      postgres.write(encodeMessage('p', scram.final(text)));
    } else if (kind === SASL_FINAL && scram !== undefined) {
      scram.verify(text);
    } else {
      postgres.unshift(Buffer.concat([header, body]));
      return;
    }
  }
}
