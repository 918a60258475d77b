import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { ReviewedTable } from '../../api/masker/masker.ts';
import { withDecisions } from './inspection.ts';
import { markRenamed } from './renamed-columns.ts';

/** Each text is a table's name and its columns, in the order of their creation. A star marks a masked column. */
function tablesOf(...texts: string[]): ReviewedTable[] {
  return texts.map((text, oid) => {
    const [name, ...names] = text.split(' ');
    const columns = names.map((each, number) => ({
      name: each.replace('*', ''),
      number,
      isHidden: each.endsWith('*'),
    }));
    return { databaseOid: 1, database: 'app', schema: 'public', name: name!, oid, partitionOids: [], columns };
  });
}

/** Returns the columns that need acceptance, if a draft keeps all. */
function marked(...texts: string[]): string[] {
  const present = tablesOf(...texts);
  const drafted = present.map((table) => ({
    ...table,
    columns: table.columns.map(({ name }) => ({ name, type: 'text', rule: 'keep' })),
  }));
  const { tables } = withDecisions(markRenamed(drafted, tablesOf('users id tier* plan', 'tags id'), present));
  return tables.flatMap(({ name, columns }) =>
    columns.flatMap((each) => (each.rule === 'keep' ? [] : `${name}.${each.name}`)),
  );
}

test('a draft marks a kept column that may be a masked one under another name', () => {
  assert.deepEqual(marked('users id level plan', 'tags id'), ['users.level']);
  assert.deepEqual(marked('users id level plan tier', 'tags id'), ['users.level']);
  assert.deepEqual(marked('users id plan moved', 'tags id'), ['users.moved']);
  assert.deepEqual(marked('people id tier plan', 'tags id'), ['people.tier']);
  assert.deepEqual(marked('people id level plan', 'tags id', 'users id tier plan'), ['people.level']);
});

test('a draft marks neither added columns and tables, nor renamed ones that were kept', () => {
  assert.deepEqual(marked('users id tier plan added', 'tags id', 'notes id tier'), []);
  assert.deepEqual(marked('users id tier offer', 'labels key'), []);
});
