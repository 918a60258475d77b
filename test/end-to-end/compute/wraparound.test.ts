/**
 * Tests cold starts of branches with many past transactions: just before and after transaction ID wraparound, and with
 * transaction statuses that are mostly never read.
 */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync, rmSync, statSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import type { Client } from 'pg';
import type { CheckPoint } from '../../../src/postgres/checkpoint.ts';
import { CONTROL_FILE_PATH, decodeControlFile } from '../../../src/postgres/control-file.ts';
import { forgeShutdownCheckpoint } from '../../../src/postgres/forge-checkpoint.ts';
import { segmentStart, WAL_SEGMENT_SIZE } from '../../../src/postgres/lsn.ts';
import { PG_VERSIONS } from '../../../src/postgres/version.ts';
import { scaled } from '../../extent.ts';
import { isAlive, kill, QUORUM, TestPlatform, waitUntil } from '../../harness/platform.ts';
import { testsVersion, VanillaPostgres } from '../../harness/vanilla.ts';

const TWO_32 = 2 ** 32;
/**
 * The number of transactions per `pg_xact` page. The test's first transaction ID is the first of a page, so that
 * Postgres creates that page instead of reading it from a file.
 */
const XIDS_PER_CLOG_PAGE = 32768;
const FIRST_XID = TWO_32 - XIDS_PER_CLOG_PAGE;
/** A file of `pg_xact` has 32 pages. */
const XIDS_PER_CLOG_FILE = 32 * XIDS_PER_CLOG_PAGE;
const CLOG_FILE_BYTES = 32 * 8192;
const MEMBERS_PER_PAGE = 1636;
/** A `pg_xact` byte with four committed transactions. */
const ALL_COMMITTED = 0x55;

/** Sets the checkpoint counters of a stopped server, as `pg_resetwal` does. */
function setCounters(server: VanillaPostgres, counters: Partial<CheckPoint>): void {
  const controlFile = decodeControlFile(readFileSync(join(server.dataDir, CONTROL_FILE_PATH)));
  const lsn = segmentStart(controlFile.checkPoint) + WAL_SEGMENT_SIZE;
  const state = { ...controlFile.checkPointCopy, ...counters };
  const forged = forgeShutdownCheckpoint({ controlFile, state, lsn, prevLsn: controlFile.checkPoint, time: 1 });
  for (const { name, writes } of forged.segments) {
    const bytes = Buffer.alloc(WAL_SEGMENT_SIZE);
    for (const write of writes) write.bytes.copy(bytes, write.offset);
    server.write(join('pg_wal', name), bytes);
  }
  server.write(CONTROL_FILE_PATH, forged.controlFile);
}

/** Creates a stopped cluster that is close to transaction ID wraparound. All of its rows are frozen. */
async function makeOldCluster(server: VanillaPostgres): Promise<void> {
  await server.initdb();
  await server.start({ fsync: 'off', autovacuum: 'off' });
  await (await server.connect()).query('ALTER DATABASE template0 ALLOW_CONNECTIONS true');
  for (const database of ['template0', 'template1', 'postgres']) {
    await (await server.connect(database)).query('VACUUM (FREEZE)');
  }
  await server.stop();
  setCounters(server, { nextXid: FIRST_XID, oldestXid: FIRST_XID });
  // Remove the first `pg_xact` file, as VACUUM would have done in a real cluster that has used this many transaction
  // IDs.
  rmSync(join(server.dataDir, 'pg_xact/0000'));
}

/**
 * Creates a stopped Postgres cluster that appears to have run many transactions: `pg_xact` has `fileCount` files. Its
 * oldest transactions have written rows that were never read, and so have no hint bits.
 */
