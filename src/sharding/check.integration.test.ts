/**
 * Tests the sharding check against a real Postgres catalog. Covers schemas that cannot be sharded, and routing
 * decisions that the randomized tests miss.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { after, before, test } from 'node:test';
import type { Client } from 'pg';
import { VanillaPostgres } from '../../test/harness/vanilla.ts';
import { checkShards } from './check.ts';
import { resolveKey } from './keys.ts';
import { grammarMajor, STATEMENT_BYTES_MAX } from './parse.ts';
import { REJECTIONS } from './rejection.ts';
import { routeText } from './route.ts';
import { readCatalog } from './schema/catalog.ts';
import { ShardedSchema } from './schema/declaration.ts';
import type { Declaration } from '../api/shards/layout.ts';

const SCHEMA = `
  CREATE TABLE plans (id int PRIMARY KEY, price float8);
  CREATE TABLE tenants (id bigint PRIMARY KEY, plan int REFERENCES plans);
  CREATE TABLE jobs (id serial PRIMARY KEY, tenant_id bigint REFERENCES tenants);
  CREATE TABLE forgotten (id int);
  CREATE TABLE orders (
    tenant_id bigint NOT NULL REFERENCES tenants, id bigserial, total numeric, PRIMARY KEY (tenant_id, id));
  CREATE TABLE users (id serial PRIMARY KEY, tenant_id bigint, email text, job int REFERENCES jobs, UNIQUE (tenant_id,
    email));
  CREATE TABLE lines (
    tenant_id int NOT NULL, order_id bigint, buyer int REFERENCES users,
    FOREIGN KEY (tenant_id, order_id) REFERENCES orders ON DELETE CASCADE);
  CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
  CREATE TRIGGER touch BEFORE UPDATE ON lines FOR EACH ROW EXECUTE FUNCTION touch();
  CREATE FUNCTION rank_of(orders) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT count(*) FROM orders WHERE id < $1.id';
  CREATE FUNCTION twice(numeric) RETURNS numeric IMMUTABLE RETURN $1 * 2;
  CREATE TABLE notes (tenant_id bigint NOT NULL, owner int);
  ALTER TABLE notes ENABLE ROW LEVEL SECURITY;
  CREATE POLICY own ON notes USING (EXISTS (SELECT FROM users u WHERE u.id = owner AND u.tenant_id = notes.tenant_id));
  CREATE TABLE secrets (tenant_id bigint NOT NULL, owner int);
  ALTER TABLE secrets ENABLE ROW LEVEL SECURITY;
  CREATE POLICY own ON secrets USING (owner IN (SELECT id FROM users));
  CREATE TABLE ruled (tenant_id bigint NOT NULL);
  CREATE RULE forward AS ON INSERT TO ruled DO ALSO DELETE FROM orders;
  CREATE TABLE unchecked (tenant_id bigint);
  ALTER TABLE unchecked ADD NOT NULL tenant_id NOT VALID;
  CREATE TABLE events (tenant_id bigint NOT NULL NO INHERIT);
  CREATE TABLE old_events () INHERITS (events);
  CREATE VIEW big AS SELECT * FROM orders WHERE total > 100;
  CREATE MATERIALIZED VIEW totals AS SELECT tenant_id, sum(total) FROM orders GROUP BY 1;
  CREATE SCHEMA archive;
  CREATE TABLE archive.orders (tenant_id bigint NOT NULL);
  CREATE TABLE sites (domain varchar(40) NOT NULL, token uuid NOT NULL);
  CREATE VIEW site_pairs AS SELECT a.domain FROM sites a JOIN sites b ON b.domain = a.domain`;

const DECLARATION: Declaration = {
  key: 'tenant_id',
  sharded: [{ table: 'tenants', key: 'id' }],
  reference: ['plans'],
  unsharded: ['jobs', 'sites'],
  functions: [],
};

let postgres: VanillaPostgres;
let client: Client;
before(async () => {
  postgres = new VanillaPostgres(18);
  await postgres.initdb();
  await postgres.start({ fsync: 'off' });
  client = await postgres.connect();
  await client.query(SCHEMA);
});
after(() => postgres[Symbol.asyncDispose]());

/**
 * Checks how statements are routed on shards. `expected` maps each SQL statement to its route or its rejection code.
 */
