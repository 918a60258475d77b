import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { test, type TestContext } from 'node:test';
import { rawSql } from '../../../test/raw-sql.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { insertBranch } from '../branches/branch-row.ts';
import { MIGRATIONS } from '../metadata/migrations/schema.ts';
import { earlierMerges } from './earlier-merges.ts';
import { World } from '../../../test/harness/fake-world.ts';
import { headOf, MergeGraph } from './merge-graph.ts';
import { forgetUnreachedMerges, recordMerge } from '../branches/merge-records.ts';
import { type BranchRow, Metadata } from '../metadata/metadata.ts';

/**
 * Simulates an upgrade of Strata. Creates a metadata database with the schema from before the migration that added
 * `column`, and runs the SQL in the argument `merges` on it. Then opens that database with the current code, which
 * migrates it.
 */
function upgraded(context: TestContext, column: string, merges: string) {
  const directory = mkdtempSync(join(tmpdir(), 'strata-state-'));
  context.after(() => rmSync(directory, { recursive: true }));
  const path = join(directory, 'state');
  const database = new DatabaseSync(path);
  const version = MIGRATIONS.findIndex((migration) => migration.includes(`ADD COLUMN ${column}`));
  for (const migration of MIGRATIONS.slice(0, version)) database.exec(migration);
  database.exec(`
    PRAGMA user_version = ${version};
    INSERT INTO projects (id, tenant_id, name, pg_version, settings, default_endpoint_settings, store_passwords,
      history_retention_seconds, created_at, updated_at)
      VALUES ('shop', 't', 'shop', 17, '{}', '{}', 1, 86400, 0, 0);
    ${merges}`);
  database.close();
  const metadata = Metadata.open(path);
  const create = (id: string, ancestor: string, lsn: number) => {
    const names = { id, name: id, timeline_id: id, project_id: 'shop', pg_version: 17, pg_build: null, created_at: 0 };
    return insertBranch(metadata, { ...names, ancestor_timeline_id: ancestor, ancestor_lsn: lsn as Lsn });
  };
  return { metadata, pair: { branch: create('main', 'template', 100), source: create('dev', 'main', 200) } };
}

test('the merge base is flagged as unreliable after a cherry-pick by an older Strata release', (context) => {
  const { metadata, pair } = upgraded(
    context,
    'remembered',
    `INSERT INTO merges (from_timeline_id, from_lsn, into_timeline_id, merged_at, db_name, before_lsn, after_lsn,
      is_partial)
      VALUES ('dev', 300, 'main', 1, 'db', 400, 410, 1)`,
  );
  const isUnsure = (lsn: number): boolean =>
    earlierMerges(metadata, new MergeGraph(metadata, pair, 'db'), pair, { timelineId: 'dev', lsn: lsn as Lsn })
      .isBaseUnsure;
  assert.equal(isUnsure(200), true);
  const merge = {
    from_timeline_id: 'dev',
    into_timeline_id: 'main',
    merged_at: 2,
    databases: ['db'],
    isPartial: false,
  };
  recordMerge(metadata, { ...merge, from_lsn: 500 as Lsn, into_lsn: 600 as Lsn, remembered: [[]] }, new Map());
  assert.equal(isUnsure(500), false);
  assert.equal(isUnsure(200), true, 'and again when that is no longer kept');
  metadata.close();
});

test('in migrated metadata, a reverse merge made before an undo is not a merge base', (context) => {
  const { metadata, pair } = upgraded(
    context,
    'undone_lsn',
    `INSERT INTO merges (from_timeline_id, from_lsn, into_timeline_id, merged_at, db_name, before_lsn, after_lsn,
      undone_at)
      VALUES ('dev', 300, 'main', 1, 'db', 400, 410, 3), ('main', 420, 'dev', 2, 'db', 310, 320, NULL), ('main', 500,
        'dev', 4, 'db', 330, 340, NULL)`,
  );
  const graph = new MergeGraph(metadata, pair, 'db');
  assert.deepEqual(graph.merges.slice(1).map(graph.isWhole), [false, true]);
  assert.equal(graph.contentsOf(headOf(pair.branch)).has('dev'), false);
  metadata.close();
});

test("a removed branch's merge records stay only if it passed changes to another branch", async () => {
  await using world = new World();
  const { metadata, control } = world;
  const { project, branch: main } = await control.projects.create({});
  const create = async (name: string) => (await control.branches.create(project, { name }, [])).branch;
  let lsn = 0x2000000;
  const merge = (from: BranchRow, into: BranchRow): void => {
    const timelines = { from_timeline_id: from.timeline_id, into_timeline_id: into.timeline_id };
    const lsns = { from_lsn: ++lsn as Lsn, into_lsn: ++lsn as Lsn };
    recordMerge(metadata, { ...timelines, ...lsns, merged_at: 1, databases: ['db'], isPartial: false }, new Map());
  };
  const remove = async ({ id }: BranchRow): Promise<void> => {
    control.deletedBranches.remove(project.id, id);
    await control.operations.idle();
    assert.equal(metadata.get(rawSql('SELECT 1 FROM branches WHERE id = ?', id)), undefined);
  };
  const dev = await create('dev');
  const base = { timelineId: dev.timeline_id, lsn: dev.ancestor_lsn as Lsn };
  const isUnsure = (): boolean =>
    earlierMerges(
      metadata,
      new MergeGraph(metadata, { source: dev, branch: main }, 'db'),
      { source: dev, branch: main },
      base,
    ).isBaseUnsure;

  const feature = await create('feature');
  merge(main, feature);
  merge(feature, main);
  await remove(feature);
  assert.deepEqual([isUnsure(), metadata.all(rawSql('SELECT 1 FROM merges'))], [false, []]);

  const [first, second] = [await create('first'), await create('second')];
  merge(dev, first);
  merge(first, second);
  merge(second, first);
  merge(second, main);
  for (const each of [first, second]) {
    await remove(each);
    assert.equal(isUnsure(), true);
  }

  forgetUnreachedMerges(metadata);
  assert.equal(isUnsure(), true);
  metadata.run(rawSql('DELETE FROM endpoints'));
  for (const each of [dev, main]) metadata.run(rawSql('DELETE FROM branches WHERE id = ?', each.id));
  forgetUnreachedMerges(metadata);
  assert.deepEqual(metadata.all(rawSql('SELECT 1 FROM merges')), []);
});
