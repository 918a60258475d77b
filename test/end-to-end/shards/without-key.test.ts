/** Tests statements that do not name one shard key, on three shards with leftover rows, against one Postgres. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { Client } from 'pg';
import { rounds, slow } from '../../extent.ts';
import { waitUntil } from '../../harness/platform.ts';
import { DESCRIBE_PORTAL, EXECUTE, FLUSH, parse, query, SYNC } from '../pool/client-messages.ts';
import type { TwinSession } from '../pool/twin-session.ts';
import { bindPortal, closePortal, execute, integer } from './messages.ts';
import { TwinDatabases } from './twin-databases.ts';

const EVENTS = rounds(4000, 1_000_000);
const SCHEMA = `
  CREATE TABLE plans (id int PRIMARY KEY, name text);
  CREATE TABLE jobs (id int, what text);
  CREATE TABLE tenants (k bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text);
  CREATE TABLE items (
    k bigint NOT NULL REFERENCES tenants, id int, x int CHECK (x >= 0), at timestamptz, PRIMARY KEY (k, id));
  CREATE TABLE notes (k bigint NOT NULL DEFAULT current_setting('app.tenant')::bigint, body text);
  CREATE TABLE drafts (k bigint NOT NULL, body text);
  CREATE TABLE events (k bigint NOT NULL, n int, body text);
  CREATE TABLE audited (k bigint NOT NULL);
  INSERT INTO plans VALUES (1, 'free'), (2, 'paid'); INSERT INTO jobs VALUES (11, 'a'), (52, 'b');
  INSERT INTO tenants (name) SELECT 'tenant ' || n FROM generate_series(1, 12) n;
  INSERT INTO items SELECT k, 10 * k + n, n FROM tenants, generate_series(1, 3) n;
  INSERT INTO notes SELECT k, 'note ' || k FROM tenants; INSERT INTO drafts TABLE notes;
  INSERT INTO events SELECT 1 + n % 12, n, CASE WHEN n % 9 > 0 THEN md5(n::text) || '"\\é' END
    FROM generate_series(1, ${EVENTS}) n;
  ALTER TABLE notes ENABLE ROW LEVEL SECURITY; ALTER TABLE drafts ENABLE ROW LEVEL SECURITY;
  CREATE POLICY own ON notes USING (k = nullif(current_setting('app.tenant', true), '')::bigint);
  CREATE POLICY own ON drafts USING (k::text = current_setting('app.tenant'));
  CREATE POLICY public ON drafts FOR SELECT USING (body = 'note 3');
  GRANT ALL ON notes, drafts TO app; GRANT SELECT (k, id) ON items TO app;
  CREATE VIEW best AS SELECT id FROM items ORDER BY x DESC, id LIMIT 2;
  CREATE MATERIALIZED VIEW totals AS SELECT x, count(*), max(name)::varchar(9) FROM items JOIN tenants USING (k) GROUP BY x;
  CREATE MATERIALIZED VIEW ratios AS SELECT * FROM (SELECT x, sum(id / (x - 1)) FROM items GROUP BY x) s WHERE x > 1;
  CREATE FUNCTION add_up(int, int) RETURNS int STABLE RETURN $1 + $2;
  CREATE AGGREGATE stable_total(int) (sfunc = add_up, stype = int);
  CREATE UNIQUE INDEX ON totals (x);
  CREATE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
  CREATE TRIGGER once AFTER UPDATE ON audited EXECUTE FUNCTION nothing();
  CREATE FUNCTION total(step int, tenant bigint) RETURNS bigint LANGUAGE sql
    AS 'SELECT sum(x) FROM items WHERE k = tenant + step';
  CREATE PROCEDURE bump(OUT top int, tenant bigint, command text DEFAULT 'SELECT') LANGUAGE plpgsql AS $$ BEGIN
    UPDATE items SET x = x + 1 WHERE k = tenant; EXECUTE command;
    top := (SELECT max(x) FROM items WHERE k = tenant);
  END $$`;
const SETTINGS = 'SET strata.scatter = on; SET strata.multi_shard = on';
const ITEMS = 'SELECT k, id, x FROM items ORDER BY k, id';
const KEYS = [1, 2, 3, 4, 5, 6];

let twins: TwinDatabases;

before(async () => {
  twins = await TwinDatabases.start();
  await twins.platform.psql('CREATE ROLE app; GRANT app TO current_user');
  await twins.shard(SCHEMA, '--key k --reference plans --unsharded jobs --function nothing --function add_up');
  await twins.resize(3);
});
after(() => twins.platform.destroy());

const sql = (text: string): Promise<string> => twins.platform.psql(text, twins.url);
const rejects = (text: string, message: RegExp) => assert.rejects(sql(text), message, text);

async function succeed(twin: TwinSession, ...statements: string[]): Promise<void> {
  for (const statement of statements) {
    const responses = await twin
      .query(statement)
      .catch((error: Error) => assert.fail(`${statement}\n${error.message}`));
    assert.doesNotMatch(responses.join('\n'), /^E /m, statement);
  }
}

/** Defines a test in a session with strata.scatter and strata.multi_shard on. Its changes are rolled back. */
function scenario(name: string, work: (twin: TwinSession) => Promise<unknown>): void {
  test(name, () =>
    twins.withTwin(async (twin) => {
      await succeed(twin, SETTINGS, 'BEGIN');
      await work(twin);
      await succeed(twin, ITEMS, 'ROLLBACK');
    }),
  );
}

