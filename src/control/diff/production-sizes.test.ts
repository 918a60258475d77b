import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { MaskRules } from '../../api/masks/rules.ts';
import { withSizes } from './production-sizes.ts';

test('a rehearsal cannot judge a table whose values or rows differ, also through a foreign key', () => {
  const references = { kept: [], masked: [], filtered: [], child: ['masked'], part: ['filtered'], leaf: ['kept'] };
  const names = Object.keys(references);
  const tables = Object.entries(references).map(
    ([name, referenced]) =>
      [name, { names: ['public', name], columns: ['a'], references: referenced, bytes: 8192 }] as const,
  );
  const rules = names.map((name) => {
    const rule = { kind: name === 'masked' ? 'null' : 'keep' } as const;
    return { schema: 'public', name, columns: [{ name: 'a', rule }] };
  });
  const filters = [{ schema: 'public', name: 'filtered', condition: 'a > 0' }];
  const masks: MaskRules = { databases: [{ name: 'db', tables: rules, filters }] };
  const unjudged = (dependsOnValues: boolean) => {
    const table = { database: 'db', bytes: 8192, is_unlogged: false, depends_on_values: dependsOnValues };
    const times = { duration_ms: 0, storage_wait_ms: 0, longest_lock_ms: 0 };
    const read = [...names, 'renamed'].map((name) => ({ ...table, name }));
    const recording = { ...times, statement_count: 0, statements: [], notes: [], read_tables: read };
    return withSizes(recording, new Map([['db', Object.fromEntries(tables)]]), masks).unjudged;
  };
  assert.match(unjudged(true)!.join(), /^The rows of masked, filtered, child, part, renamed are masked/);
  assert.equal(unjudged(false), undefined);
});
