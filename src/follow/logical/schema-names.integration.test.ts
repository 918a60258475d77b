/**
 * Tests that a streamed change is applied to the right table when tables and schemas are renamed. Logical decoding
 * identifies a table only by the name that it had at the time of the change.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { slow } from '../../../test/extent.ts';
import { EnginePair } from '../../../test/harness/follow/engine-pair.ts';

let pair: EnginePair;

before(async () => {
  // A transaction that sets `synchronous_commit = on` stays invisible after its commit, until its wait is cancelled.
  const settings = { synchronous_standby_names: 'absent', synchronous_commit: 'local' };
  pair = await EnginePair.create({ settings });
});
after(() => pair?.[Symbol.asyncDispose]());

const keyed = (name: string): string => `CREATE TABLE ${name} (id int PRIMARY KEY, v text)`;

test("writes to a schema that briefly takes a followed schema's name do not reach the followed tables", async () => {
  const cases = {
    inserted: `${keyed('t')}; INSERT INTO t VALUES (2, 'wrong')`,
    updated: `${keyed('t')}; INSERT INTO t VALUES (5); DELETE FROM t; ALTER TABLE t RENAME TO u; INSERT INTO u VALUES (1);
      ALTER TABLE u RENAME TO t; UPDATE t SET v = 'wrong'`,
    deleted: `${keyed('u')}; INSERT INTO u VALUES (1); ALTER TABLE u RENAME TO t; DELETE FROM t`,
    truncated: `${keyed('t')}; TRUNCATE t`,
    keyless: `CREATE TABLE t (id int, v text); INSERT INTO t VALUES (2, 'wrong')`,
  };
  const setup = Object.keys(cases).map(
    (
      name,
    ) => `CREATE SCHEMA ${name}; ${name === 'keyless' ? 'CREATE TABLE keyless.t (id int, v text)' : keyed(`${name}.t`)};
      INSERT INTO ${name}.t VALUES (1, 'right')`,
  );
  await using followed = await pair.database('borrowed', setup.join(';'));
  followed.start();
  await followed.settle();
  // Let the branch catch up after each case, so that the same-named tables of other cases cannot affect it.
  for (const [name, sql] of Object.entries(cases)) {
    await followed.inSource(`ALTER SCHEMA ${name} RENAME TO away; CREATE SCHEMA ${name}; SET search_path = ${name};
      ${sql}; DROP SCHEMA ${name} CASCADE; ALTER SCHEMA away RENAME TO ${name}`);
    await followed.settle();
    assert.equal(await followed.inTarget(`TABLE ${name}.t`), '1|right', name);
  }
  await followed.assertSame();
});

test(
  "a followed table that temporarily takes another table's qualified name gets only its own rows",
  slow(),
  async () => {
    await using followed = await pair.database('moved', `CREATE SCHEMA app; ${keyed('app.t')}; ${keyed('public.u')}`);
    followed.start();
    await followed.settle();
    await followed.inSource(`ALTER SCHEMA app RENAME TO away; CREATE SCHEMA app;
    ALTER TABLE u SET SCHEMA app; ALTER TABLE app.u RENAME TO t; INSERT INTO app.t VALUES (1);
    ALTER TABLE app.t RENAME TO u; ALTER TABLE app.u SET SCHEMA public; DROP SCHEMA app; ALTER SCHEMA away RENAME TO app`);
    await followed.settle();
    await followed.assertSame();
  },
);

test("a row written to an excluded schema while it had a followed schema's name is not replicated", async () => {
  await using followed = await pair.database(
    'open_writer',
    `CREATE SCHEMA app; ${keyed('app.t')}; CREATE SCHEMA archive; ${keyed('archive.t')}`,
  );
  followed.exclusions = { schemas: ['archive'], tables: [], extensions: [] };
  followed.start();
  await followed.settle();
  await followed.stop();
  await followed.inSource('ALTER SCHEMA app RENAME TO away; ALTER SCHEMA archive RENAME TO app');
  const writer = await followed.connectSource();
  await writer.query('BEGIN; INSERT INTO app.t VALUES (1)');
  await followed.inSource('ALTER SCHEMA app RENAME TO archive; ALTER SCHEMA away RENAME TO app');
  const lsn = Number(await followed.inSource(`SELECT pg_current_wal_lsn() - '0/0'`));
  followed.start();
  const waiting = `SELECT count(*) FROM pg_stat_activity WHERE query ~ 'a prepared tr[a]nsaction'`;
  let waitCount = 0;
  await followed.until('it waits for the writer, or passes it', async () => {
    if ((await followed.inSource(waiting)) !== '0') waitCount++;
    return waitCount > 5 || followed.progress!.appliedLsn! >= lsn;
  });
  await writer.query('COMMIT');
  await followed.settle();
  assert.equal(await followed.inTarget('TABLE app.t'), '');
});

test(
  'GRANT on a followed schema whose tables are being written causes no table to be copied again',
  slow(),
  async () => {
    await using followed = await pair.database(
      'granted',
      `CREATE SCHEMA app; ${keyed('app.t')}; INSERT INTO app.t SELECT generate_series(1, 8), '';
     CREATE TABLE app.log (id int)`,
    );
    followed.start();
    await followed.settle();
    const state = { isWriting: true };
    const writers = [1, 2, 3].map(async (id) => {
      const client = await followed.connectSource();
      while (state.isWriting) {
        await client.query(`UPDATE app.t SET v = md5(v) WHERE id = ${id}; INSERT INTO app.log VALUES (${id});
        SELECT pg_sleep(0.002)`);
      }
    });
    try {
      for (const sql of ['GRANT USAGE ON SCHEMA app TO PUBLIC', 'REVOKE USAGE ON SCHEMA app FROM PUBLIC']) {
        await followed.inSource(`${sql}; DELETE FROM app.t WHERE id = (SELECT max(id) FROM app.t)`);
        await followed.settle();
      }
    } finally {
      state.isWriting = false;
      await Promise.all(writers);
    }
    await followed.settle();
    await followed.assertSame();
    assert.deepEqual([followed.log, followed.errors], [[], []]);
  },
);

test('after GRANT on a schema, a commit that becomes visible before an earlier one causes no copy', async () => {
  await using followed = await pair.database(
    'reordered',
    `CREATE SCHEMA app; ${keyed('app.t')}; INSERT INTO app.t VALUES (1, ''), (2, '')`,
  );
  const sessionsWhere = (condition: string): string =>
    `FROM pg_stat_activity WHERE datname = 'reordered' AND ${condition}`;
  const exists = (condition: string) => async () =>
    (await followed.inSource(`SELECT count(*) ${sessionsWhere(condition)}`)) !== '0';
  followed.start();
  await followed.settle();
  await followed.stop();
  await followed.inSource(`GRANT USAGE ON SCHEMA app TO PUBLIC; UPDATE app.t SET v = 'first' WHERE id = 1`);
  // The engine waits for the writers that it finds first, and then takes its snapshot.
  const writer = await followed.connectSource();
  await writer.query('BEGIN; LOCK app.t IN ROW EXCLUSIVE MODE');
  followed.start();
  await followed.until('it waits for the writer', exists(`state = 'idle' AND query ~ 'a prepared tr[a]nsaction'`));
  const invisible = followed.inSource(`SET synchronous_commit = on; UPDATE app.t SET v = 'second' WHERE id = 2`);
  await followed.until('the commit waits for a standby', exists(`wait_event = 'SyncRep'`));
  await followed.inSource(`UPDATE app.t SET v = 'third' WHERE id = 1`);
  await writer.query('ROLLBACK');
  const rows = 'SELECT v FROM app.t ORDER BY id';
  await followed.until('the visible commits arrive', async () => (await followed.inTarget(rows)) === 'third\n');
  await followed.inSource(`SELECT pg_cancel_backend(pid) ${sessionsWhere(`wait_event = 'SyncRep'`)}`);
  await invisible;
  await followed.settle();
  await followed.assertSame();
  assert.deepEqual([followed.log, followed.errors], [[], []]);
});
