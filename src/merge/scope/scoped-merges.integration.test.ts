/** A merge that reads only its scope has the same result as a merge that reads the whole schema. */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { test } from 'node:test';
import { rounds } from '../../../test/extent.ts';
import { changedPagesOf, ClusterCopies } from '../../../test/harness/cluster-copies.ts';
import { contentsOf } from '../../../test/harness/schema-contents.ts';
import type { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import type { MergeOutcome, RowMerge } from '../../api/row-comparison.ts';
import { mergeDatabases } from '../merge-databases.ts';
import { Dice, randomSchema } from '../testing/random-schemas.test-data.ts';
import { LINKED_SCHEMA, linkedChange } from './linked-schema.test-data.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const RUNS = rounds(2, 100);
const AT_ONCE = 10;

/** In a database of its own. The source changes, is merged, changes again and is merged again. */
interface History {
  readonly database: string;
  readonly prefer: RowMerge['prefer'];
  readonly base: readonly string[];
  readonly source: readonly (readonly string[])[];
  readonly target: readonly (readonly string[])[];
}

function historyOf(seed: number): History {
  const [dice, random] = [new Dice(seed), randomSchema(seed)];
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
    base: [...LINKED_SCHEMA, `SET search_path = ${random.name}`, ...random.base, 'ANALYZE'],
    source: [changes(1 + dice.roll(4), theirs.slice(0, 2)), changes(1 + dice.roll(4), theirs.slice(2, 4))],
    target: [changes(5, ours), changes(3, [])],
  };
}

/** A statement that fails is left out. */
async function run(postgres: VanillaPostgres, database: string, statements: readonly string[]): Promise<void> {
  const client = await postgres.connect(database);
  for (const statement of statements) await client.query(statement).catch(() => {});
  await client.end();
}

type Sides = Readonly<Record<'base' | 'theirs' | 'ours', VanillaPostgres>>;
type Options = Partial<RowMerge> & Pick<RowMerge, 'comparison'>;

async function merge({ database, prefer }: History, { base, theirs, ours }: Sides, options: Options) {
  const side = (postgres: VanillaPostgres) => ({
    databases: [database],
    open: (name: string) => postgres.connect(name),
  });
  const asked = { database, prefer, isTargetOfBase: true, settled: new Map(), rules: new Map(), ...options };
  const end = { isPreview: false, willCommit: () => {} };
  const [outcome] = await mergeDatabases(side(ours), [{ ...asked, base: side(base), theirs: side(theirs) }], end);
  const client = await ours.connect(database);
  return { outcome: outcome!, contents: await contentsOf(client).finally(() => client.end()) };
}

/** Independent steps may come in any order. */
function visible({ statements, tables, conflicts, notes, warnings = [] }: MergeOutcome): string[] {
  const written = tables.filter(({ inserted, updated, deleted }) => inserted + updated + deleted > 0);
  return [...statements, ...written, ...conflicts, ...notes, ...warnings].map((each) => JSON.stringify(each)).sort();
}

/** Returns the counterparts that the scoped merge and the whole merge recorded, unless they had conflicts. */
async function mergeBothWays(
  history: History,
  sides: readonly [scoped: Sides, whole: Sides],
  lineage: (at: number) => Partial<RowMerge>,
  isBase = true,
) {
  const changed = await changedPagesOf([sides[0].base, sides[0].theirs], history.database);
  const about = JSON.stringify({ ...history, base: undefined }, undefined, 1);
  const scoped = await merge(history, sides[0], { ...lineage(0), comparison: { changed, isBase } });
  const whole = await merge(history, sides[1], { ...lineage(1), comparison: { changed: 'unknown', isBase } });
  assert.deepEqual(visible(scoped.outcome), visible(whole.outcome), about);
  assert.deepEqual(scoped.contents, whole.contents, about);
  const [first, second] = [scoped, whole].map(({ outcome }) => outcome.counterparts);
  return first && second && ([first, second] as const);
}

test(`scoped and whole merges agree: a merge, the next merge and the merge back (seeds from ${SEED})`, async (t) => {
  const shares: number[] = [];
  for (let start = 0; start < RUNS; start += AT_ONCE) {
    const histories = Array.from({ length: Math.min(AT_ONCE, RUNS - start) }, (_, at) => historyOf(SEED + start + at));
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
    const second = await branch(first, ({ source }) => source[1]!);
    const scoped = await branch(base, ({ target }) => target[0]!);
    const targets = [scoped, await branch(scoped)] as const;
    const sources = [await branch(second), await branch(second)] as const;

    for (const history of histories) {
      const both = (sidesOf: (at: 0 | 1) => Sides) => [sidesOf(0), sidesOf(1)] as const;
      const one = await mergeBothWays(
        history,
        both((at) => ({ base, theirs: first, ours: targets[at] })),
        () => ({}),
      );
      if (one === undefined) continue;
      shares.push(Object.keys(one[0]).length / Object.keys(one[1]).length);
      for (const target of targets) await run(target, history.database, history.target[1]!);
      const two = await mergeBothWays(
        history,
        both((at) => ({ base: first, theirs: second, ours: targets[at] })),
        (at) => ({ isTargetOfBase: false, counterparts: { ours: [one[at]!] } }),
      );
      if (two === undefined) continue;
      await mergeBothWays(
        history,
        both((at) => ({ base: second, theirs: targets[at], ours: sources[at] })),
        (at) => ({ counterparts: { theirs: [two[at]!] } }),
        false,
      );
    }
  }
  const percent = Math.round((100 * shares.reduce((sum, share) => sum + share, 0)) / shares.length);
  t.diagnostic(`${shares.length} of ${RUNS} first merges had no conflict, and read ${percent}% of the objects`);
  assert(shares.length === 0 || percent < 100, 'merges have a scope');
});
