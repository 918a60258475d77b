/** Tests following a source in which `DETACH PARTITION CONCURRENTLY` is unfinished. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { EnginePair } from '../../../test/harness/follow/engine-pair.ts';
import { beginDetach } from '../../../test/harness/follow/pending-detach.ts';

const NAMES = ['early', 'late'];
const tables = (name: string): string => `
  CREATE TABLE ${name} (id int PRIMARY KEY, owner int REFERENCES users CHECK (owner > 0)) PARTITION BY RANGE (id);
  CREATE INDEX ON ${name} (owner);
  CREATE TABLE ${name}_old PARTITION OF ${name} FOR VALUES FROM (0) TO (10) PARTITION BY RANGE (id);
  CREATE TABLE ${name}_leaf PARTITION OF ${name}_old DEFAULT;
  CREATE TABLE ${name}_new PARTITION OF ${name} FOR VALUES FROM (10) TO (20);
  INSERT INTO ${name} VALUES (1, 1), (11, 1)`;

test('the parent lacks the rows of a partition whose detach has begun, before or after the first copy', async () => {
  await using pair = await EnginePair.create();
  const users = 'CREATE TABLE users (id int PRIMARY KEY); INSERT INTO users VALUES (1)';
  await using followed = await pair.database('detaches', [users, ...NAMES.map(tables)].join(';'));
  await beginDetach(() => followed.connectSource(), 'early', 'early_old');
  followed.start();
  await followed.settle();
  await beginDetach(() => followed.connectSource(), 'late', 'late_old');
  for (const name of NAMES) await followed.inSource(`INSERT INTO ${name}_old VALUES (2, 1)`);
  await followed.settle();
  for (const name of NAMES) {
    const sums = `SELECT (SELECT sum(id) FROM ${name}) || ' ' || (SELECT sum(id) FROM ${name}_old)`;
    assert.deepEqual([await followed.inSource(sums), await followed.inTarget(sums)], ['11 3', '11 3']);
    await followed.inSource(`ALTER TABLE ${name} DETACH PARTITION ${name}_old FINALIZE`);
  }
  await followed.settle();
  assert.deepEqual([followed.errors, followed.progress!.notes], [[], []]);
  await followed.assertSame();
});
