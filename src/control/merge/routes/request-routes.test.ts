import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Api, type Json } from '../../../../test/clients/control-api.ts';
import { shardedShop } from '../../../../test/harness/sharded-shop.ts';
import { addBranch, addUser, type Caller, type Place, team } from '../../../../test/harness/team.ts';
import { resolvedConflicts } from '../../branches/merge-records.ts';
import { OPEN_REQUESTS_MAX } from '../merge-requests.ts';
import { db } from '../../metadata/query.ts';
import { Settings } from '../../metadata/settings.ts';

async function setUp(api: Api) {
  const people = await team(api);
  const at = `/projects/${people.project}/merge_requests`;
  const asking = (source: Place, target: Place, { headers }: Caller) => {
    const merge_request = { title: 'Change', source_branch_id: source.branch, branch_id: target.branch };
    return ['POST', at, { merge_request }, headers] as const;
  };
  const branchOf = (by: Caller) => addBranch(api, people.project, { parent_id: people.staging.branch }, by);
  const list = async ({ headers }: Caller, query = '') =>
    (await api.ok(200, 'GET', `${at}${query}`, undefined, headers))['merge_requests'] as Json[];
  return { ...people, at, asking, branchOf, list };
}

test('a merge request needs the right to manage its source branch, and starts no operation', async () => {
  await using api = new Api();
  const { main, staging, developer, sandboxKey, viewer, asking, branchOf } = await setUp(api);
  const [devs, jobs] = [await branchOf(developer), await branchOf(sandboxKey)];
  await api.refused(
    403,
    ['does not belong to devi, so changing a branch requires the role maintainer'],
    ...asking(staging, main, developer),
  );
  await api.refused(403, ['viewer'], ...asking(devs, main, viewer));
  await api.refused(404, ['does not exist'], ...asking(jobs, main, sandboxKey));
  await api.refused(400, ['itself'], ...asking(devs, devs, developer));
  const { metadata } = api.world.control.context;
  const operations = () => metadata.all(db.selectFrom('operations').select('id')).length;
  const before = operations();
  const { merge_request: created } = await api.ok(201, ...asking(devs, main, developer));
  assert.partialDeepStrictEqual(created, { number: 1, status: 'open', requester: { name: 'devi' } });
  assert.equal(operations(), before);
  await api.refused(409, ['merge request 1', 'still open'], ...asking(devs, main, developer));
});

test("only a maintainer can approve or reject a merge request, and only its source's owner withdraws it", async () => {
  await using api = new Api();
  const { project, main, developer, maintainer, projectKey, at, asking, branchOf, list } = await setUp(api);
  const devs = await branchOf(developer);
  const act = (path: string, by: Caller, body: Json = {}) => ['POST', `${at}/${path}`, body, by.headers] as const;
  await api.ok(201, ...asking(devs, main, developer));
  await api.refused(403, [], ...act('1/withdraw', addUser(api, 'dora', project, 'developer')));
  const { review_id } = await api.ok(200, ...act('1/review', maintainer));
  for (const by of [developer, projectKey]) await api.refused(403, [], ...act('1/approve', by, { review_id }));
  await api.ok(200, ...act('1/withdraw', developer));
  await api.refused(409, ['withdrawn'], ...act('1/approve', maintainer, { review_id }));

  await api.ok(201, ...asking(devs, main, developer));
  await api.refused(409, ['does not exist or is void'], ...act('2/approve', maintainer, { review_id }));
  await api.ok(200, ...act('2/reject', maintainer, { reason: 'Not now' }));
  await api.ok(201, ...asking(devs, main, developer));
  const reviewed = await api.ok(200, ...act('3/review', maintainer));
  await api.ok(200, ...act('3/approve', maintainer, { review_id: reviewed['review_id'] }));
  assert.deepEqual(
    (await list(developer)).map((each) => [each['status'], each['closed_by'], each['reason']]),
    [
      ['merged', 'maria', undefined],
      ['rejected', 'maria', 'Not now'],
      ['withdrawn', 'devi', undefined],
    ],
  );
  assert.deepEqual((await list(developer, '?before=3&limit=1'))[0]!['number'], 2);
  assert.deepEqual(api.world.control.context.metadata.all(db.selectFrom('merge_reviews').selectAll()), []);
});

test('a sandbox key sees only its own merge requests, which close when their branch expires', async () => {
  await using api = new Api();
  const { main, staging, developer, maintainer, sandboxKey, at, asking, branchOf, list } = await setUp(api);
  const jobs = await branchOf(sandboxKey);
  await api.ok(201, ...asking(await branchOf(developer), staging, developer));
  await api.ok(201, ...asking(jobs, staging, sandboxKey));
  await api.ok(201, ...asking(jobs, main, maintainer));
  const seen = async () => (await list(sandboxKey)).map((each) => [each['number'], each['status'], each['reason']]);
  assert.deepEqual(await seen(), [[2, 'open', undefined]]);
  for (const number of [1, 3, 4]) {
    await api.refused(404, ['does not exist'], 'GET', `${at}/${number}`, undefined, sandboxKey.headers);
    await api.refused(404, ['does not exist'], 'POST', `${at}/${number}/withdraw`, undefined, sandboxKey.headers);
  }
  api.world.nowMs += 8 * 86_400_000;
  api.world.control.dueWork.runOnce();
  await api.world.control.operations.idle();
  assert.deepEqual(await seen(), [[2, 'closed', 'the source branch was deleted']]);
  await api.refused(409, ['source branch was deleted'], 'POST', `${at}/2/review`, {}, maintainer.headers);
});

