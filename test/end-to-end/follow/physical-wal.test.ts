/** Follows sources whose backups and WAL differ from what Strata's computes write, and compares the results. */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { chownSync, mkdirSync, rmSync, statSync, truncateSync } from 'node:fs';
import { join } from 'node:path';
import { after, afterEach, before, test } from 'node:test';
import type { Client } from 'pg';
import type { FollowCheck } from '../../../src/api/v2/follow/follows.ts';
import { randomMigrations } from '../../../src/merge/testing/random-migrations.test-data.ts';
import { Dice } from '../../../src/merge/testing/random-schemas.test-data.ts';
import { formatLsn, parseLsn } from '../../../src/postgres/lsn.ts';
import { fillTables, runLoad } from '../../clients/pgbench.ts';
import { CONDA_BIN_DIR, noCondaPostgres } from '../../clients/programs.ts';
import { rounds, scaled, slow } from '../../extent.ts';
import { FollowedSource } from '../../harness/follow/followed-source.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { contentsOf as definitionsOf } from '../../harness/schema-contents.ts';
import { amcheck, testsVersion } from '../../harness/vanilla.ts';
import { BALANCES_AGREE, onOneMachine, PhysicalFollow, type Platform, SourceLink, valueOf } from './physical-follow.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 30));
const MB = 1024 ** 2;

let platform: TestPlatform;
let api: Platform;

before(async () => {
  platform = await TestPlatform.start();
  api = onOneMachine(platform);
});
afterEach((context) => {
  if ('passed' in context && context.passed === false) console.error(`seed ${SEED}\n${platform.logs()}`);
});
after(() => platform.destroy());

/** Many of the random statements fail, which is harmless. */
async function migrate(client: Client, schema: string, statements: readonly string[]): Promise<void> {
  await client.query(`SET search_path = ${schema}`);
  for (const statement of statements) await client.query(statement).catch(() => {});
  await client.query('RESET search_path');
}

/** Omits the positions of sequences, which are ahead in the WAL. */
async function schemasOf(client: Client): Promise<string[]> {
  return [...(await definitionsOf(client)).values()]
    .flat()
    .map((line) => line.replace(/ at \d+/, ' at'))
    .sort();
}

test(
  'children of a followed branch under load are consistent at random LSNs after the first copy',
  slow(),
  async () => {
    await using source = await FollowedSource.create({
      initdbArgs: ['--data-checksums'],
      settings: { wal_level: 'replica', wal_compression: 'pglz', full_page_writes: 'off', shared_buffers: '4MB' },
    });
    using link = await SourceLink.to(source);
    await fillTables(() => source.connect(), 2);
    const stop = new AbortController();
    const load = runLoad(() => source.connect(), { clients: 2, signal: stop.signal });
    const held = link.hold(30 * MB);
    await using follow = await PhysicalFollow.start(api, link.url, 'bank');
    const resume = await held;
    const { copy } = await follow.until('the copy shows progress', (each) => (each.copy?.done_bytes ?? 0) > 20 * MB);
    assert(copy!.total_bytes > 50 * MB);
    await source.sql('CHECKPOINT', 'postgres');
    resume();
    await follow.until('the copy is complete', ({ state }) => state === 'following');
    await runLoad(() => source.connect(), { clients: 1, transactions: 5000 });
    stop.abort();
    await load;
    await follow.assertEqual(source);

    const rejection = await follow.child({ parent_lsn: '0/1' }).then(String, String);
    const [first, last] = /oldest (\w+\/\w+), newest (\w+\/\w+)/.exec(rejection)!.slice(1).map(parseLsn) as [
      number,
      number,
    ];
    await assert.rejects(follow.child({ parent_lsn: formatLsn(first - 8) }), /before the beginning/);
    const dice = new Dice(SEED);
    // The WAL after the backup's end begins with the padding of a segment switch.
    const busy = Math.ceil(first / (16 * MB)) * 16 * MB;
    for (const lsn of [first, ...Array.from({ length: 100 }, () => busy + dice.roll(last - busy))]) {
      await using child = await follow.child({ parent_lsn: formatLsn(lsn) });
      assert.equal(await child.value(BALANCES_AGREE), 't', `at ${formatLsn(lsn)}`);
      const admin = await platform.connectAdmin(child.endpointId, 'shop');
      assert.deepEqual(await amcheck(admin).finally(() => admin.end()), []);
    }
  },
);

