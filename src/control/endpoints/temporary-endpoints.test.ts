import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { Api } from '../../../test/clients/control-api.ts';
import { rawSql } from '../../../test/raw-sql.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import { fails, World } from '../../../test/harness/fake-world.ts';
import { endpointForClient } from './client-endpoint.ts';

/** Creates a branch without an endpoint. `hold()` keeps its compute in use until `end()` is called. */
async function bareBranch(world: World) {
  const { project, branch: main } = await world.control.projects.create({});
  await world.control.operations.idle();
  const { branch } = await world.control.branches.create(project, { name: 'bare' }, []);
  const hold = async () => {
    const [begun, ended] = [Promise.withResolvers<string>(), Promise.withResolvers<void>()];
    const used = world.control.endpoints.lifecycle.withCompute(branch, ({ id }) => (begun.resolve(id), ended.promise));
    const end = async () => {
      ended.resolve();
      await used;
      await world.control.operations.idle();
    };
    return { id: await begun.promise, end };
  };
  const rows = () => world.metadata.all(rawSql('SELECT id FROM endpoints WHERE branch_id = ?', branch.id));
  return { project, main, branch, hold, rows };
}

test('concurrent callers share one temporary endpoint, which is removed when the last finishes', async () => {
  await using world = new World();
  const { hold, rows } = await bareBranch(world);
  const [first, second] = await Promise.all([hold(), hold()]);
  await first.end();
  assert.notEqual(world.computes.running(second.id), undefined);
  await second.end();
  assert.equal(world.computes.running(second.id), undefined);
  assert.deepEqual(rows(), []);
});

test("a branch's next compute starts only after the previous one has exited", async () => {
  await using world = new World();
  const { computes } = world;
  const { hold } = await bareBranch(world);
  const first = await hold();
  const mayDie = Promise.withResolvers<void>();
  const kill = computes.kill.bind(computes);
  computes.kill = (...asked) => mayDie.promise.then(() => kill(...asked));
  const ended = first.end();
  await turn();
  const next = hold();
  for (let count = 0; count < 10; count++) await turn();
  mayDie.resolve();
  const second = await next;
  assert.deepEqual(computes.calls.slice(-2), [`kill ${first.id} and forget`, `start ${second.id}`]);
  await Promise.all([ended, second.end()]);
});

test('a temporary endpoint is hidden, and becomes regular if a user creates an endpoint', async () => {
  await using api = new Api();
  const { control, computes } = api.world;
  const { project, branch, hold } = await bareBranch(api.world);
  const held = await hold();
  const path = `/projects/${project.id}`;
  const listed = async (of: string) => (await api.ok(200, 'GET', `${of}/endpoints`))['endpoints'] as unknown[];
  assert.deepEqual(await listed(`${path}/branches/${branch.id}`), []);
  assert.equal((await listed(path)).length, 1);
  assert.throws(() => control.endpointFor(project.id, branch.id), fails('not-found', 'no endpoint'));
  const client = { user: 'u', database: 'd', serverAddress: '127.0.0.1', clientAddress: '127.0.0.1' };
  assert.throws(
    () => endpointForClient(control.context.metadata, { ...client, endpointId: held.id }),
    fails('not-found'),
  );

  const settings = { pg_settings: { work_mem: '64MB' } };
  const asked = { endpoint: { branch_id: branch.id, type: 'read_write', name: 'mine', settings } };
  const { endpoint } = await api.ok(201, 'POST', `${path}/endpoints`, asked);
  await api.refused(409, ['already has'], 'POST', `${path}/endpoints`, asked);
  await held.end();
  assert.deepEqual(await listed(`${path}/branches/${branch.id}`), [endpoint]);
  const { id, name, suspend_timeout_seconds: timeout } = control.endpointFor(project.id, branch.id);
  assert.deepEqual([name, timeout], ['mine', 0]);
  assert.equal(computes.specs.get(id)!.pgSettings!['work_mem'], '64MB');
});

test('a temporary endpoint is removed after a crash, and when its branch is deleted', async () => {
  await using world = new World();
  const { project, branch, hold, rows } = await bareBranch(world);
  await hold();
  world.die();
  await world.restart();
  await world.control.operations.idle();
  assert.deepEqual(rows(), []);

  const held = await hold();
  world.control.deletedBranches.delete(project.id, branch.id);
  await held.end();
  assert.deepEqual(rows(), []);
});

test('a point-in-time branch without an endpoint can list and delete its databases', async () => {
  await using api = new Api();
  const { control, computes, storage } = api.world;
  const { project, main } = await bareBranch(api.world);
  const lsn = formatLsn(storage.commit(main.timeline_id, api.world.nowMs * 1000));
  storage.commit(main.timeline_id, api.world.nowMs * 1000);
  const { roles } = computes.clusters.get(main.timeline_id)!;
  const pastBranch = async () => {
    const callCount = computes.calls.length;
    const created = await api.ok(201, 'POST', `/projects/${project.id}/branches`, { branch: { parent_lsn: lsn } });
    assert.equal(computes.calls.length, callCount, 'making it takes no compute');
    const { id, timeline_id: timelineId } = control.branches.get(project.id, (created['branch'] as { id: string }).id);
    computes.clusters.set(timelineId, { roles, databases: [{ name: 'then', ownerName: 'stratadb_owner' }] });
    return `/projects/${project.id}/branches/${id}/databases`;
  };
  const { databases } = await api.ok(200, 'GET', await pastBranch());
  assert.deepEqual(
    (databases as { name: string }[]).map(({ name }) => name),
    ['then'],
  );
  await control.operations.idle();
  const then = `${await pastBranch()}/then`;
  computes.startFailures.push(new Error('no memory'));
  await api.refused(500, ['no memory'], 'DELETE', then);
  await api.ok(200, 'DELETE', then);
  await api.ok(204, 'DELETE', then);
});
