import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Api, type Json } from '../../../test/clients/control-api.ts';
import { fails } from '../../../test/harness/fake-world.ts';
import { shardedShop } from '../../../test/harness/sharded-shop.ts';
import { addBranch, type Caller, callerOf, type Place, team } from '../../../test/harness/team.ts';
import type { Quota } from '../../api/v2/team/quotas.ts';
import { restoreBranch } from '../point-in-time/restores.ts';
import { allQuotas, deleteUnusedQuotas } from './quota-records.ts';

/** What each timeline of the fake storage uses. */
const STORED_BYTES = 1010;
const BUSY = { clientCount: 1, subscriptionNames: [], autovacuumWorkerCount: 0 };

async function setUp(api: Api) {
  const people = await team(api);
  const { project, staging, sandboxKey } = people;
  const { control, computes } = api.world;
  const { lifecycle } = control.endpoints;
  const suspend = ({ endpoint }: Place) => lifecycle.suspendIf(endpoint, async () => true);
  await lifecycle.wake(people.main.endpoint);
  await suspend(staging);
  return {
    ...people,
    at: `/projects/${project}`,
    add: async (by?: Caller) => {
      const place = await addBranch(api, project, { parent_id: staging.branch }, by);
      await suspend(place);
      return place;
    },
    limitKey: (quota: Json) => api.ok(200, 'PATCH', `/api_keys/${sandboxKey.keyId}/quota`, { quota }),
    limitProject: (quota: Json) => api.ok(200, 'PATCH', `/projects/${project}`, { project: { settings: { quota } } }),
    wake: ({ endpoint }: Place) => lifecycle.wake(endpoint),
    use: async ({ endpoint }: Place) => {
      await lifecycle.wake(endpoint);
      computes.samples.set(endpoint, BUSY);
    },
    suspend,
    isRunning: ({ endpoint }: Place) => computes.running(endpoint) !== undefined,
    refusalOf: async ({ endpoint }: Place) => {
      await lifecycle.storageQuotas.enforce();
      return computes.refusals.get(endpoint);
    },
  };
}

test('concurrent wakes do not exceed the quota of active computes', async () => {
  await using api = new Api();
  const { add, sandboxKey, limitKey, use, isRunning } = await setUp(api);
  const branches = [await add(sandboxKey), await add(sandboxKey), await add(sandboxKey)];
  for (const { endpoint } of branches) api.world.computes.samples.set(endpoint, BUSY);
  await limitKey({ active_computes: 2 });
  const results = await Promise.allSettled(branches.map(use));
  const errors = results.flatMap((result) => (result.status === 'rejected' ? [result.reason as unknown] : []));
  assert.equal(errors.length, 1);
  fails('quota-exceeded', `API key ${sandboxKey.keyId} (ci)`, 'quota of 2 active computes')(errors[0]);
  assert.equal(branches.filter(isRunning).length, 2);
  const states = branches.map(({ endpoint }) => api.world.control.endpoints.records.row(endpoint)!.pending_state);
  assert.deepEqual(states, [null, null, null]);
});

test('a wake at the quota suspends an idle compute of the same holder, and no other', async () => {
  await using api = new Api();
  const { add, sandboxKey, developer, limitKey, wake, use, isRunning } = await setUp(api);
  const [other, busy, idle, next] = [
    await add(developer),
    await add(sandboxKey),
    await add(sandboxKey),
    await add(sandboxKey),
  ] as const;
  await limitKey({ active_computes: 2 });
  await Promise.all([wake(other), use(busy), wake(idle)]);
  await wake(next);
  assert.deepEqual([other, busy, idle, next].map(isRunning), [true, true, false, true]);
});

