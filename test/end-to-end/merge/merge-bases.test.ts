/**
 * Tests that the merge base is the newest state that both branches share, whether they got it by branching, a merge or
 * a cherry-pick. If one side later reverts a shared change, the revert therefore counts as a change.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { Metadata, STATE_FILE_NAME } from '../../../src/control/metadata/metadata.ts';
import { Dice } from '../../../src/merge/testing/random-schemas.test-data.ts';
import { rounds, slow } from '../../extent.ts';
import { FaultyDisk } from '../../pageserver/faulty-disk.ts';
import { rawSql } from '../../raw-sql.ts';
import { MergedBranches, type MergedInto } from './merged-branches.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));

/**
 * The test advances the pageserver's clock by this many seconds, so that all earlier history falls outside the
 * retention period.
 */
const AGE_SECONDS = 8 * 24 * 3600;

const scratch = mkdtempSync(join(tmpdir(), 'strata-merge-bases-'));
let disk: FaultyDisk | undefined;
let platform: TestPlatform;
let branches: MergedBranches;
before(async () => {
  const dataDir = join(scratch, 'data');
  mkdirSync(dataDir);
  disk = FaultyDisk.make(join(dataDir, 'pageserver'), scratch, 'pageserver');
  platform = await TestPlatform.start({ dataDir, env: { ...disk?.environment, STRATA_TEST_LEASE_SECONDS: '8' } });
  branches = await MergedBranches.of(platform);
});
after(async () => {
  await platform.destroy();
  rmSync(scratch, { recursive: true, force: true });
});

async function merge(source: string, options: MergedInto = {}): Promise<void> {
  const { conflicts, notes } = await branches.merge(source, options);
  assert.deepEqual([conflicts, notes.filter((note) => !/ has id \d+ in the target branch/.test(note))], [[], []]);
}

const rowsOf = (branch: string, table: string): Promise<string> =>
  branches.run(branch, `SELECT string_agg(${table}::text, ' ' ORDER BY ${table}) FROM ${table}`);

test('changes merged from a branch are not merged again through its child', async () => {
  await branches.run('main', 'CREATE TABLE stacked (id int PRIMARY KEY, a int); INSERT INTO stacked VALUES (1, 1)');
  await branches.create('lower');
  await branches.run('lower', 'INSERT INTO stacked VALUES (2, 2); CREATE TABLE scrap (); CREATE TABLE short ()');
  await branches.create('upper', 'lower');
  await branches.run('lower', 'DROP TABLE short');
  await merge('lower');
  // The new table `own` may get the same OID as a table of the source that was never merged. The merge must not confuse
  // the two.
  await branches.run(
    'main',
    'DELETE FROM stacked WHERE id = 2; DROP TABLE scrap; CREATE TABLE own (); ALTER TABLE stacked RENAME a TO b',
  );
  await branches.run('upper', 'UPDATE stacked SET a = 7 WHERE id = 1');
  await merge('upper');
  const tables = `SELECT string_agg(tablename, ' ' ORDER BY tablename) FROM pg_tables WHERE schemaname = 'public'`;
  assert.equal(await branches.run('main', `SELECT id, b FROM stacked; ${tables}`), '1|7\nown stacked');
  for (const each of ['upper', 'lower']) await branches.delete(each);
});

test('a merge after a branch restore remembers the earlier merge base and renumbered IDs', async () => {
  await branches.run(
    'main',
    'CREATE TABLE posts (id serial PRIMARY KEY, title text); CREATE TABLE remarks (post int REFERENCES posts)',
  );
  await branches.create('restored');
  await branches.run('main', `INSERT INTO posts VALUES (100, 'ours'); SELECT setval('posts_id_seq', 200)`);
  await branches.run('restored', `INSERT INTO posts VALUES (100, 'theirs'), (101, 'gone')`);
  await merge('restored', { rules: { 'posts.id': 'renumber' } });
  for (const each of ['main', 'restored']) await branches.restoreAfter(each, 'DELETE FROM posts');
  await branches.run('restored', 'DELETE FROM posts WHERE id = 101; INSERT INTO remarks VALUES (100)');
  await merge('restored');
  const shown = 'SELECT title, count(post) FROM posts LEFT JOIN remarks ON post = id GROUP BY 1 ORDER BY 1';
  assert.equal(await branches.run('main', shown), 'ours|0\ntheirs|1');
  await branches.delete('restored');
});

