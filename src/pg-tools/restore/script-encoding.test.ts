import assert from 'node:assert/strict';
import { Readable } from 'node:stream';
import { buffer } from 'node:stream/consumers';
import { test } from 'node:test';
import { asWritten } from './script-encoding.ts';

const script = (encoding: string, value: string): string =>
  `SET client_encoding = '${encoding}';\nSET check_function_bodies = false;\nSELECT '${value}';\n`;
const utf16 = (text: string): Buffer => Buffer.from(`\uFEFF${text}`, 'utf16le');
const read = (bytes: Buffer): Promise<Buffer> =>
  buffer(asWritten(Readable.from(Array.from(bytes, (byte) => Buffer.of(byte))), bytes));

test('a script with a byte order mark, UTF-16 or CRLF is read as pg_dump wrote it', async () => {
  const written = script('UTF8', 'é\n😀');
  for (const text of [written, written.replaceAll('\n', '\r\n')]) {
    for (const saved of [Buffer.from(text), Buffer.from(`\uFEFF${text}`), utf16(text), utf16(text).swap16()]) {
      assert.deepEqual(await read(saved), Buffer.from(written));
    }
  }
});

test('a script in another client encoding keeps its bytes, and is rejected if UTF-16 has changed them', async () => {
  const written = Buffer.from(script('LATIN1', 'é'), 'latin1');
  assert.deepEqual(await read(written), written);
  assert.deepEqual(await read(utf16(script('LATIN1', 'e'))), Buffer.from(script('LATIN1', 'e')));
  await assert.rejects(read(utf16(script('LATIN1', 'é'))), /UTF-16, but sets client_encoding to LATIN1/);
});
