/**
 * Checks that a sharded database gives the same results as one Postgres. Covers the leftover rows of a split, row
 * security, extensions, revoked privileges and partitioned tables. The tests build on each other.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { slow } from '../../extent.ts';
import { COPY_DONE, copyData, query } from '../pool/client-messages.ts';
import type { TwinSession } from '../pool/twin-session.ts';
import { TwinDatabases } from './twin-databases.ts';

const KEYS = [1, 2, 3, 4, 5, 6];
/**
 * A schema for checking that statements never evaluate the outdated row copies that a shard split leaves on the old
 * shard. The initial rows of `rules` and `secrets` have values that make the test's statements raise errors. The test
 * corrects those rows after the split, so that only the outdated copies still have the bad values.
 */
const SCHEMA = `
  CREATE TABLE rules (k int NOT NULL, n int, pattern text, flag jsonb);
  INSERT INTO rules SELECT generate_series(1, 6), 0, '(', '1';
  CREATE TABLE secrets (LIKE rules);
  INSERT INTO secrets TABLE rules;
  CREATE TABLE memos (k int NOT NULL, author varchar);
  INSERT INTO memos SELECT k, CASE WHEN k > 2 THEN 'reader' END FROM rules;
  ALTER TABLE secrets ENABLE ROW LEVEL SECURITY;
  ALTER TABLE memos ENABLE ROW LEVEL SECURITY;
  CREATE POLICY matching ON secrets USING ('a' ~ pattern);
  CREATE POLICY own ON memos USING (author = current_user);
  GRANT SELECT ON secrets, memos TO reader;

  CREATE TABLE events (k int NOT NULL, day int, what text, PRIMARY KEY (k, day)) PARTITION BY RANGE (day);
  CREATE TABLE early PARTITION OF events FOR VALUES FROM (0) TO (10) PARTITION BY HASH (k);
  CREATE TABLE early_0 PARTITION OF early FOR VALUES WITH (MODULUS 2, REMAINDER 0);
  CREATE TABLE early_1 PARTITION OF early FOR VALUES WITH (MODULUS 2, REMAINDER 1);
  CREATE TABLE other PARTITION OF events DEFAULT;
  INSERT INTO events SELECT k, day FROM rules, unnest('{1, 15}'::int[]) AS day;
  CREATE TABLE days (day int PRIMARY KEY, name text) PARTITION BY RANGE (day);
  CREATE TABLE early_days PARTITION OF days FOR VALUES FROM (0) TO (10)`;

/** A schema with extensions, row security policies and revoked privileges. */
const ORDINARY_SCHEMA = `
  CREATE EXTENSION citext; CREATE EXTENSION ltree;
  CREATE FUNCTION is_short(ltree) RETURNS boolean IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN nlevel($1) < 9; END';
  CREATE TABLE topics (path ltree PRIMARY KEY CHECK (is_short(path)), name citext);
  CREATE TABLE folders (
    k int, path ltree CHECK (is_short(path)), name citext, size int, PRIMARY KEY (k, path));
  INSERT INTO folders VALUES (1, 'a.b', 'apple', 3), (6, 'a.c', 'Banana', 5);

  CREATE SCHEMA books; GRANT CREATE ON SCHEMA books TO keeper;
  CREATE TABLE books.ledger (k int NOT NULL, amount int);
  CREATE TABLE books.rates (id int PRIMARY KEY);
  INSERT INTO books.ledger VALUES (1, 10), (6, 60);
  ALTER TABLE books.ledger OWNER TO keeper; ALTER TABLE books.rates OWNER TO keeper;
  GRANT SELECT, INSERT ON books.ledger, books.rates TO current_user;
  REVOKE SELECT, INSERT, UPDATE, DELETE ON books.ledger, books.rates FROM keeper;

  CREATE FUNCTION my_team() RETURNS int STABLE RETURN current_setting('app.team', true)::int;
  CREATE FUNCTION is_open(text) RETURNS boolean STABLE RETURN true;
  CREATE DOMAIN title AS text CHECK (is_open(VALUE));
  CREATE TABLE notes (k int NOT NULL, body title);
  CREATE TABLE shares (k int NOT NULL, body text);
  CREATE TABLE plans (body text PRIMARY KEY);
  CREATE TABLE jobs (body text);
  INSERT INTO notes VALUES (1, 'note 1'), (6, 'note 6'); INSERT INTO shares VALUES (1, 'share 1');
  INSERT INTO plans VALUES ('plan 1'); INSERT INTO jobs VALUES ('job 1');
  CREATE POLICY own ON notes USING (k = my_team());
  CREATE POLICY own ON shares USING (body IN (SELECT body FROM notes));
  CREATE POLICY own ON plans USING (my_team() > 0);
  CREATE POLICY own ON jobs USING (EXISTS (SELECT FROM notes));
  ${['notes', 'shares', 'plans', 'jobs'].map((table) => `ALTER TABLE ${table} ENABLE ROW LEVEL SECURITY;`).join('')}
  GRANT SELECT ON notes, shares, plans, jobs TO keeper`;
