/** Tests deadlocks, the visibility of commits and locks on three shards. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { after, afterEach, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { bucketOf } from '../../../src/sharding/buckets.ts';
import { copyIn } from '../../clients/copy-in.ts';
import { slow } from '../../extent.ts';
import { add, attempt, balance, LockClients, outcome, run } from './lock-clients.ts';
import { ThreeShards } from './paused-commit.ts';

const LOCK = 'SELECT pg_advisory_xact_lock(1)';
const db = new LockClients();
before(() => db.start());
afterEach(() => db.disconnect());
after(() => db.destroy());

// These tests come first, because a deferred constraint in the schema adds a step to the commits that they pause.
describe('a client that can know of a commit sees all its writes, on every shard', () => {
  let servers: ThreeShards;
  before(() => {
    servers = new ThreeShards(
      db.shop.platform,
      db.shards.map(({ endpointId }) => endpointId),
    );
  });

  test('each way to learn of a commit shows its writes on a shard that has only prepared it', async () => {
    const [home, slow, third] = db.keys;
    const read = balance(slow);
    const writer = await db.connect(`BEGIN; ${LOCK}; ${db.keys.map(add).join(';')}; NOTIFY news`);
    const expected = await outcome(writer, read);
    const listener = await db.connect('LISTEN news');
    const reads = [once(listener, 'notification').then(() => outcome(listener, read))];
    const shared = 'SELECT pg_advisory_xact_lock_shared(1)';
    for (const sql of [
      `${shared}; ${read}`,
      `${shared}; SELECT sum(balance) FROM accounts WHERE tenant_id + 0 = ${slow}`,
      `${shared}; ${read} FOR SHARE SKIP LOCKED`,
      `${balance(home)} FOR SHARE; ${read}`,
      `${balance(third)} FOR SHARE; ${read}`,
      run(slow, `${shared}; ${read}`),
    ])
      reads.push(outcome(await db.connect(), sql));
    await db.untilWaiting(reads.length - 1);
    const repeatable = await db.connect('BEGIN ISOLATION LEVEL REPEATABLE READ');
    await servers.holdCommit(writer, true, async () => {
      reads.push(outcome(repeatable, read));
      await sleep(500);
    });
    assert.deepEqual(
      await Promise.all(reads),
      reads.map(() => expected),
    );
  });

  test('an undecided commit delays only the statements on its buckets, and they can time out', async () => {
    const [key, ...keys] = db.shards[1]!.keys as [number, ...number[]];
    const otherKey = keys.find((each) => (bucketOf(String(each)) - bucketOf(String(key))) % 64 !== 0)!;
    const [reader, hurried] = [
      await db.connect('SET lock_timeout = 1'),
      await db.connect('SET statement_timeout = 1000'),
    ];
    const writer = await db.connect(`BEGIN; ${add(db.keys[0])}; ${add(key)}`);
    await servers.holdCommit(writer, false, async () => {
      assert.deepEqual([await outcome(reader, balance(otherKey)), await outcome(reader, balance(key))], ['0', '55P03']);
      assert.equal(await outcome(hurried, balance(key)), '57014');
    });
    assert.equal(await outcome(reader, balance(key)), await outcome(writer, balance(key)));
  });

  test('increments under one lock are not lost', slow(), async () => {
    const [home, key, third] = db.keys;
    const start = Number(await db.shop.sql(balance(key)));
    const increment = async (lock: string): Promise<void> => {
      const client = await db.connect();
      for (let round = 0; round < 20; round++) {
        const value = await outcome(client, `BEGIN; ${lock}; ${balance(key)}`);
        await client.query(`UPDATE accounts SET balance = ${value} + 1 WHERE tenant_id = ${key}; COMMIT`);
      }
    };
    await Promise.all([LOCK, ...[home, key, third].map((each) => run(each, LOCK))].map(increment));
    assert.equal(Number(await db.shop.sql(balance(key))), start + 80);
  });

  test('a decided commit is visible although its router has died', async () => {
    const writer = await db.connect(`BEGIN; ${db.keys.map(add).join(';')}`);
    const expected = await outcome(writer, balance(db.keys[1]));
    await servers.holdCommit(writer, true, async () => {
      db.shop.platform.killService('proxy');
      assert.equal(await db.shop.eventually(() => db.shop.sql(balance(db.keys[1]))), expected);
    });
  });

  const HOLDER = "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory'";

  for (const victim of ['backend', 'router']) {
    test(`a write does not commit after its lock on the home shard has ended with the ${victim}`, async () => {
      const { keys, admin } = db.shards[1]!;
      const writer = await db.connect('SELECT pg_advisory_lock(1)');
      const expected = await outcome(writer, balance(keys[0]!));
      await admin.query('BEGIN; LOCK public.accounts IN SHARE MODE');
      const writing = outcome(writer, add(keys[0]!));
      await db.untilWaiting(1);
      if (victim === 'router') db.shop.platform.killService('proxy');
      else await db.shards[0]!.admin.query(HOLDER);
      assert.match(await writing, /^(?:lost|ECONNRESET|57P01)$/);
      await db.shop.eventually(() => db.shop.sql(LOCK));
      await admin.query('COMMIT; LOCK public.accounts IN SHARE MODE');
      assert.equal(await db.shop.sql(balance(keys[0]!)), expected);
    });
  }
});

describe('each deadlock across shards ends with one victim, whose locks are released at once', () => {
  before(() => db.shop.sql('CREATE TABLE seats (tenant_id bigint NOT NULL UNIQUE INITIALLY DEFERRED)'));

  const seat = (key: number): string => `INSERT INTO seats VALUES (${key})`;

  /** For each client, the statement that takes a lock and the one that waits. The last client closes the cycle. */
  const CYCLES: Record<string, (home: number, second: number, third: number) => [string, string][]> = {
    'a row and an advisory lock': (_, key) => [
      [add(key), LOCK],
      [LOCK, add(key)],
    ],
    'a session lock': (_, key) => [
      ['SELECT pg_advisory_lock(1); COMMIT', add(key)],
      [add(key), run(key, LOCK)],
    ],
    'the rows of three shards': (a, b, c) => [
      [add(a), add(b)],
      [add(b), add(c)],
      [add(c), add(a)],
    ],
    'row locks without a key': (a, b) => [
      [add(b), add(a)],
      [add(a), 'TABLE accounts ORDER BY tenant_id LIMIT 99 FOR UPDATE'],
    ],
    'an earlier read of a reference table': (_, key) => [
      ['TABLE plans', add(key)],
      [add(key), 'SET LOCAL lock_timeout = 30000; LOCK plans'],
    ],
    'a table lock': (a, b) => [
      ['LOCK journal IN SHARE MODE', add(b)],
      [add(b), `INSERT INTO journal VALUES (${a})`],
    ],
    'the lock of global transactions': (a, b) => [
      ['UPDATE plans SET name = name; SET LOCAL lock_timeout = 0', add(b)],
      [add(b), add(a)],
    ],
    'a deferred constraint': (a, b, c) => [
      [seat(b), add(c)],
      [`${add(a)}; ${add(c)}; ${seat(b)}`, 'COMMIT'],
    ],
  };

  for (const [name, cycle] of Object.entries(CYCLES)) {
    test(`a deadlock through ${name} fails only the statement that closed it`, async () => {
      const steps = cycle(...db.keys);
      const clients = [];
      for (const [first] of steps) clients.push(await db.connect(`BEGIN; ${first}`));
      const outcomes = [];
      for (const [index, client] of clients.entries()) {
        await db.untilWaiting(index);
        outcomes.push(outcome(client, `${steps[index]![1]}; ROLLBACK`));
      }
      assert.deepEqual(await Promise.all(outcomes), [...steps.slice(1).map(() => 'ok'), '40P01']);
    });
  }

  test('a function can catch a deadlock across shards', async () => {
    const [, key] = db.keys;
    const [first, second] = [await db.connect(`BEGIN; ${add(key)}`), await db.connect(`BEGIN; ${LOCK}`)];
    const waiting = outcome(first, LOCK);
    await db.untilWaiting(1);
    assert.deepEqual((await second.query(attempt(key, add(key)))).rows, [{ attempt: '40P01' }]);
    await second.query('COMMIT');
    assert.equal(await waiting, 'ok');
  });

  test('a chain of waits across shards has neither a victim nor a timeout', async () => {
    const [a, b, c] = db.keys;
    const [first, second] = [await db.connect(`BEGIN; ${add(a)}`), await db.connect(`BEGIN; ${add(b)}; ${add(c)}`)];
    assert.equal(await outcome(second, 'SHOW lock_timeout'), '0');
    const outcomes = [outcome(second, `${add(a)}; COMMIT`), outcome(await db.connect(), add(b))];
    await db.untilWaiting(2);
    await sleep(2000);
    await first.query('COMMIT');
    assert.deepEqual(await Promise.all(outcomes), ['ok', 'ok']);
  });

  test('the holder of a lock gets a connection although the waiters fill the pools', slow(), async () => {
    const [, key] = db.keys;
    const holder = await db.connect(`BEGIN; ${LOCK}`);
    const poolSize = Math.floor(0.6 * Number(await outcome(holder, 'SHOW max_connections')));
    const waiters = [];
    while (waiters.length < poolSize + 5) waiters.push(await db.connect('SET statement_timeout = 0'));
    const outcomes = [];
    for (const client of waiters) {
      outcomes.push(outcome(client, run(key, LOCK)));
      await db.untilWaiting(Math.min(outcomes.length, poolSize));
    }
    await holder.query(`${add(key)}; COMMIT`);
    assert.deepEqual(new Set(await Promise.all(outcomes)), new Set(['ok']));
  });
});

