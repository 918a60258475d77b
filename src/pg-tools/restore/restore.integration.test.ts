/** Restores scripts with psql and with the import, on a stock server, and compares the databases. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { promisify } from 'node:util';
import type { Client } from 'pg';
import { noPsql } from '../../../test/clients/programs.ts';
import { contentsOf, VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import { recreateForImport } from '../database-locale.ts';
import { openFileSource } from './file-source.ts';
import { restore } from './restore.ts';
import { readScript } from './sql-script.ts';

const TABLE = 'CREATE TABLE item (id int); INSERT INTO item VALUES (1);';
const dumpOf = (body: string): string => `--\n-- PostgreSQL database dump\n--\n\nSET statement_timeout = 0;
SELECT pg_catalog.set_config('search_path', '', false);\nSET check_function_bodies = false;\n${body}
--\n-- PostgreSQL database dump complete\n--\n`;
const OWNERS = `SELECT relnamespace::regnamespace::text, relname, relowner::regrole::text, nspowner::regrole::text AS o
  FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace WHERE pg_class.oid > 16383 AND nspname !~ '^pg_' ORDER BY 1, 2`;

const SCRIPTS: Readonly<Record<string, string>> = {
  Adminer: `-- Adminer 5 PostgreSQL dump\n\nCREATE DATABASE "My shop";\n\\connect "My shop";\n
    DROP TABLE IF EXISTS "item";;\nCREATE TABLE "public"."item" ("id" integer) WITH (oids = false);\n
    CREATE FUNCTION "f" () RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.id = -NEW.id; RETURN NEW; END';;
    DELIMITER ;;\n\nCREATE TRIGGER "t" BEFORE INSERT ON "item" FOR EACH ROW EXECUTE FUNCTION f();;\n\nDELIMITER ;\n
    INSERT INTO "item" ("id") VALUES\n(1),\t(2);\n\n-- 2026-01-01 10:00:00 UTC`,
  DBeaver: `-- DROP SCHEMA public;\nCREATE SCHEMA public AUTHORIZATION pg_database_owner;
    CREATE SCHEMA sales AUTHORIZATION app;\nCREATE TABLE sales.item (\n\tid serial4 NOT NULL\n);\n-- Permissions
    ALTER TABLE sales.item OWNER TO app;\nGRANT ALL ON TABLE sales.item TO app;\nINSERT INTO sales.item (id) VALUES\n\t (1);`,
  pgAdmin: `CREATE DATABASE "Other"\r\n    WITH\r\n    ENCODING = 'UTF8';\r\nCOMMENT ON DATABASE "Other"\r\n    IS 'x';\r
    BEGIN;\r\nCREATE TABLE IF NOT EXISTS item\r\n(id int)\r\nTABLESPACE pg_default;\r
    ALTER TABLE IF EXISTS item\r\n    OWNER to App;\r\nEND;\r\nALTER TABLE item RENAME TO goods;`,
  'a database that another one prepares': `\\c postgres\nSELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE datname = 'voilà';\ndrop  database if exists voilà;\ncreate\ndatabase Voilà;\n\\c voilà; postgres;\n${TABLE}`,
  'a connection string': `CREATE DATABASE "a=b";\n\\c -reuse-previous=on "dbname='a=b'" \\\\ ${TABLE}`,
  'a new connection': `CREATE DATABASE shop;\n\\c shop\nCREATE SCHEMA a; CREATE SCHEMA b; SET search_path = a;
    SET DateStyle = dmy; CREATE TEMP TABLE item (); ALTER DATABASE shop SET search_path = b;\n\\c -\n${TABLE}
    CREATE TABLE day AS SELECT '01/02/2020'::date - '2020-01-01' AS n;`,
  variables: String.raw`\set name 'it''s\x41\101 ' à
    \set table item \set n 2
    CREATE TABLE :"table" AS SELECT :'name'::text AS a, (ARRAY[1, 2, 3])[1: :n] AS b, ':n' AS c, :{?n} AS d;
    \unset n
    INSERT INTO item (d) VALUES (:{?n});`,
  'commands within statements': String.raw`CREATE TABLE item (id int, note text) \g
    INSERT INTO item
    \echo half
    VALUES (1, E'a\'
    \echo no command') \; INSERT INTO item VALUES (2);
    INSERT INTO item VALUES (3) \r
    \dt+
    COPY item(id)FROM stdin; INSERT INTO item SELECT max(id) + 1 FROM item;
4
\.
    \copy item from stdin csv
6,"x"
\.
    INSERT INTO item VALUES (7) \quit
    INSERT INTO item VALUES (8);`,
  'messages before a dump': `Password: \npg_dump: warning: made up\n${dumpOf('CREATE TABLE public.item AS SELECT 1;')}`,
  'a dump with a path': dumpOf(`CREATE SCHEMA a;\nSET search_path = a, pg_catalog;\n${TABLE}`),
};

describe('a script', { skip: noPsql }, () => {
  const server = new VanillaPostgres(15);
  const file = join(server.socketDir, 'script.sql');
  let admin: Client;
  const connect = async <T>(database: string, use: (client: Client) => Promise<T>): Promise<T> => {
    const client = await server.connect(database);
    return use(client).finally(() => client.end());
  };
  const stateOf = (database: string) =>
    connect(database, async (client) => [await contentsOf(client), (await client.query(OWNERS)).rows]);
  const startWith = async (database: string): Promise<void> => {
    const { rows } = await admin.query<{ name: string }>('SELECT datname AS name FROM pg_database WHERE oid > 16383');
    for (const { name } of rows) await admin.query(`DROP DATABASE ${quoteName(name)} WITH (FORCE)`);
    await admin.query(`CREATE DATABASE ${quoteName(database)}`);
  };
  const open = (script: string) => (writeFileSync(file, script), openFileSource(file));
  const run = async (script: string, database = 'start') => {
    const source = await open(script);
    await startWith(database);
    return connect(database, (client) => restore(client, readScript(source.script('UTF8')), () => {}, true));
  };

  before(async () => {
    await server.initdb(['--encoding=UTF8', '--locale=C']);
    await server.start({ fsync: 'off' });
    admin = await server.connect();
    await admin.query('CREATE ROLE app');
  });
  after(() => server[Symbol.asyncDispose]());

  for (const [name, script] of Object.entries(SCRIPTS)) {
    test(`is restored as by psql: ${name}`, async () => {
      const { database = 'start' } = await open(script);
      await startWith('start');
      const connection = ['-h', server.socketDir, '-p', '5432', '-U', 'postgres', '-d', 'start'];
      await promisify(execFile)('psql', ['-Xq', ...connection, '-f', file]);
      const expected = await stateOf(database);
      assert.notDeepEqual(expected[0], {});
      await run(script, database);
      assert.deepEqual(await stateOf(database), expected);
    });
  }

  test('has its omissions reported', async () => {
    const messages = async (script: string) => (await run(script)).errors.map(({ message }) => message).join('\n');
    assert.match(
      await messages(SCRIPTS['pgAdmin']!),
      /not applied[^]*not created, because the script does not connect/,
    );
    assert.equal(await messages(`Password: can't\n${dumpOf('')}`), `"Password: can't" is not SQL`);
    assert.deepEqual((await run('CREATE SCHEMA a AUTHORIZATION gone; CREATE TABLE a.t ()')).owners, ['gone']);
    await run(SCRIPTS['a new connection']!);
    assert.deepEqual(Object.keys((await stateOf('start'))[0]!), ['b.day', 'b.item']);
  });

  test('that cannot be restored fails with its cause', async () => {
    for (const [script, cause] of [
      [`${TABLE}\n/* a\n b */\nCREATE TABEL t ();`, /syntax error at or near "TABEL" \(line 4\)/],
      [`${TABLE}\nINSERT INTO item VALUES ('x');`, /invalid input syntax.* \(lines 1 to 2\)/],
      [`${TABLE}\n/* open\nDROP TABLE item;`, /at line 2, in an unclosed comment/],
      ["\\set x `id`\nSELECT :'x';", /a psql variable has no value/],
      [
        'COPY item FROM stdn\n1\t\\N\n\\.',
        /line 2 .* \\N outside quotes, in the statement "COPY item FROM stdn" at line 1/,
      ],
      [`\\set AUTOCOMMIT off\n${TABLE} ROLLBACK;`, /rolls back an implicit transaction/],
      ["CREATE TABLE t (); COPY t FROM '/nowhere/1.dat';", /reads a file of its server/],
      [
        `CREATE TABLE t (id int PRIMARY KEY REFERENCES t); ALTER TABLE t OWNER TO app;
          SET ROLE app; ALTER TABLE t DISABLE TRIGGER ALL;`,
        /write TRIGGER USER/,
      ],
      [`\\c shop\r${TABLE}`, /CR line endings/],
      [`\\c a\n${TABLE}\n\\c b\n${TABLE}`, /several databases \(a, b\)/],
    ] as const) {
      await assert.rejects(run(script), cause);
    }
  });

  test('from pg_dump runs functions with the search path of a login', async () => {
    const body = `CREATE SCHEMA a;
      CREATE FUNCTION public.twice(n int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 2 * n';
      CREATE FUNCTION public.f(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN twice(n); END';
      CREATE FUNCTION public.g(n int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT twice(n)';
      CREATE TABLE public.t (n int, m int GENERATED ALWAYS AS (public.f(n)) STORED);
      COPY public.t (n) FROM stdin;\n1\n\\.\nCREATE UNIQUE INDEX i ON public.t (public.g(n));
      CREATE MATERIALIZED VIEW public.v AS SELECT public.f(2), current_setting('search_path') WITH NO DATA;
      REFRESH MATERIALIZED VIEW public.v;
      CREATE TABLE public.path AS SELECT current_setting('search_path') AS path;`;
    for (const script of [dumpOf(body), `BEGIN;\n${dumpOf(body)}COMMIT;`]) {
      assert.deepEqual((await run(script)).errors, []);
      const { rows } = await connect('start', (client) => client.query('SELECT m, f, path FROM t, v, path'));
      assert.deepEqual(rows, [{ m: 2, f: 4, path: '' }]);
    }
    await assert.rejects(
      run(dumpOf(body.replace('public.twice', 'a.twice'))),
      /in function f\(integer\).*SET search_path/,
    );
    await assert.rejects(run(dumpOf(body.replace('SELECT twice', 'SELECT missing'))), /CREATE UNIQUE INDEX/);
  });

  test('gives its database the locale that it names, or has a substitution reported', async () => {
    for (const [options, made, isSubstituted] of [
      ["WITH TEMPLATE = template0 ENCODING = 'LATIN1' LOCALE_PROVIDER = libc LOCALE = 'C'", 'LATIN1 libc', false],
      ["LOCALE_PROVIDER = icu LOCALE = 'C' ICU_LOCALE = 'sv_SE'", 'UTF8 icu', false],
      ["\n  ENCODING = 'UTF8'\n  LC_COLLATE = 'English_United States.1252'", 'UTF8 icu', true],
    ] as const) {
      const { form } = await open(`CREATE DATABASE shop ${options};\n\\c shop\n${TABLE}`);
      await startWith('shop');
      const result = await recreateForImport(form!, { name: 'shop', connect });
      assert.deepEqual(
        [`${result.made.encoding} ${result.made.provider}`, 'substitution' in result],
        [made, isSubstituted],
      );
    }
    assert.equal((await open(`CREATE DATABASE shop ENCODING 'UTF8';\n\\c shop\n${TABLE}`)).form, undefined);
  });
});
