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
  const words = ['live', 'protected', `PATCH ${live}`];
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
