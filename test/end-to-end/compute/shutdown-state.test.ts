/**
 * Tests state that Postgres does not fully record in the WAL, such as statistics and free space maps. A suspend must
 * preserve it exactly. A crash must lose no more of it than in a plain Postgres.
 */
import assert from 'node:assert/strict';
import { readFileSync, rmSync } from 'node:fs';
import { dirname } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { slow } from '../../extent.ts';
import { isAlive, kill, TestPlatform, waitUntil } from '../../harness/platform.ts';
import { VanillaPostgres } from '../../harness/vanilla.ts';

describe('sequences, free space maps and statistics survive compute restarts', () => {
  let platform: TestPlatform;
  let endpointId: string;

  before(async () => {
    platform = await TestPlatform.start();
    endpointId = (await platform.cliJson<{ id: string }[]>(['endpoints', 'list']))[0]!.id;
  });
  after(async () => {
    await platform.destroy();
  });

  async function suspend(): Promise<void> {
    await platform.cli(['endpoints', 'suspend', endpointId]);
    await waitUntil(() => platform.postmasters().length === 0, 'the endpoint is suspended');
  }

  async function startFromNothing(): Promise<void> {
    const [postmaster] = platform.postmasters();
    assert(postmaster !== undefined, 'no Postgres is running');
    await suspend();
    rmSync(dirname(postmaster.dataDir), { recursive: true, force: true, maxRetries: 20 });
  }

  async function admin(sql: string): Promise<string> {
    await platform.psql('SELECT 1'); // Wakes the endpoint.
    const client = await platform.connectAdmin(endpointId);
    try {
      return JSON.stringify((await client.query<Record<string, unknown>>(sql)).rows);
    } finally {
      await client.end();
    }
  }

  test('sequences, free space maps and statistics survive a suspend and a cold start', async () => {
    await platform.psql(`
      CREATE SEQUENCE numbers; SELECT nextval('numbers');
      CREATE UNLOGGED TABLE fleeting (id serial, pad text); INSERT INTO fleeting (pad) VALUES ('x');
      CREATE TABLE room (id int, pad text) WITH (autovacuum_enabled = off);
      INSERT INTO room SELECT i, repeat('x', 100) FROM generate_series(1, 20000) AS i;
      DELETE FROM room WHERE id % 3 = 0;`);
    await platform.psql('VACUUM room');
    await admin('CREATE EXTENSION pg_freespacemap');
    const queries = [
      "SELECT count(*), sum(avail), md5(string_agg(avail::text, ' ' ORDER BY blkno)) FROM pg_freespace('room')",
      "SELECT n_tup_ins, n_tup_del, n_live_tup, vacuum_count FROM pg_stat_user_tables WHERE relname = 'room'",
      'SELECT last_value, log_cnt, is_called FROM numbers',
    ];
    const answers = async (): Promise<string[]> => {
      const found: string[] = [];
      for (const query of queries) found.push(await admin(query));
      return found;
    };
    const expected = await answers();
    assert.match(expected[0]!, /"sum":"[1-9]\d{5}"/);
    for (let round = 0; round < 2; round++) {
      await startFromNothing();
      assert.deepEqual(await answers(), expected);
      await suspend(); // Check again after a wake that reuses the kept cache.
      assert.deepEqual(await answers(), expected);
    }
    assert.equal(await platform.psql("SELECT nextval('numbers')"), '2');
    await suspend();
    await platform.cli(['branches', 'create', '--name', 'later']);
    assert.equal(await platform.psql("SELECT nextval('numbers')", await connectionStringOf('later')), '3');
    await platform.cli(['endpoints', 'suspend', 'later']);
  });

  test('unlogged tables and sequences keep their contents over every clean stop, but not over a crash', async () => {
    const fill = (from: number, to: number) =>
      `INSERT INTO loose SELECT n, point(n, n), repeat('x', 200) FROM generate_series(${from}, ${to}) AS n`;
    await platform.psql(`CREATE UNLOGGED SEQUENCE tickets;
      CREATE UNLOGGED TABLE loose (n int PRIMARY KEY, place point, pad text) WITH (autovacuum_enabled = off);
      CREATE INDEX ON loose USING gist (place); CREATE INDEX ON loose USING hash (n); ${fill(1, 5000)}`);
    const contents = `SELECT count(*), md5(string_agg(loose::text, '' ORDER BY n)) FROM loose;
      SELECT last_value FROM tickets; SET enable_seqscan = off;
      SELECT count(*) FROM loose WHERE place <@ box '(0,0),(9999,9999)';
      SELECT sum((SELECT count(*) FROM loose WHERE n = wanted)) FROM generate_series(1, 6000) AS wanted`;
    const keepsOver = async (stop: () => Promise<unknown>, ...changes: string[]): Promise<void> => {
      for (const change of changes) await platform.psql(change);
      const expected = await platform.psql(contents);
      await stop();
      assert.equal(await platform.psql(contents), expected, changes.join());
    };
    await keepsOver(startFromNothing, `SELECT nextval('tickets') FROM generate_series(1, 3)`);

    const lsn = await platform.psql('SELECT pg_current_wal_lsn()');
    await platform.psql(`UPDATE loose SET pad = 'y' WHERE n = 7`);
    await keepsOver(suspend);
    const written = Number(await platform.psql(`SELECT pg_current_wal_lsn() - '${lsn}'`));
    assert(written < 600_000, `a suspend has stored ${written} bytes for one changed row`);
    await keepsOver(startFromNothing, 'DELETE FROM loose WHERE n > 100', 'VACUUM loose', fill(4000, 5500));

    await suspend();
    await platform.cli(['branches', 'create', '--name', 'empty']);
    assert.equal(await platform.psql('SELECT count(*) FROM loose', await connectionStringOf('empty')), '0');
    await platform.cli(['branches', 'delete', 'empty', '--yes']);
    await platform.psql('SELECT FROM loose LIMIT 1');
    const { pid } = platform.postmasters().find(({ dataDir }) => dataDir.includes(endpointId))!;
    kill(pid);
    await waitUntil(() => !isAlive(pid), 'the postmaster is gone');
    assert.equal(await platform.psql('SELECT count(*) FROM loose'), '0');
    // The indexes now consist of their init forks, most pages of which this insert does not read.
    await waitUntil(() => platform.postmasters().length === 1, 'only the first branch is running');
    await platform.psql(fill(1, 1));
    await startFromNothing();
    await keepsOver(startFromNothing, fill(2, 300));
    assert.match(await platform.psql(contents), /^300\|\w+\n1\n300\n300$/);
  });

  test('unlogged rows survive a replica that starts beside prepared DDL, and a stop during a wake', async () => {
    await platform.psql('CREATE UNLOGGED TABLE carts AS SELECT 7 AS n; CREATE TABLE locked ()');
    await platform.psql(`BEGIN; ALTER TABLE locked ADD n int; PREPARE TRANSACTION 'later'`);
    await suspend();
    const { id } = await platform.cliJson<{ id: string }>(['endpoints', 'create', 'main', '--read-only']);
    await platform.psql('SELECT 1', await connectionStringOf(id));
    await platform.cli(['endpoints', 'suspend', id]);
    assert.equal(await platform.psql('TABLE carts'), '7');

    await startFromNothing();
    let isAwake = false;
    const waking = platform.psql('SELECT 1').catch(() => {});
    void waking.then(() => (isAwake = true));
    // The wake waits for a checkpoint. On a busy machine, it can finish before the checkpointer is paused.
    const find = () => platform.descendants().find(({ command }) => command.includes('checkpointer'));
    let checkpointer = find();
    for (; checkpointer === undefined && !isAwake; checkpointer = find()) await sleep(1);
    const { pid } = checkpointer ?? find()!;
    process.kill(pid, 'SIGSTOP');
    const lockFile = `${platform.postmasters()[0]!.dataDir}/postmaster.pid`;
    const says = (status: string) => readFileSync(lockFile, 'utf8').includes(status);
    await waitUntil(() => says('ready'), 'Postgres has started');
    await sleep(300);
    const stopped = platform.stop();
    await waitUntil(() => !isAlive(pid) || says('stopping'), 'Postgres is stopping');
    if (isAlive(pid)) process.kill(pid, 'SIGCONT');
    await stopped;
    await waking;
    await platform.start();
    assert.equal(await platform.psql('TABLE carts'), '7');
    await platform.psql(`ROLLBACK PREPARED 'later'`);
  });

  async function connectionStringOf(branch: string): Promise<string> {
    return (await platform.cli(['connection-string', branch])).stdout.trim();
  }

  test('a heavily updated table bloats no more than in plain Postgres, despite repeated kills', slow(), async () => {
    await using vanilla = new VanillaPostgres(17);
    await vanilla.initdb();
    await vanilla.start();
    // Fill so many heap pages that the free space map needs more than one leaf page.
    const fill = "INSERT INTO churn SELECT i, repeat('x', 1900) FROM generate_series(1, 20000) AS i";
    const create = 'CREATE TABLE churn (id int, pad text) WITH (autovacuum_enabled = off)';
    // Leave the last row, so that vacuum cannot truncate the table.
    const rounds = [fill, 'DELETE FROM churn WHERE ctid < (SELECT max(ctid) FROM churn)', 'VACUUM churn'];
    await (await vanilla.connect()).query(create);
    await platform.psql(create);
    for (let round = 0; round < 3; round++) {
      const client = await vanilla.connect();
      for (const statement of rounds) {
        await client.query(statement);
        await platform.psql(statement);
      }
      await vanilla.stop('immediate');
      await vanilla.start();
      const [postmaster] = platform.postmasters();
      assert(postmaster !== undefined, 'no Postgres is running');
      kill(postmaster.pid);
      await waitUntil(() => !isAlive(postmaster.pid), 'the postmaster is gone');
    }
    const size = "SELECT (pg_relation_size('churn') / 8192)::int AS pages";
    const { rows } = await (await vanilla.connect()).query<{ pages: number }>(size);
    const pages = Number(await platform.psql(size));
    assert(pages <= rows[0]!.pages * 1.05, `${pages} pages, vanilla has ${rows[0]!.pages}`);
  });
});
