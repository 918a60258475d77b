/** Tests that each branch has exactly its own rows, although it shares pages and hint bits with related branches. */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { after, before, test } from 'node:test';
import type { Client } from 'pg';
import { rounds, scaled } from '../../extent.ts';
import { type TestPlatform, waitUntil } from '../../harness/platform.ts';
import { randomFrom } from '../pool/random-pipelines.ts';
import { TreePlatform } from './tree-platform.ts';
import { RandomTree } from './tree-steps.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
/**
 * How many times the random branch test runs its full set of steps. If this is 0, the test runs one reduced set, which
 * omits steps such as restarting the pageserver.
 */
const FULL_ROUNDS = rounds(0, 3);

let world: TreePlatform;
let platform: TestPlatform;

before(async () => {
  world = await TreePlatform.start();
  ({ platform } = world);
});
after(() => world?.destroy());

/** Scans a table, and returns the row count and the number of pages that the scan dirtied. */
async function scan(client: Client, table: string): Promise<[rows: number, dirtied: number]> {
  type Explained = { 'QUERY PLAN': [{ Plan: { 'Actual Rows': number; 'Shared Dirtied Blocks': number } }] };
  const { rows } = await client.query<Explained>(`EXPLAIN (ANALYZE, BUFFERS, TIMING OFF, FORMAT JSON) TABLE ${table}`);
  const { Plan: plan } = rows[0]!['QUERY PLAN'][0];
  return [plan['Actual Rows'], plan['Shared Dirtied Blocks']];
}

test('a branch reads unvacuumed tables without dirtying pages, and hides uncommitted rows', async () => {
  const [parent, open] = [await platform.connect(), await platform.connect()];
  const tables = ['inserted', 'updated', 'rolled_back', 'still_open', 'prepared'];
  for (const table of tables) {
    await parent.query(`CREATE TABLE ${table} WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 2000) AS n`);
  }
  await parent.query('UPDATE updated SET n = -n WHERE n % 10 = 0');
  await parent.query(`BEGIN; SAVEPOINT a; DELETE FROM rolled_back; INSERT INTO rolled_back VALUES (0); ROLLBACK TO a;
    DELETE FROM rolled_back WHERE n <= 500; RELEASE a; COMMIT`);
  await parent.query(`BEGIN; DELETE FROM prepared WHERE n <= 500; PREPARE TRANSACTION 'p'`);
  await open.query('BEGIN; SAVEPOINT a; DELETE FROM still_open WHERE n <= 500; RELEASE a');
  await parent.query('CREATE TABLE flushes_wal ()');
  await platform.cli(['branches', 'create', '--name', 'reader']);
  await open.query('COMMIT');
  await parent.query(`COMMIT PREPARED 'p'`);

  const branch = await platform.connect((await platform.cli(['connection-string', 'reader'])).stdout.trim());
  assert.deepEqual(await scan(branch, 'inserted'), [2000, 0]);
  assert.deepEqual(await scan(branch, 'updated'), [2000, 0]);
  assert.deepEqual(await scan(branch, 'rolled_back'), [1500, 0]);
  assert.deepEqual(await scan(branch, 'prepared'), [2000, 0]);
  assert.equal((await scan(branch, 'still_open'))[0], 2000);
  await branch.query(`ROLLBACK PREPARED 'p'`);
  assert.equal((await scan(branch, 'prepared'))[0], 2000);
  for (const table of ['still_open', 'prepared']) assert.equal((await scan(parent, table))[0], 1500);

  // Delete a row on the branch itself, so that the next scan prunes the page and writes WAL.
  await branch.query('DELETE FROM updated WHERE n = 1');
  const walBytes = async (): Promise<number> => {
    type Explained = { 'QUERY PLAN': [{ Plan: { 'WAL Bytes': number } }] };
    const { rows } = await branch.query<Explained>('EXPLAIN (ANALYZE, WAL, FORMAT JSON) TABLE updated');
    return rows[0]!['QUERY PLAN'][0].Plan['WAL Bytes'];
  };
  await waitUntil(async () => (await walBytes()) > 0, 'a scan prunes the page');

  await parent.query(`DROP TABLE ${tables.join()}, flushes_wal`);
  await Promise.all([parent, open, branch].map((client) => client.end()));
  await platform.cli(['branches', 'delete', '--yes', 'reader', '--now']);
});

test('randomly created branches have the expected rows, with and without shared caches', scaled(), async (context) => {
  context.diagnostic(`STRATA_TEST_SEED=${SEED}`);
  const tree = new RandomTree(world, randomFrom(SEED));
  try {
    await tree.begin();
    if (FULL_ROUNDS === 0) await tree.round('short');
    for (let round = 0; round < FULL_ROUNDS; round++) await tree.round('full');
    await tree.end();
  } catch (error) {
    context.diagnostic(tree.history.slice(-150).join('\n'));
    throw error;
  }
  context.diagnostic(`${tree.sharedPages} table pages were read from bases in the final checks`);
  assert(tree.sharedPages > 0, 'bases were used');
});
