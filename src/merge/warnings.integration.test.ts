/**
 * Tests a merge's warnings. One stock Postgres has three databases: the merge base, the source and the target. Each
 * test case has its own schema in all three, and a single merge covers all cases.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { VanillaPostgres } from '../../test/harness/vanilla.ts';
import type { MergeWarning } from '../api/row-comparison.ts';
import { mergeDatabases } from './merge-databases.ts';

const TABLE =
  'CREATE TABLE t (id serial PRIMARY KEY, a varchar(10), n int); INSERT INTO t (n) ' + 'SELECT generate_series(1, 3)';
const LOCKED = 'lock: locks table s.t: reads and writes wait until the merge commits';

type Case = { base?: string; theirs: string; warnings: string[] };

const CASES: Record<string, Case> = {
  'changed rows and new objects need none': {
    theirs:
      'UPDATE t SET n = 0; DELETE FROM t WHERE id = 1; CREATE TABLE u (id serial PRIMARY KEY); ' +
      'CREATE VIEW v AS TABLE t',
    warnings: [],
  },
  'a dropped table is listed without its indexes': {
    base: 'CREATE INDEX ON t (n); INSERT INTO t (n) SELECT generate_series(1, 1997); ANALYZE t',
    theirs: 'DROP TABLE t',
    warnings: ['drop: drops table s.t (about 2,000 rows) and all of its rows'],
  },
  'a dropped partitioned table is listed without its partitions': {
    base: 'CREATE TABLE p (id int) PARTITION BY LIST (id); CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1)',
    theirs: 'DROP TABLE p',
    warnings: ['drop: drops table s.p and all of its rows'],
  },
  'a dropped column': {
    base: 'ALTER TABLE t ADD "Odd name" int',
    theirs: 'ALTER TABLE t DROP "Odd name"',
    warnings: ['drop: drops column "Odd name" of table s.t and its values', LOCKED],
  },
  'a dropped index, constraint and policy': {
    base: 'CREATE INDEX i ON t (n); ALTER TABLE t ADD CONSTRAINT k UNIQUE (a); CREATE POLICY p ON t USING (true)',
    theirs: 'DROP INDEX i; ALTER TABLE t DROP CONSTRAINT k; DROP POLICY p ON t',
    warnings: [...['constraint k', 'index i', 'policy p'].map((part) => `drop: drops ${part} of table s.t`), LOCKED],
  },
  'a dropped view, sequence, function and type': {
    base:
      `CREATE VIEW v AS SELECT 1; CREATE SEQUENCE q; CREATE TYPE e AS ENUM ('a'); ` +
      'CREATE FUNCTION f(int) RETURNS int RETURN 1',
    theirs: 'DROP VIEW v; DROP SEQUENCE q; DROP TYPE e; DROP FUNCTION f',
    warnings: ['sequence s.q', 'view s.v', 'type s.e', 'function s.f(integer)'].map((name) => `drop: drops ${name}`),
  },
  'renames drop nothing': {
    theirs: 'ALTER TABLE t RENAME a TO b; ALTER TABLE t RENAME TO u',
    warnings: [LOCKED],
  },
  'a recreated function is not dropped': {
    base: 'CREATE FUNCTION f() RETURNS int RETURN 1',
    theirs: `DROP FUNCTION f; CREATE FUNCTION f() RETURNS text RETURN 'a'`,
    warnings: [],
  },
  'a wider column needs no rewrite': { theirs: 'ALTER TABLE t ALTER a TYPE varchar(20)', warnings: [LOCKED] },
  'another integer type rewrites the table': {
    theirs: 'ALTER TABLE t ALTER n TYPE bigint',
    warnings: ['rewrite: rewrites table s.t: reads and writes wait until the merge commits'],
  },
  'a new index blocks only writes': {
    theirs: 'CREATE INDEX ON t (n)',
    warnings: ['lock: locks table s.t: writes wait until the merge commits'],
  },
  'many deleted rows': {
    base: 'INSERT INTO t (n) SELECT generate_series(1, 1000)',
    theirs: 'DELETE FROM t',
    warnings: ['delete: deletes 1,003 rows from s.t'],
  },
  'a refreshed materialized view': {
    base: 'CREATE MATERIALIZED VIEW m AS TABLE t',
    theirs: 'UPDATE t SET n = 0; REFRESH MATERIALIZED VIEW m',
    warnings: ['rewrite: refreshes materialized view s.m: reads wait until the merge commits'],
  },
};

const postgres = new VanillaPostgres(Number(process.env['STRATA_TEST_PG_VERSION'] || 17));
const cases = Object.entries(CASES);
let previewed: readonly MergeWarning[];
let merged: readonly MergeWarning[];

async function run(database: string, text: string) {
  const client = await postgres.connect(database);
  await client.query(text).finally(() => client.end());
}

async function merge(isPreview: boolean) {
  const side = (database: string) => ({ databases: ['all'], open: () => postgres.connect(database) });
  const options = {
    ...{ database: 'all', comparison: { changed: 'unknown', isBase: true }, isTargetOfBase: true },
    ...{ settled: new Map(), rules: new Map(), base: side('base'), theirs: side('theirs') },
  };
  const [outcome] = await mergeDatabases(side('ours'), [options], { isPreview, willCommit: () => {} });
  assert.deepEqual(outcome!.conflicts, []);
  return outcome!.warnings!;
}

before(async () => {
  await postgres.initdb();
  await postgres.start({ fsync: 'off', autovacuum: 'off' });
  const inSchemas = (sqlOf: (each: Case, at: number) => string) =>
    cases.map(([, each], at) => `SET search_path = s${at}; ${sqlOf(each, at)}`).join(';\n');
  await run('template1', 'CREATE DATABASE base');
  await run(
    'base',
    inSchemas(({ base = '' }, at) => `CREATE SCHEMA s${at}; ${TABLE}; ${base}`),
  );
  for (const name of ['theirs', 'ours']) await run('template1', `CREATE DATABASE ${name} TEMPLATE base`);
  await run(
    'theirs',
    inSchemas(({ theirs }) => theirs),
  );
  previewed = await merge(true);
  merged = await merge(false);
});
after(() => postgres[Symbol.asyncDispose]());

for (const [at, [name, { warnings }]] of cases.entries()) {
  test(`a merge gives the expected warnings: ${name}`, () => {
    const own = merged.filter(({ message }) => message.includes(` s${at}.`));
    assert.deepEqual(
      own.map(({ kind, message }) => `${kind}: ${message.replace(` s${at}.`, ' s.')}`),
      warnings,
    );
  });
}

test('a preview gives the same warnings as the merge', () => {
  assert.equal(merged.length, cases.flatMap(([, { warnings }]) => warnings).length);
  assert.deepEqual(previewed, merged);
});
