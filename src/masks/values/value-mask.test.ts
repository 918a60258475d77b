import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { test } from 'node:test';
import { type JsonPathRule, PLAUSIBLE_KINDS } from '../../api/masks/rules.ts';
import { hashText } from './keyed-hash.ts';
import { type ComputedRule, valueMask, type ValueShape } from './value-mask.ts';

const HASH = { kind: 'hash' } as const;
const UPPER_UUID = 'A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11';

function maskOf(rule: ComputedRule, shape: Partial<ValueShape> = {}, secret = 'golden') {
  const plain = { baseType: 'text', isArray: false, lengthMax: null, isUnique: false, isCaseInsensitive: false };
  return valueMask(rule, { ...plain, ...shape }, secret);
}

const range = (count: number, first = 0): number[] => Array.from({ length: count }, (_, at) => first + at);

test('the keyed hash gives the reference vectors of SipHash-2-4 with 128 bits', () => {
  const key = new Int32Array(Uint8Array.from(range(16)).buffer);
  const hashOf = (length: number): string =>
    Buffer.from(hashText(key, String.fromCharCode(...range(length)), new Int32Array(4)).buffer).toString('hex');
  assert.deepEqual([0, 1, 15].map(hashOf), [
    'a3817f04ba25a8e66df67214c7550293',
    'da87c1d86b99af44347659119b22fc45',
    '5493e99933b0a8117e08ec0f97cfc3d9',
  ]);
});

// If this test fails, refreshes of stored branches would no longer find their rows. Raise MASK_VERSION.
test('masked values do not change within a mask version', () => {
  const examples = {
    ...Object.fromEntries(PLAUSIBLE_KINDS.map((kind) => [kind, maskOf({ kind })('Jo Doe +1 415 555 0100')])),
    unique: maskOf({ kind: 'name' }, { isUnique: true })('Jo Doe'),
    code: ['AB-1234', 'a much longer text than a permutation covers', 'Zoë'].map(maskOf(HASH)),
    numbers: ['7', '-123456789', '4111111111111111', '12.50'].map(maskOf(HASH, { baseType: 'numeric' })),
    uuid: maskOf(HASH, { baseType: 'uuid' })('00000000-0000-0000-0000-000000000001'),
    bytea: maskOf(HASH, { baseType: 'bytea' })('\\x0102'),
    inet: ['10.0.0.1/8', '::1'].map(maskOf({ kind: 'ip' }, { baseType: 'inet' })),
    shift: [false, true].map((keepsOrder) => maskOf({ kind: 'shift', days: 30, keepsOrder })('2024-02-29 12:00:00+00')),
  };
  assert.deepEqual(examples, {
    email: 'BeN.zhang.qzpjc0zh0jc4@example.com',
    name: 'Bianca Rivera',
    first_name: 'Sami',
    last_name: 'Haas',
    username: 'JuLia_6de8d9bk1fky',
    phone: 'Lr Abe +289 487 257 7346',
    address: '901 Rose Close',
    city: 'Brookbury',
    company: 'Cherry Adeyemi Logistics',
    url: 'https://example.com/5jp0wwhjwfe9',
    ip: 'Vk Vgo +4 087 634 1794',
    text: 'consequat in et est mi',
    unique: 'Lara Garner pssxmwxw3x8b',
    code: ['QK-6711', 'm hrhz lvsyxh tscq ygbc r ortciqvkaql empizf', 'Rydhecehuetdrjtn'],
    numbers: ['9', '-999887140', '4794991759796835', '65.40'],
    uuid: '43d17d06-5128-4af6-a69c-a94e9db6627a',
    bytea: '\\x3e33',
    inet: ['3.83.156.138/8', '2001:db8:fb5e:76f4:b72e:50ae:c156:31a6'],
    shift: ['2024-03-03 12:00:00+00', '2024-03-01 12:00:00+00'],
  });
  const all = PLAUSIBLE_KINDS.flatMap((kind) => range(3000).map(String).map(maskOf({ kind })));
  assert.equal(
    createHash('sha256').update(all.join()).digest('hex'),
    'a54ddfb4c7ae410d980004021875a205f58b2308239c09760d516397e959e9e1',
  );
});

test('a different masking secret gives different masked values', () => {
  assert.notEqual(maskOf({ kind: 'email' })('a@b.c'), maskOf({ kind: 'email' }, {}, 'other')('a@b.c'));
});

