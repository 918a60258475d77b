/**
 * Tests what a merge asks after recorded migrations. Each case has its own schema in three databases of a stock
 * Postgres, whose statistics stand in for the commit history.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { VanillaPostgres } from '../../../../test/harness/vanilla.ts';
import type { SchemaChange, TableCounts } from '../../../api/history/commits.ts';
import type { SideCommit } from '../../../api/history/side-commits.ts';
import type { MergeOutcome, RowMerge } from '../../../api/row-comparison.ts';
import { mergeDatabases } from '../../merge-databases.ts';
import { acceptingDoubts } from '../../testing/accepted-doubts.test-data.ts';

interface Case {
  readonly base?: string;
  /** Each string is a transaction. */
  readonly theirs: readonly string[];
  readonly ours: readonly string[];
  /** The conflicts, as `kind table.column`. */
  readonly asked?: string;
  /** The rows of `t` after the merge. */
  readonly then?: string;
}

const TABLE = `CREATE TABLE t (id int PRIMARY KEY, n int, a text);
  INSERT INTO t VALUES (1, 10, 'x'), (2, 20, 'x'), (3, 30, 'x'), (4, 40, 'y'), (5, 50, NULL)`;
const SERIAL = "CREATE TABLE t (id serial PRIMARY KEY, a text); INSERT INTO t (a) VALUES ('old')";
const RECORD = "INSERT INTO schema_migrations VALUES ('2')";
const CONVERT = 'UPDATE t SET n = n * 100';
const SELL = 'UPDATE t SET n = n - 1 WHERE id = 1';
const SEED = "INSERT INTO t (a) VALUES ('seed')";
const INSERT = "INSERT INTO t VALUES (6, 60, 'y')";
const UPDATE = "UPDATE t SET a = 'z' WHERE id = 4";
const COPY = 'CREATE TABLE c (id int PRIMARY KEY REFERENCES t, a text); INSERT INTO c SELECT id, a FROM t';
/** Marks the commit of a merge. */
const MIXED = '/* mixed */';
const FOLLOWED = '/* followed */';
/** Marks a commit that follows a pause. */
const LATER = '/* later */';
const INDEX = 'CREATE INDEX ON t (n)';
const FEW = `${CONVERT} WHERE id > 3`;
const ROW_BY_ROW = [1, 2, 3, 4].map((id) => `${CONVERT} WHERE id = ${id}`);
const FAMILY = `${TABLE}; CREATE TABLE c (id int PRIMARY KEY, parent int REFERENCES t); INSERT INTO c VALUES (1, 1)`;
const CHILD = 'INSERT INTO c VALUES (2, 2)';
const FLAG = "UPDATE t SET a = 'on'";
const GRANTS = `CREATE TABLE t (role int, perm text, PRIMARY KEY (role, perm));
  INSERT INTO t VALUES (1, 'edit'), (2, 'edit')`;
const GRANT = "INSERT INTO t SELECT role, 'publish' FROM t WHERE perm = 'edit'";
const MIGRATED = `${TABLE}; INSERT INTO schema_migrations VALUES ('0'), ('2')`;
const UNRECORD = "DELETE FROM schema_migrations WHERE version = '2'";

const recorded = (sql: string): string => `${sql}; ${RECORD}`;
const nested = (sql: string): string => `SAVEPOINT s; ${sql}; RELEASE s`;
const onBoth = (...sql: string[]) => ({ theirs: sql, ours: sql });

/** The migration runs on one side, and the application's write on the other. */
function bothWays(name: string, migration: string[], write: string, asked = '', base = TABLE): Record<string, Case> {
  return {
    [`${name}, in the source`]: { base, theirs: migration, ours: [write], asked },
    [`${name}, in the target`]: { base, theirs: [write], ours: migration, asked },
  };
}

