/** Tests merges of a partition whose `DETACH PARTITION CONCURRENTLY` was interrupted. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { waitUntil } from '../../../test/harness/platform.ts';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { OWN_PATH } from '../core/owners-path.ts';
import { mergeDatabases } from '../merge-databases.ts';

const postgres = new VanillaPostgres(17);
before(async () => {
  await postgres.initdb();
  await postgres.start({ fsync: 'off' });
  await run('postgres', 'CREATE DATABASE attached');
  await run(
    'attached',
    `CREATE TABLE t (id int PRIMARY KEY) PARTITION BY RANGE (id);
    CREATE TABLE old PARTITION OF t FOR VALUES FROM (0) TO (10); INSERT INTO t VALUES (1)`,
  );
  await copy('pending', 'attached');
  const [reader, detacher] = [await postgres.connect('pending'), await postgres.connect('pending')];
  await reader.query('BEGIN; TABLE t');
  const detach = assert.rejects(detacher.query('ALTER TABLE t DETACH PARTITION old CONCURRENTLY'), { code: '57014' });
  const cancel = `SELECT pg_cancel_backend(pid) FROM pg_stat_activity, pg_inherits
    WHERE inhdetachpending AND wait_event_type = 'Lock'`;
  await waitUntil(async () => (await run('pending', cancel)).length > 0, 'the detach waits');
  await detach;
  await Promise.all([reader.end(), detacher.end()]);
});
after(() => postgres[Symbol.asyncDispose]());

async function run(database: string, text: string): Promise<unknown[]> {
  const client = await postgres.connect(database);
  const results = await client.query({ text, rowMode: 'array' }).finally(() => client.end());
  return [results].flat().at(-1)!.rows.flat();
}

const copy = (name: string, parent: string) => run('postgres', `CREATE DATABASE ${name} TEMPLATE ${parent}`);

const side = (database: string) => ({
  databases: ['all'],
  open: async () => {
    const client = await postgres.connect(database);
    await client.query(OWN_PATH);
    return client;
  },
});

/** Inserts a row on each side, and merges. Returns the rows of the partition, or undefined after a conflict. */
async function merge(name: string, base: string, theirs: string, ours: string) {
  await copy(`${name}_theirs`, theirs);
  await run(`${name}_theirs`, 'INSERT INTO old VALUES (2)');
  await copy(name, ours);
  await run(name, 'INSERT INTO old VALUES (3)');
  const asked = {
    ...{ database: 'all', comparison: { changed: 'unknown', isBase: true }, isTargetOfBase: true },
    ...{ settled: new Map(), rules: new Map(), base: side(base), theirs: side(`${name}_theirs`) },
  };
  const [outcome] = await mergeDatabases(side(name), [asked], { isPreview: false, willCommit: () => {} });
  return outcome!.conflicts.length > 0 ? undefined : run(name, 'TABLE old ORDER BY 1');
}

test('the rows of such a partition are merged', async () => {
  assert.deepEqual(await merge('both_sides', 'pending', 'pending', 'pending'), [1, 2, 3]);
});

test('a detach that only one side has begun is a conflict', async () => {
  assert.equal(await merge('in_source', 'attached', 'pending', 'attached'), undefined);
  assert.equal(await merge('in_target', 'attached', 'attached', 'pending'), undefined);
});
