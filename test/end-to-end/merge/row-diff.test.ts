/**
 * Tests `strata branches diff`. Reading only the written pages must find the same rows as a full comparison, and the
 * generated SQL must turn one branch into the other.
 */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { randomInt } from 'node:crypto';
import { after, before, test } from 'node:test';
import { promisify } from 'node:util';
import * as fc from 'fast-check';
import { noPsql } from '../../clients/programs.ts';
import { rounds, slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';

interface Table {
  readonly schema_name: string;
  readonly name: string;
  readonly inserted_rows: number;
  readonly updated_rows: number;
  readonly deleted_rows: number;
  readonly read_whole?: string;
  readonly notes: readonly string[];
  readonly rows: readonly object[];
}
interface Difference {
  readonly databases: readonly { readonly tables: readonly Table[]; readonly notes: readonly string[] }[];
}

const SCHEMA = `
  CREATE TABLE items (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text, price numeric,
    twice numeric GENERATED ALWAYS AS (price * 2) STORED);
  INSERT INTO items (name, price) SELECT 'item ' || i, i FROM generate_series(1, 5000) AS i;
  CREATE TABLE customers (id int PRIMARY KEY, email text UNIQUE);
  CREATE TABLE orders (id int PRIMARY KEY, customer int NOT NULL REFERENCES customers ON DELETE CASCADE, total money);
  INSERT INTO customers SELECT i, i || '@example.com' FROM generate_series(1, 100) AS i;
  INSERT INTO orders SELECT i, i % 100 + 1, i FROM generate_series(1, 300) AS i;
  CREATE TABLE tree (id int PRIMARY KEY, parent int REFERENCES tree);
  CREATE TABLE log (line text, at timestamptz, what json);
  INSERT INTO log SELECT 'same', '2026-01-01', '{"a": 1}' FROM generate_series(1, 5);
  CREATE TABLE "We;ird ""T" ("a b" bytea PRIMARY KEY, "$1" text[], pause interval, number float8);
  INSERT INTO "We;ird ""T" VALUES ('\\x00ff', '{"x,y",NULL}', '1 day 02:03', 0.1);
  CREATE TABLE parted (id int, region text, PRIMARY KEY (id, region)) PARTITION BY LIST (region);
  CREATE TABLE parted_eu PARTITION OF parted FOR VALUES IN ('eu');
  CREATE TABLE parted_us (region text NOT NULL, id int NOT NULL);
  ALTER TABLE parted ATTACH PARTITION parted_us FOR VALUES IN ('us');
  INSERT INTO parted SELECT i, CASE WHEN i % 2 = 0 THEN 'eu' ELSE 'us' END FROM generate_series(1, 100) AS i;
  CREATE TABLE rewritten (id int PRIMARY KEY, text text);
  INSERT INTO rewritten SELECT i, 'row ' || i FROM generate_series(1, 1000) AS i;
  CREATE TABLE tickets (code text PRIMARY KEY, number int GENERATED ALWAYS AS IDENTITY, seat text UNIQUE, customer int
    REFERENCES customers DEFERRABLE INITIALLY DEFERRED);
  INSERT INTO tickets (code, seat, customer) VALUES ('a', '1A', 1), ('b', '1B', 2), ('c', '1C', 3);
  CREATE TABLE codes (id int PRIMARY KEY, code text UNIQUE);
  CREATE TABLE coded (id int PRIMARY KEY, code text REFERENCES codes (code) ON UPDATE CASCADE);
  INSERT INTO codes VALUES (1, 'a'), (2, 'b');
  INSERT INTO coded VALUES (1, 'a'), (2, 'b');
  CREATE TABLE stays (room int4range, during daterange, guest text, PRIMARY KEY (room, during));
  INSERT INTO stays VALUES ('[1,2)', '[2026-01-01,2026-02-01)', 'Ann');`;

const CHANGES = `
  INSERT INTO items (name, price) VALUES ('it''s \\ new' || E'\\r\\n-- line', NULL);
  UPDATE items SET price = 1.0 WHERE id = 1;
  UPDATE items SET name = NULL WHERE id = 2500;
  DELETE FROM items WHERE id = 5000;
  INSERT INTO customers VALUES (1000, 'new@example.com');
  UPDATE orders SET customer = 1000 WHERE customer = 7;
  DELETE FROM customers WHERE id = 7;
  DELETE FROM customers WHERE id = 8;
  INSERT INTO tree VALUES (1, NULL), (3, 1), (2, 3);
  DELETE FROM log WHERE ctid IN (SELECT ctid FROM log LIMIT 2);
  INSERT INTO log VALUES (NULL, NULL, NULL), (NULL, NULL, NULL), ('', 'infinity', '{}');
  UPDATE "We;ird ""T" SET "$1" = '{"\\"","\\\\"}', number = 'NaN';
  DELETE FROM tickets WHERE code IN ('a', 'b');
  INSERT INTO tickets (code, seat, customer) VALUES ('a', '1A', 1000), ('d', '1B', 1000);
  UPDATE tickets SET number = DEFAULT, customer = NULL WHERE code = 'c';
  UPDATE codes SET code = 'c' WHERE id = 1;
  UPDATE codes SET code = 'a' WHERE id = 2;
  UPDATE coded SET code = 'a' WHERE id = 1;
  UPDATE stays SET during = '[2026-01-01,2026-01-15)';
  UPDATE parted SET region = 'us' WHERE id = 2;
  VACUUM FULL rewritten;
  UPDATE rewritten SET text = 'other' WHERE id = 500;`;

let platform: TestPlatform;
before(async () => {
  platform = await TestPlatform.start();
  await platform.psql(SCHEMA);
});
after(() => platform.destroy());

const branchUri = async (name: string): Promise<string> =>
  (await platform.cli(['connection-string', name])).stdout.trim();
const create = (...args: string[]) => platform.cli(['branches', 'create', '--name', ...args]);
const diff = async (...args: string[]): Promise<readonly Table[]> =>
  (await platform.cliJson<Difference>(['branches', 'diff', ...args])).databases[0]!.tables;
const counts = (tables: readonly Table[]) =>
  Object.fromEntries(
    tables.map((table) => [table.name, [table.inserted_rows, table.updated_rows, table.deleted_rows]]),
  );

async function runAll(sql: string, uri: string): Promise<void> {
  // Send one statement at a time, because VACUUM cannot run in a transaction.
  for (const statement of sql.split(/;\n/)) await platform.psql(statement, uri);
}

test(
  "diff lists a branch's changed rows, and writes SQL that applies them to the parent",
  { skip: noPsql },
  async () => {
    await create('dev');
    assert.equal((await platform.cli(['branches', 'diff', 'dev'])).stdout.trim(), 'the rows are the same');
    await runAll(CHANGES, await branchUri('dev'));
    const tables = await diff('dev', '--rows');
    assert.deepEqual(counts(tables), {
      coded: [0, 1, 0],
      codes: [0, 2, 0],
      customers: [1, 0, 2],
      items: [1, 2, 1],
      log: [3, 0, 2],
      orders: [0, 3, 3],
      parted: [1, 0, 1],
      rewritten: [0, 1, 0],
      stays: [1, 0, 1],
      tickets: [1, 2, 1],
      tree: [3, 0, 0],
      'We;ird "T': [0, 1, 0],
    });
    assert.deepEqual(
      tables.filter((table) => table.read_whole !== undefined).map(({ name }) => name),
      ['rewritten'],
    );
    const items = tables.find(({ name }) => name === 'items')!.rows;
    assert(
      items.some((row) => JSON.stringify(row).includes('"before":{"id":"1","name":"item 1","price":"1"}')),
      JSON.stringify(items),
    );

    await create('copy', '--parent', 'main');
    const { stdout: sql } = await platform.cli(['branches', 'diff', 'dev', 'copy', '--sql']);
    const applied = promisify(execFile)('psql', ['-X', '-v', 'ON_ERROR_STOP=1', await branchUri('copy')]);
    applied.child.stdin!.end(sql);
    await applied;
    assert.equal((await platform.cli(['branches', 'diff', 'dev', 'copy'])).stdout.trim(), 'the rows are the same');
    assert.equal((await platform.cli(['branches', 'diff', 'copy', 'dev'])).stdout.trim(), 'the rows are the same');
    assert.deepEqual(counts(await diff('copy', 'main')), counts(await diff('dev')));
  },
);

test('diff finds rows written before the branch point and committed after it', async () => {
  const writer = await platform.connect();
  await writer.query('BEGIN');
  await writer.query("INSERT INTO customers VALUES (2000, 'open@example.com')");
  await writer.query('DELETE FROM tree');
  const other = await platform.connect();
  await other.query("BEGIN; INSERT INTO customers VALUES (2001, 'prepared@example.com'); PREPARE TRANSACTION 'open'");
  await create('early');
  await writer.query('COMMIT');
  await other.query("ROLLBACK PREPARED 'open'");
  await Promise.all([writer, other].map((client) => client.end()));
  assert.deepEqual(counts(await diff('main', 'early')), { customers: [1, 0, 0] });
  assert.deepEqual(counts(await diff('early', 'main')), { customers: [0, 0, 1] });
  // The branch `early` has inherited its parent's prepared transaction, and can commit it independently.
  await platform.psql("COMMIT PREPARED 'open'", await branchUri('early'));
  assert.deepEqual(counts(await diff('early')), { customers: [1, 0, 0] });
});

test('diff finds rows of a transaction prepared before a suspend and committed after it', async () => {
  await platform.psql(
    "BEGIN; INSERT INTO customers VALUES (3000, 'asleep@example.com'); PREPARE TRANSACTION 'asleep'",
    await branchUri('main'),
  );
  const endpoints = await platform.cliJson<readonly { id: string; branch_id: string }[]>(['endpoints', 'list']);
  const branches = await platform.cliJson<readonly { id: string; name: string }[]>(['branches', 'list']);
  const { id } = branches.find(({ name }) => name === 'main')!;
  await platform.cli(['endpoints', 'suspend', endpoints.find((each) => each.branch_id === id)!.id]);
  await create('late');
  await platform.psql("ROLLBACK PREPARED 'asleep'", await branchUri('late'));
  await platform.psql("COMMIT PREPARED 'asleep'", await branchUri('main'));
  assert.deepEqual(counts(await diff('main', 'late')), { customers: [1, 0, 0] });
  assert.deepEqual(counts(await diff('late', 'main')), { customers: [0, 0, 1] });
});

test('diff finds deleted rows whose pages VACUUM has truncated', async () => {
  await create('cut');
  await runAll('DELETE FROM items WHERE id > 1000;\nVACUUM items', await branchUri('cut'));
  const gone = Number(await platform.psql('SELECT count(*) FROM items WHERE id > 1000'));
  assert.deepEqual(counts(await diff('cut')), { items: [0, 0, gone] });
  assert.deepEqual(counts(await diff('main', 'cut')), { items: [gone, 0, 0] });
});

test('diff reads only the pages of changed rows, not the whole table', async () => {
  const pagesRead = async (): Promise<number> => {
    const headers = { authorization: `Bearer ${platform.apiKey}` };
    const text = await (await fetch(`http://127.0.0.1:${platform.httpPort}/metrics`, { headers })).text();
    return Number(/^strata_pages_read_total\S* (\d+)$/m.exec(text)![1]);
  };
  await create('large');
  const uri = await branchUri('large');
  await runAll(
    `CREATE TABLE large (id int PRIMARY KEY, price int, filler char(500)) WITH (fillfactor = 50);
     INSERT INTO large SELECT i, i, '' FROM generate_series(1, 21000) AS i;
     VACUUM ANALYZE large`,
    uri,
  );
  const pages = Number(await platform.psql(`SELECT relpages FROM pg_class WHERE relname = 'large'`, uri));
  await create('larger', '--parent', 'large');
  await platform.psql('UPDATE large SET price = 0 WHERE id <= 2100 AND id % 2 = 0', await branchUri('larger'));
  // Suspend the endpoint. A running compute would prefetch its parent's pages, which would count as pages that the diff
  // read.
  await platform.cli(['endpoints', 'suspend', 'larger']);
  const before = await pagesRead();
  assert.deepEqual(counts(await diff('larger')), { large: [0, 1050, 0] });
  const read = (await pagesRead()) - before;
  assert(read < pages, `${read} pages were read for two sides of a table that has ${pages}`);
});

test('diff reports schema differences, and compares the columns that both branches have', async () => {
  await create('other');
  const uri = await branchUri('other');
  await runAll(
    `ALTER TABLE customers RENAME TO clients;
  ALTER TABLE clients RENAME email TO address;
  UPDATE clients SET address = 'x' WHERE id = 1;
  ALTER TABLE orders ADD COLUMN note text DEFAULT 'none';
  CREATE TABLE tags (id int PRIMARY KEY);
  INSERT INTO tags VALUES (1), (2);
  DROP TABLE tree;
  CREATE UNLOGGED TABLE fast (n int)`,
    uri,
  );
  const { databases } = await platform.cliJson<Difference>(['branches', 'diff', 'other', '--rows', '1']);
  const { tables, notes } = databases[0]!;
  assert.deepEqual(counts(tables), { customers: [0, 1, 0], orders: [0, 0, 0], tags: [2, 0, 0] });
  assert.deepEqual(tables.find(({ name }) => name === 'customers')!.notes, [
    'column email was renamed to address',
    'the table was renamed to "public"."clients"',
  ]);
  assert.match(notes.join('\n'), /"public"."tree": the table was dropped\n.*public.fast: unlogged table/);
});

test('diff rejects invalid arguments with a hint', async () => {
  const refused = (args: string[], message: RegExp) =>
    assert.rejects(platform.cli(['branches', 'diff', ...args]), message);
  await create('rejected');
  await refused(['main'], /main has no parent to compare with: specify --from/);
  await refused(['main', '--sql'], /main has no parent to compare with: specify --from/);
  await refused(['rejected', '--table', 'nothing'], /table \\?"nothing\\?" does not exist/);
  await refused(['rejected', '--database', 'nothing'], /database \\?"nothing\\?" does not exist/);
  await refused(['rejected', '--sql', '--table', 'nothing'], /table \\?"nothing\\?" does not exist/);
  await refused(['rejected', '--sql', '--database', 'nothing'], /database \\?"nothing\\?" does not exist/);
  await refused(['rejected', '--rows', 'many'], /--rows "many" is not a number/);
});

const RUNS = {
  seed: Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31)),
  numRuns: rounds(0, 3),
};

