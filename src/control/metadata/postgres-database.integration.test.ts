/**
 * Tests that the metadata database behaves the same in Postgres as in SQLite, and that the control plane keeps working
 * after losing its connection to Postgres.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { after, before, test } from 'node:test';
import { Worker } from 'node:worker_threads';
import type { Client } from 'pg';
import { MARK, MOMENTS, type Relay } from '../../../test/cutting-relay.ts';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { makeSchemas, openPostgres } from '../../../test/open-metadata.ts';
import { rawSql } from '../../../test/raw-sql.ts';
import { MIGRATIONS } from './migrations/schema.ts';
import { Metadata } from './metadata.ts';

/** The oldest version of the metadata schema that could be stored in Postgres. */
const FIRST_VERSION = 26;

let server: VanillaPostgres;
let directory: string;
let admin: Client;
let schemas: string[];
const urlOf = (socketDir: string): string => `postgres://postgres@/postgres?host=${encodeURIComponent(socketDir)}`;

before(async () => {
  directory = mkdtempSync(join(tmpdir(), 'strata-state-'));
  server = new VanillaPostgres(17);
  await server.initdb();
  await server.start();
  admin = await server.connect();
  schemas = await makeSchemas(urlOf(server.socketDir), 11);
});
after(async () => {
  await server[Symbol.asyncDispose]();
  rmSync(directory, { recursive: true });
});

function open(schema: string, onLost?: (reason: string) => void, socketDir = server.socketDir) {
  const database = openPostgres(urlOf(socketDir), schema, onLost);
  return { database, metadata: new Metadata(database, join(directory, schema)) };
}

/** Gives rows the usual prototype, which those from SQLite lack. */
const plain = (values: readonly unknown[]) => values.map((row) => (typeof row === 'object' ? { ...row } : row));

/** Returns the columns, constraints and indexes of a schema, as Postgres describes them. */
async function definitionsOf(schema: string): Promise<unknown[]> {
  const sql = `SELECT table_name, string_agg(concat_ws(' ', column_name, data_type, collation_name, is_nullable,
      column_default, is_identity), ', ' ORDER BY column_name)
      FROM information_schema.columns WHERE table_schema = $1 GROUP BY 1
    UNION ALL SELECT conrelid::regclass::text, conname || ' ' || pg_get_constraintdef(oid) FROM pg_constraint
      WHERE connamespace = $1::regnamespace
    UNION ALL SELECT tablename, indexdef FROM pg_indexes WHERE schemaname = $1 ORDER BY 1, 2`;
  const { rows } = await admin.query({ text: sql, values: [schema], rowMode: 'array' });
  return rows.map((row) => (row as string[]).map((text) => text.replaceAll(`${schema}.`, '')));
}

test('the metadata schema has the same tables, columns and constraints in Postgres and SQLite', async () => {
  const schema = schemas.pop()!;
  open(schema).metadata.close();
  const sqlite = new DatabaseSync(':memory:');
  for (const migration of MIGRATIONS) sqlite.exec(migration);
  const columnsOf = `SELECT t.name || '.' || c.name AS name, CASE c.type WHEN 'TEXT' THEN 'text'
      WHEN 'INTEGER' THEN 'bigint' WHEN 'REAL' THEN 'double precision' ELSE 'bytea' END AS type,
      c."notnull" OR c.pk > 0 AS required, c.pk AS key, iif(c.dflt_value IS NULL, 0, 1) AS has_default
    FROM pragma_table_list AS t, pragma_table_info(t.name) AS c WHERE t.schema = 'main' AND t.name NOT LIKE 'sqlite_%'
      ORDER BY 1`;
  const { rows } = await admin.query(
    `SELECT table_name || '.' || column_name AS name, data_type AS type, (is_nullable = 'NO')::int AS required,
        coalesce((SELECT array_position(conkey, ordinal_position::int2) FROM pg_constraint WHERE contype = 'p'
          AND conrelid = (table_schema || '.' || table_name)::regclass), 0) AS key,
        (column_default IS NOT NULL)::int AS has_default
      FROM information_schema.columns WHERE table_schema = $1 AND table_name <> 'state_holder'
        ORDER BY (table_name || '.' || column_name) COLLATE "C"`,
    [schema],
  );
  assert.deepEqual(
    rows,
    sqlite
      .prepare(columnsOf)
      .all()
      .map((row) => ({ ...row })),
  );
  const counted = `SELECT (SELECT count(*) FROM pragma_table_list AS t, pragma_foreign_key_list(t.name)) AS f,
    (SELECT count(*) FROM pragma_table_list AS t, pragma_index_list(t.name) AS i WHERE t.schema = 'main' AND i."unique"
      AND i.origin <> 'pk') AS u,
    (SELECT count(*) FROM pragma_table_list AS t, pragma_index_list(t.name) AS i WHERE t.schema = 'main'
      AND NOT i."unique") AS i,
    (SELECT sum((length(sql) - length(replace(sql, 'CHECK (', ''))) / length('CHECK (')) FROM sqlite_schema) AS c`;
  const { rows: counts } = await admin.query(
    `SELECT (SELECT count(*) FROM pg_constraint WHERE connamespace = n AND contype = 'f')::int AS f,
      (SELECT count(*) FROM pg_index JOIN pg_class ON oid = indexrelid WHERE relnamespace = n AND indisunique
        AND NOT indisprimary)::int AS u,
      (SELECT count(*) FROM pg_index JOIN pg_class ON oid = indexrelid WHERE relnamespace = n AND NOT indisunique)::int
        AS i,
      (SELECT count(*) FROM pg_constraint WHERE connamespace = n AND contype = 'c')::int AS c
        FROM (SELECT $1::regnamespace AS n) AS it`,
    [schema],
  );
  assert.deepEqual(counts[0], { ...sqlite.prepare(counted).get() });
  sqlite.close();
});

