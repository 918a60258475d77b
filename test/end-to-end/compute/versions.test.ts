/** Tests projects of every supported Postgres major version on one platform. */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { slow } from '../../extent.ts';
import { QUORUM, TestPlatform } from '../../harness/platform.ts';
import { checkVersion, placeOf, restartCold } from './version-workload.ts';

describe('one platform runs projects of different Postgres major versions', () => {
  let platform: TestPlatform;

  before(async () => {
    platform = await TestPlatform.start({ args: [...QUORUM, '--pg-version', '17'] });
  });
  after(async () => {
    await platform.destroy();
  });

  for (const version of [15, 16, 18, 19]) {
    test(`Postgres ${version} gives the same results after a cold start, a suspend and branching`, slow(), async () => {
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
    await restartCold(place);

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
    const advised =
      `LOAD 'pg_plan_advice'; SET pg_plan_advice.advice = 'SEQ_SCAN(t)'; EXPLAIN SELECT FROM t ` + 'WHERE id = 1';
    assert.match(await sql(advised), /Seq Scan on t/);
    await sql(`LOAD 'auto_explain'; SET auto_explain.log_io = on`);

    // Check that even a superuser cannot create a logical replication slot without --enable-logical-replication. Such a
    // slot would be lost with the compute. A superuser is tested because imported roles can have the privilege to
    // create slots.
    const admin = await platform.connectAdmin(place.endpointId);
    await assert.rejects(
      admin.query(`SELECT pg_create_logical_replication_slot('s', 'pgoutput')`),
      /--enable-logical-replication/,
    );
    await admin.end();
    assert.equal(await sql(`SELECT count(*) FROM pg_replication_slots WHERE slot_name = 's'`), '0');

    await restartCold(place);
    assert.equal(await sql('SELECT count(*), sum(n) FROM t'), `2500|${2500 + progress.updateCount}`);
    assert.equal(await sql('SHOW effective_wal_level'), 'replica');
    const { stdout } = await platform.cli(['dump', '--project', place.projectId, '--', '--schema-only']);
    assert.match(stdout, /CREATE PUBLICATION q FOR ALL TABLES EXCEPT \(.*hidden\), ALL SEQUENCES/);
  });

  test('Strata starts without waiting for the initdb of a new default Postgres version', slow(), async () => {
    await platform.stop();
    await platform.start(['--pg-version', '16']);
    assert.doesNotMatch(platform.output, /initialising/);
    assert.equal(await platform.psql('SELECT 1'), '1');
  });

  test('an unsupported major version is rejected with its number in the error', async () => {
    const { status, body } = await platform.api('POST', '/projects', { project: { pg_version: 14 } });
    assert.equal(status, 400);
    assert.match(JSON.stringify(body), /14/);
  });
});
