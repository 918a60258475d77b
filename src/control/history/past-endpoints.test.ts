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
