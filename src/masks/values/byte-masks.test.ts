import assert from 'node:assert/strict';
import { test } from 'node:test';
import { PLAUSIBLE_KINDS } from '../../api/masks/rules.ts';
import { byteMask, DECLINED, VALUE_BYTES_MAX } from './byte-masks.ts';
import { Draws, keyFor } from './keyed-hash.ts';
import { type ComputedRule, misfitOf, valueMask, type ValueShape } from './value-mask.ts';
import { FIRST_NAMES } from './words.ts';

const PLAIN = { baseType: 'text', isArray: false, lengthMax: null, isUnique: false, isCaseInsensitive: false };

function texts(alphabet: string, lengthMax: number, count: number): string[] {
  const draws = new Draws(keyFor('test', 'texts'), alphabet);
  const character = (): string => alphabet[draws.below(alphabet.length)]!;
  return Array.from({ length: count }, () => Array.from({ length: 1 + draws.below(lengthMax) }, character).join(''));
}

/** Returns the number of values that the shortcut has masked. */
function compare(rule: ComputedRule, shape: ValueShape, values: readonly string[], secret = 'secret'): number {
  const [shortcut, mask] = [byteMask(rule, shape, secret), valueMask(rule, shape, secret)];
  const output = Buffer.alloc(3 + VALUE_BYTES_MAX);
  return values.filter((value) => {
    const end = shortcut?.(Buffer.from(`1\t${value}\t2`), 2, 2 + value.length, output, 3) ?? DECLINED;
    if (end === DECLINED) return false;
    const [masked, expected] = [output.toString('latin1', 3, end), mask(value)];
    if (masked !== expected) assert.fail(JSON.stringify({ rule, shape, value, masked, expected }));
    return true;
  }).length;
}

test('the shortcuts of text masks give the same results in every kind of column', () => {
  const values = [
    ...texts('abcxyz019.@ ', 30, 40),
    ...['a@b.test,c@d.test', 'a@b.test; c@d.test'],
    ...texts('aAzZ09 -~', 20, 40),
    ...texts('+(0 0123)-', 20, 150),
    ...['z'.repeat(17), 'z'.repeat(18), 'x'.repeat(VALUE_BYTES_MAX), 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'],
  ];
  const columns = [
    ...[{}, { isUnique: true }, { baseType: 'citext', isCaseInsensitive: true }, { baseType: 'bpchar' }],
    ...[8, 14, 25, 36].flatMap((lengthMax) => [{ lengthMax }, { lengthMax, isUnique: true }]),
  ];
  for (const kind of [...PLAUSIBLE_KINDS, 'hash'] as const) {
    const shapes = columns.map((column) => ({ ...PLAIN, ...column }));
    const counts = shapes.map((shape) => (misfitOf(kind, shape) ? 0 : compare({ kind }, shape, values)));
    assert.equal(counts[0]! > values.length / 2, !['phone', 'url', 'ip', 'text'].includes(kind), kind);
  }
});

test('a shortcut never masks a name as itself', () => {
  const names = FIRST_NAMES.flatMap((name) => [name, name.toLowerCase(), name.toUpperCase()]);
  for (const secret of 'abcdefgh') assert(compare({ kind: 'first_name' }, PLAIN, names, secret) > 0);
});

test('the shortcut of integers gives the same results on both sides of each limit', () => {
  const limits = [15n, 31n, 63n].flatMap((bits) => [-2n, -1n, 0n, 1n].map((n) => String(2n ** bits + n)));
  const numbers = [...texts('0123456789', 26, 1000), ...limits, '1.50', '1e5', 'NaN', 'Infinity'];
  const values = numbers.filter((number) => !/^0\d/.test(number)).flatMap((number) => [number, `-${number}`]);
  assert(compare({ kind: 'hash' }, { ...PLAIN, baseType: 'numeric' }, values) > values.length / 2);
});

test('the shortcut of dates gives the same results, also for a day that it has seen', () => {
  const years = ['0001', '0999', '1000', '1900', '2024', '9999', '10000'];
  const days = years.flatMap((year) => ['01-01', '02-28', '10-10', '12-31'].map((day) => `${year}-${day}`));
  const values = days.flatMap((day) => [day, `${day} 23:59:59.5+00`, `${day} BC`, 'infinity']);
  // These two days share a slot of the cache.
  values.push('2000-01-01', '2176-03-03', '2000-01-01');
  for (const keepsOrder of [false, true]) {
    for (const days of [1, 30, 3650]) {
      assert(compare({ kind: 'shift', days, keepsOrder }, { ...PLAIN, baseType: 'timestamptz' }, values) >= 16);
    }
  }
});
