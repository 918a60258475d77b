/** Runs everything that Strata sends to a source, or prints for one, on the majors that no branch can have. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import type { Follow, FollowCheck } from '../../../src/api/v2/follow/follows.ts';
import { removalSql } from '../../../src/follow/source/removal-sql.ts';
import { noOlderPostgres, noPsql, OLDER_VERSIONS } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { FollowedSource, SOURCE_PASSWORD } from '../../harness/follow/followed-source.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { lastCommitOf } from '../merge/mistakes.ts';
import { failure, FollowedProject } from './followed-platform.ts';

const SCHEMA = `CREATE TABLE customers (id int PRIMARY KEY, name text UNIQUE DEFERRABLE);
  CREATE TABLE orders (id serial PRIMARY KEY, customer int NOT NULL REFERENCES customers);
  CREATE TABLE notes (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, body text NOT NULL DEFAULT '');
  ALTER TABLE notes ENABLE ROW LEVEL SECURITY; CREATE POLICY all_rows ON notes USING (true);
  GRANT ALL ON notes TO clerk; INSERT INTO notes (body) VALUES ('a'); SELECT lo_from_bytea(0, 'x');
  INSERT INTO customers VALUES (1, 'Ada'); INSERT INTO orders (customer) SELECT 1 FROM generate_series(1, 200)`;

void describe('a source that is older than any branch', slow(noPsql), () => {
  let platform: TestPlatform;
  before(async () => void (platform = await TestPlatform.start()));
  after(() => platform?.destroy());

  const cli = async (...args: string[]) => (await platform.cli(args)).stdout;
  const file = (sql: string): string => {
    writeFileSync(join(platform.dataDir, 'script.sql'), sql);
    return join(platform.dataDir, 'script.sql');
  };

  for (const version of OLDER_VERSIONS) {
    const skip = noOlderPostgres(version);
    test(`Postgres ${version} is imported, followed, repaired, migrated and cut over`, { skip }, async () => {
      await using source = await FollowedSource.create({ version });
      await source.sql(`DROP ROLE rds_superuser; CREATE ROLE clerk; ALTER ROLE app SET work_mem = '5MB'`, 'postgres');
      await source.sql(`ALTER ROLE postgres PASSWORD '${SOURCE_PASSWORD}'`, 'postgres');
      await source.sql(SCHEMA);
      const admin = source.url('shop', 'postgres');
      const psql = (sql: string, url = admin) =>
        execFileSync('psql', ['-Xq', '-v', 'ON_ERROR_STOP=1', '-f', file(sql), url], { stdio: 'pipe' });

      const imported = await platform.cliJson<{ connection_uri: string; not_restored: unknown[] }>([
        ...['import', '--from', source.url(), '--name', `imported-${version}`],
      ]);
      assert.deepEqual(imported.not_restored, []);
      assert.equal(await platform.psql('SELECT count(*) FROM orders', imported.connection_uri), '200');

      const physical = await failure(platform.cli(['follow', '--from', admin, '--check', '--method', 'physical']));
      assert.match(physical, /obstacle: .*Postgres 1[34]/);
      const check = await platform.cliJson<FollowCheck>(['follow', '--from', admin, '--check']);
      psql(`${check.role_sql!.join('\n')} ALTER ROLE strata_reader PASSWORD '${SOURCE_PASSWORD}'`);
      const from = ['--from', source.url('shop', 'strata_reader'), '--name', `v${version}`];
      const prod = new FollowedProject(platform, await platform.cliJson<Follow>(['follow', '--yes', ...from]));
      const scope = ['--project', prod.id];
      const caughtUp = async () => prod.applied(await source.sql('SELECT pg_current_wal_flush_lsn()'));

      for (const [table, mistake, count] of [
        ['orders', 'DELETE FROM orders', '200'],
        ['notes', 'DROP TABLE notes', '1'],
      ] as const) {
        await source.sql(mistake);
        await caughtUp();
        const { commits } = await platform.cliJson<{ commits: { id: string }[] }>(['history', 'list', ...scope]);
        const id = table === 'orders' ? await lastCommitOf(platform, table, scope) : commits[0]!.id;
        const script = await cli('revert', id, ...scope, '--script');
        assert.throws(() => psql(script, source.url()), /cannot disable triggers.*from Postgres 15 on/s);
        psql(script);
        assert.equal(await source.sql(`SELECT count(*) FROM ${table}`), count);
        await caughtUp();
      }

      const migration = 'ALTER TABLE customers ADD email text;\nCREATE INDEX CONCURRENTLY ON customers (email);\n';
      await platform.psql(migration.replace('CONCURRENTLY', ''), (await prod.child('dev')).uri);
      await cli('merge-requests', 'create', 'dev', '--title', 'Email', '--script', file(migration), ...scope);
      const review = await cli('merge-requests', 'review', '1', ...scope);
      const id = /--review (\w+)/.exec(review)?.[1] ?? assert.fail(review);
      await cli('merge-requests', 'approve', '1', '--review', id, ...scope);
      psql(await cli('merge-requests', 'show', '1', '--sql', ...scope), source.url());
      await source.sql(`CREATE TABLE later (id serial PRIMARY KEY); UPDATE customers SET email = 'a@example.com'`);

      assert.match(await cli('follow', 'cutover', prod.id, '--yes', '--accept-notes'), /checksums of 4 tables match/);
      const moved = await prod.connectionString(prod.branchId);
      assert.equal(await platform.psql('SELECT email FROM customers', moved), 'a@example.com');
      await source.sql(`UPDATE customers SET email = 'late@example.com'`);
      assert.match(await cli('follow', 'late-writes', prod.id), /update public.customers .*late@example.com/);
      await cli('follow', 'stop', prod.id, '--yes');
      await source.sql(`SELECT pg_create_physical_replication_slot('strata_left')`, 'postgres');
      psql(removalSql('strata_left'));
      assert.deepEqual(await source.replicationObjects(), []);
    });
  }
});
