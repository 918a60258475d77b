/** Compares the report of a rehearsal with what Postgres itself shows. Times are checked only against safe bounds. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { Client } from 'pg';
import type { Branch } from '../../../src/api/v2/branches.ts';
import { branchParams } from '../../../src/api/v2/client-helpers.ts';
import type { RecordedStatement } from '../../../src/api/v2/rehearsal/recordings.ts';
import { failuresOf } from '../../../src/cli/rehearsal/findings.ts';
import { HttpClient } from '../../../src/library/broker/api.ts';
import { type Rehearsal, rehearse } from '../../../src/library/rehearsal.ts';
import { waitUntil, withoutVerification } from '../../harness/platform.ts';
import { cli, type Deployment, startDeployment } from '../platform/deployment.ts';

const SCHEMA = `
  CREATE TABLE users (id int PRIMARY KEY);
  CREATE TABLE orders (id int PRIMARY KEY, user_id int, amount int, code varchar(10), note text);
  CREATE INDEX orders_code ON orders (code);
  CREATE TABLE events (id int) PARTITION BY RANGE (id);
  CREATE TABLE events_1 PARTITION OF events FOR VALUES FROM (0) TO (100);
  CREATE TABLE events_2 (id int);
  CREATE TABLE sales (shop int, id int, net int, PRIMARY KEY (shop, id));
  CREATE TYPE mood AS ENUM ('sad');
  CREATE DOMAIN positive AS int CHECK (VALUE > 0);
  CREATE SEQUENCE numbers;
  CREATE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
  INSERT INTO users SELECT generate_series(1, 100);
  INSERT INTO orders SELECT n, n % 100 + 1, n, n, 'x' FROM generate_series(1, 2000) AS n;
  ALTER TABLE orders ADD CONSTRAINT later CHECK (amount > 0) NOT VALID;
  CREATE VIEW big_orders AS SELECT id FROM orders;
  CREATE MATERIALIZED VIEW totals AS SELECT id FROM users;
  CREATE UNIQUE INDEX ON totals (id)`;

/** Each migration, with its expected effects in the form of `effectsOf`. */
const MIGRATIONS: Readonly<Record<string, string>> = {
  'ALTER TABLE orders ADD COLUMN a int': 'AccessExclusiveLock orders',
  'ALTER TABLE orders ADD COLUMN a timestamptz NOT NULL DEFAULT now()': 'AccessExclusiveLock orders',
  'ALTER TABLE orders ADD COLUMN a uuid DEFAULT gen_random_uuid()': 'AccessExclusiveLock orders, rewrites orders',
  'ALTER TABLE orders ADD COLUMN a positive': 'AccessExclusiveLock orders, rewrites orders',
  'ALTER TABLE orders ADD COLUMN a bigserial': 'AccessExclusiveLock orders, rewrites orders',
  'ALTER TABLE orders ADD COLUMN a int GENERATED ALWAYS AS (id) STORED': 'AccessExclusiveLock orders, rewrites orders',
  'ALTER TABLE orders DROP COLUMN note': 'AccessExclusiveLock orders',
  'ALTER TABLE orders RENAME COLUMN note TO remark': 'AccessExclusiveLock orders',
  'ALTER TABLE orders RENAME TO purchases': 'AccessExclusiveLock orders',
  'ALTER TABLE orders ALTER amount TYPE bigint': 'AccessExclusiveLock orders, rewrites orders',
  'ALTER TABLE orders ALTER code TYPE varchar(20)': 'AccessExclusiveLock orders',
  'ALTER TABLE orders ALTER code TYPE varchar(10) COLLATE "C"': 'AccessExclusiveLock orders, scans orders',
  'ALTER TABLE orders ALTER amount SET NOT NULL': 'AccessExclusiveLock orders, scans orders',
  'ALTER TABLE orders ALTER amount SET DEFAULT random()': 'AccessExclusiveLock orders',
  'ALTER TABLE orders ADD CHECK (amount < 9999)': 'AccessExclusiveLock orders, scans orders',
  'ALTER TABLE orders ADD CHECK (amount < 9999) NOT VALID': 'AccessExclusiveLock orders',
  'ALTER TABLE orders VALIDATE CONSTRAINT later': '',
  'ALTER TABLE orders ADD UNIQUE (amount)': 'AccessExclusiveLock orders, scans orders',
  'ALTER TABLE orders ADD FOREIGN KEY (user_id) REFERENCES users NOT VALID':
    'ShareRowExclusiveLock orders, ShareRowExclusiveLock users',
  'ALTER TABLE orders SET (autovacuum_vacuum_scale_factor = 0.0)': '',
  'ALTER TABLE orders SET UNLOGGED': 'AccessExclusiveLock orders, rewrites orders',
  'CREATE INDEX ON orders (amount)': 'ShareLock orders, scans orders',
  'DROP INDEX orders_code': 'AccessExclusiveLock orders',
  'ALTER INDEX orders_code RENAME TO other': '',
  'REINDEX INDEX orders_code': 'AccessExclusiveLock orders, ShareLock orders, scans orders',
  'CLUSTER orders USING orders_pkey': 'AccessExclusiveLock orders, rewrites orders',
  'TRUNCATE orders': 'AccessExclusiveLock orders',
  'DROP TABLE orders CASCADE': 'AccessExclusiveLock big_orders, AccessExclusiveLock orders',
  'CREATE TABLE items (id int, order_id int REFERENCES orders)': 'ShareRowExclusiveLock orders',
  'CREATE TABLE items (id int); CREATE INDEX ON items (id); ALTER TABLE items ALTER id TYPE bigint': '',
  'CREATE TRIGGER t BEFORE INSERT ON orders FOR EACH ROW EXECUTE FUNCTION nothing()': 'ShareRowExclusiveLock orders',
  'CREATE POLICY p ON orders USING (true)': 'AccessExclusiveLock orders',
  'CREATE OR REPLACE VIEW big_orders AS SELECT id FROM orders WHERE amount > 5': 'AccessExclusiveLock big_orders',
  'REFRESH MATERIALIZED VIEW totals': 'AccessExclusiveLock totals, rewrites totals',
  'ALTER TABLE events ATTACH PARTITION events_2 FOR VALUES FROM (100) TO (200)':
    'AccessExclusiveLock events_2, scans events_2',
  'CREATE INDEX ON events (id)': 'ShareLock events, ShareLock events_1, scans events_1',
  'ALTER SEQUENCE numbers RESTART': 'ShareRowExclusiveLock numbers',
  "ALTER TYPE mood ADD VALUE 'happy'": '',
  'UPDATE orders SET amount = amount + 1 WHERE id <= 500': '500 rows orders',
  "DO $$ BEGIN EXECUTE 'ALTER TABLE orders ALTER amount TYPE ' || 'numeric'; END $$":
    'AccessExclusiveLock orders, rewrites orders',
};