const CASES: Readonly<Record<string, Case>> = {
  'equal numbers and rows of a shared migration count as one': {
    base: `${SERIAL}; ALTER TABLE t ADD n int DEFAULT 1`,
    ...onBoth(recorded(`${CONVERT}; ${SEED}`)),
    then: '1,old,100 2,seed,1',
  },
  'they count as one although the application has written other rows since': {
    theirs: [recorded(CONVERT), INSERT, "UPDATE t SET a = 'z' WHERE id = 6"],
    ours: [recorded(CONVERT)],
  },
  'a shared migration can seed in a savepoint': {
    base: SERIAL,
    ...onBoth(recorded(nested(SEED))),
    then: '1,old 2,seed',
  },
  'a shared migration can be recorded after its transaction': { base: '', ...onBoth(SERIAL, RECORD), then: '1,old' },
  'a shared migration does not hide equal sales': {
    ...onBoth(SELL, recorded('UPDATE t SET a = upper(a)')),
    asked: 'update_update t.n',
  },
  'a shared migration that fills a new column does not hide equal sales': {
    ...onBoth(SELL, recorded('ALTER TABLE t ADD c int; UPDATE t SET c = id')),
    asked: 'update_update t.n',
  },
  'a shared migration that widens the column does not hide equal sales': {
    ...onBoth(SELL, recorded('ALTER TABLE t ALTER n TYPE bigint')),
    asked: 'update_update t.n',
  },
  'a record in its own transaction does not hide equal sales': { ...onBoth(SELL, RECORD), asked: 'update_update t.n' },
  'a merge that brought a shared migration does not hide equal sales': {
    theirs: [MIXED + recorded(SELL)],
    ours: [SELL, RECORD],
    asked: 'update_update t.n',
  },
  'a shared migration does not hide equal orders': {
    base: SERIAL,
    ...onBoth(SEED, recorded('UPDATE t SET a = upper(a)')),
    asked: 'insert_exists t',
  },
  'equal rows without a key conflict if a shared migration may have seeded them': {
    base: 'CREATE TABLE t (a text)',
    ...onBoth(SEED, RECORD),
    asked: 'unproven t',
  },
  'equal rows conflict if their key is computed from a sequence': {
    base: "CREATE SEQUENCE s; CREATE TABLE t (id text PRIMARY KEY DEFAULT 'ORD-' || nextval('s'), a text)",
    ...onBoth(SEED),
    asked: 'insert_exists t',
  },
  'equal rows conflict if the client takes their key from a sequence': {
    base: `CREATE TABLE t (id int PRIMARY KEY); CREATE SEQUENCE s OWNED BY t.id;
      CREATE TABLE u (id int PRIMARY KEY); CREATE SEQUENCE u_seq`,
    ...onBoth("INSERT INTO t VALUES (nextval('s')); INSERT INTO u VALUES (nextval('u_seq'))"),
    asked: 'insert_exists t, insert_exists u',
  },
  ...bothWays('a conversion misses a new row', [recorded(CONVERT)], INSERT, 'unproven t.n'),
  ...bothWays('a conversion before its record misses a new row', [CONVERT, RECORD], INSERT, 'unproven t.n'),
  ...bothWays('a conversion in a savepoint misses a new row', [recorded(nested(CONVERT))], INSERT, 'unproven t.n'),
  ...bothWays(
    'a conversion with a rewrite misses a new row',
    [recorded(`${CONVERT}; ALTER TABLE t ALTER id TYPE bigint`)],
    INSERT,
    'unproven t.n',
  ),
  ...bothWays(
    'a conversion of a few rows misses a new row, although the application has written them since',
    [recorded(`${CONVERT} WHERE a = 'y'`), UPDATE],
    INSERT,
    'unproven t',
  ),
  ...bothWays(
    'a conversion without a key misses a new row',
    [recorded(CONVERT)],
    INSERT,
    'unproven t',
    TABLE.replace(' PRIMARY KEY', ''),
  ),
  ...bothWays(
    'a flag misses an update',
    [recorded("ALTER TABLE t ADD c bool NOT NULL DEFAULT false; UPDATE t SET c = true WHERE a = 'x'")],
    UPDATE,
    'unproven t.c',
  ),
  ...bothWays(
    'a backfill of a few rows between a schema change and its record misses a new row',
    ['ALTER TABLE t ADD c int NOT NULL DEFAULT 0', "UPDATE t SET c = n WHERE a = 'y'", RECORD],
    INSERT,
    'unproven t.c',
  ),
  ...bothWays(
    'a backfill of a column with a volatile default misses a new row',
    [recorded('ALTER TABLE t ADD c float DEFAULT random(); UPDATE t SET c = n')],
    INSERT,
    'unproven t.c',
  ),
  ...bothWays('a copy into a new table misses an update', [recorded(COPY)], UPDATE, 'unproven c'),
  ...bothWays(
    'a copy of a dropped table misses a deletion',
    ['CREATE TABLE c AS TABLE t; DROP TABLE t'],
    'DELETE FROM t WHERE id = 1',
    'unproven t',
  ),
  ...bothWays(
    'a constant for every NULL misses a new NULL',
    [recorded("UPDATE t SET a = '' WHERE a IS NULL")],
    'INSERT INTO t VALUES (6)',
    'unproven t.a',
  ),
  ...bothWays(
    'a constant for every NULL misses no other row',
    [recorded("UPDATE t SET a = '' WHERE a IS NULL")],
    INSERT,
  ),
  ...bothWays(
    'a constant in a new column misses no update',
    [recorded('ALTER TABLE t ADD c int; UPDATE t SET c = 1')],
    UPDATE,
  ),
  ...bothWays(
    'a conversion misses no other table',
    [recorded(CONVERT)],
    'INSERT INTO u VALUES (1)',
    '',
    `${TABLE}; CREATE TABLE u (id int)`,
  ),
  ...bothWays("the application's updates are no backfill", [CONVERT, recorded('ALTER TABLE t ADD c int')], INSERT),
  ...bothWays('a few updates before a lone record are no backfill', [SELL, 'CREATE INDEX ON t (n)', RECORD], INSERT),
  ...bothWays('a merged conversion misses a new row', [MIXED + recorded(FEW)], INSERT, 'unproven t.n'),
  ...bothWays("a follower's few updates beside a record are no backfill", [FOLLOWED + recorded(FEW)], INSERT),
  ...bothWays('traffic during an index build is no backfill', [INDEX, ...ROW_BY_ROW, FEW, RECORD], INSERT),
  ...bothWays('traffic after a schema change is no backfill', ['ALTER TABLE t ADD c int', SELL, RECORD], INSERT),
  ...bothWays('traffic before a migration is no backfill', [...ROW_BY_ROW, CONVERT, LATER + INDEX, RECORD], INSERT),
  ...bothWays('a conversion row by row misses a new row', [...ROW_BY_ROW, RECORD], INSERT, 'unproven t.n'),
  ...bothWays('a conversion of a few rows before its record misses a new row', [FEW, RECORD], INSERT, 'unproven t.n'),
  ...bothWays(
    "another tool's conversion misses a new row",
    [`${FEW}; INSERT INTO goose_db_version VALUES (1, 2)`],
    INSERT,
    'unproven t.n',
    `${TABLE}; CREATE TABLE goose_db_version (id int PRIMARY KEY, version_id bigint)`,
  ),
  ...bothWays(
    'a counter misses a new child',
    [recorded('ALTER TABLE t ADD k int; UPDATE t SET k = (SELECT count(*) FROM c WHERE parent = t.id)')],
    CHILD,
    'unproven t',
    FAMILY,
  ),
  ...bothWays('a change of text misses no child', [recorded('UPDATE t SET a = upper(a)')], CHILD, '', FAMILY),
  ...bothWays(
    'a purge misses a new child without a foreign key',
    [recorded('DELETE FROM t WHERE id NOT IN (SELECT t_id FROM c)')],
    CHILD,
    'unproven t',
    FAMILY.replace('parent int REFERENCES t', 't_id int'),
  ),
  ...bothWays('a purge misses a new row', [recorded("DELETE FROM t WHERE a = 'y'")], INSERT, 'unproven t'),
  ...bothWays(
    'a copy of a few rows into an old table misses a new row',
    [recorded(CHILD)],
    INSERT,
    'unproven c',
    FAMILY,
  ),
  ...bothWays('a down step misses a new row', [`${FEW}; ${UNRECORD}`], INSERT, 'unproven t.n', MIGRATED),
  ...bothWays('traffic beside a down step is no backfill', [SELL, INDEX, SELL, UNRECORD], INSERT, '', MIGRATED),
  ...bothWays(
    'traffic beside a replaced record is no backfill',
    [SELL, "CREATE TABLE u (); UPDATE alembic_version SET version_num = 'b'"],
    INSERT,
    '',
    `${TABLE}; CREATE TABLE alembic_version (version_num varchar(32) PRIMARY KEY);
      INSERT INTO alembic_version VALUES ('a')`,
  ),
  ...bothWays('a cleanup before an index misses a new row', [FEW, SELL, INDEX, RECORD], INSERT, 'unproven t.n'),
  ...bothWays('traffic just before an index is no backfill', [...ROW_BY_ROW, INDEX, RECORD], INSERT),
  ...bothWays(
    'a copy in one table misses a new row',
    [recorded(GRANT)],
    "INSERT INTO t VALUES (3, 'edit')",
    'unproven t',
    GRANTS,
  ),
  ...bothWays(
    'a copy in one table misses a deletion',
    [recorded(GRANT)],
    'DELETE FROM t WHERE role = 2',
    'unproven t',
    GRANTS,
  ),
  ...bothWays('a seed misses no write to its table', [recorded(INSERT)], SELL),
  ...bothWays(
    'a status misses a new child',
    [recorded("UPDATE t SET a = 'off' WHERE id NOT IN (SELECT parent FROM c)")],
    CHILD,
    'unproven t',
    FAMILY,
  ),
  ...bothWays('a renamed status misses no child', [recorded(`${FLAG} WHERE a = 'x'`)], CHILD, '', FAMILY),
  'a shared migration is not repeated over a later write': {
    theirs: [recorded(FLAG)],
    ours: [recorded(FLAG), "UPDATE t SET a = 'x' WHERE id = 1"],
    asked: 'unproven t.a',
  },
  'a shared seed is not repeated after its deletion': {
    theirs: [recorded(INSERT)],
    ours: [recorded(INSERT), 'DELETE FROM t WHERE id = 6'],
    asked: 'unproven t',
  },
  'other writes after a shared migration merge': {
    theirs: [recorded(FLAG), SELL],
    ours: [recorded(FLAG), 'UPDATE t SET n = 0 WHERE id = 4'],
    then: '1,9,on 2,20,on 3,30,on 4,0,on 5,50,on',
  },
  ...bothWays(
    'a seed that references no row is no copy',
    [recorded('CREATE TABLE c (id int PRIMARY KEY, t int REFERENCES t); INSERT INTO c VALUES (1)')],
    INSERT,
  ),
  "the source's new row gets the default with which the target has filled all rows": {
    base: SERIAL,
    theirs: [SEED],
    ours: [recorded("ALTER TABLE t ADD c text; ALTER TABLE t ALTER c SET DEFAULT 'on'; UPDATE t SET c = 'on'")],
    then: '1,old,on 2,seed,on',
  },
};

