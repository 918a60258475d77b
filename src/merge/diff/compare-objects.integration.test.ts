/**
 * Tests the object-level schema diff, including renames. The sides are databases of a stock Postgres that were copied
 * from one template.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import type { ObjectDifference } from '../../api/v2/diffs.ts';
import { compareObjects } from './compare-objects.ts';

const SCHEMA = `
  CREATE TYPE mood AS ENUM ('good', 'bad');
  CREATE TYPE place AS (street text, town text);
  CREATE DOMAIN share AS numeric CONSTRAINT positive CHECK (VALUE >= 0);
  CREATE TABLE customers (id int PRIMARY KEY, name text, mood mood);
  CREATE TABLE orders (id serial PRIMARY KEY, customer int REFERENCES customers, cost int CHECK (cost > 0),
    "Old Note" text);
  CREATE INDEX by_cost ON orders (cost);
  CREATE VIEW totals AS SELECT customer, sum(cost) FROM orders GROUP BY customer;
  CREATE FUNCTION twice(n int) RETURNS int LANGUAGE sql AS 'SELECT n * 2';
  CREATE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
  CREATE TRIGGER noted BEFORE INSERT ON orders FOR EACH ROW EXECUTE FUNCTION noted();
  ALTER TABLE orders ENABLE ROW LEVEL SECURITY;
  CREATE POLICY own ON orders USING (customer = 1)`;

let postgres: VanillaPostgres;
before(async () => {
  postgres = new VanillaPostgres(17);
  await postgres.initdb();
  await postgres.start({ fsync: 'off' });
  await run('template1', 'CREATE ROLE reader');
});
after(() => postgres[Symbol.asyncDispose]());

async function run(database: string, sql: string): Promise<void> {
  const client = await postgres.connect(database);
  await client.query(sql).finally(() => client.end());
}

/**
 * Applies the `dev` SQL to one copy of a database and the optional `main` SQL to another, and returns their schema
 * diff.
 */
async function differences(
  name: string,
  dev: string,
  { main = '', byName = false }: { main?: string; byName?: boolean } = {},
): Promise<readonly ObjectDifference[]> {
  const side = (of: string) => ({ databases: [name], open: () => postgres.connect(`${name}_${of}`) });
  await run('template1', `CREATE DATABASE ${name}_origin`);
  await run(`${name}_origin`, SCHEMA);
  for (const [of, changes] of Object.entries({ main, dev })) {
    await run('template1', `CREATE DATABASE ${name}_${of} TEMPLATE ${name}_origin`);
    await run(`${name}_${of}`, changes);
  }
  const origin = byName ? undefined : main === '' ? 'either' : side('origin');
  const [database] = await compareObjects({ before: side('main'), after: side('dev'), origin });
  assert.deepEqual(database!.notes, []);
  return database!.objects;
}

const inShort = (objects: readonly ObjectDifference[]) =>
  objects.map(({ change, kind, schema_name: schema, on, name, former_name: former, after: is }) =>
    [
      ...[change, kind, [schema, on?.name, on?.column, name].filter((each) => each !== undefined).join('.')],
      ...(former === undefined ? [] : [`was ${former}`]),
      ...(change === 'changed' || change === 'renamed' ? Object.keys(is!) : []),
    ].join(' '),
  );

test('a schema diff reports each added, removed, changed or renamed object', async () => {
  const objects = await differences(
    'all_of_it',
    `ALTER TABLE orders RENAME cost TO price;
     ALTER TABLE customers ALTER name TYPE varchar(80), ALTER name SET DEFAULT 'nobody';
     ALTER TABLE orders DROP "Old Note", ADD paid bool NOT NULL DEFAULT false;
     COMMENT ON COLUMN orders.price IS 'in euros';
     ALTER TABLE customers RENAME TO people;
     ALTER TYPE mood RENAME VALUE 'bad' TO 'sad';
     ALTER TYPE place RENAME ATTRIBUTE town TO city;
     ALTER DOMAIN share RENAME CONSTRAINT positive TO not_negative;
     ALTER TRIGGER noted ON orders RENAME TO watched;
     ALTER POLICY own ON orders RENAME TO theirs;
     ALTER INDEX by_cost RENAME TO by_price;
     ALTER FUNCTION twice(int) RENAME TO doubled;
     CREATE OR REPLACE FUNCTION doubled(n int) RETURNS int LANGUAGE sql AS 'SELECT n + n';
     GRANT SELECT ON orders TO reader; GRANT UPDATE (price) ON orders TO reader; REVOKE EXECUTE ON FUNCTION noted()
       FROM PUBLIC;
     CREATE SEQUENCE numbers; CREATE MATERIALIZED VIEW busy AS SELECT 1 AS one;
     CREATE TABLE notes (id int PRIMARY KEY, body text)`,
  );
  assert.deepEqual(inShort(objects), [
    'added materialized_view public.busy',
    'renamed function public.doubled(integer) was twice definition',
    'renamed enum_value public.mood.sad was bad',
    'removed grant public.noted().PUBLIC',
    'added table public.notes',
    'added column public.notes.body',
    'added column public.notes.id',
    'added constraint public.notes.notes_pkey',
    'added sequence public.numbers',
    'removed column public.orders.Old Note',
    'added column public.orders.paid',
    'renamed column public.orders.price was cost comment',
    'added grant public.orders.reader',
    'added grant public.orders.price.reader',
    'renamed index public.orders.by_price was by_cost',
    'renamed policy public.orders.theirs was own',
    'renamed trigger public.orders.watched was noted',
    'renamed table public.people was customers',
    'changed column public.people.name type default',
    'renamed type_attribute public.place.city was town',
    'renamed constraint public.share.not_negative was positive',
  ]);
});

