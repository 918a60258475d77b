import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { ObjectDifference } from '../../../api/v2/diffs.ts';
import { matchSchemas } from './schema-match.ts';

const object = { kind: 'type', name: 't' };
const changed = (before: unknown, after: unknown): ObjectDifference[] => [
  { ...object, change: 'changed', before: { values: before }, after: { values: after } },
];

function match(...lists: [requested: ObjectDifference[], made: ObjectDifference[], remaining: ObjectDifference[]]) {
  const [requested, made, remaining] = lists.map((objects) => [{ name: 'db', notes: [], objects }]);
  return matchSchemas({ requested: requested!, made: made!, remaining: remaining! });
}

test('a script may omit a change that the target already has', () => {
  assert.deepEqual(match(changed(1, 2), [], []).problems, []);
  assert.deepEqual(match(changed(1, 2), [], changed(2, 1)).problems, [
    'type t has values 1 after the script, but values 2 in the source',
  ]);
});

test('a script must not drop what only the target has', () => {
  assert.deepEqual(match([], [{ ...object, change: 'removed', before: {} }], []).problems, [
    'the script drops type t, but the source does not',
  ]);
});

test('newer enum labels of the target are accepted, and an overwritten value is noted', () => {
  const labels = match(changed([], ['a']), changed(['b'], ['b', 'a']), changed(['a'], ['b', 'a']));
  assert.deepEqual(labels, { problems: [], notes: [] });
  assert.match(match(changed(1, 2), changed(3, 2), []).notes.join(), /no newer change is overwritten/);
});

test('a script that drops and adds a column which the source has renamed gets a warning', () => {
  const column = { kind: 'column', schema_name: 'public', on: { kind: 'table', name: 't' } };
  const renamed: ObjectDifference[] = [{ ...column, change: 'renamed', name: 'years', former_name: 'age' }];
  const replaced: ObjectDifference[] = [
    { ...column, change: 'removed', name: 'age', before: { type: 'integer' } },
    { ...column, change: 'added', name: 'years', after: { type: 'integer' } },
  ];
  assert.match(match(renamed, replaced, []).notes.join(), /column public.t.years by a rename, but the script creates/);
  assert.deepEqual(match(renamed, renamed, []), { problems: [], notes: [] });
});

test('a new column type gets a warning only if it can need a conversion that the script does not state', () => {
  for (const [from, to, sql, count] of [
    ['integer', 'bigint', 'ALTER TABLE "t" ALTER COLUMN "c" TYPE bigint', 0],
    ['numeric(8,2)', 'numeric(12,2)', 'ALTER TABLE "t" ALTER COLUMN "c" SET DATA TYPE DECIMAL(12,2)', 0],
    ['character varying(9)', 'uuid', 'ALTER TABLE "t" ALTER COLUMN "c" TYPE uuid USING "c"::uuid', 0],
    ['integer', 'numeric(9,2)', 'alter table t alter C type numeric(9, 2) using c / 100.0', 0],
    ['numeric(8,2)', 'bigint', 'ALTER TABLE t ALTER c TYPE bigint, ALTER d TYPE bigint USING d * 100', 1],
    ['timestamp without time zone', 'timestamp with time zone', 'ALTER TABLE "t" ALTER COLUMN "c" TYPE timestamptz', 1],
  ] as const) {
    const column = {
      kind: 'column',
      name: 'c',
      change: 'changed',
      before: { type: from },
      after: { type: to },
    } as const;
    const changes = [{ name: 'db', notes: [], objects: [column] }];
    const { notes } = matchSchemas({ requested: changes, made: changes, remaining: [], statements: [{ sql }] });
    assert.equal(notes.length, count, sql);
  }
});
