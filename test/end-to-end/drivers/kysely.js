import assert from 'node:assert/strict';
import { Kysely, PostgresDialect, sql } from 'kysely';
import { Migrator } from 'kysely/migration';
import { Pool } from 'pg';
import Cursor from 'pg-cursor';

const migrations = {
  '1-people': {
    up: (db) =>
      db.schema
        .createTable('people')
        .addColumn('id', 'integer', (column) => column.primaryKey().generatedAlwaysAsIdentity())
        .addColumn('name', 'text', (column) => column.notNull().unique())
        .execute(),
    down: (db) => db.schema.dropTable('people').execute(),
  },
  '2-pets': {
    up: (db) =>
      db.schema
        .createTable('pets')
        .addColumn('owner', 'integer', (column) => column.references('people.id').onDelete('cascade'))
        .addColumn('name', 'text')
        .execute(),
    down: (db) => db.schema.dropTable('pets').execute(),
  },
};

export const tests = {
  async 'Kysely runs migrations up and down, transactions and streaming queries'(connectionString) {
    const db = new Kysely({ dialect: new PostgresDialect({ pool: new Pool({ connectionString }), cursor: Cursor }) });
    const migrator = new Migrator({ db, provider: { getMigrations: () => Promise.resolve(migrations) } });
    // Migrate twice concurrently, as when several instances of an application start at once.
    const results = await Promise.all([migrator.migrateToLatest(), migrator.migrateToLatest()]);
    assert.deepEqual(
      results.flatMap(({ error, results: done }) => error ?? done.map(({ status }) => status)),
      ['Success', 'Success'],
    );
    const names = Array.from({ length: 500 }, (_, i) => ({ name: `person ${i}` }));
    const ids = await db.insertInto('people').values(names).returning('id').execute();
    await db.transaction().execute(async (tx) => {
      await tx
        .insertInto('pets')
        .values(ids.map(({ id }) => ({ owner: id, name: 'cat' })))
        .execute();
    });
    const tx = await db.startTransaction().setIsolationLevel('repeatable read').execute();
    const inner = await tx.savepoint('before').execute();
    await assert.rejects(inner.insertInto('people').values({ name: 'person 1' }).execute(), { code: '23505' });
    await inner.rollbackToSavepoint('before').execute();
    await tx.deleteFrom('people').execute();
    await tx.rollback().execute();
    let count = 0;
    for await (const { cats } of db
      .selectFrom('people')
      .innerJoin('pets', 'owner', 'id')
      .select(sql`count(*) OVER ()`.as('cats'))
      .stream(50)) {
      count++;
      assert.equal(cats, '500');
    }
    assert.equal(count, 500);
    // Filter by schema, because introspection also lists a view in Strata's own schema.
    const tables = async () => (await db.introspection.getTables()).filter(({ schema }) => schema === 'public');
    assert.deepEqual((await tables()).map(({ name }) => name).sort(), ['people', 'pets']);
    assert.equal((await migrator.migrateDown()).error, undefined);
    assert.equal((await tables()).length, 1);
    await db.destroy();
  },

  async 'Kysely can cancel a query through SQL'(connectionString) {
    const db = new Kysely({ dialect: new PostgresDialect({ pool: new Pool({ connectionString }) }) });
    const asleep = sql`SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'`;
    const givenUp = new AbortController();
    const slow = sql`SELECT pg_sleep(1000)`.execute(db, {
      signal: givenUp.signal,
      inflightQueryAbortStrategy: 'cancel query',
    });
    const rejected = assert.rejects(slow);
    while ((await asleep.execute(db)).rows.length === 0);
    givenUp.abort();
    await rejected;
    while ((await asleep.execute(db)).rows.length > 0);
    await db.destroy();
  },
};
