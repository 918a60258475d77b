/**
 * A client has one session, and a statement one snapshot, although each shard has its own backend. An unsharded
 * database is the oracle.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client, QueryResult } from 'pg';
import { rounds, slow } from '../../extent.ts';
import { waitUntil } from '../../harness/platform.ts';
import { COPY_DONE, copyData, extended, query, SYNC } from '../pool/client-messages.ts';
import { TwinDatabases } from './twin-databases.ts';

/** `act` runs PL/pgSQL on the shard of a key, and `ask` evaluates an expression there. Triggers run a row's code. */
const SCHEMA = `
  CREATE TABLE wallets (k int PRIMARY KEY, coins int);
  INSERT INTO wallets VALUES (1, 0), (6, 0);
  GRANT SELECT ON wallets TO member;
  ALTER TABLE wallets ENABLE ROW LEVEL SECURITY;
  CREATE POLICY own ON wallets USING (k = current_setting('app.team')::int);
  CREATE TABLE events (k int NOT NULL, code text, at timestamptz DEFAULT statement_timestamp());
  CREATE TABLE late (k int NOT NULL, code text);
  CREATE SCHEMA other;
  CREATE TABLE other.seats (k int NOT NULL, CONSTRAINT one_seat UNIQUE (k) DEFERRABLE);
  CREATE SEQUENCE large; CREATE SEQUENCE small AS int; CREATE SEQUENCE ring CYCLE; CREATE SEQUENCE down INCREMENT -1;
  CREATE FUNCTION act(k int, code text) RETURNS void LANGUAGE plpgsql
    AS $$ BEGIN EXECUTE format('DO %L', 'BEGIN ' || code || '; END'); END $$;
  CREATE PROCEDURE perform(k int, code text) LANGUAGE sql AS 'SELECT act(k, code)';
  CREATE FUNCTION ask(k int, what text, OUT answer text) LANGUAGE plpgsql
    AS $$ BEGIN EXECUTE 'SELECT ' || what INTO answer; END $$;
  CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql
    AS $$ BEGIN PERFORM act(new.k, coalesce(new.code, 'NULL')); RETURN new; END $$;
  CREATE TRIGGER fire BEFORE INSERT ON events FOR EACH ROW EXECUTE FUNCTION fire();
  CREATE CONSTRAINT TRIGGER fire AFTER INSERT ON late INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION fire()`;
const SETTINGS = 'SET strata.scatter = on; SET strata.multi_shard = on';
/** Key 6 is on the home shard, and key 1 on the other. */
const ORDERS = [
  [1, 6],
  [6, 1],
] as const;
const COUNT = "PERFORM set_config('app.n', (current_setting('app.n')::int + 1)::text, true)";

const SNAPSHOT_SCHEMA = `
  CREATE TABLE blobs (k int NOT NULL, hash int, uses int DEFAULT 0);
  CREATE TABLE links (k int NOT NULL, hash int);
  CREATE TABLE readings (k int NOT NULL, n int) PARTITION BY LIST (n);
  CREATE TABLE all_readings PARTITION OF readings DEFAULT;
  CREATE TABLE reports (hash int);
  CREATE FUNCTION gate() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN count(*) - 1; END';
  CREATE MATERIALIZED VIEW orphans AS SELECT hash FROM blobs WHERE hash NOT IN (SELECT hash FROM links);
  CREATE TYPE pair AS (list text[], span interval);
  CREATE TABLE samples (
    k int NOT NULL, id int PRIMARY KEY, list text[], part xml, span interval, at timestamptz, f float8, pair pair, note text);
  CREATE TABLE copies (LIKE samples INCLUDING ALL);
  ALTER TABLE samples DROP CONSTRAINT samples_pkey;
  INSERT INTO samples SELECT n % 7, n, '{a,NULL,"NULL"}', 'text <b/>', '-1 day -2 hours', '2020-02-03 04:05+06', n / 7.0,
    CASE n % 3 WHEN 0 THEN '("{NULL}",-1 day -1 hour)'::pair WHEN 1 THEN '(,)' END, repeat('x', nullif(n % 2, 0) * 9000)
    FROM generate_series(1, 300) n;
  CREATE MATERIALIZED VIEW stored AS TABLE samples;
  CREATE VIEW with_constant AS SELECT count(*), '{NULL}'::text[] FROM samples`;
