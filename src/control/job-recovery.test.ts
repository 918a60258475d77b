import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { World } from '../../test/harness/fake-world.ts';
import { restoreBranch } from './point-in-time/restores.ts';
import { db } from './metadata/query.ts';

test('the unfinished operations of releases without kinds are recovered', async () => {
  await using world = new World();
  const { control, metadata } = world;
  const { project, branch: main } = await control.projects.create({});
  const { branch: dev } = await control.branches.create(project, { name: 'dev' }, []);
  await control.operations.idle();
  world.storage.createTimeline = world.storage.importTimeline = () => new Promise<never>(() => {});
  void restoreBranch(control, project.id, dev.id, { source_branch_id: main.id, preserve_under_name: 'before' });
  void control.schemaBranches.create(project, { name: 'schema' }, []);
  void control.snapshots.create(project.id, main.id, {});
  const imported = await control.imports.begin({ data_directory: '/data' });
  control.operations.begin('merge', { projectId: project.id, branchId: main.id });
  // An earlier release must not take an upgrade for the creation of its branch.
  void control.operations.perform('upgrade', { projectId: project.id, branchId: main.id }, () => new Promise(() => {}));
  while (control.operations.unfinished().length < 6) await turn();
  const rows = control.operations.unfinished();
  metadata.run(db.updateTable('operations').set({ kind: null }));
  Reflect.deleteProperty(world.storage, 'createTimeline');
  await world.restart();
  await world.control.operations.idle();
  assert.deepEqual(Object.fromEntries(rows.map(({ id, kind }) => [kind, metadata.byId('operations', id)?.status])), {
    ...{ restore: 'finished', schema_copy: 'finished', snapshot: 'finished' },
    ...{ merge: 'failed', upgrade: 'failed', directory_import: undefined },
  });
  assert.equal(world.control.imports.get(imported.row.id).state, 'failed');
  assert.equal(
    world.control.branches.all(project.id).find(({ name }) => name === 'before')?.timeline_id,
    dev.timeline_id,
  );
});
