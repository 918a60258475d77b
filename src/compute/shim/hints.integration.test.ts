/** Tests hints.c on pages that a real Postgres writes. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { chmodSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import type { Client } from 'pg';
import { FORK_FSM, FORK_MAIN } from '../../postgres/relation.ts';
import type { PostgresProcess } from '../process/postgres-process.ts';
import { type Cluster, connectTo, initCluster, startCluster } from '../../../test/harness/shim-cluster.ts';

const root = mkdtempSync(join(tmpdir(), 'strata-hints-'));
const program = join(root, 'compare-pages');
let cluster: Cluster;
let postgres: PostgresProcess;
let client: Client;

before(async () => {
  chmodSync(root, 0o755);
  const sources = ['stress/compare-pages.c', 'hints.c'].map((name) => join(import.meta.dirname, name));
  execFileSync('cc', ['-std=gnu11', '-O2', '-Wall', '-Wextra', '-Werror', '-o', program, ...sources]);
  cluster = initCluster(root);
  postgres = await startCluster(cluster);
  client = await connectTo(cluster);
  await client.query('CREATE EXTENSION pageinspect');
});

after(async () => {
  await client.end();
  await postgres.stop('immediate', 30_000);
  rmSync(root, { recursive: true, force: true });
});

async function run(...statements: string[]): Promise<void> {
  for (const statement of statements) await client.query(statement);
}

/** Runs a checkpoint, and returns the contents of the relation fork's file. */
async function fileOf(relation: string, fork = FORK_MAIN): Promise<Buffer> {
  await run('CHECKPOINT');
  const { rows } = await client.query<{ path: string }>('SELECT pg_relation_filepath($1) AS path', [relation]);
  return readFileSync(join(cluster.dataDir, rows[0]!.path + (fork === FORK_FSM ? '_fsm' : '')));
}

function compare(fork: number | 'remove', ...files: Buffer[]): string {
  const paths = files.map((_, index) => join(root, `pages-${index}`));
  for (const [index, path] of paths.entries()) writeFileSync(path, files[index]!);
  return execFileSync(program, [String(fork), ...paths], { encoding: 'utf8' });
}

/**
 * Runs the statements, and returns one character for each page of `relation`: `=` if it is unchanged, `h` if only hints
 * changed, and `X` for any other change.
 */
async function effect(relation: string, ...statements: string[]): Promise<string> {
  const stored = await fileOf(relation);
  await run(...statements);
  return compare(FORK_MAIN, stored, await fileOf(relation));
}

test("a read changes only a page's hint bits, after committed and after aborted transactions", async () => {
  await run('CREATE TABLE t WITH (fillfactor = 50) AS SELECT g AS id FROM generate_series(1, 1000) g');
  assert.match(await effect('t', 'SELECT count(*) FROM t'), /^h+$/);
  await run('CREATE TABLE u (id int)', 'BEGIN', 'INSERT INTO u VALUES (1)', 'ROLLBACK');
  assert.equal(await effect('u', 'TABLE u'), 'h');
  for (const end of ['COMMIT', 'ROLLBACK']) {
    await run('TRUNCATE u', 'INSERT INTO u VALUES (1)', 'BEGIN', 'DELETE FROM u', end);
    assert.equal(await effect('u', 'TABLE u'), 'h');
  }
  await run('BEGIN', 'SELECT FROM u FOR SHARE', 'SAVEPOINT s', 'SELECT FROM u FOR UPDATE', 'COMMIT');
  assert.equal(await effect('u', 'ANALYZE u'), 'h', 'a multixact of lockers has ended');
  // Check that a change to a page's pd_prune_xid counts only as a hint. The aborted DELETE sets that field. The
  // following read tries to prune the full page, finds nothing to remove, and clears the field.
  await run('TRUNCATE u', 'INSERT INTO u SELECT generate_series(1, 226)', 'BEGIN', 'DELETE FROM u', 'ROLLBACK');
  assert.equal(await effect('u', 'TABLE u'), 'h');
});

test('marking index items as dead counts as a hint-only change in btree, hash and GiST', async () => {
  await run('SET enable_seqscan = off', 'SET enable_bitmapscan = off');
  for (const method of ['btree', 'hash', 'gist']) {
    await run(
      `CREATE TABLE ${method} AS SELECT int4range(g, g + 1) AS r FROM generate_series(1, 1000) g`,
      `CREATE INDEX ${method}_index ON ${method} USING ${method} (r)`,
      `DELETE FROM ${method}`,
    );
    const scan = `SELECT (SELECT count(*) FROM ${method} WHERE r = int4range(g, g + 1)) FROM generate_series(1, 999) g`;
    assert.match(await effect(`${method}_index`, scan), /^=[h=]*h[h=]*$/, method);
    assert.match(await effect(`${method}_index`, `VACUUM ${method}`), /^[^h]*X[^h]*$/, method);
  }
  await run('RESET ALL');
});

