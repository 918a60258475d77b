/**
 * Tests that a branch's schema changes are merged, and that different changes to the same object are conflicts. The
 * base, source and target are three databases of a stock Postgres.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import type { MergeEnd, MergeOutcome, Resolution, RowMerge } from '../../api/row-comparison.ts';
import { mergeDatabases } from '../merge-databases.ts';

const SCHEMA = `
  CREATE TYPE mood AS ENUM ('good', 'bad');
  CREATE TYPE size AS ENUM ('small', 'big');
  CREATE TABLE customers (id int PRIMARY KEY, name text, email text, visits int DEFAULT 0, old text,
    size size DEFAULT 'big');
  CREATE TABLE orders (id serial PRIMARY KEY, customer int NOT NULL REFERENCES customers, total int);
  CREATE TABLE unused (n int);
  INSERT INTO unused VALUES (1), (2);
  CREATE VIEW names AS SELECT name FROM customers;
  CREATE FUNCTION twice(n int) RETURNS int LANGUAGE sql AS 'SELECT n * 2';
  INSERT INTO customers SELECT i, 'name ' || i, i || '@example.com', 1, 'old' FROM generate_series(1, 100) AS i;
  INSERT INTO orders (customer, total) SELECT i, i FROM generate_series(1, 50) AS i`;

let postgres: VanillaPostgres;
before(async () => {
  postgres = new VanillaPostgres(17);
  await postgres.initdb();
  await postgres.start({ fsync: 'off', shared_preload_libraries: 'pg_stat_statements' });
});
after(() => postgres[Symbol.asyncDispose]());

async function run(database: string, sql: string): Promise<Record<string, unknown>[]> {
  const client = await postgres.connect(database);
  try {
    return (await client.query(sql)).rows as Record<string, unknown>[];
  } finally {
    await client.end();
  }
}

/** Creates a base database, and a source and a target that are copies of it with their own changes. */
async function sidesOf(name: string, theirs: string, ours: string, base = SCHEMA): Promise<void> {
  await run('template1', `CREATE DATABASE ${name}_base`);
  await run(`${name}_base`, base);
  for (const [side, changes] of Object.entries({ theirs, ours })) {
    await run('template1', `CREATE DATABASE ${name}_${side} TEMPLATE ${name}_base`);
    await run(`${name}_${side}`, changes);
  }
}

type Options = Partial<RowMerge & MergeEnd>;

async function merge(name: string, { isPreview = false, ...options }: Options = {}): Promise<MergeOutcome> {
  const side = (of: string) => ({ databases: [name], open: () => postgres.connect(`${name}_${of}`) });
  const merged = {
    ...{ database: name, comparison: { changed: 'nobody knows', isBase: true }, isTargetOfBase: true },
    ...{ settled: new Map<string, Resolution>(), rules: new Map(), base: side('base'), theirs: side('theirs') },
    ...options,
  };
  return (await mergeDatabases(side('ours'), [merged], { isPreview, willCommit: () => {} }))[0]!;
}

/** Asserts that the only conflict is a doubt about `subject`, and merges again with that doubt accepted. */
async function mergeDespite(subject: string, name: string, options: Options = {}): Promise<MergeOutcome> {
  const { conflicts } = await merge(name, options);
  assert.deepEqual(
    conflicts.map(({ kind, table, column }) => [kind, table, column].filter(Boolean).join(' ')),
    [`unproven ${subject}`],
  );
  return merge(name, { ...options, settled: new Map([[conflicts[0]!.id, { take: 'theirs' }]]) });
}

const told = ({ conflicts }: MergeOutcome) =>
  conflicts.map(({ kind, table, column, message }) => [kind, table, column ?? '', message!.split('\n')[0]!]);

/** Lists each object with its definition. Columns are sorted by name. */
const OBJECTS = `
  SELECT format('%s.%s %s %s', attrelid::regclass, attname, format_type(atttypid, atttypmod), attnotnull) AS object
    FROM pg_attribute JOIN pg_class c ON c.oid = attrelid WHERE c.oid >= 16384 AND relkind IN ('r', 'v') AND attnum > 0
      AND NOT attisdropped
  UNION ALL SELECT format('%s %s', attrelid::regclass || '.' || attname, pg_get_expr(adbin, adrelid)) FROM pg_attrdef
    JOIN pg_attribute ON attrelid = adrelid AND attnum = adnum
  UNION ALL SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE oid >= 16384
  UNION ALL SELECT pg_get_indexdef(indexrelid) FROM pg_index WHERE indexrelid >= 16384
    AND indrelid::regclass::text !~ 'toast'
  UNION ALL SELECT pg_get_viewdef(oid) FROM pg_class WHERE oid >= 16384 AND relkind = 'v'
  UNION ALL SELECT pg_get_functiondef(oid) FROM pg_proc WHERE oid >= 16384
  UNION ALL SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE NOT tgisinternal
  UNION ALL SELECT enumtypid::regtype || enumlabel FROM pg_enum
  ORDER BY 1`;

