import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { ActivitySample } from '../../api/control.ts';
import type { HostMemory } from '../../api/settings/host-resources.ts';
import { chooseEvictions, type EvictionInput } from './eviction-decision.ts';

const unused: ActivitySample = { clientCount: 0, subscriptionNames: [], autovacuumWorkerCount: 0 };
const idle = { ...unused, clientCount: 3 };
const candidates = new Map(
  Object.entries({ unused, idle, busy: { ...idle, isRunningQuery: true }, silent: undefined }),
);

/** A host with a limit of 400 bytes, where each wake needs 100 bytes. `reserved` has each compute's reservation. */
function host(reserved: Readonly<Record<string, number>>, availableBytes = 10_000): HostMemory {
  const computes = Object.entries(reserved).map(([endpointId, reservedBytes]) => ({
    endpointId,
    reservedBytes,
    usedBytes: 1,
  }));
  return { limitBytes: 400, availableBytes, wakeBytes: 100, computes };
}

const choose = (hosts: readonly HostMemory[], input: Partial<EvictionInput> = {}): string[] =>
  chooseEvictions({ hosts, startingCount: 0, wakeCount: 1, leavingIds: new Set(), candidates, ...input });

test('computes without clients are evicted first, then those with idle connections, then busy ones', () => {
  const hosts = [host({ busy: 100, main: 100, idle: 100, unused: 100 })];
  assert.deepEqual(
    [1, 2, 9].map((wakeCount) => choose(hosts, { wakeCount })),
    [['unused'], ['unused', 'idle'], ['unused', 'idle', 'busy']],
  );
  assert.deepEqual(choose([host({ main: 200, silent: 100, idle: 100 })]), ['idle']);
});

test('a small compute is spared if a large one has to go anyway', () => {
  assert.deepEqual(choose([host({ main: 100, idle: 100, busy: 900 })]), ['busy']);
});

test('nothing is evicted if the wake would still not fit', () => {
  assert.deepEqual(choose([host({ main: 350, idle: 100 })]), []);
  assert.deepEqual(choose([host({ main: 100, idle: 100 }, -50)]), []);
  assert.deepEqual(choose([host({ idle: 100 }, -50)]), ['idle']);
});

test('suspends and starts in progress are counted', () => {
  assert.deepEqual(choose([host({ main: 200, idle: 100, busy: 100 })], { leavingIds: new Set(['busy']) }), []);
  assert.deepEqual(choose([host({ main: 200, idle: 100 })], { startingCount: 1 }), ['idle']);
});

test('in a cluster, computes are evicted only on a host where that makes room', () => {
  const hosts = [host({ main: 400, idle: 100 }), host({ other: 300, busy: 100 }), host({}, 0)];
  assert.deepEqual(choose(hosts), ['busy']);
});