async function connect(settings = SETTINGS): Promise<Client & AsyncDisposable> {
  const client = await twins.platform.connect(twins.url);
  await client.query(settings);
  return Object.assign(client, { [Symbol.asyncDispose]: () => client.end() });
}

scenario('UPDATE and DELETE without a key change each row once, and count them', (twin) =>
  succeed(
    twin,
    'UPDATE items SET k = 5, x = 7 WHERE id = 51 RETURNING id, x',
    'UPDATE items SET x = x + 1 WHERE k IN (1, 6, NULL)',
    'UPDATE items i SET x = length(name) FROM tenants t WHERE t.k = i.k AND id > 100',
    'UPDATE items i SET x = o.x + 1 FROM items o WHERE o.id = i.id + 10',
    'UPDATE items SET x = (SELECT max(x) FROM items) + 1 WHERE id IN (SELECT id FROM items ORDER BY x, id LIMIT 5)',
    'UPDATE items SET x = (SELECT o.x FROM items o WHERE o.id = items.id - 10 LIMIT 1) WHERE id < 50',
    'WITH old AS (SELECT id FROM items ORDER BY id LIMIT 2 FOR UPDATE) DELETE FROM items USING old WHERE items.id = old.id',
    'DELETE FROM items WHERE id IN (SELECT id FROM jobs)',
    'WITH gone AS (DELETE FROM items WHERE id > 110 RETURNING x) SELECT sum(x), (SELECT count(*) FROM items) FROM gone',
    'DELETE FROM items WHERE k IN (NULL, NULL) OR false',
    'UPDATE items SET at = statement_timestamp(); SELECT count(DISTINCT at) FROM items',
    'UPDATE items SET at = now(); SELECT count(*) FROM items WHERE at = now()',
    "INSERT INTO jobs SELECT max(id), 'top' FROM items; UPDATE jobs SET what = x FROM items WHERE items.id = jobs.id",
    'SELECT id, what, x FROM jobs LEFT JOIN items USING (id) ORDER BY id',
  ),
);

scenario('an INSERT with several keys returns its rows in their order', async (twin) => {
  await succeed(
    twin,
    'INSERT INTO items VALUES (6, 1, DEFAULT), (1, 1, 2), (3, 1, 3), (6, 2, 4), (1 + 1, 1, 5) RETURNING k, id, x',
    'INSERT INTO items VALUES (6, 1), (1, 9), (6, 9), (3, 1), (2, 9) ON CONFLICT DO NOTHING RETURNING k, id',
    'INSERT INTO items VALUES (6, 1), (1, 8) ON CONFLICT (k, id) DO UPDATE SET x = 0, k = excluded.k RETURNING xmax = 0',
    "INSERT INTO items (id, k) SELECT * FROM unnest('{7,7,6,7}'::int[], '{6,1,6,3}'::bigint[]) RETURNING k, id",
    'INSERT INTO items SELECT k, id + 1000, x FROM items WHERE x > 1',
    "INSERT INTO items SELECT 13 - k, id + 2000, '4', NULL FROM items ORDER BY id DESC, k LIMIT 9 RETURNING k, id",
    'INSERT INTO items VALUES (4, 5, (SELECT count(*) FROM items))',
    'WITH new AS (INSERT INTO items VALUES (6, 3), (1, 3), (6, 4) RETURNING k) SELECT array_agg(k) FROM new',
  );
  const insert = parse('', 'INSERT INTO items VALUES ($1, $2), ($3, $2), ($4, $2) RETURNING k, id');
  await twin.run([
    insert,
    bindPortal('', '', [integer(8, 6), integer(4, 500), 1, 3], 1),
    DESCRIBE_PORTAL,
    EXECUTE,
    SYNC,
  ]);
  await twin.run([insert, bindPortal('', '', [6, 501, 1, 3]), execute('', 2), FLUSH, execute('', 2), SYNC]);
});

