/** Runs the same random migrations, beside queries, on a followed database and on an unfollowed twin. */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { DatabaseError } from 'pg';
import { rounds, slow } from '../../../../test/extent.ts';
import { EnginePair, type FollowedDatabase } from '../../../../test/harness/follow/engine-pair.ts';
import { GATE, stopAtGate } from '../../../../test/harness/follow/gate.ts';
import { seededRandom } from '../../../sharding/plan/random-statements.test-data.ts';
import type { Random } from '../random-changes.test-data.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const TABLE_COUNT = 4;
const MIGRATIONS_PER_ROUND = 15;
const view = (i: number): string => `CREATE OR REPLACE VIEW v${i} AS SELECT sum(n)::text FROM t${i}`;
const SETUP = [
  ...Array.from(
    { length: TABLE_COUNT },
    (_, i) => `CREATE TABLE t${i} (id serial PRIMARY KEY, n int, filler text); ${view(i)};
      INSERT INTO t${i} (n, filler) SELECT g, repeat('x', 1000) FROM generate_series(1, 3000) AS g;
      CREATE SEQUENCE s${i}; CREATE MATERIALIZED VIEW m${i} AS SELECT ${i} AS n; CREATE TABLE log${i} (n int)`,
  ),
  `ALTER TABLE t0 ADD CHECK (id <> 7 OR ${GATE})`,
].join(';');

/** Returns one transaction. Its steps lock objects in a random order, and its sleeps stand for backfills. */
function randomMigration(random: Random): string {
  const pick = (choices: (i: number, k: number) => string[]): string => {
    const all = choices(random(TABLE_COUNT), random(2));
    return all[random(all.length)]!;
  };
  const alone = (i: number): string[] => [
    `CREATE INDEX CONCURRENTLY ON t${i} (n)`,
    `REINDEX TABLE CONCURRENTLY t${i}`,
    `VACUUM FULL t${i}`,
  ];
  const steps = (i: number, k: number): string[] => [
    `ALTER TABLE t${i} ADD c${k} int DEFAULT ${k}`,
    `ALTER TABLE t${i} DROP IF EXISTS c${k}`,
    `DROP VIEW v${i}; SELECT pg_sleep(0.3); ALTER TABLE t${i} ALTER n TYPE ${k ? 'int8' : 'int4'}; ${view(i)}`,
    view(i),
    `ALTER SEQUENCE s${i} RESTART ${k + 5}`,
    `REFRESH MATERIALIZED VIEW m${i}`,
    `TRUNCATE log${i}; INSERT INTO log${i} VALUES (${k})`,
    `DROP TABLE IF EXISTS child${k}; CREATE TABLE child${k} (id serial PRIMARY KEY, parent int REFERENCES t${i})`,
    `LOCK t0, t1, t2, t3`,
  ];
  if (random(4) === 0) return pick(alone);
  return Array.from({ length: 1 + random(3) }, () => pick(steps)).join(`; SELECT pg_sleep(${random(3) / 10}); `);
}

/** Returns the statements that failed. Each query uses one table, so the application has no deadlocks of its own. */
async function deploy(database: FollowedDatabase, seed: number): Promise<string[]> {
  const [migrator, application] = [await database.connectSource(), await database.connectSource()];
  const [random, failures, end] = [seededRandom(seed), [] as string[], new AbortController()];
  const record = (sql: string) => (error: DatabaseError) => failures.push(`${sql}: ${error.message}`);
  await migrator.query(`SET lock_timeout = '1s'`);
  const querying = (async () => {
    for (let i = 0; !end.signal.aborted; i++, await sleep(20)) {
      const t = `t${i % TABLE_COUNT}`;
      const sql = [`INSERT INTO ${t} (n) VALUES (1)`, `UPDATE ${t} SET n = 0 WHERE id = ${i}`, `TABLE ${t} LIMIT 1`][
        i % 3
      ]!;
      await application.query(sql).catch(record(sql));
    }
  })();
  for (let i = 0; i < MIGRATIONS_PER_ROUND; i++) {
    const sql = randomMigration(random);
    await migrator.query(sql).catch(record(sql));
    await sleep(random(4) === 0 ? random(2_000) : 0); // A pause lets a synchronization get further.
  }
  end.abort();
  await querying;
  await Promise.all([migrator.end(), application.end()]);
  return failures;
}

test(`nothing fails in a followed source that succeeds in an unfollowed twin (seed ${SEED})`, slow(), async () => {
  // Autovacuum yields only after a second.
  await using pair = await EnginePair.create({ settings: { autovacuum: 'off' } });
  await using followed = await pair.database('followed', SETUP);
  const twin = await pair.database('twin', SETUP);
  const compare = async (round: number): Promise<void> => {
    const [failures, expected] = await Promise.all([followed, twin].map((each) => deploy(each, SEED + round)));
    assert.deepEqual(failures, expected);
  };
  const gate = await stopAtGate(followed, 7, () => followed.start());
  await compare(0);
  assert.equal(followed.isCopied, false);
  await gate.end();
  for (let round = 1; round <= rounds(2, 20); round++) {
    await compare(round);
    await followed.settle();
  }
  await followed.cutover();
  await followed.assertSame();
  assert.deepEqual(followed.errors, []);
});