async function makeBusyCluster(server: VanillaPostgres, fileCount: number): Promise<void> {
  await server.initdb();
  await server.start({ fsync: 'off', autovacuum: 'off' });
  const client = await server.connect();
  await client.query('CREATE TABLE kept (n int)');
  await client.query('INSERT INTO kept SELECT generate_series(1, 100)');
  await client.query('BEGIN; INSERT INTO kept VALUES (0); ROLLBACK');
  await server.stop();
  const first = readFileSync(join(server.dataDir, 'pg_xact/0000'));
  for (let number = 0; number < fileCount; number++) {
    const statuses = Buffer.alloc(CLOG_FILE_BYTES, ALL_COMMITTED);
    if (number === 0) first.copy(statuses);
    server.write(`pg_xact/${number.toString(16).toUpperCase().padStart(4, '0')}`, statuses);
  }
  setCounters(server, { nextXid: fileCount * XIDS_PER_CLOG_FILE - 1000 });
}

async function nextXid(client: Client): Promise<number> {
  const { rows } = await client.query<{ next: string }>('SELECT pg_snapshot_xmax(pg_current_snapshot())::text AS next');
  return Number(rows[0]!.next);
}

/** Consumes transaction IDs, through subtransactions of one transaction, until `xid` is the next ID. */
async function useXidsUpTo(client: Client, xid: number): Promise<void> {
  const count = xid - (await nextXid(client)) - 1; // the top-level transaction uses one more ID, hence the - 1
  await client.query(`DO $$ BEGIN FOR i IN 1 .. ${count} LOOP
    BEGIN INSERT INTO used VALUES (i); EXCEPTION WHEN unique_violation THEN END;
    END LOOP; END $$`);
}