test("the source's schema changes of many kinds are merged together with its rows", async () => {
  await sidesOf(
    'all_of_it',
    `ALTER TABLE customers RENAME name TO title;
     ALTER TABLE customers ADD level int NOT NULL DEFAULT 1, ADD token uuid DEFAULT gen_random_uuid(),
       ADD since timestamptz DEFAULT now(), ADD code text;
     UPDATE customers SET level = 2 WHERE id = 5;
     UPDATE customers SET code = 'c' || id;
     ALTER TABLE customers ALTER code SET NOT NULL, DROP old, ALTER visits TYPE numeric(8, 2), ADD CHECK (visits >= 0);
     ALTER TABLE orders RENAME TO purchases;
     ALTER TYPE size RENAME VALUE 'big' TO 'large';
     ALTER TYPE mood RENAME TO feeling;
     CREATE SCHEMA shop;
     CREATE TABLE shop.items (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, customer int REFERENCES customers,
       mood feeling);
     INSERT INTO shop.items (customer, mood) VALUES (5, 'good'), (6, 'bad');
     CREATE UNIQUE INDEX ON customers (email);
     CREATE VIEW busy AS SELECT title FROM customers WHERE level > 1;
     CREATE OR REPLACE FUNCTION twice(n int) RETURNS int LANGUAGE sql AS 'SELECT n + n';
     CREATE TRIGGER noted BEFORE UPDATE ON customers FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
     DROP TABLE unused`,
    `UPDATE customers SET name = 'ours', visits = 7 WHERE id = 1; ALTER TABLE customers ADD note text DEFAULT 'ours'`,
  );
  await run('all_of_it_theirs', "ALTER TYPE feeling ADD VALUE 'fine'");
  // Add an event trigger that rejects all DDL, to show that a merge does not fire event triggers.
  for (const side of ['base', 'theirs', 'ours']) {
    await run(
      `all_of_it_${side}`,
      `CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'refused'; END $$;
       CREATE EVENT TRIGGER refuse ON ddl_command_start EXECUTE FUNCTION refuse()`,
    );
  }
  await run('all_of_it_theirs', "UPDATE shop.items SET mood = 'fine' WHERE id = 1");
  assert.deepEqual(told(await mergeDespite('customers code', 'all_of_it')), []);
  assert.deepEqual(
    await run('all_of_it_ours', 'SELECT id, title, visits, level, code FROM customers WHERE id IN (1, 5) ORDER BY id'),
    [
      { id: 1, title: 'ours', visits: '7.00', level: 1, code: 'c1' },
      { id: 5, title: 'name 5', visits: '1.00', level: 2, code: 'c5' },
    ],
  );
  // Check that the target has the source's values in the columns whose default is random or depends on the clock.
  const made =
    `SELECT id, token, since, (SELECT string_agg(i::text, ' ' ORDER BY id) FROM shop.items i) ` +
    'FROM customers ORDER BY id';
  assert.deepEqual(await run('all_of_it_ours', made), await run('all_of_it_theirs', made));
  await run('all_of_it_theirs', "DROP EVENT TRIGGER refuse; ALTER TABLE customers ADD note text DEFAULT 'ours'");
  assert.deepEqual(await run('all_of_it_ours', OBJECTS), await run('all_of_it_theirs', OBJECTS));
});

test('a merge writes rows to a column that the target renamed, and advances new sequences', async () => {
  await sidesOf(
    'renamed',
    `UPDATE customers SET name = 'theirs' WHERE id = 20; CREATE TABLE tags (n serial PRIMARY KEY, tag text); ` +
      `INSERT INTO tags (tag) VALUES ('first')`,
    'ALTER TABLE customers RENAME name TO title',
  );
  assert.deepEqual(told(await merge('renamed')), []);
  assert.deepEqual(await run('renamed_ours', 'SELECT title FROM customers WHERE id = 20'), [{ title: 'theirs' }]);
  assert.deepEqual(await run('renamed_ours', "INSERT INTO tags (tag) VALUES ('second') RETURNING n"), [{ n: 2 }]);
});

test("a merge keeps the target's edits to an attribute or constraint that the source renamed", async () => {
  const base = `CREATE TYPE place AS (street text, town text); CREATE TABLE places (place place); INSERT INTO places
    VALUES ('(Main Street,Rome)');
    CREATE DOMAIN share AS numeric CONSTRAINT positive CHECK (VALUE >= 0);
    CREATE TRIGGER noted BEFORE UPDATE ON customers FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
    CREATE POLICY own ON customers USING (true); CREATE RULE quiet AS ON DELETE TO unused DO INSTEAD NOTHING`;
  await run('template1', 'CREATE DATABASE parts_base');
  await run('parts_base', `${SCHEMA}; ${base}`);
  for (const side of ['theirs', 'ours']) await run('template1', `CREATE DATABASE parts_${side} TEMPLATE parts_base`);
  await run(
    'parts_theirs',
    `ALTER TYPE place RENAME ATTRIBUTE town TO city; ALTER DOMAIN share RENAME CONSTRAINT positive TO not_negative;
     ALTER TRIGGER noted ON customers RENAME TO watched; ALTER POLICY own ON customers RENAME TO everybody;
       ALTER RULE quiet ON unused RENAME TO kept`,
  );
  await run('parts_ours', 'ALTER TABLE customers DISABLE TRIGGER noted');
  assert.deepEqual(told(await merge('parts')), []);
  const parts = `SELECT (place).city, (SELECT concat(tgname, tgenabled) FROM pg_trigger WHERE NOT tgisinternal
    AND tgrelid = 'customers'::regclass) AS trigger,
    (SELECT polname FROM pg_policy) AS policy, (SELECT conname FROM pg_constraint WHERE contypid = 'share'::regtype
      AND contype = 'c') AS constraint FROM places`;
  assert.deepEqual(await run('parts_ours', parts), [
    { city: 'Rome', trigger: 'watchedD', policy: 'everybody', constraint: 'not_negative' },
  ]);
});

