/**
 * Tests binary values that contain the OIDs of types which were created after a split. The home shard gives the
 * expected bytes, because its OIDs are those that clients read from the catalogs.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { decodeErrorResponse, encodeMessage, type WireMessage } from '../../../src/postgres/wire.ts';
import { RawSession } from '../../clients/raw-session.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { COPY_DONE, parse, query, SYNC } from '../pool/client-messages.ts';
import { bindPortal, execute, integer } from './messages.ts';

const TYPES = `
  CREATE TYPE tone AS ENUM ('calm', 'loud');
  CREATE TYPE label AS (word text, tone tone, tones tone[]);
  CREATE DOMAIN labels AS label[];
  CREATE TYPE label_range AS RANGE (subtype = label);
  CREATE DOMAIN span AS label_range;
  CREATE DOMAIN raw AS bytea;
  ALTER TYPE early ADD ATTRIBUTE tone tone;
  CREATE TYPE nested AS (labels labels, spans span[], ranges label_multirange, early early, raw raw);
  CREATE TABLE samples (tone tone, tones tone[], label label, labels labels, span span, nested nested);
  CALL strata_shards.declare('reference', 'samples');
  ALTER TABLE samples ADD id int PRIMARY KEY, ADD twice int GENERATED ALWAYS AS (id * 2) STORED;
  CREATE TABLE notes (k int NOT NULL, nested nested, tones tone[])`;
const SAMPLES = `
  INSERT INTO samples VALUES (NULL, NULL, NULL, NULL, NULL, NULL, 1), ('calm', '{}', '(,,)', '{}', 'empty', '(,,,,)', 2);
  INSERT INTO samples
  SELECT 'loud', '{{calm,NULL},{loud,calm}}', b, ARRAY[a, NULL, b], label_range(a, NULL),
    (ARRAY[[a], [b]], ARRAY[label_range(a, b)::span], label_multirange(label_range(NULL, a), label_range(b, NULL)),
      (1, 'calm')::early, '\\x00000001')::nested, 3
  FROM (SELECT '(a,calm,{loud})'::label AS a, '(b,loud,{})'::label AS b) AS bounds`;

let platform: TestPlatform;
let session: RawSession;
let homeKey: number;
let otherKey: number;

/** Selects `columns` of the samples on the shard of `key`. */
const samples = (key: number, columns = 's.*'): string =>
  `SELECT ${columns} FROM samples s, teams WHERE k = ${key} ORDER BY id`;
const binary = (sql: string, ...values: Buffer[]): Buffer[] => [
  parse('', sql),
  bindPortal('', '', values, 1),
  execute(''),
  SYNC,
];

async function exchange(messages: readonly Buffer[]): Promise<WireMessage[]> {
  session.send(Buffer.concat(messages));
  const responses: WireMessage[] = [];
  for (let left = messages.filter((each) => each === SYNC || each[0] === 0x51).length; left > 0;) {
    const message = (await session.next())!;
    if (message.type === 'Z') left--;
    responses.push(message);
  }
  return responses;
}

/** Returns the payloads of the rows and of the COPY data. */
async function rows(...messages: Buffer[]): Promise<Buffer[]> {
  const responses = await exchange(messages);
  const error = responses.find(({ type }) => type === 'E');
  assert.equal(error && decodeErrorResponse(error.payload).message, undefined);
  return responses.filter(({ type }) => type === 'D' || type === 'd').map(({ payload }) => payload);
}

function onBothShards(name: string, messages: (key: number) => Buffer[]): void {
  test(name, async () => {
    const expected = await rows(...messages(homeKey));
    assert.notEqual(expected.length, 0);
    assert.deepEqual(await rows(...messages(otherKey)), expected);
  });
}

before(async () => {
  platform = await TestPlatform.start();
  await platform.psql(`CREATE TYPE early AS (n int);
    CREATE TABLE teams (k int PRIMARY KEY); INSERT INTO teams SELECT generate_series(1, 9)`);
  await platform.cli(['shards', 'init', '--key', 'k']);
  await platform.cli(['shards', 'split']);
  session = await RawSession.connectTo((await platform.cli(['connection-string'])).stdout.trim());
  for (let key = 1; key <= 9; key++) {
    const [route] = await rows(query(`SELECT FROM teams WHERE k = ${key} LIMIT 0`), query('SHOW strata.route'));
    if (route!.includes('s1')) homeKey = key;
    else otherKey = key;
  }
  // Creating a large object uses an OID only on the home shard. The OIDs of the types then differ slightly between the
  // shards, so that their ranges overlap.
  await rows(query('SELECT lo_create(0)'), query(TYPES), query(SAMPLES));
});
after(async () => {
  session.close();
  await platform.destroy();
});

