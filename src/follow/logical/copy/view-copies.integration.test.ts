/** Tests that materialized views of any size, and at any rate of refreshes, are from the same moment as the tables. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { slow, slowIf } from '../../../../test/extent.ts';
import { EnginePair } from '../../../../test/harness/follow/engine-pair.ts';

let pair: EnginePair;
before(async () => void (pair = await EnginePair.create()));
after(() => pair?.[Symbol.asyncDispose]());

/** A low fill factor makes a view of 1,500 rows large. */
const setup = (rowCount: number): string => `CREATE TABLE t (n int PRIMARY KEY); INSERT INTO t VALUES (0);
  CREATE MATERIALIZED VIEW m WITH (fillfactor = 10) AS
    SELECT id, CASE WHEN id IN (1, ${rowCount}) THEN n END AS "N", repeat('x', 500) AS pad
    FROM t, generate_series(1, ${rowCount}) AS id;
  CREATE UNIQUE INDEX ON m (id); CREATE MATERIALIZED VIEW other AS TABLE t`;
const REFRESH = 'REFRESH MATERIALIZED VIEW';
const STATE = `SELECT n, (SELECT count(*) FROM m WHERE "N" = n) FROM t`;
const CASES = [
  ['large_concurrent', 1500, `${REFRESH} CONCURRENTLY m`, 20],
  ['large_plain', 1500, `${REFRESH} m`, 1500],
  ['always_locked', 2, `${REFRESH} m; ${REFRESH} other; SELECT pg_sleep(0.3)`, 0],
] as const;

for (const [name, rowCount, refresh, pauseMs] of CASES) {
  test(
    `the branch advances in whole moments beside constant refreshes: ${name}`,
    slowIf(name !== 'large_concurrent'),
    async () => {
      await using followed = await pair.database(name, setup(rowCount));
      followed.scheduleMs = 5_000;
      followed.start();
      await followed.settle();
      const [writer, stop, seen] = [await followed.connectSource(), new AbortController(), new Set<string>()];
      const writing = (async () => {
        for (; !stop.signal.aborted; await sleep(pauseMs)) await writer.query(`UPDATE t SET n = n + 1; ${refresh}`);
      })();
      try {
        await followed.until('the branch advances', async () => {
          // On a busy machine, plain refreshes can leave no time for a copy.
          const isExcused = () => name !== 'large_concurrent' && followed.progress!.deviations!.length > 0;
          const [wasExcused, state] = [isExcused(), await followed.inTarget(STATE)];
          if (wasExcused || isExcused()) return false;
          assert.match(state, /\|2$/);
          return seen.add(state).size > 4;
        });
      } finally {
        stop.abort();
        await writing;
      }
      await followed.cutover();
      const rows = 'SELECT count(*), sum(hashtext(m::text)), (TABLE other) FROM m';
      assert.deepEqual(
        [await followed.inTarget(rows), followed.log, followed.errors],
        [await followed.inSource(rows), [], []],
      );
    },
  );
}

test('a view that stays locked stops delaying the tables, and is reported until it has caught up', async () => {
  await using followed = await pair.database('locked', setup(2));
  followed.scheduleMs = 100;
  followed.start();
  await followed.settle();
  const [writer, next] = [await followed.connectSource(), await followed.connectSource()];
  await writer.query(`BEGIN; UPDATE t SET n = 1; ${REFRESH} m`);
  const locking = next.query(`BEGIN; ${REFRESH} m`);
  const waiting = `SELECT count(*) FROM pg_locks WHERE mode = 'AccessExclusiveLock' AND NOT granted`;
  await followed.until('the next refresh waits', async () => (await followed.inSource(waiting)) === '1');
  await Promise.all([writer.query('COMMIT'), locking]);
  await followed.until('the table advances', async () => (await followed.inTarget(STATE)) === '1|0');
  assert.match(String(followed.progress!.deviations), /view m .* is from another moment/);
  await next.end();
  await followed.until('the view catches up', () => followed.progress!.deviations!.length === 0);
  assert.deepEqual([await followed.inTarget(STATE), followed.progress!.notes, followed.errors], ['1|2', [], []]);
});

test('a new unique index on a view is built on the rows of the same moment', async () => {
  const duplicates = `CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0), (2, 0);
    CREATE MATERIALIZED VIEW m AS TABLE t`;
  await using followed = await pair.database('indexed', duplicates);
  followed.start();
  await followed.settle();
  await followed.inSource(`UPDATE t SET n = id; ${REFRESH} m; CREATE UNIQUE INDEX ON m (n)`);
  await followed.settle();
  assert.deepEqual([followed.log, followed.progress!.notes, followed.errors], [[], [], []]);
  await followed.assertSame();
});

test('after a slow copy of a view, only its next refresh pauses the branch, until a cutover', slow(), async () => {
  await using followed = await pair.database('paced', setup(1500));
  Object.assign(followed, { scheduleMs: undefined });
  followed.start();
  await followed.settle();
  await followed.inTarget(`CREATE SEQUENCE strata_follow.writes; ALTER TABLE strata_follow.state ADD CHECK (CASE
    WHEN key !~ '^scratch staged' THEN true
    WHEN nextval('strata_follow.writes') = 1 THEN pg_sleep(5) IS NOT NULL END)`);
  await followed.inSource(`UPDATE t SET n = 1; ${REFRESH} m`);
  await followed.settle();
  await followed.inSource(`${REFRESH} other`);
  await followed.settle();
  await followed.inSource(`UPDATE t SET n = 2; ${REFRESH} m`);
  await followed.until('it pauses', () => /pausing .* view m /.test(String(followed.progress!.notes)));
  assert.deepEqual([await followed.inTarget(STATE), await followed.inTarget('TABLE other')], ['1|2', '1']);
  await followed.cutover();
  assert.deepEqual([await followed.inTarget(STATE), followed.errors], ['2|2', []]);
});
