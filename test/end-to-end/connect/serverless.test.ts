/**
 * Tests SQL over HTTP and WebSocket with the serverless driver and the libraries built on it. The oracle is
 * node-postgres on a direct connection.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type AddressInfo, connect, createServer } from 'node:net';
import { pipeline } from 'node:stream';
import { text as readText } from 'node:stream/consumers';
import { after, before, describe, test } from 'node:test';
import * as neon from '@neondatabase/serverless';
import { PrismaNeon, PrismaNeonHttp } from '@prisma/adapter-neon';
import { drizzle as drizzleHttp } from 'drizzle-orm/neon-http';
import { drizzle as drizzleWebSocket } from 'drizzle-orm/neon-serverless';
import { integer, jsonb, pgTable, text } from 'drizzle-orm/pg-core';
import * as fc from 'fast-check';
import pg from 'pg';
import { createWebSocketStream, WebSocket } from 'ws';
import { ExplicitClient } from '../../../src/postgres/explicit-client.ts';
import { encodeCancelRequest, encodeMessage, encodeStartupPacket } from '../../../src/postgres/wire.ts';
import { corrupted } from '../../clients/corrupted.ts';
import { copyIn } from '../../clients/copy-in.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

const MB = 1024 * 1024;

describe("Neon's serverless driver works over HTTP and WebSocket", () => {
  let platform: TestPlatform;
  let url: string;
  let origin: string;
  let direct: pg.Client;

  before(async () => {
    platform = await TestPlatform.start();
    url = platform.connectionString;
    origin = `http://${new URL(url).host}`;
    useConnectionString();
    neon.neonConfig.useSecureWebSocket = false;
    direct = new pg.Client(url);
    direct.on('error', () => {}); // This connection breaks when a test suspends the endpoint.
    await direct.connect();
    await direct.query('CREATE TABLE notes (id int PRIMARY KEY, body text NOT NULL, tags jsonb)');
  });
  after(async () => {
    await direct.end();
    await platform.destroy();
  });

  function changed(parts: Partial<Pick<URL, 'username' | 'password' | 'hostname' | 'port' | 'pathname'>>): string {
    return Object.assign(new URL(url), parts).href;
  }

  /** Sends a raw `POST /sql` request, without a driver. */
  async function post(body: unknown, headers: Record<string, string> = {}): Promise<{ status: number; json: unknown }> {
    const response = await fetch(`${origin}/sql`, {
      method: 'POST',
      headers: { 'Neon-Connection-String': url, ...headers },
      body: typeof body === 'string' || Buffer.isBuffer(body) ? body : JSON.stringify(body),
    });
    return { status: response.status, json: await response.json() };
  }

  async function runningSleeps(): Promise<number> {
    const { rows } = await direct.query<{ count: number }>(
      `SELECT count(*)::int FROM pg_stat_activity WHERE state = 'active' AND query LIKE '%pg_sleep(600)%' ` +
        'AND pid <> pg_backend_pid()',
    );
    return rows[0]!.count;
  }

  test('HTTP results have the same values, columns and counts as in node-postgres', async () => {
    const sql = neon.neon(url, { fullResults: true });
    const statements = [
      `SELECT 1::int2, 2147483647, 9223372036854775807, 1.10::numeric, 'NaN'::numeric, 1e-7::float8, ` +
        `'Infinity'::float4, true, NULL::int`,
      `SELECT 'é "quoted" \\ and' || chr(10) || chr(1) || '😀' AS text, '\\x00ff10'::bytea AS bytes, repeat('x', ` +
        `100000) AS long, '' AS empty`,
      `SELECT '2026-01-31'::date, '2026-01-31 12:34:56.789012+02'::timestamptz, '12:00'::time, ` +
        `'1 mon 2 days'::interval, 'infinity'::timestamptz`,
      `SELECT ARRAY[1,NULL,3], ARRAY['a','b "c"',NULL], ARRAY[[1,2],[3,4]], '{}'::text[], ARRAY['{"a":1}'::jsonb], ` +
        'ARRAY[now()::date]',
      `SELECT '{"a": [1, 2.50, null], "b": "é"}'::jsonb AS j, '{"big": 1}'::json, gen_random_uuid() IS NOT NULL, ` +
        `'[1,5)'::int4range, 'a=>b'::text`,
      `SELECT n AS "a ""name"", of a column", n AS n FROM generate_series(1, 1000) AS n`,
      `SELECT id, body FROM notes`,
      `SELECT`,
      `INSERT INTO notes VALUES (1, 'one', '{"a": 1}'), (2, 'two', NULL)`,
      `UPDATE notes SET body = 'three' WHERE id = 2 RETURNING *`,
      `DELETE FROM notes`,
      `CREATE TABLE other (id int)`,
      `DROP TABLE other`,
      ``,
    ];
    for (const statement of statements) {
      await direct.query('BEGIN');
      const { rows, fields, command, rowCount } = await direct.query(statement);
      await direct.query('ROLLBACK');
      const answer = await sql.query(statement);
      // Clone the results to drop their prototypes, because the serverless driver has its own copies of node-postgres'
      // classes.
      assert.deepEqual(
        structuredClone({
          rows: answer.rows,
          fields: answer.fields,
          command: answer.command,
          rowCount: answer.rowCount,
        }),
        structuredClone({ rows, fields, command, rowCount }),
        statement,
      );
    }
  });

  test('HTTP query parameters are encoded as in node-postgres', async () => {
    const sql = neon.neon(url);
    const statement =
      'SELECT $1::int AS a, $2::text AS b, $3::timestamptz AS c, $4::bytea AS d, $5::int[] AS e, $6::jsonb AS f, ' +
      '$7::text AS g, $8::bool AS h, $9::int8 AS i';
    const values = [1, 'é"\\\n', new Date(0), Buffer.from([0, 255]), [1, 2], { a: [1] }, null, true, 2n ** 60n];
    assert.deepEqual(await sql.query(statement, values), (await direct.query(statement, values)).rows);
  });

  test('an HTTP query error has the same fields as in node-postgres', async () => {
    const sql = neon.neon(url);
    for (const statement of [
      'SELECT 1/0',
      'SELECT * FROM nothing',
      'SELECT 1; SELECT 2',
      `INSERT INTO notes VALUES (1, NULL, NULL)`,
      `DO $$ BEGIN RAISE EXCEPTION 'é' USING HINT = 'a hint', DETAIL = 'more', ERRCODE = 'P0042', TABLE = 't', ` +
        `CONSTRAINT = 'c'; END $$`,
    ]) {
      const theirs = await direct
        .query({ text: statement, values: [], queryMode: 'extended' } as pg.QueryConfig)
        .catch(fieldsOf);
      assert.deepEqual(await sql.query(statement).catch(fieldsOf), theirs, statement);
    }
    await assert.rejects(neon.neon(changed({ password: 'wrong' }))`SELECT 1`, {
      code: '28P01',
      message: /password authentication failed for user "stratadb_owner"/,
    });
    await assert.rejects(neon.neon(changed({ username: 'strata_admin' }))`SELECT 1`, /is reserved for the platform/);
    await assert.rejects(neon.neon(changed({ pathname: 'none' }))`SELECT 1`, { code: '3D000' });
  });

  test('a multi-query HTTP request is atomic, and uses the requested isolation level', async () => {
    const sql = neon.neon(url);
    const show = (name: string) => sql.query(`SELECT current_setting('${name}') AS value`);
    const [isolation, readOnly, deferrable] = await sql.transaction(
      ['transaction_isolation', 'transaction_read_only', 'transaction_deferrable'].map(show),
      { isolationLevel: 'Serializable', readOnly: true, deferrable: true },
    );
    assert.deepEqual(
      [isolation, readOnly, deferrable],
      [[{ value: 'serializable' }], [{ value: 'on' }], [{ value: 'on' }]],
    );
    await assert.rejects(
      sql.transaction([sql`INSERT INTO notes VALUES (7, 'seven')`, sql`SELECT 1/0`, sql`SELECT 1`]),
      { code: '22012' },
    );
    assert.deepEqual(await sql`SELECT * FROM notes`, []);
    await sql.transaction([sql`INSERT INTO notes VALUES (7, 'seven')`, sql`DELETE FROM notes RETURNING id`]);
    assert.deepEqual(await sql.transaction([]), []);
  });

  test('no session state leaks from one HTTP request to the next', async () => {
    const sql = neon.neon(url);
    await sql`SET search_path = nowhere`;
    await sql`BEGIN`;
    await sql`CREATE TEMPORARY TABLE notes (id int)`;
    const [row] =
      await sql`SELECT current_setting('search_path') AS path, 'notes'::regclass::oid = 'public.notes'::regclass::oid
        AS public`;
    assert.deepEqual(row, { path: '"$user", public', public: true });
    const limited = neon.neon(`${url}?options=-c%20statement_timeout%3D50`);
    await assert.rejects(limited`SELECT pg_sleep(600)`, { code: '57014' });
    assert.deepEqual(await sql`SELECT current_setting('statement_timeout') AS timeout`, [{ timeout: '0' }]);
  });

  test('raw HTTP responses have JSON values, object rows and exact numbers', async () => {
    const query =
      `SELECT $1::numeric AS n, 1 AS one, true AS yes, ARRAY[1, 2] AS list, '{"a": 1}'::jsonb AS object, ` +
      `NULL AS nothing, now() > '2000-01-01' AS late`;
    const { status, json } = await post(
      `{"query": ${JSON.stringify(query)}, "params": [123456789012345678901234567890.5]}`,
    );
    assert.equal(status, 200);
    const { rows, rowAsArray } = json as { rows: unknown; rowAsArray: boolean };
    const row = {
      n: '123456789012345678901234567890.5',
      one: 1,
      yes: true,
      list: [1, 2],
      object: { a: 1 },
      nothing: null,
    };
    assert.deepEqual([rows, rowAsArray], [[{ ...row, late: true }], false]);
  });

  test('an invalid or unsupported HTTP request gets an error with the reason', async () => {
    const cases: [Promise<{ status: number; json: unknown }>, number, RegExp][] = [
      [post('SELECT 1'), 400, /invalid request body/],
      [post({ query: 'SELECT 1' }, { 'Neon-Connection-String': '' }), 400, /Neon-Connection-String header is missing/],
      [post({ query: 'COPY notes FROM STDIN' }), 400, /COPY .* is not supported over HTTP/],
      [post({ query: 'COPY notes TO STDOUT' }), 400, /COPY .* is not supported over HTTP/],
    ];
    for (const [answer, status, message] of cases) {
      const { status: found, json } = await answer;
      assert.deepEqual([found, message.test((json as Error).message)], [status, true], JSON.stringify(json));
    }
    assert.equal((await fetch(`${origin}/`)).status, 400);
    assert.match(await (await fetch(`${origin}/sql`)).text(), /not supported for \/sql: use POST/);
  });

  test('every HTTP error is JSON with a code, on the Postgres and API ports', async () => {
    const head = 'host: localhost\r\nconnection: close';
    const upgrade = 'host: localhost\r\nconnection: upgrade\r\nupgrade: websocket';
    const requests = [
      ...['GET /nope', 'PUT /sql', 'POST /sql', 'GET /api/v2/%zz', `GET /api/v2/projects/${'x'.repeat(200)}`].map(
        (line) => `${line} HTTP/1.1\r\n${head}`,
      ),
      'POST /sql HTTP/1.1\r\nconnection: close',
      `POST /sql HTTP/1.1\r\n${head}\r\ncontent-length: many`,
      `POST /sql HTTP/1.1\r\n${head}\r\nexpect: more`,
      `GET /sql HTTP/1.1\r\n${head}\r\nlong: ${'x'.repeat(17_000)}`,
      `GET /v2 HTTP/1.1\r\n${upgrade}`,
      `GET // HTTP/1.1\r\n${upgrade}`,
    ];
    for (const port of [platform.pgPort, platform.httpPort]) {
      for (const request of requests) {
        const socket = connect(port, '127.0.0.1');
        socket.write(`${request}\r\n\r\n`);
        const response = await readText(socket);
        assert.match(
          response,
          /^HTTP\/1\.1 4\d\d .*application\/json.*"code":"\w+"/s,
          `${request.slice(0, 80)}: ${response}`,
        );
      }
    }
  });

  test('CORS allows SQL requests from any origin', async () => {
    const headers = {
      'access-control-request-method': 'POST',
      'access-control-request-headers': 'neon-connection-string',
    };
    const preflight = await fetch(`${origin}/sql`, { method: 'OPTIONS', headers });
    const allowed = ['origin', 'methods', 'headers'].map((name) =>
      preflight.headers.get(`access-control-allow-${name}`),
    );
    assert.deepEqual([preflight.status, ...allowed], [204, '*', 'POST', 'neon-connection-string']);
    const answer = await fetch(`${origin}/sql`, { method: 'POST' });
    assert.equal(answer.headers.get('access-control-allow-origin'), '*');
  });

  test('oversized requests and responses are rejected before they are fully transferred', async () => {
    const socket = connect(platform.pgPort, new URL(url).hostname);
    socket.write(`POST /sql HTTP/1.1\r\nhost: localhost\r\ncontent-length: ${65 * MB}\r\nexpect: 100-continue\r\n\r\n`);
    const [head] = (await once(socket, 'data')) as [Buffer];
    socket.destroy();
    assert.match(String(head), /^HTTP\/1\.1 413 .*request is too large \(max is 67108864 bytes\)/s);
    const sql = neon.neon(url);
    await assert.rejects(sql.query('SELECT $1', ['x'.repeat(65 * MB)]), /HTTP status 413.*request is too large/);
    await assert.rejects(
      sql`SELECT repeat('x', 1000000), generate_series(1, 100000000)`,
      /HTTP status 507.*response is too large/,
    );
  });

  test('a large multi-query HTTP request is atomic, and aborts if its client disconnects', async () => {
    await direct.query('CREATE TABLE batched (id int PRIMARY KEY)');
    const inserts = Array.from({ length: 5000 }, (_, id) => ({
      query: 'INSERT INTO batched VALUES ($1)',
      params: [id],
    }));
    assert.partialDeepStrictEqual(await post({ queries: inserts.with(1500, inserts[0]!) }), {
      status: 400,
      json: { code: '23505' },
    });
    const gone = new AbortController();
    const left = assert.rejects(
      fetch(`${origin}/sql`, {
        method: 'POST',
        headers: { 'Neon-Connection-String': url },
        body: JSON.stringify({ queries: inserts.with(100, { query: 'SELECT pg_sleep(600)', params: [] }) }),
        signal: gone.signal,
      }),
    );
    await waitUntil(async () => (await runningSleeps()) === 1, 'the batch runs');
    gone.abort();
    await left;
    // Send the inserts again, to check that the two aborted requests left nothing behind. Otherwise the inserts would
    // conflict with leftover rows, or wait for a transaction that is still open.
    const { status, json } = await post({ queries: inserts });
    assert.deepEqual([status, (json as { results: unknown[] }).results.length], [200, inserts.length]);
    assert.deepEqual((await direct.query('SELECT count(*)::int FROM batched')).rows, [{ count: inserts.length }]);
  });

  test('a large request body is read only after authentication', async () => {
    const socket = connect(platform.pgPort, '127.0.0.1');
    const headers = `neon-connection-string: ${changed({ password: 'wrong' })}\r\ncontent-length: ${60 * MB}`;
    socket.write(`POST /sql HTTP/1.1\r\nhost: localhost\r\n${headers}\r\n\r\n${' '.repeat(2 * MB)}`);
    const [response] = (await once(socket, 'data')) as [Buffer];
    socket.destroy();
    assert.match(String(response), /"code":"28P01"/);
    const rows = await neon.neon(url).query('SELECT length($1)', ['x'.repeat(2 * MB)]);
    assert.deepEqual(rows, [{ length: 2 * MB }]);
  });

  test('pipelined HTTP requests are aborted when their connection closes', async () => {
    const body = JSON.stringify({ query: 'SELECT pg_sleep(600)' });
    const headers = `host: localhost\r\nneon-connection-string: ${url}\r\ncontent-length: ${body.length}`;
    for (const port of [platform.pgPort, platform.httpPort]) {
      const socket = connect(port, '127.0.0.1');
      socket.write(`POST /sql HTTP/1.1\r\n${headers}\r\n\r\n${body}`.repeat(2));
      await waitUntil(async () => (await runningSleeps()) === 2, 'both statements run');
      socket.destroy();
      await waitUntil(async () => (await runningSleeps()) === 0, 'nothing runs');
    }
  });

  test("an HTTP client's statement is cancelled when the client disconnects", async () => {
    const gone = new AbortController();
    const request = neon.neon(url, { fetchOptions: { signal: gone.signal } })`SELECT pg_sleep(600)`;
    // This also starts the query, which the driver sends only once it is awaited.
    const refused = assert.rejects(request);
    await waitUntil(async () => (await runningSleeps()) === 1, 'the statement runs');
    gone.abort();
    await refused;
    await waitUntil(async () => (await runningSleeps()) === 0, 'nothing runs');
  });

  test('WebSocket sessions work with and without a pipelined password', async () => {
    for (const pipelineConnect of ['password', false] as const) {
      neon.neonConfig.pipelineConnect = pipelineConnect;
      const pool = new neon.Pool({ connectionString: url, max: 3 });
      const rows = await Promise.all([1, 2, 3, 4].map((n) => pool.query('SELECT $1::int AS n', [n])));
      assert.deepEqual(
        rows.map((result) => result.rows[0]),
        [{ n: 1 }, { n: 2 }, { n: 3 }, { n: 4 }],
      );
      await pool.end();
      const client = new neon.Client(url);
      const notified = new Promise((resolve) => client.on('notification', resolve));
      await client.connect();
      await client.query('BEGIN');
      await client.query(`SET LOCAL search_path = public`);
      await client.query(`INSERT INTO notes VALUES (1, $1)`, ['x'.repeat(8 * MB)]);
      const { rows: sizes } = await client.query('SELECT body, length(body) FROM notes');
      assert.deepEqual([sizes[0].length, sizes[0].body.length], [8 * MB, 8 * MB]);
      await client.query('ROLLBACK');
      await client.query('LISTEN news');
      await direct.query(`NOTIFY news, 'good'`);
      assert.equal(((await notified) as pg.Notification).payload, 'good');
      await client.end();
    }
    neon.neonConfig.pipelineConnect = 'password';
    const wrong = new neon.Pool({ connectionString: changed({ password: 'wrong' }) });
    wrong.on('error', () => {});
    await assert.rejects(wrong.query('SELECT 1'), /password authentication failed/);
  });

  test('a WebSocket tunnels any Postgres client, including TLS, in frames of any size', async () => {
    const webSocket = new WebSocket(`ws://127.0.0.1:${platform.pgPort}/v2?address=127.0.0.1:${platform.pgPort}`);
    const closed = new Promise<number>((resolve) => webSocket.once('close', resolve));
    const send = webSocket.send.bind(webSocket) as (data: Buffer, callback: (error?: Error) => void) => void;
    webSocket.send = ((data: Buffer, callback: (error?: Error) => void): void => {
      for (let at = 0; at < data.length - 1; at += 7)
        send(data.subarray(at, Math.min(at + 7, data.length - 1)), () => {});
      send(data.subarray(-1), callback);
    }) as typeof webSocket.send;
    await new Promise((resolve) => webSocket.once('open', resolve));
    const ponged = new Promise<void>((resolve) => webSocket.on('pong', (data) => String(data) === '9' && resolve()));
    for (let count = 0; count < 10; count++) webSocket.ping(String(count));
    await ponged;
    const stream = createWebSocketStream(webSocket);
    const client = new pg.Client({
      connectionString: url,
      ssl: { rejectUnauthorized: false },
      stream: () =>
        Object.assign(stream, {
          connect: () => process.nextTick(() => stream.emit('connect')),
          setNoDelay: () => {},
          setKeepAlive: () => {},
          ref: () => {},
          unref: () => {},
        }),
    } as unknown as pg.ClientConfig);
    await client.connect();
    const { rows } = await client.query('SELECT $1::text AS sent', ['x'.repeat(1000)]);
    assert.deepEqual(rows, [{ sent: 'x'.repeat(1000) }]);
    await client.end();
    assert.equal(await closed, 1000);
  });

  test('COPY and cancel requests work through a WebSocket', async () => {
    const bridge = createServer((socket) => {
      const webSocket = new WebSocket(`ws://127.0.0.1:${platform.httpPort}/v2?address=${new URL(url).host}`);
      pipeline(socket, createWebSocketStream(webSocket), socket, () => {});
    });
    await once(bridge.listen(0, '127.0.0.1'), 'listening');
    const { port } = bridge.address() as AddressInfo;
    const client = new pg.Client(changed({ hostname: '127.0.0.1', port: String(port) }));
    await client.connect();
    await client.query('CREATE TABLE copied (id int, body text)');
    await copyIn(client, 'copied', [`1\t${'x'.repeat(MB)}\n`, '2\ttwo\n']);
    const { rows } = await client.query('SELECT id, length(body) FROM copied ORDER BY id');
    assert.deepEqual(rows, [
      { id: 1, length: MB },
      { id: 2, length: 3 },
    ]);
    const cancelled = assert.rejects(client.query('SELECT pg_sleep(600)'), { code: '57014' });
    await waitUntil(async () => (await runningSleeps()) === 1, 'the statement runs');
    const { processID, secretKey } = client as unknown as { processID: number; secretKey: number };
    const key = Buffer.alloc(4);
    key.writeInt32BE(secretKey);
    connect(port, '127.0.0.1').resume().write(encodeCancelRequest(processID, key));
    await cancelled;
    await client.end();
    bridge.close();
  });

  test('malformed HTTP or WebSocket input affects only its own connection', async () => {
    const seed = Number(process.env['STRATA_TEST_SEED'] ?? Math.floor(Math.random() * 2 ** 31));
    const runs = { seed, numRuns: Number(process.env['STRATA_TEST_RUNS'] ?? 100) };
    const sql = neon.neon(url);
    const good = Buffer.from(
      '{"queries": [{"query": "SELECT $1", "params": ["é"]}, {"query": "SELECT 1", "arrayMode": true}]}',
    );
    const headers = fc.dictionary(
      fc.constantFrom(
        'neon-array-mode',
        'neon-raw-text-output',
        'neon-batch-isolation-level',
        'neon-connection-string',
      ),
      fc.oneof(fc.constantFrom('true', 'Serializable', url, `${url}?options=%`), fc.string({ maxLength: 30 })),
    );
    await fc.assert(
      fc.property(
        fc.oneof(
          corrupted(good),
          fc.json().map((text) => Buffer.from(text)),
        ),
        headers,
        async (body, more) => {
          const printable = Object.entries(more).map(([name, value]) => [name, value.replace(/[^ -~]/g, '?').trim()]);
          const { status } = await post(body, Object.fromEntries(printable));
          assert(status === 200 || status === 400, `status ${status}`);
        },
      ),
      runs,
    );
    const { username, password } = new URL(url);
    const session = Buffer.concat([
      encodeStartupPacket(new Map([['user', username]])),
      ...[encodeMessage('p', `${password}\0`), encodeMessage('Q', 'SELECT 1\0'), encodeMessage('X')],
    ]);
    const upgrade =
      `GET /v2 HTTP/1.1\r\nhost: ${origin.slice(7)}\r\nconnection: upgrade\r\nupgrade: ` +
      `websocket\r\nsec-websocket-version: 13\r\nsec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n`;
    await fc.assert(
      fc.property(corrupted(session), fc.boolean(), async (bytes, isFramed) => {
        const socket = connect(platform.pgPort, new URL(url).hostname);
        socket.on('error', () => {});
        socket.write(upgrade);
        await once(socket, 'data');
        socket.end(isFramed ? maskedFrame(bytes) : bytes);
        socket.resume();
        await once(socket, 'close');
      }),
      runs,
    );
    assert.deepEqual(await sql`SELECT 1 AS one`, [{ one: 1 }]);
  });

  test('a suspended endpoint wakes for an HTTP request and for a WebSocket', async () => {
    const [endpoint] = await platform.cliJson<{ id: string }[]>(['endpoints', 'list']);
    const pool = new neon.Pool({ connectionString: url, max: 1, idleTimeoutMillis: 1 });
    for (const ask of [() => neon.neon(url)`SELECT 1 AS one`, async () => (await pool.query('SELECT 1 AS one')).rows]) {
      await platform.cli(['endpoints', 'suspend', endpoint!.id]);
      assert.deepEqual(await ask(), [{ one: 1 }]);
    }
    await pool.end();
  });

  test('concurrent HTTP requests share pooled server connections', async () => {
    const sql = neon.neon(url);
    const pids = new Set<number>();
    const client = async (): Promise<void> => {
      for (let i = 0; i < 5; i++) pids.add((await sql`SELECT pg_backend_pid() AS pid`)[0]!['pid'] as number);
    };
    await Promise.all(Array.from({ length: 50 }, client));
    assert(pids.size <= 64, `${pids.size} server connections`);
  });

  test('passwords are normalized as Postgres normalizes them, over HTTP and WebSocket', async () => {
    const passwords = [
      ...['soft\u00adhyphen', 'i\u2764\ufe0fpostgres', 'zero\u200bwidth', 'e\u0301\u00b2', '\u05d0\u00b2\u05d1'],
      // Postgres uses the following passwords unchanged, because SASLprep normalization fails for them. The reasons are
      // an empty result, unassigned code points, characters that are prohibited only before normalization, and mixed
      // right-to-left and left-to-right text.
      ...['\u00ad', 'm\u00b2\u{1f600}', '\u1d2c', 'a\u0340', '\u05d0\u00aa\u05d1', '\u05d0\u00b2'],
    ];
    const as = (role: string, password: string) => changed({ username: role, password: encodeURIComponent(password) });
    for (const [index, password] of passwords.entries()) {
      await platform.psql(`CREATE ROLE prepared_${index} LOGIN PASSWORD '${password}'`);
      const uri = as(`prepared_${index}`, password);
      assert.deepEqual(await neon.neon(uri)`SELECT 1 AS one`, [{ one: 1 }], encodeURIComponent(password));
      const pool = new neon.Pool({ connectionString: uri });
      await pool.query('SELECT 1');
      await pool.end();
      // Check that the password also works with `ExplicitClient`, the Postgres client of commands such as `strata
      // import`.
      const own = { host: new URL(uri).hostname, port: platform.pgPort, user: `prepared_${index}`, password };
      const tls = index % 2 === 0 ? { ssl: { rejectUnauthorized: false }, enableChannelBinding: true } : {};
      const client = new ExplicitClient({ ...own, ...tls, database: 'stratadb' });
      await client.connect();
      await client.end();
    }
    await assert.rejects(neon.neon(as('prepared_6', 'm2\u{1f600}'))`SELECT 1`, { code: '28P01' });
  });

  test('a password with too many SCRAM iterations is rejected instead of hashed', async () => {
    const key = Buffer.alloc(32).toString('base64');
    await platform.psql(`CREATE ROLE costly LOGIN PASSWORD 'SCRAM-SHA-256$1000001:c2FsdA==$${key}:${key}'`);
    const uri = changed({ username: 'costly' });
    await assert.rejects(neon.neon(uri)`SELECT 1`, /1000001 iterations/);
    const client = new neon.Client(uri);
    client.neonConfig.pipelineConnect = false;
    await assert.rejects(client.connect(), /1000001 iterations/);
  });

  test("the API port serves HTTP and WebSocket SQL for the connection string's endpoint", async () => {
    const api = `127.0.0.1:${platform.httpPort}`;
    // Create a second endpoint, so that requests succeed only if the connection string selects the endpoint.
    await platform.cli(['branches', 'create', '--name', 'other']);
    neon.neonConfig.fetchEndpoint = `http://${api}/sql`;
    neon.neonConfig.wsProxy = `${api}/v2`;
    try {
      assert.deepEqual(await neon.neon(url)`SELECT 1 AS one`, [{ one: 1 }]);
      await assert.rejects(neon.neon(url)`SELECT 1/0`, { code: '22012' });
      assert.deepEqual(await neon.neon(changed({ hostname: '127.0.0.1' }))`SELECT 1 AS one`, [{ one: 1 }]);
      const client = new neon.Client(url);
      await client.connect();
      assert.deepEqual((await client.query('SELECT 1 AS one')).rows, [{ one: 1 }]);
      await client.end();
      assert.equal((await platform.api('GET', '/projects')).status, 200);
    } finally {
      useConnectionString();
    }
  });

  test('Drizzle and Prisma work over HTTP and WebSocket', async () => {
    const notes = pgTable('notes', { id: integer().primaryKey(), body: text().notNull(), tags: jsonb() });
    const pool = new neon.Pool({ connectionString: url });
    const note = { id: 1, body: 'one', tags: { a: [1] } };
    for (const database of [drizzleHttp(neon.neon(url)), drizzleWebSocket(pool)]) {
      assert.deepEqual(await database.insert(notes).values(note).returning(), [note]);
      assert.deepEqual(await database.select().from(notes), [note]);
      await database.delete(notes);
    }
    await drizzleWebSocket(pool)
      .transaction(async (transaction) => {
        await transaction.insert(notes).values(note);
        transaction.rollback();
      })
      .catch(() => {});
    await pool.end();
    for (const factory of [new PrismaNeon({ connectionString: url }), new PrismaNeonHttp(url, {})]) {
      const adapter = await factory.connect();
      const argTypes = [{ scalarType: 'int', arity: 'scalar' } as const];
      assert.equal(await adapter.executeRaw({ sql: `INSERT INTO notes VALUES ($1, 'one')`, args: [1], argTypes }), 1);
      const { columnNames, rows } = await adapter.queryRaw({
        sql: 'DELETE FROM notes RETURNING id, body',
        args: [],
        argTypes: [],
      });
      assert.deepEqual([columnNames, rows], [['id', 'body'], [[1, 'one']]]);
      await adapter.dispose();
    }
  });
});

/** Configures the driver as docs/guides/serverless-driver.md describes. */
function useConnectionString(): void {
  neon.neonConfig.fetchEndpoint = (host, port) => `http://${host}:${port}/sql`;
  neon.neonConfig.wsProxy = (host, port) => `${host}:${port}/v2`;
}

function fieldsOf(error: unknown): unknown {
  const { message } = error as Error;
  return {
    message,
    ...Object.fromEntries(neon.errorFields.map((name) => [name, (error as Record<string, unknown>)[name]])),
  };
}

/** Builds a binary WebSocket frame with a zero masking key. */
function maskedFrame(bytes: Buffer): Buffer {
  const length = Buffer.alloc(2);
  length.writeUInt16BE(bytes.length);
  return Buffer.concat([Buffer.from([0x82, 0x80 | 126]), length, Buffer.alloc(4), bytes]);
}
