import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type StatementTraits, traitsOf } from './statement-traits.ts';

const of = (text: string): StatementTraits => traitsOf(Buffer.from(text));

test("the pool's SQL scan cache ignores numeric literals, but not digits in names", () => {
  const first = of('SELECT abalance FROM accounts WHERE aid = 1');
  assert.equal(of('SELECT abalance FROM accounts WHERE aid = 23456'), first);
  const message = Buffer.from('Q....SELECT abalance FROM accounts WHERE aid = 789\0');
  assert.equal(traitsOf(message, 5, message.length - 1), first);
  assert.notEqual(of('SELECT md5(name) FROM t'), of('SELECT md6(name) FROM t'));
  assert.notEqual(of('SELECT a FROM t1'), of('SELECT a FROM t2'));
});

test('the SQL scanner finds a COMMIT after another statement, but not inside a string', () => {
  assert.equal(of('SELECT 1; COMMIT').endsTransaction, true);
  assert.equal(of(`SELECT '; COMMIT' AS text`).endsTransaction, false);
});

test('a line comment ends at a carriage return, as in Postgres', () => {
  assert.equal(of('SELECT 1 -- one\r; INSERT INTO t VALUES (1)').writes, true);
  assert.equal(of('SELECT 1 -- one; INSERT INTO t VALUES (1)').writes, false);
});

test('statements that obviously write are distinguished from reads', () => {
  for (const text of [
    '/* by the application */ insert into t VALUES (1)',
    'SELECT 1; DELETE FROM t',
    'WITH gone AS (DELETE FROM t RETURNING n) SELECT * FROM gone',
    'SELECT * FROM t FOR NO KEY UPDATE',
    'SELECT * INTO u FROM t',
    'COPY t (n) FROM STDIN',
    'BEGIN ISOLATION LEVEL SERIALIZABLE, READ WRITE',
  ]) {
    assert.equal(of(text).writes, true, text);
  }
  for (const text of [
    `SELECT 'insert into t'`,
    'COPY t TO STDOUT',
    'BEGIN',
    'EXPLAIN DELETE FROM t',
    'FETCH 1 FROM c',
  ]) {
    assert.equal(of(text).writes, false, text);
  }
});
