/**
 * Random migrations in the styles of migration tools, merged in both directions. The oracle is a database in which both
 * sides' statements ran. To repeat one round, set STRATA_TEST_RUNS=1 and STRATA_TEST_SEED.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { after, before, test } from 'node:test';
import { rounds, scaled } from '../../test/extent.ts';
import { contentsOf, corruptIndexesOf, differenceOf } from '../../test/harness/schema-contents.ts';
import { VanillaPostgres } from '../../test/harness/vanilla.ts';
import { mergeDatabases } from './merge-databases.ts';
import type { RandomSchema } from './testing/random-schemas.test-data.ts';
import { randomToolMigrations } from './testing/random-tools.test-data.ts';
import { Tally, type Verdict } from './testing/tally.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const ROUNDS = rounds(14, 200);
const AT_ONCE = 14;

const postgres = new VanillaPostgres(Number(process.env['STRATA_TEST_PG_VERSION'] || 17));
before(async () => {
  await postgres.initdb();
  await postgres.start({ fsync: 'off', autovacuum: 'off', jit: 'off', max_locks_per_transaction: '256' });
});
after(() => postgres[Symbol.asyncDispose]());

/** SQL statements, by schema name. */
type Statements = ReadonlyMap<string, readonly string[]>;

async function execute(database: string, text: string): Promise<void> {
  const client = await postgres.connect(database);
  await client.query(text).finally(() => client.end());
}

async function copy(from: string, to: string): Promise<void> {
  await execute('template1', `DROP DATABASE IF EXISTS ${to}`);
  await execute('template1', `CREATE DATABASE ${to} TEMPLATE ${from} STRATEGY file_copy`);
}

/**
 * Creates `database` as a copy of `template`, and runs each schema's statements in it. Returns the statements that
 * succeeded.
 */
async function migrate(
  [template, database]: readonly [string, string],
  statements: Statements,
  onError: (schema: string, message: string) => void = () => {},
): Promise<Statements> {
  await copy(template, database);
  const client = await postgres.connect(database);
  const done = new Map<string, string[]>();
  for (const [schema, texts] of statements) {
    done.set(schema, []);
    await client.query(`SET search_path = ${schema}`);
    for (const text of texts) {
      await client.query(text).then(
        () => done.get(schema)!.push(text),
        (error: Error) => onError(schema, `${error.message}: ${text}`),
      );
    }
  }
  await client.end();
  return done;
}

async function read(database: string): Promise<Map<string, string[]>> {
  const client = await postgres.connect(database);
  assert.deepEqual(await corruptIndexesOf(client), [], database);
  const contents = await contentsOf(client).finally(() => client.end());
  return new Map(Array.from(contents, ([name, lines]) => [name, withoutLinkIds(lines)]));
}

/**
 * Masks the IDs in the table `links`, and reduces its sequence's value to whether it is past all IDs. The exact IDs are
 * unpredictable, because adding a serial column numbers the rows in physical order.
 */
function withoutLinkIds(lines: readonly string[]): string[] {
  const id = /(?<=^links \{ "id" : )\d+/;
  const last = Math.max(0, ...lines.map((line) => Number(id.exec(line) ?? 0)));
  const position = (at: string): string => (Number(at) >= last ? 'the end' : at);
  return lines.map((line) => line.replace(id, 'any').replace(/(?<=^links_id_seq .* at )\d+/, position)).sort();
}

/**
 * Merges the database `theirs` into `ours`. If there are conflicts, drops each SQL schema that has one, and retries
 * with the rest.
 */
async function merge(theirs: string, ours: string, onConflict: (schema: string, why: string) => void): Promise<void> {
  const side = (database: string) => ({ databases: ['all'], open: () => postgres.connect(database) });
  const options = {
    ...{ database: 'all', comparison: { changed: 'unknown', isBase: true }, isTargetOfBase: true },
    ...{ settled: new Map(), rules: new Map(), base: side('base'), theirs: side(theirs) },
  };
  for (;;) {
    const [outcome] = await mergeDatabases(side(ours), [options], { isPreview: false, willCommit: () => {} });
    if (outcome!.conflicts.length === 0) return;
    for (const conflict of outcome!.conflicts) {
      const schema = /\bs\d+\b/.exec(`${conflict.schema} ${conflict.message}`)?.[0];
      assert(schema !== undefined, JSON.stringify(conflict));
      onConflict(schema, `${conflict.message ?? conflict.kind}\n${theirs} into ${ours}: ${JSON.stringify(conflict)}`);
      for (const database of [theirs, ours]) await execute(database, `DROP SCHEMA IF EXISTS ${schema} CASCADE`);
    }
  }
}

async function check(schemas: readonly RandomSchema[], tally: Tally): Promise<void> {
  const of = (pick: (schema: RandomSchema) => readonly string[]) =>
    new Map(schemas.map((schema) => [schema.name, pick(schema)]));
  await migrate(
    ['template0', 'base'],
    of(({ base }) => base),
    (_, message) => assert.fail(message),
  );
  // Run ANALYZE, because the merge's catalog queries are faster with statistics.
  await execute('base', 'ANALYZE');
  const first = await migrate(
    ['base', 'first'],
    of(({ changes }) => changes[0]!),
  );
  const second = await migrate(
    ['base', 'second'],
    of(({ changes }) => changes[1]!),
  );
  const fail = (verdict: Verdict) => (name: string, why: string) => {
    const script = ['-- first', ...first.get(name)!, '-- second', ...second.get(name)!].join(';\n');
    tally.add({ verdict, name, why, script });
  };
  await migrate(['first', 'oracle'], second, fail('incompatible'));
  const expected = await read('oracle');
  for (const [theirs, ours] of [
    ['second', 'first'],
    ['first', 'second'],
  ] as const) {
    await copy(theirs, `from_${theirs}`);
    await copy(ours, `into_${ours}`);
    await merge(`from_${theirs}`, `into_${ours}`, fail('rejected'));
    for (const [name, lines] of await read(`into_${ours}`)) {
      const difference = differenceOf(lines, expected.get(name));
      if (difference !== undefined) fail('wrong')(name, `${theirs} into ${ours}\n${difference}`);
    }
  }
}

test(`merging a migration tool's changes equals running its SQL (seeds from ${SEED})`, scaled(), async (t) => {
  const tally = new Tally(ROUNDS);
  for (let start = 0; start < ROUNDS; start += AT_ONCE) {
    const seeds = Array.from({ length: Math.min(AT_ONCE, ROUNDS - start) }, (_, at) => SEED + start + at);
    await check(seeds.map(randomToolMigrations), tally);
  }
  tally.report((line) => t.diagnostic(line));
});
