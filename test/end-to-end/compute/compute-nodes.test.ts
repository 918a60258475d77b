/**
 * Tests that `neon_local_pg.compute_nodes` lists only the project's computes, in any database of any endpoint, and does
 * not appear in dumps.
 */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

describe('the compute_nodes view lists the computes of the current project', () => {
  let platform: TestPlatform;
  let project: string;

  before(async () => {
    platform = await TestPlatform.start();
    await platform.cli(['branches', 'create', '--name', 'dev']);
    [{ id: project }] = await platform.cliJson<[{ id: string }]>(['projects', 'list']);
    await platform.cli(['projects', 'create', '--name', 'other']);
  });
  after(() => platform?.destroy());

  const nodes =
    'SELECT branch, kind, state, address IS NOT NULL, started IS NOT NULL FROM neon_local_pg.compute_nodes ' +
    'ORDER BY branch';
  const uriOf = async (...args: string[]) => (await platform.cli(['connection-string', ...args])).stdout.trim();

  test("compute_nodes lists the project's computes with their states and addresses", async () => {
    const main = await uriOf('main', '--project', project);
    await platform.psql('SELECT 1', await uriOf('dev', '--project', project));
    const both = 'dev|read_write|active|t|t\nmain|read_write|active|t|t';
    await waitUntil(async () => (await platform.psql(nodes, main)) === both, 'both are up');
    await platform.cli(['endpoints', 'suspend', 'dev', '--project', project]);
    const asleep = both.replace('active', 'idle');
    await waitUntil(async () => (await platform.psql(nodes, main)) === asleep, 'one is asleep');
    assert.equal(await platform.psql(nodes, await uriOf('dev', '--project', project)), both);
    const lsn =
      `SELECT bool_and(lsn > '0/1' AND lsn <= pg_current_wal_lsn()) FROM neon_local_pg.compute_nodes ` +
      `WHERE branch = 'main'`;
    await waitUntil(async () => (await platform.psql(lsn, main)) === 't', 'its LSN is known');
    assert.equal(await platform.psql(nodes, await uriOf('--project', 'other')), 'main|read_write|active|t|t');
  });

  test("compute_nodes shows each compute's size", async () => {
    const { stdout } = await platform.cli(['endpoints', 'update', 'dev', '--cu', '0.5-2', '--project', project]);
    assert.match(stdout, /^size +0.5-2 CU$/m);
    const sizes = `SELECT string_agg(size, ', ' ORDER BY branch) FROM neon_local_pg.compute_nodes`;
    const main = await uriOf('main', '--project', project);
    await waitUntil(async () => (await platform.psql(sizes, main)) === '2 CU (0.5-2), unlimited', 'its size is known');
    assert.match((await platform.cli(['endpoints', 'list', '--project', project])).stdout, /0\.5-2 CU/);
    for (const size of ['1', '0.5-2'])
      await platform.cli(['endpoints', 'update', 'dev', '--cu', size, '--project', project]);
    await waitUntil(async () => (await platform.psql(sizes, main)) === '1 CU (0.5-2), unlimited', 'it has another one');
  });

  test('compute_nodes works on a read replica, and lists that replica', async () => {
    const create = ['endpoints', 'create', 'main', '--read-only', '--project', project];
    const { connection_uri: uri } = await platform.cliJson<{ connection_uri: string }>(create);
    const kinds = `SELECT kind, state FROM neon_local_pg.compute_nodes WHERE branch = 'main' ORDER BY kind`;
    assert.equal(await platform.psql(kinds, uri), 'read_only|active\nread_write|active');
    const lsn = `SELECT lsn <= pg_last_wal_replay_lsn() FROM neon_local_pg.compute_nodes WHERE kind = 'read_only'`;
    await waitUntil(async () => (await platform.psql(lsn, uri)) === 't', 'it is known how far it has replayed');
  });

  test('an unprivileged role can query the compute_nodes view in a new database', async () => {
    await platform.psql('CREATE DATABASE notes');
    await platform.psql(`CREATE ROLE ann LOGIN PASSWORD 'secret'`);
    const ann = Object.assign(new URL(platform.connectionString), {
      username: 'ann',
      password: 'secret',
      pathname: '/notes',
    });
    assert.match(await platform.psql(nodes, ann.toString()), /main\|read_write\|active/);
    const { stdout } = await platform.cli(['dump', '--project', project]);
    assert.match(stdout, /CREATE|dump/);
    assert.doesNotMatch(stdout, /neon_local_pg/);
  });

  test("an owner cannot grant privileges on the platform's own objects", async () => {
    await platform.psql('GRANT CREATE ON SCHEMA neon_local_pg TO PUBLIC');
    assert.equal(await platform.psql(`SELECT has_schema_privilege('neon_local_pg', 'CREATE')`), 'f');
  });
});
