/**
 * Tests that each system catalog column is correctly classified as merged, reported in a note or irrelevant, on each
 * major version. The target has no changes, so the source itself is the expected merge result.
 */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import type { Client } from 'pg';
import { scaled, slow } from '../../../test/extent.ts';
import { changedPagesOf, ClusterCopies } from '../../../test/harness/cluster-copies.ts';
import { testsVersion, VanillaPostgres } from '../../../test/harness/vanilla.ts';
import type { MergeOutcome, RowMerge } from '../../api/row-comparison.ts';
import { PG_VERSIONS } from '../../postgres/version.ts';
import { OWN_PATH } from '../core/owners-path.ts';
import { mergeDatabases } from '../merge-databases.ts';
import { type CatalogCase, MERGED, REPORTED, TABLE } from './catalog-cases.test-data.ts';
import { CATALOGS, columnsIn } from './catalogs.ts';
import { readCatalogColumns, readCatalogs } from './read-catalogs.ts';

const servers = new Map(PG_VERSIONS.map((version) => [version, new VanillaPostgres(version)]));
const qualified = (catalog: string, list?: string): string[] => columnsIn(list).map((name) => `${catalog}.${name}`);
const without = (all: ReadonlySet<string>, others: ReadonlySet<string>): string[] =>
  [...all].filter((each) => !others.has(each));
const entries = Object.entries(CATALOGS);
const merged = entries.flatMap(([name, catalog]) => qualified(name, catalog.merged));
const reported = entries.flatMap(([name, catalog]) => [
  ...(catalog.reported ?? []).flatMap(({ columns }) => qualified(name, columns)),
  ...qualified(name, catalog.reportedWithDatabase),
]);
const irrelevant = entries.flatMap(([name, catalog]) =>
  Object.values(catalog.irrelevant ?? {}).flatMap((columns) => qualified(name, columns)),
);

before(async () => {
  for (const postgres of servers.values()) await start(postgres);
});
after(() => Promise.all(Array.from(servers.values(), (postgres) => postgres[Symbol.asyncDispose]())));

async function start(postgres: VanillaPostgres): Promise<void> {
  await postgres.initdb();
  await postgres.start({ fsync: 'off', autovacuum: 'off', jit: 'off', allow_in_place_tablespaces: 'on' });
  await run(postgres, 'postgres', ['CREATE ROLE reader', `CREATE TABLESPACE other LOCATION ''`]);
}

async function open(postgres: VanillaPostgres, database: string): Promise<Client> {
  const client = await postgres.connect(database);
  await client.query(OWN_PATH);
  return client;
}

async function run(postgres: VanillaPostgres, database: string, statements: readonly string[]): Promise<void> {
  const client = await postgres.connect(database);
  for (const sql of statements)
    await client.query(sql).catch((error: Error) => assert.fail(`${error.message}: ${sql}`));
  await client.end();
}

async function merge(
  openSide: (side: string) => Promise<Client>,
  changed: RowMerge['comparison']['changed'] = 'nobody knows',
): Promise<MergeOutcome> {
  const side = (name: string) => ({ databases: ['all'], open: () => openSide(name) });
  const all = {
    ...{ database: 'all', comparison: { changed, isBase: true }, isTargetOfBase: true },
    ...{ settled: new Map(), rules: new Map(), base: side('base'), theirs: side('theirs') },
    prefer: 'ours' as const,
  };
  const [outcome] = await mergeDatabases(side('ours'), [all], { isPreview: false, willCommit: () => {} });
  assert.deepEqual(outcome!.conflicts, []);
  // The test merges with `--ours` because changed text search objects get their notes only once their conflicts are
  // resolved. Assert that `--ours` resolved no other conflict.
  assert.deepEqual(
    outcome!.resolved!.filter(({ message }) => !/^the \w+ of text search /.test(message!)),
    [],
  );
  return outcome!;
}

const inSchema = (text: string, name: string): string =>
  text.replaceAll('$s', name.toLowerCase().replaceAll(/\W+/g, '_') + '_');

