/**
 * Runs random statements through the router on several layouts. Each statement must either have the same outcome as
 * on one Postgres, or be rejected. Whether it is rejected must not depend on the number of shards. Each round is short,
 * so that the shards still hold the leftover copies of rows that a split moved away.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { after, before, test, type TestContext } from 'node:test';
import { type Client, DatabaseError, type QueryResult } from 'pg';
import type { ShardList } from '../../../src/api/v2/shards.ts';
import {
  KEY_COUNT,
  type RandomStatement,
  randomStatement,
  SCHEMA,
  seededRandom,
  SHARDED,
} from '../../../src/sharding/plan/random-statements.test-data.ts';
import { isSlowRun, rounds, scaled, slow } from '../../extent.ts';
import { waitUntil } from '../../harness/platform.ts';
import { ThreeShards } from './paused-commit.ts';
import { TwinDatabases } from './twin-databases.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const STATEMENTS = rounds(150, 100_000);
const ROUND_STATEMENTS = 5000;
const READ_TABLES = 'SET LOCAL strata.scatter = on; SELECT * FROM a; SELECT * FROM b';

interface Case extends RandomStatement {
  readonly isScatter: boolean;
}

const random = seededRandom(SEED);
const counts = new Map<string, number>();
let twins: TwinDatabases;

before(async () => {
  const inserts = Object.entries({ ...SHARDED, r: 'k', u: 'k' }).map(([table, column]) => {
    const rows = Array.from({ length: 4 * KEY_COUNT }, (_, at) => [1 + (at >> 2), 1 + (at % 4), random(5) || 'NULL']);
    const retained = rows.filter(() => random(4) > 0).map((row) => `(${row.join()})`);
    return `INSERT INTO ${table} (${column}, id, x) VALUES ${retained.join()}`;
  });
  twins = await TwinDatabases.start();
  const sql = `${SCHEMA}; ALTER TABLE r ADD PRIMARY KEY (k, id); ${inserts.join(';')}; ANALYZE a, b, c, r, u`;
  await twins.shard(sql, '--key k --sharded c=tenant --reference r --unsharded u');
});
after(() => twins.platform.destroy());

for (let first = 0; first < STATEMENTS; first += ROUND_STATEMENTS) {
  const count = Math.min(ROUND_STATEMENTS, STATEMENTS - first);
  test(
    `random statements ${first + 1} to ${first + count} match Postgres or are rejected (seed ${SEED})`,
    scaled(),
    (t) => compare(t, count, isSlowRun ? [1, 2, 5] : [1, 2]),
  );
}

test(`the router treats 1,000 random statements alike on 1 and 64 shards (seed ${SEED})`, slow(), (t) =>
  compare(t, 1000, [1, 64]),
);

test(`random statements match Postgres while shards are split and joined (seed ${SEED})`, slow(), async () => {
  const cases = Array.from({ length: rounds(60, 2000) }, randomCase);
  await twins.resize(3);
  const expected = await outcomes(twins.oracleUrl, cases);
  const calm = await shardedOutcomes(cases, expected);
  const state = { isMoving: true };
  const moving = (async () => {
    for (const shardCount of [2, 4, 3]) await twins.resize(shardCount);
  })().finally(() => (state.isMoving = false));
  try {
    do {
      for (const [at, outcome] of (await shardedOutcomes(cases, expected)).entries())
        assert.equal(outcome, outcome.startsWith('ST-') ? calm[at] : expected[at], JSON.stringify(cases[at]));
    } while (state.isMoving);
  } finally {
    await moving;
  }
});

test(
  `random writes take effect on all shards or none if the router is killed during the commit (seed ${SEED})`,
  slow(),
  async () => {
    const { platform } = twins;
    await twins.resize(3);
    const { shards } = JSON.parse((await platform.cli(['shards', 'list', '--output', 'json'])).stdout) as ShardList;
    const servers = new ThreeShards(
      platform,
      shards.map(({ endpoint_id: id }) => id!),
    );
    const tablesIn = async (client: Client): Promise<string> => linesOf([await client.query(READ_TABLES)].flat());
    for (let round = 0; round < rounds(2, 20); round++) {
      const client = await platform.connect(twins.url);
      await client.query('SET strata.scatter = on; SET strata.multi_shard = on; BEGIN');
      const writes = [
        {
          text: `INSERT INTO b SELECT k, ${100 + round} FROM generate_series(1, ${KEY_COUNT}) k`,
          values: [] as string[],
        },
      ];
      await client.query(writes[0]!);
      while (writes.length < 8) {
        const { text, values } = randomCase();
        if (!text.includes('RETURNING')) continue;
        await client.query('SAVEPOINT a');
        const write = { text, values: [...values] };
        await client.query(write).then(
          () => writes.push(write),
          () => client.query('ROLLBACK TO a'),
        );
      }
      const isDecided = round % 2 === 0;
      const isAcknowledged = await servers.holdCommit(client, isDecided, async () => platform.killService('proxy'));
      await client.end();
      await servers.untilNonePrepared();
      await waitUntil(
        () =>
          platform.psql('SELECT 1', twins.url).then(
            () => true,
            () => false,
          ),
        'the proxy has restarted',
      );

      const [sharded, oracle] = [await platform.connect(twins.url), await platform.connect(twins.oracleUrl)];
      const [actual, unchanged] = [await tablesIn(sharded), await tablesIn(oracle)];
      if (isDecided || isAcknowledged || actual !== unchanged) {
        for (const write of writes) await oracle.query(write);
        assert.equal(actual, await tablesIn(oracle), JSON.stringify(writes));
      }
      await Promise.all([sharded.end(), oracle.end()]);
    }
  },
);

async function compare(t: TestContext, count: number, layouts: readonly number[]): Promise<void> {
  const cases = Array.from({ length: count }, randomCase);
  const expected = await outcomes(twins.oracleUrl, cases);
  let verdicts: string[] | undefined;
  for (const shardCount of layouts) {
    await twins.resize(shardCount);
    const actual = await shardedOutcomes(cases, expected);
    verdicts ??= actual.map(verdictOf);
    for (const [at, outcome] of actual.entries()) {
      const what = `on ${shardCount} shards: ${JSON.stringify(cases[at])}\n${outcome}\n${expected[at]}`;
      assert.equal(verdictOf(outcome), verdicts[at], what);
      if (!outcome.startsWith('ST-')) assert.equal(outcome, expected[at], what);
    }
  }
  for (const [at, verdict] of verdicts!.entries()) {
    const name = `${verdict} ${cases[at]!.isScatter ? 'with' : 'without'} settings`;
    counts.set(name, (counts.get(name) ?? 0) + 1);
  }
  t.diagnostic(`so far: ${JSON.stringify(Object.fromEntries([...counts].sort(([a], [b]) => a.localeCompare(b))))}`);
  for (const isScatter of [false, true]) {
    const some = verdicts!.filter((_, at) => cases[at]!.isScatter === isScatter && !expected[at]!.startsWith('error'));
    const share = some.filter((verdict) => verdict === 'accepted').length / some.length;
    assert.ok(share > (isScatter ? 0.75 : 0.25), `only ${share} of the valid statements are accepted`);
  }
}

/**
 * Returns a random statement to test. Half of the statements have their values inlined, so that they use the simple
 * protocol.
 */
