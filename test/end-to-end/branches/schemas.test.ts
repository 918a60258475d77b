/** Tests reading a branch's current and past schema, and comparing two schemas. */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { TestPlatform } from '../../harness/platform.ts';

describe("a branch's current and past schemas can be dumped and compared", () => {
  let platform: TestPlatform;
  let project: string;
  let main: string;
  let dev: string;
  let lsn: string;

  before(async () => {
    platform = await TestPlatform.start();
    const [branch] = await platform.cliJson<{ id: string; project_id: string }[]>(['branches', 'list']);
    ({ id: main, project_id: project } = branch!);
    await platform.psql(`CREATE TABLE orders (id int PRIMARY KEY, note text DEFAULT E'\\\\restrict schema')`);
    ({ lsn } = await platform.cliJson<{ lsn: string }>(['branches', 'at']));
    const created = await platform.cliJson<{ branch: { id: string }; connection_uris: { connection_uri: string }[] }>([
      ...['branches', 'create', '--name', 'dev'],
    ]);
    dev = created.branch.id;
    await platform.psql('ALTER TABLE orders ADD paid boolean', created.connection_uris[0]!.connection_uri);
    // Create a function that would shadow Postgres' `set_config`. It raises an error if Strata ever calls it because of
    // an unsafe search path.
    await platform.psql(`CREATE FUNCTION public.set_config(text, name, boolean) RETURNS text LANGUAGE plpgsql
      AS $$ BEGIN RAISE EXCEPTION 'called by %', current_user; END $$`);
  });
  after(() => platform.destroy());

  async function get<T>(status: number, branch: string, path: string): Promise<T> {
    const answer = await platform.api('GET', `/projects/${project}/branches/${branch}/${path}`);
    assert.equal(answer.status, status, JSON.stringify(answer.body));
    return answer.body as T;
  }

  test('the schema is returned as deterministic SQL that recreates it', async () => {
    const { sql } = await get<{ sql: string }>(200, dev, 'schema?db_name=stratadb');
    assert.equal((await get<{ sql: string }>(200, dev, 'schema?db_name=stratadb')).sql, sql);
    await platform.psql('CREATE DATABASE again');
    const [own] = await platform
      .cliJson<{ connection_uri: string }[]>(['connection-string', '--database', 'again'])
      .then((answer) => [answer].flat());
    await platform.psql(sql, own!.connection_uri);
    const again = await get<{ sql: string }>(200, main, 'schema?db_name=again');
    assert.equal(again.sql, sql);
    await platform.psql('DROP DATABASE again');
    assert.match(
      (await get<{ sql: string }>(200, main, 'schema?db_name=stratadb')).sql,
      /CREATE FUNCTION public.set_config/,
    );
    await get(404, dev, 'schema?db_name=again');
    await get(404, dev, 'schema?db_name=template1');
  });

  test('a schema and its diff contain no passwords, because read-only keys can see them', async () => {
    const body = "CREATE SERVER kept FOREIGN DATA WRAPPER none OPTIONS (password 'kept');";
    await platform.psql(`CREATE EXTENSION postgres_fdw;
      CREATE SERVER "far' OPTIONS (" TYPE 'kept' FOREIGN DATA WRAPPER postgres_fdw OPTIONS (dbname 'kept',
        application_name ';');
      CREATE USER MAPPING FOR CURRENT_USER SERVER "far' OPTIONS (" OPTIONS (user 'kept',
        password E'secret'' \\\\\\n);\\n secret', sslpassword 'secret');
      CREATE FOREIGN TABLE remote (a text OPTIONS (column_name 'kept') DEFAULT 'kept') SERVER "far' OPTIONS (" OPTIONS
        (table_name 'kept');
      CREATE FUNCTION told() RETURNS text LANGUAGE sql AS $$ SELECT $a$;\n${body}$a$ $$`);
    await platform.psql(`CREATE SUBSCRIPTION "it's" CONNECTION 'password=''secret'' dbname=secret' PUBLICATION kept
      WITH (connect = false, slot_name = NONE)`);
    const { sql } = await get<{ sql: string }>(200, main, 'schema?db_name=stratadb');
    const { diff } = await get<{ diff: string }>(200, dev, 'compare_schema?db_name=stratadb');
    await platform.psql(`DROP SUBSCRIPTION "it's"; DROP EXTENSION postgres_fdw CASCADE; DROP FUNCTION told`);
    for (const text of [sql, diff]) {
      assert.doesNotMatch(text, /secret/);
      assert.match(text, /password '__OPTION_PASSWORD__'/);
      assert.equal(text.match(/'kept'/g)!.length, 7);
      assert(text.includes(body));
    }
  });

  test('current and past tables are described as JSON', async () => {
    await platform.psql(`CREATE SCHEMA shop; CREATE TYPE shop.size AS ENUM ('s', 'm');
      CREATE TABLE shop.lines ("Line" int, item int UNIQUE, size shop.size, cents numeric(9, 2) NOT NULL,
        euros numeric GENERATED ALWAYS AS (cents / 100) STORED,
        PRIMARY KEY (item, "Line"), CONSTRAINT of_order FOREIGN KEY (item) REFERENCES orders)`);
    const path = 'schema?db_name=stratadb&format=json';
    const column = (name: string, type: string, nullable: boolean, generated = false) => ({
      ...{ name, type, nullable, generated },
    });
    const orders = {
      schema: 'public',
      name: 'orders',
      columns: [column('id', 'integer', false), column('note', 'text', true)],
      constraints: [{ type: 'primary_key', name: 'orders_pkey', columns: ['id'] }],
    };
    const lines = {
      schema: 'shop',
      name: 'lines',
      columns: [
        column('Line', 'integer', false),
        column('item', 'integer', false),
        column('size', 'shop.size', true),
        column('cents', 'numeric(9,2)', false),
        column('euros', 'numeric', true, true),
      ],
      constraints: [
        { type: 'primary_key', name: 'lines_pkey', columns: ['item', 'Line'] },
        { type: 'unique', name: 'lines_item_key', columns: ['item'] },
        {
          ...{ type: 'foreign_key', name: 'of_order', columns: ['item'] },
          referenced_table: { schema: 'public', table: 'orders', columns: ['id'] },
        },
      ],
    };
    assert.deepEqual(await get(200, main, path), { json: { tables: [orders, lines] } });
    assert.deepEqual(await get(200, main, `${path}&lsn=${lsn}`), { json: { tables: [orders] } });
    await platform.psql('DROP SCHEMA shop CASCADE');
  });

  test("a branch's schema is compared with its parent's, and with its own past schema", async () => {
    const { diff } = await get<{ diff: string }>(200, dev, `compare_schema?db_name=stratadb&base_lsn=${lsn}`);
    assert.match(diff, /^--- a\/stratadb\n\+\+\+ b\/stratadb\n@@ /);
    assert.deepEqual(
      diff.split('\n').filter((line) => /^[+-] /.test(line)),
      [
        `-    note text DEFAULT '\\restrict schema'::text`,
        `+    note text DEFAULT '\\restrict schema'::text,`,
        '+    paid boolean',
      ],
    );
    const before = await get<{ diff: string }>(200, dev, `compare_schema?db_name=stratadb&lsn=${lsn}&base_lsn=${lsn}`);
    assert.equal(before.diff, '');
    const branches = await platform.cliJson<{ name: string }[]>(['branches', 'list']);
    assert.deepEqual(
      branches.map(({ name }) => name),
      ['main', 'dev'],
      'nothing is left of the past',
    );
  });

  test('a schema diff can compare a branch with its branch point or with any other branch', async () => {
    const uri = (name: string): Promise<string> =>
      platform
        .cliJson<{ connection_uri: string }[]>(['connection-string', name])
        .then((answer) => [answer].flat()[0]!.connection_uri);
    // The two new tables get the same OID, one on each branch. The diff must not mistake that for a rename.
    await platform.psql('CREATE TABLE ours (n int)');
    await platform.psql('CREATE TABLE theirs (n int); ALTER TABLE orders RENAME note TO remark', await uri('dev'));
    interface Difference {
      readonly knows_renames: boolean;
      readonly databases: readonly { readonly objects: readonly Record<string, unknown>[] }[];
    }
    const told = ({ databases: [database] }: Difference) =>
      database!.objects.flatMap(({ change, kind, name, former_name: former = '' }) =>
        kind === 'table' || kind === 'column'
          ? [`${change as string} ${name as string} ${former as string}`.trim()]
          : [],
      );
    const since = await get<Difference>(200, dev, 'compare_objects');
    const own = ['added paid', 'renamed remark note'];
    assert.deepEqual(told(since), [...own, 'added theirs', 'added n']);
    const other = await get<Difference>(200, dev, `compare_objects?base_branch_id=${main}&db_name=stratadb`);
    assert.deepEqual(told(other), [...own, 'removed ours', 'removed n', 'added theirs', 'added n']);
    assert(since.knows_renames && other.knows_renames);

    await platform.cli(['branches', 'create', 'apart', '--schema-only']);
    await platform.psql('ALTER TABLE ours RENAME TO others', await uri('apart'));
    const { stdout: text } = await platform.cli(['branches', 'schema-diff', 'apart', 'main', '--by-object']);
    assert.match(text, /^added +table +public\.others/m);
    assert.match(text, /^removed +table +public\.ours/m);
    assert.match(text, /no common history/);
    await get(404, dev, 'compare_objects?db_name=nowhere');
  });
});