test("a cherry-picked row's value becomes that row's merge base for later merges", async () => {
  await branches.run(
    'main',
    `CREATE TABLE picked (id int PRIMARY KEY, a text, b text); INSERT INTO picked SELECT i, 'a', 'b' ` +
      'FROM generate_series(1, 4) i',
  );
  await branches.create('picking');
  await branches.run(
    'picking',
    `UPDATE picked SET a = 'p' WHERE id < 4; DELETE FROM picked WHERE id = 4; INSERT INTO picked VALUES (5, 'p'), ` +
      `(6, 'p'), (7, 'p')`,
  );
  await merge('picking', { cherry_pick: [{ table: 'picked' }] });
  await branches.run(
    'main',
    `UPDATE picked SET a = 'a' WHERE id = 1; UPDATE picked SET a = 'ours' WHERE id = 3; DELETE FROM picked ` +
      `WHERE id = 5; UPDATE picked SET b = 'ours' WHERE id = 7`,
  );
  await branches.run(
    'picking',
    `UPDATE picked SET a = 'a' WHERE id IN (2, 3, 7); INSERT INTO picked VALUES (4, 'a', 'b'); DELETE FROM picked ` +
      'WHERE id = 6',
  );
  const { conflicts } = await branches.merge('picking');
  assert.deepEqual(
    conflicts.map(({ kind, key }) => [kind, key]),
    [['update_update', { id: '3' }]],
  );
  await merge('picking', { resolve: { [conflicts[0]!.id]: { take: 'ours' } } });
  assert.equal(await rowsOf('main', 'picked'), '(1,a,b) (2,a,b) (3,ours,b) (4,a,b) (7,a,ours)');
  await branches.delete('picking');
});

test('a cherry-pick advances the merge base only for the cells that it changed', async () => {
  await branches.run(
    'main',
    'CREATE TABLE cells (id int PRIMARY KEY, likes int, tags jsonb); INSERT INTO cells ' +
      `VALUES (1, 10, '{"a": 1, "b": 1}')`,
  );
  for (const each of ['tagging', 'liking']) await branches.create(each);
  await branches.run('tagging', `UPDATE cells SET tags = tags || '{"c": 1}'`);
  await merge('tagging', { cherry_pick: [{ table: 'cells' }] });
  await branches.run('liking', 'UPDATE cells SET likes = 15');
  for (const into of ['main', 'tagging']) await merge('liking', { into });
  await branches.run('main', `UPDATE cells SET tags = tags - 'a'`);
  await branches.run('tagging', `UPDATE cells SET tags = tags - 'b'`);
  const rules = { 'cells.likes': 'sum', 'cells.tags': 'json' } as const;
  assert.deepEqual(
    (await branches.merge('tagging', { rules })).conflicts.map(({ column }) => column),
    ['tags'],
  );
  await merge('tagging', { rules, prefer: 'ours' });
  assert.equal(await branches.run('main', 'SELECT likes, tags FROM cells'), '15|{"b": 1, "c": 1}');
  for (const each of ['tagging', 'liking']) await branches.delete(each);
});

test('undoing a merge leaves the source unchanged, even after merges via a third branch', async () => {
  await branches.run('main', 'CREATE TABLE undone (id int PRIMARY KEY)');
  await branches.create('working');
  await branches.run('working', 'INSERT INTO undone VALUES (1), (2)');
  await merge('working');
  await branches.create('between');
  await merge('between', { into: 'working' });
  await merge('working', { undo: true });
  await branches.run('between', 'DELETE FROM undone WHERE id = 1');
  await merge('working', { into: 'between' });
  await branches.mergeAccepting('working');
  assert.deepEqual([await rowsOf('between', 'undone'), await rowsOf('main', 'undone')], ['(2)', '(1) (2)']);
  for (const each of ['working', 'between']) await branches.delete(each);
});

test('merges track renumbered IDs through a third branch and after a table is recreated', async () => {
  await branches.run('main', 'CREATE TABLE notes (id serial PRIMARY KEY, text text)');
  await branches.create('noting');
  await branches.run('main', `INSERT INTO notes VALUES (100, 'ours'); SELECT setval('notes_id_seq', 200)`);
  await branches.run('noting', `INSERT INTO notes VALUES (100, 'theirs')`);
  await branches.create('noting-on', 'noting');
  await branches.run('noting', `INSERT INTO notes VALUES (101, 'later')`);
  await merge('noting', { rules: { 'notes.id': 'renumber' } });
  await branches.create('carrier');
  await merge('carrier', { into: 'noting' });
  await branches.run(
    'main',
    'CREATE TABLE copy (LIKE notes INCLUDING INDEXES); INSERT INTO copy TABLE notes; DROP TABLE notes; ' +
      'ALTER TABLE copy RENAME TO notes',
  );
  for (const source of ['noting', 'noting-on', 'noting-on']) {
    await branches.run(source, `UPDATE notes SET text = text || '+' WHERE id = 100`);
    await merge(source);
  }
  await branches.run('noting-on', 'ALTER TABLE notes RENAME text TO line');
  await merge('noting-on');
  assert.equal(
    await branches.run('main', `SELECT string_agg(line, ' ' ORDER BY id) FROM notes`),
    'ours+ later theirs++',
  );
  for (const each of ['noting-on', 'noting', 'carrier']) await branches.delete(each);
});

const KEYS = [0, 1, 2, 3, 4, 5];
/**
 * The rows that the test expects on one branch. `value` is the row's value, or null if it is deleted. `count` is the
 * row's version: a counter that all branches share and that each write of the row increments. The test writes a row
 * only on a branch that has its latest version.
 */
type Versions = readonly { readonly count: number; readonly value: string | null }[];

