/** A cancel request over TLS, as libpq 17 sends it. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect } from 'node:net';
import { connect as connectTls } from 'node:tls';
import type { Client } from 'pg';
import { encodeCancelRequest, encodeSslRequest } from '../../src/postgres/wire.ts';

export interface TlsCancelOptions {
  /** Starts TLS directly, without a preceding SSLRequest. */
  readonly isDirect?: boolean;
  /** Sends the cancel request in two TLS records. */
  readonly isSplit?: boolean;
}

/** Cancels the client's query at the address that it connected to. Resolves when the server closes the connection. */
async function cancelOverTls(client: Client, { isDirect, isSplit }: TlsCancelOptions = {}): Promise<void> {
  const { processID, secretKey } = client as unknown as { processID: number; secretKey: number };
  const key = Buffer.alloc(4);
  key.writeInt32BE(secretKey);
  const socket = connect(client.port, client.host);
  if (!isDirect) {
    socket.write(encodeSslRequest());
    await once(socket, 'data');
  }
  const secured = connectTls({ socket, rejectUnauthorized: false, ALPNProtocols: ['postgresql'] });
  await once(secured, 'secureConnect');
  const request = encodeCancelRequest(processID, key);
  if (isSplit) await new Promise((written) => secured.write(request.subarray(0, 6), written));
  secured.write(request.subarray(isSplit ? 6 : 0));
  await once(secured.resume(), 'close');
}

/** Starts a long query, and sends one cancel request over TLS. Asserts that this single request cancels the query. */
export async function assertCancelsOverTls(client: Client, options?: TlsCancelOptions): Promise<void> {
  const started = once(client, 'notice');
  const query = client.query(`DO $$ BEGIN RAISE NOTICE 'started'; PERFORM pg_sleep(60); END $$`);
  const cancelled = assert.rejects(query, { code: '57014' });
  await started;
  await Promise.all([cancelOverTls(client, options), cancelled]);
}