test('a restart keeps its place in the quota of active computes', async () => {
  await using api = new Api();
  const { add, sandboxKey, project, limitKey, wake, use, isRunning } = await setUp(api);
  const [first, second] = [await add(sandboxKey), await add(sandboxKey)];
  await limitKey({ active_computes: 1 });
  await use(first);
  api.world.control.endpoints.lifecycle.restart(project, first.endpoint);
  await assert.rejects(wake(second), fails('quota-exceeded'));
  await wake(first);
  assert.deepEqual([first, second].map(isRunning), [true, false]);
});

test('reset and deletion need no room in the quota of active computes', async () => {
  await using api = new Api();
  const { add, at, staging, sandboxKey, limitKey, use, isRunning } = await setUp(api);
  const [busy, other] = [await add(sandboxKey), await add(sandboxKey)];
  await limitKey({ active_computes: 1 });
  await use(busy);
  const path = `${at}/branches/${other.branch}`;
  await api.ok(200, 'POST', `${path}/restore`, { source_branch_id: staging.branch }, sandboxKey.headers);
  await api.ok(200, 'DELETE', path, undefined, sandboxKey.headers);
  assert.equal(isRunning(busy), true);
});

test('at the quota of active computes, a reset works while its sharded source is being suspended', async () => {
  await using api = new Api();
  const { control, computes } = api.world;
  const { project, homeId } = await shardedShop(api.world, 's1');
  const at = `/projects/${project.id}`;
  const source = await addBranch(api, project.id, {});
  const child = await addBranch(api, project.id, { parent_id: source.branch });
  await control.endpoints.lifecycle.wake(source.endpoint);
  computes.samples.set(homeId, BUSY);
  computes.samples.set(child.endpoint, BUSY);
  await api.ok(200, 'PATCH', at, { project: { settings: { quota: { active_computes: 1 } } } });
  control.endpoints.lifecycle.suspend(project.id, source.endpoint);
  await restoreBranch(control, project.id, child.branch, { source_branch_id: source.branch });
  assert.equal(computes.running(source.endpoint), undefined);
});

test("other branches cannot use up production's share of a project's quota", async () => {
  await using api = new Api();
  const { add, main, staging, limitProject, use, wake, suspend, refusalOf, isRunning } = await setUp(api);
  await suspend(main);
  const dev = await add();
  await limitProject({ active_computes: 1, storage_bytes: 2 * STORED_BYTES });
  await use(dev);
  await use(main);
  api.world.computes.samples.delete(main.endpoint);
  await assert.rejects(wake(staging), fails('quota-exceeded', 'project shop'));
  assert.equal(isRunning(main), true, 'an idle production stays active');
  assert.match((await refusalOf(dev))!, /project shop has reached its storage quota/);
  assert.equal(await refusalOf(main), undefined);
  await limitProject({ storage_bytes: STORED_BYTES });
  assert.match((await refusalOf(main))!, /project shop has reached its storage quota/);
  await limitProject({ storage_bytes: 0 });
  assert.deepEqual([await refusalOf(main), await refusalOf(dev)], [undefined, undefined]);
});

test("at the quota, a sandbox's deleted branches are purged oldest first, and a user's are kept", async () => {
  await using api = new Api();
  const { add, at, sandboxKey, developer, limitKey, wake } = await setUp(api);
  const { computes, metadata } = api.world;
  const remove = async ({ branch }: Place) => {
    api.world.nowMs += 1000;
    await api.ok(200, 'DELETE', `${at}/branches/${branch}`);
  };
  const isRecoverable = ({ branch }: Place) => typeof metadata.byId('branches', branch)?.recoverable_until === 'number';
  const [older, newer, devs] = [await add(sandboxKey), await add(sandboxKey), await add(developer)];
  for (const place of [older, newer, devs]) await remove(place);
  await limitKey({ storage_bytes: 2.5 * STORED_BYTES });
  await api.ok(200, 'PATCH', '/users/devi/quota', { quota: { storage_bytes: 1.5 * STORED_BYTES } });
  const [job, work] = [await add(sandboxKey), await add(developer)];
  await Promise.all([wake(job), wake(work)]);
  assert.deepEqual([older, newer, devs].map(isRecoverable), [false, true, true]);
  assert.equal(computes.specs.get(job.endpoint)!.writeRefusal, undefined);
  assert.match(computes.specs.get(work.endpoint)!.writeRefusal!.message, /user devi has reached its storage quota/);
  assert.match(JSON.stringify(await api.ok(200, 'GET', '/audit_log')), /platform: quota/);
});

