import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { ColumnPlan, TablePlan } from './mask-plan.ts';
import { isRelaxed } from './rule-changes.ts';

test('a change to keep hides nothing, unless the SQL of the old rule reads a column that is still masked', () => {
  const columns = ['kind', 'title', 'text', 'lower', 'Pin'].map((name) => ({
    column: { name },
    rule: { kind: name === 'kind' ? 'keep' : 'hash' },
  }));
  const plan = {
    table: { name: 'views', columns: columns.map(({ column }) => column) },
    columns,
  } as unknown as TablePlan;
  const relaxes = (expression: string): boolean =>
    isRelaxed({ rule: { kind: 'sql', expression } } as ColumnPlan, { kind: 'keep' }, plan, plan);
  const own = [
    ...[`kind ~ '^(form|title)$'`, `kind IN ('it''s', 'views')`, `kind = E'\\' title'`, 'kind = $a$title$a$'],
    ...['lower(kind::text)', 'kind -- not the title', 'views.KIND'],
  ];
  const others = [
    ...['TITLE', '"Pin"', 'views.title', 'to_jsonb(views)', 'concat(views.*, kind)', 'views.summary'],
    ...[`'\\' || title || ''`, `kind /* ' */ || title || ''`, `E'a'\n'\\'' || title || ''`, "$ü$'$ü$ || title || ''"],
  ];
  assert.deepEqual([...own, ...others].filter(relaxes), own);
});