const RESET = `DELETE FROM blobs; DELETE FROM links; DELETE FROM reports;
  INSERT INTO blobs VALUES (6, 1), (1, 2), (1, 3); INSERT INTO links VALUES (1, 1), (6, 2)`;
const CONTENTS = 'TABLE blobs ORDER BY hash; TABLE links ORDER BY hash; TABLE reports ORDER BY hash';
const ORPHANS = 'FROM blobs WHERE hash NOT IN (SELECT hash FROM links)';
/** The step of this condition waits for the other client, after the links have been read. */
const WAITS = 'hash > (SELECT gate() FROM pg_advisory_xact_lock_shared(1))';
const ADD_LINKED = `SELECT pg_advisory_xact_lock(1);
  INSERT INTO blobs VALUES (1, 20), (6, 21); INSERT INTO links VALUES (1, 20), (1, 21); INSERT INTO reports VALUES (0)`;
const IN_PARALLEL = 'SET parallel_setup_cost = 0; SET parallel_tuple_cost = 0; SET min_parallel_table_scan_size = 0';

let twins: TwinDatabases;

const act = (key: number, code: string): string => `SELECT act(${key}, $$${code}$$)`;
const ask = (key: number, what: string): string => `SELECT ask(${key}, $$${what}$$)`;
const insert = (table: string, code: string, ...keys: number[]): string =>
  `INSERT INTO ${table} VALUES ${keys.map((key) => `(${key}, $$${code}$$)`).join()}`;
const onBoth = (what: string): string[] => [ask(1, what), ask(6, what)];
const shown = (...names: string[]): string[] =>
  onBoth(`ARRAY[${names.map((name) => `coalesce(current_setting('${name}', true), '')`).join()}]`);

/** Compares the responses in both protocols, with each shard in the first place. Only statements marked so may fail. */
function same(name: string, statements: (a: number, b: number) => string[]): void {
  test(name, async () => {
    for (const [a, b] of ORDERS) {
      for (const encode of [(sql: string) => [query(sql)], (sql: string) => [...extended(sql), SYNC]]) {
        await twins.withTwin(async (twin) => {
          await twin.query(SETTINGS);
          for (const sql of statements(a, b)) {
            const responses = await twin
              .run(encode(sql))
              .catch((error: Error) => assert.fail(`${sql}: ${error.message}`));
            assert.equal(
              responses.some((each) => each.startsWith('E ')),
              sql.endsWith('-- fails'),
              `${sql}: ${responses.join()}`,
            );
          }
        });
      }
    }
  });
}

async function withClient(work: (client: Client) => Promise<unknown>, url = twins.url): Promise<void> {
  const client = await twins.platform.connect(url);
  await client.query(SETTINGS);
  await work(client).finally(() => client.end());
}

async function valueOf(client: Client, text: string): Promise<unknown> {
  return (await client.query({ text, rowMode: 'array' })).rows[0]![0];
}

async function endOf(client: Client): Promise<string> {
  const [{ code }] = (await once(client, 'error', { signal: AbortSignal.timeout(30_000) })) as [{ code: string }];
  return code;
}

before(async () => {
  twins = await TwinDatabases.start();
  await twins.platform.psql('CREATE ROLE member; GRANT member TO CURRENT_USER');
  await twins.shard(`${SCHEMA}; ${SNAPSHOT_SCHEMA}`, '--key k --function fire --unsharded reports --reference copies');
  await twins.resize(2);
  for (const name of ['act', 'ask', 'perform'])
    await twins.platform.psql(`CALL strata_shards.declare('function', '${name}', 'k')`, twins.url);
});
after(() => twins.platform.destroy());

