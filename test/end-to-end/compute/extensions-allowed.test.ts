/** Tests the stored list of allowed extensions, and what an owner can do with Debian's. The tests run in order. */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { DEBIAN_BIN_DIR, noDebianExtensions } from '../../clients/programs.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

const skip = noDebianExtensions;

describe("an owner uses the distribution's extensions", { skip }, () => {
  let platform: TestPlatform;
  let project: string;
  before(async () => {
    platform = await TestPlatform.start({ args: ['--pg-version', '15', '--pg-bin-dir', DEBIAN_BIN_DIR] });
    [{ name: project }] = await platform.cliJson<[{ name: string }]>(['projects', 'list']);
  });
  after(() => platform.destroy());

  const set = (...settings: string[]) => platform.cli(['endpoints', 'update', 'main', ...settings]);

  test('allowing an extension applies to an open session, and survives a restart', async () => {
    const client = await platform.connect();
    const create = () => client.query('CREATE SCHEMA partman; CREATE EXTENSION pg_partman SCHEMA partman');
    await assert.rejects(create(), { hint: /strata extensions allow/ });
    await assert.rejects(platform.cli(['extensions', 'allow', '../x']), /not a valid extension name/);
    await platform.cli(['extensions', 'allow', 'pg_partman', 'pgaudit,pg_repack', 'hypopg']);
    await create();
    await platform.cli(['extensions', 'disallow', 'hypopg']);
    await client.end();
    await platform.cli(['projects', 'update', project, '--preload', 'pgaudit,pg_cron,pg_partman_bgw']);
    await assert.rejects(platform.cli(['extensions', 'disallow', 'pg_partman']), /preloads pg_partman_bgw/);
    await platform.stop();
    await platform.start();
    const stored = await platform.cliJson(['extensions', 'allow']);
    assert.deepEqual(stored, { allowed_extensions: ['pg_partman', 'pg_repack', 'pgaudit'] });
    await platform.psql('CREATE EXTENSION pgaudit');
  });

  test('a version that requires a superuser is rejected with that reason', async () => {
    const listed = await platform.cliJson<{ name: string; refusal?: string }[]>(['extensions']);
    const { refusal } = listed.find(({ name }) => name === 'pg_repack')!;
    const created = platform.psql('CREATE EXTENSION pg_repack');
    await (refusal === undefined ? created : assert.rejects(created, { hint: /requires a superuser/ }));
  });

  test("an owner sets a library's parameters, and other roles cannot", async () => {
    await platform.psql(`CREATE ROLE app; GRANT app TO CURRENT_USER; ALTER DATABASE stratadb SET pgaudit.log = 'ddl'`);
    const client = await platform.connect();
    const logged: string[] = [];
    client.on('notice', ({ message }) => logged.push(message!));
    await client.query('SET pgaudit.log_client = on; SET pgaudit.log_level = notice');
    await client.query('CREATE TABLE audited (n int)');
    assert.match(logged.join('\n'), /AUDIT: SESSION.*CREATE TABLE,TABLE,public.audited/);
    await assert.rejects(client.query(`SET pgaudit.role = 'app'`), { code: '42501' });
    await assert.rejects(client.query(`SET ROLE app; SET pgaudit.log = 'none'`), { code: '42501' });
    await client.end();
    await set('pgaudit.role=app');
    assert.equal(await platform.psql('SHOW pgaudit.role'), 'app');
    await assert.rejects(set('pgaudit.log=everything'), /rejects pgaudit.log = everything/);
    await assert.rejects(set('pgaudit.lgo=ddl'), /no allowed library defines it/);
    await assert.rejects(set('cron.enable_superuser_jobs=on'), /cannot be set for an endpoint/);
    await assert.rejects(
      set('cron.host=x'),
      /manages the parameters of pg_cron, except cron.database_name, cron.log_run/,
    );
  });

  test("an owner grants and revokes privileges on an extension's objects, except TRIGGER", async () => {
    await platform.psql(`CREATE TABLE partman.own (n int); CREATE EXTENSION dblink SCHEMA partman;
      GRANT ALL ON ALL TABLES IN SCHEMA partman TO app; GRANT TRIGGER, SELECT ON partman.part_config TO CURRENT_USER;
      REVOKE DELETE ON partman.part_config, partman.own FROM app; GRANT USAGE ON SCHEMA partman TO app`);
    const granted = (table: string) =>
      platform.psql(`SELECT string_agg(item::text, ' ') FROM pg_class, unnest(relacl) AS item
        WHERE oid = 'partman.${table}'::regclass AND item::text !~ '^strata_(admin|owner)='`);
    assert.equal(await granted('part_config'), 'app=arwD/strata_admin stratadb_owner=r/strata_admin');
    assert.match(await granted('own'), / app=arwDxt\/stratadb_owner$/);

    const mayRun = (name: string) =>
      platform.psql(`SELECT has_function_privilege('app', 'partman.${name}', 'EXECUTE')`);
    await platform.psql('REVOKE ALL ON FUNCTION partman.check_epoch_type FROM PUBLIC');
    assert.equal(await platform.psql(`SELECT partman.check_epoch_type('none')`), 't');
    assert.equal(await mayRun('check_epoch_type(text)'), 'f');
    await platform.psql('GRANT ALL ON FUNCTION partman.check_epoch_type TO PUBLIC');
    assert.equal(await mayRun('check_epoch_type(text)'), 't');
    for (const statement of [
      'GRANT EXECUTE ON FUNCTION partman.dblink_connect_u(text) TO app',
      'GRANT EXECUTE ON FUNCTION partman.check_epoch_type, pg_read_file(text) TO app',
    ])
      await assert.rejects(platform.psql(statement), /permission denied/);
    await platform.psql('GRANT UPDATE ON partman.part_config, pg_authid TO app');
    await platform.psql('SET ROLE app; GRANT DELETE ON partman.part_config TO app');
    const mayWrite = `has_table_privilege('app', 'pg_authid', 'UPDATE')
      OR has_table_privilege('app', 'partman.part_config', 'DELETE')`;
    assert.equal(await platform.psql(`SELECT ${mayWrite}`), 'f');
  });

  test("an owner truncates an extension's tables, and a dump has only the owner's own grants", async () => {
    await platform.psql('TRUNCATE partman.custom_time_partitions');
    // The second statement restores the group's privilege on a table that has the owner's grants.
    await platform.psql('REVOKE TRUNCATE ON partman.part_config FROM strata_owner');
    await platform.psql('CREATE EXTENSION IF NOT EXISTS pg_partman');
    const held = `SELECT string_agg(privilege, ' ') FROM unnest('{TRUNCATE,TRIGGER,REFERENCES}'::text[]) AS privilege
      WHERE has_table_privilege('partman.part_config', privilege)`;
    assert.equal(await platform.psql(held), 'TRUNCATE');
    const { stdout } = await platform.cli(['dump', '--', '--schema-only']);
    assert.match(stdout, /^GRANT SELECT,.* ON TABLE partman.part_config TO app;$/m);
    assert.doesNotMatch(stdout, /ON TABLE .* (TO|FROM) strata_(admin|owner)/);
  });

  test("pg_partman's worker maintains partitions as the role that the endpoint names", async () => {
    await platform.psql(`CREATE TABLE events (id int NOT NULL) PARTITION BY RANGE (id);
      SELECT partman.create_parent('public.events', 'id', 'native', '10'); INSERT INTO events VALUES (45)`);
    await assert.rejects(set('pg_partman_bgw.role=strata_admin'), /names a role with the server's privileges/);
    await set('pg_partman_bgw.role=stratadb_owner', 'pg_partman_bgw.dbname=stratadb', 'pg_partman_bgw.interval=1');
    const isMade = async () => (await platform.psql(`SELECT to_regclass('events_p80') IS NOT NULL`)) === 't';
    await waitUntil(isMade, 'the worker has created partitions');
  });

  test("a script fails if the owner's types or operators could capture it", async () => {
    await platform.psql(`CREATE SCHEMA a; CREATE SCHEMA b; CREATE EXTENSION cube SCHEMA a;
      CREATE DOMAIN b.cube AS a.cube`);
    const create = () => platform.psql('CREATE EXTENSION earthdistance SCHEMA b');
    await assert.rejects(create(), /could use type b.cube with the privileges/);
    await platform.psql(`DROP DOMAIN b.cube;
      CREATE OPERATOR b.|| (LEFTARG = text, RIGHTARG = text, FUNCTION = pg_catalog.pg_notify)`);
    await assert.rejects(create(), /could use operator b.\|\|/);
    await platform.psql('DROP OPERATOR b.|| (text, text)');
    await create();
    const distance = 'earth_distance(ll_to_earth(0, 0), ll_to_earth(0, 1))';
    assert.equal(await platform.psql(`SET search_path = a, b; SELECT round(${distance} / 1000)`), '111');
  });
});
