import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { type AddressInfo, connect, type Socket } from 'node:net';
import { buffer } from 'node:stream/consumers';
import { test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { ServiceAddress } from '../../api/process-config.ts';
import { encodePageHello } from '../../api/pages.ts';
import { createLog } from '../../base/log.ts';
import { listen } from '../../base/net/rpc.ts';
import { createRoleServer } from '../../base/net/transport.ts';
import { Identity } from '../../base/trust/identity.ts';
import { tlsIssuer } from '../../base/trust/identity.test-data.ts';
import type { Role } from '../../base/trust/scopes.ts';
import { encodeStartupPacket } from '../../postgres/wire.ts';
import { startStorageRelay } from './storage-relay.ts';

const host = '127.0.0.1';
const log = createLog({ name: 'test', level: 'silent' });
const issuer = await tlsIssuer(Buffer.alloc(32, 7));

const timelineId = 'a'.repeat(32);
const pageHello = encodePageHello({ token: 'token', timelineId });
const startup = encodeStartupPacket(new Map([['user', timelineId]]));

/**
 * Starts a mock TLS storage server. It replies to the first message with `letter` and the message's length, and echoes
 * all later data.
 */
async function serve(context: TestContext, role: Role, letter: string): Promise<ServiceAddress> {
  const server = createRoleServer(new Identity(await issuer.credentials(role)), (socket) => {
    socket
      .on('error', () => {})
      .once('data', (hello: Buffer) => {
        socket.write(`${letter}${hello.length}`);
        socket.pipe(socket);
      });
  });
  await listen(server, host, 0);
  context.after(() => server.close());
  return { host, port: (server.address() as AddressInfo).port };
}

function greet(address: ServiceAddress, hello: Buffer): Socket {
  const socket = connect(address).on('error', () => {});
  socket.write(hello.subarray(0, 6), () => setTimeout(() => socket.write(hello.subarray(6)), 5));
  return socket;
}

async function open(address: ServiceAddress, letter: string, hello = pageHello): Promise<Socket> {
  const socket = greet(address, hello);
  assert.equal(String(await once(socket, 'data')), `${letter}${hello.length}`);
  return socket;
}

/**
 * Writes more data than the kernel's socket buffers hold, waits `delayMs`, and then reads the data that the server
 * echoes.
 */
async function echo(socket: Socket, delayMs: number): Promise<void> {
  const sent = randomBytes(12 << 20);
  socket.pause().write(sent);
  await sleep(delayMs);
  const chunks: Buffer[] = [];
  await new Promise<void>((resolve) => {
    let bytes = 0;
    socket.resume().on('data', (chunk: Buffer) => {
      chunks.push(chunk);
      if ((bytes += chunk.length) === sent.length) resolve();
    });
  });
  assert(Buffer.concat(chunks).equals(sent));
}

test("the storage relay forwards bytes, follows address changes, and checks the peer's role", async (context) => {
  const [first, second] = [await serve(context, 'pageserver', 'a'), await serve(context, 'pageserver', 'b')];
  const [staying, joining] = [await serve(context, 'safekeeper', 's'), await serve(context, 'safekeeper', 't')];
  const impostor = await serve(context, 'agent', 'x');
  const relay = await startStorageRelay({ identity: issuer.trust, log });
  context.after(() => relay.close());
  const otherId = 'b'.repeat(32);
  relay.point(timelineId, [first, staying]);
  relay.point(otherId, [second, joining]);
  await sleep(200); // Give the relay thread time to receive the storage addresses.
  const ofOther = await open(relay.pageAddress, 'b', encodePageHello({ token: 'token', timelineId: otherId }));

  const pages = await open(relay.pageAddress, 'a');
  const others = [await open(relay.pageAddress, 'a'), await open(relay.pageAddress, 'a')];
  await Promise.all([echo(pages, 0), echo(others[0]!, 0), echo(others[1]!, 300)]);

  const wal = await open(relay.safekeeperAddresses[0]!, 's', startup);
  relay.point(timelineId, [second, staying]);
  await once(pages, 'close');
  const moved = await open(relay.pageAddress, 'b');

  relay.point(timelineId, [impostor, staying, joining, impostor]);
  await once(moved, 'close');
  assert.equal(
    (await buffer(greet(relay.pageAddress, pageHello))).length,
    0,
    'the shim retries longest without an error',
  );
  (await open(relay.safekeeperAddresses[1]!, 't', startup)).destroy();
  assert.match(
    String(await buffer(greet(relay.safekeeperAddresses[2]!, startup))),
    /57P03.*certificate is for role agent/,
  );
  for (const socket of [wal, ofOther]) {
    socket.write('still open');
    assert.equal(String(await once(socket, 'data')), 'still open');
  }
  assert(relay.safekeeperAddresses.every(({ port }) => relay.ports.includes(port)));
});
