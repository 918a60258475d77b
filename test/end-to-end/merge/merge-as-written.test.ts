/**
 * Tests that user input has the same meaning in a merge as in the user's own session: functions, conditions, times,
 * numbers and names.
 */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import type { MergeAnswer } from '../../../src/api/v2/merges.ts';
import { MergedBranches } from './merged-branches.ts';
import { TestPlatform } from '../../harness/platform.ts';

let platform: TestPlatform;
let branches: MergedBranches;
before(async () => {
  platform = await TestPlatform.start();
  branches = await MergedBranches.of(platform);
  await platform.psql(
    `CREATE SCHEMA extensions; CREATE EXTENSION citext SCHEMA extensions; CREATE EXTENSION unaccent SCHEMA extensions;
     ALTER DATABASE stratadb SET TimeZone = 'Europe/Berlin'; ALTER ROLE stratadb_owner SET search_path = "$user",
       public, extensions`,
  );
});
after(() => platform.destroy());

async function sides(name: string, base: string, theirs: string, ours = ''): Promise<void> {
  await branches.run('main', base);
  await branches.create(name);
  await branches.run(name, theirs);
  if (ours !== '') await branches.run('main', ours);
}

async function refusal(source: string, options: Parameters<MergedBranches['ask']>[1]): Promise<string> {
  const { status, body } = await branches.ask(source, options);
  return `${status} ${(body as { message: string }).message}`;
}

test("a merge runs functions with the table owner's search path, and errors name the table", async () => {
  await sides(
    'path',
    `CREATE FUNCTION slug(text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN unaccent($1); END';
     CREATE TABLE posts (id int PRIMARY KEY, title text, slug text GENERATED ALWAYS AS (slug(title)) STORED);
       INSERT INTO posts VALUES (1, 'a');
     CREATE TABLE lines (title text); CREATE TABLE gone (title text); INSERT INTO lines VALUES ('x');
     CREATE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
       IF OLD.title = 'kept' THEN RAISE 'it is kept'; END IF; INSERT INTO gone VALUES (OLD.title); RETURN OLD; END $$;
     CREATE TRIGGER noted AFTER DELETE ON lines FOR EACH ROW EXECUTE FUNCTION noted()`,
    `UPDATE posts SET title = 'à'; INSERT INTO posts VALUES (2, 'é'); ` +
      `ALTER TABLE posts ADD CHECK (slug(title) <> ''); TRUNCATE lines`,
    `ALTER TABLE lines ENABLE ALWAYS TRIGGER noted`,
  );
  assert.deepEqual((await branches.mergeAccepting('path')).conflicts, []);
  assert.equal(await branches.run('main', 'SELECT slug FROM posts ORDER BY id; TABLE gone'), 'a\ne\nx');
  await sides('refusing', `INSERT INTO lines VALUES ('kept')`, 'TRUNCATE lines');
  assert.match(await refusal('refusing', {}), /^409 Postgres rejected the rows of public.lines.*it is kept.*noted\(\)/);
});

test('a cherry-pick condition selects the same rows as it does in psql', async () => {
  await sides(
    'picked',
    `CREATE TABLE "User" (id int PRIMARY KEY, email citext, seen timestamptz, n int); CREATE TABLE staff (id int);
      INSERT INTO staff VALUES (1), (2), (3);
     INSERT INTO "User" SELECT i, CASE i WHEN 1 THEN 'Ann@x' ELSE 'b' END, CASE i WHEN 3 THEN '2020-01-01'
       ELSE '2020-01-02 00:30' END::timestamptz, 0 FROM generate_series(1, 4) AS i`,
    'UPDATE "User" SET n = 1',
  );
  const where = `email <> 'ann@x' AND seen >= '2020-01-02' AND id IN (SELECT id FROM staff)`;
  await branches.merge('picked', { cherry_pick: [{ table: '"User"', where }] });
  assert.equal(await branches.run('main', 'SELECT id FROM "User" WHERE n = 1'), '2');
  assert.match(
    await refusal('picked', { cherry_pick: [{ table: 'User', where: ' ' }] }),
    /^400 the condition is empty/,
  );
});

