/** Tests that a database on three shards responds to sequences of protocol messages exactly as one Postgres does. */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { after, before, test } from 'node:test';
import { seededRandom } from '../../../src/sharding/plan/random-statements.test-data.ts';
import { rounds, scaled } from '../../extent.ts';
import {
  bind,
  close,
  COPY_DONE,
  COPY_FAIL,
  copyData,
  describe,
  DESCRIBE_PORTAL,
  EXECUTE,
  extended,
  FLUSH,
  parse,
  query,
  SYNC,
} from '../pool/client-messages.ts';
import { describeBatch } from '../pool/random-pipelines.ts';
import type { TwinSession } from '../pool/twin-session.ts';
import { bindPortal, closePortal, describePortal, execute, integer, parseTyped } from './messages.ts';
import { randomBatch } from './random-batches.ts';
import { TwinDatabases } from './twin-databases.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const SCHEMA = `
  CREATE TABLE items (k bigint NOT NULL, id int, x int CHECK (x >= 0), PRIMARY KEY (k, id));
  CREATE TABLE kinds (id int PRIMARY KEY, name text);
  CREATE TABLE jobs (id int PRIMARY KEY);
  CREATE SCHEMA other;
  CREATE TABLE other.items (id int PRIMARY KEY, k bigint);
  CREATE TABLE secrets (k bigint NOT NULL, owner text);
  ALTER TABLE secrets ENABLE ROW LEVEL SECURITY;
  CREATE POLICY own ON secrets USING (owner = current_setting('app.owner'));
  GRANT SELECT, INSERT ON secrets, kinds TO reader;
  INSERT INTO items SELECT k, id, k * id FROM generate_series(1, 20) k, generate_series(1, 3) id;
  INSERT INTO secrets SELECT k, owner FROM generate_series(1, 20) k, unnest('{ann,bob}'::text[]) owner;
  INSERT INTO kinds VALUES (1, 'one'); INSERT INTO other.items VALUES (7, 1), (8, 2)`;
const BY_KEY = 'SELECT id, x FROM items WHERE k = $1 ORDER BY id';
const SETTINGS = 'SET strata.scatter = on; SET strata.multi_shard = on';
const ALL_ITEMS = 'SELECT * FROM items ORDER BY k, id';

let twins: TwinDatabases;
/** One shard key value for each shard. The last value belongs to the home shard. */
let keys: number[];

const read = (key: number): string => BY_KEY.replace('$1', String(key));
const queries = (...texts: string[]): Buffer[] => texts.map(query);

function scenario(name: string, work: (twin: TwinSession) => Promise<unknown>): void {
  test(name, () => twins.withTwin(work));
}

/**
 * Defines a test that runs the protocol messages once per shard, each time with a shard key value that the shard owns.
 */
function onEachShard(name: string, messages: (key: number) => Buffer[], setup: Buffer[] = []): void {
  scenario(name, async (twin) => {
    await twin.run(setup);
    for (const key of keys) await twin.run(messages(key));
  });
}

before(async () => {
  twins = await TwinDatabases.start();
  await twins.platform.psql('CREATE ROLE reader; GRANT reader TO CURRENT_USER');
  await twins.shard(SCHEMA, '--key k --reference kinds --unsharded jobs,other.items');
  await twins.resize(3);
  const client = await twins.platform.connect(twins.url);
  const byShard = new Map<string, number>();
  for (let key = 1; key <= 20; key++) {
    await client.query(read(key));
    byShard.set((await client.query('SHOW strata.route')).rows[0].shard, key);
  }
  await client.end();
  keys = ['s3', 's2', 's1'].map((shard) => byShard.get(shard)!);
});
after(() => twins.platform.destroy());

onEachShard(
  'named and unnamed statements are routed by their parameter on each execution',
  (key) => ['named', ''].flatMap((name) => [bind(name, `${key}`), DESCRIBE_PORTAL, EXECUTE, describe(name), SYNC]),
  [parse('named', BY_KEY), parse('', BY_KEY), SYNC],
);

onEachShard('a Query drops the unnamed statement, even if the router answers it', (key) => [
  ...[parse('', BY_KEY), SYNC, query('BEGIN'), bind('', `${key}`), EXECUTE, SYNC, query('ROLLBACK')],
]);

onEachShard('parameters and results can be binary or NULL', (key) => [
  ...[parse('', BY_KEY), bindPortal('', '', [integer(8, key)], 1), DESCRIBE_PORTAL, EXECUTE, SYNC],
  ...[parseTyped('', BY_KEY, 21), bindPortal('', '', [integer(2, key)], 1), EXECUTE, SYNC],
  ...[bindPortal('', '', [null]), EXECUTE, SYNC, bindPortal('', '', []), EXECUTE, SYNC],
]);

scenario('Flush returns the responses of an unfinished batch', async (twin) => {
  for (const key of keys) {
    await twin.run([parse('', 'UPDATE items SET x = x + 1 WHERE k = $1'), describe(''), FLUSH]);
    await twin.run([bind('', `${key}`), FLUSH]);
    await twin.run([EXECUTE, FLUSH]);
    await twin.run([...extended('SELECT 1 / (random() * 0)::int'), SYNC, query(read(key))]);
  }
});

onEachShard(
  'portals are suspended and resumed, and end with their transaction',
  (key) => [
    ...[bindPortal('', 's', [key]), execute('', 2), FLUSH, execute('', 2), execute('', 2), SYNC, EXECUTE, SYNC],
    ...[query('BEGIN'), bindPortal('p', 's', [key]), bindPortal('q', 'kinds'), execute('p', 1), SYNC],
    ...[execute('q'), describePortal('p'), execute('p', 1), SYNC, query('FETCH 1 FROM p')],
    ...[closePortal('p'), execute('p'), SYNC, query('COMMIT')],
  ],
  [parse('s', BY_KEY), parse('kinds', 'SELECT * FROM kinds'), SYNC],
);

onEachShard('an error in a batch rolls it back, and skips to the Sync', (key) => [
  ...extended(`DELETE FROM items WHERE k = ${key} AND id = 1`),
  ...extended(`UPDATE items SET x = -1 WHERE k = ${key}`),
  ...[parse('skipped', 'SELECT 1'), query('SELECT 2'), SYNC, bind('skipped'), SYNC, ...extended(read(key)), SYNC],
  ...[...extended('SELECT * FROM missing'), SYNC, ...extended('SELEC'), SYNC, ...extended('SELECT 1; SELECT 2'), SYNC],
  ...[...extended(''), SYNC, bind('missing'), SYNC, SYNC],
]);

onEachShard('a Query with several statements has an implicit transaction', (key) =>
  queries(
    `DELETE FROM items WHERE k = ${key}; SELECT 1 / 0; SELECT 2`,
    `UPDATE items SET x = x + 1 WHERE k = ${key}; COMMIT; DELETE FROM items WHERE k = ${key}; SELECT 1 / 0`,
    `DELETE FROM items WHERE k = ${key}; ROLLBACK; ${read(key)};;`,
    `DELETE FROM items WHERE k = ${key}; SAVEPOINT a`,
    `DELETE FROM items WHERE k = ${key}; BEGIN; ${read(key)}`,
    `SELECT 1; SELEC`,
    `SELECT 1; ROLLBACK`,
    `ROLLBACK; ${read(key)}`,
    ...[';', 'COMMIT', 'SAVEPOINT a', 'BEGIN; BEGIN; END'],
  ),
);

onEachShard(
  'transaction control works in the extended protocol',
  (key) => [
    ...[...extended('BEGIN ISOLATION LEVEL SERIALIZABLE'), ...extended(read(key))],
    ...[...extended('SHOW transaction_isolation'), ...extended('SAVEPOINT a'), ...extended('SELECT 1 / 0'), SYNC],
    ...[
      ...extended(read(key)),
      SYNC,
      ...extended('ROLLBACK TO a'),
      ...extended(read(key)),
      ...extended('COMMIT'),
      SYNC,
    ],
    ...[bind('begin'), EXECUTE, ...extended(`DELETE FROM items WHERE k = ${key}`), SYNC, bind('commit'), EXECUTE, SYNC],
    ...[...extended(read(key)), bind('commit'), EXECUTE, ...extended(read(key)), SYNC],
  ],
  [parse('begin', 'START TRANSACTION READ ONLY'), parse('commit', 'COMMIT'), SYNC],
);

onEachShard('settings are reported when they change and when they are rolled back', (key) =>
  queries(
    ...['BEGIN', `SET application_name = 'a${key}'`, read(key), "SET LOCAL TimeZone = 'Asia/Tokyo'", 'COMMIT'],
    ...['BEGIN', "SET DateStyle = 'German'", read(key), 'SELECT 1 / 0', 'ROLLBACK'],
    `SELECT current_setting('application_name'), '2020-01-02'::timestamptz FROM items WHERE k = ${key}`,
  ),
);

onEachShard('savepoints undo DDL and writes to reference tables on all shards', (key) => {
  const joined = `SELECT * FROM items, kinds WHERE k = ${key} ORDER BY 2, name`;
  return queries(
    ...['BEGIN', 'SAVEPOINT a', 'ALTER TABLE items ADD y int DEFAULT 5', "INSERT INTO kinds VALUES (2, 'two')", joined],
    ...['ROLLBACK TO a', joined, `INSERT INTO kinds VALUES (${key + 10}, 'k${key}')`, 'SAVEPOINT b'],
    ...[
      "UPDATE kinds SET name = 'x' WHERE id = 1",
      'INSERT INTO kinds VALUES (1)',
      joined,
      'ROLLBACK TO b',
      'COMMIT',
      joined,
    ],
  );
});

scenario('a portal name that is in use cannot be reused on another shard', async (twin) => {
  await twin.run([query(SETTINGS), parse('s', BY_KEY), SYNC]);
  const first = [query('BEGIN'), bindPortal('p', 's', [keys[0]!]), SYNC];
  for (const key of keys) {
    await twin.run([...first, bindPortal('p', 's', [key]), execute('p'), SYNC, query('ROLLBACK')]);
    await twin.run([...first, ...queries(`DECLARE p CURSOR FOR ${read(key)}`, 'ROLLBACK')]);
    await twin.run([...first, closePortal('p'), bindPortal('p', 's', [key]), execute('p'), SYNC, query('COMMIT')]);
  }
});

scenario('LOCK needs a transaction block', (twin) =>
  twin.run([
    ...queries('LOCK items', 'LOCK items; SELECT 1', 'BEGIN', 'LOCK items', 'COMMIT'),
    ...extended('LOCK items'),
    SYNC,
  ]),
);

onEachShard('a cursor keeps reading from the shard on which it was declared', (key) => [
  ...queries(
    'BEGIN',
    `DECLARE c SCROLL CURSOR FOR ${read(key)}`,
    'FETCH 2 c',
    'MOVE BACKWARD 1 c',
    'SELECT * FROM jobs',
  ),
  ...[describePortal('c'), execute('c', 1), SYNC, ...queries('CLOSE c', 'FETCH c', 'ROLLBACK')],
  query(`DECLARE c CURSOR FOR ${read(key)}`),
]);

onEachShard('cursors WITH HOLD outlive their transaction until they are closed', (key) => [
  ...queries(`DECLARE h CURSOR WITH HOLD FOR ${read(key)}`, read(keys[0]!), 'FETCH 1 h'),
  query(`DECLARE h CURSOR WITH HOLD FOR ${read(keys[1]!)}`),
  ...[describePortal('h'), SYNC, ...queries('BEGIN', read(keys[1]!), 'FETCH 1 h'), execute('h'), SYNC, query('COMMIT')],
  ...queries(
    'CLOSE ALL',
    'FETCH h',
    `BEGIN; DECLARE h CURSOR WITH HOLD FOR ${read(key)}; COMMIT`,
    'CLOSE h',
    'CLOSE h',
  ),
]);

scenario('COPY in the extended protocol loads all rows or none', async (twin) => {
  const rows = (id: number): Buffer[] => keys.flatMap((key) => [copyData(`${key}`), copyData(`\t${id}\t1\n`)]);
  const start = [...extended('COPY items FROM STDIN'), SYNC];
  await twin.query(SETTINGS);
  await twin.run([...start, ...rows(10), FLUSH, COPY_DONE, SYNC]);
  await twin.run([...start, ...rows(11), COPY_FAIL, SYNC]);
  for (const key of keys) await twin.run([...start, ...rows(12), copyData(`${key}\t13\t-1\n`), COPY_DONE, SYNC]);
  await twin.run([query('COPY items FROM STDIN'), ...rows(10), COPY_DONE]);
  await twin.run([
    query('COPY kinds FROM STDIN; COPY jobs FROM STDIN'),
    copyData('5\tfive\n'),
    COPY_DONE,
    copyData('1\n'),
    COPY_DONE,
  ]);
  await twin.run([
    ...extended(`COPY (${read(keys[0]!)}) TO STDOUT`),
    SYNC,
    ...queries(ALL_ITEMS, 'COPY jobs TO STDOUT'),
  ]);
  for (const key of keys) await twin.query(`SELECT name FROM items, kinds WHERE k = ${key} AND kinds.id = 5`);
});

onEachShard('DEALLOCATE and DISCARD ALL reach the statements and cursors of all shards', (key) => [
  ...[parse('s', BY_KEY), bind('s', `${key}`), EXECUTE, SYNC, parse('s', BY_KEY), SYNC],
  ...[query('DEALLOCATE s'), bind('s', `${key}`), SYNC, parse('s', BY_KEY), close('s'), parse('s', BY_KEY), SYNC],
  ...queries(`DECLARE h CURSOR WITH HOLD FOR ${read(key)}`, "SET work_mem = '7MB'", 'DISCARD ALL', 'FETCH h'),
  ...[bind('s', `${key}`), SYNC, query(`SELECT current_setting('work_mem') FROM items WHERE k = ${key}`)],
]);

scenario('statements that cannot run in a transaction block can be followed by a Flush', async (twin) => {
  for (const text of ['VACUUM items', 'CREATE INDEX CONCURRENTLY by_x ON items (x)', 'DISCARD ALL'])
    await twin.run([...extended(text), FLUSH, SYNC]);
  await twin.run(queries('BEGIN', 'VACUUM items', 'ROLLBACK', 'SELECT 1; VACUUM items'));
});

onEachShard(
  'the search path decides between tables of the same name',
  (key) => {
    const both = [query(`SELECT id FROM items WHERE k = ${key} ORDER BY 1`), bind('s', `${key}`), EXECUTE, SYNC];
    return [
      ...[...both, query('SET search_path = other, public'), ...both, query('SELECT count(*) FROM items')],
      ...[
        query('BEGIN; SET LOCAL search_path = public'),
        ...both,
        query('COMMIT'),
        ...both,
        query('RESET search_path'),
      ],
    ];
  },
  [parse('s', 'SELECT id FROM items WHERE k = $1 ORDER BY 1'), SYNC],
);

onEachShard(
  'row security and privileges apply under SET LOCAL ROLE',
  (key) =>
    queries(
      ...['BEGIN', 'SET LOCAL ROLE reader', "SELECT set_config('app.owner', 'ann', true)"],
      ...[`SELECT owner, current_user FROM secrets WHERE k = ${key}`, 'SELECT count(*) FROM secrets', 'SAVEPOINT a'],
      ...[`INSERT INTO secrets VALUES (${key}, 'bob')`, 'ROLLBACK TO a', read(key), 'ROLLBACK TO a'],
      ...[`INSERT INTO kinds VALUES (${100 + key})`, `INSERT INTO secrets VALUES (${key}, 'ann')`, 'COMMIT'],
      `SELECT count(*) FROM secrets, kinds WHERE k = ${key}`,
    ),
  [query(SETTINGS)],
);

scenario('scatter reads work with parameters and binary results', async (twin) => {
  await twin.query(SETTINGS);
  await twin.run([
    parse('s', 'SELECT k, sum(x) FROM items WHERE id < $1 GROUP BY k ORDER BY 2, 1 LIMIT $2'),
    describe('s'),
    SYNC,
  ]);
  await twin.run([bindPortal('', 's', [integer(4, 3), 4], 1), DESCRIBE_PORTAL, EXECUTE, EXECUTE, SYNC]);
});

scenario('a scatter read can be fetched in parts', async (twin) => {
  await twin.run([query(SETTINGS), parse('', ALL_ITEMS), bind(''), execute('', 1), FLUSH]);
  await twin.run([execute('', 2), execute('', 1000), execute('', 1), SYNC]);
  await twin.run([parse('', 'SELECT count(*) FROM items'), bind(''), execute('', 1), EXECUTE, SYNC]);
});

scenario('only the home shard can take values from a sequence with a small range', async (twin) => {
  await twin.run(queries('CREATE SEQUENCE small AS int'));
  for (const key of keys) await twin.run(queries('BEGIN', read(key), "SELECT nextval('small')", 'COMMIT'));
});

scenario('large statements and large scatter results get the same responses as in Postgres', async (twin) => {
  const ids = Array.from({ length: 5000 }, (_, id) => id).join();
  for (const key of keys) await twin.query(`SELECT count(*) FROM items WHERE k = ${key} AND id IN (${ids})`);
  await twin.query(`SELECT '${'é'.repeat(100_000)}' = ''; ${read(keys[0]!)}`);
  await twin.query(`SELECT ${ids} FROM`);
  await twin.query(`${SETTINGS}; SELECT k, id, '${"é''\\".repeat(500)}' FROM items ORDER BY k, id`);
});

test(`random batches have the same responses (seed ${SEED})`, scaled(), () =>
  twins.withTwin(async (twin) => {
    const random = seededRandom(SEED);
    const sent: string[] = [];
    await twin.query(SETTINGS);
    for (let left = rounds(120, 20_000); left > 0; left--) {
      const batch = twin.status === 'E' && random(2) === 0 ? [query('ROLLBACK')] : randomBatch(random, keys);
      if (twin.status === 'I') sent.length = 0;
      sent.push(describeBatch(batch));
      await twin.run(batch).catch((error: Error) => assert.fail(`${sent.join('\n')}\n${error.message}`));
    }
    await twin.query(`ROLLBACK; ${ALL_ITEMS}`);
  }),
);

test('statements that are too large or too deep are rejected, and the session continues', async () => {
  const client = await twins.platform.connect(twins.url);
  const texts = [5000, 400_000].flatMap((depth) => [
    `SELECT 1${'+1'.repeat(depth)}`,
    `SELECT ${'-('.repeat(depth / 2)}a${')'.repeat(depth / 2)}`,
  ]);
  for (const text of [...texts, `SELECT '${'x'.repeat(2 ** 20)}'`]) {
    await assert.rejects(client.query(text), { message: /^ST-S012/ }, `${text.slice(0, 12)} of ${text.length} bytes`);
    assert.deepEqual((await client.query(`SELECT 1 AS one /*${' '.repeat(text.length % 20_000)}*/`)).rows, [
      { one: 1 },
    ]);
  }
  await client.end();
});

test('the router rejects unroutable statements instead of sending them to a shard', async () => {
  const client = await twins.platform.connect(twins.url);
  await assert.rejects(client.query('BEGIN; SELECT 1 / 0'), { code: '22012' });
  await assert.rejects(client.query('ROLLBACK AND CHAIN'), { message: /^ST-S011/ });
  await assert.rejects(client.query(`ROLLBACK; DELETE FROM items --${' '.repeat(2 ** 20)}`), { message: /^ST-S012/ });
  await assert.rejects(client.query('DELETE FROM items'), { code: '25P02' });
  await client.query('ROLLBACK');
  await assert.rejects(client.query("SELECT set_config('a.b', 'c', true), pg_advisory_xact_lock(1)"), {
    code: '0A000',
  });
  await client.query({ name: 'by_key', text: BY_KEY, values: [keys[0]] });
  await assert.rejects(client.query(`EXECUTE by_key(${keys[0]})`));
  await client.end();
});
