import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { type AddressInfo, connect, type Socket } from 'node:net';
import { buffer } from 'node:stream/consumers';
import { test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { ServiceAddress } from '../../api/process-config.ts';
import { fixedSafekeepers } from '../../api/safekeeper-set.ts';
import { createLog } from '../../base/log.ts';
import { listen } from '../../base/net/rpc.ts';
import { createRoleServer } from '../../base/net/transport.ts';
import { Identity } from '../../base/trust/identity.ts';
import { tlsIssuer } from '../../base/trust/identity.test-data.ts';
import type { Role } from '../../base/trust/scopes.ts';
import { startStorageRelay } from './storage-relay.ts';

const host = '127.0.0.1';
const log = createLog({ name: 'test', level: 'silent' });
const issuer = await tlsIssuer(Buffer.alloc(32, 7));

/** A TLS server that sends one letter, and then echoes. */
async function serve(context: TestContext, role: Role, letter: string): Promise<ServiceAddress> {
  const server = createRoleServer(new Identity(await issuer.credentials(role)), (socket) => {
    socket.on('error', () => {}).write(letter);
    socket.pipe(socket);
  });
  await listen(server, host, 0);
  context.after(() => server.close());
  return { host, port: (server.address() as AddressInfo).port };
}

async function open(address: ServiceAddress, letter: string): Promise<Socket> {
  const socket = connect(address).on('error', () => {});
  assert.equal(String(await once(socket, 'data')), letter);
  return socket;
}

/** Sends more than the kernel's buffers hold, and reads the echo after a delay. */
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

test('the relay passes bytes unchanged, follows storage that moves, and reaches only the right role', async (context) => {
  const [first, second] = [await serve(context, 'pageserver', 'a'), await serve(context, 'pageserver', 'b')];
  const [staying, joining] = [await serve(context, 'safekeeper', 's'), await serve(context, 'safekeeper', 't')];
  const impostor = await serve(context, 'agent', 'x');
  let onChange = (): void => {};
  const safekeepers = {
    ...fixedSafekeepers([staying]),
    watch: (callback: () => void) => ((onChange = callback), () => {}),
  };
  const relay = await startStorageRelay({ identity: issuer.trust, pageAddress: first, safekeepers, log });
  context.after(() => relay.close());

  const pages = await open(relay.pageAddress, 'a');
  const others = [await open(relay.pageAddress, 'a'), await open(relay.pageAddress, 'a')];
  await Promise.all([echo(pages, 0), echo(others[0]!, 0), echo(others[1]!, 300)]);

  const wal = await open(relay.safekeeperAddresses[0]!, 's');
  relay.repoint(second);
  await once(pages, 'close');
  const moved = await open(relay.pageAddress, 'b');

  safekeepers.current = fixedSafekeepers([staying, joining, impostor]).current;
  onChange();
  relay.repoint(impostor);
  await once(moved, 'close');
  assert.equal((await buffer(connect(relay.pageAddress))).length, 0, 'the shim retries longest without an error');
  (await open(relay.safekeeperAddresses[1]!, 't')).destroy();
  assert.match(String(await buffer(connect(relay.safekeeperAddresses[2]!))), /57P03.*certificate is for role agent/);
  wal.write('still open');
  assert.equal(String(await once(wal, 'data')), 'still open');
  assert(relay.safekeeperAddresses.every(({ port }) => relay.ports.includes(port)));
});
