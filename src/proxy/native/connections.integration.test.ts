import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { connect, createServer, type Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { type Connection, Connections } from './connections.ts';
import { loadNativeSockets } from './native.ts';

const directory = mkdtempSync(join(tmpdir(), 'strata-connections-'));
after(() => rmSync(directory, { recursive: true }));
const connections = new Connections(await loadNativeSockets([directory]));
const server = createServer({ pauseOnConnect: true }).listen(0, '127.0.0.1');
after(() => server.close());
await once(server, 'listening');

interface Pair {
  readonly client: Socket;
  readonly taken: Connection;
}

async function pair(): Promise<Pair> {
  const { port } = server.address() as { port: number };
  const client = connect(port, '127.0.0.1');
  const [accepted] = (await once(server, 'connection')) as [Socket];
  return { client, taken: connections.take(accepted) };
}

test('a connection receives only its own bytes, even if another closes in the same epoll batch', async () => {
  const pairs: Pair[] = [];
  for (let count = 0; count < 10; count++) pairs.push(await pair());
  const got: string[] = pairs.map(() => '');
  const all = new Promise<void>((resolve) => {
    for (const [index, { taken }] of pairs.entries()) {
      taken.on('data', (bytes) => {
        got[index] += bytes.toString();
        // Test that a connection can be closed while epoll has an unhandled event for it. Each even-numbered connection
        // closes the following connection when it receives data.
        if (index % 2 === 0) pairs[index + 1]!.taken.destroy();
        if (got.filter((text) => text !== '').length >= pairs.length / 2) resolve();
      });
      taken.resume();
    }
  });
  for (const [index, { client }] of pairs.entries()) client.on('error', () => {}).write(`${index}`.repeat(index + 1));
  await all;
  for (const [index, text] of got.entries()) if (text !== '') assert.equal(text, `${index}`.repeat(index + 1));
  for (const { client, taken } of pairs) {
    client.destroy();
    taken.destroy();
  }
});

test('a write to a full socket is delivered completely later, before the end of the stream', async () => {
  const { client, taken } = await pair();
  taken.resume();
  client.pause();
  const sent = Buffer.alloc(32 * 1024 * 1024, 'some text that repeats itself');
  assert.equal(taken.write(sent), false);
  taken.end();
  const parts: Buffer[] = [];
  client.on('data', (part: Buffer) => parts.push(part)).resume();
  await once(client, 'end');
  assert(Buffer.concat(parts).equals(sent));
  if (!taken.destroyed) await new Promise<void>((resolve) => taken.once('close', resolve));
});
