/** Copies and refreshes the schemas and values with which the users of other masking tools have reported failures. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { MaskedCopy, ShortRules } from '../../test/harness/masks/masked-copies.ts';

const ROW_BYTES = 4_000_000;
process.env.STRATA_TEST_ROW_BYTES = String(ROW_BYTES);
const { rulesOf, Servers } = await import('../../test/harness/masks/masked-copies.ts');

/** All cases share one database, so their tables need different names. */
interface Case {
  readonly name: string;
  readonly schema: string;
  readonly rules: ShortRules;
  readonly change: string;
  /** A condition that must hold in the masked copy after the change. */
  readonly holds: string;
}

const sql = (expression: string) => ({ kind: 'sql', expression }) as const;
const PASSWORD = { kind: 'password', value: 'development' } as const;

const CASES: readonly Case[] = [
  {
    name: 'pgcrypto accepts the development password, also in a unique column by which a refresh finds rows',
    schema: `CREATE EXTENSION pgcrypto; CREATE TABLE logins (hash char(60) NOT NULL UNIQUE, raw bytea, n int);
      INSERT INTO logins SELECT hash, convert_to(hash, 'UTF8'), n
        FROM (SELECT crypt('zqxj', gen_salt('bf', 4)) AS hash, n FROM generate_series(1, 5) AS n) AS each`,
    rules: { logins: { hash: PASSWORD, raw: PASSWORD, n: 'keep' } },
    change: `DELETE FROM logins WHERE n = 1; UPDATE logins SET hash = 'zqxj' || n WHERE n IN (2, 3)`,
    holds: `(SELECT (count(*), count(*) FILTER (WHERE hash LIKE '!%')) = (4, 2) FROM logins)
      AND (SELECT bool_and(crypt('development', hash) = hash AND crypt('development', text) = text)
        FROM logins, convert_from(raw, 'UTF8') AS text WHERE n > 3)`,
  },
  {
    name: 'a masked partition key moves rows to other partitions',
    schema: `CREATE TABLE sales (id serial, day date NOT NULL, PRIMARY KEY (id, day)) PARTITION BY RANGE (day);
      CREATE TABLE january PARTITION OF sales FOR VALUES FROM ('2023-01-01') TO ('2023-02-01');
      CREATE TABLE others PARTITION OF sales DEFAULT;
      INSERT INTO sales (day) SELECT date '2023-01-01' + n FROM generate_series(0, 59) AS n`,
    rules: { sales: { id: 'keep', day: { kind: 'shift', days: 30 } } },
    change: `UPDATE sales SET day = day + 20 WHERE id % 2 = 0`,
    holds: `(SELECT count(*) FROM sales) = 60`,
  },
  {
    name: 'identity and generated columns, also after a dropped column and with a renamed sequence',
    schema: `CREATE TABLE people (gone int, id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
        label text GENERATED ALWAYS AS (id::text || name) STORED, name text);
      ALTER TABLE people DROP gone; ALTER SEQUENCE people_id_seq RENAME TO "Numbers";
      INSERT INTO people (name) VALUES ('zqxj')`,
    rules: { people: { id: 'keep', name: 'first_name' } },
    change: `INSERT INTO people (name) VALUES ('zqxj')`,
    holds: `(SELECT bool_and(label = id || name AND name <> 'zqxj') FROM people) AND nextval('"Numbers"') = 3`,
  },
  {
    name: 'a malformed e-mail address gets a valid one, and NULL stays NULL',
    schema: `CREATE TABLE users (email varchar(40) UNIQUE, name text);
      INSERT INTO users VALUES ('not-an-email', NULL), ('@', 'Ann'), (E'a\\tb\\n@c', NULL), (NULL, 'Bob')`,
    rules: { users: { email: 'email', name: 'name' } },
    change: `UPDATE users SET email = 'ännä' WHERE email = '@'`,
    holds: `(SELECT (count(*) FILTER (WHERE email ~ '^[a-z0-9.]+@example\\.com$'), count(name)) = (3, 2) FROM users)`,
  },
  {
    name: 'digits in a text column keep their leading zeros and their length',
    schema: `CREATE TABLE products (kept varchar(14), hashed varchar(14));
      INSERT INTO products SELECT lpad(n::text, 14, '0'), lpad(n::text, 14, '0') FROM generate_series(1, 50) AS n`,
    rules: { products: { kept: 'keep', hashed: 'hash' } },
    change: `DELETE FROM products WHERE kept LIKE '%7'`,
    holds: `(SELECT count(*) FROM products WHERE kept ~ '^0{12}\\d\\d$' AND hashed ~ '^\\d{14}$') = 45`,
  },
  {
    name: 'infinite timestamps and numbers, and unbounded ranges',
    schema: `CREATE TABLE extremes (at timestamp, during tstzrange, amount numeric, ratio float8);
      INSERT INTO extremes VALUES ('-infinity', '(,)', 'NaN', '-Infinity'), ('infinity', 'empty', 0, 1.7e308),
        ('0001-01-01', '[2020-01-01,)', 1e-30, 5e-324)`,
    rules: { extremes: { at: { kind: 'shift', days: 30 }, during: 'keep', amount: 'hash', ratio: 'hash' } },
    change: `UPDATE extremes SET amount = amount + 1`,
    holds: `(SELECT count(*) FROM extremes WHERE NOT isfinite(at) AND (isempty(during) OR lower_inf(during))) = 2`,
  },
  {
    name: 'citext, hstore and tsvector columns',
    schema: `CREATE EXTENSION citext; CREATE EXTENSION hstore;
      CREATE TABLE contacts (email citext PRIMARY KEY, facts hstore, words tsvector NOT NULL);
      INSERT INTO contacts VALUES ('Zqxj@corp.com', 'phone=>zqxj, plan=>pro', 'zqxj')`,
    rules: {
      contacts: { email: 'email', facts: sql(`facts - 'phone'::text`), words: { kind: 'constant', value: '' } },
    },
    change: `UPDATE contacts SET email = lower(email)`,
    holds: `(SELECT bool_and(contacts::text !~* 'zqxj' AND facts -> 'plan' = 'pro') FROM contacts)`,
  },
  {
    name: 'an SQL expression on integer and numeric columns',
    schema: `CREATE TABLE amounts (n int, longitude numeric(9, 6)); INSERT INTO amounts VALUES (1234, 12.345678)`,
    rules: { amounts: { n: sql('n / 100 * 100.0'), longitude: sql('round(longitude)') } },
    change: `UPDATE amounts SET n = 5678`,
    holds: `(SELECT (n, longitude) = (5600, 12) FROM amounts)`,
  },
  {
    name: 'arrays of JSON, nested and empty arrays, and JSON null',
    schema: `CREATE TABLE documents (docs jsonb[], doc json, grid text[]);
      INSERT INTO documents VALUES (ARRAY['{"a": "zqxj\\"\\\\"}', 'null', NULL]::jsonb[], 'null', '[0:1][1:1]={{zqxj},{NULL}}'),
        ('{}', '{"a": "\\u0000zqxj", "a": ["zqxj"]}', '{}'), (NULL, '"zqxj"', '{"NULL",""}')`,
    rules: {
      documents: {
        docs: { kind: 'json', paths: [{ path: ['a'], rule: { kind: 'hash' } }], others: 'remove' },
        doc: { kind: 'json', paths: [{ path: ['a'], rule: { kind: 'hash' } }], others: 'remove' },
        grid: 'hash',
      },
    },
    change: `UPDATE documents SET grid = grid`,
    holds: `(SELECT bool_and(documents::text !~ 'zqxj') AND count(*) FILTER (WHERE docs[2] = 'null' AND docs[3] IS NULL) = 1 FROM documents)`,
  },
  {
    name: 'a value that looks like the end of COPY data, in a schema outside the search path',
    schema: `CREATE SCHEMA "My App"; CREATE TABLE "My App"."Order" ("select" text); CREATE TABLE hashed (v text);
      INSERT INTO "My App"."Order" VALUES ('\\.'), (E'a\\n\\\\.\\nb'), ('\\N'), ('last');
      INSERT INTO hashed TABLE "My App"."Order"`,
    rules: { 'My App.Order': { select: 'keep' }, hashed: { v: 'hash' } },
    change: `DELETE FROM "My App"."Order" WHERE "select" = '\\N'; DELETE FROM hashed WHERE v = '\\N'`,
    holds: `(SELECT count("select") FROM "My App"."Order") = 3 AND (SELECT count(v) FROM hashed) = 3`,
  },
  {
    name: 'a masked key that its own table and a composite key reference, and an inheriting table',
    schema: `CREATE TABLE staff (id int PRIMARY KEY, manager int REFERENCES staff);
      CREATE TABLE cards (person int REFERENCES staff, number varchar(20), PRIMARY KEY (person, number));
      CREATE TABLE old_cards () INHERITS (cards);
      INSERT INTO staff SELECT n, 1 FROM generate_series(1, 9) AS n; INSERT INTO cards SELECT id, 'zqxj' FROM staff;
      INSERT INTO old_cards VALUES (1, 'zqxj')`,
    rules: { staff: { id: 'hash' }, cards: { number: 'hash' }, old_cards: { person: 'hash', number: 'hash' } },
    change: `DELETE FROM cards WHERE person = 9; DELETE FROM staff WHERE id = 9`,
    holds: `(SELECT count(*) FROM cards JOIN staff ON id = person WHERE number <> 'zqxj') = 9`,
  },
];