test('a cherry-pick is rejected if its table or row does not exist or its key is invalid', async () => {
  await sidesOf('picked', 'CREATE TABLE tags (n int PRIMARY KEY); INSERT INTO tags VALUES (1)', '');
  const pick = (table: string, ...key: string[]) => merge('picked', { pick: [{ table, keys: [key] }] });
  assert.match(told(await pick('tags', '1'))[0]!.at(-1)!, /the table is new in the source branch/);
  await assert.rejects(pick('customers', '101'), /customers has no row with \(id\) = \["101"\]/);
  await assert.rejects(pick('customers', 'x'), /invalid key \["x"\] for table customers: invalid input syntax/);
});

test('a schema conflict shows both definitions, and taking one side resolves it', async () => {
  await sidesOf(
    'both',
    `CREATE OR REPLACE VIEW names AS SELECT name FROM customers WHERE id > 1;
     ALTER TABLE customers RENAME email TO mail;
     ALTER TABLE customers DROP old, ALTER visits TYPE bigint;
     CREATE TABLE new (n int);
     DROP TABLE unused`,
    `CREATE OR REPLACE VIEW names AS SELECT name FROM customers WHERE id > 2;
     UPDATE customers SET old = 'mine' WHERE id = 1;
     ALTER TABLE customers ALTER visits TYPE smallint;
     CREATE TABLE new (n text);
     ALTER TABLE unused ADD more int`,
  );
  const outcome = await merge('both', { isPreview: true });
  assert.deepEqual(told(outcome), [
    ['schema', 'customers', 'visits', 'column: changed in both branches (type)'],
    ['schema', 'new', 'n', 'column: created in both branches with different definitions'],
    ['schema', 'names', '', 'view: changed in both branches (def)'],
    [
      'column_missing',
      'customers',
      'old',
      'column: dropped in the source branch, but its data changed in the target branch',
    ],
    ['schema', 'unused', 'more', 'column: added in the target branch to an object that the source branch dropped'],
  ]);
  assert.deepEqual([outcome.conflicts[0]!.ours, outcome.conflicts[0]!.theirs], ['smallint', 'bigint']);
  // Resolve the conflicts for the source in two ways: each by its ID in a preview, and then all at once with `prefer`.
  // Neither may leave a conflict.
  const settled = new Map(outcome.conflicts.map(({ id }) => [id, { take: 'theirs' }] as const));
  assert.deepEqual(told(await merge('both', { settled, isPreview: true })), []);
  assert.deepEqual(told(await merge('both', { prefer: 'theirs' })), []);
  assert.deepEqual(await run('both_ours', OBJECTS), await run('both_theirs', OBJECTS));
});

test("a merge with --ours keeps the target's table or column if a drop conflicts with a write", async () => {
  await sidesOf(
    'kept',
    `ALTER TABLE customers DROP old; UPDATE customers SET email = 'x' WHERE id = 3; DROP TABLE unused; ` +
      'UPDATE orders SET total = 0 WHERE id = 1',
    `UPDATE customers SET old = 'mine' WHERE id = 1; ALTER TABLE customers DROP email; INSERT INTO unused ` +
      'VALUES (1); DROP TABLE orders',
  );
  assert.deepEqual(told(await merge('kept', { isPreview: true })), [
    ['schema', 'unused', '', 'table: dropped in the source branch, but its data changed in the target branch'],
    [
      'column_missing',
      'customers',
      'old',
      'column: dropped in the source branch, but its data changed in the target branch',
    ],
  ]);
  const before = await run('kept_ours', OBJECTS);
  assert.deepEqual(told(await merge('kept', { prefer: 'ours' })), []);
  assert.deepEqual(await run('kept_ours', OBJECTS), before);
  assert.deepEqual(await run('kept_ours', 'SELECT old FROM customers WHERE id = 1'), [{ old: 'mine' }]);
});

