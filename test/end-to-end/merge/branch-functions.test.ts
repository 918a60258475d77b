/** Tests the `neon_local_pg.branch_diff…` SQL functions, which compare the branches of a project. */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import type { Client, DatabaseError } from 'pg';
import { TestPlatform } from '../../harness/platform.ts';

describe('the branch_diff SQL functions compare the branches of a project', () => {
  let platform: TestPlatform;
  let project: string;
  let main: string;
  let dev: string;

  const uriOf = async (...args: string[]) => (await platform.cli(['connection-string', ...args])).stdout.trim();
  const counts = (args: string) =>
    `SELECT schema_name, table_name, inserted_rows, updated_rows, deleted_rows FROM neon_local_pg.branch_diff(${args})`;
  const rows = (args: string) => `SELECT * FROM neon_local_pg.branch_diff_rows(${args}) ORDER BY key ->> 'id'`;

  /** Connects to `main` as the superuser. */
  const connectAdmin = async (): Promise<Client> => {
    const list = <T>(entities: string) => platform.cliJson<readonly T[]>([entities, 'list', '--project', project]);
    const { id: mainId } = (await list<{ id: string; name: string }>('branches')).find(({ name }) => name === 'main')!;
    const endpoints = await list<{ id: string; branch_id: string; type: string }>('endpoints');
    const writer = endpoints.find((each) => each.branch_id === mainId && each.type === 'read_write');
    return platform.connectAdmin(writer!.id);
  };
  /** Ends the `admin` session, and creates a branch with everything that it wrote. */
  const branchHere = async (name: string, admin: Client): Promise<string> => {
    const { rows: found } = await admin.query<{ lsn: string }>('SELECT pg_current_wal_flush_lsn() AS lsn');
    await admin.end();
    await platform.cli(['branches', 'create', '--name', name, '--at', found[0]!.lsn, '--project', project]);
    return uriOf(name, '--project', project);
  };

  before(async () => {
    platform = await TestPlatform.start();
    await platform.psql(
      `CREATE TABLE items (id int PRIMARY KEY, name text, price int);
       INSERT INTO items SELECT i, 'item ' || i, i FROM generate_series(1, 9) AS i`,
    );
    [{ id: project }] = await platform.cliJson<[{ id: string }]>(['projects', 'list']);
    await platform.cli(['branches', 'create', '--name', 'dev']);
    main = await uriOf('main', '--project', project);
    dev = await uriOf('dev', '--project', project);
    await platform.psql(
      `UPDATE items SET price = 20 WHERE id = 2; DELETE FROM items WHERE id = 3; INSERT INTO items
        VALUES (10, NULL, 10);
       ALTER TABLE items ADD note text`,
      dev,
    );
  });
  after(() => platform?.destroy());

  test('the branch_diff functions show table counts, changed cells and schema changes', async () => {
    assert.equal(await platform.psql(counts(`'dev'`), main), 'public|items|1|1|1');
    assert.equal(await platform.psql(counts(''), dev), 'public|items|1|1|1');
    assert.equal(await platform.psql(counts(`'main', 'dev'`), dev), 'public|items|1|1|1');
    assert.deepEqual((await platform.psql(rows(`'dev', 'public.items'`), main)).split('\n'), [
      'insert|{"id": "10"}||{"id": "10", "name": null, "price": "10"}',
      'update|{"id": "2"}|{"price": "2"}|{"price": "20"}',
      'delete|{"id": "3"}|{"id": "3", "name": "item 3", "price": "3"}|',
    ]);
    const schema = `SELECT line FROM neon_local_pg.branch_diff_schema('dev') WHERE line ~ '^[+-] '`;
    assert.match(await platform.psql(schema, main), /^\+ +note text$/m);
  });

  test('branch_diff_rows reports in a notice how many rows it omitted', async () => {
    const client = await platform.connect(main);
    const notices: (string | undefined)[] = [];
    client.on('notice', ({ message }) => notices.push(message));
    const { rows: shown } = await client.query(rows(`'dev', 'items', max_rows => 2`));
    await client.end();
    assert.equal(shown.length, 2);
    assert.deepEqual(notices, ['1 more rows differ: at most 2 are shown']);
    await assert.rejects(platform.psql(rows(`'dev', 'items', max_rows => 1001`), main), /from 0 to 1000/);
  });

  test('branch_diff works in read-only transactions, on replicas and in new databases', async () => {
    await platform.psql(`BEGIN READ ONLY; ${counts(`'dev'`)}; COMMIT`, main);
    const replica = await platform.cliJson<{ id: string }>(['endpoints', 'create', 'main', '--read-only']);
    const uri = await uriOf(replica.id);
    assert.equal(await platform.psql('SELECT pg_is_in_recovery()', uri), 't');
    assert.equal(await platform.psql(counts(`'dev'`), uri), 'public|items|1|1|1');
    await platform.psql('CREATE DATABASE notes', main);
    const notes = Object.assign(new URL(main), { pathname: '/notes' }).toString();
    await assert.rejects(platform.psql(counts(`'dev'`), notes), /database "notes" does not exist on either side/);
  });

  test('branch_diff cannot see another project, and reports an unknown branch', async () => {
    await platform.cli(['projects', 'create', '--name', 'other']);
    const other = await uriOf('--project', 'other');
    const [{ id }] = await platform.cliJson<[{ id: string }]>(['branches', 'list', '--project', 'other']);
    await assert.rejects(
      platform.psql(counts(`'dev'`), other),
      /branch "dev" does not exist in this project: specify one of main$/,
    );
    await assert.rejects(
      platform.psql(counts(`'${id}'`), main),
      /branch "br-.* does not exist in this project: specify one of main, dev$/,
    );
    await assert.rejects(platform.psql(counts(''), other), /main has no parent .*: specify another branch as base/);
  });

  test('branch_diff reports which argument is too long', async () => {
    const tooLong = /the name given as (branch|table) is too long: it has 200000 characters/;
    await assert.rejects(platform.psql(counts(`repeat('x', 200000)`), main), tooLong);
    await assert.rejects(platform.psql(rows(`'dev', repeat('x', 200000)`), main), tooLong);
  });

  test('only project owners can call branch_diff', async () => {
    await platform.psql(`CREATE ROLE ann LOGIN PASSWORD 'secret'`, main);
    const ann = Object.assign(new URL(main), { username: 'ann', password: 'secret' }).toString();
    const isRefused = ({ code, message, hint }: DatabaseError) =>
      code === '42501' && message.startsWith('permission denied') && hint!.includes('Connect as an owner');
    await assert.rejects(platform.psql(counts(`'dev'`), ann), isRefused);
    await platform.cli(['roles', 'create', 'bob', '--project', project]);
    const bob = await uriOf('main', '--role', 'bob', '--project', project);
    assert.equal(await platform.psql(counts(`'dev'`), bob), 'public|items|1|1|1');
  });

  test('a branch_diff call can be cancelled, and the next call succeeds', async () => {
    // Planning any query on the table `slow` blocks for an hour.
    await platform.psql(
      `CREATE TABLE pauses (seconds int);
       CREATE FUNCTION pause() RETURNS int
         LANGUAGE plpgsql IMMUTABLE AS 'BEGIN PERFORM pg_sleep(seconds) FROM public.pauses; RETURN 1; END';
       CREATE TABLE slow (id int);
       CREATE INDEX ON slow ((pause()));
       INSERT INTO slow VALUES (1);
       INSERT INTO pauses VALUES (3600)`,
      dev,
    );
    const client = await platform.connect(main);
    await client.query(`SET statement_timeout = '5s'`);
    await assert.rejects(client.query(counts(`'dev'`)), { code: '57014' });
    await client.query('SET statement_timeout = 0');
    await platform.psql('DELETE FROM pauses', dev);
    const { rows: found } = await client.query<{ table_name: string }>(counts(`'dev'`));
    assert.deepEqual(found.map((row) => row.table_name).sort(), ['items', 'pauses', 'slow']);
    await client.end();
  });

  test('a cancelled branch_diff_schema call that waits for a lock blocks no later call', async () => {
    const [locker, client] = await Promise.all([platform.connect(dev), platform.connect(main)]);
    await locker.query('BEGIN; LOCK TABLE items');
    await client.query(`SET statement_timeout = '5s'`);
    await assert.rejects(client.query(`SELECT * FROM neon_local_pg.branch_diff_schema('dev')`), { code: '57014' });
    await client.query('SET statement_timeout = 0');
    assert.equal((await client.query(rows(`'dev', 'items'`))).rowCount, 3);
    await Promise.all([locker.end(), client.end()]);
  });

  test('the branch_diff functions do not appear in dumps', async () => {
    const { stdout } = await platform.cli(['dump', 'main', '--project', project]);
    assert.match(stdout, /CREATE TABLE public.items/);
    assert.doesNotMatch(stdout, /neon_local_pg|branch_diff/);
  });

  test('old versions of the branch_diff functions are upgraded without becoming public', async () => {
    const admin = await connectAdmin();
    await admin.query(
      `CREATE OR REPLACE FUNCTION neon_local_pg.ask_platform(question jsonb) RETURNS jsonb
        LANGUAGE sql AS 'SELECT jsonb_build_array()';
       ALTER ROLE strata_owner SET strata.rights = 3`,
    );
    const earlier = await branchHere('earlier', admin);
    await assert.rejects(platform.psql(counts(`'nobody'`), earlier), /branch "nobody" does not exist/);
    const rights = `SELECT has_function_privilege('public', 'neon_local_pg.ask_platform(jsonb)', 'EXECUTE')`;
    assert.equal(await platform.psql(rights, earlier), 'f');
  });

  test('the branch_diff functions are added to branches that predate them', async () => {
    const admin = await connectAdmin();
    for (const name of ['ask_platform', 'branch_diff', 'branch_diff_rows', 'branch_diff_schema']) {
      const own = `FUNCTION neon_local_pg.${name}`;
      await admin.query(`ALTER EXTENSION plpgsql DROP ${own}; DROP ${own}`);
    }
    await admin.query('ALTER ROLE strata_owner SET strata.rights = 2');
    assert.equal(await platform.psql(counts(''), await branchHere('old', admin)), '');
  });
});