/** For each relation of the schema, by OID: the table that it belongs to, and its file. */
const RELATIONS = `
  SELECT c.oid, t.relname AS table, c.relfilenode AS file, c.relkind IN ('r', 'm') AS has_rows
  FROM pg_class AS c LEFT JOIN pg_index ON indexrelid = c.oid JOIN pg_class AS t ON t.oid = coalesce(indrelid, c.oid)
  WHERE c.relnamespace = 'public'::regnamespace`;
const BLOCKING_MODES = ['ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock'];

let deployment: Deployment;
let api: HttpClient;
let main: Branch;

before(async () => {
  deployment = await startDeployment();
  await deployment.psql(SCHEMA);
  api = new HttpClient(deployment.origin, deployment.apiKey);
  main = (JSON.parse(await cli(deployment, 'branches', 'list', '--output', 'json')) as Branch[])[0]!;
});
after(() => deployment.destroy());

type Connect = (...flags: string[]) => Promise<Client>;

/** Rehearses what `migrate` does. Its connections stay open until the rehearsal ends them. */
function rehearsing(
  migrate: (connect: Connect, branch: Branch) => Promise<unknown>,
  parent = main,
): Promise<Rehearsal> {
  const run = async (branch: Branch) => {
    await migrate(async (...flags) => {
      const url = await cli(deployment, 'connection-string', branch.id, ...flags);
      const client = new Client(withoutVerification(url.trim())).on('error', () => {});
      return client.connect();
    }, branch);
    return 0;
  };
  return rehearse(api, parent, run, { skipsRows: true });
}

