/**
 * Random migrations are merged exactly, or rejected. Each test reports how many rounds were rejected, and why. One
 * database holds many rounds, each in a schema that is named after its seed. To repeat one round, set STRATA_TEST_SLOW,
 * STRATA_TEST_RUNS=1 and STRATA_TEST_SEED.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { after, before, test } from 'node:test';
import type { MergeSide } from '../../../src/api/row-comparison.ts';
import { type Migrations, randomMigrations } from '../../../src/merge/testing/random-migrations.test-data.ts';
import { Tally, type Verdict } from '../../../src/merge/testing/tally.ts';
import {
  CONVERSIONS,
  OURS,
  TABLES,
  TOOL_MIGRATIONS,
  type ToolMigration,
} from '../../../src/merge/testing/tool-migrations.test-data.ts';
import { isSlowRun, rounds, scaled, slow } from '../../extent.ts';
import { discardingSchemas, type StoredValues, storedValuesOf } from './discarded-values.ts';
import { MergedBranches, type MergedInto } from './merged-branches.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { contentsOf, corruptIndexesOf, differenceOf } from '../../harness/schema-contents.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const SCHEMAS = rounds(0, 200);
const AT_ONCE = 50;
/**
 * Matches the kind and message of a merge conflict in which one branch dropped an object that the other branch wrote
 * to. If the target dropped a partition, the conflict says that the row is missing, or that it has no partition.
 */
const DROPPED_BUT_WRITTEN = /dropped in the \w+ branch, but its \w+ changed|^update_missing|no partition of relation/;

/** Describes a merge in which one side only migrates, and the other only writes rows. */
interface Migration {
  readonly side: MergeSide;
  /**
   * The names of the test schemas in which one branch's migration drops a table or column that the other branch wrote
   * to.
   */
  readonly discarding: ReadonlySet<string>;
}

interface Executed {
  readonly done: readonly string[];
  readonly errors: readonly string[];
}

let platform: TestPlatform;
let branches: MergedBranches;
before(async () => {
  platform = await TestPlatform.start();
  branches = await MergedBranches.of(platform);
});
after(() => platform.destroy());

/**
 * A group of randomly generated schemas that are migrated and merged together in one database. A schema whose merge has
 * a conflict is removed from the group.
 */
class Batch {
  schemas: readonly Migrations[];
  readonly #tally: Tally;
  /** The statements that Postgres accepted, by schema. */
  readonly #done = new Map<string, string[]>();
  /** The schemas in which the test has accepted a conflict about a backfill. */
  readonly #unfilled = new Set<string>();

  constructor(schemas: readonly Migrations[], tally: Tally) {
    this.schemas = schemas;
    this.#tally = tally;
  }

  /** Runs each schema's statements on a branch, skipping those that fail. */
  async run(branch: string, statementsOf: (schema: Migrations) => readonly string[]): Promise<Map<string, Executed>> {
    const client = await platform.connect(await branches.uri(branch));
    const executed = new Map<string, Executed>();
    for (const schema of this.schemas) {
      const [done, errors]: [string[], string[]] = [[], []];
      await client.query(`SET search_path = ${schema.name}; SET synchronous_commit = off`);
      for (const text of statementsOf(schema))
        await client.query(text).then(
          () => done.push(text),
          (error: Error) => errors.push(`${error.message}: ${text}`),
        );
      executed.set(schema.name, { done, errors });
      this.#done.set(schema.name, [...(this.#done.get(schema.name) ?? []), `-- on ${branch}`, done.join(';\n')]);
    }
    await client.query('SET synchronous_commit = on; CREATE TEMPORARY TABLE flushed ()');
    await client.end();
    return executed;
  }

  fail(verdict: Verdict, name: string, why: string): void {
    this.#tally.add({ verdict, name, why, script: this.#done.get(name)!.join('\n') });
  }

