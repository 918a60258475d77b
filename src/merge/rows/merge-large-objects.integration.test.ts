/**
 * Tests that large objects are merged like rows. The base, source and target are three databases of a stock Postgres.
 */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { acceptingDoubts } from '../testing/accepted-doubts.test-data.ts';
import { setTimeout as sleep } from 'node:timers/promises';
import { scaled } from '../../../test/extent.ts';
import { testsVersion, VanillaPostgres } from '../../../test/harness/vanilla.ts';
import type { MergeOutcome, RowChange, Resolution, RowMerge } from '../../api/row-comparison.ts';
import { PG_VERSIONS } from '../../postgres/version.ts';
import { compareDatabases } from '../diff/compare-databases.ts';
import { mergeDatabases } from '../merge-databases.ts';

let postgres: VanillaPostgres;

async function run(database: string, sql: string): Promise<unknown[][]> {
  const client = await postgres.connect(database);
  try {
    return [await client.query<unknown[]>({ text: sql, rowMode: 'array' })].flat().at(-1)!.rows;
  } finally {
    await client.end();
  }
}

async function sidesOf(name: string, sides: { base: string; theirs: string; ours: string }): Promise<void> {
  await run('template1', `CREATE DATABASE ${name}_base`);
  await run(`${name}_base`, sides.base);
  for (const side of ['theirs', 'ours'] as const) {
    await run('template1', `CREATE DATABASE ${name}_${side} TEMPLATE ${name}_base`);
    await run(`${name}_${side}`, sides[side]);
  }
}

const sideOf = (name: string, of: string) => ({ databases: [name], open: () => postgres.connect(`${name}_${of}`) });
const comparison = { changed: 'nobody knows', isBase: true };

async function merge(name: string, options: Partial<RowMerge> = {}): Promise<MergeOutcome> {
  const merged = {
    ...{ database: name, comparison, isTargetOfBase: true, settled: new Map<string, Resolution>(), rules: new Map() },
    ...{ base: sideOf(name, 'base'), theirs: sideOf(name, 'theirs'), ...options },
  };
  return (await mergeDatabases(sideOf(name, 'ours'), [merged], { isPreview: false, willCommit: () => {} }))[0]!;
}

const OBJECTS = `SELECT oid::int, CASE WHEN length(lo_get(oid)) < 50 THEN encode(lo_get(oid), 'escape')
    ELSE md5(lo_get(oid)) END, pg_get_userbyid(lomowner),
    ARRAY(SELECT each::text FROM unnest(lomacl) AS each ORDER BY 1), obj_description(oid, 'pg_largeobject')
  FROM pg_largeobject_metadata ORDER BY oid`;
const objectsOf = (database: string) => run(database, OBJECTS);
/** The write mode flag of `lo_open()`. */
const INV_WRITE = 0x20000;
const make = (...oids: readonly number[]): string =>
  oids.map((oid) => `SELECT lo_from_bytea(${oid}, 'object ${oid}')`).join('; ');

