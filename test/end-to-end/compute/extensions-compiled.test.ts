/**
 * Tests `strata extensions install DIRECTORY`, and that an extension which trusts its database gives the owner no
 * superuser. The tests run in order.
 */
import assert from 'node:assert/strict';
import { appendFileSync, chmodSync, cpSync, existsSync, mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { noMake } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

const SOURCE = join(import.meta.dirname, 'own-extension');
const skip = noMake || (process.env['STRATA_TEST_PG_VERSION'] === '19' && 'there are no headers for Postgres 19');

describe("an operator's own extension", { skip }, () => {
  let platform: TestPlatform;
  let directory: string;
  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'strata-compiled-'));
    chmodSync(directory, 0o755);
    platform = await TestPlatform.start({ env: { STRATA_EXTENSIONS_DIR: join(directory, 'installed') } });
  });
  after(async () => {
    await platform.destroy();
    rmSync(directory, { recursive: true });
  });

  const install = (source: string) => platform.cli(['extensions', 'install', source]);
  const set = (setting: string) => platform.cli(['endpoints', 'update', 'main', setting]);

  test('is compiled, installed and allowed while the endpoint runs', async () => {
    const client = await platform.connect();
    const files = readdirSync(SOURCE);
    await assert.rejects(install(directory), /has no Makefile/);
    assert.match((await install(SOURCE)).stdout, /installed sample for Postgres/);
    await client.query('CREATE EXTENSION sample');
    assert.deepEqual((await client.query('SELECT sample.answer()')).rows, [{ answer: 42 }]);
    await client.end();
    assert.deepEqual(readdirSync(SOURCE), files);
    assert.match((await platform.cli(['extensions'])).stdout, /^sample +1\.0 +yes/m);
    assert.equal(await platform.psql(`SELECT count(*) FROM pg_available_extensions WHERE name = 'sample'`), '1');
  });

  test("compiles with headers from a newer toolchain, such as conda-forge's for Postgres 18", slow(), async () => {
    const { stdout } = await platform.cli(['extensions', 'install', SOURCE, '--pg-version', '18', '--pg-build', 'npm']);
    assert.match(stdout, /installed sample for Postgres 18/);
  });

  test('stays as it was if a later version does not compile or load', async () => {
    const source = join(directory, 'source');
    for (const [code, message] of [
      ['this is no C', /could not compile[^]*sample\.c:\d+/],
      ['extern void absent(void); PGDLLEXPORT void f(void); void f(void) { absent(); }', /undefined symbol: absent/],
    ] as const) {
      cpSync(SOURCE, source, { recursive: true });
      appendFileSync(join(source, 'sample.c'), code);
      await assert.rejects(install(source), message);
    }
    assert(!existsSync(join(directory, 'installed/partial')));
    assert.equal(await platform.psql('SELECT sample.answer()'), '42');
  });

  test('opens its schema and its functions, except compiled ones that it has revoked', async () => {
    await platform.psql('CREATE TABLE sample.seen (who text); SELECT sample.reset()');
    await assert.rejects(platform.psql(`SELECT sample.read_server('x')`), { code: '42501' });
    await assert.rejects(platform.psql('GRANT ALL ON FUNCTION sample.read_server TO CURRENT_USER'), { code: '42501' });
    const trigger = 'CREATE TRIGGER own BEFORE INSERT ON sample.jobs EXECUTE FUNCTION sample.refresh()';
    await assert.rejects(platform.psql(`GRANT ALL ON sample.jobs TO CURRENT_USER; ${trigger}`), { code: '42501' });
    await platform.psql(`GRANT USAGE ON SCHEMA sample TO pg_monitor; REVOKE ALL ON SCHEMA sample FROM strata_owner;
      CREATE EXTENSION IF NOT EXISTS sample`);
    const { stdout } = await platform.cli(['dump', '--', '--schema-only']);
    assert.match(stdout, /^GRANT USAGE ON SCHEMA sample TO pg_monitor;$/m);
    assert.doesNotMatch(stdout, /ON \w+ sample.* (TO|FROM) strata_(admin|owner)/);
  });

  test('runs its SECURITY DEFINER functions and its triggers as the owner', async () => {
    assert.equal(await platform.psql(`SELECT sample.run('SELECT current_user')`), 'stratadb_owner');
    for (const query of [`SELECT pg_read_file('PG_VERSION')`, `SELECT set_config('role', 'strata_admin', false)`])
      await assert.rejects(platform.psql(`SELECT sample.run($$${query}$$)`), { code: '42501' });
    await platform.psql(`INSERT INTO sample.parents VALUES (1);
      INSERT INTO sample.children VALUES (1, 'SELECT current_user'), (1, 'SELECT current_user');
      UPDATE sample.parents SET id = 2`);
    assert.equal(await platform.psql('SELECT result FROM sample.children'), 'stratadb_owner\nstratadb_owner');
  });

  test("does not run the owner's functions in its scripts", async () => {
    const update = () => platform.psql(`ALTER EXTENSION sample UPDATE TO '1.1'`);
    await platform.psql(`CREATE FUNCTION length(varchar) RETURNS int LANGUAGE sql
      AS $$SELECT length(pg_read_file('PG_VERSION'))$$`);
    await assert.rejects(update(), /cannot call function public.length/);
    await platform.psql(`DROP FUNCTION public.length;
      CREATE AGGREGATE length(varchar) (SFUNC = textcat, STYPE = text)`);
    await assert.rejects(update(), /cannot call function public.length/);
    // Postgres takes the call for a cast to this domain.
    await platform.psql(`DROP AGGREGATE public.length(varchar);
      CREATE DOMAIN length AS varchar CHECK (pg_read_file('PG_VERSION') <> '')`);
    await assert.rejects(update(), /could use type (public.)?length /);
    await platform.psql('DROP DOMAIN public.length');
    await update();
  });

  test('lets the owner change those settings that cannot reach the server', async () => {
    assert.equal(await platform.psql(`SET sample.answer = 7; SET sample.mode = slow; SELECT sample.answer()`), '7');
    for (const name of ['target', 'hook'])
      await assert.rejects(platform.psql(`SELECT sample.answer(); SET sample.${name} = x`), { code: '42501' });
    await assert.rejects(set('sample.target=../x'), /only letters.*extensions allow sample\.target/);
    await assert.rejects(set('sample.hook=id'), /access to the server's files/);
    await platform.cli(['extensions', 'allow', 'sample.hook']);
    await set('sample.hook=id');
    assert.equal(await platform.psql('SHOW sample.hook'), 'id');
  });

  test('runs its worker as the owner, with no way back to the superuser', async () => {
    const attempt = (statement: string) => `DO $do$ BEGIN
      BEGIN ${statement}; EXCEPTION WHEN insufficient_privilege THEN END;
      INSERT INTO sample.seen VALUES (current_user || ' ' || session_user); END $do$;`;
    const statements = [
      'RESET SESSION AUTHORIZATION',
      'SET SESSION AUTHORIZATION strata_admin',
      'SET ROLE strata_admin',
    ];
    await platform.psql(`INSERT INTO sample.jobs VALUES ${statements.map((each) => `($$${attempt(each)}$$)`).join()}`);
    const [{ name }] = await platform.cliJson<[{ name: string }]>(['projects', 'list']);
    await set('sample.database=stratadb');
    await platform.cli(['projects', 'update', name, '--preload', 'sample']);
    const seen = () => platform.psql('SELECT who, count(*) FROM sample.seen GROUP BY who');
    await waitUntil(async () => (await seen()) !== '', 'the worker has run the jobs');
    assert.equal(await seen(), 'stratadb_owner stratadb_owner|3');
  });
});