same('row security follows the tenant and the role that a function has set', (a, b) => [
  ...[act(b, `SET app.team = ${b}`), 'BEGIN', act(a, `SET app.team = ${a}`), 'UPDATE wallets SET coins = 1', 'COMMIT'],
  ...['BEGIN', act(a, 'SET LOCAL ROLE member'), 'TABLE wallets', ...onBoth('current_user')],
  ...[act(a, `PERFORM set_config('app.team', '${b}', true)`), 'TABLE wallets', 'COMMIT', ...onBoth('current_user')],
  ...['SET ROLE member', 'TABLE wallets', 'BEGIN', act(b, 'RESET ROLE'), ...onBoth('current_user'), 'COMMIT'],
]);

same('local values hide the session values that a function sets, for settings of each type', (a) => {
  const values = {
    'app.x': ['a', 'b'],
    work_mem: [100, 200],
    seq_page_cost: [1.5, 2.5],
    enable_sort: ['off', 'on'],
    bytea_output: ['escape', 'hex'],
    TimeZone: ['Asia/Tokyo', 'Europe/Paris'],
  };
  const sets = Object.entries(values).map(([name, [x, y]]) => `SET ${name} = '${x}'; SET LOCAL ${name} = '${y}'`);
  const all = shown(...Object.keys(values));
  return [
    ...['BEGIN', `CALL perform(${a}, $$${sets.join(';')}$$)`, ...all, 'COMMIT', ...all],
    ...['BEGIN', act(a, 'SET LOCAL work_mem TO DEFAULT; RESET app.x'), ...all, 'COMMIT', ...all],
    ...['BEGIN', ...all, act(a, `RESET ALL; ${SETTINGS}`), ...all, 'COMMIT', ...all],
    ...[act(a, 'SET app.x = 1'), 'DISCARD ALL', ...all],
  ];
});

same("savepoints, exceptions and rollbacks undo a function's settings on all shards", (a, b) => {
  const x = shown('app.x');
  return [
    ...['BEGIN', act(a, 'SET app.x = 1'), 'SAVEPOINT s', act(a, 'SET app.x = 2'), ...x, 'ROLLBACK TO s', ...x],
    ...[`${act(b, 'SET app.x = 3; PERFORM 1 / 0')} -- fails`, 'ROLLBACK TO s', ...x],
    ...[act(a, 'SET app.x = 4; PERFORM 1 / 0; EXCEPTION WHEN OTHERS THEN NULL'), ...x],
    ...[act(b, 'SET LOCAL app.x = 5'), 'RELEASE s', ...x, 'COMMIT', ...x],
    ...['BEGIN', act(a, 'SET app.x = 6'), ...x, 'ROLLBACK', ...x],
    ...[
      'BEGIN',
      'SET app.x = 7',
      insert('late', 'NULL', a),
      insert('late', 'PERFORM 1 / 0', b),
      'COMMIT -- fails',
      ...x,
    ],
  ];
});

same('the settings of triggers, also deferred ones, reach all shards', (a, b) => [
  ...[insert('events', 'SET app.x = 1', a, b), ...shown('app.x')],
  ...['BEGIN', ask(b, '1'), insert('late', 'SET app.x = 2', a), 'COMMIT', ...shown('app.x')],
  ...['BEGIN', ask(b, '1'), insert('late', 'SET app.x = 3', a), 'SET CONSTRAINTS ALL IMMEDIATE', ...shown('app.x')],
  ...['COMMIT', 'BEGIN', ask(b, '1'), act(a, 'SET TRANSACTION READ ONLY'), `${insert('late', '', b)} -- fails`],
]);

same("a function's SET CONSTRAINTS applies to all shards", (a, b) => [
  ...['BEGIN', act(a, 'SET LOCAL search_path = other; SET CONSTRAINTS one_seat DEFERRED; RESET search_path')],
  ...[`INSERT INTO other.seats VALUES (${b}), (${b})`, ...shown('search_path')],
  `${insert('events', 'SET CONSTRAINTS ALL IMMEDIATE', a)} -- fails`,
]);

