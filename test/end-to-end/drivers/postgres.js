import assert from 'node:assert/strict';
import { Readable } from 'node:stream';
import { pipeline } from 'node:stream/promises';
import postgres from 'postgres';
import { withPassword } from './strings.js';

async function withSql(uri, use) {
  const sql = postgres(uri, { onnotice: () => {} });
  try {
    return await use(sql);
  } finally {
    await sql.end();
  }
}

export const tests = {
  'Postgres.js runs pipelined prepared statements and transactions with savepoints': (uri) =>
    withSql(uri, async (sql) => {
      await sql`CREATE TABLE js_items (id int PRIMARY KEY, body jsonb, tags text[])`;
      const items = Array.from({ length: 200 }, (_, id) => ({ id, body: { id }, tags: [`t${id}`] }));
      await sql`INSERT INTO js_items ${sql(items)}`;
      const found = await Promise.all(items.map(({ id }) => sql`SELECT * FROM js_items WHERE id = ${id}`));
      assert.deepEqual(
        found.map(([row]) => ({ ...row })),
        items,
      );
      const [, [{ count }]] = await sql.begin((tx) => [
        tx`INSERT INTO js_items (id) VALUES (1000)`,
        tx`SELECT count(*)::int FROM js_items`,
      ]);
      assert.equal(count, 201);
      await sql.begin(async (tx) => {
        await assert.rejects(
          tx.savepoint((inner) => inner`INSERT INTO js_items (id) VALUES (1)`),
          { code: '23505', constraint_name: 'js_items_pkey' },
        );
        await tx`DELETE FROM js_items WHERE id = 1000`;
      });
      await assert.rejects(
        sql.begin(async (tx) => {
          await tx`DELETE FROM js_items`;
          throw new Error('changed my mind');
        }),
        /changed my mind/,
      );
      assert.equal((await sql`SELECT id FROM js_items`).length, 200);
    }),

  'Postgres.js can use COPY in both directions, and cursors': (uri) =>
    withSql(uri, async (sql) => {
      await sql`CREATE TABLE js_copied (id int, text text)`;
      const lines = Array.from({ length: 20_000 }, (_, id) => `${id}\t${'x'.repeat(id % 100)}\n`);
      await pipeline(Readable.from(lines), await sql`COPY js_copied FROM STDIN`.writable());
      const out = await sql`COPY (SELECT * FROM js_copied ORDER BY id) TO STDOUT`.readable();
      assert.equal(Buffer.concat(await out.toArray()).toString(), lines.join(''));
      let count = 0;
      await sql`SELECT * FROM js_copied`.cursor(1000, (rows) => {
        count += rows.length;
      });
      assert.equal(count, lines.length);
    }),

  'Postgres.js receives notifications after LISTEN': (uri) =>
    withSql(uri, async (sql) => {
      const heard = Promise.withResolvers();
      const { unlisten } = await sql.listen('js_news', heard.resolve);
      await sql.notify('js_news', 'it works');
      assert.equal(await heard.promise, 'it works');
      await unlisten();
    }),

  'Postgres.js cancels only the intended statement': (uri) =>
    withSql(uri, async (sql) => {
      for (let round = 0; round < 20; round++) {
        const query = sql`SELECT pg_sleep(60)`;
        const cancelled = assert.rejects(query, { code: '57014' });
        while ((await sql`SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'`).length === 0);
        query.cancel();
        await cancelled;
        assert.equal((await Promise.all(Array.from({ length: 10 }, () => sql`SELECT 1`))).length, 10);
      }
    }),

  'Postgres.js reports a wrong password': (uri) =>
    withSql(withPassword(uri, 'wrong'), (sql) => assert.rejects(sql`SELECT 1`, { code: '28P01' })),
};
