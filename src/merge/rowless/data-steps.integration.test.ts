/**
 * Merges migrations without their rows. The target must either equal a twin on which the migration ran, or have a
 * conflict. The base, the source, the target and the twin are databases of one stock Postgres.
 */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import type { RowlessTerms } from '../../api/merge/rowless.ts';
import type { MergeOutcome } from '../../api/row-comparison.ts';
import { type DatabaseMerge, mergeDatabases } from '../merge-databases.ts';

const TABLES = `CREATE TYPE mood AS ENUM ('sad', 'glad');
  CREATE TABLE t (id int PRIMARY KEY, n int, price numeric(10, 2), name varchar(20), at timestamp, mood mood);
  CREATE TABLE keyless (n int); CREATE UNLOGGED TABLE cache (n int)`;
const SCHEMA = `${TABLES}; CREATE TABLE unused (n int);
  CREATE TABLE people (name text, email text, born date, seen timestamptz, profile jsonb);
  CREATE SEQUENCE numbers;
  CREATE TABLE logs (day int) PARTITION BY LIST (day); CREATE TABLE rest PARTITION OF logs DEFAULT;
  CREATE TABLE parts (name text) PARTITION BY LIST (name);
  CREATE TABLE schema_migrations (version varchar PRIMARY KEY); INSERT INTO schema_migrations VALUES ('1')`;
const tableRows = (name: string): string => `INSERT INTO t
  SELECT i, i, i + 0.49, '${name}' || i, '2020-01-01'::date + i, 'sad' FROM generate_series(1, 4) i;
  INSERT INTO keyless VALUES (1), (2)`;
const rows = (name: string): string => `${tableRows(name)}; INSERT INTO logs VALUES (1);
  INSERT INTO people VALUES ('Astrid Ricci', 'astrid.f7d4@example.com', '1984-03-17', '2021-05-06 07:08:09.5',
    '{"homePhone": "+49 301 5550", "theme": "system", "tax": 123456789}'), ('', '', '2000-01-01', NULL, NULL)`;
const code = (secret: string, name: string): string => `ALTER TABLE t ALTER name SET DEFAULT '${name}';
  ALTER TABLE parts ADD owner text DEFAULT '${name}';
  CREATE FUNCTION token() RETURNS text LANGUAGE sql AS $$SELECT 'Bearer ${secret}'$$`;
const RECORD = `INSERT INTO schema_migrations VALUES ('2')`;
const NEW_ENUM = `ALTER TYPE mood RENAME TO old; CREATE TYPE mood AS ENUM ('glad', 'sad');
  ALTER TABLE t ALTER mood TYPE mood USING 'glad'; DROP TYPE old`;
const REWRITE = 'CLUSTER t USING t_pkey; ALTER TABLE t SET WITHOUT CLUSTER';

/** Migrations that conflict whether or not the source has rows. */
const CONVERSIONS: Record<string, string> = {
  'USING with another type': 'ALTER TABLE t ALTER price TYPE bigint USING price * 100',
  'USING with a wider type': 'ALTER TABLE t ALTER n TYPE bigint USING n * 100',
  'USING with the same type': 'ALTER TABLE t ALTER n TYPE int USING n * 100',
  'USING that changes only real values': `ALTER TABLE t ALTER name TYPE varchar(20) USING nullif(name, 'real1')`,
  'USING on a key': 'ALTER TABLE t ALTER id TYPE bigint USING id + 10',
  'USING without a key': 'ALTER TABLE keyless ALTER n TYPE bigint USING -n',
  'USING in an unlogged table': 'ALTER TABLE cache ALTER n TYPE bigint USING -n',
  'USING after a rename': 'ALTER TABLE t RENAME n TO m; ALTER TABLE t ALTER m TYPE text USING -m',
  'a time zone': `SET TimeZone = 'UTC'; ALTER TABLE t ALTER at TYPE timestamptz`,
  'drop and add': 'ALTER TABLE t DROP n, ADD n int',
  'add, copy, drop and rename': `ALTER TABLE t ADD m int; UPDATE t SET m = -n; ALTER TABLE t DROP n;
    ALTER TABLE t RENAME m TO n`,
  'a replaced enum': NEW_ENUM,
  'a replaced table': 'DROP TABLE keyless; CREATE TABLE keyless (n int)',
  'a swapped table': 'ALTER TABLE keyless RENAME TO old; CREATE TABLE keyless AS TABLE old',
};

