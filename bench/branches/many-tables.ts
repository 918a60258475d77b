/**
 * Measures a wake and a new branch's first row with a schema per tenant. The baseline of each ratio is a database with
 * one tenant of 20 tables, and the other database has 20,000 tables (2,000 with `--quick`).
 */
import assert from 'node:assert/strict';
import { elapsedMs, median, type Row } from '../harness/measure.ts';
import { BenchedPlatform } from '../harness/strata.ts';

const TABLES_PER_TENANT = 20;
const ROUNDS = 5;

type Measured = Record<'a new branch' | 'a wake' | 'a branch after a suspend' | 'a wake without a cache', number[]>;

export async function manyTables({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const [tenants, idleMs] = quick ? [100, 1_000] : [1000, undefined];
  const platform = await BenchedPlatform.start();
  try {
    await addTenants(platform, 1, 1);
    await platform.caughtUp(idleMs);
    const few = await measure(platform, 'few');
    await addTenants(platform, 2, tenants);
    await platform.caughtUp(idleMs);
    const many = await measure(platform, 'many');
    return (Object.keys(few) as (keyof Measured)[]).map((name) => ({
      question: `first row of ${name}, ${tenants * TABLES_PER_TENANT} tables`,
      unit: 'ms',
      vanilla: median(few[name]),
      strata: median(many[name]),
      isRate: false,
      note: `baseline: Strata with ${TABLES_PER_TENANT} tables; slowest round ${Math.max(...many[name]).toFixed(0)} ms`,
    }));
  } finally {
    await platform.destroy();
  }
}

async function addTenants(platform: BenchedPlatform, first: number, last: number): Promise<void> {
  await platform.value(
    platform.connectionString,
    `DO $$ BEGIN FOR s IN ${first}..${last} LOOP
      EXECUTE format('CREATE SCHEMA s%s', s);
      FOR t IN 1..${TABLES_PER_TENANT} LOOP
        EXECUTE format('CREATE TABLE s%s.t%s (id serial PRIMARY KEY, v text)', s, t);
        EXECUTE format('INSERT INTO s%s.t%s (v) VALUES (''x'')', s, t);
      END LOOP;
      COMMIT;
    END LOOP; END $$`,
  );
}

async function measure(platform: BenchedPlatform, prefix: string): Promise<Measured> {
  const firstRow = async (uri: string): Promise<void> =>
    assert.equal(await platform.value(uri, 'SELECT v FROM s1.t1'), 'x');
  const rounds = async (measureOne: (round: number) => Promise<number>): Promise<number[]> => {
    const times: number[] = [];
    for (let round = 0; round < ROUNDS; round++) times.push(await measureOne(round));
    return times;
  };
  const branches = (name: string): Promise<number[]> =>
    rounds(async (round) => {
      // Branches of one LSN would share their basebackup.
      await platform.value(platform.connectionString, `UPDATE s1.t2 SET v = 'y'`);
      const startMs = performance.now();
      const branch = await platform.createBranchWithEndpoint(`${prefix}-${name}-${round}`);
      await firstRow(branch.uri);
      const ms = performance.now() - startMs;
      await platform.deleteBranch(branch);
      return ms;
    });
  const wakes = (isCold: boolean): Promise<number[]> =>
    rounds(async () => {
      await platform.suspend();
      if (isCold) platform.forgetCache();
      return elapsedMs(() => firstRow(platform.connectionString));
    });
  return {
    'a new branch': await branches('new'),
    'a wake': await wakes(false),
    // A suspend has saved the statistics of all tables, which each later start must load.
    'a branch after a suspend': await branches('later'),
    'a wake without a cache': await wakes(true),
  };
}