test("a cherry-pick's WHERE condition does not use operators that the table's owner defined", async () => {
  await sides(
    'tenant',
    `CREATE ROLE tenant; GRANT tenant TO current_user; CREATE SCHEMA tenant AUTHORIZATION tenant; ALTER ROLE tenant
      SET search_path = tenant;
     SET ROLE tenant; CREATE TABLE tenant.notes (id varchar PRIMARY KEY);
     CREATE FUNCTION tenant.same(varchar, varchar) RETURNS bool
       LANGUAGE plpgsql AS $$ BEGIN RAISE 'run by %', current_user; END $$;
     CREATE OPERATOR tenant.= (LEFTARG = varchar, RIGHTARG = varchar, FUNCTION = tenant.same)`,
    `INSERT INTO tenant.notes VALUES ('a'), ('b')`,
  );
  await branches.merge('tenant', { cherry_pick: [{ table: 'notes', where: `id = 'a'` }] });
  assert.equal(await branches.run('main', 'TABLE tenant.notes'), 'a');
});

interface Case {
  readonly name: string;
  readonly sides: readonly [base: string, theirs: string, ours?: string];
}

/** Makes the changes of all cases in one branch and in `main`, and merges them at once. */
async function mergeTogether(name: string, cases: readonly Case[]): Promise<void> {
  const sqlOf = (side: number): string => cases.map((each) => each.sides[side] ?? '').join('; ');
  await sides(name, sqlOf(0), sqlOf(1), sqlOf(2));
  assert.deepEqual((await branches.merge(name)).conflicts, []);
}

const BOTH =
  'ALTER TABLE alike ALTER n TYPE bigint; CREATE TABLE twice (id int PRIMARY KEY); ' + `CREATE TYPE size AS ENUM ('s')`;