test('no deleted branch is purged if that cannot make room', async () => {
  await using api = new Api();
  const { add, at, sandboxKey, limitKey, wake, refusalOf } = await setUp(api);
  const [deleted, live] = [await add(sandboxKey), await add(sandboxKey)];
  await api.ok(200, 'DELETE', `${at}/branches/${deleted.branch}`);
  await limitKey({ storage_bytes: STORED_BYTES });
  await wake(live);
  assert.match((await refusalOf(live))!, /storage quota/);
  await api.ok(200, 'POST', `${at}/branches/${deleted.branch}/recover`);
});

test("a removed branch counts only while the same holder's branches need its history", async () => {
  await using api = new Api();
  const { add, at, project, sandboxKey, limitKey } = await setUp(api);
  const usedBytes = async () => ((await limitKey({ active_computes: 9 }))['quota'] as Quota).used.storage_bytes;
  const [parent, copied] = [await add(sandboxKey), await add(sandboxKey)];
  await addBranch(api, project, { parent_id: copied.branch });
  await api.ok(200, 'DELETE', `${at}/branches/${copied.branch}?hard_delete=true`, undefined, sandboxKey.headers);
  assert.equal(await usedBytes(), STORED_BYTES);
  const child = await addBranch(api, project, { parent_id: parent.branch }, sandboxKey);
  api.world.metadata.update('branches', child.branch, { parent_id: null });
  await api.ok(200, 'DELETE', `${at}/branches/${parent.branch}?hard_delete=true`);
  assert.equal(await usedBytes(), 2 * STORED_BYTES);
});

test("the backup of a sandbox's branch that has become production does not belong to the sandbox", async () => {
  await using api = new Api();
  const { add, at, staging, sandboxKey } = await setUp(api);
  const path = `${at}/branches/${(await add(sandboxKey)).branch}`;
  await api.ok(200, 'PATCH', path, { branch: { expires_at: null } });
  await api.ok(200, 'POST', `${path}/set_as_default`);
  const { backup } = await api.ok(200, 'POST', `${path}/restore`, { source_branch_id: staging.branch });
  assert.equal((backup as Json)['owner'], undefined);
});

test('a size above the quota is rejected, and an endpoint without a size gets the largest allowed', async () => {
  await using api = new Api();
  const { add, at, staging, sandboxKey, limitKey } = await setUp(api);
  const { headers } = sandboxKey;
  const sizeOf = async ({ endpoint }: Place) => {
    const shown = (await api.ok(200, 'GET', `${at}/endpoints/${endpoint}`))['endpoint'] as Json;
    return [shown['autoscaling_limit_min_cu'], shown['autoscaling_limit_max_cu']];
  };
  const earlier = await add(sandboxKey);
  const path = `${at}/endpoints/${earlier.endpoint}`;
  const large = { autoscaling_limit_min_cu: 0.5, autoscaling_limit_max_cu: 4 };
  await api.ok(200, 'PATCH', path, { endpoint: large }, headers);
  await limitKey({ compute_size_cu: 1 });
  assert.deepEqual(await sizeOf(earlier), [0.5, 1]);
  assert.deepEqual(await sizeOf(await add(sandboxKey)), [1, 1]);
  assert.deepEqual(await sizeOf(staging), [56, 56]);
  const words = ['4 CU', 'specify 1 CU or less'];
  const replica = { ...large, type: 'read_only' };
  await api.refused(422, words, 'PATCH', path, { endpoint: large }, headers);
  await api.refused(422, words, 'POST', `${at}/branches`, { endpoints: [replica] }, headers);
  await api.refused(422, words, 'POST', `${at}/endpoints`, { endpoint: { ...replica, branch_id: earlier.branch } });
  const none = { autoscaling_limit_min_cu: null, autoscaling_limit_max_cu: null };
  await api.ok(200, 'PATCH', path, { endpoint: none }, headers);
  assert.deepEqual(await sizeOf(earlier), [1, 1]);
});

