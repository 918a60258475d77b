/** Work on one branch, and the idle control plane, must not read the other projects, branches or endpoints. */
import assert from 'node:assert/strict';
import { test, type TestContext } from 'node:test';
import { setImmediate as yieldToOthers } from 'node:timers/promises';
import { Api } from '../../test/clients/control-api.ts';
import { ApiClient, type EncodedRequest } from '../api/client/api-client.ts';
import { allBranches, lookUpBranch, lookUpBranchOrDefault, lookUpProjects } from '../api/client/lookup.ts';
import { MIGRATIONS } from './metadata/migrations/schema.ts';
import { emptyDatabase } from './metadata/postgres-schema.ts';
import { SqliteStatements } from './metadata/sqlite-statements.ts';
import { SpaceReclaimer } from './space-reclaimer.ts';

/** A step of a query plan that reads a large table, or all of one project's rows in it. */
const WIDE_STEP =
  /^SCAN (projects|branches|endpoints|roles|databases|masked|source|home)\b|^SEARCH (branches|endpoints) .*\(project_id=\?\)/;
/** The partial indexes that leave out ordinary branches and suspended endpoints. */
const SMALL_INDEX = /INDEX (branches_default|branches_scheduled|endpoints_subscribed)\b/;

class Client extends ApiClient {
  readonly #api: Api;
  readonly #isOld: boolean;

  /** An old platform ignores the parameters for lookups. */
  constructor(api: Api, isOld = false) {
    super();
    this.#api = api;
    this.#isOld = isOld;
  }

  protected fetchJson({ path }: EncodedRequest): Promise<unknown> {
    const sent = this.#isOld ? path.replace(/&(lookup|default)=[^&]*/, '') : path;
    return this.#api.ok(200, 'GET', sent.replace('/api/v2', ''));
  }
}

async function assertNarrow(context: TestContext, work: () => Promise<unknown>): Promise<void> {
  const { mock } = context.mock.method(SqliteStatements.prototype, 'prepare');
  await work();
  const statements = new Set(mock.calls.map((call) => call.arguments[0]));
  mock.restore();
  assert(statements.size > 0);
  using database = emptyDatabase(MIGRATIONS);
  // SQLite takes this maximum from one index entry.
  const checked = [...statements].filter((sql) => !sql.startsWith('select max("last_active")'));
  const wide = checked.flatMap((sql) => {
    const steps = database
      .prepare(`EXPLAIN QUERY PLAN ${sql}`)
      .all()
      .map(({ detail }) => String(detail));
    return steps.filter((step) => WIDE_STEP.test(step) && !SMALL_INDEX.test(step)).map((step) => `${step}: ${sql}`);
  });
  assert.deepEqual(wide, []);
}

test('the scheduled jobs read no ordinary project or branch', async (context) => {
  await using api = new Api();
  const { control } = api.world;
  await assertNarrow(context, async () => {
    control.dueWork.runOnce();
    await control.idleMonitor.poll();
    await control.shards.monitor.poll();
  });
});

test('creating, finding, waking, resetting and deleting a branch read no other branches', async (context) => {
  await using api = new Api({ counts: true });
  const { control } = api.world;
  const { project, branch: main } = await control.projects.create({ name: 'shop' });
  const client = new Client(api);
  await assertNarrow(context, async () => {
    const path = `/projects/${project.id}`;
    await api.ok(201, 'POST', `${path}/branches`, { branch: { name: 'dev' }, endpoints: [{ type: 'read_write' }] });
    await lookUpProjects(client, 'shop');
    await lookUpBranchOrDefault(client, project.id);
    const { id } = (await lookUpBranch(client, project.id, 'dev'))!;
    const { endpoints } = await client.request('GET /projects/:project/endpoints', {
      project: project.id,
      query: { lookup: id },
    });
    assert.deepEqual(
      endpoints.map((each) => each.branch_id),
      [id],
    );
    const request = { endpointId: endpoints[0]!.id, clientAddress: '127.0.0.1', serverAddress: '127.0.0.1' };
    await control.wake(request, context.signal);
    await control.idleMonitor.poll();
    await api.ok(200, 'GET', `${path}/branches/${id}/databases`);
    await api.ok(200, 'POST', `${path}/branches/${id}/restore`, { source_branch_id: main.id });
    await api.ok(200, 'DELETE', `${path}/branches/${id}?hard_delete=true`);
  });
});

