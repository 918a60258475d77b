/** Tests sources whose slot survives a failover or a restore. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { after, before, test } from 'node:test';
import { slowIf } from '../../../test/extent.ts';
import { EnginePair, type FollowedDatabase } from '../../../test/harness/follow/engine-pair.ts';
import { GATE, stopAtGate } from '../../../test/harness/follow/gate.ts';

let pair: EnginePair;

before(async () => {
  pair = await EnginePair.create();
});
after(() => pair?.[Symbol.asyncDispose]());

/** Saves the source's disk, with its slot. Returns a function that restores it, as a promoted standby or as it was. */
async function backUp(followed: FollowedDatabase): Promise<(promotes: boolean) => Promise<void>> {
  const { source } = pair;
  const { dataDir } = source.postgres;
  const whileStopped = async (script: string): Promise<void> => {
    await followed.stop();
    await source.postgres.stop();
    execFileSync('sh', ['-ec', script, dataDir]);
    await source.start();
  };
  await whileStopped('cp -aT "$0" "$0.saved"');
  return async (promotes) => {
    await whileStopped(`rm -r "$0"; mv "$0.saved" "$0"; ${promotes ? 'touch "$0/standby.signal"' : ''}`);
    if (promotes) await source.sql('SELECT pg_promote()', 'postgres');
  };
}

const SETUP = 'CREATE TABLE t (id int PRIMARY KEY)';
const PASS_THE_BRANCH = 'INSERT INTO t SELECT generate_series(10, 9999)';

for (const [name, promotes, later, evidence] of [
  ['failover', true, PASS_THE_BRANCH, /it left timeline \d+ at/],
  ['restore', false, 'SELECT', /its WAL ends at/],
  ['busy_restore', false, PASS_THE_BRANCH, /it lacks the commit of/],
] as const) {
  test(
    `following stops after a ${name.replace('_', ' ')} that has lost a commit`,
    slowIf(name === 'restore'),
    async () => {
      await using followed = await pair.database(name, SETUP);
      followed.start();
      await followed.settle();
      const restore = await backUp(followed);
      followed.start();
      await followed.inSource('INSERT INTO t SELECT generate_series(-999, 0)');
      await followed.settle();
      await restore(promotes);
      await followed.inSource(later);
      followed.start();
      await followed.until('it halts', () => followed.halt !== undefined);
      assert.equal(followed.halt!.reason, 'diverged');
      assert.match(followed.halt!.message, evidence);
      assert.equal(await followed.inTarget('SELECT count(*), max(id) FROM t'), '1000|0');
    },
  );
}

const PASS_THE_COPY = `${SETUP}; INSERT INTO t SELECT generate_series(-30000, 0)`;
/** IDs of rows at which the test can pause following: one that the first copy reads last, and one that is streamed. */
const [COPIED_ROW, STREAMED_ROW] = [1, 2];

for (const [name, row, later, evidence] of [
  ['restore', COPIED_ROW, 'SELECT', /its WAL ends at/],
  ['busy restore', COPIED_ROW, PASS_THE_COPY, /it lacks the commit of/],
  ['late busy restore', STREAMED_ROW, PASS_THE_COPY, /it lacks the commit of/],
] as const) {
  test(
    `the first copy resumes after a restart, and stops after a ${name} that has lost copied rows`,
    slowIf(name !== 'busy restore'),
    async () => {
      await using followed = await pair.database(
        `first_${name.replaceAll(' ', '_')}`,
        `CREATE TABLE y (id int CHECK (${GATE})); CREATE TABLE z (id int CHECK (${GATE}));
       INSERT INTO z VALUES (${COPIED_ROW})`,
      );
      const copyUntil = async (id: number, count: number): Promise<void> => {
        const gate = await stopAtGate(followed, id, () => followed.start());
        const copied = `SELECT count(*) FROM strata_follow.state WHERE key ^@ 'object' AND value ~ '"copy":'`;
        await followed.until(
          'the other tables are copied',
          async () => Number(await followed.inTarget(copied)) >= count,
        );
        await followed.stop();
        await gate.end();
      };
      await copyUntil(COPIED_ROW, 1);
      const restore = await backUp(followed);
      await followed.inSource(`INSERT INTO y VALUES (${STREAMED_ROW}); ${SETUP}; ${PASS_THE_BRANCH}`);
      await copyUntil(row, 2);
      assert.equal(await followed.inTarget('SELECT max(id) FROM t'), '9999');
      await restore(false);
      await followed.inSource(later);
      followed.start();
      await followed.until('it halts or finishes', () => followed.halt !== undefined || followed.isCopied);
      assert.match(followed.halt?.message ?? '', evidence);
      assert.equal(followed.isCopied, false);
    },
  );
}

test('following continues after a failover that has lost nothing', async () => {
  await using followed = await pair.database('switchover', SETUP);
  followed.start();
  await followed.settle();
  await (
    await backUp(followed)
  )(true);
  await followed.inSource(PASS_THE_BRANCH);
  followed.start();
  await followed.settle();
  await followed.assertSame();
  assert.deepEqual([followed.halt, followed.hasFailedOver], [undefined, true]);
});
