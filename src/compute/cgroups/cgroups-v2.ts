/**
 * Enforces compute sizes with cgroup v2 (Documentation/admin-guide/cgroup-v2.rst in Linux). memory.max is set to the
 * compute's maximum size. While the compute is smaller, memory.high throttles it until the autoscaler has enlarged it.
 *
 * Strata never modifies a cgroup that other processes use. It creates its cgroups in one of two places:
 * - Inside the platform's own cgroup, if it contains only the platform's processes. This is the case for a systemd
 *   service with `Delegate=`, a `systemd-run --scope`, or a container. A cgroup with processes cannot enable
 *   controllers for its children, so the platform's processes move to a sibling of the computes' cgroups.
 * - Otherwise, for root, in a top-level cgroup named after the platform. This requires that the system has already
 *   enabled the cpu and memory controllers there, and that the platform's own cgroup has no limits.
 */
import { existsSync } from 'node:fs';
import { mkdir, readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { limitOf } from './cgroup-limits.ts';
import {
  CPU_PERIOD_US,
  isRefused,
  moveAll,
  type CgroupHierarchy,
  processesIn,
  read,
  readOnlyPlace,
  remove,
  removeAll,
  statistic,
  UNLIMITED_WEIGHT_CU,
} from './cgroup-hierarchy.ts';
import { MemoryOveruse } from './memory-overuse.ts';

/** The cpu.weight per compute unit, which divides CPU time under contention. */
const WEIGHT_PER_CU = 100;
/** The hint that is appended to cgroup errors. It is empty on machines without systemd, such as most containers. */
const NEXT_STEP = existsSync('/run/systemd/system')
  ? '. Start Strata with: systemd-run --scope -p "Delegate=cpu memory" (add --user if you are not root)'
  : '';
/**
 * The margin between a cgroup's memory use and its hard limit. It leaves room for shared buffers that are not filled
 * yet, for new sessions and for kernel memory.
 */
const CAP_ROOM_BYTES = 256 * 2 ** 20;
const CONTROLLERS = ['cpu', 'memory'];
/** The child of the platform's own cgroup to which the platform's processes move. */
const PLATFORM_GROUP = 'platform';

/**
 * Chooses where to create the computes' v2 cgroups. `name` must be unique among the platforms on this machine. Throws
 * with the reason if cgroups cannot be created.
 */
export async function findPlaceV2(name: string): Promise<CgroupHierarchy> {
  const top = await mountPoint();
  const path = await ownPath();
  const own = join(top, path);
  const other = await otherIn(own);
  if (other === undefined) return ownGroup(own).catch(notDelegated);
  const isRoot = process.getuid?.() === 0;
  const limit = isRoot ? await limitOf(top, path) : undefined;
  if (isRoot && limit === undefined) return topGroup(top, `strata-${name}`);
  const why = limit === undefined ? '' : `, and computes in another cgroup would escape its limits (${limit})`;
  throw new Error(`Strata has no cgroup of its own: ${other} is also in ${own}${why}${NEXT_STEP}`);
}

/** Returns a read-only hierarchy for measuring a container's cgroup, by default that of this process. */
export async function findContainerV2(directory?: string): Promise<CgroupHierarchy> {
  const overuse = new MemoryOveruse();
  const place = placeIn(directory ?? (await ownGroupV2()), '', async () => {}, overuse);
  return readOnlyPlace(
    () => place.usage(''),
    (memoryBytes) => overuse.noteSize('', memoryBytes),
  );
}

export async function ownGroupV2(): Promise<string> {
  return join(await mountPoint(), await ownPath());
}

async function ownPath(): Promise<string> {
  return /^0::(\/.*)$/m.exec(await readFile('/proc/self/cgroup', 'utf8'))?.[1] ?? '/';
}

/** Returns a hierarchy that creates the computes' cgroups in `parent`, with names that start with `prefix`. */
function placeIn(
  parent: string,
  prefix: string,
  leave: () => Promise<void>,
  overuse = new MemoryOveruse(),
): CgroupHierarchy {
  const directory = (group: string): string => join(parent, prefix + group);
  return {
    directories: (group) => [directory(group)],
    entrances: (group) => [join(directory(group), 'cgroup.procs')],
    memoryStatistics: (group) => join(directory(group), 'memory.stat'),
    async capMemory(group, limitBytes = Infinity) {
      const memory = await read(join(directory(group), 'memory.stat'));
      const neededBytes = statistic(memory, 'anon') + statistic(memory, 'shmem') + CAP_ROOM_BYTES;
      const cap = limitBytes === Infinity ? 'max' : String(Math.max(limitBytes, neededBytes));
      await writeFile(join(directory(group), 'memory.max'), cap);
      return neededBytes <= limitBytes;
    },
    async limit(group, sizeCu, greatestCu, memoryBytes) {
      const write = (name: string, value: string | number) => writeFile(join(directory(group), name), String(value));
      overuse.noteSize(group, memoryBytes);
      await write('cpu.max', `${sizeCu === undefined ? 'max' : Math.round(sizeCu * CPU_PERIOD_US)} ${CPU_PERIOD_US}`);
      await write('cpu.weight', Math.round((sizeCu ?? UNLIMITED_WEIGHT_CU) * WEIGHT_PER_CU));
      await write('memory.high', sizeCu === undefined || sizeCu === greatestCu ? 'max' : memoryBytes);
    },
    async usage(group) {
      const [cpu, memory, waits] = await Promise.all(
        ['cpu.stat', 'memory.stat', 'memory.pressure'].map((name) => read(join(directory(group), name))),
      );
      const atMs = Date.now();
      const heldBytes = statistic(memory, 'anon') + statistic(memory, 'shmem');
      // The time stalled on memory is 0 on kernels that do not measure memory pressure.
      const stalledSeconds = Number(/^some .*total=(\d+)/m.exec(waits!)?.[1] ?? 0) / 1e6;
      return {
        atMs,
        cpuSeconds: statistic(cpu, 'usage_usec') / 1e6,
        cpuWaitSeconds: statistic(cpu, 'throttled_usec') / 1e6,
        memoryWaitSeconds: stalledSeconds + overuse.sample(group, heldBytes, atMs),
        workingSetBytes: heldBytes + statistic(memory, 'active_file'),
      };
    },
    leave,
  };
}

function notDelegated(error: NodeJS.ErrnoException): never {
  throw isRefused(error) ? new Error(`could not create child cgroups (${error.message})${NEXT_STEP}`) : error;
}

async function mountPoint(): Promise<string> {
  const mounts = await readFile('/proc/self/mountinfo', 'utf8');
  const found = /^\S+ \S+ \S+ \/ (\S+) .* - cgroup2 /m.exec(mounts)?.[1];
  if (found === undefined) throw new Error('this machine has no cgroup controllers for CPU and memory');
  const missing = await missingIn(join(found, 'cgroup.controllers'));
  if (missing === undefined) return found;
  throw new Error(`the cgroup v2 hierarchy in ${found} does not provide ${missing} on this machine`);
}

/** Names the required cgroup controllers that the list in `file` lacks. Returns undefined if none is missing. */
async function missingIn(file: string): Promise<string | undefined> {
  const has = (await readFile(file, 'utf8')).trim().split(' ');
  const missing = CONTROLLERS.filter((each) => !has.includes(each));
  return missing.length === 0 ? undefined : missing.join(' and ');
}

async function ownGroup(own: string): Promise<CgroupHierarchy> {
  const missing = await missingIn(join(own, 'cgroup.controllers'));
  if (missing !== undefined) {
    throw new Error(`Strata cannot control ${missing} in its cgroup ${own}${NEXT_STEP}`);
  }
  const control = join(own, 'cgroup.subtree_control');
  const platform = join(own, PLATFORM_GROUP);
  const prefix = 'compute-';
  await mkdir(platform, { recursive: true });
  const leave = async (): Promise<void> => {
    await removeAll(own, prefix);
    await writeFile(control, CONTROLLERS.map((each) => `-${each}`).join(' '));
    await moveAll(platform, own);
    await remove(platform);
  };
  try {
    // Repeat until the cgroup is empty, because new processes may start while others are being moved.
    while ((await processesIn(own)).length > 0) await moveAll(own, platform);
    await writeFile(control, CONTROLLERS.map((each) => `+${each}`).join(' '));
    await writeFile(join(platform, 'cpu.weight'), String(UNLIMITED_WEIGHT_CU * WEIGHT_PER_CU));
  } catch (error) {
    await leave().catch(() => {});
    throw error;
  }
  await removeAll(own, prefix); // Remove the cgroups that a killed platform left behind.
  return placeIn(own, prefix, leave);
}

async function topGroup(top: string, name: string): Promise<CgroupHierarchy> {
  const missing = await missingIn(join(top, 'cgroup.subtree_control'));
  if (missing !== undefined) {
    throw new Error(`the system has not enabled ${missing} in ${top}/cgroup.subtree_control${NEXT_STEP}`);
  }
  const directory = join(top, name);
  await mkdir(directory, { recursive: true });
  await writeFile(join(directory, 'cgroup.subtree_control'), CONTROLLERS.map((each) => `+${each}`).join(' '));
  await removeAll(directory, '');
  const leave = async (): Promise<void> => {
    await removeAll(directory, '');
    await remove(directory);
  };
  return placeIn(directory, '', leave);
}

/**
 * Describes a process in the cgroup that is neither this process nor a descendant of it. Returns undefined if there is
 * none.
 */
async function otherIn(group: string): Promise<string | undefined> {
  for (const pid of await processesIn(group)) {
    if (!(await isOurs(pid))) return `process ${pid} (${(await read(`/proc/${pid}/comm`)).trim()})`;
  }
  return undefined;
}

async function isOurs(pid: number): Promise<boolean> {
  for (let each = pid; each > 0;) {
    if (each === process.pid) return true;
    const status = await read(`/proc/${each}/status`);
    if (status === '') return true; // The process has exited, so it cannot be a foreign process in the cgroup.
    each = Number(/^PPid:\s+(\d+)/m.exec(status)?.[1]);
  }
  return false;
}