test("a merge reports every new source constraint that the target's rows violate", async () => {
  await sidesOf(
    'rules',
    `ALTER TABLE customers ADD phone text; UPDATE customers SET phone = id; ALTER TABLE customers ALTER phone
      SET NOT NULL;
     CREATE UNIQUE INDEX ON customers (name); ALTER TABLE customers ADD CHECK (visits < 100)`,
    `INSERT INTO customers (id, name, visits) VALUES (1000, 'name 5', 1000)`,
  );
  const before = await run('rules_ours', OBJECTS);
  assert.deepEqual((await merge('rules')).conflicts.map(({ kind, table }) => `${kind} ${table}`).sort(), [
    'check customers',
    'not_null customers',
    'unique customers',
    'unproven customers',
  ]);
  assert.deepEqual(await run('rules_ours', OBJECTS), before);
  await run('rules_ours', 'DELETE FROM customers WHERE id = 1000');
  assert.deepEqual(told(await merge('rules')), []);
  assert.deepEqual(await run('rules_ours', OBJECTS), await run('rules_theirs', OBJECTS));
});

test('a merge skips a row update that violates a constraint if the user chooses --ours', async () => {
  await sidesOf(
    'stays',
    `UPDATE customers SET email = CASE id WHEN 3 THEN 'new@example.com' WHEN 4 THEN '3@example.com'
      ELSE 'free@example.com' END WHERE id IN (3, 4, 5);
     UPDATE orders SET total = total + 1; UPDATE unused SET n = 100 WHERE n = 1`,
    `INSERT INTO customers VALUES (1000, 'new', 'new@example.com'); CREATE UNIQUE INDEX ON customers (email);
     INSERT INTO orders (customer, total) VALUES (1, 51); CREATE UNIQUE INDEX ON orders (total);
       ALTER TABLE unused ADD CHECK (n < 100)`,
  );
  // The conflict in the table `unused` remains despite `--ours`. That table has no key, so the source's update is
  // merged as a delete and an insert. Skipping only the insert, which violates the check, would lose the row.
  const { conflicts } = await merge('stays', { prefer: 'ours' });
  assert.deepEqual(
    conflicts.map(({ kind, table }) => `${kind} ${table}`),
    ['check unused'],
  );
  await run('stays_theirs', 'UPDATE unused SET n = 1 WHERE n = 100');
  const outcome = await merge('stays', { prefer: 'ours' });
  assert.deepEqual(outcome.conflicts, []);
  assert.deepEqual(
    outcome.tables.map(({ name, updated }) => [name, updated]),
    [
      ['customers', 1],
      ['orders', 0],
    ],
  );
  assert.deepEqual(await run('stays_ours', 'SELECT id, email FROM customers WHERE id IN (3, 4, 5, 1000) ORDER BY id'), [
    { id: 3, email: '3@example.com' },
    { id: 4, email: '4@example.com' },
    { id: 5, email: 'free@example.com' },
    { id: 1000, email: 'new@example.com' },
  ]);
  assert.deepEqual(await run('stays_ours', 'SELECT count(*)::int, sum(total - id)::int AS moved FROM orders'), [
    { count: 51, moved: 0 },
  ]);
});

const FOREIGN = `CREATE FOREIGN DATA WRAPPER wrapper; CREATE SERVER far FOREIGN DATA WRAPPER wrapper;
  CREATE FOREIGN TABLE remote (n int) SERVER far; CREATE USER MAPPING FOR PUBLIC SERVER far OPTIONS (user 'ann',
    password 'secret 1')`;
const OPTIONS = `SELECT umoptions AS options FROM pg_user_mapping UNION ALL SELECT srvoptions FROM pg_foreign_server
  UNION ALL SELECT ftoptions FROM pg_foreign_table UNION ALL SELECT fdwoptions FROM pg_foreign_data_wrapper ORDER BY 1`;

test('passwords of user mappings and servers are merged but never shown or logged', async () => {
  await sidesOf(
    'secrets',
    `ALTER USER MAPPING FOR PUBLIC SERVER far OPTIONS (SET password 'it''s \\ $& secret 2');
     CREATE SERVER near FOREIGN DATA WRAPPER wrapper OPTIONS (api_key 'secret 3', host '__OPTION_API_KEY__');
     CREATE USER MAPPING FOR postgres SERVER near OPTIONS (password 'secret 4')`,
    `ALTER USER MAPPING FOR PUBLIC SERVER far OPTIONS (SET password 'secret 5')`,
    FOREIGN,
  );
  await run('postgres', 'CREATE EXTENSION pg_stat_statements; SELECT pg_stat_statements_reset()');
  const refused = await merge('secrets');
  assert.deepEqual(told(refused), [['schema', 'far', 'PUBLIC', 'userMapping: changed in both branches (options)']]);
  const outcome = await merge('secrets', { settled: new Map([[refused.conflicts[0]!.id, { take: 'theirs' }]]) });
  assert.deepEqual(await run('secrets_ours', OPTIONS), await run('secrets_theirs', OPTIONS));
  const seen = await run('postgres', 'SELECT query FROM pg_stat_statements');
  assert.doesNotMatch(JSON.stringify([refused, outcome, seen]), /secret \d|__[0-9a-f]/);
  assert.match(outcome.statements.join('\n'), /SERVER "far" OPTIONS \(SET "password" '__OPTION_PASSWORD__'\)/);
});

