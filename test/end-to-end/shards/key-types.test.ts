/**
 * Tests that the router sends each text or UUID shard key to the shard that has its row, however the key is written.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { literal } from '../../../src/postgres/sql-text.ts';
import { COPY_DONE, copyData, EXECUTE, parse, query, SYNC } from '../pool/client-messages.ts';
import { bindPortal } from './messages.ts';
import { TwinDatabases } from './twin-databases.ts';

const UUIDS = Array.from({ length: 12 }, (_, at) => `a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a${10 + at}`);
const TYPES = {
  text: {
    keys: ['', 'a', 'A', 'a ', ' a', "it's", 'é', 'é', '日本', '😀', '007', '7', 'x'.repeat(300)],
    spellings: (key: string) => [key, `${key} `],
    binary: (key: string) => Buffer.from(key),
    inFunction: ['varchar', 'Zürich-1 ', 'Zürich1'],
  },
  uuid: {
    keys: UUIDS,
    spellings: (key: string) => [key, key.toUpperCase(), `{${key.replaceAll('-', '')}}`],
    binary: (key: string) => Buffer.from(key.replaceAll('-', ''), 'hex'),
    inFunction: ['uuid', 'A0EEBC99-9c0b-4ef8-bb6d-6bb9bd380a11', 'b0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'],
  },
};

let twins: TwinDatabases;

before(async () => (twins = await TwinDatabases.start()));
after(() => twins.platform.destroy());

for (const [type, { keys, spellings, binary, inFunction }] of Object.entries(TYPES)) {
  test(`${type} shard keys find rows written before a split, or later by INSERT or COPY`, async () => {
    const values = keys.map((key) => `(${literal(key)}, 0)`).join();
    const [columnType, own, other] = inFunction;
    const sql = `DROP TABLE IF EXISTS t, u; DROP FUNCTION IF EXISTS f;
      CREATE TABLE t (k ${type} NOT NULL, n int); INSERT INTO t VALUES ${values};
      CREATE TABLE u (k ${columnType} NOT NULL); INSERT INTO u VALUES ('${own}');
      CREATE FUNCTION f(${columnType}) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT count(*) FROM u WHERE k = $1'`;
    await twins.shard(sql, '--key k --function f');
    await twins.resize(2);
    // The shim checks the keys in a function, and must agree with the router on their buckets. For the second type,
    // this is also the first statement since `shards remove` and `shards init`, which have outdated the router's cache.
    const call = (key: string) => twins.platform.psql(`SELECT f(${key}) FROM u WHERE k = '${own}'`, twins.url);
    assert.equal(await call('k'), '1');
    await assert.rejects(call(`'${other}'`), /ST-S002/);
    await twins.withTwin(async (twin) => {
      await twin.run([
        parse('add', 'INSERT INTO t VALUES ($1, 1)'),
        parse('get', 'SELECT * FROM t WHERE k = $1 ORDER BY n'),
        SYNC,
      ]);
      await twin.run([query('COPY t FROM STDIN'), ...keys.map((key) => copyData(`${key}\t2\n`)), COPY_DONE]);
      for (const key of keys) {
        for (const value of [binary(key), ...spellings(key)])
          await twin.run(['add', 'get'].flatMap((name) => [bindPortal('', name, [value]), EXECUTE, SYNC]));
        for (const value of spellings(key)) await twin.query(`SELECT * FROM t WHERE k = ${literal(value)} ORDER BY n`);
      }
      await twin.query('SET strata.scatter = on; SELECT k, count(*) FROM t GROUP BY k ORDER BY k');
      await twin.query(`SET strata.multi_shard = on; INSERT INTO t VALUES ${values} RETURNING k`);
      await twin.query('UPDATE t SET n = n + 1; INSERT INTO t SELECT k, 9 FROM t ORDER BY k, n LIMIT 20 RETURNING k');
      for (const key of keys) await twin.query(`SELECT * FROM t WHERE k = ${literal(key)} ORDER BY n`);
    });
    await twins.resize(1);
    await twins.platform.cli(['shards', 'remove']);
  });
}