  async drop(names: readonly string[], on: readonly string[]): Promise<void> {
    for (const branch of names.length === 0 ? [] : on)
      await branches.run(branch, `DROP SCHEMA ${names.join()} CASCADE`);
    this.schemas = this.schemas.filter(({ name }) => !names.includes(name));
  }

  /**
   * Merges `source` into `into`. A schema with a conflict is dropped on both sides, which removes it from the test.
   *
   * There is one exception: `migration` may drop values that the other side wrote. Such a conflict is resolved in
   * favour of the drop, so that the schema is still compared.
   */
  async merge(source: string, into: string, options: MergedInto = {}, migration?: Migration): Promise<void> {
    for (;;) {
      const { conflicts, accepted } = await branches.mergeAccepting(source, { into, ...options });
      for (const each of accepted)
        if (each.message!.includes('filled this column')) this.#unfilled.add(each.schema_name);
      if (conflicts.length === 0) return;
      const names = conflicts.map((each) => /\bs\d+\b/.exec(`${each.schema_name} ${each.message}`)?.[0]);
      assert(!names.includes(undefined), JSON.stringify(conflicts));
      const [resolve, failed] = [{ ...options.resolve }, new Set<string>()];
      for (const [at, { id, kind, message }] of conflicts.entries()) {
        const step = `${options.undo === true ? 'undo of ' : ''}${source} into ${into}`;
        const isDrop = migration !== undefined && DROPPED_BUT_WRITTEN.test(`${kind} ${message}`);
        const verdict = isDrop && migration.discarding.has(names[at]!) ? 'required' : 'rejected';
        this.fail(verdict, names[at]!, `${message ?? kind}\n${step}: ${JSON.stringify(conflicts[at])}`);
        if (isDrop) {
          assert(!(id in resolve), `the resolution had no effect: ${JSON.stringify(conflicts[at])}`);
          resolve[id] = { take: migration.side };
        } else failed.add(names[at]!);
      }
      await this.drop([...failed], options.undo === true ? [into] : [source, into]);
      options = options.undo === true ? { ...options, prefer: 'ours' } : { ...options, resolve };
    }
  }

