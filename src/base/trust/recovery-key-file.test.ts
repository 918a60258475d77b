import assert from 'node:assert/strict';
import { mkdtempDisposableSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { keyIdOf } from './derived-keys.ts';
import { readKeyFile } from './recovery-key-file.ts';

const DIGITS = 'abcdef01'.repeat(8);
const KEY = `strata-recovery-1-${DIGITS}${keyIdOf(DIGITS).slice(0, 4)}`;

async function read(content: string | Buffer): Promise<string> {
  using directory = mkdtempDisposableSync(join(tmpdir(), 'strata-key-'));
  writeFileSync(join(directory.path, 'saved.key'), content);
  return await readKeyFile(join(directory.path, 'saved.key'));
}

test('a key is found among comments and labels, in each encoding', async () => {
  for (const text of [KEY, `\uFEFF# was ${KEY}0\r\n\r\nstrata-recovery-key: "${KEY}"\r\n`, `# saved\r${KEY}\r`]) {
    for (const content of [text, Buffer.from(text, 'utf16le'), Buffer.from(text, 'utf16le').swap16()]) {
      assert.equal(await read(content), KEY);
    }
  }
});

test('an error names the file, and never contains the key', async () => {
  const says = (expected: RegExp) => (error: Error) => expected.test(error.message) && !/abcdef01/.test(error.message);
  await assert.rejects(read(DIGITS), says(/saved\.key contains no recovery key/));
  await assert.rejects(read(`${KEY}\n${KEY}0`), says(/saved\.key contains several/));
  await assert.rejects(read(KEY.slice(0, -1)), says(/saved\.key is not a valid .* 68 hex digits/));
  await assert.rejects(read(KEY.replace('01', '10')), says(/saved\.key is not a valid .* typing error/));
  await assert.rejects(readKeyFile('absent.key'), says(/absent\.key: it does not exist/));
  await assert.rejects(readKeyFile(KEY), says(/takes the name of a file/));
});
