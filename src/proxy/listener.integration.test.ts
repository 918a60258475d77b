import assert from 'node:assert/strict';
import { execFile, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test, type TestContext } from 'node:test';
import { promisify } from 'node:util';
import { freePort } from '../base/net/free-port.ts';
import { NetworkNamespace } from '../../test/harness/network-namespace.ts';
import { listenForClients, loopbackListenError } from './listener.ts';

const directory = mkdtempSync(join(tmpdir(), 'strata-listener-'));
const libraryDirs = [directory];
after(() => rmSync(directory, { recursive: true, force: true }));

/**
 * Connects to `address`, and returns the local address that the server sees. Returns undefined if the connection is
 * refused.
 */
async function arrival(server: Server, port: number, address: string): Promise<string | undefined> {
  const arrived = once(server, 'connection') as Promise<[Socket]>;
  const client = connect(port, address);
  const refused = once(client, 'connect').then(
    () => false,
    () => true,
  );
  if (await refused) return undefined;
  const [socket] = await arrived;
  const { localAddress } = socket;
  client.destroy();
  socket.destroy();
  return localAddress;
}

async function listening(
  context: TestContext,
  host: string,
  dirs: readonly string[] | undefined,
): Promise<readonly Server[]> {
  const servers = await listenForClients(createServer, { host, port: 0, libraryDirs: dirs });
  context.after(() => servers.forEach((server) => server.close()));
  return servers;
}

function portOf(servers: readonly Server[]): number {
  return (servers[0]!.address() as AddressInfo).port;
}

test('one socket listens on all loopback addresses and reports which one a client used', async (context) => {
  const servers = await listening(context, '127.0.0.1', libraryDirs);
  assert.equal(servers.length, 1);
  for (const address of ['127.0.0.1', '127.16.0.1', '127.16.1.0', '127.255.255.254']) {
    assert.equal(await arrival(servers[0]!, portOf(servers), address), address);
  }
});

test('without the native library, the proxy listens only on 127.0.0.1', async (context) => {
  const servers = await listening(context, '127.0.0.1', undefined);
  assert.equal(await arrival(servers[0]!, portOf(servers), '127.0.0.1'), '127.0.0.1');
  assert.equal(await arrival(servers[0]!, portOf(servers), '127.16.0.1'), undefined);
});

test('a port that is in use is rejected, and the error names the port', async (context) => {
  const port = await freePort();
  assert.equal(await loopbackListenError(libraryDirs, port), undefined);
  assert.equal(await loopbackListenError(libraryDirs, port), undefined, 'it is free again');
  const other = createServer().listen(port, '127.16.0.9');
  context.after(() => other.close());
  await once(other, 'listening');
  const refusal = await loopbackListenError(libraryDirs, port);
  assert.match(String(refusal), new RegExp(`port ${port} .*EADDRINUSE`));
  await assert.rejects(listenForClients(createServer, { host: '127.0.0.1', port, libraryDirs }), {
    code: 'EADDRINUSE',
  });
});

const isPossible = process.getuid?.() === 0 && spawnSync('ip', ['-V']).status === 0;

test(
  'remote clients can connect only through the configured host address',
  { skip: isPossible ? false : 'needs root and ip' },
  async (context) => {
    const another = new NetworkNamespace(201, () => 0);
    await another.start();
    context.after(() => another.close());
    const ours = another.gateway;
    const connectFromThere =
      `require('node:net').connect(process.argv[1], '${ours}').on('connect', () => process.exit(0)).on('error', ` +
      '(e) => { console.log(e.code); process.exit(1); })';
    const answer = (servers: readonly Server[]): Promise<string> => {
      const [command, ...args] = [...another.prefix, process.execPath, '-e', connectFromThere];
      return promisify(execFile)(command!, [...args, String(portOf(servers))]).then(
        () => 'connected',
        (error: { stdout: string }) => error.stdout.trim(),
      );
    };
    for (const host of ['0.0.0.0', '::', ours]) {
      const servers = await listening(context, host, libraryDirs);
      assert.equal(await answer(servers), 'connected', host);
      assert.match((await arrival(servers[0]!, portOf(servers), '127.16.0.7')) ?? '', /127\.16\.0\.7$/, host);
    }
    assert.equal(await answer(await listening(context, ours, undefined)), 'connected');
    assert.equal(await answer(await listening(context, '127.0.0.1', libraryDirs)), 'ECONNREFUSED');
    assert.equal(await answer(await listening(context, '::1', libraryDirs)), 'ECONNREFUSED');
  },
);
