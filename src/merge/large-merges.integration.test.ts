/** Tests merges whose rows exceed the limits of each buffer, on three databases of a stock Postgres. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { Client } from 'pg';
import { isSlowRun, scaled } from '../../test/extent.ts';
import { VanillaPostgres } from '../../test/harness/vanilla.ts';
import type { MergeOutcome, RowChange, RowMerge } from '../api/row-comparison.ts';
import { connectionOf } from '../pg-tools/raw-query.ts';

/** The default suite divides the merge's limits on rows by this number, and the sizes of the largest tables too. */
const SHRINK = isSlowRun ? 1 : 10;
const LIMITS = {
  READ_AHEAD: 200_000,
  SCANNED: 50_000,
  WANTED: 200_000,
  CHUNK: 25_000,
  SORTED: 500_000,
  CONFLICT: 100_000,
  CHECKED: 25_000,
};
if (!isSlowRun) {
  for (const [name, count] of Object.entries(LIMITS))
    process.env[`STRATA_TEST_MERGE_${name}_COUNT`] = String(count / SHRINK);
}
const ROW_BYTES = 400_000;
process.env.STRATA_TEST_ROW_BYTES = String(ROW_BYTES);
if (!isSlowRun) process.env.STRATA_TEST_MERGE_BATCH_BYTES = '1000000';
const { compareDatabases } = await import('./diff/compare-databases.ts');
const { mergeDatabases } = await import('./merge-databases.ts');

let postgres: VanillaPostgres;
before(async () => {
  postgres = new VanillaPostgres(17);
  await postgres.initdb();
  await postgres.start({ fsync: 'off', jit: 'off' });
});
after(() => postgres[Symbol.asyncDispose]());

async function run(database: string, text: string): Promise<unknown> {
  const client = await postgres.connect(database);
  return [await client.query({ text, rowMode: 'array' }).finally(() => client.end())].flat().at(-1)!.rows;
}

async function prepare(sides: Readonly<Record<'base' | 'theirs' | 'ours', string>>): Promise<void> {
  for (const [name, sql] of Object.entries(sides)) {
    await run('template1', `DROP DATABASE IF EXISTS ${name}`);
    await run('template1', `CREATE DATABASE ${name} TEMPLATE ${name === 'base' ? 'template0' : 'base'}`);
    await run(name, `${sql}; ANALYZE`);
  }
}

/** The most bytes that Postgres has sent in response to one statement of the last merge. */
let responseBytesMax = 0;

async function openCounted(name: string): Promise<Client> {
  const client = await postgres.connect(name);
  const connection = connectionOf(client);
  let bytes = 0;
  connection.on('dataRow', ({ length }: { length: number }) => {
    responseBytesMax = Math.max(responseBytesMax, (bytes += length));
  });
  connection.on('readyForQuery', () => (bytes = 0));
  return client;
}

async function merge(options: Partial<RowMerge> = {}, isPreview = false): Promise<MergeOutcome> {
  responseBytesMax = 0;
  const side = (name: string) => ({ databases: ['all'], open: () => openCounted(name) });
  const terms = { database: 'all', comparison: { changed: 'unknown', isBase: true }, isTargetOfBase: true };
  const merged = { ...terms, settled: new Map(), rules: new Map(), base: side('base'), theirs: side('theirs') };
  const end = { isPreview, willCommit: () => {} };
  return (await mergeDatabases(side('ours'), [{ ...merged, ...options }], end))[0]!;
}

async function diff(abbreviates: boolean, table?: string): Promise<RowChange[]> {
  const side = (name: string) => ({ databases: ['all'], open: () => postgres.connect(name) });
  const changes: RowChange[] = [];
  const reader = { database() {}, table() {}, sequence() {}, change: (each: RowChange) => void changes.push(each) };
  await compareDatabases(
    side('base'),
    side('theirs'),
    { changed: 'unknown', isBase: true, abbreviates, table },
    reader,
  );
  return changes;
}

async function assertSame(...tables: string[]): Promise<void> {
  for (const table of tables) {
    const sum = `SELECT count(*), sum(hashtextextended(t::text, 0)) FROM ${table} AS t`;
    assert.deepEqual(await run('ours', sum), await run('theirs', sum), table);
  }
}