/** Like `CONVERSIONS`, but each would cause conflicts in the tables of other migrations, and so is merged alone. */
const LONE_CONVERSIONS: Record<string, string> = {
  'a repartitioned table': 'DROP TABLE keyless; CREATE TABLE keyless (n int) PARTITION BY LIST (n)',
  'seed rows': `CREATE TABLE plans AS SELECT 1 AS id; ${RECORD}`,
};

/** Migrations that conflict if the source has masked rows, with a part of the message. */
const COLUMN_STEPS: Record<string, readonly [string, RegExp]> = {
  'a backfill': ['ALTER TABLE t ADD m int; UPDATE t SET m = n', /filled this new column/],
  'a backfill without a key': ['ALTER TABLE keyless ADD m int; UPDATE keyless SET m = n', /filled/],
  'a backfill over a volatile default': ['ALTER TABLE t ADD m float DEFAULT random(); UPDATE t SET m = n', /filled/],
  'a backfill before a default': [
    `ALTER TABLE t ADD m timestamp; UPDATE t SET m = at; ALTER TABLE t ALTER m SET DEFAULT now(); ${REWRITE}`,
    /filled/,
  ],
  'a forgotten default': [
    `ALTER TABLE t ADD m int DEFAULT 1; ALTER TABLE t ALTER m SET DEFAULT 2; ${REWRITE}`,
    /filled/,
  ],
  'a dropped volatile default': [
    'ALTER TABLE t ADD m float DEFAULT random(); ALTER TABLE t ALTER m DROP DEFAULT',
    /filled/,
  ],
  'a backfill that changes only real rows': [
    `ALTER TABLE t ADD m bool DEFAULT false; UPDATE t SET m = name = 'real1'`,
    /without changing them/,
  ],
  'a new unit': ['ALTER TABLE t RENAME n TO cents; UPDATE t SET cents = cents * 100', /changed its values/],
};

/** Like `COLUMN_STEPS`, but the evidence is anywhere in the database, so that each needs its own merge. */
const DATA_STEPS: Record<string, readonly [string, RegExp]> = {
  'an update that changes only real rows': [`UPDATE t SET name = nullif(name, 'real1'); ${RECORD}`, /4 updated/],
  'a dropped default that read masked rows': [
    `CREATE FUNCTION f() RETURNS text STABLE RETURN (SELECT max(name) FROM people);
     ALTER TABLE t ADD m text DEFAULT split_part(f(), ' ', 1); ALTER TABLE t ALTER m DROP DEFAULT`,
    /"Astrid", which masking may have invented/,
  ],
  'a split table': ['CREATE TABLE u AS SELECT id, n FROM t; ALTER TABLE t DROP n', /values from public.t.n/],
  'an update': [`UPDATE t SET mood = 'glad' WHERE id = 1; ${RECORD}`, /\(1 updated\).* migration 2 /],
  'a delete': [`DELETE FROM t WHERE id = 1; ${RECORD}`, /1 deleted/],
  'a truncation': [`TRUNCATE t; ${RECORD}`, /4 deleted/],
  'a reverted migration': ['UPDATE t SET n = 0; DELETE FROM schema_migrations', /migration 1 \(reverted\)/],
  'an edited redacted function': ['ALTER FUNCTION token STABLE', /in place of a secret/],
  'a copied secret': [`CREATE VIEW v AS SELECT 'Bearer 000000000' AS token`, /in place of a secret/],
  'a copied masked default': ['CREATE TABLE u (LIKE t INCLUDING DEFAULTS)', /"masked default", which masking/],
  'a masked value in the default of a partition': [
    `CREATE TABLE p PARTITION OF parts (owner DEFAULT 'masked3') DEFAULT`,
    /invented/,
  ],
  'a masked value in a dropped default': [
    `ALTER TABLE t ADD m text DEFAULT 'masked1'; ALTER TABLE t ALTER m DROP DEFAULT`,
    /invented for public.t.name/,
  ],
  'a masked value in a comment': [`COMMENT ON TABLE t IS 'ask "masked2"'`, /invented/],
  'a masked partition bound': [`CREATE TABLE p PARTITION OF parts FOR VALUES IN ('x')`, /values of name are masked/],
  'a default that reads masked rows': [
    `CREATE FUNCTION f() RETURNS int STABLE RETURN (SELECT max(length(name)) FROM t);
     ALTER TABLE keyless ADD m int DEFAULT f()`,
    /had in the source/,
  ],
};

const postgres = new VanillaPostgres(Number(process.env['STRATA_TEST_PG_VERSION'] || 17));

async function run(database: string, text: string): Promise<unknown> {
  const client = await postgres.connect(database);
  return (await client.query(text).finally(() => client.end())).rows;
}