/**
 * The statements from which the test builds random sequences of changes to compare. `$` is replaced by a random number.
 */
const STATEMENTS = [
  'INSERT INTO random SELECT $ * 7 + i, md5($::text) FROM generate_series(1, 5) AS i ON CONFLICT DO NOTHING',
  "UPDATE random SET text = text || '+' WHERE id % 50 = $",
  'UPDATE random SET text = text WHERE id % 50 = $',
  'UPDATE random SET id = -id - 10000 WHERE id = $ * 9',
  'DELETE FROM random WHERE id % 61 = $',
  'SELECT FROM random WHERE id % 50 = $ FOR UPDATE',
  "INSERT INTO keyless SELECT 'line ' || $ % 3 FROM generate_series(1, 2)",
  'DELETE FROM keyless WHERE ctid = (SELECT min(ctid) FROM keyless)',
  'BEGIN; DELETE FROM random WHERE id % 10 = $ % 10; ROLLBACK',
  'BEGIN; SAVEPOINT a; DELETE FROM random WHERE id % 3 = 0; ROLLBACK TO a; UPDATE random SET text = NULL ' +
    'WHERE id = $; COMMIT',
  'VACUUM random',
  'VACUUM FREEZE random, keyless',
  'VACUUM FULL random',
  'TRUNCATE keyless',
];

