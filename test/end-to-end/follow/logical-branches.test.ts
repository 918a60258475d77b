/** Tests the children of a branch that follows by the logical method, with load and crashes. */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { after, afterEach, before, test } from 'node:test';
import type { Client } from 'pg';
import type { Follow } from '../../../src/api/v2/follow/follows.ts';
import { runPgDump } from '../../../src/pg-tools/pg-dump/pg-dump.ts';
import { BUNDLED } from '../../../src/pg-tools/pg-dump/programs.ts';
import { formatLsn, parseLsn } from '../../../src/postgres/lsn.ts';
import { fillTables, runLoad } from '../../clients/pgbench.ts';
import { rounds, scaled } from '../../extent.ts';
import { FollowedSource } from '../../harness/follow/followed-source.ts';
import { kill, TestPlatform } from '../../harness/platform.ts';
import { amcheck, contentsOf } from '../../harness/vanilla.ts';
import { FollowedProject } from './followed-platform.ts';

const SCHEMA = `ALTER TABLE pgbench_history REPLICA IDENTITY FULL;
  CREATE EXTENSION citext; CREATE SEQUENCE tickets;
  CREATE TABLE orders (id serial PRIMARY KEY, ticket int UNIQUE, email citext);
  CREATE FUNCTION who(int) RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$
    BEGIN
      BEGIN
        PERFORM set_config('role', 'none', true);
      EXCEPTION WHEN insufficient_privilege THEN NULL;
      END;
      RETURN current_user;
    END $$;
  CREATE TABLE probes (id int PRIMARY KEY); CREATE INDEX ON probes (who(id), id);
  INSERT INTO probes VALUES (1)`;
const ORDER = `INSERT INTO orders (ticket) VALUES (nextval('tickets'))`;
const BALANCES = `SELECT count(DISTINCT coalesce(sum, 0)) FROM (
  SELECT sum(abalance) FROM pgbench_accounts UNION ALL SELECT sum(tbalance) FROM pgbench_tellers
  UNION ALL SELECT sum(bbalance) FROM pgbench_branches UNION ALL SELECT sum(delta) FROM pgbench_history) AS sums`;

let platform: TestPlatform;
let source: FollowedSource;
let prod: FollowedProject;

before(async () => {
  [platform, source] = await Promise.all([TestPlatform.start(), FollowedSource.create()]);
  await fillTables(() => source.connect(), 1);
  await source.sql(SCHEMA);
  prod = new FollowedProject(
    platform,
    await platform.cliJson<Follow>(['follow', '--yes', '--from', source.url(), '--name', 'prod']),
  );
});
afterEach((context) => {
  if ('passed' in context && context.passed === false) console.error(platform.logs().slice(-3000));
});
after(async () => {
  await platform?.destroy();
  await source?.[Symbol.asyncDispose]();
});

const worker = () => platform.descendants().find(({ command }) => /follow-worker\.[jt]s$/.test(command))!;

async function write(sql: string): Promise<void> {
  await source.sql(sql);
  await prod.applied(await source.sql('SELECT pg_current_wal_lsn()'));
}

test('sequences in a child of a followed branch do not repeat copied values, even if no column owns them', async () => {
  await write(`${ORDER}; ${ORDER}; ${ORDER}`);
  const { uri } = await prod.child('sequences');
  assert.equal(await platform.psql(`${ORDER}; SELECT count(DISTINCT ticket) FROM orders`, uri), '4');
});

test("the source's functions run as the project's role, and cannot leave it", async () => {
  await write('INSERT INTO probes VALUES (2)');
  const { uri } = await prod.child('probes');
  // An index is built as its table's owner. Its entries show who evaluated the function.
  const indexed = `SET enable_seqscan = off; SELECT id FROM probes WHERE who(id) = 'app'
    UNION ALL SELECT id FROM probes WHERE who(id) = 'stratadb_owner' ORDER BY 1`;
  assert.equal(await platform.psql(indexed, uri), '1\n2');
  await write('DROP TABLE probes');
});

