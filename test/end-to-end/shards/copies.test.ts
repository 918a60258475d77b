/**
 * Branches, restores and snapshots of a sharded branch include all shards, at a point that splits no cross-shard
 * commit.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { BranchCreated, HistoryPoint } from '../../../src/api/v2/branches.ts';
import type { RowDifference } from '../../../src/api/v2/diffs.ts';
import type { ProjectList } from '../../../src/api/v2/projects.ts';
import type { ShardList } from '../../../src/api/v2/shards.ts';
import type { SnapshotCreated, SnapshotRestored } from '../../../src/api/v2/snapshots.ts';
import { rounds, scaled, slow } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

const TENANTS = Array.from({ length: 12 }, (_, index) => index + 1);

let platform: TestPlatform;
let project: string;
let mainId: string;
let mainUri: string;
let beforeInit: string;

before(async () => {
  platform = await TestPlatform.start();
  await platform.psql(`
    CREATE TABLE plans (id int PRIMARY KEY, price int NOT NULL); INSERT INTO plans VALUES (1, 0);
    CREATE TABLE orders (tenant_id bigint, id bigserial, note text, PRIMARY KEY (tenant_id, id));
    CREATE FUNCTION one() RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN 1; END'`);
  project = `/projects/${(await api<ProjectList>('GET', '/projects')).projects[0]!.id}`;
  mainId = (await api<{ branches: [{ id: string }] }>('GET', `${project}/branches`)).branches[0].id;
  beforeInit = await mark();
  await platform.cli(['shards', 'init', '--key', 'tenant_id', '--reference', 'plans']);
  await platform.cli(['shards', 'split']);
  mainUri = await uriOf(mainId);
  await addOrders(mainUri, 'a');
});
after(() => platform.destroy());

async function api<T>(method: string, path: string, body?: unknown): Promise<T> {
  const response = await platform.api(method, path, body);
  assert(response.status < 300, JSON.stringify(response.body));
  return response.body as T;
}

async function uriOf(branchId: string): Promise<string> {
  const query = `branch_id=${branchId}&database_name=stratadb&role_name=stratadb_owner`;
  return (await api<{ uri: string }>('GET', `${project}/connection_uri?${query}`)).uri;
}

async function shardsOf(branchId: string): Promise<ShardList['shards']> {
  return (await api<ShardList>('GET', `${project}/branches/${branchId}/shards`)).shards;
}

async function createBranch(options: object = {}): Promise<string> {
  const body = { branch: { parent_id: mainId, ...options }, endpoints: [{ type: 'read_write' }] };
  return (await api<BranchCreated>('POST', `${project}/branches`, body)).branch.id;
}

async function forEachTenant<T>(uri: string, text: string): Promise<T[]> {
  const client = await platform.connect(uri);
  try {
    const rows: T[] = [];
    for (const tenant of TENANTS) rows.push(...((await client.query(text, [tenant])).rows as T[]));
    return rows;
  } finally {
    await client.end();
  }
}

async function addOrders(uri: string, note: string): Promise<void> {
  await forEachTenant(uri, `INSERT INTO orders (tenant_id, note) VALUES ($1, '${note}')`);
}

/**
 * Returns each tenant's order notes as one string. If tenants differ, their strings are joined by " or ". Also asserts
 * that the order IDs are unique.
 */
async function notesOf(uri: string): Promise<string> {
  const text =
    "SELECT string_agg(note, '' ORDER BY note) AS notes, array_agg(id) AS ids FROM orders WHERE tenant_id = $1";
  const rows = await forEachTenant<{ notes: string; ids: string[] }>(uri, text);
  const ids = rows.flatMap((row) => row.ids);
  assert.equal(new Set(ids).size, ids.length);
  return [...new Set(rows.map(({ notes }) => notes))].join(' or ');
}

async function mark(): Promise<string> {
  await sleep(20);
  const time = new Date().toISOString();
  await sleep(20);
  return time;
}

test('a child branch copies all shards, and keeps its writes through delete and recover', async () => {
  const id = await createBranch();
  const uri = await uriOf(id);
  await addOrders(uri, 'x');
  assert.deepEqual([await notesOf(uri), await notesOf(mainUri)], ['ax', 'a']);
  await api('DELETE', `${project}/branches/${id}`);
  await assert.rejects(notesOf(uri));
  await api('POST', `${project}/branches/${id}/recover`);
  assert.equal(await notesOf(uri), 'ax');
  await api('POST', `${project}/branches/${id}/restore`, { source_branch_id: mainId });
  await addOrders(uri, 'y');
  assert.equal(await notesOf(uri), 'ay');
  await api('POST', `${project}/branches/${id}/restore`, { source_branch_id: mainId, source_timestamp: beforeInit });
  assert.deepEqual([await shardsOf(id), await platform.psql('SELECT count(*) FROM orders', uri)], [[], '0']);
  await api('DELETE', `${project}/branches/${id}?hard_delete=true`);
});

test('time travel and a row diff cover all shards', async () => {
  const id = await createBranch();
  const uri = await uriOf(id);
  await addOrders(uri, 'x');
  const time = await mark();
  await addOrders(uri, 'y');
  assert.equal(await notesOf((await platform.cli(['connection-string', id, '--at', time])).stdout.trim()), 'ax');
  const { databases } = await api<RowDifference>('GET', `${project}/branches/${id}/compare_rows`);
  const changes = databases[0]!.tables.map((table) => [table.name, table.inserted_rows]);
  assert.deepEqual(changes, [['orders', 2 * TENANTS.length]]);
  await api('DELETE', `${project}/branches/${id}?hard_delete=true`);
});