test('a merge applies more changes than any buffer holds, with and without a key', scaled(), async () => {
  // The swapped values must span several batches of writes, whose size is the same in both runs.
  const seatCount = isSlowRun ? 30_000 : 6000;
  await prepare({
    base: `CREATE TABLE prices (id int PRIMARY KEY, price int); CREATE TABLE log (line text);
      CREATE TABLE seats (id int PRIMARY KEY, place int UNIQUE);
      INSERT INTO prices SELECT i, i FROM generate_series(1, ${120_000 / SHRINK}) AS i;
      INSERT INTO log SELECT 'line ' || i / 2 FROM generate_series(1, ${420_000 / SHRINK}) AS i WHERE i % 4 < 2;
      INSERT INTO seats SELECT i, i FROM generate_series(1, ${seatCount}) AS i`,
    theirs: `UPDATE prices SET price = 0;
      INSERT INTO prices SELECT -i, i FROM generate_series(1, ${100_000 / SHRINK}) AS i;
      TRUNCATE log; INSERT INTO log SELECT repeat('new ', ${80 * SHRINK}) || i / 2
        FROM generate_series(1, ${60_000 / SHRINK}) AS i;
      UPDATE seats SET place = -place; UPDATE seats SET place = ${seatCount + 1} + place`,
    ours: 'SELECT',
  });
  const { conflicts, tables, remaining } = await merge({ prefer: 'ours', newIdsMax: 1000, isReviewed: true });
  assert.deepEqual([conflicts, remaining], [[], 0]);
  assert.deepEqual(
    tables.map(({ name, inserted, updated, deleted }) => [name, inserted, updated, deleted]),
    [
      ['log', 60_000 / SHRINK, 0, 210_000 / SHRINK],
      ['prices', 100_000 / SHRINK, 120_000 / SHRINK, 0],
      ['seats', 0, seatCount, 0],
    ],
  );
  await assertSame('prices', 'log', 'seats');
});

test('a large merge finds the rows that would lack a parent, in any batch', scaled(), async () => {
  const half = 30_000 / SHRINK;
  await prepare({
    base: `CREATE TABLE parents (id int PRIMARY KEY); CREATE TABLE keyless (parent int REFERENCES parents);
      CREATE TABLE children (id int PRIMARY KEY, parent int REFERENCES parents);
      CREATE INDEX ON children (parent); CREATE INDEX ON keyless (parent);
      INSERT INTO parents SELECT generate_series(1, ${2 * half})`,
    theirs: `DELETE FROM parents WHERE id > ${half};
      INSERT INTO children SELECT i, i FROM generate_series(1, ${half}) AS i;
      INSERT INTO keyless SELECT generate_series(1, ${half})`,
    ours: `DELETE FROM parents WHERE id IN (1, ${half - 1}); INSERT INTO children VALUES (-1, ${2 * half - 1})`,
  });
  const { conflicts } = await merge();
  assert.deepEqual(
    conflicts
      .map(({ table, message }) => `${table} ${/= \((\d+)\): (\w+ \w+)/.exec(message!)!.slice(1).join(' ')}`)
      .sort(),
    [
      ...['children 1 first insert', `children ${half - 1} first insert`, `children ${2 * half - 1} the merge`],
      ...['keyless 1 first insert', `keyless ${half - 1} first insert`],
    ],
  );
});

test('among many inserts and deletes, a merge finds each row that the target has changed too', async () => {
  await prepare({
    base: `CREATE TABLE items (id int PRIMARY KEY, note text, price numeric);
      INSERT INTO items SELECT i, NULL, 1.0 FROM generate_series(1, 300) AS i`,
    theirs: `DELETE FROM items; INSERT INTO items SELECT i, 'new' FROM generate_series(301, 600) AS i`,
    ours: `UPDATE items SET note = '' WHERE id = 5; UPDATE items SET price = 1.00 WHERE id = 6;
      DELETE FROM items WHERE id = 7; INSERT INTO items VALUES (400, 'own')`,
  });
  const kinds = (await merge()).conflicts.map(({ kind }) => kind);
  assert.deepEqual(kinds.sort(), ['delete_update', 'delete_update', 'insert_exists']);
  const { tables, remaining } = await merge({ prefer: 'ours' });
  assert.deepEqual([tables[0]!.inserted, tables[0]!.deleted, remaining], [299, 297, 0]);
  assert.deepEqual(await run('ours', `SELECT id FROM items WHERE note IS DISTINCT FROM 'new' ORDER BY id`), [
    [5],
    [6],
    [400],
  ]);
});

