/**
 * The interface to the cgroup hierarchy in which a platform creates its computes' cgroups, and helpers shared by cgroup
 * v1 and v2.
 */
import { readdir, readFile, rmdir, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import pRetry from 'p-retry';
import type { ComputeLoad } from '../../api/settings/compute-sizes.ts';

export type GroupUsage = Omit<ComputeLoad, 'sessionCount'>;

export interface CgroupHierarchy {
  /** Returns the named cgroup's directories, one in each cgroup hierarchy that enforces a CPU or memory limit. */
  directories(group: string): readonly string[];
  /** The files to which a single-threaded process writes `0` to join the cgroup. */
  entrances(group: string): readonly string[];
  /** The path of the cgroup's memory.stat. Undefined if Strata does not limit the cgroup's memory. */
  memoryStatistics(group: string): string | undefined;
  /**
   * Sets a cgroup's CPU and memory limits to `sizeCu` compute units, or removes them if `sizeCu` is undefined.
   * `greatestCu` is the compute's maximum size. The kernel throttles memory use above `sizeCu` only if the compute is
   * below that maximum. `memoryBytes` is the memory of `sizeCu`.
   */
  limit(group: string, sizeCu: number | undefined, greatestCu: number | undefined, memoryBytes: number): Promise<void>;
  /**
   * Sets the cgroup's hard memory limit, at which the kernel kills a process. If the memory in use does not fit in
   * `limitBytes` with a margin, sets a higher limit instead and returns false.
   */
  capMemory(group: string, limitBytes: number | undefined): Promise<boolean>;
  usage(group: string): Promise<GroupUsage>;
  /**
   * Removes the cgroups that the platform created, and restores the cgroup hierarchy to its state before the platform
   * started.
   */
  leave(): Promise<void>;
}

export const CPU_PERIOD_US = 20_000;
/**
 * The CPU weight, in compute units, of a compute without a size limit. The cgroup of Strata's own processes gets this
 * weight too. It contains the pageserver, on which all computes depend, and the Postgres servers that have no cgroup of
 * their own.
 */
export const UNLIMITED_WEIGHT_CU = 10;
/** Removal of a cgroup is retried, because killed processes stay in it until the kernel has reaped them. */
const REMOVE_TRIES = 50;
const REMOVE_PAUSE_MS = 20;

/**
 * Returns a hierarchy that only measures usage and sets no limits. It is for a container, where Kubernetes sets the
 * limits and all computes share one cgroup.
 */
export function readOnlyPlace(
  usage: () => Promise<GroupUsage>,
  noteSize: (memoryBytes: number) => void,
): CgroupHierarchy {
  return {
    directories: () => [],
    entrances: () => [],
    memoryStatistics: () => undefined,
    limit: async (_group, _sizeCu, _greatestCu, memoryBytes) => noteSize(memoryBytes),
    capMemory: async () => true,
    usage,
    leave: async () => {},
  };
}

/** Returns a value from a file with lines such as `anon 4096`, or 0 if the name is missing. */
export function statistic(text: string | undefined, name: string): number {
  return Number(new RegExp(`^${name} (\\d+)`, 'm').exec(text ?? '')?.[1] ?? 0);
}

export function isRefused(error: unknown): boolean {
  return ['EACCES', 'EPERM', 'EROFS'].includes((error as NodeJS.ErrnoException).code ?? '');
}

export async function processesIn(group: string): Promise<number[]> {
  return (await readFile(join(group, 'cgroup.procs'), 'utf8')).split('\n').filter(Boolean).map(Number);
}

export async function moveAll(from: string, to: string): Promise<void> {
  for (const pid of await processesIn(from)) await move(pid, to);
}

/** Moves a process and its existing children to the cgroup. Children that it forks later start in that cgroup. */
export async function moveWithChildren(pid: number, to: string): Promise<void> {
  if ((await processesIn(to)).includes(pid)) return;
  await move(pid, to);
  const inside = new Set(await processesIn(to));
  for (const child of (await read(`/proc/${pid}/task/${pid}/children`)).split(' ').filter(Boolean).map(Number)) {
    if (!inside.has(child)) await move(child, to);
  }
}

async function move(pid: number, to: string): Promise<void> {
  try {
    await writeFile(join(to, 'cgroup.procs'), String(pid));
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ESRCH') throw error;
  }
}

export async function removeAll(directory: string, prefix: string): Promise<void> {
  for (const each of await readdir(directory, { withFileTypes: true })) {
    if (each.isDirectory() && each.name.startsWith(prefix)) await remove(join(directory, each.name));
  }
}

export async function remove(group: string): Promise<void> {
  await pRetry(() => rmdir(group), {
    retries: REMOVE_TRIES - 1,
    minTimeout: REMOVE_PAUSE_MS,
    factor: 1,
    shouldRetry: ({ error }) => (error as NodeJS.ErrnoException).code === 'EBUSY',
  }).catch((error: NodeJS.ErrnoException) => {
    if (error.code !== 'ENOENT') throw error;
  });
}

/** Reads a file, and returns an empty string on failure, for example after the process has exited. */
export function read(path: string): Promise<string> {
  return readFile(path, 'utf8').catch(() => '');
}
