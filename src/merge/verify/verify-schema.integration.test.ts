/**
 * Tests the verification of the merged schema, including definitions that Postgres prints differently in the target.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import type { MergeOutcome, RowMerge } from '../../api/row-comparison.ts';
import { stableDefinition } from '../diff/same-definition.ts';
import { mergeDatabases } from '../merge-databases.ts';

const postgres = new VanillaPostgres(Number(process.env['STRATA_TEST_PG_VERSION'] || 17));
before(async () => {
  await postgres.initdb();
  await postgres.start({ fsync: 'off', autovacuum: 'off', jit: 'off' });
});
after(() => postgres[Symbol.asyncDispose]());

/** Runs SQL, and returns the result values of its last statement. */
async function run(database: string, text: string): Promise<unknown[]> {
  const client = await postgres.connect(database);
  const results = await client.query<unknown[]>({ text, rowMode: 'array' }).finally(() => client.end());
  return [results].flat().at(-1)!.rows.flat();
}

async function create(database: string, template: string, sql = 'SELECT'): Promise<void> {
  await run('postgres', `CREATE DATABASE ${database} TEMPLATE ${template} STRATEGY file_copy`);
  await run(database, sql);
}

async function merge(base: string, theirs: string, ours: string, options?: Partial<RowMerge>): Promise<MergeOutcome> {
  const side = (name: string) => ({ databases: ['all'], open: () => postgres.connect(name) });
  const all = {
    ...{ database: 'all', comparison: { changed: 'nobody knows', isBase: true }, isTargetOfBase: true },
    ...{ settled: new Map(), rules: new Map(), base: side(base), theirs: side(theirs), ...options },
  };
  return (await mergeDatabases(side(ours), [all], { isPreview: false, willCommit: () => {} }))[0]!;
}

test('an unexpected merged schema is rolled back unless each difference is accepted', async () => {
  await create(
    'base',
    'template0',
    'CREATE TABLE t (id int PRIMARY KEY, a int DEFAULT 1, b int); CREATE INDEX i ON t (a)',
  );
  await create(
    'theirs',
    'base',
    'ALTER TABLE t ADD c int DEFAULT 3; INSERT INTO t VALUES (1); CREATE TABLE u (id int)',
  );
  await create(
    'ours',
    'base',
    `CREATE FUNCTION interfere() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
       IF to_regclass('public.i') IS NULL OR to_regclass('public.u') IS NULL THEN RETURN; END IF;
       DROP INDEX public.i;
       ALTER TABLE public.t ALTER a SET DEFAULT 2, ADD CONSTRAINT extra CHECK (id > 0);
       ALTER TABLE public.u ENABLE ROW LEVEL SECURITY;
       EXECUTE format('CREATE ROLE %1$s; ALTER TABLE public.t OWNER TO %1$s',
         'strata_merge_' || left(md5(random()::text), 16));
     END $$;
     CREATE EVENT TRIGGER interfere ON ddl_command_end WHEN TAG IN ('CREATE TABLE') EXECUTE FUNCTION interfere();
     ALTER EVENT TRIGGER interfere ENABLE ALWAYS`,
  );
  const state = `SELECT to_regclass('i'), to_regclass('u'), count(*)::int FROM t`;
  // A merge skips schema verification if its statements equal `verifiedStatements`. Pass different statements, so that
  // verification runs.
  const { conflicts } = await merge('base', 'theirs', 'ours', { prefer: 'ours', verifiedStatements: ['SELECT 1'] });
  assert.deepEqual(
    conflicts.map(({ message }) => /^schema verification failed: (.*?): .*merge again/.exec(message!)![1]!).sort(),
    [
      'constraint "public"."t"."extra" is unexpected',
      'default "public"."t"."a" differs (expr)',
      'index "public"."i" is missing',
      'table "public"."t" differs (owner)',
      'table "public"."u" differs (rowSecurity)',
    ],
  );
  assert.deepEqual(await run('ours', state), ['i', null, 0]);

  const settled = new Map(conflicts.map(({ id }) => [id, { take: 'ours' } as const]));
  const accepted = await merge('base', 'theirs', 'ours', { settled });
  assert.deepEqual([accepted.conflicts, accepted.notes.length], [[], 5]);
  assert.deepEqual(await run('ours', state), [null, 'u', 1]);
});

