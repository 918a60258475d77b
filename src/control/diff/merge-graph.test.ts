/** Tests the merge base after restores. Storage retains every state, and timelines are named after their branches. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseLsn } from '../../postgres/lsn.ts';
import { forgetRestores } from '../access/restore-chains.ts';
import type { BranchParts } from '../branches/branch-parts.ts';
import { insertBranch } from '../branches/branch-row.ts';
import { forgetMerges, recordMerge } from '../branches/merge-records.ts';
import { db } from '../metadata/query.ts';
import { World } from '../../../test/harness/fake-world.ts';
import { findBase } from './merge-base.ts';

async function history(world: World) {
  const { metadata } = world;
  const { project } = await world.control.projects.create({});
  const row = (id: string) => metadata.byId('branches', id)!;
  let clock = 0;
  const create = (id: string, parent: string | null, timelineId: string, lsn: number): void => {
    const names = { id, name: id, timeline_id: id, project_id: project.id, parent_id: parent, created_at: 0 };
    insertBranch(metadata, {
      ...{ ...names, pg_version: 17, pg_build: null },
      ...{ ancestor_timeline_id: timelineId, ancestor_lsn: lsn },
    });
    metadata.update('branches', id, { state: 'ready' });
  };
  create('root', null, 'template', 100);
  const storage = {
    status: () => Promise.resolve({ oldestLsn: 0 }),
    // A transaction commits at each multiple of 10.
    timestampOfLsn: (_timelineId: string, lsn: number) => Promise.resolve(Math.floor(lsn / 10)),
    changes: () => Promise.resolve({ slruPageCount: 0 }),
  };
  const parts = {
    context: { metadata, storage },
    branches: { points: { schemaCopyOf: () => undefined } },
  } as unknown as BranchParts;
  return {
    branch: (id: string, parent: string, lsn: number) => create(id, parent, row(parent).timeline_id, lsn),
    /** Gives the branch the timeline `next`, which is the ID of its backup too. A reset has the parent as `from`. */
    restore: (id: string, lsn: number, from = id, next = `${id}2`): void => {
      const { parent_id, timeline_id, ancestor_timeline_id, ancestor_lsn } = row(id);
      const start = { ancestor_timeline_id: row(from).timeline_id, ancestor_lsn: lsn };
      create(next, parent_id, ancestor_timeline_id, ancestor_lsn);
      metadata.update('branches', id, { timeline_id: '' });
      metadata.update('branches', next, { timeline_id });
      metadata.update('branches', id, { timeline_id: next, ...start });
      metadata.insert('restores', {
        backup_id: next,
        branch_id: id,
        shared_until_us: 0,
        restored_at: ++clock,
        removed_timeline_id: null,
      });
    },
    remove: (id: string): void => {
      const removed = row(id);
      world.control.branches.reassignChildren(removed);
      forgetMerges(metadata, removed);
      metadata.run(db.deleteFrom('branches').where('id', '=', id));
      forgetRestores(metadata, removed);
    },
    merge: (source: string, from_lsn: number, into: string, into_lsn: number): void => {
      const timelines = { from_timeline_id: row(source).timeline_id, into_timeline_id: row(into).timeline_id };
      const record = { ...timelines, from_lsn, into_lsn, merged_at: ++clock, databases: ['db'], isPartial: false };
      recordMerge(metadata, { ...record, remembered: [[]] }, new Map());
    },
    baseOf: async (source: string, into: string): Promise<string> => {
      const { base, history } = await findBase(parts, { source: row(source), branch: row(into) }, 'db');
      const doubts = (['isBaseUnsure', 'hasDiscardedMerge', 'bringsDiscarded'] as const).filter(
        (name) => history[name],
      );
      return [base.timelineId, parseLsn(base.lsn!), ...doubts].join(' ');
    },
  };
}

test("what a restore has discarded is in the merge base of the branch's children, but not of its backup", async () => {
  await using world = new World();
  const { branch, restore, merge, baseOf } = await history(world);
  branch('early', 'root', 150);
  branch('between', 'root', 300);
  merge('root', 320, 'early', 400);
  restore('root', 200);
  branch('late', 'root', 250);
  assert.equal(await baseOf('between', 'root'), 'root 300');
  assert.equal(await baseOf('root', 'between'), 'root 300');
  assert.equal(await baseOf('between', 'late'), 'root 300');
  assert.equal(await baseOf('early', 'root'), 'root 320');
  assert.equal(await baseOf('late', 'root'), 'root2 250');
  assert.equal(await baseOf('root2', 'root'), 'root 200');
  merge('root', 500, 'between', 500);
  merge('early', 600, 'root', 600);
  assert.equal(await baseOf('between', 'root'), 'root2 500');
});

