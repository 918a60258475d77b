/**
 * Tests transactions that write through a read-only endpoint. Each runs entirely on one compute, and later reads see
 * its writes.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { Client } from 'pg';
import { cstring, encodeMessage } from '../../../src/postgres/wire.ts';
import { RawSession } from '../../clients/raw-session.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

const TERMINATED = { code: '57P01' };

let platform: TestPlatform;
let uri: string;
let directUri: string;

before(async () => {
  platform = await TestPlatform.start();
  const { id } = await platform.cliJson<{ id: string }>(['endpoints', 'create', 'main', '--read-only']);
  await platform.cli(['endpoints', 'update', id, 'strata.forward_writes=on']);
  uri = (await platform.cli(['connection-string', id, '--pooled'])).stdout.trim();
  directUri = (await platform.cli(['connection-string', id])).stdout.trim();
  await platform.psql(`CREATE TABLE notes (n int PRIMARY KEY, t text);
    CREATE FUNCTION add_note(n int) RETURNS int LANGUAGE sql AS 'INSERT INTO notes VALUES (n) RETURNING n';
    CREATE TABLE marks (n int); CREATE UNLOGGED TABLE fleeting AS SELECT 1 AS n; CREATE SEQUENCE ids;
    CREATE FUNCTION attempt(statement text) RETURNS text LANGUAGE plpgsql AS $$
      BEGIN EXECUTE statement; RETURN 'done'; EXCEPTION WHEN others OR query_canceled THEN RETURN SQLSTATE; END $$;
    CREATE FUNCTION mark() RETURNS text RETURN attempt('INSERT INTO marks VALUES (1)')`);
});
after(() => platform?.destroy());

async function withClient(work: (client: Client) => Promise<void>): Promise<void> {
  const client = await platform.connect(uri);
  client.on('error', () => {}); // Ignore error events, because the client gets two errors when its session ends.
  await work(client).finally(() => client.end());
}

const terminate = (where: string, connectionString?: string): Promise<string> =>
  platform.psql(`SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE ${where}`, connectionString);

test('if a backend is terminated, its transaction is rolled back and the client gets an error', async () => {
  await withClient(async (client) => {
    await client.query('BEGIN READ WRITE');
    for (const n of [1, 2]) await client.query(`INSERT INTO notes VALUES (${n})`);
    assert.equal(await terminate(`state = 'idle in transaction'`), '1');
    await assert.rejects(client.query('INSERT INTO notes VALUES (3)'));
  });
  await withClient(async (client) => {
    await client.query('BEGIN');
    await client.query(`SET LOCAL my.tenant = 'seven'`);
    await client.query('SELECT 1');
    assert.equal(await terminate(`state = 'idle in transaction'`, directUri), '1');
    await assert.rejects(client.query(`SELECT current_setting('my.tenant')`));
  });
  assert.equal(await platform.psql('SELECT count(*) FROM notes'), '0');
});

test('a forwarded statement that waits for a lock gets an error if its backend is terminated', async () => {
  const other = await platform.connect();
  await other.query('BEGIN; INSERT INTO notes VALUES (13)');
  await withClient(async (client) => {
    await client.query('BEGIN READ WRITE');
    for (const n of [11, 12]) await client.query(`INSERT INTO notes VALUES (${n})`);
    const refused = assert.rejects(client.query('INSERT INTO notes VALUES (13)'), TERMINATED);
    await waitUntil(async () => (await terminate(`wait_event_type = 'Lock'`)) === '1', 'it waits');
    await refused;
  });
  await other.query('ROLLBACK');
  await other.end();
});

test('on a forwarding replica, a write can be prepared after BEGIN and executed later', async () => {
  const session = await RawSession.connectTo(uri);
  const ask = async (...messages: Buffer[]): Promise<string> => {
    session.send(Buffer.concat(messages));
    // Skip ParameterStatus messages, which differ between primary and replica.
    const answers = (await session.until(1)).filter(({ type }) => type !== 'S');
    return answers.map(({ type, payload }) => (type === 'E' ? payload.toString() : type)).join('');
  };
  const sync = encodeMessage('S');
  const execute = encodeMessage('E', cstring(''), Buffer.alloc(4));
  for (const [n, text] of ['INSERT INTO notes VALUES (31) RETURNING n', 'SELECT add_note(32)'].entries()) {
    assert.equal(await ask(encodeMessage('Q', cstring('BEGIN'))), 'CZ');
    const name = cstring(`adding${n}`);
    const describe = encodeMessage('D', Buffer.from('S'), name);
    assert.equal(await ask(encodeMessage('P', name, cstring(text), Buffer.alloc(2)), describe, sync), '1tTZ');
    const bind = encodeMessage('B', cstring(''), name, Buffer.alloc(6));
    for (const end of ['ROLLBACK', 'BEGIN', 'COMMIT']) {
      if (end !== 'BEGIN') assert.equal(await ask(bind, execute, sync), '2DCZ');
      assert.equal(await ask(encodeMessage('Q', cstring(end))), 'CZ');
    }
  }
  session.close();
  assert.equal(await platform.psql('SELECT count(*) FROM notes WHERE n IN (31, 32)'), '2');
});

test('a transaction can set its isolation level between BEGIN and a forwarded write', async () => {
  await withClient(async (client) => {
    for (const [n, isolation] of ['repeatable read', 'serializable'].entries()) {
      await client.query('BEGIN -- as some libraries do');
      await client.query(`SET TRANSACTION ISOLATION LEVEL ${isolation}`);
      await client.query(`SELECT add_note(${51 + n})`);
      const { rows } = await client.query('SHOW transaction_isolation');
      assert.deepEqual(rows, [{ transaction_isolation: isolation }]);
      await client.query('COMMIT');
    }
    assert.equal((await client.query('SELECT FROM notes WHERE n IN (51, 52)')).rowCount, 2);
  });
});

test('after BEGIN on a read replica, a write of any size is forwarded to the primary', async () => {
  await withClient(async (client) => {
    for (const length of [1000, 100_000]) {
      for (const [text, values] of [
        ['INSERT INTO notes VALUES ($1, $2)', [length, 'x'.repeat(length)]],
        [`INSERT INTO notes VALUES (${length + 1}, '${'x'.repeat(length)}')`, undefined],
      ] as const) {
        await client.query('BEGIN');
        await client.query(text, values?.slice());
        await client.query('COMMIT');
      }
    }
    assert.equal((await client.query('SELECT FROM notes WHERE n >= 1000')).rowCount, 4);
  });
});

test('a client reads its own forwarded writes with synchronous_commit = off', async () => {
  await withClient(async (client) => {
    const count = async (): Promise<number | null> => (await client.query('SELECT FROM notes WHERE n < 0')).rowCount;
    for (let n = 1; n <= 10; n++) {
      await client.query('BEGIN READ WRITE');
      await client.query(
        n % 2 === 0 ? 'SET LOCAL synchronous_commit = off' : `SELECT set_config('synchronous_commit', 'off', true)`,
      );
      await client.query(`INSERT INTO notes VALUES (${-n})`);
      await client.query('COMMIT');
      assert.equal(await count(), n);
    }
    await client.query('SET synchronous_commit = off');
    for (let n = 11; n <= 20; n++) {
      await client.query(`INSERT INTO notes VALUES (${-n})`);
      assert.equal(await count(), n);
    }
  });
});

test('pg_cancel_backend cancels a statement that a replica forwarded to the primary', async () => {
  await withClient(async (client) => {
    const { processID: id } = client as unknown as { processID: number };
    const cancelled = assert.rejects(client.query('INSERT INTO notes SELECT 41 FROM pg_sleep(600)'), { code: '57014' });
    await waitUntil(
      async () => (await platform.psql(`SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'`)) === '1',
      'it is under way',
    );
    await withClient(async (other) => {
      const { rows } = await other.query(`SELECT pg_cancel_backend(${id})`);
      assert.deepEqual(rows, [{ pg_cancel_backend: true }]);
    });
    await cancelled;
  });
});

/** Runs each statement separately. Returns the first column of the last result, or the SQLSTATE of the first error. */
async function run(client: Client, statements: readonly string[], queryMode?: 'extended'): Promise<string> {
  let last = '';
  for (const text of statements) {
    try {
      const query = { text, rowMode: 'array', queryMode } as const;
      const row = [await client.query<unknown[]>(query)].flat().at(-1)?.rows[0];
      if (row !== undefined) last = String(row[0]);
    } catch (error) {
      return `error ${(error as { code: string }).code}`;
    }
  }
  return last;
}

