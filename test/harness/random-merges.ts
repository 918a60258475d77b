/**
 * Builds, merges and compares the databases of the random merge tests, on one Postgres for each test file. Many schemas
 * share a database, because merging all of them costs little more than merging one. Each schema's name contains its
 * seed. To repeat one schema alone, set STRATA_TEST_SEED to that seed and STRATA_TEST_RUNS=1.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { after, before } from 'node:test';
import { acceptingDoubts } from '../../src/merge/testing/accepted-doubts.test-data.ts';
import { contentsOf, corruptIndexesOf, differenceOf } from './schema-contents.ts';
import { amcheck, VanillaPostgres } from './vanilla.ts';
import { rounds } from '../extent.ts';
import type { MergeOutcome, RowMerge } from '../../src/api/row-comparison.ts';
import { mergeDatabases } from '../../src/merge/merge-databases.ts';
import type { DisjointSchema } from '../../src/merge/testing/random-disjoint.test-data.ts';
import type { RandomSchema } from '../../src/merge/testing/random-schemas.test-data.ts';

export const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
/** Number of random schemas that each random merge test checks. */
const SCHEMAS = rounds(12, 200);
const AT_ONCE = 50;

let postgres: VanillaPostgres;
before(async () => {
  postgres = new VanillaPostgres(17);
  await postgres.initdb();
  await postgres.start({ fsync: 'off', autovacuum: 'off', jit: 'off', max_locks_per_transaction: '256' });
});
after(() => postgres[Symbol.asyncDispose]());

async function run(database: string, work: readonly string[], isTried = false): Promise<unknown[][]> {
  const client = await postgres.connect(database);
  try {
    let rows: unknown[][] = [];
    for (const text of work) {
      try {
        rows = (await client.query<unknown[]>({ text, rowMode: 'array' })).rows;
      } catch (error) {
        if (!isTried) throw new Error(`${(error as Error).message}: ${text}`, { cause: error });
      }
    }
    return rows;
  } finally {
    await client.end();
  }
}

export async function copy(from: string, to: string): Promise<string> {
  await run('template1', [
    `DROP DATABASE IF EXISTS ${to}`,
    `CREATE DATABASE ${to} TEMPLATE ${from} STRATEGY file_copy`,
  ]);
  return to;
}

/** Creates `database` as a copy of `from`, and runs the given statements in each schema. */
export async function make<T extends RandomSchema>(
  [from, database]: readonly [string, string],
  schemas: readonly T[],
  statementsOf: (schema: T) => readonly string[],
  isTried = false,
): Promise<void> {
  await copy(from, database);
  const work = schemas.flatMap((schema) => [`SET search_path = ${schema.name}`, ...statementsOf(schema)]);
  // ANALYZE a new database, because catalog queries are faster with statistics.
  await run(database, from === 'template0' ? [...work, 'ANALYZE'] : work, isTried);
}

type Sides = Readonly<Record<'base' | 'theirs' | 'ours', string>>;
type Options = Partial<RowMerge> & { readonly isPreview?: boolean };

/** Accepts each `unproven` conflict, because the tests compare the result with what it must be. */
async function merge(
  { base, theirs, ours }: Sides,
  { isPreview = false, ...options }: Options = {},
): Promise<MergeOutcome> {
  const side = (name: string) => ({ databases: ['all'], open: () => postgres.connect(name) });
  const merged = {
    ...{ database: 'all', comparison: { changed: 'nobody knows', isBase: true }, isTargetOfBase: true },
    ...{ rules: new Map(), base: side(base), theirs: side(theirs), ...options },
  };
  const end = { isPreview, willCommit: () => {} };
  const outcome = await acceptingDoubts(
    async (settled) => (await mergeDatabases(side(ours), [{ ...merged, settled }], end))[0]!,
  );
  const client = await postgres.connect(ours);
  assert.deepEqual(await corruptIndexesOf(client).finally(() => client.end()), [], `${theirs} into ${ours}`);
  return outcome;
}