scenario('an error on one shard undoes the statement on all, up to a savepoint', async (twin) => {
  await succeed(twin, 'UPDATE items SET x = x + 1');
  const failing = [
    ...KEYS.map((key) => `UPDATE items SET x = CASE k WHEN ${key} THEN -1 ELSE 99 END`),
    'INSERT INTO items VALUES (1, 1), (6, 1), (NULL, 1)',
    'INSERT INTO items SELECT nullif(k, 3), 1 FROM tenants ORDER BY k',
    'INSERT INTO items VALUES (1, 1), (6, 1), (6, 1) ON CONFLICT (k, id) DO UPDATE SET x = 1',
    'INSERT INTO tenants VALUES (98), (99)',
    'UPDATE items SET missing = 1',
  ];
  for (const statement of failing) {
    await succeed(twin, 'SAVEPOINT a');
    assert.match((await twin.query(statement)).join('\n'), /^E /m, statement);
    await succeed(twin, 'ROLLBACK TO a', ITEMS);
  }
});

test('a write without a shard key needs strata.scatter and strata.multi_shard, and cannot change a key', async () => {
  await rejects('DELETE FROM items', /ST-S001/);
  await rejects('SET strata.multi_shard = on; INSERT INTO items VALUES (1, 1), (2, 1)', /ST-S002/);
  await rejects('SET strata.scatter = on; DELETE FROM items', /ST-S016/);
  await rejects('SET strata.scatter = on; SELECT FROM items WHERE id = 11 FOR UPDATE', /ST-S016/);
  for (const key of [2, 6]) await rejects(`${SETTINGS}; UPDATE notes SET k = ${key} WHERE body = 'note 1'`, /ST-S004/);
  await rejects(`${SETTINGS}; UPDATE audited SET k = k`, /ST-S017.*statement trigger/);
  await rejects(
    `${SETTINGS}; SET ROLE app; SET app.tenant = 1; INSERT INTO drafts VALUES (1), (6)`,
    /row-level security/,
  );
});

test('concurrent writes to all shards neither deadlock nor lose a change', async () => {
  const clients = await Promise.all(KEYS.slice(0, 3).map(() => connect()));
  const add = async (client: Client, step: number): Promise<void> => {
    for (let round = 0; round < 5; round++)
      await client.query(`UPDATE items SET x = x + ${step} WHERE id % 10 = 1 AND k IN (1, 3, 6)`);
  };
  for (const step of [1, -1]) {
    await Promise.all(clients.map((client) => add(client, step)));
    assert.equal(await sql('SET strata.scatter = on; SELECT sum(x) FROM items'), step > 0 ? '117' : '72');
  }
  await Promise.all(clients.map((client) => client.end()));
});

test('FOR UPDATE without a key locks the row on its shard', async () => {
  const [first, second] = [await connect(), await connect()];
  await first.query('BEGIN; SELECT FROM items WHERE id = 61 LIMIT 21 FOR UPDATE');
  await assert.rejects(second.query('SELECT FROM items WHERE k = 6 FOR UPDATE NOWAIT'), { code: '55P03' });
  await Promise.all([first.end(), second.end()]);
});

test("the router's settings can be set with ALTER DATABASE and ALTER ROLE", async () => {
  await rejects('ALTER DATABASE stratadb SET strata.scater = on', /does not exist/);
  await sql('ALTER DATABASE stratadb SET strata.scatter = on; ALTER ROLE current_user SET strata.multi_shard = on');
  assert.equal(await sql('UPDATE items SET x = x; SELECT count(*) FROM items'), '36');
  await sql('ALTER DATABASE stratadb RESET strata.scatter; ALTER ROLE current_user RESET ALL');
  await rejects('TABLE items', /ST-S001/);
});

