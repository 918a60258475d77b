import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Api, type Json } from '../../../test/clients/control-api.ts';
import { addBranch, team } from '../../../test/harness/team.ts';

function idOf(answer: Json, field = 'branch'): string {
  return (answer[field] as { id: string }).id;
}

test('only maintainers restrict a branch, which is then protected', async () => {
  await using api = new Api();
  const { project, staging, maintainer, developer, projectKey } = await team(api);
  const path = `/projects/${project}/branches/${staging.branch}`;
  const restrict = { branch: { restricted: true } };
  for (const { headers } of [developer, projectKey]) {
    await api.ok(403, 'PATCH', path, restrict, headers);
    await api.ok(
      403,
      'POST',
      `/projects/${project}/branches`,
      { branch: { parent_id: staging.branch, restricted: true } },
      headers,
    );
    await api.ok(403, 'PATCH', `/projects/${project}`, { project: { restricted_branching: 'developers' } }, headers);
  }
  const flags = async (branch: Json) => {
    const changed = (await api.ok(200, 'PATCH', path, { branch, accept_open_rows: true }, maintainer.headers))[
      'branch'
    ] as Json;
    return [changed['restricted'], changed['protected']];
  };
  assert.deepEqual(await flags({ restricted: true }), [true, true]);
  await api.refused(409, ['always protected'], 'PATCH', path, { branch: { protected: false } });
  assert.deepEqual(await flags({ name: 'renamed' }), [true, true]);
  assert.deepEqual(await flags({ restricted: false }), [undefined, true]);

  const created = (await api.ok(201, 'POST', `/projects/${project}/branches`, restrict))['branch'] as Json;
  assert.deepEqual([created['restricted'], created['protected']], [true, true]);
  const setting = { project: { restricted_branching: 'developers' } };
  await api.refused(403, ['admin'], 'PATCH', `/projects/${project}`, setting, maintainer.headers);
  const changed = await api.ok(200, 'PATCH', `/projects/${project}`, setting);
  assert.equal((changed['project'] as Json)['restricted_branching'], 'developers');
  await addBranch(api, project, {}, developer);
});

test('a restricted branch that is created with an expiration time is not protected', async () => {
  await using api = new Api();
  const { project, maintainer, developer } = await team(api);
  const expires_at = new Date(api.world.nowMs + 60_000).toISOString();
  const { branch } = await addBranch(api, project, { restricted: true, expires_at }, maintainer);
  const path = `/projects/${project}/branches/${branch}`;
  await api.refused(
    403,
    ['is restricted, so reading rows requires the role maintainer'],
    'GET',
    `${path}/compare_rows`,
    undefined,
    developer.headers,
  );
  await api.ok(200, 'DELETE', path, undefined, maintainer.headers);
});

for (const order of ['before', 'after'] as const) {
  test(`backups and snapshots made ${order} the restriction are restricted, and opened children are not`, async () => {
    await using api = new Api();
    const { control } = api.world;
    const { project, main, staging, projectKey } = await team(api);
    // Otherwise the copies would stay restricted for the rows of `main`.
    control.context.metadata.update('branches', main.branch, { restricted: 0 });
    const branches = `/projects/${project}/branches`;
    const path = `${branches}/${staging.branch}`;
    const restrict = (restricted: boolean) =>
      api.ok(200, 'PATCH', path, { branch: { restricted }, keep_open: true, accept_open_rows: true });
    if (order === 'after') await restrict(true);
    const child = await addBranch(api, project, { parent_id: staging.branch, name: 'child', open: true });
    const backup = idOf(await api.ok(200, 'POST', `${path}/restore`, { source_branch_id: child.branch }), 'backup');
    const snapshot = idOf(await api.ok(200, 'POST', `${branches}/${backup}/snapshot`), 'snapshot');
    const restored = idOf(await api.ok(200, 'POST', `/projects/${project}/snapshots/${snapshot}/restore`, {}));
    const copy = { parent_id: staging.branch, isCopy: true };
    const preserved = (await control.branches.create(control.projects.get(project), copy, [])).branch.id;
    await api.ok(200, 'DELETE', `${branches}/${preserved}`);
    if (order === 'before') await restrict(true);

    const copies = [backup, control.snapshots.get(project, snapshot).id, restored, preserved];
    const flags = () =>
      [...copies, child.branch].map((id) => control.context.metadata.byId('branches', id)!.restricted);
    assert.deepEqual(flags(), [1, 1, 1, 1, 0]);
    await api.ok(403, 'POST', `${branches}/${preserved}/recover`, undefined, projectKey.headers);
    await api.ok(403, 'POST', `/projects/${project}/snapshots/${snapshot}/restore`, {}, projectKey.headers);
    const lift = { branch: { restricted: false } };
    await api.refused(409, ['holds a state of the restricted branch staging'], 'PATCH', `${branches}/${backup}`, lift);
    await restrict(false);
    assert.deepEqual(flags(), [0, 0, 0, 0, 0]);
  });
}

test('a branch replaced by a snapshot is restricted, and has no owner, if either one was restricted', async () => {
  await using api = new Api();
  const { project, main, staging, developer } = await team(api);
  const own = await addBranch(api, project, { parent_id: staging.branch }, developer);
  const branches = `/projects/${project}/branches`;
  const [ofMain, ofStaging] = [
    idOf(await api.ok(200, 'POST', `${branches}/${main.branch}/snapshot`), 'snapshot'),
    idOf(await api.ok(200, 'POST', `${branches}/${staging.branch}/snapshot`), 'snapshot'),
  ];
  for (const [snapshot, target] of [
    [ofMain, own.branch],
    [ofStaging, main.branch],
  ]) {
    const body = { target_branch_id: target, finalize_restore: true, accept_lockout: target === own.branch };
    const path = `/projects/${project}/snapshots/${snapshot}/restore`;
    if (body.accept_lockout)
      await api.refused(409, ['accept_lockout'], 'POST', path, { ...body, accept_lockout: false });
    const branch = (await api.ok(200, 'POST', path, body))['branch'] as Json;
    assert.deepEqual([branch['restricted'], branch['protected'], branch['owner']], [true, true, undefined]);
    assert.equal(((await api.ok(200, 'GET', `${branches}/${target}`))['branch'] as Json)['restricted'], true);
  }
});