  async assertHas(branch: string, expected: ReadonlyMap<string, readonly string[]>, what: string): Promise<void> {
    const actual = await read(branch);
    for (const { name } of this.schemas) {
      const difference = differenceOf(actual.get(name), expected.get(name));
      if (difference === undefined) continue;
      this.fail(this.#unfilled.has(name) ? 'noted' : 'wrong', name, `${what}\n${difference}`);
    }
  }
}

/**
 * Reads a branch's contents for comparison. Omits sequence positions and added enum labels, which can only advance and
 * are never reverted.
 */
async function read(branch: string): Promise<Map<string, string[]>> {
  const client = await platform.connect(await branches.uri(branch));
  assert.deepEqual(await corruptIndexesOf(client), [], branch);
  const contents = await contentsOf(client).finally(() => client.end());
  const steady = (line: string) =>
    line.startsWith('e ') ? line.replaceAll(/ 1\d/g, '') : line.replace(/ at( \d+)?/, '');
  return new Map(Array.from(contents, ([name, lines]) => [name, lines.map(steady)]));
}

async function readValues(branch: string): Promise<StoredValues> {
  const client = await platform.connect(await branches.uri(branch));
  return storedValuesOf(client).finally(() => client.end());
}

async function inBatches(
  kind: string,
  check: (batch: Batch, first: string, index: number) => Promise<void>,
): Promise<Tally> {
  const tally = new Tally(SCHEMAS);
  for (let start = 0; start < SCHEMAS; start += AT_ONCE) {
    const seeds = Array.from({ length: Math.min(AT_ONCE, SCHEMAS - start) }, (_, at) => SEED + start + at);
    const [batch, first] = [new Batch(seeds.map(randomMigrations), tally), `${kind}-${start}`];
    await branches.create(first);
    await batch.run(first, ({ base }) => base);
    await branches.run(first, 'ANALYZE'); // Run ANALYZE, because statistics speed up the catalog queries.
    await check(batch, first, start / AT_ONCE);
  }
  return tally;
}

test('merging the migrations of real tools needs no superuser and reads only changed pages', scaled(), async () => {
  const sample = Object.fromEntries(Object.entries(CONVERSIONS).filter((_, at) => at % 6 === 0));
  const migrations = isSlowRun ? TOOL_MIGRATIONS : sample;
  const runAll = async (branch: string, sqlOf: (migration: ToolMigration, schema: string) => string): Promise<void> => {
    const client = await platform.connect(await branches.uri(branch));
    const all = Object.values(migrations).map((each, at) => `SET search_path = s${at}; ${sqlOf(each, `s${at}`)}`);
    for (const text of all) await client.query(text);
    await client.end();
  };
  await branches.create('tools');
  await runAll('tools', ({ base = '' }, schema) => `CREATE SCHEMA ${schema}; ${TABLES}; ${base}`);
  await branches.run('tools', 'ANALYZE');
  for (const branch of ['tools-source', 'tools-oracle']) await branches.create(branch, 'tools');
  for (const branch of ['tools', 'tools-oracle']) await runAll(branch, ({ ours = OURS }) => ours);
  for (const branch of ['tools-source', 'tools-oracle']) await runAll(branch, ({ theirs }) => theirs);
  assert.deepEqual((await branches.merge('tools-source', { into: 'tools' })).conflicts, []);
  const [actual, expected] = [await read('tools'), await read('tools-oracle')];
  for (const [at, name] of Object.keys(migrations).entries())
    assert.equal(differenceOf(actual.get(`s${at}`), expected.get(`s${at}`)), undefined, name);
});

test(`two branches are equal after merging migrations both ways (seeds from ${SEED})`, slow(), async (t) => {
  const tally = await inBatches('rounds', async (batch, target) => {
    const source = `${target}-source`;
    await branches.create(source, target);
    for (const round of [0, 1]) {
      await batch.run(source, ({ rounds: all }) => all[round]!);
      await batch.merge(source, target);
      await batch.assertHas(target, await read(source), `merge ${round + 1}`);
    }
    const was = await read(source);
    await batch.run(target, ({ rounds: all }) => all[2]!);
    await batch.merge(target, source);
    await batch.assertHas(source, await read(target), 'the other way');
    await batch.merge(target, source, { undo: true });
    await batch.assertHas(source, was, 'undone');
    for (const each of [source, target]) await branches.delete(each);
  });
  tally.report((line) => t.diagnostic(line));
});

test(`merging row writes with a migration equals running both in order (seeds from ${SEED})`, slow(), async (t) => {
  const tally = await inBatches('beside', async (batch, first, index) => {
    const [rows, schema, both] = ['rows', 'schema', 'both'].map((name) => `${first}-${name}`) as [
      string,
      string,
      string,
    ];
    for (const each of [rows, schema, both]) await branches.create(each, first);
    for (const each of [rows, both]) await batch.run(each, ({ rowsOnly }) => rowsOnly);
    const alone = await batch.run(schema, ({ schemaOnly }) => schemaOnly);
    const afterRows = await batch.run(both, ({ name }) => alone.get(name)!.done);
    const discarding = discardingSchemas(await readValues(first), await readValues(rows), await readValues(both));
    const incompatible = [...afterRows].filter(([, { errors }]) => errors.length > 0);
    for (const [name, { errors }] of incompatible) batch.fail('incompatible', name, errors[0]!);
    await batch.drop(
      incompatible.map(([name]) => name),
      [rows, schema],
    );
    const [source, into] = index % 2 === 0 ? [schema, rows] : [rows, schema];
    await batch.merge(source, into, {}, { side: source === schema ? 'theirs' : 'ours', discarding });
    await batch.assertHas(into, await read(both), `${source} into ${into}`);
    for (const each of [rows, schema, both, first]) await branches.delete(each);
  });
  tally.report((line) => t.diagnostic(line));
});
