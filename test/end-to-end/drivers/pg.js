import assert from 'node:assert/strict';
import { once } from 'node:events';
import { Readable, Writable } from 'node:stream';
import { pipeline } from 'node:stream/promises';
import pg from 'pg';
import { from, to } from 'pg-copy-streams';
import Cursor from 'pg-cursor';
import { withDatabase, withPassword } from './strings.js';

async function withClient(options, use) {
  const client = new pg.Client(options);
  await client.connect();
  try {
    return await use(client);
  } finally {
    await client.end();
  }
}

export const tests = {
  async 'a node-postgres pool handles prepared statements, transactions and errors'(connectionString) {
    const pool = new pg.Pool({ connectionString });
    await pool.query(
      'CREATE TABLE pg_items (id int PRIMARY KEY, body jsonb, at timestamptz DEFAULT now(), tags text[])',
    );
    const insert = {
      name: 'insert-item',
      text: 'INSERT INTO pg_items (id, body, tags) VALUES ($1, $2, $3) RETURNING *',
    };
    const rows = await Promise.all(
      Array.from({ length: 60 }, (_, id) => pool.query({ ...insert, values: [id, { id }, [`t${id}`, null]] })),
    );
    assert.deepEqual(
      rows.map((result) => [result.rows[0].body.id, result.rows[0].tags, result.rows[0].at instanceof Date]),
      rows.map((_, id) => [id, [`t${id}`, null], true]),
    );
    const client = await pool.connect();
    await client.query('BEGIN ISOLATION LEVEL SERIALIZABLE');
    await client.query('DELETE FROM pg_items');
    await assert.rejects(client.query({ ...insert, values: ['x', {}, []] }), { code: '22P02' });
    await assert.rejects(client.query('SELECT 1'), { code: '25P02' });
    await client.query('ROLLBACK');
    await assert.rejects(client.query({ ...insert, values: [1, {}, []] }), {
      ...{ code: '23505', severity: 'ERROR', table: 'pg_items', constraint: 'pg_items_pkey' },
      detail: 'Key (id)=(1) already exists.',
    });
    client.release();
    assert.equal((await pool.query('SELECT count(*)::int FROM pg_items')).rows[0].count, 60);
    await pool.end();
  },

  async pipelining(connectionString) {
    await withClient({ connectionString, pipeline: true }, async (client) => {
      const asked = Array.from({ length: 300 }, (_, i) => {
        const isPrepared = i % 3 === 0 ? { name: 'divide' } : {};
        return client.query({ ...isPrepared, text: 'SELECT 100 / $1::int AS n', values: [i % 100] });
      });
      const answers = await Promise.allSettled(asked);
      assert.deepEqual(
        answers.map(({ value, reason }) => value?.rows[0].n ?? reason.code),
        answers.map((_, i) => (i % 100 === 0 ? '22012' : Math.trunc(100 / (i % 100)))),
      );
    });
  },

  async 'node-postgres can use COPY in both directions, and cursors'(connectionString) {
    await withClient({ connectionString }, async (client) => {
      await client.query('CREATE TABLE pg_copied (id int, text text)');
      const lines = Array.from({ length: 20_000 }, (_, id) => `${id}\t${'x'.repeat(id % 100)}\n`);
      await pipeline(Readable.from(lines), client.query(from('COPY pg_copied FROM STDIN')));
      const chunks = [];
      const collect = new Writable({ write: (chunk, _, done) => done(void chunks.push(chunk)) });
      await pipeline(client.query(to('COPY (SELECT * FROM pg_copied ORDER BY id) TO STDOUT')), collect);
      assert.equal(Buffer.concat(chunks).toString(), lines.join(''));
      const cursor = client.query(new Cursor('SELECT id FROM pg_copied ORDER BY id'));
      assert.equal((await cursor.read(100)).length, 100);
      assert.equal((await cursor.read(1))[0].id, 100);
      await cursor.close();
      await assert.rejects(pipeline(Readable.from(['no\tnumber\n']), client.query(from('COPY pg_copied FROM STDIN'))), {
        code: '22P02',
      });
      assert.equal((await client.query('SELECT 1 AS one')).rows[0].one, 1);
    });
  },

  async 'node-postgres receives notifications after LISTEN'(connectionString) {
    await withClient({ connectionString }, async (listener) => {
      await listener.query('LISTEN pg_news');
      const heard = once(listener, 'notification');
      await withClient({ connectionString }, (client) => client.query("SELECT pg_notify('pg_news', 'it works')"));
      assert.equal((await heard)[0].payload, 'it works');
    });
  },

  async 'node-postgres queries can time out and be cancelled'(connectionString) {
    await withClient({ connectionString, statement_timeout: 200 }, async (client) => {
      await assert.rejects(client.query('SELECT pg_sleep(60)'), { code: '57014' });
      assert.equal((await client.query('SELECT 1 AS one')).rows[0].one, 1);
    });
    await withClient({ connectionString }, async (client) => {
      // Open a transaction, so that a pooled session stays on the backend whose process ID is read next.
      await client.query('BEGIN');
      const { pid } = (await client.query('SELECT pg_backend_pid() AS pid')).rows[0];
      const cancelled = assert.rejects(client.query('SELECT pg_sleep(60)'), { code: '57014' });
      await withClient({ connectionString }, async (other) => {
        const isAsleep = `SELECT FROM pg_stat_activity WHERE pid = $1 AND wait_event = 'PgSleep'`;
        while ((await other.query(isAsleep, [pid])).rowCount === 0);
        await other.query('SELECT pg_cancel_backend($1)', [pid]);
      });
      await cancelled;
    });
  },

  async 'node-postgres reports a wrong password and a missing database'(connectionString) {
    const connect = (string) => withClient({ connectionString: string }, () => {});
    await assert.rejects(connect(withPassword(connectionString, 'wrong')), { code: '28P01' });
    await assert.rejects(connect(withDatabase(connectionString, 'nowhere')), { code: '3D000' });
  },
};