test('types created after a split have different OIDs on the second shard', async () => {
  const oidOn = (key: number): Promise<Buffer[]> => rows(query(samples(key, 'pg_typeof(tone)::oid')));
  assert.notDeepEqual(await oidOn(otherKey), await oidOn(homeKey));
});

onBothShards('arrays, composites, domains and ranges have the OIDs of the home shard', (key) => binary(samples(key)));

onBothShards('anonymous records and row types of tables have the OIDs of the home shard', (key) =>
  binary(samples(key, 's, ARRAY[s], ROW(tone, ROW(), ARRAY[ROW(span, 1)], ARRAY[1], (nested).raw), ARRAY[ROW(tones)]')),
);

onBothShards('OIDs are translated in a value that is larger than a network packet', (key) =>
  binary(samples(key, 'ARRAY(SELECT ROW(nested, repeat($$x$$, n % 7)) FROM generate_series(1, 2000) n)')),
);

onBothShards('OIDs are translated when portals in different formats are read alternately', (key) => [
  query('BEGIN'),
  parse('', samples(key)),
  bindPortal('binary', '', [], 1),
  bindPortal('text', '', [], 0),
  ...[1, 2, 3].flatMap(() => [execute('binary', 1), SYNC, execute('text', 1)]),
  SYNC,
  query('COMMIT'),
]);

onBothShards('OIDs in binary cursors are translated, in both query protocols', (key) => [
  query(`BEGIN; DECLARE c BINARY SCROLL CURSOR FOR ${samples(key)}; FETCH ALL c`),
  ...binary('FETCH BACKWARD ALL c'),
  query('COMMIT'),
]);

onBothShards('OIDs are translated in a binary COPY of a query or of a reference table', (key) => [
  query(`COPY /* ( é */ (${samples(key, `s.*, ')é', '2020-01-01'::date`)}) TO STDOUT (FORMAT binary)`),
  ...binary(`COPY (${samples(key)} LIMIT 0) TO STDOUT WITH BINARY`),
  query(`BEGIN; ${samples(key)}; COPY BINARY samples TO STDOUT; COPY samples (id, labels) TO STDOUT BINARY`),
  query('COPY samples TO STDOUT; COMMIT'),
]);

test('an error in the query of a binary COPY has its position', async () => {
  const copy = (key: number): Buffer[] => [query(`COPY /* é */ (${samples(key, 'missing')}) TO STDOUT BINARY`)];
  assert.deepEqual(await exchange(copy(otherKey)), await exchange(copy(homeKey)));
});

test('OID translation between shards reflects DDL within a transaction, and its rollback', async () => {
  await rows(query('SET strata.multi_shard = on; BEGIN; CREATE TYPE late AS (tone tone); SAVEPOINT created'));
  for (const sql of ['SELECT', 'DROP TYPE late; ROLLBACK TO created']) {
    await rows(query(sql));
    const read = (key: number): Promise<Buffer[]> => rows(...binary(samples(key, 'ARRAY[ROW(tone)::late]')));
    assert.deepEqual(await read(otherKey), await read(homeKey));
  }
  await rows(query('ROLLBACK'));
});

test('binary parameters and COPY FROM take the OIDs of the home shard, and a scatter read returns them', async () => {
  const [row] = await rows(...binary(`${samples(homeKey, 'nested, tones')} DESC LIMIT 1`));
  const tonesAt = 6 + row!.readInt32BE(2);
  const [header] = await rows(query('COPY (SELECT WHERE false) TO STDOUT BINARY'));
  for (const key of [homeKey, otherKey]) {
    const insert = `INSERT INTO notes VALUES (${key}, $1, $2) RETURNING nested, tones`;
    assert.deepEqual(await rows(...binary(insert, row!.subarray(6, tonesAt), row!.subarray(tonesAt + 4))), [row]);
    const tuple = [integer(2, 3), integer(4, 4), integer(4, key), row!.subarray(2)];
    const data = Buffer.concat([header!.subarray(0, -2), ...tuple]);
    await rows(query('COPY notes FROM STDIN BINARY'), encodeMessage('d', data), COPY_DONE);
  }
  const all = await rows(query('SET strata.scatter = on'), ...binary('SELECT nested, tones FROM notes'));
  assert.deepEqual(all, [row, row, row, row]);
});
