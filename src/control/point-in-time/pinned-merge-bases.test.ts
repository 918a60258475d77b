import assert from 'node:assert/strict';
import { test } from 'node:test';
import { rawSql } from '../../../test/raw-sql.ts';
import { RETENTION_MS } from '../../api/settings/retention.ts';
import { World } from '../../../test/harness/fake-world.ts';
import { recordMerge } from '../branches/merge-records.ts';
import type { BranchRow } from '../metadata/metadata.ts';

const MINUTE_MS = 60_000;

test('a merge base is pinned after half the retention period, and unpinned when obsolete', async () => {
  await using world = new World();
  const { metadata, control, storage } = world;
  const { project, branch: main } = await control.projects.create({});
  const { branch: dev } = await control.branches.create(project, { name: 'dev' }, []);
  const merge = (from: BranchRow, into: BranchRow): number => {
    const lsns = { from_lsn: storage.commit(from.timeline_id, 0), into_lsn: storage.commit(into.timeline_id, 0) };
    const timelines = { from_timeline_id: from.timeline_id, into_timeline_id: into.timeline_id };
    recordMerge(
      metadata,
      { ...timelines, ...lsns, merged_at: world.nowMs, databases: ['db'], isPartial: false },
      new Map(),
    );
    return lsns.from_lsn;
  };
  const retainedAfter = async (ms: number): Promise<number[]> => {
    world.nowMs += ms;
    control.dueWork.runOnce();
    await control.operations.idle();
    return metadata
      .all(rawSql<BranchRow>('SELECT * FROM branches WHERE kind = ? ORDER BY created_at', 'merge_base'))
      .map((row) => row.ancestor_lsn);
  };
  const first = merge(dev, main);
  assert.deepEqual(await retainedAfter(RETENTION_MS.default / 2 - MINUTE_MS), []);
  assert.deepEqual(await retainedAfter(MINUTE_MS), [first]);
  const second = merge(main, dev);
  assert.deepEqual(await retainedAfter(RETENTION_MS.default / 2), [first, second], 'the second may be undone');
  assert.deepEqual(await retainedAfter(RETENTION_MS.default / 2), [second]);
  assert.deepEqual(
    control.branches
      .all(project.id)
      .map(({ name }) => name)
      .sort(),
    ['dev', 'main'],
  );
  merge(dev, main);
  assert.equal((await retainedAfter(RETENTION_MS.default)).length, 1);
  control.deletedBranches.remove(project.id, dev.id);
  assert.deepEqual(await retainedAfter(MINUTE_MS), []);
  assert.equal(storage.timelines.has(dev.timeline_id), false);
});

test('the first state of a schema-only branch is pinned until the branch is deleted', async () => {
  await using world = new World();
  const { metadata, control } = world;
  const { project } = await control.projects.create({});
  const { branch: bare } = await control.schemaBranches.create(project, { init_source: 'schema-only' }, []);
  const pinnedAfter = async (ms: number) => {
    world.nowMs += ms;
    control.dueWork.runOnce();
    await control.operations.idle();
    const rows = metadata.all(rawSql<BranchRow>('SELECT * FROM branches WHERE kind = ?', 'merge_base'));
    return rows.map((row) => [row.ancestor_timeline_id, row.ancestor_lsn]);
  };
  assert.deepEqual(await pinnedAfter(RETENTION_MS.default / 2 - MINUTE_MS), []);
  assert.deepEqual(await pinnedAfter(MINUTE_MS), [[bare.timeline_id, bare.ancestor_lsn]]);
  assert.deepEqual(await pinnedAfter(RETENTION_MS.default), [[bare.timeline_id, bare.ancestor_lsn]]);
  control.deletedBranches.remove(project.id, bare.id);
  assert.deepEqual(await pinnedAfter(MINUTE_MS), []);
});

test('storage is asked only every half hour about a merge base that it no longer retains', async () => {
  await using world = new World();
  const { control, storage } = world;
  const { project } = await control.projects.create({});
  const { branch: bare } = await control.schemaBranches.create(project, { init_source: 'schema-only' }, []);
  const status = await storage.status(bare.timeline_id);
  let askedCount = 0;
  storage.status = () => {
    askedCount++;
    return Promise.resolve({ ...status, oldestLsn: bare.ancestor_lsn + 1 });
  };
  const askedAfter = async (ms: number): Promise<number> => {
    world.nowMs += ms;
    control.dueWork.runOnce();
    await control.operations.idle();
    return askedCount;
  };
  assert.equal(await askedAfter(RETENTION_MS.default), 1);
  assert.equal(await askedAfter(29 * MINUTE_MS), 1);
  assert.equal(await askedAfter(MINUTE_MS), 2);
});