const WRITTEN = `SELECT schemaname AS schema, relname AS name, n_tup_ins::int AS inserted, n_tup_upd::int AS updated,
    n_tup_del::int AS deleted
  FROM pg_stat_xact_user_tables WHERE schemaname = current_schema AND n_tup_ins + n_tup_upd + n_tup_del > 0`;
const RELATIONS = `SELECT current_schema || '.' || relname AS name, relfilenode, xmin::text,
    CASE relkind WHEN 'i' THEN 'index' ELSE 'table' END AS kind FROM pg_class
  WHERE relnamespace = current_schema::regnamespace AND relkind IN ('r', 'i')`;

const postgres = new VanillaPostgres(18);
let outcome: MergeOutcome & { readonly accepted: MergeOutcome['conflicts'] };
let withoutCommits: MergeOutcome;

async function run(database: string, text: string): Promise<string> {
  const client = await postgres.connect(database);
  const results = await client.query<unknown[]>({ text, rowMode: 'array' }).finally(() => client.end());
  return [results].flat().at(-1)!.rows.join(' ');
}

async function runSide(side: 'theirs' | 'ours'): Promise<SideCommit[]> {
  await run('template1', `CREATE DATABASE ${side} TEMPLATE base`);
  const client = await postgres.connect(side);
  const readRelations = async () =>
    (await client.query<{ name: string; kind: string; relfilenode: number; xmin: string }>(RELATIONS)).rows;
  const commits: SideCommit[] = [];
  for (const [at, each] of Object.values(CASES).entries()) {
    // An earlier migration separates the commits of two cases.
    for (const sql of ["CREATE TABLE first (); INSERT INTO schema_migrations VALUES ('1')", ...each[side]]) {
      await client.query(`SET search_path = case_${at}; SELECT pg_stat_force_next_flush()`);
      const old = await readRelations();
      await client.query(`BEGIN; ${sql}`);
      const schemaChanges = (await readRelations()).flatMap(({ name, kind, relfilenode, xmin }): SchemaChange[] => {
        const was = old.find((relation) => relation.name === name);
        const action = was === undefined ? 'create' : was.relfilenode === relfilenode ? 'alter' : 'rewrite';
        return was?.xmin === xmin ? [] : [{ action, kind, name }];
      });
      const { rows: tables } = await client.query<TableCounts>(WRITTEN);
      const { rows } = await client.query<{ xid: number }>('SELECT txid_current()::int AS xid');
      await client.query('COMMIT');
      const timeUs = (commits.at(-1)?.timeUs ?? 0) + (sql.startsWith(LATER) ? 3_000_000 : 1000);
      const madeBy = sql.startsWith(MIXED) ? 'merge' : sql.startsWith(FOLLOWED) ? 'follower' : undefined;
      commits.push({ xid: rows[0]!.xid, timeUs, tables, schemaChanges, madeBy });
    }
  }
  await client.end();
  return commits;
}