const PRIVILEGES = `SELECT relacl, nspacl FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
  WHERE nspname = 'books' ORDER BY relname`;

let twins: TwinDatabases;

before(async () => {
  twins = await TwinDatabases.start();
  await twins.platform.psql('CREATE ROLE reader; CREATE ROLE keeper; GRANT reader, keeper TO current_user');
  await twins.shard(
    `${SCHEMA}; ${ORDINARY_SCHEMA}`,
    '--key k --reference days,topics,rates,plans --unsharded jobs --function my_team,is_open',
  );
  await twins.resize(2);
  await twins.withTwin((twin) =>
    succeed(
      twin,
      ...['rules', 'secrets'].map((table) => `UPDATE ${table} SET n = 5, pattern = 'a', flag = 'true' WHERE k = :k`),
    ),
  );
});
after(() => twins.platform.destroy());

/** Asserts that the statements succeed. A statement with `:k` runs once for each key. */
async function succeed(twin: TwinSession, ...statements: string[]): Promise<void> {
  for (const statement of statements) {
    for (const key of statement.includes(':k') ? KEYS : [0]) {
      const responses = await twin.query(statement.replaceAll(':k', String(key)));
      assert.doesNotMatch(responses.join('\n'), /^E /m);
    }
  }
}

const scatter = (...statements: string[]) =>
  twins.withTwin((twin) => succeed(twin, 'SET strata.scatter = on', ...statements));

const rejects = (sql: string, message: RegExp) => assert.rejects(twins.platform.psql(sql, twins.url), message);

const ON_OUTDATED_ROWS = {
  'a condition on a non-key column': [
    "SELECT n FROM rules WHERE k = :k AND 'a' ~ pattern",
    'UPDATE rules SET n = n WHERE flag::boolean AND 10 / n > 0 AND k = :k::bigint',
    "SELECT b.n FROM rules a LEFT JOIN rules b ON 'a' ~ b.pattern AND b.k = a.k WHERE a.k = :k",
  ],
  'a lateral subquery': ["SELECT n FROM rules, LATERAL (SELECT 'a' ~ pattern AS hit) s WHERE hit AND k = :k"],
  'a row security policy': ['SET ROLE reader', 'SELECT n FROM secrets WHERE k = :k'],
  'a lateral subquery of a scatter read': [
    'SET strata.scatter = on',
    'SELECT k FROM rules, LATERAL (SELECT 10 / n AS q) s WHERE q > 0 ORDER BY k',
    'SELECT count(*) FROM rules JOIN LATERAL (SELECT WHERE 10 / n > 0) s ON true',
    'SELECT count(*) FROM rules, (VALUES (2)) v (x) JOIN LATERAL (VALUES (10 / n)) s (q) ON q = x',
    'SELECT count(*) FROM rules, generate_series(1, 10 / n)',
  ],
};

for (const [name, statements] of Object.entries(ON_OUTDATED_ROWS)) {
  test(`${name} does not fail on a leftover row that a split has moved away`, () =>
    twins.withTwin((twin) => succeed(twin, ...statements)));
}

test('a scatter read is rejected only if a row security policy in effect could raise an error', async () => {
  await rejects('SET strata.scatter = on; SET ROLE reader; TABLE secrets', /ST-S017.*policy of table/);
  await twins.withTwin((twin) =>
    succeed(twin, 'SET strata.scatter = on', 'TABLE secrets ORDER BY k', 'SET ROLE reader', 'TABLE memos ORDER BY k'),
  );
});