const servers = new Servers();
let shared: MaskedCopy;

before(async () => {
  await servers.start();
  shared = await servers.create(CASES.map(({ schema }) => schema).join(';'));
  await shared.fill(rulesOf(Object.fromEntries(CASES.flatMap(({ rules }) => Object.entries(rules)))));
  for (const { change } of CASES) await shared.inSource(change);
  await shared.refresh();
});
after(() => servers.stop());

test('the refreshed copy of all cases equals a new one', () => shared.assertFresh());

for (const { name, holds } of CASES) {
  test(name, async () => assert.deepEqual(await shared.inCopy(`SELECT ${holds}`), [[true]]));
}

test('a row above the size limit is rejected by its table and key, without showing a masked key', async () => {
  const copy = await servers.create(`CREATE TABLE files (name text PRIMARY KEY, body bytea);
    INSERT INTO files VALUES ('a', 'small'), ('zqxj', repeat('x', ${ROW_BYTES})::bytea), ('c', 'small')`);
  const kept = rulesOf({ files: { name: 'keep', body: 'keep' } });
  await copy.inspect(kept, { sampleRowCount: 3 });
  await assert.rejects(copy.fill(kept), /row of public.files with \(name\) = \(zqxj\) exceeds the limit/);
  await assert.rejects(copy.fill(rulesOf({ files: { name: 'hash', body: 'keep' } })), /\(ctid\) = \(\(0,2\)\) exceeds/);
  await copy.fill(rulesOf({ files: { name: 'keep', body: 'null' } }));
  assert.deepEqual(await copy.inCopy('SELECT count(*)::int FROM files'), [[3]]);
});