const MARKS = 'SELECT count(*) FROM marks';

/**
 * Runs the statements. Returns their result, and how many rows they added to the table `marks`, as seen by the same
 * client afterwards.
 */
async function outcome(client: Client, statements: readonly string[], queryMode?: 'extended'): Promise<string> {
  const before = Number(await run(client, [MARKS]));
  const result = await run(client, statements, queryMode);
  await client.query('ROLLBACK');
  await client.query('DISCARD ALL');
  return `${result}, ${Number(await run(client, [MARKS])) - before} written`;
}

/**
 * Runs each script on the forwarding read replica and on the primary, and asserts that the outcomes are equal. Scripts
 * run with both the simple and the extended protocol. A script that has several statements in one string runs only with
 * the simple protocol.
 */
async function assertLikePrimary(scripts: readonly (readonly string[])[]): Promise<void> {
  const primary = await platform.connect();
  await withClient(async (client) => {
    for (const statements of scripts) {
      const isSimple = statements.some((text) => !text.startsWith('DO') && text.includes(';'));
      for (const queryMode of isSimple ? [undefined] : [undefined, 'extended' as const]) {
        const expected = await outcome(primary, statements, queryMode);
        // Make the replica catch up with the writes that the session `primary` has just made. To do so, the pooled
        // client commits an empty transaction on the primary. The pool then delays that client's next read until the
        // replica has replayed all WAL up to that commit.
        await client.query('BEGIN READ WRITE; COMMIT');
        assert.equal(await outcome(client, statements, queryMode), expected, `${queryMode}: ${statements.join(' | ')}`);
      }
    }
  }).finally(() => primary.end());
}

