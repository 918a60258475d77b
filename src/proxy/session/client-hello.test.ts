import assert from 'node:assert/strict';
import { once } from 'node:events';
import { Duplex, PassThrough } from 'node:stream';
import { test } from 'node:test';
import { connect } from 'node:tls';
import { readClientHello } from './client-hello.ts';

/** Returns the ClientHello that Node's OpenSSL sends. */
async function helloOf(options: { readonly servername?: string }): Promise<Buffer> {
  const said = new PassThrough();
  const silent = new Duplex({ read: () => {}, write: (chunk, _encoding, done) => void said.write(chunk, done) });
  const client = connect({ socket: silent, ...options });
  const [bytes] = (await once(said, 'data')) as [Buffer];
  client.on('error', () => {}).destroy();
  return bytes;
}

async function read(bytes: Buffer): ReturnType<typeof readClientHello> {
  const client = new PassThrough();
  client.end(bytes);
  return readClientHello(client);
}

test('readClientHello returns the server name and all bytes that it read', async () => {
  const named = await helloOf({ servername: 'ep-calm-sea-12345678.db.example.com' });
  assert.deepEqual(await read(named), { bytes: named, serverName: 'ep-calm-sea-12345678.db.example.com' });
  const nameless = await helloOf({});
  assert.deepEqual(await read(nameless), { bytes: nameless, serverName: undefined });
});

test('a truncated or invalid ClientHello is read without an error', async () => {
  const hello = await helloOf({ servername: 'ep-calm-sea-12345678.db.example.com' });
  for (let length = 0; length < hello.length; length++) {
    assert.equal(await read(hello.subarray(0, length)), undefined);
    const record = Buffer.from(hello.subarray(0, Math.max(length, 5)));
    record.writeUInt16BE(record.length - 5, 3);
    const found = await read(record);
    assert.deepEqual(found?.bytes, record);
    assert('ep-calm-sea-12345678.db.example.com'.startsWith(found.serverName ?? ''));
  }
  const other = Buffer.from('GET / HTTP/1.1\r\n\r\n');
  assert.deepEqual(await read(other), { bytes: other.subarray(0, 5), serverName: undefined });
});