async function create(name: string, template: string, sql: string) {
  await run('template1', `CREATE DATABASE ${name} TEMPLATE ${template}`);
  await run(name, sql);
  return { databases: ['db'], open: () => postgres.connect(name) };
}

/** Merges into a new copy of the target. */
async function merge(options: Partial<RowMerge>): Promise<MergeOutcome> {
  await run('template1', 'DROP DATABASE IF EXISTS merged');
  await run('template1', 'CREATE DATABASE merged TEMPLATE ours');
  const side = (name: string) => ({ databases: ['db'], open: () => postgres.connect(name) });
  const merged = {
    ...{ database: 'db', comparison: { changed: 'unknown', isBase: true }, isTargetOfBase: true },
    ...{ settled: new Map(), rules: new Map(), base: side('base'), theirs: side('theirs'), ...options },
  };
  return (await mergeDatabases(side('merged'), [merged], { isPreview: false, willCommit: () => {} }))[0]!;
}

function askedIn(conflicts: MergeOutcome['conflicts'], name: string): string {
  return conflicts
    .filter(({ schema }) => schema === `case_${Object.keys(CASES).indexOf(name)}`)
    .map(({ kind, table, column }) => `${kind} ${table}${column === undefined ? '' : `.${column}`}`)
    .sort()
    .join(', ');
}

