/**
 * Tests that a plain Postgres that subscribes to a branch gets every committed row exactly once, despite crashes and
 * lost compute caches.
 *
 * STRATA_TEST_SUBSCRIPTION_ROUNDS is how often each component is killed or suspended under load.
 */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { existsSync, rmSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { noPgjdbc, PGJDBC } from '../../clients/programs.ts';
import { isSlowRun, scaled, slow } from '../../extent.ts';
import { isAlive, kill, QUORUM, TestPlatform, waitUntil } from '../../harness/platform.ts';
import { VanillaPostgres } from '../../harness/vanilla.ts';

const ROUNDS = Number(process.env['STRATA_TEST_SUBSCRIPTION_ROUNDS'] ?? 1);
const CATCH_UP_MS = 120_000;
/**
 * The published tables. `feed` has no primary key, so that a change that is applied twice shows up as a duplicate row.
 * `accounts` is for testing updates.
 */
const TABLES = 'CREATE TABLE feed (id int, body text); CREATE TABLE accounts (id int PRIMARY KEY, balance int)';

for (const [name, args] of Object.entries({
  'one safekeeper': [],
  ...(isSlowRun ? { 'three safekeepers': QUORUM } : {}),
})) {
  describe(`a branch publishes its changes by logical replication, when it uses ${name}`, scaled(), () => {
    let platform: TestPlatform;
    let subscriber: VanillaPostgres;
    let target: Client;
    let project: string;
    let endpointId: string;

    before(async () => {
      platform = await TestPlatform.start({ args });
      await platform.psql(`${TABLES}; INSERT INTO accounts SELECT i, 0 FROM generate_series(1, 10) AS i`);
      [{ id: project }] = await platform.cliJson<[{ id: string }]>(['projects', 'list']);
      await platform.cli(['projects', 'update', project, '--enable-logical-replication']);
      await waitUntil(
        async () => (await platform.psql('SHOW wal_level')) === 'logical',
        'the endpoint has started again',
      );
      [{ id: endpointId }] = await platform.cliJson<[{ id: string }]>(['endpoints', 'list']);
      await platform.psql('CREATE PUBLICATION news FOR TABLE feed, accounts');
      // Make larger transactions spill to disk.
      await platform.psql(`ALTER DATABASE stratadb SET logical_decoding_work_mem = '64kB'`);
      subscriber = new VanillaPostgres(17);
      await subscriber.initdb();
      await subscriber.start();
      target = await subscriber.connect();
      await target.query(TABLES);
      await target.query(`CREATE SUBSCRIPTION news CONNECTION '${platform.connectionString}' PUBLICATION news`);
    });
    after(async () => {
      await subscriber?.[Symbol.asyncDispose]();
      await platform?.destroy();
    });

    const postmaster = () => platform.postmasters().find(({ dataDir }) => dataDir.includes(endpointId));
    /** Suspends the endpoint, and keeps it disabled while `meanwhile` runs. */
    const suspend = async (meanwhile: (instanceDir: string) => void = () => {}) => {
      const { pid, dataDir } = postmaster()!;
      const change = (disabled: boolean) =>
        platform.api('PATCH', `/projects/${project}/endpoints/${endpointId}`, { endpoint: { disabled } });
      await change(true);
      await waitUntil(
        () => !isAlive(pid) && existsSync(join(dirname(dirname(dataDir)), 'cache.json')),
        'it is suspended',
      );
      meanwhile(dirname(dataDir));
      await change(false);
    };
    const forget = (instanceDir: string) => rmSync(instanceDir, { recursive: true, force: true, maxRetries: 20 });
    const interruptions: Readonly<Record<string, () => Promise<void>>> = {
      'kill -9 of the compute': () => Promise.resolve(kill(postmaster()!.pid)),
      'a suspend': () => suspend(),
      'a suspend, and a start from nothing': () => suspend(forget),
      'kill -9 of everything': async () => {
        await platform.killEverything();
        await platform.start();
      },
    };

    const rows = 'SELECT count(*)::int AS n FROM feed';
    const arrived = async () => (await target.query<{ n: number }>(rows)).rows[0]!.n;

    test('a subscriber gets every row exactly once, despite crashes and suspends', async (t) => {
      const load = { isOn: true };
      let written = 0;
      const writing = (async () => {
        while (load.isOn) {
          const sql = `INSERT INTO feed SELECT i, md5(i::text) FROM generate_series(${written + 1}, ${written + 20})
            AS i;
            UPDATE accounts SET balance = balance + id WHERE id = ${1 + (written % 10)}`;
          const isDone = await platform.psql(sql).then(
            () => true,
            async () => {
              const last = await platform.psql(`SELECT count(*) FROM feed WHERE id = ${written + 20}`).catch(() => '');
              return last === '1';
            },
          );
          if (isDone) written += 20;
          await sleep(5);
        }
      })();
      try {
        for (let round = 0; round < ROUNDS; round++) {
          for (const [what, interrupt] of Object.entries(interruptions)) {
            const count = await arrived();
            await waitUntil(async () => (await arrived()) > count + 200, `rows arrive before ${what}`, CATCH_UP_MS);
            await interrupt();
            t.diagnostic(`${what}: ${await arrived()} of ${written} rows have arrived`);
          }
        }
      } finally {
        load.isOn = false;
        await writing;
      }
      await assertSame();
    });

    const assertSame = async () => {
      const contents =
        `SELECT (SELECT count(*) || ' ' || sum(hashtext(feed::text)) ` +
        `FROM feed) || ' ' || (SELECT string_agg(accounts::text, ' ' ORDER BY id) FROM accounts) AS value`;
      const expected = await platform.psql(contents);
      const actual = async () => (await target.query<{ value: string }>(contents)).rows[0]!.value;
      const deadline = Date.now() + CATCH_UP_MS;
      while ((await actual()) !== expected && Date.now() < deadline) await sleep(50);
      assert.equal(await actual(), expected);
    };

    test("a subscriber catches up across catalog changes after the compute's cache is lost", async () => {
      await target.query('ALTER TABLE feed ADD COLUMN extra int; ALTER SUBSCRIPTION news DISABLE');
      await platform.psql(
        `BEGIN; ALTER TABLE feed ADD COLUMN extra int; INSERT INTO feed SELECT -i, 'changed', i ` +
          'FROM generate_series(1, 5000) AS i; COMMIT',
      );
      const admin = await platform.connectAdmin(endpointId);
      for (const catalog of ['pg_class', 'pg_attribute', 'pg_type']) await admin.query(`VACUUM FULL ${catalog}`);
      await admin.end();
      await platform.psql(
        'CREATE TABLE filler AS SELECT i, repeat(md5(i::text), 10) AS body FROM generate_series(1, 100000) AS i',
      );
      await platform.psql(`INSERT INTO feed VALUES (0, 'last', 1)`);
      await suspend(forget);
      await target.query('ALTER SUBSCRIPTION news ENABLE');
      await assertSame();
    });

    /**
     * Creates a dedicated replication role, as Debezium's manual describes, and returns its connection string. In
     * Postgres 15, a project owner cannot create such a role with SQL, so this uses the CLI.
     */
    const streamingRole = async (): Promise<string> => {
      const create = () => platform.psql(`CREATE ROLE debezium REPLICATION LOGIN PASSWORD 'secret'`);
      if (Number(await platform.psql('SHOW server_version_num')) < 160_000) {
        await assert.rejects(create(), { hint: /strata roles create/ });
        await platform.cli(['roles', 'create', 'debezium']);
        return (await platform.cli(['connection-string', 'main', '--role', 'debezium'])).stdout.trim();
      }
      await create();
      await platform.psql('GRANT SELECT ON feed, accounts TO debezium');
      return Object.assign(new URL(platform.connectionString), { username: 'debezium', password: 'secret' }).href;
    };
    let debezium: string;

    test('a dedicated replication role can stream, and a plain role is rejected', async () => {
      debezium = await streamingRole();
      await platform.psql(`CREATE ROLE plain LOGIN PASSWORD 'secret'`);
      const plain = Object.assign(new URL(debezium), { username: 'plain', password: 'secret' }).href;
      assert.match(
        await platform.psql('IDENTIFY_SYSTEM', `${debezium}${debezium.includes('?') ? '&' : '?'}replication=database`),
        /\|stratadb$/,
      );
      await assert.rejects(platform.psql(`SELECT pg_create_logical_replication_slot('none', 'pgoutput')`, plain), {
        code: '42501',
      });
    });

    test('a pgjdbc client can stream changes, as Debezium does', { skip: slow(noPgjdbc).skip }, async (context) => {
      const stream = spawn('java', ['-cp', PGJDBC, 'PgjdbcStream.java'], {
        cwd: join(import.meta.dirname, '../drivers'),
        env: { ...process.env, DATABASE_URL: debezium },
        stdio: ['ignore', 'pipe', 'pipe'],
      });
      context.after(() => stream.kill());
      let lines = '';
      let complaints = '';
      stream.stdout.on('data', (chunk: Buffer) => (lines += chunk.toString()));
      stream.stderr.on('data', (chunk: Buffer) => (complaints += chunk.toString()));
      const has = (line: string) =>
        waitUntil(() => lines.includes(`${line}\n`), `${line} comes: ${complaints}`, 60_000);
      await has('slot');
      for (const [i, interrupt] of Object.values(interruptions).entries()) {
        await platform.psql(`INSERT INTO feed (body) VALUES ('before ${i}')`);
        if (i % 2 === 0) await has(`before ${i}`);
        await interrupt();
        await platform.psql(`INSERT INTO feed (body) VALUES ('after ${i}')`);
      }
      await platform.psql(`INSERT INTO feed (body) VALUES ('end')`);
      await has('end');
      const expected = Object.keys(interruptions).flatMap((_, i) => [`before ${i}`, `after ${i}`]);
      assert.deepEqual(lines.trim().split('\n'), ['slot', ...expected, 'end']);
      await platform.psql(`SELECT pg_drop_replication_slot('debezium')`);
    });

    if (args === QUORUM) {
      test('a subscriber receives no change before a quorum has stored it', async () => {
        await target.query('ALTER SUBSCRIPTION news ENABLE');
        await platform.psql(`INSERT INTO feed (body) VALUES ('for all')`);
        await assertSame();
        const stopped = platform.descendants().filter(({ command }) => /safekeeper [12]$/.test(command));
        for (const { pid } of stopped) process.kill(pid, 'SIGSTOP');
        const before = await arrived();
        await platform.psql(`SET synchronous_commit = off; INSERT INTO feed (body) VALUES ('for nobody')`);
        await sleep(1_000);
        assert.equal(await arrived(), before);
        await platform.killEverything();
        await platform.start();
        await assertSame();
      });
    }

    test('a new branch inherits no replication slots, and keeps its own across a crash', async () => {
      await platform.cli(['branches', 'create', '--name', 'copy']);
      const copy = (await platform.cli(['connection-string', 'copy'])).stdout.trim();
      const slots =
        'SELECT slot_name, confirmed_flush_lsn IS NOT NULL FROM pg_replication_slots ' + `WHERE slot_type = 'logical'`;
      assert.equal(await platform.psql(slots), 'news|t');
      assert.equal(await platform.psql(slots, copy), '');
      await platform.psql(`SELECT pg_create_logical_replication_slot('own', 'pgoutput')`, copy);
      await platform.psql(`SELECT pg_create_logical_replication_slot('dropped', 'pgoutput')`, copy);
      await platform.psql(`SELECT pg_drop_replication_slot('dropped')`, copy);
      for (const { pid, dataDir } of platform.postmasters()) if (!dataDir.includes(endpointId)) kill(pid);
      assert.equal(await platform.psql(slots, copy), 'own|t');
      await platform.cli(['branches', 'delete', '--yes', 'copy']);
    });
  });
}
