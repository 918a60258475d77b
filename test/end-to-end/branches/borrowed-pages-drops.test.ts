/**
 * Postgres discards the dirty buffers of a dropped or truncated relation, so its file has outdated pages until it is
 * removed. Tests that a branch does not borrow those pages from its parent.
 */
import assert from 'node:assert/strict';
import { closeSync, openSync, writeSync } from 'node:fs';
import { after, before, test } from 'node:test';
import type { Client } from 'pg';
import { readLending, readPageMap } from '../../../src/compute/pgdata/page-map.ts';
import { BLOCK_SIZE } from '../../../src/postgres/page-size.ts';
import { waitUntil } from '../../harness/platform.ts';
import { valueOf } from './tree-checks.ts';
import { type Endpoint, TreePlatform } from './tree-platform.ts';

const ROWS = 4000;
const WAIT_MS = 120_000;
const COUNT = 'SELECT count(pad)::int FROM doomed';
/** The byte of a page map's usage block whose top bit is set while the page map grows (shim/format.h). */
const GROWING_OFFSET = 123;
/** Matches the query with which the compute agent waits for a drop on the parent (compute/lending.ts). */
const LOCK_QUERY = '%pg_locks%pg_prepared_xacts%';

interface Removal {
  readonly statement: string;
  /** The database that has the table, if not the default one. */
  readonly database?: string;
  /** If true, the table is created by a transaction that is still prepared at the branch point. */
  readonly isPrepared?: boolean;
  /** SQL that runs on the parent after the branch point, before `statement`. */
  readonly beforehand?: string;
  /** A LIKE pattern for the agent's query that waits for `statement`. Without it, borrowing must begin regardless. */
  readonly waitingQuery?: string;
}

const REMOVALS: readonly Removal[] = [
  { statement: 'DROP TABLE doomed' },
  { statement: 'VACUUM FULL doomed' },
  { statement: 'VACUUM doomed', waitingQuery: '%mark dirty buffers%' },
  {
    statement: `COMMIT PREPARED 'drop'`,
    beforehand: `BEGIN; DROP TABLE doomed; PREPARE TRANSACTION 'drop'`,
    waitingQuery: LOCK_QUERY,
  },
  { statement: `ROLLBACK PREPARED 'create'`, isPrepared: true, waitingQuery: LOCK_QUERY },
  { statement: 'DROP DATABASE dropped WITH (FORCE)', database: 'dropped', waitingQuery: LOCK_QUERY },
];

let world: TreePlatform;
let root: { id: string; primary: Endpoint };
let parent: Client;
let admin: Client;

before(async () => {
  world = await TreePlatform.start();
  root = await world.root();
  parent = await world.platform.connect(root.primary.uri);
  admin = await world.platform.connectAdmin(root.primary.id);
  await admin.query('CREATE EXTENSION pg_buffercache');
});
after(async () => {
  await Promise.allSettled([parent?.end(), admin?.end()]);
  await world?.destroy();
});

/**
 * Creates a table on the parent, and deletes the second half of its rows in shared buffers only. Then creates a branch
 * without an endpoint. Returns the branch's ID, and a query that tells whether the table's last buffer is gone.
 */
async function branchWithDirtyTable({
  database,
  isPrepared,
}: Pick<Removal, 'database' | 'isPrepared'>): Promise<{ id: string; isDiscarded: string }> {
  await parent.query('DROP TABLE IF EXISTS doomed');
  if (database !== undefined) await parent.query(`CREATE DATABASE ${database}`);
  const fill = async (client: Client): Promise<string> => {
    await client.query(`BEGIN; CREATE TABLE doomed (id int, pad char(100) DEFAULT '') WITH (autovacuum_enabled = off);
      INSERT INTO doomed SELECT generate_series(1, ${ROWS}); CHECKPOINT; DELETE FROM doomed WHERE id > ${ROWS / 2}`);
    const file = await valueOf(client, `SELECT pg_relation_filenode('doomed')`);
    const block = await valueOf(client, `SELECT pg_relation_size('doomed') / ${BLOCK_SIZE} - 1`);
    await client.query(isPrepared ? `PREPARE TRANSACTION 'create'` : 'COMMIT');
    return `SELECT NOT EXISTS (SELECT FROM pg_buffercache WHERE relfilenode = ${file} AND relblocknumber = ${block})`;
  };
  const isDiscarded = await world.session(root.primary, fill, database === undefined ? {} : { database });
  await world.requireNewBase(parent);
  return { id: await world.createIdleBranch('survivor', root.id), isDiscarded };
}