before(async () => {
  await postgres.initdb();
  await postgres.start({ fsync: 'off', autovacuum: 'off', jit: 'off', max_locks_per_transaction: '256' });
  await run('template1', 'CREATE DATABASE base');
  const schemas = Object.values(CASES).map(
    ({ base = TABLE }, at) => `CREATE SCHEMA case_${at}; SET search_path = case_${at};
      CREATE TABLE schema_migrations (version text PRIMARY KEY); ${base}`,
  );
  await run('base', `${schemas.join(';')}; ANALYZE`);
  const commits = { theirs: await runSide('theirs'), ours: await runSide('ours') };
  const readCommits: RowMerge['readCommits'] = async (side) => ({ commits: commits[side], isComplete: true });
  withoutCommits = await merge({});
  outcome = await acceptingDoubts(
    (settled) => merge({ settled, readCommits }),
    () => true,
  );
});
after(() => postgres[Symbol.asyncDispose]());

for (const [at, [name, { asked = '', then }]] of Object.entries(CASES).entries()) {
  test(name, async () => {
    assert.deepEqual([askedIn(outcome.accepted, name), outcome.conflicts, outcome.remaining], [asked, [], 0]);
    if (then !== undefined) assert.equal(await run('merged', `TABLE case_${at}.t ORDER BY 1`), then);
  });
}

test('an undo of a conversion conflicts with a later row, and an undo of other writes does not', async () => {
  const theirs = await create(
    'earlier',
    'template0',
    `${TABLE}; CREATE TABLE schema_migrations (version text PRIMARY KEY)`,
  );
  const asked: (string | undefined)[][] = [];
  for (const [name, sql] of Object.entries({ migrated: recorded(FEW), written: FEW })) {
    const base = await create(name, 'earlier', sql);
    const ours = await create(`${name}_later`, name, INSERT);
    const undo = {
      ...{ database: 'db', comparison: { changed: 'unknown', isBase: true }, isTargetOfBase: true, isUndo: true },
      ...{ settled: new Map(), rules: new Map(), base, theirs },
    };
    const [undone] = await mergeDatabases(ours, [undo], { isPreview: false, willCommit: () => {} });
    asked.push(undone!.conflicts.map(({ column }) => column));
  }
  assert.deepEqual(asked, [['n'], []]);
});

test('a restore that discards a conversion conflicts with a later row, on either side', async () => {
  const restored = await create(
    'restored',
    'template0',
    `${TABLE}; CREATE TABLE schema_migrations (version text PRIMARY KEY)`,
  );
  const base = await create('converted', 'restored', recorded(FEW));
  const child = await create('child', 'converted', INSERT);
  for (const [theirs, ours] of [
    [child, restored],
    [restored, child],
  ] as const) {
    const merged = {
      ...{ database: 'db', comparison: { changed: 'unknown', isBase: true }, isTargetOfBase: true },
      ...{ settled: new Map(), rules: new Map(), base, theirs },
      readCommits: async () => ({ commits: [], isComplete: true }),
    };
    const [result] = await mergeDatabases(ours, [merged], { isPreview: false, willCommit: () => {} });
    assert.deepEqual(
      result!.conflicts.map(({ kind, column }) => `${kind} ${column}`),
      ['unproven n'],
    );
  }
});

test('without the commits, equal changes conflict, and a conversion is found by its last writer', () => {
  assert.deepEqual(
    ['a shared migration can seed in a savepoint', 'a conversion misses a new row, in the target'].map((name) =>
      askedIn(withoutCommits.conflicts, name),
    ),
    ['insert_exists t', 'unproven t.n'],
  );
});
