import assert from 'node:assert/strict';
import { test } from 'node:test';
import { bodiesUsing, type Name } from './function-bodies.ts';

function matching(kind: Name['kind'], name: string, texts: readonly string[]): string[] {
  const bodies = texts.map((body, oid) => ({ oid, schema: 'app', name: 'caller', body }));
  return bodiesUsing(bodies, { kind, schema: 'app', name }).map(({ body }) => body);
}

test('a function body depends on each function that it calls, unless another schema is named', () => {
  const calls = [
    'f(1)',
    'F (1)',
    '"f"(1)',
    'app.f(1)',
    '"app" . f /* a */ (1)',
    '-- ends.\nf(1)',
    `EXECUTE 'f(1)'`,
    'r.f',
  ];
  const others = ['f + 1', 'other.f(1)', 'other."f"(1)', 'my_app.f(1)', 'of(1)', 'f2(1)'];
  assert.deepEqual(matching('function', 'f', [...calls, ...others]), calls);
  assert.deepEqual(matching('function', 'a"(b', ['"a""(b"(1)', 'ab(1)']), ['"a""(b"(1)']);
});

test('a function body depends on a table named after FROM, JOIN or TABLE, or in a FROM list', () => {
  const reads = ['FROM t', 'from"t"', 'JOIN app.t', 'FROM u,\n t', 'FROM (t JOIN u)', 'FROM -- a\n ONLY t', 'TABLE t'];
  const others = ['SELECT a, t', 'FROM unnest(t)', 'FROM other.t', 'FROM u; RETURN concat(a, t)', 'FROM t2'];
  assert.deepEqual(matching('relation', 't', [...reads, ...others]), reads);
});