async function assertVerdicts(expected: Record<string, string>, changes: Partial<Declaration> = {}): Promise<void> {
  const { statements } = await checkShards(client, { ...DECLARATION, ...changes }, Object.keys(expected));
  const actual = statements.map(({ query, route, rejection }) => [query, rejection?.code ?? route]);
  assert.deepEqual(Object.fromEntries(actual), expected);
}

test('each kind of statement is routed to the expected shards', async () => {
  await assertVerdicts({
    'SELECT * FROM orders WHERE tenant_id = $1 FOR UPDATE': 'shard',
    'SELECT * FROM tenants t JOIN plans p ON p.id = t.plan JOIN big ON tenant_id = t.id WHERE t.id = 7': 'shard',
    'SELECT * FROM orders o, users u WHERE o.tenant_id = $1 AND u.tenant_id = $2': 'shard_if_equal',
    "SELECT * FROM orders o, users u WHERE o.tenant_id = 7 AND u.tenant_id = ' +07'": 'shard',
    'EXPLAIN ANALYZE DELETE FROM users WHERE tenant_id = 7': 'shard',
    'DECLARE c CURSOR FOR SELECT * FROM users WHERE tenant_id = 7': 'shard',
    'COPY (SELECT * FROM users WHERE tenant_id = 7) TO STDOUT': 'shard',
    'INSERT INTO users VALUES (DEFAULT, 7) ON CONFLICT (tenant_id, email) DO NOTHING': 'shard',
    'SELECT twice(total), now(), gen_random_uuid() FROM orders WHERE tenant_id = 7': 'shard',
    'SELECT * FROM notes WHERE tenant_id = 7': 'shard',
    'SELECT interval $1, * FROM plans': 'any',
    'SELECT * FROM plans FOR UPDATE': 'home',
    'SELECT * FROM jobs, plans, totals, pg_class, information_schema.tables': 'home',
    'SELECT pg_advisory_lock(1)': 'home',
    'REFRESH MATERIALIZED VIEW totals': 'home',
    'INSERT INTO orders (tenant_id) VALUES (abs($1))': 'shard',
    "SELECT * FROM orders WHERE tenant_id = current_setting('app.tenant')::int": 'shard',
    'SELECT * FROM orders WHERE tenant_id = 7.5::int': 'shard',
    'UPDATE plans SET price = 2': 'reference',
    'COPY orders FROM STDIN': 'copy',
    'ALTER TABLE orders ADD note text': 'all',
    BEGIN: 'session',
  });
});

