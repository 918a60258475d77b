/**
 * Tests that a merge which reads only the changed and related objects (its scope) gives the same result as one that
 * reads the whole schema.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { test } from 'node:test';
import type { Client } from 'pg';
import { isSlowRun, rounds, scaled, slow } from '../../../test/extent.ts';
import { changedPagesOf, ClusterCopies } from '../../../test/harness/cluster-copies.ts';
import { contentsOf, corruptIndexesOf } from '../../../test/harness/schema-contents.ts';
import type { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { type ChangedPages, lazyPages, type MergeOutcome, type RowMerge } from '../../api/row-comparison.ts';
import { compareDatabases } from '../diff/compare-databases.ts';
import { compareObjects } from '../diff/compare-objects.ts';
import { mergeDatabases } from '../merge-databases.ts';
import { Dice, randomSchema } from '../testing/random-schemas.test-data.ts';
import { randomToolMigrations } from '../testing/random-tools.test-data.ts';
import { OURS, TABLES, TOOL_MIGRATIONS } from '../testing/tool-migrations.test-data.ts';
import { LINKED_SCHEMA, linkedChange } from './linked-schema.test-data.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const RUNS = rounds(1, 100);
const AT_ONCE = 10;
const PG_AM = 2601;
const REFERENCING = Array.from(
  { length: 50 },
  (_, at) => `CREATE TABLE r${at} (id int PRIMARY KEY, t int REFERENCES t7)`,
);

/**
 * A merge test scenario with its own database. The source branch changes and is merged, and then changes and is merged
 * again.
 */
interface History {
  readonly database: string;
  readonly prefer: RowMerge['prefer'];
  /** A diff has a scope only in a large schema. */
  readonly comparesDiffs?: boolean;
  readonly base: readonly string[];
  readonly source: readonly (readonly string[])[];
  readonly target: readonly (readonly string[])[];
}

function historyOf(seed: number): History {
  const [dice, random] = [new Dice(seed), seed % 2 === 0 ? randomSchema(seed) : randomToolMigrations(seed >> 1)];
  const changes = (count: number, others: readonly string[]): string[] => [
    'SET search_path = app, other',
    ...Array.from({ length: count }, () => linkedChange(dice)),
    `SET search_path = ${random.name}`,
    ...others,
  ];
  const [theirs = [], ours = []] = random.changes;
  return {
    database: `d${seed}`,
    prefer: dice.one([undefined, 'ours', 'theirs'] as const),
    comparesDiffs: isSlowRun,
    base: [
      ...LINKED_SCHEMA,
      ...(isSlowRun ? REFERENCING : []),
      `SET search_path = ${random.name}`,
      ...random.base,
      'ANALYZE',
    ],
    source: [changes(1 + dice.roll(4), theirs.slice(0, 2)), changes(1 + dice.roll(4), theirs.slice(2, 4))],
    target: [changes(5, ours), changes(3, [])],
  };
}

/** Runs the statements, skipping any that fail. */
async function run(postgres: VanillaPostgres, database: string, statements: readonly string[]): Promise<void> {
  const client = await postgres.connect(database);
  for (const statement of statements) await client.query(statement).catch(() => {});
  await client.end();
}

/** Opens a session that, like Strata's own, has no user schema in its search path. */
async function openSession(postgres: VanillaPostgres, database: string): Promise<Client> {
  const client = await postgres.connect(database);
  await client.query('SET search_path = pg_catalog');
  return client;
}

type Sides = Readonly<Record<'base' | 'theirs' | 'ours', VanillaPostgres>>;
type Options = Partial<RowMerge> & Pick<RowMerge, 'comparison'>;

function clusterOf(postgres: VanillaPostgres, database: string) {
  return { databases: [database], open: (name: string) => openSession(postgres, name) };
}

