import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { InspectedColumn } from '../../api/masker/masker.ts';
import { PLAUSIBLE_KINDS } from '../../api/masks/rules.ts';
import { suggestTable } from './suggest.ts';

/** Returns the suggested rule's kind, followed by `?` if the suggestion is flagged as uncertain. */
function suggested(place: string, baseType: string, more: Partial<InspectedColumn> = {}): string {
  const [table, name] = place.split('.') as [string, string];
  const column: InspectedColumn = {
    ...{ name, type: baseType, baseType, isArray: false, lengthMax: null, isNotNull: false, isUnique: false },
    ...{ isGenerated: false, isEnum: false, references: [], sample: [] },
    usableKinds: [...PLAUSIBLE_KINDS, 'hash', 'null', 'constant', 'shift', 'json'],
    ...more,
  };
  const result = suggestTable({ database: 'shop', schema: 'public', name: table, isEmpty: false, columns: [column] });
  for (const value of column.sample) assert(!JSON.stringify(result).includes(value!));
  const { rule, doubt } = result.columns[0]!;
  return `${typeof rule === 'string' ? rule : Object.keys(rule)[0]}${doubt === undefined ? '' : '?'}`;
}

test('personal columns are masked by name, type or content, and guesses are flagged', () => {
  const cases: readonly (readonly [string, ...Parameters<typeof suggested>])[] = [
    ['email', 'users.billingEmail', 'varchar'],
    ['email', 'orders.c7', 'text', { sample: ['ann@shop.test', 'bob@shop.test'] }],
    ['email', 'orders.c8', 'text', { isArray: true, sample: ['{ann@shop.test,bob@shop.test}'] }],
    ['name', 'customers.name', 'text'],
    ['text?', 'products.name', 'text'],
    ['address', 'orders.addressLine2', 'text'],
    ['ip', 'users.last_sign_in_ip', 'varchar'],
    ['hash', 'users.encrypted_password', 'text'],
    ['hash', 'users.ssn', 'text'],
    ['hash?', 'users.latitude', 'float8'],
    ['hash?', 'users.home_tile', 'int8'],
    ['keep?', 'positions.lock', 'bpchar', { lengthMax: 1, isUnique: true }],
    ['shift', 'users.date_of_birth', 'date'],
    ['json?', 'users.settings', 'jsonb'],
    ['text?', 'orders.status', 'text', { sample: ['ask ann@shop.test about it'] }],
    ['hash?', 'orders.slug', 'text', { isUnique: true }],
    ['null', 'posts.search', 'tsvector'],
    ['null?', 'users.gender', 'text'],
    ['keep', 'orders.status', 'text', { sample: ['paid'] }],
    ['text?', 'users.email_status', 'text'],
    ['text?', 'orders.ship_to', 'text', { sample: Array.from({ length: 50 }, () => 'unknown') }],
    ['null?', 'users.age', 'int4'],
    ['null', '_prisma_migrations.logs', 'text'],
    ['email', 'migrations.email', 'text'],
    ['text?', 'user_migrations.name', 'text'],
    ['keep', 'SequelizeMeta.name', 'text'],
    ['keep', '__EFMigrationsHistory.MigrationId', 'text'],
    ['text?', 'orders.c9', 'text', { sample: Array.from({ length: 30 }, (_, n) => `box${n % 2}`) }],
    ['keep', 'orders.mood', 'mood', { isEnum: true }],
    ['keep', 'orders.created_at', 'timestamptz'],
    ['keep', 'orders.email', 'text', { references: [{ schema: 'public', table: 'users', column: 'email' }] }],
    ['keep', '_prisma_migrations.checksum', 'text'],
    ['null?', 'shops.place', 'point', { usableKinds: [] }],
  ];
  assert.deepEqual(
    cases.map(([, ...column]) => `${column[0]} ${suggested(...column)}`),
    cases.map(([expected, place]) => `${place} ${expected}`),
  );
});