test('the hash mask permutes small integers, and changes every value except zero', () => {
  const values = range(1999, -999).map(String);
  const masked = values.map(maskOf(HASH, { baseType: 'int2' }));
  assert.deepEqual(new Set(masked), new Set(values));
  assert.deepEqual(
    values.filter((value, at) => value === masked[at]),
    ['0'],
  );
  assert(values.every((value, at) => value.length === masked[at]!.length));
});

test("the hash mask keeps large integers within their type's range, and equal numbers equal", () => {
  const mask = maskOf(HASH, { baseType: 'numeric' });
  for (const bits of [16, 32, 64]) {
    const max = 2n ** BigInt(bits - 1) - 1n;
    const values = range(200).flatMap((n) => [max - BigInt(n), -max - 1n + BigInt(n)]);
    const masked = values.map((value) => BigInt(mask(String(value))));
    assert.equal(new Set(masked).size, values.length);
    assert(masked.every((value) => BigInt.asIntN(bits, value) === value));
  }
  assert.deepEqual([mask('42.00'), mask('1.50'), mask('NaN')], [`${mask('42')}.00`, `${mask('1.5')}0`, 'NaN']);
});

test('the hash mask is one-to-one on short codes, whatever their letter case', () => {
  const letters = range(26, 97).map((code) => String.fromCharCode(code));
  const codes = letters.flatMap((first) => letters.map((second) => first + second));
  const mask = maskOf(HASH, { lengthMax: 2 });
  assert.deepEqual(new Set(codes.map(mask)), new Set(codes));
  assert(codes.every((code) => mask(code) !== code && mask(code.toUpperCase()) === mask(code).toUpperCase()));
  assert.match(maskOf(HASH)('山田'), /^[a-z]{16}$/);
});

test("fake values fit their column's length, and are distinct in a unique column", () => {
  for (const kind of PLAUSIBLE_KINDS) {
    for (const lengthMax of { email: [24, 30], url: [32], ip: [15], phone: [11, 20] }[kind as string] ?? [
      6, 12, 13, 20,
    ]) {
      const values = range(500).map((n) => `v${n}`);
      const masked = values.map(maskOf({ kind }, { lengthMax, isUnique: true }));
      assert.equal(new Set(masked.map((value) => value.toLowerCase())).size, values.length, kind);
      assert(masked.every((value) => value.length <= lengthMax));
      if (kind === 'email') for (const value of masked) assert.match(value, /^[a-z0-9]+(\.[a-z0-9]+)*@example\.com$/);
    }
  }
});

test('a fake name never equals the original name', () => {
  const mask = maskOf({ kind: 'first_name' });
  for (const name of new Set(range(2000).map(String).map(mask))) assert.notEqual(mask(name), name);
});

test('the shift mask moves each date by 1 to N days, one to one', () => {
  const mask = maskOf({ kind: 'shift', days: 10 });
  const days = range(2000, 10_000);
  const shifted = days.map((day) => Date.parse(mask(new Date(day * 864e5).toISOString().slice(0, 10))) / 864e5);
  assert.equal(new Set(shifted).size, days.length);
  assert(days.every((day, at) => day !== shifted[at] && Math.abs(day - shifted[at]!) <= 10));
  assert.match(mask('0044-03-15 BC'), /^0044-03-\d\d BC$/);
  assert.equal(mask('infinity'), 'infinity');
});

test('a mask applies to each element of an array', () => {
  const one = maskOf(HASH);
  assert.equal(
    maskOf(HASH, { isArray: true })('[0:1][1:2]={{abc,NULL},{"NULL","a\\"b"}}'),
    `[0:1][1:2]={{"${one('abc')}",NULL},{"${one('NULL')}","${one('a"b').replace('"', '\\"')}"}}`,
  );
});

test('JSON paths mask their values, and keep or remove the others', () => {
  const paths: JsonPathRule[] = [
    { path: ['contact', 'email'], rule: { kind: 'constant', value: 'x' } },
    { path: ['tags', '*'], rule: { kind: 'null' } },
    { path: ['id'], rule: { kind: 'keep' } },
  ];
  const [keep, remove] = (['keep', 'remove'] as const).map((others) =>
    maskOf({ kind: 'json', paths, others }, { baseType: 'jsonb' }),
  );
  const document = '{"id":12345678901234567890,"contact":{"email":"a","fax":"b"},"tags":["c"],"other":1.10}';
  assert.equal(
    keep!(document),
    '{"id":12345678901234567890,"contact":{"email":"x","fax":"b"},"tags":[null],"other":1.10}',
  );
  assert.equal(remove!(document), '{"id":12345678901234567890,"contact":{"email":"x"},"tags":[null]}');
  assert.equal(keep!('{"contact":[{"email":"a"}]}'), '{"contact":[{"email":"x"}]}');
  assert.equal(keep!('{"contact":"{\\"email\\":\\"a\\"}"}'), '{"contact":null}');
  assert.equal(keep!('"encoded"'), 'null');
});

