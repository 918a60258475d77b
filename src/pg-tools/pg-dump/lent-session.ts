/**
 * Lends an open session to pg_dump, which then needs no password, network access or TLS. pg_dump goes through a
 * simulated startup without authentication, and receives the server's reported settings.
 *
 * The session must be idle. It then belongs to pg_dump, and is closed when pg_dump ends.
 */
import type { Duplex } from 'node:stream';
import type { Client } from 'pg';
import {
  CANCEL_REQUEST_CODE,
  cstring,
  encodeMessage,
  GSSENC_REQUEST_CODE,
  SSL_REQUEST_CODE,
} from '../../postgres/wire.ts';
import { connectionOf } from '../raw-query.ts';
import { hidingColumnVersions } from './column-versions.ts';

const REPORTED_SETTINGS = [
  'server_version server_encoding client_encoding session_authorization DateStyle IntervalStyle',
  'TimeZone integer_datetimes standard_conforming_strings in_hot_standby default_transaction_read_only',
].flatMap((names) => names.split(' '));

/** Relays between pg_dump and the session until either side closes. */
export async function lendSession(client: Client, program: Duplex): Promise<void> {
  program.on('error', () => {}); // Ignore errors on the stream to pg_dump, which reports its own errors.
  const greeting = await greetingOf(client);
  if (!(await startupOf(program))) {
    await client.end();
    return;
  }
  const { stream } = connectionOf(client);
  stream.removeAllListeners('data');
  stream.on('error', () => program.destroy());
  program.write(greeting);
  await new Promise<void>((resolve) => {
    stream.once('close', () => program.destroy());
    program.once('close', () => {
      stream.destroy();
      resolve();
    });
    program.pipe(hidingColumnVersions()).pipe(stream);
    stream.pipe(program);
  });
}

/**
 * Reads up to the startup message, and declines encryption requests. Returns false for a cancel request or a closed
 * connection.
 */
async function startupOf(program: Duplex): Promise<boolean> {
  let buffered: Buffer = Buffer.alloc(0);
  return new Promise((resolve) => {
    program.once('close', () => resolve(false));
    program.on('data', function onData(chunk: Buffer) {
      buffered = Buffer.concat([buffered, chunk]);
      while (buffered.length >= 8 && buffered.length >= buffered.readUInt32BE(0)) {
        const code = buffered.readUInt32BE(4);
        buffered = buffered.subarray(buffered.readUInt32BE(0));
        if (code === SSL_REQUEST_CODE || code === GSSENC_REQUEST_CODE) {
          program.write('N');
          continue;
        }
        program.off('data', onData);
        program.pause();
        if (code === CANCEL_REQUEST_CODE) program.destroy();
        resolve(code !== CANCEL_REQUEST_CODE);
        return;
      }
    });
  });
}

/** Builds the startup response: AuthenticationOk, the reported settings, BackendKeyData and ReadyForQuery. */
async function greetingOf(client: Client): Promise<Buffer> {
  // Use the database's encoding, as a new libpq session does. The `pg` package had requested UTF-8.
  await client.query("SELECT set_config('client_encoding', getdatabaseencoding(), false)");
  const { rows } = await client.query<{ name: string; setting: string }>(
    // Add is_superuser separately, because pg_settings omits it. If it is not reported, pg_dump skips subscriptions.
    `SELECT name, setting FROM pg_settings WHERE name = ANY ($1)
     UNION ALL SELECT 'is_superuser', current_setting('is_superuser')`,
    [REPORTED_SETTINGS],
  );
  return Buffer.concat([
    encodeMessage('R', Buffer.alloc(4)),
    ...rows.map(({ name, setting }) => encodeMessage('S', cstring(name), cstring(setting))),
    encodeMessage('K', Buffer.alloc(8)),
    encodeMessage('Z', 'I'),
  ]);
}
