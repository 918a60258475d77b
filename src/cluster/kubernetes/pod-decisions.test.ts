import assert from 'node:assert/strict';
import { test } from 'node:test';
import { choosePod, type ComputePod, type PodPreferences, podsToDelete, resourcesFor } from './pod-decisions.ts';

function pod(name: string, fields: Partial<ComputePod> = {}): ComputePod {
  return {
    ...{ name, host: 'a', projectId: null, state: 'up', isUnsound: false, isRetired: false, isOutdated: false },
    ...{ endpointCount: 0, hiddenCount: 0, hasRoom: true, unusedMs: 0 },
    ...fields,
  };
}

const choose = (pods: ComputePod[], wishes: Partial<PodPreferences> = {}) =>
  choosePod(pods, { projectId: 'shop', isHidden: false, ...wishes })?.name;
const own = (name: string, fields: Partial<ComputePod> = {}) => pod(name, { projectId: 'shop', ...fields });

test("a wake never chooses a busy pod, a terminating pod or another project's pod", () => {
  const pods = [
    pod('other', { projectId: 'blog' }),
    own('busy', { endpointCount: 1 }),
    own('comparing', { hiddenCount: 1 }),
    own('retired', { isRetired: true }),
    pod('starting', { state: 'starting' }),
  ];
  assert.equal(choose(pods, { preferred: 'other' }), undefined);
  assert.equal(choose([...pods, pod('spare')], { preferred: 'other' }), 'spare');
});

test("a wake prefers the endpoint's last pod, unless that pod is unhealthy or outdated", () => {
  const pods = [pod('spare'), own('sibling'), own('last')];
  assert.equal(choose(pods, { preferred: 'last' }), 'last');
  assert.equal(choose(pods), 'sibling');
  assert.equal(choose([pod('spare'), own('last', { isUnsound: true })], { preferred: 'last' }), 'spare');
  assert.equal(choose([pod('spare'), own('last', { isOutdated: true })], { preferred: 'last' }), 'spare');
});

test("a pod that holds a branch's unlogged rows is neither deleted nor given to another endpoint", () => {
  const pods = [pod('spare'), own('holder', { holdsUnlogged: true, isOutdated: true, unusedMs: 5_000 })];
  assert.deepEqual(podsToDelete(pods, { lingerMs: 1_000, isStarved: true, sinceRestartMs: Infinity }), []);
  assert.equal(choose(pods.slice(1)), undefined);
});

test('after a failed start, a wake prefers another pod, on another host', () => {
  const wishes = { preferred: 'last', failedOn: 'last' };
  assert.equal(choose([own('last'), own('sibling'), pod('far', { host: 'b' })], wishes), 'far');
  assert.equal(choose([own('last'), pod('near')], wishes), 'near');
  assert.equal(choose([own('last')], wishes), 'last');
});

test('a wake chooses a spare pod on the least busy host, other than `avoidedHost`', () => {
  const pods = [own('primary', { endpointCount: 1 }), pod('near'), pod('far', { host: 'b' })];
  assert.equal(choose(pods), 'far');
  assert.equal(choose(pods, { avoidedHost: 'b' }), 'near');
});

test("pod placement spreads a branch's shards over hosts before it considers load or caches", () => {
  const pods = [
    own('last'),
    pod('far', { host: 'b' }),
    pod('blog', { host: 'b', projectId: 'blog', endpointCount: 1 }),
  ];
  assert.equal(choose(pods, { preferred: 'last', shardHosts: ['a'] }), 'far');
  assert.equal(choose(pods, { preferred: 'last', shardHosts: ['a', 'b'] }), 'last');
  assert.equal(choose(pods, { preferred: 'last', shardHosts: ['a', 'b', 'a'] }), 'far');
  assert.equal(choose([pod('near'), pod('far', { host: 'b', isUnsound: true })], { shardHosts: ['a'] }), 'near');
});

test('the internal computes that serve a diff share a pod while it has enough memory', () => {
  assert.equal(choose([own('idle'), own('diff', { hiddenCount: 1 })], { isHidden: true }), 'diff');
  assert.equal(choose([pod('spare'), own('diff', { hiddenCount: 1, hasRoom: false })], { isHidden: true }), 'spare');
});

const deleted = (pods: ComputePod[], facts = {}) =>
  podsToDelete(pods, { lingerMs: 120_000, isStarved: false, sinceRestartMs: Infinity, ...facts }).map(
    ({ name }) => name,
  );

test('an unused pod is deleted after a delay, or at once if wakes wait for a spare pod', () => {
  const pods = [
    own('recent', { unusedMs: 119_000 }),
    own('old', { unusedMs: 120_000 }),
    own('busy', { endpointCount: 1 }),
    pod('spare'),
    pod('restarting', { state: 'down', unusedMs: 2_000 }),
    pod('lost', { state: 'down', unusedMs: 10_000 }),
  ];
  assert.deepEqual(deleted(pods), ['old', 'lost']);
  assert.deepEqual(deleted(pods, { isStarved: true }), ['recent', 'old', 'lost']);
  assert.deepEqual(deleted(pods, { lingerMs: 0 }), ['recent', 'old', 'lost']);
});

test('an evacuated spare pod is deleted, and does not count as a spare', () => {
  const sick = (unusedMs: number) => pod('sick', { isEvacuated: true, unusedMs });
  assert.deepEqual(deleted([sick(10_000)]), ['sick']);
  assert.deepEqual(deleted([sick(2_000), own('busy', { isOutdated: true, endpointCount: 1 })]), []);
});

test('a Strata upgrade stops one busy compute pod at a time, and only if a new spare is up', () => {
  const old = { isOutdated: true, endpointCount: 1 };
  const pods = [own('merging', { ...old, hiddenCount: 2 }), own('first', old), own('second', old)];
  assert.deepEqual(deleted([...pods, pod('spare', { isOutdated: true })]), []);
  assert.deepEqual(deleted([...pods, pod('spare')]), ['first']);
  assert.deepEqual(deleted([...pods, pod('spare')], { sinceRestartMs: 5_000 }), []);
});

test("a pod requests the compute's current size, and its memory limit fits the maximum size", () => {
  assert.deepEqual(resourcesFor(0.25, 2), {
    requests: { cpu: '250m', memory: '1Gi' },
    limits: { cpu: '250m', memory: '8320Mi' },
  });
  assert.equal(resourcesFor(0.25, 0.25, 896 * 2 ** 20).limits!.memory, '1536Mi');
  assert.deepEqual(resourcesFor(2, 2), {
    requests: { cpu: '2', memory: '8Gi' },
    limits: { cpu: '2', memory: '8320Mi' },
  });
});
