/** Tests merges whose rows exceed the limits of each buffer, on three databases of a stock Postgres. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { isSlowRun, scaled } from '../../test/extent.ts';
import { VanillaPostgres } from '../../test/harness/vanilla.ts';
import type { MergeOutcome, RowMerge } from '../api/row-comparison.ts';

/** The default suite divides the merge's limits on rows by this number, and the sizes of the largest tables too. */
const SHRINK = isSlowRun ? 1 : 10;
const LIMITS = {
  READ_AHEAD: 200_000,
  SCANNED: 50_000,
  WANTED: 200_000,
  CHUNK: 25_000,
  SORTED: 500_000,
  CONFLICT: 100_000,
};
if (!isSlowRun) {
  for (const [name, count] of Object.entries(LIMITS))
    process.env[`STRATA_TEST_MERGE_${name}_COUNT`] = String(count / SHRINK);
}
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

async function merge(options: Partial<RowMerge> = {}): Promise<MergeOutcome> {
  const side = (name: string) => ({ databases: ['all'], open: () => postgres.connect(name) });
  const terms = { database: 'all', comparison: { changed: 'unknown', isBase: true }, isTargetOfBase: true };
  const merged = { ...terms, settled: new Map(), rules: new Map(), base: side('base'), theirs: side('theirs') };
  const end = { isPreview: false, willCommit: () => {} };
  return (await mergeDatabases(side('ours'), [{ ...merged, ...options }], end))[0]!;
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

test('a large merge finds the rows that would lack a parent, in any batch', async () => {
  await prepare({
    base: `CREATE TABLE parents (id int PRIMARY KEY); CREATE TABLE keyless (parent int REFERENCES parents);
      CREATE TABLE children (id int PRIMARY KEY, parent int REFERENCES parents);
      CREATE INDEX ON children (parent); CREATE INDEX ON keyless (parent);
      INSERT INTO parents SELECT generate_series(1, 60000)`,
    theirs: `DELETE FROM parents WHERE id > 30000;
      INSERT INTO children SELECT i, i FROM generate_series(1, 30000) AS i;
      INSERT INTO keyless SELECT generate_series(1, 30000)`,
    ours: 'DELETE FROM parents WHERE id IN (1, 29999); INSERT INTO children VALUES (-1, 59999)',
  });
  const { conflicts } = await merge();
  assert.deepEqual(
    conflicts
      .map(({ table, message }) => `${table} ${/= \((\d+)\): (\w+ \w+)/.exec(message!)!.slice(1).join(' ')}`)
      .sort(),
    [
      ...['children 1 first insert', 'children 29999 first insert', 'children 59999 the merge'],
      ...['keyless 1 first insert', 'keyless 29999 first insert'],
    ],
  );
});

test('a condition can select more than 500,000 rows, in either state of the table', async () => {
  await prepare({
    base: 'CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t SELECT i, 0 FROM generate_series(1, 500100) AS i',
    theirs: `UPDATE t SET n = 1 WHERE id IN (1, 20, 500100); DELETE FROM t WHERE id IN (2, 21, 500099);
      INSERT INTO t VALUES (-1, 1), (600000, 1)`,
    ours: 'SELECT',
  });
  const { conflicts, tables } = await merge({ pick: [{ table: 't', where: 'id > 10' }] });
  assert.deepEqual([conflicts, tables.map(({ deleted }) => deleted)], [[], [2]]);
  assert.deepEqual(await run('ours', 'SELECT id FROM t WHERE n = 1 ORDER BY id'), [[20], [500_100], [600_000]]);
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
