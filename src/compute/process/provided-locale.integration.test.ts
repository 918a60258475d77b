import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { existsSync, mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { compileLocale } from './provided-locale.ts';

const skip = !existsSync('/usr/bin/localedef') && 'localedef is not installed';

test('en_US.UTF-8 is compiled from the bundled definitions, and sorts as a dictionary does', { skip }, async (t) => {
  const parent = mkdtempSync(join(tmpdir(), 'strata-locale-'));
  t.after(() => rmSync(parent, { recursive: true, force: true }));
  const directory = join(parent, 'compiled');
  await compileLocale(directory, false);
  assert.deepEqual(readdirSync(parent), ['compiled']);
  const env = { PATH: '/usr/bin:/bin', LOCPATH: directory, LC_ALL: 'en_US.UTF-8' };
  const sorted = execFileSync('sort', { env, input: 'Zebra\néclair\napple\n', encoding: 'utf8' });
  assert.equal(sorted, 'apple\néclair\nZebra\n');
});
