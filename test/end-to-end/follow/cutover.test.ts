/** A cutover loses no acknowledged write, reports later ones, and leaves the application as it was. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { after, before, suite, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Pool } from 'pg';
import type { Follow } from '../../../src/api/v2/follow/follows.ts';
import type { LateWrite } from '../../../src/api/v2/follow/late-writes.ts';
import { connectStrata } from '../../../src/library/strata.ts';
import { slow } from '../../extent.ts';
import { executable } from '../../harness/cli.ts';
import { FollowedSource, SOURCE_PASSWORD } from '../../harness/follow/followed-source.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { failure, FollowedProject, request } from './followed-platform.ts';

const METHODS = ['logical', 'physical'] as const;
const SETTINGS = { shared_preload_libraries: 'pg_stat_statements', max_prepared_transactions: '1' };
/** Strata's role `app` cannot see what other roles do. */
const SETUP = `DROP ROLE rds_superuser; ALTER ROLE app BYPASSRLS; GRANT pg_read_all_data TO app;
  CREATE ROLE web LOGIN PASSWORD '${SOURCE_PASSWORD}'; CREATE ROLE viewer LOGIN;
  CREATE SCHEMA tools; CREATE EXTENSION pg_stat_statements SCHEMA tools;
  CREATE TABLE orders (id serial PRIMARY KEY, item text); ALTER TABLE orders OWNER TO web;
  GRANT SELECT ON orders TO viewer; INSERT INTO orders VALUES (-1, 'old'), (-2, 'old');
  CREATE TABLE bills (tenant text PRIMARY KEY); INSERT INTO bills VALUES ('web'), ('other');
  ALTER TABLE bills OWNER TO web, ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
  CREATE POLICY mine ON bills USING (tenant = user);
  SET ROLE app; SELECT lo_from_bytea(4242, 'a'); RESET ROLE`;
/** The index keeps the order of C, and claims that of another version of ICU. */
const OTHER_LIBRARY = `CREATE TABLE tags (tag text COLLATE "C" PRIMARY KEY);
  INSERT INTO tags SELECT chr(c) || n FROM generate_series(65, 122) AS c, generate_series(1, 10) AS n;
  UPDATE pg_collation SET collversion = '1.1' WHERE collname = 'und-x-icu';
  UPDATE pg_attribute SET attcollation = '"und-x-icu"'::regcollation WHERE attname = 'tag';
  UPDATE pg_index SET indcollation = '"und-x-icu"'::regcollation::oid::text::oidvector
    WHERE indrelid = 'tags'::regclass`;
const FOUND_BY_INDEX = `SET client_min_messages = error; SET enable_seqscan = off;
  SELECT count((SELECT 1 FROM tags WHERE tag = chr(c) || 1)) FROM generate_series(65, 122) AS c`;
const OTHER_CHANGES = `SET default_transaction_read_only = off; COMMIT; CREATE INDEX ON orders (item);
  SELECT nextval('orders_id_seq'), lo_put(4242, 0, 'b')`;
/** With the physical method, this table would add a note to the first cutover. */
const UNLOGGED = 'CREATE UNLOGGED TABLE cache (id int)';
const LATE_WRITES = [
  `INSERT INTO orders VALUES (1001, 'it''s late'), (1002, NULL); UPDATE orders SET item = 'new' WHERE id = -1`,
  'BEGIN; INSERT INTO orders VALUES (1003); ROLLBACK',
  'BEGIN; SAVEPOINT s; INSERT INTO orders VALUES (1004); ROLLBACK TO s; DELETE FROM orders WHERE id = -2; COMMIT',
  'ANALYZE orders; TRUNCATE bills',
];

let platform: TestPlatform;

// This platform waits as long for a silent source as a user's does.
before(async () => void (platform = await TestPlatform.start({ env: { STRATA_TEST_CUTOVER_SILENCE_MS: '' } })));
after(() => platform?.destroy());

/** Takes orders through a pool that closes idle connections, until `nextMs` returns undefined. */
async function takeOrders(source: FollowedSource, idleMs: number, nextMs: () => number | undefined): Promise<string> {
  const pool = new Pool({ connectionString: source.url('shop', 'web'), ssl: false, idleTimeoutMillis: idleMs });
  const ids: number[] = [];
  for (let pauseMs: number | undefined = 0; pauseMs !== undefined; pauseMs = nextMs()) {
    await sleep(pauseMs);
    ids.push((await pool.query<{ id: number }>('INSERT INTO orders DEFAULT VALUES RETURNING id')).rows[0]!.id);
  }
  await pool.end();
  return ids.join('\n');
}