scenario('an ordinary migration adds a NOT NULL column to a sharded table', (twin) =>
  succeed(
    twin,
    'ALTER TABLE items ADD cents bigint, ADD seen timestamptz DEFAULT now() NOT NULL',
    'UPDATE items SET cents = x * 100 WHERE cents IS NULL; SET CONSTRAINTS ALL IMMEDIATE',
    'SELECT count(*) FROM items a JOIN items b ON b.id = a.id + 1',
    'ALTER TABLE items ALTER cents SET NOT NULL',
    "INSERT INTO jobs VALUES (1, 'migrated')",
    'SELECT sum(cents), count(DISTINCT seen) FROM items',
  ),
);

/** Returns the IDs of the rows of `items` that other transactions have locked. */
async function lockedIds(client: Client): Promise<number[]> {
  const { rows } = await client.query<{ id: number }>(
    `WITH free AS (SELECT id FROM items FOR UPDATE SKIP LOCKED)
     SELECT id FROM items WHERE id NOT IN (TABLE free) ORDER BY id`,
  );
  return rows.map(({ id }) => id);
}

test('LIMIT with FOR UPDATE on several shards locks only the rows that it returns or skips with OFFSET', async () => {
  const [locker, other] = [await connect(), await connect()];
  const lock = async (clauses: string): Promise<number[]> => {
    await locker.query('ROLLBACK; BEGIN');
    return (await locker.query<{ id: number }>(`SELECT id FROM items ${clauses}`)).rows.map(({ id }) => id);
  };
  for (const count of [1, 20]) {
    const ids = await lock(`LIMIT ${count} FOR UPDATE SKIP LOCKED`);
    assert.equal(ids.length, count);
    assert.deepEqual(
      await lockedIds(other),
      ids.toSorted((a, b) => a - b),
    );
  }
  assert.deepEqual(await lock('WHERE x = 2 ORDER BY id DESC LIMIT 3 OFFSET 1 FOR UPDATE'), [112, 102, 92]);
  assert.deepEqual(await lockedIds(other), [92, 102, 112, 122]);
  await Promise.all([locker.end(), other.end()]);
});

test('ORDER BY with LIMIT and FOR UPDATE takes the next row of any shard if the first changes meanwhile', async () => {
  const [writer, locker] = [await connect(), await connect()];
  const waiting = `SELECT count(*) FROM pg_locks WHERE NOT granted AND locktype = 'transactionid'`;
  const shards: string[] = [];
  for (const key of KEYS) {
    await writer.query(`SELECT FROM items WHERE k = ${key}`);
    shards.push(/\bs\d+/.exec(JSON.stringify((await writer.query('SHOW strata.route')).rows))![0]);
  }
  // The first row is on the home shard, whose `pg_locks` shows the wait. The second is on another shard.
  const [first, second] = [KEYS[shards.indexOf('s1')]!, KEYS[shards.findIndex((name) => name !== 's1')]!];
  await writer.query(`BEGIN; UPDATE items SET at = now() WHERE k = ${first} AND x = 1`);
  await locker.query('BEGIN');
  const locking = locker.query(`SELECT k, x FROM items WHERE k IN (${first}, ${second}) AND at IS NULL
    ORDER BY x, k = ${second} LIMIT 1 FOR UPDATE`);
  await waitUntil(async () => (await sql(waiting)) === '1', 'the locking query waits for the writer');
  await writer.query('COMMIT');
  assert.deepEqual((await locking).rows, [{ k: String(second), x: 1 }]);
  assert.deepEqual(await lockedIds(writer), [10 * second + 1]);
  await locker.query('UPDATE items SET at = NULL; COMMIT');
  await Promise.all([writer.end(), locker.end()]);
});

