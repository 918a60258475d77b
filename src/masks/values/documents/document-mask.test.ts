import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parse } from 'yaml';
import { parseRules, writeRule } from '../../../api/masks/rules-document.ts';
import { type ComputedRule, valueMask, type ValueShape } from '../value-mask.ts';

function ruleOf(written: unknown): ComputedRule {
  const { databases } = parseRules({ databases: { app: { tables: { t: { c: written } } } } });
  return databases[0]!.tables[0]!.columns[0]!.rule as ComputedRule;
}

function maskOf(written: unknown, shape: Partial<ValueShape> = {}) {
  const plain = { baseType: 'text', isArray: false, lengthMax: null, isUnique: false, isCaseInsensitive: false };
  return valueMask(ruleOf(written), { ...plain, ...shape }, 'golden');
}

const JSONB = { baseType: 'jsonb' };
const ALL = { '*': 'scramble' };
const scramble = maskOf('scramble');

test('the rule yaml is written as it was parsed', () => {
  const written = { yaml: { theme: 'keep', ...ALL }, others: 'keep' };
  assert.deepEqual(writeRule(ruleOf(written)), written);
});

test('a constant in a document has the type with which it was written', () => {
  const constants = { a: false, b: 1.5, c: 'false', d: '0', e: [], f: { on: [true, '1'] } };
  const paths = Object.fromEntries(Object.entries(constants).map(([key, constant]) => [key, { constant }]));
  const original = JSON.stringify({ a: true, b: 5, c: true, d: 'x', e: [1], f: {} });
  assert.deepEqual(JSON.parse(maskOf({ json: paths }, JSONB)(original)), constants);
  assert.deepEqual(parse(maskOf({ yaml: paths })('---\na: yes\nb: 5\nc: x\nd: x\ne: [1]\nf: {}\n')), constants);
  assert.equal(maskOf({ json: paths }, { baseType: 'hstore' })('"a"=>"true", "b"=>NULL'), '"a"=>"false", "b"=>NULL');
});

// If this test fails, refreshes of stored branches would no longer find their rows. Do not change the values.
test('scramble keeps the shape of each kind of text', () => {
  const pinned = {
    'Ann Smith': 'Bvk Mgjlm',
    'Ann@x.de': 'Carl.campos.k9ne09xherjs@example.com',
    '1990-02-28': '1990-04-26',
    '2024-02-29T23:00:00-05:00': '2024-02-03T23:00:00-05:00',
    '1990-02-28 10:00:00 +0100 CET': '1990-04-26 10:00:00 +0100 CET',
    '12:30': '06:48',
    '-12.50': '-65.40',
    '007': '009',
    '+1 415 555 0100': '+2 880 026 8584',
    '10.0.0.1': '3.83.156.138',
    'https://a.b/c': 'https://example.com/3twa6d5rxt7t',
    'mailto:a@b.c': 'mailto:v@n.s',
    '00000000-0000-0000-0000-000000000001': '43d17d06-5128-4af6-a69c-a94e9db6627a',
    '{"ann@x.de": [1, "x"]}': '{"carl.campos.k9ne09xherjs@example.com":[3,"r"]}',
    '---\n- Ann\n': '---\n- Xaj\n',
  };
  assert.deepEqual(Object.keys(pinned).map(scramble), Object.values(pinned));
  for (const text of ['', 'true', 'False', '0']) assert.equal(scramble(text), text);
  for (const text of ['f', 't', 'no', 'yes', 'on']) assert.notEqual(scramble(text), text);
  assert.deepEqual(['-$1,234.50', '$0.00'].map(maskOf('scramble', { baseType: 'money' })), ['-$1,198.40', '$0.00']);
});

test('scramble agrees with the rule for each kind of value, and is one to one', () => {
  assert.equal(scramble('Ann@x.de'), maskOf('email')('Ann@x.de'));
  assert.equal(scramble('1234'), maskOf('hash', { baseType: 'int4' })('1234'));
  assert.equal(
    scramble('2024-02-29 12:00:00+00'),
    maskOf('shift', { baseType: 'date' })('2024-02-29') + ' 12:00:00+00',
  );
  assert.equal(Date.parse(scramble('2024-02-29T23:00:00-05:00')), Date.parse(scramble('2024-03-01T04:00:00Z')));
  const characters = Array.from('abcdefghijklmnopqrstuvwxyz0123456789.-');
  const texts = [...characters, ...characters.flatMap((first) => characters.map((second) => first + second))];
  assert.equal(new Set(texts.map(scramble)).size, texts.length);
  for (const text of ['0001-01-01T00:00:00Z', '9999-12-31']) assert(!Number.isNaN(Date.parse(scramble(text))));
});