test("an old metadata schema is backed up to a file, then migrated to match a new database's", async () => {
  const [earlier, fresh] = [schemas.pop()!, schemas.pop()!];
  open(fresh).metadata.close();
  const more =
    'ALTER TABLE settings ADD COLUMN size REAL; CREATE TABLE notes (id INTEGER PRIMARY KEY AUTOINCREMENT, ' +
    'text TEXT NOT NULL) STRICT;';
  const first = openPostgres(urlOf(server.socketDir), earlier);
  first.migrate(MIGRATIONS.slice(0, FIRST_VERSION));
  first.run("INSERT INTO settings VALUES ('kept', 'yes')", []);
  first.close();
  const { database, metadata } = open(earlier);
  assert.deepEqual(await definitionsOf(earlier), await definitionsOf(fresh));
  // Copy the metadata once before the migration, so that statements are prepared for the old schema. This tests that
  // they do not break the copy after the migration.
  database.copyTo(join(directory, 'copy'), MIGRATIONS);
  database.migrate([...MIGRATIONS, more]);
  assert.equal(database.version, MIGRATIONS.length + 1);
  database.run('INSERT INTO notes (text) VALUES (?)', ['first']);
  assert.deepEqual(plain(database.all('SELECT * FROM notes', [])), [{ id: 1, text: 'first' }]);
  database.copyTo(join(directory, 'copy'), [...MIGRATIONS, more]);
  const copy = new DatabaseSync(join(directory, 'copy'));
  assert.deepEqual({ ...copy.prepare('SELECT * FROM settings').get() }, { name: 'kept', value: 'yes', size: null });
  assert.deepEqual({ ...copy.prepare('PRAGMA user_version').get() }, { user_version: MIGRATIONS.length + 1 });
  copy.close();
  metadata.close();
});

test('values round-trip through Postgres with the same types as in SQLite', () => {
  // Make each query run on the Postgres server instead of the in-memory SQLite mirror. To do so, it refers to the table
  // `operations`, which the mirror lacks.
  const settings = '(SELECT * FROM settings WHERE NOT EXISTS (SELECT 1 FROM operations)) AS settings';
  const ask = (metadata: Metadata) => {
    metadata.run(rawSql('INSERT INTO settings (name, value) VALUES (?2, ?1)', 'it’s ?', 'a'));
    return [
      metadata.get(rawSql(`SELECT name, value FROM ${settings} WHERE value = ? AND name <> '?'`, 'it’s ?')),
      metadata.get(
        rawSql(
          `SELECT count(*) AS count, sum(1) AS sum, 0.5 AS half, min(name) = 'a' AS is_a, NULL AS empty
            FROM ${settings}`,
        ),
      ),
      metadata.get(rawSql(`SELECT 1 FROM ${settings} WHERE name = ?`, 'b')),
      metadata.run(rawSql("UPDATE settings SET value = 'b' WHERE name = 'a'")),
    ];
  };
  const { metadata } = open(schemas.pop()!);
  const other = Metadata.open(join(directory, 'values'));
  assert.deepEqual(ask(metadata), plain(ask(other)));
  assert.throws(() => metadata.run(rawSql('INSERT INTO settings (name, value) VALUES (?, ?)', 'zero', 'a\0b')), {
    code: 'bad-request',
  });
  metadata.close();
  other.close();
});

