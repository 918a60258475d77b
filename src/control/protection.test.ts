import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Api } from '../../test/clients/control-api.ts';
import { formatLsn } from '../postgres/lsn.ts';

test("a protected branch blocks its project's deletion, and stays protected after a restore", async () => {
  await using api = new Api();
  const { control, storage } = api.world;
  const { project, branch: main } = await control.projects.create({ name: 'shop' });
  const { branch } = await control.branches.create(project, { name: 'live', protected: true }, [{}]);
  const path = `/projects/${project.id}`;
  const live = `${path}/branches/${branch.id}`;
  const words = ['live', 'protected', 'strata branches unprotect'];
  await api.refused(422, [...words, 'shop'], 'DELETE', path);
  await api.refused(422, words, 'DELETE', `${path}?hard_delete=true`);

  const lsn = formatLsn(storage.commit(branch.timeline_id, api.world.nowMs * 1000));
  const { backup } = await api.ok(200, 'POST', `${live}/restore`, { source_branch_id: branch.id, source_lsn: lsn });
  await api.ok(200, 'POST', `${live}/restore`, { source_branch_id: (backup as { id: string }).id });
  await api.ok(200, 'POST', `${live}/restore`, { source_branch_id: main.id });
  assert.equal(control.branches.get(project.id, branch.id).protected, 1);

  await api.ok(200, 'PATCH', live, { branch: { protected: false } });
  await api.ok(200, 'DELETE', path);
});

test('one request decides whether the project of a failed import is removed', async () => {
  await using api = new Api();
  const { projects, branches, context } = api.world.control;
  const { project: used } = await projects.create({ name: 'used', incomplete: true });
  await branches.create(used, { name: 'mine' }, []);
  await api.refused(409, [used.id, 'created a branch'], 'DELETE', `/projects/${used.id}?failed_import=true`);
  assert.equal(context.metadata.byId('projects', used.id)!.is_incomplete, 0);

  const { project: unused } = await projects.create({ name: 'unused', incomplete: true });
  await api.ok(200, 'DELETE', `/projects/${unused.id}?failed_import=true`);
  await api.refused(404, [unused.id], 'POST', `/projects/${unused.id}/recover`);
});
