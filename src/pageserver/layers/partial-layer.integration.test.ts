import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { type ByteRange, PartialLayer } from './partial-layer.ts';

const CHUNK = 256 * 1024;

test('only sequential reads download ahead, by as much as they have read', async (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-partial-'));
  context.after(() => rmSync(directory, { recursive: true }));
  const partial = await PartialLayer.create(join(directory, 'layer'), 40 * CHUNK + 100);
  const downloads: number[] = [];
  const download = async ({ start, end }: ByteRange): Promise<Buffer> => {
    downloads.push((end - start) / CHUNK);
    return Buffer.alloc(end - start);
  };
  const read = async (chunk: number): Promise<void> => {
    const missing = partial.missing(chunk * CHUNK, 100);
    if (missing === undefined) return;
    await Promise.all([partial.fill(missing, download), partial.fill(partial.ahead(missing), download)]);
  };
  for (const chunk of [36, 32, 40]) await read(chunk);
  assert.deepEqual(downloads.splice(0), [1, 1, 100 / CHUNK]);
  for (let chunk = 0; chunk < 15; chunk++) await read(chunk);
  assert.deepEqual(downloads, [1, 1, 1, 1, 3, 1, 7]);
});