function effectsOf(...statements: readonly RecordedStatement[]): string {
  const effects = statements.flatMap(({ locks, rewrites, scans, row_locks: rowLocks }) => [
    ...locks.map(({ mode, table }) => `${mode} ${table}`),
    ...rewrites.map((table) => `rewrites ${table}`),
    ...scans.map((table) => `scans ${table}`),
    ...rowLocks.map(({ rows, table }) => `${rows} rows ${table}`),
  ]);
  return effects.toSorted().join(', ').replaceAll('public.', '');
}

function find({ statements }: Rehearsal, start: string): RecordedStatement {
  return statements.find(({ sql }) => sql.startsWith(start)) ?? assert.fail(`${start}: ${JSON.stringify(statements)}`);
}

async function elapsedMs(work: () => Promise<unknown>): Promise<number> {
  const startMs = Date.now();
  await work();
  return Date.now() + 1 - startMs;
}

test('for forty common migrations, the report agrees with pg_locks and pg_class', async () => {
  const observed: Record<string, { locks: Record<string, string>; rewrites: string[] }> = {};
  const { statements } = await rehearsing(async (connect) => {
    const client = await connect();
    type Relation = { oid: number; table: string; file: number; has_rows: boolean };
    const existing = new Map((await client.query<Relation>(RELATIONS)).rows.map((row) => [row.oid, row]));
    for (const sql of Object.keys(MIGRATIONS)) {
      await client.query('BEGIN');
      await client.query(sql);
      const held = await client.query<{ relation: number; mode: string }>(
        'SELECT relation, mode FROM pg_locks WHERE pid = pg_backend_pid() AND mode = ANY ($1) ORDER BY array_position($1, mode)',
        [BLOCKING_MODES],
      );
      const locks = held.rows.flatMap(({ relation, mode }) =>
        existing.has(relation) ? [[existing.get(relation)!.table, mode]] : [],
      );
      const rewritten = (await client.query<Relation>(RELATIONS)).rows.filter(
        ({ oid, file, has_rows: hasRows }) =>
          hasRows && file !== (existing.get(oid)?.file ?? file) && !sql.startsWith('TRUNCATE'),
      );
      observed[sql] = {
        locks: Object.fromEntries(locks) as Record<string, string>,
        rewrites: rewritten.map(({ table }) => table),
      };
      await client.query('ROLLBACK');
    }
  });
  const begins = statements.flatMap(({ sql }, index) => (sql === 'BEGIN' ? [index] : []));
  const reported: typeof observed = {};
  const effects: Record<string, string> = {};
  for (const [index, sql] of Object.keys(MIGRATIONS).entries()) {
    const own = statements.slice(begins[index], begins[index + 1]);
    const locks = own
      .flatMap((each) => each.locks)
      .toSorted((a, b) => BLOCKING_MODES.indexOf(a.mode) - BLOCKING_MODES.indexOf(b.mode));
    const short = (table: string) => table.replace('public.', '');
    reported[sql] = {
      locks: Object.fromEntries(locks.map(({ table, mode }) => [short(table), mode])),
      rewrites: own.flatMap(({ rewrites }) => rewrites.map(short)),
    };
    effects[sql] = effectsOf(...own);
  }
  assert.deepEqual(reported, observed);
  assert.deepEqual(effects, MIGRATIONS);
});