/**
 * Pauses or resumes the parent's processes that truncate or delete a relation file. They wait while the page map is
 * marked as growing.
 */
function pauseRemovals(isPaused: boolean): void {
  const pageMap = world.pageMapOf(root.primary);
  const file = openSync(pageMap, 'r+');
  writeSync(file, Buffer.of(isPaused ? 0x80 : 0), 0, 1, readPageMap(pageMap).useOffset + GROWING_OFFSET);
  closeSync(file);
}

for (const removal of REMOVALS) {
  const { statement, database, isPrepared, beforehand, waitingQuery } = removal;
  test(`a branch has its own rows while its parent is in the middle of ${statement}`, async () => {
    const { id, isDiscarded } = await branchWithDirtyTable(removal);
    if (beforehand !== undefined) await parent.query(beforehand);
    pauseRemovals(true);
    const state = { isRemoved: false };
    const removing = parent.query(statement).finally(() => (state.isRemoved = true));
    removing.catch(() => {}); // Avoid an unhandled rejection until `removing` is awaited.
    try {
      await waitUntil(() => valueOf<boolean>(admin, isDiscarded), 'the dirty buffers are discarded', WAIT_MS);
      const isAgentWaiting = `SELECT EXISTS (SELECT FROM pg_stat_activity WHERE pid <> pg_backend_pid()
        AND query LIKE '${waitingQuery ?? ''}' AND query_start > '${await valueOf(admin, 'SELECT now()::text')}')`;
      const branch = await world.createPrimary(id);
      const check = async (client: Client): Promise<void> => {
        if (waitingQuery === undefined) await world.untilBorrowing(branch);
        else {
          const hasDecided = async () => world.isBorrowing(branch) || (await valueOf<boolean>(admin, isAgentWaiting));
          await waitUntil(hasDecided, 'the agent waits for the parent', WAIT_MS);
        }
        if (isPrepared) await client.query(`COMMIT PREPARED 'create'`);
        assert.equal(await valueOf<number>(client, COUNT), ROWS / 2);
        assert.equal(state.isRemoved, false, 'the statement is still paused');
        assert.equal(world.isBorrowing(branch), waitingQuery === undefined);
        pauseRemovals(false);
        await world.untilBorrowing(branch);
      };
      await world.session(branch, check, database === undefined ? {} : { database });
    } finally {
      pauseRemovals(false);
      await removing;
      await world.deleteBranch(id);
    }
  });
}

// This test comes last, because the parent lends no pages afterwards.
test('a branch has the rows of a database whose dirty buffers an interrupted DROP DATABASE has discarded', async () => {
  const database = 'interrupted';
  const { id } = await branchWithDirtyTable({ database });
  const pidOf = (condition: string): Promise<number | null> =>
    valueOf(admin, `SELECT min(pid) FROM pg_stat_activity WHERE ${condition}`);
  // DROP DATABASE waits for a checkpoint after it has discarded the buffers, and before it removes the files.
  const checkpointer = (await pidOf(`backend_type = 'checkpointer'`))!;
  process.kill(checkpointer, 'SIGSTOP');
  try {
    const dropped = assert.rejects(parent.query(`DROP DATABASE ${database} WITH (FORCE)`), /canceling statement/);
    await waitUntil(async () => (await pidOf(`wait_event = 'CheckpointStart'`)) !== null, 'the drop waits', WAIT_MS);
    await admin.query(`SELECT pg_cancel_backend(${await pidOf(`wait_event = 'CheckpointStart'`)})`);
    await dropped;
  } finally {
    process.kill(checkpointer, 'SIGCONT');
  }
  await parent.query('SELECT 1');
  assert.equal(readLending(world.pageMapOf(root.primary)).stampsLsn, 0, 'the parent has stopped lending');
  const branch = await world.createPrimary(id);
  assert.equal(await world.session(branch, (client) => valueOf<number>(client, COUNT), { database }), ROWS / 2);
});
