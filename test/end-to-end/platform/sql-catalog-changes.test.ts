/**
 * Checks that the platform follows changes made with SQL to databases, roles and passwords, on each branch, and never
 * recreates a dropped object.
 */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { scaled, slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';

describe('the platform follows changes that SQL makes to databases and roles', () => {
  let platform: TestPlatform;

  before(async () => {
    platform = await TestPlatform.start();
  });
  after(async () => {
    await platform.destroy();
  });

  async function connectionString(branch: string, ...options: string[]): Promise<string> {
    return (await platform.cli(['connection-string', branch, ...options])).stdout.trim();
  }

  function withDatabase(uri: string, name: string): string {
    return Object.assign(new URL(uri), { pathname: `/${encodeURIComponent(name)}` }).toString();
  }

  async function newBranch(name: string, ...options: string[]): Promise<string> {
    await platform.cli(['branches', 'create', '--name', name, ...options]);
    return connectionString(name);
  }

  /**
   * Returns the server's current time. Waits 20 ms before and after, so that the test's commits are clearly earlier or
   * later.
   */
  async function moment(uri: string): Promise<string> {
    await sleep(20);
    const time = await platform.psql('SELECT clock_timestamp()', uri);
    await sleep(20);
    return time;
  }

  async function restart(branch: string): Promise<void> {
    await platform.cli(['endpoints', 'suspend', branch]);
    await platform.cli(['endpoints', 'start', branch]);
  }

  const databases =
    `SELECT string_agg(datname, ' ' ORDER BY datname) FROM pg_database ` + `WHERE datname !~ '^(postgres|template.)$'`;

  test('a renamed database has only its new name, and connection strings use that name', scaled(), async () => {
    const main = await connectionString('main');
    await platform.psql('CREATE TABLE orders AS SELECT 1 AS id', main);
    const earlier = await moment(main);
    await platform.psql('CREATE DATABASE other', main);
    await platform.psql('ALTER DATABASE stratadb RENAME TO "My Shop"', withDatabase(main, 'other'));
    const later = await moment(withDatabase(main, 'other'));
    assert.match(await connectionString('main'), /\/My%20Shop\b/);

    await newBranch('renamed-now');
    await newBranch('renamed-then', '--at', later);
    await restart('main');
    for (const branch of ['main', 'renamed-now', 'renamed-then']) {
      const uri = await connectionString(branch);
      assert.equal(await platform.psql('SELECT id FROM orders', uri), '1', branch);
      assert.equal(await platform.psql(databases, uri), 'My Shop other', branch);
    }
    const before = await newBranch('before-renaming', '--at', earlier);
    assert.match(before, /\/stratadb\b/);
    assert.equal(await platform.psql('SELECT id FROM orders', before), '1');
    assert.equal(await platform.psql(databases, before), 'stratadb');
  });

  test('a dropped database is not recreated, but exists in a branch from before the drop', slow(), async () => {
    const uri = await newBranch('dropping');
    const other = withDatabase(uri, 'other');
    await platform.psql('CREATE TABLE kept AS SELECT 2 AS id', other);
    const earlier = await moment(other);
    await platform.psql('DROP DATABASE "My Shop"', other);
    await restart('dropping');
    for (const branch of ['dropping', 'of-dropping']) {
      if (branch !== 'dropping') await newBranch(branch, '--parent', 'dropping');
      assert.equal(await platform.psql(databases, await connectionString(branch)), 'other');
      assert.equal(await platform.psql('SELECT id FROM kept', await connectionString(branch)), '2');
    }
    const restored = await newBranch('undropped', '--parent', 'dropping', '--at', earlier);
    assert.equal(await platform.psql('SELECT id FROM orders', restored), '1');
  });

  test('databases created with SQL get connection strings only if they allow connections', slow(), async () => {
    const uri = await newBranch('many');
    await platform.psql(`CREATE DATABASE "it's ""quoted"""`, uri);
    await platform.psql('CREATE DATABASE closed ALLOW_CONNECTIONS false', uri);
    await platform.psql('CREATE DATABASE packed CONNECTION LIMIT 0', uri);
    await platform.psql('CREATE DATABASE pattern IS_TEMPLATE true', uri);
    const quoted = await connectionString('many', '--database', `it's "quoted"`);
    assert.equal(await platform.psql('SELECT current_database()', quoted), `it's "quoted"`);
    assert.match(await connectionString('many', '--database', 'pattern'), /\/pattern\b/);
    for (const name of ['closed', 'packed']) {
      await assert.rejects(connectionString('many', '--database', name), /accepts connections .*My Shop.*other/);
    }
  });

  test('a password set with SQL applies only to its branch, and CLI errors suggest a reset', async () => {
    const old = await newBranch('passwords');
    const earlier = await moment(old);
    await platform.psql(`ALTER ROLE stratadb_owner PASSWORD 'only I know'`, old);
    const own = Object.assign(new URL(old), { password: 'only I know' }).toString();
    await restart('passwords');
    assert.equal(await platform.psql('SELECT 1', own), '1');
    await assert.rejects(platform.psql('SELECT 1', old), /password authentication failed/);
    const unknown = /password of role "stratadb_owner".*set with SQL.*strata roles reset-password/;
    await assert.rejects(connectionString('passwords'), unknown);
    await assert.rejects(platform.cli(['psql', 'passwords', '--', '-c', 'SELECT 1']), unknown);

    const child = await newBranch('child', '--parent', 'passwords');
    assert.equal(await platform.psql('SELECT 1', child), '1');
    const atChild = Object.assign(new URL(child), { password: 'only I know' }).href;
    await assert.rejects(platform.psql('SELECT 1', atChild), /password authentication failed/);

    const then = await newBranch('old-password', '--parent', 'passwords', '--at', earlier);
    assert.notEqual(new URL(then).password, new URL(old).password);
    assert.equal(await platform.psql('SELECT 1', then), '1');

    const renewed = (
      await platform.cliJson<{ connection_uri: string }>(['roles', 'reset-password', '--branch', 'passwords'])
    ).connection_uri;
    assert.equal(await platform.psql('SELECT 1', renewed), '1');
    assert.equal(await connectionString('passwords'), renewed);
    await assert.rejects(platform.psql('SELECT 1', own), /password authentication failed/);
    assert(!platform.logs().includes('only I know'));
  });

  test('after an owner changes, connection strings use a role whose password is known', slow(), async () => {
    const uri = await newBranch('owners');
    await platform.psql(`CREATE ROLE "New Boss" LOGIN PASSWORD 'boss'; GRANT "New Boss" TO stratadb_owner`, uri);
    await platform.psql('ALTER DATABASE "My Shop" OWNER TO "New Boss"', uri);
    assert.equal(await connectionString('owners'), uri);
    assert.equal(await platform.psql('SELECT id FROM orders', uri), '1');

    const [endpoint] = (await platform.cliJson<{ id: string }[]>(['endpoints', 'list'])).slice(-1);
    const admin = await platform.connectAdmin(endpoint!.id, 'postgres');
    await admin.query('ALTER ROLE stratadb_owner RENAME TO "Old Boss"');
    await admin.end();
    await restart('owners');
    const renamed = await connectionString('owners');
    assert.equal(new URL(renamed).username, 'Old%20Boss');
    assert.equal(
      await platform.psql(`SELECT string_agg(rolname, ', ' ORDER BY rolname) FROM pg_roles WHERE rolcanlogin`, renamed),
      'New Boss, Old Boss, strata_admin',
    );
  });

  test('a project created with custom role and database names uses only those names', async () => {
    const { status, body } = await platform.api('POST', '/projects', {
      project: { name: 'named', branch: { role_name: 'Ann "A"', database_name: 'Ann’s' } },
    });
    assert.equal(status, 201);
    const { project } = body as { project: { id: string } };
    const uri = await connectionString('main', '--project', project.id);
    assert.equal(await platform.psql(databases, uri), 'Ann’s');
    assert.equal(await platform.psql('SELECT current_user', uri), 'Ann "A"');
  });
});