describe('a lock excludes the same sessions as in one Postgres, on whichever shard it is taken', () => {
  test('each form of advisory lock in a function excludes the sessions of all shards', async () => {
    const [holder, other] = [await db.connect(), await db.connect()];
    for (const form of ['lock', 'xact_lock', 'lock_shared', 'xact_lock_shared']) {
      for (const id of ['-9223372036854775807', '-1, 2']) {
        await holder.query(`BEGIN; ${run(db.keys[1], `SELECT pg_advisory_${form}(${id})`)}`);
        const tries = (key: number, mode = '') =>
          outcome(other, run(key, `SELECT pg_try_advisory_xact_lock${mode}(${id})`));
        for (const key of db.keys)
          assert.deepEqual([await tries(key), await tries(key, '_shared')], ['false', String(form.endsWith('shared'))]);
        assert.equal(await outcome(holder, `SELECT pg_try_advisory_xact_lock(${id})`), 'true');
        await holder.query('COMMIT');
        assert.equal(await tries(db.keys[2]), String(form.startsWith('xact')));
        await holder.query(run(db.keys[2], 'SELECT pg_advisory_unlock_all()'));
        assert.equal(await tries(db.keys[1]), 'true');
      }
    }
  });

  test('a session lock outlasts its statement, and can be released on another shard', async () => {
    const client = await db.connect(run(db.keys[1], 'SELECT pg_advisory_lock(1)'));
    const notices: unknown[] = [];
    client.on('notice', ({ message }) => notices.push(message));
    for (const expected of ['true', 'false'])
      assert.equal(await outcome(client, run(db.keys[2], 'SELECT pg_advisory_unlock(1)')), expected);
    assert.deepEqual(notices, ["you don't own a lock of type ExclusiveLock"]);
  });

  test('exception blocks, savepoints and errors release the locks on other shards', async () => {
    const [holder, other] = [await db.connect('BEGIN'), await db.connect()];
    const [, key] = db.keys;
    const held = () =>
      outcome(other, 'SELECT array_agg(n) FROM generate_series(1, 3) n WHERE NOT pg_try_advisory_xact_lock(n)');
    await holder.query(attempt(key, 'SELECT pg_advisory_xact_lock(1)'));
    const nested = `SELECT attempt(${key}, 'SELECT pg_advisory_xact_lock(2)'); SELECT 1 / 0`;
    assert.equal(await outcome(holder, attempt(key, nested)), '22012');
    await holder.query(`SAVEPOINT a; ${run(key, 'SELECT pg_advisory_xact_lock(3)')}`);
    assert.equal(await held(), '1,3');
    await holder.query('ROLLBACK TO a; RELEASE a');
    assert.equal(await held(), '1');
    assert.equal(await outcome(holder, run(key, 'SELECT 1 / 0')), '22012');
    assert.equal(await held(), 'ok');
  });

  test('a lock in the function of a concurrent index build is rejected, and the session continues', async () => {
    const client = await db.connect(`CREATE FUNCTION locking() RETURNS boolean IMMUTABLE LANGUAGE plpgsql
    AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN true; END'`);
    await assert.rejects(client.query('CREATE INDEX CONCURRENTLY locked ON totals (total) WHERE locking()'), /ST-S011/);
    await client.query('DROP INDEX CONCURRENTLY IF EXISTS locked');
  });

  test('timeouts end the wait of a function for an advisory lock', async () => {
    await db.connect('SELECT pg_advisory_lock(1)');
    const client = await db.connect();
    assert.equal(await outcome(client, attempt(db.keys[1], `SET LOCAL lock_timeout = 20; ${LOCK}`)), '55P03');
    await client.query('SET statement_timeout = 1000');
    assert.equal(await outcome(client, attempt(db.keys[1], LOCK)), '57014');
    await db.untilWaiting(0);
  });

  test(
    'triggers and defaults take advisory locks in COPY, in writes without a key and at the commit',
    slow(),
    async () => {
      const client = await db.connect(`
    CREATE TABLE marks (tenant_id bigint NOT NULL, note text, got boolean DEFAULT pg_try_advisory_xact_lock(0));
    CREATE FUNCTION mark() RETURNS trigger LANGUAGE plpgsql AS $$
      BEGIN PERFORM pg_advisory_xact_lock(NEW.tenant_id); RETURN NEW; EXCEPTION WHEN division_by_zero THEN END $$;
    CALL strata_shards.declare('function', 'mark');
    CREATE TRIGGER mark BEFORE INSERT OR UPDATE ON marks FOR EACH ROW EXECUTE FUNCTION mark();
    CREATE CONSTRAINT TRIGGER later AFTER INSERT ON totals INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION mark()`);
      const holder = await db.connect('SELECT pg_advisory_lock(0)');
      const rows = Array.from({ length: 60 }, (_, index) => `${db.keys[index % 3]}\t${'x'.repeat(50_000)}\n`);
      for (const write of [
        () => copyIn(client, 'marks (tenant_id, note)', rows),
        () => client.query('UPDATE marks SET note = NULL'),
        () => client.query(`INSERT INTO marks (tenant_id) VALUES (${db.keys.join('), (')})`),
        () => client.query(`INSERT INTO totals VALUES (${db.keys[2]})`),
        () => client.query(`BEGIN; SAVEPOINT a; INSERT INTO totals VALUES (${db.keys[2]}); COMMIT`),
        () => client.query(`INSERT INTO totals VALUES (${db.keys.join('), (')})`),
      ]) {
        await holder.query(`BEGIN; SELECT pg_advisory_xact_lock(${db.keys[2]})`);
        await Promise.all([write(), db.untilWaiting(1).then(() => holder.query('COMMIT'))]);
      }
      assert.equal(await outcome(client, 'SELECT count(*) FROM marks WHERE NOT got'), '63');
    },
  );

  test('LOCK excludes the sessions of all shards, for each class of table and also in a function', async () => {
    const [holder, other] = [await db.connect(), await db.connect()];
    const everywhere = (sql: string) => [sql, ...db.keys.map((key) => attempt(key, sql))];
    for (const table of ['receipts', 'plans', 'jobs']) {
      for (const lock of everywhere(`LOCK ${table} IN SHARE MODE`)) {
        assert.equal(await outcome(holder, `BEGIN; ${lock}`), 'ok');
        for (const [mode, expected] of Object.entries({ 'ROW EXCLUSIVE': '55P03', SHARE: 'ok' })) {
          for (const second of everywhere(`LOCK ${table} IN ${mode} MODE NOWAIT`)) {
            assert.equal(await outcome(other, `BEGIN; ${second}`), expected, `${lock}, then ${second}`);
            await other.query('ROLLBACK');
          }
        }
        await holder.query('COMMIT');
      }
    }
  });

  test('a function locks a table on other shards only with the privileges of its role', async () => {
    const client = await db.connect('CREATE ROLE guest; GRANT guest TO CURRENT_USER');
    await db.connect('BEGIN; SELECT FROM jobs');
    await client.query('SET ROLE guest');
    assert.equal(await outcome(client, attempt(db.keys[1], 'LOCK jobs')), '42501');
  });

  test('at REPEATABLE READ, the snapshot follows LOCK', async () => {
    const writer = await db.connect(`BEGIN; ${add(db.keys[1])}`);
    const expected = await outcome(writer, balance(db.keys[1]));
    const reader = await db.connect('BEGIN ISOLATION LEVEL REPEATABLE READ');
    const reading = outcome(reader, `LOCK accounts IN EXCLUSIVE MODE; ${balance(db.keys[1])}`);
    await db.untilWaiting(1);
    await writer.query('COMMIT');
    assert.equal(await reading, expected);
  });

  test('row locks on a reference table conflict across shards as in one Postgres', async () => {
    const [holder, other] = [await db.connect("SET DateStyle = 'German'"), await db.connect()];
    const modes = ['KEY SHARE', 'SHARE', 'NO KEY UPDATE', 'UPDATE'];
    const everywhere = (clause: string) => [
      `SELECT id FROM plans WHERE id = 2 FOR ${clause}`,
      `SELECT id FROM plans, accounts WHERE id = 2 AND tenant_id = ${db.keys[1]} FOR ${clause}`,
      run(db.keys[2], `SELECT id FROM plans WHERE id = 2 FOR ${clause}`),
    ];
    for (const [held, heldMode] of modes.entries()) {
      for (const lock of everywhere(heldMode)) {
        await holder.query(`BEGIN; ${lock}`);
        for (const [wanted, mode] of modes.entries()) {
          for (const [policy, refusal] of Object.entries({ NOWAIT: '55P03', 'SKIP LOCKED': 'ok' })) {
            for (const second of everywhere(`${mode} ${policy}`))
              assert.equal(await outcome(other, second), held + wanted >= 3 ? refusal : '2', `${lock}, then ${second}`);
          }
        }
        await holder.query('COMMIT');
      }
    }
  });

  test('foreign keys and writes conflict with the locks of a reference row on other shards', async () => {
    const [refer, lock] = [`UPDATE accounts SET plan = 3 WHERE tenant_id = ${db.keys[2]}`, 'TABLE plans FOR UPDATE'];
    const scatter = 'SELECT FROM accounts, plans WHERE id = 3 FOR UPDATE OF plans';
    for (const [first, second] of [
      [refer, lock],
      [lock, refer],
      [scatter, refer],
      ['UPDATE plans SET name = name', run(db.keys[1], 'TABLE plans FOR SHARE')],
    ] as const) {
      await db.connect(`BEGIN; ${first}`);
      assert.equal(await outcome(await db.connect('SET lock_timeout = 20'), second), '55P03');
      await db.disconnect();
    }
  });

  test('a shard is not split while a client has a lock on all shards', slow(), async () => {
    const { shop } = db;
    const holder = await db.connect('BEGIN; TABLE plans FOR UPDATE; TABLE jobs');
    const path = `${shop.projectPath}/branches/${shop.branchId}/shards/s1/split`;
    assert.equal((await shop.platform.api('POST', path, { timeout_ms: 1000 })).status, 423);
    await holder.query('COMMIT');
    await shop.change('s1/split');
    await holder.query('BEGIN; TABLE plans FOR UPDATE');
    const other = await db.connect();
    for (const key of db.shards[0]!.keys)
      assert.equal(await outcome(other, run(key, 'TABLE plans FOR KEY SHARE NOWAIT')), '55P03');
  });
});