scenario('a statement on several shards fails only on the values that one Postgres computes', async (twin) => {
  const failing = '(SELECT min(id / (x - 1)) FROM items)';
  await succeed(
    twin,
    `SELECT CASE WHEN id < 0 THEN ${failing} END FROM jobs`,
    `UPDATE items SET x = CASE WHEN id < 0 THEN ${failing} ELSE x END`,
    'DELETE FROM items i USING (SELECT x, max(id / (x - 1)) AS top FROM items GROUP BY x) s WHERE s.x = 2 AND id = top',
    `DECLARE c CURSOR FOR SELECT count(*), coalesce(max(x), ${failing}) FROM items; FETCH c`,
    'REFRESH MATERIALIZED VIEW ratios; TABLE ratios ORDER BY x',
    'SAVEPOINT a',
  );
  const below = parse('', `SELECT CASE WHEN id < $1 THEN ${failing} END FROM jobs`);
  assert.doesNotMatch((await twin.run([below, bindPortal('', '', [0]), EXECUTE, SYNC])).join(), /22012/);
  assert.match((await twin.run([below, bindPortal('', '', [99]), EXECUTE, SYNC])).join(), /22012/);
  await succeed(twin, 'ROLLBACK TO a');
});

test('an aggregate with a STABLE transition function is rejected only where it is used without a key', async () => {
  await rejects(`${SETTINGS}; SELECT stable_total(x) FROM items`, /ST-S017.*add_up/);
  assert.equal(await sql(`${SETTINGS}; SELECT count(*) FROM items WHERE x > 0`), '36');
});

scenario('queries for which other sharding systems have returned wrong rows match one Postgres', (twin) =>
  succeed(
    twin,
    'SELECT count(*) FROM items a, tenants s, items b, tenants t WHERE a.k = b.k AND a.x = s.k AND b.x = t.k',
    'SELECT DISTINCT k, count(x) FROM items GROUP BY k, x / 2 ORDER BY 2 DESC, 1 LIMIT 15',
    'SELECT x, avg(id) FROM items WHERE id < 40 OR x < 3 GROUP BY x ORDER BY avg(id) LIMIT 2',
    'SELECT k, rank() OVER (PARTITION BY k ORDER BY avg(x)) FROM items GROUP BY k ORDER BY k LIMIT 5',
    'WITH p AS (SELECT id FROM plans WHERE id = 2) SELECT k, count(*) FROM items JOIN p ON k = p.id WHERE EXISTS (TABLE p) GROUP BY 1',
    'SELECT id FROM items ORDER BY x DESC, k',
    'SELECT k, id, at, max(x) FROM items GROUP BY k, id ORDER BY id',
    'SELECT count(1), k FROM items WHERE k IN (1, 3, 6) GROUP BY k ORDER BY k',
    'SELECT a, b, a / b FROM (SELECT sum(id) AS a, sum(x) AS b FROM items WHERE id = 61) s',
    "SELECT t.title, i.x FROM (SELECT 'hello' AS title) t LEFT JOIN items i ON i.id = 11",
    "SELECT t.title, i.x FROM (SELECT 'hello' AS title) t LEFT JOIN items i ON i.k IN (1, 6) AND i.x > 9",
    'SELECT count(a.x) FROM items a, tenants t GROUP BY t.name ORDER BY t.name LIMIT 3',
    'SELECT count(*), count(*) FROM items GROUP BY k ORDER BY k',
    'SELECT x FROM (SELECT x, id FROM items GROUP BY 1, 2) s GROUP BY 1 ORDER BY 1',
    'SELECT t.k FROM tenants t LEFT JOIN items i ON i.id = t.k + 10 WHERE i.x IS NULL OR i.x = 2 ORDER BY 1',
  ),
);

test('an INSERT takes its key from a sequence, a default or an expression, without any setting', () =>
  twins.withTwin(async (twin) => {
    for (const key of [13, 14, 15]) {
      await succeed(
        twin,
        `BEGIN; INSERT INTO tenants VALUES (DEFAULT, 'new') RETURNING k`,
        `INSERT INTO notes VALUES (${key}, 'first'); COMMIT`,
        `SET app.tenant = ${key}; INSERT INTO notes (body) VALUES ('default') RETURNING k`,
        `INSERT INTO notes VALUES (abs(-${key}), 'computed') RETURNING k`,
        `SELECT name, body FROM tenants JOIN notes USING (k) WHERE k = ${key} ORDER BY body`,
      );
    }
    await succeed(twin, 'INSERT INTO tenants DEFAULT VALUES RETURNING *', SETTINGS);
    await succeed(twin, "INSERT INTO tenants (name) VALUES ('a'), ('b'), ('c') RETURNING *");
    await succeed(twin, "INSERT INTO tenants (name) SELECT unnest('{d,e,f}'::text[]) RETURNING *");
    await rejects("INSERT INTO tenants (name) VALUES ('a'), ('b')", /ST-S003/);
    await rejects('BEGIN; SELECT FROM items WHERE k = 1; INSERT INTO notes VALUES (abs(6))', /ST-S016/);
  }));

