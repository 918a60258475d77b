/**
 * Enforces compute sizes with cgroup v1 (Documentation/admin-guide/cgroup-v1/ in Linux), where cpu, cpuacct and memory
 * may each have a separate hierarchy. A compute's cgroups are direct children of the platform's. The platform's cgroups
 * are not modified, and their limits apply to the computes too.
 *
 * Only the shim limits memory. No kernel limit is set, because at such a limit processes would be killed, or would
 * block uncancellably while their writes fail. Memory pressure is estimated instead (memory-overuse.ts).
 */
import { access, constants, readFile, writeFile } from 'node:fs/promises';
import { join, relative } from 'node:path';
import {
  CPU_PERIOD_US,
  type GroupUsage,
  isRefused,
  type CgroupHierarchy,
  read,
  readOnlyPlace,
  removeAll,
  statistic,
  UNLIMITED_WEIGHT_CU,
} from './cgroup-hierarchy.ts';
import { MemoryOveruse } from './memory-overuse.ts';

/**
 * The cpu.shares value per compute unit. It gives one compute unit the same CPU weight as one process outside these
 * cgroups.
 */
const SHARES_PER_CU = 1024;
const NO_LIMIT = -1;

/** The directory of a process's cgroup for each controller. */
export type OwnGroups = Readonly<Record<'cpu' | 'cpuacct' | 'memory', string>>;

/**
 * Returns the v1 hierarchy in which to create the computes' cgroups, or undefined if the machine does not use cgroup v1
 * for CPU and memory. `name` must be unique among the platforms on this machine.
 */
export async function findPlaceV1(name: string): Promise<CgroupHierarchy | undefined> {
  const own = await readOwnGroups();
  if (own === undefined) return undefined;
  for (const directory of Object.values(own)) {
    await access(directory, constants.W_OK).catch((error: unknown) => {
      if (!isRefused(error)) throw error;
      const nextStep = 'start Strata as root, or in cpu, cpuacct and memory cgroups that its user owns';
      throw new Error(`permission denied to create cgroups in ${directory}: ${nextStep}`);
    });
  }
  const place = new PlaceV1(own, `strata-${name}-`);
  await place.leave(); // Remove the cgroups that a killed platform left behind.
  return place;
}

/**
 * Returns a read-only hierarchy for measuring this process's own cgroups, or undefined if the machine does not use
 * cgroup v1.
 */
export async function findContainerV1(): Promise<CgroupHierarchy | undefined> {
  const own = await readOwnGroups();
  const place = own && new PlaceV1(own, '');
  return (
    place &&
    readOnlyPlace(
      () => place.usage(''),
      (memoryBytes) => place.noteSize('', memoryBytes),
    )
  );
}

/** Returns this process's memory cgroup, or undefined if the machine does not use cgroup v1. */
export async function ownMemoryGroupV1(): Promise<string | undefined> {
  return (await readOwnGroups())?.memory;
}

async function readOwnGroups(): Promise<OwnGroups | undefined> {
  return groupsIn(await readFile('/proc/self/cgroup', 'utf8'), await readFile('/proc/self/mountinfo', 'utf8'));
}

/**
 * Finds a process's cgroups from the contents of /proc/PID/cgroup and mountinfo. Returns undefined if any of them is
 * not visible. In a container, the process's own cgroup is the root of the mount.
 */
export function groupsIn(groups: string, mounts: string): OwnGroups | undefined {
  const find = (controller: string): string | undefined => {
    const path = new RegExp(`^\\d+:(?:[^:]*,)?${controller}(?:,[^:]*)?:(.*)$`, 'm').exec(groups)?.[1];
    const mount = new RegExp(`^\\S+ \\S+ \\S+ (\\S+) (\\S+) .* - cgroup \\S+ \\S*,${controller}(?:,|$)`, 'm').exec(
      mounts,
    );
    if (path === undefined || mount === null) return undefined;
    const below = relative(mount[1]!, path);
    return below.startsWith('..') ? undefined : join(mount[2]!, below);
  };
  const [cpu, cpuacct, memory] = ['cpu', 'cpuacct', 'memory'].map(find);
  return cpu === undefined || cpuacct === undefined || memory === undefined ? undefined : { cpu, cpuacct, memory };
}

class PlaceV1 implements CgroupHierarchy {
  readonly #own: OwnGroups;
  readonly #prefix: string;
  readonly #overuse = new MemoryOveruse();

  constructor(own: OwnGroups, prefix: string) {
    this.#own = own;
    this.#prefix = prefix;
  }

  directories(group: string): readonly string[] {
    return [...new Set(Object.values(this.#own))].map((parent) => join(parent, this.#prefix + group));
  }

  /**
   * Returns the files through which a process joins the cgroup. Uses `tasks`, because a write to `cgroup.procs` would
   * wait for a machine-wide kernel lock.
   */
  entrances(group: string): readonly string[] {
    return this.directories(group).map((directory) => join(directory, 'tasks'));
  }

  memoryStatistics(group: string): string {
    return this.#file(group, 'memory.stat');
  }

  async capMemory(): Promise<boolean> {
    return true;
  }

  async limit(group: string, sizeCu: number | undefined, _greatestCu: unknown, memoryBytes: number): Promise<void> {
    const write = (name: string, value: number) => writeFile(this.#file(group, name), String(value));
    this.noteSize(group, memoryBytes);
    await write('cpu.cfs_period_us', CPU_PERIOD_US);
    const quotaUs = sizeCu === undefined ? NO_LIMIT : Math.round(sizeCu * CPU_PERIOD_US);
    await write('cpu.cfs_quota_us', quotaUs).catch((error: NodeJS.ErrnoException) => {
      if (error.code !== 'EINVAL') throw error;
      // The kernel rejects a CPU quota above that of an ancestor cgroup. Set no quota then, so that the ancestor's
      // applies.
      return write('cpu.cfs_quota_us', NO_LIMIT);
    });
    await write('cpu.shares', Math.round((sizeCu ?? UNLIMITED_WEIGHT_CU) * SHARES_PER_CU));
  }

  noteSize(group: string, memoryBytes: number): void {
    this.#overuse.noteSize(group, memoryBytes);
  }

  async usage(group: string): Promise<GroupUsage> {
    const [used, cpu, memory] = await Promise.all(
      ['cpuacct.usage', 'cpu.stat', 'memory.stat'].map((name) => read(this.#file(group, name))),
    );
    const atMs = Date.now();
    const heldBytes = statistic(memory, 'rss') + statistic(memory, 'shmem');
    return {
      atMs,
      cpuSeconds: Number(used) / 1e9,
      cpuWaitSeconds: statistic(cpu, 'throttled_time') / 1e9,
      memoryWaitSeconds: this.#overuse.sample(group, heldBytes, atMs),
      workingSetBytes: heldBytes + statistic(memory, 'active_file'),
    };
  }

  async leave(): Promise<void> {
    for (const parent of new Set(Object.values(this.#own))) await removeAll(parent, this.#prefix);
  }

  /** Returns the path of a cgroup file. The file name's prefix selects the controller's hierarchy. */
  #file(group: string, name: string): string {
    return join(this.#own[name.split('.')[0] as keyof OwnGroups], this.#prefix + group, name);
  }
}
