import assert from 'node:assert/strict';
import { test } from 'node:test';
import { quoteForBatch } from './windows-programs.ts';

// `test/client-systems` runs batch files under Wine.
test('an argument of a batch file is quoted so that cmd.exe interprets none of it', () => {
  const cases: readonly (readonly [string, string])[] = [
    ['--watch', '--watch'],
    ['', '""'],
    ['a=b', '"a=b"'],
    ['a & b', '"a & b"'],
    ['" & del x & "', '""" & del x & """'],
    ['C:\\my files\\', '"C:\\my files\\\\"'],
    ['a\\"b', '"a\\\\""b"'],
    ['%PATH%', '"%%cd:~,%PATH%%cd:~,%"'],
  ];
  for (const [text, quoted] of cases) assert.equal(quoteForBatch(text), quoted);
  assert.throws(() => quoteForBatch('two\nlines'), /cannot pass a line break/);
});
