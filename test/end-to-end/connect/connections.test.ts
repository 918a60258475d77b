/** Tests client connections: passwords, TLS, endpoint selection, wake and suspend, cancellation and error messages. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { statSync } from 'node:fs';
import { connect } from 'node:net';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { CONDA_BIN_DIR, noCondaPostgres, noPsql } from '../../clients/programs.ts';
import { assertCancelsOverTls } from '../../clients/tls-cancel.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

interface EndpointRow {
  readonly id: string;
  readonly current_state: string;
}

describe('clients can log in, select an endpoint, use TLS and cancel queries', () => {
  let platform: TestPlatform;

  before(async () => {
    platform = await TestPlatform.start();
  });
  after(async () => {
    await platform.destroy();
  });

  function changed(change: (url: URL) => void): string {
    const url = new URL(platform.connectionString);
    change(url);
    return url.toString();
  }

  async function endpoint(): Promise<EndpointRow> {
    const [first] = await platform.cliJson<EndpointRow[]>(['endpoints', 'list']);
    assert(first !== undefined);
    return first;
  }

  test('psql connects with sslmode require, disable, prefer and allow', { skip: noPsql }, async () => {
    for (const mode of ['require', 'disable', 'prefer', 'allow']) {
      const url = changed(({ searchParams }) => searchParams.set('sslmode', mode));
      const { stdout } = await promisify(execFile)('psql', ['-X', '-A', '-t', '-c', 'SELECT 1', url]);
      assert.equal(stdout, '1\n', mode);
    }
  });

  test('with a single project, a connection without an endpoint gets the default branch', async () => {
    const url = changed(({ searchParams }) => searchParams.delete('options'));
    assert.equal(await platform.psql('SELECT 1', url), '1');
  });

  test('a wrong password, role, database or endpoint is rejected with a Postgres error', async () => {
    const wrong = (change: (url: URL) => void): Promise<string> => platform.psql('SELECT 1', changed(change));
    await assert.rejects(
      wrong((url) => (url.password = 'wrong')),
      /password authentication failed/,
    );
    await assert.rejects(
      wrong((url) => (url.username = 'nobody_here')),
      /password authentication failed/,
    );
    await assert.rejects(
      wrong((url) => (url.pathname = '/nowhere')),
      /database "nowhere" does not exist/,
    );
    await assert.rejects(
      wrong((url) => url.searchParams.set('options', 'endpoint=ep-not-there-12345678')),
      /ep-not-there-12345678/,
    );
    await assert.rejects(
      wrong((url) => (url.username = 'strata_admin')),
      /strata_admin/,
    );
  });

  test('the project owner is not a superuser, but can create roles and extensions', async () => {
    assert.equal(await platform.psql('SELECT usesuper FROM pg_user WHERE usename = current_user'), 'f');
    await platform.psql('CREATE ROLE app LOGIN PASSWORD $$secret$$; CREATE SCHEMA app AUTHORIZATION app');
    await platform.psql('CREATE EXTENSION pgcrypto');
    const asApp = changed((url) => {
      url.username = 'app';
      url.password = 'secret';
    });
    assert.equal(await platform.psql('SELECT current_user', asApp), 'app');
    await assert.rejects(platform.psql("COPY (SELECT 1) TO PROGRAM 'cat'"), /permission denied/);
    await assert.rejects(platform.psql("SELECT pg_read_file('/etc/passwd')"), /permission denied/);
    await assert.rejects(platform.psql('ALTER SYSTEM SET fsync = on'), /permission denied/);
  });

  test("a cancel request with the session's key cancels its query", async () => {
    const client = await platform.connect();
    const started = Date.now();
    const query = client.query('SELECT pg_sleep(30)');
    const other = await platform.connect();
    await sleep(200);
    // Send a cancel request as libpq's PQcancel does on Ctrl-C in psql.
    const { processID, secretKey } = client as unknown as { processID: number; secretKey: number };
    const { Client } = await import('pg');
    const canceller = new Client({ host: '127.0.0.1', port: platform.pgPort });
    const connection = (canceller as unknown as { connection: CancelConnection }).connection;
    connection.on('connect', () => connection.cancel(processID, secretKey));
    connection.on('error', () => {});
    connection.connect(platform.pgPort, '127.0.0.1');
    await assert.rejects(query, /canceling statement due to user request/);
    assert(Date.now() - started < 10_000);
    await client.end();
    await other.end();
  });

  /**
   * Returns one URL per connection path: socket handoff at the endpoint's own address, and relaying at the shared
   * address with TLS.
   */
  async function ways(): Promise<readonly URL[]> {
    const { id } = await endpoint();
    const relayed = new URL(platform.connectionString);
    relayed.hostname = '127.0.0.1';
    relayed.search = `?sslmode=no-verify&options=endpoint%3D${id}`;
    return [new URL(platform.connectionString), relayed];
  }

  test("a cancel request never affects the client's next query", async () => {
    for (const way of await ways()) {
      const client = await platform.connect(way.href);
      const { processID, secretKey } = client as unknown as { processID: number; secretKey: number };
      for (let round = 0; round < 50; round++) {
        const query = assert.rejects(client.query('SELECT pg_sleep(30)'), /canceling statement due to user request/);
        await sleep(5);
        const socket = connect(platform.pgPort, way.hostname);
        socket.on('error', () => {});
        const request = Buffer.alloc(16);
        [16, 80877102, processID, secretKey].forEach((value, index) => request.writeInt32BE(value, 4 * index));
        socket.write(request);
        await once(socket.resume(), 'close');
        await query;
        assert.equal((await client.query('SELECT 1 AS one')).rows[0]?.one, 1, `${way.hostname}, round ${round}`);
      }
      await client.end();
    }
  });

  test('a cancel request over TLS reaches direct, relayed and pooled sessions', async () => {
    const [own, relayed] = await ways();
    for (const uri of [`${own!.href}?sslmode=require`, relayed!.href, `${relayed!.href}-pooler`]) {
      const client = await platform.connect(uri);
      for (const options of [{}, { isDirect: true }, { isSplit: true }]) await assertCancelsOverTls(client, options);
      await client.end();
    }
  });

  test('channel binding works where the proxy terminates TLS', { skip: noCondaPostgres }, async () => {
    const { id } = await endpoint();
    const ask = async (search: string, change: (url: URL) => void = () => {}): Promise<string> => {
      const uri = changed((url) =>
        change(Object.assign(url, { hostname: '127.0.0.1', search: `sslmode=require&${search}` })),
      );
      return (await promisify(execFile)(`${CONDA_BIN_DIR}/psql`, ['-XAtc', 'SELECT current_user', uri])).stdout;
    };
    const bound = `channel_binding=require&options=endpoint%3D${id}`;
    for (const search of [
      bound,
      `${bound}-pooler`,
      `${bound}&sslnegotiation=direct&max_protocol_version=latest`,
      'channel_binding=require',
      'channel_binding=disable',
    ]) {
      assert.equal(await ask(search), 'stratadb_owner\n', search);
    }
    await assert.rejects(
      ask(bound, (url) => (url.password = 'wrong')),
      /password authentication failed/,
    );
    await assert.rejects(
      ask(bound, (url) => (url.username = 'unknown')),
      /password authentication failed/,
    );
    await assert.rejects(
      ask(bound, (url) => (url.pathname = '/nowhere')),
      /database "nowhere" does not exist/,
    );
  });

  test('a statement sent just before a client disconnects is still executed', async () => {
    await platform.psql('CREATE TABLE said (way text, bytes int)');
    for (const way of await ways()) {
      const client = await platform.connect(way.href);
      const text = 'x'.repeat(8 * 1024 * 1024);
      // Send the query and disconnect without waiting for the response.
      const { connection } = client as unknown as { connection: { query(text: string): void; end(): void } };
      connection.query(`INSERT INTO said VALUES ('${way.hostname}', length('${text}'))`);
      connection.end();
      await waitUntil(
        async () =>
          (await platform.psql(`SELECT bytes FROM said WHERE way = '${way.hostname}'`)) === String(text.length),
        `it is there by ${way.hostname}`,
      );
    }
  });

  test("after socket handoff, Postgres sees the client's address and serves TLS itself", { skip: noPsql }, async () => {
    const { id } = await endpoint();
    const query = `SELECT inet_client_addr(), inet_server_addr(), ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()`;
    const ask = async (search: string): Promise<string> => {
      const uri = changed((url) => (url.search = search));
      const { stdout } = await promisify(execFile)('psql', ['-X', '-A', '-t', '-c', query, uri]);
      return stdout.trimEnd();
    };
    const own = new URL(platform.connectionString).hostname;
    assert.equal(await ask('sslmode=disable'), `127.0.0.1|${own}|f`);
    assert.equal(await ask('sslmode=require&channel_binding=require'), `127.0.0.1|${own}|t`);
    // At the proxy's address that all endpoints share, the TLS server name (SNI) selects the endpoint.
    assert.match(
      await ask(`host=${id}.db.example.com&hostaddr=127.0.0.1&sslmode=require&channel_binding=require`),
      /127\.0\.0\.1\|127\.0\.0\.1\|t$/,
    );
    // The startup parameter `options` must also select the endpoint on a TLS connection, where that parameter is
    // encrypted.
    for (const options of [`endpoint=${id}`, `-c endpoint=${id}`, `-cproject=${id}-pooler -c work_mem=1MB`]) {
      assert.match(await ask(`sslmode=require&options=${encodeURIComponent(options)}`), /\|t$/, options);
    }
    await assert.rejects(ask('sslmode=require&options=endpoint%3Dep-of-others-1'), /ep-of-others-1/);
  });

  test('a suspended endpoint wakes once for several concurrent clients', async () => {
    await platform.psql('CREATE TABLE kept (n int); INSERT INTO kept VALUES (7)');
    await platform.cli(['endpoints', 'suspend', (await endpoint()).id]);
    assert.equal((await endpoint()).current_state, 'idle');
    assert.equal(platform.postmasters().length, 0);
    const answers = await Promise.all(Array.from({ length: 8 }, () => platform.psql('SELECT n FROM kept')));
    assert.deepEqual(new Set(answers), new Set(['7']));
    assert.equal(platform.postmasters().length, 1);
    assert.equal((await endpoint()).current_state, 'active');
  });

  test('a killed proxy restarts on the same port, and handed-off sessions keep working', async () => {
    const [before] = platform.postmasters();
    const client = await platform.connect();
    const { rows } = await client.query<{ pid: number }>('SELECT pg_backend_pid() AS pid');
    platform.killService('proxy');
    assert.deepEqual((await client.query('SELECT pg_backend_pid() AS pid')).rows, rows);
    await waitUntil(
      () =>
        platform.psql('SELECT 1').then(
          (row) => row === '1',
          () => false,
        ),
      'clients connect again',
    );
    assert.deepEqual((await client.query('SELECT pg_backend_pid() AS pid')).rows, rows);
    await client.end();
    assert.deepEqual(platform.postmasters(), [before]);
  });

  test('files that hold secrets are readable only by their owner', () => {
    for (const name of ['api-key', 'secrets.json', 'password-key', 'state.db', 'tls/key.pem']) {
      assert.equal(statSync(join(platform.dataDir, name)).mode & 0o077, 0, name);
    }
  });

  test('no secret is in a log or in a command line', () => {
    const password = new URL(platform.connectionString).password;
    const text = platform.logs() + platform.descendants().map((process) => process.command);
    assert(!text.includes(password));
    assert(!text.includes(platform.apiKey));
  });
});

interface CancelConnection {
  on(event: string, listener: () => void): void;
  connect(port: number, host: string): void;
  cancel(processId: number, secretKey: number): void;
}
