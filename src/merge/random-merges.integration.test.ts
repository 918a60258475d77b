/**
 * Merges of random schemas with random histories have the properties that whoever merges relies on. What a database has is compared as a whole, by SQL. Many schemas
 * lie beside each other in one database, as a merge of all costs little more than one. Each has its seed in its name, and comes alone with STRATA_TEST_RUNS=1.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { after, before, test } from 'node:test';
import { contentsOf, corruptIndexesOf, differenceOf } from '../../test/harness/schema-contents.ts';
import { amcheck, VanillaPostgres } from '../../test/harness/vanilla.ts';
import { rounds } from '../../test/extent.ts';
import type { MergeOutcome, RowMerge, Settlement } from '../api/row-comparison.ts';
import { mergeDatabases } from './merge-databases.ts';
import { type ApartSchema, apartSchema } from './testing/random-apart.test-data.ts';
import { type RandomSchema, randomSchema } from './testing/random-schemas.test-data.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
/** Of each of the two kinds. */
const SCHEMAS = rounds(100, 200);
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

async function copy(from: string, to: string): Promise<string> {
  await run('template1', [
    `DROP DATABASE IF EXISTS ${to}`,
    `CREATE DATABASE ${to} TEMPLATE ${from} STRATEGY file_copy`,
  ]);
  return to;
}

/** `database` becomes what `from` is after these statements in each schema. */
async function make<T extends RandomSchema>(
  [from, database]: readonly [string, string],
  schemas: readonly T[],
  statementsOf: (schema: T) => readonly string[],
  isTried = false,
): Promise<void> {
  await copy(from, database);
  const work = schemas.flatMap((schema) => [`SET search_path = ${schema.name}`, ...statementsOf(schema)]);
  // Catalogs are read faster with statistics.
  await run(database, from === 'template0' ? [...work, 'ANALYZE'] : work, isTried);
}

type Sides = Readonly<Record<'base' | 'theirs' | 'ours', string>>;
type Options = Partial<RowMerge> & { readonly isPreview?: boolean };

async function merge(
  { base, theirs, ours }: Sides,
  { isPreview = false, ...options }: Options = {},
): Promise<MergeOutcome> {
  const side = (name: string) => ({ databases: ['all'], open: () => postgres.connect(name) });
  const merged = {
    ...{ database: 'all', comparison: { changed: 'nobody knows', isBase: true }, isTargetOfBase: true },
    ...{ settled: new Map<string, Settlement>(), rules: new Map(), base: side(base), theirs: side(theirs), ...options },
  };
  const [outcome] = await mergeDatabases(side(ours), [merged], { isPreview, willCommit: () => {} });
  const client = await postgres.connect(ours);
  assert.deepEqual(await corruptIndexesOf(client).finally(() => client.end()), [], `${theirs} into ${ours}`);
  return outcome!;
}