test('a diff reports an object moved to another schema as renamed, with its other changes', async () => {
  const objects = await differences(
    'moved',
    `CREATE SCHEMA shop; ALTER TABLE customers SET SCHEMA shop; ALTER TABLE shop.customers RENAME TO people;
     COMMENT ON TABLE shop.people IS 'of the shop'; ALTER TABLE shop.people ALTER name SET NOT NULL`,
  );
  const people = { schema_name: 'shop', on: { kind: 'table', name: 'people' } };
  assert.deepEqual(objects, [
    { change: 'added', kind: 'schema', name: 'shop', after: { owner: 'postgres' } },
    {
      ...{ change: 'renamed', kind: 'table', schema_name: 'shop', name: 'people' },
      ...{ former_name: 'customers', former_schema_name: 'public' },
      ...{ before: { comment: null }, after: { comment: 'of the shop' } },
    },
    {
      change: 'changed',
      kind: 'column',
      ...people,
      name: 'name',
      before: { not_null: false },
      after: { not_null: true },
    },
  ]);
});

test('a schema diff also reports properties that the pg-delta library does not cover', async () => {
  const both = `CREATE TABLE parts (n int GENERATED ALWAYS AS IDENTITY, a text) PARTITION BY LIST (n); CREATE TABLE part
    PARTITION OF parts DEFAULT;
    CREATE TRIGGER noted BEFORE INSERT ON parts FOR EACH ROW EXECUTE FUNCTION noted();
      GRANT SELECT (a) ON part TO reader; COMMENT ON COLUMN totals.customer IS 'the same'`;
  const objects = await differences(
    'properties',
    `${both}; REVOKE SELECT (a) ON part FROM reader; ALTER TABLE part ALTER a SET DEFAULT 'x', ALTER a SET NOT NULL,
      DISABLE TRIGGER noted;
     GRANT USAGE ON parts_n_seq TO reader; COMMENT ON COLUMN totals.sum IS 'all';
       COMMENT ON COLUMN place.town IS 'or village'; COMMENT ON INDEX orders_pkey IS 'key';
     ALTER TABLE customers ALTER name SET STORAGE MAIN, CLUSTER ON customers_pkey; ALTER SEQUENCE orders_id_seq
       SET UNLOGGED; ALTER FUNCTION twice DEPENDS ON EXTENSION plpgsql`,
    { main: both },
  );
  assert.deepEqual(inShort(objects), [
    'changed table public.customers cluster',
    'changed column public.customers.name storage',
    'changed index public.orders.orders_pkey comment',
    'changed sequence public.orders_id_seq unlogged',
    'changed column public.part.a default not_null',
    'removed grant public.part.a.reader',
    'changed trigger public.part.noted enabled',
    'added grant public.parts_n_seq.reader',
    'changed type_attribute public.place.town comment',
    'changed column public.totals.sum comment',
    'changed function public.twice(integer) depends on plpgsql',
  ]);
});

test('a schema diff omits an object that was recreated with the same definition', async () => {
  const again = 'DROP VIEW totals; CREATE VIEW totals AS SELECT customer, sum(cost) FROM orders GROUP BY customer';
  assert.deepEqual(await differences('again', again), []);
});

test('a schema diff reports renames even if names are swapped or taken from a dropped object', async () => {
  const objects = await differences(
    'swapped',
    `ALTER TABLE orders RENAME id TO other; ALTER TABLE orders RENAME customer TO id;
      ALTER TABLE orders RENAME other TO customer;
     DROP TABLE customers CASCADE; ALTER TABLE orders RENAME TO customers`,
  );
  assert.deepEqual(inShort(objects), [
    'renamed table public.customers was orders',
    'removed table public.customers',
    'renamed column public.customers.customer was id',
    'renamed column public.customers.id was customer',
    'removed column public.customers.id',
    'removed column public.customers.mood',
    'removed column public.customers.name',
    'removed constraint public.customers.customers_pkey',
    'removed constraint public.customers.orders_customer_fkey',
  ]);
});

test('a diff matches objects created on both sides by name, even if their OIDs are equal', async () => {
  const objects = await differences('both', 'CREATE TABLE ours (n int); ALTER TABLE orders RENAME TO sales', {
    main: 'CREATE TABLE theirs (n int)',
  });
  assert.deepEqual(inShort(objects), [
    'added table public.ours',
    'added column public.ours.n',
    'renamed table public.sales was orders',
    'removed table public.theirs',
    'removed column public.theirs.n',
  ]);
});

test('without a common ancestor, a diff reports a rename as a removal and an addition', async () => {
  const objects = await differences('by_name', 'ALTER VIEW totals RENAME TO sums', { byName: true });
  assert.deepEqual(inShort(objects), ['added view public.sums', 'removed view public.totals']);
});

test('a diff reports a changed user mapping password without showing either value', async () => {
  const mapping = (password: string): string =>
    `CREATE FOREIGN DATA WRAPPER wrapper; CREATE SERVER far FOREIGN DATA WRAPPER wrapper;
     CREATE USER MAPPING FOR reader SERVER far OPTIONS (user 'ann', password '${password}')`;
  const objects = await differences('secrets', mapping('one'), { main: mapping('two') });
  assert.deepEqual(inShort(objects), ['changed user_mapping far.reader options']);
  const shown = { options: ['password=__OPTION_PASSWORD__', 'user=ann'] };
  assert.deepEqual([objects[0]!.before, objects[0]!.after], [shown, shown]);
});
