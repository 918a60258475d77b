import assert from 'node:assert/strict';
import knex from 'knex';

const migrations = {
  '1_parts': {
    up: (db) => db.schema.createTable('parts', (table) => table.increments().comment('x')),
    down: (db) => db.schema.dropTable('parts'),
  },
  '2_name': {
    up: (db) => db.schema.alterTable('parts', (table) => table.string('name').unique()),
    down: (db) => db.schema.alterTable('parts', (table) => table.dropColumn('name')),
  },
};
const migrationSource = {
  getMigrations: () => Promise.resolve(Object.keys(migrations)),
  getMigrationName: (name) => name,
  getMigration: (name) => Promise.resolve(migrations[name]),
};

export const tests = {
  async 'Knex runs migrations up and down, and transactions'(connection) {
    const db = knex({ client: 'pg', connection, migrations: { migrationSource } });
    assert.deepEqual(await db.migrate.latest(), [1, ['1_parts', '2_name']]);
    await db.batchInsert(
      'parts',
      Array.from({ length: 2_000 }, (_, i) => ({ name: `part ${i}` })),
      500,
    );
    await assert.rejects(
      db.transaction(async (tx) => {
        await tx('parts').delete();
        await tx('parts').insert([{ name: 'x' }, { name: 'x' }]);
      }),
      { code: '23505' },
    );
    assert.deepEqual(await db('parts').count(), [{ count: '2000' }]);
    await db.migrate.rollback();
    assert.equal(await db.schema.hasTable('parts'), false);
    await db.destroy();
  },

  async 'Knex can cancel a query through SQL'(connection) {
    const db = knex({ client: 'pg', connection });
    const slow = db.raw('SELECT pg_sleep(1000)').timeout(200, { cancel: true });
    await assert.rejects(slow, { name: 'KnexTimeoutError' });
    while ((await db.raw("SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'")).rowCount > 0);
    await db.destroy();
  },
};
