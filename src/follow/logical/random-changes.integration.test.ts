/** Tests following under random changes, while either side or the link between them is killed. */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { rounds, scaled } from '../../../test/extent.ts';
import { EnginePair, type FollowedDatabase } from '../../../test/harness/follow/engine-pair.ts';
import { seededRandom } from '../../sharding/plan/random-statements.test-data.ts';
import { inPair, type Random, RANDOM_SETUP, randomSchemaChange, randomWrite } from './random-changes.test-data.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const PAIRS = 6;
const STATEMENTS_PER_ROUND = 50 * PAIRS;

let pair: EnginePair;

before(async () => {
  pair = await EnginePair.create();
});
after(() => pair?.[Symbol.asyncDispose]());

async function killSomething(followed: FollowedDatabase, random: Random): Promise<void> {
  const endSessions = (condition: string): string =>
    `SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND ${condition}`;
  const kills = [
    () => followed.stop().then(() => followed.start()),
    () => followed.inSource(endSessions(`backend_type = 'walsender'`)),
    () => followed.inSource(endSessions(`application_name = 'strata follow'`)),
    () => followed.inTarget(endSessions(`backend_type = 'client backend'`)),
    () => pair.target.stop('immediate').then(() => pair.startTarget()),
    () => pair.source.postgres.stop('immediate').then(() => pair.source.start()),
  ];
  await kills[random(kills.length)]!();
}

test(`following loses no row and applies none twice when processes are killed (seed ${SEED})`, scaled(), async () => {
  const random = seededRandom(SEED);
  // A repeated row in `ledger` would violate no constraint, so only the comparison can find it.
  await using followed = await pair.database(
    'kills',
    `CREATE TABLE ledger (n int); ALTER TABLE ledger REPLICA IDENTITY FULL;
     CREATE TABLE total (id int PRIMARY KEY, n int); INSERT INTO total VALUES (1, 0)`,
  );
  followed.start();
  await followed.settle();
  const stop = new AbortController();
  const writing = (async () => {
    while (!stop.signal.aborted) {
      await followed.inSource('INSERT INTO ledger VALUES (1); UPDATE total SET n = n + 1').catch(() => {});
      await sleep(15);
    }
  })();
  try {
    for (let i = 0; i < rounds(6, 100); i++) {
      await sleep(random(500));
      assert.equal(await followed.inTarget('SELECT n - (SELECT count(*) FROM ledger) FROM total'), '0');
      await killSomething(followed, random);
    }
  } finally {
    stop.abort();
    await writing;
  }
  await followed.settle();
  assert.deepEqual(followed.log, []);
  await followed.assertSame();
});

test(
  `a followed branch equals its source after random DDL, writes and kills (seed ${SEED})`,
  scaled(),
  async (context) => {
    const random = seededRandom(SEED);
    const setups = Array.from({ length: PAIRS }, (_, i) => inPair(i, RANDOM_SETUP));
    await using followed = await pair.database('random', ['CREATE ROLE reader', ...setups.flat()].join(';'));
    followed.start();
    const script: string[] = [];
    for (let round = 0; round < rounds(2, 30); round++) {
      // Stop the engine in some rounds, because schema changes that it has to handle all at once are the hardest case.
      const isStopped = round > 0 && random(2) === 0;
      if (isStopped) await followed.stop();
      for (let part = 0; part < 2; part++) {
        const client = await followed.connectSource();
        for (let i = 0; i < STATEMENTS_PER_ROUND / 2; i++) {
          const [path, sql] = inPair(random(PAIRS), random(4) === 0 ? randomSchemaChange(random) : randomWrite(random));
          await client.query(path!);
          await client.query(sql!).then(
            () => script.push(`${path}; ${sql}`),
            () => {},
          );
          if (!isStopped) await sleep(random(50) === 0 ? 600 : 0);
        }
        await client.end();
        if (!isStopped && part === 0) await killSomething(followed, random);
      }
      if (isStopped) followed.start();
      try {
        await followed.settle();
        await followed.cutover();
        await followed.assertSame();
        assert.deepEqual(followed.progress!.notes, []);
      } catch (error) {
        context.diagnostic([...script.slice(-STATEMENTS_PER_ROUND), ...followed.log.slice(-20)].join('\n'));
        throw error;
      }
    }
    context.diagnostic(`fallbacks: ${followed.log.filter((line) => !line.startsWith('copying')).join('\n')}`);
  },
);