/** Creates the databases `NAME_base`, `NAME_theirs` and `NAME_ours`. */
async function createSides(
  postgres: VanillaPostgres,
  name: string,
  cases: readonly [string, CatalogCase][],
): Promise<void> {
  const inEach = (sql: (each: CatalogCase) => string) =>
    cases.map(([title, each]) => inSchema(`CREATE SCHEMA IF NOT EXISTS $s; SET search_path = $s; ${sql(each)}`, title));
  await run(postgres, 'postgres', [`CREATE DATABASE ${name}_base`]);
  await run(
    postgres,
    `${name}_base`,
    inEach(({ base = '' }) => `${TABLE}; ${base}`),
  );
  await run(
    postgres,
    'postgres',
    ['theirs', 'ours'].map((side) => `CREATE DATABASE ${name}_${side} TEMPLATE ${name}_base`),
  );
  await run(
    postgres,
    `${name}_theirs`,
    inEach(({ change }) => change),
  );
}

/** Returns one line for each combination of catalog column and user-created object. */
async function readLines(
  postgres: VanillaPostgres,
  database: string,
  columns: readonly string[],
): Promise<Set<string>> {
  const client = await open(postgres, database);
  await client.query('BEGIN');
  const selections = [...Map.groupBy(columns, (each) => each.split('.')[0]!)].map(([catalog, names]) => ({
    catalog,
    columns: names.map((each) => each.split('.')[1]).join(' '),
    where:
      `(o.id >= 16384 OR o.class = 'pg_largeobject'::regclass OR t.tableoid = 'pg_seclabel'::regclass) ` +
      `AND o.name !~ 'pg_toast|_ConstraintTrigger_'`,
  }));
  const found = await readCatalogs(client, await readCatalogColumns(client, selections), selections);
  await client.end();
  return new Set(
    selections.flatMap(({ catalog }, at) =>
      [...found[at]!].flatMap(([object, rows]) =>
        (JSON.parse(rows) as object[]).flatMap((row) =>
          Object.entries(row).map(([column, value]) => `${catalog}.${column} of ${object}: ${JSON.stringify(value)}`),
        ),
      ),
    ),
  );
}

test("the merge's classification of catalog columns lists exactly those that Postgres has", async () => {
  const existing = new Set<string>();
  for (const postgres of servers.values()) {
    const { rows } = await (
      await postgres.connect()
    ).query<{ name: string }>(
      `SELECT relname || '.' || attname AS name FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
       WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind = 'r' AND attnum > 0 AND attname <> 'oid'`,
    );
    for (const { name } of rows) existing.add(name);
  }
  const relevant = new Set([...merged, ...reported]);
  const classified = new Set([...relevant, ...irrelevant]);
  assert.deepEqual(without(existing, classified), [], 'not classified');
  assert.deepEqual(without(classified, existing), [], 'in no major');
  assert.deepEqual(
    irrelevant.filter((column) => relevant.has(column)),
    [],
    'both relevant and irrelevant',
  );
});

/**
 * Returns false for a column of a shared catalog, such as pg_authid. These tests cannot cover those, because the base,
 * source and target are databases of one Postgres server. merge-cases.integration.test.ts covers the database's own
 * properties.
 */
const isLocal = (column: string): boolean => CATALOGS[column.split('.')[0]!]!.isShared !== true;

