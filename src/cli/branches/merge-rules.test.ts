import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test, type TestContext } from 'node:test';
import { readRulesFile, RULES_FILE } from './merge-rules.ts';

function directoryWith(context: TestContext, contents: string | Buffer): string {
  const directory = mkdtempSync(join(tmpdir(), 'strata-rules-'));
  context.after(() => rmSync(directory, { recursive: true }));
  writeFileSync(join(directory, RULES_FILE), contents);
  return directory;
}

test('a rules file is read in all common encodings and line endings', (context) => {
  const text = '# counters\nposts.likes = SUM  # both add\n\n\t"Bücher #1"."a=""b"=greatest\npublic.log=once';
  const rules = { 'posts.likes': 'sum', '"Bücher #1"."a=""b"': 'greatest', 'public.log': 'once' };
  const utf16 = (each: string) => Buffer.from(each.replace(/^\uFEFF?/, '\uFEFF'), 'utf16le');
  const saved = [text, `\uFEFF${text}\n`, text.replaceAll('\n', '\r\n'), text.replaceAll('\n', '\r')];
  for (const contents of [...saved, ...saved.map(utf16), ...saved.map((each) => utf16(each).swap16())]) {
    assert.deepEqual(readRulesFile(directoryWith(context, contents), undefined), { path: RULES_FILE, rules });
  }
  const unmarked = directoryWith(context, Buffer.from(text, 'utf16le'));
  assert.throws(() => readRulesFile(unmarked, undefined), /UTF-16 with a byte order mark: save it as UTF-8/);
});

test('a rules file is found in a parent directory, and an explicitly named file must exist', (context) => {
  const below = join(directoryWith(context, Buffer.from('a.b=sum # größer', 'latin1')), 'app');
  mkdirSync(below);
  assert.deepEqual(readRulesFile(below, undefined), { path: `../${RULES_FILE}`, rules: { 'a.b': 'sum' } });
  assert.throws(() => readRulesFile(below, 'rules.txt'), /rules\.txt: it does not exist/);
});

test('an invalid rule is reported with its file, its line number and a hint', (context) => {
  for (const [line, message] of [
    ['a.b=add', /:2: invalid rule "a\.b=add": use TABLE=once/],
    ['likes=sum', /:2: invalid rule/],
    ['order items.n=sum', /:2: .*in double quotes/],
    ['a.c=sum, a.d=sum', /:2: .*one rule per line/],
    ['"a".b=least', /:2: "a"\.b already has the rule sum on line 1: remove one/],
    ['bücher.n=sum', /:2: the line is not valid UTF-8: save/],
  ] as const) {
    const directory = directoryWith(context, Buffer.from(`a.b=sum\n${line}`, 'latin1'));
    assert.throws(() => readRulesFile(directory, undefined), message);
  }
});
