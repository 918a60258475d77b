import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { request as httpRequest } from 'node:http';
import { request as httpsRequest, type RequestOptions } from 'node:https';
import { type AddressInfo, connect, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { test } from 'node:test';
import fastify from 'fastify';
import { TlsServer } from '../../base/net/tls-server.ts';
import { assertOwnHost, listenForApi } from './api-listener.ts';
import { openClientAuthority } from './client-authority.ts';

test('the API port accepts HTTPS from anywhere, but plain HTTP only from this machine', async (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-api-listener-'));
  context.after(() => rmSync(directory, { recursive: true }));
  const authority = await openClientAuthority(directory);
  const ca = authority.cert;
  const api = fastify();
  api.post('/length', async (request) => ({ length: String(request.body).length }));
  api.server.on('upgrade', (_request, socket) => socket.destroy());
  await listenForApi(
    api,
    { host: '127.0.0.1', port: 0 },
    new TlsServer((names) => authority.issue([...names, 'localhost'].filter(Boolean))),
  );
  const { port } = api.server.address() as AddressInfo;

  const ask = async (make: typeof httpRequest, options: RequestOptions) => {
    const { promise, resolve, reject } = Promise.withResolvers<{ status?: number; text: string }>();
    const headers = { 'content-type': 'text/plain' };
    const request = make({ port, path: '/length', method: 'POST', headers, ...options }, (response) => {
      void text(response).then((answer) => resolve({ status: response.statusCode, text: answer }));
    });
    request.on('error', reject);
    request.end('x'.repeat(500_000));
    return promise;
  };
  const answer = { status: 200, text: '{"length":500000}' };
  assert.deepEqual(await ask(httpRequest, { host: '127.0.0.1' }), answer);
  assert.deepEqual(await ask(httpsRequest, { host: 'localhost', ca }), answer);

  // Simulate a client on another host by connecting through a Unix socket. Such a connection has no loopback address,
  // so the listener treats it as remote.
  const socketPath = join(directory, 'socket');
  const outside = createServer((socket) => api.server.emit('connection', socket));
  await new Promise<void>((resolve) => outside.listen(socketPath, resolve));
  context.after(() => outside.close());
  const plain = (headers: object) =>
    ask(httpRequest, { socketPath, headers: { 'content-type': 'text/plain', ...headers } });
  const refused = await plain({ host: 'db.example.com' });
  assert.deepEqual([refused.status, JSON.parse(refused.text).code], [400, 'BAD_REQUEST']);
  assert.match((await plain({ host: 'localhost.example.com' })).text, /requires HTTPS/);
  assert.match((await plain({ host: 'db.example.com', connection: 'upgrade', upgrade: 'websocket' })).text, /HTTPS/);
  // A port that is forwarded from the client's own machine, and a reverse proxy in front of such a port.
  for (const host of ['localhost:8080', '127.0.0.1', '[::1]:8080']) assert.deepEqual(await plain({ host }), answer);
  assert.match((await plain({ host: '127.0.0.1', 'x-forwarded-for': '203.0.113.5' })).text, /--trusted-proxies/);
  assert.deepEqual(await ask(httpsRequest, { socketPath, ca }), answer);

  // A silent client, or one that disconnects during the handshake, must not affect others or block the shutdown.
  const others = [connect(port, '127.0.0.1'), connect(port, '127.0.0.1').end(Buffer.from([22, 3, 1]))];
  for (const socket of others) socket.on('error', () => {});
  assert.deepEqual(await ask(httpRequest, { host: '127.0.0.1' }), answer);
  await api.close();
});

test('a --host that is not an address of this machine is rejected with a hint', async () => {
  for (const host of ['127.0.0.1', '::1', '0.0.0.0', '::', 'localhost']) await assertOwnHost(host);
  await assert.rejects(assertOwnHost('203.0.113.7'), {
    code: 'bad-request',
    message: /^--host 203\.0\.113\.7 is not an address of this machine: use one of .*127\.0\.0\.1/,
  });
});