const SOURCES = [
  { version: 15, methods: ['pglz'], skip: !testsVersion(15, 0) },
  { version: 16, methods: ['off'], skip: !testsVersion(16, 0) },
  { version: 17, methods: ['off'], skip: !testsVersion(17, 0) },
  { version: 18, methods: ['lz4', 'zstd', 'pglz'], pgBinDir: CONDA_BIN_DIR, skip: noCondaPostgres },
  { version: 19, methods: ['pglz'], skip: !testsVersion(19, 0) },
];

for (const { version, methods, skip, ...build } of SOURCES) {
  test(`changes during and after the base backup of Postgres ${version} are replicated`, scaled(skip), async () => {
    const settings = { max_prepared_transactions: '4', wal_log_hints: 'on', autovacuum: 'off' };
    await using source = await FollowedSource.create({ version, ...build, settings });
    using link = await SourceLink.to(source);
    let client = await source.connect('postgres');
    const each = async (...statements: string[]) => {
      for (const statement of statements) await client.query(statement);
    };
    const migrations = Array.from({ length: rounds(4, 100) }, (_, i) => randomMigrations(SEED + i));
    const migrateAll = async (round: number) => {
      const method = methods[round % methods.length]!;
      await each(`SET wal_compression = ${method}`, 'CHECKPOINT');
      for (const { name, rounds: steps } of migrations) await migrate(client, name, steps[round]!);
      await each(`UPDATE indexed SET n = n + 1, tags = tags || id WHERE id % 7 = ${round}`, 'VACUUM indexed');
    };
    for (const { name, base } of migrations) await migrate(client, name, base);
    await each(
      `CREATE TABLE indexed AS SELECT id, id AS n, ARRAY[id % 50] AS tags, point(id, id) AS at
         FROM generate_series(1, 3000) AS id`,
      ...['btree (n)', 'hash (n)', 'brin (n)', 'gin (tags)', 'gist (at)', 'spgist (at)'].map(
        (index) => `CREATE INDEX ON indexed USING ${index}`,
      ),
      `CREATE TABLE shrinks AS SELECT id, repeat('x', 900) FROM generate_series(1, 3000) AS id`,
      'CREATE TABLE dropped AS TABLE shrinks',
      'CREATE DATABASE doomed',
      `BEGIN; INSERT INTO shrinks VALUES (0); PREPARE TRANSACTION 'before'`,
    );

    const held = link.hold((5 + new Dice(SEED).roll(20)) * MB);
    await using follow = await PhysicalFollow.start(api, link.url, `v${version}`);
    const resume = await held;
    await migrateAll(0);
    await each(
      ...[`COMMIT PREPARED 'before'`, 'DELETE FROM shrinks WHERE id > 10', 'VACUUM shrinks', 'DROP TABLE dropped'],
      ...['CREATE DATABASE by_wal STRATEGY WAL_LOG', 'VACUUM FULL pg_class'],
      ...[`BEGIN; INSERT INTO shrinks VALUES (-1); PREPARE TRANSACTION 'during'`, 'CHECKPOINT'],
    );
    // This statement waits until the process that sends the backup can continue.
    const dropping = each('DROP DATABASE doomed');
    resume();
    await dropping;
    await follow.catchUp(source);

    await migrateAll(1);
    const other = await source.connect('postgres');
    await other.query('BEGIN; SELECT FROM indexed WHERE id < 100 FOR KEY SHARE');
    await each('UPDATE indexed SET n = -n WHERE id < 200', `COMMIT PREPARED 'during'`, 'SELECT pg_switch_wal()');
    await other.query('COMMIT');
    await source.sql('CREATE TABLE here AS SELECT generate_series(1, 500)', 'postgres', 'by_wal');
    await each('CREATE DATABASE by_copy TEMPLATE by_wal STRATEGY FILE_COPY');
    // A clean shutdown waits for the follower's confirmation.
    await source.postgres.stop();
    await source.start({ max_connections: '300', track_commit_timestamp: 'on', wal_level: 'replica' });
    client = await source.connect('postgres');
    await migrateAll(2);

    await follow.assertEqual(source, ['shop', 'by_wal', 'by_copy']);
    await using child = await follow.child();
    const copy = await child.connect();
    assert.deepEqual(await schemasOf(copy), await schemasOf(client));
    const searches = ['n = -7', 'n BETWEEN 500 AND 600', 'tags @> ARRAY[3]', `at <@ box '(1,1),(900,900)'`];
    const found = `SET enable_seqscan = off; SELECT ${searches.map((is) => `(SELECT sum(id) FROM indexed WHERE ${is})`).join()}`;
    assert.equal(await child.value(found), await source.sql(found, 'postgres'));
    const admin = await platform.connectAdmin(child.endpointId, 'shop');
    assert.deepEqual(await amcheck(admin).finally(() => admin.end()), []);
  });
}

