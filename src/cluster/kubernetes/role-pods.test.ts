import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { LinkServer } from '../link/link-server.ts';
import type { KubernetesApi } from './kubernetes-api.ts';
import { LABELS, type Pod } from './objects.ts';
import type { PodListing, Reconciler } from './pod-monitor.ts';
import { labelLeader, labelProxies, untilReplaced } from './role-pods.ts';

const api = {
  patch: async (path: string, { metadata }: Pod) => `${path} ${Object.values(metadata.labels!)[0]}`,
} as unknown as KubernetesApi;

function pod(name: string, labels: Record<string, string>, ready = 'True'): Pod {
  return { metadata: { name, labels }, status: { conditions: [{ type: 'Ready', status: ready }] } } as unknown as Pod;
}

function patches(reconcile: Reconciler, ...all: Pod[]): Promise<unknown[]> {
  const pods: PodListing['pods'] = new Map(all.map((each) => [each.metadata.name, each]));
  return Promise.all(reconcile({ pods } as PodListing));
}

test('the previous leader keeps its label until the new one has it', async () => {
  const standby = { [LABELS.component]: 'control' };
  const leader = { ...standby, [LABELS.leader]: 'true' };
  const reconcile = labelLeader(api, 'new');
  assert.deepEqual(await patches(reconcile, pod('old', leader), pod('new', standby)), ['pods/new true']);
  assert.deepEqual(await patches(reconcile, pod('old', leader), pod('new', leader)), ['pods/old null']);
});

test('a leader that has resigned waits until it has lost its label, unless no other pod can lead', async () => {
  const [old, next] = [pod('old', { [LABELS.leader]: 'true' }), pod('new', {})];
  for (const last of [[pod('old', {}), next], [old]]) {
    const listings = [[old, next], last, []];
    const get = async () => ({ items: listings.shift() });
    await untilReplaced({ get } as unknown as KubernetesApi, { name: 'strata', podName: 'old' });
    assert.equal(listings.length, 1);
  }
});

test('a proxy that is down leaves its Service only if another one is ready and in the Service', async () => {
  const nodes = () => ['down', 'up'].map((state) => ({ name: state, state }));
  const reconcile = labelProxies(api, { nodes } as unknown as LinkServer);
  const serving = { [LABELS.serving]: 'true' };
  const down = pod('down', serving);
  assert.deepEqual(await patches(reconcile, down, pod('up', serving, 'False')), []);
  assert.deepEqual(await patches(reconcile, down, pod('up', { [LABELS.serving]: 'false' })), ['pods/up true']);
  assert.deepEqual(await patches(reconcile, down, pod('up', serving)), ['pods/down false']);
});