test('a condition can select more rows than any buffer holds, in either state of the table', scaled(), async () => {
  const last = 500_100 / SHRINK;
  await prepare({
    base: `CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t SELECT i, 0 FROM generate_series(1, ${last}) AS i`,
    theirs: `UPDATE t SET n = 1 WHERE id IN (1, 20, ${last}); DELETE FROM t WHERE id IN (2, 21, ${last - 1});
      INSERT INTO t VALUES (-1, 1), (600000, 1)`,
    ours: 'SELECT',
  });
  const { conflicts, tables } = await merge({ pick: [{ table: 't', where: 'id > 10' }] });
  assert.deepEqual([conflicts, tables.map(({ deleted }) => deleted)], [[], [2]]);
  assert.deepEqual(await run('ours', 'SELECT id FROM t WHERE n = 1 ORDER BY id'), [[20], [last], [600_000]]);
});

test('the search for conflicts stops at its limit, and preferring a side resolves all of them', scaled(), async () => {
  const limit = LIMITS.CONFLICT / SHRINK;
  const rowCount = limit + 10_000;
  await prepare({
    base: `CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t SELECT i, 0 FROM generate_series(1, ${rowCount}) i`,
    theirs: 'UPDATE t SET n = 1',
    ours: 'UPDATE t SET n = 2',
  });
  const { conflicts, notes } = await merge();
  assert(conflicts.length >= limit && conflicts.length < rowCount, String(conflicts.length));
  assert.match(notes.join(), new RegExp(`stopped after ${limit} conflicts`));
  assert.deepEqual((await merge({ prefer: 'theirs' })).conflicts, []);
  await assertSame('t');
});

/** More than any statement may return, and less than the wide rows of each table below. */
const RESPONSE_BYTES = isSlowRun ? 30_000_000 : 6_000_000;

test('wide rows are read a few at a time, whatever their type, and wherever they are wide', scaled(), async () => {
  const series = `FROM generate_series(1, ${isSlowRun ? 200 : 40}) AS i`;
  await prepare({
    base: `CREATE TABLE files (id int PRIMARY KEY, body bytea); CREATE TABLE docs (id text PRIMARY KEY, body jsonb);
      CREATE TABLE notes (id int PRIMARY KEY, n int UNIQUE, body text); CREATE TABLE log (line text);
      INSERT INTO notes SELECT i, i, '' ${series}; INSERT INTO log SELECT repeat('x', 200000) ${series}`,
    theirs: `INSERT INTO files SELECT i, (repeat('''', 100000) || i)::bytea ${series};
      INSERT INTO docs SELECT i, jsonb_build_array(i, repeat('y', 200000)) ${series};
      UPDATE notes SET n = -n; DELETE FROM log`,
    ours: `UPDATE notes SET body = repeat('x', 200000)`,
  });
  const { conflicts, remaining } = await merge();
  assert.deepEqual([conflicts, remaining], [[], 0]);
  assert(responseBytesMax < RESPONSE_BYTES, String(responseBytesMax));
  await assertSame('files', 'docs', 'log');
  assert.deepEqual(await run('ours', 'SELECT max(n), min(length(body)) FROM notes'), [[-1, 200_000]]);
});

