/**
 * Tests that a subscription on a branch gets every row exactly once, despite crashes. The publisher is a plain
 * Postgres, reached over TLS. The subscriber's table has no key, so a change that is applied twice shows up as a
 * duplicate.
 *
 * STRATA_TEST_SUBSCRIPTION_ROUNDS is how often each component is killed or suspended under load.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { chmodSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { type AddressInfo, createServer, type ListenOptions } from 'node:net';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { freePort } from '../../../src/base/net/free-port.ts';
import { slow } from '../../extent.ts';
import { isAlive, kill, QUORUM, TestPlatform, waitUntil } from '../../harness/platform.ts';
import { noSubscriptions } from '../../harness/scarcity/publisher.ts';
import { directoryForExports, VanillaPostgres } from '../../harness/vanilla.ts';

const ROUNDS = Number(process.env['STRATA_TEST_SUBSCRIPTION_ROUNDS'] ?? 1);
/**
 * The number of rows that each successive transaction writes. The last is large, so that Postgres streams it to a
 * parallel apply worker.
 */
const ROWS = [10, 10, 10, 10, 10, 10, 10, 10, 10, 3000];
const CATCH_UP_MS = 120_000;
const ENABLE = `ALTER SUBSCRIPTION news SET (slot_name = 'news'); ALTER SUBSCRIPTION news ENABLE`;