test('each reason for rejecting a statement on shards has a stable error code', async () => {
  await assertVerdicts({
    'SELECT count(*) FROM orders': 'ST-S001',
    'SELECT * FROM orders WHERE tenant_id IN ($1 /*, ... */)': 'ST-S001',
    'SELECT * FROM orders o, plans p WHERE p.price = 7 AND o.tenant_id = p.price': 'ST-S001',
    'SELECT * FROM secrets WHERE tenant_id = 7': 'ST-S001',
    'SELECT FROM (SELECT 7 AS n) s WHERE EXISTS (SELECT FROM orders, unnest(ARRAY[1]) n WHERE tenant_id = n)':
      'ST-S001',
    'SELECT FROM (SELECT 7 AS tableoid) s WHERE EXISTS (SELECT FROM orders WHERE tenant_id = tableoid)': 'ST-S001',
    'SELECT * FROM orders o LEFT JOIN LATERAL (SELECT o.tenant_id AS k) s ON s.k = 7': 'ST-S001',
    'COPY orders TO STDOUT': 'ST-S001',
    'INSERT INTO orders (tenant_id) VALUES (7), (8)': 'ST-S002',
    'UPDATE users SET tenant_id = 8 WHERE tenant_id = 7': 'ST-S002',
    'INSERT INTO orders (total) VALUES (7)': 'ST-S003',
    'INSERT INTO orders DEFAULT VALUES': 'ST-S003',
    'INSERT INTO orders (tenant_id) OVERRIDING USER VALUE VALUES (7)': 'ST-S003',
    'COPY orders (id) FROM STDIN': 'ST-S003',
    'UPDATE users SET (id, tenant_id) = (SELECT 1, 8) WHERE tenant_id = 7': 'ST-S004',
    'INSERT INTO users VALUES (1, 7) ON CONFLICT (tenant_id, email) DO UPDATE SET tenant_id = excluded.id': 'ST-S004',
    'INSERT INTO users VALUES (1, 7) ON CONFLICT DO NOTHING': 'ST-S005',
    'INSERT INTO users VALUES (1, 7) ON CONFLICT ON CONSTRAINT users_pkey DO NOTHING': 'ST-S005',
    'SELECT * FROM orders, jobs WHERE orders.tenant_id = 7': 'ST-S006',
    'SELECT pg_advisory_xact_lock(id) FROM orders WHERE tenant_id = 7': 'ST-S006',
    'WITH w AS (DELETE FROM plans) SELECT * FROM orders WHERE tenant_id = 7': 'ST-S007',
    'SELECT * FROM forgotten': 'ST-S008',
    'SELECT rank_of(o) FROM orders o WHERE tenant_id = 7': 'ST-S009',
    'SELECT o.rank_of FROM orders o WHERE tenant_id = 7': 'ST-S009',
    'SELECT (o).rank_of FROM orders o WHERE tenant_id = 7': 'ST-S009',
    'DELETE FROM orders WHERE tenant_id = 7': 'ST-S009',
    "SELECT * FROM orders WHERE tenant_id = '0x7'": 'ST-S010',
    'INSERT INTO ruled VALUES (7)': 'ST-S011',
    'DELETE FROM big WHERE tenant_id = 7': 'ST-S011',
    "SELECT query_to_xml('TABLE orders', true, true, '')": 'ST-S011',
    'CREATE TABLE copied AS TABLE orders': 'ST-S011',
    'SELECT * INTO copied FROM plans': 'ST-S011',
    'CREATE MATERIALIZED VIEW copied AS TABLE orders': 'ST-S011',
    'SELECT * FROM orders TABLESAMPLE bernoulli (9) REPEATABLE (1) WHERE tenant_id = 7': 'ST-S011',
    "DO 'BEGIN END'": 'ST-S011',
    "PREPARE TRANSACTION 'x'": 'ST-S011',
    SELEKT: 'ST-S013',
    'SELECT * FROM missing': 'ST-S013',
    'SELECT 1; SELECT 2': 'ST-S013',
    'SELECT lastval()': 'ST-S014',
  });
});

test('the shard check names the settings with which a statement runs on several shards', async () => {
  const queries = [
    'TABLE orders',
    'UPDATE orders SET total = $1 WHERE id = $2',
    'SELECT ctid FROM orders',
    'TABLE plans',
  ];
  const check = await checkShards(client, { ...DECLARATION, functions: ['touch'] }, queries);
  assert.deepEqual(
    check.statements.map(({ settings }) => settings),
    [['strata.scatter'], ['strata.scatter', 'strata.multi_shard'], undefined, undefined],
  );
  assert.match(check.statements[2]!.rejection!.hint, /does not support system column ctid/);
  assert.deepEqual([check.routable_calls, check.routable_calls_with_settings], [1, 3]);
});

