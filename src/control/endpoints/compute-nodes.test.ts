import assert from 'node:assert/strict';
import { test } from 'node:test';
import { World } from '../../../test/harness/fake-world.ts';
import { SMALL_PROJECT_ENDPOINTS } from './compute-nodes.ts';

/** A project with `count` suspended endpoints besides that of its default branch. */
async function setUp({ control, computes }: World, count: number) {
  const { lifecycle, records } = control.endpoints;
  const { project, branch } = await control.projects.create({});
  const ids: string[] = [];
  while (ids.length < count) {
    ids.push((await control.branches.create(project, {}, [{ type: 'read_write' }])).endpoints[0]!.id);
  }
  await control.operations.idle();
  await lifecycle.suspendIf(records.writerOf(branch.id)!.id, async () => true);
  const sent: [receiverCount: number, nodeCount: number][] = [];
  computes.showNodes = (receivers: unknown[] = [], nodes: unknown[] = []) =>
    void sent.push([receivers.length, nodes.length]);
  return { ids, lifecycle, sent };
}

test('in a cluster, a compute gets the list at each start, and not at each poll', async () => {
  await using world = new World({ hasStandbys: true });
  const { ids, lifecycle, sent } = await setUp(world, 1);
  for (let round = 0; round < 2; round++) {
    await lifecycle.suspendIf(ids[0]!, async () => true);
    await lifecycle.wake(ids[0]!);
    assert.deepEqual(sent.splice(0), [[1, 2]]);
    await world.control.idleMonitor.poll();
    assert.equal(sent.length, 0);
  }
});

test('the computes of a large project share the list of the next poll', async () => {
  await using world = new World({ hasStandbys: true });
  const { ids, lifecycle, sent } = await setUp(world, SMALL_PROJECT_ENDPOINTS);
  for (const id of ids.slice(0, 3)) await lifecycle.wake(id);
  await world.control.idleMonitor.poll();
  await world.control.idleMonitor.poll();
  assert.deepEqual(sent, [[3, SMALL_PROJECT_ENDPOINTS + 1]]);
});

test('on one machine, no list is sent in advance', async () => {
  await using world = new World();
  const { ids, lifecycle, sent } = await setUp(world, 1);
  await lifecycle.wake(ids[0]!);
  await world.control.idleMonitor.poll();
  assert.deepEqual(sent, []);
});
