/** Tests that pooled clients notice a suspended endpoint or a crashed compute only as a delay. */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import type { Client } from 'pg';
import { isAlive, kill, TestPlatform, waitUntil } from '../../harness/platform.ts';

describe('pooled clients stay connected through a suspend or a compute crash', () => {
  let platform: TestPlatform;
  let uri: string;

  before(async () => {
    platform = await TestPlatform.start({ args: ['--suspend-timeout', '1'] });
    uri = (await platform.cli(['connection-string', '--pooled'])).stdout.trim();
  });
  after(async () => {
    await platform?.destroy();
  });

  test('idle pooled clients let their endpoint suspend, and their next query wakes it', async () => {
    const clients = await Promise.all(Array.from({ length: 20 }, () => platform.connect(uri)));
    await clients[0]!.query(`SET application_name = 'before'; CREATE TABLE kept (n int)`);
    await clients[1]!.query({ name: 'count', text: 'SELECT count(*)::int AS n FROM kept' });
    await waitUntil(() => platform.postmasters().length === 0, 'the endpoint is suspended', 60_000);
    const results = await Promise.all(
      clients.map((client) => client.query({ name: 'count', text: 'SELECT count(*)::int AS n FROM kept' })),
    );
    for (const { rows } of results) assert.deepEqual(rows, [{ n: 0 }]);
    assert.equal(platform.postmasters().length, 1);
    assert.deepEqual((await clients[0]!.query('SHOW application_name')).rows, [{ application_name: 'before' }]);
    await Promise.all(clients.map((client) => client.end()));
  });

  test('a killed compute fails only clients that were in a transaction or statement', async () => {
    const readers = await Promise.all(Array.from({ length: 10 }, () => platform.connect(uri)));
    const writer = await platform.connect(uri);
    const [idle, inTransaction] = [await platform.connect(uri), await platform.connect(uri)];
    await writer.query('CREATE TABLE written (n int PRIMARY KEY)');
    let isOver = false;
    /** Resolves to the number of pooled clients whose sessions were lost. */
    const repeat = async (first: Client, work: (client: Client, n: number) => Promise<unknown>): Promise<number> => {
      let client = first;
      let errors = 0;
      for (let n = 0; !isOver; n++) {
        try {
          await work(client, n);
        } catch (error) {
          assert.match(String((error as { code?: string }).code), /^(08006|57P01|57P02)$/, String(error));
          errors++;
          client = await platform.connect(uri);
        }
      }
      await client.end();
      return errors;
    };
    const read = (client: Client, n: number): Promise<unknown> =>
      client.query(n % 2 === 0 ? 'SELECT count(*) FROM written' : { name: 'w', text: 'TABLE written LIMIT 1' });
    const reading = Promise.all(readers.map((reader) => repeat(reader, read)));
    const writing = repeat(writer, (client, n) =>
      client.query('INSERT INTO written VALUES ($1) ON CONFLICT DO NOTHING', [n]),
    );
    for (let round = 0; round < 3; round++) {
      await inTransaction.query('BEGIN').catch(() => {});
      await new Promise((resolve) => setTimeout(resolve, 300));
      const backends = (await idle.query<{ pid: number }>('SELECT pid FROM pg_stat_activity')).rows;
      const killed = [...platform.postmasters(), ...backends];
      for (const { pid } of platform.postmasters()) kill(pid);
      await waitUntil(() => killed.every(({ pid }) => !isAlive(pid)), 'Postgres is gone');
      assert.equal((await idle.query('SELECT 1 AS n')).rowCount, 1);
    }
    isOver = true;
    await reading;
    assert((await writing) <= 3);
    await assert.rejects(inTransaction.query('SELECT 1'));
    await idle.end();
  });
});
