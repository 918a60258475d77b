import assert from 'node:assert/strict';
import { DatabaseSync } from 'node:sqlite';
import { test } from 'node:test';
import { compile, db, lit, type Parameter, prepared } from './query.ts';
import { SqliteStatements } from './sqlite-statements.ts';
import { STATEMENTS_MAX } from './metadata-database.ts';

test('a prepared query is built once and binds each parameter wherever it is used', () => {
  let buildCount = 0;
  const query = prepared((name: Parameter<string>, since: Parameter<number>) => {
    buildCount++;
    return db
      .selectFrom('branches')
      .select('id')
      .where('created_at', '>', since)
      .where('state', '=', lit('ready'))
      .where('project_id', '=', 'shop')
      .where((eb) => eb('name', '=', name).or('id', '=', name));
  });
  const [first, second] = [query('main', 1), query('dev', 2)];
  const sql =
    `select "id" from "branches" where "created_at" > ? and "state" = 'ready' and "project_id" = ? and ("name" = ? ` +
    'or "id" = ?)';
  assert.deepEqual(compile(first), [sql, [1, 'shop', 'main', 'main']]);
  assert.deepEqual(compile(second), [sql, [2, 'shop', 'dev', 'dev']]);
  assert.equal(buildCount, 1);
});

test('a query that is executed without a database fails instead of doing nothing', async () => {
  await assert.rejects(db.deleteFrom('settings').execute(), /cannot execute itself/);
});

test('SQLite statements are reused from a cache of bounded size', () => {
  using database = new DatabaseSync(':memory:');
  const statements = new SqliteStatements(database);
  const first = statements.prepare('SELECT 0');
  for (let number = 1; number < STATEMENTS_MAX; number++) statements.prepare(`SELECT ${number}`);
  assert.equal(statements.prepare('SELECT 0'), first);
  for (let number = 1; number <= STATEMENTS_MAX; number++) statements.prepare(`SELECT ${number}`);
  assert.notEqual(statements.prepare('SELECT 0'), first);
});