test('a schema change is detected even if it touches only one catalog', async () => {
  await sidesOf('alone', '', '', FOREIGN);
  for (const change of [
    `ALTER USER MAPPING FOR PUBLIC SERVER far OPTIONS (SET user 'bob')`,
    `ALTER FOREIGN TABLE remote OPTIONS (table_name 'other')`,
    `ALTER FOREIGN DATA WRAPPER wrapper OPTIONS (region 'eu')`,
  ]) {
    await run('template1', 'DROP DATABASE alone_theirs');
    await run('template1', 'CREATE DATABASE alone_theirs TEMPLATE alone_base');
    await run('alone_theirs', change);
    assert.equal((await merge('alone', { isPreview: true })).statements.length, 1, change);
  }
});

const kinds = ({ conflicts }: MergeOutcome) =>
  conflicts.map(({ kind, table, column = '', sides }) => `${kind} ${table}.${column} ${sides.join()}`.trim()).sort();

const rowsOf = async (database: string, table: string): Promise<unknown> =>
  (await run(database, `SELECT string_agg(t::text, ' ' ORDER BY t::text) AS rows FROM ${table} AS t`))[0]!['rows'];

const PRICES = ['written', 'added', 'rekeyed', 'keyless', 'nulled']
  .map(
    (table) => `CREATE TABLE ${table} (id int ${table === 'keyless' ? '' : 'PRIMARY KEY'}, price numeric, name text);
      INSERT INTO ${table} VALUES (1, 1.5, 'a'), (2, 0, 'b')`,
  )
  .join('; ');
const IN_CENTS = `${['written', 'added', 'keyless'].map((table) => `ALTER TABLE ${table} ALTER price TYPE int USING price * 100`).join('; ')};
  ALTER TABLE rekeyed ALTER id TYPE bigint USING id + 1; ALTER TABLE nulled ALTER price TYPE float8 USING NULLIF(price,
    0)`;
const IN_EUROS = `UPDATE written SET price = 7 WHERE id = 2; INSERT INTO added VALUES (3, 7); DELETE FROM rekeyed
  WHERE id = 2;
  INSERT INTO keyless VALUES (3, 7); INSERT INTO nulled VALUES (3, 0)`;

for (const [name, theirs, ours, side] of [
  ['theirs', IN_CENTS, IN_EUROS, 'ours'],
  ['ours', IN_EUROS, IN_CENTS, 'theirs'],
] as const) {
  test(`a type change with USING on the "${name}" side conflicts with the other side's writes`, async () => {
    await sidesOf(`using_${name}`, theirs, ours, PRICES);
    const columns = ['added.price', 'keyless.price', 'nulled.price', 'rekeyed.id', 'written.price'];
    assert.deepEqual(
      kinds(await merge(`using_${name}`)),
      columns.map((column) => `cast ${column} ${side}`),
    );
    // Follow the conflict's hint: make the same change on the other side.
    await run(`using_${name}_${side}`, IN_CENTS);
    for (const each of ['theirs', 'ours']) await run(`using_${name}_${each}`, 'DROP TABLE keyless, rekeyed');
    // No migration records the two conversions as one change.
    const rules = new Map([['added', 'once'] as const, ['written', 'once'] as const]);
    assert.deepEqual(kinds(await merge(`using_${name}`, { rules })), []);
    assert.equal(await rowsOf(`using_${name}_ours`, 'added'), '(1,150,a) (2,0,b) (3,700,)');
  });
}

test('a column type change merges unless it has USING and the other side wrote the column', async () => {
  await sidesOf(
    'cast',
    `ALTER TABLE written ALTER price TYPE int USING price * 100; ALTER TABLE added ALTER price TYPE int;
     ALTER TABLE rekeyed ALTER id TYPE bigint; ALTER TABLE nulled ALTER name TYPE int USING ascii(name);
       INSERT INTO nulled VALUES (3, 1, 1)`,
    `UPDATE written SET name = 'x'; UPDATE added SET price = 6.9 WHERE id = 1; INSERT INTO rekeyed VALUES (3)`,
    PRICES,
  );
  assert.deepEqual(kinds(await merge('cast')), []);
  assert.deepEqual(await Promise.all(['written', 'added', 'nulled'].map((table) => rowsOf('cast_ours', table))), [
    '(1,150,x) (2,0,x)',
    '(1,7,a) (2,0,b)',
    '(1,1.5,97) (2,0,98) (3,1,1)',
  ]);
});

test('source writes to a column that the target dropped are a column_missing conflict', async () => {
  await sidesOf('missing', 'UPDATE written SET price = 7', 'ALTER TABLE written DROP price', PRICES);
  assert.deepEqual(kinds(await merge('missing')), ['column_missing written.price ours']);
});