for (const [version, postgres] of servers) {
  const supported = <T extends CatalogCase>(cases: Readonly<Record<string, T>>) =>
    Object.entries(cases).filter(([, { since = 0 }]) => since <= version);

  describe(`merging Postgres ${version} catalogs`, scaled(!testsVersion(version, PG_VERSIONS.at(-1)!)), () => {
    test('a merge applies each catalog change that it claims to support, and adds no note', async () => {
      await createSides(postgres, 'merged', supported(MERGED));
      const { notes } = await merge((side) => open(postgres, `merged_${side}`));
      const columns = [...new Set([...merged, ...reported])].filter(isLocal);
      const [base, theirs, ours] = await Promise.all(
        ['base', 'theirs', 'ours'].map((side) => readLines(postgres, `merged_${side}`, columns)),
      );
      assert.deepEqual(
        {
          missing: without(theirs!, ours!),
          unexpected: without(ours!, theirs!),
          notes: notes.filter((note) => !/: rows of |unlogged sequence/.test(note)),
        },
        { missing: [], unexpected: [], notes: [] },
      );
      if (version < PG_VERSIONS.at(-1)!) return;
      const set = without(theirs!, base!).filter((line) => !/: (null|false|\[\]|"(0|false|-|)")$/.test(line));
      const covered = new Set(set.map((line) => line.split(' ')[0]!));
      assert.deepEqual(
        merged.filter((column) => isLocal(column) && !covered.has(column)),
        // No case sets these two columns: `colliculocale` has another name in this major version, and `protrftypes`
        // needs a transform, which is not merged.
        ['pg_collation.colliculocale', 'pg_proc.protrftypes'],
        'no case sets them',
      );
    });

    test('each catalog change that a merge does not apply gets a note that names the object', async () => {
      const cases = supported(REPORTED);
      await createSides(postgres, 'reported', cases);
      const { notes } = await merge((side) => open(postgres, `reported_${side}`));
      const silent = cases.filter(([title, { note }]) => !notes.some((each) => each.includes(inSchema(note, title))));
      assert.deepEqual(
        silent.map(([title]) => title),
        [],
        notes.join('\n'),
      );
    });
  });
}

test('a merge with a limited scope applies or reports each catalog change', slow(), async () => {
  await using clusters = new ClusterCopies();
  const cases = Object.entries<CatalogCase & { note?: string }>({ ...MERGED, ...REPORTED }).filter(
    ([, { since = 0 }]) => since <= 17,
  );
  const inSchemaOf = (title: string, sql: string) =>
    inSchema(`CREATE SCHEMA IF NOT EXISTS $s; SET search_path = $s; ${sql}`, title);
  const base = await clusters.create();
  await run(base, 'postgres', [
    'SET allow_in_place_tablespaces = on',
    'CREATE ROLE reader',
    `CREATE TABLESPACE other LOCATION ''`,
  ]);
  for (const [at, [title, each]] of cases.entries()) {
    await run(base, 'postgres', [`CREATE DATABASE d${at}`]);
    await run(base, `d${at}`, [inSchemaOf(title, `${TABLE}; ${each.base ?? ''}`)]);
  }
  const sides = { base, theirs: await clusters.create(base), ours: await clusters.create(base) };
  const columns = [...new Set([...merged, ...reported])].filter(isLocal);
  for (const [at, [title, { change, note }]] of cases.entries()) {
    const database = `d${at}`;
    await run(sides.theirs, database, [inSchemaOf(title, change)]);
    const changed = await changedPagesOf([base, sides.theirs], database);
    const { notes } = await merge((side) => open(sides[side as keyof typeof sides], database), changed);
    if (note !== undefined) assert(notes.join('\n').includes(inSchema(note, title)), `${title}: ${notes.join('\n')}`);
    else
      assert.deepEqual(
        await readLines(sides.ours, database, columns),
        await readLines(sides.theirs, database, columns),
        title,
      );
  }
});

test('a merge reports role, tablespace and subscription changes without their values', async () => {
  await using source = new VanillaPostgres(17);
  await start(source);
  await run(source, 'postgres', [
    'ALTER ROLE reader CONNECTION LIMIT 3; CREATE ROLE writer; GRANT SET ON PARAMETER work_mem TO reader; ' +
      'ALTER TABLESPACE other SET (seq_page_cost = 2)',
    `CREATE SUBSCRIPTION feed CONNECTION 'password=hidden' PUBLICATION p WITH (connect = false)`,
    `GRANT pg_monitor TO postgres; COMMENT ON ROLE postgres IS 'hidden'`,
  ]);
  const { notes } = await merge((side) => open(side === 'theirs' ? source : servers.get(17)!, 'postgres'));
  assert.deepEqual(
    notes.map((note) => note.replace(/ in the source branch and is not merged: .*/, '')),
    [
      'the membership of role postgres changed',
      'role reader changed',
      'role writer was created',
      'parameter ACL work_mem was created',
      'the comment of role postgres changed',
      'subscription feed was created',
      'tablespace other changed',
    ],
  );
});