test('a merge that a restore has discarded can be repeated, unless its source has merged it back', async () => {
  await using world = new World();
  const { branch, restore, merge, baseOf } = await history(world);
  for (const name of ['merged', 'updated']) {
    branch(name, 'root', 150);
    merge(name, 180, 'root', 250);
  }
  merge('root', 290, 'updated', 400);
  branch('between', 'root', 300);
  restore('root', 200);
  merge('between', 400, 'root', 400);
  assert.equal(await baseOf('merged', 'root'), 'root 150');
  assert.equal(await baseOf('updated', 'root'), 'root 290 hasDiscardedMerge');
});

test('the restore of a child does not take back what its parent has merged', async () => {
  await using world = new World();
  const { branch, restore, merge, baseOf } = await history(world);
  branch('child', 'root', 150);
  merge('child', 300, 'root', 300);
  restore('child', 200);
  assert.equal(await baseOf('child', 'root'), 'child 200');
  assert.equal(await baseOf('root', 'child'), 'child 200');
});

test('discarded writes reach a branch that lacks the restore only after a question', async () => {
  await using world = new World();
  const { branch, restore, merge, baseOf } = await history(world);
  branch('older', 'root', 150);
  branch('innocent', 'root', 205);
  branch('between', 'root', 300);
  branch('later', 'root', 350);
  restore('root', 200);
  assert.equal(await baseOf('between', 'older'), 'root 150 bringsDiscarded');
  assert.equal(await baseOf('later', 'between'), 'root 300 bringsDiscarded');
  assert.equal(await baseOf('between', 'later'), 'root 300');
  assert.equal(await baseOf('innocent', 'older'), 'root 150');
  merge('root', 400, 'between', 400);
  assert.equal(await baseOf('between', 'older'), 'root 150');
});

test("the reset of a middle branch keeps its writes from its child's other targets", async () => {
  await using world = new World();
  const { branch, restore, remove, merge, baseOf } = await history(world);
  branch('staging', 'root', 150);
  branch('unwritten', 'staging', 155);
  branch('dev', 'staging', 300);
  restore('staging', 160, 'root');
  assert.equal(await baseOf('dev', 'root'), 'root 150 bringsDiscarded');
  assert.equal(await baseOf('root', 'dev'), 'root 150');
  assert.equal(await baseOf('unwritten', 'root'), 'root 150');
  assert.equal(await baseOf('staging2', 'root'), 'root 150');
  // The root now has the reset, which it passes on.
  merge('staging', 400, 'root', 400);
  assert.equal(await baseOf('dev', 'root'), 'staging 300');
  assert.equal(await baseOf('root', 'dev'), 'staging 300');
  remove('staging');
  assert.equal(await baseOf('dev', 'root'), 'root 150 bringsDiscarded');
  assert.equal(await baseOf('staging2', 'root'), 'root 150');
});

test('a reset after a merge is no reason for a question', async () => {
  await using world = new World();
  const { branch, restore, merge, baseOf } = await history(world);
  branch('staging', 'root', 150);
  branch('qa', 'root', 150);
  branch('feature', 'staging', 200);
  merge('feature', 250, 'staging', 250);
  restore('feature', 260, 'staging');
  assert.equal(await baseOf('staging', 'root'), 'root 150');
  branch('dev', 'staging', 300);
  merge('staging', 310, 'root', 310);
  restore('staging', 320, 'root');
  assert.equal(await baseOf('dev', 'root'), 'staging 300');
  assert.equal(await baseOf('dev', 'qa'), 'root 150');
});

test('discarded writes that came by a merge are known after their backup is removed', async () => {
  await using world = new World();
  const { branch, restore, remove, merge, baseOf } = await history(world);
  branch('staging', 'root', 150);
  branch('dev', 'staging', 150);
  restore('staging', 150, 'root');
  merge('staging', 300, 'dev', 300);
  restore('staging', 150, 'root', 'staging3');
  assert.equal(await baseOf('dev', 'staging'), 'staging2 300');
  remove('staging3');
  assert.equal(await baseOf('dev', 'staging'), 'root 150 isBaseUnsure');
  assert.equal(await baseOf('dev', 'root'), 'root 150 bringsDiscarded');
});