test('a rehearsal reports locks that a statement releases before it ends, as VACUUM does', async () => {
  const expected = {
    'CREATE INDEX CONCURRENTLY ON orders (amount)': '',
    'REINDEX TABLE CONCURRENTLY orders': '',
    'REFRESH MATERIALIZED VIEW CONCURRENTLY totals': '',
    'ALTER TABLE events DETACH PARTITION events_1 CONCURRENTLY': 'AccessExclusiveLock events_1',
    'VACUUM FULL users': 'AccessExclusiveLock users, rewrites users',
    'DELETE FROM orders WHERE id > 100': '1900 rows orders',
    // VACUUM locks the table only while it truncates the empty pages.
    'VACUUM orders': 'AccessExclusiveLock orders',
    "DO $$ BEGIN ALTER TABLE users ADD COLUMN a float DEFAULT random(); RAISE 'undo'; EXCEPTION WHEN others THEN END $$":
      'AccessExclusiveLock users, rewrites users',
    'ALTER TABLE users ADD COLUMN b int': 'AccessExclusiveLock users',
  };
  const actual = await rehearsing(async (connect) => {
    const client = await connect();
    await client.query('DROP INDEX CONCURRENTLY orders_code');
    for (const sql of Object.keys(expected)) await client.query(sql);
  });
  assert.deepEqual(Object.fromEntries(actual.statements.map((each) => [each.sql, effectsOf(each)])), {
    'DROP INDEX CONCURRENTLY orders_code': '',
    ...expected,
  });
});

test("a report's alternatives give the same schema, and scan no blocked table", async () => {
  const blocking = [
    'CREATE INDEX ON orders (lower(note)) WHERE amount > 5',
    'CREATE INDEX by_id ON events (id)',
    'ALTER TABLE orders ADD FOREIGN KEY (user_id) REFERENCES users ON DELETE CASCADE, ADD CHECK (amount < 9999)',
    'ALTER TABLE events ADD CONSTRAINT "Of User" FOREIGN KEY (id) REFERENCES users',
    'ALTER TABLE orders ALTER amount SET NOT NULL, ALTER amount SET DEFAULT 1',
    'ALTER TABLE orders ADD b int UNIQUE REFERENCES users DEFERRABLE INITIALLY DEFERRED',
    'ALTER TABLE events_2 ADD PRIMARY KEY (id)',
  ];
  const running = (statements: readonly string[]) =>
    rehearsing(async (connect) => {
      const client = await connect();
      for (const sql of statements) await client.query(sql);
    });
  const original = await running(blocking);
  const steps = original.statements.flatMap(({ sql, nonblocking_sql: each }) => each ?? assert.fail(sql));
  const alternative = await running(steps);
  assert.doesNotMatch(effectsOf(...alternative.statements), /scans|rewrites/);
  const objectsOf = ({ schema }: Rehearsal) => schema!.databases.flatMap(({ objects }) => objects);
  assert.deepEqual(objectsOf(alternative), objectsOf(original));
});

test("a rehearsal on a schema-only branch shows production's sizes, and says what it could not judge", async () => {
  const { branch } = await api.request('POST /projects/:project/branches', {
    project: main.project_id,
    body: { branch: { name: 'empty', parent_id: main.id, init_source: 'schema-only' } },
  });
  const report = await rehearsing(async (connect) => {
    await (await connect()).query('ALTER TABLE orders ALTER amount TYPE bigint; UPDATE users SET id = 0 WHERE id = 1');
  }, branch);
  const { table_bytes: bytes, production_bytes: real } = report.statements[0]!.locks[0]!;
  assert.deepEqual([bytes, String(real)], [0, await deployment.psql("SELECT pg_relation_size('orders')")]);
  assert.match(
    report.unjudged!.join('\n'),
    /^public\.orders is empty here, .* in production.*\npublic\.users is empty/,
  );
});