same('random() follows one seed on all shards', (a) => [
  ...['SELECT setseed(0.5)', ...onBoth('random()'), act(a, 'PERFORM setseed(0.1)'), ...onBoth('random()')],
  ...['BEGIN', 'SET seed = 0.2', ...onBoth('random()'), 'ROLLBACK', 'SELECT random()'],
]);

same('the cursors of functions are found on any shard', (a, b) => [
  ...['BEGIN', ask(a, '1'), act(b, "DECLARE c refcursor := 'c'; BEGIN OPEN c FOR SELECT 1; END"), 'FETCH c'],
  ...['CLOSE c', 'FETCH c -- fails', 'ROLLBACK', act(a, "EXECUTE 'DECLARE h CURSOR WITH HOLD FOR SELECT 2'")],
  ...['FETCH h', 'CLOSE ALL', 'FETCH h -- fails'],
  ...['PREPARE p AS SELECT 1', 'BEGIN', act(a, 'PREPARE q AS SELECT 1; DEALLOCATE q'), 'DEALLOCATE p', 'COMMIT'],
]);

same('currval and lastval in a function return what the session has drawn on any shard', (a, b) => {
  const draw = (key: number) => act(key, "PERFORM set_config('app.id', nextval('large')::text, false)");
  const check = onBoth("current_setting('app.id')::bigint = ALL (ARRAY[currval('large'), lastval()])");
  return [
    ...[`${ask(a, "currval('large')")} -- fails`, draw(a), draw(b), ...check, 'BEGIN', draw(a), ...check, 'COMMIT'],
    ...["SELECT nextval('small')", ...onBoth("currval('small') + lastval()"), 'SET ROLE member'],
    ...[`${ask(a, 'lastval()')} -- fails`, 'RESET ROLE', 'DISCARD SEQUENCES', `${ask(a, 'lastval()')} -- fails`],
  ];
});

test('what one session cannot have on several shards is rejected', () =>
  withClient(async (client) => {
    const rejects = async (sql: string, code: RegExp): Promise<void> => {
      await assert.rejects(client.query(sql), code, sql);
      await client.query('ROLLBACK');
    };
    for (const key of [1, 6]) {
      for (const name of ['small', 'ring', 'down'])
        await rejects(insert('events', `PERFORM nextval('${name}')`, key), /ST-S006/);
      await rejects(`SELECT coins = txid_current() FROM wallets WHERE k = ${key}`, /ST-S017: .* transaction IDs/);
      await rejects(ask(key, "setval('large', 1)"), /ST-S014/);
      for (const start of ['', 'BEGIN;']) await rejects(start + act(key, 'PREPARE p AS SELECT 1'), /ST-S011/);
      await rejects(act(key, 'CREATE TEMP TABLE t ()'), /ST-S011/);
      await rejects(ask(key, "set_config('app.x', repeat('x', 70000), false)"), /ST-S012/);
      await client.query(ask(key, "set_config('app.x', repeat('x', 70000), true)"));
    }
    for (const table of ['events', 'late']) await rejects(`SET app.n = 0; ${insert(table, COUNT, 1, 6)}`, /ST-S017/);
    await rejects(`${insert('events', "PERFORM nextval('large')", 1, 6)}; ${ask(1, 'lastval()')}`, /ST-S014/);
    const open = "DECLARE c refcursor := 'c'; BEGIN OPEN c FOR SELECT 1; END";
    await rejects(`${act(1, open)}; ${act(6, open)}; FETCH c`, /ST-S011/);
    const changesKey = `SELECT FROM act(1, 'SET app.team = 6'), wallets WHERE k = current_setting('app.team')::int`;
    await client.query('SET app.team = 1');
    await rejects(changesKey, /ST-S002/);
    await rejects('SELECT setseed(0); SELECT random() FROM wallets', /ST-S017/);
    for (const sql of ['DISCARD ALL', SETTINGS]) await client.query(sql);
    assert.equal(await valueOf(client, 'SELECT count(DISTINCT random()) FROM wallets'), '2');
  }));