for (const version of PG_VERSIONS.filter((each) => testsVersion(each, 18))) {
  describe(`changes to large objects merge correctly on Postgres ${version}`, scaled(), () => {
    before(async () => {
      postgres = new VanillaPostgres(version);
      await postgres.initdb();
      await postgres.start({ fsync: 'off', max_locks_per_transaction: '10' });
      await run('template1', 'CREATE ROLE ann; CREATE ROLE bob');
    });
    after(() => postgres[Symbol.asyncDispose]());

    test('large objects are merged with their owners, grants and comments', async () => {
      await sidesOf('all_of_it', {
        base:
          `${make(1, 2, 3, 4, 5, 6)}; GRANT SELECT ON LARGE OBJECT 6 TO bob WITH GRANT OPTION; SET ROLE bob; ` +
          'GRANT SELECT ON LARGE OBJECT 6 TO ann; RESET ROLE',
        theirs: `${make(10)}; ALTER LARGE OBJECT 10 OWNER TO ann;
          GRANT SELECT ON LARGE OBJECT 10 TO bob WITH GRANT OPTION; GRANT SELECT ON LARGE OBJECT 10 TO PUBLIC;
      COMMENT ON LARGE OBJECT 10 IS 'it''s new'; SELECT lo_put(1, 3, 'xyz'); SELECT lo_unlink(2);
        ALTER LARGE OBJECT 3 OWNER TO bob; COMMENT ON LARGE OBJECT 5 IS 'theirs';
      SELECT lo_from_bytea(11, convert_to(repeat('0123456789', 200000), 'UTF8')); SELECT lo_put(11, 5000000, 'end');
      SELECT lo_truncate(lo_open(lo_create(12), ${INV_WRITE}), 4096); REVOKE ALL ON LARGE OBJECT 6 FROM bob CASCADE;
        GRANT UPDATE ON LARGE OBJECT 6 TO ann`,
        ours: `${make(20)}; SELECT lo_put(3, 0, 'OURS'); SELECT lo_unlink(4)`,
      });
      const { conflicts, tables, notes } = await merge('all_of_it');
      assert.deepEqual([conflicts, notes], [[], []]);
      assert.deepEqual(tables, [{ schema: 'pg_catalog', name: 'pg_largeobject', inserted: 3, updated: 4, deleted: 1 }]);
      const [theirs, ours] = await Promise.all(['all_of_it_theirs', 'all_of_it_ours'].map(objectsOf));
      const [third] = ours!.filter(([oid]) => oid === 3);
      assert.deepEqual(third!.slice(1, 3), ['OURSct 3', 'bob']);
      const isOf = (oids: readonly number[]) => (row: unknown[]) => oids.includes(row[0] as number);
      assert.deepEqual(ours!.filter(isOf([1, 5, 6, 10, 11, 12])), theirs!.filter(isOf([1, 5, 6, 10, 11, 12])));
      assert.deepEqual(
        ours!.map(([oid]) => oid),
        [1, 3, 5, 6, 10, 11, 12, 20],
      );
    });

    test('different changes to one large object are a conflict that either side resolves', async () => {
      await sidesOf('both', {
        base: make(1, 2, 3, 4),
        theirs:
          `SELECT lo_put(1, 0, 'theirs'); SELECT lo_unlink(2); SELECT lo_put(3, 0, 'theirs'); ` +
          `SELECT lo_put(4, 0, 'same'); SELECT lo_from_bytea(10, 'theirs'); ${make(11)}`,
        ours:
          `SELECT lo_put(1, 0, 'ours'); SELECT lo_put(2, 0, 'ours'); SELECT lo_unlink(3); ` +
          `SELECT lo_put(4, 0, 'same'); SELECT lo_from_bytea(10, 'ours'); ${make(11)}`,
      });
      const { conflicts } = await merge('both');
      assert.deepEqual(
        conflicts.map(({ kind, key, column = '', sides }) => [key?.['loid'], kind, column, sides.join()].join(' ')),
        [
          '3 update_missing  ours,theirs',
          '1 update_update content ours,theirs',
          '2 delete_update  ours,theirs',
          '10 insert_exists  ours,theirs',
          ' unproven  theirs',
        ],
      );
      assert.equal((await objectsOf('both_ours')).length, 5, 'nothing was merged');
      const take = { '1': 'theirs', '2': 'theirs', '3': 'theirs', '10': 'ours' } as const;
      const settled = new Map(
        conflicts.map(({ id, key }) => [id, { take: take[(key?.['loid'] ?? '1') as keyof typeof take] }]),
      );
      assert.deepEqual((await merge('both', { settled })).conflicts, []);
      assert.deepEqual(
        (await objectsOf('both_ours')).map(([oid, content]) => [oid, content]),
        [
          [1, 'theirs 1'],
          [3, 'theirs 3'],
          [4, 'samect 4'],
          [10, 'ours'],
          [11, 'object 11'],
        ],
      );
    });

    test('two new large objects with the same OID conflict even with --ours or --theirs', async () => {
      const file = (id: number, text: string) =>
        `INSERT INTO files VALUES (${id}, lo_from_bytea(10, '${text}')), (${id + 1}, lo_from_bytea(11, 'same'))`;
      await sidesOf('number', {
        base: 'CREATE TABLE files (id int PRIMARY KEY, content oid)',
        theirs: file(1, 'theirs'),
        ours: file(3, 'ours'),
      });
      for (const prefer of ['ours', 'theirs'] as const) {
        const { conflicts } = await merge('number', { prefer });
        assert.deepEqual(
          conflicts.map(({ kind, key }) => [kind, key]),
          [
            ['insert_exists', { loid: '10' }],
            ['unproven', undefined],
          ],
        );
        assert.match(conflicts[0]!.message!, /lo_from_bytea\(0, lo_get\(10\)\)/);
      }
      const pick = [{ table: 'files', keys: [['2']] }];
      const { accepted } = await acceptingDoubts((settled) => merge('number', { pick, settled }));
      assert.match(accepted[0]!.message!, /^large objects are not cherry-picked/);
      await run(
        'number_theirs',
        'UPDATE files SET content = lo_from_bytea(0, lo_get(10)) WHERE content = 10; SELECT lo_unlink(10)',
      );
      const shared = await acceptingDoubts((settled) => merge('number', { settled }));
      assert.match(shared.accepted[0]!.message!, /^both branches created large objects .* such as 11:/);
      const files = `SELECT encode(lo_get(content), 'escape') FROM files ORDER BY id`;
      assert.deepEqual((await run('number_ours', files)).flat(), ['theirs', 'same', 'ours', 'same']);
    });

    test('a merge waits for a concurrent lo_unlink, and then reports a conflict', async () => {
      await sidesOf('unlinked', { base: make(1), theirs: "SELECT lo_put(1, 0, 'theirs')", ours: '' });
      const client = await postgres.connect('unlinked_ours');
      await client.query('BEGIN; SELECT lo_unlink(1)');
      const merging = merge('unlinked');
      const waiting = 'SELECT FROM pg_locks WHERE pg_backend_pid() = ANY (pg_blocking_pids(pid))';
      while ((await client.query(waiting)).rowCount === 0) await sleep(10);
      await client.query('COMMIT');
      await client.end();
      assert.deepEqual(
        (await merging).conflicts.map(({ kind }) => kind),
        ['update_missing'],
      );
      assert.deepEqual(await run('unlinked_ours', 'SELECT FROM pg_largeobject'), []);
    });

    test('a merge can change more large objects than Postgres has locks for', async () => {
      const many = (from: number): string =>
        `SELECT lo_from_bytea(n, 'x') FROM generate_series(${from}, ${from + 4_999}) AS n`;
      const giveAway = `UPDATE pg_largeobject_metadata SET lomowner = 'bob'::regrole, lomacl = '{bob=rw/bob,ann=r/bob}';
    INSERT INTO pg_description SELECT oid, 2613, 0, 'of Bob' FROM pg_largeobject_metadata`;
      await sidesOf('many', {
        base: many(1) + '; ' + many(30_001),
        theirs:
          'DELETE FROM pg_largeobject_metadata WHERE oid <= 30000; DELETE FROM pg_largeobject WHERE loid <= 30000; ' +
          `${many(60_001)}; ${giveAway}`,
        ours: '',
      });
      const { tables } = await merge('many');
      assert.deepEqual(tables, [
        { schema: 'pg_catalog', name: 'pg_largeobject', inserted: 5_000, updated: 5_000, deleted: 5_000 },
      ]);
      const sums = `SELECT count(*)::int, min(oid)::int, array_agg(DISTINCT concat_ws(' ', lomowner::regrole, lomacl,
        obj_description(oid, 'pg_largeobject')))
    FROM pg_largeobject_metadata`;
      assert.deepEqual(await run('many_ours', sums), [[10_000, 30_001, ['bob {bob=rw/bob,ann=r/bob} of Bob']]]);
      await assert.rejects(run('many_ours', 'DROP ROLE ann'), /cannot be dropped because some objects depend on it/);
    });

    test('only the differing chunks of a large object are written, and truncation is merged', async () => {
      const long = (oid: number) => `SELECT lo_from_bytea(${oid}, convert_to(repeat('0123456789', 1000000), 'UTF8'))`;
      const open = (oid: number) => `lo_open(${oid}, ${INV_WRITE})`;
      await sidesOf('long', {
        base: `${long(1)}; ${long(2)}`,
        theirs:
          `SELECT lo_put(1, 5000000, 'changed'); SELECT lo_truncate(${open(2)}, 3000000); ` +
          `SELECT lo_put(2, 6000000, 'end')`,
        ours: '',
      });
      const whole =
        `SELECT loid::int, count(*)::int, md5(string_agg(data, '' ORDER BY pageno)) FROM pg_largeobject ` +
        'GROUP BY 1 ORDER BY 1';
      const written = async () =>
        (
          await run(
            'long_ours',
            'SELECT count(*)::int FROM pg_largeobject WHERE xmin::text <> (SELECT min(xmin::text::int8)::text ' +
              'FROM pg_largeobject)',
          )
        )[0]![0];
      assert.equal(await written(), 0);
      assert.deepEqual((await merge('long')).conflicts, []);
      assert.deepEqual(await run('long_ours', whole), await run('long_theirs', whole));
      assert.equal(await written(), 3);
    });

    if (version >= 18) {
      test("the target's default privileges are not applied to merged large objects", async () => {
        await sidesOf('defaults', {
          base: '',
          theirs: make(1),
          ours: 'ALTER DEFAULT PRIVILEGES GRANT ALL ON LARGE OBJECTS TO ann',
        });
        await merge('defaults');
        assert.deepEqual(await run('defaults_ours', `SELECT has_largeobject_privilege('ann', 1, 'SELECT')`), [[false]]);
      });
    }

    test('a diff reports changed large objects as rows', async () => {
      await sidesOf('compared', {
        base: make(1, 2, 3),
        theirs: `SELECT lo_put(1, 0, 'O'); SELECT lo_unlink(2); ${make(4)}`,
        ours: '',
      });
      const changes: RowChange[] = [];
      const reader = {
        database: () => {},
        table: () => {},
        sequence: () => {},
        change: (each: RowChange) => void changes.push(each),
      };
      await compareDatabases(sideOf('compared', 'base'), sideOf('compared', 'theirs'), comparison, reader);
      assert.deepEqual(
        changes.map((each) => `${each.kind} ${(each.kind === 'insert' ? each.after : each.before)[0]}`),
        ['update 1', 'delete 2', 'insert 4'],
      );
    });
  });
}