async function copy(name: string, template: string, sql = ''): Promise<void> {
  await run('postgres', `DROP DATABASE IF EXISTS ${name} WITH (FORCE)`);
  await run('postgres', `CREATE DATABASE ${name} TEMPLATE ${template}`);
  await run(name, sql);
}

function side(database: string) {
  const open = async () => {
    const client = await postgres.connect(database);
    await client.query('SET search_path = pg_catalog');
    return client;
  };
  return { databases: ['all'], open };
}

type Options = Partial<DatabaseMerge> & { readonly terms?: Partial<RowlessTerms>; readonly target?: string };

async function merge(base: 'masked' | 'bare', { terms, target = 'real', ...options }: Options = {}, isPreview = true) {
  const masked = ['t', 'parts', 'people'].map((name) => ({ schema: 'public', name, columns: ['name', 'owner'] }));
  const withoutRows = {
    hasUnseenRows: false,
    readWriters: async () => new Map(),
    ...(base === 'masked' && { masked }),
  };
  const all = {
    ...{ database: 'all', comparison: { changed: 'unknown', isBase: true }, isTargetOfBase: false },
    ...{ settled: new Map(), rules: new Map(), base: side(base), theirs: side('theirs') },
    ...{ isSchemaOnly: true, withoutRows: { ...withoutRows, ...terms }, prefer: 'theirs' as const, ...options },
  };
  return (await mergeDatabases(side(isPreview ? target : 'ours'), [all], { isPreview, willCommit: () => {} }))[0]!;
}

function messagesOf({ conflicts, warnings = [] }: MergeOutcome, kind: 'unproven' | 'unverified'): string {
  return [...conflicts, ...warnings].flatMap((each) => (each.kind === kind ? each.message : [])).join('\n');
}

before(async () => {
  await postgres.initdb();
  await postgres.start({ fsync: 'off', autovacuum: 'off' });
  await copy('bare', 'template0', `${SCHEMA}; ${code('s3cr3t123', 'real default')}`);
  await copy('real', 'bare', rows('real'));
  await copy('masked', 'template0', `${SCHEMA}; ${code('000000000', 'masked default')}; ${rows('masked')}`);
});
after(() => postgres[Symbol.asyncDispose]());

/**
 * Merges all migrations at once, each in its own schema that has only `TABLES`. Returns a function that gives the
 * messages of one migration's unproven changes.
 */
async function mergeTogether(base: 'masked' | 'bare', migrations: readonly string[]): Promise<(at: number) => string> {
  const inSchemas = (sqlOf: (migration: string) => string): string =>
    migrations
      .map((sql, at) => `RESET ALL; CREATE SCHEMA IF NOT EXISTS s${at}; SET search_path = s${at}; ${sqlOf(sql)}`)
      .join('; ');
  await copy(
    'all_base',
    'template0',
    inSchemas(() => `${TABLES}; ${base === 'masked' ? tableRows(base) : ''}`),
  );
  await copy(
    'all_real',
    'template0',
    inSchemas(() => `${TABLES}; ${tableRows('real')}`),
  );
  await copy(
    'theirs',
    'all_base',
    inSchemas((sql) => sql),
  );
  const masked = migrations.map((_, at) => ({ schema: `s${at}`, name: 't', columns: ['name'] }));
  const terms = base === 'masked' ? { masked } : {};
  const outcome = await merge(base, { base: side('all_base'), target: 'all_real', terms });
  return (at) => {
    const conflicts = outcome.conflicts.filter(({ schema }) => schema === `s${at}`);
    const messages = messagesOf({ ...outcome, conflicts }, 'unproven');
    assert.doesNotMatch(messages, new RegExp(`\\bs(?!${at}\\.)\\d+\\.`), 'another migration has caused a conflict');
    return messages;
  };
}

for (const base of ['masked', 'bare'] as const) {
  describe(`a merge from a ${base === 'bare' ? 'schema-only' : base} source has a conflict for a conversion`, () => {
    let messagesAt: (at: number) => string;
    before(async () => (messagesAt = await mergeTogether(base, Object.values(CONVERSIONS))));

    for (const [at, name] of Object.keys(CONVERSIONS).entries())
      test(name, () => assert.match(messagesAt(at), /as a script/));
  });
}

for (const [name, sql] of Object.entries(LONE_CONVERSIONS)) {
  test(`a merge from a masked or schema-only source has a conflict for ${name}`, async () => {
    for (const base of ['masked', 'bare'] as const) {
      await copy('theirs', base, sql);
      assert.match(messagesOf(await merge(base), 'unproven'), /as a script/, base);
    }
  });
}

