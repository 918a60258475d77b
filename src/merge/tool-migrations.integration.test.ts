/** Ordinary migrations merge without conflicts. The oracle is a database in which both sides' statements ran. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { contentsOf, differenceOf } from '../../test/harness/schema-contents.ts';
import { VanillaPostgres } from '../../test/harness/vanilla.ts';
import { mergeDatabases } from './merge-databases.ts';
import { OURS, TABLES, TOOL_MIGRATIONS, type ToolMigration } from './testing/tool-migrations.test-data.ts';

const MIGRATIONS = Object.entries(TOOL_MIGRATIONS);
const FILES = `SELECT oid::regclass::text, relfilenode FROM pg_class WHERE relkind = 'r'`;

const postgres = new VanillaPostgres(Number(process.env['STRATA_TEST_PG_VERSION'] || 17));
let merged: Outcome;
let expected: Outcome;

interface Outcome {
  readonly contents: Map<string, string[]>;
  /** The schema-qualified names of the tables that were rewritten. */
  readonly rewritten: readonly string[];
}

async function run(database: string, text: string): Promise<string[][]> {
  const client = await postgres.connect(database);
  return (await client.query<string[]>({ text, rowMode: 'array' }).finally(() => client.end())).rows;
}

function runAll(database: string, sqlOf: (migration: ToolMigration) => string): Promise<unknown> {
  return run(database, MIGRATIONS.map(([, each], at) => `SET search_path = s${at}; ${sqlOf(each)}`).join(';\n'));
}

async function outcomeOf(database: string, migrate: () => Promise<unknown>): Promise<Outcome> {
  const files = new Map((await run(database, FILES)).map(([name, file]) => [name, file]));
  await migrate();
  const rewritten = (await run(database, FILES)).filter(([name, file]) => (files.get(name) ?? file) !== file);
  return { contents: await contentsOf(await postgres.connect(database)), rewritten: rewritten.map(([name]) => name!) };
}

async function merge(): Promise<void> {
  const side = (database: string) => ({ databases: ['all'], open: () => postgres.connect(database) });
  const options = {
    ...{ database: 'all', comparison: { changed: 'unknown', isBase: true }, isTargetOfBase: true },
    ...{ settled: new Map(), rules: new Map(), base: side('base'), theirs: side('theirs') },
  };
  const [outcome] = await mergeDatabases(side('ours'), [options], { isPreview: false, willCommit: () => {} });
  assert.deepEqual(outcome!.conflicts, []);
}

before(async () => {
  await postgres.initdb();
  await postgres.start({ fsync: 'off', max_locks_per_transaction: '256' });
  await run('template1', 'CREATE DATABASE base');
  await run('base', MIGRATIONS.map((_, at) => `CREATE SCHEMA s${at}`).join('; '));
  await runAll('base', ({ base = '' }) => `${TABLES}; ${base}`);
  for (const name of ['theirs', 'ours']) await run('template1', `CREATE DATABASE ${name} TEMPLATE base`);
  await runAll('theirs', ({ theirs }) => theirs);
  await runAll('ours', ({ ours = OURS }) => ours);
  await run('template1', 'CREATE DATABASE oracle TEMPLATE ours');
  expected = await outcomeOf('oracle', () => runAll('oracle', ({ theirs }) => theirs));
  merged = await outcomeOf('ours', merge);
});
after(() => postgres[Symbol.asyncDispose]());

for (const [at, [name, { rewrites }]] of MIGRATIONS.entries()) {
  test(`merging a migration equals running it, with no extra table rewrite: ${name}`, () => {
    assert.equal(differenceOf(merged.contents.get(`s${at}`), expected.contents.get(`s${at}`)), undefined);
    const needless = merged.rewritten.filter(
      (table) => table.startsWith(`s${at}.`) && !expected.rewritten.includes(table),
    );
    assert.deepEqual(needless, rewrites === undefined ? [] : [`s${at}.${rewrites}`]);
  });
}