test('a branch has each reference table write and each DDL on all shards or on none', scaled(), async () => {
  const client = await platform.connect(mainUri);
  let isDone = false;
  let write = 1;
  const writing = (async () => {
    for (; !isDone; write++) {
      await client.query('UPDATE plans SET price = price + 1');
      if (write % 4 === 0) await client.query(`COMMENT ON TABLE orders IS '${write}'`);
    }
  })();
  const ids: string[] = [];
  try {
    for (let round = 0; round < rounds(1, 10); round++) {
      await sleep(100 + Math.random() * 100);
      ids.push(await createBranch());
      const copied = write;
      await waitUntil(() => write > copied + 2, 'the writes go on');
      // Create a branch in the middle of a two-phase commit. At the time of the home shard's last commit, the other
      // shard had only prepared that transaction.
      const point = await api<HistoryPoint>('GET', `${project}/branches/${mainId}/point`);
      await sleep(100);
      ids.push(await createBranch({ parent_timestamp: point.last_commit_at }));
    }
  } finally {
    isDone = true;
    await writing.finally(() => client.end());
  }
  const text =
    `SELECT price, obj_description('orders'::regclass), (SELECT count(*) FROM pg_prepared_xacts) ` +
    'AS prepared FROM plans';
  const prices = new Set<number>();
  for (const id of ids) {
    await notesOf(await uriOf(id));
    const states: { price: number; prepared: string }[] = [];
    for (const shard of await shardsOf(id)) {
      const admin = await platform.connectAdmin(shard.endpoint_id!);
      states.push((await admin.query(text).finally(() => admin.end())).rows[0]);
    }
    assert.deepEqual(states[1], { ...states[0], prepared: '0' });
    prices.add(states[0]!.price);
    await api('DELETE', `${project}/branches/${id}?hard_delete=true`);
  }
  assert(prices.size > 1, 'the writes went on between the copies');
});

test('a restore to before a shard split or its undo brings back the earlier shards', async () => {
  const shards = `${project}/branches/${mainId}/shards`;
  const beforeSplit = await mark();
  await api('POST', `${shards}/s2/split`);
  await addOrders(mainUri, 'b');
  await api('POST', `${shards}/cleanup`);
  const beforeUndo = await mark();
  await addOrders(mainUri, 'c');
  await api('POST', `${shards}/s2/undo`);
  await addOrders(mainUri, 'd');

  const restore = async (options: object): Promise<string> =>
    (
      await api<{ backup: { id: string } }>('POST', `${project}/branches/${mainId}/restore`, {
        source_branch_id: mainId,
        ...options,
      })
    ).backup.id;
  const state = async () => [(await shardsOf(mainId)).map(({ name }) => name).join(), await notesOf(mainUri)];
  const backupId = await restore({ source_timestamp: beforeUndo });
  assert.deepEqual(await state(), ['s1,s2,s3', 'ab']);
  await restore({ source_timestamp: beforeSplit });
  await addOrders(mainUri, 'e');
  assert.deepEqual(await state(), ['s1,s2', 'ae']);
  await restore({ source_branch_id: backupId });
  assert.deepEqual(await state(), ['s1,s3', 'abcd']);
});

test('a snapshot of all shards survives a crash, and can replace its branch', async () => {
  const retained = await notesOf(mainUri);
  const { snapshot } = await api<SnapshotCreated>('POST', `${project}/branches/${mainId}/snapshot`);
  await addOrders(mainUri, 'z');
  await platform.killEverything();
  await platform.start();
  assert.equal(await notesOf(mainUri), `${retained}z`);
  const path = `${project}/snapshots/${snapshot.id}`;
  mainId = (await api<SnapshotRestored>('POST', `${path}/restore`, { finalize_restore: true })).branch.id;
  await api('DELETE', path);
  await addOrders(mainUri, 'y');
  assert.equal(await notesOf(mainUri), `${retained}y`);
});

test('a sharded branch allows a schema-only copy, but no export and no branch at an LSN', slow(), async () => {
  const rejects = (...args: string[]) => assert.rejects(platform.cli(args), /because it is (or was )?sharded/);
  await rejects('export', '--pgdata', `${platform.dataDir}/exported`);
  await rejects('branches', 'create', '--name', 'past', '--at', '0/1A00000');
  const id = await createBranch({ init_source: 'schema-only' });
  assert.deepEqual(
    [await shardsOf(id), await platform.psql('SELECT count(*) FROM orders', await uriOf(id))],
    [[], '0'],
  );
});

test('a Postgres role from the API reads all shards, and sees the same rows once unsharded', async () => {
  const { role } = await api<{ role: { password: string } }>('POST', `${project}/branches/${mainId}/roles`, {
    role: { name: 'ann' },
  });
  await platform.cli(['shards', 'declare', '--function', 'one']);
  await platform.psql('GRANT SELECT ON orders TO ann', mainUri);
  const notes = await notesOf(mainUri.replace(/\/\/[^@]*@/, `//ann:${role.password}@`));
  await platform.cli(['shards', 'undo']);
  await platform.cli(['shards', 'remove']);
  const uri = await uriOf(mainId);
  assert.deepEqual([await notesOf(uri), await platform.psql('SELECT one()', uri)], [notes, '1']);
});
