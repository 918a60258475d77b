/** Tests `channel_binding=require` with each authentication method of a real Postgres, and with a mock's messages. */
import assert from 'node:assert/strict';
import { EventEmitter } from 'node:events';
import { PassThrough } from 'node:stream';
import { test } from 'node:test';
import { FollowedSource, SOURCE_PASSWORD } from '../../../test/harness/follow/followed-source.ts';
import { CertificateAuthority, makeRoot } from '../../base/trust/certificate-authority.ts';
import { requireChannelBinding } from './channel-binding.ts';
import { openSession } from './source-session.ts';

test('channel_binding=require accepts only SCRAM over TLS', async () => {
  await using source = await FollowedSource.create();
  await source.postgres.stop();
  const { cert, key } = await (await CertificateAuthority.of(await makeRoot('source'))).issue(['127.0.0.1']);
  const methods = { shop: 'scram-sha-256', postgres: 'trust', template1: 'password' };
  const rules = Object.entries(methods).map(([database, method]) => `host ${database} app 127.0.0.1/32 ${method}\n`);
  const files = { 'server.crt': cert, 'server.key': key, 'pg_hba.conf': `local all all trust\n${rules.join('')}` };
  for (const [name, text] of Object.entries(files)) source.postgres.write(name, text);
  await source.start({ ssl: 'on' });
  const login = { host: '127.0.0.1', port: String(source.port), user: 'app', password: SOURCE_PASSWORD };
  const open = async (database: string, sslmode: string, binding = 'require') =>
    (await openSession({ ...login, sslmode, channel_binding: binding }, database)).end();
  await open('shop', 'require');
  await assert.rejects(open('shop', 'disable'), /does not offer channel binding/);
  await assert.rejects(open('postgres', 'require'), /does not offer channel binding/);
  await assert.rejects(open('template1', 'prefer'), /does not offer channel binding/);
  await assert.rejects(open('postgres', 'require', 'required'), /must be disable, prefer or require/);
});

test('after an offer of channel binding, the client sees neither another request nor an early success', () => {
  for (const next of ['authenticationCleartextPassword', 'authenticationOk', 'readyForQuery']) {
    const connection = Object.assign(new EventEmitter(), { stream: new PassThrough(), attachListeners() {} });
    const seen: string[] = [];
    for (const event of [next, 'error']) connection.on(event, () => seen.push(event));
    requireChannelBinding(connection, true);
    connection.emit('authenticationSASL', { mechanisms: ['SCRAM-SHA-256-PLUS'] });
    connection.emit(next, {});
    assert.deepEqual([seen, connection.stream.destroyed], [['error'], true]);
  }
});
