/** Tests that the rows of an excluded table stay out of the branch, whatever happens to the table's name and place. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { zstdDecompressSync } from 'node:zlib';
import { EnginePair, type FollowedDatabase } from '../../../test/harness/follow/engine-pair.ts';
import { SOURCE_PASSWORD } from '../../../test/harness/follow/followed-source.ts';
import { type FollowExclusions, withBoundNames } from '../../api/follow/follower.ts';
import type { ExclusionNames } from '../../api/v2/follow/follows.ts';
import { resolveExclusions } from '../check/exclusions.ts';
import { readFacts, type SourceFacts } from '../check/source-facts.ts';

let pair: EnginePair;

before(async () => {
  pair = await EnginePair.create();
});
after(() => pair?.[Symbol.asyncDispose]());

const table = (name: string, value: string, rest = ''): string =>
  `CREATE TABLE ${name} (v text PRIMARY KEY) ${rest}; INSERT INTO ${name} VALUES ('${value}')`;
const SETUP = `${table('orders', 'open')}; ${table('cards', 'secret')};
  CREATE SCHEMA vault; ${table('vault.keys', 'secret')}; ${table('vault.pins', 'secret')};
  CREATE TABLE logs (v text PRIMARY KEY) PARTITION BY LIST (v); CREATE TABLE logs_1 PARTITION OF logs DEFAULT;
  INSERT INTO logs VALUES ('secret'); ${table('old_cards', 'secret', 'INHERITS (cards)')}`;
const NAMED: FollowExclusions = {
  schemas: ['vault'],
  tables: ['cards', 'logs'].map((name) => ({ schema: 'public', name })),
  extensions: [],
};
const MOVES = `ALTER TABLE cards RENAME TO payment_cards; ALTER TABLE vault.pins SET SCHEMA public;
  ALTER SCHEMA vault RENAME TO safe; ALTER TABLE logs DETACH PARTITION logs_1;
  ALTER TABLE old_cards NO INHERIT payment_cards`;

async function follow(name: string, setup = SETUP): Promise<FollowedDatabase> {
  const followed = await pair.database(name, setup);
  followed.exclusions = NAMED;
  followed.start();
  await followed.settle();
  return followed;
}

async function tablesAfter(followed: FollowedDatabase, sql: string): Promise<string> {
  await followed.inSource(sql);
  await followed.settle();
  assert.deepEqual(followed.errors, []);
  return followed.inTarget(`SELECT string_agg(tablename, ' ' ORDER BY tablename) FROM pg_tables
    WHERE schemaname !~ '^(pg_|information_schema|strata_)'`);
}

async function newCopy(dbname: string, previousExclusions: FollowExclusions, exclusions?: ExclusionNames) {
  const source = { host: '127.0.0.1', port: String(pair.source.port), user: 'app', password: SOURCE_PASSWORD, dbname };
  return resolveExclusions((await readFacts(source)) as SourceFacts, { source, exclusions, previousExclusions });
}

const namesOf = (exclusions: FollowExclusions): string[] => {
  const { schemas, tables } = withBoundNames(exclusions);
  return [...schemas, ...tables.map(({ name }) => name)].sort();
};

test('an excluded object stays excluded when it is renamed, moved, detached, attached or replaced', async () => {
  await using followed = await follow('moved');
  assert.equal(await tablesAfter(followed, MOVES), 'orders');
  assert.match(
    followed.progress!.notes!.join(),
    /excluded under another name.*logs_1, .*old_cards, .*payment_cards.*safe/,
  );
  const later = `${table('safe.later', 'secret')}; ${table('cards', 'secret')}; ${table('logs_2', 'secret')};
    ALTER TABLE logs ATTACH PARTITION logs_2 DEFAULT; DROP TABLE pins; ${table('pins', 'secret')}`;
  assert.equal(await tablesAfter(followed, later), 'orders');
  await followed.stop();
  await followed.inSource(`ALTER TABLE safe.later SET SCHEMA public; ALTER TABLE cards RENAME TO newer_cards;
    ALTER TABLE logs DETACH PARTITION logs_2; ALTER TABLE pins RENAME TO codes; ${table('pins', 'secret')};
    ALTER SCHEMA safe RENAME TO safe_old; CREATE SCHEMA safe; ${table('safe.rebuilt', 'secret')};
    ALTER TABLE payment_cards RENAME TO payment_cards_old;
    CREATE TABLE events (v text PRIMARY KEY) PARTITION BY LIST (v); ALTER TABLE events ATTACH PARTITION logs_1 DEFAULT`);
  followed.start();
  assert.equal(await tablesAfter(followed, `INSERT INTO events VALUES ('secret 2')`), 'events orders');
  assert.equal(await tablesAfter(followed, table('payment_cards', 'secret')), 'events orders');
  assert.equal(await followed.inTarget('SELECT count(*) FROM events'), '0');
});

test('a materialized view that has read an ancestor of an excluded table is left out', async () => {
  await using followed = await follow(
    'viewed',
    `${SETUP}; CREATE TABLE root (v text); CREATE TABLE middle () INHERITS (root); ALTER TABLE cards INHERIT middle;
    CREATE VIEW plain AS TABLE root; CREATE FUNCTION total() RETURNS text RETURN (SELECT max(v) FROM plain);
    CREATE MATERIALIZED VIEW direct AS TABLE middle; CREATE MATERIALIZED VIEW indirect AS SELECT total();
    CREATE TABLE other (v text); CREATE MATERIALIZED VIEW late AS TABLE other; CREATE MATERIALIZED VIEW fine AS TABLE orders`,
  );
  const viewsAfter = async (sql: string) => {
    await tablesAfter(followed, sql);
    return followed.inTarget(`SELECT string_agg(relname, ' ' ORDER BY relname) FROM pg_class
      WHERE relkind IN ('v', 'm') AND relnamespace = 'public'::regnamespace`);
  };
  assert.equal(await viewsAfter('SELECT'), 'fine late plain');
  assert.match(followed.progress!.notes!.join(), /depend on excluded objects.*public.direct.*public.indirect/);
  assert.equal(await viewsAfter('ALTER TABLE cards INHERIT other; REFRESH MATERIALIZED VIEW late'), 'fine plain');
  assert.equal(await viewsAfter('ALTER TABLE cards NO INHERIT middle, NO INHERIT other'), 'fine plain');
});

test('a materialized view that can read an excluded table through a text is left out', async () => {
  const sql = (name: string, body: string) => `CREATE FUNCTION ${name}() RETURNS text LANGUAGE sql AS $$ ${body} $$`;
  const plpgsql = (name: string, body: string) =>
    `CREATE FUNCTION ${name}() RETURNS text LANGUAGE plpgsql AS $$ DECLARE r text; BEGIN ${body}; RETURN r; END $$`;
  const views = {
    ...{ direct: 'f_direct()', nested: 'f_nested()', quoted: 'f_quoted()', dynamic: 'f_dynamic()' },
    ...{ xml: `query_to_xml('TABLE public.cards', true, true, '')::text`, fine: 'f_fine()', late: 'f_late()' },
  };
  await using followed = await follow(
    'texts',
    `${SETUP}; ${table('vault."odd name"', 'secret')}; CREATE VIEW café AS TABLE logs_1;
    ${sql('f_direct', 'SELECT max(v) FROM public.CARDS')}; ${sql('f_inner', 'TABLE public.café')};
    ${plpgsql('f_nested', 'r := public.f_inner()')}; ${sql('f_quoted', 'TABLE vault."odd name"')};
    ${plpgsql('f_dynamic', `EXECUTE 'TABLE public.car' || 'ds' INTO r`)};
    ${plpgsql('f_fine', 'SELECT v INTO r FROM public.orders')}; ${sql('f_late', 'TABLE public.orders')};
    ${Object.entries(views)
      .map(([name, call]) => `CREATE MATERIALIZED VIEW ${name} AS SELECT ${call} AS v`)
      .join(';')}`,
  );
  const viewsAfter = async (change: string) => {
    await tablesAfter(followed, change);
    return followed.inTarget(`SELECT string_agg(matviewname, ' ' ORDER BY matviewname) FROM pg_matviews`);
  };
  const replaceLate = (body: string) => sql('f_late', body).replace('CREATE', 'CREATE OR REPLACE');
  assert.equal(await viewsAfter('SELECT'), 'fine late');
  assert.equal(await followed.inTarget('TABLE fine'), 'open');
  assert.equal(await viewsAfter(`${replaceLate('TABLE vault.keys')}; REFRESH MATERIALIZED VIEW late`), 'fine');
  assert.equal(await viewsAfter(replaceLate('TABLE public.orders')), 'fine');
});

test('rows that an excluded table gets under the name of a followed table are neither applied nor spooled', async () => {
  await using followed = await follow('swapped', `${SETUP}; ${table('items', 'open')}`);
  await followed.stop();
  const swap = `ALTER TABLE cards RENAME TO tmp; ALTER TABLE orders RENAME TO cards; ALTER TABLE tmp RENAME TO orders`;
  await followed.inSource(`${swap}; INSERT INTO orders VALUES ('secret 2'); ${swap}; INSERT INTO items VALUES ('kept');
    GRANT USAGE ON SCHEMA public TO app`);
  // The engine waits for this writer before it takes a snapshot, and spools the changes meanwhile.
  const writer = await followed.connectSource();
  await writer.query('BEGIN; LOCK items IN ROW EXCLUSIVE MODE');
  followed.start();
  const parts = () => followed.inTarget(`SELECT value FROM strata_follow.state WHERE key ~ '^scratch spool .*#'`);
  const spooled = async () =>
    (await parts())
      .split('\n')
      .flatMap((part) => (part && String(zstdDecompressSync(Buffer.from(part, 'base64')))) || []);
  await followed.until('the changes are spooled', async () => (await spooled()).join().includes('kept'));
  assert.doesNotMatch((await spooled()).join(), /secret/);
  await writer.query('COMMIT');
  assert.equal(await tablesAfter(followed, 'SELECT'), 'items orders');
  assert.equal(await followed.inTarget('TABLE orders'), 'open');
  assert.equal(await tablesAfter(followed, swap), 'items');
});

test('a follow that had only names finds the tables that were renamed before it could bind them', async () => {
  await using followed = await follow('unbound');
  await followed.stop();
  followed.exclusions = NAMED;
  await followed.inSource(`${MOVES}; ${table('fresh', 'open')}; ${table('safe.later', 'secret')}`);
  followed.start();
  assert.equal(await tablesAfter(followed, 'SELECT'), 'fresh orders');
});

test('a new copy keeps the bound objects, by their last names if the database was restored from a dump', async () => {
  await using followed = await follow('copied');
  await followed.stop();
  await followed.inSource(MOVES);
  const { exclusions } = await newCopy('copied', followed.exclusions);
  const names = ['cards', 'logs', 'logs_1', 'old_cards', 'payment_cards', 'pins', 'safe', 'vault'];
  assert.deepEqual(namesOf(exclusions), names);
  const fewer = await newCopy('copied', followed.exclusions, { schemas: ['safe'], tables: ['payment_cards', 'pins'] });
  assert.deepEqual(fewer.released, ['public.logs_1', 'public.old_cards']);
  const repeated = { schemas: ['vault', 'safe'], tables: ['public.cards', 'payment_cards'] };
  assert.deepEqual((await newCopy('copied', followed.exclusions, repeated)).exclusions.schemas, repeated.schemas);

  await pair.database('restored', `${table('other', 'open')}; ${SETUP}; ${MOVES}`);
  assert.deepEqual(namesOf((await newCopy('restored', exclusions)).exclusions), names);
  await assert.rejects(newCopy('restored', followed.exclusions, repeated), /which the source lacks/);
  await assert.rejects(
    newCopy('restored', followed.exclusions),
    /cannot exclude schema "vault", which the source lacks/,
  );
});
