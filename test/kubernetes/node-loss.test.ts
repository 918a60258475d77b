/** Kills each Kubernetes node in turn while clients write, and checks that no acknowledged commit is lost. */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { CheckedLoad } from './checked-load.ts';
import { cluster, eventually, NODES, report, whileCordoned } from './commands.ts';
import { type Component, type Pod, useProductionRelease } from './release.ts';

const release = useProductionRelease();
let load: CheckedLoad;

const nodeOf = (pod: Pod): string => pod.spec.nodeName;
const otherThan = (node: string): string[] => NODES.filter((other) => other !== node);

/** Deletes the pods, and lets their replacements start only on `node`. */
async function recreateOn(node: string, pods: readonly Pod[]): Promise<void> {
  if (pods.length === 0) return;
  await whileCordoned(otherThan(node), async () => {
    await release.kubectl('delete', 'pods', ...pods.map((pod) => pod.metadata.name));
    await release.settle();
  });
}

/** Places one pod of the component on `node`. Returns that pod and the component's pod on another node. */
async function placeOneOn(node: string, component: Component): Promise<{ here: Pod; elsewhere: Pod }> {
  let pods = await release.pods(component);
  const count = pods.filter((pod) => nodeOf(pod) === node).length;
  if (count !== 1) await recreateOn(count === 0 ? node : otherThan(node)[0]!, [pods[0]!]);
  pods = await release.pods(component);
  return { here: pods.find((pod) => nodeOf(pod) === node)!, elsewhere: pods.find((pod) => nodeOf(pod) !== node)! };
}

/**
 * Prepares the failure of the Kubernetes node `node` by choosing which pods run on it. The compute that the test's
 * clients write to always moves there. If `others` is `here`, so do the leading control plane, the project's pageserver
 * and a proxy. If `others` is `elsewhere`, the leading control plane and the project's pageserver run on other nodes.
 */
async function arrange(node: string, others: 'here' | 'elsewhere'): Promise<void> {
  const isMisplaced = (pod: Pod): boolean => (nodeOf(pod) === node) !== (others === 'here');
  if (isMisplaced(await release.leader())) {
    await placeOneOn(node, 'control');
    const leader = await release.leader();
    if (isMisplaced(leader)) await recreateOn(nodeOf(leader), [leader]);
  }
  if (others === 'here') await placeOneOn(node, 'proxy');
  const pageserver = (await placeOneOn(node, 'pageserver'))[others].metadata.name;
  await release.api('POST', `/projects/${load.database.projectId}/move`, { pageserver });

  // Move the compute to `node` by deleting its pod. First delete the spare pods on the other nodes, because the control
  // plane could choose any spare as the replacement.
  const compute = await release.podOf(load.database);
  if (nodeOf(compute) !== node) {
    await whileCordoned(NODES, async () => {
      const distant = (await release.spares()).filter((pod) => nodeOf(pod) !== node);
      await release.kubectl('delete', 'pods', ...distant.map((pod) => pod.metadata.name));
      await release.kubectl('delete', 'pod', compute.metadata.name);
      if ((await release.spares()).every((pod) => nodeOf(pod) !== node)) await release.kubectl('uncordon', node);
      await load.progress();
    });
    await release.kubectl('delete', 'pods', '--selector', 'strata/state=spare');
  }
  await release.settle();
  // Deleting pods can leave all spare compute pods on one node, so spread them again.
  const spares = await release.spares();
  if (spares.every((pod) => nodeOf(pod) === node)) await recreateOn(otherThan(node)[0]!, spares.slice(1));
  assert.equal(nodeOf(await release.podOf(load.database)), node);
  assert(!isMisplaced(await release.leader()));
}

/** Kills a Kubernetes node, and returns the seconds until the next commit succeeds. */
async function lose(node: string, whileLost?: () => Promise<void>): Promise<number> {
  await load.progress();
  const startMs = performance.now();
  await cluster('kill-node', node);
  const killMs = performance.now() - startMs;
  try {
    const pauseMs = killMs + (await load.nextCommitMs());
    await eventually('the API responds', () => release.nodes());
    await load.check(`without ${node}`);
    await whileLost?.();
    return pauseMs / 1000;
  } finally {
    await cluster('start-node', node);
    await eventually(`the pods of ${node} have restarted`, async () => {
      // The completed pod of `helm test` never restarts.
      const pods = (await release.pods()).filter((pod) => nodeOf(pod) === node && pod.status.phase !== 'Succeeded');
      return pods.every((pod) => pod.status.containerStatuses![0]!.restartCount > 0 || isNewerThan(pod, startMs));
    });
    await release.settle();
    await load.check(`after the return of ${node}`);
  }
}

function isNewerThan({ metadata }: Pod, startMs: number): boolean {
  return Date.parse(metadata.creationTimestamp) > performance.timeOrigin + startMs;
}

describe('no commit is lost when a Kubernetes node dies under load', () => {
  before(async () => (load = await CheckedLoad.start(release, 'node-loss')));
  after(() => load.stop());

  test("no commit is lost when the compute's node dies", async () => {
    await arrange('node1', 'elsewhere');
    report('node with a compute lost, to the next commit', await lose('node1'), 's', 10);
  });

  test('no commit is lost if one node dies with the compute, pageserver and control plane', async () => {
    await arrange('node2', 'here');
    report('node with one pod of every role lost, to the next commit', await lose('node2'), 's', 15);
  });

  test('no commit is lost if a node stays down until Kubernetes marks it not ready', async () => {
    await lose('node3', async () => {
      await release.kubectl('wait', '--for', 'condition=Ready=Unknown', '--timeout', '90s', 'node/node3');
      await load.check('while node3 is not ready');
    });
  });
});
