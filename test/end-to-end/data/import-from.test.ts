/**
 * Tests `strata import --from` and `strata dump` with these sources: a plain server with superuser-only objects, a
 * read-only server, a branch and a file.
 */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { freePort } from '../../../src/base/net/free-port.ts';
import { slow } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { contentsOf, VanillaPostgres } from '../../harness/vanilla.ts';

const SECRET = 'source-secret';

interface Imported {
  readonly project_id: string;
  readonly pg_version: number;
  readonly connection_uri: string;
  readonly tables: number;
  readonly rows: number;
  readonly bytes: number;
  readonly not_restored: readonly { kind: string; name: string; message: string }[];
  readonly notes: readonly string[];
}

describe('strata import --from creates a project from a running server or a dump', () => {
  let platform: TestPlatform;
  let server: VanillaPostgres;
  let port: number;

  const uri = (database: string, password = SECRET) =>
    `postgresql://postgres:${password}@127.0.0.1:${port}/${database}`;
  const projects = async () => (await platform.cliJson<{ id: string; name: string }[]>(['projects', 'list'])).length;

  before(async () => {
    platform = await TestPlatform.start({ args: ['--pg-version', '17'] });
    server = new VanillaPostgres(15);
    port = await freePort();
    await server.initdb();
    const start = { listen_addresses: '127.0.0.1', port: String(port), fsync: 'off' };
    server.write('pg_hba.conf', 'local all all trust\nhost all all 127.0.0.1/32 scram-sha-256\n');
    await server.start({ ...start, port: String(port) });
    const admin = await server.connect('postgres', 'postgres', undefined, port);
    await admin.query(`ALTER ROLE postgres PASSWORD '${SECRET}'; CREATE ROLE app; CREATE ROLE other`);
    await admin.query('CREATE DATABASE shop');
    await admin.query('CREATE DATABASE broken');
    const shop = await server.connect('shop', 'postgres', undefined, port);
    await shop.query(`
      CREATE EXTENSION pg_trgm;
      CREATE EXTENSION hstore;
      CREATE EXTENSION pageinspect;
      CREATE TABLE items (id serial PRIMARY KEY, body text, attributes hstore);
      INSERT INTO items (body, attributes) SELECT md5(i::text), hstore('n', i::text) FROM generate_series(1,
        20000) AS i;
      CREATE INDEX ON items USING gin (body gin_trgm_ops);
      CREATE TABLE lines (item int REFERENCES items, n int GENERATED ALWAYS AS IDENTITY);
      INSERT INTO lines (item) SELECT 1 + i % 20000 FROM generate_series(1, 5000) AS i;
      ALTER TABLE lines OWNER TO other;
      GRANT SELECT ON items TO app;
      CREATE MATERIALIZED VIEW counts AS SELECT count(*) FROM lines;
      CREATE FUNCTION no_ddl() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN END $$;
      CREATE EVENT TRIGGER watch ON ddl_command_end EXECUTE FUNCTION no_ddl();
      CREATE PUBLICATION everything FOR ALL TABLES;
      SELECT lo_from_bytea(0, convert_to(repeat('large', 10000), 'UTF8'))`);
  });
  after(async () => {
    await platform?.destroy();
    await server?.[Symbol.asyncDispose]();
  });

  test('a server is imported as a project, and objects that need a superuser are listed', async () => {
    const imported = await platform.cliJson<Imported>([
      'import',
      '--from',
      uri('shop'),
      '--name',
      'shop',
      '--no-roles',
    ]);
    assert.equal(imported.pg_version, 15, 'the server’s own major');
    assert.deepEqual([imported.tables, imported.rows], [2, 25_000]);
    assert.ok(imported.bytes > 1_000_000);
    assert.deepEqual([...new Set(imported.not_restored.map(({ kind, name }) => `${kind} ${name}`))].sort(), [
      'ACL TABLE items',
      'COMMENT EXTENSION pageinspect',
      'EXTENSION pageinspect',
    ]);
    assert.match(
      imported.notes.join('\n'),
      /all objects are now owned by stratadb_owner; in the source they were owned by other, postgres/,
    );
    assert.equal(new URL(imported.connection_uri).pathname, '/shop');
    const source = await server.connect('shop', 'postgres', undefined, port);
    const client = await platform.connect(imported.connection_uri);
    assert.deepEqual(await contentsOf(client), await contentsOf(source));
    await client.query("INSERT INTO items (body) VALUES ('goes on'); SELECT * FROM items WHERE body LIKE '%abc%'");
    await client.end();
    assert.match((await platform.cli(['projects', 'list'])).stdout, /shop/);
  });

  test("another project's branch can be imported into an existing empty branch", async () => {
    const source = (await platform.cliJson<{ id: string; name: string }[]>(['projects', 'list'])).find(
      ({ name }) => name === 'shop',
    )!;
    const from = (await platform.cli(['connection-string', '--project', source.id])).stdout.trim();
    const created = await platform.cliJson<{ project: { id: string }; connection_uris: { connection_uri: string }[] }>([
      ...['projects', 'create', '--name', 'copy', '--pg-version', '16'],
    ]);
    const into = ['--project', created.project.id, '--branch', 'main'];
    const imported = await platform.cliJson<Imported>(['import', '--from', from, ...into]);
    assert.equal(imported.project_id, created.project.id);
    assert.deepEqual(imported.not_restored, []);
    const [there, here] = [await platform.connect(from), await platform.connect(imported.connection_uri)];
    assert.deepEqual(await contentsOf(here), await contentsOf(there));
    await assert.rejects(
      platform.cli(['import', '--from', from, ...into]),
      /database "stratadb" is not empty \(.*items.*\): choose another .*--into-nonempty/,
    );
    await here.query(
      'DROP SCHEMA public CASCADE; CREATE SCHEMA public; SELECT lo_unlink(oid) FROM pg_largeobject_metadata',
    );
    await here.query('CREATE TABLE mine (n int)');
    await platform.cli(['import', '--from', from, ...into, '--into-nonempty']);
    const { 'public.mine': mine, ...rest } = await contentsOf(here);
    assert.equal(mine, '0 0');
    assert.deepEqual(rest, await contentsOf(there));
    await there.end();
    await here.end();
  });

  test('an import that loses data fails, removes the project and leaves the source intact', async () => {
    const count = await projects();
    const broken = await server.connect('broken', 'postgres', undefined, port);
    // Create a table whose rows cannot be restored. Its check constraint needs the rows of `z_limits`, which the dump
    // restores later.
    await broken.query(`CREATE TABLE z_limits (n int);
      INSERT INTO z_limits VALUES (1000);
      CREATE FUNCTION checked(n int) RETURNS boolean LANGUAGE sql AS 'SELECT $1 <= max(l.n) FROM public.z_limits AS l';
      CREATE TABLE t (n int CHECK (checked(n) IS TRUE));
      INSERT INTO t SELECT generate_series(1, 1000)`);
    const args = ['import', '--from', uri('broken')];
    await assert.rejects(platform.cli(args), (error: Error) => {
      assert.match(error.message, /could not restore TABLE DATA t: .*; the new project was removed/);
      assert.doesNotMatch(error.message.replace(/^Command failed.*$/m, ''), new RegExp(SECRET));
      return true;
    });
    await waitUntil(async () => (await projects()) === count, 'the project is gone');
    await assert.rejects(platform.cli([...args, '--keep', '--name', 'kept']), /project \S+ was kept/);
    assert.equal(await projects(), count + 1);
    assert.equal((await broken.query('SELECT count(*) FROM t')).rows[0].count, '1000');
  });

  test('invalid import sources and options are rejected with a hint', async () => {
    const refused = (reason: RegExp, ...args: string[]) => assert.rejects(platform.cli(['import', ...args]), reason);
    await refused(/neither an existing file nor a connection string such as/, '--from', 'nonsense');
    await refused(/must begin with postgresql:\/\//, '--from', 'mysql://x');
    await refused(/cannot be used together/, '--from', uri('shop'), '--pgdata', '/tmp');
    await refused(/--pg-version requires --from/, '--pgdata', '/tmp', '--pg-version', '17');
    await refused(
      /could not read from the source server: .*password authentication failed/,
      '--from',
      uri('shop', 'wrong'),
    );
    await refused(/database "nowhere" does not exist/, '--from', uri('nowhere'));
    await refused(
      /invalid --pg-dump .*: expected the path of pg_dump/,
      '--from',
      uri('shop'),
      '--pg-dump',
      '/etc/passwd',
    );
    await refused(
      /names no database.*\n.*\n.*\nbroken .*\nshop .*\n[^]*--from 'postgresql:\/\/postgres:<password>@127.0.0.1:\d+\/shop'/,
      '--from',
      uri(''),
    );
    const count = await projects();
    const file = join(platform.dataDir, 'cut.sql');
    writeFileSync(file, '-- PostgreSQL database dump\n\nCREATE TABLE t ();\n');
    await refused(/is incomplete/, '--from', file);
    assert.equal(await projects(), count);
  });

  test('a read-only server of another version can be imported, directly and through dumps', slow(), async () => {
    await using newer = new VanillaPostgres(18);
    await newer.initdb();
    await newer.start({ default_transaction_read_only: 'on', fsync: 'off' });
    const admin = await newer.connect();
    await admin.query('SET default_transaction_read_only = off');
    await admin.query('CREATE DATABASE books');
    await admin.query('ALTER DATABASE books SET default_transaction_read_only = on');
    const books = await newer.connect('books');
    await books.query('SET default_transaction_read_only = off');
    await books.query('CREATE TABLE books AS SELECT i AS id FROM generate_series(1, 1000) AS i');
    const host = encodeURIComponent(newer.socketDir);
    const imported = await platform.cliJson<Imported>([
      'import',
      '--from',
      `postgresql://postgres@/?host=${host}`,
      '--name',
      'books',
    ]);
    assert.deepEqual([imported.pg_version, imported.rows, imported.not_restored], [18, 1000, []]);
    assert.match(imported.notes.join('\n'), /names no database: imported books, the only database/);
    const client = await platform.connect(imported.connection_uri);
    assert.deepEqual((await client.query('SHOW default_transaction_read_only')).rows, [
      { default_transaction_read_only: 'on' },
    ]);
    const contents = await contentsOf(client);
    await client.end();

    const file = join(platform.dataDir, 'books.dump');
    const project = ['--project', imported.project_id];
    await platform.cli(['dump', 'main', ...project, '--file', file, '--', '--format=custom']);
    const again = await platform.cliJson<Imported>(['import', '--from', file, '--name', 'again']);
    assert.deepEqual([again.pg_version, again.rows, again.not_restored], [18, 1000, []]);
    const copy = await platform.connect(again.connection_uri);
    assert.deepEqual(await contentsOf(copy), contents);
    const { rows } = await copy.query<{ now: string }>('SELECT now()::text');
    await copy.query('INSERT INTO books VALUES (0)');
    await copy.end();
    const then = ['dump', '--project', again.project_id, '--at', rows[0]!.now];
    assert.doesNotMatch((await platform.cli(then)).stdout, /^0$/m);
    assert.match((await platform.cli(['dump', '--project', again.project_id])).stdout, /^1000\n0$/m);
  });

  test("no password appears in any process's arguments or in any log", async () => {
    const executable = join(import.meta.dirname, '../../../bin/strata');
    const child = spawn(executable, ['import', '--from', uri('shop'), '--name', 'watched'], {
      env: { ...process.env, STRATA_DATA_DIR: platform.dataDir },
      stdio: 'ignore',
    });
    const commandLines = new Set<string>();
    const ended = new Promise<number | null>((done) => child.once('exit', done));
    let isOver = false;
    void ended.then(() => (isOver = true));
    await waitUntil(() => readCommandLine(child.pid!).startsWith('strata import'), 'its title is overwritten');
    await waitUntil(
      () => {
        for (const pid of childrenOf(child.pid!)) commandLines.add(readCommandLine(pid));
        commandLines.add(readCommandLine(child.pid!));
        return isOver;
      },
      'the import ends',
      120_000,
    );
    assert.equal(await ended, 0);
    const all = [...commandLines].join('\n');
    assert.match(all, /pg_dump|wasm-program/);
    assert.ok(!all.includes(SECRET), all);
    const passwords = [SECRET, decodeURIComponent(new URL(platform.connectionString).password)];
    for (const password of passwords) assert.ok(!platform.logs().includes(password));
  });
});

function readCommandLine(pid: number): string {
  try {
    return readFileSync(`/proc/${pid}/cmdline`, 'utf8').replaceAll('\0', ' ').trim();
  } catch {
    return '';
  }
}

function childrenOf(pid: number): number[] {
  try {
    return readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').trim().split(/\s+/).filter(Boolean).map(Number);
  } catch {
    return [];
  }
}