test("production's size has TOAST, its dead space is no gap, and an insert into an emptied table is one", async () => {
  await deployment.psql(`CREATE SCHEMA sized; CREATE TABLE sized.seeds AS SELECT 1 AS id;
    CREATE TABLE sized.docs (id int, body text) WITH (autovacuum_enabled = off, toast.autovacuum_enabled = off);
    ALTER TABLE sized.docs ALTER body SET STORAGE EXTERNAL; CREATE TABLE sized.files (LIKE sized.docs INCLUDING ALL);
    INSERT INTO sized.docs SELECT n, repeat('x', 100000) FROM generate_series(1, 60) AS n;
    INSERT INTO sized.files TABLE sized.docs; DELETE FROM sized.docs WHERE id % 4 > 0`);
  const { branch } = await api.request('POST /projects/:project/branches', {
    project: main.project_id,
    body: { branch: { name: 'compact', parent_id: main.id }, endpoints: [{ type: 'read_write' }] },
  });
  const client = await new Client(
    withoutVerification((await cli(deployment, 'connection-string', branch.id)).trim()),
  ).connect();
  await client.query('DELETE FROM sized.files WHERE id % 4 > 0; TRUNCATE sized.seeds');
  await client.query('VACUUM FULL sized.docs, sized.files');
  // The rehearsal's branch inherits this lock.
  await client.query("BEGIN; LOCK sized.docs IN ROW EXCLUSIVE MODE; PREPARE TRANSACTION 'inherited'");
  const report = await rehearsing(async (connect) => {
    await (
      await connect()
    ).query(`SET lock_timeout = '5s'; CREATE INDEX ON sized.docs (id);
      ALTER TABLE sized.files ALTER id TYPE bigint; INSERT INTO sized.seeds VALUES (1)`);
  }, branch);
  await client.query("COMMIT PREPARED 'inherited'").finally(() => client.end());
  await deployment.psql('DROP SCHEMA sized CASCADE');
  assert.deepEqual(
    report.unjudged!.map((gap) => gap.split(' ')[0]),
    ['sized.files', 'sized.seeds'],
  );
  assert.match(failuresOf(report, { maxLock: 60_000 }).join(), /statement 3 reads .* 5\.9\d MB in production/);
});

test('a lock on an index that the migration created counts once other sessions can see that index', async () => {
  const expected = {
    'CREATE INDEX events_id ON ONLY events (id)': 'ShareLock events',
    'CREATE INDEX CONCURRENTLY "New" ON events_1 (id)': '',
    'ALTER INDEX events_id ATTACH PARTITION "New"': 'AccessExclusiveLock events_1',
    'CREATE INDEX committed ON orders (amount)': 'ShareLock orders, scans orders',
    'REINDEX INDEX committed': 'AccessExclusiveLock orders, ShareLock orders, scans orders',
    'REINDEX INDEX CONCURRENTLY committed': '',
    'DROP INDEX CONCURRENTLY committed': '',
    BEGIN: '',
    'CREATE INDEX invisible ON orders (amount)': 'ShareLock orders, scans orders',
    'REINDEX INDEX invisible': 'scans orders',
  };
  const report = await rehearsing(async (connect) => {
    const [client, reader] = await Promise.all([connect(), connect()]);
    for (const sql of Object.keys(expected)) await client.query(sql);
    await reader.query("SET lock_timeout = '200ms'; SELECT FROM orders WHERE amount = 1");
    await client.query('COMMIT; BEGIN; REINDEX INDEX invisible');
    await assert.rejects(reader.query('SELECT FROM orders WHERE amount = 1'), { code: '55P03' });
  });
  const effects = Object.keys(expected).map((sql) => [sql, effectsOf(find(report, sql))]);
  assert.deepEqual(Object.fromEntries(effects), expected);
  assert.equal(find(report, 'ALTER INDEX').locks[0]!.index, 'public."New"');
  assert.match(effectsOf(report.statements.findLast(({ command }) => command === 'REINDEX')!), /^AccessExclusive/);
});

test('a blocked table that is read through an index is scanned, but a lookup is not a scan', async () => {
  const isScan = {
    'UPDATE sales SET net = 1 WHERE shop > 0': true,
    'UPDATE sales SET net = 2 WHERE shop = 1 AND net = 1': true,
    'SELECT id FROM sales ORDER BY shop, id': true,
    'DO $$ BEGIN DELETE FROM sales WHERE shop = 1 AND id > 0; END $$': true,
    'UPDATE sales SET net = 3 WHERE shop = 1 AND id = 1': false,
    'SELECT max(shop) FROM sales': false,
    'DELETE FROM users WHERE id IN (1, 2)': false,
    'UPDATE orders SET amount = 1 WHERE id <= 10': false,
    'SELECT sum(amount) FROM orders WHERE id > 0': true,
  };
  const report = await rehearsing(async (connect) => {
    const client = await connect();
    await client.query('SET enable_seqscan = off; SELECT FROM sales WHERE shop > 0');
    await client.query('BEGIN; LOCK sales, orders, users');
    for (const sql of [...Object.keys(isScan), 'COMMIT']) await client.query(sql);
  });
  const found = Object.keys(isScan).map((sql) => [sql, find(report, sql).scans.length > 0]);
  assert.deepEqual(Object.fromEntries(found), isScan);
  assert.deepEqual(find(report, 'SELECT FROM sales').scans, []);
});