test('a sharded dump has all rows of tables whose row security exempts the owner', slow(), async () => {
  const { stdout } = await twins.platform.cli(['dump']);
  for (const row of ['note 1', 'note 6', 'share 1', 'plan 1', 'job 1']) assert.equal(stdout.split(row).length, 2, row);
  assert.doesNotMatch(stdout, /strata_guard|strata_shards/);
  await scatter('DROP DOMAIN title CASCADE', 'SELECT count(*) FROM notes', 'TABLE plans', 'TABLE jobs');
  await scatter('SET ROLE keeper', 'TABLE notes', 'SET app.team = 6', 'TABLE notes');
  for (const table of ['plans', 'jobs']) {
    const read = `SET strata.scatter = on; SET ROLE keeper; TABLE ${table}`;
    await assert.rejects(twins.platform.psql(read, twins.url), /ST-S0/);
  }
});

test('a scatter read can use the functions that an extension has overloaded', () =>
  scatter(
    'SELECT min(size), max(size), min(name)::text, max(name)::text, max(name::text COLLATE "C") FROM folders',
    "SELECT replace(name, 'A', 'x'), strpos(name::text, 'B') FROM folders ORDER BY k",
  ));

test('reference tables with an ltree key, check functions or revoked privileges are writable', () =>
  scatter(
    "INSERT INTO topics VALUES ('x.y', 'old'), ('x.z', 'gone')",
    "UPDATE topics SET name = 'new' WHERE path = 'x.y'; DELETE FROM topics WHERE path = 'x.z'",
    'INSERT INTO books.rates VALUES (1)',
    'SELECT k, t::text, r.id FROM folders, topics t, books.rates r ORDER BY k',
  ));

test('partitions are created, attached, written, detached and moved as on one Postgres', () =>
  twins.withTwin(async (twin) => {
    await succeed(
      twin,
      'SET strata.scatter = on',
      'UPDATE events SET day = 2 WHERE k = :k AND day = 15 RETURNING tableoid::regclass',
      // Creating this partition must succeed, although the default partition still stores rows in its range. Those rows
      // are only outdated copies that the shard split left behind.
      'CREATE TABLE middle PARTITION OF events FOR VALUES FROM (10) TO (20)',
      'CREATE TABLE late (what text, day int NOT NULL, k int NOT NULL)',
      "INSERT INTO late VALUES ('before', 20, :k)",
      'ALTER TABLE events ATTACH PARTITION late FOR VALUES FROM (20) TO (30)',
      "INSERT INTO events VALUES (:k, 11), (:k, 20) ON CONFLICT (k, day) DO UPDATE SET what = 'again'",
      'CREATE TABLE other_days PARTITION OF days DEFAULT',
      "INSERT INTO days VALUES (1, 'first'), (11, 'second'), (20, 'third'); DELETE FROM other_days WHERE day = 11",
    );
    await twin.run([query('COPY late FROM STDIN'), ...KEYS.map((key) => copyData(`copied\t21\t${key}\n`)), COPY_DONE]);
    await twin.query('INSERT INTO middle VALUES (1, 99)');
    await rejects('TABLE early_0', /ST-S001/);
    await rejects('CREATE UNIQUE INDEX ON other (day)', /ST-S015/);
    await rejects('ALTER TABLE early DETACH PARTITION early_0 CONCURRENTLY', /ST-S011/);
    const reads = [
      'SELECT * FROM events LEFT JOIN days USING (day) WHERE k = :k ORDER BY day',
      ...['events', 'early_1', 'middle', 'other_days'].map((table) => `TABLE ${table} ORDER BY 1, 2`),
    ];
    await succeed(
      twin,
      ...reads,
      'ALTER TABLE events DETACH PARTITION middle',
      'ALTER TABLE days DETACH PARTITION other_days',
    );
    await succeed(twin, 'TRUNCATE early_0', ...reads);
    await succeed(twin, 'ALTER TABLE late ADD CONSTRAINT recent CHECK (day > 99) NOT VALID');
    await assert.rejects(twins.resize(1), /cannot move the rows .*"recent": correct the rows/);
    await succeed(twin, ...reads, 'ALTER TABLE late DROP CONSTRAINT recent');
    await twins.resize(1);
    await succeed(twin, ...reads);
  }));

test('shard splits, undos and cleanups preserve row security policies and revoked privileges', async () => {
  await twins.resize(2);
  await scatter('ALTER TABLE folders ADD note text', 'INSERT INTO books.ledger VALUES (1, 11)');
  await twins.resize(1);
  await scatter('SELECT k, folders::text FROM folders ORDER BY k', 'TABLE books.ledger ORDER BY amount', PRIVILEGES);
  await twins.resize(2);
  await twins.platform.cli(['shards', 'cleanup']);
  await scatter('TABLE books.ledger ORDER BY amount', PRIVILEGES);
});