test('a write on a replica is forwarded even if an EXCEPTION block catches its error', async () => {
  const caught = [
    `SELECT nextval('ids')`,
    'SELECT txid_current()',
    'SELECT FROM notes FOR UPDATE',
    'NOTIFY news',
    `SELECT pg_notify('news', 'x')`,
    'SELECT lo_unlink(lo_create(0))',
    'CREATE TEMPORARY TABLE own (n int) ON COMMIT DROP',
    'SELECT FROM fleeting',
    'LOCK marks IN SHARE MODE',
    'SELECT pg_current_wal_lsn()',
    `SELECT pg_logical_emit_message(true, 'a', 'b')`,
    'SET transaction_read_only = off',
    'SELECT 1 / 0',
  ];
  await assertLikePrimary([
    ['SELECT mark()'],
    [`SELECT attempt('SELECT attempt(''SELECT mark()'')')`],
    ['SELECT mark() FROM generate_series(1, 3)'],
    ['DO $$ BEGIN LOOP BEGIN INSERT INTO marks VALUES (1); EXIT; EXCEPTION WHEN others THEN END; END LOOP; END $$'],
    ['DO $$ BEGIN COMMIT; PERFORM mark(); COMMIT; PERFORM mark(); ROLLBACK; END $$'],
    ...caught.map((statement) => [`SELECT attempt($q$${statement}$q$)`]),
  ]);
});

test('a statement that writes after producing rows or a notice is still forwarded', async () => {
  await withClient(async (client) => {
    for (const text of [
      'SELECT n, CASE WHEN n = 1000 THEN mark() END, pg_sleep((n = 999)::int / 50.0) ' +
        'FROM generate_series(1, 1000) AS n',
      `DO $$ BEGIN RAISE NOTICE 'first'; PERFORM pg_sleep(0.02); PERFORM mark(); END $$`,
    ]) {
      // Retry, because on a slow machine the pool may deliver the rows or the notice before the write fails.
      await waitUntil(async () => (await outcome(client, [text], 'extended')).endsWith('1 written'), 'it is forwarded');
    }
  });
});

test('a write that cannot be forwarded fails its transaction even if a handler catches the error', async () => {
  await withClient(async (client) => {
    const refused = { code: '25006', message: /cannot execute INSERT/, hint: /BEGIN READ WRITE/ };
    await client.query('BEGIN');
    await client.query(MARKS);
    await assert.rejects(client.query('SELECT mark()'), refused);
    assert.equal((await client.query('COMMIT')).command, 'ROLLBACK');
    const late = 'SELECT n, CASE WHEN n = 20000 THEN mark() END FROM generate_series(1, 20000) AS n';
    await assert.rejects(client.query(late), refused);
    await client.query('PREPARE pinning AS SELECT 1');
    await assert.rejects(client.query('SELECT mark()'), { ...refused, hint: /pinned/ });
    assert.equal(await run(client, [`SELECT attempt('SELECT pg_sleep(0.01)')`]), 'done', 'no cancel is left over');
  });
});

test('an advisory lock on a forwarding replica excludes the sessions of the primary, or fails', async () => {
  const isFree = async () => (await platform.psql('SELECT pg_try_advisory_xact_lock(7)')) === 't';
  await withClient(async (client) => {
    for (const [take, release] of [
      [['SELECT pg_advisory_lock(7)'], 'SELECT pg_advisory_unlock(7)'],
      [[`SELECT attempt('SELECT pg_try_advisory_lock_shared(7)')`], 'SELECT pg_advisory_unlock_all()'],
      [['BEGIN', 'SELECT pg_advisory_xact_lock(7)'], 'COMMIT'],
      [['BEGIN READ ONLY', 'SELECT pg_try_advisory_xact_lock(7)'], 'ROLLBACK'],
    ] as const) {
      for (const statement of take) await client.query(statement);
      assert.equal(await isFree(), false, take.join());
      await client.query(release);
      assert.equal(await isFree(), true, release);
      assert.equal(await run(client, ['SELECT pg_is_in_recovery()::text']), 'true');
    }
    await client.query(`BEGIN; ${MARKS}`);
    await assert.rejects(client.query('SELECT pg_advisory_xact_lock(7)'), { code: '25006', hint: /BEGIN READ WRITE/ });
  });
});