test('a second platform cannot open the metadata database, and the error names the first', () => {
  const schema = schemas.pop()!;
  const { metadata } = open(schema);
  assert.throws(() => open(schema), {
    code: 'conflict',
    message: new RegExp(`process ${process.pid}\\) since 2`),
  });
  metadata.run(rawSql("INSERT INTO settings (name, value) VALUES ('a', 'b')"));
  metadata.close();
  open(schema).metadata.close();
});

test('a lost metadata database session is replaced, and each transaction commits exactly once', async () => {
  const moment = new Int32Array(new SharedArrayBuffer(4));
  const relay = new Worker(new URL('../../../test/cutting-relay.ts', import.meta.url), {
    workerData: { folder: directory, target: server.socketDir, moment } satisfies Relay,
  });
  await once(relay, 'message');
  const schema = schemas.pop()!;
  const { metadata } = open(schema, undefined, directory);
  const assertCount = async (count: number): Promise<void> => {
    const sql = "SELECT value FROM settings WHERE name = 'count'";
    assert.deepEqual(plain(metadata.all(rawSql(sql))), [{ value: String(count) }]);
    assert.deepEqual((await admin.query(sql.replace('FROM ', `FROM ${schema}.`))).rows, [{ value: String(count) }]);
    // Count the inserted rows too, to detect a transaction that was applied twice. The counter above cannot show that,
    // because the server receives the counter's new value and not the increment.
    assert.equal((await admin.query(`SELECT FROM ${schema}.ids_moves`)).rowCount, count / 2);
  };
  metadata.run(rawSql("INSERT INTO settings (name, value) VALUES ('count', '0'), ('mark', '')"));
  const add = (): void => {
    const next = `UPDATE settings SET value = CAST(CAST(value AS INTEGER) + 1 AS TEXT) WHERE name = 'count'`;
    metadata.transaction(() => {
      metadata.run(rawSql(next));
      metadata.insert('ids_moves', { timeline_id: 'a', lsn: 0, ids_ahead: 0 });
      // This query runs on the Postgres server, so it first sends the transaction's pending changes. If the session is
      // then lost, the new session must repeat those changes.
      metadata.all(rawSql('SELECT id FROM operations'));
      metadata.run(rawSql("UPDATE settings SET value = value || ? WHERE name = 'mark'", MARK));
    });
    metadata.run(rawSql(next));
  };
  let added = 0;
  for (const at of Object.values(MOMENTS)) {
    Atomics.store(moment, 0, at);
    add();
    added += 2;
    assert.equal(Atomics.load(moment, 0), MOMENTS.none, 'it came to the moment');
    await assertCount(added);
  }
  await server.stop('immediate');
  await server.start();
  admin = await server.connect();
  add();
  await assertCount(added + 2);
  metadata.close();
  await relay.terminate();
});

test('a platform is notified and stops writing if another took over its metadata database', async () => {
  const schema = schemas.pop()!;
  const lost = Promise.withResolvers<string>();
  const { metadata } = open(schema, lost.resolve);
  metadata.run(rawSql("INSERT INTO settings (name, value) VALUES ('a', 'b')"));
  // Simulate another platform that used the database while this one was disconnected.
  await admin.query(`UPDATE ${schema}.state_holder SET session = 'of another'`);
  await admin.query(
    'SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid() ' +
      `AND backend_type = 'client backend'`,
  );
  assert.match(await lost.promise, /another platform used the database/);
  assert.throws(() => metadata.run(rawSql('DELETE FROM settings')), { code: 'unavailable' });
  metadata.close();
  const { rows } = await admin.query(`SELECT name FROM ${schema}.settings`);
  assert.deepEqual(rows, [{ name: 'a' }]);
});

test("a spurious wake-up does not make a metadata query return another query's response", (context) => {
  const { database, metadata } = open(schemas.pop()!);
  context.after(() => metadata.close());
  context.mock.method(Atomics, 'wait').mock.mockImplementationOnce(() => 'ok' as const);
  assert.deepEqual(database.all('SELECT 1 AS n FROM pg_sleep(0.05)', []), [{ n: 1 }]);
  assert.deepEqual(database.all('SELECT 2 AS n FROM pg_sleep(0)', []), [{ n: 2 }]);
});