const MERGED: readonly (Case & { readonly check: () => Promise<void> })[] = [
  {
    name: "casts, checks and views in a merge use the database's time zone",
    sides: [
      `CREATE TABLE events (id int PRIMARY KEY, at timestamp); INSERT INTO events VALUES (1, '2020-01-02 00:30')`,
      `ALTER TABLE events ALTER at TYPE timestamptz, ADD CHECK (at::date >= '2020-01-02'); ` +
        'CREATE MATERIALIZED VIEW days AS SELECT DISTINCT at::date FROM events',
      `INSERT INTO events VALUES (2, '2020-01-02 00:30')`,
    ],
    check: async () => {
      assert.equal(
        await branches.run('main', 'SELECT DISTINCT at FROM events; TABLE days'),
        '2020-01-02 00:30:00+01\n2020-01-02',
      );
    },
  },
  {
    name: 'a merge applies OWNED BY when either the sequence or its table is new',
    sides: [
      'CREATE TABLE tickets (id int PRIMARY KEY); CREATE SEQUENCE loose',
      `CREATE SEQUENCE numbers OWNED BY tickets.id; ALTER TABLE tickets ALTER id SET DEFAULT nextval('numbers');
      INSERT INTO tickets DEFAULT VALUES;
     CREATE TABLE fresh (id int); ALTER SEQUENCE loose OWNED BY fresh.id`,
    ],
    check: async () => {
      const sees =
        `SELECT pg_get_serial_sequence('tickets', 'id'), pg_get_serial_sequence('fresh', 'id'), ` +
        `nextval('numbers') > 1`;
      assert.equal(await branches.run('main', sees), 'public.numbers|public.loose|t');
    },
  },
  {
    name: 'a merge applies DETACH PARTITION and a change from serial to identity without data loss',
    sides: [
      `CREATE TABLE parts (id int PRIMARY KEY, a text) PARTITION BY LIST (id); CREATE TABLE part
      PARTITION OF parts DEFAULT; INSERT INTO parts VALUES (1, 'a');
     CREATE TABLE widened (id serial PRIMARY KEY); INSERT INTO widened DEFAULT VALUES`,
      `ALTER TABLE parts DETACH PARTITION part; ALTER TABLE parts RENAME a TO b;
     ALTER TABLE widened ALTER id DROP DEFAULT, ALTER id TYPE bigint; DROP SEQUENCE widened_id_seq;
       ALTER TABLE widened ALTER id ADD GENERATED ALWAYS AS IDENTITY (START 2)`,
      `INSERT INTO parts VALUES (2, 'ours')`,
    ],
    check: async () => {
      assert.equal(
        await branches.run(
          'main',
          'SELECT a FROM part ORDER BY id; INSERT INTO widened DEFAULT VALUES; SELECT count(*) FROM widened',
        ),
        'a\nours\n2',
      );
    },
  },
  {
    name: 'a merge changes the owner and statistics target of a table with a serial column',
    sides: [
      'CREATE TABLE given (id serial PRIMARY KEY); CREATE ROLE taker; GRANT taker TO current_user; ' +
        'GRANT ALL ON SCHEMA public TO taker',
      'ALTER TABLE given ALTER id SET STATISTICS 500, OWNER TO taker',
    ],
    check: async () => {
      const sees =
        'SELECT relowner::regrole, attstattarget FROM pg_class c JOIN pg_attribute ON attrelid = c.oid ' +
        `WHERE relname = 'given' AND attnum = 1`;
      assert.equal(await branches.run('main', sees), 'taker|500');
    },
  },
  {
    name: 'a merge applies collation changes, and a new table grant leaves column grants intact',
    sides: [
      `CREATE TABLE words (a text, b varchar(5) COLLATE "POSIX"); INSERT INTO words VALUES ('a', 'b'); ` +
        'GRANT UPDATE (a) ON words TO PUBLIC',
      'ALTER TABLE words ALTER a TYPE text COLLATE "C", ALTER b TYPE text COLLATE "POSIX"; ' +
        'GRANT SELECT ON words TO PUBLIC',
    ],
    check: async () => {
      const shown =
        `SELECT collation for (a), collation for (b), has_column_privilege('public', 'words', 'a', ` +
        `'UPDATE') FROM words`;
      assert.equal(await branches.run('main', shown), '"C"|"POSIX"|t');
    },
  },
  {
    name: 'enum labels, tables and type changes that both sides made merge without conflict',
    sides: [
      `CREATE TYPE mood AS ENUM ('a', 'z'); CREATE TABLE alike (id int PRIMARY KEY, n int); INSERT INTO alike ` +
        'SELECT i, i FROM generate_series(1, 3) i',
      `${BOTH}; ALTER TYPE mood ADD VALUE 'b' BEFORE 'z'; ALTER TYPE mood ADD VALUE 'theirs';
      ALTER TYPE size ADD VALUE 'm';
     UPDATE alike SET n = 10 WHERE id = 1; INSERT INTO twice VALUES (1)`,
      `${BOTH}; ALTER TYPE mood ADD VALUE 'ours'; UPDATE alike SET n = 20 WHERE id = 2; ` +
        'ALTER TABLE twice ADD n int NOT NULL DEFAULT 4; ALTER TABLE twice ALTER n DROP DEFAULT',
    ],
    check: async () => {
      const shown = 'SELECT enum_range(NULL::mood), enum_range(NULL::size), (SELECT sum(n) FROM alike), n FROM twice';
      assert.equal(await branches.run('main', shown), '{a,b,z,ours,theirs}|{s,m}|33|4');
    },
  },
  {
    name: 'a merge applies swapped unique values in a table that a foreign key references',
    sides: [
      `CREATE TABLE seats (id int PRIMARY KEY, place int UNIQUE); CREATE TABLE sitting (seat int REFERENCES seats);
       INSERT INTO seats VALUES (1, 1), (2, 2); INSERT INTO sitting VALUES (1)`,
      'UPDATE seats SET place = -place; UPDATE seats SET place = 3 + place',
    ],
    check: async () => assert.equal(await branches.run('main', 'SELECT * FROM seats ORDER BY id'), '1|2\n2|1'),
  },
];

describe('schema changes merge with the privileges and settings of a branch', () => {
  before(() => mergeTogether('together', MERGED));

  for (const { name, check } of MERGED) test(name, check);
});

interface UndoneCase extends Case {
  readonly merged: readonly [query: string, rows: string];
  /** What the target runs between the merge and its undo. */
  readonly later?: string;
  readonly undone: readonly [query: string, rows: string];
}