test('conflicts show long values abbreviated, and a resolution applies the whole value', async () => {
  await prepare({
    base: `CREATE TABLE t (id int PRIMARY KEY, body text); INSERT INTO t SELECT generate_series(1, 60)`,
    theirs: `UPDATE t SET body = repeat('x', 110000) || 'theirs'; INSERT INTO t SELECT 0, max(body) FROM t`,
    ours: `UPDATE t SET body = repeat('x', 110000) || 'ours'; INSERT INTO t SELECT 0, max(body) FROM t`,
  });
  const { conflicts } = await merge();
  assert(conflicts.length === 61 && conflicts.every(({ ours, theirs }) => ours !== theirs));
  const [row, cell, last] = [conflicts[0]!, conflicts[1]!, conflicts.at(-1)!];
  assert.match((JSON.parse(row.ours!) as { body: string }).body, /^x{100000}… \(110004 bytes, hash \w+\)$/);
  assert.match(cell.theirs!, /^x{100000}… \(110006 bytes/);
  assert.match(last.theirs!, /^x{250}… \(110006 bytes/);
  const settled = new Map(conflicts.map(({ id }) => [id, { take: 'theirs' } as const]));
  assert.deepEqual((await merge({ settled })).conflicts, []);
  await assertSame('t');
});

test('a row above the size limit is deleted by its key, unless the target has changed it', async () => {
  const huge = `repeat('x', ${ROW_BYTES + 1})`;
  await prepare({
    base: `CREATE TABLE t (id int PRIMARY KEY, body text, raw bytea, list text[]); CREATE TABLE child (id int REFERENCES t);
      INSERT INTO t SELECT n, ${huge}, ${huge}::bytea, ARRAY[${huge}] FROM generate_series(1, 3) AS n`,
    theirs: 'DELETE FROM t WHERE id < 3',
    ours: "UPDATE t SET raw = raw || 'y' WHERE id = 2",
  });
  const { conflicts } = await merge();
  assert.deepEqual(
    conflicts.map(({ kind, key }) => [kind, key]),
    [['delete_update', { id: '2' }]],
  );
  assert.doesNotMatch(conflicts[0]!.ours!, /u0000/);
  let script = '';
  const writeScript = async (text: string) => void (script += text);
  await merge({ pick: [{ table: 't', where: 'id = 1' }], writeScript }, true);
  script = script.replace(/^\\set.*/, '');
  await assert.rejects(run('ours', `UPDATE t SET list = list || '{y}'; ${script}`), /no longer as expected/);
  await run('ours', script);
  assert.deepEqual(await run('ours', 'SELECT id FROM t ORDER BY 1'), [[2], [3]]);
  assert.deepEqual((await merge({ prefer: 'theirs' })).conflicts, []);
  assert(responseBytesMax < ROW_BYTES, String(responseBytesMax));
  await assertSame('t');
});

test('a number that is short when stored counts with the size of its text', async () => {
  await prepare({
    base: 'CREATE TABLE t (id numeric PRIMARY KEY, n numeric, list numeric[], document jsonb)',
    theirs: `INSERT INTO t VALUES (1, 1e131000, '{1e131000,1e131000}', '1e131000'), (2, NULL, NULL, NULL), (10, 1, '{}', '1')`,
    ours: 'SELECT',
  });
  await assert.rejects(merge(), /row of public.t with \(id\) = \(1\) exceeds the limit/);
  assert.equal((await merge({ pick: [{ table: 't', where: 'id > 1' }] })).tables[0]!.inserted, 2);
});

test('a row above the size limit is rejected by its table and key, but only if it must be read whole', async () => {
  const huge = `repeat('x', ${ROW_BYTES + 1})`;
  await prepare({
    base: `CREATE TABLE t (id int PRIMARY KEY, n int, body text, raw bytea, list text[]); CREATE TABLE log (line text);
      INSERT INTO t (id, body) VALUES (1, ${huge}), (2, ''), (3, ${huge} || 'a'); INSERT INTO log SELECT ${huge}`,
    theirs: `DELETE FROM t WHERE id = 2; UPDATE t SET body = ${huge} || 'b' WHERE id = 3;
      INSERT INTO t (id, raw, list) VALUES (4, ${huge}::bytea, NULL), (5, NULL, ARRAY[${huge}]), (6, '', '{}');
      INSERT INTO log SELECT ${huge} || 'b'`,
    ours: `UPDATE t SET body = ${huge} WHERE id = 2`,
  });
  const pick = (id: number) => merge({ pick: [{ table: 't', where: `id = ${id}` }] });
  assert.deepEqual(
    (await pick(2)).conflicts.map(({ kind }) => kind),
    ['delete_update'],
  );
  for (const id of [3, 4, 5]) {
    await assert.rejects(
      pick(id),
      new RegExp(`row of public.t with \\(id\\) = \\(${id}\\) exceeds the limit of 391 kB`),
    );
    assert(responseBytesMax < ROW_BYTES, String(responseBytesMax));
  }
  await assert.rejects(merge(), /row of public.log with \(line\) = \(x{100}… \(400002 bytes/);
  assert.equal((await pick(6)).tables[0]!.inserted, 1);

  await assert.rejects(diff(false, 't'), /row of public.t with \(id\) = \([345]\)/);
  const changes = await diff(true);
  assert.deepEqual(changes.map(({ kind }) => kind).sort(), [
    'delete',
    'insert',
    'insert',
    'insert',
    'insert',
    'update',
  ]);
  const update = changes.filter((each) => each.kind === 'update').find(({ after }) => after[0] === '3')!;
  assert.match(update.after[2]!, /^x+… \(400002 bytes, hash \w+\)$/);
  assert.notEqual(update.before[2], update.after[2]);
});
