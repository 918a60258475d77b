import assert from 'node:assert/strict';
import { test } from 'node:test';
import { assignments, setVariables } from './env-text.ts';

const set = (bytes: Buffer, value = 'new') => setVariables('.env', bytes, { URL: value });
const text = (before: string, value?: string): string => set(Buffer.from(before), value).bytes.toString();

test('only the value changes, in every form of assignment', () => {
  for (const form of [
    'URL=%',
    'A=1\r\nURL=%\r\nB=2\r\n',
    'A=1\rURL=%\rB=2',
    '\uFEFFURL=%\n',
    '\t export  URL = %  \t# a "comment"\n',
    'URL: %\n',
    'URL="%"# comment\n',
    "URL='%'\n",
    'URL=`%`\n',
    'URL=%\nA=1\nURL="%"\n',
    '# URL=a\nMY_URL=b\nURL_2=c\nurl=d\nURL=%\n',
    'KEY="-----\nURL=inside\n\\"\n-----"\nURL=%\n',
    "A=it's\nURL=%\nB=it's\n",
    'A="unclosed\nURL="%"\n',
  ]) {
    assert.equal(text(form.replaceAll('%', 'old#1')), form.replaceAll('%', 'new'));
  }
});

test('an empty value is filled, and its comment stays a comment', () => {
  assert.equal(text('URL=\nA=1\n'), 'URL=new\nA=1\n');
  assert.equal(text('URL=  # later\n'), 'URL=new  # later\n');
  assert.equal(text('URL=#later\n'), 'URL=new #later\n');
  assert.deepEqual(set(Buffer.from('URL=""\nURL=new\nURL="é"')).replaced, [{ line: 'URL="é"', value: 'é' }]);
});

test("a missing variable is appended with the file's line ending, and quoted if a shell needs that", () => {
  assert.equal(text(''), 'URL=new\n');
  assert.equal(text('A=1\r\n# URL=old'), 'A=1\r\n# URL=old\r\nURL=new\r\n');
  assert.equal(text('A=1\n', 'x?a=$&b'), `A=1\nURL='x?a=$&b'\n`);
  assert.equal(text("URL='old'", "a='b c'"), `URL="a='b c'"`);
  assert.deepEqual(assignments('.env', Buffer.from('A="\nB=1\n"\n#C=1\nexport D=\n')), { A: '\nB=1\n', D: '' });
});

test('the encoding is kept, and so are bytes that are not valid UTF-8', () => {
  for (const encode of [
    (content: string) => Buffer.from(content, 'latin1'),
    (content: string) => Buffer.from(`\uFEFF${content}`),
    (content: string) => Buffer.from(`\uFEFF${content}`, 'utf16le'),
    (content: string) => Buffer.from(`\uFEFF${content}`, 'utf16le').swap16(),
  ]) {
    assert.deepEqual(set(encode('URL=old\r\nA=café\u00A0\r\n')).bytes, encode('URL=new\r\nA=café\u00A0\r\n'));
  }
});

test('a file that cannot be updated safely is rejected', () => {
  assert.throws(() => text('URL="old\nA=1\nB=2"\n'), /URL in .env spans several lines/);
  assert.throws(() => text('A=1\0'), /save it as UTF-8/);
  assert.throws(() => set(Buffer.from('A=1', 'utf16le')), /UTF-16 with a byte order mark/);
  assert.throws(() => set(Buffer.from([0xfe, 0xff, 0])), /save it as UTF-8/);
});
