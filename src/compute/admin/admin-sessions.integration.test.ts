/** Concurrent use of the platform's sessions, against a real Postgres. */
import assert from 'node:assert/strict';
import { after, before, test, type TestContext } from 'node:test';
import { Client } from 'pg';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { runRaw } from '../../pg-tools/raw-query.ts';
import { SerialClient } from '../../postgres/serial-client.ts';
import { ADMIN_ROLE } from '../process/settings.ts';
import { AdminSessions } from './admin-sessions.ts';

let server: VanillaPostgres;
let observer: Client;

before(async () => {
  server = new VanillaPostgres(17);
  await server.initdb();
  await server.start();
  observer = await server.connect();
  await observer.query(`CREATE ROLE ${ADMIN_ROLE} SUPERUSER LOGIN`);
});
after(() => server[Symbol.asyncDispose]());

function openSessions(context: TestContext): AdminSessions {
  const sessions = new AdminSessions({ socketDir: server.socketDir, password: 'unused' });
  context.after(() => sessions.close());
  return sessions;
}

/** Records each query that is passed to a `pg` Client while that Client is still running another query. */
function recordOverlaps(context: TestContext): readonly unknown[] {
  const overlaps: unknown[] = [];
  const busy = new Set<Client>();
  const query = Reflect.get(Client.prototype, 'query') as (...args: unknown[]) => unknown;
  context.mock.method(Client.prototype, 'query', function (this: Client, ...args: unknown[]) {
    if (busy.has(this)) overlaps.push(args[0]);
    busy.add(this);
    this.prependOnceListener('drain', () => busy.delete(this));
    return query.apply(this, args);
  });
  return overlaps;
}

test('concurrent users of the shared admin session never overlap their queries', async (context) => {
  const overlaps = recordOverlaps(context);
  const sessions = openSessions(context);
  const [, statistics, catalog, login] = await Promise.all([
    sessions.activity(),
    sessions.statistics(),
    sessions.catalog(),
    sessions.roleLogin(ADMIN_ROLE, 'postgres'),
  ]);
  assert.equal(statistics.maxConnections, login.maxConnections);
  assert(catalog.databases.some(({ name }) => name === 'postgres'));
  assert.deepEqual(overlaps, []);
});

test('concurrent queries run in call order, and a failure does not affect the next query', async (context) => {
  const overlaps = recordOverlaps(context);
  const client = await openSessions(context).shared();
  const [, , , { rows }] = await Promise.all([
    client.query('CREATE TEMP TABLE numbers (n int)'),
    assert.rejects(client.query('SELECT 1 / 0'), { code: '22012' }),
    runRaw(client, Buffer.from('INSERT INTO numbers VALUES (1)')),
    client.query('SELECT n + $1 AS n FROM numbers', [1]),
  ]);
  assert.deepEqual(rows, [{ n: 2 }]);
  assert.deepEqual(overlaps, []);
});

test('queued queries fail if the shared admin session is lost, and later ones reconnect', async (context) => {
  const sessions = openSessions(context);
  const client = await sessions.shared();
  const ended = new Promise((resolve) => client.once('end', resolve));
  await Promise.all([
    assert.rejects(client.query('SELECT pg_terminate_backend(pg_backend_pid())'), { code: '57P01' }),
    assert.rejects(client.query('SELECT 1'), /not queryable/),
    assert.rejects(client.query('SELECT 2'), /not queryable/),
    ended,
  ]);
  await assert.rejects(client.query('SELECT 3'), /not queryable/);
  assert.notEqual(await sessions.shared(), client);
});

test('a query that times out while it waits for its session is never sent', async (context) => {
  const client = new SerialClient({
    host: server.socketDir,
    user: ADMIN_ROLE,
    database: 'postgres',
    query_timeout: 50,
  });
  await client.connect();
  context.after(() => client.end());
  await observer.query('SELECT pg_advisory_lock(1)');
  const sent = context.mock.method(Client.prototype, 'query');
  const blocked = ['SELECT pg_advisory_lock(1)', 'CREATE TABLE too_late ()'].map((sql) => client.query(sql));
  await Promise.all(
    blocked.map((query) =>
      assert.rejects(query, /Query read timeout .*database postgres had no response within 0.05 s, and may still/),
    ),
  );
  const drained = new Promise<void>((resolve) => client.once('drain', resolve));
  await observer.query('SELECT pg_advisory_unlock(1)');
  await drained;
  assert.equal(sent.mock.calls.filter((call) => call.this === client).length, 1);
});