test('physical following copies a table with several segment files', slow(), async () => {
  await using source = await FollowedSource.create();
  const insert = (from: number) =>
    `INSERT INTO wide SELECT n, repeat('x', 900) FROM generate_series(${from}, ${from + 24_999}) AS n`;
  await source.sql(`CREATE TABLE wide (n int PRIMARY KEY, filler text); ${insert(1)}`);
  const path = join(source.postgres.dataDir, await source.sql(`SELECT pg_relation_filepath('wide')`));
  await source.postgres.stop();
  // Postgres accepts pages of zeros. Without a free space map, it inserts at the end of the table.
  truncateSync(path, 1023 * MB);
  rmSync(`${path}_fsm`);
  await source.start({ autovacuum: 'off' });
  await source.sql(insert(25_001));
  assert(statSync(`${path}.1`).size > 16 * MB);
  await using follow = await PhysicalFollow.start(api, source.url(), 'wide');
  await follow.catchUp(source);
  await using child = await follow.child();
  const query = 'SET enable_seqscan = off; SELECT count(filler), sum(n) FROM wide WHERE n > 0';
  assert.equal(await child.value(query), '50000|1250025000');
});

async function obstaclesOf(source: FollowedSource): Promise<string> {
  // With this role, the check would take the server for Amazon RDS.
  await source.sql('SET synchronous_commit = local; DROP ROLE rds_superuser', 'postgres');
  const body = { follow: { connection_string: source.url(), method: 'physical' } };
  const { check } = await api.api<{ check: FollowCheck }>('POST', '/follows/check', body);
  return check.methods[0]!.findings.flatMap(({ kind, message }) => (kind === 'obstacle' ? message : [])).join('\n');
}

test(
  'following stops before the WAL record that creates a tablespace, and earlier data stays usable',
  slow(),
  async () => {
    await using source = await FollowedSource.create();
    await source.sql('CREATE TABLE kept AS SELECT 1 AS one');
    await using follow = await PhysicalFollow.start(api, source.url(), 'spaces');
    await follow.catchUp(source);
    const location = join(source.postgres.socketDir, 'space');
    const { uid, gid } = statSync(source.postgres.dataDir);
    mkdirSync(location);
    chownSync(location, uid, gid);
    await source.sql('INSERT INTO kept VALUES (2)');
    await source.sql(`CREATE TABLESPACE fast LOCATION '${location}'`, 'postgres');
    await source.sql('INSERT INTO kept VALUES (3)');
    const stopped = await follow.until('following has stopped', ({ state }) => state === 'stopped');
    assert.equal(stopped.stop_reason, 'unsupported');
    assert.match(stopped.error!, new RegExp(`created a tablespace \\(OID \\d+ in ${location}\\)`));
    await using child = await follow.child();
    assert.equal(await child.value('TABLE kept'), '1\n2');
    assert.match(await obstaclesOf(source), /has tablespaces \(fast\)/);
  },
);

