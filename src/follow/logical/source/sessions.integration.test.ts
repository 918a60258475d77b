/** Tests that the engine's sessions yield to the application, and that the source ends them if Strata freezes. */
import assert from 'node:assert/strict';
import { fork } from 'node:child_process';
import { join } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { after, before, test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { FollowedSource, SOURCE_PASSWORD } from '../../../../test/harness/follow/followed-source.ts';
import { copyOut } from '../../../pg-tools/copy-out.ts';
import { Probe } from './probe.ts';
import { ask, disconnect, SourceBusy, sourceError, SourceSessions } from './sessions.ts';
import { SourceSnapshot } from './snapshot.ts';

const SCOPE = { name: 'sessions', exclusions: { schemas: [], tables: [], extensions: [] } };
const TABLES = ['idle', 'copied', 'scanned', 'wanted'];
const OURS = `application_name = 'strata follow'`;

let source: FollowedSource;

before(async () => {
  const [version, pgBinDir] = [
    Number(process.env['STRATA_TEST_PG_VERSION'] ?? 17),
    process.env['STRATA_TEST_PG_BIN_DIR'],
  ];
  source = await FollowedSource.create({ version, ...(pgBinDir && { pgBinDir }) });
  await source.sql('CREATE DATABASE bare');
  await source.sql('DROP EXTENSION plpgsql', 'postgres', 'bare');
  for (const database of ['shop', 'bare'])
    await source.sql(TABLES.map((name) => `CREATE TABLE ${name} (n int)`).join(';'), 'app', database);
});
after(() => source?.[Symbol.asyncDispose]());

function address(dbname = 'shop') {
  return { host: '127.0.0.1', port: String(source.port), user: 'app', password: SOURCE_PASSWORD, dbname };
}

function sessionsOf(context: TestContext, database?: string): SourceSessions {
  const end = new AbortController();
  context.after(() => {
    end.abort();
    return untilBackends(0, OURS);
  });
  return new SourceSessions(address(database), end.signal);
}

async function untilBackends(count: number, condition: string): Promise<void> {
  const query = `SELECT count(*), json_agg(left(query, 50)) FROM pg_stat_activity WHERE ${condition}`;
  for (const deadlineMs = Date.now() + 30_000; ; await sleep(100)) {
    const found = await source.sql(query);
    if (found.startsWith(`${count}|`)) return;
    assert(Date.now() < deadlineMs, `expected ${count} backends with ${condition}: ${found}`);
  }
}

async function migrate(sql: string, database?: string): Promise<void> {
  const client = await source.connect('app', database);
  await client.query(`SET lock_timeout = '5s'`);
  await client.query(sql).finally(() => client.end());
}

for (const database of ['shop', 'bare']) {
  test(`idle and sending sessions yield ${database === 'bare' ? 'without' : 'with'} PL/pgSQL`, async (context) => {
    const sessions = sessionsOf(context, database);
    const [idle, copying] = await Promise.all([sessions.open(), sessions.open()]);
    await ask(idle, 'BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE public.idle');
    await ask(copying, 'BEGIN; TABLE public.copied');
    const endless = `COPY (SELECT repeat('x', 9999), generate_series(1, 1e9)) TO STDOUT`;
    const rows = copyOut(copying, endless, (error) => sourceError(error, copying));
    await untilBackends(1, `wait_event = 'ClientWrite'`);
    await migrate('TRUNCATE copied', database);
    await assert.rejects(buffer(rows), SourceBusy);
    await ask(idle, 'SELECT');
    await migrate('CREATE INDEX CONCURRENTLY ON wanted (n)', database);
    await assert.rejects(ask(idle, 'SELECT'), SourceBusy);
  });
}

test('a session that the watchdog ends during a pause of this process has yielded', async (context) => {
  const [reader, migration] = [await sessionsOf(context).open(), await source.connect()];
  await ask(reader, 'BEGIN; TABLE public.idle');
  await untilBackends(1, `${OURS} AND wait_event = 'PgSleep'`);
  // The result makes the session's socket readable before the watchdog's.
  const reading = ask(reader, 'SELECT').then(() => ask(reader, 'SELECT pg_sleep(600)'));
  const migrating = migration.query('SELECT pg_sleep(0.2); TRUNCATE idle');
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1_000);
  await Promise.all([assert.rejects(reading, SourceBusy), migrating.finally(() => migration.end())]);
});

test("the probe's session survives yielding, and the guard then rests", async (context) => {
  const probe = new Probe(await sessionsOf(context).open(), SCOPE);
  const reading = assert.rejects(ask(probe.client, 'TABLE public.scanned; SELECT pg_sleep(600)'), SourceBusy);
  await untilBackends(1, `query ~ '^TABLE public.scanned' AND wait_event = 'PgSleep'`);
  await migrate('TRUNCATE scanned');
  await reading;
  await untilBackends(3, `${OURS} AND state = 'idle' AND state_change < now() - interval '1 s'`);
  await probe.fingerprint();
});

test('closing a session ends a backend that is running, or waiting to create a slot', async (context) => {
  const sessions = sessionsOf(context);
  const [writer, running, creating] = [await source.connect(), await sessions.open(), await sessions.open('logical')];
  await writer.query('BEGIN; SELECT pg_current_xact_id()');
  ask(running, 'SELECT pg_sleep(600)').catch(() => {});
  ask(creating, 'CREATE_REPLICATION_SLOT s LOGICAL test_decoding NOEXPORT_SNAPSHOT').catch(() => {});
  await untilBackends(1, `wait_event = 'transactionid'`);
  [running, creating].forEach(disconnect);
  await untilBackends(0, OURS);
  await writer.end();
});

test('a schema dump does not wait for a locked view, and does not lock the tables', async (context) => {
  const sessions = sessionsOf(context);
  await source.sql('CREATE VIEW report AS TABLE wanted');
  using snapshot = new SourceSnapshot(sessions, new Probe(await sessions.open(), SCOPE), SCOPE);
  const [catalog, migration] = [await snapshot.take(), await source.connect()];
  await migration.query('BEGIN; DROP VIEW report');
  await assert.rejects(snapshot.dump(catalog), SourceBusy);
  await migration.query('ROLLBACK; BEGIN; LOCK idle');
  assert((await snapshot.dump(catalog)).length > TABLES.length);
  await migration.end();
});

test('the source ends the transactions of a frozen process, but not the long ones of a live process', async (context) => {
  const sessions = sessionsOf(context);
  const [idle, running] = [await sessions.open(), await sessions.open()];
  await ask(idle, 'BEGIN');
  const longStatement = ask(running, 'SELECT pg_sleep(23)');
  // No TCP timeout applies to a Unix socket, and no watchdog runs without PL/pgSQL.
  const work = [
    [{ ...address(), host: source.postgres.socketDir, application_name: 'frozen' }, TABLES],
    [{ ...address('bare'), application_name: 'frozen' }, ['idle', 'copied']],
  ];
  const child = fork(join(import.meta.dirname, 'sessions.test-data.ts'), [JSON.stringify(work)], { execArgv: [] });
  try {
    await untilBackends(2, `wait_event = 'ClientWrite'`);
    child.kill('SIGSTOP');
    await migrate('TRUNCATE wanted');
    await untilBackends(0, `application_name ~ 'frozen' AND state <> 'idle'`);
  } finally {
    child.kill('SIGKILL');
  }
  await longStatement;
  await ask(idle, 'COMMIT');
});