test('repeated merges still match the objects that the target renamed earlier', async () => {
  await sidesOf(
    'later',
    'CREATE TABLE tags (id int PRIMARY KEY, gone int, tag text); ALTER TABLE tags DROP gone',
    'ALTER TABLE customers RENAME name TO title; ALTER TABLE orders RENAME TO purchases',
  );
  const { counterparts } = await merge('later');
  await run('template1', 'DROP DATABASE later_base');
  await run('template1', 'CREATE DATABASE later_base TEMPLATE later_theirs');
  await run('later_ours', 'ALTER TABLE tags RENAME tag TO label');
  await run(
    'later_theirs',
    `UPDATE customers SET name = 'theirs' WHERE id = 1; UPDATE orders SET total = 0 WHERE id = 1; ` +
      `INSERT INTO tags VALUES (1, 'new')`,
  );
  assert.deepEqual(told(await merge('later', { isTargetOfBase: false, counterparts: { ours: [counterparts!] } })), []);
  const written = 'SELECT title, total, label FROM customers JOIN purchases USING (id) JOIN tags USING (id)';
  assert.deepEqual(await run('later_ours', written), [{ title: 'theirs', total: 0, label: 'new' }]);
});

test("a table moved to another schema still gets the other side's rows in a merge", async () => {
  const move = (table: string, schema: string): string =>
    `CREATE SCHEMA ${schema} AUTHORIZATION postgres; ALTER TABLE ${table} SET SCHEMA ${schema}`;
  await sidesOf(
    'moved',
    `UPDATE orders SET total = 0 WHERE id = 1; ${move('customers', 'people')}; ${move('unused', 'attic')};
      ALTER TYPE mood SET SCHEMA people;
     ALTER TYPE people.mood ADD VALUE 'fine'`,
    `UPDATE customers SET name = 'ours' WHERE id = 1; ${move('orders', 'shop')}; ${move('unused', 'attic')}`,
  );
  assert.deepEqual(told(await merge('moved')), []);
  const written = 'SELECT name, total FROM people.customers JOIN shop.orders USING (id) WHERE id = 1';
  assert.deepEqual(await run('moved_ours', written), [{ name: 'ours', total: 0 }]);
  await run('moved_theirs', move('orders', 'shop'));
  const schemas =
    `SELECT nspname, nspowner, COALESCE(nspacl, acldefault('n', nspowner))::text ` + 'FROM pg_namespace ORDER BY 1';
  for (const all of [OBJECTS, schemas]) assert.deepEqual(await run('moved_ours', all), await run('moved_theirs', all));
});

const PARTS = `CREATE TABLE t (id int PRIMARY KEY, a text, b text) PARTITION BY RANGE (id);
  CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (10); CREATE TABLE middle PARTITION OF t FOR VALUES
    FROM (10) TO (20);
  CREATE TABLE high (id int PRIMARY KEY, a text, b text); CREATE TABLE wide PARTITION OF t FOR VALUES FROM (30) TO (40);
  INSERT INTO t VALUES (1), (11), (12), (31); INSERT INTO high VALUES (21), (22)`;
const REPARTITIONED = `ALTER TABLE t DETACH PARTITION middle; ALTER TABLE t ATTACH PARTITION high FOR VALUES
  FROM (20) TO (30);
  ALTER TABLE t DETACH PARTITION wide; ALTER TABLE t ATTACH PARTITION wide FOR VALUES FROM (30) TO (90);
  INSERT INTO t VALUES (77); UPDATE t SET a = 'a' WHERE id = 21; UPDATE middle SET a = 'a' WHERE id = 11`;
const IN_PARTITIONS = `UPDATE t SET b = 'b' WHERE id = 11; DELETE FROM t WHERE id = 12; INSERT INTO t VALUES (13), (32);
  UPDATE high SET b = 'b' WHERE id = 21; DELETE FROM high WHERE id = 22`;

for (const [name, theirs, ours] of [
  ['theirs', REPARTITIONED, IN_PARTITIONS],
  ['ours', IN_PARTITIONS, REPARTITIONED],
] as const) {
  test(`rows merge correctly after the "${name}" side attached and detached partitions`, async () => {
    await sidesOf(`partitions_${name}`, theirs, ours, PARTS);
    assert.deepEqual(told(await merge(`partitions_${name}`)), []);
    assert.equal(await rowsOf(`partitions_${name}_ours`, 't'), '(1,,) (21,a,b) (31,,) (32,,) (77,,)');
    assert.equal(await rowsOf(`partitions_${name}_ours`, 'middle'), '(11,a,b) (13,,)');
  });
}

test("merging a partition attach conflicts with a target row outside the partition's bounds", async () => {
  await sidesOf('bounds', REPARTITIONED, 'INSERT INTO high VALUES (99)', PARTS);
  assert.deepEqual(kinds(await merge('bounds')), ['check high.']);
  assert.equal(await rowsOf('bounds_ours', 't'), '(1,,) (11,,) (12,,) (31,,)');
});

test('a merge creates foreign tables and partitions, and notes that their rows are not merged', async () => {
  await sidesOf(
    'foreign',
    `CREATE FOREIGN TABLE mapped (n int OPTIONS (column_name 'other')) SERVER far;
     CREATE FOREIGN TABLE archive PARTITION OF events FOR VALUES IN (1) SERVER far`,
    '',
    `${FOREIGN}; CREATE TABLE events (n int) PARTITION BY LIST (n)`,
  );
  const outcome = await merge('foreign');
  assert.deepEqual(told(outcome), []);
  assert.deepEqual(outcome.notes, [
    'public.archive: rows of a foreign table are not merged',
    'public.mapped: rows of a foreign table are not merged',
    'public.remote: rows of a foreign table are not merged',
  ]);
  assert.equal(await rowsOf('foreign_ours', '(SELECT inhrelid::regclass FROM pg_inherits)'), '(archive)');
});