test('under load, every LSN of a followed branch shows a consistent state of the source', scaled(), async () => {
  const position = async (name: string): Promise<number> => {
    const { id } = await prod.child(name);
    const { body } = await platform.api('GET', `/projects/${prod.id}/branches/${id}`);
    return parseLsn((body as { branch: { parent_lsn: string } }).branch.parent_lsn);
  };
  const start = await position('before-load');
  const load = runLoad(() => source.connect(), { clients: 3, seconds: 2 });
  await write(`ALTER TABLE pgbench_accounts ADD note text DEFAULT 'none'`);
  await load;
  await write(ORDER);
  const end = await position('after-load');
  for (let i = 0; i < rounds(2, 100); i++) {
    const lsn = formatLsn(8 * randomInt(start / 8, end / 8));
    const { id, uri } = await prod.child(`at-${i}`, { parent_lsn: lsn });
    assert.equal(await platform.psql(BALANCES, uri), '1', lsn);
    if (i % 5 === 0) {
      const { body } = await platform.api('GET', `/projects/${prod.id}/branches/${id}/endpoints`);
      const admin = await platform.connectAdmin((body as { endpoints: { id: string }[] }).endpoints[0]!.id, 'shop');
      assert.deepEqual(await amcheck(admin).finally(() => admin.end()), [], lsn);
    }
    await platform.api('DELETE', `/projects/${prod.id}/branches/${id}`);
  }
});

test("after crashes of the worker and the platform, a child's dump equals the source's", async () => {
  const stop = new AbortController();
  const load = runLoad(() => source.connect(), { clients: 1, signal: stop.signal });
  await write(ORDER);
  kill(worker().pid);
  await write(`CREATE TABLE notes (id int PRIMARY KEY, body text); INSERT INTO notes VALUES (1, 'first')`);
  await source.sql(`ALTER TABLE notes RENAME body TO words; INSERT INTO notes VALUES (2, 'second')`);
  await platform.killEverything();
  stop.abort();
  await load;
  await platform.start();
  await write(ORDER);
  const { uri } = await prod.child('final');
  const read = async (open: () => Promise<Client>) => {
    const options = ['--schema-only', '--no-owner', '--no-publications', '--restrict-key=x'];
    const dump = await text(
      runPgDump({ program: BUNDLED, options, session: { database: 'shop', open, environment: {} } }),
    );
    const client = await open();
    await client.query(`SET TimeZone = 'UTC'`);
    const contents = Object.entries(await contentsOf(client).finally(() => client.end()));
    // A child's sequences skip ahead, so that its IDs differ from its parent's.
    return [dump.replaceAll(/^--.*\n/gm, ''), contents.filter(([, value]) => !/true|false/.test(value))];
  };
  assert.deepEqual(await read(() => platform.connect(uri)), await read(() => source.connect()));
});

test('a source table that loses its primary key stays writable while it is followed', async () => {
  await write(`CREATE TABLE events (what text PRIMARY KEY); INSERT INTO events VALUES ('first')`);
  await write(`ALTER TABLE events DROP CONSTRAINT events_pkey; UPDATE events SET what = 'second'`);
  assert.equal(await platform.psql('TABLE events', (await prod.child('keyless')).uri), 'second');
});

test('a cutover copies a table without a key, and makes the branch writable', async () => {
  await source.sql(`UPDATE events SET what = 'last'; ${ORDER}`);
  await platform.cli(['follow', 'cutover', '--yes', 'prod', '--watch', '1']);
  const uri = await prod.connectionString('prod');
  assert.equal(await platform.psql(`${ORDER}; TABLE events; SELECT to_regnamespace('strata_follow')`, uri), 'last');
  await prod.until('the watch is over', (follow) => follow.is_slot_dropped === true);
  assert.deepEqual(await source.replicationObjects(), []);
  const log = readFileSync(join(platform.dataDir, 'logs', 'platform.log'), 'utf8').split('\n');
  assert.match(
    log.findLast((line) => line.includes('"msg":"compute is up"'))!,
    /"isKept":true/,
    "the endpoint starts with the cache of the follow worker's compute",
  );
});
