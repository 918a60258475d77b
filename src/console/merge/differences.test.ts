import assert from 'node:assert/strict';
import { test } from 'node:test';
import { cellOf, differingColumns, parseRow, splitAtDifference } from './differences.ts';

test('splitAtDifference isolates the whole words in which two versions of a value differ', () => {
  assert.deepEqual(splitAtDifference('price > 100 AND ok', 'price > 150 AND ok'), ['price > ', '100', ' AND ok']);
  assert.deepEqual(splitAtDifference('a a a', 'a a'), ['a a', ' a', '']);
  assert.deepEqual(splitAtDifference('a a', 'a a a'), ['a a', '', '']);
  assert.deepEqual(splitAtDifference('x\n😀', 'x\n😁'), ['x\n', '😀', '']);
  assert.deepEqual(splitAtDifference('', 'other'), ['', '', '']);
});

test('only a JSON object of strings and nulls is parsed as a row', () => {
  assert.deepEqual(parseRow('{"id":"1","name":null}'), { id: '1', name: null });
  for (const text of ['{1,2}', '{"a":1}', 'text', '', null, undefined]) assert.equal(parseRow(text), undefined);
});

test('cellOf returns undefined for a missing column, even one named like an Object property', () => {
  const row = parseRow('{"id":"1","valueOf":null}');
  assert.deepEqual(
    ['id', 'valueOf', 'constructor'].map((column) => cellOf(row, column)),
    ['1', null, undefined],
  );
});

test('differingColumns lists columns that differ or are missing in any version of a row', () => {
  const rows: Record<string, string | null>[] = [
    { id: '1', name: 'a', note: null },
    { id: '1', name: 'a', note: '' },
    { id: '1', name: 'a', note: null, added: null },
  ];
  assert.deepEqual(differingColumns(rows), ['note', 'added']);
});