test('a data change that leaves the page LSN unchanged is not mistaken for a hint bit change', async () => {
  const lsnOf = async (relation: string): Promise<bigint> => (await fileOf(relation)).readBigUInt64LE(0);
  const assertReal = async (relation: string, statement: string): Promise<void> => {
    const lsn = await lsnOf(relation);
    assert.equal(await effect(relation, statement), 'X', statement);
    assert.equal(await lsnOf(relation), lsn, statement);
  };
  await run('CREATE SEQUENCE s', `SELECT nextval('s')`);
  const sequence = await fileOf('s');
  await run(`SELECT nextval('s')`);
  const next = await fileOf('s');
  // Overwrite the sequence page's new LSN with its old one, to simulate a nextval that writes no WAL. The real nextval
  // above changed the LSN, because it was the first one after a checkpoint.
  sequence.copy(next, 0, 0, 8);
  assert.equal(compare(FORK_MAIN, sequence, next), 'X');

  // Changes to an unlogged table never update the page LSN. Read the page with pageinspect instead of from disk,
  // because a checkpoint does not write unlogged buffers.
  await run('CREATE UNLOGGED TABLE n AS SELECT 1 AS id', 'TABLE n');
  const page = async (): Promise<Buffer> =>
    (await client.query<{ page: Buffer }>(`SELECT get_raw_page('n', 0) AS page`)).rows[0]!.page;
  for (const statement of ['VACUUM n', 'VACUUM FREEZE n', 'SELECT FROM n FOR UPDATE', 'DELETE FROM n']) {
    const stored = await page();
    await run(statement);
    assert.equal(compare(FORK_MAIN, stored, await page()), 'X', statement);
  }

  await run('CREATE TABLE v AS SELECT 1 AS id', 'TABLE v');
  if ((await client.query('SHOW data_checksums')).rows[0].data_checksums === 'off') await assertReal('v', 'VACUUM v');

  await run('VACUUM t');
  const freeSpace = await fileOf('t', FORK_FSM);
  await run('DELETE FROM t WHERE id < 200', 'VACUUM t');
  assert.match(compare(FORK_FSM, freeSpace, await fileOf('t', FORK_FSM)), /^[=X]*X$/);
});

test('flipping any bit of a heap page other than a hint bit counts as a data change', async () => {
  await run(
    'CREATE TABLE b (id int)',
    'INSERT INTO b VALUES (1)',
    'VACUUM FREEZE b',
    'INSERT INTO b VALUES (2)',
    'DELETE FROM b WHERE id = 2',
    'INSERT INTO b VALUES (3)',
  );
  const page = await fileOf('b');
  const { rows } = await client.query<{ lp_off: number }>('SELECT lp_off FROM heap_page_items($1) ORDER BY lp', [page]);
  const bits = (offset: number, first: number, count: number): number[] =>
    Array.from({ length: count }, (_, index) => 8 * offset + first + index);
  const expected = [
    ...bits(8, 0, 16), // the page header's pd_checksum field
    ...bits(10, 1, 1), // the PD_PAGE_FULL flag in the page header
    ...bits(20, 0, 32), // the page header's pd_prune_xid field
    // The two xmin hint bits of row 3. Neither is set yet, so setting one must count as a hint-only change.
    ...bits(rows[2]!.lp_off + 20, 8, 2),
    // The two xmax hint bits of row 2. Neither is set yet, so setting one must count as a hint-only change.
    ...bits(rows[1]!.lp_off + 20, 10, 2),
  ];
  assert.equal(compare(FORK_MAIN, page).trim(), expected.join(' '));
  assert.equal(compare(FORK_FSM, page), '');
});

test('hints are removed only from a page that is certainly a heap page', async () => {
  await run('CREATE TABLE r (id int PRIMARY KEY)', 'INSERT INTO r VALUES (1), (2)', 'TABLE r');
  const page = await fileOf('r');
  assert.equal(compare('remove', page), 'h');
  assert.equal(compare('remove', Buffer.concat([page, page])), 'hX', 'the tuples of the copy name another block');
  const leaf = async (): Promise<Buffer> => (await fileOf('r_pkey')).subarray(8192);
  assert.equal(compare('remove', await leaf()), '=');
  await run('DELETE FROM r', 'SET enable_seqscan = off', 'SET enable_bitmapscan = off', 'SELECT FROM r WHERE id > 0');
  assert.equal(compare('remove', await leaf()), 'X', 'the page has dead items');
});
