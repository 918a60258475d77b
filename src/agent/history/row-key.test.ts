import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseRowKey } from './row-key.ts';

const parse = (text: string, ...names: string[]): string[] => parseRowKey(text, { schema: 'public', name: 't' }, names);

test('a key is read as values, as named values and as a JSON array', () => {
  assert.deepEqual(parse('7', 'id'), ['7']);
  assert.deepEqual(parse('id=7', 'id'), ['7']);
  assert.deepEqual(parse('Smith, J.', 'name'), ['Smith, J.']);
  assert.deepEqual(parse('["name=x"]', 'name'), ['name=x']);
  assert.deepEqual(parse('42,7', 'a', 'b'), ['42', '7']);
  assert.deepEqual(parse('42, acme', 'a', 'b'), ['42', 'acme']);
  assert.deepEqual(parse('b=7, a=42', 'a', 'b'), ['42', '7']);
  assert.deepEqual(parse('[9007199254740993, "x,y"]', 'a', 'b'), ['9007199254740993', 'x,y']);
});

test('a key with too few or too many values, or with only some names, is rejected with the columns', () => {
  for (const text of ['42', '1,2,3', 'a=1,2', 'a=1,a=2', '["1,2"]']) {
    assert.throws(() => parse(text, 'a', 'b'), /specify the values of a, b/, text);
  }
  assert.throws(() => parse('["x", "y"]', 'name'), /specify the values of name/);
});
