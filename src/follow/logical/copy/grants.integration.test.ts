/** Tests that GRANT does not force a long snapshot, and that the DDL which looks like it still restarts a copy. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { slowIf } from '../../../../test/extent.ts';
import { EnginePair } from '../../../../test/harness/follow/engine-pair.ts';
import { GATE, stopAtGate } from '../../../../test/harness/follow/gate.ts';

let pair: EnginePair;
before(async () => void (pair = await EnginePair.create()));
after(() => pair?.[Symbol.asyncDispose]());

const WAITING = `SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted`;
/** Each row takes a page, so the table has three ranges. */
const ROWS = 2_200;
const BIG = `CREATE TABLE big (id int PRIMARY KEY CHECK (id <> ${ROWS} OR ${GATE}), v char(500)) WITH (fillfactor = 10);
  INSERT INTO big SELECT generate_series(1, ${ROWS}), ''`;

const GRANTS = [
  ['ALL ON TABLE big', 2],
  ['ALL ON SCHEMA public', 1],
  ['SELECT (v) ON big', 1],
  ['SELECT (id, v) ON big', 2],
] as const;

for (const [i, [what, starts]] of GRANTS.entries()) {
  test(`a first copy stays in ranges beside GRANT ${what}`, slowIf(i % 2 === 1), async () => {
    await using followed = await pair.database(`granted_${i}`, BIG);
    const grant = `GRANT ${what} TO app; UPDATE big SET v = md5(v) WHERE id = 1`;
    const gate = await stopAtGate(followed, ROWS, () => followed.start());
    let startCount = 0;
    await followed.until('the copy ends', async () => {
      if ((await followed.inTarget(WAITING)) === '0') return followed.isCopied;
      startCount++;
      await followed.inSource(grant);
      await gate.query(`SELECT pg_advisory_unlock(${ROWS}); SELECT pg_advisory_lock(${ROWS})`);
      return false;
    });
    await gate.end();
    await followed.settle();
    await followed.assertSame();
    assert.deepEqual([startCount, followed.log, followed.errors], [starts, [], []]);
  });
}

const DISGUISED = {
  identity: `ALTER TABLE big REPLICA IDENTITY NOTHING; UPDATE big SET id = -id WHERE id = ${ROWS - 1};
    ALTER TABLE big REPLICA IDENTITY DEFAULT`,
  renamed: `ALTER SCHEMA public RENAME TO s; DELETE FROM s.big WHERE id = ${ROWS - 1}; ALTER SCHEMA s RENAME TO public`,
};

for (const [name, change] of Object.entries(DISGUISED)) {
  test(
    `a copy gives way to DDL that looks like GRANT, and misses none of its changes: ${name}`,
    slowIf(name === 'renamed'),
    async () => {
      await using followed = await pair.database(name, BIG);
      const first = await stopAtGate(followed, ROWS, () => followed.start());
      await followed.inSource('GRANT ALL ON big TO app');
      await first.query(`SELECT pg_advisory_unlock(${ROWS}); SELECT pg_advisory_lock(${ROWS})`);
      await followed.until('the copy starts again', async () => (await followed.inTarget(WAITING)) === '1');
      const holders = `SELECT count(*), count(backend_xmin) FROM pg_locks JOIN pg_stat_activity USING (pid)
      WHERE relation = 'big'::regclass`;
      await followed.until('it has a lock, and no snapshot', async () => (await followed.inSource(holders)) === '1|0');
      await followed.inSource(change);
      await first.end();
      await followed.settle();
      await followed.assertSame();
      assert.deepEqual(followed.errors, []);
    },
  );
}

for (const name of ['id', 'v']) {
  test(
    `a copy misses no change while the column ${name} has swapped its name with another`,
    slowIf(name === 'v'),
    async () => {
      const setup = `CREATE TABLE a (id int PRIMARY KEY, v text, w int); INSERT INTO a VALUES (1, '', 2), (2, '', 1);
      ${BIG}; ALTER TABLE big ADD w int DEFAULT 7`;
      await using followed = await pair.database(`swapped_${name}`, setup);
      const gate = await stopAtGate(followed, ROWS, () => followed.start());
      await followed.until('a table is complete', async () => (await followed.inTarget('TABLE a')) !== '');
      const file = () => followed.inTarget(`SELECT pg_relation_filenode('a')`);
      const [before, key] = [await file(), name === 'id' ? 'w' : 'id'];
      for (const table of ['a', 'big']) {
        const swap = [`${name} TO x`, `w TO ${name}`, 'x TO w'].map((each) => `ALTER TABLE ${table} RENAME ${each};`);
        const update = `UPDATE ${table} SET v = '5' WHERE ${key} IN (1, ${ROWS});`;
        await followed.inSource([...swap, update, ...swap].join(''));
      }
      await gate.end();
      await followed.settle();
      await followed.assertSame();
      assert.deepEqual([await file(), followed.errors], [before, []]);
    },
  );
}

test('a later copy keeps its ranges after a GRANT on the schema', async () => {
  await using followed = await pair.database('later', 'SELECT');
  followed.start();
  await followed.settle();
  const gate = await followed.connectTarget();
  await gate.query(`CREATE SEQUENCE strata_follow.starts; SELECT pg_advisory_lock(1);
    ALTER TABLE strata_follow.state ADD CHECK (CASE WHEN key ~ '^scratch staged \\d+ $' AND value ~ '"rows"'
      THEN nextval('strata_follow.starts') > 0 AND pg_advisory_xact_lock_shared(1) IS NOT NULL END)`);
  await followed.inSource(BIG);
  const count = () => followed.inTarget(`SELECT pg_sequence_last_value('strata_follow.starts')`);
  await followed.until('the table is staged', async () => (await count()) !== '');
  await followed.inSource(`GRANT ALL ON SCHEMA public TO app; UPDATE big SET v = 'new' WHERE id = 1`);
  await gate.end();
  await followed.settle();
  // An upsert evaluates the check twice.
  assert.deepEqual([await count(), await followed.inTarget(`SELECT id FROM big WHERE v = 'new'`)], ['2', '1']);
});