test('set_config gives all shards the value that it returns', () =>
  withClient(async (client) => {
    await client.query('BEGIN');
    const value = await valueOf(client, "SELECT set_config('app.x', pg_backend_pid()::text, true)");
    for (const sql of onBoth("current_setting('app.x')")) assert.equal(await valueOf(client, sql), value);
  }));

test('the notifications of functions arrive once, in order, and only after a commit', async () => {
  const notify = (text: string): string => `PERFORM pg_notify('news', '${text}')`;
  for (const [a, b] of ORDERS) {
    await withClient(async (listener) => {
      const heard: unknown[] = [];
      listener.on('notification', ({ payload }) => heard.push(payload));
      await listener.query(act(a, 'LISTEN news'));
      await listener.query(`BEGIN; ${ask(a, '1')}`);
      await withClient(async (client) => {
        for (const sql of [
          ...[act(a, "NOTIFY news, 'é'"), insert('events', notify('1'), a, b), insert('late', notify('2'), a)],
          ...[
            'BEGIN',
            act(a, notify('no')),
            'ROLLBACK',
            act(a, `${notify('no')}; PERFORM 1 / 0; EXCEPTION WHEN OTHERS THEN NULL`),
          ],
          ...['BEGIN', act(a, notify('3')), 'SAVEPOINT s', act(a, notify('no')), 'ROLLBACK TO s', act(a, notify('4'))],
          ...["NOTIFY news, '5'", 'COMMIT', 'BEGIN', act(a, notify('6')), 'COMMIT', insert('late', notify('7'), a, b)],
        ])
          await client.query(sql);
        await assert.rejects(client.query(act(a, `${notify('no')}; PERFORM 1 / 0`)), /division/);
        await client.query("NOTIFY news, 'end'");
      });
      assert.equal(heard.length, 0);
      await listener.query('COMMIT');
      while (!heard.includes('end')) await once(listener, 'notification', { signal: AbortSignal.timeout(30_000) });
      assert.equal(heard.join(), 'é,1,2,3,4,5,6,7,end');
    });
  }
});

test('a statement has one time on all shards, and a transaction has the time of its BEGIN', async () => {
  await twins.withTwin(async (twin) => {
    const times = query('SELECT count(DISTINCT at), min(at) = now(), max(at) < statement_timestamp() FROM events');
    await twin.query(`${SETTINGS}; TRUNCATE events`);
    await twin.run([query('BEGIN; INSERT INTO events VALUES (1), (6); INSERT INTO events VALUES (1)'), times]);
    await twin.run([query('COPY events (k) FROM STDIN'), copyData('1\n6\n'), COPY_DONE, times]);
    await twin.run([query('UPDATE events SET at = DEFAULT'), times, query('ROLLBACK')]);
  });
  await withClient(async (client) => {
    await client.query('BEGIN');
    await sleep(60);
    for (const sql of onBoth("statement_timestamp() - now() > '50 ms' AND now() = 'now'"))
      assert.equal(await valueOf(client, sql), 'true');
  });
});

test('idle timeouts end a session only if it is idle on all shards', async () => {
  const cases = [
    ['idle_in_transaction_session_timeout', 'BEGIN; SELECT FROM wallets', '25P03'],
    ['idle_session_timeout', 'LISTEN news; COMMIT', '57P05'],
  ];
  for (const [name, start, code] of cases) {
    await withClient(async (client) => {
      const ended = endOf(client);
      await client.query(`SET ${name} = 200; ${start}; ${ask(1, 'pg_sleep(0.5)')}; SELECT FROM wallets`);
      assert.equal(await ended, code);
    });
  }
  const url = new URL(twins.url);
  url.searchParams.set(
    'options',
    `${url.searchParams.get('options') ?? ''} -c idle_in_transaction_session_timeout=200`,
  );
  const client = await twins.platform.connect(url.href);
  assert.equal((await Promise.all([endOf(client), client.query('BEGIN')]))[0], '25P03');
});