test(
  `random merges keep each row's newest value if the merge base is known (seeds from ${SEED})`,
  slow(),
  async (t) => {
    let [sure, unsure] = [0, 0];
    for (let seed = SEED; seed < SEED + rounds(0, 10); seed++) {
      const dice = new Dice(seed);
      const table = `among_${seed}`;
      const first = `${seed}-0`;
      await branches.create(first);
      await branches.run(first, `CREATE TABLE ${table} (id int PRIMARY KEY, value text)`);
      const known = new Map<string, Versions>([[first, KEYS.map(() => ({ count: 0, value: null }))]]);
      const counts = KEYS.map(() => 0);
      const steps: string[] = [];
      const write = async (branch: string): Promise<void> => {
        const statements: string[] = [];
        const written = known.get(branch)!.map((version, id) => {
          if (version.count < counts[id]! || dice.roll(2) === 0) return version;
          const value = dice.one(['a', 'b', null]);
          statements.push(
            `DELETE FROM ${table} WHERE id = ${id}`,
            ...(value === null ? [] : [`INSERT INTO ${table} VALUES (${id}, '${value}')`]),
          );
          return { count: ++counts[id]!, value };
        });
        known.set(branch, written);
        steps.push(`${branch}: ${JSON.stringify(written)}`);
        await branches.run(branch, ['SELECT', ...statements].join('; '));
      };
      for (let step = 0; step < 16; step++) {
        const source = dice.one([...known.keys()]);
        await write(source);
        const others = [...known.keys()].filter((name) => name !== source);
        if (others.length < 3 && dice.roll(others.length + 1) === 0) {
          const name = `${seed}-${known.size}`;
          await branches.create(name, source);
          known.set(name, known.get(source)!);
          steps.push(`${name} from ${source}`);
          continue;
        }
        const into = dice.one(others);
        if (dice.roll(8) === 0) await branches.restoreAfter(into, `DELETE FROM ${table}`);
        const [theirs, ours] = [known.get(source)!, known.get(into)!];
        const ids = dice.roll(5) === 0 ? KEYS.filter((id) => theirs[id]!.value !== null && dice.roll(3) > 0) : KEYS;
        const pick = ids === KEYS ? {} : { cherry_pick: [{ table, where: `id = ANY ('{${ids.join()}}')` }] };
        const merged = ours.map((version, id) =>
          ids.includes(id) && theirs[id]!.count > version.count ? theirs[id]! : version,
        );
        const expected = merged.flatMap(({ value }, id) => (value === null ? [] : [`(${id},${value})`])).join(' ');
        steps.push(`${source} into ${into}: ${ids.join()}`);
        const { conflicts, accepted } = await branches.mergeAccepting(source, { into, ...pick });
        await branches.assertIndexesIntact(into);
        const isRight = conflicts.length === 0 && (await rowsOf(into, table)) === expected;
        if (accepted.length === 0)
          assert(isRight, [`seed ${seed}`, ...steps, JSON.stringify(conflicts), await rowsOf(into, table)].join('\n'));
        if (accepted.length === 0) sure++;
        else unsure++;
        if (!isRight) break;
        known.set(into, merged);
      }
      for (const name of [...known.keys()].toReversed()) await branches.delete(name);
    }
    t.diagnostic(`the base was known in ${sure} of ${sure + unsure} merges`);
    assert(sure > unsure);
  },
);

test('a merge works when the branch point and last merge predate the retention period', async (context) => {
  if (disk === undefined) return context.skip('there is no C compiler');
  await branches.run('main', 'CREATE TABLE aged (id int PRIMARY KEY)');
  for (const each of ['aging', 'unmerged']) await branches.create(each);
  await branches.run('aging', 'INSERT INTO aged VALUES (1), (2)');
  await merge('aging');
  await branches.run('main', 'DELETE FROM aged WHERE id = 1');
  await branches.run('aging', 'DELETE FROM aged WHERE id = 2; INSERT INTO aged VALUES (3)');
  await branches.run('unmerged', 'INSERT INTO aged VALUES (4)');
  await platform.stop();
  const metadata = Metadata.open(join(platform.dataDir, STATE_FILE_NAME));
  metadata.run(rawSql('UPDATE merges SET merged_at = merged_at - ?', AGE_SECONDS * 1000));
  metadata.close();
  disk.setClockAhead(AGE_SECONDS);
  await platform.start();
  const storage = (...args: string[]) =>
    platform.cliJson<{ name: string; oldest_timestamp?: string }[]>(['storage', ...args]);
  await waitUntil(
    async () => (await storage()).some(({ name }) => name === 'base of the next merge of aging'),
    'the base is kept',
  );
  const isCollected = async (): Promise<boolean> => {
    const stored = await storage('--gc').catch(() => []);
    return ['aging', 'unmerged'].every(
      (name) => stored.find((each) => each.name === name)?.oldest_timestamp !== undefined,
    );
  };
  await waitUntil(isCollected, 'history is gone', 60_000);
  for (const each of ['aging', 'unmerged']) await merge(each);
  assert.equal(await rowsOf('main', 'aged'), '(3) (4)');
});
