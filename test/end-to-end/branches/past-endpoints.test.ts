/**
 * Tests connection strings that name a point in time. They read the branch's past state on a hidden compute, which is
 * removed when idle.
 */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { parseLsn } from '../../../src/postgres/lsn.ts';
import { assertCancelsOverTls } from '../../clients/tls-cancel.ts';
import { isSlowRun, scaled } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

describe("a connection string with an LSN or a time reads the branch's past state", scaled(), () => {
  let platform: TestPlatform;
  let lsn: string;
  let time: string;

  before(async () => {
    platform = await TestPlatform.start({ args: ['--suspend-timeout', '1'] });
    await platform.psql(`CREATE TABLE notes AS SELECT 1 AS id; CREATE ROLE guest LOGIN PASSWORD 'guest'`);
    await platform.psql('ALTER DATABASE stratadb SET default_transaction_isolation = serializable');
    lsn = await platform.psql('SELECT pg_current_wal_insert_lsn()');
    time = await platform.psql(`SELECT to_char(clock_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"')`);
    await platform.psql('SELECT pg_sleep(0.01); INSERT INTO notes VALUES (2); DROP ROLE guest');
    await platform.cli(['roles', 'reset-password', '--branch', 'main']);
  });
  after(() => platform?.destroy());

  const count = 'SELECT count(*) FROM notes';
  const main = async () => (await platform.cli(['connection-string', 'main'])).stdout.trim();

  test("Neon's neon_lsn and neon_timestamp options select a past state", async () => {
    assert.equal(await platform.psql(count, await main()), '2');
    assert.equal(await platform.psql(count, `${await main()}?options=neon_lsn:${lsn}`), '1');
    assert.equal(await platform.psql(count, `${await main()}?options=neon_timestamp:${time}`), '1');
    await assert.rejects(platform.psql(count, `${await main()}?options=neon_lsn:0/1`), /LSN|history/);
  });

  test("a point-in-time connection works over TLS, and keeps the branch's compute awake", async () => {
    const client = await platform.connect(`${await main()}?sslmode=require&options=neon_lsn:${lsn}`);
    assert.deepEqual((await client.query(count)).rows, [{ count: '1' }]);
    const large = 'x'.repeat(4 * 1024 * 1024);
    assert((await client.query<{ text: string }>('SELECT $1::text AS text', [large])).rows[0]!.text === large);
    await assertCancelsOverTls(client);
    // Sleep for longer than the suspend timeout plus the interval at which it is checked.
    await client.query('SELECT pg_sleep(5)');
    await client.end();
  });

  test('a point-in-time connection rejects roles and passwords that are no longer valid', async () => {
    const guest = new URL(await main());
    guest.username = guest.password = 'guest';
    await assert.rejects(platform.psql('SELECT 1', `${guest.href}?options=neon_lsn:${lsn}`), /not permitted to log in/);
    const old = `${await main()}?options=neon_lsn:${lsn}`;
    await platform.cli(['roles', 'reset-password', '--branch', 'main']);
    await assert.rejects(platform.psql(count, old), /password authentication failed/);
    assert.equal(await platform.psql(count, `${await main()}?options=neon_lsn:${lsn}`), '1');
  });

  test('connection-string --at prints working direct and pooled connection strings', async () => {
    for (const pooled of [[], ['--pooled']]) {
      const then = (await platform.cli(['connection-string', 'main', '--at', time, ...pooled])).stdout.trim();
      assert.match(then, /sslmode=require/);
      assert.equal(await platform.psql(count, then), '1');
      await assert.rejects(platform.psql('INSERT INTO notes VALUES (3)', then), /read-only transaction/);
    }
    assert.equal(await platform.psql(count, await main()), '2');
  });

  test('a point-in-time connection rejects writes, even with write forwarding enabled', async () => {
    const [{ id }] = await platform.cliJson<[{ id: string }]>(['projects', 'list']);
    const settings = { pg_settings: { 'strata.forward_writes': 'on' } };
    const changed = await platform.api('PATCH', `/projects/${id}`, {
      project: { default_endpoint_settings: settings },
    });
    assert.equal(changed.status, 200, JSON.stringify(changed.body));
    for (const pooled of [[], ['--pooled']]) {
      const then = (await platform.cli(['connection-string', 'main', '--at', lsn, ...pooled])).stdout.trim();
      for (const lift of ['BEGIN READ WRITE', 'SET default_transaction_read_only = off']) {
        const client = await platform.connect(then);
        const write = client.query(lift).then(() => client.query('INSERT INTO notes VALUES (3); COMMIT'));
        await assert.rejects(write, /read-only transaction|read-write mode/);
        await client.end();
      }
      assert.equal(await platform.psql(count, then), '1');
    }
    const psql = platform.cli(['psql', 'main', '--at', lsn, '--', '-c', 'BEGIN READ WRITE; DELETE FROM notes; COMMIT']);
    await assert.rejects(psql, /read-write mode/);
    assert.equal((await platform.cli(['psql', 'main', '--at', lsn, '--', '-Atc', count])).stdout, '1\n');
    assert.equal(await platform.psql(count, await main()), '2');
  });

  test('a point-in-time connection rejects relative times such as "now"', async () => {
    for (const moving of ['now', '10m\\ ago']) {
      const then = `${await main()}?options=${encodeURIComponent(`neon_timestamp:${moving}`)}`;
      await assert.rejects(platform.psql(count, then), /is not a time with a zone such as/);
    }
  });

  test("compute_nodes lists the project's computes on a point-in-time connection", async () => {
    const nodes = 'SELECT branch, kind FROM neon_local_pg.compute_nodes';
    const then = `${await main()}?options=neon_lsn:${lsn}`;
    await waitUntil(async () => (await platform.psql(nodes, then)) === 'main|read_write', 'it shows those of today');
  });

  test("a point-in-time connection follows the branch's new history after a restore", async () => {
    const then = async (point: string) => `${await main()}?options=neon_lsn:${point}`;
    const lsnNow = async () => platform.psql('SELECT pg_current_wal_insert_lsn()', await main());
    const later = await lsnNow();
    assert.equal(await platform.psql(count, await then(later)), '2');
    await platform.cli(['branches', 'restore', 'main', '--at', lsn]);
    await platform.psql(
      `DROP ROLE guest; SELECT pg_logical_emit_message(true, '', repeat('x', 1000000))`,
      await main(),
    );
    assert(parseLsn(await lsnNow()) > parseLsn(later));
    assert.equal(await platform.psql(count, await then(later)), '1');
  });

  test('a point-in-time endpoint is not listed, and is deleted when idle', { timeout: 150_000 }, async () => {
    assert.equal((await platform.cliJson<unknown[]>(['branches', 'list'])).length, 2, 'with what the restore has kept');
    assert.equal((await platform.cliJson<unknown[]>(['endpoints', 'list'])).length, 1);
    const { stdout: operations } = await platform.cli(['operations', '--limit', '100']);
    assert.match(operations, /temporary copy of main \(point-in-time read, diff or merge\)/);
    const running = () => platform.postmasters().length;
    await waitUntil(() => running() === 0, 'all computes are idle');
    // Allow a long wait, because the hidden branches of point-in-time connections are deleted only after a minute.
    if (!isSlowRun) return;
    const held = async () => (await platform.cli(['storage'])).stdout;
    await waitUntil(
      async () => !/br-\S+ |temporary copy/.test(await held()),
      'the branches of the past are gone',
      120_000,
    );
  });
});