test('a rehearsal with a failed statement fails, even if its command succeeds', async () => {
  const report = await rehearsing(async (connect) => assert.rejects((await connect()).query('DROP TABLE missing')));
  assert.match(failuresOf(report, {}).join(), /^statement 1 failed, although the command succeeded/);
  assert.deepEqual(failuresOf(report, { allowErrors: true }), []);
});

test('a rehearsal times each lock until its transaction, savepoint or batch ends, per session', async () => {
  let savepointMs = 0;
  const report = await rehearsing(async (connect) => {
    const [first, second] = await Promise.all([connect(), connect('--pooled')]);
    await first.query('BEGIN; CREATE INDEX ON users (id); UPDATE orders SET note = NULL WHERE id = 1');
    await second.query("SET lock_timeout = '5s'; BEGIN; SAVEPOINT a");
    savepointMs = await elapsedMs(() => second.query('LOCK events_2; SELECT pg_sleep(0.05); ROLLBACK TO a'));
    await second.query('SELECT pg_sleep(0.2); COMMIT');
    await first.query('SELECT sum(id) FROM users WHERE id % 2 = 0; TABLE orders; COMMIT');
    await first.query(`DO $$ BEGIN FOR n IN 1..3 LOOP
      LOCK users IN SHARE MODE; UPDATE orders SET amount = 1 WHERE id = n; PERFORM pg_sleep(0.05); COMMIT;
    END LOOP; END $$`);
  });
  const index = find(report, 'CREATE INDEX');
  const [saved] = find(report, 'LOCK events_2').locks;
  assert(index.locks[0]!.held_ms >= 250 && find(report, 'UPDATE').row_locks[0]!.held_ms >= 250);
  assert(saved!.held_ms >= 50 && saved!.held_ms <= savepointMs, `${saved!.held_ms} of ${savepointMs} ms`);
  assert.deepEqual([index.locks[0]!.has_lock_timeout, saved!.has_lock_timeout], [false, true]);
  assert.notEqual(index.session, find(report, 'LOCK events_2').session);
  assert.equal(effectsOf(find(report, 'SELECT sum'), find(report, 'TABLE orders')), 'scans users');
  const batches = find(report, 'DO');
  assert.deepEqual([batches.locks[0]!.count, batches.row_locks[0]!.rows], [3, 3]);
  for (const { held_ms: heldMs } of [batches.locks[0]!, batches.row_locks[0]!]) {
    assert(heldMs >= 50 && heldMs <= batches.duration_ms - 100, `${heldMs} of ${batches.duration_ms} ms`);
  }
});