test('a lookup matches exactly and within one project, also on a platform that ignores it', async () => {
  await using api = new Api();
  const { projects, branches } = api.world.control;
  const { project, branch: main } = await projects.create({ name: 'shop' });
  const other = await projects.create({ name: 'shop' });
  await projects.create({ name: 'shop 2' });
  const create = async (name: string) => (await branches.create(project, { name }, [])).branch.id;
  const deletedId = await create('a&b%');
  await api.ok(200, 'DELETE', `/projects/${project.id}/branches/${deletedId}`);
  await create('a&b% 2');
  const id = await create('a&b%');
  for (const client of [new Client(api), new Client(api, true)]) {
    const find = async (wanted?: string) => (await lookUpBranchOrDefault(client, project.id, wanted))?.id;
    assert.deepEqual([await find(), await find('a&b%'), await find(id)], [main.id, id, id]);
    for (const wanted of ['', 'A&B%', deletedId, other.branch.id]) assert.equal(await find(wanted), undefined);
    assert.equal((await lookUpProjects(client, 'shop')).length, 2);
    assert.equal((await lookUpProjects(client, project.id)).length, 1);
  }
  const client = new Client(api);
  assert.equal((await allBranches(client, project.id, { lookup: 'a&b%' })).length, 1);
  assert.equal((await allBranches(client, project.id, { lookup: 'a&b%', include_deleted: true })).length, 2);
  const foreign = await api.ok(200, 'GET', `/projects/${project.id}/endpoints?lookup=${other.endpoint.id}`);
  assert.deepEqual(foreign, { endpoints: [] });
});

test('the files of all endpoints are checked rarely, and those of a deleted branch at once', async (context) => {
  await using api = new Api();
  const { projects, branches, context: shared } = api.world.control;
  const { project } = await projects.create({ name: 'shop' });
  const { branch, endpoints } = await branches.create(project, { name: 'dev' }, [{}]);
  let nowMs = 0;
  let checked: readonly string[] | 'all' | undefined;
  const removeUnused: typeof shared.computeFiles.removeUnused = async (ownerOf, ids) => {
    checked = ids?.map((id) => `${id} ${ownerOf(id).kind}`) ?? 'all';
    if (ids === undefined) for (let n = 0; n < 1000; n++) ownerOf(`ep-${n}`);
    return true;
  };
  context.mock.method(shared.computeFiles, 'removeUnused', removeUnused);
  context.mock.method(performance, 'now', () => nowMs);
  context.mock.timers.enable({ apis: ['setInterval'] });
  const passAfter = async (seconds: number) => {
    checked = undefined;
    nowMs += seconds * 1000;
    context.mock.timers.tick(1000);
    await yieldToOthers();
    return checked;
  };
  await api.ok(200, 'GET', `/projects/${project.id}`);
  const reclaimer = new SpaceReclaimer(shared, branches);
  reclaimer.start();
  assert.equal(await passAfter(1), 'all');
  assert.equal(await passAfter(1), undefined);
  assert.deepEqual(await passAfter(60), [], 'the agent can retry what it has not finished');
  assert.equal(await passAfter(500), 'all');
  await api.ok(200, 'DELETE', `/projects/${project.id}/branches/${branch.id}`);
  assert.deepEqual(await passAfter(1), [`${endpoints[0]!.id} deleted`]);
  await reclaimer.close();
});
