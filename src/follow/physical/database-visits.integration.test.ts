/** Tests that commands which need a database for themselves succeed while Strata reads its catalogs. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type AddressInfo, connect, createServer } from 'node:net';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { FollowedSource } from '../../../test/harness/follow/followed-source.ts';
import { readSourceConnection } from '../source/source-connection.ts';
import { visitDatabase } from '../source/visit.ts';
import { DatabaseVisits } from './database-visits.ts';

const LOCKS = `SELECT count(*) FROM pg_locks WHERE classid = 'pg_database'::regclass AND mode = 'AccessExclusiveLock'`;

let server: FollowedSource;
before(async () => {
  server = await FollowedSource.create({ version: 15, settings: { allow_in_place_tablespaces: 'on' } });
  await run(`CREATE TABLESPACE elsewhere LOCATION ''`);
});
after(() => server?.[Symbol.asyncDispose]());

const run = (sql: string) => server.sql(sql, 'postgres');

async function create(database: string) {
  await run(`CREATE DATABASE ${database}`);
  return readSourceConnection(server.url(database));
}

/** Visits a new database, and holds back the first message that matches until `meanwhile` has ended. */
async function visitWithPause(database: string, message: RegExp, meanwhile: () => Promise<unknown>) {
  let pause: Promise<unknown> | undefined;
  await using relay = createServer((client) => {
    const backend = connect(server.port, '127.0.0.1').on('error', () => client.destroy());
    backend.pipe(client.on('error', () => {}).on('close', () => backend.destroy()));
    client.on('data', (bytes) => {
      const forward = () => backend.write(bytes);
      if (pause === undefined && message.test(bytes.toString())) (pause = meanwhile()).then(forward, forward);
      else forward();
    });
  });
  await once(relay.listen(0, '127.0.0.1'), 'listening');
  const address = { host: '127.0.0.1', port: String((relay.address() as AddressInfo).port), sslmode: 'disable' };
  const visits = new DatabaseVisits({ ...(await create(database)), ...address, dbname: 'shop' });
  await visits.refresh({ version: '', snapshot: '', databases: [database] }, 'all');
  assert(pause !== undefined);
  await pause;
  return visits.unreadDatabases;
}

test('DROP DATABASE succeeds if it begins just before a visit needs another session', async () => {
  let outcome: string | undefined;
  await visitWithPause('doomed', /probin/, async () => {
    const end = (result: unknown) => (outcome = String(result));
    run('DROP DATABASE doomed').then(end, end);
    for (;;) if ((await run(LOCKS)) !== '0' || outcome !== undefined) return;
  });
  for (; ; await sleep(20)) if (outcome !== undefined) return assert.equal(outcome, '');
});

const FREEZES = [
  ['a', 'after its login', /^Q/, 'CREATE DATABASE copy TEMPLATE a', []],
  ['b', 'between two queries', /probin/, 'ALTER DATABASE b SET TABLESPACE elsewhere', []],
  ['c', 'while it loads a library', /fmgr_c_validator/, 'ALTER DATABASE c RENAME TO renamed', ['c']],
] as const;

for (const [database, when, message, command, unread] of FREEZES) {
  test(`${command} succeeds if a visit freezes ${when}`, async () => {
    assert.deepEqual(await visitWithPause(database, message, () => run(command)), unread);
  });
}

test('the server ends a visit that freezes after an error', async () => {
  await visitDatabase(await create('failed'), (visit) =>
    visit.read((client) => client.query('SELECT 1 / 0').catch(() => run('DROP DATABASE failed'))),
  );
});

for (const seconds of [0.05, 60]) {
  test(`a visit with endless statements of ${seconds} s lets its database be dropped`, async () => {
    const started = Promise.withResolvers<void>();
    const visiting = visitDatabase(await create('busy'), async (visit) => {
      for (;;) await visit.read((client) => (started.resolve(), client.query(`SELECT pg_sleep(${seconds})`)));
    });
    const admin = await server.connect('postgres');
    const dropping = started.promise.then(() => admin.query('DROP DATABASE busy'));
    await Promise.all([assert.rejects(visiting, { code: '3D000' }), dropping]);
  });
}

test('a statement that always exceeds the limit gets more time', async () => {
  await visitDatabase(await create('huge'), (visit) => visit.read((client) => client.query('SELECT pg_sleep(1.6)')));
});
