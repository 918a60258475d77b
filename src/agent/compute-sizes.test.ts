import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { GroupUsage } from '../compute/cgroups/cgroup-hierarchy.ts';
import type { Cgroups } from '../compute/cgroups/cgroups.ts';
import { LocalComputeSizes } from './compute-sizes.ts';
import type { AnyCompute } from './computes.ts';

test('a compute with locked catalogs still reports its load, without a session count', async (context) => {
  const usage: GroupUsage = { atMs: 1, cpuSeconds: 2, cpuWaitSeconds: 3, memoryWaitSeconds: 4, workingSetBytes: 5 };
  const groups = { usage: async () => usage } as unknown as Cgroups;
  const asked = Promise.withResolvers<void>();
  const statistics = () => {
    asked.resolve();
    return new Promise(() => {});
  };
  const computes = new Map([['ep', { statistics } as unknown as AnyCompute]]);
  context.mock.timers.enable({ apis: ['setTimeout'] });
  const load = new LocalComputeSizes(computes, groups, '').load('ep');
  await asked.promise;
  context.mock.timers.runAll();
  assert.deepEqual(await load, { ...usage, sessionCount: undefined });
});
