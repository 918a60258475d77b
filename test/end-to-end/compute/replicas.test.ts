/**
 * Tests read replicas as clients see them. Committed changes must appear, and all rows must be consistent with the
 * replica's replay LSN. This must hold when the replica or the primary fails, and when the branch is changed.
 */
import assert from 'node:assert/strict';
import { appendFileSync, existsSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import type { Client } from 'pg';
import { slow } from '../../extent.ts';
import { kill, QUORUM, TestPlatform, waitUntil } from '../../harness/platform.ts';

interface Endpoint {
  readonly id: string;
  readonly branch_id: string;
  readonly type: string;
  readonly current_state: string;
  readonly replication_lag_bytes?: number;
}

const LOAD_SECONDS = Number(process.env['STRATA_TEST_PGBENCH_SECONDS'] ?? 4) / 2;
const COMPARISONS = 2;
const DIGEST = ['pgbench_accounts', 'pgbench_branches', 'pgbench_tellers', 'pgbench_history']
  .map((table) => `SELECT count(*), md5(string_agg(t::text, ' ' ORDER BY t::text)) FROM ${table} AS t`)
  .join(' UNION ALL ');

describe('a read replica follows its primary through suspends, crashes and restores', () => {
  let platform: TestPlatform;
  let project: string;
  let branchId: string;
  let writerId: string;
  let replica: Endpoint;
  /** Connection strings of the primary and of `replica`. */
  let main: string;
  let uri: string;

  before(async () => {
    platform = await TestPlatform.start();
    const { projects } = await get<{ projects: { id: string }[] }>('/projects');
    project = `/projects/${projects[0]!.id}`;
    const [writer] = await endpoints();
    assert(writer !== undefined);
    [branchId, writerId] = [writer.branch_id, writer.id];
    await platform.fillPgbench(1);
    replica = await create(branchId);
    [main, uri] = [platform.connectionString, await uriOf(replica.id)];
  });
  after(async () => {
    await platform.destroy();
  });

  async function get<T>(path: string): Promise<T> {
    const { status, body } = await platform.api('GET', path);
    assert.equal(status, 200, JSON.stringify(body));
    return body as T;
  }

  async function endpoints(): Promise<readonly Endpoint[]> {
    return (await get<{ endpoints: Endpoint[] }>(`${project}/endpoints`)).endpoints;
  }

  async function create(branch: string): Promise<Endpoint> {
    const body = { endpoint: { branch_id: branch, type: 'read_only' } };
    const created = await platform.api('POST', `${project}/endpoints`, body);
    assert.equal(created.status, 201, JSON.stringify(created.body));
    return (created.body as { endpoint: Endpoint }).endpoint;
  }

  async function uriOf(endpointId: string, more = ''): Promise<string> {
    const names = 'database_name=stratadb&role_name=stratadb_owner';
    return (await get<{ uri: string }>(`${project}/connection_uri?${names}&endpoint_id=${endpointId}${more}`)).uri;
  }

  /** Waits until the replica has replayed the primary's current WAL, as an application does to read its own writes. */
  async function shown(connectionString = uri): Promise<void> {
    const lsn = await platform.psql('SELECT pg_current_wal_lsn()', main);
    const wait = `WHILE pg_last_wal_replay_lsn() < '${lsn}' LOOP PERFORM pg_sleep(0.01); END LOOP`;
    await platform.psql(`DO $$ BEGIN ${wait}; END $$`, connectionString);
  }

  function postmasterOf(endpointId: string): { pid: number; dataDir: string } {
    const found = platform.postmasters().find(({ dataDir }) => dataDir.includes(endpointId));
    assert(found !== undefined, `${endpointId} has no Postgres`);
    return found;
  }

  async function suspend(endpointId: string): Promise<void> {
    await platform.api('POST', `${project}/endpoints/${endpointId}/suspend`);
    const isThere = () => platform.postmasters().some(({ dataDir }) => dataDir.includes(endpointId));
    await waitUntil(() => !isThere(), `${endpointId} is suspended`);
  }

  test('a replica shows earlier and later commits, direct and pooled, and rejects writes', async () => {
    assert.equal(await platform.psql('SELECT count(*) FROM pgbench_accounts', uri), '100000');
    await platform.psql('CREATE TABLE notes (n int); INSERT INTO notes VALUES (1)');
    await shown();
    const pooled = await uriOf(replica.id, '&pooled=true');
    for (const each of [uri, pooled]) {
      assert.equal(await platform.psql('SELECT n FROM notes', each), '1');
      await assert.rejects(
        platform.psql('INSERT INTO notes VALUES (2)', each),
        /cannot execute INSERT in a read-only transaction/,
      );
    }
    await assert.rejects(
      platform.psql('BEGIN READ WRITE', uri),
      /cannot set transaction read-write mode during recovery/,
    );
    const listed = (await endpoints()).find(({ id }) => id === replica.id);
    assert.equal(listed?.type, 'read_only');
    assert.equal(typeof listed.replication_lag_bytes, 'number');
    const metrics = await fetch(`http://127.0.0.1:${platform.httpPort}/metrics`, {
      headers: { authorization: `Bearer ${platform.apiKey}` },
    });
    assert.match(
      await metrics.text(),
      new RegExp(`^strata_replica_lag_bytes{.*endpoint="${replica.id}".*} \\d+$`, 'm'),
    );
  });

  test('pooled clients of a replica see role and database changes, which do not block the API', async () => {
    const inDatabase = (text: string, pathname: string): string => Object.assign(new URL(text), { pathname }).href;
    const [reader, writer] = [await uriOf(replica.id, '&pooled=true'), await uriOf(writerId, '&pooled=true')];
    const databases = `${project}/branches/${branchId}/databases`;
    await platform.psql('CREATE DATABASE scratch');
    const [primary, standby] = [await platform.connect(main), await platform.connect(uri)];
    for (const size of ['5MB', '6MB', '7MB']) {
      await primary.query(`ALTER DATABASE scratch SET work_mem = '${size}'`);
      const { rows } = await primary.query<{ lsn: string }>('SELECT pg_current_wal_lsn() AS lsn');
      const replayed = `SELECT WHERE pg_last_wal_replay_lsn() >= '${rows[0]!.lsn}'`;
      await waitUntil(async () => (await standby.query(replayed)).rowCount === 1, 'the change is replayed');
      assert.equal(await platform.psql('SHOW work_mem', inDatabase(reader, 'scratch')), size);
    }
    await Promise.all([primary.end(), standby.end()]);
    await platform.psql('SELECT 1', inDatabase(writer, 'scratch'));
    assert.equal((await platform.api('PATCH', `${databases}/scratch`, { database: { name: 'waste' } })).status, 200);
    await platform.psql('SELECT 1', inDatabase(writer, 'waste'));
    assert.equal((await platform.api('DELETE', `${databases}/waste`)).status, 200);
    await shown();
    await assert.rejects(platform.psql('SELECT 1', inDatabase(reader, 'scratch')), /"scratch" does not exist/);
  });

  test("under load, a replica's rows match a branch at its replay LSN", async () => {
    const load = platform.pgbench({ clients: 4, seconds: LOAD_SECONDS });
    const admin = await platform.connectAdmin(replica.id);
    for (let n = 1; n <= COMPARISONS; n++) {
      await shown();
      await admin.query('SELECT pg_wal_replay_pause()');
      await waitUntil(async () => (await valueOf(admin, 'pg_get_wal_replay_pause_state()')) === 'paused', 'it pauses');
      const lsn = await valueOf(admin, 'pg_last_wal_replay_lsn()');
      const then = await branchAt(lsn, `then-${n}`);
      assert.equal(await platform.psql(DIGEST, uri), await platform.psql(DIGEST, then.uri), lsn);
      await admin.query('SELECT pg_wal_replay_resume()');
      await platform.api('DELETE', `${project}/branches/${then.id}`);
    }
    await admin.end();
    await load;
    await shown();
    assert.equal(await platform.psql(DIGEST, uri), await platform.psql(DIGEST));
  });

  async function valueOf(client: Client, expression: string): Promise<string> {
    return (await client.query<{ value: string }>(`SELECT ${expression}::text AS value`)).rows[0]!.value;
  }

  async function branchAt(lsn: string, name: string): Promise<{ id: string; uri: string }> {
    const request = {
      branch: { name, parent_id: branchId, parent_lsn: lsn },
      endpoints: [{ type: 'read_write' }],
    };
    for (;;) {
      const { status, body } = await platform.api('POST', `${project}/branches`, request);
      if (status === 400) continue; // Retry while the pageserver has not ingested the requested LSN.
      assert.equal(status, 201, JSON.stringify(body));
      const { branch, connection_uris: uris } = body as {
        branch: { id: string };
        connection_uris: { connection_uri: string }[];
      };
      return { id: branch.id, uri: uris[0]!.connection_uri };
    }
  }

  test("vacuum does not wait for a replica's query, which is cancelled and can be retried", async () => {
    await platform.psql('CREATE TABLE fleeting AS SELECT generate_series(1, 1000) AS n');
    await shown();
    const [reader, admin] = [await platform.connect(uri), await platform.connectAdmin(replica.id)];
    const setting = (name: string) => valueOf(admin, `current_setting('${name}')`);
    assert.deepEqual(
      [await setting('hot_standby_feedback'), await setting('max_standby_streaming_delay')],
      ['off', '30s'],
    );
    // Shorten `max_standby_streaming_delay` until the replica's next start.
    appendFileSync(
      join(postmasterOf(replica.id).dataDir, 'postgresql.auto.conf'),
      `max_standby_streaming_delay = '200ms'\n`,
    );
    await admin.query('SELECT pg_reload_conf()');
    const cancelled = assert.rejects(reader.query('SELECT pg_sleep(60)'), {
      code: '40001',
      message: 'canceling statement due to conflict with recovery',
    });
    const sleeps = `EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep')`;
    await waitUntil(async () => (await valueOf(admin, sleeps)) === 'true', 'the query has its snapshot');
    await platform.psql('DELETE FROM fleeting WHERE n > 1');
    await waitUntil(async () => {
      // Repeat the VACUUM until it removes the dead rows. A concurrent autovacuum ANALYZE can hold a snapshot that
      // still needs them.
      await platform.psql('VACUUM fleeting');
      return (await platform.psql(`SELECT pg_relation_size('fleeting')`)) === '8192';
    }, 'they are removed');
    await platform.psql('INSERT INTO fleeting VALUES (2)');
    await cancelled;
    await shown();
    assert.deepEqual((await reader.query('SELECT n FROM fleeting ORDER BY n')).rows, [{ n: 1 }, { n: 2 }]);
    await Promise.all([reader.end(), admin.end()]);
  });

  test('a replica suspends and wakes independently, even while the primary is suspended', async () => {
    await platform.psql('INSERT INTO notes VALUES (2)');
    await suspend(replica.id);
    await platform.psql('INSERT INTO notes VALUES (3)');
    assert.equal(await platform.psql('SELECT max(n) FROM notes', uri), '3');
    await suspend(replica.id);
    await suspend(writerId);
    assert.equal(await platform.psql('SELECT max(n) FROM notes', uri), '3');
    assert.equal(platform.postmasters().length, 1, 'the compute that writes sleeps on');
    await platform.psql('INSERT INTO notes VALUES (4)');
    await shown();
    assert.equal(await platform.psql('SELECT max(n) FROM notes', uri), '4');
  });

  test('a replica that wakes during open or prepared transactions sees them once they commit', async () => {
    await suspend(replica.id);
    const [open, other] = [await platform.connect(main), await platform.connect(main)];
    await open.query('BEGIN; INSERT INTO notes VALUES (-1); SAVEPOINT a; INSERT INTO notes VALUES (-2); RELEASE a');
    await other.query(`BEGIN; INSERT INTO notes VALUES (-3); PREPARE TRANSACTION 'later'`);
    await other.query('CHECKPOINT');
    await open.query('SAVEPOINT b; INSERT INTO notes VALUES (-4)');
    const written = 'SELECT count(*) FROM notes WHERE n < 0';
    assert.equal(await platform.psql(written, uri), '0');
    await open.query('COMMIT');
    await other.query(`COMMIT PREPARED 'later'`);
    await shown();
    assert.equal(await platform.psql(written, uri), '4');
    await Promise.all([open.end(), other.end()]);
  });

  test('a replica keeps streaming after its safekeeper is replaced', async () => {
    const client = await platform.connect(uri);
    await platform.cli(['safekeepers', 'replace', '1']);
    await platform.psql('INSERT INTO notes VALUES (4)', main);
    await shown();
    assert.deepEqual((await client.query('SELECT count(*)::int FROM notes WHERE n = 4')).rows, [{ count: 2 }]);
    await client.end();
  });

  test('a replica survives a primary crash, and restarts after its own crash', async () => {
    const client = await platform.connect(uri);
    kill(postmasterOf(writerId).pid);
    await platform.psql('INSERT INTO notes VALUES (5)');
    await shown();
    assert.deepEqual((await client.query('SELECT max(n) FROM notes')).rows, [{ max: 5 }]);
    await client.end();
    kill(postmasterOf(replica.id).pid);
    assert.equal(await platform.psql('SELECT max(n) FROM notes', uri), '5');
  });

  test("a replica releases a crashed primary's locks, except for prepared transactions", async () => {
    await platform.psql('CREATE TABLE altered (n int); CREATE TABLE nested (n int); CREATE TABLE held (n int)');
    const locked = () =>
      platform.psql(
        `SELECT string_agg(DISTINCT relname, ' ' ORDER BY relname) FROM pg_locks JOIN pg_class ON oid = relation
         WHERE mode = 'AccessExclusiveLock' AND relname IN ('altered', 'nested', 'held')`,
        uri,
      );
    /** Kills the primary during a transaction that holds locks. Resolves to an LSN inside that transaction. */
    async function crashInTransaction(): Promise<string> {
      const open = await platform.connect(main);
      // Create a checkpoint from which a hot standby cannot start, by taking it while a transaction has more than 64
      // subtransactions.
      await open.query(`BEGIN; ALTER TABLE altered ADD m int;
        ${'SAVEPOINT a; INSERT INTO nested VALUES (1); '.repeat(70)} LOCK nested`);
      await platform.psql('CHECKPOINT', main);
      const lsn = await platform.psql('SELECT pg_current_wal_lsn()', main);
      kill(postmasterOf(writerId).pid);
      const isIdle = async () => (await endpoints()).find(({ id }) => id === writerId)?.current_state === 'idle';
      await waitUntil(isIdle, 'the crash is noticed');
      return lsn;
    }
    const isReplayed = (lsn: string) => async () =>
      (await platform.psql(`SELECT pg_last_wal_replay_lsn() >= '${lsn}'`, uri)) === 't';

    await suspend(replica.id);
    await crashInTransaction();
    assert.equal(await platform.psql('SELECT count(*) FROM altered, nested', uri), '0');

    // Check that the replica releases a crashed transaction's locks while an older transaction is still prepared. In
    // this situation, replaying a shutdown checkpoint is not enough to release them.
    await platform.psql(
      `BEGIN; SAVEPOINT a; ALTER TABLE held ADD m int; INSERT INTO held VALUES (1, 2); PREPARE TRANSACTION 'held'`,
    );
    await waitUntil(isReplayed(await crashInTransaction()), 'the locks are replayed');
    await waitUntil(async () => (await locked()) === 'held', 'only the prepared transaction has a lock');
    await suspend(replica.id);
    assert.equal(await locked(), 'held');
    assert.equal(await platform.psql('SELECT count(*) FROM altered, nested', uri), '0');
    assert(!platform.postmasters().some(({ dataDir }) => dataDir.includes(writerId)), 'the primary stays down');

    await platform.psql(`COMMIT PREPARED 'held'`);
    assert.equal(await platform.psql('SELECT m FROM held', uri), '2');
  });

  test('several replicas accept a password that is reset while the primary is suspended', async () => {
    const second = await create(branchId);
    await platform.psql('SELECT 1', await uriOf(second.id));
    await suspend(writerId);
    const { stdout } = await platform.cli(['roles', 'reset-password', '--branch', 'main']);
    assert.match(stdout, /postgresql:/);
    const renewed = await uriOf(second.id);
    const isKnown = () =>
      platform.psql('SELECT 1', renewed).then(
        () => true,
        () => false,
      );
    await waitUntil(isKnown, 'the new password is known');
    [main, uri] = [await uriOf(writerId), await uriOf(replica.id)];
    assert.equal((await endpoints()).filter(({ type }) => type === 'read_only').length, 2);
  });

  test('a replica shows the restored data after its branch is restored', async () => {
    const lsn = await platform.psql('SELECT pg_current_wal_lsn()', main);
    await platform.psql('INSERT INTO notes VALUES (100)', main);
    await shown();
    assert.equal(await platform.psql('SELECT max(n) FROM notes', uri), '100');
    const before = { source_branch_id: branchId, source_lsn: lsn, preserve_under_name: 'before' };
    const restored = await platform.api('POST', `${project}/branches/${branchId}/restore`, before);
    assert.equal(restored.status, 200, JSON.stringify(restored.body));
    await waitUntil(async () => (await platform.psql('SELECT max(n) FROM notes', main)) === '5', 'it is restored');
    assert.equal(await platform.psql('SELECT max(n) FROM notes', uri), '5');
  });

  test('an idle replica suspends, and a replica stops when its branch is deleted', async () => {
    const { id } = await create(branchId);
    await platform.api('PATCH', `${project}/endpoints/${id}`, { endpoint: { suspend_timeout_seconds: 1 } });
    await platform.psql('SELECT 1', await uriOf(id));
    const isAwake = (endpointId: string) => platform.postmasters().some(({ dataDir }) => dataDir.includes(endpointId));
    assert(isAwake(id));
    await waitUntil(() => !isAwake(id), 'it is suspended');
    const request = { branch: { name: 'short' }, endpoints: [{ type: 'read_write' }, { type: 'read_only' }] };
    const { branch, endpoints: both } = (await platform.api('POST', `${project}/branches`, request)).body as {
      branch: { id: string };
      endpoints: Endpoint[];
    };
    assert.equal(await platform.psql('SELECT max(n) FROM notes', await uriOf(both[1]!.id)), '5');
    assert(both.every((endpoint) => isAwake(endpoint.id)));
    await platform.cli(['branches', 'delete', '--yes', 'short']);
    await waitUntil(() => !both.some((endpoint) => isAwake(endpoint.id)), `the computes of ${branch.id} have ended`);
  });

  test('a deleted replica leaves no files or process, and its address is rejected', async () => {
    assert(existsSync(join(platform.dataDir, 'computes', replica.id)));
    assert.equal((await platform.api('DELETE', `${project}/endpoints/${replica.id}`)).status, 200);
    await waitUntil(() => !existsSync(join(platform.dataDir, 'computes', replica.id)), 'its files are gone');
    assert(!platform.postmasters().some(({ dataDir }) => dataDir.includes(replica.id)));
    assert(!existsSync(platform.socketDirOf(replica.id)));
    await assert.rejects(platform.psql('SELECT 1', uri), new RegExp(`endpoint "${replica.id}" does not exist`));
  });
});

test('a read replica starts on a branch that never had a primary, also from a backup', slow(), async (context) => {
  const backups = mkdtempSync(join(tmpdir(), 'strata-replica-'));
  const original = await TestPlatform.start({ args: QUORUM });
  let copy: TestPlatform | undefined;
  context.after(async () => {
    await copy?.destroy();
    await original.destroy();
    rmSync(backups, { recursive: true, force: true });
  });
  await original.psql('CREATE TABLE kept AS SELECT 7 AS n');
  await original.cli(['branches', 'create', '--name', 'dev', '--no-endpoint']);
  const { id } = await original.cliJson<Endpoint>(['endpoints', 'create', 'dev', '--read-only']);
  const read = async (platform: TestPlatform): Promise<string> => {
    const { stdout: uri } = await platform.cli(['connection-string', id]);
    return platform.psql('SELECT n FROM kept', uri.trim());
  };
  assert.equal(await read(original), '7');

  await original.cli(['backup', '--no-encrypt', join(backups, 'copy')]);
  await original.stop();
  copy = await TestPlatform.start({ dataDir: join(backups, 'copy'), args: QUORUM });
  assert.equal(await read(copy), '7');
});