/** Merges, and asserts that there is no conflict. */
export async function mergeAll(
  schemas: readonly RandomSchema[],
  sides: Sides,
  options?: Options,
): Promise<MergeOutcome> {
  const outcome = await merge(sides, options);
  const [first] = outcome.conflicts;
  const schema = first && schemas.find(({ name }) => name === schemaIn(first));
  assert.equal(first, undefined, `${JSON.stringify([sides, first])}: ${schema === undefined ? '' : describe(schema)}`);
  return outcome;
}

function schemaIn({ schema, message = '' }: MergeOutcome['conflicts'][number]): string {
  return schema || (/\b(s\d+)"?\./.exec(message)?.[1] ?? '');
}

async function read(database: string): Promise<Map<string, string[]>> {
  const client = await postgres.connect(database);
  return contentsOf(client).finally(() => client.end());
}

/**
 * Asserts that the schemas are equal in both databases. On failure, prints the first schema that differs with the
 * statements that reproduce it.
 */
export async function assertSame(
  schemas: readonly RandomSchema[],
  databases: readonly [string, string],
  what: string,
): Promise<void> {
  const [is, was] = await Promise.all(databases.map(read));
  for (const schema of schemas) {
    const difference = differenceOf(is!.get(schema.name), was!.get(schema.name));
    if (difference !== undefined) assert.fail(`${what}: ${difference}\n${describe(schema)}`);
  }
}

function describe({ name, base, changes, later = [] }: RandomSchema & Partial<DisjointSchema>): string {
  const sides = changes.flatMap((statements, side) => [`-- side ${side}`, ...statements]);
  return [`seed ${name.slice(1)}`, ...base, ...sides, '-- later', ...later].join(';\n');
}

/**
 * Helps to verify that merged rows satisfy all constraints, because Postgres does not enforce foreign keys and
 * deferrable constraints while a merge writes rows. This query generates statements that add a duplicate of each such
 * constraint, and of each check constraint. Adding a duplicate makes Postgres validate all rows.
 */
const DUPLICATE_CONSTRAINTS = `SELECT format('ALTER TABLE %s ADD %s', conrelid::regclass, pg_get_constraintdef(oid))
  FROM pg_constraint
  WHERE conrelid >= 16384 AND conparentid = 0 AND conislocal AND (contype IN ('c', 'f') OR condeferrable)`;

export async function assertSound(database: string): Promise<void> {
  const statements = (await run(database, [DUPLICATE_CONSTRAINTS])).flat() as string[];
  await run(database, ['BEGIN', ...statements, 'ROLLBACK']);
  const client = await postgres.connect(database);
  assert.deepEqual(await amcheck(client), []);
  await client.query('DROP EXTENSION amcheck');
  await client.end();
}

export async function inBatches<T>(
  schemaOf: (seed: number) => T,
  check: (schemas: readonly T[]) => Promise<void>,
): Promise<void> {
  for (let start = 0; start < SCHEMAS; start += AT_ONCE) {
    await check(Array.from({ length: Math.min(AT_ONCE, SCHEMAS - start) }, (_, at) => schemaOf(SEED + start + at)));
  }
}

/**
 * Merges, and resolves conflicts in favour of the side `prefer`. A schema with a conflict that cannot be resolved that
 * way is dropped from all test databases. Returns the remaining schemas and the merge's outcome.
 */
export async function mergeResolved(
  schemas: readonly RandomSchema[],
  sides: Sides,
  prefer: 'ours' | 'theirs',
): Promise<{ readonly schemas: readonly RandomSchema[]; readonly outcome: MergeOutcome }> {
  const outcome = await merge(sides, { prefer });
  const { conflicts } = outcome;
  if (conflicts.length === 0) return { schemas, outcome };
  const names = new Set(conflicts.map(schemaIn));
  assert(!names.has('') && !conflicts.some((each) => each.sides.includes(prefer)), JSON.stringify(conflicts));
  for (const database of ['base', 'a', 'b', 'merged', 'mirrored'])
    await run(database, [`DROP SCHEMA ${[...names].join(', ')} CASCADE`]);
  return mergeResolved(
    schemas.filter(({ name }) => !names.has(name)),
    sides,
    prefer,
  );
}
