import assert from 'node:assert/strict';
import { test } from 'node:test';
import * as fc from 'fast-check';
import { JsonBuffer } from './json-buffer.ts';
import { toJson, writeJson } from './json-values.ts';
import { SqlError } from './sql-error.ts';

test('JsonBuffer encodes any text as an equivalent JSON string', async () => {
  const texts = fc.oneof(
    fc.string({ unit: 'binary', maxLength: 200 }),
    fc.string({ unit: fc.constantFrom('a', '"', '\\', '\n', '\0', 'é', '漢', '😀'), maxLength: 5000 }),
  );
  await fc.assert(
    fc.property(fc.array(texts, { maxLength: 5 }), (values) => {
      const json = new JsonBuffer(1 << 30);
      json.raw('["é"');
      for (const value of values) {
        const bytes = Buffer.from(`<${value}>`);
        json.raw(',');
        json.string(bytes, 1, bytes.length - 1);
      }
      json.raw(']');
      assert.deepEqual(JSON.parse(json.finish().toString()), ['é', ...values]);
    }),
  );
});

test('JsonBuffer throws soon after it exceeds its limit', () => {
  const json = new JsonBuffer(100_000);
  const row = Buffer.alloc(1000, 'x');
  let count = 0;
  assert.throws(
    () => {
      for (; count < 10_000; count++) json.string(row, 0, row.length);
    },
    (error) => error instanceof SqlError && error.status === 507 && /max is 100000 bytes/.test(error.message),
  );
  assert(count < 1000, `${count} KB`);
  const short = new JsonBuffer(10);
  short.raw('"longer than that"');
  assert.throws(() => short.finish(), { status: 507 });
});

test('Postgres values convert to their JSON equivalents without losing digits', () => {
  const cases: [string, number, string][] = [
    ['t', 16, 'true'],
    ['-32768', 21, '-32768'],
    ['9223372036854775807', 20, '"9223372036854775807"'],
    ['1.10', 1700, '"1.10"'],
    ['1e-07', 701, '1e-07'],
    ['-Infinity', 701, '"-Infinity"'],
    ['NaN', 700, '"NaN"'],
    ['{"a": 12345678901234567890}', 3802, '{"a": 12345678901234567890}'],
    ['{1,NULL,3}', 1007, '[1,null,3]'],
    ['[0:1][5:5]={{1},{2}}', 1007, '[[1],[2]]'],
    ['{}', 1009, '[]'],
    [String.raw`{a,"NULL","b \"c\" \\ {d,e}"}`, 1009, String.raw`["a","NULL","b \"c\" \\ {d,e}"]`],
    ['{(1,1),(0,0);(2,2),(1,1)}', 1020, '["(1,1),(0,0)","(2,2),(1,1)"]'],
    [String.raw`{"{\"a\": [1, 2]}",null}`, 3807, '[{"a": [1, 2]},null]'],
  ];
  for (const [text, typeId, expected] of cases) assert.equal(toJson(text, typeId), expected, text);
});

test('converting a long Postgres value to JSON yields to the event loop several times', () => {
  const long = '😀"\\\n.é'.repeat(40_000);
  const quoted = (text: string): string => `"${text.replaceAll(/["\\]/g, '\\$&')}"`;
  const numbers = Array.from({ length: 50_000 }, (_, index) => index);
  const cases: [string, number, unknown][] = [
    [long, 25, long],
    [JSON.stringify({ long }), 3802, { long }],
    [`{${quoted(long)},NULL}`, 1009, [long, null]],
    [`{${quoted(JSON.stringify([long]))}}`, 3807, [[long]]],
    [`{${numbers.join()}}`, 1007, numbers],
  ];
  for (const [text, typeId, expected] of cases) {
    const json = new JsonBuffer(1 << 30);
    assert([...writeJson(text, typeId, (piece) => json.raw(piece))].length > 5);
    assert.deepEqual(JSON.parse(json.finish().toString()), expected);
  }
});
