/**
 * Tests a single safekeeper on the compute's disk. Commits return when Postgres has flushed them, and reach the
 * safekeeper a moment later. A crash between the two must lose no acknowledged commit, and a request for the head of a
 * branch must include them all.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { existsSync, readdirSync, renameSync, rmSync, watch } from 'node:fs';
import { dirname, join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { isSlowRun, scaled } from '../../extent.ts';
import { isAlive, kill, TestPlatform, waitUntil } from '../../harness/platform.ts';
import { request } from '../follow/followed-platform.ts';

const ROUNDS = Number(process.env['STRATA_TEST_ROUNDS'] ?? 3);

describe('a platform with one safekeeper loses no acknowledged commit', () => {
  let platform: TestPlatform;
  let next = 0;
  const acknowledged: number[] = [];

  before(async () => {
    platform = await TestPlatform.start({ args: ['--safekeepers', '1'] });
    await platform.psql('CREATE TABLE marks (n int PRIMARY KEY, pad text)');
  });
  after(async () => {
    await platform.destroy();
  });

  const marks = (): readonly string[] => readdirSync(join(platform.dataDir, 'own-wal'));

  /** Runs `writers` clients that commit until their connections end. */
  function write(writers: number): Promise<unknown> {
    return Promise.all(
      Array.from({ length: writers }, async () => {
        try {
          const client = await platform.connect();
          for (;;) {
            const n = next++;
            await client.query(`INSERT INTO marks VALUES ($1, repeat('x', $1 % 3000))`, [n]);
            acknowledged.push(n);
          }
        } catch {
          // The writer stops when its compute has ended.
        }
      }),
    );
  }

  async function assertAllThere(connectionString?: string, wanted = acknowledged): Promise<void> {
    const rows = await platform.psql('SELECT n FROM marks', connectionString);
    const found = new Set(rows.split('\n').map(Number));
    assert.deepEqual(
      wanted.filter((n) => !found.has(n)),
      [],
    );
  }

  test('with one safekeeper, Postgres runs with fsync on and no synchronous standby', async () => {
    assert.equal(await platform.psql('SHOW fsync'), 'on');
    assert.equal(await platform.psql('SHOW synchronous_standby_names'), '');
    assert.equal(marks().length, 1);
  });

  test('a branch of the head has every commit acknowledged before the request', async () => {
    const writing = write(4);
    await waitUntil(() => acknowledged.length > 100, 'the writers commit');
    const wanted = [...acknowledged];
    await platform.cli(['branches', 'create', '--name', 'copy']);
    const { stdout } = await platform.cli(['connection-string', 'copy']);
    await assertAllThere(stdout.trim(), wanted);
    for (const { pid } of platform.postmasters()) kill(pid);
    await writing;
    await assertAllThere();
  });

  test('commits continue while the safekeeper is paused, and survive a crash in that time', async () => {
    for (let round = 0; round < ROUNDS; round++) {
      const writing = write(1 + (round % 8));
      await sleep(Math.random() * 300);
      const safekeeper = platform.descendants().find(({ command }) => command.endsWith('safekeeper 1'))!.pid;
      process.kill(safekeeper, 'SIGSTOP');
      const before = acknowledged.length;
      await waitUntil(() => acknowledged.length > before + 20, 'commits go on');
      if (round % 3 === 0) {
        await platform.killEverything();
        await platform.start();
      } else {
        for (const { pid } of platform.postmasters()) kill(pid);
        process.kill(safekeeper, round % 3 === 1 ? 'SIGCONT' : 'SIGKILL');
      }
      await writing;
      await assertAllThere();
    }
  });

  test('a commit acknowledged by a backend that outlives its postmaster is not lost', async () => {
    for (let round = 0; round < ROUNDS; round++) {
      const client = await platform.connect();
      const n = next++;
      const computing = client
        .query(`INSERT INTO marks VALUES (${n}); SELECT count(*) FROM generate_series(1, 5000000)`)
        .then(
          () => void acknowledged.push(n),
          () => {}, // The query fails if its backend is killed.
        );
      await sleep(100);
      for (const { pid } of platform.postmasters()) kill(pid);
      await computing;
      await assertAllThere();
    }
  });

  test('all WAL reaches the safekeeper even if the walsender dies during a suspend', async () => {
    const [{ id }] = await platform.cliJson<[{ id: string }]>(['endpoints', 'list']);
    const [project] = await platform.cliJson<[{ id: string }]>(['projects', 'list']);
    for (let round = 0; round < ROUNDS; round++) {
      const writing = write(4);
      const admin = await platform.connectAdmin(id);
      admin.on('error', () => {});
      const senders = () => admin.query<{ pid: number }>('SELECT pid FROM pg_stat_replication');
      await waitUntil(async () => (await senders()).rowCount === 1, 'the WAL stream is open');
      const { rows } = await senders();
      await sleep(200);
      const suspended = platform.api('POST', `/projects/${project.id}/endpoints/${id}/suspend`);
      process.kill(rows[0]!.pid, 'SIGTERM');
      assert.equal((await suspended).status, 200);
      await writing;
      await waitUntil(async () => {
        const endpoints = await platform.cliJson<{ id: string; current_state: string }[]>(['endpoints', 'list']);
        return endpoints.find((each) => each.id === id)?.current_state === 'idle';
      }, 'it is suspended');
      // After the suspend, the compute's directory is only a cache, so deleting it must lose nothing.
      rmSync(join(platform.dataDir, 'computes', id), { recursive: true });
      await assertAllThere();
    }
  });

  test("creating a branch during its parent's suspend lets Postgres stop cleanly", async () => {
    await platform.psql('CREATE SEQUENCE turns');
    const [{ id }] = await platform.cliJson<[{ id: string }]>(['endpoints', 'list']);
    const [project] = await platform.cliJson<[{ id: string }]>(['projects', 'list']);
    for (let turn = 1; turn <= ROUNDS; turn++) {
      assert.equal(await platform.psql(`SELECT nextval('turns')`), String(turn));
      const suspended = platform.api('POST', `/projects/${project.id}/endpoints/${id}/suspend`);
      while (platform.postmasters().some(({ dataDir }) => dataDir.includes(id))) {
        const { status } = await platform.api('POST', `/projects/${project.id}/branches`, { branch: {} });
        assert.equal(status, 201);
      }
      assert.equal((await suspended).status, 200);
    }
  });

  test('a branch request during a slow suspend waits for the suspend', async () => {
    const [{ id }] = await platform.cliJson<[{ id: string }]>(['endpoints', 'list']);
    const [project] = await platform.cliJson<[{ id: string }]>(['projects', 'list']);
    await platform.psql('SELECT 1');
    // Create a branch first, so that the platform opens its own session on the compute. The test pauses that session's
    // backend.
    await platform.api('POST', `/projects/${project.id}/branches`, { branch: {} });
    const admin = await platform.connectAdmin(id);
    const { rows } = await admin.query<{ pid: number; backend_type: string }>(
      `SELECT pid, backend_type FROM pg_stat_activity
       WHERE backend_type = 'checkpointer' OR (backend_type = 'client backend' AND usesysid = 10
         AND pid <> pg_backend_pid())`,
    );
    await admin.end();
    const signal = (type: string, name: string): void => {
      for (const row of rows) if (row.backend_type === type) process.kill(row.pid, name);
    };
    // Make the branch request overlap with the suspend, by pausing two Postgres processes. The request uses the
    // platform's own session, so pausing that session's backend blocks the request until the suspend ends the session.
    // Pausing the checkpointer delays Postgres' exit.
    signal('checkpointer', 'SIGSTOP');
    signal('client backend', 'SIGSTOP');
    const created = platform.api('POST', `/projects/${project.id}/branches`, { branch: {} });
    await sleep(300);
    const suspended = platform.api('POST', `/projects/${project.id}/endpoints/${id}/suspend`);
    await sleep(300);
    signal('client backend', 'SIGTERM');
    signal('client backend', 'SIGCONT');
    await sleep(1500);
    signal('checkpointer', 'SIGCONT');
    assert.equal((await created).status, 201);
    assert.equal((await suspended).status, 200);
  });

  test('a suspend leaves no WAL that only the compute has', async () => {
    for (const { id } of await platform.cliJson<{ id: string }[]>(['endpoints', 'list'])) {
      await platform.cli(['endpoints', 'suspend', id]);
    }
    assert.deepEqual(marks(), []);
    await assertAllThere();
  });

  test('computes/ can be deleted after a stop that interrupts the starts of computes', scaled(), async () => {
    // This library prolongs the last step of a start.
    const project = { settings: { preload_libraries: { enabled_libraries: ['pg_stat_statements'] } } };
    for (const delayMs of isSlowRun ? [0, 0, 15, 30, 60, 90, 120, 180] : [0, 60]) {
      const watcher = watch(join(platform.dataDir, 'own-wal'));
      const creating = request(platform, 'POST /projects', { body: { project } }).catch(() => {});
      await once(watcher, 'change').finally(() => watcher.close());
      await sleep(delayMs);
      await Promise.all([platform.stop(), creating]);
      const left = marks();
      await platform.start();
      assert.deepEqual(left, [], `${delayMs} ms after the marker file was written`);
    }
    await platform.stop();
    rmSync(join(platform.dataDir, 'computes'), { recursive: true });
    await platform.start();
    await assertAllThere();
  });

  test("if a compute's directory with unsent WAL is missing, wakes fail until it is back", async () => {
    const before = acknowledged.length;
    const writing = write(2);
    await waitUntil(() => acknowledged.length > before + 20, 'the writers commit');
    const { dataDir } = platform.postmasters()[0]!;
    await platform.killEverything();
    await writing;
    const instance = dirname(dataDir);
    renameSync(instance, `${instance}.away`);
    await platform.start();
    await assert.rejects(platform.psql('SELECT 1'), (error: Error) => error.message.includes(instance));
    renameSync(`${instance}.away`, instance);
    await assertAllThere();
  });

  test('an operator can accept the loss of unsent WAL by removing its marker file', async () => {
    const { pid, dataDir } = platform.postmasters()[0]!;
    await platform.killEverything();
    rmSync(dirname(dataDir), { recursive: true, force: true, maxRetries: 20 });
    await waitUntil(() => !isAlive(pid), 'the postmaster is gone');
    await platform.start();
    await assert.rejects(platform.psql('SELECT 1'), /is missing: restore that directory, or remove/);
    for (const name of marks()) rmSync(join(platform.dataDir, 'own-wal', name));
    assert.equal(await platform.psql('SELECT count(*) > 0 FROM marks'), 't');
    assert(existsSync(join(platform.dataDir, 'own-wal')));
  });
});
