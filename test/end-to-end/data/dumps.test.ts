/**
 * Tests the components of `strata import` and `strata dump` against plain servers: connection strings parsed as libpq
 * does, pg_dump on a session that Strata opens, and restores of every dump format. A restored database must dump
 * identically to the original.
 */
import assert from 'node:assert/strict';
import { execFile, execFileSync } from 'node:child_process';
import { cpSync, createWriteStream, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { pipeline } from 'node:stream/promises';
import { after, before, describe, test } from 'node:test';
import { promisify } from 'node:util';
import { zstdCompressSync } from 'node:zlib';
import type { Client } from 'pg';
import { freePort } from '../../../src/base/net/free-port.ts';
import { runPgDump } from '../../../src/pg-tools/pg-dump/pg-dump.ts';
import { openFileSource } from '../../../src/pg-tools/restore/file-source.ts';
import { restore } from '../../../src/pg-tools/restore/restore.ts';
import { readScript } from '../../../src/pg-tools/restore/sql-script.ts';
import { withDefaults } from '../../../src/pg-tools/source/connection-defaults.ts';
import { readConnectionString } from '../../../src/pg-tools/source/connection-string.ts';
import { openSessions } from '../../../src/pg-tools/source/source-session.ts';
import { DEBIAN_BIN_DIR, noDebianPostgres, noPsql } from '../../clients/programs.ts';
import { contentsOf, VanillaPostgres } from '../../harness/vanilla.ts';

const run = promisify(execFile);
const PG_DUMP_15 = join(DEBIAN_BIN_DIR, 'pg_dump');
const OWN = { major: 19 };
const PASSWORD = 'p@ss/w#rd%';
const CONTENT = `
  CREATE EXTENSION hstore;
  CREATE SCHEMA "my schema";
  CREATE TYPE mood AS ENUM ('so', 'la');
  CREATE TABLE items (id serial PRIMARY KEY, body text, price money DEFAULT '1.50', at timestamptz DEFAULT now(),
    mood mood, h hstore);
  INSERT INTO items (body, mood, h) SELECT md5(i::text), 'so', 'a=>1' FROM generate_series(1, 2000) AS i;
  CREATE TABLE "my schema"."odd; -- name" (a text, b bytea);
  INSERT INTO "my schema"."odd; -- name" VALUES (E'x\\ty\\n\\\\.\\nz', '\\x00ff5c2e'), (NULL, NULL), ('', ''),
    ('\\.', NULL), ('äöü ☃', NULL), (repeat('long', 250000), NULL);
  CREATE TABLE parts (id int, d date) PARTITION BY RANGE (d);
  CREATE TABLE parts_1 PARTITION OF parts FOR VALUES FROM ('2026-01-01') TO ('2027-01-01');
  INSERT INTO parts SELECT i, '2026-06-01' FROM generate_series(1, 100) AS i;
  CREATE VIEW recent AS SELECT * FROM items WHERE id > 10;
  CREATE MATERIALIZED VIEW counts AS SELECT count(*) FROM items;
  CREATE FUNCTION one(a int) RETURNS int LANGUAGE sql BEGIN ATOMIC SELECT CASE WHEN a > 0 THEN 1 END; END;
  CREATE PROCEDURE "my schema".work() LANGUAGE plpgsql AS $x$ BEGIN PERFORM ';'; END $x$;
  CREATE RULE no_delete AS ON DELETE TO parts DO INSTEAD (SELECT 1; SELECT 2);
  COMMENT ON TABLE items IS 'it''s; one';
  SELECT lo_from_bytea(90001, convert_to(repeat('large', 100000), 'UTF8')), lo_create(90002), lo_create(90003);
  COMMENT ON LARGE OBJECT 90001 IS 'big';
  CREATE ROLE reader;
  GRANT SELECT ON items TO reader;
  GRANT SELECT ON LARGE OBJECT 90002 TO reader;
  GRANT SELECT ON LARGE OBJECT 90003 TO reader`;

describe('a restored dump equals its source database, or the restore fails', () => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-dumps-'));
  const server = new VanillaPostgres(17);
  let port: number;

  const file = (name: string) => join(directory, name);
  const open = (database: string) => async (): Promise<Client> => server.connect(database, 'postgres', undefined, port);
  /** Dumps a database to the file `name`, with the bundled pg_dump or the one at `path`. */
  const dump = async (name: string, options: readonly string[], path?: string, database = 'shop'): Promise<void> => {
    const program = path === undefined ? OWN : { major: 17, path };
    const session = { database, open: open(database), environment: process.env };
    await pipeline(runPgDump({ program, options, session }), createWriteStream(file(name)));
  };
  /** Returns a database's schema as SQL, without the `\restrict` lines that differ between dumps. */
  const schemaOf = async (database: string): Promise<string> => {
    await dump('schema.sql', ['--schema-only'], undefined, database);
    return readFileSync(file('schema.sql'), 'utf8').replace(/^\\(?:un)?restrict .*$/gm, '');
  };

  before(async () => {
    port = await freePort();
    await server.initdb();
    server.write('pg_hba.conf', 'local all all trust\nhost all all 127.0.0.1/32 scram-sha-256\n');
    await server.start({ listen_addresses: '127.0.0.1', port: String(port), fsync: 'off' });
    const admin = await open('postgres')();
    await admin.query(`CREATE ROLE "me@work" SUPERUSER LOGIN PASSWORD '${PASSWORD}'`);
    await admin.query('CREATE DATABASE shop');
    await (await open('shop')()).query(CONTENT);
  });
  after(async () => {
    await server[Symbol.asyncDispose]();
    rmSync(directory, { recursive: true, force: true });
  });

  test('a dump in any format is restored completely', async () => {
    await dump('script.sql', []);
    await dump('created.sql', ['--create', '--inserts']);
    await dump('custom.dump', ['--format=custom']);
    await dump('plain-custom.dump', ['--format=custom', '--compress=0']);
    execFileSync('gzip', ['--keep', file('script.sql'), file('custom.dump')]);
    const script = readFileSync(file('script.sql'), 'utf8');
    writeFileSync(file('powershell.sql'), `\ufeff${script.replaceAll('\n', '\r\n')}`, 'utf16le');
    const names = [
      'script.sql',
      'created.sql',
      'custom.dump',
      'plain-custom.dump',
      'script.sql.gz',
      'custom.dump.gz',
      'powershell.sql',
    ];
    const admin = await open('postgres')();
    const [schema, contents] = [await schemaOf('shop'), await contentsOf(await open('shop')())];
    assert.equal(contents['public.items']?.startsWith('2000 '), true);
    for (const name of names) {
      const source = await openFileSource(file(name));
      assert.equal(source.major, 17, name);
      await admin.query('DROP DATABASE IF EXISTS copy WITH (FORCE)');
      await admin.query('CREATE DATABASE copy TEMPLATE template0');
      const client = await open('copy')();
      const restored = await restore(client, readScript(source.script('UTF8')), () => {});
      assert.deepEqual(restored.errors, [], name);
      assert.equal(restored.rowCount, 2_106, name);
      assert.deepEqual(await contentsOf(client), contents, name);
      assert.equal(await schemaOf('copy'), schema, name);
    }
  });

  test(
    'archives from an installed pg_dump are restored as its pg_restore would',
    { skip: noDebianPostgres },
    async () => {
      await using old = new VanillaPostgres(15);
      await old.initdb();
      await old.start({ fsync: 'off' });
      const shop = await old.connect();
      await shop.query(CONTENT);
      const contents = await contentsOf(shop);
      const connection = ['--host', old.socketDir, '--username', 'postgres', 'postgres'];
      await run(PG_DUMP_15, ['-Fd', '-f', file('folder'), ...connection]);
      await run(PG_DUMP_15, ['-Fd', '-Z0', '-f', file('plain-folder'), ...connection]);
      await run(PG_DUMP_15, ['-Ft', '-f', file('dump.tar'), ...connection]);
      await run(PG_DUMP_15, ['-Fc', '-f', file('old.dump'), ...connection]);
      execFileSync('gzip', ['--keep', file('dump.tar')]);
      execFileSync('tar', ['-C', directory, '-czf', file('packed.tgz'), 'folder']);
      for (const name of [
        'folder',
        'plain-folder',
        'folder/toc.dat',
        'dump.tar',
        'old.dump',
        'dump.tar.gz',
        'packed.tgz',
      ]) {
        const source = await openFileSource(file(name));
        assert.deepEqual([source.major, source.tables], [15, 3], name);
        await shop.query('DROP DATABASE IF EXISTS copy WITH (FORCE)');
        await shop.query('CREATE DATABASE copy TEMPLATE template0');
        const client = await old.connect('copy');
        assert.deepEqual((await restore(client, readScript(source.script('UTF8')), () => {})).errors, [], name);
        assert.deepEqual(await contentsOf(client), contents, name);
      }
      // Imitate a zstd directory dump of pg_dump 16 and later, in which an empty large object is an empty file.
      cpSync(file('plain-folder'), file('zstd-folder'), { recursive: true });
      for (const name of readdirSync(file('zstd-folder')).filter((each) => each.startsWith('blob_'))) {
        const path = file(`zstd-folder/${name}`);
        const bytes = readFileSync(path);
        writeFileSync(`${path}.zst`, bytes.length === 0 ? bytes : zstdCompressSync(bytes));
        rmSync(path);
      }
      assert.equal((await openFileSource(file('zstd-folder'))).bytes > 1_000_000, true);
      for (const name of readdirSync(file('plain-folder')).filter((each) => /^\d+\.dat$/.test(each))) {
        const path = file(`plain-folder/${name}`);
        const whole = readFileSync(path);
        writeFileSync(path, whole.subarray(0, whole.indexOf('\n') + 1));
        await assert.rejects(openFileSource(file('plain-folder')), /unexpected end of file in the data of/, name);
        writeFileSync(path, whole);
      }
    },
  );

  /** Restores the file into a new database, as the non-superuser `role` if one is given. */
  const restoreFile = async (name: string, role?: string) => {
    const source = await openFileSource(file(name));
    const admin = await open('postgres')();
    await admin.query('DROP DATABASE IF EXISTS copy WITH (FORCE)');
    await admin.query(`CREATE DATABASE copy TEMPLATE template0 OWNER ${role ?? 'postgres'}`);
    await admin.end();
    const client = await open('copy')();
    if (role !== undefined) await client.query(`SET ROLE ${role}`);
    return { client, ...(await restore(client, readScript(source.script('UTF8')), () => {})) };
  };
  const edit = (from: string, to: string, change: (text: string) => string): void =>
    writeFileSync(file(to), change(readFileSync(file(from), 'utf8')));
  const withoutComments = (text: string): string => text.replace(/^--.*\n/gm, '');

  test('a SQL dump restores the same with common options, without comments and with CRLF', async () => {
    const admin = await open('postgres')();
    await admin.query('CREATE DATABASE small');
    await admin.query("CREATE ROLE plain; ALTER DATABASE small SET work_mem = '5MB'");
    const small = await open('small')();
    await small.query(`CREATE SCHEMA app;
      CREATE TABLE app.shops (id serial PRIMARY KEY, note text);
      CREATE TABLE bills (id serial PRIMARY KEY, shop int REFERENCES app.shops);
      CREATE VIEW app.totals AS SELECT s.*, count(*) FROM app.shops s JOIN bills ON shop = s.id GROUP BY s.id;
      INSERT INTO app.shops (note) VALUES (E'two\\nlines'), (E'own\\r\\nreturn'),
        ('-- PostgreSQL database dump complete');
      INSERT INTO bills (shop) VALUES (1), (2);
      SELECT lo_from_bytea(90004, 'large');
      ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO reader;
      CREATE FUNCTION internal(int) RETURNS int LANGUAGE internal AS 'int4abs';
      ANALYZE`);
    const contents = await contentsOf(small);
    const changes: Record<string, (text: string) => string> = {
      'as written': (text) => text,
      'without comments, CRLF': (text) => withoutComments(text).replaceAll('\n', '\r\n'),
      'in a transaction, CR CRLF': (text) => `BEGIN;\n${text}COMMIT;\n`.replaceAll('\n', '\r\r\n'),
    };
    for (const options of [
      ['--clean', '--column-inserts', '--quote-all-identifiers'],
      ['--clean', '--if-exists', '--statistics'],
      ['--create', '--clean', '--rows-per-insert=2', '--on-conflict-do-nothing'],
    ]) {
      await dump('options.sql', options, undefined, 'small');
      for (const [how, change] of Object.entries(changes)) {
        const what = `${options.join(' ')}, ${how}`;
        edit('options.sql', 'edited.sql', change);
        const { client, errors, tableCount, owners } = await restoreFile('edited.sql', 'plain');
        assert.deepEqual(await contentsOf(client), contents, what);
        assert.deepEqual([tableCount, owners.includes('postgres')], [2, true], what);
        const expected = [
          ...(options.includes('--create') ? ['not applied, because the target database is named copy'] : []),
          'permission denied for language internal',
          'permission denied to change default privileges',
        ];
        assert.deepEqual(
          errors.map(({ message }) => message),
          expected,
          what,
        );
      }
    }
  });

  test('the bundled pg_dump rejects the tar format, and names the formats it supports', async () => {
    await assert.rejects(dump('own.tar', ['-Ft'], undefined, 'small'), /writes only plain and custom format/);
  });

  test('dump and restore omit the internal column option pg_attver', async () => {
    const small = await open('small')();
    await small.query('ALTER TABLE bills ALTER shop SET (n_distinct = 5)');
    const options =
      "SELECT attoptions::text FROM pg_attribute WHERE attrelid = 'public.bills'::regclass AND attnum = 2";
    assert.match((await small.query(options)).rows[0].attoptions, /pg_attver=/);
    assert.deepEqual((await schemaOf('small')).match(/SET \(.*/g), ['SET (n_distinct=5);']);
    // Add the internal column option `pg_attver` to the dump, as an older pg_dump writes it.
    edit('schema.sql', 'edited.sql', (text) =>
      text.replace(/(.*)SET \(n_distinct=5\);/, '$1SET (pg_attver=7, n_distinct=5);\n$1SET (pg_attver=7);'),
    );
    const { client, errors } = await restoreFile('edited.sql');
    assert.deepEqual(errors, []);
    assert.match((await client.query(options)).rows[0].attoptions, /^\{pg_attver=\d\d+,n_distinct=5\}$/);
  });

  test('an owner who is not a superuser restores data that was dumped with --disable-triggers', async () => {
    const small = await open('small')();
    await small.query('GRANT SET ON PARAMETER session_replication_role TO plain');
    await dump('schema.sql', ['--schema-only'], undefined, 'small');
    await dump('data.sql', ['--data-only', '--disable-triggers'], undefined, 'small');
    const trigger = `CREATE FUNCTION public.fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''fired''; END';
      CREATE TRIGGER fail BEFORE INSERT ON public.bills EXECUTE FUNCTION public.fail();
      ALTER TABLE public.bills ENABLE ALWAYS TRIGGER fail;`;
    edit('schema.sql', 'edited.sql', (text) => text + trigger + readFileSync(file('data.sql'), 'utf8'));
    const { client } = await restoreFile('edited.sql', 'plain');
    assert.deepEqual(await contentsOf(client), await contentsOf(small));
    await assert.rejects(client.query('INSERT INTO public.bills VALUES (9, 1)'), /fired/);
    await assert.rejects(client.query('DELETE FROM app.shops'), /violates foreign key/);
  });

  test('importing a SQL script that would lose rows fails with the cause', async () => {
    await dump('small.sql', [], undefined, 'small');
    await dump('data.sql', ['--data-only'], undefined, 'small');
    const cutAt = (mark: string) => (text: string) => text.slice(0, text.lastIndexOf(mark));
    const bare = (text: string): string => withoutComments(text).replace(/^\\(?:un)?restrict .*\n/gm, '');
    for (const [change, reason] of [
      [(text: string) => cutAt('COPY public.bills')(text).replaceAll('\n', '\r\n'), /the final line "-- Postgre/],
      [(text: string) => withoutComments(cutAt('COPY public.bills')(text)), /the final line "\\unrestrict"/],
      [(text: string) => cutAt('(id);')(bare(text)), /unexpected end of file in the statement at line \d+/],
      [(text: string) => cutAt('COPY public.bills')(text) + text, /another dump starts at line \d+/],
      [(text: string) => `${text}BEGIN; DELETE FROM public.bills;`, /ends inside a transaction/],
      [(text: string) => `${text}INSERT INTO public.bills VALUES (9, 9);`, /TABLE DATA public.bills: .* foreign key/],
      [(text: string) => `${text}CREATE TABLE public.more AS TABLE missing;`, /relation "missing" does not exist/],
      [(text: string) => text.replaceAll('\n', '\r'), /has CR line endings/],
    ] as const) {
      edit('small.sql', 'edited.sql', change);
      await assert.rejects(restoreFile('edited.sql'), reason);
    }
    await assert.rejects(restoreFile('data.sql'), /does not exist; the dump has only data/);
    const script = readFileSync(file('small.sql'));
    const frames = [script.subarray(0, 1000), script.subarray(1000)].map((part) => zstdCompressSync(part));
    writeFileSync(file('two.zst'), Buffer.concat(frames));
    await restoreFile('two.zst');
    writeFileSync(file('more.zst'), Buffer.concat([...frames, script]));
    await assert.rejects(restoreFile('more.zst'), /followed by other data/);
  });

  test('a truncated, empty or multi-database dump is rejected with the reason', async () => {
    await dump('whole.sql', []);
    await dump('whole.dump', ['--format=custom']);
    const cut = (name: string, from: string, share: number): void => {
      const bytes = readFileSync(file(from));
      writeFileSync(file(name), bytes.subarray(0, Math.floor(bytes.length * share)));
    };
    execFileSync('gzip', ['--keep', file('whole.sql')]);
    cut('cut.sql', 'whole.sql', 0.5);
    cut('cut-late.sql', 'whole.sql', 0.999);
    cut('cut.dump', 'whole.dump', 0.5);
    cut('cut.gz', 'whole.sql.gz', 0.5);
    writeFileSync(file('empty.sql'), '');
    writeFileSync(file('comment.sql'), '-- nothing\n');
    writeFileSync(file('all.sql'), '--\n-- PostgreSQL database cluster dump\n--\n');
    await dump('upgrade.sql', ['--binary-upgrade', '--schema-only'], undefined, 'small');
    writeFileSync(file('mysql.sql'), '-- MySQL dump 10.13\n');
    writeFileSync(file('program.sql'), 'SELECT 1;\n\\! touch /tmp/x\n');
    writeFileSync(file('image.png'), Buffer.from('89504e470d0a1a0a0000000d', 'hex'));
    for (const [name, reason] of [
      ['cut.sql', /is incomplete/],
      ['cut-late.sql', /is incomplete: the final line .* is missing/],
      ['cut.dump', /is incomplete: unexpected end of file/],
      ['cut.gz', /corrupt or incomplete/],
      ['empty.sql', /is empty/],
      ['comment.sql', /has no statements/],
      ['all.sql', /of a whole cluster \(pg_dumpall\): dump each database/],
      ['upgrade.sql', /was made with --binary-upgrade/],
      ['mysql.sql', /is a MySQL dump/],
      ['program.sql', /line 2 of the dump has the psql command \\!,/],
      ['image.png', /neither an SQL script nor a pg_dump archive/],
      ['missing.sql', /neither an existing file nor a connection string/],
      ['.', /is not a dump: a pg_dump directory contains toc\.dat/],
    ] as const) {
      await assert.rejects(openFileSource(file(name)), reason, name);
    }
  });

  test('connection strings connect to the same server and database as in psql', { skip: noPsql }, async () => {
    const password = encodeURIComponent(PASSWORD);
    const sql =
      `SELECT concat_ws(' ', current_user, current_database(), inet_server_port(), ` +
      `current_setting('application_name'), current_setting('geqo'))`;
    const environment = { ...process.env, PGPASSWORD: PASSWORD, PGAPPNAME: 'shown' };
    const ours = async (text: string): Promise<unknown> => {
      const parameters = withDefaults(readConnectionString(text), environment);
      return openSessions(parameters, { environment, pgDump: undefined }).ask(parameters['dbname'] ?? '', sql);
    };
    for (const text of [
      `postgresql://me%40work:${password}@127.0.0.1:${port}/shop`,
      `postgres://127.0.0.1:${port}/shop?user=me%40work&password=${password}&application_name=x%20y`,
      `postgresql://me%40work@127.0.0.1:1,127.0.0.1:${port}/shop?options=-c%20geqo%3Doff`,
      `postgresql://me%40work@/shop?host=${encodeURIComponent(server.socketDir)}&port=${port}`,
      `host=127.0.0.1 port=${port} user=me@work password='${PASSWORD}' dbname = shop sslmode=prefer`,
      `hostaddr=127.0.0.1 port=${port} user='me\\@work' dbname=shop options='-c geqo=off' ` +
        'target_session_attrs=read-write',
    ]) {
      const { stdout } = await run('psql', ['-XAtc', sql, '-d', text], { env: environment });
      assert.equal(await ours(text), stdout.trim(), text);
    }
    const there = await ours(`postgresql://me%40work@127.0.0.1:${port}/shop`);
    for (const text of [
      `postgresql://me@work:${PASSWORD}@127.0.0.1:${port}/shop?schema=public`,
      `jdbc:postgresql://127.0.0.1:${port}/shop?user=me%40work&password=${password}&ssl=false`,
      `postgresql+psycopg2://me%40work:${password}@127.0.0.1:${port}/shop`,
      `Host=127.0.0.1;Port=${port};Username=me@work;Password=${PASSWORD};Database=shop`,
      `PGPASSWORD='${PASSWORD}' psql -h 127.0.0.1 -p ${port} -U me@work shop`,
      `DATABASE_URL="postgresql://me%40work:${password}@127.0.0.1:${port}/shop"`,
    ]) {
      assert.equal(await ours(text), there, text);
    }
    await assert.rejects(ours(`postgresql://me%40work:wrong@127.0.0.1:${port}/shop`), /password authentication failed/);
    await assert.rejects(ours(`postgresql://me%40work@127.0.0.1:${port}/shop?sslmode=require`), /does not support SSL/);
  });
});