test('row security policies route the statements of a session that has named its tenant', async () => {
  await twins.withTwin(async (twin) => {
    await succeed(twin, 'SET ROLE app', 'TABLE notes');
    for (const key of KEYS) {
      await succeed(
        twin,
        `BEGIN; SELECT set_config('app.tenant', '${key}', true)`,
        "INSERT INTO notes (body) VALUES ('mine'); UPDATE notes SET body = upper(body)",
        'SELECT * FROM notes a, notes b ORDER BY 2, 4',
        'DELETE FROM drafts',
        'ROLLBACK',
        `SET app.tenant = ${key}`,
        'TABLE notes',
      );
    }
    await succeed(twin, 'SET strata.scatter = on', 'TABLE drafts ORDER BY k', 'SELECT max(a.id) FROM items a, items b');
    await twin.query('SELECT max(a.x) FROM items a, items b');
  });
  // The owner is exempt from the policies, and a second policy lets the role read other tenants' drafts.
  await rejects('SET app.tenant = 6; TABLE notes', /ST-S001/);
  await rejects('SET ROLE app; SET app.tenant = 6; TABLE drafts', /ST-S001/);
  assert.equal(await sql('SET ROLE app; SET app.tenant = 6; SELECT body FROM notes'), 'note 6');
  const cursor = 'BEGIN; SET LOCAL app.tenant = 6; DECLARE c CURSOR FOR TABLE notes';
  await sql(`SET ROLE app; ${cursor}; SET LOCAL app.other = 1; FETCH ALL c`);
  await rejects(`SET ROLE app; ${cursor}; SET LOCAL app.tenant = 1; FETCH ALL c`, /ST-S002/);
  await sql('ALTER TABLE notes DISABLE ROW LEVEL SECURITY');
  await rejects('SET ROLE app; SET app.tenant = 6; TABLE notes', /ST-S001/);
});

test('a function or a procedure is routed by its declared key argument', async () => {
  await rejects('CALL bump(NULL, 1)', /ST-S009/);
  await rejects("CALL strata_shards.declare('function', 'total', 'tenant_id')", /has no argument "tenant_id"/);
  await sql(
    "CALL strata_shards.declare('function', 'total', 'tenant'); CALL strata_shards.declare('function', 'bump', '$2')",
  );
  await sql('COMMENT ON TABLE items IS NULL');
  await twins.withTwin(async (twin) => {
    for (const key of KEYS) {
      await succeed(twin, `CALL bump(NULL, ${key})`, `SELECT * FROM total(tenant => ${key}, step => 0)`);
      await twin.run([parse('', 'SELECT total(0, $1)'), bindPortal('', '', [key]), EXECUTE, SYNC]);
    }
  });
  await rejects('SELECT total(1, 1)', /ST-S002/);
  await rejects('SELECT total(0, 1), total(0, 2)', /ST-S002/);
  await rejects("CALL bump(NULL, 6, 'TRUNCATE drafts')", /ST-S011/);
  await rejects("CALL bump(NULL, 6, 'CREATE TABLE stray ()')", /ST-S011/);
  await twins.withTwin((twin) => succeed(twin, SETTINGS, ITEMS, 'SELECT count(*) FROM drafts'));
});

