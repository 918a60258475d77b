/** Tests merges of a partition whose `DETACH PARTITION CONCURRENTLY` was interrupted. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { beginDetach } from '../../../test/harness/follow/pending-detach.ts';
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
  await beginDetach(() => postgres.connect('pending'), 't', 'old');
  await copy('finalized', 'pending');
  await run('finalized', 'ALTER TABLE t DETACH PARTITION old FINALIZE');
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

/** Inserts a row on each side, and merges. Returns the rows of the partition. */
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
  assert.deepEqual(outcome!.conflicts, []);
  return run(name, 'TABLE old ORDER BY 1');
}

test('a merge is rejected while either side has such a partition', async () => {
  const advice = (side: string) =>
    new RegExp(`in the ${side}: run "ALTER TABLE public.t DETACH PARTITION public.old FINALIZE"`);
  await assert.rejects(merge('in_source', 'attached', 'pending', 'attached'), advice('source'));
  await assert.rejects(merge('in_target', 'attached', 'attached', 'pending'), advice('target'));
});

test('its rows are merged after the target has followed that advice', async () => {
  assert.deepEqual(await merge('only_target', 'pending', 'pending', 'finalized'), [1, 2, 3]);
  assert.deepEqual(await merge('advised', 'pending', 'finalized', 'finalized'), [1, 2, 3]);
});