test(`diff agrees with a full comparison on random histories (seed ${RUNS.seed})`, slow(), async () => {
  const statement = fc
    .record({ kind: fc.constantFrom(...STATEMENTS), n: fc.nat(49) })
    .map(({ kind, n }) => kind.replaceAll('$', String(n)));
  // A random history has three parts. `before` has statements on `main` before the branch point. `open` has statements
  // whose transaction is still open at the branch point, each with whether it commits. `after` has later statements on
  // either branch.
  const history = fc.record({
    before: fc.array(statement, { maxLength: 5 }),
    open: fc.array(
      fc.tuple(
        statement.filter((text) => !/VACUUM|BEGIN|TRUNCATE/.test(text)),
        fc.boolean(),
      ),
      { maxLength: 1 },
    ),
    after: fc.array(fc.tuple(fc.boolean(), statement), { maxLength: 8 }),
  });
  const main = await branchUri('main');
  let count = 0;
  const rowsOf = async (uri: string, table: string): Promise<string[]> =>
    (await platform.psql(`SELECT * FROM ${table}`, uri)).split('\n').filter((row) => row !== '');
  await fc.assert(
    fc.property(history, async ({ before: early, open, after: late }) => {
      await platform.psql(
        `DROP TABLE IF EXISTS random, keyless; CREATE TABLE random (id int PRIMARY KEY, text text);
          CREATE TABLE keyless (line text);
         INSERT INTO random SELECT i, 'row ' || i FROM generate_series(1, 3000) AS i; INSERT INTO keyless
           SELECT 'line ' || i % 3 FROM generate_series(1, 9) AS i`,
        main,
      );
      for (const text of early) await platform.psql(text, main);
      const name = `random-${count++}`;
      const writers = await Promise.all(open.map(() => platform.connect(main)));
      for (const [index, [text]] of open.entries()) await writers[index]!.query(`BEGIN; ${text}`);
      await create(name);
      for (const [index, [, commits]] of open.entries()) await writers[index]!.query(commits ? 'COMMIT' : 'ROLLBACK');
      await Promise.all(writers.map((writer) => writer.end()));
      const other = await branchUri(name);
      for (const [isMain, text] of late) await platform.psql(text, isMain ? main : other);

      const found = counts(await diff(name, 'main'));
      const [mainRows, otherRows] = [new Map<string, string>(), new Map<string, string>()];
      for (const [rows, uri] of [[mainRows, main] as const, [otherRows, other] as const]) {
        for (const row of await rowsOf(uri, 'random')) rows.set(row.slice(0, row.indexOf('|')), row);
      }
      const inserted = [...otherRows.keys()].filter((id) => !mainRows.has(id)).length;
      const deleted = [...mainRows.keys()].filter((id) => !otherRows.has(id)).length;
      const updated = [...otherRows].filter(([id, row]) => mainRows.has(id) && mainRows.get(id) !== row).length;
      assert.deepEqual(found['random'] ?? [0, 0, 0], [inserted, updated, deleted]);
      const left = await rowsOf(main, 'keyless');
      const added = (await rowsOf(other, 'keyless')).filter((row) => {
        const at = left.indexOf(row);
        if (at >= 0) left.splice(at, 1);
        return at < 0;
      });
      assert.deepEqual(found['keyless'] ?? [0, 0, 0], [added.length, 0, left.length]);

      const { stdout: sql } = await platform.cli(['branches', 'diff', name, 'main', '--sql']);
      await platform.psql(sql, main);
      assert.deepEqual((await rowsOf(main, 'random')).sort(), [...otherRows.values()].sort());
      await platform.cli(['branches', 'delete', name, '--now', '--yes']);
    }),
    { ...RUNS, endOnFailure: true },
  );
});
