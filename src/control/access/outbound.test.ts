import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Api, type Json } from '../../../test/clients/control-api.ts';
import { addBranch, type Place, team } from '../../../test/harness/team.ts';
import { MIGRATIONS } from '../metadata/migrations/schema.ts';
import { emptyDatabase } from '../metadata/postgres-schema.ts';

const NEWS = { database: 'shop', name: 'news', publisher: 'far', slot: 'news' };

async function setUp(api: Api) {
  const people = await team(api);
  const { control, computes, metadata } = api.world;
  const at = ({ branch }: Pick<Place, 'branch'>) => `/projects/${people.project}/branches/${branch}`;
  /** Returns whether the branch's next compute may connect to other servers, and the slots that it assigns. */
  const linksOf = ({ branch }: Pick<Place, 'branch'>) => {
    const { isIsolated, ownSlots } = control.endpoints.specs.forCopy(metadata.byId('branches', branch)!);
    return [!isIsolated, ownSlots];
  };
  const isLinked = async ({ endpoint }: Place) => {
    await control.endpoints.lifecycle.wake(endpoint);
    return !computes.specs.get(endpoint)!.isIsolated;
  };
  const subscribe = async (place: Place, subscriptions: (typeof NEWS)[]) => {
    await isLinked(place);
    const { timelineId } = computes.specs.get(place.endpoint)!;
    computes.clusters.set(timelineId, {
      roles: [],
      databases: [],
      ...computes.clusters.get(timelineId),
      subscriptions,
    });
    await control.endpoints.catalogSync.look(place.branch);
  };
  return { ...people, at, linksOf, isLinked, subscribe };
}

const placeOf = (branch: unknown) => ({ branch: (branch as Json)['id'] as string });

test('only a maintainer lets a copy connect to other servers, and no child inherits that', async () => {
  await using api = new Api();
  const { project, main, staging, developer, maintainer, at, isLinked } = await setUp(api);
  const own = await addBranch(api, project, { parent_id: staging.branch }, developer);
  const guarded = await addBranch(api, project, { parent_id: staging.branch, protected: true });
  assert.deepEqual(await Promise.all([main, own, guarded].map(isLinked)), [true, false, false]);
  const path = `${at(own)}/outbound_connections`;
  await api.ok(403, 'PUT', path, undefined, developer.headers);
  await api.ok(200, 'PUT', path, undefined, maintainer.headers);
  const child = await addBranch(api, project, { parent_id: own.branch }, developer);
  assert.deepEqual(await Promise.all([own, child].map(isLinked)), [true, false]);
  await api.ok(200, 'DELETE', path, undefined, maintainer.headers);
  assert.equal(await isLinked(own), false);
  const entries = (await api.ok(200, 'GET', '/audit_log'))['audit_log'] as Json[];
  const audited = entries.filter((each) => each['status'] === 200 && String(each['path']).endsWith(path));
  assert.deepEqual(audited.map((each) => each['method'] as string).toSorted(), ['DELETE', 'PUT']);
  await api.ok(200, 'POST', `${at(own)}/set_as_default`);
  assert.deepEqual(await Promise.all([main, own].map(isLinked)), [true, true]);
});

test('a restored branch keeps its links and slots, even one that it has lost since, and its backup does not', async () => {
  await using api = new Api();
  const { project, main, staging, at, linksOf, subscribe } = await setUp(api);
  await subscribe(main, [NEWS]);
  await subscribe(main, []);
  await api.ok(200, 'POST', `${at(main)}/restore`, { source_branch_id: staging.branch, preserve_under_name: 'old' });
  const backup = placeOf(api.world.control.branches.all(project).find(({ name }) => name === 'old'));
  assert.deepEqual([...linksOf(main), ...linksOf(backup)], [true, [NEWS], false, []]);
});