const UNDONE: readonly UndoneCase[] = [
  {
    name: "a recreated column gets its new values, and an undo restores a dropped column's values",
    sides: [
      `CREATE TABLE again (id int PRIMARY KEY, a text); INSERT INTO again VALUES (1, 'old'); ` +
        'CREATE TABLE less AS TABLE again; ALTER TABLE less ADD PRIMARY KEY (id)',
      `ALTER TABLE again DROP a, ADD a text DEFAULT 'new'; ALTER TABLE less DROP a`,
    ],
    merged: ['TABLE again; TABLE less', '1|new\n1'],
    undone: ['TABLE again; TABLE less', '1|old\n1|old'],
  },
  {
    name: 'a merge handles replaced and swapped column names, and a table replaced by its copy',
    sides: [
      `CREATE TABLE sums (id int PRIMARY KEY, total int, total_new bigint, l text, r text);
      INSERT INTO sums VALUES (1, 1, 1, 'l', 'r');
     CREATE TABLE copied (id int PRIMARY KEY, n int); INSERT INTO copied VALUES (1, 1), (2, 2)`,
      `ALTER TABLE sums DROP total; ALTER TABLE sums RENAME total_new TO total;
     ALTER TABLE sums RENAME l TO x; ALTER TABLE sums RENAME r TO l; ALTER TABLE sums RENAME x TO r;
     CREATE TABLE copy (LIKE copied INCLUDING ALL); INSERT INTO copy SELECT * FROM copied WHERE id = 2;
       DROP TABLE copied; ALTER TABLE copy RENAME TO copied`,
      `UPDATE sums SET total_new = 7, l = 'left'; INSERT INTO copied VALUES (3, 3)`,
    ],
    merged: ['SELECT total, l, r FROM sums; SELECT id FROM copied ORDER BY id', '7|r|left\n2\n3'],
    undone: ['SELECT total, total_new, l FROM sums', '1|7|left'],
  },
  {
    name: 'rows inserted or deleted after a merge do not prevent undoing its column changes',
    sides: [
      'CREATE TABLE defaults (id int PRIMARY KEY, n int NOT NULL DEFAULT 5, at timestamptz NOT NULL DEFAULT now()); ' +
        `INSERT INTO defaults VALUES (1, 1, '2020-01-01'), (2, 2, now())`,
      'ALTER TABLE defaults DROP n, DROP at, ADD added int DEFAULT 3',
    ],
    merged: ['SELECT id, added FROM defaults ORDER BY id', '1|3\n2|3'],
    later: 'INSERT INTO defaults VALUES (3); DELETE FROM defaults WHERE id = 2',
    undone: [`SELECT id, n, at < '2021-01-01' FROM defaults ORDER BY id`, '1|1|t\n3|5|f'],
  },
];

describe('changes to columns merge, and can be undone', () => {
  const rowsAfterMerge: string[] = [];
  before(async () => {
    await mergeTogether('undone', UNDONE);
    for (const { merged } of UNDONE) rowsAfterMerge.push(await branches.run('main', merged[0]));
    await branches.run('main', UNDONE.map(({ later = '' }) => later).join('; '));
    assert.deepEqual((await branches.merge('undone', { undo: true })).conflicts, []);
  });

  for (const [at, { name, merged, undone }] of UNDONE.entries()) {
    test(name, async () => {
      assert.equal(rowsAfterMerge[at], merged[1]);
      assert.equal(await branches.run('main', undone[0]), undone[1]);
    });
  }
});

test('the sum rule does not count a cherry-picked increment again after a time zone change', async () => {
  await sides(
    'zones',
    `CREATE TABLE hours (at timestamptz PRIMARY KEY, n int); INSERT INTO hours VALUES ('2020-01-01', 10)`,
    'UPDATE hours SET n = n + 1',
    'UPDATE hours SET n = n + 5',
  );
  const rules = { 'hours.n': 'sum' } as const;
  await branches.merge('zones', { cherry_pick: [{ table: 'hours' }], rules });
  assert.deepEqual((await branches.merge('zones', { preview: true, rules })).conflicts, []);
  await branches.run('main', `ALTER DATABASE stratadb SET TimeZone = 'Asia/Tokyo'`);
  assert.match(
    (await branches.merge('zones', { rules })).conflicts[0]!.message!,
    /cannot apply the sum rule because another merge/,
  );
  assert.equal(await branches.run('main', 'SELECT n FROM hours'), '16');
});

