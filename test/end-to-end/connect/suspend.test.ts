/**
 * Tests suspend and wake from a client's view. Connecting clients wait, and everything that survives a Postgres restart
 * survives a suspend.
 */
import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { dirname } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { type Client, Pool } from 'pg';
import { rounds, scaled, slow } from '../../extent.ts';
import { isAlive, kill, QUORUM, TestPlatform, waitUntil, withoutVerification } from '../../harness/platform.ts';

interface EndpointList {
  readonly endpoints: readonly { readonly id: string; readonly project_id: string }[];
}

let platform: TestPlatform;
let endpointPath: string;

before(async () => {
  platform = await TestPlatform.start({ args: QUORUM });
  const [project] = ((await platform.api('GET', '/projects')).body as { projects: { id: string }[] }).projects;
  const { endpoints } = (await platform.api('GET', `/projects/${project?.id}/endpoints`)).body as EndpointList;
  endpointPath = `/projects/${project?.id}/endpoints/${endpoints[0]?.id}`;
});
after(async () => {
  await platform.destroy();
});

describe('clients and their data survive a suspend and the next wake', () => {
  /** Kills the Postgres and removes its directory. */
  function destroyCompute(): void {
    const [postmaster] = platform.postmasters();
    assert(postmaster !== undefined, 'no Postgres is running');
    kill(postmaster.pid);
    rmSync(dirname(postmaster.dataDir), { recursive: true, force: true, maxRetries: 20 });
  }

  async function suspend(): Promise<void> {
    await platform.api('POST', `${endpointPath}/suspend`);
    await waitUntil(() => platform.postmasters().length === 0, 'the endpoint is suspended');
  }

  test('clients that connect at any moment of a suspend get no error', scaled(), async () => {
    for (let round = 0; round < rounds(2, 4); round++) {
      const clients = Array.from({ length: 20 }, async (_, n) => {
        await sleep(n * 20);
        const client = await platform.connect();
        // Ignore errors, because the suspend terminates sessions that were established before it.
        await client.end().catch(() => {});
      });
      await sleep((round * 80) % 200);
      const suspended = await platform.api('POST', `${endpointPath}/suspend`);
      assert.equal(suspended.status, 200);
      await Promise.all(clients);
    }
  });

  test('clients that connect while their Postgres restarts after a crash get no error', async () => {
    for (let round = 0; round < 3; round++) {
      await platform.psql('SELECT 1');
      const clients = Array.from({ length: 10 }, async (_, n) => {
        await sleep(150 + n * 20);
        assert.equal(await platform.psql('SELECT 7'), '7');
      });
      destroyCompute();
      await Promise.all(clients);
    }
  });

  test('a client that never sends its password does not keep an endpoint awake', async () => {
    const { connect } = await import('node:net');
    await platform.psql('SELECT 1');
    const parameters = Buffer.from('user\0stratadb_owner\0database\0stratadb\0\0');
    const packet = Buffer.alloc(8 + parameters.length);
    packet.writeUInt32BE(packet.length, 0);
    packet.writeUInt32BE(196608, 4);
    parameters.copy(packet, 8);
    const socket = connect(platform.pgPort, '127.0.0.1');
    socket.on('error', () => {});
    await new Promise((done) => {
      socket.once('data', done); // Wait for the server's password request.
      socket.write(packet);
    });
    await suspend();
    socket.destroy();
  });

  test('sequences repeat no value after a suspend, a crash or a lost cache', async () => {
    await platform.psql('CREATE SEQUENCE numbers CACHE 5; CREATE SEQUENCE plain');
    const seen = new Set<string>();
    for (let round = 0; round < 4; round++) {
      const client = await platform.connect();
      for (let i = 0; i < 40; i++) {
        // Call `nextval` in a transaction that has a transaction ID, so that its commit flushes the sequences' WAL. In
        // any Postgres, a sequence can repeat values after a crash if that WAL was not flushed.
        await client.query('BEGIN');
        await client.query('SELECT pg_current_xact_id()');
        const { rows } = await client.query<{ a: string; b: string }>(
          "SELECT 'n' || nextval('numbers') AS a, 'p' || nextval('plain') AS b",
        );
        await client.query('COMMIT');
        for (const value of Object.values(rows[0] ?? {})) {
          assert(!seen.has(value), `${value} was given twice (round ${round})`);
          seen.add(value);
        }
      }
      if (round % 2 === 0) {
        await suspend();
      } else {
        destroyCompute();
        await waitUntil(() => platform.postmasters().length === 0, 'the Postgres is gone');
      }
      await client.end().catch(() => {});
    }
  });

  test("a clean suspend preserves a sequence's exact value if the cache is kept", async () => {
    await platform.psql("CREATE SEQUENCE exact; SELECT nextval('exact')");
    await suspend();
    assert.equal(await platform.psql("SELECT nextval('exact')"), '2');
  });

  test('a prepared transaction and its locks survive a suspend and a crash', async () => {
    await platform.psql('CREATE TABLE held (n int); INSERT INTO held VALUES (1)');
    await platform.psql("BEGIN; UPDATE held SET n = 2; PREPARE TRANSACTION 'held'");
    await suspend();
    await assert.rejects(platform.psql("SET lock_timeout = '200ms'; UPDATE held SET n = 3"), /lock timeout/);
    destroyCompute();
    await waitUntil(() => platform.postmasters().length === 0, 'the Postgres is gone');
    await assert.rejects(platform.psql("SET lock_timeout = '200ms'; UPDATE held SET n = 3"), /lock timeout/);
    await platform.psql("COMMIT PREPARED 'held'");
    assert.equal(await platform.psql('SELECT n FROM held'), '2');
  });
});