scenario('a scatter read can be fetched in parts, through a cursor, or with COPY', async (twin) => {
  const sorted = 'SELECT a.id, b.x FROM items a JOIN items b ON b.id = a.id + $1 ORDER BY 1';
  await twin.run([parse('', sorted), bindPortal('p', '', [integer(4, 10)], 1), execute('p', 2), SYNC]);
  await twin.run([parse('', 'SELECT 1 FROM items'), bindPortal('q', ''), execute('q', 1), SYNC]);
  await succeed(twin, 'DELETE FROM items WHERE x = 2');
  await twin.run([
    execute('p', 3),
    execute('q', 20),
    execute('q', 20),
    execute('q', 1),
    closePortal('p'),
    closePortal('q'),
    SYNC,
  ]);
  await twin.run([
    parse('', 'SELECT 1 FROM items'),
    bindPortal('', ''),
    execute('', 1),
    SYNC,
    query('ALTER TABLE items ADD y int'),
  ]);
  await succeed(twin, `DECLARE c CURSOR FOR ${ITEMS}`, 'FETCH 2 c', 'TABLE best ORDER BY 1', 'FETCH ALL c', 'CLOSE c');
  await succeed(twin, 'COPY (SELECT x, count(*) FROM items GROUP BY x ORDER BY x) TO STDOUT (FORMAT csv, HEADER)');
});

test('a scatter read never sees a write that follows its Bind', () =>
  twins.withTwin(async (twin) => {
    await succeed(twin, SETTINGS, 'BEGIN');
    await twin.run([parse('', 'SELECT sum(x) FROM items'), bindPortal('p', ''), bindPortal('q', ''), SYNC]);
    await twin.run([query('SELECT count(*) FROM items'), execute('p'), SYNC]);
    await succeed(twin, 'UPDATE items SET x = 0');
    twin.pooled.send(Buffer.concat([execute('q'), SYNC]));
    assert.match(String((await twin.pooled.next())!.payload), /ST-S017.*has written since this query was bound/);
  }));

test("a read-only transaction can run a query whose intermediate rows exceed the router's buffer", slow(), () =>
  twins.withTwin((twin) =>
    succeed(
      twin,
      SETTINGS,
      'BEGIN READ ONLY',
      "SELECT count(DISTINCT body), count(*), md5(string_agg(DISTINCT body, '' ORDER BY body)) FROM events",
      'SELECT count(*), sum(a.n), max(b.body) FROM events a JOIN events b ON b.n = a.n + 1',
      'SELECT count(*) FROM events WHERE body IN (SELECT body FROM events WHERE n > 5)',
      'SELECT count(*) FROM pg_cursors WHERE name LIKE $$strata%$$',
      'COMMIT',
      'DECLARE c CURSOR WITH HOLD FOR SELECT n, body FROM events ORDER BY n DESC',
      'FETCH 3 c; MOVE 30000 c; FETCH 3 c; CLOSE c',
      'UPDATE events SET n = n WHERE body IN (SELECT body FROM events WHERE n % 3 = 1 OR n > 9) AND n < 99',
    ),
  ),
);

test('REFRESH MATERIALIZED VIEW reads all shards, and keeps the query of the view', () =>
  twins.withTwin(async (twin) => {
    await succeed(
      twin,
      'UPDATE items SET x = 50 WHERE k = 6',
      'REFRESH MATERIALIZED VIEW totals',
      'TABLE totals ORDER BY x',
      'UPDATE items SET x = 51 WHERE k = 3',
      'REFRESH MATERIALIZED VIEW CONCURRENTLY totals',
      'TABLE totals ORDER BY x',
      "SELECT pg_get_viewdef('totals')",
      'CREATE MATERIALIZED VIEW bodies AS SELECT n, body FROM events WITH NO DATA; REFRESH MATERIALIZED VIEW bodies',
      'SELECT count(body), sum(n) FROM bodies',
    );
    await rejects('SET ROLE app; REFRESH MATERIALIZED VIEW totals', /only the owner/);
  }));

test('a read sees each commit on all shards or on none', async () => {
  const [writer, reader] = [await connect(), await connect()];
  await writer.query('UPDATE items SET x = 0');
  const state = { isWriting: true, commits: 0 };
  const writing = (async () => {
    for (; state.isWriting; state.commits++) await writer.query('UPDATE items SET x = x + 1');
  })();
  try {
    while (state.commits < 25) {
      assert.deepEqual((await reader.query('SELECT count(DISTINCT x)::int FROM items')).rows, [{ count: 1 }]);
      await reader.query('BEGIN ISOLATION LEVEL REPEATABLE READ; SAVEPOINT a');
      const { rows } = await reader.query('SELECT DISTINCT x FROM items');
      assert.deepEqual((await reader.query('SELECT DISTINCT x FROM items WHERE k = 6')).rows, rows);
      await reader.query('ROLLBACK TO a; COMMIT; BEGIN');
      assert.equal((await reader.query('SELECT DISTINCT x FROM items')).rowCount, 1);
      await reader.query('COMMIT');
    }
  } finally {
    state.isWriting = false;
    await writing;
  }
  await Promise.all([writer.end(), reader.end()]);
});

