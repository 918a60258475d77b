/** Tests that a new branch reads unchanged pages from its parent's compute, and never a page of a later state. */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { closeSync, existsSync, mkdirSync, openSync, readSync, rmSync, writeSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { after, before, test } from 'node:test';
import type { Client } from 'pg';
import { isBaseOpen } from '../../../src/compute/pgdata/base-files.ts';
import { readLending } from '../../../src/compute/pgdata/page-map.ts';
import { BLOCK_SIZE } from '../../../src/postgres/page-size.ts';
import { isSlowRun, rounds, scaled } from '../../extent.ts';
import { waitUntil } from '../../harness/platform.ts';
import { randomFrom } from '../pool/random-pipelines.ts';
import { valueOf } from './tree-checks.ts';
import { type Endpoint, TreePlatform } from './tree-platform.ts';
import { LENDER_FATES, RandomTree } from './tree-steps.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const FATES = isSlowRun ? LENDER_FATES : (['keeps writing', 'evicts pages', 'is killed'] as const);
const ROWS = 20_000;
const BY_INDEX = 'SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off;';

let world: TreePlatform;
let root: { id: string; primary: Endpoint };

before(async () => {
  world = await TreePlatform.start();
  root = await world.root();
});
after(() => world?.destroy());

const onParent = <T>(work: (client: Client) => Promise<T>): Promise<T> => world.session(root.primary, work);
const count = async (client: Client, sql: string): Promise<number> => Number(await valueOf(client, sql));
const create = (name: string): string =>
  `CREATE TABLE ${name} (id int PRIMARY KEY, pad char(100) DEFAULT '') WITH (autovacuum_enabled = off)`;
const fill = (name: string): string => `INSERT INTO ${name} SELECT generate_series(1, ${ROWS})`;

/** Creates a branch that gets a new base, runs `meanwhile`, and then runs `check` once the branch has a lender. */
async function withBorrower(
  meanwhile: () => Promise<unknown>,
  check: (client: Client, endpoint: Endpoint) => Promise<void>,
): Promise<void> {
  await onParent((client) => world.requireNewBase(client));
  const id = await world.createIdleBranch('borrower', root.id);
  try {
    await meanwhile();
    const endpoint = await world.createPrimary(id);
    await world.session(endpoint, async (client) => {
      await world.untilBorrowing(endpoint);
      await check(client, endpoint);
    });
  } finally {
    await world.deleteBranch(id);
  }
}

/**
 * Keeps a new branch from prefetching the parent's tables before it has a lender. It would prefetch the pages that are
 * in the parent's shared buffers, or that were there at the last suspend, so this restarts the parent twice.
 */
async function preventPrefetching(): Promise<void> {
  for (let restart = 0; restart < 2; restart++) {
    await world.suspend(root.primary, 'keep cache');
    await onParent(async () => {});
  }
}

/** Keeps the running parent from listing its buffers, so that a branch prefetches nothing before it has a lender. */
function withoutPrefetching(): Disposable {
  const list = join(dirname(world.pageMapOf(root.primary)), 'data', 'warm-pages');
  rmSync(list, { force: true });
  mkdirSync(list);
  return { [Symbol.dispose]: () => rmSync(list, { recursive: true }) };
}

test("a branch scans a table from its parent's files or base, and neither fetches nor copies it", async () => {
  const scan = async (client: Client, endpoint: Endpoint): Promise<void> => {
    const pages = await count(client, `SELECT pg_relation_size('scanned') / ${BLOCK_SIZE}`);
    const earlier = world.cacheUse(endpoint).borrowed;
    assert.equal(await count(client, 'SELECT count(pad) FROM scanned'), ROWS);
    await client.query('CHECKPOINT');
    assert(world.cacheUse(endpoint).borrowed - earlier >= pages * 0.95, `most of ${pages} pages were borrowed`);
    assert((await world.sharedPages(endpoint, client, [{ name: 'scanned' }])) >= pages * 0.95, 'few were copied');
    const headers = { authorization: `Bearer ${world.platform.apiKey}` };
    const metrics = await (await fetch(`http://127.0.0.1:${world.platform.httpPort}/metrics`, { headers })).text();
    assert.match(metrics, new RegExp(`^strata_compute_cache_borrowed_total\\{.*${endpoint.id}.*\\} [1-9]`, 'm'));
  };
  // The parent's files get pages without hint bits, and with dead rows that a scan could prune.
  await onParent((client) => client.query(`${create('scanned')}; ${fill('scanned')}`));
  await onParent((client) => client.query(`UPDATE scanned SET pad = 'x' WHERE id % 20 = 0; CHECKPOINT`));
  await preventPrefetching();
  await withBorrower(async () => {}, scan);

  await world.suspend(root.primary, 'drop cache');
  world.deleteBases();
  await onParent((client) => client.query('VACUUM scanned'));
  await world.suspend(root.primary, 'drop cache');
  world.deleteBases();
  await onParent((client) => client.query('SELECT count(pad) FROM scanned'));
  await preventPrefetching();
  await withBorrower(async () => {}, scan);
});

test('a branch borrows without a checkpoint of its busy parent, and sees the changes that are dirty there', async () => {
  const tables = ['in_base', 'in_file'];
  await onParent((client) => client.query(`${create('in_base')}; ${fill('in_base')}`));
  await world.suspend(root.primary, 'drop cache');
  world.deleteBases();
  await onParent(async (client) => {
    await client.query(`${create('in_file')}; ${fill('in_file')}`);
    await client.query('SELECT count(pad) FROM in_base; SELECT count(pad) FROM in_file');
  });
  await preventPrefetching();
  const admin = await world.platform.connectAdmin(root.primary.id);
  const writers = `SELECT array_agg(pid) FROM pg_stat_activity WHERE backend_type ~ 'checkpointer|background writer'`;
  const pids = await valueOf<number[]>(admin, writers).finally(() => admin.end());
  for (const pid of pids) process.kill(pid, 'SIGSTOP');
  try {
    // In the second round, the pages of the first are still dirty, and their stamps are before the new base.
    for (const deleted of [1000, 2000]) {
      for (const table of tables)
        await onParent((client) => client.query(`DELETE FROM ${table} WHERE id <= ${deleted}`));
      await withBorrower(
        () => onParent((client) => client.query(`SELECT pg_logical_emit_message(true, 'busy', '')`)),
        async (client, endpoint) => {
          for (const table of tables) {
            const earlier = world.cacheUse(endpoint).borrowed;
            assert.equal(await count(client, `SELECT count(pad) FROM ${table}`), ROWS - deleted, table);
            assert(world.cacheUse(endpoint).borrowed - earlier > 200, `the clean pages of ${table} were borrowed`);
          }
        },
      );
    }
  } finally {
    for (const pid of pids) process.kill(pid, 'SIGCONT');
  }
});

test('a branch borrows the pages that were dirty in its parent, if that parent has been idle since', async () => {
  const admin = await world.platform.connectAdmin(root.primary.id);
  const writers = `SELECT array_agg(pid) FROM pg_stat_activity WHERE backend_type ~ 'checkpointer|autovacuum launcher'`;
  const pids = await valueOf<number[]>(admin, writers).finally(() => admin.end());
  using _ = withoutPrefetching();
  for (const pid of pids) process.kill(pid, 'SIGSTOP');
  try {
    await onParent(async (open) => {
      await open.query(`${create('loaded')}; ${fill('loaded')}`);
      await open.query('BEGIN; DELETE FROM loaded WHERE id % 2 = 0');
      await withBorrower(
        // The WAL record of this lock is an unimportant one.
        () => open.query('LOCK loaded'),
        async (client, endpoint) => {
          await world.untilLenderHasWritten(endpoint);
          const earlier = world.cacheUse(endpoint).borrowed;
          assert.equal(await count(client, 'SELECT count(pad) FROM loaded'), ROWS);
          assert(world.cacheUse(endpoint).borrowed - earlier > 300, 'the pages of the table were borrowed');
        },
      );
    });
  } finally {
    for (const pid of pids) process.kill(pid, 'SIGCONT');
  }
});

test("a branch ignores the hints and dead index entries that its parent's later commits have caused", async () => {
  using _ = withoutPrefetching();
  await onParent(async (open) => {
    await open.query(`${['inserted', 'vacuumed', 'prepared', 'deleted'].map(create).join(';')}; ${fill('deleted')}`);
    await open.query(`BEGIN; ${fill('prepared')}; PREPARE TRANSACTION 'later'`);
    await open.query(`BEGIN; ${fill('inserted')}; ${fill('vacuumed')}; CHECKPOINT`);
    const commitAndRead = async (): Promise<void> => {
      for (const sql of ['COMMIT', `COMMIT PREPARED 'later'`, 'DELETE FROM deleted', 'VACUUM vacuumed'])
        await open.query(sql);
      await open.query('SELECT count(pad) FROM inserted; SELECT count(pad) FROM prepared');
      await open.query(`${BY_INDEX} SELECT count(*) FROM deleted WHERE id > 0`);
    };
    await withBorrower(commitAndRead, async (client, endpoint) => {
      await world.untilLenderHasWritten(endpoint);
      const earlier = world.cacheUse(endpoint).borrowed;
      assert.equal(await count(client, 'SELECT count(pad) FROM inserted'), 0);
      assert(
        world.cacheUse(endpoint).borrowed - earlier > 300,
        'the pages that were dirty in the parent were borrowed',
      );
      const found = {
        vacuumed: await count(client, 'SELECT count(pad) FROM vacuumed'),
        prepared: await count(client, 'SELECT count(pad) FROM prepared'),
        deleted: await count(client, `${BY_INDEX} SELECT count(*) FROM deleted WHERE id > 0`),
      };
      assert.deepEqual(found, { vacuumed: 0, prepared: 0, deleted: ROWS });
    });
  });
});

test("a branch fetches the pages that are corrupt, zeroed or misplaced in its parent's files", async () => {
  const path = await onParent(async (client) => {
    await client.query(`${create('corrupt')}; ${fill('corrupt')}; CHECKPOINT`);
    return valueOf(client, `SELECT pg_relation_filepath('corrupt')`);
  });
  const corrupt = async (): Promise<void> => {
    const file = openSync(join(dirname(world.pageMapOf(root.primary)), 'data', path), 'r+');
    const page = Buffer.alloc(BLOCK_SIZE);
    readSync(file, page, 0, BLOCK_SIZE, 3 * BLOCK_SIZE);
    writeSync(file, Buffer.alloc(200, 0x55), 0, 200, 10 * BLOCK_SIZE + 6000);
    writeSync(file, Buffer.alloc(BLOCK_SIZE), 0, BLOCK_SIZE, 20 * BLOCK_SIZE);
    writeSync(file, page, 0, BLOCK_SIZE, 30 * BLOCK_SIZE);
    closeSync(file);
  };
  await preventPrefetching();
  await withBorrower(corrupt, async (client, endpoint) => {
    assert.equal(await count(client, `SELECT count(DISTINCT id) FROM corrupt WHERE pad = '' AND id <= ${ROWS}`), ROWS);
    assert(world.cacheUse(endpoint).borrowed > 100);
  });
  await onParent((client) => client.query('DROP TABLE corrupt'));
});

test('a parent stops lending if its stamps are lost while it is suspended', async () => {
  await onParent(async (open) => {
    await open.query(`${create('unstamped')}`);
    await open.query(`BEGIN; ${fill('unstamped')}; CHECKPOINT`);
    await withBorrower(
      () => open.query('COMMIT; SELECT count(pad) FROM unstamped'),
      async (client) => {
        const stamps = `${world.pageMapOf(root.primary)}.stamps`;
        await world.suspend(root.primary, 'keep cache');
        // Clear the part of the header that says which pieces of the file have stamps.
        const file = openSync(stamps, 'r+');
        writeSync(file, Buffer.alloc(4000), 0, 4000, 64);
        closeSync(file);
        await onParent(async () => {});
        assert.equal(await count(client, 'SELECT count(pad) FROM unstamped'), 0);
      },
    );
  });
});

test("a deleted branch's base is removed once a later one exists, and a suspended branch's base is kept", async () => {
  const branch = async (name: string): Promise<{ id: string; primary: Endpoint; base: string }> => {
    // Change too many pages for any earlier base.
    await onParent((client) => client.query('CREATE TABLE churn (pad char(1000)) WITH (fillfactor = 10)'));
    await onParent((client) => client.query(`INSERT INTO churn SELECT '' FROM generate_series(1, 1500)`));
    await onParent((client) => client.query(`ALTER TABLE churn RENAME TO churn_${name}`));
    const created = await world.createBranch(name, root.id);
    await world.session(created.primary, async () => {});
    const { baseId } = readLending(world.pageMapOf(created.primary));
    return { ...created, base: world.baseDirectories().find((path) => basename(path) === baseId)! };
  };
  const suspended = await branch('suspended');
  await world.suspend(suspended.primary, 'keep cache');
  const deleted = await branch('deleted');
  const newest = await branch('newest');
  assert.equal(new Set([suspended.base, deleted.base, newest.base]).size, 3);
  for (const { id } of [newest, deleted]) await world.deleteBranch(id);
  await waitUntil(() => !existsSync(deleted.base), "the deleted branch's base is removed");
  assert.deepEqual([suspended.base, newest.base].map(isBaseOpen), [true, true]);
  await world.deleteBranch(suspended.id);
  await waitUntil(() => !existsSync(suspended.base), 'the base is removed with the last cache that refers to it');
  assert(isBaseOpen(newest.base));
});

test('random branches that borrow pages equal computes that fetch them', scaled(), async (context) => {
  context.diagnostic(`STRATA_TEST_SEED=${SEED}`);
  const tree = new RandomTree(world, randomFrom(SEED));
  try {
    await tree.begin();
    for (let round = 0; round < rounds(1, 4); round++) for (const fate of FATES) await tree.borrow(fate);
  } catch (error) {
    context.diagnostic(tree.history.slice(-150).join('\n'));
    throw error;
  }
  context.diagnostic(`${tree.borrowedPages} pages were borrowed`);
  assert(tree.borrowedPages > 500, 'pages were borrowed');
});