test("schema verification accepts differing casts unless they change a definition's meaning", async () => {
  const objects = (half: (value: string) => string): string =>
    `ALTER TABLE public.t ADD CONSTRAINT c CHECK (${half('n')} > 1), ALTER d SET DEFAULT ${half('3')};
     CREATE INDEX i ON public.t (id, (${half('n')}) DESC) WHERE n > 0; CREATE VIEW public.v AS SELECT id FROM public.t
       WHERE ${half('n')} > 1;
     CREATE POLICY p ON public.t USING (${half('n')} > 1);
       ALTER DOMAIN public.amount ADD CONSTRAINT c CHECK (${half('VALUE')} > 1);
     CREATE TRIGGER g BEFORE UPDATE ON public.t FOR EACH ROW WHEN (${half('new.n')} > 1)
       EXECUTE FUNCTION suppress_redundant_updates_trigger();
     CREATE FUNCTION public.f(x int) RETURNS bool RETURN ${half('x')} > 1`;
  await create('plain', 'template0', 'CREATE DOMAIN amount int; CREATE TABLE t (id int PRIMARY KEY, n int, d numeric)');
  // The source also sets a column's statistics target, only to give the event trigger below a statement to fire on. A
  // merge runs that statement last, so the trigger alters the objects after the merge has created them.
  await create('halves', 'plain', `${objects((value) => `${value} / 2`)}; ALTER TABLE t ALTER id SET STATISTICS 7`);
  await create('retyped', 'plain', 'ALTER TABLE t ALTER n TYPE numeric');
  const retyped = await merge('plain', 'halves', 'retyped');
  assert.deepEqual([retyped.conflicts, retyped.notes], [[], []]);

  await create(
    'recast',
    'plain',
    `CREATE FUNCTION interfere() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
       IF current_query() NOT LIKE '%STATISTICS%' OR current_setting('test.done', true) = 'on' THEN RETURN; END IF;
       SET test.done = on;
       ALTER TABLE public.t DROP CONSTRAINT c; DROP INDEX public.i; DROP VIEW public.v; DROP POLICY p ON public.t;
       ALTER DOMAIN public.amount DROP CONSTRAINT c; DROP TRIGGER g ON public.t; DROP FUNCTION public.f;
       ${objects((value) => `${value}::numeric / 2`)};
     END $$;
     CREATE EVENT TRIGGER interfere ON ddl_command_end EXECUTE FUNCTION interfere();
       ALTER EVENT TRIGGER interfere ENABLE ALWAYS`,
  );
  const { conflicts, notes } = await merge('plain', 'halves', 'recast');
  assert.deepEqual(
    conflicts.map(({ message }) => /^schema verification failed: (.*?) differs/.exec(message!)![1]!).sort(),
    [
      'constraint "public"."amount"."c"',
      'constraint "public"."t"."c"',
      'default "public"."t"."d"',
      'index "public"."i"',
      'policy "public"."t"."p"',
      'trigger "public"."t"."g"',
      'view "public"."v"',
    ],
  );
  assert.deepEqual(notes, ['function "public"."f"(integer) has different casts after the merge: check its definition']);
});

test('later merges see no change in a definition that Postgres merely prints differently', async () => {
  const objects = (condition: string): string =>
    `ALTER TABLE t ADD CONSTRAINT c CHECK (${condition}); CREATE INDEX i ON t (id) WHERE ${condition};
     CREATE VIEW v AS SELECT id FROM t WHERE ${condition}; CREATE POLICY p ON t USING (${condition})`;
  const drop = 'ALTER TABLE t DROP CONSTRAINT c; DROP INDEX i; DROP VIEW v; DROP POLICY p ON t';
  const definitions = `SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conname = 'c'`;
  await create('first', 'template0', 'CREATE TABLE t (id int PRIMARY KEY, s varchar(9))');
  await create('second', 'first', objects(`id BETWEEN 1 AND 9 AND s IN ('a', 'b')`));
  await create('target', 'first');
  const { conflicts, counterparts } = await merge('first', 'second', 'target');
  assert.deepEqual(conflicts, []);
  assert.notDeepEqual(await run('target', definitions), await run('second', definitions));

  await create('back', 'second');
  const comparison = { changed: 'nobody knows', isBase: false };
  const back = await merge('second', 'target', 'back', { comparison, counterparts: { theirs: [counterparts!] } });
  assert.deepEqual([back.conflicts, back.statements], [[], []]);

  const later = { isTargetOfBase: false, counterparts: { ours: [counterparts!] } };
  await create('changed', 'second', `${drop}; ${objects(`s IN ('a', 'b', 'c')`)}`);
  await create('changed_target', 'target');
  assert.deepEqual((await merge('second', 'changed', 'changed_target', later)).conflicts, []);
  assert.deepEqual(await run('changed_target', `INSERT INTO t VALUES (10, 'c'); TABLE v`), [10]);

  await create('dropped', 'second', drop);
  assert.deepEqual((await merge('second', 'dropped', 'target', later)).conflicts, []);
  assert.deepEqual(await run('target', definitions), []);
});

test('a normalized SQL definition equals what Postgres prints after parsing it again', async () => {
  const conditions = [
    `s IN ('a, b', 'it''s (', NULL)`,
    `s NOT IN ('a', 'b') OR s = ANY (ARRAY[s, "x)"])`,
    'n = ANY (ARRAY[1, greatest(2, 3)])',
    'n BETWEEN 1 AND 2 AND n BETWEEN 3 AND 4 AND n > 0',
    'n NOT BETWEEN 1 AND 2 OR n > 0',
    'n BETWEEN 1 AND 2 OR n > 0',
    'n BETWEEN SYMMETRIC 1 AND 2 OR n > 0',
    `s IN ('a', "x)") OR n > 0`,
    '(n + 1) * 2 > n + 1 * 2',
    `s = '(ARRAY[1])::text[]'`,
  ];
  const add = async (name: string, definition: string): Promise<string> => {
    const text =
      `ALTER TABLE t ADD CONSTRAINT ${name} ${definition}; SELECT pg_get_constraintdef(oid) FROM pg_constraint ` +
      `WHERE conname = '${name}'`;
    return (await run('printed', text))[0] as string;
  };
  await create('printed', 'template0', 'CREATE TABLE t (s varchar(9), "x)" varchar, n numeric)');
  for (const [at, condition] of conditions.entries()) {
    const first = await add(`first_${at}`, `CHECK (${condition})`);
    const second = await add(`second_${at}`, first);
    assert.deepEqual([stableDefinition(first), stableDefinition(second)], [second, second]);
  }
});
