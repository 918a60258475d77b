import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Redirection } from './redirection.ts';

const copy = (database: string) => `postgresql://me:new@strata.example.org:5432/${database}`;

test("a file for tests loses the addresses that can be production's, and keeps those of test servers", () => {
  const development = { DATABASE_URL: 'postgresql://app:old@db.example.com/shop', DIRECT_URL: 'postgresql://db/shop' };
  const redirection = new Redirection(copy('stratadb'), [development]);
  for (const [url, expected] of [
    [development.DATABASE_URL, copy('stratadb')],
    ['postgresql://app:old@db.example.com/shop_test', copy('shop_test')],
    ['postgresql://app:old@strata.example.org/stratadb', copy('stratadb')],
    ['postgresql://app:old@unknown.example.net/shop', copy('stratadb')],
    ['postgresql://ci@ci.example.net/shop_test', undefined],
    ['postgresql://localhost:5433/other', undefined],
    ['postgresql://db/shop_test', undefined],
    ['file:./test.db', undefined],
  ]) {
    assert.equal(redirection.ofTests({ DATABASE_URL: url })['DATABASE_URL'], expected, url);
  }
  const mixed = { DATABASE_URL: 'postgresql://localhost:5433/test', SEED_URL: development.DATABASE_URL };
  assert.deepEqual(redirection.ofTests(mixed), { SEED_URL: copy('stratadb') });
  assert.equal(redirection.ofTests({ DB_HOST: 'db.example.com', DB_NAME: 'shop' })['DB_HOST'], 'strata.example.org');
});

test('each variable of a file for tests keeps its own database, in any order', () => {
  const main = 'postgresql://app:old@db.example.com/shop';
  const redirection = new Redirection(copy('stratadb'), [{ DATABASE_URL: main }]);
  const lines = [
    ['SEED_URL', main, copy('stratadb')],
    ['DATABASE_URL', `${main}_test`, copy('shop_test')],
    ['DB_URL', `${main}_e2e`, copy('shop_e2e')],
  ] as const;
  for (const ordered of [lines, lines.toReversed()]) {
    const column = (at: 1 | 2) => Object.fromEntries(ordered.map((line) => [line[0], line[at]]));
    assert.deepEqual(redirection.ofTests(column(1)), column(2));
  }
  const group = { SEED_URL: main, DB_HOST: 'db.example.com', DB_NAME: 'shop_test', DIRECT_URL: '' };
  assert.partialDeepStrictEqual(redirection.ofTests(group), { DB_NAME: 'shop_test', DIRECT_URL: copy('shop_test') });
});
