import assert from 'node:assert/strict';
import { test } from 'node:test';
import { groupsIn } from './cgroups-v1.ts';

const mounts = (root: string): string =>
  ['cpuset', 'cpu,cpuacct', 'memory']
    .map((names) => `37 36 0:33 ${root} /sys/fs/cgroup/${names} rw,nosuid shared:9 - cgroup cgroup rw,${names}`)
    .join('\n');
const groups = (path: string): string => `5:cpuset:/\n4:memory:${path}\n3:cpu,cpuacct:${path}\n0::/\n`;

test("a process's v1 cgroups are found on a host and inside a container", () => {
  const below = (path: string) => ({
    cpu: `/sys/fs/cgroup/cpu,cpuacct${path}`,
    cpuacct: `/sys/fs/cgroup/cpu,cpuacct${path}`,
    memory: `/sys/fs/cgroup/memory${path}`,
  });
  assert.deepEqual(groupsIn(groups('/system.slice/a.service'), mounts('/')), below('/system.slice/a.service'));
  assert.deepEqual(groupsIn(groups('/docker/1f'), mounts('/docker/1f')), below(''));
});

test("no v1 cgroups are found on a v2 host, or if the mount hides the process's cgroup", () => {
  assert.equal(groupsIn('0::/user.slice\n', '30 24 0:26 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n'), undefined);
  assert.equal(groupsIn(groups('/docker/2e'), mounts('/docker/1f')), undefined);
});
