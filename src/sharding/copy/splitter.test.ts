import assert from 'node:assert/strict';
import { before, describe, test } from 'node:test';
import { ALL_BUCKETS, bucketOf } from '../buckets.ts';
import { canonicalKey, type KeyType } from '../keys.ts';
import { loadParser, parseStatements } from '../parse.ts';
import type { Relation } from '../schema/catalog.ts';
import { binaryKey } from './binary-key.ts';
import { copyFormat } from './format.ts';
import { shortKeyBucket } from './short-key.ts';
import { CopySplitter } from './splitter.ts';

function splitter(options: string, type: KeyType = 'integer'): CopySplitter {
  const [statement] = parseStatements(`COPY t (k, a) FROM STDIN ${options}`);
  assert.ok(statement !== undefined && 'CopyStmt' in statement);
  return new CopySplitter(copyFormat(statement.CopyStmt, {} as Relation, 'k'), type, [ALL_BUCKETS]);
}

void describe('the COPY splitter routes rows by shard key, and rejects what it cannot route', () => {
  before(loadParser);

  test('COPY options that shards cannot honour exactly are rejected', () => {
    const rejected = [
      "(ENCODING 'latin1')",
      '(ON_ERROR ignore)',
      '(HEADER 2)',
      "(HEADER match, DEFAULT 'a')",
      '(FORMAT xml)',
      '(convert_selectively (a))',
    ];
    for (const options of [...rejected, "CSV QUOTE '\\'", "(DELIMITER 'é')", '(NULL)', 'WHERE f(a)']) {
      assert.throws(() => splitter(options), { code: 'ST-S011' }, options);
    }
    splitter('(FREEZE, ON_ERROR stop, FORMAT csv, FORCE_NULL *) WHERE k > 1');
  });

  test('an error about invalid COPY data includes the line number', () => {
    for (const [options, data, code, line] of [
      ['', '1\ta\nx\ta\n', 'ST-S010', 2],
      ['CSV HEADER', 'k,a\n1,"a\nb"\nx,a\n', 'ST-S010', 4],
      ["(DEFAULT 'D')", 'D\ta\n', 'ST-S003', 1],
      ['', '1\ta\n2\ta\r\n', 'ST-S013', 2],
      ['', '1\ta\\.\n', 'ST-S011', 1],
      ['CSV', '\\.\n1,a\n', 'ST-S011', 2],
    ] as const) {
      assert.throws(() => splitter(options).push(Buffer.from(data)), { code, message: new RegExp(`line ${line}:`) });
    }
  });

  test('a long COPY row is routed correctly when it arrives in small chunks', () => {
    const copy = splitter('CSV');
    const chunk = Buffer.alloc(100, 'a\n');
    copy.push(Buffer.from('1,"'));
    for (let count = 0; count < 100_000; count++) copy.push(chunk);
    assert.equal(copy.push(Buffer.from('"\n'))[0]!.length, 10_000_005);
  });

  test('an oversized binary COPY row is rejected before all of it has arrived', () => {
    const data = Buffer.from('PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0\0\x02\x7f\0\0\0', 'latin1');
    assert.throws(() => splitter('BINARY').push(data), { code: 'ST-S012' });
  });

  test('a binary shard key is converted to the text that Postgres prints', () => {
    const key = (type: KeyType, hex: string): string => binaryKey(type, Buffer.from(hex, 'hex'));
    assert.equal(key('integer', 'fffe'), '-2');
    assert.equal(key('integer', '7fffffffffffffff'), '9223372036854775807');
    assert.equal(key('uuid', 'a0eebc999c0b4ef8bb6d6bb9bd380a11'), 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11');
    for (const type of ['integer', 'uuid', 'text'] as const) assert.throws(() => key(type, 'ff'), { code: 'ST-S010' });
  });

  test('the fast path for short shard keys computes the same bucket as the general one', () => {
    for (let length = 55; length >= 0; length--) {
      const key = Buffer.alloc(length, `${length} key `);
      assert.equal(shortKeyBucket('text', false, key, 0, length), bucketOf(canonicalKey('text', key.toString())));
    }
    for (const value of [0n, 9n, 10n, 10n ** 15n - 1n, 10n ** 15n, 2n ** 53n - 1n]) {
      const key = Buffer.alloc(8);
      key.writeBigInt64BE(value);
      assert.equal(shortKeyBucket('integer', true, key, 0, 8), bucketOf(String(value)));
    }
  });
});