describe('an endpoint suspends after its timeout only if it is idle', () => {
  /**
   * A wait that is long enough for an idle endpoint to suspend: more than the suspend timeout plus two activity checks.
   */
  const SILENCE_MS = 6_000;
  let pooledUri: string;

  before(async () => {
    assert.equal((await platform.api('PATCH', endpointPath, { endpoint: { suspend_timeout_seconds: 1 } })).status, 200);
    pooledUri = (await platform.cli(['connection-string', '--pooled'])).stdout.trim();
  });

  const suspended = () => waitUntil(() => platform.postmasters().length === 0, 'the endpoint is suspended');

  test('an idle connection keeps its endpoint awake until the client disconnects', async () => {
    const client = await platform.connect();
    // Give this client the `application_name` of Strata's own sessions. The client must still keep the endpoint awake.
    await client.query("SET application_name = 'strata_admin'");
    await client.query("SET work_mem = '5MB'; CREATE TEMPORARY TABLE mine AS SELECT 7 AS n; LISTEN news");
    await client.query({ name: 'prepared', text: 'SELECT n FROM mine' });
    const heard = new Promise((resolve) => client.once('notification', ({ payload }) => resolve(payload)));
    await sleep(SILENCE_MS);
    const { rows } = await client.query({ name: 'prepared', text: 'SELECT n FROM mine' });
    assert.deepEqual(rows, [{ n: 7 }]);
    assert.deepEqual((await client.query('SHOW work_mem')).rows, [{ work_mem: '5MB' }]);
    await platform.psql("NOTIFY news, 'hello'");
    assert.equal(await heard, 'hello');
    await client.end();
    await suspended();
    assert.equal(await platform.psql('SELECT 1'), '1');
  });

  test('an endpoint does not suspend with a transaction open', slow(), async () => {
    const client = await platform.connect();
    await client.query('BEGIN; CREATE TABLE begun (n int)');
    await sleep(SILENCE_MS);
    await client.query('COMMIT');
    await client.end();
    await suspended();
    assert.equal(await platform.psql('SELECT count(*) FROM begun'), '0');
  });

  test('idle pooled clients let their endpoint suspend, and their next query wakes it', async () => {
    const clients = await Promise.all(Array.from({ length: 20 }, () => platform.connect(pooledUri)));
    await clients[0]!.query(`SET application_name = 'before'; CREATE TABLE kept (n int)`);
    await clients[1]!.query({ name: 'count', text: 'SELECT count(*)::int AS n FROM kept' });
    await waitUntil(() => platform.postmasters().length === 0, 'the endpoint is suspended', 60_000);
    const results = await Promise.all(
      clients.map((client) => client.query({ name: 'count', text: 'SELECT count(*)::int AS n FROM kept' })),
    );
    for (const { rows } of results) assert.deepEqual(rows, [{ n: 0 }]);
    assert.equal(platform.postmasters().length, 1);
    assert.deepEqual((await clients[0]!.query('SHOW application_name')).rows, [{ application_name: 'before' }]);
    await Promise.all(clients.map((client) => client.end()));
  });

  test('a killed compute fails only clients that were in a transaction or statement', async () => {
    const readers = await Promise.all(Array.from({ length: 4 }, () => platform.connect(pooledUri)));
    const writer = await platform.connect(pooledUri);
    const [idle, inTransaction] = [await platform.connect(pooledUri), await platform.connect(pooledUri)];
    await writer.query('CREATE TABLE written (n int PRIMARY KEY)');
    let isOver = false;
    /** Resolves to the number of pooled clients whose sessions were lost. */
    const repeat = async (first: Client, work: (client: Client, n: number) => Promise<unknown>): Promise<number> => {
      let client = first;
      let errors = 0;
      for (let n = 0; !isOver; n++) {
        try {
          await work(client, n);
        } catch (error) {
          assert.match(String((error as { code?: string }).code), /^(08006|57P01|57P02)$/, String(error));
          errors++;
          client = await platform.connect(pooledUri);
        }
      }
      await client.end();
      return errors;
    };
    const read = (client: Client, n: number): Promise<unknown> =>
      client.query(n % 2 === 0 ? 'SELECT count(*) FROM written' : { name: 'w', text: 'TABLE written LIMIT 1' });
    const reading = Promise.all(readers.map((reader) => repeat(reader, read)));
    const writing = repeat(writer, (client, n) =>
      client.query('INSERT INTO written VALUES ($1) ON CONFLICT DO NOTHING', [n]),
    );
    for (let round = 0; round < 3; round++) {
      await inTransaction.query('BEGIN').catch(() => {});
      await sleep(300);
      const backends = (await idle.query<{ pid: number }>('SELECT pid FROM pg_stat_activity')).rows;
      const killed = [...platform.postmasters(), ...backends];
      for (const { pid } of platform.postmasters()) kill(pid);
      await waitUntil(() => killed.every(({ pid }) => !isAlive(pid)), 'Postgres is gone');
      assert.equal((await idle.query('SELECT 1 AS n')).rowCount, 1);
    }
    isOver = true;
    await reading;
    assert((await writing) <= 3);
    await assert.rejects(inTransaction.query('SELECT 1'));
    await idle.end();
  });

  test('autovacuum runs in every database before an idle suspend, even after a cold start', slow(), async () => {
    await platform.cli(['endpoints', 'update', 'main', 'autovacuum_naptime=1h']);
    const client = await platform.connect();
    await client.query('CREATE DATABASE other');
    const other = Object.assign(new URL(platform.connectionString), { pathname: '/other' }).href;
    const fill = 'CREATE TABLE jobs AS SELECT generate_series(1, 1000) AS n; DELETE FROM jobs WHERE n > 100';
    await platform.psql(fill, other);
    // Hold back the vacuum horizon with a prepared transaction. Rows that are deleted later cannot be removed, so their
    // table always needs a vacuum.
    await platform.psql("BEGIN; SELECT pg_current_xact_id(); PREPARE TRANSACTION 'old'");
    await platform.psql(fill);
    const { dataDir } = platform.postmasters()[0]!;
    await platform.cli(['endpoints', 'suspend', 'main']);
    rmSync(dirname(dataDir), { recursive: true, force: true, maxRetries: 20 });
    await platform.psql('SELECT 1');
    await suspended();

    const counts = `SELECT autovacuum_count > 0, autoanalyze_count, n_dead_tup, current_setting('autovacuum_naptime')
                      FROM pg_stat_user_tables WHERE relname = 'jobs'`;
    assert.equal(await platform.psql(counts, other), 't|1|0|1h');
    assert.equal(await platform.psql(counts), 't|1|900|1h');
    await platform.psql("ROLLBACK PREPARED 'old'");
    await platform.psql('DROP TABLE jobs');
  });

  test('idle_session_timeout of a role ends its idle sessions, and the endpoint suspends', slow(), async () => {
    await platform.psql("ALTER ROLE CURRENT_USER SET idle_session_timeout = '1s'");
    const client = await platform.connect();
    const ended = new Promise((resolve) => client.once('error', (error) => resolve((error as { code?: string }).code)));
    assert.equal(await ended, '57P05');
    await suspended();
    await platform.psql('ALTER ROLE CURRENT_USER RESET idle_session_timeout');
  });

  test('a forced suspend, restart or stop sends an error that makes client pools reconnect', slow(), async () => {
    const pool = new Pool({ connectionString: withoutVerification(platform.connectionString), max: 3 });
    const codes: (string | undefined)[] = [];
    pool.on('error', (error) => codes.push((error as { code?: string }).code));
    const query = async () => (await pool.query<{ n: number }>('SELECT 1 AS n')).rows[0]?.n;
    for (const [index, disconnect] of [
      () => platform.api('POST', `${endpointPath}/suspend`),
      () => platform.api('POST', `${endpointPath}/restart`),
      async () => {
        await platform.stop();
        await platform.start();
      },
    ].entries()) {
      assert.equal(await query(), 1);
      await disconnect();
      await waitUntil(() => codes.length === index + 1, 'the pool has lost its connection');
      assert.equal(codes[index], '57P01');
      assert.equal(await query(), 1);
    }
    await pool.end();
  });
});