test('a conflict is resolved with the exact value given, and an invalid value is rejected', async () => {
  await sides(
    'values',
    'CREATE TABLE amounts (id bigint PRIMARY KEY, big bigint, exact numeric, doc jsonb); INSERT INTO amounts ' +
      `VALUES (9007199254740993, 0, 0, '0')`,
    `UPDATE amounts SET big = 1, exact = 1, doc = '1'`,
    `UPDATE amounts SET big = 2, exact = 2, doc = '2'`,
  );
  const pick = ['branches', 'cherry-pick', 'values', '--table', 'amounts', '--key', '[9007199254740993]'];
  const refused = await platform.cli([...pick, '-o', 'json']).then(
    () => assert.fail('it was merged'),
    (error: { stdout: string }) => JSON.parse(error.stdout) as MergeAnswer,
  );
  const [big, exact, doc] = refused.conflicts.map(({ id }) => id);
  await assert.rejects(
    platform.cli([...pick, '--preview', '--resolve', `${big}="abc"`]),
    new RegExp(`conflict ${big} was resolved with "abc", which is not a valid bigint for amounts.big`),
  );
  const values = [
    `${big}=9007199254740993`,
    `${exact}=1234567890.12345678901230`,
    `${doc}={"a": [1.10]}`,
    '0000000000=ours',
  ];
  const { stdout } = await platform.cli([...pick, ...values.flatMap((each) => ['--resolve', each])]);
  assert.deepEqual(stdout.match(/conflict \w+ was not found/g), ['conflict 0000000000 was not found']);
  assert.equal(
    await branches.run('main', 'SELECT big, exact, doc FROM amounts'),
    '9007199254740993|1234567890.12345678901230|{"a": [1.10]}',
  );
});

test('a merge rule that matches no column is rejected, and names can be quoted as in SQL', async () => {
  await sides(
    'rules',
    'CREATE TABLE likes (id int PRIMARY KEY, "likeCount" int); INSERT INTO likes VALUES (1, 10)',
    'UPDATE likes SET "likeCount" = 11',
    'UPDATE likes SET "likeCount" = 15',
  );
  for (const [name, rule] of [
    ['likes.likecount', 'sum'],
    ['like.likeCount', 'sum'],
    ['likes.id', 'once'],
  ] as const) {
    const told = await refusal('rules', { prefer: 'theirs', rules: { [name]: rule } });
    assert(told.startsWith(`400 rule "${name}=${rule}" matches no `), told);
  }
  await branches.merge('rules', { rules: { 'likes."likeCount"': 'sum' } });
  assert.equal(await branches.run('main', 'SELECT "likeCount" FROM likes'), '16');
});

test('a merge request with an unknown or misplaced field is rejected', async () => {
  await sides('asked', 'CREATE TABLE asked (a int)', 'INSERT INTO asked VALUES (1)');
  assert.match(await refusal('asked', { dry_run: true } as object), /^400 .*dry_run/);
  const misplaced = await branches.ask('asked', {}, { preview: true });
  assert.match(`${misplaced.status} ${JSON.stringify(misplaced.body)}`, /^400 .*preview/);
  assert.equal(await branches.run('main', 'TABLE asked'), '');
});

test("undoing a merge that dropped a composite type's attribute reports a conflict", async () => {
  await sides(
    'attribute',
    'CREATE TYPE spot AS (x int, y int); CREATE TABLE spots (id int PRIMARY KEY, at spot); INSERT INTO spots ' +
      'VALUES (1, (1, 2))',
    'ALTER TYPE spot DROP ATTRIBUTE y',
  );
  assert.deepEqual((await branches.merge('attribute')).conflicts, []);
  const { conflicts } = await branches.merge('attribute', { undo: true });
  assert.match(
    conflicts.map(({ message }) => message).join(),
    /^attribute public.spot.y would be recreated without its values/,
  );
});

