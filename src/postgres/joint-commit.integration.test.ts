/** Tests that transactions in several databases commit atomically, at every possible crash point. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { Client } from 'pg';
import { VanillaPostgres } from '../../test/harness/vanilla.ts';
import { commitTogether, endJointCommits, isCommitted } from './joint-commit.ts';

const DATABASES = ['one', 'two', 'three'];
const STEPS = ['PREPARE 1', 'PREPARE 2', 'told', 'COMMIT 0', 'COMMIT PREPARED 1', 'none'] as const;
const SETTINGS = { max_prepared_transactions: '10' };

let postgres: VanillaPostgres;
const open = (database = 'one') => postgres.connect(database);
before(async () => {
  postgres = new VanillaPostgres(17);
  await postgres.initdb();
  await postgres.start(SETTINGS);
  const client = await open('template1');
  for (const name of DATABASES) {
    await client.query(`CREATE DATABASE ${name}`);
    const there = await open(name);
    await there.query('CREATE TABLE steps (name text)');
    await there.end();
  }
  await client.end();
});
after(() => postgres[Symbol.asyncDispose]());

/**
 * Runs an atomic commit across several databases that stops after `step`, as if the caller had crashed. Returns the xid
 * of the transaction whose commit decides the outcome.
 */
async function commitUntil(step: (typeof STEPS)[number]): Promise<string> {
  let isDead = false;
  const end = (done: string): void => {
    isDead ||= done === step;
    if (isDead) throw new Error(`dead after ${done}`);
  };
  const clients = await Promise.all(DATABASES.map((name) => open(name)));
  for (const [at, client] of clients.entries()) {
    await client.query(`BEGIN; INSERT INTO steps VALUES ('${step}')`);
    const query = client.query.bind(client) as (text: string) => Promise<unknown>;
    const steps = async (text: string): Promise<unknown> => {
      end('');
      const result = await query(text);
      end(`${/^(COMMIT PREPARED|PREPARE|COMMIT|)/.exec(text)![0]} ${at}`);
      return result;
    };
    client.query = steps as unknown as Client['query'];
  }
  let decider = '';
  const willCommit = (xid: string): void => {
    decider = xid;
    end('told');
  };
  await commitTogether(clients, await open(), open, willCommit).catch(() => {});
  return decider;
}

test('after a crash at any step of a cross-database commit, all databases commit or none', async () => {
  const expected = { 'PREPARE 1': 0, 'PREPARE 2': 0, told: 0, 'COMMIT 0': 3, 'COMMIT PREPARED 1': 3, none: 3 };
  for (const step of STEPS) {
    const xid = await commitUntil(step);
    await postgres.stop('immediate');
    await postgres.start(SETTINGS);
    const client = await open('postgres');
    await endJointCommits(client, open, false);
    const left = await client.query('SELECT gid FROM pg_prepared_xacts');
    assert.equal(left.rowCount, 0, step);
    let count = 0;
    for (const name of DATABASES) {
      const there = await open(name);
      count += (await there.query('SELECT FROM steps WHERE name = $1', [step])).rowCount!;
    }
    assert.equal(count, expected[step], step);
    if (xid !== '') assert.equal(await isCommitted(client, xid), count > 0, step);
  }
});

test('the xid that commitTogether reports is not reused after a crash before COMMIT', async () => {
  const client = await open('one');
  await client.query('BEGIN');
  let xid = '';
  const willCommit = (of: string): void => {
    xid = of;
    throw new Error('dead');
  };
  await commitTogether([client], await open(), open, willCommit).catch(() => {});
  await postgres.stop('immediate');
  await postgres.start(SETTINGS);
  const after = await open('one');
  for (let n = 0; n < 5; n++) await after.query("INSERT INTO steps VALUES ('later')");
  assert.equal(await isCommitted(after, xid), false);
});

const count = async (name: string): Promise<number> => {
  let found = 0;
  for (const database of DATABASES) {
    const client = await open(database);
    found += (await client.query('SELECT FROM steps WHERE name = $1', [name])).rowCount!;
  }
  return found;
};

test('if a deferred trigger rejects a cross-database commit, no prepared transaction remains', async () => {
  const clients = await Promise.all(DATABASES.map((name) => open(name)));
  await clients[0]!.query(
    `CREATE TABLE refused (id int); CREATE FUNCTION refuse() RETURNS trigger
      LANGUAGE plpgsql AS $$ BEGIN RAISE EXCEPTION 'not this one'; END $$;
     CREATE CONSTRAINT TRIGGER refuse AFTER INSERT ON refused DEFERRABLE INITIALLY DEFERRED FOR EACH ROW
       EXECUTE FUNCTION refuse()`,
  );
  for (const client of clients) await client.query("BEGIN; INSERT INTO steps VALUES ('refused')");
  await clients[0]!.query('INSERT INTO refused VALUES (1)');
  await assert.rejects(
    commitTogether(clients, await open(), open, () => {}),
    /none was changed: not this one/,
  );
  assert.equal((await clients[0]!.query('SELECT FROM pg_prepared_xacts')).rowCount, 0);
  assert.equal(await count('refused'), 0);
});

test('a cross-database commit completes only once its deciding transaction is durable', async () => {
  const admin = await open();
  const setStandby = async (name: string): Promise<void> => {
    await admin.query(`ALTER SYSTEM SET synchronous_standby_names = '${name}'`);
    await admin.query('SELECT pg_reload_conf()');
    while ((await admin.query('SHOW synchronous_standby_names')).rows[0].synchronous_standby_names !== name);
  };
  const clients = await Promise.all(DATABASES.map((name) => open(name)));
  const [first, ...others] = clients;
  for (const client of clients) await client.query("BEGIN; INSERT INTO steps VALUES ('waiting')");
  for (const client of others) await client.query('SET LOCAL synchronous_commit = local');
  await admin.query('SET synchronous_commit = local');
  await setStandby('nobody');
  const isWaiting = "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
  // Simulate losing the response to the COMMIT that decides the outcome for all databases.
  const query = first!.query.bind(first) as (text: string) => Promise<unknown>;
  first!.query = (async (text: string): Promise<unknown> => {
    if (text !== 'COMMIT') return query(text);
    query(text).catch(() => {});
    while ((await admin.query(isWaiting)).rowCount === 0);
    throw new Error('its answer is lost');
  }) as unknown as Client['query'];
  const ended = commitTogether(clients, await open(), open, () => {});
  await assert.rejects(ended, { code: 'unavailable' });
  await assert.rejects(endJointCommits(admin, open, false), { code: 'unavailable' });
  await setStandby('');
  while ((await admin.query(isWaiting)).rowCount! > 0);
  await query('SELECT 1');
  await endJointCommits(admin, open, false);
  assert.equal((await admin.query('SELECT FROM pg_prepared_xacts')).rowCount, 0);
  assert.equal(await count('waiting'), 3);
});

test("cross-database commit recovery ignores a user's look-alike prepared transaction", async () => {
  const admin = await open();
  await admin.query('CREATE ROLE somebody LOGIN');
  const somebody = await postgres.connect('one', 'somebody');
  await somebody.query("BEGIN; PREPARE TRANSACTION 'strata: as 99999999999 ends, 1'");
  await endJointCommits(admin, open, false);
  assert.equal((await admin.query('SELECT FROM pg_prepared_xacts')).rowCount, 1);
  await somebody.query("ROLLBACK PREPARED 'strata: as 99999999999 ends, 1'");
});
