/** Tests that materialized views and large objects arrive in the same commit as the rows that changed with them. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { slowIf } from '../../../../test/extent.ts';
import { EnginePair } from '../../../../test/harness/follow/engine-pair.ts';

const SETUP = `CREATE EXTENSION lo; CREATE TABLE keyless AS SELECT 0 AS n; SELECT lo_from_bytea(77, int4send(0));
  CREATE TABLE t (id int PRIMARY KEY, n int, a oid, b lo);
  INSERT INTO t VALUES (1, 0, lo_from_bytea(0, int4send(0)), lo_from_bytea(0, repeat('x', 600000)::bytea));
  CREATE MATERIALIZED VIEW m AS SELECT id, n FROM t; CREATE UNIQUE INDEX ON m (id)`;
const HAS_OBJECT = 'lo_get(a) = int4send(n)';
const HAS_VIEW = 'n = (SELECT n FROM m)';
const UNREFERENCED = ['SELECT lo_put(77, 0, int4send(n)) FROM t', 'lo_get(77) = int4send(n)'];
const CASES = {
  overwritten: ['SELECT lo_put(a, 0, int4send(n)) FROM t', HAS_OBJECT],
  appended: [`SELECT lo_put(b, 599999 + n, 'y') FROM t`, 'length(lo_get(b)) = 600000 + n'],
  middle: ['SELECT lo_put(b, 300000, int4send(n)) FROM t', 'n = 0 OR lo_get(b, 300000, 4) = int4send(n)'],
  unreferenced: UNREFERENCED,
  pages: UNREFERENCED,
  truncated: ['SELECT lo_truncate(lo_open(77, 131072), 4 + n) FROM t', 'length(lo_get(77)) = 4 + n'],
  unwatched: ['SELECT lo_put(a, 0, int4send(n)) FROM t', HAS_OBJECT],
  replaced: ['SELECT lo_unlink(a) FROM t; UPDATE t SET a = lo_from_bytea(0, int4send(n))', HAS_OBJECT],
  concurrent: ['REFRESH MATERIALIZED VIEW CONCURRENTLY m', HAS_VIEW],
  keyless: ['UPDATE keyless SET n = n + 1; REFRESH MATERIALIZED VIEW CONCURRENTLY m', HAS_VIEW],
  refreshed: ['REFRESH MATERIALIZED VIEW m', HAS_VIEW],
};
/** Variants of the cases beside them. */
const SLOW_CASES = ['appended', 'middle', 'pages', 'replaced', 'keyless'];

let pair: EnginePair;
before(async () => void (pair = await EnginePair.create()));
after(() => pair?.[Symbol.asyncDispose]());

for (const [name, [write, invariant]] of Object.entries(CASES)) {
  test(`every commit of the branch is a moment of the source: ${name}`, slowIf(SLOW_CASES.includes(name)), async () => {
    await using followed = await pair.database(name, SETUP);
    if (name === 'overwritten') followed.scheduleMs = 100;
    if (name === 'pages' || name === 'truncated')
      await followed.inSource('GRANT SELECT ON pg_largeobject TO app', 'postgres');
    if (name === 'unwatched') await followed.inSource('SELECT count(lo_create(0)) FROM generate_series(1, 1000)');
    followed.start();
    await followed.settle();
    const writer = await followed.connectSource();
    try {
      for (const seen = new Set<string>(); seen.size < 4; await sleep(10)) {
        await writer.query(`UPDATE t SET n = n + 1; ${write}`);
        const row = await followed.inTarget(`SELECT n, ${invariant} FROM t`);
        assert.match(row, /\|true$/);
        assert.deepEqual(followed.errors, []);
        assert.equal(followed.progress!.deviations!.length, name === 'unwatched' ? 1 : 0);
        seen.add(row);
      }
    } finally {
      await writer.end();
    }
  });
}

test("a write that changes no row ends the source's silence, even before a cutover", async () => {
  await using followed = await pair.database('silence', `SELECT lo_from_bytea(77, 'a'); CREATE SEQUENCE s`);
  followed.start();
  await followed.until('the copy is complete', () => followed.isCopied);
  for (const [write, hasArrived] of [
    [`SELECT lo_put(77, 0, 'b')`, `SELECT lo_get(77) = 'b'`],
    ['CREATE VIEW v AS SELECT 1', `SELECT count(*) = 1 FROM pg_class WHERE relname = 'v'`],
    [`SELECT nextval('s')`, 'SELECT is_called FROM s'],
  ] as const) {
    const beforeMs = performance.now();
    await followed.inSource(write);
    await followed.until('the write arrives', async () => (await followed.inTarget(hasArrived)) === 'true');
    const silentSinceMs: number[] = [];
    await followed.cutover(undefined, undefined, false, async (silentMs) => {
      silentSinceMs.push(performance.now() - silentMs);
      return true;
    });
    assert(silentSinceMs[0]! >= beforeMs, write);
  }
});

test('the stream shows neither a write to a large object, nor where the rows of a refresh begin', async () => {
  await using followed = await pair.database(
    'limits',
    `CREATE MATERIALIZED VIEW m AS SELECT unnest(current_setting('my.rows', true)::int[]); SELECT lo_create(77)`,
  );
  await followed.inSource(`SELECT pg_create_logical_replication_slot('${followed.slot}', 'test_decoding')`);
  const streamOf = async (sql: string): Promise<string> => {
    await followed.inSource(sql);
    return followed.inSource(`SELECT data FROM pg_logical_slot_get_changes('${followed.slot}', NULL, NULL,
      'include-xids', 'off', 'skip-empty-xacts', 'on', 'include-rewrites', 'on')`);
  };
  const refresh = (rows: string): string => `SET my.rows = '{${rows}}'; REFRESH MATERIALIZED VIEW m;`;
  const once = await streamOf(refresh('1, 2'));
  assert.match(once, /INSERT/);
  assert.equal(await streamOf(refresh('1') + refresh('2')), once);
  assert.equal(await streamOf(`${refresh('')} SELECT lo_put(77, 0, 'x')`), '');
});
