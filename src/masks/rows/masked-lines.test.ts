import assert from 'node:assert/strict';
import { test } from 'node:test';
import { byteMask } from '../values/byte-masks.ts';
import { valueMask } from '../values/value-mask.ts';
import { type FieldMask, maskLines } from './masked-lines.ts';

const SHAPE = { baseType: 'text', isArray: false, lengthMax: null, isUnique: false, isCaseInsensitive: false };
const email = valueMask({ kind: 'email' }, SHAPE, 'secret');
const EMAIL: FieldMask = {
  mask: (field) => (field === '\\N' ? field : email(field)),
  shortcut: byteMask({ kind: 'email' }, SHAPE, 'secret'),
};
const GROWING: FieldMask = { mask: (field) => `<${field.repeat(9)}>`, shortcut: undefined };
const FIELDS = ['', 'a', 'A', '\\N', 'a\\tb', 'Zo\xc3\xab', ...[63, 64, 65, 128, 129, 999].map((n) => 'x'.repeat(n))];

test('masked fields are replaced and all other bytes are kept, whatever their lengths', () => {
  const rows = FIELDS.flatMap((first) => FIELDS.map((second) => [first, second, first]));
  const linesOf = (all: string[][]): string => all.map((row) => `${row.join('\t')}\n`).join('');
  for (const masks of [[EMAIL], [undefined, GROWING], [GROWING, undefined, EMAIL], [EMAIL, EMAIL, GROWING]]) {
    for (const some of [rows, ...rows.map((row) => [row])]) {
      const masked = maskLines(Buffer.from(linesOf(some), 'latin1'), masks, masks.length === 3);
      const expected = some.map((row) => row.map((field, at) => masks[at]?.mask(field) ?? field));
      assert.equal(masked.toString('latin1'), linesOf(expected));
    }
  }
});

test('a line with too few columns is rejected', () => {
  assert.throws(() => maskLines(Buffer.from('a\n'), [undefined, EMAIL], true), /too few columns/);
});