test("the shard check can route queries with pg_stat_statements' $n placeholders", () =>
  assertVerdicts({
    'SAVEPOINT $1': 'session',
    'release $1': 'session',
    'ROLLBACK TO SAVEPOINT $1': 'session',
    'ROLLBACK TO $1': 'session',
    'DEALLOCATE $1': 'session',
    'SET strata.scatter = $1': 'session',
    'FETCH $1 FROM c': 'session',
    'MOVE FORWARD $1 IN c': 'session',
    'SELECT FROM tenants WHERE id = $1 AND plan IN ($2 /*, ... */)': 'shard',
  }));

test('a function that the user has declared safe may run in a statement with a shard key', async () => {
  await assertVerdicts(
    {
      'SELECT rank_of(o) FROM orders o WHERE tenant_id = 7': 'shard',
      'DELETE FROM orders WHERE tenant_id = 7': 'shard',
      'SELECT rank_of(NULL)': 'ST-S009',
    },
    { functions: ['touch', 'public.rank_of'] },
  );
});

test('the shard check rejects only the statements that use an operator with an unconfirmed function', async () => {
  await client.query(`
    CREATE FUNCTION beats(int, int) RETURNS boolean LANGUAGE sql AS 'SELECT count(*) > $1 FROM orders';
    CREATE OPERATOR >>> (LEFTARG = int, RIGHTARG = int, FUNCTION = beats)`);
  await assertVerdicts({ 'SELECT 1 >>> 2': 'ST-S009', 'SELECT 1 > 2': 'any' });
  await client.query('DROP FUNCTION beats CASCADE');
});

test('text and UUID shard keys are recognized through the casts that Postgres adds to views', async () => {
  const only = { sharded: [], reference: [], unsharded: [] };
  await assertVerdicts(
    {
      "SELECT * FROM site_pairs WHERE domain = 'a'::varchar": 'shard',
      'SELECT * FROM sites WHERE domain = $1::varchar(1)': 'ST-S001',
      'SELECT * FROM sites WHERE domain = $1 COLLATE "C"': 'ST-S001',
      "INSERT INTO sites (domain) VALUES ('a'), ('A')": 'ST-S002',
      'INSERT INTO sites (domain) VALUES (007), (007)': 'ST-S003',
    },
    { ...only, key: 'domain' },
  );
  await assertVerdicts({ 'SELECT * FROM sites WHERE token = $1::uuid': 'shard' }, { ...only, key: 'token' });
});

test('spellings of a shard key that Postgres treats as equal map to the same canonical text', async () => {
  const uuid = 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11';
  const cases = [
    ['integer', 'int8', ['7', '+7', ' 007 ']],
    ['integer', 'int8', ['0', '-0']],
    ['uuid', 'uuid', [uuid, `{${uuid.toUpperCase()}}`, uuid.replaceAll('-', '')]],
    ['text', 'varchar(2)', ['ab', 'ab  ']],
  ] as const;
  for (const [type, sqlType, texts] of cases) {
    const { rowCount } = await client.query(`SELECT DISTINCT t::${sqlType} FROM unnest($1::text[]) t`, [texts]);
    assert.equal(rowCount, 1);
    assert.equal(new Set(texts.map((text) => resolveKey(type, [{ parameter: 1 }], [text]))).size, 1);
  }
  assert.equal(resolveKey('integer', [{ parameter: 1 }], [null]), undefined);
});

test('statements too large, deep or costly to plan are rejected, and the parser still works', async () => {
  const doubling = Array.from({ length: 40 }, (_, n) => `w${n + 1} AS (SELECT 1 FROM w${n} a, w${n} b)`);
  const { statements } = await checkShards(client, DECLARATION, [
    `SELECT '${'x'.repeat(STATEMENT_BYTES_MAX)}'`,
    `SELECT ${'('.repeat(100_000)}1${')'.repeat(100_000)}`,
    `SELECT 1${' + 1'.repeat(100_000)}`,
    `SELECT 1${' + 1'.repeat(1000)}`,
    `${'SELECT ('.repeat(120)}1${')'.repeat(120)}`,
    `WITH w0 AS (SELECT 1), ${doubling.join(', ')} TABLE w40`,
    'WITH RECURSIVE a AS (TABLE b), b AS (TABLE a) TABLE a',
    `INSERT INTO orders (tenant_id) VALUES ${Array(20_000).fill('(7)').join(', ')}`,
  ]);
  const verdicts = statements.map(({ route, rejection }) => rejection?.code ?? route);
  assert.deepEqual(verdicts, [...Array<string>(7).fill('ST-S012'), 'shard']);
});

