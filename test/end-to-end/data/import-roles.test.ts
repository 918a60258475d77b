/** Tests that each role behaves in an imported database as it does in the source. */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { slowIf } from '../../extent.ts';
import { FollowedSource, SOURCE_PASSWORD } from '../../harness/follow/followed-source.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { behaviourOf, TENANTS, TENANTS_SERVER } from '../../harness/masks/role-behaviour.ts';

interface Imported {
  readonly project_id: string;
  readonly connection_uri: string;
  readonly not_restored: readonly unknown[];
  readonly notes: readonly string[];
}

let platform: TestPlatform;
before(async () => void (platform = await TestPlatform.start()));
after(() => platform?.destroy());

for (const version of [15, 17]) {
  test(
    `an import from Postgres ${version} keeps the rights and settings of every role`,
    slowIf(version === 15),
    async () => {
      await using source = await FollowedSource.create({ version, settings: TENANTS_SERVER });
      await source.sql(`${TENANTS}; ALTER ROLE postgres PASSWORD '${SOURCE_PASSWORD}'`, 'postgres');
      const expected = await behaviourOf(await source.connect('postgres'));
      const imported = await platform.cliJson<Imported>(['import', '--from', source.url('shop', 'postgres')]);
      const [uri, project] = [imported.connection_uri, ['--project', imported.project_id]];
      assert.deepEqual(imported.not_restored, []);
      assert.deepEqual(await behaviourOf(await platform.connect(uri)), expected);
      assert.match(imported.notes.join('\n'), /left out: lead in pg_read_server_files/);
      assert.doesNotMatch(imported.notes.join('\n'), /now owned by|only a superuser/);
      const privileged = `SELECT rolname FROM pg_authid WHERE oid >= 16384 AND rolname !~ '^strata' AND (rolsuper
      OR rolpassword IS NOT NULL OR pg_has_role(oid, 'pg_read_server_files', 'MEMBER')
      OR pg_has_role(oid, 'strata_owner', 'MEMBER'))`;
      assert.equal(await platform.psql(privileged, uri), '');
      const asOwner = `BEGIN; TRUNCATE audit; ALTER TABLE notes ADD x int; DROP VIEW everything; CREATE TABLE new ();
      CREATE EXTENSION citext; SELECT count(*), has_table_privilege('service', 'new', 'SELECT') FROM notes; ROLLBACK`;
      assert.equal(await platform.psql(asOwner, uri), '2|t');
      assert.equal((await platform.cli(['connection-string', ...project])).stdout.trim(), uri);

      await platform.cli(['roles', 'reset-password', 'Ténant', ...project]);
      const tenant = (await platform.cli(['connection-string', '--role', 'Ténant', ...project])).stdout.trim();
      assert.equal(await platform.psql('TABLE mine', tenant), '1');

      // A dump has no roles, but its objects go to those that the branch has.
      const file = join(platform.dataDir, `shop-${version}.dump`);
      await platform.cli(['dump', 'main', ...project, '--file', file, '--', '--format=custom']);
      await platform.psql('DROP EVENT TRIGGER ddl; DROP OWNED BY app, auditor, postgres CASCADE', uri);
      await platform.psql('ALTER DEFAULT PRIVILEGES REVOKE ALL ON TABLES FROM service', uri);
      const again = await platform.cliJson<Imported>(['import', '--from', file, '--branch', 'main', ...project]);
      assert.deepEqual(again.not_restored, []);
      assert.deepEqual(await behaviourOf(await platform.connect(uri)), expected);
    },
  );
}

test("an import restores custom settings and privileges on extensions, but none beyond an owner's", async () => {
  await using source = await FollowedSource.create();
  await source.sql(
    `DROP ROLE rds_superuser; CREATE EXTENSION pg_trgm; CREATE EXTENSION pg_stat_statements; CREATE EXTENSION dblink;
     CREATE ROLE "Web" LOGIN; ALTER ROLE "Web" SET app.tenant = 7; ALTER DATABASE shop SET app.region = eu;
     ALTER DATABASE shop SET pg_trgm.similarity_threshold = 0.9; ALTER DATABASE shop SET plperl.on_plperl_init = '1';
     ALTER DATABASE shop SET default_transaction_read_only = on;
     CREATE FUNCTION top() RETURNS text SET app.top = 1 SET app.low = 2 RETURN current_setting('app.top');
     REVOKE ALL ON FUNCTION show_trgm, similarity FROM PUBLIC; REVOKE ALL ON pg_stat_statements FROM PUBLIC;
     GRANT EXECUTE ON FUNCTION similarity, pg_stat_statements_reset, dblink_connect_u(text) TO "Web";
     GRANT SELECT, TRIGGER ON pg_stat_statements_info TO "Web"`,
    'postgres',
  );
  const imported = await platform.cliJson<Imported>(['import', '--from', source.url(), '--name', 'custom']);
  assert.match(JSON.stringify(imported.not_restored), /plperl.on_plperl_init.*dblink_connect_u/);
  assert.match(imported.notes.join('\n'), /^dblink cannot connect to other servers: .*allow-outbound/m);
  assert.match(imported.notes.join('\n'), /restore the privileges on .*pg_stat_statements_info$/m);
  await platform.cli(['roles', 'reset-password', 'Web', '--project', 'custom']);
  const uri = (await platform.cli(['connection-string', '--role', 'Web', '--project', 'custom'])).stdout.trim();
  const behaviour = `SELECT current_setting('app.tenant'), current_setting('app.region'), 'hello' % 'hallo', top(),
    has_table_privilege('pg_stat_statements', 'SELECT'), proname, has_function_privilege(oid, 'EXECUTE')
    FROM pg_proc WHERE proname IN ('show_trgm', 'similarity', 'pg_stat_statements_reset') ORDER BY proname`;
  assert.equal(await platform.psql(behaviour, uri), await source.sql(behaviour, 'Web'));
  const limits = `SELECT show_trgm(''), has_table_privilege('Web', 'pg_stat_statements_info', 'TRIGGER')`;
  assert.equal(await platform.psql(limits, imported.connection_uri), '{}|f');
  assert.equal(await platform.psql('SELECT count(*) > 0 FROM pg_stat_statements', imported.connection_uri), 't');
});
