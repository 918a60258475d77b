import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Api } from '../../../test/clients/control-api.ts';
import { addBranch, team } from '../../../test/harness/team.ts';

/** Makes the next call of `storage.createTimeline` wait. Every job that this file tests has to pass it. */
function holdStorage({ world: { storage } }: Api) {
  const [reached, released] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  const original = storage.createTimeline.bind(storage);
  storage.createTimeline = async (timeline) => {
    storage.createTimeline = original;
    reached.resolve();
    await released.promise;
    return original(timeline);
  };
  return { reached: reached.promise, release: released.resolve };
}

for (const [loss, status] of [
  ['its source is restricted', 403],
  ['its role is lowered', 403],
  ['its key is revoked', 401],
  ['its key expires', 401],
] as const) {
  test(`a waiting restore changes nothing after ${loss}`, async () => {
    await using api = new Api();
    const { project, staging, developer } = await team(api);
    const { metadata } = api.world;
    const own = await addBranch(api, project, { init_source: 'schema-only' }, developer);
    metadata.update('api_keys', developer.keyId, { expires_at: api.world.nowMs + 1000 });
    const before = metadata.byId('branches', own.branch);
    const { reached, release } = holdStorage(api);
    const path = `/projects/${project}/branches/${own.branch}/restore`;
    const restored = api.ok(status, 'POST', path, { source_branch_id: staging.branch }, developer.headers);
    await reached;
    if (loss === 'its source is restricted') metadata.update('branches', staging.branch, { restricted: 1 });
    else if (loss === 'its role is lowered')
      await api.ok(200, 'PUT', `/projects/${project}/members/devi`, { role: 'viewer' });
    else if (loss === 'its key is revoked') api.world.control.apiKeys.revoke(developer.keyId);
    else api.world.nowMs += 1000;
    release();
    await restored;
    assert.equal(metadata.byId('branches', own.branch)!.timeline_id, before!.timeline_id);
  });
}

test('a queued merge fails as soon as its source is restricted', async () => {
  await using api = new Api();
  const { project, staging, developer } = await team(api);
  const { metadata, control } = api.world;
  const own = await addBranch(api, project, { parent_id: staging.branch }, developer);
  const earlier = Promise.withResolvers<void>();
  const turn = control.operations.locks.hold('merge_record', { projectId: project }, () => earlier.promise);
  const queued = Promise.withResolvers<void>();
  metadata.watch((changes) => changes.some(({ table }) => table === 'operations') && queued.resolve());
  const body = { merge: { source_branch_id: staging.branch } };
  const path = `/projects/${project}/branches/${own.branch}/merge`;
  const merged = api.refused(403, ['staging is restricted'], 'POST', path, body, developer.headers);
  await queued.promise;
  metadata.update('branches', staging.branch, { restricted: 1 });
  await merged;
  earlier.resolve();
  await turn;
  assert.equal(metadata.byId('branches', own.branch)!.restricted, 0);
});

test("an admin's job ends with its key too", async () => {
  await using api = new Api();
  const { project, main } = await team(api);
  const { id, key } = api.world.control.apiKeys.create('admin');
  const { reached, release } = holdStorage(api);
  const path = `/projects/${project}/branches/${main.branch}/snapshot`;
  const taken = api.ok(401, 'POST', path, undefined, { authorization: `Bearer ${key}` });
  await reached;
  api.world.control.apiKeys.revoke(id);
  release();
  await taken;
  assert.deepEqual(api.world.control.snapshots.list(project), []);
});