test('a transaction on several shards has the isolation level that it asks for, or fails', async () => {
  await using writer = await connect();
  const read = (k: number) => `SELECT min(x) AS x FROM items WHERE k = ${k}`;
  const write = 'UPDATE items SET x = x + 1 WHERE k = 1';
  const readAround = async (client: Client, begin: string, second: string): Promise<void> => {
    await writer.query('UPDATE items SET x = 0');
    await client.query(begin);
    const first = await client.query(read(1));
    await writer.query('UPDATE items SET x = 1');
    assert.deepEqual((await client.query(second).finally(() => client.query('COMMIT'))).rows, first.rows, begin);
  };
  await using client = await connect();
  await readAround(client, 'BEGIN ISOLATION LEVEL REPEATABLE READ', read(6));
  await readAround(
    client,
    'BEGIN; SET TRANSACTION ISOLATION LEVEL SERIALIZABLE, READ ONLY',
    'SELECT max(x) x FROM items',
  );

  // The router does not expect this session to use a second shard, until that has failed once.
  await using plain = await connect('SELECT');
  const unsharded = () =>
    readAround(plain, 'BEGIN ISOLATION LEVEL REPEATABLE READ', 'SELECT 0 AS x FROM jobs UNION SELECT 0');
  await assert.rejects(unsharded(), { code: '40001' });
  await unsharded();

  const serializable = (text: string) =>
    plain
      .query(`${SETTINGS}; COMMIT; BEGIN ISOLATION LEVEL SERIALIZABLE; ${text}`)
      .finally(() => plain.query('ROLLBACK'));
  for (const text of [`${read(6)}; ${write}`, `${write}; ${read(6)}`, `TABLE jobs; ${write}`, 'DELETE FROM items'])
    await assert.rejects(serializable(text), { code: '0A000', message: /^ST-S020/ }, text);
  for (const text of [`TABLE plans; ${read(1)}; ${write}`, `${read(1)}; ${read(6)}; TABLE items`, 'DELETE FROM jobs'])
    await serializable(text);
});

/** The first read of a transaction runs on the home shard, so only some keys have their conflicts on two shards. */
async function outcomesByKey(steps: (k: number, clients: readonly [Client, Client, Client]) => Promise<void>) {
  await using first = await connect('SELECT');
  await using second = await connect('SELECT');
  await using third = await connect('SELECT');
  const outcomes: string[] = [];
  for (const k of KEYS) {
    for (const client of [first, second, third]) await client.query('BEGIN ISOLATION LEVEL SERIALIZABLE');
    outcomes.push(await steps(k, [first, second, third]).then(() => `key ${k} has committed`, String));
    for (const client of [first, second, third]) await client.query('ROLLBACK');
  }
  return outcomes;
}

test('SERIALIZABLE allows no write skew between a key and a reference table', async () => {
  const outcomes = await outcomesByKey(async (k, [tenant, admin]) => {
    await tenant.query('TABLE plans');
    await admin.query(`SELECT x FROM items WHERE k = ${k}`);
    await tenant.query(`UPDATE items SET x = x + 1 WHERE k = ${k}; COMMIT`);
    await admin.query('UPDATE plans SET name = name; COMMIT');
  });
  for (const outcome of outcomes) assert.match(outcome, /could not serialize/);
});

test('SERIALIZABLE shows no change of a reference table without the writes that precede it', async () => {
  const outcomes = await outcomesByKey(async (k, [tenant, admin, report]) => {
    await tenant.query('TABLE plans');
    await tenant.query(`UPDATE items SET x = x + 1 WHERE k = ${k}`);
    await admin.query('UPDATE plans SET name = name; COMMIT');
    await report.query(`SELECT x FROM items WHERE k = ${k}; TABLE plans; COMMIT`);
    await tenant.query('COMMIT');
  });
  for (const outcome of outcomes) assert.match(outcome, /could not serialize/);
});