test('each requester can have only a limited number of open merge requests', async () => {
  await using api = new Api();
  const { developer, maintainer, at, asking, branchOf } = await setUp(api);
  const branches: Place[] = [];
  while (branches.length < 8) branches.push(await branchOf(developer));
  const pairs = branches.flatMap((a) => branches.flatMap((b) => (a === b ? [] : [[a, b] as const])));
  for (const pair of pairs.splice(0, OPEN_REQUESTS_MAX)) await api.ok(201, ...asking(...pair, developer));
  await api.refused(409, ['devi', `limit of ${OPEN_REQUESTS_MAX}`], ...asking(...pairs[0]!, developer));
  await api.ok(201, ...asking(...pairs[1]!, maintainer));
  await api.ok(200, 'POST', `${at}/1/withdraw`, undefined, developer.headers);
  await api.ok(201, ...asking(...pairs[0]!, developer));
});

test("one caller cannot add, change or remove another caller's conflict resolutions", async () => {
  await using api = new Api();
  const { project, staging, developer, maintainer, projectKey, branchOf } = await setUp(api);
  const devs = await branchOf(developer);
  const { metadata } = api.world.control.context;
  const maria = metadata.byId('api_keys', maintainer.keyId)!.user_id!;
  const store = (resolve: Json, by?: Caller) => {
    const merge = { source_branch_id: devs.branch, preview: true, resolve };
    return api.ok(200, 'POST', `/projects/${project}/branches/${staging.branch}/merge`, { merge }, by?.headers);
  };
  await store({ a1: { take: 'ours' }, b2: { take: 'ours' } }, maintainer);
  const planted = { a1: { value: 'planted' }, b2: null, c3: { take: 'theirs' }, [`${maria} d4`]: { take: 'theirs' } };
  for (const by of [projectKey, undefined]) await store(planted, by);
  const pair = { source: metadata.byId('branches', devs.branch)!, branch: metadata.byId('branches', staging.branch)! };
  const stored = Object.fromEntries(resolvedConflicts(metadata, pair, maria));
  assert.deepEqual(stored, { a1: { take: 'ours' }, b2: { take: 'ours' } });
  assert.deepEqual([...resolvedConflicts(metadata, pair, '').keys()].toSorted(), ['a1', 'c3']);
});

test('the merge of a schema-only branch is rejected during the upgrade of a cluster', async () => {
  await using api = new Api();
  const { project, main, developer } = await setUp(api);
  const bare = await addBranch(api, project, { init_source: 'schema-only' }, developer);
  new Settings(api.world.control.context.metadata).set('cluster-version', '18');
  const merge = { source_branch_id: bare.branch };
  await api.refused(409, ['finalize'], 'POST', `/projects/${project}/branches/${main.branch}/merge`, { merge });
});

test('only the author replaces attachments, which voids reviews, and a viewer cannot read the script', async () => {
  await using api = new Api();
  const { project, main, developer, viewer, at, asking, branchOf } = await setUp(api);
  await api.ok(201, ...asking(await branchOf(developer), main, developer));
  const update = (merge_request: Json, by = developer) => ['PATCH', `${at}/1`, { merge_request }, by.headers] as const;
  const { review_id } = await api.ok(200, 'POST', `${at}/1/review`);
  const script = { sql: 'SELECT 1' };
  await api.refused(403, [], ...update({ script }, addUser(api, 'dora', project, 'developer')));
  await api.refused(400, ['line 1 of the script'], ...update({ script: { sql: 'BEGIN' } }));
  await api.refused(400, ['only rules for'], ...update({ masking_rules: { databases: { a: { comments: 'keep' } } } }));
  assert.match(JSON.stringify(await api.ok(200, ...update({ script }))), /SELECT 1/);
  assert.doesNotMatch(JSON.stringify(await api.ok(200, 'GET', `${at}/1`, undefined, viewer.headers)), /SELECT 1/);
  assert.doesNotMatch(JSON.stringify(await api.ok(200, ...update({ script: null }))), /script/);
  await api.refused(409, ['void'], 'POST', `${at}/1/approve`, { review_id });
});

test('a request into a sharded branch cannot have a script', async () => {
  await using api = new Api();
  const shop = await shardedShop(api.world, 's1');
  const { branch } = await api.world.control.branches.create(shop.project, {}, []);
  const ids = { source_branch_id: branch.id, branch_id: shop.row().id };
  const body = { merge_request: { title: 'Change', ...ids, script: { sql: 'SELECT 1' } } };
  await api.refused(
    400,
    ['cannot run a script', 'directly on the target'],
    'POST',
    `/projects/${shop.project.id}/merge_requests`,
    body,
  );
});