describe('a branch starts correctly after many transactions, and across wraparound', () => {
  let platform: TestPlatform;
  const restartFromNothing = async (connectionString: string): Promise<Client> => {
    for (const { pid, dataDir } of platform.postmasters()) {
      kill(pid);
      await waitUntil(() => !isAlive(pid), 'the postmaster is gone');
      rmSync(dirname(dataDir), { recursive: true, force: true, maxRetries: 20 });
    }
    return platform.connect(connectionString);
  };

  before(async () => {
    platform = await TestPlatform.start({ args: QUORUM });
  });
  after(async () => {
    await platform.destroy();
  });

  test(
    'multixact offsets of Postgres 19 go past 2^32, and old members are removed',
    scaled(!testsVersion(19, 16)),
    async () => {
      await using server = new VanillaPostgres(19);
      await server.initdb();
      // Make the multixact offsets pass 2^32 during the test. They start one page before the `pg_multixact/members`
      // segment that contains offset 2^32.
      setCounters(server, { nextMultiOffset: TWO_32 - (TWO_32 % (32 * MEMBERS_PER_PAGE)) - MEMBERS_PER_PAGE });
      const args = ['import', '--pgdata', server.dataDir, '--name', 'members'];
      const imported = await platform.cliJson<{ connection_uri: string }>(args);
      const uri = imported.connection_uri;
      await platform.psql(
        'CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t SELECT generate_series(1, 6000), 0',
        uri,
      );
      // Each update creates a multixact of the locker and the subtransaction.
      await platform.psql(
        `DO $$ BEGIN PERFORM FROM t FOR KEY SHARE; FOR i IN 1 .. 6000 LOOP
      BEGIN UPDATE t SET n = 1 WHERE id = i; EXCEPTION WHEN division_by_zero THEN END;
      END LOOP; END $$`,
        uri,
      );
      const members = `SELECT count(*), sum(xid::text::int8 * id)
      FROM generate_series(1, 6000) AS id, pg_get_multixact_members(id::text::xid)`;
      const before = await platform.psql(members, uri);
      await restartFromNothing(uri);
      assert.equal(await platform.psql(members, uri), before);
      assert.equal(await platform.psql('SELECT count(*), sum(n) FROM t', uri), '6000|6000');
      const dataDir = (): string => platform.postmasters()[0]!.dataDir;
      const segments = (): string[] => readdirSync(join(dataDir(), 'pg_multixact/members')).sort();
      assert(Number(await platform.psql('SELECT num_members FROM pg_get_multixact_stats()', uri)) >= 12_000);
      assert.deepEqual(segments().slice(-2), ['000000000014077', '000000000014078']);

      const endpointId = /ep-[\w-]+/.exec(dataDir())![0];
      const admin = await platform.connectAdmin(endpointId, 'postgres');
      await admin.query('ALTER DATABASE template0 ALLOW_CONNECTIONS true');
      for (const { datname } of (await admin.query<{ datname: string }>('SELECT datname FROM pg_database')).rows) {
        await (await platform.connectAdmin(endpointId, datname)).query('VACUUM (FREEZE)');
      }
      await platform.psql('INSERT INTO t VALUES (0, 0)', uri);
      await restartFromNothing(uri);
      assert.deepEqual(segments(), ['000000000014078']);
      assert.equal(await platform.psql('SELECT count(*), sum(n) FROM t', uri), '6001|6000');
    },
  );

  for (const version of PG_VERSIONS) {
    if (!testsVersion(version, 16)) continue;
    test(`cold starts work just before and after XID wraparound (Postgres ${version})`, scaled(), async () => {
      await using server = new VanillaPostgres(version);
      await makeOldCluster(server);
      const args = ['import', '--pgdata', server.dataDir, '--name', `old-${version}`];
      const imported = await platform.cliJson<{ connection_uri: string }>(args);
      const rows = async (client: Client): Promise<number[]> => {
        const result = await client.query<{ n: number }>('SELECT n FROM kept ORDER BY n');
        return result.rows.map(({ n }) => n);
      };
      let client = await platform.connect(imported.connection_uri);
      await client.query('CREATE TABLE used (n int); CREATE TABLE kept (n int)');
      await useXidsUpTo(client, TWO_32 - 50);
      await client.query('INSERT INTO kept VALUES (1)');
      await client.query("BEGIN; INSERT INTO kept VALUES (2); PREPARE TRANSACTION 'before'");
      await client.query('BEGIN; INSERT INTO kept VALUES (0); ROLLBACK');
      assert((await nextXid(client)) < TWO_32);

      client = await restartFromNothing(imported.connection_uri);
      assert.deepEqual(await rows(client), [1]);
      await client.query('INSERT INTO kept VALUES (3)');
      await client.query('BEGIN; INSERT INTO kept VALUES (0); ROLLBACK');
      await client.query("COMMIT PREPARED 'before'");
      assert((await nextXid(client)) > TWO_32);

      client = await restartFromNothing(imported.connection_uri);
      assert.deepEqual(await rows(client), [1, 2, 3]);
    });

    test(`a compute fetches pg_xact files only when it reads them (Postgres ${version})`, async () => {
      await using server = new VanillaPostgres(version);
      await makeBusyCluster(server, 5);
      const args = ['import', '--pgdata', server.dataDir, '--name', `busy-${version}`];
      const imported = await platform.cliJson<{ connection_uri: string }>(args);
      const sessions = [await restartFromNothing(imported.connection_uri)];
      while (sessions.length < 5) sessions.push(await platform.connect(imported.connection_uri));
      // Call `pg_xact_status` to force reads of pg_xact. A plain scan would not read it, because the pageserver sets
      // hint bits.
      const query = `SELECT count(*)::int, min(n) FROM kept WHERE pg_xact_status(xmin::text::xid8) = 'committed'`;
      const counts = await Promise.all(sessions.map((client) => client.query(query)));
      for (const { rows } of counts) assert.deepEqual(rows, [{ count: 100, min: 1 }]);

      const directory = join(platform.postmasters()[0]!.dataDir, 'pg_xact');
      const isHere = (name: string): boolean => statSync(join(directory, name)).blocks > 0;
      assert.deepEqual(readdirSync(directory).sort(), ['0000', '0001', '0002', '0003', '0004']);
      assert.deepEqual(readdirSync(directory).filter(isHere).sort(), ['0000', '0004']);
      assert(readFileSync(join(directory, '0000')).equals(readFileSync(join(server.dataDir, 'pg_xact/0000'))));
      await sessions[0]!.query('INSERT INTO kept VALUES (101)');
      const { rows } = await sessions[1]!.query(
        `SELECT pg_xact_status((5 * ${XIDS_PER_CLOG_FILE} / 2)::text::xid8) AS status`,
      );
      assert.deepEqual(rows, [{ status: 'committed' }]);
      assert(isHere('0002'));
    });
  }
});
