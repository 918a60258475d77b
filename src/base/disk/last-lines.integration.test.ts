import assert from 'node:assert/strict';
import { appendFileSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Readable } from 'node:stream';
import { after, test } from 'node:test';
import { lastLines } from './last-lines.ts';

const directory = mkdtempSync(join(tmpdir(), 'strata-lines-'));
after(() => rmSync(directory, { recursive: true }));

test('lastLines returns the last lines of a file of any length', async () => {
  const path = join(directory, 'long');
  const lines = Array.from({ length: 20_000 }, (_, index) => `line ${index} ${'é'.repeat(index % 50)}`);
  for (const end of ['\n', '']) {
    writeFileSync(path, lines.join('\n') + end);
    for (const count of [0, 1, 2, 5000, 20_000, 30_000]) {
      const expected = count === 0 ? [] : lines.slice(-count);
      assert.deepEqual(await Readable.from(lastLines(path, count)).toArray(), expected, `${count} lines`);
    }
  }
  writeFileSync(path, '');
  assert.deepEqual(await Readable.from(lastLines(path, 5)).toArray(), []);
});

test('lastLines continues in the rotated file if the current one has too few lines', async () => {
  const path = join(directory, 'rotated');
  writeFileSync(`${path}.old`, 'one\ntwo\n');
  for (const [text, count, expected] of [
    ['three\nfour\n', 2, ['three', 'four']],
    ['three\nfour\n', 3, ['two', 'three', 'four']],
    ['', 1, ['two']],
  ] as const) {
    writeFileSync(path, text);
    assert.deepEqual(await Readable.from(lastLines(path, count)).toArray(), expected);
  }
});

test('lastLines follows appended lines, even after the file is truncated', async () => {
  const path = join(directory, 'followed');
  writeFileSync(path, 'one\ntwo\n');
  const leave = new AbortController();
  const lines = lastLines(path, 1, leave.signal);
  const next = async () => (await lines.next()).value as string | undefined;
  assert.equal(await next(), 'two');
  const third = next();
  appendFileSync(path, 'thr');
  appendFileSync(path, 'ee\n');
  assert.equal(await third, 'three');
  const fourth = next();
  writeFileSync(path, 'new\n');
  assert.equal(await fourth, 'new');
  const none = next();
  leave.abort();
  assert.equal(await none, undefined);
});