test('a rehearsal reports each simple or extended query, without passwords or parameter values', async () => {
  const report = await rehearsing(async (connect) => {
    const client = await connect();
    await client.query("-- one; two\nSELECT 'é\"\\'; /* three */ CREATE ROLE ann PASSWORD 'secret';;");
    await client.query('UPDATE orders SET note = $1 WHERE id < $2', ['secret', 3]);
    await client.query('SELECT $1::int', [1]);
    await client.query("SELECT 'a\u2028b\u2029c'");
    await client.query({ name: 'named', text: 'ALTER TABLE users ADD COLUMN a int' });
    await assert.rejects(client.query('SELECT 2; DELETE FROM missing'));
    await assert.rejects(client.query('ALTER TABLE orders ALTER note TYPE int USING note::int'));
  });
  assert.deepEqual(
    report.statements.map((each) => [each.sql, each.error?.code ?? each.command, effectsOf(each)]),
    [
      ["SELECT 'é\"\\'", 'SELECT 1', ''],
      ["CREATE ROLE ann PASSWORD '…'", 'CREATE ROLE', ''],
      ['UPDATE orders SET note = $1 WHERE id < $2', 'UPDATE 2', '2 rows orders'],
      ['SELECT $1::int', 'SELECT 1', ''],
      ["SELECT 'a\u2028b\u2029c'", 'SELECT 1', ''],
      ['ALTER TABLE users ADD COLUMN a int', 'ALTER TABLE', 'AccessExclusiveLock users'],
      ['SELECT 2', 'SELECT 1', ''],
      ['DELETE FROM missing', '42P01', ''],
      ['ALTER TABLE orders ALTER note TYPE int USING note::int', '22P02', 'AccessExclusiveLock orders'],
    ],
  );
});

test('a recording survives a suspend, and reports a missing COMMIT and a statement that is still running', async () => {
  const report = await rehearsing(async (connect, branch) => {
    await (await connect()).query('CREATE TABLE early ()');
    await cli(deployment, 'endpoints', 'suspend', branch.id);
    const [idle, busy] = await Promise.all([connect(), connect()]);
    await idle.query('BEGIN; ALTER TABLE users ADD COLUMN a int');
    busy.query('DO $$ BEGIN LOCK orders; PERFORM pg_sleep(600); END $$').catch(() => {});
    const isLocked = "SELECT FROM pg_locks WHERE relation = 'orders'::regclass";
    await waitUntil(async () => (await idle.query(isLocked)).rowCount === 1, 'the table is locked');
  });
  assert.equal(find(report, 'CREATE TABLE early').command, 'CREATE TABLE');
  assert.deepEqual(
    [find(report, 'DO').error?.code, effectsOf(find(report, 'DO'))],
    ['57P01', 'AccessExclusiveLock orders'],
  );
  assert.match(report.notes.join(), /ended without committing/);
  assert.deepEqual(
    report.schema!.databases[0]!.objects.map(({ name }) => name),
    ['early'],
  );
  await assert.rejects(
    api.request('DELETE /projects/:project/branches/:branch/recording', branchParams(main)),
    /has no recording/,
  );
});

test('a truncated rehearsal report keeps every lock, and shows the wait for uncached pages', async () => {
  // Keep the table small. After a large change, a new branch prefetches the pages that its parent has cached.
  await deployment.psql("CREATE TABLE cold AS SELECT n, repeat('x', 500) AS text FROM generate_series(1, 2000) AS n");
  const report = await rehearsing(async (connect) => {
    const client = await connect();
    await client.query('ALTER TABLE cold ADD CHECK (n > 0); ALTER TABLE cold ADD CHECK (n > -1)');
    await client.query(`${'SELECT 1;'.repeat(599)} RESET ALL; LOCK users`);
  });
  assert.deepEqual([report.statement_count, report.statements.length], [603, 500]);
  assert.equal(effectsOf(find(report, 'RESET'), find(report, 'LOCK')), 'AccessExclusiveLock users');
  const { storage_wait_ms: waitMs, locks } = find(report, 'ALTER TABLE cold ADD CHECK (n > 0)');
  assert(waitMs > 0 && locks[0]!.storage_wait_ms > 0 && locks[0]!.table_bytes > 1_000_000, JSON.stringify(locks));
});

test('a recording that exceeds its size limit fails instead of omitting statements', async () => {
  // Each line break takes six bytes in the recording file, because it is escaped for JSON.
  const statements = `SELECT ${'\n'.repeat(3900)} 1;`.repeat(3000);
  await assert.rejects(
    rehearsing(async (connect) => (await connect()).query(statements)),
    /limit of 64 MB/,
  );
  const left = JSON.parse(await cli(deployment, 'branches', 'list', '--output', 'json')) as Branch[];
  const parents = ['main', 'empty', 'compact'];
  assert.deepEqual(
    left.filter(({ name }) => !parents.includes(name)),
    [],
  );
});