test("only an admin changes a project's quota, and limits that a request omits stay", async () => {
  await using api = new Api();
  const { at, maintainer, limitProject } = await setUp(api);
  await limitProject({ logical_size_bytes: 2 ** 30, active_time_seconds: 0 });
  const project = (await limitProject({ active_computes: 3 }))['project'] as Json;
  const quota = { logical_size_bytes: 2 ** 30, active_time_seconds: 0, active_computes: 3 };
  assert.deepEqual([(project['settings'] as Json)['quota'], project['branch_logical_size_limit']], [quota, 1024]);
  const patch = (given: unknown) => ['PATCH', at, { project: { settings: { quota: given } } }] as const;
  await api.ok(200, ...patch(quota), maintainer.headers);
  for (const lifted of [0, null, 4])
    await api.refused(403, [], ...patch({ active_computes: lifted }), maintainer.headers);
  await api.refused(400, ['quota.storage_bytes', '"5GB"'], ...patch({ storage_bytes: '5GB' }));
  await api.refused(400, ['quota.compute_size_cu', '0.3'], ...patch({ compute_size_cu: 0.3 }));
  await api.refused(501, ['storage_bytes'], ...patch({ storage: 5 }));
});

test('callers see the quotas that limit them or that they manage', async () => {
  await using api = new Api();
  const people = await setUp(api);
  const { developer, maintainer, viewer, outsider, sandboxKey, projectKey, project, staging } = people;
  const quota = { active_computes: 5 };
  await people.limitProject(quota);
  await people.limitKey(quota);
  await api.ok(200, 'PATCH', '/users/devi/quota', { quota });
  const body = { key_name: 'own', project_id: project, sandbox: { branch_id: staging.branch, quota } };
  const own = callerOf(await api.ok(200, 'POST', '/api_keys', body, developer.headers));
  const seenBy = async ({ headers }: Caller) =>
    ((await api.ok(200, 'GET', '/quotas', undefined, headers))['quotas'] as Quota[]).map(({ holder }) => holder.name);
  const seen = await Promise.all([developer, own, maintainer, sandboxKey, viewer, projectKey, outsider].map(seenBy));
  const expected = ['devi own shop', 'devi own shop', 'ci own shop', 'ci shop', 'shop', 'shop', ''];
  assert.deepEqual(
    seen.map((names) => names.toSorted().join(' ')),
    expected,
  );
  await api.refused(404, [], 'GET', `/quotas?project_id=${project}`, undefined, outsider.headers);
  await api.refused(404, [], 'PATCH', `/api_keys/${sandboxKey.keyId}/quota`, { quota }, developer.headers);
  await api.refused(403, [], 'PATCH', `/api_keys/${own.keyId}/quota`, { quota }, own.headers);
  await api.refused(400, ['not a sandbox key'], 'PATCH', `/api_keys/${projectKey.keyId}/quota`, { quota });
});

test("a revoked key's limits stay in force until its branches are gone", async () => {
  await using api = new Api();
  const { add, at, project, staging, wake } = await setUp(api);
  const { metadata, computes, control } = api.world;
  const sandbox = { branch_id: staging.branch, outbound_connections: false, quota: { storage_bytes: 1 } };
  const key = callerOf(await api.ok(200, 'POST', '/api_keys', { key_name: 'agent', project_id: project, sandbox }));
  const job = await add(key);
  await api.ok(200, 'DELETE', `/api_keys/${key.keyId}`);
  deleteUnusedQuotas(metadata);
  await wake(job);
  const { isIsolated, writeRefusal } = computes.specs.get(job.endpoint)!;
  assert.equal(isIsolated, true);
  await api.refused(409, ['--no-outbound'], 'PUT', `${at}/branches/${job.branch}/outbound_connections`);
  assert.match(writeRefusal!.message, /revoked/);
  await api.ok(200, 'DELETE', `${at}/branches/${job.branch}?hard_delete=true`);
  await control.operations.idle();
  deleteUnusedQuotas(metadata);
  assert.deepEqual(allQuotas(metadata), []);
});

