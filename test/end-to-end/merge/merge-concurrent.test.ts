/** Tests merges that wait for another merge, or for a long statement. */
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { findCommits, walEnd } from '../../../src/merge/commit-point.ts';
import { slow } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { MergedBranches } from './merged-branches.ts';

const platform = await TestPlatform.start();
after(() => platform.destroy());
const branches = await MergedBranches.of(platform);

test('concurrent merges in both directions apply each row once', async () => {
  await branches.run('main', 'CREATE TABLE lines (line text)');
  await branches.create('back');
  for (const name of ['main', 'back']) await branches.run(name, `INSERT INTO lines VALUES ('of ${name}')`);
  for (let round = 0; round < 2; round++) {
    await Promise.all([branches.merge('back'), branches.merge('main', { into: 'back' })]);
  }
  for (const name of ['main', 'back']) {
    const lines = await branches.run(name, "SELECT string_agg(line, ', ' ORDER BY line) FROM lines");
    assert.equal(lines, 'of back, of main', name);
  }
});

test('a queued merge continues if its target is restored, but fails if its source is', async () => {
  await branches.run(
    'main',
    `CREATE UNLOGGED TABLE opened ();
     CREATE FUNCTION wait() RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
       WHILE NOT EXISTS (SELECT FROM public.opened) LOOP PERFORM pg_sleep(0.01); END LOOP;
       RETURN true;
     END $$;
     CREATE TABLE gated (id int PRIMARY KEY CHECK (wait()))`,
  );
  const lsn = await branches.run('main', 'SELECT pg_current_wal_flush_lsn()');
  for (const name of ['source', 'slow']) await branches.create(name);
  const open = (name: string) => branches.run(name, 'INSERT INTO opened DEFAULT VALUES');
  const isWaiting = async () =>
    (await branches.run('slow', "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")) !== '0';
  const found = (name: string) => branches.run(name, "SELECT string_agg(id::text, ' ' ORDER BY id) FROM gated");
  for (const name of ['main', 'source']) await open(name);
  await branches.run('source', 'INSERT INTO gated VALUES (1)');
  await branches.merge('source');
  await branches.run('source', 'INSERT INTO gated VALUES (2)');

  const slow = branches.merge('source', { into: 'slow' });
  await waitUntil(isWaiting, 'the merge waits', 120_000);
  const waiting = branches.merge('source');
  await platform.cli(['branches', 'restore', 'main', `main@${lsn}`]);
  for (const name of ['main', 'slow']) await open(name);
  await Promise.all([slow, waiting]);
  assert.deepEqual([await found('slow'), await found('main')], ['1 2', '1 2']);

  await branches.run('source', 'INSERT INTO gated VALUES (3)');
  await branches.run('slow', 'TRUNCATE opened');
  const refused = assert.rejects(
    branches.merge('source', { into: 'slow' }),
    /branch source was restored during the merge/,
  );
  await waitUntil(isWaiting, 'the merge waits', 120_000);
  await platform.cli(['branches', 'restore', 'source', `main@${lsn}`]);
  await open('slow');
  await refused;
  assert.equal(await found('slow'), '1 2');
});

test("a merge's statement may run longer than the timeout for Strata's other statements", slow(), async () => {
  await branches.run(
    'main',
    `CREATE UNLOGGED TABLE pauses (seconds int);
     CREATE FUNCTION pause() RETURNS bool
       LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(seconds) FROM public.pauses; RETURN true; END';
     CREATE TABLE slowly (id int PRIMARY KEY CHECK (pause()))`,
  );
  await branches.create('long');
  await branches.run('long', 'INSERT INTO slowly VALUES (1)');
  await branches.run('main', 'INSERT INTO pauses VALUES (23)');
  await branches.merge('long');
  assert.equal(await branches.run('main', 'SELECT id FROM slowly'), '1');
});

test("findCommits returns the transactions' commit LSNs only if none of them is missing", async () => {
  const [endpoint] = await platform.cliJson<{ id: string }[]>(['endpoints', 'list']);
  await platform.psql('SELECT 1'); // Wakes the compute.
  const client = await platform.connectAdmin(endpoint!.id);
  const start = await walEnd(client);
  const xids: string[] = [];
  for (let count = 0; count < 2; count++) {
    xids.push(
      (await client.query("SELECT pg_current_xact_id()::text AS xid, pg_logical_emit_message(true, '', '')")).rows[0]
        .xid,
    );
  }
  assert.deepEqual([...(await findCommits(client, xids, start)).keys()], xids);
  assert.equal((await findCommits(client, [...xids, '3'], start)).size, 0);
  await client.end();
});
