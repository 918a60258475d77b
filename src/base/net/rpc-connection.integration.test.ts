/** Tests RPC connections over real sockets: TLS, pings, versions and calls in both directions. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';
import { test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { TLSSocket } from 'node:tls';
import { Identity } from '../trust/identity.ts';
import { identityOf, tlsIssuer } from '../trust/identity.test-data.ts';
import { encodeFrame, FrameReader } from './frames.ts';
import { keepPinging } from './pings.ts';
import type { RpcConnection } from './rpc-connection.ts';
import { allow, connectRpc, listen, RpcClient, type RpcServerOptions, serveRpc } from './rpc.ts';
import { createRoleServer, dial } from './transport.ts';
import { chooseVersion } from './versions.ts';

const host = '127.0.0.1';
const SECRET = Buffer.alloc(32, 7);
const issuer = await tlsIssuer(SECRET);
const agent = new Identity(await issuer.credentials('agent', 'agent-1'));
const methods = { whoAmI: allow(['agent', 'timeline-read'], (_: unknown, { claims }) => ({ result: claims })) };

async function serve(context: TestContext, options: Partial<RpcServerOptions> = {}) {
  const identity = options.identity ?? new Identity(await issuer.credentials('control'));
  const server = await serveRpc({ host, port: 0, identity, methods, ...options });
  context.after(() => server.close());
  return { host, port: server.port, role: 'control', token: agent } as const;
}

test('both ends of a TLS RPC connection can call the methods that their scopes allow', async (context) => {
  const joined = Promise.withResolvers<RpcConnection>();
  const join = allow(['agent'], (_: unknown, { connection }) => ({ result: joined.resolve(connection) }));
  const server = await serve(context, { methods: { ...methods, join } });
  const own = {
    start: allow(['control'], (params: unknown, { attachment }) => ({ result: params, attachment })),
    enter: allow(['proxy'], () => ({ result: null })),
  };
  const link = await connectRpc({ ...server, methods: own });
  await link.call('join', {});
  const back = await joined.promise;
  const attachment = Buffer.alloc(1 << 20, 3);
  assert.deepEqual(await back.call('start', [1], { attachment }), { result: [1], attachment });
  await assert.rejects(back.call('enter', {}), { code: 'forbidden', message: /needs scope proxy.*has scope control/ });

  const token = await issuer.token({ scope: 'timeline-read', timelineId: 'a' });
  const { result } = await link.call('whoAmI', { timelineId: 'a' }, { token });
  assert.deepEqual(result, { scope: 'timeline-read', timelineId: 'a' });
  await assert.rejects(link.call('whoAmI', { timelineId: 'b' }, { token }), { code: 'forbidden' });
  await assert.rejects(link.call('join', {}, { token }), { code: 'forbidden' });
  await assert.rejects(link.call('whoAmI', {}, { token: 'a.b.c' }), { code: 'unauthorized' });
  link.close();
  assert.equal((await back.closed).code, 'unavailable');
  await assert.rejects(back.call('start', {}), { code: 'unavailable' });
});

test('an RPC client sends nothing to a peer whose certificate has the wrong role, node or CA', async (context) => {
  const stranger = new Identity(await (await tlsIssuer(SECRET)).credentials('pageserver'));
  for (const [identity, expected, message] of [
    [agent, { role: 'pageserver' }, /its certificate is for role agent/],
    [agent, { role: 'agent', node: 'agent-2' }, /not the expected role or node/],
    [stranger, { role: 'pageserver' }, /not from this installation/],
  ] as const) {
    let receivedBytes = 0;
    const server = createRoleServer(identity, (socket) => {
      socket.on('error', () => {}).on('data', (chunk: Buffer) => (receivedBytes += chunk.length));
    });
    await listen(server, host, 0);
    const client = new RpcClient({ host, port: (server.address() as AddressInfo).port, token: agent, ...expected });
    context.after(() => client.close());
    await assert.rejects(client.call('whoAmI', {}), { code: 'unavailable', message });
    await new Promise((resolve) => server.close(resolve));
    assert.equal(receivedBytes, 0);
  }
});

test('a TLS server rejects plain connections, and uses a new certificate immediately', async (context) => {
  const identity = new Identity(await issuer.credentials('control', 'first'));
  const server = await serve(context, { identity });
  await assert.rejects(connectRpc({ ...server, token: agent.token }), { code: 'unavailable' });
  const open = await connectRpc({ ...server, node: 'first' });
  identity.update(await issuer.credentials('control', 'second'));
  const socket = dial({ ...server, node: 'second' }, 'control', agent) as TLSSocket;
  await once(socket, 'secureConnect');
  assert.equal(socket.getProtocol(), 'TLSv1.3');
  socket.destroy();
  assert.deepEqual((await open.call('whoAmI', {})).result, { scope: 'agent', node: 'agent-1' });
});

test('after a token expires, its open RPC connection keeps working but new ones are rejected', async (context) => {
  const server = await serve(context);
  const open = await connectRpc(server);
  const laterMs = Date.now() + 8 * 24 * 3600_000;
  context.mock.method(Date, 'now', () => laterMs);
  await open.call('whoAmI', {});
  await assert.rejects(connectRpc(server), { code: 'unauthorized', message: /control refused.*expired at/ });
});

test('the RPC handshake picks the newest protocol version that both peers support', async (context) => {
  assert.equal(chooseVersion('test', { oldest: 2, newest: 4 }, Buffer.of(6, 3), 0), 4);
  assert.equal(chooseVersion('test', { oldest: 2, newest: 4 }, Buffer.of(2, 1), 0), 2);
  assert.throws(() => chooseVersion('test', { oldest: 2, newest: 4 }, Buffer.of(1, 0), 0), /upgrade the client/);
  const socket = dial(await serve(context), 'control', agent);
  socket.write(encodeFrame(1, Buffer.of(9, 1), Buffer.from(agent.token)));
  const reader = new FrameReader();
  for await (const chunk of socket) reader.push(chunk as Buffer);
  assert.match(String(reader.next()?.payload), /versions 8 to 9 of the RPC protocol.* version 1: upgrade the server/);
});

test('an RPC call fails when its peer goes silent, but not while the peer is only slow', async (context) => {
  const identity = await identityOf(SECRET, 'control');
  const answer = Promise.withResolvers<{ result: null }>();
  const server = await serve(context, { identity, methods: { slow: allow(['agent'], () => answer.promise) } });
  let isCut = false;
  let pongs = 0;
  const network = createServer((near) => {
    const far = connect(server.port, host).on('error', () => {});
    near.on('error', () => {}).pipe(far);
    far.on('data', (chunk: Buffer) => isCut || (pongs++, near.write(chunk)));
  });
  await listen(network, host, 0);
  context.after(() => network.close());
  const { port } = network.address() as AddressInfo;
  const pinged = await connectRpc({ ...server, port, token: agent.token, pings: { intervalMs: 5, missesMax: 200 } });
  const call = pinged.call('slow', {});
  for (pongs = 0; pongs < 5;) await sleep(5);
  isCut = true;
  await assert.rejects(call, { code: 'unavailable', message: /did not answer 200 pings/ });
});

test('keepPinging resets its missed ping count when data arrives or the socket is paused', (context) => {
  context.mock.timers.enable({ apis: ['setInterval'] });
  const socket = { bytesRead: 0, writable: true, isPaused: () => isPaused, write: () => {}, once: () => {} };
  let isPaused = false;
  let isSilent = false;
  keepPinging(socket as unknown as Socket, Buffer.of(), { intervalMs: 1, missesMax: 3 }, () => (isSilent = true));
  context.mock.timers.tick(3);
  socket.bytesRead++;
  context.mock.timers.tick(4);
  isPaused = true;
  context.mock.timers.tick(100);
  isPaused = false;
  context.mock.timers.tick(3);
  assert.equal(isSilent, false);
  context.mock.timers.tick(1);
  assert.equal(isSilent, true);
});

test('an RPC connection stays open after this process was paused for many ping intervals', async (context) => {
  const link = await connectRpc({ ...(await serve(context)), pings: { intervalMs: 2, missesMax: 100 } });
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 500);
  await link.call('whoAmI', {});
});