/** Returns what the diffs of rows and of objects report, sorted because unrelated tables may come in any order. */
async function diff({ database }: History, { base, theirs }: Sides, comparison: RowMerge['comparison']) {
  const [before, after] = [clusterOf(base, database), clusterOf(theirs, database)];
  const found: string[] = [];
  const add = (...all: unknown[]) => void found.push(JSON.stringify(all));
  await compareDatabases(before, after, comparison, { database: add, table: add, change: add, sequence: add });
  const pages = lazyPages(async () => comparison.changed);
  return [
    found.sort(),
    await compareObjects({ before, after, origin: comparison.isBase ? 'either' : undefined, pages }),
  ];
}

async function merge({ database, prefer }: History, { base, theirs, ours }: Sides, options: Options) {
  const side = (postgres: VanillaPostgres) => clusterOf(postgres, database);
  const asked = { database, prefer, isTargetOfBase: true, settled: new Map(), rules: new Map(), ...options };
  const end = { isPreview: false, willCommit: () => {} };
  const [outcome] = await mergeDatabases(side(ours), [{ ...asked, base: side(base), theirs: side(theirs) }], end);
  const client = await ours.connect(database);
  assert.deepEqual(await corruptIndexesOf(client), [], database);
  return { outcome: outcome!, contents: await contentsOf(client).finally(() => client.end()) };
}

/** Returns the merge's user-visible outcome, sorted because independent steps may come in any order. */
function visible({ statements, tables, conflicts, notes, warnings = [] }: MergeOutcome): string[] {
  const written = tables.filter(({ inserted, updated, deleted }) => inserted + updated + deleted > 0);
  return [...statements, ...written, ...conflicts, ...notes, ...warnings].map((each) => JSON.stringify(each)).sort();
}

/**
 * Adds a fake change to pg_am to the changed pages. The merge cannot attribute it to an object, and is therefore forced
 * to read the whole schema.
 */
function withoutScope(changed: ChangedPages): ChangedPages {
  const [first = ''] = changed.files;
  const extra = first.replace(/\d+$/, String(PG_AM));
  return {
    ...changed,
    files: new Set([...changed.files, extra]),
    rows: async (file) => (file === extra ? { whole: [[0, 1]], places: [] } : changed.rows(file)),
  };
}

/**
 * Runs the same merge twice, once limited to its scope and once reading the whole schema. Returns the object mappings
 * that the two recorded, unless they had conflicts.
 */
async function mergeBothWays(
  history: History,
  sides: readonly [scoped: Sides, whole: Sides],
  lineage: (at: number) => Partial<RowMerge>,
  isBase = true,
) {
  const changed = await changedPagesOf([sides[0].base, sides[0].theirs], history.database);
  const about = JSON.stringify({ ...history, base: undefined }, undefined, 1);
  if (history.comparesDiffs === true) {
    const diffOf = (pages: ChangedPages) => diff(history, sides[0], { changed: pages, isBase });
    assert.deepEqual(await diffOf(changed), await diffOf(withoutScope(changed)), about);
  }
  const scoped = await merge(history, sides[0], { ...lineage(0), comparison: { changed, isBase } });
  const whole = await merge(history, sides[1], {
    ...lineage(1),
    comparison: { changed: withoutScope(changed), isBase },
  });
  assert.deepEqual(visible(scoped.outcome), visible(whole.outcome), about);
  assert.deepEqual(scoped.contents, whole.contents, about);
  const [first, second] = [scoped, whole].map(({ outcome }) => outcome.counterparts);
  return first && second && ([first, second] as const);
}

/**
 * Returns, for each scenario whose first merge had no conflict, the fraction of the schema's objects that were in that
 * merge's scope.
 */