describe('a merge from a masked source has a conflict for a step that computes a column', () => {
  const migrations = Object.values(COLUMN_STEPS).map(([sql]) => sql);
  let messagesAt: (at: number) => string;
  before(async () => (messagesAt = await mergeTogether('masked', migrations)));

  for (const [at, [name, [, message]]] of Object.entries(COLUMN_STEPS).entries())
    test(name, () => assert.match(messagesAt(at), message));
});

for (const [name, [sql, message]] of Object.entries(DATA_STEPS)) {
  test(`a merge from a masked source has a conflict for ${name}`, async () => {
    await copy('theirs', 'masked', sql);
    assert.match(messagesOf(await merge('masked'), 'unproven'), message);
  });
}

test('proven changes merge without test rows, and the target equals its twin', async () => {
  const sql = `ALTER TABLE t ADD a int, ADD b text NOT NULL DEFAULT 'pending', ADD c bool DEFAULT true;
    ALTER TABLE t ALTER name TYPE text;
    ALTER TABLE t ALTER b DROP DEFAULT, ALTER c SET DEFAULT false, ALTER a SET DEFAULT 1;
    ALTER TABLE t RENAME price TO cost; ALTER TYPE mood RENAME VALUE 'sad' TO 'blue';
    ALTER FUNCTION token RENAME TO key;
    ALTER TABLE unused ALTER n TYPE text USING -n; CREATE TABLE u (id int); CREATE INDEX ON t (n);
    CREATE TABLE p PARTITION OF parts DEFAULT`;
  const tests = `INSERT INTO t (id, b) VALUES (9, 'x'); UPDATE t SET n = 0; INSERT INTO u VALUES (1); TRUNCATE keyless`;
  await copy('twin', 'real', sql);
  for (const base of ['masked', 'bare'] as const) {
    await copy('theirs', base, `${sql}; ${tests}`);
    await copy('ours', 'real');
    const merged = await merge(base, {}, false);
    assert.deepEqual(merged.conflicts, []);
    assert.match(
      messagesOf(merged, 'unverified'),
      base === 'masked' ? /^public.t.b: .*"pending".*$/ : /^(?:public.(?:t.[abc]|keyless): .*\n?){4}$/,
    );
    const state = 'SELECT *, key(), (SELECT count(*) FROM u) FROM t, keyless k (m) ORDER BY id, m';
    assert.deepEqual(await run('ours', state), await run('twin', state));
  }
});

test('what the source cannot show is merged with a warning', async () => {
  await copy('theirs', 'bare', `ALTER TABLE t ADD m int; UPDATE t SET m = n; ALTER TABLE t DROP n; ${RECORD}`);
  const empty = await merge('bare');
  assert.match(messagesOf(empty, 'unverified'), /^public.t.n: the dropped values .*\nmigration 2 is not run/);
  await copy('theirs', 'masked', 'ALTER TABLE t ALTER n TYPE bigint, ADD m serial');
  const widened = await merge('masked');
  assert.match(messagesOf(widened, 'unverified'), /^public.t.n: .*USING.*\npublic.t.m: /);
  assert.deepEqual([...empty.conflicts, ...widened.conflicts], []);
});

test('an individual resolution accepts a plain cast, unless the source shows other values', async () => {
  for (const [base, left] of [
    ['bare', 0],
    ['masked', 1],
  ] as const) {
    await copy('theirs', base, CONVERSIONS['USING with another type']);
    const settled = new Map((await merge(base)).conflicts.map(({ id }) => [id, { take: 'theirs' } as const]));
    assert.equal((await merge(base, { settled })).conflicts.length, left);
  }
});

test('a migration that the target has run is no conflict', async () => {
  const sql = `ALTER TABLE t ALTER price TYPE bigint USING price * 100, ADD m int; UPDATE t SET m = n; ${RECORD}`;
  await copy('theirs', 'masked', sql);
  await copy('ours', 'real', sql);
  assert.deepEqual((await merge('masked', {}, false)).conflicts, []);
});

test('a new column of an empty source has a warning if there are signs of a backfill, and otherwise a note', async () => {
  for (const [sql, warning] of [
    ['ALTER TABLE t RENAME n TO old; ALTER TABLE t ADD n bigint NOT NULL DEFAULT 0', /the renamed n$/],
    ['ALTER TABLE t ADD m int; ALTER TABLE t ALTER m SET DEFAULT 0', /get NULL; its default changed/],
    ['ALTER TABLE t ADD m int DEFAULT 0; ALTER TABLE t ALTER m DROP DEFAULT', /its default changed/],
    ['ALTER TABLE t ADD a int, ADD b int NOT NULL DEFAULT 0, ADD c varchar(5) DEFAULT NULL', undefined],
  ] as const) {
    await copy('theirs', 'bare', sql);
    const merged = await merge('bare');
    assert.deepEqual(merged.conflicts, []);
    assert.match(messagesOf(merged, 'unverified'), warning ?? /^$/);
    assert.equal(merged.notes.join().includes('a backfill would not be merged'), warning === undefined);
  }
});

