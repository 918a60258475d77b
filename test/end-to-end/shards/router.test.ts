/** Tests the router from a client's view, with a small shop database on three shards. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { after, before, test } from 'node:test';
import { Client } from 'pg';
import { grammarMajor, loadParser } from '../../../src/sharding/parse.ts';
import type { ShardSummary } from '../../../src/api/v2/shards.ts';
import { noPsql } from '../../clients/programs.ts';
import { TestPlatform } from '../../harness/platform.ts';

const TENANTS = Array.from({ length: 12 }, (_, index) => index + 1);

let platform: TestPlatform;
let direct: string;
let url: string;
let client: Client;

const rows = async (text: string, values: unknown[] = [], session = client): Promise<unknown[][]> =>
  (await session.query({ text, values, rowMode: 'array' })).rows;
const rejects = (text: string, message: RegExp, code = '0A000') =>
  assert.rejects(client.query(text), { code, message });
const forEachTenant = async (work: (tenant: number) => Promise<unknown>): Promise<void> => {
  for (const tenant of TENANTS) await work(tenant);
};

before(async () => {
  platform = await TestPlatform.start();
  direct = platform.connectionString;
  const setup = await platform.connect();
  await setup.query(`
    CREATE TABLE plans (id serial PRIMARY KEY, name text NOT NULL, made timestamptz DEFAULT clock_timestamp());
    CREATE TABLE jobs (id serial PRIMARY KEY, what text);
    CREATE TABLE tenants (id bigint PRIMARY KEY, plan int REFERENCES plans);
    CREATE TABLE orders (tenant_id bigint NOT NULL REFERENCES tenants, id bigserial, total int, PRIMARY KEY (tenant_id,
      id));
    -- Reference copies, cleanup and undo must not run a user's code as the superuser.
    CREATE FUNCTION is_unprivileged(int) RETURNS boolean IMMUTABLE LANGUAGE plpgsql AS $$
      BEGIN ASSERT NOT (SELECT rolsuper FROM pg_roles WHERE rolname = current_user), 'superuser'; RETURN true; END $$;
    ALTER TABLE plans ADD CHECK (is_unprivileged(id));
    CREATE INDEX ON orders (is_unprivileged(total));
    INSERT INTO plans (name) VALUES ('free'); INSERT INTO jobs (what) VALUES ('mail');
    INSERT INTO tenants SELECT n, 1 FROM generate_series(1, 12) n;
    INSERT INTO orders (tenant_id, total) SELECT n, 10 * n FROM generate_series(1, 12) n`);
  await setup.end();
  await platform.cli('shards init --key tenant_id --sharded tenants=id --reference plans --unsharded jobs'.split(' '));
  url = (await platform.cli(['connection-string'])).stdout.trim();
  client = await platform.connect(url);
  await rows('SELECT total FROM orders WHERE tenant_id = 1');
  for (let split = 0; split < 2; split++) await platform.cli(['shards', 'split']);
});
after(async () => {
  await client?.end();
  await platform.destroy();
});

test('the rows of each shard key are on one of three shards', async () => {
  const shards = new Set<string>();
  await forEachTenant(async (tenant) => {
    assert.deepEqual(await rows(`SELECT total FROM orders WHERE tenant_id = ${tenant}`), [[10 * tenant]]);
    assert.deepEqual(await rows('SELECT total FROM orders WHERE tenant_id = $1', [tenant]), [[10 * tenant]]);
    const named = await client.query({
      name: 'plan',
      text: 'SELECT plan FROM tenants WHERE id = $1',
      values: [tenant],
    });
    assert.deepEqual(named.rows, [{ plan: 1 }]);
    shards.add(String((await rows('SHOW strata.route'))[0]![1]));
  });
  assert.deepEqual([...shards].sort(), ['s1', 's2', 's3']);
});

test('a sharded branch rejects clients that use its unpooled connection string', async () => {
  await assert.rejects(platform.connect(direct), /would reach only one shard/);
});

test('the endpoint of a non-home shard accepts no clients', async () => {
  const { shards } = JSON.parse((await platform.cli(['shards', 'list', '-o', 'json'])).stdout);
  const { endpoint_id: endpoint } = shards.find(({ name }: ShardSummary) => name === 's2');
  const { username: user, password, port, pathname } = new URL(direct);
  const login = { host: '127.0.0.1', port: Number(port), user, database: pathname.slice(1) };
  for (const name of [endpoint, `${endpoint}-pooler`]) {
    for (const options of [`endpoint=${name}`, `endpoint=${name} -c strata.pool_routes=on`]) {
      for (const each of [password, 'wrong']) {
        const connecting = new Client({
          ...login,
          password: each,
          options,
          ssl: { rejectUnauthorized: false },
        }).connect();
        await assert.rejects(connecting, /shard|password authentication failed/, options);
      }
    }
  }
});

test('a router rejection has a code, a position and a hint, and fails the transaction', async () => {
  await assert.rejects(client.query('SELECT 1; SELECT * FROM orders'), {
    code: '0A000',
    position: '25',
    hint: /shard key/,
  });
  await rejects('SELECT * FROM missing', /relation "missing" does not exist/, '42P01');
  await loadParser();
  const major = Number((await rows("SELECT current_setting('server_version_num')::int / 10000"))[0]![0]);
  await assert.rejects(client.query('SELECT 1; REPAK orders'), {
    code: '42601',
    position: '11',
    hint: major > grammarMajor() ? new RegExp(`new in Postgres ${major}`) : undefined,
  });
  await rejects('SET strata.scater = on', /does not exist/);
  await client.query('BEGIN');
  await client.query('UPDATE orders SET total = 0 WHERE tenant_id = 1');
  await rejects('SELECT 1 FROM orders WHERE tenant_id = 2', /^ST-S016/);
  await rejects('SELECT 1', /current transaction is aborted/, '25P02');
  assert.equal((await client.query('COMMIT')).command, 'ROLLBACK');
  assert.deepEqual(await rows('SELECT total FROM orders WHERE tenant_id = 1'), [[10]]);
});

test('a transaction keeps its settings, savepoints and now() when it is routed to a shard', async () => {
  await client.query("SET application_name = 'shop'");
  await forEachTenant(async (tenant) => {
    await client.query('BEGIN ISOLATION LEVEL REPEATABLE READ');
    await client.query("SELECT set_config('app.tenant', $1, true)", [String(tenant)]);
    const [[now]] = (await rows('SELECT now()::text FROM plans')) as [[string]];
    await client.query('SAVEPOINT a');
    await client.query('DELETE FROM orders WHERE tenant_id = $1', [tenant]);
    await assert.rejects(client.query('SELECT 1 / 0'), { code: '22012' });
    await client.query('ROLLBACK TO a');
    const settings =
      `current_setting('app.tenant'), current_setting('application_name'), ` +
      `current_setting('transaction_isolation')`;
    assert.deepEqual(await rows(`SELECT ${settings}, now()::text FROM orders WHERE tenant_id = $1`, [tenant]), [
      [String(tenant), 'shop', 'repeatable read', now],
    ]);
    assert.deepEqual(await rows('SELECT what FROM jobs'), [['mail']]);
    await client.query('COMMIT');
  });
});

test('a reference table is equal on all shards, and foreign keys to it are enforced', async () => {
  const [[id, made]] = (await rows("INSERT INTO plans (name) VALUES ('pro') RETURNING id, made::text")) as [
    [number, string],
  ];
  await client.query("UPDATE plans SET name = 'plus' WHERE id = $1", [id]);
  await forEachTenant(async (tenant) => {
    await client.query('UPDATE tenants SET plan = $1 WHERE id = $2', [id, tenant]);
    const joined = 'SELECT name, made::text FROM tenants t JOIN plans p ON p.id = plan WHERE t.id = $1';
    assert.deepEqual(await rows(joined, [tenant]), [['plus', made]]);
    await rejects(`DELETE FROM plans WHERE id = ${id}`, /violates foreign key/, '23503');
    await client.query('UPDATE tenants SET plan = 1 WHERE id = $1', [tenant]);
  });
  assert.equal((await client.query('DELETE FROM plans WHERE id = $1', [id])).rowCount, 1);
});

test('DDL that fails on one shard leaves no trace on the others', async () => {
  await forEachTenant((tenant) =>
    rejects(
      `CREATE TABLE trace (); ALTER TABLE orders ADD CHECK (tenant_id <> ${tenant})`,
      /violated by some row/,
      '23514',
    ),
  );
  assert.deepEqual(await rows("SELECT to_regclass('trace')"), [[null]]);
  await client.query('CREATE TABLE trace (); DROP TABLE trace');
  await rejects('CREATE UNIQUE INDEX ON orders (total)', /^ST-S015.*only within a shard/);
  await rejects('ALTER TABLE orders RENAME tenant_id TO owner_id', /^ST-S015/);
  await client.query('CREATE INDEX CONCURRENTLY by_total ON orders (total)');
  await client.query('VACUUM orders');
});

test('a new sharded table has unique row IDs, and the same type OIDs on all shards', async () => {
  await client.query(`CREATE TYPE mood AS ENUM ('calm');
    CREATE TABLE notes (tenant_id bigint NOT NULL, id bigserial, mood mood DEFAULT 'calm', PRIMARY KEY (tenant_id, id));
    CREATE TABLE tags (id int PRIMARY KEY)`);
  await rejects('INSERT INTO tags VALUES (1)', /^ST-S008/);
  await client.query("CALL strata_shards.declare('reference', 'tags'); INSERT INTO tags VALUES (1)");
  const [[oid]] = (await rows("SELECT 'mood'::regtype::oid")) as [[number]];
  const ids = new Set<number>();
  await forEachTenant(async (tenant) => {
    const result = await client.query('INSERT INTO notes (tenant_id) VALUES ($1) RETURNING id, mood', [tenant]);
    assert.equal(result.fields[1]!.dataTypeID, oid);
    ids.add(Number(result.rows[0].id));
    assert.deepEqual(await rows('SELECT tags.id FROM notes, tags WHERE tenant_id = $1', [tenant]), [[1]]);
  });
  assert.equal(ids.size, TENANTS.length);
  assert.ok([...ids].every(Number.isSafeInteger));
});

test('scatter reads and multi-key transactions work only when they are turned on', async () => {
  await rejects('SELECT count(*) FROM orders', /^ST-S001/);
  await client.query('SET strata.scatter = on; SET strata.multi_shard = on');
  assert.deepEqual(await rows('SELECT count(*), sum(total) FROM orders'), [['12', '780']]);
  assert.deepEqual(await rows('SELECT total FROM orders WHERE total > $1 ORDER BY total DESC LIMIT 2', [0]), [
    [120],
    [110],
  ]);
  assert.equal((await client.query('SELECT * FROM orders')).rowCount, 12);
  await client.query(
    TENANTS.map((tenant) => `UPDATE orders SET total = total + 1 WHERE tenant_id = ${tenant}`).join(';'),
  );
  assert.deepEqual(await rows('SELECT sum(total) FROM orders'), [['792']]);
  await client.query('RESET ALL');
});

test('COPY puts each row on its shard, or loads nothing on any shard', { skip: noPsql }, async () => {
  const psql = (input: string, ...commands: string[]): string =>
    execFileSync('psql', ['-XAtq', url, ...commands.flatMap((command) => ['-c', command])], {
      input,
      stdio: 'pipe',
    }).toString();
  const data = TENANTS.map((tenant) => `${tenant},7\n`).join('');
  const copy = 'COPY orders (tenant_id, total) FROM STDIN (FORMAT csv)';
  assert.throws(() => psql(`${data}13,7\n`, copy), /violates foreign key/);
  psql(data, copy);
  await forEachTenant(async (tenant) => {
    assert.deepEqual(await rows('SELECT count(*) FROM orders WHERE tenant_id = $1 AND total = 7', [tenant]), [['1']]);
  });
  const dumped = psql('', 'SET strata.scatter = on', 'COPY orders (total) TO STDOUT (FORMAT csv, HEADER)');
  assert.equal(dumped.trim().split('\n').length, 1 + 2 * TENANTS.length);
});

test('a session keeps its advisory lock and LISTEN while it queries different shards', async () => {
  const other = await platform.connect(url);
  await other.query('SELECT pg_advisory_lock(1); LISTEN news');
  await forEachTenant((tenant) =>
    other.query(`SET work_mem = ${1000 + tenant}; SELECT FROM orders WHERE tenant_id = ${tenant}`),
  );
  assert.deepEqual(await rows('SHOW work_mem', [], other), [['1012kB']]);
  assert.deepEqual(await rows('SELECT pg_try_advisory_lock(1)'), [[false]]);
  const notified = new Promise((resolve) => other.once('notification', ({ payload }) => resolve(payload)));
  await client.query("NOTIFY news, 'hello'");
  assert.equal(await notified, 'hello');
  await other.end();
});

test("clients cannot call the router's internal function", async () => {
  await rejects(`SELECT strata_shards.call('{"action": "take"}')`, /only the router/, '42501');
});

test('undoing the splits brings all rows back to one shard', async () => {
  const servers = await rows('SHOW strata.pool');
  assert.ok(servers.every(([state]) => state !== 'pinned'));
  for (let undo = 0; undo < 2; undo++) await platform.cli(['shards', 'undo']);
  await platform.cli(['shards', 'remove']);
  const whole = await platform.connect(direct);
  assert.deepEqual(await rows('SELECT count(*), sum(total), (SELECT count(*) FROM notes) FROM orders', [], whole), [
    // The earlier COPY test runs only if psql is installed, and then adds 12 orders.
    noPsql ? ['12', '792', '12'] : ['24', '876', '12'],
  ]);
  await whole.end();
  await assert.rejects(client.query('SELECT 1'), /no longer sharded/);
});