function randomCase(): Case {
  const { text, values } = randomStatement(random);
  const isScatter = random(3) > 0;
  if (random(2) === 0) return { text, values, isScatter };
  return { text: text.replaceAll(/\$(\d+)/g, (_, number) => values[number - 1]!), values: [], isScatter };
}

function verdictOf(outcome: string): string {
  if (outcome.startsWith('ST-')) return outcome;
  return outcome.startsWith('error') ? 'error of Postgres' : 'accepted';
}

/**
 * An UPDATE can change the shard key of one row and violate a unique constraint with another. The order of the rows
 * decides which error comes first, so both count as that of Postgres.
 */
async function shardedOutcomes(cases: readonly Case[], expected: readonly string[]): Promise<string[]> {
  return (await outcomes(twins.url, cases)).map((outcome, at) =>
    outcome === 'ST-S004' && expected[at]!.startsWith('error 23505') ? expected[at]! : outcome,
  );
}

async function outcomes(url: string, cases: readonly Case[]): Promise<string[]> {
  const [plain, scattering] = [await twins.platform.connect(url), await twins.platform.connect(url)];
  await scattering.query('SET strata.scatter = on; SET strata.multi_shard = on');
  const found: string[] = [];
  for (const [at, each] of cases.entries())
    found.push(await outcomeOf(each.isScatter ? scattering : plain, each, each.values.length > 0 || at % 3 === 0));
  await Promise.all([plain.end(), scattering.end()]);
  return found;
}

/**
 * Runs a statement and returns its outcome as text: the router's rejection code, a Postgres error, or the result. For a
 * write, the outcome also has the contents of the tables afterwards. Writes are rolled back.
 */
async function outcomeOf(client: Client, { text, values }: Case, isExtended: boolean): Promise<string> {
  const writes = text.includes('RETURNING');
  const query = { text, values: [...values], rowMode: 'array', ...(isExtended && { queryMode: 'extended' }) };
  if (writes) await client.query('BEGIN');
  try {
    const results = [await client.query(query), ...(writes ? [await client.query(READ_TABLES)].flat() : [])];
    return linesOf(results);
  } catch (error) {
    if (!(error instanceof DatabaseError)) throw error;
    return /^ST-S\d+/.exec(error.message)?.[0] ?? `error ${error.code} ${error.message}`;
  } finally {
    if (writes) await client.query('ROLLBACK');
  }
}

/** Returns results as text that does not depend on the order of their rows. */
function linesOf(results: readonly QueryResult[]): string {
  return JSON.stringify(
    results.map(({ command, rowCount, fields, rows }) => [
      `${command} ${rowCount}`,
      fields.map(({ name, dataTypeID }) => `${name} ${dataTypeID}`),
      rows.map((row) => JSON.stringify(row)).sort(),
    ]),
  );
}
