/**
 * Tests the shard planner against an unsharded Postgres. Each statement that the planner accepts runs on the unsharded
 * database, and on its shard in a two-shard and a five-shard layout. In the two-shard layout, each shard also has
 * outdated rows of the other's keys, as after a split.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { test } from 'node:test';
import type { Client } from 'pg';
import { rounds, scaled } from '../../../test/extent.ts';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { resolveKey } from '../keys.ts';
import { loadParser, parseStatements } from '../parse.ts';
import { Rejection } from '../rejection.ts';
import { readCatalog } from '../schema/catalog.ts';
import { ShardedSchema } from '../schema/declaration.ts';
import { planStatement } from './plan.ts';
import {
  DECLARATION,
  KEY_COUNT,
  type Random,
  type RandomStatement,
  randomStatement,
  SCHEMA,
  seededRandom,
  SHARDED,
} from './random-statements.test-data.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const STATEMENTS = rounds(1200, 100_000);
const KEYS = Array.from({ length: KEY_COUNT }, (_, index) => index + 1);

function rowsOf(random: Random, table: string, keyColumn: string, key: number): string {
  const rows = [1, 2, 3, 4].filter(() => random(4) > 0).map((id) => `(${key}, ${id}, ${random(5) || 'NULL'})`);
  return rows.length === 0 ? '' : `INSERT INTO ${table} (${keyColumn}, id, x) VALUES ${rows.join(', ')};`;
}

/** Runs a statement, and returns its result followed by the rows that it added and removed. Nothing is committed. */
async function outcome(client: Client, { text, values }: RandomStatement): Promise<string[] | Error> {
  const sorted = async (sql: string, parameters: readonly string[] = []): Promise<string[]> => {
    const { rows } = await client.query<unknown[]>({ text: sql, values: [...parameters], rowMode: 'array' });
    return rows.map((row) => JSON.stringify(row)).sort();
  };
  if (!text.includes('RETURNING')) return sorted(text, values).catch((error: Error) => error);
  const counts = `SELECT 'a', k, id, x FROM a UNION ALL SELECT 'b', k, id, x FROM b`;
  await client.query('BEGIN');
  try {
    const result = await sorted(text, values);
    const added = await sorted(`(${counts}) EXCEPT ALL TABLE before`);
    return [...result, 'added', ...added, 'removed', ...(await sorted(`TABLE before EXCEPT ALL (${counts})`))];
  } catch (error) {
    return error as Error;
  } finally {
    await client.query('ROLLBACK');
  }
}

test(`a routable statement behaves the same on its shard as on one Postgres (seed ${SEED})`, scaled(), async (t) => {
  await using postgres = new VanillaPostgres(17);
  await postgres.initdb();
  await postgres.start({ fsync: 'off', jit: 'off' });
  await loadParser();
  const random = seededRandom(SEED);
  const rowsOfKey = (key: number): string =>
    Object.entries(SHARDED).reduce((sql, [table, column]) => sql + rowsOf(random, table, column, key), '');
  const current = KEYS.map(rowsOfKey);
  const [reference, unsharded] = ['r', 'u'].map((table) => KEYS.map((key) => rowsOf(random, table, 'k', key)).join(''));

  const admin = await postgres.connect();
  const createDatabase = async (name: string, rows: readonly string[]): Promise<Client> => {
    await admin.query(`CREATE DATABASE ${name}`);
    const client = await postgres.connect(name);
    await client.query(`${SCHEMA}; ${reference} ${rows.join('')}; ANALYZE a, b, c, r, u;
      CREATE TEMP TABLE before AS SELECT 'a', k::int8, id, x FROM a UNION ALL SELECT 'b', k, id, x FROM b`);
    return client;
  };
  const whole = await createDatabase('whole', [...current, unsharded!]);
  const layouts: Client[][] = [];
  for (const count of [2, 5]) {
    const shards: Client[] = [];
    for (let shard = 0; shard < count; shard++) {
      const rows = KEYS.map((key) => (key % count === shard ? current[key - 1]! : count === 2 ? rowsOfKey(key) : ''));
      shards.push(await createDatabase(`shard_${shard}_of_${count}`, shard === 0 ? [...rows, unsharded!] : rows));
    }
    layouts.push(shards);
  }
  const schema = new ShardedSchema(await readCatalog(whole), DECLARATION);

  const counts = new Map<string, number>();
  const count = (what: string): unknown => counts.set(what, (counts.get(what) ?? 0) + 1);
  for (let index = 0; index < STATEMENTS; index++) {
    const statement = randomStatement(random);
    let route: string;
    let key: number;
    try {
      const plan = planStatement(parseStatements(statement.text)[0]!, schema);
      route = plan.route;
      const anyKey = plan.route === 'any' ? index : 0;
      key = plan.route === 'shard' ? Number(resolveKey('integer', plan.key, statement.values)) : anyKey;
    } catch (error) {
      if (!(error instanceof Rejection) || error.code === 'ST-S013') throw new Error(statement.text, { cause: error });
      count(`rejected with ${error.code}`);
      continue;
    }
    const [expected, ...actual] = await Promise.all(
      [whole, ...layouts.map((shards) => shards[key % shards.length]!)].map((client) => outcome(client, statement)),
    );
    const summary = (result: string[] | Error) => (result instanceof Error ? result.message : result);
    for (const each of actual) assert.deepEqual(summary(each), summary(expected!), JSON.stringify(statement));
    count(expected instanceof Error ? 'invalid in Postgres' : `routed to ${route}`);
  }
  t.diagnostic(
    [...counts]
      .map(([what, number]) => `${what}: ${number}`)
      .sort()
      .join('; '),
  );
  assert.ok(counts.get('routed to shard')! > STATEMENTS / 4, 'the planner accepts too few statements');
});
