/**
 * Tests that no acknowledged commit is lost during planned operations on a Helm release, or during an outage of the
 * Kubernetes API.
 */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { CheckedLoad } from './checked-load.ts';
import { cluster, eventually, NODES } from './commands.ts';
import { connect, sql, useProductionRelease } from './release.ts';

const OUTAGE_MS = 15_000;

const release = useProductionRelease();
let load: CheckedLoad;

async function assertAllPodsRun(image: string): Promise<void> {
  await eventually(`all pods run ${image}`, async () => {
    return (await release.pods()).every((pod) => pod.spec.containers[0]!.image === image);
  });
  await release.settle();
}

describe('planned operations on Kubernetes lose no commit under load', () => {
  before(async () => (load = await CheckedLoad.start(release, 'operations')));
  after(() => load.stop());

  test('no commit is lost when each node is drained', async () => {
    for (const node of NODES) {
      try {
        await release.whileServing(['api', 'sql'], async () => {
          await release.kubectl('drain', node, '--delete-emptydir-data', '--timeout', '3m');
          assert(!(await release.pods()).some((pod) => pod.spec.nodeName === node));
          await load.check(`while ${node} is drained`);
        });
      } finally {
        await release.kubectl('uncordon', node);
      }
      await release.settle();
    }
  });

  test('sessions continue and no commit is lost when pageservers are scaled', async () => {
    const session = await connect(load.database.uri);
    const pageservers = async () => (await release.nodes()).filter(({ role }) => role === 'pageserver');
    const known = (await pageservers()).map(({ name }) => name);
    while ((await release.projectIds()).length < 3) await release.suspend(await release.createProject('filler'));
    await release.upgrade('pageserver.replicas=3');
    const added = await eventually('the new pageserver gets a project', async () => {
      return (await pageservers()).find(({ name, project_ids: ids }) => !known.includes(name) && ids!.length > 0);
    });
    await release.api('POST', `/projects/${load.database.projectId}/move`, { pageserver: added.name });
    await load.check('with three pageservers');
    await release.kubectl('annotate', 'pod', added.pod!, 'controller.kubernetes.io/pod-deletion-cost=-1');
    await release.upgrade('pageserver.replicas=2');
    await release.settle();
    assert.deepEqual((await pageservers()).map(({ name }) => name).sort(), known.sort());
    await load.check('with two pageservers');
    await session.query('INSERT INTO probes DEFAULT VALUES');
    await session.end();
  });

  test('no commit is lost during helm upgrade to another image and helm rollback', async () => {
    await release.whileServing(['api', 'sql'], async () => {
      await release.upgrade('image.tag=next');
      await assertAllPodsRun('localhost/strata:next');
      await load.check('after the upgrade');
      await release.helm('rollback', 'strata', '--wait', '--timeout', '4m');
      await assertAllPodsRun('localhost/strata:test');
      await load.check('after the rollback');
    });
  });

  test('spare pods serve wakes and no commit is lost while the Kubernetes API is down', async () => {
    const sleeper = await release.createProject('sleeper');
    await sql(sleeper.uri, 'CREATE TABLE items AS SELECT 1 AS id');
    const pod = await release.podOf(sleeper);
    await release.suspend(sleeper);
    await release.waitUntilDeleted(pod);
    await release.settle();
    await cluster('stop-api');
    try {
      await sleep(OUTAGE_MS);
      assert.equal(await sql(sleeper.uri, 'INSERT INTO items VALUES (2); SELECT sum(id) FROM items'), '3');
      await load.check('without the Kubernetes API');
      assert((await release.findings()).some(({ about }) => about === 'Kubernetes API'));
    } finally {
      await cluster('start-api');
    }
    assert.equal((await release.podOf(sleeper)).metadata.labels['strata/project'], sleeper.projectId);
    await release.settle();
    await load.check('after the outage');
    await release.suspend(sleeper);
  });

  test('an added safekeeper group gets the next project, and no commit is lost', async (context) => {
    const group = (await release.safekeepers()).length / 3 + 1;
    await release.upgrade(`safekeeper.groups=${group}`);
    await release.settle();
    const second = await CheckedLoad.start(release, 'group');
    context.after(() => second.stop());
    await release.settle();
    const members = (await release.safekeepers()).filter((each) => each.group === group);
    assert.deepEqual(
      members.map((each) => each.timeline_count > 0),
      [true, true, true],
    );
    await second.check('in the new group');
    await load.check('in the first group');
  });
});