test("a sandbox's upgraded copy of production has the sandbox's priority, isolation and storage quota", async (t) => {
  await using api = new Api();
  const { at, project, main, staging } = await setUp(api);
  await api.ok(200, 'PATCH', `${at}/branches/${staging.branch}`, { branch: { protected: true } });
  const sandbox = { branch_id: staging.branch, outbound_connections: false };
  const key = callerOf(await api.ok(200, 'POST', '/api_keys', { key_name: 'closed', project_id: project, sandbox }));
  const { mock } = t.mock.method(api.world.computes, 'start');
  const takeUpgradeSpecs = () => {
    const specs = mock.calls.map((call) => call.arguments[0]).filter((spec) => spec.endpointId.startsWith('ep-br-'));
    mock.resetCalls();
    return [...new Set(specs.map((spec) => `production ${spec.isProduction}, isolated ${spec.isIsolated}`))];
  };
  const upgrade = { pg_version: 18, upgrade_method: 'dump' };
  await api.ok(201, 'POST', `${at}/branches`, { branch: upgrade }, key.headers);
  assert.deepEqual(takeUpgradeSpecs(), ['production false, isolated true']);
  await api.ok(200, 'PATCH', `/api_keys/${key.keyId}/quota`, { quota: { storage_bytes: STORED_BYTES + 1 } });
  await api.refused(
    422,
    ['cannot store a copy of', '(closed)'],
    'POST',
    `${at}/branches`,
    { branch: upgrade },
    key.headers,
  );
  await api.ok(200, 'POST', `${at}/branches/${main.branch}/upgrade`, { pg_version: 18 });
  // The rehearsal is isolated. The copy that replaces production keeps its links.
  assert.deepEqual(takeUpgradeSpecs(), ['production true, isolated true', 'production true, isolated undefined']);
});

test('a removed branch counts while a temporary copy keeps its history', async () => {
  await using api = new Api();
  const { at, add, sandboxKey, limitKey } = await setUp(api);
  const { metadata, control } = api.world;
  await limitKey({ storage_bytes: 10 * STORED_BYTES });
  const { branch } = await add(sandboxKey);
  const { timeline_id: timelineId, ancestor_lsn: lsn } = metadata.byId('branches', branch)!;
  const usedBytes = async () =>
    (await control.endpoints.lifecycle.storageQuotas.use(allQuotas(metadata)[0]!)).totalBytes;
  {
    using scope = control.branches.temporary.scope('read');
    await control.branches.createAt({ timelineId, lsn }, scope.reserve());
    await api.ok(200, 'DELETE', `${at}/branches/${branch}?hard_delete=true`);
    assert.equal(await usedBytes(), STORED_BYTES);
  }
  assert.equal(await usedBytes(), 0);
});

test('an admin can raise the quota of a revoked key, but a developer cannot', async () => {
  await using api = new Api();
  const { add, sandboxKey, limitKey, developer } = await setUp(api);
  await add(sandboxKey);
  await limitKey({ storage_bytes: 1 });
  await api.ok(200, 'DELETE', `/api_keys/${sandboxKey.keyId}`);
  const path = `/api_keys/${sandboxKey.keyId}/quota`;
  await api.refused(404, [], 'PATCH', path, { quota: { storage_bytes: 3 } }, developer.headers);
  await limitKey({ storage_bytes: 2 });
  assert.equal(allQuotas(api.world.metadata)[0]!.storage_bytes, 2);
});