async function compareMerges(all: readonly History[]): Promise<number[]> {
  const shares: number[] = [];
  for (let start = 0; start < all.length; start += AT_ONCE) {
    const histories = all.slice(start, start + AT_ONCE);
    await using clusters = new ClusterCopies();
    const branch = async (
      parent: VanillaPostgres,
      statementsOf: (history: History) => readonly string[] = () => [],
    ) => {
      const postgres = await clusters.create(parent);
      for (const history of histories) await run(postgres, history.database, statementsOf(history));
      return postgres;
    };
    const base = await clusters.create();
    await run(
      base,
      'template1',
      histories.map(({ database }) => `CREATE DATABASE ${database} STRATEGY file_copy`),
    );
    for (const history of histories) await run(base, history.database, history.base);
    const first = await branch(base, ({ source }) => source[0]!);
    const hasSecond = histories.some(({ source }) => source.length > 1);
    const second = hasSecond ? await branch(first, ({ source }) => source[1]!) : undefined;
    const scoped = await branch(base, ({ target }) => target[0]!);
    const targets = [scoped, await branch(scoped)] as const;
    const sources = second && ([await branch(second), await branch(second)] as const);

    for (const history of histories) {
      const both = (sidesOf: (at: 0 | 1) => Sides) => [sidesOf(0), sidesOf(1)] as const;
      const one = await mergeBothWays(
        history,
        both((at) => ({ base, theirs: first, ours: targets[at] })),
        () => ({}),
      );
      if (one === undefined) continue;
      shares.push(Object.keys(one[0]).length / Object.keys(one[1]).length);
      if (second === undefined) continue;
      for (const target of targets) await run(target, history.database, history.target[1]!);
      const two = await mergeBothWays(
        history,
        both((at) => ({ base: first, theirs: second, ours: targets[at] })),
        (at) => ({ isTargetOfBase: false, counterparts: { ours: [one[at]!] } }),
      );
      if (two === undefined) continue;
      await mergeBothWays(
        history,
        both((at) => ({ base: second, theirs: targets[at], ours: sources![at] })),
        (at) => ({ counterparts: { theirs: [two[at]!] } }),
        false,
      );
    }
  }
  return shares;
}

function inLinkedSchema(database: string, source: string, target: string, prefer?: History['prefer']): History {
  const path = 'SET search_path = app';
  return { database, prefer, base: LINKED_SCHEMA, source: [[path, source]], target: [[path, target]] };
}

test(`scoped and full merges agree over repeated and reverse merges (seeds from ${SEED})`, scaled(), async () => {
  await compareMerges(Array.from({ length: RUNS }, (_, at) => historyOf(SEED + at)));
});

test('of the tables that reference a changed one, a merge reads only those with new foreign keys', async () => {
  const [hub] = await compareMerges([
    {
      ...inLinkedSchema('hub', 'ALTER TABLE t7 ADD z int; INSERT INTO r1 VALUES (1)', 'ALTER TABLE t7 ADD y int'),
      base: [...LINKED_SCHEMA, ...REFERENCING],
      comparesDiffs: true,
    },
    inLinkedSchema(
      'new_key',
      'ALTER TABLE t7 DROP CONSTRAINT t7_c_key',
      'ALTER TABLE t1 ADD FOREIGN KEY (a) REFERENCES t7 (c)',
    ),
  ]);
  assert(hub! < 0.2, `the share of objects in scope is ${hub}`);
});

test('a scope of thousands of objects gives the same result', slow(), async () => {
  const numbers = Array.from({ length: 150 }, (_, at) => at);
  const changes = numbers.map((at) => `ALTER TABLE m${at} ADD z int DEFAULT 1`).join('; ');
  await compareMerges([
    {
      ...inLinkedSchema('many', changes, 'ALTER TABLE m7 ADD y int'),
      base: [...LINKED_SCHEMA, ...numbers.map((at) => `CREATE TABLE app.m${at} (id serial PRIMARY KEY, note text)`)],
      comparesDiffs: true,
    },
  ]);
});

test('migrations merge the same with a limited scope as with the whole schema', slow(), async () => {
  await compareMerges(
    Object.values(TOOL_MIGRATIONS).map(({ base = '', theirs, ours = OURS }, at) => ({
      ...{ database: `tool${at}`, prefer: undefined, base: [TABLES, base], source: [[theirs]], target: [[ours]] },
    })),
  );
});