test('a forwarded transaction keeps its characteristics, settings and savepoints', async () => {
  const state = `SELECT concat_ws(' ', mark(), current_setting('transaction_isolation'), current_setting('work_mem'))`;
  const serializable = `SELECT set_config('default_transaction_isolation', 'serializable', false)`;
  await assertLikePrimary(
    [
      ['BEGIN', `SET LOCAL work_mem = '7MB'`, 'SAVEPOINT a', `SET LOCAL work_mem = '8MB'`, 'ROLLBACK TO a'],
      ['BEGIN', 'SAVEPOINT a', 'INSERT INTO marks VALUES (1)', 'ROLLBACK TO a'],
      ['BEGIN', `SET transaction_isolation = 'serializable'`],
      ['BEGIN READ ONLY'],
      ['BEGIN READ ONLY', 'SET transaction_read_only = off'],
      ['BEGIN', 'SET transaction_read_only = on'],
      ['BEGIN', 'SAVEPOINT a', 'SET TRANSACTION READ ONLY', 'ROLLBACK TO a'],
      ['BEGIN', 'SET default_transaction_read_only = on'],
      ['SET TRANSACTION READ ONLY; BEGIN'],
      ['BEGIN READ ONLY', MARKS],
      ['BEGIN READ ONLY', MARKS, 'COMMIT AND CHAIN', 'SELECT txid_current()'],
      ['BEGIN ISOLATION LEVEL REPEATABLE READ', MARKS, 'COMMIT AND CHAIN'],
      ['BEGIN READ ONLY', 'ROLLBACK AND CHAIN', 'INSERT INTO marks VALUES (1)'],
      ['SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY'],
      ['SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY', 'BEGIN READ WRITE'],
      [serializable],
      [serializable, 'BEGIN', MARKS],
      [serializable, 'SELECT mark()', 'BEGIN ISOLATION LEVEL READ COMMITTED'],
    ].map((start) => [...start, state, 'COMMIT']),
  );
});

test('a prepared SELECT is forwarded only while the default isolation is serializable', async () => {
  await withClient(async (client) => {
    const where = { name: 'where', text: 'SELECT pg_is_in_recovery() AS is' };
    for (const level of ['read committed', 'serializable', 'repeatable read', 'serializable']) {
      await client.query(`SET default_transaction_isolation = '${level}'`);
      assert.deepEqual((await client.query(where)).rows, [{ is: level !== 'serializable' }]);
    }
  });
});

test('a replica rejects a write if forwarding it would lose READ ONLY or an earlier SET', async () => {
  await withClient(async (client) => {
    for (const start of [
      ['BEGIN', `SELECT set_config('transaction_read_only', 'on', true)`, 'COMMIT AND CHAIN'],
      ['SET default_transaction_read_only = on; COMMIT; BEGIN'],
      ['BEGIN', `SET my.tenant = 'seven'`, 'COMMIT AND CHAIN'],
    ]) {
      assert.equal(
        await outcome(client, [...start, 'INSERT INTO marks VALUES (1)', 'COMMIT']),
        'error 25006, 0 written',
      );
    }
  });
});

test('a client reads its forwarded write even if a function turned synchronous_commit off', async () => {
  await platform.psql(`CREATE FUNCTION hurry() RETURNS text RETURN set_config('synchronous_commit', 'off', true)`);
  await withClient(async (client) => {
    await client.query('BEGIN READ WRITE; COMMIT');
    for (let round = 0; round < 3; round++) {
      assert.equal(await outcome(client, ['SELECT mark(), hurry()']), 'done, 1 written');
    }
  });
});

test('a statement that has contacted another server is not executed again on the primary', async () => {
  await platform.psql('CREATE EXTENSION dblink; CREATE TABLE calls (n int)');
  const call = `dblink_exec('${platform.connectionString}', 'INSERT INTO calls VALUES (1)')`;
  await withClient(async (client) => {
    // Make sure that the replica has the dblink extension. After a client commits on the primary, the pool delays its
    // next read until the replica has caught up.
    await client.query('BEGIN READ WRITE; COMMIT');
    await assert.rejects(client.query(`SELECT ${call}, mark()`), { code: '25006', hint: /another server|dblink/ });
  });
  assert.equal(await platform.psql('SELECT count(*) FROM calls'), '1');
  await withClient(async (client) => assert.equal(await outcome(client, ['SELECT mark()']), 'done, 1 written'));
});
