/**
 * Every major of Postgres that Strata runs: projects of each on one platform, and builds of others by path. A smaller set of
 * what the other files of this folder ask of the default major.
 */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { existsSync, readlinkSync, realpathSync, rmSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { promisify } from 'node:util';
import { CONDA_BIN_DIR, DEBIAN_BIN_DIR, noCondaPostgres, noDebianPostgres, noPsql } from '../../clients/programs.ts';
import { NetworkNamespace } from '../../harness/network-namespace.ts';
import { isAlive, kill, QUORUM, TestPlatform, waitUntil } from '../../harness/platform.ts';
import { testsVersion } from '../../harness/vanilla.ts';

interface Place {
  readonly platform: TestPlatform;
  readonly projectId: string;
  readonly endpointId: string;
  readonly connectionString: string;
}

/** kill -9 of the project's Postgres and removal of its directory; the next connection wakes a new one. */
async function restartFromNothing({ platform, endpointId }: Place): Promise<void> {
  const postmaster = platform.postmasters().find(({ dataDir }) => dataDir.includes(endpointId));
  assert(postmaster !== undefined, 'no Postgres is running');
  kill(postmaster.pid);
  rmSync(dirname(postmaster.dataDir), { recursive: true, force: true, maxRetries: 20 });
  await waitUntil(() => !isAlive(postmaster.pid), 'the postmaster is gone');
}

/** Returns the folder in which what the endpoint had is kept. */
async function suspend({ platform, projectId, endpointId }: Place): Promise<string> {
  const postmaster = platform.postmasters().find(({ dataDir }) => dataDir.includes(endpointId));
  assert(postmaster !== undefined, 'no Postgres is running');
  const { status } = await platform.api('POST', `/projects/${projectId}/endpoints/${endpointId}/suspend`);
  assert.equal(status, 200);
  const isGone = () => !platform.postmasters().some(({ dataDir }) => dataDir.includes(endpointId));
  await waitUntil(isGone, 'the endpoint is suspended');
  return dirname(dirname(postmaster.dataDir));
}

/** Statements that leave something behind for each way in which WAL changes pages and statuses. */
async function runWorkload(place: Place): Promise<void> {
  const { platform, connectionString: at } = place;
  await platform.fillPgbench(1, at);
  await platform.pgbench({ clients: 4, transactions: 50 }, at);
  await platform.psql('CREATE TABLE v (id int PRIMARY KEY, n int, pad text) WITH (autovacuum_enabled = off)', at);
  await platform.psql("INSERT INTO v SELECT i, 0, repeat('x', 100) FROM generate_series(1, 5000) AS i", at);
  await platform.psql('UPDATE v SET n = n + 1 WHERE id % 3 = 0', at);
  await platform.psql('DELETE FROM v WHERE id > 4000', at);
  await platform.psql('VACUUM (FREEZE) v', at);
  await platform.psql('UPDATE v SET n = n + 1 WHERE id % 7 = 0', at);

  const [one, two] = [await platform.connect(at), await platform.connect(at)];
  await one.query('BEGIN');
  await two.query('BEGIN');
  await one.query('SELECT * FROM v WHERE id <= 200 FOR SHARE');
  await two.query('SELECT * FROM v WHERE id <= 200 FOR KEY SHARE');
  await one.query('COMMIT');
  await two.query('COMMIT');
  await one.end();
  await two.end();

  await platform.psql('CREATE TABLE prepared (n int)', at);
  await platform.psql("BEGIN; INSERT INTO prepared VALUES (1); PREPARE TRANSACTION 'keep'", at);
  await platform.psql("BEGIN; INSERT INTO prepared VALUES (2); PREPARE TRANSACTION 'drop'", at);
  await platform.psql('CREATE DATABASE by_log STRATEGY wal_log', at);
  await platform.psql('CREATE TABLE t (n int); INSERT INTO t SELECT generate_series(1, 500)', inDatabase(at, 'by_log'));
  await platform.psql('CREATE DATABASE by_copy TEMPLATE by_log STRATEGY file_copy', at);
}

function inDatabase(connectionString: string, name: string): string {
  return Object.assign(new URL(connectionString), { pathname: `/${name}` }).toString();
}

const QUESTIONS = [
  'SELECT count(*), sum(abalance) FROM pgbench_accounts',
  'SELECT count(*), sum(delta) FROM pgbench_history',
  'SELECT count(*), sum(n), sum(id) FROM v',
  'SET enable_seqscan = off; SELECT count(*) FROM v WHERE id BETWEEN 100 AND 3000',
  "SELECT pg_relation_size('v'), pg_relation_size('v', 'vm')",
  'SELECT count(DISTINCT xmax::text) > 1 FROM v',
  'SELECT string_agg(gid, $$,$$ ORDER BY gid) FROM pg_prepared_xacts',
  'SELECT string_agg(datname, $$,$$ ORDER BY datname) FROM pg_database',
];

async function answers({ platform, connectionString }: Place): Promise<string[]> {
  const given: string[] = [];
  for (const question of QUESTIONS) given.push(await platform.psql(question, connectionString));
  return given;
}

/** The workload's outcome is the same for a new compute, and everything goes on from there. */
async function checkVersion(place: Place, version: number): Promise<void> {
  const { platform, projectId, connectionString: at } = place;
  assert.equal((await platform.psql('SHOW server_version', at)).split('.')[0], String(version));
  await runWorkload(place);
  const expected = await answers(place);
  await restartFromNothing(place);
  assert.deepEqual(await answers(place), expected);
  assert.equal(await platform.psql('SELECT count(*) FROM t', inDatabase(at, 'by_copy')), '500');
  assert.equal(await platform.psql('SELECT count(*) FROM t', inDatabase(at, 'by_log')), '500');

  const lsn = await platform.psql('SELECT pg_current_wal_lsn()', at);
  await platform.psql('VACUUM (FULL, FREEZE) v', at);
  await platform.psql('UPDATE v SET n = n + 1', at);
  await platform.psql("COMMIT PREPARED 'keep'", at);
  await platform.psql("ROLLBACK PREPARED 'drop'", at);
  await platform.psql('DROP DATABASE by_copy', at);
  await platform.psql('DELETE FROM pgbench_accounts', at);
  const later = await answers(place);
  await suspend(place);
  assert.deepEqual(await answers(place), later, 'after a wake with the kept directory');
  rmSync(await suspend(place), { recursive: true, maxRetries: 20 });
  assert.deepEqual(await answers(place), later, 'after a wake from nothing');
  assert.equal(await platform.psql('SELECT n FROM prepared', at), '1');

  await platform.cli(['branches', 'create', '--project', projectId, '--name', 'before', '--at', lsn]);
  const branch = (await platform.cli(['connection-string', 'before', '--project', projectId])).stdout.trim();
  assert.deepEqual(await answers({ ...place, connectionString: branch }), expected, 'on a branch at an LSN before');
}

async function placeOf(platform: TestPlatform, projectId: string, connectionString: string): Promise<Place> {
  const { body } = await platform.api('GET', `/projects/${projectId}/endpoints`);
  const [endpoint] = (body as { endpoints: { id: string }[] }).endpoints;
  assert(endpoint !== undefined);
  return { platform, projectId, endpointId: endpoint.id, connectionString };
}

describe('projects of other majors than the default, side by side', () => {
  let platform: TestPlatform;

  before(async () => {
    platform = await TestPlatform.start({ args: [...QUORUM, '--pg-version', '17'] });
  });
  after(async () => {
    await platform.destroy();
  });

  for (const version of [15, 16, 18, 19]) {
    if (!testsVersion(version, 15)) continue;
    test(`Postgres ${version} gives the same answers from nothing, from its kept directory and on a branch`, async () => {
      const args = ['projects', 'create', '--name', `of-${version}`, '--pg-version', String(version)];
      const created = await platform.cliJson<{
        project: { id: string; pg_version: number };
        connection_uris: { connection_uri: string }[];
      }>(args);
      assert.equal(created.project.pg_version, version);
      const uri = created.connection_uris[0]?.connection_uri ?? '';
      await checkVersion(await placeOf(platform, created.project.id, uri), version);
    });
  }

  test('an owner can use the features that are new in Postgres 19', async () => {
    const created = await platform.cliJson<{ project: { id: string }; connection_uris: { connection_uri: string }[] }>([
      'projects',
      'create',
      '--name',
      'features',
      '--pg-version',
      '19',
    ]);
    const place = await placeOf(platform, created.project.id, created.connection_uris[0]!.connection_uri);
    const sql = (text: string): Promise<string> => platform.psql(text, place.connectionString);
    await sql(`CREATE TABLE t (id serial PRIMARY KEY, n int); CREATE TABLE hidden (n int);
      INSERT INTO t (n) SELECT 1 FROM generate_series(1, 5000); DELETE FROM t WHERE id % 2 = 0`);
    await restartFromNothing(place);

    await assert.rejects(sql('SET statement_timeout = 50; SELECT pg_sleep(60)'), /statement timeout/);
    const writer = await platform.connect(place.connectionString);
    const progress = { isRepacked: false, updateCount: 0 };
    const repacked = sql('REPACK (CONCURRENTLY) t').finally(() => (progress.isRepacked = true));
    for (; !progress.isRepacked; progress.updateCount++) await writer.query('UPDATE t SET n = n + 1 WHERE id = 1');
    await repacked;
    await writer.end();

    await sql('CREATE PUBLICATION p FOR ALL SEQUENCES; ALTER PUBLICATION p SET ALL TABLES, ALL SEQUENCES');
    await sql(
      'ALTER PUBLICATION p SET ALL TABLES EXCEPT (TABLE hidden), ALL SEQUENCES; ALTER PUBLICATION p RENAME TO q',
    );
    await sql(`CREATE ROLE other; GRANT CREATE ON DATABASE stratadb TO other`);
    await assert.rejects(sql('SET ROLE other; CREATE PUBLICATION r FOR ALL SEQUENCES'), /must be superuser/);
    await assert.rejects(
      sql('SET ROLE other; CREATE PUBLICATION r; ALTER PUBLICATION r SET ALL TABLES'),
      /must be superuser/,
    );
    const advised = `LOAD 'pg_plan_advice'; SET pg_plan_advice.advice = 'SEQ_SCAN(t)'; EXPLAIN SELECT FROM t WHERE id = 1`;
    assert.match(await sql(advised), /Seq Scan on t/);
    await sql(`LOAD 'auto_explain'; SET auto_explain.log_io = on`);

    // The slot would be lost with the compute. A role of an imported cluster can have the privilege to create one.
    const admin = await platform.connectAdmin(place.endpointId);
    await assert.rejects(
      admin.query(`SELECT pg_create_logical_replication_slot('s', 'pgoutput')`),
      /--enable-logical-replication/,
    );
    await admin.end();
    assert.equal(await sql(`SELECT count(*) FROM pg_replication_slots WHERE slot_name = 's'`), '0');

    await restartFromNothing(place);
    assert.equal(await sql('SELECT count(*), sum(n) FROM t'), `2500|${2500 + progress.updateCount}`);
    assert.equal(await sql('SHOW effective_wal_level'), 'replica');
    const { stdout } = await platform.cli(['dump', '--project', place.projectId, '--', '--schema-only']);
    assert.match(stdout, /CREATE PUBLICATION q FOR ALL TABLES EXCEPT \(.*hidden\), ALL SEQUENCES/);
  });

  test('a start waits for no cluster that only new projects need', async () => {
    await platform.stop();
    await platform.start(['--pg-version', '16']);
    assert.doesNotMatch(platform.output, /initialising/);
    assert.equal(await platform.psql('SELECT 1'), '1');
  });

  test('a major without binaries is refused by name', async () => {
    const { status, body } = await platform.api('POST', '/projects', { project: { pg_version: 14 } });
    assert.equal(status, 400);
    assert.match(JSON.stringify(body), /14/);
  });
});

const INSTALLED = [
  { name: "Debian's", binDir: DEBIAN_BIN_DIR, pgVersion: 15, skip: noDebianPostgres, hostNumber: 15 },
  { name: "conda-forge's", binDir: CONDA_BIN_DIR, pgVersion: 18, skip: noCondaPostgres, hostNumber: 18 },
] as const;

for (const { name, binDir, pgVersion, skip, hostNumber } of INSTALLED) {
  describe(`${name} Postgres, by path`, { skip }, () => {
    let platform: TestPlatform;

    before(async () => {
      platform = await TestPlatform.start({ args: [...QUORUM, '--pg-bin-dir', binDir, '--host', '0.0.0.0'] });
    });
    after(async () => {
      await platform.destroy();
    });

    test('is that of new projects, without saying its version, and gives the same answers', async () => {
      const [project] = await platform.cliJson<{ id: string; pg_version: number }[]>(['projects', 'list']);
      assert.equal(project?.pg_version, pgVersion);
      const place = await placeOf(platform, project.id, platform.connectionString);
      assert.equal(
        platform.postmasters().every(({ dataDir }) => existsSync(dataDir)),
        true,
      );
      await checkVersion(place, pgVersion);
      const [postmaster] = platform.postmasters();
      assert.equal(readlinkSync(`/proc/${postmaster!.pid}/exe`), realpathSync(join(binDir, 'postgres')));
    });

    test('speaks with clients of other machines itself', { skip: noPsql }, async (context) => {
      const machine = new NetworkNamespace(hostNumber, () => platform.pgPort);
      context.after(() => machine.close());
      await machine.start();
      const [endpoint] = await platform.cliJson<{ id: string }[]>(['endpoints', 'list']);
      const url = new URL(platform.connectionString);
      url.hostname = `${endpoint!.id}.db.example.com`;
      url.search = `?hostaddr=${machine.gateway}&sslmode=require&channel_binding=require`;
      const query = 'SELECT inet_client_addr(), ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()';
      const [file, ...args] = [...machine.prefix, 'psql', '-X', '-A', '-t', '-c', query, url.href];
      const { stdout } = await promisify(execFile)(file!, args);
      assert.equal(stdout.trimEnd(), `${machine.host}|t`);
    });
  });
}
