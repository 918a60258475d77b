import assert from 'node:assert/strict';
import { test } from 'node:test';
import { statementsOf } from './statements.ts';

test('semicolons in strings, comments and function bodies do not end a statement', () => {
  const body = 'CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT 1; SELECT 2; END;';
  const text = `SELECT ';' AS "a;b"; -- no; more\n/* x; */ SELECT $q$;$q$\n;${body} SELECT :name`;
  assert.deepEqual(statementsOf(text), [`SELECT ';' AS "a;b";`, '/* x; */ SELECT $q$;$q$\n;', body, 'SELECT :name']);
  assert.deepEqual(statementsOf(' ;; -- nothing\n'), []);
});

test('a psql backslash command is rejected by name', () => {
  assert.throws(() => statementsOf('SELECT 1;\n\\dt orders'), { message: /^\\dt is a command of psql/ });
});
