/**
 * The memory that the kernel gives this process and its children: that of the machine (proc(5), /proc/meminfo), or less
 * if their cgroup or one of its ancestors has a limit. The page cache counts as available, because the kernel reclaims
 * it before it kills a process.
 */
import { readFileSync } from 'node:fs';
import { dirname, join, relative } from 'node:path';
import { statistic } from '../../compute/cgroups/cgroup-hierarchy.ts';

export interface MemoryReading {
  readonly totalBytes: number;
  readonly availableBytes: number;
}

const FILES = {
  1: { limits: ['memory.limit_in_bytes'], usage: 'memory.usage_in_bytes', statisticPrefix: 'total_' },
  2: { limits: ['memory.max', 'memory.high'], usage: 'memory.current', statisticPrefix: '' },
} as const;

interface MemoryGroup {
  readonly directory: string;
  readonly version: keyof typeof FILES;
}

export class SystemMemory {
  readonly #procDir: string;
  readonly #groups: readonly MemoryGroup[];

  constructor(procDir = '/proc') {
    this.#procDir = procDir;
    this.#groups = findGroups(procDir);
  }

  /** The cgroup memory limits are read each time, because an administrator can change them. */
  read(): MemoryReading {
    const meminfo = read(join(this.#procDir, 'meminfo'));
    const field = (name: string): number =>
      1024 * Number(new RegExp(`^${name}:\\s+(\\d+)`, 'm').exec(meminfo)?.[1] ?? Infinity);
    const machineBytes = field('MemTotal');
    let [totalBytes, availableBytes] = [machineBytes, field('MemAvailable')];
    for (const { directory, version } of this.#groups) {
      const { limits, usage, statisticPrefix } = FILES[version];
      const limitBytes = Math.min(...limits.map((name) => Number(read(join(directory, name))) || Infinity));
      if (limitBytes >= machineBytes) continue;
      const statistics = read(join(directory, 'memory.stat'));
      const cacheBytes =
        statistic(statistics, `${statisticPrefix}active_file`) +
        statistic(statistics, `${statisticPrefix}inactive_file`);
      totalBytes = Math.min(totalBytes, limitBytes);
      availableBytes = Math.min(availableBytes, limitBytes - Number(read(join(directory, usage))) + cacheBytes);
    }
    return { totalBytes, availableBytes };
  }
}

/** The memory cgroup of this process and those of its ancestors that are visible. */
function findGroups(procDir: string): MemoryGroup[] {
  const memberships = read(join(procDir, 'self/cgroup'));
  const pathV1 = /^\d+:(?:[^:]*,)?memory(?:,[^:]*)?:(.*)$/m.exec(memberships)?.[1];
  const version = pathV1 === undefined ? 2 : 1;
  const path = pathV1 ?? /^0::(.*)$/m.exec(memberships)?.[1];
  const type = version === 1 ? / - cgroup \S+ (\S*,)?memory(,|$)/ : / - cgroup2 /;
  const mount = read(join(procDir, 'self/mountinfo'))
    .split('\n')
    .findLast((line) => type.test(line));
  const [root, mountPoint] = mount?.split(' ').slice(3, 5) ?? [];
  if (path === undefined || root === undefined || mountPoint === undefined) return [];
  // The cgroup's path is taken relative to the mount's root. In a container without a cgroup namespace, that root is
  // the container's own cgroup rather than the top of the hierarchy.
  const groups: MemoryGroup[] = [{ directory: mountPoint, version }];
  for (let below = relative(root, path); !/^(\.?$|\.\.)/.test(below); below = dirname(below)) {
    groups.push({ directory: join(mountPoint, below), version });
  }
  return groups;
}

function read(path: string): string {
  try {
    return readFileSync(path, 'latin1');
  } catch {
    return '';
  }
}