test('scramble masks the keys that are personal, unless a path names them', () => {
  const personal = ['ann@corp.test', 'Ann Smith', '+14155550100', '10.0.0.1'];
  const document = JSON.stringify(Object.fromEntries([...personal, 'role', 'Last login'].map((key) => [key, true])));
  const masked = maskOf({ json: { ...ALL, 'Last login': 'keep' } }, JSONB)(document);
  assert.deepEqual(Object.keys(JSON.parse(masked) as object), [...personal.map(scramble), 'role', 'Last login']);
});

test('a rule reveals nothing of a JSON string that has an unexpected form', () => {
  const json = { inner: 'hash', flag: 'name', note: 'shift', 'deep.email': 'null', 'all.*.email': 'null' };
  const [inner, deep] = ['{"id":7,"a@b.c":"true"}', '{"email":"a","fax":"b"}'];
  const document = JSON.stringify({ inner, flag: 'true', note: '1990-02-28 met Ann', deep, all: [deep] });
  assert.deepEqual(JSON.parse(maskOf({ json, others: 'keep' }, JSONB)(document)), {
    ...{ inner: '{"vl":4,"a@z.q":"effb"}', flag: maskOf('name')('true'), deep: null },
    ...{ note: null, all: ['{"email":null,"fax":"b"}'] },
  });
});

test('paths continue into a string that is scrambled', () => {
  const masked = maskOf({ json: { ...ALL, 'a.theme': 'keep' } }, JSONB)(JSON.stringify({ a: '{"theme":"x","b":"x"}' }));
  assert.deepEqual(JSON.parse(masked), { a: '{"theme":"x","b":"r"}' });
});

test('a date in a document keeps only its format under hash', () => {
  const hashed = (text: string): string =>
    (JSON.parse(maskOf({ json: { '*': 'hash' } }, JSONB)(`["${text}"]`)) as string[])[0]!;
  const dates = ['1990-02-28', '0001-01-01', '1990-02-28 10:00:00 +0100 CET', '2024-02-29T23:00:07.250-05:00'];
  assert.deepEqual(
    [...dates, '2024-03-01T04:00:07.25Z', '2024-01-01T00:30+01:00[Europe/Paris]'].map((text) => hashed(text)),
    [
      '1944-09-06',
      '1923-09-01',
      '1944-09-06 14:32:05 +0000 UTC',
      '2034-06-03T05:17:19.490+00:00',
      '2034-06-03T05:17:19.49Z',
      '2019-04-10T19:32+00:00[UTC]',
    ],
  );
});

test('unusual documents are masked quickly, and give text that Postgres can store', () => {
  const deep = [`--- ${'['.repeat(5000)}Zqxj${']'.repeat(5000)}`, `---\n${'- '.repeat(5000)}Zqxj`];
  for (const text of [`${'--- '.repeat(60)}Zqxj`, ...deep, `---\n${'- Zqxj\n'.repeat(150_000)}`]) {
    const masked = scramble(text);
    assert(masked.length < text.length + 100 && !masked.includes('Zqxj'));
  }
  assert.equal(scramble('{"__proto__":{"toJSON":"Ann"}}'), '{"__proto__":{"toJSON":"Xaj"}}');
  for (const mask of [scramble, maskOf({ yaml: { a: 'keep', ...ALL } })]) {
    for (const start of ['', '--- ']) {
      const masked = mask(start + String.raw`{"a": "\u0000\ud800", "b": "\u0000\ud800", "\u0000\udc00": 1}`);
      assert.doesNotMatch(masked, /[^\n -~]/);
    }
  }
});

test("YAML keeps Rails' tags, symbols, types and aliases, and loses its comments", () => {
  const lines = [
    ['--- !ruby/hash:ActiveSupport::HashWithIndifferentAccess'],
    [':theme: dark # Ann likes it', ':theme: dark'],
    [':owner: &ann', ':owner: &1'],
    ['  name: Ann Smith', '  name: Bvk Mgjlm'],
    ['  role: :admin', '  role: :zmtle'],
    ['  at: 2024-01-01 12:00:00.000000000 Z', '  at: 2024-01-14 12:00:00.000000000 Z'],
    ["  zip: '01234'", "  zip: '01198'"],
    ['  age: 42', '  age: 33'],
    ['  active: true'],
    ['  none:'],
    ['again: *ann', 'again: *1'],
    ['bytes: !binary QW5u', 'bytes: !binary WGFq'],
    ['sum: !ruby/object:BigDecimal 18:0.1234e2', 'sum: !ruby/object:BigDecimal 18:0.6631e2'],
    ['zone: !ruby/object:ActiveSupport::TimeZone\n  name: Etc/UTC'],
    ['set: !ruby/object:Set\n  hash:'],
    ['    Ann: true', '    Xaj: true'],
    ['loop: &l [*l]', 'loop: &2\n  - *2'],
  ];
  const [source, expected] = [0, -1].map((at) => lines.map((line) => `${line.at(at)}\n`).join(''));
  assert.equal(maskOf({ yaml: { theme: 'keep', ...ALL } })(source!), expected);
});