test('a routing error points to the table or view in the SQL text that caused it', async () => {
  const queries = ["SELECT 'é😀' FROM orders", 'SELECT * FROM big'];
  const { statements } = await checkShards(client, DECLARATION, queries);
  assert.deepEqual(
    statements.map(({ rejection }) => [rejection!.position, rejection!.message]),
    [18, 15].map((position) => [position, 'table public.orders is not restricted to one value of tenant_id']),
  );
});

test('a syntax error reports its position, or the view whose definition cannot be parsed', async () => {
  const { statements } = await checkShards(client, DECLARATION, ["SELECT 'é😀' FROM FROM", 'REPAK orders', 'SELECT (']);
  assert.deepEqual(
    statements.map(({ rejection }) => rejection!.position),
    [18, 1, 9],
  );

  const catalog = await readCatalog(client);
  const query = 'SELECT lag(total) FUTURE NULLS OVER () FROM public.orders';
  const relations = catalog.relations.map((each) => (each.name === 'big' ? { ...each, query } : each));
  assert.deepEqual(routeText(new ShardedSchema({ ...catalog, relations }, DECLARATION), { sql: 'TABLE big' }), {
    route: 'rejected',
    code: 'ST-S011',
    message: `view public.big uses syntax that Postgres ${grammarMajor()} does not have: syntax error at or near "NULLS"`,
    location: 6,
  });
});

test('the shard check reports constraints and functions that would break across shards', async () => {
  const { problems } = await checkShards(client, DECLARATION, ['SELECT 1']);
  assert.deepEqual(
    problems.map(({ object, message }) => `${object}: ${message.split(':')[0]}`),
    [
      'public.old_events: shard key tenant_id can be NULL',
      'public.forgotten: has no shard key',
      'public.jobs: foreign key jobs_tenant_id_fkey refers to sharded table public.tenants',
      'public.unchecked: shard key tenant_id can be NULL',
      'public.users: foreign key users_job_fkey refers to unsharded table public.jobs',
      'public.users: column id is too small for a separate range of values on each shard',
      'public.users: shard key tenant_id can be NULL',
      'public.touch: runs without being called by name',
    ],
  );
});

test('an invalid declaration of shard keys gets an error that names the invalid value', async () => {
  const cases: [Partial<Declaration>, RegExp][] = [
    [{ key: 'Tenant_ID', sharded: [] }, /no table has a column "Tenant_ID"/],
    [{ key: 'total' }, /column public\.orders\.total \(numeric\) cannot be a shard key/],
    [{ key: 'email' }, /shard key public\.users\.email is text, but public\.tenants\.id is integer/],
    [{ reference: ['plan'] }, /table "plan" does not exist/],
    [{ reference: ['orders'] }, /ambiguous: use archive\.orders or public\.orders/],
    [{ reference: ['public.jobs'] }, /table "jobs" is declared twice/],
    [{ sharded: [{ table: 'tenants', key: 'key' }] }, /column public\.tenants\.key does not exist/],
    [{ functions: ['tuch'] }, /function "tuch" does not exist/],
  ];
  for (const [changes, message] of cases) await assert.rejects(assertVerdicts({ BEGIN: 'session' }, changes), message);
});

test('the sharding reference page lists every rejection code', () => {
  const reference = readFileSync(new URL('../../docs/reference/sharding.md', import.meta.url), 'utf8');
  assert.deepEqual(reference.match(/(?<=^\| `)ST-S\d+/gm), Object.keys(REJECTIONS));
});