describe('a branch subscribes to another Postgres, and applies each change once', () => {
  let platform: TestPlatform;
  let publisher: VanillaPostgres;
  let source: Client;
  let endpointId: string;
  let version: number;
  let port: number;

  before(async () => {
    platform = await TestPlatform.start({ args: QUORUM });
    publisher = new VanillaPostgres(17);
    await publisher.initdb();
    publisher.write('pg_hba.conf', 'local all postgres trust\nhostssl all all 127.0.0.1/32 scram-sha-256\n');
    for (const [name, file] of Object.entries({ 'server.crt': 'cert.pem', 'server.key': 'key.pem' })) {
      publisher.write(name, readFileSync(join(platform.dataDir, 'tls', file), 'utf8'));
    }
    port = await freePort();
    await publisher.start({
      listen_addresses: '127.0.0.1',
      port: String(port),
      wal_level: 'logical',
      logical_decoding_work_mem: '64kB',
      ssl: 'on',
    });
    source = await publisher.connect('postgres', 'postgres', undefined, port);
    await source.query(`CREATE ROLE reader LOGIN REPLICATION SUPERUSER PASSWORD 'secret'`);
    await source.query('CREATE TABLE feed (id serial PRIMARY KEY, body text); CREATE PUBLICATION news FOR TABLE feed');
    await source.query('INSERT INTO feed (body) SELECT md5(i::text) FROM generate_series(1, 1000) AS i');
    await platform.psql('CREATE TABLE feed (id int, body text)');
    version = Math.floor(Number(await platform.psql('SHOW server_version_num')) / 10_000);
    [{ id: endpointId }] = await platform.cliJson<[{ id: string }]>(['endpoints', 'list']);
    // In Postgres 15, only a superuser can create a subscription.
    const admin = await platform.connectAdmin(endpointId);
    await admin.query(
      `CREATE SUBSCRIPTION news CONNECTION 'host=127.0.0.1 port=${port} sslmode=require user=reader password=secret dbname=postgres' PUBLICATION news
         WITH (streaming = ${version >= 16 ? 'parallel' : 'on'})`,
    );
    await admin.end();
  });
  after(async () => {
    await platform?.destroy();
    await publisher?.[Symbol.asyncDispose]();
  });

  /** Suspends the endpoint cleanly and deletes its cache, so that the next start reads everything from storage. */
  const suspendAndForget = async (id: string) => {
    const { pid, dataDir } = platform.postmasters().find((each) => each.dataDir.includes(id))!;
    await platform.cli(['endpoints', 'suspend', id]);
    await waitUntil(() => !isAlive(pid), 'the compute is suspended');
    rmSync(dirname(dataDir), { recursive: true, maxRetries: 20 });
  };

  const interruptions: Readonly<Record<string, () => Promise<void>>> = {
    'kill -9 of the compute': async () => {
      for (const { pid } of platform.postmasters()) kill(pid);
      await platform.psql('SELECT 1');
    },
    'kill -9 of a safekeeper': () => {
      platform.killService('safekeeper 1');
      return Promise.resolve();
    },
    'kill -9 of everything, while no quorum took WAL': async () => {
      const safekeepers = platform.descendants().filter(({ command }) => /safekeeper [12]$/.test(command));
      for (const { pid } of safekeepers) process.kill(pid, 'SIGSTOP');
      await sleep(1_000);
      await platform.killEverything();
      await platform.start();
      await platform.psql('SELECT 1');
    },
    'a suspend, and a start from nothing': async () => {
      await suspendAndForget(endpointId);
      await platform.psql('SELECT 1');
    },
  };

  test('a subscription gets every row exactly once, despite crashes and cold starts', async (t) => {
    const load = { isOn: true };
    const writing = (async () => {
      for (let i = 0; load.isOn; i++) {
        await source.query('INSERT INTO feed (body) SELECT md5(random()::text) FROM generate_series(1, $1::int)', [
          ROWS[i % ROWS.length],
        ]);
        await sleep(10); // Throttle the inserts, so that the subscriber can apply them in time even on a busy machine.
      }
    })();
    const count = async () => Number(await platform.psql('SELECT count(*) FROM feed'));
    try {
      for (let round = 0; round < ROUNDS; round++) {
        for (const [name, interrupt] of Object.entries(interruptions)) {
          const before = await count();
          await waitUntil(async () => (await count()) > before + 500, `rows arrive before ${name}`, CATCH_UP_MS);
          await interrupt();
        }
      }
    } finally {
      load.isOn = false;
      await writing;
    }
    const digest =
      `SELECT count(*) || ' rows, ' || count(DISTINCT id) || ' different, ' || md5(string_agg(id || body, ',' ` +
      'ORDER BY id)) AS digest FROM feed';
    const { rows } = await source.query<{ digest: string; last: number }>(digest);
    const last = (await source.query<{ id: number }>('SELECT max(id) AS id FROM feed')).rows[0]!.id;
    await waitUntil(
      async () => (await platform.psql('SELECT max(id) FROM feed')) === String(last),
      'the last row arrives',
      CATCH_UP_MS,
    );
    t.diagnostic(`published: ${rows[0]!.digest}`);
    assert.equal(await platform.psql(digest), rows[0]!.digest);
  });

  /** Resolves when the publisher's slot has confirmed all of its current WAL. Does not connect to the branch. */
  const delivered = async () => {
    const { rows } = await source.query<{ lsn: string }>('SELECT pg_current_wal_lsn()::text AS lsn');
    const confirmed =
      `SELECT count(*)::int AS n FROM pg_replication_slots WHERE slot_name = 'news' ` + 'AND confirmed_flush_lsn >= $1';
    await waitUntil(
      async () => (await source.query<{ n: number }>(confirmed, [rows[0]!.lsn])).rows[0]!.n === 1,
      'everything is delivered',
      CATCH_UP_MS,
    );
  };

  test('a subscription restarts its endpoint after a crash, without any client', async () => {
    await platform.psql('SELECT 1');
    for (const die of [
      async () => {
        for (const { pid } of platform.postmasters()) kill(pid);
      },
      async () => {
        await platform.killEverything();
        await platform.start();
      },
    ]) {
      await delivered();
      await sleep(2_500); // Wait until the platform has next checked the endpoint's activity.
      await die();
      await source.query(`INSERT INTO feed (body) VALUES ('while nobody was there')`);
      await delivered();
    }
  });

  test('a subscription loses no rows if the platform is killed while its compute is starting', slow(), async () => {
    const other = await TestPlatform.start();
    try {
      await other.psql('CREATE TABLE feed (id int, body text)');
      const [{ id }] = await other.cliJson<[{ id: string }]>(['endpoints', 'list']);
      const admin = await other.connectAdmin(id);
      await admin.query(
        `CREATE SUBSCRIPTION early CONNECTION 'host=127.0.0.1 port=${port} sslmode=require user=reader ` +
          `password=secret dbname=postgres' PUBLICATION news WITH (copy_data = false)`,
      );
      await admin.end();
      await other.cli(['endpoints', 'suspend', id]);
      await source.query(`INSERT INTO feed (body) VALUES ('early')`);
      const { pid } = other.descendants().find(({ command }) => command.endsWith('safekeeper 1'))!;
      process.kill(pid, 'SIGSTOP');
      const started = other.cli(['endpoints', 'start', id]).catch(() => {});
      await sleep(4_000);
      await other.killEverything();
      await started;
      await other.start();
      const isThere = async () => (await other.psql(`SELECT count(*) FROM feed WHERE body = 'early'`)) === '1';
      await waitUntil(isThere, 'the row arrives');
    } finally {
      await other.destroy();
    }
  });

  test('a new branch or an export has its subscriptions disabled, until the user enables them', async () => {
    const created = await platform.cli(['branches', 'create', '--name', 'copy']);
    assert.match(created.stdout, /^subscriptions +disabled here, because main still uses them: news$/m);
    const copy = (await platform.cli(['connection-string', 'copy'])).stdout.trim();
    const enabled = 'SELECT subname, subenabled, subslotname FROM pg_subscription';
    assert.equal(await platform.psql(enabled, copy), 'news|f|');
    const branches = await platform.cliJson<{ name: string; disabled_subscriptions?: string[] }[]>([
      'branches',
      'list',
    ]);
    assert.deepEqual(branches.find(({ name }) => name === 'copy')!.disabled_subscriptions, ['news']);
    assert.equal(branches.find(({ name }) => name === 'main')!.disabled_subscriptions, undefined);

    const [, { id: copyEndpoint }] = await platform.cliJson<[{ id: string }, { id: string }]>(['endpoints', 'list']);
    const admin = await platform.connectAdmin(copyEndpoint);
    await admin.query(`ALTER SUBSCRIPTION news CONNECTION 'host=/nowhere user=reader password=secret dbname=postgres'`);
    await admin.query(`ALTER SUBSCRIPTION news SET (slot_name = 'own'); ALTER SUBSCRIPTION news ENABLE`);
    await admin.end();
    await suspendAndForget(copyEndpoint);
    assert.equal(await platform.psql(enabled, copy), 'news|t|own');
    // The branch's own slot is on another publisher than the one of the data that a reset brings.
    await platform.cli(['branches', 'reset', 'copy', '--yes', '--preserve-under-name', 'before']);
    assert.equal(await platform.psql(enabled, copy), 'news|f|');
    await platform.cli(['branches', 'restore', 'copy', 'before', '--yes', '--preserve-under-name', 'after']);
    assert.equal(await platform.psql(enabled, copy), 'news|f|own');
    for (const name of ['before', 'after']) await platform.cli(['branches', 'delete', name, '--yes']);
    await platform.cli(['branches', 'delete', 'copy', '--yes']);

    await delivered();
    const target = join(directoryForExports(), 'data');
    const { stdout } = await platform.cli(['export', 'main', '--pgdata', target]);
    assert.match(stdout, /^subscriptions +disabled here, because main still uses them: news$/m);
    await using exported = new VanillaPostgres(version, target);
    await exported.start();
    const client = await exported.connect('stratadb');
    const progress =
      `SELECT subenabled, subslotname, pg_replication_origin_progress('pg_' || oid, false) IS NOT NULL AS is_kept ` +
      'FROM pg_subscription';
    assert.deepEqual((await client.query(progress)).rows, [{ subenabled: false, subslotname: null, is_kept: true }]);
  });

  test('an import disables subscriptions, but later compute starts do not disable them again', slow(), async () => {
    const target = join(directoryForExports(), 'data');
    await platform.cli(['export', 'main', '--pgdata', target]);
    const elsewhere = new VanillaPostgres(version, target);
    await elsewhere.start();
    const there = await elsewhere.connect('stratadb');
    await there.query(`ALTER SUBSCRIPTION news CONNECTION 'host=/nowhere user=reader password=secret dbname=postgres'`);
    await there.query(ENABLE);
    await elsewhere.stop();

    const { stdout } = await platform.cli(['import', '--pgdata', target, '--name', 'imported']);
    assert.match(stdout, /subscriptions are disabled because the source cluster may still use them: news/);
    const projects = await platform.cliJson<{ id: string; name: string }[]>(['projects', 'list']);
    const { id: project } = projects.find(({ name }) => name === 'imported')!;
    const stratadb = async () => {
      const uri = (await platform.cli(['connection-string', '--project', project])).stdout.trim();
      return Object.assign(new URL(uri), { pathname: '/stratadb' }).toString();
    };
    const enabled = 'SELECT subenabled FROM pg_subscription';
    assert.equal(await platform.psql(enabled, await stratadb()), 'f');

    const [{ id, branch_id: branch }] = await platform.cliJson<[{ id: string; branch_id: string }]>([
      ...['endpoints', 'list', '--project', project],
    ]);
    const admin = await platform.connectAdmin(id);
    await assert.rejects(admin.query('ALTER SUBSCRIPTION news ENABLE'), /does not have a slot name/);
    await admin.query(ENABLE);
    await admin.end();
    // Check that the subscription stays enabled when Strata repeats its startup checks of the imported database.
    // Resetting a password while the endpoint is suspended triggers those checks.
    await platform.cli(['endpoints', 'suspend', id, '--project', project]);
    const role = `/projects/${project}/branches/${branch}/roles/stratadb_owner`;
    assert.equal((await platform.api('POST', `${role}/reset_password`)).status, 200);
    assert.equal(await platform.psql(enabled, await stratadb()), 't');
    await platform.cli(['projects', 'delete', '--yes', project]);
    await elsewhere[Symbol.asyncDispose]();
  });

  test('the import of a dump removes the slot name', { skip: noSubscriptions }, async () => {
    const file = join(directoryForExports(), 'dump.sql');
    const options = `connect = false, slot_name = 'news'`;
    writeFileSync(file, `CREATE SUBSCRIPTION "News" CONNECTION 'password=x' PUBLICATION news WITH (${options});\n`);
    const imported = await platform.cliJson<Record<string, string>>(['import', file, '--name', 'dumped']);
    assert.equal(
      await platform.psql('SELECT subname, subslotname FROM pg_subscription', imported['connection_uri']),
      'News|',
    );
    await platform.cli(['projects', 'delete', 'dumped', '--yes']);
  });

  const asAdmin = async (branch: string, sql: string) => {
    const uri = (await platform.cli(['connection-string', branch])).stdout.trim();
    await platform.psql('SELECT', uri);
    const endpoints = await platform.cliJson<{ id: string; branch_id: string }[]>(['endpoints', 'list']);
    const branches = await platform.cliJson<{ id: string; name: string }[]>(['branches', 'list']);
    const { id } = branches.find(({ name }) => name === branch)!;
    const admin = await platform.connectAdmin(endpoints.find((each) => each.branch_id === id)!.id);
    return (await admin.query(sql).finally(() => admin.end())).rows;
  };

  test('a copy reaches no server, not even its own platform, until a maintainer allows it', async () => {
    const directory = mkdtempSync(join(tmpdir(), 'strata-planted-'));
    chmodSync(directory, 0o755);
    let count = 0;
    const plant = (options: ListenOptions) =>
      createServer((socket) => void (count++, socket.destroy())).listen(options);
    await using tcp = plant({ host: '127.0.0.1', port: 0 });
    await once(tcp, 'listening');
    await using _unix = plant({ path: join(directory, '.s.PGSQL.5432'), writableAll: true });
    await platform.psql(`CREATE EXTENSION postgres_fdw; CREATE EXTENSION dblink;
      CREATE SERVER far FOREIGN DATA WRAPPER postgres_fdw
        OPTIONS (host '127.0.0.1', port '${(tcp.address() as AddressInfo).port}');
      CREATE FOREIGN TABLE invoices (id int) SERVER far`);
    const mapping = `CREATE USER MAPPING FOR PUBLIC SERVER far OPTIONS (password 'x')`;
    const branch = async (name: string, parent: string) => {
      await platform.cli(['branches', 'create', '--name', name, '--parent', parent]);
      const uri = (await platform.cli(['connection-string', name])).stdout.trim();
      await platform.psql(`DROP USER MAPPING IF EXISTS FOR PUBLIC SERVER far; ${mapping}`, uri);
      return uri;
    };
    const assertClosed = async (uri: string) => {
      const before = count;
      const links = [`host=${directory} password=x`, platform.connectionString];
      for (const sql of ['DELETE FROM invoices', ...links.map((link) => `SELECT dblink_connect('${link}')`)]) {
        await assert.rejects(platform.psql(sql, uri), { hint: /strata branches allow-outbound/ });
      }
      assert.equal(count, before);
    };
    const staging = await branch('staging', 'main');
    await assertClosed(staging);
    await platform.cli(['branches', 'allow-outbound', 'staging']);
    await assert.rejects(platform.psql('DELETE FROM invoices', staging), { hint: undefined });
    assert(count > 0);
    await assertClosed(await branch('grandchild', 'staging'));
    await platform.cli(['branches', 'deny-outbound', 'staging']);
    await assertClosed(staging);
    await platform.psql('DROP EXTENSION postgres_fdw, dblink CASCADE');
    rmSync(directory, { recursive: true });
  });

  test('an allowed copy drops no slot of its parent, which gets its slot back with the data', async () => {
    await asAdmin('main', 'ALTER SUBSCRIPTION news DISABLE');
    // Imitate a table whose first copy is under way.
    const [{ sync }] = await asAdmin(
      'main',
      `UPDATE pg_subscription_rel SET srsubstate = 'd'
        RETURNING format('pg_%s_sync_%s_%s', srsubid, srrelid, (pg_control_system()).system_identifier) AS sync`,
    );
    await source.query(`SELECT pg_create_logical_replication_slot($1, 'pgoutput')`, [sync]);
    await platform.cli(['branches', 'create', '--name', 'allowed']);
    await asAdmin('main', `UPDATE pg_subscription_rel SET srsubstate = 'r'`);
    await platform.cli(['branches', 'allow-outbound', 'allowed']);
    const connection = `host=127.0.0.1 port=${port} sslmode=require user=reader password=secret dbname=postgres`;
    await asAdmin('allowed', `ALTER SUBSCRIPTION news CONNECTION '${connection}'`);
    await asAdmin('allowed', 'DROP SUBSCRIPTION news');
    const slots = await source.query(`SELECT FROM pg_replication_slots WHERE slot_name IN ('news', $1)`, [sync]);
    assert.equal(slots.rowCount, 2);

    const slotOf = async (branch: string) => (await asAdmin(branch, 'TABLE pg_subscription'))[0].subslotname;
    // A fast-forward is rejected if the target would lose a stored password.
    await asAdmin('main', `ALTER SUBSCRIPTION news CONNECTION '${connection.replace(' password=secret', '')}'`);
    await platform.cli(['branches', 'create', '--name', 'forward']);
    await asAdmin('forward', 'CREATE TABLE added ()');
    assert.equal(await slotOf('forward'), null);
    await platform.cli(['branches', 'merge', 'forward', '--fast-forward', '--preserve-under-name', 'old', '--yes']);
    assert.deepEqual([await slotOf('main'), await platform.psql('SELECT count(*) FROM added')], ['news', '0']);
    await platform.cli(['endpoints', 'create', 'old']);
    assert.equal(await slotOf('old'), null);
    await platform.cli(['branches', 'restore', 'main', 'old', '--yes']);
    await asAdmin('main', `ALTER SUBSCRIPTION news CONNECTION '${connection}'; ALTER SUBSCRIPTION news ENABLE`);
    await source.query(`INSERT INTO feed (body) VALUES ('after the restore')`);
    await delivered();
  });

  test('a compute starts with more replication origins than the default settings allow', async () => {
    const origins = `SELECT count(*)::int AS n FROM pg_replication_origin_status WHERE remote_lsn = '0/5'`;
    for (const [first, last] of [
      [1, 8],
      [9, 16],
    ]) {
      const admin = await platform.connectAdmin(endpointId);
      await admin.query(`SELECT pg_replication_origin_create('o' || i) FROM generate_series(${first}, ${last}) AS i`);
      await admin.query(
        `SELECT pg_replication_origin_advance('o' || i, '0/5') FROM generate_series(${first}, ${last}) AS i`,
      );
      await admin.query(`SELECT pg_logical_emit_message(true, '', 'a commit that waits for all before it')`);
      await admin.end();
      for (const { pid } of platform.postmasters()) kill(pid);
      await platform.psql('SELECT 1');
    }
    const admin = await platform.connectAdmin(endpointId);
    assert.equal((await admin.query<{ n: number }>(origins)).rows[0]!.n, 16);
    await admin.end();
  });
});
