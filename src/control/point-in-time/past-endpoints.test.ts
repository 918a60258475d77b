import assert from 'node:assert/strict';
import { test } from 'node:test';
import { formatLsn } from '../../postgres/lsn.ts';
import { fails, TEMPLATE_LSN, World } from '../../../test/harness/fake-world.ts';

test('point-in-time endpoints are limited in number, and idle ones make room for new ones', async () => {
  await using world = new World();
  const { branch, endpoint } = await world.control.projects.create({});
  world.storage.timelines.get(branch.timeline_id)!.head = TEMPLATE_LSN + 100;
  const look = (offset: number) => {
    const at = { lsn: formatLsn(TEMPLATE_LSN + offset) };
    const request = { endpointId: endpoint.id, serverAddress: '127.0.0.1', clientAddress: '127.0.0.1', at };
    return world.control.wake(request, new AbortController().signal);
  };
  const first = await look(0);
  for (let offset = 1; offset < 10; offset++) await look(offset);
  assert.equal((await look(0)).endpointId, first.endpointId, 'the same for the same point');
  await assert.rejects(look(10), fails('unavailable', '10 other points'));
  const { project_id: projectId } = branch;
  world.control.endpoints.lifecycle.update(projectId, endpoint.id, { disabled: true });
  await assert.rejects(look(0), fails('forbidden', 'disabled'));
  world.control.endpoints.lifecycle.update(projectId, endpoint.id, { disabled: false });
  for (const id of world.computes.specs.keys()) world.control.endpoints.lifecycle.suspend(projectId, id);
  await world.control.operations.idle();
  world.nowMs += 120_000;
  world.control.dueWork.runOnce();
  assert.notEqual((await look(0)).endpointId, first.endpointId);
});

test('other branches cannot use up the point-in-time endpoints of production', async () => {
  await using world = new World();
  const main = await world.control.projects.create({});
  await world.control.operations.idle();
  const dev = await world.control.branches.create(main.project, { name: 'dev' }, [{ type: 'read_write' }]);
  for (const { branch } of [main, dev]) world.storage.timelines.get(branch.timeline_id)!.head = TEMPLATE_LSN + 100;
  const look = (endpointId: string, offset: number) => {
    const at = { lsn: formatLsn(TEMPLATE_LSN + offset) };
    const request = { endpointId, serverAddress: '127.0.0.1', clientAddress: '127.0.0.1', at };
    return world.control.wake(request, new AbortController().signal);
  };
  for (let offset = 50; offset < 60; offset++) await look(dev.endpoints[0]!.id, offset);
  await assert.rejects(look(dev.endpoints[0]!.id, 60), fails('unavailable', 'too many point-in-time connections'));
  await look(main.endpoint.id, 60);
});

test('point-in-time endpoints count towards the limit of queued wakes, unless they are running', async () => {
  process.env['STRATA_QUEUE_LIMIT'] = '1';
  await using world = new World();
  delete process.env['STRATA_QUEUE_LIMIT'];
  const { control } = world;
  const { branch, endpoint } = await control.projects.create({});
  await control.operations.idle();
  world.storage.timelines.get(branch.timeline_id)!.head = TEMPLATE_LSN + 100;
  const look = (offset: number) => {
    const at = { lsn: formatLsn(TEMPLATE_LSN + offset) };
    const request = { endpointId: endpoint.id, serverAddress: '127.0.0.1', clientAddress: '127.0.0.1', at };
    return control.wake(request, new AbortController().signal);
  };
  const rejected = (offset: number) => assert.rejects(look(offset), fails('overloaded', 'queue of wakes'));
  await look(0);
  const suspended = await look(1);
  suspended.settled();
  await control.endpoints.lifecycle.suspendIf(suspended.endpointId, async () => true);
  const timelineCount = world.storage.timelines.size;
  await Promise.all([look(2), look(2), look(0), rejected(1), rejected(3)]);
  assert.equal(world.storage.timelines.size, timelineCount + 1);
  await look(3);
});