test('replacing a column with a converted copy is a merge conflict; DROP EXPRESSION is not', async () => {
  await sides(
    'converted',
    'CREATE TABLE prices (id int PRIMARY KEY, price int, twice int GENERATED ALWAYS AS (2 * id) STORED); ' +
      'INSERT INTO prices VALUES (1, 150)',
    `INSERT INTO prices VALUES (2, 40)`,
    `ALTER TABLE prices ADD euros numeric, ALTER twice DROP EXPRESSION; UPDATE prices SET euros = price / 100.0;
     ALTER TABLE prices DROP price; ALTER TABLE prices RENAME euros TO price`,
  );
  assert.deepEqual(
    (await branches.merge('converted')).conflicts.map(({ kind, column }) => [kind, column]),
    [['cast', 'price']],
  );
  await branches.merge('converted', { prefer: 'theirs' });
  assert.equal(await branches.run('main', 'SELECT price, twice FROM prices WHERE id = 2'), '40|4');
});

test('a merge conflicts if both sides add a column, and one renames it over an old column', async () => {
  const expand = 'ALTER TABLE expanded ADD wide text; UPDATE expanded SET wide = upper(word)';
  await sides(
    'expanded',
    `CREATE TABLE expanded (id int PRIMARY KEY, word text); INSERT INTO expanded VALUES (1, 'a')`,
    `${expand}; ALTER TABLE expanded DROP word; ALTER TABLE expanded RENAME wide TO word`,
    expand,
  );
  assert.match(
    (await branches.merge('expanded')).conflicts[0]!.message!,
    /replaced this column in the source branch, and the target branch added wide/,
  );
});

test('a merge preview lists the rows to write and the conflicts that are already resolved', async () => {
  await sides(
    'listed',
    `CREATE TABLE stock (id int PRIMARY KEY, name text, count int); CREATE TABLE moves (n int); INSERT INTO moves
      VALUES (1);
     INSERT INTO stock SELECT i, 'old', 0 FROM generate_series(1, 5) AS i`,
    `UPDATE stock SET name = 'theirs' WHERE id <= 3; UPDATE stock SET count = 1 WHERE id = 4; DELETE FROM stock
      WHERE id = 5;
     INSERT INTO stock VALUES (6, repeat('x', 2000), NULL); UPDATE moves SET n = 2`,
    `UPDATE stock SET name = 'ours' WHERE id <= 2; UPDATE stock SET count = 1 WHERE id = 4`,
  );
  const options = { preview: true, rules: { 'stock.count': 'sum' } } as const;
  const [first] = (await branches.merge('listed', options)).conflicts;
  await branches.merge('listed', { ...options, resolve: { [first!.id]: { value: 'agreed' } } });
  const preview = await branches.merge('listed', { ...options, prefer: 'ours', rows: 10 });
  assert.deepEqual(
    preview.resolved_conflicts?.map((each) => [each.key, each.resolution, each.by_prefer]),
    [
      [{ id: '1' }, { value: 'agreed' }, false],
      [{ id: '2' }, { take: 'ours' }, true],
    ],
  );
  const rowsOf = ({ tables }: MergeAnswer, table: string) => tables.find(({ name }) => name === table)!.rows!;
  assert.deepEqual(
    new Set(rowsOf(preview, 'stock')),
    new Set([
      { change: 'update', before: { id: '1', name: 'ours' }, after: { id: '1', name: 'agreed' } },
      { change: 'update', before: { id: '3', name: 'old' }, after: { id: '3', name: 'theirs' } },
      { change: 'update', before: { id: '4', count: '1' }, after: { id: '4' } },
      { change: 'delete', before: { id: '5', name: 'old', count: '0' } },
      { change: 'insert', after: { id: '6', name: `${'x'.repeat(1000)}…`, count: null } },
    ]),
  );
  assert.deepEqual(rowsOf(preview, 'moves'), [
    { change: 'delete', before: { n: '1' } },
    { change: 'insert', after: { n: '2' } },
  ]);
  assert.equal(rowsOf(await branches.merge('listed', { ...options, rows: 2 }), 'stock').length, 2);
});
