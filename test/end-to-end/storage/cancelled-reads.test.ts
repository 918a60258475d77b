/**
 * Tests interrupts of statements that wait for a page. The pageserver stays stopped until each statement has failed, so
 * only the interrupt can have ended the wait.
 */
import assert from 'node:assert/strict';
import { chmodSync, readlinkSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import type { Client } from 'pg';
import { NO_BORROWING, TestPlatform, waitUntil } from '../../harness/platform.ts';

const ROWS = 2000;
const TABLES = ['warm', 'scanned', 'keyed'];
const TIMED_OUT = { code: '57014', message: 'canceling statement due to statement timeout' };
const CANCELLED = { code: '57014', message: 'canceling statement due to user request' };
const SETTINGS = {
  parallel: `SET LOCAL parallel_setup_cost = 0; SET LOCAL parallel_tuple_cost = 0;
    SET LOCAL min_parallel_table_scan_size = 0; SET LOCAL parallel_leader_participation = off`,
  bitmap: 'SET LOCAL enable_seqscan = off; SET LOCAL enable_indexscan = off',
};
/** The status of this transaction is on a page of pg_xact that nothing else reads. */
const OLD_STATUS = "SELECT pg_xact_status('40000')";

const scan = (table: string): string => `SELECT sum(id + length(pad)) FROM ${table} WHERE id > 0`;
const caught = (table: string): string =>
  `DO $$ BEGIN EXECUTE '${scan(table)}'; EXCEPTION WHEN query_canceled THEN RAISE 'caught: %', SQLERRM; END $$`;

async function one(client: Client, text: string, values: unknown[] = []): Promise<string> {
  const results = [await client.query<unknown[]>({ text, values, rowMode: 'array' })].flat();
  return String(results.at(-1)!.rows[0]?.[0]);
}

test('interrupts end a wait for a page', async (context) => {
  await using stack = new AsyncDisposableStack();
  const platform = stack.adopt(await TestPlatform.start({ env: NO_BORROWING }), (started) => started.destroy());
  await platform.psql(`DO $$ BEGIN FOR i IN 1..66000 LOOP PERFORM pg_current_xact_id(); COMMIT; END LOOP; END $$`);
  for (const table of TABLES) {
    await platform.psql(`CREATE TABLE ${table} (id int PRIMARY KEY, pad text) WITH (autovacuum_enabled = off);
      INSERT INTO ${table} SELECT generate_series(1, ${ROWS}), repeat('x', 1000)`);
  }
  await platform.psql('CREATE TABLE small WITH (autovacuum_enabled = off) AS TABLE warm LIMIT 70');
  // A new branch prefetches the shared buffers of the last suspend. Those of the second suspend lack the other tables.
  await platform.cli(['endpoints', 'suspend', 'main']);
  const expected = await platform.psql(scan('warm'));
  await platform.cli(['endpoints', 'suspend', 'main']);
  await platform.cli(['branches', 'create', '--name', 'cold']);
  const uriOf = async (...flags: string[]): Promise<string> =>
    (await platform.cli(['connection-string', 'cold', ...flags])).stdout.trim();
  const uri = await uriOf();
  const replica = await platform.cliJson<{ connection_uri: string }>(['endpoints', 'create', 'cold', '--read-only']);

  /** Opens a session, and reads the catalogs that the tests need. */
  const open = async (address = uri): Promise<Client> => {
    const client = stack.adopt(await platform.connect(address), (session) => session.end());
    for (const table of TABLES) await client.query(`EXPLAIN ${scan(table)}`);
    for (const settings of Object.values(SETTINGS)) await client.query(`${settings}; ${scan('warm')}`);
    await client.query(`${caught('warm')}; SELECT pg_xact_status('3'); EXPLAIN SELECT FROM small WHERE ctid = '(0,1)'`);
    return client;
  };
  const [observer, first, second, terminated, expired] = [
    await open(),
    await open(),
    await open(),
    await open(),
    await open(),
  ];
  const [pooled, standby] = [await open(await uriOf('--pooled')), await open(replica.connection_uri)];
  const pids = new Map<Client, string>();
  for (const client of [first, second, terminated]) pids.set(client, await one(client, 'SELECT pg_backend_pid()'));
  const waitEvent = (client: Client): Promise<string> =>
    one(observer, 'SELECT wait_event FROM pg_stat_activity WHERE pid = $1', [pids.get(client)]);
  const untilWaiting = (client: Client): Promise<void> =>
    waitUntil(async () => (await waitEvent(client)) === 'DataFileRead', 'the session waits for a page', 10_000);
  const signal = (action: string, client: Client): Promise<string> =>
    one(observer, `SELECT pg_${action}_backend($1)`, [pids.get(client)]);
  const timeOut = async (client: Client, sql: string, error: object = TIMED_OUT): Promise<void> => {
    await client.query('BEGIN; SET LOCAL statement_timeout = 200');
    await assert.rejects(client.query(sql), error).finally(() => client.query('ROLLBACK'));
  };
  const lost = await open();
  pids.set(lost, await one(lost, 'SET client_connection_check_interval = 200; SELECT pg_backend_pid()'));
  await waitEvent(first);
  await timeOut(pooled, 'SELECT pg_sleep(60)');
  // Signalling a session reads catalogs too.
  const spare = await open();
  pids.set(spare, await one(spare, 'SELECT pg_backend_pid()'));
  for (const action of ['cancel', 'terminate']) await signal(action, spare);
  // Read the index and the end of the table, but not the row with the first key.
  await first.query("INSERT INTO keyed VALUES (0, '')");
  const major = Math.floor(Number(await one(observer, 'SHOW server_version_num')) / 10_000);

  const pageserver = platform.descendants().find(({ command }) => command.endsWith('pageserver'))!;
  process.kill(pageserver.pid, 'SIGSTOP');
  stack.defer(() => void process.kill(pageserver.pid, 'SIGCONT'));

  await context.test('statement_timeout ends a scan', () => timeOut(first, scan('scanned')));
  await context.test('in a pooled session', () => timeOut(pooled, scan('scanned')));
  await context.test('on a replica', () => timeOut(standby, scan('scanned')));
  await context.test('in parallel workers', () => timeOut(first, `${SETTINGS.parallel}; ${scan('scanned')}`));
  await context.test('with prefetches in flight', () => timeOut(first, `${SETTINGS.bitmap}; ${scan('scanned')}`));
  await context.test('while an index page is locked', () => timeOut(first, "INSERT INTO keyed VALUES (1, '')"));
  await context.test('an exception handler sees the cancel', () =>
    timeOut(first, caught('scanned'), { message: `caught: ${TIMED_OUT.message}` }),
  );

  await context.test('a cancel ends a fetch', async () => {
    const reading = assert.rejects(first.query(scan('scanned')), CANCELLED);
    await untilWaiting(first);
    await signal('cancel', first);
    await reading;
  });

  await context.test('pg_terminate_backend ends the session', async () => {
    const reading = assert.rejects(terminated.query(scan('scanned')), { code: '57P01' });
    await untilWaiting(terminated);
    await signal('terminate', terminated);
    await reading;
  });

  await context.test('client_connection_check_interval ends the session of a lost client', async () => {
    const reading = assert.rejects(lost.query(scan('scanned')));
    await untilWaiting(lost);
    await lost.end();
    await reading;
    await waitUntil(async () => (await waitEvent(lost)) === 'undefined', 'the session has ended', 10_000);
  });

  if (major >= 17) {
    await context.test('transaction_timeout ends the session', async () => {
      await expired.query('SET transaction_timeout = 200');
      await assert.rejects(expired.query(scan('scanned')), { code: '25P04' });
    });
  }

  await context.test('statement_timeout ends the fetch of an SLRU file', async () => {
    // Mark the file as not yet fetched. A real placeholder would take a million transactions.
    const path = join(readlinkSync(`/proc/${pids.get(first)}/cwd`), 'pg_xact/0000');
    chmodSync(path, 0o1600);
    await timeOut(first, OLD_STATUS).finally(() => chmodSync(path, 0o600));
  });

  // A small file is claimed whole, so a read of another block needs another buffer, but the same fetch.
  for (const [subject, block] of Object.entries({ claim: 5, buffer: 0 })) {
    await context.test(`statement_timeout ends a wait for the ${subject} of another session`, async () => {
      const reading = assert.rejects(first.query("SELECT id FROM small WHERE ctid = '(0,1)'"), CANCELLED);
      await untilWaiting(first);
      await timeOut(second, `SELECT id FROM small WHERE ctid = '(${block},1)'`);
      await signal('cancel', first);
      await reading;
    });
  }

  await context.test('a timer that cancels nothing does not fail the read', async () => {
    const reading = one(first, scan('scanned'));
    await untilWaiting(first);
    process.kill(Number(pids.get(first)), 'SIGALRM');
    await timeOut(second, scan('scanned'));
    process.kill(pageserver.pid, 'SIGCONT');
    assert.equal(await reading, expected);
  });

  await context.test('the sessions then read the right pages', async () => {
    for (const client of [first, second, pooled, standby])
      for (const table of TABLES) assert.equal(await one(client, scan(table)), expected);
    await assert.rejects(first.query("INSERT INTO keyed VALUES (1, '')"), { code: '23505' });
    assert.equal(await one(first, OLD_STATUS), 'committed');
    assert.doesNotMatch(platform.logs(), /PANIC|cannot get/);
  });
});