const SPELLINGS = [
  'ann lee@corp.test',
  'Ann Lee@Corp.Test',
  'ANN LEE@CORP.TEST',
  'Ann lee@corp.test',
  'ann lee@corp.tesT',
];

// If this test fails, refreshes of stored branches would no longer find their rows. Raise MASK_VERSION.
test('the results for the case variants of a value do not change within a mask version', () => {
  const shapes = [{}, { isUnique: true }, { isCaseInsensitive: true }, { lengthMax: 32 }];
  const all = [...PLAUSIBLE_KINDS, 'hash' as const].flatMap((kind) =>
    shapes.flatMap((shape) => [...SPELLINGS, 'Émile', UPPER_UUID].map(maskOf({ kind }, shape))),
  );
  assert.equal(createHash('sha256').update(all.join()).digest('hex').slice(0, 32), '4863753146f425e6d44eb523ebf3fd69');
});

test('case variants of an identifier stay equal in lower case, and distinct in a unique column', () => {
  for (const kind of ['email', 'username', 'ip', 'phone', 'hash'] as const) {
    for (const values of [SPELLINGS, [UPPER_UUID, UPPER_UUID.toLowerCase()]]) {
      if (kind === 'phone' && values !== SPELLINGS) continue;
      const masked = values.map(maskOf({ kind }, { isUnique: true }));
      assert.equal(new Set(masked).size, values.length, kind);
      assert.equal(new Set(masked.map((value) => value.toLowerCase())).size, 1, kind);
      const [asText, asCitext] = [false, true].map((isCaseInsensitive) =>
        values.map(maskOf({ kind }, { isCaseInsensitive })),
      );
      assert.deepEqual(asText, asCitext, kind);
    }
  }
});

test('a name in citext gets the mask of its usual spelling in text', () => {
  const asCitext = maskOf({ kind: 'name' }, { isCaseInsensitive: true });
  const asText = maskOf({ kind: 'name' })("Émile O'Neil");
  assert.deepEqual(["Émile O'Neil", "ÉMILE o'neil"].map(asCitext), [asText, asText]);
});

test('a list of e-mail addresses stays a list if the column has room', () => {
  const email = (shape = {}) => maskOf({ kind: 'email' }, shape);
  const [ann, bob] = ['Ann@shop.test', 'bob@shop.test'].map(email());
  const list = 'Ann@shop.test, bob@shop.test;Ann@shop.test,';
  assert.equal(email()(list), `${ann}, ${bob};${ann},`);
  const singles = [email({ lengthMax: 60 })(list), email()('Doe, Jo <jo@shop.test>')];
  for (const single of singles) assert.match(single, /^[\w.]+@example\.com$/);
});

test('phone numbers have an unassigned country code, and stay distinct where they must', () => {
  const phone = (shape = {}) => maskOf({ kind: 'phone' }, shape);
  const examples = [
    '+1 415 555 0100',
    '(030) 123-456',
    '112',
    '+123456789012345',
    'home 5550100, work +44 20 7946 0000',
  ];
  assert.deepEqual(examples.map(phone()), [
    '+280 037 553 4607',
    '+83(180) 464-676',
    '+83430',
    '+282137002981889',
    'sxjd +834850129, byvu +2814 84 3030 3194',
  ]);
  const numbers = range(20_000).flatMap((n) => [String(4155500000 + n), `+${4155500000 + n}`]);
  assert.deepEqual(numbers.map(phone({ isUnique: true })), numbers.map(phone()));
  for (const lengthMax of [11, 13, 20]) {
    const masked = numbers.map(phone({ isUnique: true, lengthMax }));
    assert.equal(new Set(masked).size, numbers.length);
    for (const each of [...masked, ...numbers.map(phone({ lengthMax }))]) {
      assert(/^\+(28|83)\w+$/.test(each) && each.length <= lengthMax, each);
    }
  }
});