test('YAML needs no header if it has several lines, or a key that a path names', () => {
  const mask = maskOf({ yaml: { Theme: 'keep', ...ALL } });
  assert.deepEqual(['Theme: dark', 'name: Ann\n'].map(mask), ['Theme: dark', 'name: Xaj\n']);
});

test('a YAML alias gets the rule of its own path, and never reveals a masked anchor', () => {
  const source = '---\na: &1 {name: Ann}\nb: *1\nc:\n  <<: *1\n';
  const masked = (yaml: object) => parse(maskOf({ yaml, others: 'keep' })(source), { merge: true }) as unknown;
  const [kept, hidden] = [{ name: 'Ann' }, { name: 'Xaj' }];
  assert.deepEqual(masked({ 'a.name': 'hash' }), { a: hidden, b: hidden, c: hidden });
  assert.deepEqual(masked({ 'a.name': 'hash', '*.fax': 'null' }), { a: hidden, b: hidden, c: hidden });
  assert.deepEqual(masked({ 'c.name': 'hash' }), { a: kept, b: kept, c: hidden });
  for (const a of ['null', { constant: 'x' }]) {
    const replaced = maskOf({ yaml: { a }, others: 'keep' })(
      '---\na:\n  x: &1 {name: Ann}\n  y: &2 Ann\nb: [*1, *2]\n',
    );
    assert.deepEqual(parse(replaced).b, [hidden, hidden.name]);
  }
  const laughs = Array.from({ length: 40 }, (_, n) => `k${n + 1}: &n${n + 1} [*n${n}, *n${n}]\n`).join('');
  assert(maskOf({ yaml: ALL })(`---\nk0: &n0 Ann\n${laughs}`).length < 2000);
});

test('a text that is no document is masked as plain text, even if other parts are kept', () => {
  const texts = ['Zqxj', '"Zqxj"', 'Zqxj Smith: call me', '{"a": "Zqxj', '---\na: "Zqxj', '--- Zqxj', '# Zqxj'];
  texts.push('ann.Zqxj: call me', '- Zqxj');
  texts.push('---\na: *Zqxj', '--- a\n--- Zqxj', `${'['.repeat(20_000)}"Zqxj"${']'.repeat(20_000)}`);
  for (const rule of [{ json: {}, others: 'keep' }, { yaml: {}, others: 'keep' }, 'scramble']) {
    const mask = maskOf(rule);
    for (const text of texts) assert.doesNotMatch(mask(text), /Zqxj|^$/);
    assert.deepEqual(['', '42', 'null'].map(mask), ['', '33', 'null']);
  }
});

test('a document stays valid within the length of its column', () => {
  const document = '{"to":"ann@x.de","at":"1990-02-28"}';
  const within = (paths: object) => maskOf({ json: paths }, { lengthMax: document.length })(document);
  assert.match(within(ALL), /^{"to":"(?!ann)[a-z]{3}@[a-z]\.[a-z]{2}","at":"1990-04-26"}$/);
  assert.equal(within({ '*': { constant: 'a long constant' } }), '{}');
  assert.match(maskOf('scramble', { lengthMax: 8 })('ann@x.de'), /^(?!ann)[a-z]{3}@[a-z]\.[a-z]{2}$/);
});

test('a YAML integer keeps its notation, and gets the mask of its value', () => {
  const mask = maskOf('scramble');
  const valueOf = (text: string) => parse(text, { version: '1.1' }) as number;
  for (let number = 100; number < 400; number++) {
    const expected = valueOf(mask(`--- ${number}\n`));
    for (const [start, radix] of [
      ['0x', 16],
      ['0b', 2],
      ['0', 8],
      ['+0x', 16],
    ] as const) {
      const masked = mask(`--- ${start}${number.toString(radix)}\n`);
      assert.equal(masked, `--- ${start}${expected.toString(radix)}\n`);
      assert.equal(valueOf(masked), expected);
    }
  }
  assert.equal(mask('--- 1_000_000\n'), mask('--- 1000000\n'));
  assert.equal(valueOf(mask('--- -0x1F4\n')), valueOf(mask('--- -500\n')));
  assert.equal(typeof valueOf(mask("--- '0x1F'\n")), 'string');
});
