/** Tests the deletion of rows from a table without a key. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { readCells, readNamed } from '../core/tables.ts';
import { KeylessDeletes } from './keyless-deletes.ts';

test('rows are deleted from the local partitions, and a foreign partition is not touched', async () => {
  await using postgres = new VanillaPostgres(17);
  await postgres.initdb();
  await postgres.start({ fsync: 'off' });
  const client = await postgres.connect();
  // Any access to the foreign table fails, because its wrapper has no handler.
  await client.query(`CREATE FOREIGN DATA WRAPPER dummy; CREATE SERVER far FOREIGN DATA WRAPPER dummy;
    CREATE TABLE t (n int) PARTITION BY LIST (n); CREATE FOREIGN TABLE far PARTITION OF t FOR VALUES IN (1) SERVER far;
    CREATE TABLE two PARTITION OF t FOR VALUES IN (2); CREATE TABLE three PARTITION OF t FOR VALUES IN (3);
    INSERT INTO t VALUES (2), (2), (3)`);
  const deletes = new KeylessDeletes<string>((await readNamed(client, [{ schema: 'public', name: 't' }]))[0]!, ['n']);
  for (const n of ['1', '2', '3']) deletes.add([n], n);
  await client.query('BEGIN');
  assert.deepEqual(await deletes.run(client, (work) => work()), { deleted: ['2', '3'], missing: ['1'] });
  assert.deepEqual(await readCells(client, 'TABLE two UNION ALL TABLE three'), [['2']]);
});
