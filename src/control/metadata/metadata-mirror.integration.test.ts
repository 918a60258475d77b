/** Tests that the in-memory mirror of the metadata and the Postgres server always hold the same rows. */
import assert from 'node:assert/strict';
import { after, before, test, type TestContext } from 'node:test';
import * as fc from 'fast-check';
import type { Client } from 'pg';
import { rounds, scaled } from '../../../test/extent.ts';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { makeSchemas, openPostgres } from '../../../test/open-metadata.ts';
import type { Parameters } from './metadata-database.ts';
import { types } from './postgres-pipeline.ts';

const SCHEMA = `
  CREATE TABLE parents (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT NOT NULL UNIQUE, size REAL) STRICT;
  CREATE TABLE children (
    parent_id INTEGER NOT NULL REFERENCES parents (id) ON DELETE CASCADE, name TEXT NOT NULL, data BLOB,
    PRIMARY KEY (parent_id, name)) STRICT;
  CREATE TABLE keyless (name TEXT, n INTEGER) STRICT;
  CREATE TABLE audit_notes (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT NOT NULL) STRICT;`;

const server = new VanillaPostgres(17);
const url = () => `postgres://postgres@/postgres?host=${encodeURIComponent(server.socketDir)}`;
let admin: Client;
let schemas: string[];

before(async () => {
  await server.initdb();
  await server.start();
  admin = await server.connect();
  schemas = await makeSchemas(url(), 5);
});
after(() => server[Symbol.asyncDispose]());

async function open(context: TestContext, schema = schemas.pop()!) {
  const database = openPostgres(url(), schema);
  context.after(() => database.close());
  database.migrate([SCHEMA]);
  await admin.query(`SET search_path = ${schema}`);
  return { database, schema };
}

const stored = async (text: string): Promise<unknown[]> => (await admin.query({ text, types })).rows;
const textOf = (rows: readonly unknown[]): string[] =>
  rows
    .map((row) => Object.values(row as object).map((value) => (value instanceof Uint8Array ? [...value] : value)))
    .map((values) => JSON.stringify(values))
    .toSorted();

test('random transactions leave the same rows in the mirror and on the server', scaled(), async (context) => {
  const { database } = await open(context);
  const name = fc.constantFrom('a', 'b', '', "it's ?", '\\x00', '🙂', '\ud800');
  const size = fc.option(fc.double({ noNaN: true, min: 1e-300, max: 1e300 }));
  const statement = (sql: string, ...values: fc.Arbitrary<Parameters[number]>[]) =>
    fc.tuple(fc.constant(sql), fc.tuple(...values));
  const statements = fc.oneof(
    statement('INSERT INTO parents (name, size) VALUES (?, ?)', name, size),
    statement('INSERT INTO parents (name) VALUES (?) ON CONFLICT (name) DO UPDATE SET size = parents.size / 3', name),
    statement('INSERT INTO children SELECT id, ?, ? FROM parents', name, fc.option(fc.uint8Array({ minLength: 1 }))),
    statement('UPDATE children SET name = ? WHERE name = ?', name, name),
    statement('UPDATE parents SET name = ? WHERE name = ?', name, name),
    statement('DELETE FROM parents WHERE name = ?', name),
    statement('INSERT INTO keyless VALUES (?1, ?2), (?1, ?2)', fc.option(name), fc.option(fc.maxSafeInteger())),
    statement('UPDATE keyless SET n = 1 WHERE name = ?', name),
    statement('DELETE FROM keyless WHERE name = ? OR name IS NULL', name),
    statement('INSERT INTO audit_notes (name) SELECT name FROM parents'),
  );
  const property = fc.property(fc.array(statements), fc.boolean(), async (transaction, commits) => {
    database.begin();
    for (const [sql, parameters] of transaction) {
      try {
        database.run(sql, parameters);
      } catch (error) {
        assert.match(String(error), /UNIQUE constraint failed/);
      }
    }
    if (commits) database.commit();
    else database.rollback();
    for (const sql of ['parents', 'children', 'keyless'].map((table) => `SELECT * FROM ${table}`)) {
      assert.deepEqual(textOf(database.all(sql, [])), textOf(await stored(sql)));
    }
  });
  await fc.assert(property, { numRuns: rounds(150, 5000), endOnFailure: true });
});

test('a transaction that the server rejects leaves nothing in the mirror', async (context) => {
  const { database } = await open(context);
  await admin.query(`ALTER TABLE parents ADD CHECK (name <> 'bad')`);
  database.begin();
  for (const name of ['good', 'bad']) database.write('INSERT INTO parents (name) VALUES (?)', [name]);
  assert.throws(() => database.all('SELECT * FROM audit_notes', []), /violates check constraint/);
  assert.throws(() => database.commit(), /transaction is aborted/);
  database.rollback();
  assert.throws(() => database.write("INSERT INTO parents (name) VALUES ('bad')", []), /violates check constraint/);
  database.write("INSERT INTO parents (name) VALUES ('later')", []);
  assert.deepEqual(textOf(database.all('SELECT name FROM parents', [])), ['["later"]']);
  assert.deepEqual(await stored('SELECT name FROM parents'), [{ name: 'later' }]);
});

test('neither Postgres nor a reopened metadata mirror reuses the ID of a deleted row', async (context) => {
  const { database, schema } = await open(context);
  database.write("INSERT INTO parents (name) VALUES ('a'), ('b')", []);
  database.write('DELETE FROM parents', []);
  database.close();
  assert.deepEqual(await stored("INSERT INTO parents (name) VALUES ('c') RETURNING id"), [{ id: 3 }]);
  await admin.query('DELETE FROM parents');
  const next = (await open(context, schema)).database;
  assert.deepEqual(textOf(next.all("INSERT INTO parents (name) VALUES ('d') RETURNING id", [])), ['[4]']);
});

test('a mirror preserves the columns that a newer release has added', async (context) => {
  const { database, schema } = await open(context);
  database.migrate([SCHEMA, "ALTER TABLE parents ADD COLUMN color TEXT NOT NULL DEFAULT 'red'"]);
  database.write("INSERT INTO parents (name, color) VALUES ('a', 'blue')", []);
  database.close();
  const older = (await open(context, schema)).database;
  older.write('UPDATE parents SET size = 1', []);
  older.write("INSERT INTO parents (name) VALUES ('b')", []);
  assert.deepEqual(textOf(await stored('SELECT size, color FROM parents')), ['[1,"blue"]', '[null,"red"]']);
});

test("tables outside the mirror are read from Postgres, and see the transaction's earlier writes", async (context) => {
  const { database } = await open(context);
  await admin.query("INSERT INTO audit_notes (name) VALUES ('a')");
  database.begin();
  database.write("INSERT INTO parents (name) VALUES ('a')", []);
  database.write("INSERT INTO audit_notes (name) VALUES ('a')", []);
  assert.deepEqual(database.all('SELECT count(*) AS n FROM audit_notes JOIN parents USING (name)', []), [{ n: 2 }]);
  database.rollback();
  assert.equal(database.run('DELETE FROM audit_notes', []), 1);
  assert.throws(() => database.run('INSERT INTO keyless SELECT name, id FROM audit_notes', []), /no history table/);
});