test('a table that differs stops a cutover, and following continues', async () => {
  await using source = await FollowedSource.create();
  await source.sql('CREATE TABLE numbers AS SELECT generate_series(1, 1000) AS n');
  await using follow = await PhysicalFollow.start(api, source.url(), 'differs');
  await follow.catchUp(source);
  const path = await source.sql(`SELECT pg_relation_filepath('numbers')`);
  await source.postgres.stop();
  truncateSync(join(source.postgres.dataDir, path), 8192);
  // The note can outlast the outage, and is no risk of the cutover.
  await follow.until('the slot has a note', ({ notes }) =>
    notes.some((note) => note.includes('neither read nor drop')),
  );
  await assert.rejects(api.api('POST', `${follow.path}/follow/cutover`, {}), /^(?!.*has a note)/s);
  await source.start();
  await follow.catchUp(source);
  await assert.rejects(
    api.api('POST', `${follow.path}/follow/cutover`, {}),
    /table shop.public.numbers has 226 rows in the source and 1000 in the branch/,
  );
  await follow.catchUp(source);
});

test(
  "a physical cutover without checksums compares no table, and includes the source's last commit",
  slow(),
  async () => {
    await using source = await FollowedSource.create();
    await using follow = await PhysicalFollow.start(api, source.url(), 'quick');
    await follow.catchUp(source);
    await source.sql('SET synchronous_commit = off; CREATE TABLE last AS SELECT 1 AS one');
    const result = await api.api<{ table_count: number }>('POST', `${follow.path}/follow/cutover`, {
      checksums: false,
    });
    assert.equal(result.table_count, 0);
    const client = await api.connect(await follow.ownerUri(follow.branchId));
    assert.equal(await valueOf(client, 'UPDATE last SET one = one + 1 RETURNING one').finally(() => client.end()), '2');
  },
);

test('a cutover waits for an asynchronous commit whose flush is stalled', async () => {
  await using source = await FollowedSource.create();
  await using follow = await PhysicalFollow.start(api, source.url(), 'stalled');
  await follow.catchUp(source);
  const cutOver = (seconds: number) =>
    api.api('POST', `${follow.path}/follow/cutover`, { checksums: false, timeout_seconds: seconds });
  await source.sql('CREATE TABLE last (one int)');
  const walWriter = Number(await source.sql(`SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter'`));
  assert(walWriter > 1);
  process.kill(walWriter, 'SIGSTOP');
  try {
    await source.sql('SET synchronous_commit = off; INSERT INTO last VALUES (1)');
    await assert.rejects(cutOver(3), /cannot cut over, because after/);
  } finally {
    process.kill(walWriter, 'SIGCONT');
  }
  await cutOver(60);
  const client = await api.connect(await follow.ownerUri(follow.branchId));
  assert.equal(await valueOf(client, 'SELECT one FROM last').finally(() => client.end()), '1');
});

test('the check before following names the obstacles to physical replication', async () => {
  await using source = await FollowedSource.create({ initdbArgs: ['--wal-segsize=1'] });
  await source.sql('ALTER ROLE app NOREPLICATION', 'postgres');
  await source.postgres.stop();
  await source.start({ synchronous_standby_names: '*' });
  const obstacles = await obstaclesOf(source);
  assert.match(obstacles, /wal_segment_size is 1048576/);
  assert.match(obstacles, /rejects a physical replication connection/);
  assert.match(obstacles, /commits could wait for Strata/);
});