test("a branch loses its permission with another branch's data, but not with its own", async () => {
  await using api = new Api();
  const { project, main, staging, at, isLinked } = await setUp(api);
  const allow = () => api.ok(200, 'PUT', `${at(staging)}/outbound_connections`);
  const restore = async (place: Place, source: Pick<Place, 'branch'>) =>
    placeOf(
      (await api.ok(200, 'POST', `${at(place)}/restore`, { source_branch_id: source.branch, accept_lockout: true }))[
        'backup'
      ],
    );
  await allow();
  await restore(staging, await restore(staging, await addBranch(api, project, { parent_id: staging.branch })));
  assert.equal(await isLinked(staging), true);
  await restore(staging, main);
  assert.equal(await isLinked(staging), false);
  await allow();
  const { branch: id } = placeOf((await api.ok(200, 'POST', `${at(main)}/snapshot`))['snapshot']);
  const body = { target_branch_id: staging.branch, finalize_restore: true, accept_lockout: true };
  await api.ok(200, 'POST', `/projects/${project}/snapshots/${id}/restore`, body);
  assert.equal(await isLinked(staging), false);
});

test('a former default keeps a lent permission only if it is protected', async () => {
  await using api = new Api();
  const { project, main, staging, at, isLinked } = await setUp(api);
  const other = await addBranch(api, project, { parent_id: staging.branch });
  const setDefault = (place: Place) => api.ok(200, 'POST', `${at(place)}/set_as_default`);
  const serve = async (place: Place) => {
    await setDefault(place);
    assert.equal(await isLinked(place), true);
  };
  await serve(staging);
  await serve(other);
  assert.equal(await isLinked(staging), false);
  await api.ok(200, 'PATCH', at(other), { branch: { protected: true } });
  await setDefault(main);
  assert.deepEqual(await Promise.all([main, staging, other].map(isLinked)), [true, false, true]);
});

test('an import cannot connect to other servers', async () => {
  await using api = new Api();
  const { control, computes } = api.world;
  const { endpoint } = await control.imports.begin({ data_directory: '/var/lib/postgresql/17/main' });
  await control.operations.idle();
  assert.equal(computes.specs.get(endpoint.id)!.isIsolated, true);
  const made = await api.ok(201, 'POST', '/projects', { project: { branch: { outbound_connections: false } } });
  assert.equal((made['branch'] as Json)['outbound_connections'], undefined);
});

test('a restored snapshot gets the links and slots of its target only when it replaces the target', async () => {
  await using api = new Api();
  const { project, main, at, linksOf, subscribe } = await setUp(api);
  await subscribe(main, [NEWS]);
  const { branch: id } = placeOf((await api.ok(200, 'POST', `${at(main)}/snapshot`))['snapshot']);
  const restored = placeOf((await api.ok(200, 'POST', `/projects/${project}/snapshots/${id}/restore`))['branch']);
  assert.deepEqual(linksOf(restored), [false, []]);
  await api.ok(200, 'POST', `${at(restored)}/finalize_restore`, {});
  assert.deepEqual([...linksOf(restored), ...linksOf(main)], [true, [NEWS], false, []]);
});

test('after the upgrade, only default and protected branches have links, and the others lose their inherited slots', () => {
  const index = MIGRATIONS.findIndex((sql) => sql.includes('allows_outbound'));
  using database = emptyDatabase([
    `CREATE TABLE branches (is_default, follow_method, copies_subscriptions, protected, kind DEFAULT 'branch');
     INSERT INTO branches (is_default, follow_method, copies_subscriptions, protected)
       VALUES (1, NULL, 0, 0), (1, 'physical', 1, 1), (0, NULL, 0, 0), (0, NULL, 1, 0), (0, NULL, 0, 1)`,
    MIGRATIONS[index]!,
  ]);
  const rows = database.prepare('SELECT allows_outbound, own_slots, copies_subscriptions FROM branches').all();
  assert.deepEqual(
    rows.map((row) => Object.values(row).join()),
    ['1,,0', '0,,1', '0,[],2', '0,[],1', '1,,0'],
  );
});