test('temporary tables are neither merged nor modified', async () => {
  await sidesOf('temporary', 'CREATE TABLE kept (n int)', '', '');
  const [theirs, ours] = await Promise.all(['theirs', 'ours'].map((side) => postgres.connect(`temporary_${side}`)));
  await theirs!.query(
    'CREATE TEMP TABLE own (id serial PRIMARY KEY); CREATE TEMP TABLE other (n int); INSERT INTO own VALUES (1)',
  );
  await ours!.query('CREATE TEMP TABLE own (id serial PRIMARY KEY); INSERT INTO own VALUES (2)');
  const { statements, tables, conflicts, notes } = await merge('temporary');
  assert.deepEqual([tables, conflicts, notes], [[], [], []]);
  assert.doesNotMatch(statements.join(), /own"|other|temp/);
  assert.deepEqual((await ours!.query('SELECT id, (SELECT count(*)::int FROM kept) FROM own')).rows, [
    { id: 2, count: 0 },
  ]);
  await Promise.all([theirs!.end(), ours!.end()]);
});

test('merging an extension with no update path between its two versions is a conflict', async () => {
  const base = "CREATE EXTENSION pg_trgm VERSION '1.5'";
  const unknown = "UPDATE pg_extension SET extversion = '0.1' WHERE extname = 'pg_trgm'";
  await sidesOf('versions', "ALTER EXTENSION pg_trgm UPDATE TO '1.6'", unknown, base);
  const { conflicts } = await merge('versions');
  assert.deepEqual(
    conflicts.map(({ kind, table, ours, theirs }) => [kind, table, ours, theirs]),
    [['schema', 'pg_trgm', '0.1', '1.6']],
  );
});

test('a merge refreshes a materialized view if the source did, or else reports it as stale', async () => {
  await sidesOf(
    'views',
    'UPDATE t SET a = 2; REFRESH MATERIALIZED VIEW CONCURRENTLY fresh; REFRESH MATERIALIZED VIEW late',
    'INSERT INTO t VALUES (2, 7)',
    `CREATE TABLE t (id int PRIMARY KEY, a int); INSERT INTO t VALUES (1, 1); CREATE VIEW between_them AS TABLE t;
     CREATE MATERIALIZED VIEW fresh AS TABLE t; CREATE UNIQUE INDEX ON fresh (id);
       CREATE MATERIALIZED VIEW stale AS TABLE between_them;
     CREATE MATERIALIZED VIEW late AS TABLE t WITH NO DATA; CREATE MATERIALIZED VIEW apart AS SELECT 1`,
  );
  assert.deepEqual((await merge('views')).notes, [
    '"public"."stale" needs a refresh: rows that it depends on have changed',
  ]);
  const rows = await Promise.all(['fresh', 'late', 'stale'].map((view) => rowsOf('views_ours', view)));
  assert.deepEqual(rows, ['(1,2) (2,7)', '(1,2) (2,7)', '(1,1)']);
});

const YOUNGER = {
  later: 'ADD c int; ALTER TABLE later ALTER c SET DEFAULT 8',
  stored: 'ADD c int DEFAULT 7; ALTER TABLE stored ALTER c SET DEFAULT 8',
  parted: 'ADD c int DEFAULT 7; ALTER TABLE parted ALTER c SET DEFAULT 8',
  rewritten:
    'ADD c int DEFAULT 7; ALTER TABLE rewritten ALTER id TYPE bigint; UPDATE rewritten SET c = NULL WHERE id = 1',
  computed:
    'ADD c int DEFAULT 7 + floor(random()); UPDATE computed SET c = NULL WHERE id = 1; DELETE FROM computed ' +
    'WHERE id = 2',
};
const OLDER = Object.keys(YOUNGER)
  .map((table) => {
    const parts = table === 'parted' ? ' PARTITION BY LIST (id); CREATE TABLE part PARTITION OF parted DEFAULT' : '';
    return `CREATE TABLE ${table} (id int PRIMARY KEY)${parts}; INSERT INTO ${table} VALUES (1), (2)`;
  })
  .join('; ');
const ADDING = Object.entries(YOUNGER)
  .map(([table, change]) => `ALTER TABLE ${table} ${change}`)
  .join('; ');
const WRITING = `${Object.keys(YOUNGER)
  .map((table) => `INSERT INTO ${table} VALUES (3)`)
  .join('; ')}; DELETE FROM rewritten WHERE id = 2`;

for (const [name, theirs, ours] of [
  ['theirs', ADDING, WRITING],
  ['ours', WRITING, ADDING],
] as const) {
  test(`in a merge, columns added by "${name}" get their initial value in the other side's rows`, async () => {
    await sidesOf(`added_${name}`, theirs, ours, OLDER);
    assert.deepEqual(told(await merge(`added_${name}`)), []);
    assert.deepEqual(await Promise.all(Object.keys(YOUNGER).map((table) => rowsOf(`added_${name}_ours`, table))), [
      ...['(1,) (2,) (3,)', '(1,7) (2,7) (3,7)', '(1,7) (2,7) (3,7)'],
      ...['(1,) (3,7)', '(1,) (3,7)'],
    ]);
  });
}

test("after a merge, old rows keep a new column's original default, even if it changed later", async () => {
  const adding = (table: string, type = 'int', also = 'DROP DEFAULT'): string =>
    `ALTER TABLE ${table} ADD c ${type} DEFAULT 5; ALTER TABLE ${table} ALTER c ${also}`;
  const changes = {
    plain: adding('plain'),
    required: adding('required', 'int NOT NULL'),
    vacuumed: adding('vacuumed', 'int NOT NULL'),
    parted: `${adding('parted', 'int NOT NULL')}; CREATE TABLE third PARTITION OF parted FOR VALUES IN (9)`,
    inherited: adding('inherited'),
    numbered: adding('numbered', 'int NOT NULL', 'DROP DEFAULT, ALTER c ADD GENERATED BY DEFAULT AS IDENTITY'),
    typed: 'CREATE DOMAIN five AS int DEFAULT 5; ALTER TABLE typed ADD c five; ALTER DOMAIN five SET DEFAULT 6',
    later: 'CREATE DOMAIN six AS int; ALTER TABLE later ADD c six; ALTER DOMAIN six SET DEFAULT 6',
  };
  const tables = Object.keys(changes);
  const parts =
    ' PARTITION BY LIST (id); CREATE TABLE first PARTITION OF parted FOR VALUES IN (1); CREATE TABLE second ' +
    'PARTITION OF parted FOR VALUES IN (2, 3)';
  const base = tables.map(
    (table) =>
      `CREATE TABLE ${table} (id int PRIMARY KEY)${table === 'parted' ? parts : ''}; INSERT INTO ${table} ` +
      'VALUES (1), (2)',
  );
  await sidesOf(
    'dropped_default',
    Object.values(changes).join('; '),
    'INSERT INTO plain VALUES (3); INSERT INTO required VALUES (3); INSERT INTO parted VALUES (3)',
    `${base.join('; ')}; CREATE TABLE heir () INHERITS (inherited); INSERT INTO heir VALUES (3)`,
  );
  await run('dropped_default_theirs', 'VACUUM FULL vacuumed, first');
  assert.deepEqual(told(await merge('dropped_default')), []);
  const [three, two] = ['(1,5) (2,5) (3,5)', '(1,5) (2,5)'];
  assert.deepEqual(await Promise.all(tables.map((table) => rowsOf('dropped_default_ours', table))), [
    ...[three, three, two, three, three, two, two, '(1,) (2,)'],
  ]);
  assert.deepEqual(await run('dropped_default_ours', OBJECTS), await run('dropped_default_theirs', OBJECTS));
});

test("merging a row's deletion conflicts with a target write to a newly added column", async () => {
  const ours = 'ALTER TABLE written ADD c int DEFAULT 1; UPDATE written SET c = 2 WHERE id = 2';
  await sidesOf('younger', 'DELETE FROM written', ours, PRICES);
  assert.deepEqual(kinds(await merge('younger')), ['delete_update written. ours,theirs']);
});

test('resolving an insert conflict with --theirs keeps a column that only the target has', async () => {
  await sidesOf(
    'own',
    "INSERT INTO t VALUES (7, 'theirs')",
    "ALTER TABLE t ADD credit int DEFAULT 100; INSERT INTO t VALUES (7, 'ours', 40)",
    'CREATE TABLE t (id int PRIMARY KEY, a text)',
  );
  const [conflict] = (await merge('own')).conflicts;
  assert.deepEqual([conflict?.kind, conflict?.theirs], ['insert_exists', '{"id":"7","a":"theirs"}']);
  assert.deepEqual(told(await merge('own', { prefer: 'theirs' })), []);
  assert.equal(await rowsOf('own_ours', 't'), '(7,theirs,40)');
});

test('a merge recognizes a renamed partitioned table as the same table', async () => {
  await sidesOf(
    'root',
    'ALTER TABLE t RENAME TO events',
    "ALTER TABLE t RENAME a TO c; UPDATE t SET c = 'c' WHERE id = 1",
    PARTS,
  );
  assert.deepEqual((await merge('root')).statements, ['ALTER TABLE t RENAME TO events']);
});

test("a keyless table's rows are not merged twice, even if the target dropped a column", async () => {
  await sidesOf(
    'once',
    'INSERT INTO keyless VALUES (3)',
    'INSERT INTO keyless VALUES (3); ALTER TABLE keyless DROP name',
    PRICES,
  );
  assert.deepEqual(told(await mergeDespite('keyless', 'once', { hasPartlyCome: true })), []);
  assert.equal(await rowsOf('once_ours', 'keyless'), '(1,1.5) (2,0) (3,)');
});