test('statement_timeout covers all steps of a statement, but not its commit', () =>
  withClient(async (client) => {
    const slow = client.query(`SET statement_timeout = 700; ${insert('events', 'PERFORM pg_sleep(0.5)', 1, 6)}`);
    await assert.rejects(slow, { code: '57014', message: /statement timeout/ });
    assert.equal(await valueOf(client, "SELECT count(*) FROM events WHERE code ~ 'sleep'"), '0');
    await client.query(`${insert('late', 'PERFORM pg_sleep(1.2)', 1, 6)}; SET LOCAL statement_timeout = 1000`);
  }));

test('transaction_timeout counts from BEGIN', (t) =>
  withClient(async (client) => {
    if (Number(await valueOf(client, 'SHOW server_version_num')) < 170_000) return t.skip('needs Postgres 17');
    await client.query('SET transaction_timeout = 1000');
    assert.equal((await Promise.all([endOf(client), client.query('BEGIN')]))[0], '25P04');
  }));

describe('the snapshots of statements with several steps, and the values between their steps', () => {
  async function connect(url = twins.url): Promise<Client & AsyncDisposable> {
    const client = await twins.platform.connect(url);
    await client.query(SETTINGS);
    return Object.assign(client, { [Symbol.asyncDispose]: () => client.end() });
  }

  async function resultsOf(client: Client, text: string): Promise<unknown> {
    const results: QueryResult[] = [await client.query({ text, rowMode: 'array' })].flat();
    return results.map(({ rowCount, rows }) => ({ rowCount, rows }));
  }

  /** Compares the outcomes of a statement that waits on the home shard while the transaction of `change` commits. */
  async function compareAround(change: string, statement: string): Promise<void> {
    const outcomeAt = async (url: string): Promise<unknown> => {
      await using other = await connect(url);
      await using client = await connect(url);
      await other.query(RESET);
      await other.query(`BEGIN; ${change}`);
      const commit = async (): Promise<void> => {
        const isWaiting = async () => (await other.query('SELECT FROM pg_locks WHERE NOT granted')).rowCount! > 0;
        await waitUntil(isWaiting, `${statement} waits`);
        await other.query('COMMIT');
      };
      const [results] = await Promise.all([resultsOf(client, statement), commit()]);
      return { statement, results, contents: await resultsOf(other, CONTENTS) };
    };
    assert.deepEqual(await outcomeAt(twins.url), await outcomeAt(twins.oracleUrl));
  }

  test('no step of a statement sees a transaction that commits after the statement has begun', async () => {
    const orphans = `${ORPHANS} AND ${WAITS}`;
    for (const statement of [
      `DELETE ${orphans}`,
      `BEGIN; SAVEPOINT a; INSERT INTO blobs VALUES (1, 9); DELETE ${orphans}; SELECT count(*) FROM blobs; COMMIT`,
      `BEGIN ISOLATION LEVEL REPEATABLE READ; DELETE ${orphans}; SELECT count(*) FROM blobs; COMMIT`,
      `INSERT INTO links SELECT 6, hash ${orphans}`,
      `INSERT INTO reports SELECT hash ${orphans}`,
      `WITH gone AS (DELETE ${orphans} RETURNING 1)
     SELECT count(*), (SELECT count(*) FROM blobs), (SELECT count(*) FROM reports) FROM gone`,
      `SELECT hash ${orphans}`,
      `${IN_PARALLEL}; SELECT count(*) ${orphans}`,
      `SELECT hash ${orphans} ORDER BY hash DESC LIMIT 1 FOR UPDATE`,
      `SELECT coalesce(hash, (SELECT min(1 / uses) FROM blobs)), (SELECT count(*) FROM reports) FROM blobs ORDER BY 1;
     COPY (SELECT hash ${orphans}) TO STDOUT`,
      `BEGIN; DECLARE c CURSOR FOR SELECT (SELECT count(*) ${orphans}), count(*) FROM reports; FETCH ALL c; COMMIT`,
    ])
      await compareAround(ADD_LINKED, statement);
  });

  test('a write that has waited for a row uses its new version, and sees no other change of that transaction', async () => {
    const change = `UPDATE blobs SET uses = uses + 1; ${ADD_LINKED}`;
    for (const statement of [
      'UPDATE blobs SET uses = uses + 10',
      'DELETE FROM blobs WHERE hash = 1 OR uses = 1',
      'UPDATE blobs SET uses = uses + (SELECT count(*) FROM links)',
      'UPDATE blobs b SET uses = b.uses + l.k FROM links l WHERE l.hash = b.hash',
      'UPDATE blobs b SET uses = (SELECT k FROM links l WHERE l.hash = b.uses)',
      'WITH old AS (TABLE blobs FOR UPDATE) UPDATE blobs b SET uses = old.uses + 10 FROM old WHERE old.hash = b.hash',
      'SELECT hash, uses FROM blobs ORDER BY hash FOR SHARE',
    ])
      await compareAround(change, statement);
  });

  test('a statement that has waited for a rewrite of its table sees the rows', async () => {
    await compareAround('ALTER TABLE blobs ALTER uses TYPE int USING uses + 1', `SELECT hash ${ORPHANS}`);
  });

  test('a statement that has waited for a partition sees its new rows', async () => {
    const reload = 'TRUNCATE all_readings; INSERT INTO readings VALUES (1, 1), (6, 1)';
    await compareAround(reload, 'SELECT count(*) FROM readings');
    await compareAround(reload, 'UPDATE readings SET n = 2');
    await compareAround('LOCK all_readings; UPDATE readings SET n = 3', '(SELECT sum(n) FROM readings)');
    await using client = await connect();
    await client.query('BEGIN');
    await client.query('DECLARE c CURSOR FOR SELECT n FROM readings WHERE n > $1 ORDER BY k', [0]);
    assert.equal((await client.query('FETCH ALL c')).rowCount, 2);
  });

  test("an error in a step releases the transaction's earlier locks", async () => {
    await using client = await connect();
    await using other = await connect();
    await other.query(RESET);
    await other.query('BEGIN; TABLE links FOR UPDATE');
    await client.query('BEGIN; UPDATE blobs SET uses = 1');
    await assert.rejects(client.query('TABLE links ORDER BY hash LIMIT 1 FOR UPDATE NOWAIT'), { code: '55P03' });
    await client.query('');
    await other.query('TABLE blobs FOR UPDATE NOWAIT; COMMIT');
  });

  test('at REPEATABLE READ, a transaction with one key never sees two versions of a reference table', async () => {
    await using client = await connect();
    await using other = await connect();
    await client.query('RESET ALL');
    const withKey = 'SELECT FROM blobs, copies WHERE blobs.k = 1';
    const attempt = async (first: string, change: string, last = withKey): Promise<void> => {
      await client.query(`BEGIN ISOLATION LEVEL REPEATABLE READ; ${first}`);
      await other.query(change);
      await client.query(last).finally(() => client.query('COMMIT'));
    };
    await assert.rejects(attempt('TABLE copies', 'INSERT INTO copies VALUES (0, 0)'), { code: '40001' });
    await assert.rejects(attempt(withKey, 'UPDATE copies SET k = 1', 'TABLE copies FOR SHARE'), { code: '40001' });
    await attempt(withKey, RESET, 'TABLE copies FOR SHARE');
    await attempt('SELECT 1', 'DELETE FROM copies');
    await attempt('SET TRANSACTION READ ONLY; TABLE copies', RESET);
  });

  test('a write sees each transaction on all shards, and none without those that preceded it', slow(), async () => {
    await using sweeper = await connect();
    await sweeper.query(`${RESET}; DELETE ${ORPHANS}`);
    const state = { isSweeping: true, hash: 100 };
    const add = async (linkKey: number, blobKey: number, isAtomic: boolean): Promise<void> => {
      await using client = await connect();
      await client.query('SET synchronous_commit = off');
      while (state.isSweeping) {
        const hash = state.hash++;
        const inserts = [
          `INSERT INTO links VALUES (${linkKey}, ${hash})`,
          `INSERT INTO blobs VALUES (${blobKey}, ${hash})`,
        ];
        for (const text of isAtomic ? [inserts.join(';')] : inserts) await client.query(text);
      }
    };
    const sweep = async (): Promise<void> => {
      for (let round = 0; round < rounds(8, 150); round++) {
        for (const level of ['READ COMMITTED', 'REPEATABLE READ']) {
          await sweeper.query(`SET default_transaction_isolation = '${level}'`);
          assert.equal((await sweeper.query(`DELETE ${ORPHANS}`)).rowCount, 0);
          await sweeper.query('REFRESH MATERIALIZED VIEW orphans');
          assert.deepEqual((await sweeper.query('TABLE orphans')).rows, []);
        }
      }
    };
    await Promise.all([
      sweep().finally(() => (state.isSweeping = false)),
      ...[true, false].flatMap((isAtomic) => [add(1, 6, isAtomic), add(6, 1, isAtomic)]),
    ]);
  });

  test('at REPEATABLE READ, a write fails if it would combine snapshots of different times, and its retry works', async () => {
    await using client = await connect();
    await using other = await connect();
    await client.query('SET strata.consistent_reads = off');
    const attempt = async (): Promise<unknown> => {
      await other.query(RESET);
      await client.query('BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM links WHERE k = 1');
      await other.query(ADD_LINKED);
      return (await client.query(`DELETE ${ORPHANS} RETURNING hash`).finally(() => client.query('COMMIT'))).rows;
    };
    await assert.rejects(attempt(), { code: '40001', message: /^ST-S017/ });
    assert.deepEqual(await attempt(), [{ hash: 3 }]);
  });

  test("the session's settings do not change the values that pass between shards", async () => {
    const digest = (table: string) => `SELECT md5(string_agg(ROW(t.*)::text, '' ORDER BY id)) FROM ${table} t`;
    const first = 'SELECT list, part, span, at, f, pair::text FROM (TABLE samples ORDER BY id LIMIT 3) s';
    const unusual = `SET array_nulls = off; SET xmloption = document; SET IntervalStyle = sql_standard;
    SET TimeZone = 'Asia/Kolkata'; SET DateStyle = 'ISO, DMY'`;
    await twins.withTwin(async (twin) => {
      for (const statement of [
        `${SETTINGS}; BEGIN; DECLARE early CURSOR FOR ${first}; ${unusual}; FETCH ALL early`,
        first,
        digest('samples'),
        'INSERT INTO samples SELECT k + 1, -id, list, part, span, at, f, pair, note FROM samples',
        `REFRESH MATERIALIZED VIEW stored; SHOW array_nulls; ${digest('stored')}`,
        `DECLARE late CURSOR FOR ${first}; SET IntervalStyle = postgres; FETCH ALL late; COMMIT`,
        `${unusual}; SET DateStyle = 'SQL, DMY'; SET extra_float_digits = -9`,
        `INSERT INTO copies VALUES (1, 1, ARRAY[NULL], xmlparse(CONTENT 'a'), '-1 2:00', '03/02/2020', pi())`,
        'RESET ALL; SELECT c::text FROM samples s, copies c WHERE s.k = 1 LIMIT 1',
      ])
        assert.doesNotMatch((await twin.query(statement)).join('\n'), /^E /m, statement);
    });
    await assert.rejects(twins.platform.psql(`${SETTINGS}; ${unusual}; TABLE with_constant`, twins.url), /ST-S018/);
  });
});
