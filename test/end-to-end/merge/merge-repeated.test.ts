/** Tests branches that are merged many times, in both directions. */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { test } from 'node:test';
import * as fc from 'fast-check';
import { rounds, slow } from '../../extent.ts';
import { MergedBranches } from './merged-branches.ts';
import { startShop } from './shop.ts';

const { platform } = await startShop();

const RUNS = {
  seed: Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31)),
  numRuns: rounds(0, 6),
};

/**
 * Templates of the row changes that the two branches make. `$` is replaced by a random number. A `%` that follows `=`
 * or `+` is replaced by the branch's number, 0 or 1. One branch therefore changes only even IDs and the other only odd
 * IDs, so they never conflict.
 */
const CHANGES = [
  'INSERT INTO shared SELECT ($ * 20 + i) * 2 + %, NULL, i FROM generate_series(1001, 1020) i ON CONFLICT DO NOTHING',
  "UPDATE shared SET text = text || '+' WHERE id % 2 = % AND id % 7 = $ % 7",
  'UPDATE shared SET n = -n, text = NULL WHERE id % 2 = % AND id / 2 % 11 = $ % 11',
  'DELETE FROM shared WHERE id % 2 = % AND id / 2 % 13 = $ % 13',
  'UPDATE shared SET id = id + 100000 WHERE id = $ * 2 + %',
];
const STATEMENTS = [...CHANGES, 'VACUUM shared', 'VACUUM FULL shared'];

test(
  `repeated merges preserve random changes that each side makes to its own rows (seed ${RUNS.seed})`,
  slow(),
  async () => {
    const branches = await MergedBranches.of(platform);
    const some = fc.array(fc.tuple(fc.constantFrom(...STATEMENTS), fc.nat(99), fc.nat(1)), { maxLength: 8 });
    const each = CHANGES.flatMap((text) =>
      [0, 1].map((side) => fc.tuple(fc.constant(text), fc.nat(99), fc.constant(side))),
    );
    const eachAndSome = fc.tuple(fc.tuple(...each), some).chain((parts) => {
      const statements = parts.flat();
      return fc.shuffledSubarray(statements, { minLength: statements.length });
    });
    let count = 0;
    /**
     * For each of the two branches: how many of its row inserts, updates and deletes were merged into the other branch.
     */
    const brought = [0, 1].map(() => [0, 0, 0]);
    await fc.assert(
      fc.property(fc.tuple(eachAndSome, some), async (turns) => {
        await branches.run(
          'main',
          'DROP TABLE IF EXISTS shared; CREATE TABLE shared (id int PRIMARY KEY, text text, n int); ' +
            "INSERT INTO shared SELECT i, 'row ' || i, i FROM generate_series(0, 1999) AS i",
        );
        const name = `random-${count++}`;
        await branches.create(name);
        const sides = ['main', name];
        const rowsOf = (branch: string, side: number) =>
          branches.run(branch, `SELECT * FROM shared WHERE id % 2 = ${side} ORDER BY id`);
        for (const statements of turns) {
          for (const [text, n, side] of statements) {
            const own = text
              .replaceAll('% 2 = %', `% 2 = ${side}`)
              .replaceAll('+ %', `+ ${side}`)
              .replaceAll('$', String(n));
            await branches.run(sides[side]!, own);
          }
          const expected = [await rowsOf('main', 0), await rowsOf(name, 1)];
          for (const [source, into, side] of [
            [name, 'main', 1],
            ['main', name, 0],
          ] as const) {
            const { conflicts, tables } = await branches.merge(source, { into });
            assert.deepEqual(conflicts, []);
            assert.deepEqual([await rowsOf(into, 0), await rowsOf(into, 1)], expected);
            await branches.assertIndexesIntact(into);
            for (const { inserted_rows: inserted, updated_rows: updated, deleted_rows: deleted } of tables) {
              brought[side] = [inserted, updated, deleted].map((rows, kind) => rows + brought[side]![kind]!);
            }
          }
        }
        await branches.delete(name);
      }),
      { ...RUNS, endOnFailure: true },
    );
    assert(
      brought.flat().every((rows) => rows > 0),
      `a kind of change never came: ${JSON.stringify(brought)}`,
    );
  },
);

test('merges track renamed and moved objects, although both sides reuse the same OIDs', async () => {
  const branches = await MergedBranches.of(platform);
  await branches.run('main', 'CREATE TABLE pets (id int PRIMARY KEY, name text)');
  await branches.create('renaming');
  const merged = async (source: string, into: string) =>
    assert.deepEqual((await branches.merge(source, { into })).conflicts, []);
  await branches.run('renaming', 'CREATE TABLE toys (id int PRIMARY KEY, name text)');
  await branches.run(
    'main',
    'CREATE TABLE bowls (id int PRIMARY KEY, name text); ALTER TABLE pets RENAME name TO title',
  );
  await merged('renaming', 'main');
  await branches.run(
    'main',
    'ALTER TABLE toys RENAME name TO kind; CREATE SCHEMA play; ALTER TABLE toys SET SCHEMA play',
  );
  await branches.run('renaming', "INSERT INTO pets VALUES (1, 'Rex'); INSERT INTO toys VALUES (1, 'ball')");
  await merged('renaming', 'main');
  const shown = "SELECT string_agg(concat(title, kind), ' ' ORDER BY id) FROM pets FULL JOIN play.toys USING (id)";
  assert.equal(await branches.run('main', shown), 'Rexball');
  await branches.run('renaming', "INSERT INTO pets VALUES (2, 'Tom'); INSERT INTO toys VALUES (3, 'bone')");
  await merged('main', 'renaming');
  assert.equal(await branches.run('renaming', shown), 'Rexball Tom bone');
  const owner = "SELECT nspowner::regrole FROM pg_namespace WHERE nspname = 'play'";
  assert.equal(await branches.run('renaming', owner), 'stratadb_owner');
});