/** Without a conflict. */
async function mergeAll(schemas: readonly RandomSchema[], sides: Sides, options?: Options): Promise<MergeOutcome> {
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

/** Tells of the first schema that differs all that is needed to see why. */
async function assertSame(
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

function describe({ name, base, changes, later = [] }: RandomSchema & Partial<ApartSchema>): string {
  const sides = changes.flatMap((statements, side) => [`-- side ${side}`, ...statements]);
  return [`seed ${name.slice(1)}`, ...base, ...sides, '-- later', ...later].join(';\n');
}

/** Those that Postgres has not judged while rows came, and checks: a second one of each looks at all rows. */
const ANEW = `SELECT format('ALTER TABLE %s ADD %s', conrelid::regclass, pg_get_constraintdef(oid)) FROM pg_constraint
  WHERE conrelid >= 16384 AND conparentid = 0 AND conislocal AND (contype IN ('c', 'f') OR condeferrable)`;

async function assertSound(database: string): Promise<void> {
  const statements = (await run(database, [ANEW])).flat() as string[];
  await run(database, ['BEGIN', ...statements, 'ROLLBACK']);
  const client = await postgres.connect(database);
  assert.deepEqual(await amcheck(client), []);
  await client.query('DROP EXTENSION amcheck');
  await client.end();
}

async function inBatches<T>(
  schemaOf: (seed: number) => T,
  check: (schemas: readonly T[]) => Promise<void>,
): Promise<void> {
  for (let start = 0; start < SCHEMAS; start += AT_ONCE) {
    await check(Array.from({ length: Math.min(AT_ONCE, SCHEMAS - start) }, (_, at) => schemaOf(SEED + start + at)));
  }
}

test(`three sides that keep apart come together in any order, without a conflict (seeds from ${SEED})`, () =>
  inBatches(apartSchema, async (schemas) => {
    await make(['template0', 'base'], schemas, ({ base }) => base);
    for (const [side, name] of ['a', 'b', 'c'].entries())
      await make(['base', name], schemas, ({ changes }) => changes[side]!);
    await make(['b', 'b_later'], schemas, ({ later }) => later);
    await make(['base', 'expected'], schemas, ({ all }) => all);

    const { counterparts } = await mergeAll(schemas, { base: 'base', theirs: 'b', ours: await copy('a', 'merged') });
    await mergeAll(schemas, { base: 'base', theirs: 'c', ours: 'merged' });
    // What was merged is the base of the next merge.
    await mergeAll(
      schemas,
      { base: 'b', theirs: 'b_later', ours: 'merged' },
      { isTargetOfBase: false, counterparts: { ours: [counterparts!] } },
    );
    await assertSame(schemas, ['merged', 'expected'], 'b, c and b again into a');
    await assertSound('merged');

    await mergeAll(schemas, { base: 'base', theirs: 'a', ours: 'c' });
    await mergeAll(schemas, { base: 'base', theirs: 'c', ours: 'b_later' });
    await assertSame(schemas, ['b_later', 'expected'], 'a into c, and that into b');
    // The same changes once more, as when the first merge is no base any more.
    await mergeAll(schemas, { base: 'base', theirs: 'a', ours: 'merged' }, { hasPartlyCome: true });
    await assertSame(schemas, ['merged', 'expected'], 'merged twice');
  }));

test(`two sides that do what they like come together alike in both directions, and apart again (seeds from ${SEED})`, (t) =>
  inBatches(randomSchema, async (all) => {
    await make(['template0', 'base'], all, ({ base }) => base, true);
    for (const [side, name] of ['a', 'b'].entries())
      await make(['base', name], all, ({ changes }) => changes[side]!, true);

    // What only one side has changed comes as it is, and nothing comes of one that has not.
    await mergeAll(all, { base: 'base', theirs: 'a', ours: await copy('base', 'merged') });
    const { statements, tables } = await mergeAll(all, {
      base: 'base',
      theirs: await copy('base', 'same'),
      ours: 'merged',
    });
    assert.deepEqual([statements, tables], [[], []]);
    await assertSame(all, ['merged', 'a'], 'only theirs has changed');

    // Where both have changed something, b's is taken.
    await copy('b', 'merged');
    await copy('a', 'mirrored');
    const first = await mergeSettled(all, { base: 'base', theirs: 'a', ours: 'merged' }, 'ours');
    const { schemas } = await mergeSettled(first.schemas, { base: 'base', theirs: 'b', ours: 'mirrored' }, 'theirs');
    t.diagnostic(`${all.length - schemas.length} of ${all.length} have conflicts that b’s side does not settle`);
    assert(schemas.length >= Math.floor(all.length / 2), 'most conflicts can be settled');
    await assertSame(schemas, ['merged', 'mirrored'], 'the other way round');
    await assertSound('merged');

    // The merge back makes both the same.
    const back = {
      comparison: { changed: 'nobody knows', isBase: false },
      counterparts: { theirs: [first.outcome.counterparts!] },
    };
    await mergeAll(schemas, { base: 'a', theirs: 'merged', ours: await copy('a', 'same') }, back);
    await assertSame(schemas, ['same', 'merged'], 'merged back');
    await mergeAll(schemas, { base: 'merged', theirs: 'b', ours: await copy('merged', 'same') });
    await assertSame(schemas, ['same', 'b'], 'taken back');
  }));

/** Schemas with a conflict that the side does not settle are dropped everywhere. Gives the others. */
async function mergeSettled(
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
  return mergeSettled(
    schemas.filter(({ name }) => !names.has(name)),
    sides,
    prefer,
  );
}