test('a merge on a stand-in predicts the conflicts with the real rows', async () => {
  for (const [base, sql, count] of [
    ['bare', 'ALTER TABLE t DROP n', 1],
    ['bare', 'DROP TABLE keyless', 1],
    ['bare', 'ALTER TABLE t ADD m int NOT NULL', 1],
    ['masked', 'ALTER TABLE t DROP name', 1],
    ['masked', 'ALTER TABLE t DROP n; DROP TABLE keyless', 0],
  ] as const) {
    await copy('theirs', base, sql);
    await copy('ours', base);
    const terms = { isStandIn: true, hasUnseenRows: true, predictsReview: true };
    const predicted = await merge(base, { prefer: undefined, terms }, false);
    const real = await merge(base, { prefer: undefined });
    assert.deepEqual([predicted.conflicts.length, real.conflicts.length], [count, count], sql);
  }
});

test('no conflict suggests a script if the target accepts none', async () => {
  for (const sql of [CONVERSIONS['USING with another type'], 'ALTER TABLE t ADD m int NOT NULL']) {
    await copy('theirs', 'bare', sql);
    const conflicts = JSON.stringify((await merge('bare', { terms: { rejectsScripts: true } })).conflicts);
    assert.match(conflicts, /directly on the target/);
    assert.doesNotMatch(conflicts, /script/);
  }
});

test('a script is searched for masked dates, JSON values and parts of values', async () => {
  await copy('theirs', 'masked');
  const masked = [{ schema: 'public', name: 'people', columns: ['name', 'email', 'born', 'seen', 'profile'] }];
  for (const [values, found] of [
    [`'1984-03-17', '2021-05-06T07:08:09.5'`, ['1984-03-17', '2021-05-06 07:08:09']],
    [`'{"homePhone": "+49 301 5550", "tax": 123456789}'`, ['+49 301 5550', '123456789']],
    [`'Astrid', 'example.com', 'astrid.f7%'`, ['Astrid', 'astrid.f7', 'example.com']],
    ['$$Ask Astrid Ricci first$$', ['Astrid Ricci']],
    [`'2000-01-01', '1984-03-18', 'homePhone', 'system', 'unknown@example.com'`, []],
  ] as const) {
    const { conflicts } = await merge('masked', { terms: { masked, script: `SELECT ${values}` } });
    assert.deepEqual(conflicts.map(({ message }) => message!.split('"')[1]!).toSorted(), found);
  }
});

test('a masked source has warnings for values that it may have computed, but not for plain additions', async () => {
  for (const [sql, warning] of [
    [`ALTER TABLE t ADD m text; ALTER TABLE t ALTER m TYPE text USING substring(name FROM 'real')`, /rewrote/],
    ['ALTER TABLE t ADD m int DEFAULT 7; ALTER TABLE t ALTER m SET DEFAULT 8', /get "7" from a default/],
    ['ALTER SEQUENCE numbers RESTART 10', /^public.numbers: .* to 10,/],
    [
      `ALTER TABLE t ADD a numeric(4, 2) DEFAULT 7, ADD b mood DEFAULT 'sad', ADD c date DEFAULT now(),
         ADD d char(9) DEFAULT 'abc', ADD e int[] DEFAULT '{1}'; SELECT nextval('numbers')`,
      /^$/,
    ],
  ] as const) {
    await copy('theirs', 'masked', sql);
    const merged = await merge('masked');
    assert.deepEqual(merged.conflicts, []);
    assert.match(messagesOf(merged, 'unverified'), warning);
  }
});

test('an empty source has warnings for a truncation, a recreated partition and a copied table', async () => {
  for (const [sql, warning] of [
    ['TRUNCATE t', /^public.t: the source truncated/],
    ['DROP TABLE rest; CREATE TABLE rest PARTITION OF logs DEFAULT', /^public.rest: /],
    ['CREATE TABLE u AS TABLE t', /^public.u: .* copy of public.t,/],
    ['TRUNCATE unused; CREATE TABLE u (LIKE t); ALTER TABLE t ADD m int GENERATED ALWAYS AS (n) STORED', /^$/],
  ] as const) {
    await copy('theirs', 'bare', sql);
    assert.match(messagesOf(await merge('bare'), 'unverified'), warning);
  }
});