async function follow(source: FollowedSource, method: string, name: string): Promise<FollowedProject> {
  const args = ['follow', '--yes', '--from', source.url(), '--name', name, '--method', method];
  return new FollowedProject(platform, await platform.cliJson<Follow>(args));
}

function startCutover({ id }: FollowedProject, ...options: string[]) {
  const env = { ...process.env, STRATA_DATA_DIR: platform.dataDir };
  const command = spawn(executable, ['follow', 'cutover', '--yes', id, '--accept-notes', ...options], { env });
  const exited = once(command, 'close');
  let output = '';
  for (const stream of [command.stdout, command.stderr]) stream.on('data', (text) => (output += text));
  return {
    succeeds: async () => assert.equal((await exited)[0], 0, output),
    prints: async (text: RegExp) => {
      await waitUntil(() => text.test(output) || command.exitCode !== null, 'the cutover waits', 120_000);
      assert.match(output, text);
    },
  };
}

const uriOf = async ({ id }: FollowedProject, ...args: string[]): Promise<string> =>
  (await platform.cli(['connection-string', '--project', id, ...args])).stdout.trim();

for (const method of METHODS) {
  suite(`with the ${method} method`, () => {
    let source: FollowedSource;
    let project: FollowedProject;
    const cutOver = async (seconds: number) => {
      const accepted = { accept_notes: (await project.status()).notes };
      const input = { project: project.id, body: { timeout_seconds: seconds }, accepted };
      return request(platform, 'POST /projects/:project/follow/cutover', input);
    };

    before(async () => {
      source = await FollowedSource.create({ settings: SETTINGS });
      await source.sql(`${SETUP}; ${method === 'physical' ? OTHER_LIBRARY : UNLOGGED}`, 'postgres');
      project = await follow(source, method, method);
    });
    after(() => source?.[Symbol.asyncDispose]());

    test("a child has the application's role, its statement statistics, and indexes that find every row", async () => {
      const child = await project.child('dev');
      assert.equal(await platform.psql('TABLE bills', child.uri), 'web');
      const owner = await uriOf(project, 'dev', '--role', 'stratadb_owner');
      assert.equal(await platform.psql('SELECT count(*) > 0 FROM tools.pg_stat_statements', owner), 't');
      if (method === 'logical') {
        const program = ['--', process.execPath, '-p', 'process.env.PGUSER'];
        const exec = async (...args: string[]) =>
          (await platform.cli(['exec', '--project', project.id, '--parent', 'dev', ...args, ...program])).stdout;
        assert.equal(await exec(), 'web\n');
        assert.equal(await exec('--role', 'stratadb_owner'), 'stratadb_owner\n');
        const inLease = async (role?: string): Promise<string> => {
          await using strata = await connectStrata({
            url: `http://127.0.0.1:${platform.httpPort}`,
            key: platform.apiKey,
            project: project.id,
            role,
          });
          const setup = async (url: string) =>
            assert.equal(await platform.psql('SELECT count(*) FROM bills', url), '2');
          return await platform.psql('TABLE bills', (await (await strata.template({ setup })).lease()).url);
        };
        assert.equal(await inLease(), 'web');
        assert.equal(await inLease('stratadb_owner'), 'web\nother');
        return;
      }
      assert.notEqual(await source.sql(FOUND_BY_INDEX), '58');
      assert.equal(await platform.psql(FOUND_BY_INDEX, owner), '58');
      // Only the first start of a copy is tested with this index, because each cutover would repeat that start.
      await source.sql('DROP TABLE tags', 'postgres');
    });

    test('a cutover refuses while a session that can write is connected, or a transaction is prepared', async () => {
      const sessions = [await source.connect('web'), await source.connect('viewer')];
      const prepares = method === 'logical';
      if (prepares) await source.sql(`BEGIN; CREATE TABLE draft (); PREPARE TRANSACTION 'draft'`);
      const { message } = await cutOver(1).then(
        () => assert.fail('it succeeded'),
        (error: Error) => error,
      );
      assert.match(message, /^409 the sessions of role web \(process \d+\) can still write.*accept_connected_writers/s);
      assert.doesNotMatch(message, /viewer/);
      assert.equal(message.includes('the prepared transactions draft'), prepares);
      if (prepares) await source.sql(`ROLLBACK PREPARED 'draft'`);
      await Promise.all(sessions.map((session) => session.end()));
    });

    test('a cutover waits for a pool that reconnects, and finishes once the source is read-only', async () => {
      let isRunning = true;
      const orders = takeOrders(source, 20, () => (isRunning ? 600 + 1200 * Math.random() : undefined));
      const cutover = startCutover(project);
      await cutover
        .prints(/a pool or a job can connect again.*ALTER (DATABASE|ROLE ALL)/)
        .finally(() => (isRunning = false));
      const acknowledged = await orders;
      const all = method === 'logical' ? 'DATABASE shop' : 'ROLE ALL';
      await source.sql(`ALTER ${all} SET default_transaction_read_only = on`, 'postgres');
      await cutover.succeeds();
      const url = new URL(await uriOf(project, '--role', 'stratadb_owner'));
      assert.equal(await platform.psql('SELECT id FROM orders WHERE id > 0 ORDER BY 1', url.href), acknowledged);
      const web = new URL(await uriOf(project));
      assert.equal(web.password === '', method === 'physical');
      web.password ||= encodeURIComponent(SOURCE_PASSWORD);
      assert.equal(await platform.psql('DELETE FROM orders WHERE id = 1; TABLE bills', web.href), 'web');
    });

    test('writes after the cutover are reported once with their rows, also across a crash', async () => {
      const session = await source.connect('web');
      await session.query('SET default_transaction_read_only = off');
      await session.query(LATE_WRITES[0]!);
      await project.until('the first writes are found', ({ watch }) => watch!.late_write_count === 3);
      await platform.killEverything();
      for (const sql of LATE_WRITES.slice(1)) await session.query(sql);
      await platform.start();
      await project.until('all writes are found', ({ watch }) => watch!.late_write_count >= 5);
      const found = await platform.cliJson<{ late_writes: LateWrite[] }>(['follow', 'late-writes', project.id]);
      assert.deepEqual(
        found.late_writes.map(({ operation, table, row, old_row: old }) => [
          operation,
          table.split('.').at(-1),
          row ?? old,
        ]),
        [
          ['insert', 'orders', { id: '1001', item: "it's late" }],
          ['insert', 'orders', { id: '1002', item: null }],
          ['update', 'orders', { id: '-1', item: 'new' }],
          ['delete', 'orders', { id: '-2', ...(method === 'physical' && { item: 'old' }) }],
          ['truncate', 'bills', undefined],
        ],
      );
      assert.match((await platform.cli(['follow', 'status'])).stdout, /5 writes that the branch lacks.*it's late/s);
      assert.match(await failure(platform.cli(['doctor'])), /5 writes that the branch lacks/);
      assert.doesNotMatch(platform.logs(), /it's late/);

      const route = 'GET /projects/:project/follow/late_writes';
      const changes = async () => (await request(platform, route, { project: project.id })).follow.watch!.other_changes;
      assert.deepEqual(await changes(), []);
      const expected = ['sequence shop.public.orders_id_seq', 'the large objects of shop', 'the schema of shop'];
      if (method === 'logical') expected.push('unlogged table shop.public.cache');
      await source.sql(`${OTHER_CHANGES}; ${method === 'logical' ? 'INSERT INTO cache VALUES (1)' : ''}`, 'postgres');
      await waitUntil(async () => (await changes()).length >= expected.length, 'the other changes are found');
      assert.deepEqual((await changes()).toSorted(), expected);
      await platform.cli(['follow', 'stop', project.id, '--yes']);
      assert.deepEqual(await source.replicationObjects(), []);
      assert.deepEqual((await request(platform, 'GET /follows', {})).follows, []);
    });
  });
}

test('a cutover has every order of a pool that writes at random intervals of up to a minute', slow(), async () => {
  const move = async (method: string): Promise<void> => {
    await using source = await FollowedSource.create();
    await source.sql(SETUP, 'postgres');
    const project = await follow(source, method, `patient-${method}`);
    const pausesMs = [15_000 * Math.random(), 60_000, 15_000 * Math.random()];
    const [orders, cutover] = [takeOrders(source, 10_000, () => pausesMs.shift()), startCutover(project)];
    await cutover.succeeds();
    const uri = await uriOf(project, '--role', 'stratadb_owner');
    const acknowledged = await orders;
    assert.equal(await platform.psql('SELECT id FROM orders WHERE id > 0 ORDER BY 1', uri), acknowledged);
  };
  await Promise.all(METHODS.map(move));
});
